//! The [`Keyspace`] type: all databases of one shard, and their statistics for INFO.

use std::ops::{Range, RangeInclusive};

use hashbrown::HashMap;

use super::KeyView;
use super::changes::Changes;
use super::claims::{Claims, StrayAccesses};
use super::compression::Compressor;
use super::entry::Entry;
use super::eviction::{Adaptive, Policy, Sampler};
use super::expiry::ExpiryMode;
use super::hash::{Hasher, KeyHash, Rng};
use super::lent_table::AbsentTable;
use super::miss_ratio::Recorder;
use super::removals::Removals;
use super::scan::Next;
use super::snapshot::Snapshot;
use super::table::{EntryPlace, Table};
use super::tiering::Tiering;
use super::usage::Watch;
use crate::base::clock::Now;
use crate::slots::{SLOTS, SlotSet, slot_of};
use crate::types::value::{Held, Kind, ValueRef};

/// Number of expired keys that RANDOMKEY may draw before it falls back to a linear search for a live one.
const MAX_RANDOM_KEY_ATTEMPTS: usize = 100;

/// Keyspace counters since creation or the last reset.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Read lookups that found a key.
    pub hits: u64,
    /// Read lookups that found no key.
    pub misses: u64,
    /// Keys removed by expiry.
    pub expired: u64,
    /// Hash fields removed by expiry.
    pub expired_fields: u64,
    /// Keys removed to free memory.
    pub evicted: u64,
    /// RESTORE payloads validated.
    pub checked_payloads: u64,
    /// Moving average of the share of expired keys among those that the active cycle examined, in hundredths of a
    /// percent.
    pub expired_stale_basis_points: u64,
}

/// One database's line of INFO's keyspace section, for this shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DbStats {
    pub keys: usize,
    pub expires: usize,
    pub average_ttl_ms: u64,
    /// Number of hashes and sets with an expiring field or member.
    pub with_expiring_fields: usize,
}

/// The keyspace of one shard. Methods that take a database number panic if it is out of range.
#[derive(Debug)]
pub struct Keyspace {
    /// The slots that this shard owns. Each table spans the lowest to the highest of them, including any slots of other
    /// shards in between.
    pub(super) slots: SlotSet,
    pub(super) tables: Vec<Table>,
    /// The databases from this number on have never had a key.
    pub(super) used_databases: usize,
    pub(super) hasher: Hasher,
    pub(super) rng: Rng,
    pub(super) sampler: Sampler,
    pub(super) adaptive: Adaptive,
    pub(super) stats: Stats,
    /// Collects the accesses that the miss ratio estimate samples.
    pub(super) recorder: Recorder,
    /// The counts by prefix, while a client asks for them.
    pub(super) usage: Option<Box<Watch>>,
    /// The database that the active expiry cycle is scanning.
    pub(super) expiry_db: usize,
    /// The log of key changes. It records only while a feature such as WATCH or keyspace notifications needs it.
    pub changes: Changes,
    /// Expired and evicted keys, recorded while a journal needs them.
    pub removals: Removals,
    /// The state of `value-compression`.
    pub compressor: Compressor,
    pub(crate) tiering: Tiering,
    pub(super) expiry_mode: ExpiryMode,
    /// Per database, the number of entries that other shards have borrowed for writing, and that are therefore missing
    /// from the table.
    pub(super) checked_out: Vec<usize>,
    /// For each key that other shards have borrowed for reading, the number of such borrows. Indexed by database and
    /// key hash.
    pub(super) lent: HashMap<(usize, u64), usize>,
    /// The tables that another shard has borrowed as a whole.
    pub(super) absent_tables: Vec<AbsentTable>,
    /// The access rights to keys borrowed from other shards. Used only in the keyspace that holds borrowed keys.
    pub(super) claims: Claims,
    /// The running command's accesses to keys that it did not declare. Normally `None`.
    pub(super) strays: Option<Box<StrayAccesses>>,
    /// The sequence number of the most recently started snapshot.
    pub(super) epoch: u64,
    /// The running snapshot.
    pub(super) snapshot: Option<Box<Snapshot>>,
}

impl Keyspace {
    /// Creates an empty keyspace for a range of slots. The seed should be random and the same for all shards of the
    /// process.
    pub fn new(slots: Range<u16>, databases: usize, seed: u64) -> Self {
        Self {
            tables: (0..databases).map(|_| Table::new(&slots)).collect(),
            used_databases: 0,
            hasher: Hasher::new(seed),
            rng: Rng::new(seed ^ u64::from(slots.start)),
            sampler: Sampler::default(),
            adaptive: Adaptive::default(),
            stats: Stats::default(),
            recorder: Recorder::default(),
            usage: None,
            expiry_db: 0,
            changes: Changes::default(),
            removals: Removals::default(),
            compressor: Compressor::default(),
            tiering: Tiering::default(),
            expiry_mode: ExpiryMode::Own,
            checked_out: vec![0; databases],
            lent: HashMap::new(),
            absent_tables: Vec::new(),
            claims: Claims::default(),
            strays: None,
            epoch: 0,
            snapshot: None,
            slots: slots.collect(),
        }
    }

    /// Returns a view of one database at the [simulated](Now::simulated) time `now_ms`.
    #[inline]
    pub fn view<'a>(&'a mut self, db: usize, now_ms: u64, policy: &'a Policy) -> KeyView<'a> {
        self.view_at(db, Now::simulated(now_ms), policy)
    }

    /// Returns a view of one database at the time `now`.
    #[inline]
    pub fn view_at<'a>(&'a mut self, db: usize, now: Now, policy: &'a Policy) -> KeyView<'a> {
        KeyView::new(self, db, now, policy)
    }

    /// Sets whether expired and evicted keys are recorded in `removals`.
    pub fn log_removals(&mut self, on: bool) {
        self.removals.set_enabled(on);
    }

    /// Sets how expired keys are treated.
    pub fn set_expiry_mode(&mut self, mode: ExpiryMode) {
        self.expiry_mode = mode;
    }

    pub fn databases(&self) -> usize {
        self.tables.len()
    }

    /// Returns a number above those of all databases that have keys.
    pub(crate) fn used_databases(&self) -> usize {
        self.used_databases
    }

    /// Must be called when a database gets keys.
    #[inline]
    pub(super) fn note_used(&mut self, db: usize) {
        self.used_databases = self.used_databases.max(db + 1);
    }

    pub(super) fn used_tables(&self) -> &[Table] {
        debug_assert!(self.tables[self.used_databases..].iter().all(|table| table.len() == 0));
        &self.tables[..self.used_databases]
    }

    /// Returns the slots that this shard owns.
    pub fn slots(&self) -> &SlotSet {
        &self.slots
    }

    /// Returns the number of keys in a database, including expired keys that have not been removed yet.
    pub fn len(&self, db: usize) -> usize {
        self.absent_table(db).map_or(self.tables[db].len(), |absent| absent.stats.keys)
    }

    pub fn is_empty(&self, db: usize) -> bool {
        self.len(db) == 0
    }

    pub fn db_stats(&self, db: usize, now_ms: u64) -> DbStats {
        if let Some(absent) = self.absent_table(db) {
            return absent.stats;
        }
        let table = &self.tables[db];
        DbStats {
            keys: table.len() + self.checked_out[db],
            expires: table.volatile(),
            average_ttl_ms: table.average_ttl_ms(now_ms),
            with_expiring_fields: table.field_expiries.hashes(),
        }
    }

    /// Returns the number of keys that a policy could evict: all keys, or only keys with an expiry.
    pub fn evictable(&self, only_volatile: bool) -> usize {
        let present = self.used_tables().iter().map(|table| (table.volatile(), table.len()));
        let absent = self.absent_tables.iter().map(|absent| (absent.stats.expires, absent.stats.keys));
        present.chain(absent).map(|(volatile, all)| if only_volatile { volatile } else { all }).sum()
    }

    pub fn stats(&self) -> Stats {
        self.stats
    }

    /// Sets the hits and misses back to an earlier reading, for a read that will run again.
    pub(crate) fn forget_lookups_since(&mut self, earlier: Stats) {
        self.stats.hits = earlier.hits;
        self.stats.misses = earlier.misses;
    }

    pub fn reset_stats(&mut self) {
        self.stats = Stats::default();
        self.recorder.reset_stats();
    }

    /// Returns a database's memory overhead in bytes: its segments and directory, excluding the entries.
    pub fn overhead_bytes(&self, db: usize) -> usize {
        self.tables[db].overhead_bytes()
    }

    pub fn segments(&self, db: usize) -> usize {
        self.tables[db].segments()
    }

    /// Exchanges two databases.
    pub fn swap_db(&mut self, a: usize, b: usize) {
        self.tables.swap(a, b);
        self.note_used(a.max(b));
        self.recorder.record_flush(a);
        self.recorder.record_flush(b);
        self.restart_snapshot_walk();
        self.compressor.request_pass();
        self.sampler.clear();
    }

    /// Empties a database in constant time. The caller frees the contents by dropping the returned garbage.
    pub fn flush(&mut self, db: usize) -> Garbage {
        self.sampler.clear();
        let table = std::mem::replace(&mut self.tables[db], Table::new(&self.slots.span()));
        if table.len() > 0 {
            self.recorder.record_flush(db);
        }
        self.retire_table(table)
    }

    /// Empties all databases in constant time.
    pub fn flush_all(&mut self) -> Garbage {
        let tables = (0..self.tables.len()).flat_map(|db| self.flush(db).tables);
        Garbage::new(tables.collect())
    }

    /// Returns a random unexpired key, or `None` if there is none. As in Redis, a replica on which all keys have an
    /// expiry may return an expired key. Removes no expired keys, because they may be locked or lent to another shard.
    pub fn random_key(&mut self, db: usize, now_ms: u64) -> Option<&[u8]> {
        let table = &self.tables[db];
        let mut last = table.pick(&mut self.rng)?;
        for _ in 0..MAX_RANDOM_KEY_ATTEMPTS {
            if !table.entry(last).is_due(now_ms) {
                return Some(table.entry(last).key());
            }
            last = table.pick(&mut self.rng)?;
        }
        if self.expiry_mode != ExpiryMode::Own && table.volatile() == table.len() {
            return Some(table.entry(last).key());
        }
        let from = self.hasher.position(table.entry(last).key());
        let place = table.find_live(from, now_ms).or_else(|| table.find_live(0, now_ms))?;
        Some(table.entry(place).key())
    }

    /// Returns a key's type and value, or `None` if it is absent or expired. Removes nothing, so the caller need not
    /// hold the key's lock.
    pub fn peek(&self, db: usize, hash: KeyHash, key: &[u8], now_ms: u64) -> Option<(Kind, Held<'_>)> {
        let table = &self.tables[db];
        let entry = table.entry(table.find(hash, key)?);
        (!entry.is_due(now_ms)).then(|| (entry.kind(), entry.value()))
    }

    /// Returns the memory of a key without compression, or `None` if another shard owns or has borrowed it.
    pub(crate) fn bytes_of_key(&self, db: usize, key: &[u8]) -> Option<usize> {
        let hash = self.hasher.hash(key);
        let table = self.tables.get(db).filter(|_| self.slots().contains(hash.slot))?;
        match table.find(hash, key).map(|place| table.entry(place)) {
            Some(entry) if entry.is_lent() => None,
            Some(entry) => Some(match entry.value() {
                Held::Warm(ValueRef::Compressed(text)) => text.plain_len(),
                Held::Cold(stub) => stub.max_plain_len(),
                Held::Warm(ValueRef::Str(_) | ValueRef::Packed(..) | ValueRef::Object(_)) => entry.heap_bytes(),
            }),
            None => Some(0),
        }
    }

    /// Inserts an entry whose key is absent.
    #[inline]
    pub(super) fn insert(&mut self, db: usize, hash: KeyHash, mut entry: Entry) -> EntryPlace {
        self.before_insert(db, hash, &mut entry);
        self.note_used(db);
        self.tables[db].insert(&self.hasher, hash, entry)
    }

    /// Removes and returns the entry at `place`.
    #[inline]
    pub(super) fn remove(&mut self, db: usize, place: EntryPlace, hash: KeyHash) -> Entry {
        self.before_change(db, place);
        self.tables[db].remove(place, hash)
    }

    /// Counts the keys of a database in these slots.
    pub fn count_in_slots(&self, db: usize, slots: RangeInclusive<u16>) -> usize {
        let mut count = 0;
        for (segment, covered) in self.tables[db].segments_of(*slots.start()..slots.end() + 1) {
            count += if slots.contains(covered.start()) && slots.contains(covered.end()) {
                segment.len()
            } else {
                segment.iter().filter(|entry| slots.contains(&slot_of(entry.key()))).count()
            };
        }
        count
    }

    /// Returns any unexpired key of a database in these slots.
    pub fn live_key_in_slots(&self, db: usize, slots: RangeInclusive<u16>, now_ms: u64) -> Option<&[u8]> {
        self.entries_in(db, slots).find(|entry| !entry.is_due(now_ms)).map(Entry::key)
    }

    /// Counts the keys per slot, summed over all databases. A segment that spans several slots is read once.
    pub fn count_by_slot(&self, slots: Range<u16>) -> Vec<u64> {
        let mut counts = vec![0; slots.len()];
        let mut add = |slot: u16, keys: usize| {
            if slots.contains(&slot) {
                counts[usize::from(slot - slots.start)] += keys as u64;
            }
        };
        for table in self.tables.iter().filter(|table| table.len() > 0) {
            for (segment, covered) in table.segments_of(slots.clone()) {
                if covered.start() == covered.end() {
                    add(*covered.start(), segment.len());
                } else {
                    segment.iter().for_each(|entry| add(slot_of(entry.key()), 1));
                }
            }
        }
        counts
    }

    /// Emits up to `limit` keys of a database in a slot, for CLUSTER GETKEYSINSLOT.
    pub fn keys_in_slot(&self, db: usize, slot: u16, limit: usize, emit: impl FnMut(&[u8])) {
        self.entries_in(db, slot..=slot).take(limit).map(Entry::key).for_each(emit);
    }

    /// Returns whether any database has a key in the slot.
    pub fn has_keys_in(&self, slot: u16) -> bool {
        self.any_used_slot(slot..=slot).is_some()
    }

    /// Returns one of these slots in which any database has a key.
    pub(crate) fn any_used_slot(&self, slots: RangeInclusive<u16>) -> Option<u16> {
        let mut used = (0..self.used_databases).filter(|db| !self.is_empty(*db));
        used.find_map(|db| self.entries_in(db, slots.clone()).next()).map(|entry| slot_of(entry.key()))
    }

    fn entries_in(&self, db: usize, slots: RangeInclusive<u16>) -> impl Iterator<Item = &Entry> {
        let segments = self.tables[db].segments_of(*slots.start()..slots.end() + 1);
        segments.flat_map(|(segment, _)| segment.iter()).filter(move |entry| slots.contains(&slot_of(entry.key())))
    }

    /// Calls `visit` with the key, value and expiry of about `budget` keys, in position order. Skips expired keys.
    pub fn for_each_from(
        &self,
        db: usize,
        cursor: u64,
        budget: usize,
        now_ms: u64,
        mut visit: impl FnMut(&[u8], Held<'_>, Option<u64>),
    ) -> Next {
        self.walk(db, cursor, SLOTS, budget, |entry| {
            if !entry.is_due(now_ms) {
                visit(entry.key(), entry.value(), entry.expire_at_ms());
            }
        })
    }
}

/// Data removed by FLUSHDB or FLUSHALL and not yet freed. It must stay on its keyspace's thread.
#[derive(Debug)]
pub struct Garbage {
    tables: Vec<Table>,
}

impl Garbage {
    pub(super) fn new(tables: Vec<Table>) -> Garbage {
        Garbage { tables }
    }

    /// Returns the number of entries left to free.
    pub fn entries(&self) -> usize {
        self.tables.iter().map(Table::len).sum()
    }

    /// Frees about `budget` entries, one segment at a time. Returns whether more remain.
    pub fn drop_some(&mut self, budget: usize) -> bool {
        let mut freed = 0;
        while freed < budget {
            let Some(table) = self.tables.last_mut() else { return false };
            match table.pop_segment() {
                // An empty segment also counts as work.
                Some(segment) => freed += segment.len().max(1),
                None if table.field_expiries.drop_some(budget) => return true,
                None => drop(self.tables.pop()),
            }
        }
        !self.tables.is_empty()
    }
}
