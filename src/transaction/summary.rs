//! A shard's lock summary: shows other executors which of its keys a command without locks must not touch.
//!
//! Invariants
//! - Only the shard that owns the keys writes its summary.
//! - A key is marked while a lock request holds or awaits it, and while a client is blocked on it.
//! - Keys share buckets, so a free key may appear marked. A marked key never appears free.

use std::sync::atomic::Ordering;

use super::SUMMARY_BUCKETS;
use super::locks::Mode;
use crate::base::sync::{AtomicU8, AtomicU64, OnceLock};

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

/// The writes without locks that a shard does not take. Each level includes those before it.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Refusal {
    None,
    /// Clients cache its keys (CLIENT TRACKING), and the invalidations of a multi-shard write must leave at one moment.
    MultiShardWrites,
    /// It is holding back writers.
    AllWrites,
}

#[derive(Debug, Default)]
#[repr(align(128))]
pub(crate) struct LockSummary {
    /// All marks, so that a shard without any is recognised by one word.
    all: Marks,
    whole_shard: Marks,
    /// Allocated by the first mark on a key.
    buckets: OnceLock<Box<[Marks]>>,
    refusal: AtomicU8,
}

impl LockSummary {
    /// Adds `count` marks to the key with this hash. A negative count removes marks.
    #[inline]
    pub(super) fn mark_key(&self, hash: u64, mode: Mode, count: i64) {
        let buckets = self.buckets.get_or_init(|| (0..SUMMARY_BUCKETS).map(|_| Marks::default()).collect());
        buckets[hash as usize % SUMMARY_BUCKETS].add(mode, count);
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
                && self.buckets.get().is_none_or(|buckets| buckets[hash as usize % SUMMARY_BUCKETS].allow(mode))
    }

    #[inline]
    pub(crate) fn refuses(&self, writes: Refusal) -> bool {
        self.refusal() >= writes as u8
    }

    #[inline]
    fn refusal(&self) -> u8 {
        self.refusal.load(Ordering::Acquire)
    }

    #[inline]
    pub(crate) fn set_refusal(&self, refusal: Refusal) {
        if self.refusal() != refusal as u8 {
            self.refusal.store(refusal as u8, Ordering::Release);
        }
    }
}
