//! Loading of a dataset next to the live one, which it replaces when complete. A repair is merged into it instead.
//!
//! Expired keys are loaded too. Normal expiry removes them afterwards.

use super::compression::compress;
use super::entry::Entry;
use super::eviction::Policy;
use super::hash::{Hasher, KeyHash};
use super::space::Garbage;
use super::table::Table;
use super::{Exported, Held, Keyspace, Kind, NameQueue, NewCollection, NewStr, ValueRef};
use crate::rdb::Access;
use crate::slots::SlotSet;
use crate::types::Object;

/// A dataset being loaded: all databases of one shard, filled key by key.
#[derive(Debug)]
pub struct Incoming {
    slots: SlotSet,
    tables: Vec<Table>,
    hasher: Hasher,
    /// The buffer for compressing strings, if `value-compression` is on.
    compressed: Option<Vec<u8>>,
    /// Whether [`Keyspace::merge_some`] has begun to take the tables apart.
    is_merging: bool,
}

/// Error: the key already exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Duplicate;

/// A change that [`Keyspace::merge_some`] makes.
#[derive(Clone, Copy)]
pub(crate) enum MergedKey<'a> {
    Removed { db: usize, key: &'a [u8] },
    Stored(Exported<'a, Held<'a>>),
}

impl Incoming {
    pub fn databases(&self) -> usize {
        self.tables.len()
    }

    /// Returns the tables, as long as they can be searched.
    pub(super) fn tables_mut(&mut self) -> &mut [Table] {
        if self.is_merging { &mut [] } else { &mut self.tables }
    }

    /// Returns whether this shard owns the slot.
    pub fn has_slot(&self, slot: u16) -> bool {
        self.slots.contains(slot)
    }

    #[inline]
    pub fn hash(&self, key: &[u8]) -> KeyHash {
        self.hasher.hash(key)
    }

    /// Prefetches the memory that inserting these keys will touch.
    pub fn prefetch(&self, db: usize, keys: &[KeyHash]) {
        self.tables[db].prefetch(keys, |_| ());
    }

    /// Sets whether strings are compressed as they are inserted.
    pub fn set_compression(&mut self, is_on: bool) {
        self.compressed = is_on.then(Vec::new);
    }

    /// Inserts a string key. This shard must own its slot.
    #[inline]
    pub fn insert(
        &mut self,
        db: usize,
        hash: KeyHash,
        key: &[u8],
        value: NewStr<'_>,
        expire_at_ms: Option<u64>,
        clock: u32,
    ) -> Result<(), Duplicate> {
        let mut entry = Entry::new(hash.tag(), key, value, expire_at_ms, clock);
        if let Some(buffer) = &mut self.compressed {
            compress(&mut entry, buffer);
        }
        self.insert_new(db, hash, key, entry)
    }

    /// Inserts a collection key. This shard must own its slot.
    pub fn insert_collection(
        &mut self,
        db: usize,
        hash: KeyHash,
        key: &[u8],
        value: NewCollection<'_>,
        expire_at_ms: Option<u64>,
        clock: u32,
    ) -> Result<(), Duplicate> {
        self.insert_new(db, hash, key, Entry::of_collection(hash.tag(), key, value, expire_at_ms, clock))
    }

    #[inline]
    fn insert_new(&mut self, db: usize, hash: KeyHash, key: &[u8], entry: Entry) -> Result<(), Duplicate> {
        let table = &mut self.tables[db];
        if table.find(hash, key).is_some() {
            return Err(Duplicate);
        }
        table.insert(&self.hasher, hash, entry);
        Ok(())
    }

    /// Calls `add` to append elements to the collection at `key`, unpacking it first if it is packed. Returns `None` if
    /// there is no such collection, or the tier has lost it.
    pub fn extend<R>(
        &mut self,
        db: usize,
        hash: KeyHash,
        key: &[u8],
        unpack: impl FnOnce(Kind, &[u8]) -> Object,
        add: impl FnOnce(&mut Object) -> R,
    ) -> Option<R> {
        let table = &mut self.tables[db];
        let place = table.find(hash, key)?;
        let entry = table.entry_mut(place);
        if let Some(stub) = entry.stub() {
            let bytes = stub.read().ok()?;
            entry.make_warm(&bytes);
        }
        let due_before = entry.field_expiry();
        if let Held::Warm(ValueRef::Packed(kind, bytes)) = entry.value() {
            let object = Box::new(unpack(kind, bytes));
            let expire_at_ms = entry.expire_at_ms();
            entry.assign_collection(NewCollection::Object(object), expire_at_ms);
        }
        let result = add(entry.object_mut()?);
        let due_after = entry.field_expiry();
        table.field_expiries.note(hash, due_before, due_after);
        Some(result)
    }

    /// Discards the dataset, returning it as garbage for the caller to free.
    pub fn into_garbage(self) -> Garbage {
        Garbage::new(self.tables)
    }
}

impl Policy {
    /// Returns the access clock for a key that was saved with the given access information.
    pub fn loaded_clock(&self, access: Access, now_ms: u64) -> u32 {
        match access {
            Access::IdleSeconds(seconds) if !self.kind.counts_accesses() => {
                Self::idle_clock(seconds.saturating_mul(1000), now_ms)
            }
            Access::Frequency(frequency) if self.kind.counts_accesses() => self.frequency_clock(frequency, now_ms),
            Access::IdleSeconds(_) | Access::Frequency(_) | Access::Unknown => self.new_clock(now_ms),
        }
    }
}

impl Keyspace {
    /// Creates an empty dataset to load for this keyspace.
    pub fn incoming(&self) -> Incoming {
        Incoming {
            slots: self.slots.clone(),
            tables: (0..self.tables.len()).map(|_| Table::new(&self.slots.span())).collect(),
            hasher: self.hasher.clone(),
            compressed: self.compressor.is_on.then(Vec::new),
            is_merging: false,
        }
    }

    /// Removes the keys with the `stale` names from all databases, and then moves the keys of `incoming` here. Handles
    /// about `budget` keys, and returns whether more are left. No other shard may be borrowing a key.
    pub(crate) fn merge_some(
        &mut self,
        stale: &mut NameQueue,
        incoming: &mut Incoming,
        budget: usize,
        mut on_change: impl FnMut(MergedKey<'_>),
    ) -> bool {
        let used: Vec<usize> = (0..self.tables.len()).filter(|db| self.tables[*db].len() > 0).collect();
        let mut spent = 0;
        incoming.is_merging = true;
        while spent < budget {
            spent += 1;
            if let Some(name) = stale.pop() {
                let hash = self.hasher.hash(name);
                if self.slots.contains(hash.slot) {
                    let removed = used.iter().filter(|db| self.remove_if_present(**db, hash, name));
                    removed.for_each(|&db| on_change(MergedKey::Removed { db, key: name }));
                    spent += used.len();
                }
            } else if let Some(segment) = incoming.tables.last_mut().and_then(Table::pop_segment) {
                let db = incoming.tables.len() - 1;
                spent += segment.len();
                segment.iter().for_each(Entry::prefetch);
                for entry in segment.into_entries() {
                    let hash = self.hasher.hash(entry.key());
                    self.remove_if_present(db, hash, entry.key());
                    on_change(MergedKey::Stored(Exported::of(db, &entry, None, 0)));
                    self.insert(db, hash, entry);
                }
            } else if incoming.tables.pop().is_none() {
                self.compressor.request_pass();
                return false;
            }
        }
        true
    }

    fn remove_if_present(&mut self, db: usize, hash: KeyHash, key: &[u8]) -> bool {
        self.tables[db].find(hash, key).map(|place| self.remove(db, place, hash)).is_some()
    }

    /// Switches to a loaded dataset in constant time, and returns the old one for the caller to free. No other shard
    /// may be borrowing a key.
    pub fn adopt(&mut self, incoming: Incoming) -> Garbage {
        debug_assert!(self.checked_out.iter().all(|away| *away == 0) && self.lent.is_empty());
        debug_assert_eq!(self.slots, incoming.slots);
        let garbage = self.flush_all();
        self.tables = incoming.tables;
        self.note_used(self.tables.iter().rposition(|table| table.len() > 0).unwrap_or(0));
        self.compressor.request_pass();
        garbage
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Expiry, PolicyKind};
    use super::*;
    use crate::slots::SLOTS;
    use crate::types::Collection;
    use crate::types::hash::Hash;

    #[test]
    fn the_tier_can_visit_a_dataset_between_the_steps_of_its_merge() {
        let mut space = Keyspace::new(0..crate::slots::SLOTS, 1, 1);
        let mut incoming = space.incoming();
        incoming.insert(0, incoming.hash(b"key"), b"key", NewStr::Int(1), None, 0).unwrap();
        let hand = crate::keyspace::hand::Hand::default();
        assert!(hand.segment(incoming.tables_mut().iter_mut()).is_some());
        while space.merge_some(&mut NameQueue::default(), &mut incoming, 1, |_| ()) {
            assert!(hand.segment(incoming.tables_mut().iter_mut()).is_none());
        }
    }

    #[test]
    fn replaces_the_live_dataset() {
        let mut space = Keyspace::new(0..SLOTS, 3, 7);
        let policy = Policy::default();
        for n in 0..1000 {
            space.view(n % 3, 0, &policy).set_string(format!("old:{n}").as_bytes(), NewStr::Int(1), Expiry::None);
        }
        assert!(space.view(0, 0, &policy).exists(b"old:0"));
        let mut incoming = space.incoming();
        assert_eq!(incoming.databases(), 3);
        for n in 0..2000u32 {
            let key = format!("new:{n}");
            let hash = incoming.hash(key.as_bytes());
            assert!(incoming.has_slot(hash.slot));
            let expiry = (n % 2 == 0).then_some(u64::from(n));
            let mut insert = || incoming.insert(1, hash, key.as_bytes(), NewStr::Copy(b"value"), expiry, 0);
            assert_eq!((insert(), insert()), (Ok(()), Err(Duplicate)));
        }
        assert_eq!(space.len(1), 333);
        let mut garbage = space.adopt(incoming);
        while garbage.drop_some(100) {}
        assert_eq!([space.len(0), space.len(1), space.len(2)], [0, 2000, 0]);
        assert_eq!((space.db_stats(1, 0).expires, space.stats().hits), (1000, 1));
        let mut view = space.view(1, 500, &policy);
        assert_eq!(view.expire_at_ms(b"new:1998"), Some(Some(1998)));
        assert!(view.exists(b"new:1") && !view.exists(b"new:2") && !view.exists(b"old:1"));
        while !space.expire_some(5000, 1000, |_| true).complete {}
        assert_eq!(space.len(1), 1000);
    }

    /// The active cycle also expires fields that were added to a hash by a later `extend`.
    #[test]
    fn fields_added_by_extend_are_actively_expired() {
        let mut space = Keyspace::new(0..SLOTS, 1, 7);
        let mut incoming = space.incoming();
        let hash = incoming.hash(b"key");
        let mut first = Hash::new();
        assert!(first.load(b"a", b"1", None) && first.load(b"b", b"2", Some(9000)));
        let first = NewCollection::Object(Box::new(Object::Hash(first)));
        assert_eq!(incoming.insert_collection(0, hash, b"key", first, None, 0), Ok(()));
        let added = incoming.extend(
            0,
            hash,
            b"key",
            |_, _| unreachable!("it is not packed"),
            |object| Hash::of_mut(object).is_some_and(|fields| fields.load(b"c", b"3", Some(5000))),
        );
        assert_eq!(added, Some(true));
        drop(space.adopt(incoming));
        while !space.expire_some(6000, 1000, |_| true).complete {}
        assert_eq!(space.stats().expired_fields, 1);
    }

    /// A replica that loads a new dataset while it sends a snapshot keeps sending the old dataset.
    #[test]
    fn a_running_snapshot_continues_over_the_old_dataset() {
        let mut space = Keyspace::new(0..SLOTS, 1, 7);
        let policy = Policy::default();
        for n in 0..5000 {
            space.view(0, 0, &policy).set_string(format!("old:{n}").as_bytes(), NewStr::Int(n), Expiry::None);
        }
        space.begin_snapshot(crate::rdb::RecordFormat::PLAIN, &policy, 0);
        let mut incoming = space.incoming();
        let hash = incoming.hash(b"new");
        assert_eq!(incoming.insert(0, hash, b"new", NewStr::Int(1), None, 0), Ok(()));
        assert!(!space.adopt(incoming).drop_some(usize::MAX));
        space.view(0, 0, &policy).set_string(b"newer", NewStr::Int(1), Expiry::None);
        while space.snapshot_some(10_000) == super::super::Walk::More {}
        let mut records = 0;
        while let Some(chunk) = space.take_chunk() {
            for record in crate::rdb::Records::new(&chunk.bytes, 1000) {
                assert!(record.is_ok_and(|record| record.key.starts_with(b"old:")));
            }
            records += chunk.records;
        }
        assert_eq!((records, space.len(0)), (5000, 2));
    }

    #[test]
    fn clocks_follow_the_current_policy() {
        let lru = Policy { kind: PolicyKind::AllKeysLru, ..Policy::default() };
        let lfu = Policy { kind: PolicyKind::AllKeysLfu, ..Policy::default() };
        let now_ms = 10_000_000;
        assert_eq!(Policy::idle_ms(lru.loaded_clock(Access::IdleSeconds(70), now_ms), now_ms), 70_000);
        assert_eq!(Policy::idle_ms(lru.loaded_clock(Access::Frequency(70), now_ms), now_ms), 0);
        assert_eq!(lfu.frequency(lfu.loaded_clock(Access::Frequency(70), now_ms), now_ms), 70);
        assert_eq!(lfu.frequency(lfu.loaded_clock(Access::Unknown, now_ms), now_ms), 5);
    }
}
