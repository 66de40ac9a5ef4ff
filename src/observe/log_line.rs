//! The text of a log line (`log-format`, `log-timestamp-format`).
//!
//! ```text
//! 7:M 21 Nov 2026 00:39:10.983 * Server initialized
//! pid=7 role=primary timestamp="2026-11-21T00:39:10.983+01:00" level=notice message="Server initialized"
//! {"pid":7,"role":"primary","timestamp":"1795217950983","level":"notice","message":"Server initialized"}
//! ```
//!
//! In logfmt and JSON, no message can end its field or its line. Formatting allocates nothing, so a crash can use it.

use std::fmt;
use std::io::{self, Write};
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use der::DateTime;
use tracing::Level;

use super::logging::Role;
use crate::base::sys;
use crate::config::{LogFormat, LogTimestamp};

/// One event of the log.
#[derive(Clone, Copy)]
pub(super) struct Record<'a> {
    pub role: Role,
    pub level: Level,
    pub time: Moment,
    pub message: &'a str,
}

/// The time of an event.
#[derive(Clone, Copy)]
pub(super) struct Moment {
    since_epoch: Duration,
    utc_offset_s: i64,
    pub local: DateTime,
}

static LAST_UTC_OFFSET_S: AtomicI64 = AtomicI64::new(0);

impl Moment {
    pub(super) fn now() -> Moment {
        Moment::read_time_zone();
        Moment::now_in_known_zone()
    }

    /// Asks the C library for the offset from UTC, which takes a lock.
    pub(super) fn read_time_zone() {
        LAST_UTC_OFFSET_S.store(sys::local_time(since_epoch().as_secs()).tm_gmtoff, Ordering::Relaxed);
    }

    /// Returns the time with the offset of the last [`Moment::read_time_zone`]. Takes no lock.
    pub(super) fn now_in_known_zone() -> Moment {
        let since_epoch = since_epoch();
        let utc_offset_s = LAST_UTC_OFFSET_S.load(Ordering::Relaxed);
        let local = Duration::from_secs(since_epoch.as_secs().saturating_add_signed(utc_offset_s));
        Moment { since_epoch, utc_offset_s, local: DateTime::from_unix_duration(local).unwrap_or(DateTime::INFINITY) }
    }
}

fn since_epoch() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

impl Record<'_> {
    /// Writes the line, including its line end.
    pub(super) fn write(&self, out: &mut dyn Write, format: LogFormat, timestamp: LogTimestamp) -> io::Result<()> {
        let pid = std::process::id();
        let time = Timestamp(self.time, timestamp);
        let message = self.message;
        let role = self.role.name();
        let letter = match self.role {
            Role::Master => 'M',
            Role::Replica => 'S',
            Role::Sentinel => 'X',
        };
        let (mark, level) = match self.level {
            Level::ERROR | Level::WARN => ('#', "warning"),
            Level::INFO => ('*', "notice"),
            Level::DEBUG => ('-', "info"),
            Level::TRACE => ('.', "debug"),
        };
        match format {
            LogFormat::Legacy => writeln!(out, "{pid}:{letter} {time} {mark} {message}"),
            LogFormat::Logfmt => {
                write!(out, "pid={pid} role={role} timestamp=\"{time}\" level={level} message=\"")?;
                // Valkey replaces these characters instead of escaping them. It leaves a backslash at the end, which
                // would escape the closing quote.
                message.bytes().try_for_each(|byte| match byte {
                    b'"' => out.write_all(b"'"),
                    b'\r' | b'\n' => out.write_all(b" "),
                    byte => out.write_all(&[byte]),
                })?;
                writeln!(out, "{}\"", if message.ends_with('\\') { " " } else { "" })
            }
            LogFormat::Json => {
                write!(out, r#"{{"pid":{pid},"role":"{role}","timestamp":"{time}","level":"{level}","message":"#)?;
                serde_json::to_writer(&mut *out, message)?;
                writeln!(out, "}}")
            }
        }
    }
}

struct Timestamp(Moment, LogTimestamp);

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Timestamp(Moment { since_epoch, utc_offset_s, local }, format) = self;
        let (year, day) = (local.year(), local.day());
        let clock = format_args!("{}.{:03}", TimeOfDay(local), since_epoch.subsec_millis());
        match format {
            LogTimestamp::Legacy => write!(f, "{day:02} {} {year} {clock}", month_name(local)),
            LogTimestamp::Iso8601 => {
                let (sign, minutes) = (if *utc_offset_s < 0 { '-' } else { '+' }, utc_offset_s.abs() / 60);
                write!(f, "{year}-{:02}-{day:02}T{clock}{sign}{:02}:{:02}", local.month(), minutes / 60, minutes % 60)
            }
            LogTimestamp::Milliseconds => write!(f, "{}", since_epoch.as_millis()),
        }
    }
}

pub(super) fn month_name(time: &DateTime) -> &'static str {
    const MONTHS: [&str; 12] = ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"];
    MONTHS[usize::from(time.month() - 1)]
}

pub(super) struct TimeOfDay<'a>(pub &'a DateTime);

impl fmt::Display for TimeOfDay<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:02}:{:02}:{:02}", self.0.hour(), self.0.minutes(), self.0.seconds())
    }
}
