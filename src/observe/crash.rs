//! The report that a crash leaves in the log. A panic and a failed allocation abort, so every crash arrives as a fatal
//! signal (`base/sys/fatal.rs`).
//!
//! Invariants
//! - The report has no keys, values or passwords. It names a command as the table does, and quotes a panic's message
//!   only if that is a constant.
//! - Writing it allocates nothing. Each line is written at once, and the stack comes last, because walking it may fail.

use std::cell::Cell;
use std::future::poll_fn;
use std::panic::{self, PanicHookInfo};
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::{io, process};

use super::logging::CrashLog;
use crate::base::stack_text::StackText;
use crate::base::sys::fatal::{self, Crash};
use crate::base::sys::symbols::Symbols;
use crate::base::version::VERSION;
use crate::base::{memory, sys};
use crate::commands::lookup::{CommandId, Commands};
use crate::runtime::DriverKind;

/// The number of innermost frames that a report shows. An overflowed stack has many thousands.
const MAX_FRAMES: usize = 64;
const MAX_PANIC_BYTES: usize = 400;
const NO_COMMAND: CommandId = CommandId(u16::MAX);

/// The facts that are gathered at start-up.
struct Process {
    kernel: String,
    commands: Arc<Commands>,
    symbols: Symbols,
}

static PROCESS: OnceLock<Process> = OnceLock::new();
static DRIVER: OnceLock<DriverKind> = OnceLock::new();

thread_local! {
    /// It is never cleared, so that a command pays only for a store.
    static LAST_COMMAND: Cell<CommandId> = const { Cell::new(NO_COMMAND) };
    static PANIC: Cell<Option<StackText<MAX_PANIC_BYTES>>> = const { Cell::new(None) };
}

/// Makes every crash write a report. Call this once, after the log is set up and before any executor starts.
pub(crate) fn install(commands: Arc<Commands>) -> io::Result<()> {
    PROCESS.get_or_init(|| Process { kernel: sys::operating_system(), commands, symbols: Symbols::open() });
    fatal::install(report)?;
    panic::set_hook(Box::new(|panicked| {
        // Tests need the whole message, with its data.
        if cfg!(debug_assertions) && panicked.payload().is::<String>() {
            eprintln!("{panicked}");
        }
        PANIC.set(Some(describe_panic(panicked)));
        process::abort();
    }));
    Ok(())
}

pub(crate) fn note_driver(driver: DriverKind) {
    DRIVER.get_or_init(|| driver);
}

/// Records the command on which this thread begins or resumes work.
#[inline(always)]
pub(crate) fn note_command(id: CommandId) {
    LAST_COMMAND.set(id);
}

/// Returns the value for [`note_command`] on a thread that continues this thread's work.
pub(crate) fn last_command() -> CommandId {
    LAST_COMMAND.get()
}

/// Calls [`note_command`] whenever the task of a command resumes.
pub(crate) fn noting_command<R>(id: CommandId, mut task: Pin<&mut dyn Future<Output = R>>) -> impl Future<Output = R> {
    poll_fn(move |context| {
        note_command(id);
        task.as_mut().poll(context)
    })
}

fn describe_panic(panicked: &PanicHookInfo<'_>) -> StackText<MAX_PANIC_BYTES> {
    StackText::written_by(|out| {
        write!(out, "panic")?;
        if let Some(location) = panicked.location() {
            write!(out, " at {location}")?;
        }
        match panicked.payload().downcast_ref::<&'static str>() {
            Some(constant) => write!(out, ": {constant}"),
            None => write!(out, " (the message is left out, because it may contain data)"),
        }
    })
}

fn report(crash: &Crash) {
    let Some(Process { kernel, commands, symbols }) = PROCESS.get() else { return };
    let log = CrashLog::open();
    log.line("=== BASALT BUG REPORT START: copy from this line ===");
    log.line(format_args!("Basalt {VERSION} crashed by signal {}", crash.signal_name));
    match PANIC.get() {
        Some(panic) => log.line(format_args!("cause: {}", &*panic)),
        None => log.line(format_args!("cause: {}", crash.cause)),
    }
    log.line(format_args!("kernel: {kernel}"));
    log.line(format_args!("I/O driver: {}", DRIVER.get().map_or("not started", |driver| driver.name())));
    log.line(format_args!("role: {}", log.role().name()));
    log.line(format_args!("used memory: {} bytes", memory::used_bytes()));
    log.line(format_args!("thread: {}", &*sys::thread_name()));
    let command = Some(last_command()).filter(|id| id.index() < commands.count());
    log.line(format_args!("last command on this thread: {}", command.map_or("none", |id| commands.full_name(id))));
    log.line("stack:");
    let mut depth = 0;
    crash.walk_stack(|address| {
        log.line(format_args!("{depth:4}: {}", symbols.describe(address)));
        depth += 1;
        depth < MAX_FRAMES
    });
    log.line("=== BASALT BUG REPORT END ===");
}
