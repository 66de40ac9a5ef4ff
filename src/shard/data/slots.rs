//! Per-slot operations on a shard's data: moving a slot's keys to another shard, and removing them.

use std::ops::Range;

use super::Data;
use super::own_expiries::MovedExpiries;
use crate::base::clock::Now;
use crate::keyspace::MovedKeys;

use crate::slots::{Ranges, SlotSet, cluster_slot_of};

/// Keys with their databases.
pub(super) type Keys = Vec<(usize, Vec<u8>)>;

/// The keys of slots in transit between two shards.
pub(crate) struct MovedData {
    keys: MovedKeys,
    expiries: MovedExpiries,
}

impl Data {
    /// Returns the slots that have keys.
    pub(crate) fn used_slots(&self) -> SlotSet {
        self.keyspace.slots().iter().filter(|slot| self.keyspace.has_keys_in(*slot)).collect()
    }

    /// Returns a slot with keys for each of the `ranges` that has any. The cost does not depend on the other keys.
    pub(crate) fn sample_used_slots(&self, ranges: &Ranges) -> SlotSet {
        ranges.pairs().iter().filter_map(|&(first, last)| self.keyspace.any_used_slot(first..=last)).collect()
    }

    /// Returns the cost of moving all of this shard's slots to another shard, as a number of transfers. A hash table
    /// segment usually takes one transfer. Each key whose expiry a writable replica tracks itself adds one more.
    pub(crate) fn transfers(&self) -> usize {
        self.keyspace.transfers() + self.own_expiries.len()
    }

    /// Returns the cost of moving these slots to another shard, in the unit of [`Data::transfers`]. Counting may stop
    /// above `limit`.
    pub(crate) fn transfers_of(&self, slots: &Range<u16>, limit: usize) -> usize {
        self.keyspace.transfers_of(slots, limit) + self.own_expiries.in_slots(slots).take(limit + 1).count()
    }

    /// Extends the keyspace to these slots, so that it can receive their keys.
    pub(crate) fn add_slots(&mut self, slots: &SlotSet) {
        self.keyspace.set_slots(self.keyspace.slots().union(slots));
    }

    pub(crate) fn take_slots(&mut self, slots: &Range<u16>) -> MovedData {
        let keys = self.keyspace.take_slots(slots);
        if keys.await_snapshot() {
            self.snapshots.on_keys_sent();
        }
        MovedData { keys, expiries: self.own_expiries.take_slots(slots) }
    }

    /// Inserts keys from another shard, and returns their number.
    pub(crate) fn insert_moved(&mut self, moved: MovedData) -> usize {
        let before = self.key_count();
        if moved.keys.await_snapshot() {
            self.snapshots.on_keys_received();
        }
        self.keyspace.attach_slots(moved.keys);
        self.own_expiries.insert_moved(moved.expiries);
        self.key_count() - before
    }

    /// Removes up to `limit` keys of a slot, from all databases.
    pub(crate) fn remove_from_slot(&mut self, slot: u16, limit: usize, now: Now) -> Keys {
        let (space, mut keys) = (&self.keyspace, Keys::new());
        for db in (0..space.databases()).filter(|db| !space.is_empty(*db)) {
            space.keys_in_slot(db, slot, limit - keys.len(), |key| keys.push((db, key.to_vec())));
        }
        self.discard_keys(keys, now)
    }

    /// Removes and returns all keys in `slot` whose slot in Redis Cluster is in `wanted`.
    pub(crate) fn remove_by_cluster_slot(&mut self, slot: u16, wanted: &SlotSet, now: Now) -> Keys {
        let (space, mut keys) = (&self.keyspace, Keys::new());
        for db in (0..space.databases()).filter(|db| !space.is_empty(*db)) {
            space.keys_in_slot(db, slot, usize::MAX, |key| {
                if wanted.contains(cluster_slot_of(key)) {
                    keys.push((db, key.to_vec()));
                }
            });
        }
        self.discard_keys(keys, now)
    }

    fn discard_keys(&mut self, keys: Keys, now: Now) -> Keys {
        for (db, key) in &keys {
            self.view(*db, now, false).discard(key);
        }
        self.changes += keys.len() as u64;
        keys
    }

    /// Logs one DEL for each key.
    pub(crate) fn log_deletions(&mut self, keys: &Keys) {
        if self.log.is_on() && !keys.is_empty() {
            for (db, key) in keys {
                self.log.enter(1, |batch| batch.words(*db, &[b"DEL".as_slice(), key]));
            }
            self.reply_gate.note_write_to_any_key();
        }
    }
}
