//! Copies of large values, on which a read can run later and on another shard. They share their memory with the key.

use super::entry::Entry;
use super::{ExpiryMode, KeyHash, KeyView, Keyspace, Policy, ValueRef};
use crate::slots::SLOTS;

/// A key as it was at one moment.
pub(crate) struct KeyCopy {
    hash: KeyHash,
    entry: Option<Entry>,
}

impl Drop for KeyCopy {
    fn drop(&mut self) {
        // Lazy freeing would count the shared memory as about to be freed.
        drop(self.entry.take().filter(|entry| !entry.is_compressed()).map(Entry::into_value));
    }
}

/// A keyspace that holds one copy at a time.
pub(crate) struct CopyReader(Box<Keyspace>);

impl Keyspace {
    /// Copies a large collection, or with `or_compressed` also a compressed string. Returns `None` for all other keys,
    /// whose replies are small or share the value.
    pub(crate) fn copy_if_large(
        &mut self,
        db: usize,
        hash: KeyHash,
        key: &[u8],
        or_compressed: bool,
    ) -> Option<KeyCopy> {
        let table = &mut self.tables[db];
        let entry = table.entry_mut(table.find(hash, key)?);
        let is_large = matches!(entry.value(), ValueRef::Object(_)) || or_compressed && entry.is_compressed();
        is_large.then(|| KeyCopy { hash, entry: Some(entry.duplicate()) })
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
    pub(crate) fn read<R>(&mut self, mut copy: KeyCopy, now_ms: u64, read: impl FnOnce(KeyView<'_>) -> R) -> R {
        let keys = &mut *self.0;
        if let Some(entry) = copy.entry.take() {
            keys.insert(0, copy.hash, entry);
        }
        let result = read(keys.view(0, now_ms, &Policy::default()));
        copy.entry = keys.tables[0].find_hash(&keys.hasher, copy.hash).map(|place| keys.remove(0, place, copy.hash));
        result
    }
}
