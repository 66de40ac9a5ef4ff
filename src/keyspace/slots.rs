//! Moving slots between cores: segments go from table to table by pointer. [`super::table::transfer`] defines the unit of that work.
//!
//! Nothing else happens to the keys meanwhile: no command runs, none is lent, no snapshot is being written.

use std::ops::Range;

use super::Keyspace;
use super::table::Table;
use super::table::transfer::Detached;
use crate::slots::SlotSet;

/// The keys of some slots on their way to another core.
#[derive(Debug)]
pub struct Moving {
    /// By database.
    tables: Vec<(usize, Detached)>,
    /// Entries may have marks of their former core's snapshots.
    has_marks: bool,
}

impl Keyspace {
    /// This core has other slots from now on. There are no keys in those that go.
    pub fn set_slots(&mut self, slots: SlotSet) {
        if slots == self.slots {
            return;
        }
        debug_assert!(self.lent.is_empty() && self.away.iter().all(|away| *away == 0), "keys are away");
        Table::change_slots(&mut self.tables, &self.slots, &slots);
        self.sampler.clear();
        self.slots = slots;
    }

    fn used_tables(&self) -> impl Iterator<Item = &Table> {
        self.tables.iter().filter(|table| table.len() > 0)
    }

    /// The transfers that moving all of this core's slots takes.
    pub fn transfers(&self) -> usize {
        self.used_tables().map(Table::transfers).sum()
    }

    /// Those of some slots; any number above `enough` stands for more.
    pub fn transfers_of(&self, slots: &Range<u16>, enough: usize) -> usize {
        self.used_tables().map(|table| table.transfers_of(slots, enough)).sum()
    }

    /// The slots that take more than `most` transfers each.
    pub fn large_slots(&self, most: usize) -> Vec<u16> {
        /// Twice the factor by which an estimate can be too low.
        const MARGIN: usize = 4;
        if self.transfers() <= most {
            return Vec::new();
        }
        let tables: Vec<_> = self.used_tables().collect();
        // Counting them all would mean a walk over every segment.
        let may_be_large =
            |slot: &u16| MARGIN * tables.iter().map(|table| table.estimate_transfers(*slot)).sum::<usize>() > most;
        let is_large = |slot: &u16| self.transfers_of(&(*slot..slot + 1), most) > most;
        self.slots.iter().filter(may_be_large).filter(is_large).collect()
    }

    /// Takes all keys of these slots out.
    pub fn take_slots(&mut self, slots: &Range<u16>) -> Moving {
        let used = self.tables.iter_mut().enumerate().filter(|(_, table)| table.len() > 0);
        let tables = used.map(|(db, table)| (db, table.detach(&self.hasher, slots))).collect();
        Moving { tables, has_marks: self.stale_marks.is_some() }
    }

    /// Takes keys in that have belonged to another core.
    pub fn take_in(&mut self, moving: Moving) {
        for (db, detached) in moving.tables {
            self.tables[db].attach(&self.hasher, detached);
        }
        if moving.has_marks {
            self.distrust_marks();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Expiry, NewCollection, NewStr, Policy};
    use super::*;
    use crate::slots::{SLOTS, slot_of};
    use crate::types::Object;
    use crate::types::hash::Hash;

    /// Keys with and without a time, hashes with fields that have one, and a scan that began before.
    #[test]
    fn what_moves_expires_and_is_scanned_at_its_new_core() {
        let policy = Policy::default();
        let mut cores = [Keyspace::new(0..100, 2, 7), Keyspace::new(100..SLOTS, 2, 7)];
        let keys: Vec<String> = (0..20_000).map(|n| format!("key:{n}")).collect();
        for (n, key) in keys.iter().enumerate() {
            let core = &mut cores[usize::from(slot_of(key.as_bytes()) >= 100)];
            if n % 10 == 0 {
                let mut fields = Hash::new();
                assert!(fields.load(b"stays", b"1", None) && fields.load(b"goes", b"2", Some(1000)));
                core.view(n % 2, 0, &policy)
                    .set_collection(key.as_bytes(), NewCollection::Object(Box::new(Object::Hash(fields))));
            } else {
                let expiry = if n % 4 == 1 { Expiry::AtMs(1000) } else { Expiry::None };
                core.view(n % 2, 0, &policy).set_string(key.as_bytes(), NewStr::Int(1), expiry);
            }
        }
        let mut found = 0;
        let next = cores[1].scan(0, 0, 3000, 0, |_| found += 1);
        let super::super::Next::At(cursor) = next else { panic!("there are more") };
        let [first, second] = &mut cores;
        first.set_slots((0..SLOTS).collect());
        first.take_in(second.take_slots(&(100..SLOTS)));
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
