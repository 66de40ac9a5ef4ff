//! Moves slots between shards by handing segments from table to table by pointer. [`super::table::transfer`] defines
//! the unit of that work.
//!
//! The keys are idle during a move: no command runs and no key is lent. A snapshot may run (`snapshot/moving.rs`).

use std::ops::Range;

use super::Keyspace;
use super::hash::first_position;
use super::table::Table;
use super::table::transfer::DetachedKeys;
use crate::slots::SlotSet;

/// The keys of a slot range in transit to another shard.
#[derive(Debug)]
pub struct MovedKeys {
    /// The detached segments of each database.
    tables: Vec<(usize, DetachedKeys)>,
    first_slot: u16,
}

impl MovedKeys {
    /// Returns whether the running snapshot may have yet to write some of the keys.
    pub(crate) fn await_snapshot(&self) -> bool {
        self.tables.iter().any(|(_, detached)| detached.cut.is_some())
    }
}

impl Keyspace {
    /// Changes the slots that this shard owns. Slots that it gives up must be empty.
    pub fn set_slots(&mut self, slots: SlotSet) {
        if slots == self.slots {
            return;
        }
        debug_assert!(self.lent.is_empty() && self.checked_out.iter().all(|away| *away == 0), "keys are checked out");
        Table::change_slots(&mut self.tables, &self.slots, &slots);
        self.sampler.clear();
        self.slots = slots;
    }

    fn non_empty_tables(&self) -> impl Iterator<Item = &Table> {
        self.used_tables().iter().filter(|table| table.len() > 0)
    }

    /// Returns the cost of moving all of this shard's slots to other shards, in transfers (about one per segment, see
    /// [`super::table::transfer`]).
    pub fn transfers(&self) -> usize {
        self.non_empty_tables().map(Table::transfers).sum()
    }

    /// Returns the cost of moving `slots` to another shard, in transfers (about one per segment). Counting may stop
    /// once it exceeds `enough`.
    pub fn transfers_of(&self, slots: &Range<u16>, enough: usize) -> usize {
        self.non_empty_tables().map(|table| table.transfers_of(slots, enough)).sum()
    }

    /// Returns the slots that each cost more than `max_transfers` to move to another shard. A transfer is about the
    /// cost of moving one segment.
    pub fn large_slots(&self, max_transfers: usize) -> Vec<u16> {
        /// The factor by which a slot's estimated cost is multiplied. An estimate can be as low as half of the true
        /// cost, so 2 would suffice, and 4 leaves a margin.
        const ESTIMATE_SAFETY_FACTOR: usize = 4;
        if self.transfers() <= max_transfers {
            return Vec::new();
        }
        let tables: Vec<_> = self.non_empty_tables().collect();
        // An exact count for every slot would walk every segment, so filter by an estimate first.
        let may_be_large = |slot: &u16| {
            ESTIMATE_SAFETY_FACTOR * tables.iter().map(|table| table.estimate_transfers(*slot)).sum::<usize>()
                > max_transfers
        };
        let is_large = |slot: &u16| self.transfers_of(&(*slot..slot + 1), max_transfers) > max_transfers;
        self.slots.iter().filter(may_be_large).filter(is_large).collect()
    }

    /// Removes and returns all keys in these slots.
    pub fn take_slots(&mut self, slots: &Range<u16>) -> MovedKeys {
        let used = self.tables.iter_mut().enumerate().filter(|(_, table)| table.len() > 0);
        let tables = used.map(|(db, table)| (db, table.detach(&self.hasher, slots))).collect();
        MovedKeys { tables, first_slot: slots.start }
    }

    /// Adds keys taken from another shard.
    pub fn attach_slots(&mut self, moving: MovedKeys) {
        for (db, detached) in moving.tables {
            if let Some(cut) = detached.cut {
                self.resume_snapshot(db, cut, first_position(moving.first_slot));
            }
            self.tables[db].attach(&self.hasher, detached);
            self.note_used(db);
        }
        self.compressor.request_pass();
        self.tiering.spiller.expect_candidates();
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Expiry, NewCollection, NewStr, Policy};
    use super::*;
    use crate::slots::{SLOTS, slot_of};
    use crate::types::Object;
    use crate::types::hash::Hash;

    /// Covers keys with and without a TTL, hashes with field TTLs, and a scan that started before the move.
    #[test]
    fn moved_keys_expire_and_are_scanned_on_their_new_shard() {
        let policy = Policy::default();
        let mut shards = [Keyspace::new(0..100, 2, 7), Keyspace::new(100..SLOTS, 2, 7)];
        let keys: Vec<String> = (0..20_000).map(|n| format!("key:{n}")).collect();
        for (n, key) in keys.iter().enumerate() {
            let shard = &mut shards[usize::from(slot_of(key.as_bytes()) >= 100)];
            if n % 10 == 0 {
                let mut fields = Hash::new();
                assert!(fields.load(b"stays", b"1", None) && fields.load(b"goes", b"2", Some(1000)));
                shard
                    .view(n % 2, 0, &policy)
                    .set_collection(key.as_bytes(), NewCollection::Object(Box::new(Object::Hash(fields))));
            } else {
                let expiry = if n % 4 == 1 { Expiry::AtMs(1000) } else { Expiry::None };
                shard.view(n % 2, 0, &policy).set_string(key.as_bytes(), NewStr::Int(1), expiry);
            }
        }
        let mut found = 0;
        let next = shards[1].scan(0, 0, 3000, 0, |_| found += 1);
        let super::super::Next::At(cursor) = next else { panic!("there are more") };
        let [first, second] = &mut shards;
        first.set_slots((0..SLOTS).collect());
        first.attach_slots(second.take_slots(&(100..SLOTS)));
        second.set_slots(SlotSet::default());
        assert_eq!((second.len(0), second.len(1), first.len(0) + first.len(1)), (0, 0, keys.len()));
        let below = keys.iter().enumerate().filter(|(n, key)| n % 2 == 0 && slot_of(key.as_bytes()) < 100).count();
        assert_eq!(first.scan(0, cursor, usize::MAX, 0, |_| found += 1), super::super::Next::End);
        assert_eq!(found + below, keys.len() / 2);
        while !first.expire_some(2000, 1000, |_| true).complete {}
        assert!(second.expire_some(2000, 1000, |_| true).complete);
        assert_eq!((first.stats().expired, first.stats().expired_fields), (5000, 2000));
    }
}
