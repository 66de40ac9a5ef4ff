//! A segment of the keyspace's hash table: the entries of one range of positions, and the unit of splitting, merging, scanning and sampling.
//!
//! The table is two arrays: the entries, and a byte of each one's tag. A look-up compares 16 bytes at a time with the key's, at most
//! seven times, and then the rest of the tag in the pointer, so that it touches hardly any entry but the right one. That takes 9 bytes an
//! entry and half a step of slack, where a hash table of 2^n buckets takes between 10 and 21.
//!
//! Invariants
//! - at most [`MAX_SEGMENT_LEN`] entries, except where all of them have one position and no bit is left to split by
//! - both arrays have the same length; `fingerprints[i]` is the fingerprint of `entries[i]`
//! - growing, shrinking and merging touch no entry
//! - `earliest_ms` is not later than the earliest expiry in here, and is `NEVER` without any
//!
//! Separate from the segment of `Dict`: this one has expiry bounds and a snapshot version, which every set and hash would pay for, and allocates
//! fingerprints as it fills, where that one has all 112 inline.

use super::entry::Entry;
use super::hash::Hasher;
use super::prefetch;
use crate::types::extendible::{MAX_SEGMENT_LEN, STEP, capacity_for, matches, should_shrink};

/// No expiry.
pub const NEVER: u64 = u64::MAX;

#[derive(Debug)]
pub struct Segment {
    entries: Vec<Entry>,
    fingerprints: Vec<u8>,
    pub earliest_ms: u64,
    /// For snapshot epochs.
    pub version: u64,
    /// Of [`summand`] over the entries, so that a table can count a whole segment in or out.
    expiry_sum_ms: u64,
    /// Entries with an expiry.
    volatile: u32,
    /// Bits of the position that all entries have in common.
    pub depth: u8,
}

impl Default for Segment {
    fn default() -> Self {
        Self {
            entries: Vec::new(),
            fingerprints: Vec::new(),
            earliest_ms: NEVER,
            version: 0,
            expiry_sum_ms: 0,
            volatile: 0,
            depth: 0,
        }
    }
}

/// What an expiry adds to the sums behind the average TTL. It is capped at some 140 000 years, so that the sum of a segment fits 64 bits.
#[inline]
pub fn summand(at_ms: u64) -> u64 {
    at_ms.min(1 << 52)
}

#[inline]
fn fingerprint(tag: u16) -> u8 {
    tag as u8
}

impl Segment {
    pub fn of_depth(depth: u8) -> Segment {
        Segment { depth, ..Segment::default() }
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    #[inline]
    pub fn volatile(&self) -> usize {
        self.volatile as usize
    }

    pub fn expiry_sum_ms(&self) -> u64 {
        self.expiry_sum_ms
    }

    /// The bucket of the key.
    #[inline]
    pub fn find(&self, tag: u16, key: &[u8]) -> Option<usize> {
        self.find_by(tag, |entry| entry.key() == key)
    }

    /// The bucket of the first entry with that tag that the predicate accepts.
    #[inline]
    pub fn find_by(&self, tag: u16, mut accept: impl FnMut(&Entry) -> bool) -> Option<usize> {
        self.find_fingerprint(tag, |bucket| {
            let entry = &self.entries[bucket];
            entry.tag() == tag && accept(entry)
        })
    }

    /// The first bucket with the tag's fingerprint that the predicate accepts.
    #[inline]
    fn find_fingerprint(&self, tag: u16, mut accept: impl FnMut(usize) -> bool) -> Option<usize> {
        let mut accept_of = |first: usize, mut bits: u32| {
            while bits != 0 {
                let bucket = first + bits.trailing_zeros() as usize;
                if accept(bucket) {
                    return Some(bucket);
                }
                bits &= bits - 1;
            }
            None
        };
        let (chunks, rest) = self.fingerprints.as_chunks::<STEP>();
        for (index, chunk) in chunks.iter().enumerate() {
            let found = accept_of(index * STEP, matches(chunk, fingerprint(tag)));
            if found.is_some() {
                return found;
            }
        }
        if rest.is_empty() {
            return None;
        }
        // The rest is compared together with what stands before it, and that left out.
        if let Some(last) = self.fingerprints.last_chunk::<STEP>() {
            let seen = STEP - rest.len();
            return accept_of(self.len() - STEP, matches(last, fingerprint(tag)) & (u32::MAX << seen));
        }
        let same = rest.iter().enumerate().filter(|&(_, &other)| other == fingerprint(tag));
        same.map(|(bucket, _)| bucket).find(|&bucket| accept_of(bucket, 1).is_some())
    }

    /// Asks for the fingerprints.
    #[inline]
    pub fn prefetch_fingerprints(&self) {
        prefetch::line(self.fingerprints.as_ptr());
        prefetch::line(self.fingerprints.as_ptr().wrapping_add(64));
    }

    /// Asks for the pointers to all entries with the tag's fingerprint: for one key in seven, the first of them is another key's.
    #[inline]
    pub fn prefetch_pointers(&self, tag: u16) {
        self.find_fingerprint(tag, |bucket| {
            prefetch::line(self.entries.as_ptr().wrapping_add(bucket));
            false
        });
    }

    /// Asks for the first entry with that tag.
    #[inline]
    pub fn prefetch_entry(&self, tag: u16) {
        self.find_by(tag, |entry| {
            entry.prefetch();
            true
        });
    }

    #[inline]
    pub fn get(&self, bucket: usize) -> Option<&Entry> {
        self.entries.get(bucket)
    }

    #[inline]
    pub fn get_mut(&mut self, bucket: usize) -> Option<&mut Entry> {
        self.entries.get_mut(bucket)
    }

    pub fn iter(&self) -> impl Iterator<Item = &Entry> {
        self.entries.iter()
    }

    pub fn into_entries(self) -> Vec<Entry> {
        self.entries
    }

    /// For what touches neither keys nor expiries.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut Entry> {
        self.entries.iter_mut()
    }

    /// Puts an entry whose key is not there. Its bucket.
    #[inline]
    pub fn insert(&mut self, entry: Entry) -> usize {
        if self.entries.len() == self.entries.capacity() {
            self.resize(self.entries.len() + 1);
        }
        if let Some(at_ms) = entry.expire_at_ms() {
            self.note_expiry(at_ms);
        }
        self.push(entry);
        self.entries.len() - 1
    }

    #[inline]
    fn push(&mut self, entry: Entry) {
        self.fingerprints.push(fingerprint(entry.tag()));
        self.entries.push(entry);
    }

    /// Makes the arrays for so many entries, at least as many as there are.
    #[cold]
    fn resize(&mut self, len: usize) {
        let capacity = capacity_for(len);
        let more = capacity - self.len();
        self.entries.reserve_exact(more);
        self.entries.shrink_to(capacity);
        self.fingerprints.reserve_exact(more);
        self.fingerprints.shrink_to(capacity);
    }

    /// Takes the entry of a bucket out. The last entry takes its bucket; the others stay where they are.
    #[inline]
    pub fn take(&mut self, bucket: usize) -> Option<Entry> {
        if bucket >= self.len() {
            return None;
        }
        self.fingerprints.swap_remove(bucket);
        let entry = self.entries.swap_remove(bucket);
        if let Some(at_ms) = entry.expire_at_ms() {
            self.forget_expiry(at_ms);
        }
        Some(entry)
    }

    /// Counts an entry that has got an expiry.
    #[inline]
    pub fn note_expiry(&mut self, at_ms: u64) {
        self.volatile += 1;
        self.expiry_sum_ms += summand(at_ms);
        self.earliest_ms = self.earliest_ms.min(at_ms);
    }

    /// Counts an entry that has lost its expiry. The bound stays valid, only less tight.
    #[inline]
    pub fn forget_expiry(&mut self, at_ms: u64) {
        self.expiry_sum_ms -= summand(at_ms);
        self.volatile -= 1;
        if self.volatile == 0 {
            self.earliest_ms = NEVER;
        }
    }

    /// Makes `earliest_ms` exact.
    pub fn tighten_earliest(&mut self) {
        self.earliest_ms = self.entries.iter().filter_map(Entry::expire_at_ms).min().unwrap_or(NEVER);
    }

    /// Releases spare capacity, if there is enough of it.
    #[inline]
    pub fn shrink(&mut self) {
        if should_shrink(self.len(), self.entries.capacity()) {
            self.resize(self.len());
        }
    }

    /// The bits of a position that its entries do not have in common.
    #[inline]
    pub fn free_bits(&self) -> u64 {
        u64::MAX.checked_shr(self.depth.into()).unwrap_or(0)
    }

    /// Gives the entries whose position has the bit set, counted from the highest, to a new segment. It is the first that they do not have in common.
    pub fn split(&mut self, hasher: &Hasher, bit: u8) -> Segment {
        debug_assert!(self.len() <= MAX_SEGMENT_LEN && bit >= self.depth);
        self.entries.iter().for_each(Entry::prefetch);
        let mut upper_half = 0u128;
        for (index, entry) in self.entries.iter().enumerate() {
            if hasher.position(entry.key()) << bit >> 63 != 0 {
                upper_half |= 1 << index;
            }
        }
        self.depth = bit + 1;
        let mut upper = Segment { version: self.version, depth: self.depth, ..Segment::default() };
        let moving = upper_half.count_ones() as usize;
        if moving == 0 {
            return upper;
        }
        if moving == self.len() {
            std::mem::swap(self, &mut upper);
            return upper;
        }
        let mut lower = Segment { version: self.version, depth: self.depth, ..Segment::default() };
        lower.resize(self.len() - moving);
        upper.resize(moving);
        for (index, entry) in std::mem::take(self).entries.into_iter().enumerate() {
            let half = if upper_half >> index & 1 == 0 { &mut lower } else { &mut upper };
            half.insert(entry);
        }
        *self = lower;
        upper
    }

    /// Takes all entries of a neighbour in. Its depth is the caller's to say.
    pub fn merge(&mut self, other: Segment) {
        let together = self.len() + other.len();
        if together > self.entries.capacity() {
            self.resize(together);
        }
        self.version = self.version.min(other.version);
        self.volatile += other.volatile;
        self.expiry_sum_ms += other.expiry_sum_ms;
        self.earliest_ms = self.earliest_ms.min(other.earliest_ms);
        other.entries.into_iter().for_each(|entry| self.push(entry));
    }

    /// Bytes of the arrays, without the entries' own.
    pub fn table_bytes(&self) -> usize {
        self.entries.capacity() * size_of::<Entry>() + self.fingerprints.capacity()
    }
}

#[cfg(test)]
mod tests {
    use super::super::NewStr;
    use super::*;

    fn entry(n: usize) -> Entry {
        Entry::new(((n * 2654435761) >> 7) as u16 & 0x3fff, &n.to_le_bytes(), NewStr::Int(1), None, 0)
    }

    #[test]
    fn full_churn_stays_in_place() {
        let mut segment = Segment::default();
        for n in 0..MAX_SEGMENT_LEN {
            segment.insert(entry(n));
        }
        for n in 0..10_000 {
            segment.take(n * 31 % segment.len());
            segment.shrink();
            segment.insert(entry(MAX_SEGMENT_LEN + n));
            assert_eq!(segment.table_bytes(), MAX_SEGMENT_LEN * 9);
        }
        assert_eq!(segment.len(), MAX_SEGMENT_LEN);
    }

    #[test]
    fn shrinks_to_nothing() {
        let mut segment = Segment::default();
        for n in 0..MAX_SEGMENT_LEN {
            segment.insert(entry(n));
            assert!(segment.table_bytes() < (segment.len() + STEP) * 9);
        }
        while segment.len() > 0 {
            segment.take(segment.len() / 2);
            segment.shrink();
            assert!(segment.table_bytes() <= (segment.len() + STEP * 3 / 2) * 9, "{}", segment.len());
        }
        assert_eq!(segment.table_bytes(), 0);
    }

    #[test]
    fn finds_each_of_any_number() {
        let mut segment = Segment::default();
        for n in 0..300 {
            segment.insert(entry(n));
            for known in 0..=n {
                let wanted = entry(known);
                assert_eq!(segment.find(wanted.tag(), wanted.key()), Some(known));
            }
            let other = entry(n + 1);
            assert_eq!(segment.find(other.tag(), other.key()), None);
        }
    }

    #[test]
    fn stays_small() {
        assert_eq!(size_of::<Segment>(), 80);
    }
}
