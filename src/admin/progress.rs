//! Shows how far a tool has come, and ends a wait in which nothing advances.

use std::collections::HashSet;
use std::io::{self, IsTerminal, Write};
use std::thread;
use std::time::{Duration, Instant};

use crate::admin::client::is_final;
use crate::base::terminal;

/// Short, because the groups are idle from the end of one transfer until the tool starts the next.
const POLL_PERIOD: Duration = Duration::from_millis(15);
const BAR_PERIOD: Duration = Duration::from_millis(100);
/// The least time between two lines of progress without a terminal.
const LINE_PERIOD: Duration = Duration::from_secs(2);
/// How long nothing must advance before the reason is printed.
const QUIET_WAIT: Duration = Duration::from_secs(1);
/// Leaves room for counts of billions within 80 columns. A bar that wraps cannot be erased.
const BAR_COLUMNS: usize = 30;

pub(super) struct Progress {
    is_terminal: bool,
    /// The last bar or line of progress, and when it was printed.
    shown: String,
    shown_at: Instant,
    mark: u64,
    advanced_at: Instant,
}

impl Progress {
    pub(super) fn new() -> Progress {
        let (now, is_terminal) = (Instant::now(), io::stdout().is_terminal());
        Progress { is_terminal, shown: String::new(), shown_at: now, mark: 0, advanced_at: now }
    }

    /// Repeats `step` until it succeeds, fails for good, or has not advanced for `wait`.
    pub(super) fn watch<T>(wait: Duration, mut step: impl FnMut(&mut Progress) -> io::Result<T>) -> io::Result<T> {
        let (mut progress, mut printed) = (Progress::new(), HashSet::new());
        loop {
            let reason = match step(&mut progress) {
                Err(error) if !is_final(&error) => error.to_string(),
                result => return progress.erase().and(result),
            };
            let idle = progress.advanced_at.elapsed();
            if idle >= wait.max(QUIET_WAIT) {
                progress.erase()?;
                return Err(io::Error::other(format!(
                    "No progress for {} s: {reason}\nRun this command again to finish.",
                    idle.as_secs()
                )));
            } else if idle >= QUIET_WAIT && printed.insert(reason.clone()) {
                progress.erase()?;
                writeln!(terminal::stderr(), "Waiting: {reason}")?;
            } else if idle < QUIET_WAIT {
                printed.clear();
            }
            thread::sleep(if idle < QUIET_WAIT { POLL_PERIOD } else { BAR_PERIOD });
        }
    }

    /// Restarts the timeout if `mark` differs from the last one.
    pub(super) fn advance(&mut self, mark: u64) {
        if std::mem::replace(&mut self.mark, mark) != mark {
            self.advanced_at = Instant::now();
        }
    }

    pub(super) fn show(&mut self, done: usize, total: usize, unit: &str) -> io::Result<()> {
        let Some(percent) = (100 * done.min(total)).checked_div(total) else { return Ok(()) };
        let text = format!("{percent:3}%  {done} of {total} {unit}");
        if text == self.shown || self.shown_at.elapsed() < if self.is_terminal { BAR_PERIOD } else { LINE_PERIOD } {
            return Ok(());
        }
        match self.is_terminal {
            true => {
                write!(io::stdout(), "\r[{:-<BAR_COLUMNS$}] {text}\x1b[K", "#".repeat(percent * BAR_COLUMNS / 100))?
            }
            false => writeln!(io::stdout(), "{text}")?,
        }
        (self.shown, self.shown_at) = (text, Instant::now());
        io::stdout().flush()
    }

    /// Prints a line above the bar.
    pub(super) fn report(&mut self, line: &str) -> io::Result<()> {
        self.erase()?;
        writeln!(terminal::stdout(), "{line}")
    }

    pub(super) fn erase(&mut self) -> io::Result<()> {
        if self.is_terminal && !std::mem::take(&mut self.shown).is_empty() {
            write!(io::stdout(), "\r\x1b[K")?;
        }
        io::stdout().flush()
    }
}
