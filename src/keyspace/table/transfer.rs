//! Transfers slots from one table to another. All tables of a node order keys the same way, so a segment can move
//! unchanged.
//!
//! Entries are read only in the two segments at the ends of the range, and in tables with expiring fields, whose index
//! entries must move too. Work is counted in *transfers*: one per segment (about half a microsecond), and one per entry
//! that moves individually or has expiring fields.

use std::ops::Range;

use super::{EntryPlace, Table, position_bounds};
use crate::base::swarm::rare_path;
use crate::keyspace::entry::Entry;
use crate::keyspace::field_expiry::Deadline;
use crate::keyspace::hash::{Hasher, KeyHash, first_position};
use crate::keyspace::segment::Segment;
use crate::keyspace::snapshot::{SnapshotProgress, Stage};
use crate::slots::{SLOT_BITS, SlotSet, slot_of};

/// Keys in transit between two tables.
#[derive(Debug, Default)]
pub(crate) struct DetachedKeys {
    /// Whole segments, each with the first position that it covers.
    segments: Vec<(u64, Segment)>,
    /// The earliest field expiry of hashes in those segments.
    field_expiries: Vec<(KeyHash, Deadline)>,
    /// Individual entries from segments that also cover other slots. Those that a snapshot has yet to write are unmarked.
    entries: Vec<Entry>,
    /// The cut of their table, if a snapshot has yet to write any of them.
    pub(in crate::keyspace) cut: Option<SnapshotProgress>,
}

/// Sets the mark of an entry that leaves a segment at `stage`, as an open segment would have it.
fn mark_unless_pending(entry: &mut Entry, stage: Stage) {
    if stage != Stage::Open {
        entry.set_marked(stage == Stage::Written);
    }
}

impl Table {
    /// Returns the cost of moving all slots to another table, in transfers (about one per segment).
    pub(crate) fn transfers(&self) -> usize {
        self.segments() * self.transfers_per_segment()
    }

    /// Returns the average cost of moving one segment to another table, in transfers. Searching a segment for hashes
    /// with expiring fields takes about as long as moving the segment.
    fn transfers_per_segment(&self) -> usize {
        1 + self.field_expiries.len().div_ceil(self.segments())
    }

    /// Returns the cost of moving `slots` to another table, in transfers (about one per segment). Counting stops above
    /// `enough`.
    pub(crate) fn transfers_of(&self, slots: &Range<u16>, enough: usize) -> usize {
        let (mut count, each) = (0, self.transfers_per_segment());
        for (segment, covered) in self.segments_of(slots.clone()) {
            let is_whole = slots.contains(covered.start()) && slots.contains(covered.end());
            count += if is_whole { each } else { 1 + segment.len() };
            if count > enough {
                break;
            }
        }
        count
    }

    /// Estimates, within a factor of two, the cost in transfers of moving a slot that fills many segments. Hashes are
    /// uniform, so the depth of the slot's first segment indicates how many segments the slot has.
    pub(crate) fn estimate_transfers(&self, slot: u16) -> usize {
        let depth = self.segment(self.directory.find(first_position(slot))).depth;
        self.transfers_per_segment() << u32::from(depth).saturating_sub(SLOT_BITS).min(u32::BITS)
    }

    /// Removes the keys of these slots. [`Table::change_slots`] frees the empty segments that remain.
    pub(crate) fn detach(&mut self, hasher: &Hasher, slots: &Range<u16>) -> DetachedKeys {
        let (first, last) = position_bounds(slots);
        let mut detached = DetachedKeys::default();
        let mut at = self.start_position(first).filter(|_| !slots.is_empty());
        while let Some(position) = at.filter(|position| *position <= last) {
            let (number, end) = self.segment_at(position);
            let start = position & !self.segment(number).varying_bits_mask();
            if self.snapshot_stage(number) != Stage::Written {
                detached.cut = self.cut;
            }
            if start < first || end > last {
                self.detach_entries(hasher, number, slots, &mut detached.entries);
            } else if self.segment(number).len() > 0 {
                let segment = self.replace_segment(number, Segment::default(), Stage::Written);
                if !self.field_expiries.is_empty() {
                    self.detach_field_expiries(hasher, &segment, &mut detached.field_expiries);
                }
                detached.segments.push((start, segment));
            }
            at = self.position_after(end);
        }
        [first, last].into_iter().for_each(|end| self.shrink_or_merge(self.clamp_position(end)));
        detached
    }

    fn detach_entries(&mut self, hasher: &Hasher, segment: u32, slots: &Range<u16>, entries: &mut Vec<Entry>) {
        for bucket in (0..self.segment(segment).len()).rev() {
            let place = EntryPlace { segment, bucket };
            if slots.contains(&slot_of(self.entry(place).key())) {
                let mut entry = self.take(place);
                mark_unless_pending(&mut entry, self.snapshot_stage(segment));
                self.field_expiries.note(hasher.hash(entry.key()), entry.field_expiry(), None);
                entries.push(entry);
            }
        }
    }

    fn detach_field_expiries(&mut self, hasher: &Hasher, segment: &Segment, expiries: &mut Vec<(KeyHash, Deadline)>) {
        segment.iter().for_each(Entry::prefetch);
        for entry in segment.iter() {
            if let Some(deadline) = entry.field_expiry() {
                let hash = hasher.hash(entry.key());
                self.field_expiries.note(hash, Some(deadline), None);
                expiries.push((hash, deadline));
            }
        }
    }

    /// Adds the keys of slots that this table has gained through [`Table::change_slots`].
    pub(crate) fn attach(
        &mut self,
        hasher: &Hasher,
        DetachedKeys { segments, field_expiries, mut entries, cut }: DetachedKeys,
    ) {
        for (start, segment) in segments {
            let stage = cut.map_or(Stage::Written, |cut| cut.stage_of(&segment));
            rare_path!("a partly written segment moves" if stage == Stage::Open);
            rare_path!("a written segment joins an unwritten table" if stage == Stage::Written && self.cut.is_some());
            match self.make_empty_segment(hasher, start, start | segment.varying_bits_mask()) {
                Some(number) => drop(self.replace_segment(number, segment, stage)),
                None => entries.extend(segment.into_entries().map(|mut entry| {
                    mark_unless_pending(&mut entry, stage);
                    entry
                })),
            }
        }
        for (hash, deadline) in field_expiries {
            self.field_expiries.note(hash, None, Some(deadline));
        }
        for mut entry in entries {
            let hash = hasher.hash(entry.key());
            match self.cut {
                Some(cut) => cut.reopen(self.segment_mut(self.segment_of(hash))),
                None => entry.set_marked(false),
            }
            self.insert(hasher, hash, entry);
        }
    }

    /// Gives all segments the same snapshot version.
    pub(crate) fn set_versions(&mut self, version: u64) {
        let mut at = self.start_position(0);
        while let Some(position) = at {
            let (number, last) = self.segment_at(position);
            self.segment_mut(number).version = version;
            at = self.position_after(last);
        }
    }

    /// Splits segments until one empty segment covers exactly the positions `first..=last`, and returns it. Returns
    /// `None` if the range is already divided among several segments, or if its segment is not empty.
    fn make_empty_segment(&mut self, hasher: &Hasher, first: u64, last: u64) -> Option<u32> {
        let mut number = self.directory.find(first);
        loop {
            let segment = self.segment(number);
            let (start, end) = (
                self.clamp_position(first & !segment.varying_bits_mask()),
                self.clamp_position(first | segment.varying_bits_mask()),
            );
            if start == first && end <= last {
                return (end == last && segment.len() == 0).then_some(number);
            }
            number = self.split(hasher, first, number);
        }
    }

    /// Replaces a segment with one at `stage` of the running snapshot, and updates the table's counts. Returns the old segment.
    fn replace_segment(&mut self, number: u32, mut new: Segment, stage: Stage) -> Segment {
        let old = std::mem::take(self.segments.get_mut(number));
        (new.depth, new.version) = (old.depth, self.cut.map_or(old.version, |cut| cut.version_of(stage)));
        self.len = self.len - old.len() + new.len();
        self.segment_table_bytes = self.segment_table_bytes - old.table_bytes() + new.table_bytes();
        self.volatile = self.volatile - old.volatile() + new.volatile();
        let near = self.chunk_volatile_mut(number);
        *near = *near - old.volatile() as u32 + new.volatile() as u32;
        self.expiry_sum_ms = self.expiry_sum_ms - u128::from(old.expiry_sum_ms()) + u128::from(new.expiry_sum_ms());
        self.next_due_ms = self.next_due_ms.min(new.earliest_ms);
        self.walk_earliest_ms = self.walk_earliest_ms.min(new.earliest_ms);
        *self.segments.get_mut(number) = new;
        old
    }

    /// Adapts the tables to their shard's new set of slots. Slots that the shard gives up must be empty.
    pub(crate) fn change_slots(tables: &mut [Table], old: &SlotSet, new: &SlotSet) {
        let gone: Vec<_> = old.difference(new).ranges().map(|gone| *gone.start()..gone.end() + 1).collect();
        let span = new.span();
        for table in tables {
            table.set_range(&span);
            if table.len > 0 {
                gone.iter().for_each(|gone| table.merge_within(gone));
            }
        }
    }

    fn set_range(&mut self, slots: &Range<u16>) {
        let (first, last) = position_bounds(slots);
        let (from, to) = (self.directory.first().max(first), self.directory.last().min(last));
        if from > to || self.len == 0 {
            debug_assert_eq!(self.len, 0, "keys of other shards");
            *self = Table::new(slots);
            return;
        }
        for number in self.directory.narrow_range(from, to) {
            let segment = self.segments.remove(number);
            debug_assert_eq!(segment.len(), 0, "keys of other shards");
            self.segment_table_bytes -= segment.table_bytes();
        }
        for end in [from, to] {
            let segment = self.segments.get_mut(self.directory.find(end));
            segment.depth = self.directory.required_depth(end, segment.depth);
        }
        let mut above = self.segment_at(to).1;
        let mut below = from & !self.segment(self.directory.find(from)).varying_bits_mask();
        self.directory.widen_range(first, last);
        while above < last {
            above = self.add_empty_segment_at_border(above + 1, |start, free| start | free);
        }
        while below > first {
            below = self.add_empty_segment_at_border(below, |end, free| (end - 1) & !free);
        }
        self.directory.finish_range_change();
        self.walk_at = 0;
    }

    /// Merges the empty segments left by slots that moved away from the middle of the table's range.
    fn merge_within(&mut self, slots: &Range<u16>) {
        let (first, last) = position_bounds(slots);
        let mut at = self.start_position(first);
        while let Some(position) = at.filter(|position| *position <= last) {
            self.merge_with_neighbours(position);
            at = self.position_after(self.segment_at(position).1);
        }
    }

    /// Adds an empty segment next to the position `border`, as large as the alignment of `border` allows. Returns the
    /// position at the segment's other end, which the `end` closure computes.
    fn add_empty_segment_at_border(&mut self, border: u64, end: impl Fn(u64, u64) -> u64) -> u64 {
        let depth = (u64::BITS - border.trailing_zeros()) as u8;
        let number = self.segments.insert(Segment::of_depth(depth));
        let end = end(border, self.segment(number).varying_bits_mask());
        self.directory.put(end, depth, number);
        end
    }
}
