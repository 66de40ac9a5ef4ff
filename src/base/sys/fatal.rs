//! The handler of fatal signals. It stops the other threads, has one report written, and ends the process by the signal.
//!
//! The first thread to enter the handler reports. Each thread that enters sends the process further fatal signals, which
//! only the threads outside the handler can take. All threads thus stop within moments, and none serves or saves data
//! that may be corrupt. The stopped threads are also the timer that ends a report which hangs.
//!
//! Invariants
//! - Nothing here allocates, because the heap may be exhausted or corrupt.
//! - The handler begins on the small signal stack that Rust gives each thread, so it survives a stack overflow.
//!
//! Knows nothing about the report's content or destination.

use std::cell::Cell;
use std::ffi::{c_int, c_void};
use std::fs::File;
use std::os::fd::AsRawFd;
use std::sync::atomic::{AtomicI32, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};
use std::{fmt, hint, io, mem, ptr, thread};

use corosensei::stack::DefaultStack;

use super::{check_errno, exit_immediately, stays_full};

/// How long a report may take. It usually needs some milliseconds, but the log may be on a disk that hangs.
const REPORT_TIMEOUT: Duration = Duration::from_millis(800);
/// The stack on which the report is written. It takes no memory until then.
const REPORT_STACK_BYTES: usize = 256 << 10;
/// A memory fault this close to the stack pointer has hit the stack's guard page.
const OVERFLOW_DISTANCE_BYTES: usize = 64 << 10;
/// An abort is attributed to a failed allocation for this long. The caller of an older one has coped with it.
const FAILED_ALLOCATION_WINDOW: Duration = Duration::from_secs(10);

const SIGNALS: [(c_int, &str); 7] = [
    (libc::SIGABRT, "SIGABRT"),
    (libc::SIGBUS, "SIGBUS"),
    (libc::SIGFPE, "SIGFPE"),
    (libc::SIGILL, "SIGILL"),
    (libc::SIGSEGV, "SIGSEGV"),
    (libc::SIGSYS, "SIGSYS"),
    (libc::SIGTRAP, "SIGTRAP"),
];

/// The signal that is being reported, or 0.
static FIRST_SIGNAL: AtomicI32 = AtomicI32::new(0);
/// Locked only by [`install`], and by the one thread that reports.
static REPORTER: Mutex<Option<Reporter>> = Mutex::new(None);

thread_local! {
    /// The time and size of the last allocation that has failed.
    static FAILED_ALLOCATION: Cell<Option<(Instant, usize)>> = const { Cell::new(None) };
}

struct Reporter {
    report: fn(&Crash),
    stack: DefaultStack,
}

/// A fatal signal that has interrupted the calling thread.
pub(crate) struct Crash {
    pub signal_name: &'static str,
    pub cause: Cause,
    registers: Option<Registers>,
}

#[derive(Clone, Copy)]
pub(crate) enum Cause {
    Abort,
    FailedAllocation { bytes: usize },
    StackOverflow,
    WildCall,
    Fault { address: usize },
    Sent { process: libc::pid_t },
}

#[derive(Clone, Copy)]
struct Registers {
    instruction: usize,
    stack: usize,
    /// The return address, on processors whose calls do not push it onto the stack.
    link: Option<usize>,
}

/// Makes the first fatal signal call `report` on the interrupted thread. `report` must not allocate or take a lock that
/// a stopped thread may hold.
pub(crate) fn install(report: fn(&Crash)) -> io::Result<()> {
    let stack = DefaultStack::new(REPORT_STACK_BYTES)?;
    *REPORTER.lock().unwrap_or_else(PoisonError::into_inner) = Some(Reporter { report, stack });
    // SAFETY: all zeroes is a valid `sigaction`, and `on_signal` has the signature that SA_SIGINFO asks for.
    unsafe {
        let mut action: libc::sigaction = mem::zeroed();
        action.sa_sigaction = on_signal as *const () as usize;
        action.sa_flags = libc::SA_SIGINFO | libc::SA_ONSTACK;
        libc::sigfillset(&mut action.sa_mask);
        for (signal, _) in SIGNALS {
            check_errno(libc::sigaction(signal, &action, ptr::null_mut()))?;
        }
    }
    Ok(())
}

/// Records that an allocation has failed. Unless its caller can cope, Rust prints a line to standard error and aborts.
#[cold]
#[inline(never)]
pub(crate) fn note_failed_allocation(bytes: usize) {
    FAILED_ALLOCATION.set(Some((Instant::now(), bytes)));
    // A full pipe would block that line, and the abort would never come.
    if stays_full(libc::STDERR_FILENO, Duration::ZERO)
        && let Ok(null) = File::options().write(true).open("/dev/null")
    {
        // SAFETY: no Rust value owns standard error, so it may be replaced.
        unsafe { libc::dup2(null.as_raw_fd(), libc::STDERR_FILENO) };
    }
}

extern "C" fn on_signal(signal: c_int, info: &libc::siginfo_t, context: *const c_void) {
    let first = FIRST_SIGNAL.compare_exchange(0, signal, Ordering::Relaxed, Ordering::Relaxed);
    // The kernel gives each kind of signal to another thread, so one thread that hangs in a disk does not absorb all.
    for (signal, _) in SIGNALS {
        // SAFETY: these calls take only numbers.
        unsafe { libc::kill(libc::getpid(), signal) };
    }
    if let Err(first) = first {
        thread::sleep(REPORT_TIMEOUT);
        die(first);
    }
    if let Some(Reporter { report, stack }) = &mut *REPORTER.lock().unwrap_or_else(PoisonError::into_inner) {
        // SAFETY: the kernel passes the interrupted thread's context.
        let context = unsafe { &*context.cast() };
        corosensei::on_stack(stack, || report(&Crash::new(info, context)));
    }
    die(signal);
}

fn die(signal: c_int) -> ! {
    // SAFETY: all zeroes is an empty signal set. The other arguments are numbers.
    unsafe {
        let mut set: libc::sigset_t = mem::zeroed();
        libc::sigaddset(&mut set, signal);
        libc::signal(signal, libc::SIG_DFL);
        libc::raise(signal);
        libc::pthread_sigmask(libc::SIG_UNBLOCK, &set, ptr::null_mut());
    }
    // The first process of a container cannot kill itself. This is the status that a shell shows for the signal.
    exit_immediately(128 + signal)
}

impl Crash {
    fn new(info: &libc::siginfo_t, context: &libc::ucontext_t) -> Crash {
        let registers = Registers::of(context);
        // SAFETY: both read integers from an initialised union. `si_code` says which of them has a meaning.
        let (address, process) = unsafe { (info.si_addr().addr(), info.si_pid()) };
        let is_from_kernel = info.si_code > 0;
        let is_near_stack = registers.is_some_and(|it| it.stack.abs_diff(address) < OVERFLOW_DISTANCE_BYTES);
        let lacks_code = info.si_signo == libc::SIGSEGV && registers.is_some_and(|it| it.instruction == address);
        let cause = match FAILED_ALLOCATION.get().filter(|(time, _)| time.elapsed() < FAILED_ALLOCATION_WINDOW) {
            _ if is_from_kernel && lacks_code => Cause::WildCall,
            _ if is_from_kernel && is_near_stack => Cause::StackOverflow,
            _ if is_from_kernel => Cause::Fault { address },
            _ if process.cast_unsigned() != std::process::id() => Cause::Sent { process },
            None => Cause::Abort,
            Some((_, bytes)) => Cause::FailedAllocation { bytes },
        };
        let signal_name = SIGNALS.iter().find(|(signal, _)| *signal == info.si_signo).map_or("", |(_, name)| name);
        Crash { signal_name, cause, registers }
    }

    /// Calls `visit` with an instruction's address for each frame of the interrupted code, from the innermost outwards,
    /// until it returns false. A corrupt stack can end the process in the middle of the walk.
    pub(crate) fn walk_stack(&self, mut visit: impl FnMut(usize) -> bool) {
        let mut skips_up_to = self.registers.map(|registers| registers.instruction);
        if skips_up_to.is_some_and(|instruction| !visit(instruction)) {
            return;
        }
        if let (Cause::WildCall, Some(Registers { stack, link, .. })) = (self.cause, self.registers) {
            // The unwinder would fault on the missing code, but the caller is known.
            // SAFETY: the call has just pushed its return address.
            let caller =
                link.unwrap_or_else(|| unsafe { ptr::with_exposed_provenance::<usize>(stack).read_unaligned() });
            visit(caller.saturating_sub(1));
            return;
        }
        let on_frame = |frame: &backtrace::Frame| {
            let address = frame.ip().addr();
            if skips_up_to.is_some() {
                skips_up_to.take_if(|instruction| *instruction == address);
                return true;
            }
            // A return address follows its call, and can lie beyond the end of the calling function.
            address != 0 && visit(address - 1)
        };
        // SAFETY: only one thread reports, and the unwinder of Linux needs no synchronisation anyway.
        unsafe { backtrace::trace_unsynchronized(on_frame) };
    }
}

impl Registers {
    #[cfg(target_arch = "x86_64")]
    fn of(context: &libc::ucontext_t) -> Option<Registers> {
        let register = |index: c_int| context.uc_mcontext.gregs[index as usize] as usize;
        Some(Registers { instruction: register(libc::REG_RIP), stack: register(libc::REG_RSP), link: None })
    }

    #[cfg(target_arch = "aarch64")]
    fn of(context: &libc::ucontext_t) -> Option<Registers> {
        let saved = &context.uc_mcontext;
        Some(Registers {
            instruction: saved.pc as usize,
            stack: saved.sp as usize,
            link: Some(saved.regs[30] as usize),
        })
    }

    #[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
    fn of(_: &libc::ucontext_t) -> Option<Registers> {
        None
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Cause::Abort => f.write_str("abort"),
            Cause::FailedAllocation { bytes } => write!(f, "abort after a failed allocation of {bytes} bytes"),
            Cause::StackOverflow => f.write_str("stack overflow"),
            Cause::WildCall => f.write_str("jump to an address without code"),
            Cause::Fault { address } => write!(f, "fault at address {address:#x}"),
            Cause::Sent { process } => write!(f, "signal from process {process}"),
        }
    }
}

/// Causes a real memory fault, for DEBUG SEGFAULT.
#[inline(never)]
pub(crate) fn write_to_unmapped_memory() -> ! {
    // SAFETY: the first page is never mapped, so the write changes nothing and ends the process.
    unsafe { ptr::without_provenance_mut::<u8>(hint::black_box(1)).write_volatile(0) };
    std::process::abort()
}
