//! Batched prefetching of entries into the CPU cache, before the commands that need them run.
//!
//! A lookup in a large table has four dependent cache misses: the segment, its fingerprints, the entry pointer and the
//! entry. They cannot overlap for one key, but they can across the keys of a pipeline. Each pass prefetches the next
//! cache line for every key without waiting for any.

use super::{KeyHash, Keyspace};
pub(super) use crate::base::prefetch::line;

/// Number of keys prefetched per batch. This is about the number of loads that a CPU can have in flight, and the cache
/// lines of one batch fit in the L1 cache.
pub(crate) const PREFETCH_BATCH: usize = 16;

impl Keyspace {
    /// Hashes a key of a known slot, for use with [`Keyspace::prefetch`] and `KeyView::hint_hash`.
    #[inline]
    pub fn hash(&self, key: &[u8], slot: u16) -> KeyHash {
        self.hasher.hash_in_slot(key, slot)
    }

    /// Prefetches the entries of those `keys` that exist in the database. Changes nothing.
    pub fn prefetch(&self, db: usize, keys: &[KeyHash]) {
        if let Some(table) = self.tables.get(db) {
            table.prefetch(keys, |absent| self.adaptive.prefetch(db, absent));
        }
    }
}
