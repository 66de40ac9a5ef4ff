//! The queue of calls to `notification-script` and `client-reconfig-script`, with retries and a limit on run time.
//! `driver.rs` starts the processes.

use super::{Action, Level, Sentinel};

/// The maximum number of queued script calls. Beyond this, the oldest call that is not running is dropped.
const MAX_QUEUED: usize = 256;
const MAX_RUNNING: usize = 16;
const MAX_TRIES: u32 = 10;
/// The exit code with which a script requests a retry.
const RETRY_EXIT_CODE: i32 = 1;

pub(crate) struct Job {
    id: u64,
    pub words: Vec<String>,
    pub tries: u32,
    /// The start time if the job is running, otherwise the earliest time at which it may start.
    pub at_ms: u64,
    pub is_running: bool,
    /// The process ID while the job is running.
    pub pid: u32,
}

#[derive(Default)]
pub(crate) struct Scripts {
    pub jobs: Vec<Job>,
    next: u64,
}

impl Scripts {
    pub(crate) fn add(&mut self, words: Vec<String>) {
        self.jobs.push(Job { id: self.next, words, tries: 0, at_ms: 0, is_running: false, pid: 0 });
        self.next += 1;
        if self.jobs.len() > MAX_QUEUED
            && let Some(oldest) = self.jobs.iter().position(|job| !job.is_running)
        {
            self.jobs.remove(oldest);
        }
    }

    pub(crate) fn running(&self) -> usize {
        self.jobs.iter().filter(|job| job.is_running).count()
    }
}

impl Sentinel {
    /// Starts the scripts that are due, and kills those that have run too long.
    pub(super) fn schedule_scripts(&mut self) {
        let mut running = self.scripts.running();
        let now_ms = self.clock.now_ms;
        let mut late = Vec::new();
        for job in &mut self.scripts.jobs {
            if job.is_running {
                if self.clock.is_due(job.at_ms + self.periods.script_max_runtime_ms) {
                    // Restart the timeout, so that the kill is repeated if no exit is reported.
                    job.at_ms = now_ms;
                    late.push(format!("{} {}", job.words[0], job.pid));
                    self.actions.push(Action::KillScript { job: job.id });
                }
            } else if running < MAX_RUNNING && self.clock.is_due(job.at_ms) {
                running += 1;
                job.is_running = true;
                job.at_ms = now_ms;
                job.tries += 1;
                self.actions.push(Action::RunScript { job: job.id, words: job.words.clone() });
            }
        }
        for message in late {
            self.event(Level::Warning, "-script-timeout", None, message);
        }
    }

    /// Records the process ID of a started job.
    pub(crate) fn script_started(&mut self, job: u64, pid: u32) {
        if let Some(job) = self.scripts.jobs.iter_mut().find(|known| known.id == job) {
            job.pid = pid;
        }
    }

    pub(super) fn script_ended(&mut self, job: u64, code: i32, signal: i32) {
        let Some(index) = self.scripts.jobs.iter().position(|known| known.id == job) else { return };
        let job = &mut self.scripts.jobs[index];
        if (signal != 0 || code == RETRY_EXIT_CODE) && job.tries < MAX_TRIES {
            job.is_running = false;
            job.pid = 0;
            // Exponential backoff.
            job.at_ms = self.clock.now_ms + (self.periods.script_retry_delay_ms << (job.tries - 1));
            return;
        }
        let job = self.scripts.jobs.remove(index);
        if signal != 0 || code != 0 {
            let message = format!("{} {signal} {code}", job.words[0]);
            self.event(Level::Warning, "-script-error", None, message);
        }
    }
}
