//! Key expiry, both lazy (on access) and by the active expiry cycle, which `shard/data/background.rs` runs.
//!
//! As in Redis, a key is *due* (expired) once the current time is strictly later than its expiry.
//!
//! The cycle walks the segments of all databases in position order and resumes where it stopped. It skips a database in
//! which nothing can be due (`next_due_ms`), and spends one comparison on such a segment (`earliest_ms`).

use super::Keyspace;
use super::changes::{ChangeKind, Changes, EventClass};
use super::entry::Entry;
use super::hash::{Hasher, KeyHash};
use super::segment::NEVER;
use super::table::{EntryPlace, Table};
use crate::slots::SLOTS;

/// The result of one step of the active expiry cycle.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ExpireProgress {
    /// Keys removed.
    pub expired: usize,
    /// Hash fields removed.
    pub fields: usize,
    /// Segments and entries examined, which count against the budget.
    pub steps: usize,
    /// Whether all databases were scanned to the end and nothing else can be due.
    pub complete: bool,
}

/// How expired keys are treated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ExpiryMode {
    /// An expired key is removed when it is encountered.
    #[default]
    Own,
    /// An expired key is invisible but not removed. For reads on a replica, where only the primary removes keys.
    Hidden,
    /// An expired key is treated as live. For commands replicated from the primary.
    Ignored,
    /// An expired key is treated as live, but the command is checked like any client's. For CLIENT IMPORT-SOURCE.
    Imported,
}

impl ExpiryMode {
    /// Returns whether expired keys and fields count as live.
    #[inline]
    pub(super) fn keeps_expired(self) -> bool {
        matches!(self, ExpiryMode::Ignored | ExpiryMode::Imported)
    }
}

/// Weight of the previous value in the moving average for `expired_stale_perc`. As in Redis, each cycle contributes
/// 1/20.
const STALE_HISTORY_WEIGHT: u64 = 19;
/// Maximum entries per database that [`Keyspace::estimate_due`] reads, so that it does not stall a large shard.
const DUE_SAMPLE_ENTRIES: usize = 8192;

#[inline]
pub(super) fn is_due(at_ms: u64, now_ms: u64) -> bool {
    at_ms < now_ms
}

impl Entry {
    /// Returns whether the key has expired.
    #[inline]
    pub(super) fn is_due(&self, now_ms: u64) -> bool {
        self.expire_at_ms().is_some_and(|at_ms| is_due(at_ms, now_ms))
    }
}

impl Keyspace {
    /// Estimates how many expired keys are still stored, as on a replica that has lost its primary. Exact for small
    /// databases.
    pub fn estimate_due(&self, now_ms: u64) -> usize {
        let estimate = |table: &Table| {
            let (mut entries, mut volatile, mut due) = (0, 0, 0);
            for (segment, _) in table.segments_of(0..SLOTS).filter(|(segment, _)| segment.volatile() > 0) {
                entries += segment.len();
                volatile += segment.volatile();
                due += segment.iter().filter(|entry| entry.is_due(now_ms)).count();
                if entries >= DUE_SAMPLE_ENTRIES {
                    break;
                }
            }
            table.volatile() * due / volatile.max(1)
        };
        self.tables.iter().filter(|table| is_due(table.next_due_ms, now_ms)).map(estimate).sum()
    }

    /// Removes expired keys for about `budget` steps (segments or entries examined), if the expiry mode allows.
    /// `is_unlocked` returns whether a key is unlocked. Locked keys are left for a later call.
    pub fn expire_some(&mut self, now_ms: u64, budget: usize, is_unlocked: impl Fn(KeyHash) -> bool) -> ExpireProgress {
        let mut progress = ExpireProgress::default();
        if self.expiry_mode != ExpiryMode::Own {
            return ExpireProgress { complete: true, ..progress };
        }
        // Expiring hash fields gets at most half of the budget, so that it cannot starve the expiry of keys.
        let no_fields_left = self.expire_due_fields(now_ms, budget / 2, &is_unlocked, &mut progress);
        let mut looked_at = 0;
        let mut idle_dbs = 0;
        while idle_dbs < self.used_databases && progress.steps < budget {
            let db = self.expiry_db % self.used_databases;
            if !is_due(self.tables[db].next_due_ms, now_ms) {
                idle_dbs += 1;
                self.expiry_db = (db + 1) % self.used_databases;
                continue;
            }
            idle_dbs = 0;
            looked_at += self.expire_segment(db, now_ms, &is_unlocked, &mut progress);
        }
        progress.complete = idle_dbs == self.used_databases && no_fields_left;
        self.stats.expired += progress.expired as u64;
        // If the cycle finished without examining any key, the average gets a sample of 0% expired keys.
        if looked_at > 0 || progress.complete {
            let share = progress.expired as u64 * 10_000 / looked_at.max(1) as u64;
            let past = self.stats.expired_stale_basis_points;
            self.stats.expired_stale_basis_points = (past * STALE_HISTORY_WEIGHT + share) / (STALE_HISTORY_WEIGHT + 1);
        }
        progress
    }

    /// Expires the due keys of the next segment. Returns the number of keys with an expiry that it examined.
    fn expire_segment(
        &mut self,
        db: usize,
        now_ms: u64,
        is_unlocked: &impl Fn(KeyHash) -> bool,
        progress: &mut ExpireProgress,
    ) -> usize {
        let table = &mut self.tables[db];
        let at = table.walk_at;
        if at == 0 {
            table.walk_earliest_ms = NEVER;
        }
        let at = table.clamp_position(at);
        let (number, last) = table.segment_at(at);
        progress.steps += 1;
        let mut earliest = table.segment(number).earliest_ms;
        let mut looked_at = 0;
        if is_due(earliest, now_ms) {
            let segment = table.segment(number);
            looked_at = segment.volatile();
            progress.steps += looked_at;
            let can_expire = |entry: &Entry| {
                // An entry that is lent to another shard cannot be removed until that shard returns it.
                entry.is_due(now_ms) && !entry.is_lent() && is_unlocked(self.hasher.hash(entry.key()))
            };
            let due = |bucket: &usize| segment.get(*bucket).is_some_and(can_expire);
            let due: Vec<usize> = (0..segment.len()).filter(due).collect();
            // Iterate in reverse, because a removal moves the last entry into the gap.
            for bucket in due.iter().rev() {
                let place = EntryPlace { segment: number, bucket: *bucket };
                self.before_change(db, place);
                let entry = self.tables[db].take(place);
                if let Some(deadline) = entry.field_expiry() {
                    let hash = self.hasher.hash(entry.key());
                    self.tables[db].field_expiries.note(hash, Some(deadline), None);
                }
                self.removals.note(db, entry.key());
                note_expired(&mut self.changes, &self.hasher, db, entry.key());
            }
            progress.expired += due.len();
            let table = &mut self.tables[db];
            earliest = table.recompute_earliest_expiry(number);
            if !due.is_empty() {
                table.shrink_or_merge(at);
            }
        }
        let table = &mut self.tables[db];
        table.walk_earliest_ms = table.walk_earliest_ms.min(earliest);
        match table.position_after(last) {
            Some(next) => table.walk_at = next,
            None => {
                // The cycle has visited every segment. `walk_earliest_ms` also accounts for expiries that were set
                // during the pass, so it is a lower bound for the whole table.
                table.next_due_ms = table.walk_earliest_ms;
                table.walk_at = 0;
                self.expiry_db = (db + 1) % self.used_databases;
            }
        }
        looked_at
    }

    /// Returns whether the entry has expired and must be treated as absent. Removes it if the expiry mode allows and it
    /// is not lent to another shard.
    #[inline]
    pub(super) fn remove_if_due(&mut self, db: usize, place: EntryPlace, now_ms: u64) -> bool {
        match self.tables[db].entry(place).expire_at_ms() {
            Some(at_ms) if is_due(at_ms, now_ms) => self.handle_expired(db, place),
            Some(_) | None => false,
        }
    }

    #[cold]
    fn handle_expired(&mut self, db: usize, place: EntryPlace) -> bool {
        match self.expiry_mode {
            ExpiryMode::Own => {
                self.remove_expired(db, place);
                true
            }
            ExpiryMode::Hidden => true,
            ExpiryMode::Ignored | ExpiryMode::Imported => false,
        }
    }

    /// Removes the key with this hash if its expiry equals `at_ms`, which is in the past. The expiry mode is ignored.
    pub fn expire_at(&mut self, db: usize, hash: KeyHash, at_ms: u64) {
        if let Some(place) = self.tables[db].find_hash(&self.hasher, hash)
            && self.tables[db].entry(place).expire_at_ms() == Some(at_ms)
        {
            self.remove_expired(db, place);
        }
    }

    fn remove_expired(&mut self, db: usize, place: EntryPlace) {
        if self.tables[db].entry(place).is_lent() {
            return;
        }
        let hash = self.hasher.hash(self.tables[db].entry(place).key());
        let entry = self.remove(db, place, hash);
        self.stats.expired += 1;
        self.removals.note(db, entry.key());
        note_expired(&mut self.changes, &self.hasher, db, entry.key());
    }
}

pub(super) fn note_expired(changes: &mut Changes, hasher: &Hasher, db: usize, key: &[u8]) {
    if changes.is_recording() {
        let hash = hasher.hash(key);
        changes.note(db, hash, key, ChangeKind::Modified);
        changes.note(db, hash, key, ChangeKind::Event(EventClass::Expired, "expired"));
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Expiry, NewStr, Policy};
    use super::*;
    use crate::base::clock::Now;

    fn filled_keyspace(keys: usize, expiry: impl Fn(usize) -> Expiry) -> Keyspace {
        let mut space = Keyspace::new(0..SLOTS, 16, 7);
        let policy = Policy::default();
        for n in 0..keys {
            let mut view = space.view(n % 3, 0, &policy);
            view.set_string(format!("key:{n}").as_bytes(), NewStr::Copy(b"value"), expiry(n));
        }
        space
    }

    #[test]
    fn removes_exactly_the_expired_keys() {
        let mut space =
            filled_keyspace(30_000, |n| if n % 2 == 0 { Expiry::AtMs(1000 + n as u64) } else { Expiry::None });
        for now_ms in [500, 1000, 1001, 5000, 20_000, 40_000] {
            let mut rounds = 0;
            while !space.expire_some(now_ms, 500, |_| true).complete {
                rounds += 1;
                assert!(rounds < 10_000);
            }
            let due = (0..30_000).filter(|n| n % 2 == 0 && 1000 + n < now_ms).count();
            assert_eq!(space.stats().expired, due as u64);
            assert_eq!((0..16).map(|db| space.len(db)).sum::<usize>(), 30_000 - due);
        }
        assert_eq!((0..16).map(|db| space.db_stats(db, 0).expires).sum::<usize>(), 0);
        assert!(space.stats().expired_stale_basis_points > 0);
    }

    #[test]
    fn estimates_the_number_of_expired_keys() {
        let expiry = |n| [Expiry::None, Expiry::AtMs(1000), Expiry::AtMs(2000), Expiry::AtMs(2000)][n % 4];
        let small = filled_keyspace(400, expiry);
        assert_eq!([1000, 1001, 2001].map(|now_ms| small.estimate_due(now_ms)), [0, 100, 300]);
        let large = filled_keyspace(60_000, expiry);
        assert!(large.estimate_due(1001).abs_diff(15_000) < 1500);
        assert_eq!(large.estimate_due(2001), 45_000);
    }

    #[test]
    fn the_cycle_does_no_work_when_no_key_can_have_expired() {
        let mut space = filled_keyspace(10_000, |n| if n < 100 { Expiry::AtMs(5000) } else { Expiry::None });
        assert_eq!(
            space.expire_some(4999, 1000, |_| true),
            ExpireProgress { complete: true, ..ExpireProgress::default() }
        );
        while !space.expire_some(6000, 100, |_| true).complete {}
        assert_eq!(
            space.expire_some(7000, 1000, |_| true),
            ExpireProgress { complete: true, ..ExpireProgress::default() }
        );
    }

    #[test]
    fn an_expiry_set_in_an_already_scanned_segment_is_not_missed() {
        let mut space = filled_keyspace(20_000, |n| Expiry::AtMs(10_000 + n as u64));
        let policy = Policy::default();
        // Stop the walk in the middle of the first database.
        assert!(!space.expire_some(15_000, 200, |_| true).complete);
        for n in 19_000..19_300 {
            assert!(space.view(n % 3, 0, &policy).set_expire_at_ms(format!("key:{n}").as_bytes(), Some(14_000)));
        }
        while !space.expire_some(15_000, 200, |_| true).complete {}
        let left: usize = (0..16).map(|db| space.len(db)).sum();
        let due = (0..20_000).filter(|n| 10_000 + n < 15_000).count();
        assert_eq!(left, 20_000 - due - 300);
    }

    fn removals(space: &mut Keyspace) -> Vec<(usize, String)> {
        let mut removals = Vec::new();
        space.removals.for_each_command(|db, words| {
            assert_eq!((words.len(), words[0]), (2, b"DEL".as_slice()));
            removals.push((db, String::from_utf8_lossy(words[1]).into_owned()));
        });
        space.removals.clear();
        removals
    }

    #[test]
    fn automatic_removals_are_recorded_for_the_journal() {
        let mut space = filled_keyspace(3, |n| Expiry::AtMs(1000 + n as u64));
        let policy = Policy { kind: super::super::PolicyKind::AllKeysRandom, ..Policy::default() };
        assert!(!space.view(0, 2000, &policy).exists(b"key:0"));
        assert_eq!(removals(&mut space), [], "recording is off");
        space.log_removals(true);
        assert!(!space.view(1, 2000, &policy).exists(b"key:1"));
        space.view(0, 0, &policy).set_string(b"key:3", NewStr::Int(1), Expiry::AtMs(1000));
        // An expired key is deleted before it is overwritten, so neither the primary nor its replicas keep the old
        // expiry.
        space.view(0, 2000, &policy).set_string(b"key:3", NewStr::Int(2), Expiry::Keep);
        assert_eq!(space.view(0, 2000, &policy).expire_at_ms(b"key:3"), Some(None));
        assert_eq!(removals(&mut space), [(1, "key:1".into()), (0, "key:3".into())]);
        assert_eq!(space.expire_some(2000, 100, |_| true).expired, 1);
        assert_eq!(removals(&mut space), [(2, "key:2".into())]);
        assert_eq!(space.evict_one(&policy, 2000, |_| true).map(|evicted| evicted.db), Some(0));
        assert_eq!(removals(&mut space), [(0, "key:3".into())]);
        space.view(0, 0, &policy).set_string(b"key:4", NewStr::Int(1), Expiry::None);
        assert!(space.view(0, 0, &policy).remove(b"key:4"));
        assert_eq!(removals(&mut space), [], "a command's deletions are not recorded");
    }

    #[test]
    fn borrowed_keys_follow_the_executing_shards_expiry_mode() {
        let mut space = filled_keyspace(0, |_| Expiry::None);
        let mut other = filled_keyspace(1, |_| Expiry::AtMs(1000));
        let policy = Policy::default();
        let hash = other.hasher().hash(b"key:0");
        for (mode, seen) in [(ExpiryMode::Own, false), (ExpiryMode::Hidden, false), (ExpiryMode::Ignored, true)] {
            let mut borrowed = space.new_for_borrowed();
            space.set_expiry_mode(mode);
            space.log_removals(true);
            // The key expires after it is borrowed. A view of `space`, which owns all slots, would never look among the
            // borrowed keys, so the test reads `borrowed` directly.
            borrowed.insert_borrowed(0, hash, other.check_out(0, hash, b"key:0", Now::simulated(0), true), true);
            let _ = space.view(0, 2000, &policy).with_borrowed(&mut borrowed);
            assert_eq!(borrowed.view(0, 2000, &policy).exists(b"key:0"), seen);
            assert_eq!(borrowed.len(0), usize::from(mode != ExpiryMode::Own));
            assert_eq!(removals(&mut borrowed).len(), usize::from(mode == ExpiryMode::Own));
            other.check_in(0, hash, borrowed.remove_borrowed(0, hash, b"key:0"), true);
            other.view(0, 0, &policy).set_string(b"key:0", NewStr::Int(1), Expiry::AtMs(1000));
        }
    }

    #[test]
    fn a_replica_does_not_remove_expired_keys() {
        let mut space = filled_keyspace(2000, |_| Expiry::AtMs(1000));
        let policy = Policy::default();
        let (db, key) = (0, b"key:0");
        space.log_removals(true);
        space.set_expiry_mode(ExpiryMode::Hidden);
        assert_eq!(
            space.expire_some(2000, 100, |_| true),
            ExpireProgress { complete: true, ..ExpireProgress::default() }
        );
        {
            let mut view = space.view(db, 2000, &policy);
            assert!(!view.exists(key) && view.string(key).is_ok_and(|value| value.is_none()));
            assert!(view.meta(key).is_none() && view.expire_at_ms(key).is_none() && view.copy(key).is_none());
        }
        assert_eq!((space.stats().misses, space.stats().hits, space.stats().expired), (2, 0, 0));
        assert_eq!(space.scan(db, 0, usize::MAX, 2000, |met| assert!(met.is_due)), super::super::Next::End);
        assert!(space.random_key(db, 2000).is_some(), "as a last resort");
        let hash = space.hasher().hash(key);
        assert!(space.remove_due_key(db, hash, key, 2000));
        let visit = space.check_out(db, hash, key, Now::simulated(2000), true);
        assert!(matches!(visit, super::super::Borrowed::Moved(_)), "the expired entry must be checked out too");
        space.check_in(db, hash, visit, true);
        space.set_expiry_mode(ExpiryMode::Ignored);
        {
            let mut view = space.view(db, 2000, &policy);
            assert!(view.exists(key));
            view.set_string(key, NewStr::Copy(b"new"), Expiry::Keep);
            assert_eq!(view.expire_at_ms(key), Some(Some(1000)));
            assert!(view.string_bytes_mut(key, 4).is_ok_and(|bytes| bytes == b"new\0"));
            assert!(view.remove(key));
        }
        assert_eq!((0..16).map(|db| space.len(db)).sum::<usize>(), 1999);
        assert_eq!((removals(&mut space).len(), space.stats().expired), (0, 0));
        space.set_expiry_mode(ExpiryMode::Own);
        while !space.expire_some(2000, 100, |_| true).complete {}
        assert_eq!((space.len(0), removals(&mut space).len()), (0, 1999));
    }
}
