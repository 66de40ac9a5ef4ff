//! Remembers recently evicted keys in two bytes each, so that the adaptive policy recognises a key that returns.
//!
//! A ghost is 12 bits of the key's hash and 4 bits of rank. A bucket is a FIFO queue of four ghosts in one word. One
//! unknown key in a thousand is mistaken for a ghost, which only lets it stay longer.
//!
//! The table grows and shrinks one page at a time (linear hashing), so no step is large. A new page starts as a copy
//! of the page that it splits, because a ghost lacks the bits that would say where it belongs.
//!
//! The node has about one ghost per key. The table is allocated when eviction begins, and freed when the keys are
//! deleted or the policy changes.

use crate::keyspace::hash::KeyHash;
use crate::keyspace::prefetch;

const GHOST_BITS: u32 = 16;
const RANK_BITS: u32 = 4;
const FINGERPRINT_BITS: u32 = GHOST_BITS - RANK_BITS;
const GHOSTS_PER_BUCKET: u32 = u64::BITS / GHOST_BITS;
const BUCKETS_PER_PAGE: usize = 64;
const GHOSTS_PER_PAGE: usize = BUCKETS_PER_PAGE * GHOSTS_PER_BUCKET as usize;
/// The highest rank that a ghost can hold.
pub(super) const MAX_RANK: u32 = (1 << RANK_BITS) - 1;

/// Evictions between two new pages. They free more than the page takes, so eviction always lowers memory use.
const EVICTIONS_PER_NEW_PAGE: u32 = 32;
/// Maximum pages freed in one step: 2 MiB, in a fraction of a millisecond.
const MAX_PAGES_FREED_PER_STEP: usize = 4096;

type Page = [u64; BUCKETS_PER_PAGE];

/// What is known about an evicted key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Ghost {
    pub rank: u32,
    /// Whether it was the newest in its bucket. Such a key would have been a hit in a slightly larger cache.
    pub is_recent: bool,
}

#[derive(Debug, Default)]
pub(super) struct Ghosts {
    #[allow(clippy::vec_box, reason = "growing must not copy the pages")]
    pages: Vec<Box<Page>>,
    wanted_pages: usize,
    /// Evictions that must happen before the next page is added.
    growth_delay: u32,
    /// The hash bits and rank of the latest evicted key. It enters the table once its bucket has been prefetched.
    latest: Option<(u64, u32)>,
}

impl Ghosts {
    /// Sets the number of keys to remember, and frees a bounded part of any excess. The table grows with evictions.
    pub(super) fn set_capacity(&mut self, keys: usize) {
        self.wanted_pages = (keys + GHOSTS_PER_PAGE / 2) / GHOSTS_PER_PAGE;
        // The slack keeps a table at its size while the number of keys wavers.
        let kept = if keys == 0 { 0 } else { self.wanted_pages + self.wanted_pages / 8 + 1 };
        if self.pages.len() > kept {
            self.pages.truncate(kept.max(self.pages.len().saturating_sub(MAX_PAGES_FREED_PER_STEP)));
            if self.pages.len() <= self.pages.capacity() / 4 {
                self.pages.shrink_to_fit();
            }
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.pages.len() * size_of::<Page>() + self.pages.capacity() * size_of::<Box<Page>>()
    }

    /// Remembers an evicted key, and forgets the oldest ghost in its bucket.
    #[inline]
    pub(super) fn add(&mut self, db: usize, hash: KeyHash, rank: u32) {
        if self.pages.len() < self.wanted_pages.max(1) {
            self.grow();
        }
        self.prefetch(db, hash);
        if let Some((bits, rank)) = self.latest.replace((bits_of(db, hash), rank.min(MAX_RANK)))
            && let Some(bucket) = self.bucket_mut(bits)
        {
            *bucket = *bucket << GHOST_BITS | fingerprint_of(bits) << RANK_BITS | u64::from(rank);
        }
    }

    #[inline]
    pub(super) fn prefetch(&self, db: usize, hash: KeyHash) {
        if !self.pages.is_empty() {
            let (page, bucket) = self.place_of(bits_of(db, hash));
            prefetch::line(&self.pages[page][bucket]);
        }
    }

    /// Removes and returns a key's ghost.
    #[inline]
    pub(super) fn take(&mut self, db: usize, hash: KeyHash) -> Option<Ghost> {
        let bits = bits_of(db, hash);
        if let Some((_, rank)) = self.latest.take_if(|(latest, _)| *latest == bits) {
            return Some(Ghost { rank, is_recent: true });
        }
        let (bucket, fingerprint) = (self.bucket_mut(bits)?, fingerprint_of(bits));
        let ghost_at = |shift: u32| u64::from((*bucket >> shift) as u16);
        let mut shifts = (0..GHOSTS_PER_BUCKET).map(|index| index * GHOST_BITS);
        let shift = shifts.find(|shift| ghost_at(*shift) >> RANK_BITS == fingerprint)?;
        let ghost = Ghost { rank: ghost_at(shift) as u32 & MAX_RANK, is_recent: shift == 0 };
        let newer = (1 << shift) - 1;
        *bucket = *bucket & newer | *bucket >> GHOST_BITS & !newer;
        Some(ghost)
    }

    #[cold]
    fn grow(&mut self) {
        if self.growth_delay > 0 {
            self.growth_delay -= 1;
            return;
        }
        self.growth_delay = EVICTIONS_PER_NEW_PAGE;
        let split = self.pages.len() - (self.pages.len() + 1).next_power_of_two() / 2;
        self.pages.push(Box::new(self.pages.get(split).map_or([0; BUCKETS_PER_PAGE], |page| **page)));
    }

    /// Returns the page and the bucket for a key's hash bits. The page exists unless the table is empty.
    #[inline]
    fn place_of(&self, bits: u64) -> (usize, usize) {
        let index = (bits >> FINGERPRINT_BITS) as usize;
        let range = self.pages.len().next_power_of_two();
        let page = (index / BUCKETS_PER_PAGE) & (range - 1);
        (if page < self.pages.len() { page } else { page - range / 2 }, index % BUCKETS_PER_PAGE)
    }

    #[inline]
    fn bucket_mut(&mut self, bits: u64) -> Option<&mut u64> {
        let (page, bucket) = self.place_of(bits);
        Some(&mut self.pages.get_mut(page)?[bucket])
    }
}

/// Returns hash bits that differ between databases.
#[inline]
fn bits_of(db: usize, hash: KeyHash) -> u64 {
    hash.hash ^ (db as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

/// Returns a fingerprint other than 0, which marks a free cell.
#[inline]
fn fingerprint_of(bits: u64) -> u64 {
    (bits & ((1 << FINGERPRINT_BITS) - 1)).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::Hasher;

    fn hash(n: usize) -> KeyHash {
        Hasher::new(1).hash(&n.to_le_bytes())
    }

    #[test]
    fn recent_keys_are_remembered_while_the_table_grows() {
        const KEYS: usize = 20_000;
        let mut ghosts = Ghosts::default();
        assert_eq!(ghosts.take(0, hash(0)), None);
        ghosts.set_capacity(KEYS);
        for n in 0..KEYS / 4 {
            let before = ghosts.pages.len();
            ghosts.add(0, hash(n), n as u32 % 16);
            assert!(ghosts.pages.len() <= before + 1);
        }
        assert!(ghosts.bytes() < KEYS * 21 / 10, "{} bytes", ghosts.bytes());
        let count = |ghosts: &mut Ghosts, db| {
            (0..KEYS / 4)
                .filter(|n| ghosts.take(db, hash(*n)).is_some_and(|ghost| ghost.rank == *n as u32 % 16))
                .count()
        };
        assert!(count(&mut ghosts, 1) < 10, "another database has other keys");
        assert!(count(&mut ghosts, 0) > KEYS / 4 * 9 / 10);
        assert!(count(&mut ghosts, 0) < 10, "a ghost is taken once");
    }

    #[test]
    fn a_large_table_is_freed_in_steps() {
        let pages = (0..=MAX_PAGES_FREED_PER_STEP).map(|_| Box::new([0; BUCKETS_PER_PAGE])).collect();
        let mut ghosts = Ghosts { pages, ..Ghosts::default() };
        ghosts.set_capacity(0);
        assert_eq!(ghosts.pages.len(), 1);
        ghosts.set_capacity(0);
        assert_eq!(ghosts.bytes(), 0);
    }
}
