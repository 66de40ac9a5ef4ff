//! Reads a process's memory use, CPU time and context switches from /proc.

use std::fs;
use std::time::Duration;

/// Resident bytes.
pub(crate) fn rss(pid: u32) -> u64 {
    status_field(&format!("/proc/{pid}/status"), "VmRSS:").unwrap_or(0) * 1024
}

/// Peak resident bytes.
pub(crate) fn peak_rss(pid: u32) -> u64 {
    status_field(&format!("/proc/{pid}/status"), "VmHWM:").unwrap_or(0) * 1024
}

/// Peak resident bytes without the program's own pages, which the kernel would drop before it kills the process.
pub(crate) fn peak_anonymous_rss(pid: u32) -> u64 {
    peak_rss(pid).saturating_sub(status_field(&format!("/proc/{pid}/status"), "RssFile:").unwrap_or(0) * 1024)
}

fn status_field(path: &str, field: &str) -> Option<u64> {
    let text = fs::read_to_string(path).ok()?;
    text.lines().find_map(|line| line.strip_prefix(field)?.split_whitespace().next()?.parse().ok())
}

/// Whether all threads of a process are stopped.
pub(crate) fn is_stopped(pid: u32) -> bool {
    all_threads_have_state(pid, 'T')
}

/// Whether all threads of a process wait for an event.
pub(crate) fn is_waiting(pid: u32) -> bool {
    all_threads_have_state(pid, 'S')
}

fn all_threads_have_state(pid: u32, state: char) -> bool {
    tasks(pid).all(|dir| {
        let stat = fs::read_to_string(format!("{dir}/stat")).unwrap_or_default();
        // The state follows the name in parentheses, which may contain any character.
        stat.rfind(')').is_some_and(|at| stat[at + 1..].trim_start().starts_with(state))
    })
}

/// Returns whether a thread whose name starts with `named` is in a timed sleep, as opposed to running or waiting for
/// events. A completion of io_uring interrupts the sleep, which then continues as `restart_syscall`.
pub(crate) fn is_asleep(pid: u32, named: &str) -> bool {
    tasks(pid).any(|dir| {
        let read = |name| fs::read_to_string(format!("{dir}/{name}")).unwrap_or_default();
        let call = read("syscall").split(' ').next().and_then(|number| number.parse().ok());
        read("comm").starts_with(named)
            && matches!(call, Some(libc::SYS_nanosleep | libc::SYS_clock_nanosleep | libc::SYS_restart_syscall))
    })
}

/// CPU time that a process has used so far, summed over its threads.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Cpu {
    /// Total CPU time, with nanosecond resolution if the kernel provides it, otherwise in clock ticks.
    pub total: Duration,
    /// User time. Its resolution of 10 ms is enough for a ratio over several seconds.
    pub user: Duration,
    pub sys: Duration,
}

impl Cpu {
    pub(crate) fn since(self, earlier: Cpu) -> Cpu {
        Cpu {
            total: self.total.saturating_sub(earlier.total),
            user: self.user.saturating_sub(earlier.user),
            sys: self.sys.saturating_sub(earlier.sys),
        }
    }
}

pub(crate) fn cpu(pid: u32) -> Cpu {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    // The second field is the name in parentheses, which may contain any character. The numbers follow it.
    let numbers: Vec<u64> = match stat.rfind(')') {
        Some(at) => stat[at + 1..].split_whitespace().map(|n| n.parse().unwrap_or(0)).collect(),
        None => Vec::new(),
    };
    // SAFETY: sysconf has no preconditions.
    let per_second = unsafe { libc::sysconf(libc::_SC_CLK_TCK) }.max(1) as u64;
    let ticks = |at: usize| Duration::from_nanos(numbers.get(at).copied().unwrap_or(0) * 1_000_000_000 / per_second);
    let (user, sys) = (ticks(11), ticks(12));
    let fine = tasks(pid).filter_map(|dir| on_cpu(&dir)).sum::<Duration>();
    Cpu { total: if fine.is_zero() { user + sys } else { fine }, user, sys }
}

/// Returns the CPU time of the threads whose names start with `named`.
pub(crate) fn cpu_of_threads(pid: u32, named: &str) -> Duration {
    tasks_named(pid, named).filter_map(|dir| on_cpu(&dir)).sum()
}

/// Returns the bytes that the threads whose names start with `named` have passed to `write`.
pub(crate) fn bytes_written_by_threads(pid: u32, named: &str) -> u64 {
    tasks_named(pid, named).filter_map(|dir| status_field(&format!("{dir}/io"), "wchar:")).sum()
}

fn tasks_named(pid: u32, named: &str) -> impl Iterator<Item = String> {
    tasks(pid).filter(move |dir| fs::read_to_string(format!("{dir}/comm")).is_ok_and(|name| name.starts_with(named)))
}

fn on_cpu(task: &str) -> Option<Duration> {
    let text = fs::read_to_string(format!("{task}/schedstat")).ok()?;
    text.split_whitespace().next()?.parse().ok().map(Duration::from_nanos)
}

/// Returns the number of voluntary context switches.
pub(crate) fn voluntary_switches(pid: u32) -> u64 {
    tasks(pid).filter_map(|dir| status_field(&format!("{dir}/status"), "voluntary_ctxt_switches:")).sum()
}

/// Sets a child process's soft limit on open files.
pub(crate) fn limit_open_files(pid: u32, to: u64) {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: fills and reads a live local.
    let done = unsafe {
        libc::prlimit(pid as i32, libc::RLIMIT_NOFILE, std::ptr::null(), &mut limit);
        limit.rlim_cur = to;
        libc::prlimit(pid as i32, libc::RLIMIT_NOFILE, &limit, std::ptr::null_mut())
    };
    assert_eq!(done, 0, "{}", std::io::Error::last_os_error());
}

/// Returns what each of a process's descriptors refers to.
pub(crate) fn open_files(pid: u32) -> Vec<String> {
    let descriptors = std::fs::read_dir(format!("/proc/{pid}/fd")).expect("it runs").flatten();
    descriptors.filter_map(|entry| Some(std::fs::read_link(entry.path()).ok()?.display().to_string())).collect()
}

pub(crate) fn threads(pid: u32) -> usize {
    tasks(pid).count()
}

pub(crate) fn tasks(pid: u32) -> impl Iterator<Item = String> {
    let entries = fs::read_dir(format!("/proc/{pid}/task")).ok();
    entries.into_iter().flatten().flatten().map(|entry| entry.path().to_string_lossy().into_owned())
}

pub(crate) fn alive(pid: u32) -> bool {
    // A zombie has ended; it only waits for its parent.
    fs::read_to_string(format!("/proc/{pid}/stat"))
        .is_ok_and(|stat| stat.rfind(')').is_some_and(|at| !stat[at + 1..].trim_start().starts_with('Z')))
}
