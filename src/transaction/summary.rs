//! A shard's lock summary: shows other executors which of its keys a command without locks must not touch.
//!
//! Invariants
//! - Only the shard that owns the keys writes its summary.
//! - A key is marked while a lock request holds or awaits it, and while a client is blocked on it.
//! - Keys share buckets, so a free key may appear marked. A marked key never appears free.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use super::locks::Mode;

/// With a few hundred locks on a shard, about 3 % of its free keys appear marked. The buckets take 64 KiB.
const BUCKETS: usize = 8192;

/// A number of marks: shared ones in the low half, and exclusive ones in the high half.
#[derive(Debug, Default)]
struct Marks(AtomicU64);

impl Marks {
    const EXCLUSIVE: u64 = 1 << 32;

    #[inline]
    fn add(&self, mode: Mode, count: i64) {
        let weight = if mode == Mode::Exclusive { Marks::EXCLUSIVE as i64 } else { 1 };
        self.0.store(self.0.load(Ordering::Relaxed).wrapping_add_signed(weight * count), Ordering::Release);
    }

    #[inline]
    fn allow(&self, mode: Mode) -> bool {
        self.0.load(Ordering::Acquire) < if mode == Mode::Exclusive { 1 } else { Marks::EXCLUSIVE }
    }
}

#[derive(Debug, Default)]
#[repr(align(128))]
pub(crate) struct LockSummary {
    /// All marks, so that a shard without any is recognised by one word.
    all: Marks,
    whole_shard: Marks,
    /// Allocated by the first mark on a key.
    buckets: OnceLock<Box<[Marks]>>,
    refuses_writes: AtomicBool,
}

impl LockSummary {
    /// Adds `count` marks to the key with this hash. A negative count removes marks.
    #[inline]
    pub(super) fn mark_key(&self, hash: u64, mode: Mode, count: i64) {
        let buckets = self.buckets.get_or_init(|| (0..BUCKETS).map(|_| Marks::default()).collect());
        buckets[hash as usize % BUCKETS].add(mode, count);
        self.all.add(mode, count);
    }

    /// Adds `count` marks that cover every key. A negative count removes marks.
    pub(super) fn mark_shard(&self, mode: Mode, count: i64) {
        self.whole_shard.add(mode, count);
        self.all.add(mode, count);
    }

    /// Returns whether no mark on any key conflicts with an access in `mode`.
    #[inline]
    pub(crate) fn is_all_free(&self, mode: Mode) -> bool {
        self.all.allow(mode)
    }

    /// Returns whether no mark conflicts with an access in `mode` to the key with this hash.
    #[inline]
    pub(crate) fn is_free(&self, hash: u64, mode: Mode) -> bool {
        self.is_all_free(mode)
            || self.whole_shard.allow(mode)
                && self.buckets.get().is_none_or(|buckets| buckets[hash as usize % BUCKETS].allow(mode))
    }

    /// Returns whether the shard takes no writes without locks, because clients cache its keys (CLIENT TRACKING) or it
    /// is holding back writers.
    #[inline]
    pub(crate) fn refuses_writes(&self) -> bool {
        self.refuses_writes.load(Ordering::Acquire)
    }

    #[inline]
    pub(crate) fn set_refuses_writes(&self, refuses: bool) {
        if self.refuses_writes() != refuses {
            self.refuses_writes.store(refuses, Ordering::Release);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn free_modes(summary: &LockSummary, hash: u64) -> [bool; 2] {
        [Mode::Shared, Mode::Exclusive].map(|mode| summary.is_free(hash, mode))
    }

    #[test]
    fn a_mark_conflicts_as_its_lock_does_until_it_is_removed() {
        let summary = LockSummary::default();
        summary.mark_key(1, Mode::Shared, 1);
        summary.mark_key(2, Mode::Exclusive, 1);
        assert_eq!([1, 2, 3].map(|hash| free_modes(&summary, hash)), [[true, false], [false, false], [true, true]]);
        summary.mark_shard(Mode::Shared, 1);
        assert_eq!(free_modes(&summary, 3), [true, false]);
        summary.mark_shard(Mode::Shared, -1);
        summary.mark_key(2, Mode::Exclusive, -1);
        summary.mark_key(1, Mode::Shared, -1);
        assert!(summary.is_all_free(Mode::Exclusive));
    }
}
