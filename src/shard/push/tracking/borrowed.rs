//! Client-side caching of keys that one shard has lent to another for writing.
//!
//! The owner learns of a change only when the key is returned, and by then the writer's reply and messages are in
//! flight. A copy of the key's readers therefore travels with the key, and the borrower sends the invalidations.
//!
//! Invariants
//! - While a key is lent for writing, only the borrower's client can read it, and the borrower adds that client to the
//!   copy.
//! - After a change, the returned copy replaces the owner's readers. Without a change, the owner keeps its own.

use super::Caching;
use crate::keyspace::{ChangeKind, Changes};
use crate::shard::data::key_changes::{Author, with_causes};
use crate::shard::{Shard, ShardIo};
use crate::tracking::{Place, Reader};
use crate::transaction::checkout::CheckOut;

// On the owner

impl Shard {
    #[cold]
    pub(in crate::shard) fn lend_readers(&mut self, io: &mut ShardIo, checkout: &mut CheckOut) {
        // The readers of a key that has just expired are notified here, and must not be notified again.
        if !self.data.keyspace.changes.is_empty() {
            self.process_key_changes(io, None);
        }
        let copy = |(slot, key): (u16, &[u8])| Some((key.into(), self.caching.table.readers(slot, key)?.clone()));
        checkout.readers = checkout.writable_keys().filter_map(copy).collect();
    }

    /// Keeps only those readers of a changed key that have read it after the change.
    pub(in crate::shard) fn restore_readers(&mut self, checkout: &CheckOut, key: &[u8]) {
        self.caching.table.take(key);
        if let Some(readers) = checkout.readers.get(key) {
            readers.for_each(|reader| self.caching.table.remember(key, reader));
        }
    }
}

// On the borrower

impl Caching {
    #[inline]
    pub fn borrow_readers(&mut self, checkout: &mut CheckOut) {
        if !checkout.readers.is_empty() {
            self.borrowed.extend(std::mem::take(&mut checkout.readers));
        }
    }

    #[inline]
    pub fn return_readers(&mut self, checkout: &mut CheckOut) {
        if self.borrowed.is_empty() {
            return;
        }
        checkout.readers = checkout.writable_keys().filter_map(|(_, key)| self.borrowed.remove_entry(key)).collect();
        if self.borrowed.is_empty() {
            self.borrowed.shrink_to_fit();
        }
    }
}

impl Shard {
    /// Adds a reader to each of `keys` that is borrowed for writing.
    pub(super) fn remember_borrowed_reads(&mut self, database: usize, keys: &[Box<[u8]>], reader: Reader) {
        let space = self.data.borrowed();
        for key in keys.iter().filter(|key| space.may_change(database, space.hasher().hash(key))) {
            self.caching.borrowed.entry(key.clone()).or_default().add(reader);
        }
    }

    /// Invalidates the borrowed keys that have changed since the last call.
    #[inline]
    pub(in crate::shard) fn invalidate_borrowed(&mut self, author: Option<Author>) {
        if let Some(mut changes) = self.data.take_borrowed_changes() {
            self.invalidate_borrowed_in(&mut changes, author);
            self.data.borrowed().changes = changes;
        }
    }

    /// Invalidates the borrowed keys that `changes` reports as modified, once per record.
    pub(in crate::shard) fn invalidate_borrowed_in(&mut self, changes: &mut Changes, author: Option<Author>) {
        let notes = changes.unseen();
        if self.caching.borrowed.is_empty() && self.caching.prefixes.is_empty() {
            return;
        }
        for (_, key, cause) in with_causes(notes).filter(|(change, ..)| change.what == ChangeKind::Modified) {
            let readers = self.caching.borrowed.remove(key);
            self.invalidate_for(readers, key, author, Place::Last, cause);
        }
    }
}
