//! Client-side caching of keys that one shard has lent to another for writing.
//!
//! The owning shard learns of a change only when the key is returned, and by then the writer's reply and messages are
//! in flight. A copy of the key's readers (the tracking clients that have read it) therefore travels with the key, and
//! the borrowing shard sends the invalidations.
//!
//! Invariants
//! - While a key is lent for writing, only the borrower's client can read it, and the borrower adds that client to the
//!   copy.
//! - After a change, the returned copy replaces the owner's readers. Without a change, the owner keeps its own.
//! - A shard that lends whole tables of keys lends its tracking table itself, and records no reads until it is back.

use super::{Invalidator, Tracking};
use crate::keyspace::{ChangeKind, Changes, Keyspace};
use crate::shard::Env;
use crate::shard::data::key_changes::{Author, with_causes};
use crate::tracking::{Place, Reader, Table};
use crate::transaction::checkout::CheckOut;

// Methods for the shard that owns the keys

impl Tracking {
    /// For each key that is lent for writing, copies the tracking clients that have read it into `checkout` (the
    /// request to lock and borrow the keys).
    pub(crate) fn lend_readers(&self, checkout: &mut CheckOut) {
        let copy = |(slot, key): (u16, &[u8])| Some((key.into(), self.table.readers(slot, key)?.clone()));
        checkout.readers = checkout.writable_keys().filter_map(copy).collect();
    }

    /// For a lent key that was changed, keeps only the tracking clients that read the key after the change.
    pub(crate) fn restore_readers(&mut self, env: &Env, checkout: &CheckOut, key: &[u8]) {
        self.table.take(key);
        if let Some(readers) = checkout.readers.get(key) {
            env.shared.tracking.cached.add(key);
            readers.for_each(|reader| self.table.remember(key, reader));
        }
    }

    /// Gives up the tracking table, unless it is lent already.
    pub(crate) fn lend_table(&mut self) -> Option<Box<Table>> {
        self.lent_table_has_keys.is_none().then(|| {
            self.lent_table_has_keys = Some(!self.table.is_empty());
            Box::new(std::mem::take(&mut self.table))
        })
    }

    pub(crate) fn take_back_table(&mut self, table: Table) {
        debug_assert!(self.table.is_empty(), "a read was recorded while the table was lent");
        (self.table, self.lent_table_has_keys) = (table, None);
    }
}

// Methods for the shard that borrows the keys

impl Tracking {
    pub(crate) fn borrow_table(&mut self, owner: usize, table: Box<Table>) {
        self.borrowed_tables.insert(owner, table);
    }

    pub(crate) fn return_table(&mut self, owner: usize) -> Box<Table> {
        self.borrowed_tables.remove(&owner).unwrap_or_default()
    }

    #[inline]
    pub(crate) fn borrow_readers(&mut self, checkout: &mut CheckOut) {
        if !checkout.readers.is_empty() {
            self.borrowed.extend(std::mem::take(&mut checkout.readers));
        }
    }

    #[inline]
    pub(crate) fn return_readers(&mut self, checkout: &mut CheckOut) {
        if self.borrowed.is_empty() {
            return;
        }
        checkout.readers = checkout.writable_keys().filter_map(|(_, key)| self.borrowed.remove_entry(key)).collect();
    }

    /// Records a tracking client as a reader of each of `keys` that is borrowed for writing.
    pub(super) fn remember_borrowed_reads(
        &mut self,
        space: &Keyspace,
        database: usize,
        keys: &[Box<[u8]>],
        reader: Reader,
    ) {
        for key in keys.iter().filter(|key| space.may_change(database, space.hasher().hash(key))) {
            self.borrowed.entry(key.clone()).or_default().add(reader);
        }
    }
}

impl Invalidator<'_> {
    /// Invalidates the borrowed keys that `changes` reports as modified, once per record.
    pub(crate) fn invalidate_borrowed_in(&mut self, changes: &mut Changes, author: Option<Author>) {
        let records = changes.unseen();
        let Tracking { borrowed, borrowed_tables, prefixes, .. } = &*self.tracking;
        if borrowed.is_empty() && prefixes.is_empty() && borrowed_tables.values().all(|table| table.is_empty()) {
            return;
        }
        for (change, key, cause) in with_causes(records).filter(|(change, ..)| change.what == ChangeKind::Modified) {
            let readers = match self.tracking.borrowed_tables.get_mut(&self.env.slots.shard_of(change.hash.slot)) {
                Some(table) => table.take(key),
                None => self.tracking.borrowed.remove(key),
            };
            self.invalidate_for(readers, key, author, Place::Last, cause);
        }
    }
}
