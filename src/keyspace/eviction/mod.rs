//! Picks the keys to evict. `shard/data/eviction/` decides when to evict, and on which shard.
//!
//! No policy keeps a list of keys. All that is known about a key is in its entry's access clock, so it follows the
//! entry through slot moves, loans and SWAPDB, and goes away with it.
//!
//! | module | job |
//! |---|---|
//! | [`policy`] | the values of `maxmemory-policy`, their clocks and scores |
//! | [`sampling`] | finds the next victims (`maxmemory-samples`) |
//! | [`weighting`] | compares warm and cold keys on a node with an SSD tier |
//! | [`adaptive`] | the adaptive policy: its clocks and the weights that it learns |
//! | [`ghosts`] | the adaptive policy's memory of evicted keys |

mod adaptive;
mod ghosts;
mod policy;
mod sampling;
mod weighting;

pub(super) use adaptive::Adaptive;
pub use adaptive::{AdaptiveNode, LogicalTime};
pub use policy::{Policy, PolicyKind};
pub use sampling::Sample;
pub(super) use sampling::Sampler;
pub(crate) use sampling::Victims;

use super::Keyspace;
use super::entry::Entry;
use super::hash::KeyHash;
use super::table::EntryPlace;

/// Maximum samples in a row without a victim before eviction gives up until the next call.
pub(crate) const MAX_SAMPLING_ROUNDS: usize = 8;

/// An evicted key. Dropping this frees its memory.
#[derive(Debug)]
pub struct Evicted {
    pub db: usize,
    /// Bytes freed when this is dropped.
    pub bytes: usize,
    entry: Entry,
}

impl Evicted {
    pub fn key(&self) -> &[u8] {
        self.entry.key()
    }
}

impl Keyspace {
    /// Evicts the coldest key under the policy, and samples keys if necessary. `is_unlocked` returns whether a key is
    /// unlocked. Returns `None` if this shard has nothing to evict.
    pub fn evict_one(
        &mut self,
        policy: &Policy,
        now_ms: u64,
        is_unlocked: impl Fn(KeyHash) -> bool,
    ) -> Option<Evicted> {
        for _ in 0..MAX_SAMPLING_ROUNDS {
            if let Some(evicted) = self.evict_sampled(policy, now_ms, 0, &is_unlocked) {
                return Some(evicted);
            }
            self.sample_victims(policy, now_ms, &is_unlocked)?;
        }
        None
    }

    /// Evicts the coldest remaining victim of the last [`Keyspace::sample_victims`], if its score is at least
    /// `min_score`.
    #[inline]
    pub fn evict_sampled(
        &mut self,
        policy: &Policy,
        now_ms: u64,
        min_score: u64,
        is_unlocked: &impl Fn(KeyHash) -> bool,
    ) -> Option<Evicted> {
        let (db, place, hash) = self.next_victim(policy, now_ms, min_score, is_unlocked)?;
        Some(self.evict_at(policy, db, place, hash))
    }

    #[inline(always)]
    pub(super) fn evict_at(&mut self, policy: &Policy, db: usize, place: EntryPlace, hash: KeyHash) -> Evicted {
        let entry = self.remove(db, place, hash);
        self.after_eviction(db, &entry);
        if policy.kind.is_adaptive() {
            self.adaptive.note_eviction(policy.time, db, hash, entry.clock());
        }
        self.stats.evicted += 1;
        if let Some(usage) = &mut self.usage {
            usage.count_eviction(entry.key());
        }
        self.removals.note(db, entry.key());
        if self.changes.is_recording() {
            self.changes.note_evicted(db, hash, entry.key());
        }
        Evicted { db, bytes: entry.heap_bytes(), entry }
    }

    /// Returns the access clock for a key that a command creates.
    #[inline]
    pub(super) fn clock_of_new_key(&mut self, policy: &Policy, db: usize, hash: KeyHash, now_ms: u64) -> u32 {
        if policy.kind.is_adaptive() { self.adaptive.admit(policy.time, db, hash) } else { policy.new_clock(now_ms) }
    }

    /// Counts an access to a key, and returns its new clock.
    #[inline]
    pub(super) fn clock_after_access(&mut self, policy: &Policy, clock: u32, now_ms: u64) -> u32 {
        if policy.kind.is_adaptive() {
            self.adaptive.clock_after_hit(policy.time, clock, &mut self.rng)
        } else {
            policy.clock_after_access(clock, now_ms, &mut self.rng)
        }
    }
}

#[cfg(test)]
mod tests;
