//! A node-wide filter of the keys that clients may cache. Pipelined writes of other keys need no locks to order their
//! invalidations (`shard/sequenced/placing.rs`).
//!
//! Keys cannot leave a Bloom filter, so it is *renewed* (`shard/push/tracking/renewal.rs`). Each word has two halves:
//! lookups read the current one, and the next one holds the keys that were added since the renewal began.
//!
//! Invariants
//! - A key is in the filter while a read of it is recorded, or in flight without a lock. Other keys may appear to be too.
//! - A key enters before its read takes effect. So a write that has its place and then misses the key precedes the read.

use std::hash::BuildHasher;
use std::sync::OnceLock;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicU64, AtomicUsize};

use rapidhash::quality::RandomState;

use crate::base::memory;

/// The size of the filter: 512 KiB. With 20 000 keys, less than one other key in 1000 appears to be cached.
const WORDS: usize = 64 << 10;
/// Where the indexes of a key's bits are in its hash.
const BIT_SHIFTS: [u32; 4] = [40, 46, 52, 58];
const CURRENT_HALF: u64 = u32::MAX as u64;

#[derive(Default)]
pub(crate) struct CachedKeys {
    /// The number of clients that have tracking on.
    clients: AtomicUsize,
    /// Allocated by the first read.
    words: OnceLock<&'static [AtomicU64]>,
    hasher: RandomState,
}

impl CachedKeys {
    #[inline]
    pub(crate) fn has_clients(&self) -> bool {
        self.clients.load(SeqCst) > 0
    }

    pub(crate) fn add_client(&self) {
        self.clients.fetch_add(1, SeqCst);
    }

    pub(crate) fn remove_client(&self) {
        self.clients.fetch_sub(1, SeqCst);
    }

    /// Returns whether no key has ever been added.
    #[inline]
    pub(crate) fn is_unused(&self) -> bool {
        self.words.get().is_none()
    }

    pub(crate) fn add(&self, key: &[u8]) {
        let (at, bits) = self.bits_of(key);
        let bits = in_both_halves(bits);
        let word = &self.words.get_or_init(new_words)[at];
        if word.load(SeqCst) & bits != bits {
            word.fetch_or(bits, SeqCst);
        }
    }

    #[inline]
    pub(crate) fn may_contain(&self, key: &[u8]) -> bool {
        let (at, bits) = self.bits_of(key);
        self.words.get().is_some_and(|words| words[at].load(SeqCst) & bits == bits)
    }

    /// Returns the least number of keys that the filter holds.
    pub(crate) fn min_keys(&self) -> usize {
        let set_bits = self.words().iter().map(|word| (word.load(Relaxed) & CURRENT_HALF).count_ones() as usize);
        set_bits.sum::<usize>().div_ceil(BIT_SHIFTS.len())
    }

    /// Begins a renewal. The keys that are to stay must be added again before [`CachedKeys::end_renewal`].
    pub(crate) fn begin_renewal(&self) {
        self.update_words(|word| word & CURRENT_HALF);
    }

    pub(crate) fn end_renewal(&self) {
        self.update_words(|word| in_both_halves(word >> u32::BITS));
    }

    fn update_words(&self, update: impl Fn(u64) -> u64) {
        for word in self.words() {
            _ = word.try_update(SeqCst, SeqCst, |old| Some(update(old)).filter(|new| *new != old));
        }
    }

    fn words(&self) -> &[AtomicU64] {
        self.words.get().copied().unwrap_or_default()
    }

    /// Returns a key's word, and its bits in the current half.
    #[inline]
    fn bits_of(&self, key: &[u8]) -> (usize, u64) {
        let hash = self.hasher.hash_one(key);
        let bits = BIT_SHIFTS.iter().fold(0, |bits, shift| bits | 1 << ((hash >> shift) % u64::from(u32::BITS)));
        (hash as usize % WORDS, bits)
    }
}

fn in_both_halves(bits: u64) -> u64 {
    bits << u32::BITS | bits
}

fn new_words() -> &'static [AtomicU64] {
    let before = memory::thread_bytes();
    let words = Vec::leak((0..WORDS).map(|_| AtomicU64::new(0)).collect());
    // Like the rings, the filter stays until the process ends, and no key is evicted for it.
    memory::adjust(before - memory::thread_bytes());
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_renewal_keeps_the_keys_that_are_added_again() {
        let cached = CachedKeys::default();
        let key = |number: u32| format!("key:{number}").into_bytes();
        let found = |numbers: std::ops::Range<u32>| numbers.filter(|number| cached.may_contain(&key(*number))).count();
        (0..20_000).for_each(|number| cached.add(&key(number)));
        assert!(found(20_000..40_000) < 20);
        assert!((17_000..=20_000).contains(&cached.min_keys()));
        cached.begin_renewal();
        (0..5000).for_each(|number| cached.add(&key(number)));
        assert_eq!(found(0..20_000), 20_000);
        cached.end_renewal();
        assert_eq!(found(0..5000), 5000);
        assert!(found(5000..20_000) < 15);
        cached.begin_renewal();
        cached.end_renewal();
        assert_eq!(cached.min_keys(), 0);
    }
}
