//! Decides how long the active shards sleep between ticks when they poll instead of being woken.
//!
//! A shard with spare time is woken for nearly every request and message. That is quickest while a CPU is idle. When
//! all CPUs are busy, each wake-up takes time from another thread, and it is cheaper to let work collect.
//!
//! The interval starts at [`FIRST_INTERVAL`] and doubles up to `shards-max-poll-interval`. Polling ends with the load.
//! A request that hops waits for up to three intervals, and for two more if its shard lets many small batches fill.
//!
//! Invariants
//! - The interval grows only while no CPU time is spare and wake-ups take a considerable part of the shards' time.
//! - It shrinks once CPUs idle, and polling ends for a while if the throughput falls below that before it began.

use std::time::Duration;

const FIRST_INTERVAL: Duration = Duration::from_micros(100);
/// The approximate CPU time of one sleep and wake-up, including the cache misses that follow it.
const WAKE_UP_SECONDS: f64 = 10e-6;
/// The share of the shards' CPU time that wake-ups may take before the interval grows.
const TOLERATED_OVERHEAD: f64 = 0.05;
/// The share of its CPUs below which the node is not what keeps them busy.
const MIN_USED_SHARE: f64 = 0.2;
/// The idle share of the CPUs below which the interval may grow, and above which it shrinks.
const GROW_BELOW_SPARE: f64 = 0.08;
const SHRINK_ABOVE_SPARE: f64 = 0.15;
/// The share of the throughput without polling below which polling ends, for [`PAUSE_ROUNDS`].
const MIN_THROUGHPUT: f64 = 0.8;
const PAUSE_ROUNDS: u32 = 10;

/// The measurements of one round.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Round {
    pub commands_per_second: f64,
    pub sleeps_per_cpu_second: f64,
    /// The share of the CPUs that the node may use, and that were idle.
    pub spare: f64,
}

#[derive(Default)]
pub(crate) struct Polling {
    interval: Duration,
    /// The commands per second before polling began.
    baseline: f64,
    pause_rounds: u32,
}

impl Polling {
    /// Returns whether a round must be measured, given the share of its CPUs that the node has used. Otherwise there is
    /// no polling.
    pub(crate) fn needs_round(&mut self, used: f64) -> bool {
        self.pause_rounds = self.pause_rounds.saturating_sub(1);
        let is_needed = used >= MIN_USED_SHARE && self.pause_rounds == 0;
        if !is_needed {
            self.interval = Duration::ZERO;
        }
        is_needed
    }

    /// Returns the interval for the next round, at most `longest`. Zero means that shards are woken.
    pub(crate) fn decide(&mut self, round: Round, longest: Duration) -> Duration {
        if self.interval.is_zero() {
            self.baseline = round.commands_per_second;
        }
        let is_harmful = round.commands_per_second < MIN_THROUGHPUT * self.baseline;
        let is_wasteful = round.sleeps_per_cpu_second * WAKE_UP_SECONDS > TOLERATED_OVERHEAD;
        let next = if is_harmful {
            Duration::ZERO
        } else if round.spare > SHRINK_ABOVE_SPARE {
            Some(self.interval * 3 / 4).filter(|shorter| *shorter >= FIRST_INTERVAL).unwrap_or_default()
        } else if round.spare < GROW_BELOW_SPARE && is_wasteful {
            FIRST_INTERVAL.max(self.interval * 2)
        } else {
            self.interval
        };
        // Also pause while CPUs idle, because counting them is slow on a large machine.
        if is_harmful || next.is_zero() && round.spare > 2.0 * SHRINK_ABOVE_SPARE {
            self.pause_rounds = PAUSE_ROUNDS;
        }
        self.interval = next.min(longest);
        self.interval
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONGEST: Duration = Duration::from_micros(1500);
    const SATURATED: Round = Round { commands_per_second: 1e5, sleeps_per_cpu_second: 3e4, spare: 0.0 };

    /// Returns the interval in microseconds after each of 30 rounds on a machine that responds as `respond` says.
    fn intervals(used: f64, respond: impl Fn(u128) -> Round) -> Vec<u128> {
        let (mut polling, mut interval) = (Polling::default(), 0);
        let mut step = || {
            let round = respond(interval);
            interval = if polling.needs_round(used) { polling.decide(round, LONGEST).as_micros() } else { 0 };
            interval
        };
        (0..30).map(|_| step()).collect()
    }

    #[test]
    fn the_interval_grows_to_its_limit_while_no_cpu_is_idle() {
        assert_eq!(intervals(0.6, |_| SATURATED)[..6], [100, 200, 400, 800, 1500, 1500]);
    }

    #[test]
    fn shards_are_woken_unless_that_is_a_waste_of_scarce_time() {
        let idle_cpus = Round { spare: 0.2, ..SATURATED };
        let few_sleeps = Round { sleeps_per_cpu_second: 1e3, ..SATURATED };
        for (used, round) in [(0.6, idle_cpus), (0.6, few_sleeps), (0.1, SATURATED)] {
            assert_eq!(intervals(used, |_| round), [0; 30], "{round:?}");
        }
    }

    #[test]
    fn the_interval_settles_where_cpus_begin_to_idle() {
        let found = intervals(0.6, |us| Round { spare: us.saturating_sub(400) as f64 / 1000.0, ..SATURATED });
        assert!(found[10..].iter().all(|us| (400..=900).contains(us)), "{found:?}");
    }

    #[test]
    fn clients_that_wait_for_each_reply_are_rarely_slowed() {
        let found = intervals(0.6, |us| Round { commands_per_second: 1e7 / (100 + us) as f64, ..SATURATED });
        assert_eq!(found.iter().filter(|us| **us > 0).collect::<Vec<_>>(), [&100; 3], "{found:?}");
    }
}
