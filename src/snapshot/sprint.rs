//! Lets the snapshot of a full sync skip the sleeps of `pace.rs`, as far as that costs clients no throughput.
//!
//! Clients that send at a fixed rate lose nothing if the snapshot takes all idle time. Clients that send as fast as they
//! are answered lose a lot. The shard's load does not tell the two apart, so the snapshot tries a *sprint*, a window
//! without sleeps, and compares the rate of commands with that of the *reference windows*, in which no shard sprints.
//!
//! Invariants
//! - Windows follow from the clock alone, so all shards agree on them, and each also sees the loss that the others cause.
//! - A shard sprints only while clients have lost less than [`AFFORDABLE_LOSS`] of the reference rate.
//!
//! Reads no clock.

const WINDOW_US: u64 = 20_000;
/// One of this many windows is a reference window.
const REFERENCE_PERIOD: u64 = 10;
/// The reference rate is an average of about this many windows.
const AVERAGED_WINDOWS: u8 = 8;
const AFFORDABLE_LOSS: f64 = 0.04;
/// The limit on saved or owed loss, in windows. Savings even out chance differences between windows.
const MAX_BALANCE: f64 = 3.0;

#[derive(Default)]
pub(crate) struct Sprints {
    /// The time and the count of commands at the first turn of the current window.
    began_us: u64,
    commands_before: u64,
    reference_rate: f64,
    reference_windows: u8,
    /// The loss that clients can still afford, in windows.
    balance: f64,
}

fn is_reference(time_us: u64) -> bool {
    (time_us / WINDOW_US).is_multiple_of(REFERENCE_PERIOD)
}

impl Sprints {
    pub(crate) fn new(now_us: u64, commands: u64) -> Sprints {
        Sprints { began_us: now_us, commands_before: commands, ..Sprints::default() }
    }

    /// Returns whether the snapshot may skip its next sleep. `commands` is the shard's count of executed commands.
    pub(crate) fn is_on(&mut self, now_us: u64, commands: u64) -> bool {
        if now_us / WINDOW_US > self.began_us / WINDOW_US {
            // The rate of a short rest of a window says too little. CONFIG RESETSTAT restarts the count.
            if now_us - self.began_us >= WINDOW_US / 2 {
                self.end_window(commands.saturating_sub(self.commands_before) as f64 / (now_us - self.began_us) as f64);
            }
            (self.began_us, self.commands_before) = (now_us, commands);
        }
        self.balance > 0.0 && !is_reference(now_us)
    }

    fn end_window(&mut self, rate: f64) {
        if is_reference(self.began_us) {
            self.reference_windows = AVERAGED_WINDOWS.min(self.reference_windows + 1);
            self.reference_rate += (rate - self.reference_rate) / f64::from(self.reference_windows);
        } else if self.reference_rate > 0.0 {
            let loss = 1.0 - rate / self.reference_rate;
            self.balance = (self.balance + AFFORDABLE_LOSS - loss).clamp(-MAX_BALANCE, MAX_BALANCE);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::Rng;

    /// Runs clients whose rate varies by a fifth, and falls by `lost_percent` if all shards sprint. Returns the
    /// percentage of sprints, and that of the reference rate which the clients reach.
    fn run(count: u64, lost_percent: u64) -> (u64, u64) {
        let mut shards: Vec<_> = (0..count).map(|_| (Sprints::default(), 0)).collect();
        let (mut rng, mut total) = (Rng::new(1), 0);
        for window in 0..10_000 {
            let is_on = |(sprints, commands): &mut (Sprints, u64)| sprints.is_on(window * WINDOW_US, *commands);
            let sprinting: u64 = shards.iter_mut().map(is_on).map(u64::from).sum();
            total += sprinting;
            for (_, commands) in &mut shards {
                *commands += (80 + rng.below(41) as u64) * (100 - lost_percent * sprinting / count);
            }
        }
        (total / count / 100, shards[0].1 / 1_000_000)
    }

    #[test]
    fn a_snapshot_sprints_beside_clients_with_a_fixed_rate() {
        assert!(run(1, 0).0 >= 85);
    }

    #[test]
    fn clients_that_sprints_slow_keep_nearly_their_rate_with_any_number_of_shards() {
        for shards in [1, 16] {
            for lost_percent in [10, 40, 100] {
                let (_, kept_percent) = run(shards, lost_percent);
                assert!(kept_percent >= 93, "{shards} shards, {lost_percent}: {kept_percent}");
            }
        }
    }
}
