//! The other shards that have been in one tick for long, usually because of a slow command.
//!
//! Only the clients that need such a shard should wait for it. Until its tick ends:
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
use crate::shard::limits::SLOW_TICK_MS;

/// The time between two readings of the other shards' states, whose cache lines change in every tick.
pub(in crate::shard) const CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// The steady time at which a shard began its tick or its tasks, or 0 while it is in neither.
#[derive(Default)]
#[repr(align(128))]
pub(in crate::shard) struct BusySince(AtomicU64);

#[derive(Default)]
pub(crate) struct SlowShards {
    next_check_ms: u64,
    /// Each slow shard with the start of its tick.
    found: Vec<(usize, u64)>,
}

impl Env {
    /// Shows the other shards that this one works since `self.now`, or that it has stopped.
    #[inline]
    pub(in crate::shard) fn set_busy(&self, is_busy: bool) {
        self.shared.of(self.id).busy_since.0.store(if is_busy { self.now.steady_ms } else { 0 }, Relaxed);
    }

    /// Renews the list if that is due, and returns whether it was.
    #[inline]
    pub(in crate::shard) fn check_slow_shards(&mut self) -> bool {
        let is_due = self.now.steady_ms >= self.slow.next_check_ms;
        if is_due {
            self.find_slow_shards();
        }
        is_due
    }

    #[inline(never)]
    fn find_slow_shards(&mut self) {
        self.slow.next_check_ms = self.now.steady_ms + CHECK_INTERVAL.as_millis() as u64;
        self.slow.found.clear();
        for &shard in self.live.iter().filter(|shard| **shard != self.id) {
            let since_ms = self.shared.of(shard).busy_since.0.load(Relaxed);
            if since_ms > 0 && since_ms + threshold!(SLOW_TICK_MS) as u64 <= self.now.steady_ms {
                rare_path!("another shard is in a slow tick");
                self.slow.found.push((shard, since_ms));
            }
        }
    }

    /// Iterates over the slow shards, each with the start of its tick.
    #[inline]
    pub(in crate::shard) fn slow_shards(&self) -> impl Iterator<Item = (usize, u64)> {
        let found = self.slow.found.iter().copied();
        found.filter(|(shard, since_ms)| self.shared.of(*shard).busy_since.0.load(Relaxed) == *since_ms)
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
