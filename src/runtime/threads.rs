//! Spawns the threads that executors run on: with a glommio executor for io_uring, and plain threads for epoll.
//!
//! Invariants
//! - A thread that cannot be started is an error for the caller and never ends the process. A node that hits a limit on
//!   threads, descriptors or locked memory while adding shards keeps serving.
//!
//! glommio panics if it cannot start its helper thread, and a panic aborts the process. A trial thread therefore checks
//! first that another thread is allowed. Another process may still use up the limit before glommio starts. In that case
//! a panic hook reports the error and parks the thread forever. This is safe because the thread holds no shared
//! resources until its job arrives.

use std::cell::Cell;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Once, OnceLock, mpsc};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};
use std::{io, panic};

use glommio::{GlommioError, LocalExecutor, LocalExecutorBuilder, Placement};
use tracing::warn;

use super::io::DriverKind;
use crate::base::memory;

/// The minimum memory that glommio registers for its own I/O. The tier takes further buffers from the heap.
const GLOMMIO_IO_BYTES: usize = 64 * 1024;
/// The depth of glommio's own rings on an executor that does not use them.
pub(super) const IDLE_RING_DEPTH: usize = 8;
/// glommio's interval of preemption. Tasks yield by themselves, and the timer would wake an idle executor.
const NEVER: Duration = Duration::from_secs(i32::MAX as u64);
/// How long to wait for the kernel to stop counting an exited trial thread against the thread limit.
/// [`try_one_more_thread`] starts that thread to check that one more is allowed.
const TRIAL_RELEASE_WAIT: Duration = Duration::from_secs(1);

/// Why a thread with its executor could not be started.
#[derive(Debug)]
pub(super) enum SpawnError {
    Thread(io::Error),
    /// glommio could not get its rings or descriptors.
    Executor(io::Error),
}

type StartResultSender = mpsc::Sender<Result<(), SpawnError>>;

/// The process's CPUs, once a thread has been bound to some of them.
static UNBOUND_CPUS: OnceLock<Vec<usize>> = OnceLock::new();

thread_local! {
    /// The channel on which this thread reports whether it started successfully. It is `None` once the result was sent.
    static START_RESULT_SENDER: Cell<Option<StartResultSender>> = const { Cell::new(None) };
}

/// A thread that runs a job. Its result is `None` only if [`spawn`] has failed.
pub(super) type Thread<T> = JoinHandle<Option<T>>;

/// Runs `job` on a new thread, pinned to `cpu` if given. Returns once the thread has acquired all its resources.
pub(super) fn spawn<T: Send + 'static, J: FnOnce(Option<&LocalExecutor>) -> T + Send + 'static>(
    kind: DriverKind,
    name: &str,
    cpu: Option<usize>,
    ring_depth: usize,
    job: J,
) -> Result<Thread<T>, SpawnError> {
    static SERIAL: AtomicUsize = AtomicUsize::new(1);
    let name = match kind {
        // Append a serial number, as glommio does when it names threads.
        DriverKind::IoUring => format!("{name}-{}", SERIAL.fetch_add(1, Ordering::Relaxed)),
        DriverKind::Epoll => name.to_owned(),
    };
    let ((report, outcome), (give_job, take_job)) = (mpsc::channel(), mpsc::channel());
    let body = move || {
        START_RESULT_SENDER.set(Some(report));
        cpu.inspect(|cpu| bind_to(&[*cpu]));
        let run = move |glommio: Option<&LocalExecutor>| {
            report_start(Ok(()));
            take_job.recv().ok().map(|job: Box<J>| job(glommio))
        };
        match kind {
            DriverKind::IoUring => {
                run_with_glommio(ring_depth, run).map_err(|error| report_start(Err(error))).ok().flatten()
            }
            DriverKind::Epoll => run(None),
        }
    };
    let thread = thread::Builder::new().name(name).spawn(body).map_err(SpawnError::Thread)?;
    outcome.recv().unwrap_or_else(|_| Err(SpawnError::Thread(io::Error::other("exited during start-up"))))?;
    // The send cannot fail, because the new thread is waiting for its job.
    drop(give_job.send(Box::new(job)));
    Ok(thread)
}

/// Reports this thread's start-up result. Returns false if start-up is already over.
fn report_start(outcome: Result<(), SpawnError>) -> bool {
    let report = START_RESULT_SENDER.try_with(Cell::take).ok().flatten();
    report.is_some_and(|report| report.send(outcome).is_ok())
}

fn run_with_glommio<T>(ring_depth: usize, run: impl FnOnce(Option<&LocalExecutor>) -> T) -> Result<T, SpawnError> {
    try_one_more_thread().map_err(SpawnError::Thread)?;
    park_on_panic_at_start();
    let before = memory::thread_bytes();
    // The thread is already pinned if a CPU was given. `Placement::Fixed` would read the topology of all CPUs again
    // for each executor, and fail without /sys.
    let builder = LocalExecutorBuilder::new(Placement::Unbound).io_memory(GLOMMIO_IO_BYTES).preempt_timer(NEVER);
    let executor = memory::permanently(|| builder.ring_depth(ring_depth).make()).map_err(|error| match error {
        GlommioError::IoError(error) => SpawnError::Executor(error),
        error => SpawnError::Executor(io::Error::other(error.to_string())),
    })?;
    // Like the io_uring rings, glommio's memory does not count towards `used_memory`. Most of it is never touched.
    let glommio_bytes = memory::thread_bytes() - before;
    memory::adjust(-glommio_bytes);
    let result = run(Some(&executor));
    memory::adjust(glommio_bytes);
    Ok(result)
}

/// Checks that one more thread may be started. Starts a trial thread that ends at once, and waits until the kernel no
/// longer counts it against any limit.
fn try_one_more_thread() -> io::Result<()> {
    // SAFETY: `gettid` has no preconditions.
    let trial = thread::Builder::new().spawn(|| unsafe { libc::syscall(libc::SYS_gettid) })?;
    let id = trial.join().map_err(|_| io::Error::other("the trial thread panicked"))?;
    let (process, deadline) = (libc::c_long::from(std::process::id() as i32), Instant::now() + TRIAL_RELEASE_WAIT);
    // SAFETY: signal 0 sends nothing; it only checks whether this process still has the thread.
    while unsafe { libc::syscall(libc::SYS_tgkill, process, id, 0) } == 0 && Instant::now() < deadline {
        thread::sleep(Duration::from_micros(50));
    }
    Ok(())
}

/// Installs a panic hook that reports a panic in a starting thread as its start-up error, and then parks that thread
/// forever. Other panics go to the previous hook.
///
/// The parked thread holds the hook's read lock, so no hook may be set after this one.
fn park_on_panic_at_start() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let previous = panic::take_hook();
        panic::set_hook(Box::new(move |panicked| {
            if report_start(Err(SpawnError::Thread(io::Error::other(panicked.to_string().replace('\n', " "))))) {
                loop {
                    thread::park();
                }
            }
            previous(panicked);
        }));
    });
}

/// Starts a thread for blocking work. It may run on any of the process's CPUs, even if a pinned executor starts it.
pub(crate) fn spawn_helper<T: Send + 'static>(
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<JoinHandle<T>> {
    thread::Builder::new().name(name.to_owned()).spawn(|| {
        // After a failure, the thread shares its starter's CPU.
        _ = UNBOUND_CPUS.get().map(|cpus| set_affinity(cpus));
        work()
    })
}

/// Binds this thread to some of the [`available_cpus`](super::available_cpus).
pub fn bind_to(cpus: &[usize]) {
    UNBOUND_CPUS.get_or_init(super::available_cpus);
    if let Err(error) = set_affinity(cpus) {
        warn!("An executor cannot be bound to its CPU: {error}");
    }
}

/// Restricts this thread, and the threads that it starts later, to those of `cpus` that the cgroup allows. Fails if it
/// allows none.
pub(crate) fn set_affinity(cpus: &[usize]) -> io::Result<()> {
    // SAFETY: an all-zero set is a valid one, and `CPU_SET` checks its index. The kernel reads the set only.
    let result = unsafe {
        let mut set: libc::cpu_set_t = std::mem::zeroed();
        cpus.iter().for_each(|cpu| libc::CPU_SET(*cpu, &mut set));
        libc::sched_setaffinity(0, size_of::<libc::cpu_set_t>(), &set)
    };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

#[cfg(test)]
mod tests {
    use std::{env, process};

    use super::*;

    /// This test runs in a child process, because the parked thread would block the test harness from replacing the
    /// panic hook.
    #[test]
    fn a_panic_during_the_start_is_reported_and_does_not_unwind() {
        const IN_CHILD: &str = "BASALT_TEST_IN_CHILD";
        const PASSED: i32 = 42;
        if env::var_os(IN_CHILD).is_none() {
            let mut child = process::Command::new(env::current_exe().expect("this program"));
            let output = child.arg("a_panic_during_the_start").env(IN_CHILD, "1").output().expect("it runs");
            return assert_eq!(output.status.code(), Some(PASSED), "{output:?}");
        }
        park_on_panic_at_start();
        let (report, outcome) = mpsc::channel();
        let starting = thread::spawn(move || {
            START_RESULT_SENDER.set(Some(report));
            panic!("failed to spawn thread");
        });
        let error = outcome.recv().expect("a report").expect_err("a failure");
        assert!(format!("{error:?}").contains("failed to spawn thread"), "{error:?}");
        assert!(!starting.is_finished());
        assert!(thread::spawn(|| panic!("after the start")).join().is_err());
        process::exit(PASSED);
    }

    #[test]
    fn a_pinned_thread_starts_unpinned_helpers() {
        let cpus = crate::runtime::available_cpus;
        let pinned = thread::spawn(move || {
            bind_to(&cpus()[..1]);
            spawn_helper("helper", cpus).expect("a thread").join().expect("no panic")
        });
        assert_eq!(pinned.join().expect("no panic"), cpus());
    }
}
