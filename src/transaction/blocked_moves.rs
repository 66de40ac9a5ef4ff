//! What all shards know about blocked moves (BLMOVE, BRPOPLPUSH, BLMOVEM): which keys they name, and whether any is
//! *due*, because its source has received data. `shard/transactions/due_moves.rs` delays commands accordingly.
//!
//! Invariants
//! - Keys share buckets, so any key may appear to be named. A named key always appears so.
//! - A [`Period`] lasts while there is at least one *hold*. Any shard may release a hold that another has added.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

use super::SUMMARY_BUCKETS;
use crate::keyspace::KeyHash;

/// The unit of the counter in a word's high half.
const HIGH: u64 = 1 << 32;

/// An uninterrupted time during which moves are due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Period(u64);

#[repr(align(128))]
pub(crate) struct BlockedMoves {
    /// The number of holds in the low half, and the wrapping number of past periods in the high half.
    state: AtomicU64,
    /// By key hash: the number of destinations in the low half, and of sources in the high half.
    buckets: Box<[AtomicU64]>,
}

impl Default for BlockedMoves {
    fn default() -> BlockedMoves {
        BlockedMoves { state: AtomicU64::new(0), buckets: (0..SUMMARY_BUCKETS).map(|_| AtomicU64::new(0)).collect() }
    }
}

impl BlockedMoves {
    pub(crate) fn insert(&self, [source, destination]: [KeyHash; 2]) {
        self.bucket(source).fetch_add(HIGH, SeqCst);
        self.bucket(destination).fetch_add(1, SeqCst);
    }

    pub(crate) fn remove(&self, [source, destination]: [KeyHash; 2]) {
        self.bucket(source).fetch_sub(HIGH, SeqCst);
        self.bucket(destination).fetch_sub(1, SeqCst);
    }

    #[inline]
    pub(crate) fn is_source(&self, key: KeyHash) -> bool {
        self.bucket(key).load(SeqCst) >= HIGH
    }

    pub(crate) fn is_source_or_destination(&self, key: KeyHash) -> bool {
        self.bucket(key).load(SeqCst) != 0
    }

    /// Returns the current period, or `None` if no move is due.
    #[inline]
    pub(crate) fn period(&self) -> Option<Period> {
        let state = self.state.load(SeqCst);
        (state as u32 != 0).then_some(Period(state / HIGH))
    }

    pub(crate) fn add_hold(&self) {
        self.state.fetch_add(1, SeqCst);
    }

    /// Releases `holds` holds. Returns whether that ended the period.
    pub(crate) fn release(&self, holds: u32) -> bool {
        let are_last = |state: u64| state as u32 == holds;
        let next = |state: u64| Some((state - u64::from(holds)).wrapping_add(if are_last(state) { HIGH } else { 0 }));
        self.state.try_update(SeqCst, SeqCst, next).is_ok_and(are_last)
    }

    #[inline]
    fn bucket(&self, key: KeyHash) -> &AtomicU64 {
        &self.buckets[key.hash as usize % SUMMARY_BUCKETS]
    }
}
