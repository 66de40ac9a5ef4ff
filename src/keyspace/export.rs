//! Reading the keys of some slots in all databases at once, for a migration to another node. Keys whose time has passed are included: their deletion
//! is still to come in the journal.

use std::ops::{ControlFlow, RangeInclusive};

use super::entry::Entry;
use super::segment::Segment;
use super::{Keyspace, ValueRef, first_position, slot_at};
use crate::slots::slot_of;

impl Keyspace {
    /// Visits position, database, key, value and expiry in the order of positions. It starts at `from`, which is in one of this keyspace's slots, and
    /// ends with `last_slot` or its own last one. Returns the last position that it has covered, or what `visit` breaks with.
    pub fn export_range(
        &self,
        mut from: u64,
        last_slot: u16,
        mut visit: impl FnMut(u64, usize, &[u8], ValueRef<'_>, Option<u64>) -> ControlFlow<u64>,
    ) -> u64 {
        let last = first_position(last_slot.min(self.slots.end - 1)) | (first_position(1) - 1);
        let tables: Vec<_> = self.tables.iter().enumerate().filter(|(_, table)| table.len() > 0).collect();
        let mut sorted: Vec<(u64, usize, &Entry)> = Vec::new();
        loop {
            let until = tables.iter().map(|(_, table)| table.segment_at(from).1).fold(last, u64::min);
            for (db, table) in &tables {
                let segment = table.segment(table.segment_at(from).0);
                segment.iter().for_each(Entry::prefetch);
                let placed = segment.iter().map(|entry| (self.hasher.position(entry.key()), *db, entry));
                sorted.extend(placed.filter(|(position, ..)| (from..=until).contains(position)));
            }
            sorted.sort_unstable_by_key(|(position, ..)| *position);
            for (position, db, entry) in sorted.drain(..) {
                if let ControlFlow::Break(end) = visit(position, db, entry.key(), entry.value(), entry.expire_at_ms()) {
                    return end;
                }
            }
            if until == last {
                return last;
            }
            from = until + 1;
        }
    }

    /// Visits database, value and expiry of a key in each database that has it.
    pub fn export_key(&self, key: &[u8], mut visit: impl FnMut(usize, ValueRef<'_>, Option<u64>)) {
        let hash = self.hasher.hash(key);
        for (db, table) in self.tables.iter().enumerate() {
            if let Some(entry) = table.find(hash, key).map(|place| table.entry(place)) {
                visit(db, entry.value(), entry.expire_at_ms());
            }
        }
    }

    /// The keys of a database in these slots.
    pub fn count_in_slots(&self, db: usize, slots: RangeInclusive<u16>) -> usize {
        let count = |(segment, is_within): (&Segment, bool)| match is_within {
            true => segment.len(),
            false => segment.iter().filter(|entry| slots.contains(&slot_of(entry.key()))).count(),
        };
        self.segments_of(db, slots.clone()).map(count).sum()
    }

    /// One of them that has not expired.
    pub fn live_key_in_slots(&self, db: usize, slots: RangeInclusive<u16>, now_ms: u64) -> Option<&[u8]> {
        let entries = self.segments_of(db, slots.clone()).flat_map(|(segment, _)| segment.iter());
        entries.filter(|entry| !entry.is_due(now_ms)).map(Entry::key).find(|key| slots.contains(&slot_of(key)))
    }

    /// The segments that may have keys of these slots, and for each whether it has no others.
    fn segments_of(&self, db: usize, slots: RangeInclusive<u16>) -> impl Iterator<Item = (&Segment, bool)> {
        let table = &self.tables[db];
        let mut at = table.enter(first_position(*slots.start()));
        std::iter::from_fn(move || {
            let position = at.filter(|position| slots.contains(&slot_at(*position)))?;
            let (number, last) = table.segment_at(position);
            let segment = table.segment(number);
            at = table.behind(last);
            Some((segment, [position & !segment.free_bits(), last].iter().all(|end| slots.contains(&slot_at(*end)))))
        })
    }
}
