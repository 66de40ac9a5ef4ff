//! Lends the whole table of one database to another shard, in constant time. The borrower holds the lock on all keys.
//!
//! Invariants
//! - The owner keeps an empty table in its place, so background work finds nothing to do. Key counts, which are read
//!   without a lock, stay as they were when the table left.
//! - A running snapshot gets each entry before it leaves the lent table, and does not end before the table is back.

use super::table::Table;
use super::{Borrowed, DbStats, KeyHash, Keyspace, Next, ScannedKey};

/// One database of another shard.
#[derive(Debug)]
pub(crate) struct LentTable {
    db: usize,
    /// Has the table as its only database.
    space: Box<Keyspace>,
    /// Whether a command has left a string that could be compressed.
    has_plain_strings: bool,
}

/// The owner's record of a lent table.
#[derive(Debug)]
pub(super) struct AbsentTable {
    db: usize,
    pub stats: DbStats,
    /// Whether the running snapshot has yet to write a part of the table.
    is_pending: bool,
    /// Whether background compression has run without the table.
    pub has_missed_compression: bool,
}

impl Keyspace {
    pub(crate) fn lend_table(&mut self, db: usize, now_ms: u64) -> LentTable {
        assert!(self.absent_table(db).is_none(), "a table has one borrower");
        debug_assert!(self.checked_out[db] == 0 && self.lent.is_empty(), "keys are checked out");
        let stats = self.db_stats(db, now_ms);
        let table = std::mem::replace(&mut self.tables[db], Table::new(&self.slots.span()));
        let snapshot = self.snapshot.as_mut().zip(table.cut).map(|(snapshot, cut)| Box::new(snapshot.branch(cut)));
        self.absent_tables.push(AbsentTable {
            db,
            stats,
            is_pending: snapshot.is_some(),
            has_missed_compression: false,
        });
        let space =
            Keyspace { tables: vec![table], hasher: self.hasher.clone(), snapshot, ..Keyspace::new(0..0, 0, 0) };
        LentTable { db, space: Box::new(space), has_plain_strings: false }
    }

    pub(crate) fn take_back_table(&mut self, LentTable { db, mut space, has_plain_strings }: LentTable) {
        assert_eq!(self.tables[db].len(), 0, "a key was written while its table was lent");
        if has_plain_strings || self.absent_table(db).is_some_and(|absent| absent.has_missed_compression) {
            self.compressor.request_pass();
        }
        self.tiering.spiller.expect_candidates();
        self.absent_tables.retain(|absent| absent.db != db);
        std::mem::swap(&mut self.tables[db], &mut space.tables[0]);
        self.note_used(db);
        // The snapshot may have been aborted meanwhile. A new one cannot start without the lock.
        match self.snapshot.as_mut().zip(space.snapshot) {
            Some((snapshot, branch)) => snapshot.join(*branch),
            None => self.tables[db].cut = None,
        }
    }

    pub(super) fn absent_table(&self, db: usize) -> Option<&AbsentTable> {
        self.absent_tables.iter().find(|absent| absent.db == db)
    }

    /// Returns whether the running snapshot cannot end before a lent table is back.
    /// It waits in the same way for the names of a selection.
    pub(crate) fn snapshot_awaits_table(&self) -> bool {
        self.absent_tables.iter().any(|absent| absent.is_pending) || self.awaits_selection()
    }
}

impl LentTable {
    pub(crate) fn db(&self) -> usize {
        self.db
    }

    /// Returns whether the owner's snapshot waits for this table.
    pub(crate) fn delays_snapshot(&self) -> bool {
        self.space.has_snapshot()
    }

    /// Moves a key, even an expired one, to the keyspace of borrowed keys, where commands can use it.
    pub(crate) fn check_out(&mut self, borrowed: &mut Keyspace, hash: KeyHash, key: &[u8]) {
        let entry = self.space.tables[0].find(hash, key).map(|place| self.space.remove(0, place, hash));
        borrowed.insert_borrowed(self.db, hash, entry.map_or(Borrowed::None, Borrowed::Moved), true);
    }

    /// Reverses [`LentTable::check_out`], with the key's current entry.
    pub(crate) fn check_in(&mut self, borrowed: &mut Keyspace, hash: KeyHash, key: &[u8]) {
        if let Borrowed::Moved(entry) = borrowed.remove_borrowed(self.db, hash, key) {
            self.has_plain_strings |= entry.compressible().is_some();
            self.space.insert(0, hash, entry);
        }
    }

    /// Sorts the segments in which a scan from `cursor` finds `count` entries.
    pub(crate) fn sort_for_scan(&mut self, cursor: u64, count: usize) {
        self.space.sort_for_scan(0, cursor, count);
    }

    /// Visits about `count` entries, starting at `cursor` and stopping before slot `end`.
    pub(crate) fn scan_below(
        &self,
        cursor: u64,
        end: u16,
        count: usize,
        now_ms: u64,
        emit: impl FnMut(ScannedKey<'_>),
    ) -> Next {
        self.space.scan_below(0, cursor, end, count, now_ms, emit)
    }
}
