//! The other shards that are *slow*: one command has kept them busy for long.
//!
//! Only the clients that need such a shard should wait for it. Until that command ends:
//! - Its commands stay out of bundles, which would hold the replies of other clients and a place in the log.
//! - Commands that also need other shards get bundles of their own, because locks would block their other keys.
//! - Later requests for the whole-node lock wait outside the lock table.
//! - It gets no new clients, and another shard accepts at its listeners.
//!
//! The list is only a hint, on which no result depends.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use crate::base::swarm::{rare_path, threshold};
use crate::shard::Env;
use crate::shard::limits::SLOW_COMMAND_US;
use crate::shard::pipeline::metrics::Metrics;

/// The longest sleep of a shard that waits for the end of a slow command, or accepts for its shard.
pub(in crate::shard) const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// When the shard's running command of unbounded cost began, in clock ticks, or 0 if it runs none.
#[derive(Default)]
#[repr(align(128))]
pub(in crate::shard) struct BusySince(AtomicU64);

/// The last millisecond in which a shard has looked at all others and found none slow. No further shard looks in it.
#[derive(Default)]
#[repr(align(128))]
pub(in crate::shard) struct NoneSlowAt(AtomicU64);

#[derive(Default)]
pub(crate) struct SlowShards {
    checked_ms: u64,
    found: Vec<SlowCommand>,
}

struct SlowCommand {
    shard: usize,
    began_ticks: u64,
    began_ms: u64,
}

impl Env {
    #[inline]
    pub(in crate::shard) fn set_busy_since(&self, ticks: u64) {
        self.shared.of(self.id).busy_since.0.store(ticks, Relaxed);
    }

    /// Renews the list once per millisecond. Returns whether it has just found a slow shard.
    #[inline]
    pub(in crate::shard) fn check_slow_shards(&mut self, metrics: &Metrics) -> bool {
        self.now.steady_ms != self.slow.checked_ms && self.find_slow_shards(metrics)
    }

    #[inline(never)]
    fn find_slow_shards(&mut self, metrics: &Metrics) -> bool {
        self.slow.checked_ms = self.now.steady_ms;
        self.slow.found.clear();
        if self.shared.none_slow_at.0.load(Relaxed) == self.now.steady_ms {
            return false;
        }
        for &shard in self.live.iter() {
            if let began_ticks @ 1.. = self.shared.of(shard).busy_since.0.load(Relaxed)
                && let age_us = metrics.nanoseconds_since(began_ticks) / 1000
                && age_us >= threshold!(SLOW_COMMAND_US) as u64
            {
                rare_path!("another shard runs a slow command");
                let began_ms = self.now.steady_ms.saturating_sub(age_us / 1000);
                self.slow.found.push(SlowCommand { shard, began_ticks, began_ms });
            }
        }
        if !self.had_slow_shards() {
            self.shared.none_slow_at.0.store(self.now.steady_ms, Relaxed);
        }
        self.had_slow_shards()
    }

    /// Iterates over the slow shards, each with the steady time at which its command began.
    #[inline]
    pub(in crate::shard) fn slow_shards(&self) -> impl Iterator<Item = (usize, u64)> {
        let is_running =
            |slow: &&SlowCommand| self.shared.of(slow.shard).busy_since.0.load(Relaxed) == slow.began_ticks;
        self.slow.found.iter().filter(is_running).map(|slow| (slow.shard, slow.began_ms))
    }

    #[inline]
    pub(in crate::shard) fn had_slow_shards(&self) -> bool {
        !self.slow.found.is_empty()
    }

    #[inline]
    pub(in crate::shard) fn is_slow(&self, shard: usize) -> bool {
        self.slow_shards().any(|(slow, _)| slow == shard)
    }
}
