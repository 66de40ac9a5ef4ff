//! Starts the executors: checks what the host supports, and creates a thread and a driver for each executor.

use std::cell::RefCell;
use std::fmt;
use std::io;
use std::rc::Rc;
use std::sync::{Arc, Barrier, mpsc};
use std::thread;

use glommio::LocalExecutor;
use tracing::{info, warn};

use super::io::{Buffers, DriverKind, Io};
use super::mailbox::{Extension, Links, Mailboxes, Members};
use super::reactor::{self, Core, Service};
use super::ring::{Ring, Size};
use super::task::Tasks;
use super::threads::{self, SpawnError, Thread};
use super::{CONTROL, ExecutorId, time_slice};
use crate::base::{clock, huge_pages, sys};

/// Why the executors could not be started, and what to do about it.
#[derive(Debug)]
pub enum StartError {
    /// Linux older than 6.1.
    Kernel {
        release: String,
    },
    /// io_uring is disabled or forbidden.
    Forbidden {
        sysctl: Option<String>,
    },
    /// RLIMIT_MEMLOCK is too low.
    MemoryLock {
        limit_bytes: u64,
    },
    Other {
        what: &'static str,
        error: String,
    },
}

impl fmt::Display for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StartError::Kernel { release } => {
                write!(
                    f,
                    "Linux {release} is too old for io_uring as Basalt uses it: that needs 6.1 or newer. Upgrade the kernel."
                )
            }
            StartError::Forbidden { sysctl: Some(value) } => write!(
                f,
                "io_uring is switched off on this host (kernel.io_uring_disabled = {value}). Run 'sysctl -w kernel.io_uring_disabled=0' as root."
            ),
            StartError::Forbidden { sysctl: None } => write!(
                f,
                "io_uring is forbidden to this process, most likely by the container's seccomp profile. \
                 Allow io_uring_setup, io_uring_enter and io_uring_register."
            ),
            StartError::MemoryLock { limit_bytes } => write!(
                f,
                "the limit of locked memory is {limit_bytes} bytes, too low for io_uring. Raise it to 8 MiB for each shard and \
                 8 MiB more, or lift it: 'ulimit -l unlimited', LimitMEMLOCK=infinity in a systemd unit, or '--ulimit memlock=-1' for a container."
            ),
            StartError::Other { what, error } => write!(f, "{what}: {error}"),
        }
    }
}

impl std::error::Error for StartError {}

/// Returns the CPUs that this process may run on.
pub fn available_cpus() -> Vec<usize> {
    // SAFETY: an all-zero set is a valid one, and the call fills it up to its size.
    let set = unsafe {
        let mut set: libc::cpu_set_t = std::mem::zeroed();
        libc::sched_getaffinity(0, size_of::<libc::cpu_set_t>(), &mut set);
        set
    };
    // SAFETY: the index is below the size of the set.
    (0..libc::CPU_SETSIZE as usize).filter(|cpu| unsafe { libc::CPU_ISSET(*cpu, &set) }).collect()
}

/// The minimum RLIMIT_MEMLOCK that glommio requires.
const MIN_MEMORY_LOCK_BYTES: u64 = 512 * 1024;

/// The driver selected for the executors.
#[derive(Debug)]
pub struct Choice {
    kind: DriverKind,
    /// Whether no driver was configured, so that epoll may replace a failing io_uring.
    may_fall_back: bool,
    /// The reason for falling back from io_uring to epoll.
    fallback_reason: Option<StartError>,
}

impl Choice {
    /// Selects the `wanted` driver, or the best one that this host allows. Call this before starting anything.
    pub fn new(wanted: Option<DriverKind>) -> Result<Choice, StartError> {
        let kind = wanted.unwrap_or(DriverKind::IoUring);
        let allowed = if kind == DriverKind::IoUring { check_io_uring() } else { Ok(()) };
        match allowed {
            Err(why) if wanted.is_none() => Ok(Choice::fall_back_to_epoll(why)),
            allowed => allowed.map(|()| Choice { kind, may_fall_back: wanted.is_none(), fallback_reason: None }),
        }
    }

    fn fall_back_to_epoll(why: StartError) -> Choice {
        Choice { kind: DriverKind::Epoll, may_fall_back: true, fallback_reason: Some(why) }
    }
}

/// Checks whether the kernel and the resource limits support the io_uring driver.
fn check_io_uring() -> Result<(), StartError> {
    let release = sys::kernel_release();
    let mut numbers = release.split(|c: char| !c.is_ascii_digit()).map(|number| number.parse::<u32>().unwrap_or(0));
    if (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0)) < (6, 1) {
        return Err(StartError::Kernel { release });
    }
    check_memory_lock()?;
    Ring::new(Size::Full).map(drop).map_err(|error| ring_error("io_uring_setup", error))
}

fn check_memory_lock() -> Result<(), StartError> {
    match memory_lock_limit() {
        limit_bytes @ ..MIN_MEMORY_LOCK_BYTES => Err(StartError::MemoryLock { limit_bytes }),
        _ => Ok(()),
    }
}

fn ring_error(what: &'static str, error: io::Error) -> StartError {
    match error.raw_os_error() {
        Some(libc::EPERM | libc::EACCES | libc::ENOSYS) => {
            let sysctl = std::fs::read_to_string("/proc/sys/kernel/io_uring_disabled").ok();
            StartError::Forbidden { sysctl: sysctl.map(|value| value.trim().to_owned()).filter(|value| value != "0") }
        }
        Some(libc::ENOMEM) => StartError::MemoryLock { limit_bytes: memory_lock_limit() },
        _ => StartError::Other { what, error: error.to_string() },
    }
}

fn memory_lock_limit() -> u64 {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: the call writes only to `limit`, a valid `rlimit`.
    unsafe { libc::getrlimit(libc::RLIMIT_MEMLOCK, &mut limit) };
    limit.rlim_cur
}

/// The threads of executors. They are detached when this is dropped.
pub struct Executors {
    kind: DriverKind,
    threads: Vec<Thread<io::Result<()>>>,
}

/// The CPU of each executor; `None` leaves it to the scheduler.
pub struct Cpus {
    pub shards: Vec<Option<usize>>,
    pub replication: Option<usize>,
}

impl Executors {
    /// Starts the shards in `cpus` that are not yet in `members`, as [`start`] does. Also returns the links from each
    /// existing executor to the new shards, in the order of [`Io::executors`].
    pub fn start_more<M: Send + 'static>(
        &self,
        members: Members<M>,
        cpus: &Cpus,
        run: impl Fn(Seat<'_, M>) -> io::Result<()> + Clone + Send + 'static,
    ) -> Result<(Executors, Vec<Links<M>>), StartError> {
        start_with(self.kind, members, cpus, run)
    }

    pub(crate) fn driver(&self) -> DriverKind {
        self.kind
    }

    pub fn append(&mut self, more: Executors) {
        self.threads.extend(more.threads);
    }

    /// Waits until all executors have stopped.
    pub fn join(self) -> Result<(), String> {
        for thread in self.threads {
            let outcome = thread.join().map_err(|_| "An executor has panicked")?;
            outcome.transpose().map_err(|error| format!("An executor has ended: {error}"))?;
        }
        Ok(())
    }
}

/// The maximum number of descriptors that an executor keeps open. This covers its io_uring ring (two rings while one
/// replaces the other), three descriptors of glommio, and the eventfds for wake-ups.
pub const FILES_PER_EXECUTOR: u64 = 8;

/// Estimates the `used_memory` of the executors for `shards` empty shards, once each has sent a message to all others.
pub fn executor_bytes(shards: usize) -> usize {
    const BYTES_PER_EXECUTOR: usize = 128 * 1024;
    const BYTES_PER_MAILBOX: usize = 1024;
    (shards + 1) * (BYTES_PER_EXECUTOR + shards * BYTES_PER_MAILBOX)
}

/// An executor thread with its driver, ready to run a service.
pub struct Seat<'a, M> {
    io: Io<M>,
    buffers: Buffers,
    services_ready: &'a Barrier,
    glommio: Option<&'a LocalExecutor>,
}

impl<M> Seat<'_, M> {
    pub fn id(&self) -> ExecutorId {
        self.io.id()
    }

    /// Creates the service and runs it until it stops. `started` is called once all services exist, and may spawn
    /// tasks.
    pub fn serve<S: Service<Message = M>>(
        self,
        make: impl FnOnce(&mut Io<M>) -> S,
        started: impl FnOnce(&Rc<Core<S>>),
    ) -> io::Result<()> {
        self.serve_if(make, |core| {
            started(core);
            true
        })
    }

    /// Like [`Seat::serve`], but `started` may block, and the executor stops immediately if it returns false.
    pub fn serve_if<S: Service<Message = M>>(
        mut self,
        make: impl FnOnce(&mut Io<M>) -> S,
        started: impl FnOnce(&Rc<Core<S>>) -> bool,
    ) -> io::Result<()> {
        let service = RefCell::new(make(&mut self.io));
        let core = Rc::new(Core { service, io: RefCell::new(self.io), tasks: Tasks::default() });
        self.services_ready.wait();
        if started(&core) {
            return reactor::run(core, self.buffers, self.glommio);
        }
        if let Some(core) = Rc::into_inner(core) {
            core.io.into_inner().discard(self.buffers);
        }
        Ok(())
    }
}

/// Starts the executors in `cpus`. `run` is called on each executor's thread and must start a service on the [`Seat`].
/// Returns once all services exist.
pub fn start<M: Send + 'static>(
    mut choice: Choice,
    cpus: &Cpus,
    run: impl Fn(Seat<'_, M>) -> io::Result<()> + Clone + Send + 'static,
) -> Result<Executors, StartError> {
    clock::TickRate::measure();
    let (executors, _) = match start_with(choice.kind, Members::default(), cpus, run.clone()) {
        // The host allowed the single io_uring ring of the initial check, but not one ring per executor. Retry with
        // epoll.
        Err(why) if choice.may_fall_back && choice.kind == DriverKind::IoUring => {
            choice = Choice::fall_back_to_epoll(why);
            start_with(choice.kind, Members::default(), cpus, run)
        }
        executors => executors,
    }?;
    match choice.fallback_reason {
        Some(why) => warn!("I/O driver: epoll, as io_uring cannot be used: {why}"),
        None => info!("I/O driver: {}", choice.kind.name()),
    }
    Ok(executors)
}

/// Runs a service on an executor that exchanges no messages with the others, until the process exits. It uses epoll,
/// which needs no locked memory.
pub fn start_alone<S: Service<Message = ()>>(
    name: &str,
    make: impl FnOnce(&mut Io<()>) -> S + Send + 'static,
) -> io::Result<()> {
    let mailboxes = Members::default().extend(0)?.ends.remove(0);
    let ((ready, driver), (signal, go)) = (mpsc::channel(), mpsc::channel());
    let report = move |made| drop(ready.send(made));
    let run = move |seat: Seat<'_, ()>| seat.serve(make, |_| ());
    let serve = move || serve(DriverKind::Epoll, mailboxes, run, report, go, &Barrier::new(1), None);
    thread::Builder::new().name(name.to_owned()).spawn(serve)?;
    // The send fails only if the driver could not be created, which the next line reports.
    let _ = signal.send(());
    driver.recv().unwrap_or_else(|_| Err(io::Error::other("the executor exited during start-up")))
}

fn start_with<M: Send + 'static>(
    kind: DriverKind,
    members: Members<M>,
    cpus: &Cpus,
    run: impl Fn(Seat<'_, M>) -> io::Result<()> + Clone + Send + 'static,
) -> Result<(Executors, Vec<Links<M>>), StartError> {
    if kind == DriverKind::IoUring {
        // Check the locked-memory limit again, because it may have been lowered since the process started.
        check_memory_lock()?;
    }
    huge_pages::prepare_for(cpus.shards.len());
    let Extension { links, ends } = members
        .extend(cpus.shards.len())
        .map_err(|error| StartError::Other { what: "eventfd", error: error.to_string() })?;
    // No service is created until all drivers exist. Each executor waits for a go-ahead on its channel, and exits if
    // the sender is dropped.
    let mut signals = Vec::new();
    let all_made = Arc::new(Barrier::new(ends.len() + 1));
    let mut threads = Vec::new();
    // Start the executors one at a time, so that no executor uses up resources that another executor has just found to
    // be available.
    let started = ends.into_iter().try_for_each(|mailboxes| {
        let (run, all_made) = (run.clone(), all_made.clone());
        let ((signal, go), (ready, driver)) = (mpsc::channel(), mpsc::channel());
        signals.push(signal);
        let (name, cpu) = match mailboxes.id() {
            CONTROL => ("basalt-repl".to_owned(), cpus.replication),
            shard => (format!("basalt-{shard}"), cpus.shards[shard]),
        };
        let report = move |made| drop(ready.send(made));
        let serve = move |glommio: Option<&LocalExecutor>| serve(kind, mailboxes, run, report, go, &all_made, glommio);
        threads.push(threads::spawn(kind, &name, cpu, threads::IDLE_RING_DEPTH, serve).map_err(
            |error| match error {
                SpawnError::Thread(error) => StartError::Other { what: "thread", error: error.to_string() },
                SpawnError::Executor(error) => ring_error("executor", error),
            },
        )?);
        let made = driver.recv().unwrap_or_else(|_| Err(io::Error::other("the executor exited during start-up")));
        made.map_err(|error| match kind {
            DriverKind::IoUring => ring_error("io_uring", error),
            DriverKind::Epoll => StartError::Other { what: "epoll", error: error.to_string() },
        })
    });
    if let Err(error) = started {
        // Join the threads, because a later attempt may need the threads and descriptors that they count against the
        // process's limits.
        drop(signals);
        threads.into_iter().for_each(|thread| drop(thread.join()));
        return Err(error);
    }
    for signal in signals {
        // An executor that has exited in the meantime is noticed when it is joined.
        let _ = signal.send(());
    }
    all_made.wait();
    Ok((Executors { kind, threads }, links))
}

fn serve<M: Send + 'static>(
    kind: DriverKind,
    mailboxes: Mailboxes<M>,
    run: impl FnOnce(Seat<'_, M>) -> io::Result<()>,
    report: impl FnOnce(io::Result<()>),
    go: mpsc::Receiver<()>,
    all_made: &Barrier,
    glommio: Option<&LocalExecutor>,
) -> io::Result<()> {
    if let Err(error) = time_slice::set(time_slice::Work::Serving) {
        // A sandbox may forbid `sched_setattr`. The setting only reduces scheduling delays, so a failure is harmless.
        tracing::debug!("sched_setattr for an executor: {error}");
    }
    let (io, buffers) = match Io::new(kind, mailboxes) {
        Ok(made) => made,
        Err(error) => {
            report(Err(error));
            return Ok(());
        }
    };
    report(Ok(()));
    if go.recv().is_err() {
        io.discard(buffers);
        return Ok(());
    }
    let ended = run(Seat { io, buffers, services_ready: all_made, glommio });
    if let Err(error) = &ended {
        // A partly running node is worse than none: the other executors would wait forever for replies from this one.
        let thread = thread::current();
        tracing::error!("{} failed on {}, the process ends: {error}", kind.name(), thread.name().unwrap_or_default());
        std::process::abort();
    }
    ended
}
