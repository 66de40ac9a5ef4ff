//! Lets the snapshot of a full sync skip the sleeps of `pace.rs`, as far as that costs clients no throughput.
//!
//! Clients that send at a fixed rate lose nothing if the snapshot takes all idle time. Clients that send as fast as they
//! are answered lose a lot. The shard's load does not tell the two apart, so the snapshot tries: it compares the rate of
//! commands in a *sprint*, a window without sleeps, with that of the recent paced windows.
//!
//! Invariants
//! - Over time, sprints cost clients at most [`AFFORDABLE_LOSS`] of their paced rate.
//!
//! Reads no clock.

use std::time::{Duration, Instant};

const WINDOW: Duration = Duration::from_millis(20);
const AFFORDABLE_LOSS: f64 = 0.04;
/// After this many sprints in a row, a paced window measures the rate again.
const MAX_SPRINTS: u8 = 15;
/// The most loss that can be saved up, in windows. It evens out chance differences between windows.
const MAX_SAVINGS: f64 = 3.0;
/// The paced rate is an average of about this many windows.
const AVERAGED_WINDOWS: u8 = 8;

pub(crate) struct Sprints {
    window_began: Instant,
    commands_before: u64,
    /// The number of sprints in a row, including the current window.
    sprints: u8,
    paced_rate: f64,
    paced_windows: u8,
    /// The loss that clients can still afford, in windows.
    savings: f64,
}

impl Sprints {
    pub(crate) fn new(now: Instant, commands: u64) -> Sprints {
        Sprints {
            window_began: now,
            commands_before: commands,
            sprints: 0,
            paced_rate: 0.0,
            paced_windows: 0,
            savings: 0.0,
        }
    }

    /// Returns whether the snapshot may skip its next sleep. `commands` is the shard's count of executed commands.
    pub(crate) fn is_on(&mut self, now: Instant, commands: u64) -> bool {
        let elapsed = now - self.window_began;
        if elapsed >= WINDOW {
            // CONFIG RESETSTAT restarts the count.
            self.end_window(commands.saturating_sub(self.commands_before) as f64 / elapsed.as_secs_f64());
            (self.window_began, self.commands_before) = (now, commands);
        }
        self.sprints > 0
    }

    fn end_window(&mut self, rate: f64) {
        if self.sprints == 0 {
            self.paced_windows = AVERAGED_WINDOWS.min(self.paced_windows + 1);
            self.paced_rate += (rate - self.paced_rate) / f64::from(self.paced_windows);
        } else if self.paced_rate > 0.0 {
            self.savings -= 1.0 - rate / self.paced_rate;
        }
        self.savings = MAX_SAVINGS.min(self.savings + AFFORDABLE_LOSS);
        self.sprints = if self.savings >= 0.0 && self.sprints < MAX_SPRINTS { self.sprints + 1 } else { 0 };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::Rng;

    /// Runs clients that keep `kept_percent` of their rate in a sprint, and whose rate varies by a fifth. Returns the
    /// percentage of sprints, and that of the paced rate which the clients reach.
    fn run(kept_percent: u64) -> (u64, u64) {
        let (mut now, mut rng, mut commands, mut count) = (Instant::now(), Rng::new(1), 0, 0);
        let mut sprints = Sprints::new(now, 0);
        for _ in 0..10_000 {
            let is_on = sprints.is_on(now, commands);
            count += u64::from(is_on);
            commands += (80 + rng.below(41) as u64) * if is_on { kept_percent } else { 100 };
            now += WINDOW;
        }
        (count / 100, commands / 1_000_000)
    }

    #[test]
    fn a_snapshot_sprints_beside_clients_with_a_fixed_rate() {
        assert!(run(100).0 >= 90);
    }

    #[test]
    fn clients_that_a_sprint_slows_keep_nearly_their_paced_rate() {
        for kept_percent in [0, 30, 60, 90] {
            assert!(run(kept_percent).1 >= 95, "{kept_percent}");
        }
    }
}
