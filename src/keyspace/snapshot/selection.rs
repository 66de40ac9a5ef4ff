//! A snapshot of selected keys, for a repair. It looks the keys up instead of walking the tables.
//!
//! The names are known only some time after the cut. Any key that changes is therefore written as usual, and the
//! snapshot may have more keys than were selected. All of them have their value at the cut.

use bytes::Bytes;

use super::{RecordWriter, Snapshot, SnapshotChunk, Stage, mark_for_writing};
use crate::keyspace::hash::{Hasher, KeyHash};
use crate::keyspace::table::Table;
use crate::keyspace::{Exported, Keyspace, NameQueue, Policy, take_name};
use crate::rdb::RecordFormat;
use crate::slots::SlotSet;

/// The most names of other shards that one step passes over.
const MAX_FOREIGN_NAMES_PER_STEP: usize = 16;

/// The keys that a snapshot has yet to visit.
#[derive(Debug, Default)]
pub(super) enum Scope {
    /// Those of all tables that have a cut.
    #[default]
    Tables,
    AwaitingNames,
    Names(NameQueue),
}

/// Keys as they were at one moment. Large values share their memory with the keyspace until they are written.
pub(crate) struct CopiedKeys(Box<Snapshot>);

impl CopiedKeys {
    pub(crate) fn next_chunk(&mut self) -> Option<SnapshotChunk> {
        let snapshot = &mut self.0;
        loop {
            if let Some(chunk) = snapshot.take_complete_chunk() {
                return Some(chunk);
            } else if snapshot.is_large_value_next() {
                snapshot.write_large();
            } else if let Some(string) = snapshot.long_strings.pop() {
                snapshot.write_long_string(&string);
            } else {
                return snapshot.open.pop();
            }
        }
    }
}

impl Keyspace {
    /// Copies the keys with the names in `blocks` at once, without affecting a running snapshot. Returns `None` if they
    /// exceed `max_bytes` or need the tier. No other shard may be borrowing a key.
    pub(crate) fn copy_named_keys(
        &self,
        blocks: &[Bytes],
        policy: &Policy,
        now_ms: u64,
        mut max_bytes: usize,
    ) -> Option<CopiedKeys> {
        let format = RecordFormat { splits_strings: true, ..RecordFormat::FRAMES };
        let mut copy = Box::new(Snapshot::new(RecordWriter { format, policy: *policy, now_ms }));
        let used: Vec<_> = self.tables.iter().enumerate().filter(|(_, table)| table.len() > 0).collect();
        for mut block in blocks.iter().map(Bytes::as_ref).take_while(|_| !used.is_empty()) {
            while let Some(name) = take_name(&mut block) {
                let hash = self.hasher.hash(name);
                for (db, table) in used.iter().take_while(|_| self.slots.contains(hash.slot)) {
                    let Some(entry) = table.find(hash, name).map(|place| table.entry(place)) else { continue };
                    max_bytes = max_bytes.checked_sub(Exported::of(*db, entry, None, 0).approximate_bytes())?;
                    copy.write_alone(*db as u32, entry);
                }
            }
        }
        (!copy.cold.is_pending()).then(|| CopiedKeys(copy))
    }

    /// Makes the snapshot that has just begun wait for [`Keyspace::select_keys`].
    pub(crate) fn await_selection(&mut self) {
        self.snapshot.iter_mut().for_each(|snapshot| snapshot.scope = Scope::AwaitingNames);
    }

    pub(in crate::keyspace) fn awaits_selection(&self) -> bool {
        self.snapshot.as_ref().is_some_and(|snapshot| matches!(snapshot.scope, Scope::AwaitingNames))
    }

    /// Gives the waiting snapshot its blocks of names.
    pub(crate) fn select_keys(&mut self, blocks: &[Bytes]) {
        let Some(snapshot) = &mut self.snapshot else { return };
        let mut names = NameQueue::default();
        blocks.iter().for_each(|block| names.push(block.clone()));
        snapshot.scope = Scope::Names(names);
    }
}

impl Snapshot {
    /// Writes the keys that have the next selected name. Returns the cost in bytes.
    pub(super) fn write_selected(&mut self, hasher: &Hasher, slots: &SlotSet, tables: &mut [Table]) -> usize {
        let Scope::Names(mut names) = std::mem::take(&mut self.scope) else { return 0 };
        let before = self.queued_bytes;
        for _ in 0..MAX_FOREIGN_NAMES_PER_STEP {
            let Some(name) = names.pop() else {
                tables.iter_mut().for_each(|table| table.cut = None);
                return 0;
            };
            let hash = hasher.hash(name);
            if slots.contains(hash.slot) {
                tables.iter_mut().for_each(|table| self.write_key(hasher, table, hash, name));
                break;
            }
        }
        self.scope = Scope::Names(names);
        self.queued_bytes - before + tables.len()
    }

    fn write_key(&mut self, hasher: &Hasher, table: &mut Table, hash: KeyHash, name: &[u8]) {
        let Some((cut, place)) = table.cut.and_then(|cut| Some((cut, table.find(hash, name)?))) else { return };
        if cut.stage_of(table.segment(place.segment)) == Stage::Written {
            return;
        }
        self.open_segment(cut, table.segment_mut(place.segment));
        if table.entry(place).is_lent() {
            // A lent entry cannot be marked as written, but its segment can.
            let slots = table.slots_of(hasher, table.segment(place.segment));
            self.write_segment(cut, slots, table.segment_mut(place.segment));
        } else if let Some(entry) = mark_for_writing(table.segment_mut(place.segment), place.bucket) {
            self.write_alone(cut.db, entry);
        }
    }
}
