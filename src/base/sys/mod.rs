//! Wrappers for system calls and C functions that `std` and `socket2` do not offer. Outside `runtime/`, only this
//! module calls `libc`; other modules use just its constants.
//!
//! Every function except [`fork`] and [`discard`] is safe. `rustix` would not replace this module: it has no stable
//! `fork`, `signalfd`, `getrusage` or `localtime_r`.

pub(crate) mod fatal;
pub(crate) mod symbols;

use std::ffi::{CString, OsStr, c_char, c_int, c_short};
use std::fs::File;
use std::marker::PhantomData;
use std::ops::Range;
use std::os::fd::{AsFd, AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use std::{io, mem, ptr, slice};

use super::stack_text::StackText;

/// Converts the result of a call that returns -1 and sets `errno` on failure.
fn check_errno(result: c_int) -> io::Result<c_int> {
    if result == -1 { Err(io::Error::last_os_error()) } else { Ok(result) }
}

// System information

/// Returns the kernel name, release and architecture, as `uname -srm` prints them.
pub(crate) fn operating_system() -> String {
    uname().join(" ")
}

/// Returns the kernel's release, such as `6.1.0-18-amd64`.
pub(crate) fn kernel_release() -> String {
    let [_, release, _] = uname();
    release
}

fn uname() -> [String; 3] {
    // SAFETY: all zeroes is a valid `utsname`, and `uname` writes only to the local `name`.
    let name = unsafe {
        let mut name: libc::utsname = mem::zeroed();
        libc::uname(&mut name);
        name
    };
    let text = |field: &[c_char]| {
        let bytes: Vec<u8> = field.iter().take_while(|c| **c != 0).map(|c| *c as u8).collect();
        String::from_utf8_lossy(&bytes).into_owned()
    };
    [text(&name.sysname), text(&name.release), text(&name.machine)]
}

fn sysconf(name: c_int) -> Option<usize> {
    // SAFETY: sysconf has no preconditions. A negative result means unknown.
    usize::try_from(unsafe { libc::sysconf(name) }).ok()
}

pub(crate) fn page_bytes() -> usize {
    sysconf(libc::_SC_PAGESIZE).unwrap_or(4096)
}

/// Returns the machine's physical memory, or 0 if unknown.
pub(crate) fn total_system_bytes() -> u64 {
    sysconf(libc::_SC_PHYS_PAGES).unwrap_or(0) as u64 * page_bytes() as u64
}

/// Date and time of day: C's `struct tm`.
pub(crate) type CalendarTime = libc::tm;

/// Converts a Unix time to the machine's time zone. The fields are meaningless if the year does not fit.
pub(crate) fn local_time(unix_seconds: u64) -> CalendarTime {
    let seconds = libc::time_t::try_from(unix_seconds).unwrap_or(libc::time_t::MAX);
    // SAFETY: all zeroes is a valid `tm`. Both pointers refer to local variables, and `localtime_r` keeps neither.
    unsafe {
        let mut calendar: libc::tm = mem::zeroed();
        libc::localtime_r(&raw const seconds, &raw mut calendar);
        calendar
    }
}

/// Looks up a group in the system's group database.
pub(crate) fn group_id(name: &OsStr) -> io::Result<Option<u32>> {
    /// The entry includes the names of all members. This is enough for tens of thousands.
    const MAX_ENTRY_BYTES: usize = 1 << 20;
    let name = CString::new(name.as_encoded_bytes())?;
    let mut buffer: Vec<c_char> = vec![0; MAX_ENTRY_BYTES];
    let mut found = ptr::null_mut();
    // SAFETY: all zeroes is a valid `group`. All pointers refer to local variables, and the length is the buffer's.
    let (errno, id) = unsafe {
        let mut group: libc::group = mem::zeroed();
        let errno = libc::getgrnam_r(name.as_ptr(), &raw mut group, buffer.as_mut_ptr(), buffer.len(), &raw mut found);
        (errno, group.gr_gid)
    };
    match errno {
        0 => Ok((!found.is_null()).then_some(id)),
        // There is no /etc/group.
        libc::ENOENT => Ok(None),
        errno => Err(io::Error::from_raw_os_error(errno)),
    }
}

/// Fails if this process may not write to the file or directory. Opens nothing.
pub(crate) fn check_writable(path: &Path) -> io::Result<()> {
    let path = CString::new(path.as_os_str().as_encoded_bytes())?;
    // SAFETY: the string is terminated, and outlives the call.
    check_errno(unsafe { libc::access(path.as_ptr(), libc::W_OK) }).map(drop)
}

// Process control and resource usage

/// CPU time used so far, in the kernel and in user space.
#[derive(Clone, Copy)]
pub struct CpuTime {
    pub sys_us: u64,
    pub user_us: u64,
}

impl CpuTime {
    pub fn of_process() -> CpuTime {
        CpuTime::of(libc::RUSAGE_SELF)
    }

    pub fn of_children() -> CpuTime {
        CpuTime::of(libc::RUSAGE_CHILDREN)
    }

    fn of(who: c_int) -> CpuTime {
        // SAFETY: all zeroes is a valid `rusage`, and `getrusage` writes only to the local `usage`.
        let usage = unsafe {
            let mut usage: libc::rusage = mem::zeroed();
            libc::getrusage(who, &mut usage);
            usage
        };
        let micros = |time: libc::timeval| time.tv_sec as u64 * 1_000_000 + time.tv_usec as u64;
        CpuTime { sys_us: micros(usage.ru_stime), user_us: micros(usage.ru_utime) }
    }
}

/// Returns the CPU time that the calling thread has used so far.
pub(crate) fn thread_cpu_time() -> io::Result<Duration> {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the call writes only to `time`, a valid `timespec`.
    check_errno(unsafe { libc::clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, &mut time) })?;
    Ok(Duration::new(time.tv_sec as u64, time.tv_nsec as u32))
}

/// Returns the time since the machine started, including any time that it was suspended.
pub(crate) fn boot_time() -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the call writes only to `time`, a valid `timespec`. It cannot fail: this clock dates from Linux 2.6.39.
    unsafe { libc::clock_gettime(libc::CLOCK_BOOTTIME, &mut time) };
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// Returns the lower of `ulimit -v` and `ulimit -d`, or `None` if neither is set.
pub(super) fn mapping_limit_bytes() -> Option<u64> {
    let read = |resource| {
        let mut limit = libc::rlimit { rlim_cur: libc::RLIM_INFINITY, rlim_max: libc::RLIM_INFINITY };
        // SAFETY: the call writes only to `limit`, a valid `rlimit`.
        unsafe { libc::getrlimit(resource, &mut limit) };
        limit.rlim_cur
    };
    Some(read(libc::RLIMIT_AS).min(read(libc::RLIMIT_DATA))).filter(|bytes| *bytes != libc::RLIM_INFINITY)
}

/// Stops glibc's `malloc`, which Basalt hardly uses, from reserving 64 MiB of address space for each thread.
pub(super) fn share_one_malloc_arena() {
    #[cfg(target_env = "gnu")]
    // SAFETY: `mallopt` takes no pointer.
    unsafe {
        libc::mallopt(libc::M_ARENA_MAX, 1);
    }
}

/// Advises the kernel to use small pages for these addresses.
pub(crate) fn avoid_huge_pages(addresses: Range<usize>) {
    advise(addresses, PageAdvice::Small);
}

/// The page size that the kernel should use for an address range.
#[derive(Clone, Copy)]
pub(crate) enum PageAdvice {
    Small,
    Huge,
    /// Copies the range into huge pages immediately (requires Linux 6.1). Without this advice, the kernel does so
    /// slowly in the background.
    Collapse,
    /// Splits the huge page around the addresses. Otherwise a discarded part stays charged until memory runs short.
    Split,
}

/// Calls `madvise` on page-aligned addresses. If the kernel cannot follow the advice, the pages stay unchanged.
pub(crate) fn advise(addresses: Range<usize>, advice: PageAdvice) {
    /// `libc` defines this constant for glibc only.
    const MADV_COLLAPSE: c_int = 25;
    let advice = match advice {
        PageAdvice::Small => libc::MADV_NOHUGEPAGE,
        PageAdvice::Huge => libc::MADV_HUGEPAGE,
        PageAdvice::Split => libc::MADV_COLD,
        PageAdvice::Collapse => MADV_COLLAPSE,
    };
    // SAFETY: none of these advice values changes the content or the protection of any memory.
    unsafe { libc::madvise(ptr::without_provenance_mut(addresses.start), addresses.len(), advice) };
}

/// Maps `bytes` of zeroed memory for the rest of the process's life, aligned to `bytes`, a power of two. Returns its
/// address, whose provenance is exposed.
pub(crate) fn map_aligned(bytes: usize) -> io::Result<usize> {
    let (protection, flags) = (libc::PROT_READ | libc::PROT_WRITE, libc::MAP_PRIVATE | libc::MAP_ANONYMOUS);
    // SAFETY: this creates a new mapping, and unmaps only the parts of it before and after the aligned range.
    unsafe {
        let mapping = libc::mmap(ptr::null_mut(), 2 * bytes, protection, flags, -1, 0);
        if mapping == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        let before = mapping.addr().next_multiple_of(bytes) - mapping.addr();
        if before > 0 {
            libc::munmap(mapping, before);
        }
        libc::munmap(mapping.byte_add(before + bytes), bytes - before);
        Ok(mapping.expose_provenance() + before)
    }
}

/// Returns the whole pages within `addresses` to the operating system. They read as zeros afterwards.
///
/// # Safety
/// The addresses are anonymous memory that the caller owns, and whose contents nothing needs.
pub(crate) unsafe fn discard(addresses: Range<usize>) {
    let page = page_bytes();
    let whole = addresses.start.next_multiple_of(page)..addresses.end / page * page;
    if !whole.is_empty() {
        // SAFETY: the caller guarantees that the contents may be lost.
        unsafe { libc::madvise(ptr::without_provenance_mut(whole.start), whole.len(), libc::MADV_DONTNEED) };
    }
}

/// Starts writing `range` of a file to the disk, and waits for all bytes before it. A later sync does not repeat an
/// error that this reports.
pub(crate) fn write_behind(file: &File, range: Range<u64>) -> io::Result<()> {
    let sync = |offset: u64, len: u64, flags| {
        // SAFETY: the call takes no pointer.
        check_errno(unsafe { libc::sync_file_range(file.as_raw_fd(), offset as i64, len as i64, flags) }).map(drop)
    };
    sync(range.start, range.end - range.start, libc::SYNC_FILE_RANGE_WRITE)?;
    // A length of 0 would mean the whole file.
    if range.start == 0 {
        Ok(())
    } else {
        sync(0, range.start, libc::SYNC_FILE_RANGE_WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER)
    }
}

/// Asks the kernel to drop synced bytes of a file from the page cache, which counts towards a container's memory.
pub(crate) fn drop_cached_pages(file: &File, range: Range<u64>) {
    let (offset, len) = (range.start as libc::off_t, (range.end - range.start) as libc::off_t);
    // SAFETY: the call takes no pointer. It is only advice, so its result does not matter.
    unsafe { libc::posix_fadvise(file.as_raw_fd(), offset, len, libc::POSIX_FADV_DONTNEED) };
}

/// Returns the space that this process can still use on the file's disk, if the file system reports a size.
pub(crate) fn free_disk_bytes(file: &File) -> Option<u64> {
    // SAFETY: the struct consists of integers, for which zeros are valid.
    let mut stats: libc::statvfs = unsafe { std::mem::zeroed() };
    // SAFETY: the call writes only to `stats`.
    let result = unsafe { libc::fstatvfs(file.as_raw_fd(), &mut stats) };
    (result == 0 && stats.f_blocks > 0).then(|| stats.f_bavail.saturating_mul(stats.f_frsize))
}

/// Returns the magic number of the file's file system.
pub(crate) fn file_system_magic(file: &File) -> io::Result<u32> {
    // SAFETY: the struct consists of integers, for which zeros are valid.
    let mut stats: libc::statfs = unsafe { std::mem::zeroed() };
    // SAFETY: the call writes only to `stats`.
    check_errno(unsafe { libc::fstatfs(file.as_raw_fd(), &mut stats) })?;
    Ok(stats.f_type as u32)
}

/// Returns how many bytes of these page-aligned addresses are resident. `flags` is scratch space.
pub(crate) fn resident_bytes_in(addresses: Range<usize>, flags: &mut Vec<u8>) -> io::Result<usize> {
    flags.resize(addresses.len().div_ceil(page_bytes()), 0);
    // SAFETY: the kernel writes one byte per page, for which `flags` has room, and does not touch the addresses.
    check_errno(unsafe {
        libc::mincore(ptr::without_provenance_mut(addresses.start), addresses.len(), flags.as_mut_ptr())
    })?;
    Ok(flags.iter().filter(|flags| **flags & 1 != 0).count() * page_bytes())
}

/// A guard that disables transparent huge pages for the page faults of this process. Finding and clearing a huge page
/// can take 10 ms on a virtual machine or with fragmented memory. Only one guard may exist at a time.
pub(crate) struct SmallPagesGuard(());

impl SmallPagesGuard {
    /// Disables huge pages until the guard is dropped. Returns `None` if they are already disabled, or if a sandbox
    /// forbids the change.
    pub(crate) fn begin() -> Option<SmallPagesGuard> {
        // SAFETY: `PR_GET_THP_DISABLE` takes no pointer.
        let is_thp_enabled = unsafe {
            libc::prctl(
                libc::PR_GET_THP_DISABLE,
                UNUSED_PRCTL_ARGUMENT,
                UNUSED_PRCTL_ARGUMENT,
                UNUSED_PRCTL_ARGUMENT,
                UNUSED_PRCTL_ARGUMENT,
            )
        } == 0;
        if is_thp_enabled && disable_huge_pages(true) { Some(SmallPagesGuard(())) } else { None }
    }
}

impl Drop for SmallPagesGuard {
    fn drop(&mut self) {
        disable_huge_pages(false);
    }
}

/// The value for `prctl` arguments that an option does not use.
const UNUSED_PRCTL_ARGUMENT: libc::c_ulong = 0;

/// Disables or re-enables transparent huge pages for the process. Returns whether the call succeeded.
fn disable_huge_pages(is_disabled: bool) -> bool {
    // SAFETY: `PR_SET_THP_DISABLE` takes no pointer and does not modify memory.
    unsafe {
        libc::prctl(
            libc::PR_SET_THP_DISABLE,
            libc::c_ulong::from(is_disabled),
            UNUSED_PRCTL_ARGUMENT,
            UNUSED_PRCTL_ARGUMENT,
            UNUSED_PRCTL_ARGUMENT,
        ) == 0
    }
}

/// Which of the two processes is running after [`fork`] returns.
pub(crate) enum ForkResult {
    Parent,
    Child,
}

/// Forks the process.
///
/// # Safety
///
/// The child has only the calling thread. No other thread may hold a lock, or be modifying memory, that the child uses.
pub(crate) unsafe fn fork() -> io::Result<ForkResult> {
    // SAFETY: guaranteed by the caller.
    check_errno(unsafe { libc::fork() }).map(|pid| if pid == 0 { ForkResult::Child } else { ForkResult::Parent })
}

/// Ends the process without running exit handlers.
pub(crate) fn exit_immediately(code: i32) -> ! {
    // SAFETY: _exit has no preconditions.
    unsafe { libc::_exit(code) }
}

/// Makes this process the leader of a new session. Fails if it leads a process group.
pub(crate) fn new_session() -> io::Result<()> {
    // SAFETY: setsid has no preconditions.
    check_errno(unsafe { libc::setsid() }).map(drop)
}

#[cfg(test)]
pub(crate) fn is_session_leader() -> bool {
    // SAFETY: getsid has no preconditions.
    u32::try_from(unsafe { libc::getsid(0) }) == Ok(std::process::id())
}

/// Makes standard input, output and error refer to `file`.
pub(crate) fn redirect_standard_streams(file: &File) -> io::Result<()> {
    for stream in [libc::STDIN_FILENO, libc::STDOUT_FILENO, libc::STDERR_FILENO] {
        // SAFETY: `file` is open. No Rust value owns the standard streams, so they may be replaced.
        check_errno(unsafe { libc::dup2(file.as_raw_fd(), stream) })?;
    }
    Ok(())
}

/// Makes the descriptor of `file` refer to `new`, in one step for all threads.
pub(crate) fn replace_file(file: &File, new: &File) -> io::Result<()> {
    // SAFETY: both descriptors are open, and stay open.
    check_errno(unsafe { libc::dup3(new.as_raw_fd(), file.as_raw_fd(), libc::O_CLOEXEC) }).map(drop)
}

/// Writes directly to a descriptor, without the lock and the buffer that `std` has for the standard streams.
pub(crate) fn write_all(fd: RawFd, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        // SAFETY: the kernel reads only `bytes`.
        let written = unsafe { libc::write(fd, bytes.as_ptr().cast(), bytes.len()) };
        bytes = &bytes[usize::try_from(written).ok().filter(|n| *n > 0).ok_or_else(io::Error::last_os_error)?..];
    }
    Ok(())
}

/// Returns the calling thread's name as `top -H` shows it.
pub(crate) fn thread_name() -> StackText<16> {
    let mut name = [0u8; 16];
    // SAFETY: the kernel writes at most 16 bytes.
    unsafe { libc::prctl(libc::PR_GET_NAME, name.as_mut_ptr()) };
    StackText::written_by(|out| out.write_all(name.split(|byte| *byte == 0).next().unwrap_or_default()))
}

// Signals

/// Ignores `signal`. Has no effect on SIGKILL and SIGSTOP.
pub(crate) fn ignore_signal(signal: c_int) {
    // SAFETY: `SIG_IGN` installs no handler function.
    unsafe { libc::signal(signal, libc::SIG_IGN) };
}

/// Makes the process exit on `signal`, with the signal's number as its exit code. An exec resets this.
pub(crate) fn exit_on_signal(signal: c_int) {
    // SAFETY: `_exit` is async-signal-safe and takes one int, as a handler does.
    unsafe { libc::signal(signal, libc::_exit as *const () as libc::sighandler_t) };
}

/// Makes the child process unblock all signals and restore the default action for `signals`.
pub(crate) fn reset_signals_in_child<'a>(command: &'a mut Command, signals: &'static [libc::c_int]) -> &'a mut Command {
    // SAFETY: the closure runs between fork and exec. It calls only async-signal-safe functions, and their pointers
    // refer to the local `none`.
    unsafe {
        command.pre_exec(move || {
            for &signal in signals {
                libc::signal(signal, libc::SIG_DFL);
            }
            let mut none: libc::sigset_t = mem::zeroed();
            libc::sigemptyset(&mut none);
            match libc::sigprocmask(libc::SIG_SETMASK, &none, std::ptr::null_mut()) {
                0 => Ok(()),
                _ => Err(io::Error::last_os_error()),
            }
        })
    }
}

/// Stops this process until it gets SIGCONT.
pub(crate) fn stop_process() {
    // SAFETY: SIGSTOP runs no handler.
    unsafe { libc::raise(libc::SIGSTOP) };
}

/// A non-blocking `signalfd`: readable while one of its signals is pending.
pub(crate) struct SignalFd(OwnedFd);

impl SignalFd {
    /// Blocks `signals` in this thread and the threads it starts, so that they are delivered only to this descriptor.
    pub(crate) fn new(signals: &[c_int]) -> io::Result<SignalFd> {
        // SAFETY: the local `set` is initialized before use. The new descriptor is checked before `OwnedFd` takes
        // ownership.
        unsafe {
            let mut set: libc::sigset_t = mem::zeroed();
            libc::sigemptyset(&mut set);
            for &signal in signals {
                check_errno(libc::sigaddset(&mut set, signal))?;
            }
            match libc::pthread_sigmask(libc::SIG_BLOCK, &set, ptr::null_mut()) {
                0 => {}
                code => return Err(io::Error::from_raw_os_error(code)),
            }
            let fd = check_errno(libc::signalfd(-1, &set, libc::SFD_CLOEXEC | libc::SFD_NONBLOCK))?;
            Ok(SignalFd(OwnedFd::from_raw_fd(fd)))
        }
    }

    pub(crate) fn fd(&self) -> RawFd {
        self.0.as_raw_fd()
    }

    /// Takes one pending signal.
    pub(crate) fn read(&self) -> Option<c_int> {
        // SAFETY: all zeroes is a valid `signalfd_siginfo`, and `read` writes at most the size of `info`.
        unsafe {
            let mut info: libc::signalfd_siginfo = mem::zeroed();
            let size = size_of::<libc::signalfd_siginfo>();
            let read = libc::read(self.fd(), (&raw mut info).cast(), size);
            (read == size as isize).then_some(info.ssi_signo as c_int)
        }
    }
}

// The terminal

/// Returns the columns and lines of standard output, if it is a terminal that reports its size.
pub(crate) fn terminal_size() -> Option<(usize, usize)> {
    let mut size = libc::winsize { ws_row: 0, ws_col: 0, ws_xpixel: 0, ws_ypixel: 0 };
    // SAFETY: `TIOCGWINSZ` writes one `winsize`, and `size` is a valid local of that type.
    check_errno(unsafe { libc::ioctl(libc::STDOUT_FILENO, libc::TIOCGWINSZ, &mut size) }).ok()?;
    (size.ws_col > 0 && size.ws_row > 0).then_some((size.ws_col.into(), size.ws_row.into()))
}

/// A guard that puts standard input in raw mode: each key is delivered immediately, without echo or signals.
pub(crate) struct RawTerminal(libc::termios);

impl RawTerminal {
    pub(crate) fn new() -> io::Result<RawTerminal> {
        // SAFETY: an all-zero `termios` is valid, and the calls access only the locals `before` and `raw`.
        unsafe {
            let mut before: libc::termios = mem::zeroed();
            check_errno(libc::tcgetattr(libc::STDIN_FILENO, &mut before))?;
            let mut raw = before;
            libc::cfmakeraw(&mut raw);
            check_errno(libc::tcsetattr(libc::STDIN_FILENO, libc::TCSANOW, &raw))?;
            Ok(RawTerminal(before))
        }
    }
}

impl Drop for RawTerminal {
    fn drop(&mut self) {
        // SAFETY: the call only reads `self.0`, a valid `termios`. It fails only if the terminal is gone.
        unsafe { libc::tcsetattr(libc::STDIN_FILENO, libc::TCSANOW, &self.0) };
    }
}

// Text formatting, parsing and searching

/// Formats `number` like `%.*g`. The buffer is large enough for a precision of up to 24.
pub(crate) fn format_general(buffer: &mut [u8; 32], number: f64, precision: c_int) -> &[u8] {
    // SAFETY: the arguments match the format, and the size is that of the buffer.
    let len = unsafe { libc::snprintf(buffer.as_mut_ptr().cast(), buffer.len(), c"%.*g".as_ptr(), precision, number) };
    &buffer[..len as usize]
}

/// Parses the number at the start of `text`, which must be NUL-terminated. Returns the number and its length in bytes,
/// which is zero if there is no number.
pub(crate) fn strtod(text: &[u8]) -> (f64, usize) {
    assert_eq!(text.last(), Some(&0));
    let mut end = ptr::null_mut();
    // SAFETY: the text is NUL-terminated.
    let number = unsafe { libc::strtod(text.as_ptr().cast(), &mut end) };
    (number, end.addr() - text.as_ptr().addr())
}

/// Returns the offset of the first `needle` in `text`.
pub(crate) fn memmem(text: &[u8], needle: &[u8]) -> Option<usize> {
    // SAFETY: the pointers and lengths come from live slices.
    let place = unsafe { libc::memmem(text.as_ptr().cast(), text.len(), needle.as_ptr().cast(), needle.len()) };
    (!place.is_null()).then(|| place.addr() - text.as_ptr().addr())
}

// Descriptors and files

/// Polls without blocking. Returns whether any of `events` is pending for each descriptor; all false if the call fails.
pub(crate) fn poll_now(fds: &[RawFd], events: c_short) -> Vec<bool> {
    let mut entries: Vec<libc::pollfd> = fds.iter().map(|&fd| libc::pollfd { fd, events, revents: 0 }).collect();
    // SAFETY: the pointer and length come from a live vector.
    unsafe { libc::poll(entries.as_mut_ptr(), entries.len() as libc::nfds_t, 0) };
    entries.iter().map(|entry| entry.revents & events != 0).collect()
}

/// Returns whether a short write to `fd` would still block after `timeout`.
pub(crate) fn stays_full(fd: RawFd, timeout: Duration) -> bool {
    let mut entry = libc::pollfd { fd, events: libc::POLLOUT, revents: 0 };
    // SAFETY: `poll` accesses one local entry.
    unsafe { libc::poll(&mut entry, 1, timeout.as_millis() as c_int) == 0 }
}

/// Sets `TCP_RTO_MAX_MS`. Fails with `ENOPROTOOPT` before Linux 6.15.
pub(crate) fn set_max_retransmission_pause(socket: &impl AsFd, milliseconds: c_int) -> io::Result<()> {
    const TCP_RTO_MAX_MS: c_int = 44;
    let (fd, value, len) = (socket.as_fd().as_raw_fd(), (&raw const milliseconds).cast(), size_of::<c_int>() as _);
    // SAFETY: the pointer and the length are those of a local variable, which the kernel only reads.
    check_errno(unsafe { libc::setsockopt(fd, libc::IPPROTO_TCP, TCP_RTO_MAX_MS, value, len) }).map(drop)
}

/// Gives a file `bytes` of disk space.
pub(crate) fn preallocate(file: &File, bytes: u64) -> io::Result<()> {
    // SAFETY: the descriptor is open.
    check_errno(unsafe { libc::fallocate(file.as_raw_fd(), 0, 0, bytes as libc::off_t) }).map(drop)
}

/// Takes an exclusive `flock`; fails with `EWOULDBLOCK` if it is held.
pub(crate) fn try_lock(file: &File) -> io::Result<()> {
    // SAFETY: the descriptor is open.
    check_errno(unsafe { libc::flock(file.as_raw_fd(), libc::LOCK_EX | libc::LOCK_NB) }).map(drop)
}

/// A read-only mapping of a whole file.
pub struct MappedFile {
    start: *const u8,
    len: usize,
    _bytes: PhantomData<[u8]>,
}

impl MappedFile {
    pub fn new(file: &File) -> io::Result<MappedFile> {
        let metadata = file.metadata()?;
        if !metadata.is_file() {
            return Err(io::Error::other("not a regular file"));
        }
        let len = usize::try_from(metadata.len()).map_err(|_| io::ErrorKind::FileTooLarge)?;
        if len == 0 {
            return Ok(MappedFile { start: ptr::dangling(), len, _bytes: PhantomData });
        }
        // The mapping is private because some FUSE file systems refuse shared ones.
        // SAFETY: this creates a new mapping of an open file, at an address that the kernel chooses.
        let start =
            unsafe { libc::mmap(ptr::null_mut(), len, libc::PROT_READ, libc::MAP_PRIVATE, file.as_raw_fd(), 0) };
        if start == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        Ok(MappedFile { start: start.cast(), len, _bytes: PhantomData })
    }

    pub fn bytes(&self) -> &[u8] {
        // SAFETY: `len` bytes stay mapped while `self` lives. A node may append to the file concurrently, which does
        // not change the mapped bytes. Overwriting the file may make this process report garbage, and truncating the
        // file may kill this process with a signal. Neither can cause this process to write to memory.
        unsafe { slice::from_raw_parts(self.start, self.len) }
    }
}

impl Drop for MappedFile {
    fn drop(&mut self) {
        if self.len > 0 {
            // SAFETY: `new` created the mapping, and no borrow of it remains.
            unsafe { libc::munmap(self.start.cast_mut().cast(), self.len) };
        }
    }
}
