//! Logging (`loglevel`, `logfile`): writes `tracing` events to standard output or a file, and to the system logger
//! (`syslog.rs`). `log_line.rs` has the formats.
//!
//! | macro | level of redis.conf | mark |
//! |---|---|---|
//! | `error!`, `warn!` | warning | `#` |
//! | `info!` | notice | `*` |
//! | `debug!` | verbose | `-` |
//! | `trace!` | debug | `.` |
//!
//! Invariants
//! - Each event is a single `write` in append mode, so lines from different threads do not interleave.
//! - A file that was moved or removed (logrotate) is reopened within a second of further logging, without a signal.
//! - A write error never stops the server. The line is counted as lost.
//!
//! Knows nothing about what is logged.

use std::cell::Cell;
use std::fmt;
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock, RwLockWriteGuard};
use std::time::{Duration, Instant};

use tracing::{Event, Level, Subscriber, warn};
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::fmt::format::{DefaultFields, FormatFields, Writer};
use tracing_subscriber::layer::{Context, SubscriberExt};
use tracing_subscriber::{Layer, Registry, reload};

use super::log_line::{Moment, Record};
use super::syslog::{self, Syslog};
use crate::base::stack_text::StackText;
use crate::base::sys;
use crate::config::{Config, LogFormat, LogLevel, LogTimestamp};

/// The minimum interval between checks whether the log file has been rotated.
const ROTATION_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a line of a crash report waits for a full pipe or socket.
const CRASH_WRITE_TIMEOUT: Duration = Duration::from_millis(250);
/// The length at which a message of a crash report is cut.
const MAX_CRASH_MESSAGE_BYTES: usize = 512;
/// Room for such a message with JSON's longest escapes, and for the other fields.
const MAX_CRASH_LINE_BYTES: usize = 8 * MAX_CRASH_MESSAGE_BYTES;

/// The role of the process, shown in each log line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Master,
    Replica,
    Sentinel,
}

impl Role {
    pub(super) fn name(self) -> &'static str {
        match self {
            Role::Master => "primary",
            Role::Replica => "replica",
            Role::Sentinel => "sentinel",
        }
    }
}

/// The settings that apply to every line and can change at run time.
#[derive(Clone, Copy)]
struct Style {
    role: Role,
    format: LogFormat,
    timestamp: LogTimestamp,
}

/// Why the log could not be set up.
#[derive(Debug)]
pub(crate) enum LogError {
    Open { path: PathBuf, error: io::Error },
    Syslog(io::Error),
    AlreadySetUp,
}

impl fmt::Display for LogError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LogError::Open { path, error } => write!(
                f,
                "Can't open the log file {}: {error}. Create its directory and let this user write there, or set 'logfile'.",
                path.display()
            ),
            LogError::Syslog(error) => write!(f, "Can't log to syslog: {error}."),
            LogError::AlreadySetUp => f.write_str("The log has already been set up in this process."),
        }
    }
}

impl std::error::Error for LogError {}

const FIRST_STYLE: Style = Style { role: Role::Master, format: LogFormat::Legacy, timestamp: LogTimestamp::Legacy };

static STYLE: RwLock<Style> = RwLock::new(FIRST_STYLE);
static FILE: OnceLock<Arc<LogFile>> = OnceLock::new();
static SYSLOG: OnceLock<Syslog> = OnceLock::new();
static LOST_LINES: AtomicU64 = AtomicU64::new(0);
static LEVEL: OnceLock<reload::Handle<LevelFilter, Registry>> = OnceLock::new();

/// Sends the events of all threads to `logfile`, or to standard output if it is empty. Call this once per process, and
/// after daemonizing, which closes standard output.
pub(crate) fn init(config: &Config) -> Result<(), LogError> {
    let sink = match config.logfile.is_empty() {
        true => Sink::Stdout,
        false => {
            let file = LogFile::open(Path::new(&config.logfile))?;
            Sink::File(FILE.get_or_init(|| Arc::new(file)).clone())
        }
    };
    set_style(config);
    Moment::read_time_zone();
    if config.syslog_enabled {
        let syslog = Syslog::start(&config.syslog_ident, config.syslog_facility).map_err(LogError::Syslog)?;
        SYSLOG.set(syslog).map_err(|_| LogError::AlreadySetUp)?;
    }
    let (filter, handle) = reload::Layer::new(filter(config.loglevel));
    let subscriber = tracing_subscriber::registry().with(filter).with(sink);
    tracing::subscriber::set_global_default(subscriber).map_err(|_| LogError::AlreadySetUp)?;
    if config.syslog_enabled && !Path::new(syslog::SOCKET_PATH).exists() {
        warn!("'syslog-enabled' has no effect until a system logger listens at {}.", syslog::SOCKET_PATH);
    }
    LEVEL.set(handle).map_err(|_| LogError::AlreadySetUp)
}

/// Fails if [`init`] could not open `logfile`. Creates nothing.
pub(crate) fn check_file(config: &Config) -> Result<(), LogError> {
    let path = Path::new(&config.logfile);
    let checked = match path.parent() {
        _ if config.logfile.is_empty() => Ok(()),
        _ if path.is_dir() => Err(io::Error::from_raw_os_error(libc::EISDIR)),
        Some(folder) if !path.exists() => sys::check_writable(&folder.join(".")),
        _ => sys::check_writable(path),
    };
    checked.map_err(|error| LogError::Open { path: path.to_owned(), error })
}

/// Gives the system logger a moment to take the last lines. Call this before the process exits.
pub(crate) fn flush() {
    if let Some(syslog) = SYSLOG.get() {
        syslog.flush();
    }
}

fn style_mut() -> RwLockWriteGuard<'static, Style> {
    STYLE.write().unwrap_or_else(PoisonError::into_inner)
}

/// Applies `log-format` and `log-timestamp-format` to subsequent lines.
pub(crate) fn set_style(config: &Config) {
    let mut style = style_mut();
    (style.format, style.timestamp) = (config.log_format, config.log_timestamp_format);
}

/// Changes the log level of the whole process. Has no effect before `init`.
pub(crate) fn set_level(level: LogLevel) {
    if let Some(handle) = LEVEL.get() {
        // This fails only if the subscriber is gone, in which case there is no log.
        let _ = handle.reload(filter(level));
    }
}

/// Changes the role for subsequent lines.
pub(crate) fn set_role(role: Role) {
    style_mut().role = role;
}

/// Returns the number of lines that could not be written since start-up.
#[cfg(test)]
pub(crate) fn lost_lines() -> u64 {
    LOST_LINES.load(Ordering::Relaxed)
}

fn filter(level: LogLevel) -> LevelFilter {
    match level {
        LogLevel::Debug => LevelFilter::TRACE,
        LogLevel::Verbose => LevelFilter::DEBUG,
        LogLevel::Notice => LevelFilter::INFO,
        LogLevel::Warning => LevelFilter::WARN,
        LogLevel::Nothing => LevelFilter::OFF,
    }
}

/// The destination of log lines.
enum Sink {
    Stdout,
    File(Arc<LogFile>),
}

impl<S: Subscriber> Layer<S> for Sink {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut message = String::new();
        // This fails only if a `Display` implementation does. The line then has the text up to that point.
        let _ = DefaultFields::new().format_fields(Writer::new(&mut message), event);
        let level = *event.metadata().level();
        let time = Moment::now();
        let Style { role, format, timestamp } = *STYLE.read().unwrap_or_else(PoisonError::into_inner);
        let mut line = Vec::new();
        // Writing to a vector cannot fail.
        let _ = Record { role, level, time, message: &message }.write(&mut line, format, timestamp);
        self.write(&line);
        if let Some(syslog) = SYSLOG.get() {
            syslog.send(level, time, &message);
        }
    }
}

impl Sink {
    /// Writes a whole line. A failure is counted but not returned, because callers could not handle it.
    fn write(&self, line: &[u8]) {
        let written = match self {
            Sink::Stdout => io::stdout().lock().write_all(line).and_then(|()| io::stdout().lock().flush()),
            Sink::File(file) => file.append(line, Instant::now()),
        };
        if written.is_err() {
            LOST_LINES.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// The log as a crashing thread writes it: at any `loglevel`, without the heap, and without waiting for a lock that a
/// stopped thread may hold. If the log fails or is stuck, the report continues on standard error.
pub(super) struct CrashLog {
    style: Style,
    time: Moment,
    /// The log, then standard error, and `None` once both have failed.
    fd: Cell<Option<RawFd>>,
    /// `None` once the logger has failed.
    syslog: Cell<Option<&'static Syslog>>,
}

impl CrashLog {
    pub(super) fn open() -> CrashLog {
        let style = STYLE.try_read().map_or(FIRST_STYLE, |style| *style);
        let time = Moment::now_in_known_zone();
        let fd = FILE.get().map_or(libc::STDOUT_FILENO, |log| {
            log.reopen_if_rotated();
            log.file.as_raw_fd()
        });
        CrashLog { style, time, fd: Cell::new(Some(fd)), syslog: Cell::new(SYSLOG.get()) }
    }

    pub(super) fn role(&self) -> Role {
        self.style.role
    }

    pub(super) fn line(&self, message: impl fmt::Display) {
        let message = &StackText::<MAX_CRASH_MESSAGE_BYTES>::of(message);
        let Style { role, format, timestamp } = self.style;
        let record = Record { role, level: Level::ERROR, time: self.time, message };
        let line = StackText::<MAX_CRASH_LINE_BYTES>::written_by(|out| record.write(out, format, timestamp));
        while let Some(fd) = self.fd.get()
            && (sys::stays_full(fd, CRASH_WRITE_TIMEOUT) || sys::write_all(fd, line.as_bytes()).is_err())
        {
            self.fd.set((fd != libc::STDERR_FILENO).then_some(libc::STDERR_FILENO));
        }
        self.syslog.update(|syslog| syslog.filter(|syslog| syslog.send_directly(self.time, message).is_ok()));
    }
}

/// A log file that is reopened after rotation.
struct LogFile {
    path: PathBuf,
    file: File,
    /// The last check for a rotation. Its lock also keeps the parts of a long line together.
    checked: Mutex<Instant>,
}

impl LogFile {
    /// Opens `path`. A relative path is resolved once, against the current working directory.
    fn open(path: &Path) -> Result<LogFile, LogError> {
        let failed = |error| LogError::Open { path: path.to_owned(), error };
        let absolute = std::path::absolute(path).map_err(failed)?;
        let file = append_to(&absolute).map_err(failed)?;
        Ok(LogFile { path: absolute, file, checked: Mutex::new(Instant::now()) })
    }

    fn append(&self, line: &[u8], now: Instant) -> io::Result<()> {
        let mut checked = self.checked.lock().unwrap_or_else(PoisonError::into_inner);
        if now.saturating_duration_since(*checked) >= ROTATION_CHECK_INTERVAL {
            *checked = now;
            self.reopen_if_rotated();
        }
        (&self.file).write_all(line)
    }

    /// Reopens the path if it names a different file or none. If that fails, logging continues to the old file so that
    /// no lines are lost.
    fn reopen_if_rotated(&self) {
        let identity = |metadata: std::fs::Metadata| (metadata.dev(), metadata.ino());
        let at_path = std::fs::metadata(&self.path).map(identity).ok();
        let ours = self.file.metadata().map(identity).ok();
        if at_path.is_some() && at_path == ours {
            return;
        }
        let _ = append_to(&self.path).and_then(|new| sys::replace_file(&self.file, &new));
    }
}

fn append_to(path: &Path) -> io::Result<File> {
    OpenOptions::new().append(true).create(true).open(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn folder(name: &str) -> PathBuf {
        let folder = std::env::temp_dir().join(format!("basalt-{name}-{}", std::process::id()));
        std::fs::create_dir_all(&folder).unwrap();
        folder
    }

    /// Logs through a private subscriber, so that the test does not depend on the global one.
    fn capture_log_output(level: LogLevel, log: impl FnOnce(&dyn Fn(LogLevel))) -> String {
        let folder = folder(&format!("logging-{}", level.name()));
        let path = folder.join("log");
        let _ = std::fs::remove_file(&path);
        let sink = Sink::File(Arc::new(LogFile::open(&path).unwrap()));
        let (filter_layer, handle) = reload::Layer::new(filter(level));
        let subscriber = tracing_subscriber::registry().with(filter_layer).with(sink);
        tracing::subscriber::with_default(subscriber, || log(&|level| handle.reload(filter(level)).unwrap()));
        let text = std::fs::read_to_string(&path).unwrap();
        std::fs::remove_dir_all(&folder).unwrap();
        text
    }

    #[test]
    fn lines_use_the_redis_format() {
        let text = capture_log_output(LogLevel::Debug, |_| {
            tracing::error!("one");
            tracing::warn!("two");
            tracing::info!(port = 6379, "three");
            tracing::debug!("four");
            tracing::trace!("five");
        });
        let lines: Vec<&str> = text.lines().collect();
        let expected = ["# one", "# two", "* three port=6379", "- four", ". five"];
        assert_eq!(lines.len(), expected.len(), "{text}");
        for (line, expected) in lines.iter().zip(expected) {
            let words: Vec<&str> = line.splitn(6, ' ').collect();
            let [process, day, month, year, time, rest] = words[..] else { panic!("{line}") };
            assert_eq!(process, format!("{}:M", std::process::id()));
            assert!(day.len() == 2 && month.len() == 3 && year.len() == 4 && time.len() == 12, "{line}");
            assert_eq!(rest, expected);
        }
    }

    #[test]
    fn the_level_changes_while_running() {
        let text = capture_log_output(LogLevel::Notice, |set_level| {
            tracing::debug!("hidden");
            tracing::info!("first");
            set_level(LogLevel::Verbose);
            tracing::debug!("second");
            set_level(LogLevel::Nothing);
            tracing::error!("hidden");
        });
        let messages: Vec<&str> = text.lines().filter_map(|line| line.rsplit(' ').next()).collect();
        assert_eq!(messages, ["first", "second"]);
    }

    #[test]
    fn a_moved_file_is_reopened() {
        let folder = folder("logging-moved");
        let path = folder.join("log");
        let log = LogFile::open(&path).unwrap();
        let start = Instant::now();
        log.append(b"one\n", start).unwrap();
        std::fs::rename(&path, folder.join("log.1")).unwrap();
        log.append(b"two\n", start + ROTATION_CHECK_INTERVAL / 2).unwrap();
        log.append(b"three\n", start + ROTATION_CHECK_INTERVAL * 2).unwrap();
        std::fs::remove_file(&path).unwrap();
        log.append(b"four\n", start + ROTATION_CHECK_INTERVAL * 4).unwrap();
        assert_eq!(std::fs::read_to_string(folder.join("log.1")).unwrap(), "one\ntwo\n");
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "four\n");
        std::fs::remove_dir_all(&folder).unwrap();
    }

    #[test]
    fn a_full_disk_does_not_make_logging_fail() {
        let before = lost_lines();
        let log = LogFile::open(Path::new("/dev/full")).unwrap();
        let sink = Sink::File(Arc::new(log));
        sink.write(b"line\n");
        assert_eq!(lost_lines(), before + 1);
    }

    #[test]
    fn an_open_error_includes_the_log_path() {
        let Err(error) = LogFile::open(Path::new("/nonexistent/log")) else { panic!("opened") };
        assert!(error.to_string().starts_with("Can't open the log file /nonexistent/log: No such file"), "{error}");
    }
}
