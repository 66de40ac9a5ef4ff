//! Reading the keys of some slots in all databases at once, for a migration to another node. Keys whose time has passed are included: their deletion
//! is still to come in the journal.

use std::ops::ControlFlow;

use super::entry::Entry;
use super::{Keyspace, ValueRef, first_position, slot_at};

impl Keyspace {
    /// Visits position, database, key, value and expiry in the order of positions. It starts at `from`, which is in one of this keyspace's slots, and
    /// ends with `last_slot` or before the next slot of another core. Returns the last position that it has covered, or what `visit` breaks with.
    pub fn export_range(
        &self,
        mut from: u64,
        last_slot: u16,
        mut visit: impl FnMut(u64, usize, &[u8], ValueRef<'_>, Option<u64>) -> ControlFlow<u64>,
    ) -> u64 {
        let last = first_position(last_slot.min(self.slots.end_of_run(slot_at(from)) - 1)) | (first_position(1) - 1);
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
}
