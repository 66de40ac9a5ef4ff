//! All databases of one shard, with the figures INFO shows of them.

use std::ops::{Range, RangeInclusive};

use hashbrown::HashMap;

use super::KeyView;
use super::changes::Changes;
use super::claims::{Claims, Strays};
use super::entry::Entry;
use super::eviction::{Policy, Sampler};
use super::expiry::ExpiryMode;
use super::hash::{Dice, Hasher, KeyHash};
use super::removals::Removals;
use super::scan::Next;
use super::snapshot::Snapshot;
use super::table::{EntryPlace, Table};
use crate::slots::{SLOTS, SlotSet, slot_of};
use crate::types::value::{Kind, ValueRef};

/// Expired keys that RANDOMKEY meets before it looks for the next that has not.
const RANDOM_TRIES: usize = 100;

/// What the keyspace has counted since it was made or reset.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Reading look-ups that found a key.
    pub hits: u64,
    /// Reading look-ups that did not.
    pub misses: u64,
    /// Keys removed because their time had passed.
    pub expired: u64,
    /// Fields of hashes removed because their time had passed.
    pub expired_fields: u64,
    /// Keys removed to free memory.
    pub evicted: u64,
    /// Payloads of RESTORE that were checked.
    pub checked_payloads: u64,
    /// Of the keys with an expiry that the active cycle looked at lately, the share that was due, in hundredths of a percent.
    pub expired_stale_basis_points: u64,
}

/// One database's line of INFO's keyspace section, for this shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DbStats {
    pub keys: usize,
    pub expires: usize,
    pub average_ttl_ms: u64,
    /// Hashes and sets with a field or member that expires.
    pub with_expiring_fields: usize,
}

/// The keyspace of one shard. Methods that take a database panic when there is no such database.
#[derive(Debug)]
pub struct Keyspace {
    /// The tables cover these and the gaps between them.
    pub(super) slots: SlotSet,
    pub(super) tables: Vec<Table>,
    pub(super) hasher: Hasher,
    pub(super) dice: Dice,
    pub(super) sampler: Sampler,
    pub(super) stats: Stats,
    /// The database the active expiry cycle is in.
    pub(super) expiry_db: usize,
    /// What was done to keys, while anybody watches.
    pub changes: Changes,
    /// What expired or was evicted, while a write log wants to know.
    pub removals: Removals,
    pub(super) expiry_mode: ExpiryMode,
    /// Entries of each database that are handed out to other cores.
    pub(super) away: Vec<usize>,
    /// How many aliases of each lent entry are with other cores, by database and hash.
    pub(super) lent: HashMap<(usize, u64), usize>,
    /// In a keyspace of borrowed keys: what was claimed of them.
    pub(super) claims: Claims,
    /// What the running command does to keys that it may not touch: nothing, as a rule.
    pub(super) strays: Option<Box<Strays>>,
    /// Of the last snapshot that was begun.
    pub(super) epoch: u64,
    /// The oldest snapshot of which marks may be left on entries.
    pub(super) stale_marks: Option<u64>,
    /// The one that runs.
    pub(super) snapshot: Option<Box<Snapshot>>,
}

impl Keyspace {
    /// An empty keyspace of a range of slots. The seed should be random and the same for all shards of the process.
    pub fn new(slots: Range<u16>, databases: usize, seed: u64) -> Self {
        Self {
            tables: (0..databases).map(|_| Table::new(&slots)).collect(),
            hasher: Hasher::new(seed),
            dice: Dice::new(seed ^ u64::from(slots.start)),
            sampler: Sampler::default(),
            stats: Stats::default(),
            expiry_db: 0,
            changes: Changes::default(),
            removals: Removals::default(),
            expiry_mode: ExpiryMode::Own,
            away: vec![0; databases],
            lent: HashMap::new(),
            claims: Claims::default(),
            strays: None,
            epoch: 0,
            stale_marks: None,
            snapshot: None,
            slots: slots.collect(),
        }
    }

    /// One database, at a moment in Unix milliseconds.
    pub fn view<'a>(&'a mut self, db: usize, now_ms: u64, policy: &'a Policy) -> KeyView<'a> {
        KeyView::new(self, db, now_ms, policy)
    }

    /// Whether keys that expire or are evicted are noted in `removals`.
    pub fn log_removals(&mut self, on: bool) {
        self.removals.turn(on);
    }

    /// What becomes of keys whose time has passed, from now on.
    pub fn set_expiry_mode(&mut self, mode: ExpiryMode) {
        self.expiry_mode = mode;
    }

    pub fn databases(&self) -> usize {
        self.tables.len()
    }

    /// The slots that belong to this shard.
    pub fn slots(&self) -> &SlotSet {
        &self.slots
    }

    /// Keys of a database, those that have expired but were not met yet included.
    pub fn len(&self, db: usize) -> usize {
        self.tables[db].len()
    }

    pub fn is_empty(&self, db: usize) -> bool {
        self.len(db) == 0
    }

    pub fn db_stats(&self, db: usize, now_ms: u64) -> DbStats {
        let table = &self.tables[db];
        DbStats {
            keys: table.len() + self.away[db],
            expires: table.volatile(),
            average_ttl_ms: table.average_ttl_ms(now_ms),
            with_expiring_fields: table.field_expiries.len(),
        }
    }

    /// Keys that a policy could evict: all, or those that expire.
    pub fn evictable(&self, only_volatile: bool) -> usize {
        self.tables.iter().map(|table| if only_volatile { table.volatile() } else { table.len() }).sum()
    }

    pub fn stats(&self) -> Stats {
        self.stats
    }

    pub fn reset_stats(&mut self) {
        self.stats = Stats::default();
    }

    /// Bytes of tables and directories of a database: its memory beside the entries.
    pub fn overhead_bytes(&self, db: usize) -> usize {
        self.tables[db].overhead_bytes()
    }

    pub fn segments(&self, db: usize) -> usize {
        self.tables[db].segments()
    }

    /// Exchanges two databases.
    pub fn swap_db(&mut self, a: usize, b: usize) {
        self.tables.swap(a, b);
        self.walk_again();
        self.sampler.clear();
    }

    /// Empties a database in constant time. What was in it is freed as the caller drops the garbage.
    pub fn flush(&mut self, db: usize) -> Garbage {
        self.sampler.clear();
        let table = std::mem::replace(&mut self.tables[db], Table::new(&self.slots.span()));
        self.let_go(table)
    }

    /// Empties all databases in constant time.
    pub fn flush_all(&mut self) -> Garbage {
        let tables = (0..self.tables.len()).flat_map(|db| self.flush(db).tables);
        Garbage::new(tables.collect())
    }

    /// A random key that has not expired, `None` when there is none. Where expired keys stay, it may be one of them if all keys have an expiry, as in Redis
    /// on a replica. None is removed: others may have the keys here locked, or lent.
    pub fn random_key(&mut self, db: usize, now_ms: u64) -> Option<&[u8]> {
        let table = &self.tables[db];
        let mut last = table.pick(&mut self.dice)?;
        for _ in 0..RANDOM_TRIES {
            if !table.entry(last).is_due(now_ms) {
                return Some(table.entry(last).key());
            }
            last = table.pick(&mut self.dice)?;
        }
        if self.expiry_mode != ExpiryMode::Own && table.volatile() == table.len() {
            return Some(table.entry(last).key());
        }
        let from = self.hasher.position(table.entry(last).key());
        let place = table.find_live(from, now_ms).or_else(|| table.find_live(0, now_ms))?;
        Some(table.entry(place).key())
    }

    /// What a key holds, `None` if nothing or if its time has passed. Removes nothing, so it is for those who do not hold the key's lock.
    pub fn peek(&self, db: usize, hash: KeyHash, key: &[u8], now_ms: u64) -> Option<(Kind, ValueRef<'_>)> {
        let table = &self.tables[db];
        let entry = table.entry(table.find(hash, key)?);
        (!entry.is_due(now_ms)).then(|| (entry.kind(), entry.value()))
    }

    /// Puts an entry whose key is not there.
    #[inline]
    pub(super) fn insert(&mut self, db: usize, hash: KeyHash, mut entry: Entry) -> EntryPlace {
        self.before_insert(db, hash, &mut entry);
        self.tables[db].insert(&self.hasher, hash, entry)
    }

    /// Takes out what is at a place.
    #[inline]
    pub(super) fn remove(&mut self, db: usize, place: EntryPlace, hash: KeyHash) -> Entry {
        self.before_change(db, place);
        self.tables[db].remove(place, hash)
    }

    /// The keys of a database in these slots.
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

    /// One of them that has not expired.
    pub fn live_key_in_slots(&self, db: usize, slots: RangeInclusive<u16>, now_ms: u64) -> Option<&[u8]> {
        self.entries_in(db, slots).find(|entry| !entry.is_due(now_ms)).map(Entry::key)
    }

    /// The keys of all databases in each of these slots. A segment that several of them share is read once.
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

    /// Up to so many keys of a database in a slot, for CLUSTER GETKEYSINSLOT.
    pub fn keys_in_slot(&self, db: usize, slot: u16, most: usize, emit: impl FnMut(&[u8])) {
        self.entries_in(db, slot..=slot).take(most).map(Entry::key).for_each(emit);
    }

    /// Whether any database has a key in a slot.
    pub fn has_keys_in(&self, slot: u16) -> bool {
        (0..self.databases()).any(|db| !self.is_empty(db) && self.entries_in(db, slot..=slot).next().is_some())
    }

    fn entries_in(&self, db: usize, slots: RangeInclusive<u16>) -> impl Iterator<Item = &Entry> {
        let segments = self.tables[db].segments_of(*slots.start()..slots.end() + 1);
        segments.flat_map(|(segment, _)| segment.iter()).filter(move |entry| slots.contains(&slot_of(entry.key())))
    }

    /// Visits keys in the order of positions, some `budget` of them: key, value, expiry. Expired keys are passed over.
    pub fn for_each_from(
        &self,
        db: usize,
        cursor: u64,
        budget: usize,
        now_ms: u64,
        mut visit: impl FnMut(&[u8], super::ValueRef<'_>, Option<u64>),
    ) -> Next {
        self.walk(db, cursor, SLOTS, budget, |entry| {
            if !entry.is_due(now_ms) {
                visit(entry.key(), entry.value(), entry.expire_at_ms());
            }
        })
    }
}

/// What FLUSHDB and FLUSHALL took out, not yet freed. Belongs to the thread of its keyspace.
#[derive(Debug)]
pub struct Garbage {
    tables: Vec<Table>,
}

impl Garbage {
    pub(super) fn new(tables: Vec<Table>) -> Garbage {
        Garbage { tables }
    }

    /// How many entries are left.
    pub fn entries(&self) -> usize {
        self.tables.iter().map(Table::len).sum()
    }

    /// Frees some `budget` entries, a segment at a time. Whether more is left.
    pub fn drop_some(&mut self, budget: usize) -> bool {
        let mut freed = 0;
        while freed < budget {
            let Some(table) = self.tables.last_mut() else { return false };
            match table.pop_segment() {
                // A segment without entries is work too.
                Some(segment) => freed += segment.len().max(1),
                None if table.field_expiries.drop_some(budget) => return true,
                None => drop(self.tables.pop()),
            }
        }
        !self.tables.is_empty()
    }
}
