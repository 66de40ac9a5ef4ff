//! A segment of the keyspace's hash table: the entries of one range of positions, and the unit of splitting, merging,
//! scanning and sampling.
//!
//! A segment is two arrays: the entries, and a one-byte fingerprint of each entry's tag. A lookup compares 16
//! fingerprints at a time, seven times, and then checks the full tag in the pointer, so it rarely dereferences
//! a wrong entry. This takes 9 bytes per entry plus a few spare entries per segment, whereas a hash table with 2^n
//! buckets takes 10 to 21.
//!
//! Invariants
//! - A segment has at most [`MAX_SEGMENT_LEN`] entries, unless they all have the same position and cannot be split.
//! - Each entry is stored with the fingerprint of its tag.
//! - Growing, shrinking and merging dereference no entry.
//! - Entries are in position order only from [`Segment::sort`] until the next insertion or removal.
//! - `earliest_ms` is no later than the segment's earliest expiry, and is `NEVER` if there is none.
//!
//! Separate from the segment of `Dict`. This type has expiry bounds and a snapshot version, which every set and hash
//! would pay for, and it allocates fingerprints on demand instead of keeping all 112 inline.

use smallvec::SmallVec;

use super::entry::Entry;
use super::entry_array::EntryArray;
use super::hash::Hasher;
use super::prefetch;
use crate::types::extendible::{MAX_SEGMENT_LEN, STEP, matches};

/// The timestamp that stands for "no expiry".
pub(super) const NEVER: u64 = u64::MAX;

#[derive(Debug)]
pub(super) struct Segment {
    array: EntryArray,
    pub earliest_ms: u64,
    /// Gives the [`Stage`](super::snapshot::Stage) of the segment in the running snapshot.
    pub version: u64,
    /// Sum of [`capped_expiry`] over the entries. With it, a table can update its average TTL in one step when a whole
    /// segment is added or removed.
    expiry_sum_ms: u64,
    /// Number of entries with an expiry.
    volatile: u32,
    /// Number of leading bits that the positions (slot, then hash) of all entries have in common.
    pub depth: u8,
    /// False if no entry has a snapshot mark, which spares a look at each of them.
    may_have_marks: bool,
    is_sorted: bool,
}

impl Default for Segment {
    fn default() -> Self {
        Self {
            array: EntryArray::default(),
            earliest_ms: NEVER,
            version: 0,
            expiry_sum_ms: 0,
            volatile: 0,
            depth: 0,
            may_have_marks: false,
            is_sorted: false,
        }
    }
}

/// Returns an expiry's contribution to the sums used for the average TTL. It is capped at about 140,000 years so that a
/// segment's sum fits in 64 bits.
#[inline]
pub(super) fn capped_expiry(at_ms: u64) -> u64 {
    at_ms.min(1 << 52)
}

#[inline]
fn fingerprint(tag: u16) -> u8 {
    tag as u8
}

/// Indexes in a segment, in ascending order.
#[derive(Clone, Copy, Default)]
pub(super) struct Candidates(u128);

const _: () = assert!(MAX_SEGMENT_LEN < u128::BITS as usize);

impl Iterator for Candidates {
    type Item = usize;

    #[inline]
    fn next(&mut self) -> Option<usize> {
        let rest = self.0 & self.0.checked_sub(1)?;
        Some(std::mem::replace(&mut self.0, rest).trailing_zeros() as usize)
    }
}

impl Segment {
    pub(super) fn of_depth(depth: u8) -> Segment {
        Segment { depth, ..Segment::default() }
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        self.array.len()
    }

    #[inline]
    pub(super) fn volatile(&self) -> usize {
        self.volatile as usize
    }

    pub(super) fn expiry_sum_ms(&self) -> u64 {
        self.expiry_sum_ms
    }

    /// Returns the index of the entry that holds `key`.
    #[inline(always)]
    pub(super) fn find(&self, tag: u16, key: &[u8]) -> Option<usize> {
        self.find_by(tag, |entry| entry.key() == key)
    }

    /// Returns the index of the first entry that has this tag (14 bits of the key's hash) and satisfies `accept`.
    #[inline(always)]
    pub(super) fn find_by(&self, tag: u16, mut accept: impl FnMut(&Entry) -> bool) -> Option<usize> {
        let mut is_wanted = |bucket: &usize| {
            let entry = &self.array.entries()[*bucket];
            entry.tag() == tag && accept(entry)
        };
        self.candidates(tag).find(&mut is_wanted).or_else(|| (MAX_SEGMENT_LEN..self.len()).find(is_wanted))
    }

    /// Returns the indexes below [`MAX_SEGMENT_LEN`] whose fingerprint (the low byte of the tag) matches `tag`.
    ///
    /// Compares all fingerprints, because stopping at the first match would mispredict a branch in most lookups.
    #[inline(always)]
    pub(super) fn candidates(&self, tag: u16) -> Candidates {
        let wanted = fingerprint(tag);
        let Some(window) = self.array.fingerprint_window() else { return self.candidates_among_few(wanted) };
        let (chunks, _) = window.as_chunks::<STEP>();
        let bits = chunks.iter().rev().fold(0, |bits, chunk| bits << STEP | u128::from(matches(chunk, wanted)));
        Candidates(bits >> MAX_SEGMENT_LEN.saturating_sub(self.len()))
    }

    #[inline(never)]
    fn candidates_among_few(&self, wanted: u8) -> Candidates {
        let bits =
            self.array.fingerprints().iter().rev().fold(0, |bits, other| bits << 1 | u32::from(*other == wanted));
        Candidates(bits.into())
    }

    /// Prefetches the bytes that [`Segment::candidates`] searches.
    #[inline(always)]
    pub(super) fn prefetch_fingerprints(&self) {
        let end = self.array.fingerprints().as_ptr_range().end;
        for back in [MAX_SEGMENT_LEN, MAX_SEGMENT_LEN / 2, 1] {
            prefetch::line(end.wrapping_sub(back));
        }
    }

    /// Prefetches the pointers of the first and the last candidate. For one key in seven, the first is a different key.
    #[inline]
    pub(super) fn prefetch_pointers(&self, candidates: Candidates) {
        let bits = candidates.0 | u128::from(candidates.0 == 0);
        prefetch::line(self.array.entries().as_ptr().wrapping_add(bits.trailing_zeros() as usize));
        prefetch::line(self.array.entries().as_ptr().wrapping_add(bits.ilog2() as usize));
    }

    /// Prefetches the pointer at an index, which need not be in use.
    #[inline]
    pub(super) fn prefetch_pointer(&self, bucket: usize) {
        prefetch::line(self.array.entries().as_ptr().wrapping_add(bucket));
    }

    /// Prefetches what [`Segment::take`] touches beside the removed pointer.
    #[inline]
    pub(super) fn prefetch_for_removal(&self) {
        self.prefetch_fingerprints();
        self.prefetch_pointer(self.len().saturating_sub(1));
    }

    /// Prefetches the first candidate with this tag, and returns whether there is one.
    #[inline]
    pub(super) fn prefetch_entry(&self, tag: u16, candidates: Candidates) -> bool {
        let found = candidates.map(|bucket| &self.array.entries()[bucket]).find(|entry| entry.tag() == tag);
        found.inspect(|entry| entry.prefetch()).is_some()
    }

    #[inline]
    pub(super) fn get(&self, bucket: usize) -> Option<&Entry> {
        self.array.entries().get(bucket)
    }

    #[inline]
    pub(super) fn get_mut(&mut self, bucket: usize) -> Option<&mut Entry> {
        self.array.entries_mut().get_mut(bucket)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Entry> {
        self.array.entries().iter()
    }

    /// Returns the entries if they are known to be in position order.
    #[inline]
    pub(super) fn sorted(&self) -> Option<&[Entry]> {
        self.is_sorted.then(|| self.array.entries())
    }

    /// Puts the entries in position order, which changes their indexes.
    pub(super) fn sort(&mut self, hasher: &Hasher) {
        if std::mem::replace(&mut self.is_sorted, true) {
            return;
        }
        self.iter().for_each(Entry::prefetch);
        let mut order: SmallVec<(u64, usize), { MAX_SEGMENT_LEN.next_power_of_two() }> =
            self.iter().map(|entry| hasher.position(entry.key())).zip(0..).collect();
        order.sort_unstable_by_key(|(position, _)| *position);
        for to in 0..order.len() {
            // An entry below `to` has been swapped away, and `order` records where it went.
            let mut from = order[to].1;
            while from < to {
                from = order[from].1;
            }
            order[to].1 = from;
            self.array.swap(to, from);
        }
    }

    pub(super) fn into_entries(self) -> impl Iterator<Item = Entry> {
        self.array.into_entries()
    }

    /// Iterates mutably. The caller must not change keys or expiries.
    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Entry> {
        self.array.entries_mut().iter_mut()
    }

    /// Inserts an entry whose key is absent, and returns its index.
    #[inline]
    pub(super) fn insert(&mut self, entry: Entry) -> usize {
        if let Some(at_ms) = entry.expire_at_ms() {
            self.note_expiry(at_ms);
        }
        self.may_have_marks |= entry.is_marked();
        self.push(entry);
        self.array.len() - 1
    }

    /// Sets the snapshot mark of an entry. Returns the entry, unless it was marked already.
    pub(super) fn mark(&mut self, bucket: usize) -> Option<&Entry> {
        let entry = self.array.entries_mut().get_mut(bucket).filter(|entry| !entry.is_marked())?;
        entry.set_marked(true);
        self.may_have_marks = true;
        Some(entry)
    }

    /// Clears the snapshot marks, except those of lent entries. Returns whether any remain.
    pub(super) fn clear_marks(&mut self) -> bool {
        if std::mem::take(&mut self.may_have_marks) {
            self.iter().for_each(Entry::prefetch_header);
            for entry in self.array.entries_mut().iter_mut().filter(|entry| entry.is_marked()) {
                if entry.is_lent() { self.may_have_marks = true } else { entry.set_marked(false) }
            }
        }
        self.may_have_marks
    }

    #[inline]
    fn push(&mut self, entry: Entry) {
        let fingerprint = fingerprint(entry.tag());
        self.is_sorted = false;
        self.array.push(entry, fingerprint);
    }

    /// Removes the entry at index `bucket`. The last entry moves into the gap, and the others stay in place.
    #[inline]
    pub(super) fn take(&mut self, bucket: usize) -> Option<Entry> {
        let entry = self.array.swap_remove(bucket)?;
        self.is_sorted = false;
        if let Some(at_ms) = entry.expire_at_ms() {
            self.forget_expiry(at_ms);
        }
        Some(entry)
    }

    /// Updates the statistics for an entry that gained an expiry.
    #[inline]
    pub(super) fn note_expiry(&mut self, at_ms: u64) {
        self.volatile += 1;
        self.expiry_sum_ms += capped_expiry(at_ms);
        self.earliest_ms = self.earliest_ms.min(at_ms);
    }

    /// Updates the statistics for an entry that lost its expiry. `earliest_ms` remains a valid lower bound.
    #[inline]
    pub(super) fn forget_expiry(&mut self, at_ms: u64) {
        self.expiry_sum_ms -= capped_expiry(at_ms);
        self.volatile -= 1;
        if self.volatile == 0 {
            self.earliest_ms = NEVER;
        }
    }

    /// Recomputes `earliest_ms` from the entries, turning the lower bound into the exact earliest expiry.
    pub(super) fn recompute_earliest_expiry(&mut self) {
        self.earliest_ms = self.array.entries().iter().filter_map(Entry::expire_at_ms).min().unwrap_or(NEVER);
    }

    /// Shrinks the arrays if a large part of their capacity is unused.
    #[inline]
    pub(super) fn shrink(&mut self) {
        self.array.shrink();
    }

    /// Moves the two arrays out of sparse allocator pages. Returns the bytes moved.
    pub(super) fn relocate(&mut self) -> usize {
        self.array.relocate()
    }

    /// Returns a mask of the position bits that can differ between the segment's entries.
    #[inline]
    pub(super) fn varying_bits_mask(&self) -> u64 {
        u64::MAX.checked_shr(self.depth.into()).unwrap_or(0)
    }

    /// Moves the entries whose position has `bit` set into a new segment. `bit` counts from the most significant bit,
    /// and is the first bit in which the entries' positions can differ.
    pub(super) fn split(&mut self, hasher: &Hasher, bit: u8) -> Segment {
        debug_assert!(self.len() <= MAX_SEGMENT_LEN && bit >= self.depth);
        self.array.entries().iter().for_each(Entry::prefetch);
        let mut upper_half = 0u128;
        for (index, entry) in self.array.entries().iter().enumerate() {
            if hasher.has_position_bit(entry.key(), bit) {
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
        lower.array.reserve(self.len() - moving);
        upper.array.reserve(moving);
        for (index, entry) in (0..self.len()).rev().zip(std::mem::take(self).into_entries()) {
            let half = if upper_half >> index & 1 == 0 { &mut lower } else { &mut upper };
            half.insert(entry);
        }
        *self = lower;
        upper
    }

    /// Absorbs all entries of a neighbouring segment. The caller sets the new depth.
    pub(super) fn merge(&mut self, other: Segment) {
        self.array.reserve(self.len() + other.len());
        self.version = self.version.min(other.version);
        self.may_have_marks |= other.may_have_marks;
        self.volatile += other.volatile;
        self.expiry_sum_ms += other.expiry_sum_ms;
        self.earliest_ms = self.earliest_ms.min(other.earliest_ms);
        other.into_entries().for_each(|entry| self.push(entry));
    }

    /// Returns the size of the two arrays in bytes, excluding the entries' allocations.
    pub(super) fn table_bytes(&self) -> usize {
        self.array.heap_bytes()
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
    fn churn_in_a_full_segment_does_not_reallocate() {
        let mut segment = Segment::default();
        for n in 0..MAX_SEGMENT_LEN {
            segment.insert(entry(n));
        }
        let bytes = segment.table_bytes();
        assert!(bytes <= 1024);
        for n in 0..10_000 {
            segment.take(n * 31 % segment.len());
            segment.shrink();
            segment.insert(entry(MAX_SEGMENT_LEN + n));
            assert_eq!(segment.table_bytes(), bytes);
        }
        assert_eq!(segment.len(), MAX_SEGMENT_LEN);
    }

    #[test]
    fn an_emptied_segment_frees_its_arrays() {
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
    fn finds_every_entry_at_every_segment_length() {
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
        assert_eq!(size_of::<Segment>(), 48);
    }
}
