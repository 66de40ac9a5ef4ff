//! A shard's lock summary: shows other executors which of its keys a command without locks must not touch.
//!
//! Invariants
//! - Only the shard that owns the keys writes its summary.
//! - A key is marked while a lock request holds or awaits it, and while a client is blocked on it.
//! - Keys share buckets, so a free key may appear marked. A key that stays locked or awaited never appears free, nor
//!   does one that passes from locked to awaited.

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

/// The keys of one bucket on which clients are blocked: their number in the low half, and a Bloom filter in the high half.
/// Unlike locks, thousands of such keys can stay for hours, so a count alone would make most free keys appear marked.
#[derive(Debug, Default)]
struct AwaitedKeys(AtomicU64);

impl AwaitedKeys {
    /// Takes three bits of the filter from a part of the hash that does not select the bucket.
    #[inline]
    fn filter_bits(hash: u64) -> u64 {
        let bit = |shift: u32| 1 << (32 + (hash >> shift) % 32);
        bit(32) | bit(37) | bit(42)
    }

    /// The filter is cleared when the bucket's last key leaves.
    fn add_key(&self, hash: u64, count: i64) {
        let word = self.0.load(Ordering::Relaxed).wrapping_add_signed(count) | Self::filter_bits(hash);
        self.0.store(if word as u32 == 0 { 0 } else { word }, Ordering::Release);
    }

    #[inline]
    fn may_contain(&self, hash: u64) -> bool {
        Self::filter_bits(hash) & !self.0.load(Ordering::Acquire) == 0
    }
}

/// One item per bucket of keys, allocated by the first write.
#[derive(Debug, Default)]
struct Buckets<T>(OnceLock<Box<[T]>>);

impl<T: Default> Buckets<T> {
    #[inline]
    fn get(&self, hash: u64) -> Option<&T> {
        self.0.get().map(|items| &items[hash as usize % SUMMARY_BUCKETS])
    }

    #[inline]
    fn get_or_allocate(&self, hash: u64) -> &T {
        &self.0.get_or_init(|| (0..SUMMARY_BUCKETS).map(|_| T::default()).collect())[hash as usize % SUMMARY_BUCKETS]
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
    locked: Buckets<Marks>,
    awaited: Buckets<AwaitedKeys>,
    refusal: AtomicU8,
}

impl LockSummary {
    /// Adds `count` marks to the key with this hash. A negative count removes marks.
    #[inline]
    pub(super) fn mark_key(&self, hash: u64, mode: Mode, count: i64) {
        self.locked.get_or_allocate(hash).add(mode, count);
        self.all.add(mode, count);
    }

    /// Marks a key with blocked clients, or with a count of -1 removes that mark. A command without locks may neither
    /// write the key, because it cannot serve them at once, nor read it, because it might run between a push and its pop.
    pub(super) fn mark_awaited(&self, hash: u64, count: i64) {
        self.awaited.get_or_allocate(hash).add_key(hash, count);
        self.all.add(Mode::Exclusive, count);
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
        self.is_all_free(mode) || self.is_free_beside_marks(hash, mode)
    }

    /// Reads the locks first: a client that blocks marks its keys as awaited before it releases their locks.
    fn is_free_beside_marks(&self, hash: u64, mode: Mode) -> bool {
        let is_awaited = || self.awaited.get(hash).is_some_and(|keys| keys.may_contain(hash));
        self.whole_shard.allow(mode) && self.locked.get(hash).is_none_or(|marks| marks.allow(mode)) && !is_awaited()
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
