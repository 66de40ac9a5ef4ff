//! Moving slots between cores: entries are transferred from table to table without being copied.
//!
//! Nothing else happens to the keys meanwhile: no command runs, none is lent, no snapshot is being written.

use std::ops::Range;

use super::Keyspace;
use super::entry::Entry;
use super::hash::KeyHash;

/// Entries whose memory is asked for ahead.
const AHEAD: usize = 16;

/// Entries of one database on their way to another core.
#[derive(Debug, Default)]
pub struct Moving {
    db: usize,
    entries: Vec<Entry>,
}

impl Moving {
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }
}

impl Keyspace {
    /// This core has other slots from now on. There are no keys in those that go.
    pub fn set_slots(&mut self, slots: Range<u16>) {
        if slots == self.slots {
            return;
        }
        debug_assert!(self.lent.is_empty() && self.away.iter().all(|away| *away == 0), "keys are away");
        self.tables.iter_mut().for_each(|table| table.set_slots(&slots));
        self.sampler.clear();
        self.slots = slots;
    }

    /// A quick upper bound of the keys that would leave if this core had those slots; any number above `enough` stands for more.
    pub fn most_keys_outside(&self, kept: &Range<u16>, enough: usize) -> usize {
        let own = &self.slots;
        let outside = [own.start..kept.start.clamp(own.start, own.end), kept.end.clamp(own.start, own.end)..own.end];
        let tables = self.tables.iter().filter(|table| table.len() > 0);
        tables.flat_map(|table| outside.iter().map(|slots| table.most_keys_in(slots, enough))).sum()
    }

    /// Whether, by the same bound, a single slot that would leave has more than `most` keys.
    pub fn has_large_slot_outside(&self, kept: &Range<u16>, most: usize) -> bool {
        let tables: Vec<_> = self.tables.iter().filter(|table| table.len() > 0).collect();
        let is_large =
            |slot: u16| tables.iter().map(|table| table.most_keys_in(&(slot..slot + 1), most)).sum::<usize>() > most;
        self.most_keys_outside(kept, most) > most && self.slots().filter(|slot| !kept.contains(slot)).any(is_large)
    }

    /// Takes some `budget` keys of these slots out. None when there are no more.
    pub fn take_slots(&mut self, slots: &Range<u16>, budget: usize) -> Moving {
        let hasher = &self.hasher;
        let some = |(db, table): (usize, &mut super::table::Table)| {
            let entries = if table.len() > 0 { table.take_slots(hasher, slots, budget) } else { Vec::new() };
            (!entries.is_empty()).then_some(Moving { db, entries })
        };
        self.tables.iter_mut().enumerate().find_map(some).unwrap_or_default()
    }

    /// Takes keys in that have belonged to another core.
    pub fn take_in(&mut self, moving: Moving) {
        let Moving { db, entries } = moving;
        let hash = |(at, entry): (usize, &Entry)| {
            entries.get(at + AHEAD).into_iter().for_each(Entry::prefetch);
            self.hasher.hash(entry.key())
        };
        let hashes: Vec<KeyHash> = entries.iter().enumerate().map(hash).collect();
        for (mut entry, hash) in entries.into_iter().zip(hashes) {
            // It may be from a snapshot of that core.
            entry.set_mark(0);
            self.tables[db].insert(&self.hasher, hash, entry);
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
        first.set_slots(0..SLOTS);
        loop {
            let moving = second.take_slots(&(100..SLOTS), 700);
            if moving.is_empty() {
                break;
            }
            assert!(moving.len() < 900);
            first.take_in(moving);
        }
        second.set_slots(SLOTS..SLOTS);
        assert_eq!((second.len(0), second.len(1), first.len(0) + first.len(1)), (0, 0, keys.len()));
        let below = keys.iter().enumerate().filter(|(n, key)| n % 2 == 0 && slot_of(key.as_bytes()) < 100).count();
        assert_eq!(first.scan(0, cursor, usize::MAX, 0, |_| found += 1), super::super::Next::End);
        assert_eq!(found + below, keys.len() / 2);
        while !first.expire_some(2000, 1000, |_| true).complete {}
        assert!(second.expire_some(2000, 1000, |_| true).complete);
        assert_eq!((first.stats().expired, first.stats().expired_fields), (5000, 2000));
    }
}
