//! Copies of large collections, on which a read can run later and on another shard. They share memory with the key.

use super::entry::Entry;
use super::{ExpiryMode, Held, KeyHash, KeyView, Keyspace, Policy, Value, ValueRef};
use crate::base::clock::Now;
use crate::slots::SLOTS;
use crate::types::lazy_free;

/// A key as it was at one moment.
pub(crate) struct KeyCopy {
    hash: KeyHash,
    entry: Option<Entry>,
}

impl Drop for KeyCopy {
    fn drop(&mut self) {
        if let Some(Ok(Value::Object(object))) = self.entry.take().map(Entry::into_value) {
            lazy_free::free_clone_later(object);
        }
    }
}

/// A keyspace that holds one copy at a time.
pub(crate) struct CopyReader(Box<Keyspace>);

impl Keyspace {
    pub(crate) fn is_large_collection(&self, db: usize, hash: KeyHash, key: &[u8]) -> bool {
        let table = &self.tables[db];
        table.find(hash, key).is_some_and(|place| matches!(table.entry(place).value(), Held::Warm(ValueRef::Object(_))))
    }

    pub(crate) fn copy_key(&mut self, db: usize, hash: KeyHash, key: &[u8]) -> KeyCopy {
        let table = &mut self.tables[db];
        KeyCopy { hash, entry: table.find(hash, key).map(|place| table.entry_mut(place).duplicate()) }
    }

    pub(crate) fn new_copy_reader(&mut self) -> CopyReader {
        let mut keys = Keyspace::new(0..SLOTS, 1, self.rng.below(usize::MAX) as u64);
        keys.hasher = self.hasher.clone();
        keys.set_expiry_mode(ExpiryMode::Hidden);
        CopyReader(Box::new(keys))
    }
}

impl CopyReader {
    /// Calls `read` with a database that contains only the copied key.
    pub(crate) fn read<R>(&mut self, copy: &mut KeyCopy, now: Now, read: impl FnOnce(KeyView<'_>) -> R) -> R {
        let keys = &mut *self.0;
        if let Some(entry) = copy.entry.take() {
            keys.insert(0, copy.hash, entry);
        }
        let result = read(keys.view_at(0, now, &Policy::default()));
        copy.entry = keys.tables[0].find_hash(&keys.hasher, copy.hash).map(|place| keys.remove(0, place, copy.hash));
        result
    }
}
