//! A node-wide filter of the keys that clients may cache. Pipelined writes of other keys need no locks to order their
//! invalidations (`shard/sequenced/placing.rs`).
//!
//! Invariants
//! - A key that a tracking client has begun to read is in the filter until no client tracks. Other keys may appear to
//!   be in it too.
//! - A key enters before its read takes effect. So a write that has its place and then misses the key precedes the read.

use std::hash::BuildHasher;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Mutex, OnceLock, PoisonError};

use rapidhash::quality::RandomState;

use crate::base::memory;

/// The size of the filter: 256 KiB. After reads of 20 000 keys, less than one other key in 1000 appears to be cached.
const WORDS: usize = 32 << 10;

#[derive(Default)]
pub(crate) struct CachedKeys {
    /// The number of clients that have tracking on.
    clients: AtomicUsize,
    /// Held to change `clients`, so that no client begins while the last one's keys are removed.
    changing: Mutex<()>,
    /// Allocated by the first read.
    words: OnceLock<&'static [AtomicU64]>,
    has_keys: AtomicBool,
    hasher: RandomState,
}

impl CachedKeys {
    #[inline]
    pub(crate) fn has_clients(&self) -> bool {
        self.clients.load(SeqCst) > 0
    }

    pub(crate) fn add_client(&self) {
        let _changing = self.changing.lock().unwrap_or_else(PoisonError::into_inner);
        self.clients.fetch_add(1, SeqCst);
    }

    pub(crate) fn remove_client(&self) {
        let _changing = self.changing.lock().unwrap_or_else(PoisonError::into_inner);
        if self.clients.fetch_sub(1, SeqCst) == 1 && self.has_keys.swap(false, SeqCst) {
            self.words.get().copied().into_iter().flatten().for_each(|word| word.store(0, Relaxed));
        }
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        !self.has_keys.load(SeqCst)
    }

    pub(crate) fn add(&self, key: &[u8]) {
        let (at, bits) = self.bits_of(key);
        let word = &self.words.get_or_init(new_words)[at];
        if word.load(SeqCst) & bits != bits || self.is_empty() {
            word.fetch_or(bits, SeqCst);
            self.has_keys.store(true, SeqCst);
        }
    }

    #[inline]
    pub(crate) fn may_contain(&self, key: &[u8]) -> bool {
        let (at, bits) = self.bits_of(key);
        self.words.get().is_some_and(|words| words[at].load(SeqCst) & bits == bits)
    }

    #[inline]
    fn bits_of(&self, key: &[u8]) -> (usize, u64) {
        let hash = self.hasher.hash_one(key);
        (hash as usize % WORDS, [40, 46, 52, 58].iter().fold(0, |bits, shift| bits | 1 << ((hash >> shift) % 64)))
    }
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
    fn keys_stay_until_the_last_client_leaves() {
        let cached = CachedKeys::default();
        let key = |number: u32| format!("key:{number}").into_bytes();
        let found = |numbers: std::ops::Range<u32>| numbers.filter(|number| cached.may_contain(&key(*number))).count();
        cached.add_client();
        cached.add_client();
        (0..20_000).for_each(|number| cached.add(&key(number)));
        cached.remove_client();
        assert_eq!(found(0..20_000), 20_000);
        assert!(found(20_000..40_000) < 200);
        cached.remove_client();
        assert!(cached.is_empty() && found(0..20_000) == 0);
    }
}
