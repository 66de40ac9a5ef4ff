//! The hash table of one database on one shard: its segments, their directory, and the counts that INFO shows.
//!
//! Invariants
//! - The key at position p is only in the segment that the directory maps p to.
//! - An insertion moves the entries of at most one segment. If all their positions share further bits, each such bit
//!   costs one more directory step but no move.
//! - `len`, `volatile` and `expiry_sum_ms` are exact, because every change of an entry's expiry goes through the table.
//! - A segment that a snapshot has yet to write is never merged with one that it has written.
//! - No expiry is earlier than `next_due_ms`.
//!
//! Unless stated otherwise, position arguments must lie in the shard's range, which spans its first slot to its last,
//! including any gaps.

pub(super) mod transfer;

use std::ops::{Range, RangeInclusive};

use super::arena::{Arena, CHUNK_CELLS};
use super::directory::{Directory, Neighbour};
use super::entry::Entry;
use super::field_expiry::FieldExpiries;
use super::hash::{Hasher, KeyHash, Rng, first_position, slot_at};
use super::prefetch;
use super::segment::{Candidates, NEVER, Segment, capped_expiry};
use super::snapshot::{SnapshotProgress, Stage};
use super::{NewCollection, NewStr};
use crate::slots::SLOTS;
use crate::types::extendible::{MAX_MERGED_LEN, MAX_SEGMENT_LEN};

/// Maximum attempts to pick a segment or entry at random before falling back to a sequential search. An attempt can
/// fail if it hits a sparsely filled segment or arena chunk.
const MAX_RANDOM_PICKS: usize = 100;

/// Segments whose arrays are compacted each time that one segment grows: all of them while a table grows by 2 %.
const COMPACTED_SEGMENTS_PER_GROWTH: usize = 6;

/// The location of an entry, valid until the next insertion, removal or sort.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct EntryPlace {
    pub segment: u32,
    pub bucket: usize,
}

#[derive(Debug)]
pub(super) struct Table {
    directory: Directory,
    segments: Arena<Segment>,
    len: usize,
    volatile: usize,
    expiry_sum_ms: u128,
    segment_table_bytes: usize,
    /// The arena cell at which [`Table::compact_some_arrays`] resumes.
    compaction_cursor: usize,
    /// For each chunk of the segment arena, the number of entries with an expiry. If few keys have an expiry, this
    /// finds them without visiting every segment.
    volatile_in_chunk: Vec<u32>,
    pub(super) next_due_ms: u64,
    /// The index of hashes with expiring fields.
    pub(super) field_expiries: FieldExpiries,
    /// The earliest expiry seen or set since the active expiry cycle began its current pass over this table.
    pub(super) walk_earliest_ms: u64,
    /// The position at which the active expiry cycle resumes.
    pub(super) walk_at: u64,
    /// Set while a snapshot has yet to write part of this table.
    pub(super) cut: Option<SnapshotProgress>,
}

impl Table {
    pub(super) fn new(slots: &Range<u16>) -> Self {
        let mut segments = Arena::new();
        let only = segments.insert(Segment::default());
        let (first, last) = position_bounds(slots);
        Self {
            directory: Directory::new(only, first, last),
            segments,
            len: 0,
            volatile: 0,
            expiry_sum_ms: 0,
            segment_table_bytes: 0,
            compaction_cursor: 0,
            volatile_in_chunk: Vec::new(),
            next_due_ms: NEVER,
            field_expiries: FieldExpiries::default(),
            walk_earliest_ms: NEVER,
            walk_at: 0,
            cut: None,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn volatile(&self) -> usize {
        self.volatile
    }

    pub(super) fn segments(&self) -> usize {
        self.segments.len()
    }

    /// Returns the mean TTL in milliseconds of the keys that have one, or 0 if none does.
    pub(super) fn average_ttl_ms(&self, now_ms: u64) -> u64 {
        let mean = self.expiry_sum_ms.checked_div(self.volatile as u128).unwrap_or(0);
        u64::try_from(mean).unwrap_or(u64::MAX).saturating_sub(now_ms)
    }

    /// Returns the table's memory in bytes, excluding the entries.
    pub(super) fn overhead_bytes(&self) -> usize {
        self.segment_table_bytes + self.segments.heap_bytes() + self.directory.heap_bytes()
    }

    /// Returns the position at which a scan from `cursor` starts, or `None` if it is past the end. Any value is valid.
    pub(super) fn start_position(&self, cursor: u64) -> Option<u64> {
        (cursor <= self.directory.last()).then(|| cursor.max(self.directory.first()))
    }

    /// Clamps a key position to the table's range, which may have changed since the caller saved the position.
    pub(super) fn clamp_position(&self, position: u64) -> u64 {
        position.clamp(self.directory.first(), self.directory.last())
    }

    /// Returns the segment at `position` and the last position that it covers, which may be beyond the shard's range.
    pub(super) fn segment_at(&self, position: u64) -> (u32, u64) {
        let number = self.directory.find(position);
        (number, position | self.segments.get(number).varying_bits_mask())
    }

    /// Returns the position after `last`, or `None` at the end of the table's range.
    pub(super) fn position_after(&self, last: u64) -> Option<u64> {
        last.checked_add(1).filter(|next| *next <= self.directory.last())
    }

    #[inline]
    pub(super) fn segment(&self, number: u32) -> &Segment {
        self.segments.get(number)
    }

    /// Returns the segment with any number. A number that is not in use gives `None` or an empty segment.
    #[inline]
    pub(super) fn try_segment(&self, number: u32) -> Option<&Segment> {
        self.segments.try_get(number)
    }

    /// Returns a number above those of all segments.
    #[inline]
    pub(super) fn segment_numbers(&self) -> u32 {
        self.segments.end()
    }

    /// Iterates over the segments that may hold keys of these slots, each with the slots that it fully or partly
    /// covers.
    pub(super) fn segments_of(&self, slots: Range<u16>) -> impl Iterator<Item = (&Segment, RangeInclusive<u16>)> {
        let mut at = self.start_position(position_bounds(&slots).0);
        std::iter::from_fn(move || {
            let position = at.filter(|position| slots.contains(&slot_at(*position)))?;
            let (number, last) = self.segment_at(position);
            let segment = self.segment(number);
            at = self.position_after(last);
            Some((segment, slot_at(position & !segment.varying_bits_mask())..=slot_at(last)))
        })
    }

    /// Finds an unexpired entry, searching segment by segment from the one at `from`.
    pub(super) fn find_live(&self, from: u64, now_ms: u64) -> Option<EntryPlace> {
        let mut at = Some(self.clamp_position(from));
        while let Some(position) = at {
            let (number, last) = self.segment_at(position);
            let segment = self.segment(number);
            let live = |bucket: &usize| segment.get(*bucket).is_some_and(|entry| !entry.is_due(now_ms));
            if let Some(bucket) = (0..segment.len()).find(live) {
                return Some(EntryPlace { segment: number, bucket });
            }
            at = self.position_after(last);
        }
        None
    }

    /// Returns the segment in which a key with this hash belongs.
    pub(super) fn segment_of(&self, hash: KeyHash) -> u32 {
        self.directory.find(hash.position())
    }

    /// Returns the range of slots that a segment's keys can be in.
    pub(super) fn slots_of(&self, hasher: &Hasher, segment: &Segment) -> RangeInclusive<u16> {
        let position = segment.iter().next().map_or(0, |entry| hasher.position(entry.key()));
        let free = if segment.len() > 0 { segment.varying_bits_mask() } else { u64::MAX };
        slot_at(self.clamp_position(position & !free))..=slot_at(self.clamp_position(position | free))
    }

    /// Returns how far the running snapshot is with a segment.
    pub(super) fn snapshot_stage(&self, number: u32) -> Stage {
        self.cut.map_or(Stage::Written, |cut| cut.stage_of(self.segments.get(number)))
    }

    #[inline]
    pub(super) fn segment_mut(&mut self, number: u32) -> &mut Segment {
        self.segments.get_mut(number)
    }

    #[inline]
    pub(super) fn find(&self, hash: KeyHash, key: &[u8]) -> Option<EntryPlace> {
        self.find_entry(hash, key).map(|(place, _)| place)
    }

    #[inline(always)]
    pub(super) fn find_entry(&self, hash: KeyHash, key: &[u8]) -> Option<(EntryPlace, &Entry)> {
        let number = self.directory.find(hash.position());
        let segment = self.segments.get(number);
        let bucket = segment.find(hash.tag(), key)?;
        Some((EntryPlace { segment: number, bucket }, segment.get(bucket)?))
    }

    /// Prefetches the entries of these keys, and calls `on_absent` for those without one. See the `prefetch` module.
    pub(super) fn prefetch(&self, keys: &[KeyHash], on_absent: impl Fn(KeyHash)) {
        for keys in keys.chunks(prefetch::PREFETCH_BATCH) {
            self.prefetch_batch(keys, &on_absent);
        }
    }

    fn prefetch_batch(&self, keys: &[KeyHash], on_absent: &impl Fn(KeyHash)) {
        let segment_of = |key: &KeyHash| self.segments.get(self.directory.find(key.position()));
        let Some(first) = keys.first().map(segment_of) else { return };
        let found = &mut [(first, Candidates::default()); prefetch::PREFETCH_BATCH][..keys.len()];
        for ((segment, _), key) in found.iter_mut().zip(keys) {
            *segment = segment_of(key);
            prefetch::line(*segment);
        }
        for (segment, _) in &*found {
            segment.prefetch_fingerprints();
        }
        for ((segment, candidates), key) in found.iter_mut().zip(keys) {
            *candidates = segment.candidates(key.tag());
            segment.prefetch_pointers(*candidates);
        }
        for ((segment, candidates), key) in found.iter().zip(keys) {
            if !segment.prefetch_entry(key.tag(), *candidates) {
                on_absent(*key);
            }
        }
    }

    /// Finds an entry by its hash alone, without comparing keys.
    pub(super) fn find_hash(&self, hasher: &Hasher, hash: KeyHash) -> Option<EntryPlace> {
        let segment = self.directory.find(hash.position());
        let same = |entry: &Entry| hasher.hash(entry.key()) == hash;
        let bucket = self.segments.get(segment).find_by(hash.tag(), same)?;
        Some(EntryPlace { segment, bucket })
    }

    #[inline]
    pub(super) fn entry(&self, place: EntryPlace) -> &Entry {
        let Some(entry) = self.segments.get(place.segment).get(place.bucket) else { panic_stale_place(place) };
        entry
    }

    /// Borrows an entry mutably. The caller must not change its expiry.
    #[inline]
    pub(super) fn entry_mut(&mut self, place: EntryPlace) -> &mut Entry {
        let Some(entry) = self.segments.get_mut(place.segment).get_mut(place.bucket) else { panic_stale_place(place) };
        entry
    }

    /// Inserts an entry whose key is absent.
    pub(super) fn insert(&mut self, hasher: &Hasher, hash: KeyHash, entry: Entry) -> EntryPlace {
        let position = hash.position();
        let mut number = self.directory.find(position);
        while self.segments.get(number).len() >= MAX_SEGMENT_LEN && self.segments.get(number).varying_bits_mask() > 0 {
            number = self.split(hasher, position, number);
        }
        if let Some(at_ms) = entry.expire_at_ms() {
            self.count_expiry(number, at_ms);
        }
        self.field_expiries.note(hash, None, entry.field_expiry());
        self.len += 1;
        let segment = self.segments.get_mut(number);
        let before = segment.table_bytes();
        let bucket = segment.insert(entry);
        let grown = segment.table_bytes() - before;
        if grown > 0 {
            self.segment_table_bytes += grown;
            self.compact_some_arrays();
        }
        EntryPlace { segment: number, bucket }
    }

    /// Moves the arrays of a few segments out of sparse allocator pages. All segments of a table grow at about the same
    /// pace, so they leave each size class together, and the last ones would keep its pages resident: 3 bytes per key.
    #[cold]
    fn compact_some_arrays(&mut self) {
        for _ in 0..COMPACTED_SEGMENTS_PER_GROWTH {
            if let Some(segment) = self.segments.next_cell_mut(&mut self.compaction_cursor) {
                segment.relocate();
            }
        }
    }

    /// Splits the segment at `position`, and returns the half that covers `position`.
    #[cold]
    fn split(&mut self, hasher: &Hasher, position: u64, number: u32) -> u32 {
        let free = self.segments.get(number).varying_bits_mask();
        // Split on the first bit in which the segment's positions differ. Ignore positions outside the shard's range,
        // which never hold keys.
        let bit = (self.clamp_position(position & !free) ^ self.clamp_position(position | free)).leading_zeros() as u8;
        let segment = self.segments.get_mut(number);
        let before = segment.table_bytes();
        let upper = segment.split(hasher, bit);
        self.segment_table_bytes = self.segment_table_bytes - before + segment.table_bytes() + upper.table_bytes();
        let moved = upper.volatile() as u32;
        let upper = self.segments.insert(upper);
        self.move_volatile_count(number, upper, moved);
        self.directory.split(position, bit, upper);
        self.directory.find(position)
    }

    pub(super) fn remove(&mut self, place: EntryPlace, hash: KeyHash) -> Entry {
        let entry = self.take(place);
        self.field_expiries.note(hash, entry.field_expiry(), None);
        self.shrink_or_merge(hash.position());
        entry
    }

    /// Removes an entry without shrinking or merging its segment. Call [`Table::shrink_or_merge`] once no `EntryPlace`
    /// is in use.
    pub(super) fn take(&mut self, place: EntryPlace) -> Entry {
        let Some(entry) = self.segments.get_mut(place.segment).take(place.bucket) else { panic_stale_place(place) };
        self.len -= 1;
        if let Some(at_ms) = entry.expire_at_ms() {
            self.uncount_expiry(place.segment, at_ms);
        }
        entry
    }

    /// Shrinks the segment that covers `position`, and merges it with its neighbour if both are small. Call this after
    /// removing entries.
    pub(super) fn shrink_or_merge(&mut self, position: u64) {
        let number = self.directory.find(position);
        let segment = self.segments.get_mut(number);
        let before = segment.table_bytes();
        segment.shrink();
        self.segment_table_bytes = self.segment_table_bytes - before + segment.table_bytes();
        let len = segment.len();
        // Only a small segment tries to merge: if two neighbours fit in `MAX_MERGED_LEN`, one of them holds at most
        // half of that. It tries only when its length is a multiple of 4, because reading the neighbour costs a cache
        // miss.
        if len <= MAX_MERGED_LEN / 2 && len.is_multiple_of(4) {
            self.merge_with_neighbours(position);
        }
    }

    #[cold]
    fn merge_with_neighbours(&mut self, position: u64) {
        loop {
            let number = self.directory.find(position);
            let depth = self.segments.get(number).depth;
            let Neighbour::Segment(other) = self.directory.neighbour(position, depth) else { return };
            if self.snapshot_stage(number) != self.snapshot_stage(other) {
                return;
            }
            let (segment, neighbour) = self.segments.pair_mut(number, other);
            if neighbour.depth != depth || segment.len() + neighbour.len() > MAX_MERGED_LEN {
                return;
            }
            let before = segment.table_bytes() + neighbour.table_bytes();
            let moved = neighbour.volatile() as u32;
            segment.merge(std::mem::take(neighbour));
            segment.depth = self.directory.required_depth(position, depth - 1);
            let together = segment.depth;
            self.segment_table_bytes = self.segment_table_bytes - before + segment.table_bytes();
            self.segments.remove(other);
            self.move_volatile_count(other, number, moved);
            self.directory.merge(position, depth, together, number);
        }
    }

    /// Replaces the value and expiry of the entry at `place`, and its access clock if one is given.
    #[inline(always)]
    pub(super) fn assign(
        &mut self,
        place: EntryPlace,
        hash: KeyHash,
        value: NewStr<'_>,
        expire_at_ms: Option<u64>,
        clock: Option<u32>,
    ) {
        let entry = self.entry_mut(place);
        let old = entry.expire_at_ms();
        let fields = entry.field_expiry();
        entry.assign(value, expire_at_ms);
        entry.update_clock(clock);
        self.field_expiries.note(hash, fields, None);
        if old != expire_at_ms {
            self.update_expiry_counts(place, old, expire_at_ms);
        }
    }

    pub(super) fn set_expire_at_ms(&mut self, place: EntryPlace, at_ms: Option<u64>) {
        let old = self.entry(place).expire_at_ms();
        self.entry_mut(place).set_expire_at_ms(at_ms);
        if old != at_ms {
            self.update_expiry_counts(place, old, at_ms);
        }
    }

    #[inline]
    fn update_expiry_counts(&mut self, place: EntryPlace, old: Option<u64>, new: Option<u64>) {
        if let Some(at_ms) = old {
            self.uncount_expiry(place.segment, at_ms);
            self.segments.get_mut(place.segment).forget_expiry(at_ms);
        }
        if let Some(at_ms) = new {
            self.count_expiry(place.segment, at_ms);
            self.segments.get_mut(place.segment).note_expiry(at_ms);
        }
    }

    fn count_expiry(&mut self, segment: u32, at_ms: u64) {
        *self.chunk_volatile_mut(segment) += 1;
        self.volatile += 1;
        self.expiry_sum_ms += u128::from(capped_expiry(at_ms));
        self.next_due_ms = self.next_due_ms.min(at_ms);
        self.walk_earliest_ms = self.walk_earliest_ms.min(at_ms);
    }

    fn uncount_expiry(&mut self, segment: u32, at_ms: u64) {
        self.volatile_in_chunk[segment as usize / CHUNK_CELLS] -= 1;
        self.volatile -= 1;
        self.expiry_sum_ms -= u128::from(capped_expiry(at_ms));
    }

    fn move_volatile_count(&mut self, from: u32, to: u32, count: u32) {
        if count > 0 {
            *self.chunk_volatile_mut(from) -= count;
            *self.chunk_volatile_mut(to) += count;
        }
    }

    /// Returns the counter of entries with an expiry for the segment's arena chunk.
    #[inline]
    fn chunk_volatile_mut(&mut self, segment: u32) -> &mut u32 {
        let chunk = segment as usize / CHUNK_CELLS;
        if self.volatile_in_chunk.len() <= chunk {
            self.volatile_in_chunk.resize(chunk + 1, 0);
        }
        &mut self.volatile_in_chunk[chunk]
    }

    /// Recomputes and returns the segment's earliest expiry, after its expired entries were removed.
    pub(super) fn recompute_earliest_expiry(&mut self, number: u32) -> u64 {
        let segment = self.segments.get_mut(number);
        segment.recompute_earliest_expiry();
        segment.earliest_ms
    }

    /// Picks a non-empty segment with a probability proportional to its length, so that choosing a random entry within
    /// it gives every entry of the table the same chance. Returns `None` if all attempts fail.
    pub(super) fn pick_segment(&self, rng: &mut Rng) -> Option<u32> {
        for _ in 0..MAX_RANDOM_PICKS {
            let Some(number) = self.segments.pick_random_cell(rng.next_u64()) else { continue };
            if rng.below(MAX_SEGMENT_LEN) < self.segments.get(number).len() {
                return Some(number);
            }
        }
        None
    }

    /// Returns the first non-empty segment from a random position onwards, wrapping around.
    pub(super) fn find_non_empty_segment(&self, rng: &mut Rng) -> Option<u32> {
        let (first, range) = (self.directory.first(), self.directory.last() - self.directory.first());
        let start = first + ((u128::from(rng.next_u64()) * u128::from(range)) >> 64) as u64;
        let mut at = start;
        let mut wrapped = false;
        loop {
            let (number, last) = self.segment_at(at);
            if self.segment(number).len() > 0 {
                return Some(number);
            }
            if wrapped && last >= start {
                return None;
            }
            at = self.position_after(last).unwrap_or_else(|| {
                wrapped = true;
                first
            });
        }
    }

    /// Returns a segment that has an entry with an expiry, searching from a random segment.
    pub(super) fn find_volatile_segment(&self, rng: &mut Rng) -> Option<u32> {
        let chunks = self.volatile_in_chunk.len();
        let start = rng.below(chunks.max(1));
        let chunk = (start..chunks).chain(0..start).find(|chunk| self.volatile_in_chunk[*chunk] > 0)?;
        let cells = self.segments.cells(chunk);
        let start = rng.below(cells.len().max(1));
        let cell = (start..cells.len()).chain(0..start).find(|cell| cells[*cell].volatile() > 0)?;
        Some((chunk * CHUNK_CELLS + cell) as u32)
    }

    /// Picks a random entry. Returns `None` if the table is empty.
    pub(super) fn pick(&self, rng: &mut Rng) -> Option<EntryPlace> {
        if self.len == 0 {
            return None;
        }
        let segment = match self.pick_segment(rng) {
            Some(number) => number,
            None => self.find_non_empty_segment(rng)?,
        };
        Some(EntryPlace { segment, bucket: rng.below(self.segment(segment).len()) })
    }

    /// Returns the number of arena cells that [`Table::pop_segment`] has not removed yet.
    #[cfg(test)]
    pub(super) fn segments_left(&self) -> usize {
        (0..).map(|chunk| self.segments.cells(chunk).len()).take_while(|cells| *cells > 0).sum()
    }

    /// Replaces the value at `place` with a collection, keeping the key's expiry.
    pub(super) fn assign_collection(&mut self, place: EntryPlace, hash: KeyHash, value: NewCollection<'_>) {
        let entry = self.entry_mut(place);
        let before = entry.field_expiry();
        entry.assign_collection(value, entry.expire_at_ms());
        let after = entry.field_expiry();
        self.field_expiries.note(hash, before, after);
    }

    /// Removes one segment for dropping. After the first call, the table must not be used for anything else.
    pub(super) fn pop_segment(&mut self) -> Option<Segment> {
        let segment = self.segments.pop()?;
        self.len -= segment.len();
        Some(segment)
    }
}

/// Returns the first and last position of a slot range. An empty range is treated as one adjacent slot, because a table
/// always covers at least one slot.
fn position_bounds(slots: &Range<u16>) -> (u64, u64) {
    let first = slots.start.min(SLOTS - 1);
    (first_position(first), first_position(first.max(slots.end.saturating_sub(1))) | (first_position(1) - 1))
}

#[cold]
fn panic_stale_place(place: EntryPlace) -> ! {
    panic!("{place:?} was used after its entry went away")
}

#[cfg(test)]
mod tests;
