//! Sends the log to the system logger (`syslog-enabled`, `syslog-ident`, `syslog-facility`).
//!
//! The C library's `syslog` blocks its caller while the logger does not read. Here a thread of its own sends the
//! messages, so a stalled logger delays no executor.
//!
//! Invariants
//! - At most [`MAX_QUEUED_MESSAGES`] wait for the logger. Further messages are dropped, and the logger is told how many
//!   once it reads again.
//! - Each message is addressed anew, so the logger may start late or restart.

use std::io::{self, Write};
use std::os::unix::net::UnixDatagram;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::thread;
use std::time::{Duration, Instant};

use tracing::Level;

use super::log_line::{Moment, TimeOfDay, month_name};
use crate::base::stack_text::StackText;
use crate::config::SyslogFacility;

pub(super) const SOCKET_PATH: &str = "/dev/log";
/// Enough for the bursts of a start or a failover.
const MAX_QUEUED_MESSAGES: usize = 1024;
/// The length at which a message is cut, which is rsyslog's default. It also bounds the queue's memory.
const MAX_MESSAGE_BYTES: usize = 8 << 10;
/// How long an exiting process waits for the logger to take its last messages.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
const FLUSH_POLL: Duration = Duration::from_millis(1);
/// How long a line of a crash report waits for the logger.
const CRASH_TIMEOUT: Duration = Duration::from_millis(100);

pub(super) struct Syslog {
    queue: SyncSender<Vec<u8>>,
    shared: Arc<Shared>,
}

/// The state that the sending thread shares with the threads that log.
struct Shared {
    socket: UnixDatagram,
    ident: String,
    facility: SyslogFacility,
    /// The number of messages that are queued or being sent.
    pending: AtomicUsize,
    /// The number of messages lost since the logger was last told.
    dropped: AtomicU64,
}

impl Syslog {
    /// Starts the sending thread.
    pub(super) fn start(ident: &str, facility: SyslogFacility) -> io::Result<Syslog> {
        let socket = UnixDatagram::unbound()?;
        let (queue, messages) = mpsc::sync_channel(MAX_QUEUED_MESSAGES);
        let (pending, dropped) = Default::default();
        let shared = Arc::new(Shared { socket, ident: ident.to_owned(), facility, pending, dropped });
        let for_thread = shared.clone();
        thread::Builder::new().name("syslog".into()).spawn(move || for_thread.forward(&messages))?;
        Ok(Syslog { queue, shared })
    }

    /// Queues a message. Never waits.
    pub(super) fn send(&self, level: Level, time: Moment, message: &str) {
        self.shared.pending.fetch_add(1, Ordering::Relaxed);
        if self.queue.try_send(self.shared.datagram(level, time, message)).is_err() {
            self.shared.pending.fetch_sub(1, Ordering::Relaxed);
            self.shared.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Sends a line of a crash report without the sending thread, which has stopped. Allocates nothing.
    pub(super) fn send_directly(&self, time: Moment, message: &str) -> io::Result<()> {
        let Shared { socket, .. } = &*self.shared;
        let text =
            StackText::<MAX_MESSAGE_BYTES>::written_by(|out| self.shared.write(out, Level::ERROR, time, message));
        socket.set_write_timeout(Some(CRASH_TIMEOUT))?;
        socket.send_to(text.as_bytes(), SOCKET_PATH).map(drop)
    }

    /// Waits until the queue is empty, for at most [`FLUSH_TIMEOUT`].
    pub(super) fn flush(&self) {
        let deadline = Instant::now() + FLUSH_TIMEOUT;
        while self.shared.pending.load(Ordering::Relaxed) > 0 && Instant::now() < deadline {
            thread::sleep(FLUSH_POLL);
        }
    }
}

impl Shared {
    fn forward(&self, messages: &Receiver<Vec<u8>>) {
        for message in messages {
            let mut lost = 1;
            if self.socket.send_to(&message, SOCKET_PATH).is_ok() {
                lost = self.dropped.swap(0, Ordering::Relaxed);
                if lost > 0 && self.socket.send_to(&self.loss_report(lost), SOCKET_PATH).is_ok() {
                    lost = 0;
                }
            }
            self.dropped.fetch_add(lost, Ordering::Relaxed);
            self.pending.fetch_sub(1, Ordering::Relaxed);
        }
    }

    fn loss_report(&self, lost: u64) -> Vec<u8> {
        let now = Moment::now();
        self.datagram(Level::WARN, now, &format!("{lost} log messages were dropped: the system logger did not read."))
    }

    fn datagram(&self, level: Level, time: Moment, message: &str) -> Vec<u8> {
        let mut datagram = Vec::new();
        // Writing to a vector cannot fail.
        let _ = self.write(&mut datagram, level, time, message);
        datagram
    }

    /// Formats a message as the C library does: `<PRIORITY>Nov  2 00:39:10 IDENT[PID]: MESSAGE`.
    fn write(&self, out: &mut dyn Write, level: Level, time: Moment, message: &str) -> io::Result<()> {
        let severity = match level {
            Level::ERROR | Level::WARN => libc::LOG_WARNING,
            Level::INFO => libc::LOG_NOTICE,
            Level::DEBUG => libc::LOG_INFO,
            Level::TRACE => libc::LOG_DEBUG,
        };
        let facility = match self.facility {
            SyslogFacility::User => libc::LOG_USER,
            SyslogFacility::Local0 => libc::LOG_LOCAL0,
            SyslogFacility::Local1 => libc::LOG_LOCAL1,
            SyslogFacility::Local2 => libc::LOG_LOCAL2,
            SyslogFacility::Local3 => libc::LOG_LOCAL3,
            SyslogFacility::Local4 => libc::LOG_LOCAL4,
            SyslogFacility::Local5 => libc::LOG_LOCAL5,
            SyslogFacility::Local6 => libc::LOG_LOCAL6,
            SyslogFacility::Local7 => libc::LOG_LOCAL7,
        };
        let time = format_args!("{} {:2} {}", month_name(&time.local), time.local.day(), TimeOfDay(&time.local));
        write!(out, "<{}>{time} {}[{}]: ", facility | severity, self.ident, std::process::id())?;
        out.write_all(&message.as_bytes()[..message.len().min(MAX_MESSAGE_BYTES)])
    }
}
