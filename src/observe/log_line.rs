//! The text of a log line (`log-format`, `log-timestamp-format`).
//!
//! ```text
//! 7:M 21 Nov 2026 00:39:10.983 * Server initialized
//! pid=7 role=primary timestamp="2026-11-21T00:39:10.983+01:00" level=notice message="Server initialized"
//! {"pid":7,"role":"primary","timestamp":"1795217950983","level":"notice","message":"Server initialized"}
//! ```
//!
//! In logfmt and JSON, no message can end its field or its line.

use std::time::Duration;

use tracing::Level;

use super::logging::Role;
use crate::base::sys::{self, CalendarTime};
use crate::config::{LogFormat, LogTimestamp};

/// One event of the log.
#[derive(Clone, Copy)]
pub(super) struct Record<'a> {
    pub role: Role,
    pub level: Level,
    /// The time since the Unix epoch.
    pub time: Duration,
    pub message: &'a str,
}

impl Record<'_> {
    /// Returns the line, including its line end.
    pub(super) fn line(&self, format: LogFormat, timestamp: LogTimestamp) -> String {
        let (pid, time, message) = (std::process::id(), format_time(self.time, timestamp), self.message);
        let (letter, role) = match self.role {
            Role::Master => ('M', "primary"),
            Role::Replica => ('S', "replica"),
            Role::Sentinel => ('X', "sentinel"),
        };
        let (mark, level) = match self.level {
            Level::ERROR | Level::WARN => ('#', "warning"),
            Level::INFO => ('*', "notice"),
            Level::DEBUG => ('-', "info"),
            Level::TRACE => ('.', "debug"),
        };
        match format {
            LogFormat::Legacy => format!("{pid}:{letter} {time} {mark} {message}\n"),
            LogFormat::Logfmt => {
                // Valkey replaces these characters instead of escaping them. It leaves a backslash at the end, which
                // would escape the closing quote.
                let mut message = message.replace('"', "'").replace(['\r', '\n'], " ");
                message.extend(message.ends_with('\\').then_some(' '));
                format!("pid={pid} role={role} timestamp=\"{time}\" level={level} message=\"{message}\"\n")
            }
            LogFormat::Json => {
                let message = serde_json::Value::from(message);
                format!(r#"{{"pid":{pid},"role":"{role}","timestamp":"{time}","level":"{level}","message":{message}}}"#)
                    + "\n"
            }
        }
    }
}

fn format_time(time: Duration, format: LogTimestamp) -> String {
    let local = sys::local_time(time.as_secs());
    let (year, day) = (i64::from(local.tm_year) + 1900, local.tm_mday);
    let clock = format!("{}.{:03}", time_of_day(&local), time.subsec_millis());
    match format {
        LogTimestamp::Legacy => format!("{day:02} {} {year} {clock}", month_name(&local)),
        LogTimestamp::Iso8601 => {
            let (sign, minutes) = (if local.tm_gmtoff < 0 { '-' } else { '+' }, local.tm_gmtoff.abs() / 60);
            format!("{year}-{:02}-{day:02}T{clock}{sign}{:02}:{:02}", local.tm_mon + 1, minutes / 60, minutes % 60)
        }
        LogTimestamp::Milliseconds => time.as_millis().to_string(),
    }
}

pub(super) fn month_name(time: &CalendarTime) -> &'static str {
    const MONTHS: [&str; 12] = ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"];
    usize::try_from(time.tm_mon).ok().and_then(|month| MONTHS.get(month)).unwrap_or(&"???")
}

pub(super) fn time_of_day(time: &CalendarTime) -> String {
    format!("{:02}:{:02}:{:02}", time.tm_hour, time.tm_min, time.tm_sec)
}
