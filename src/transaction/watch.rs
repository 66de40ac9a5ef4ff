//! WATCH: the versions of watched keys, kept on the shard that owns them. A write marks a key as modified here, through
//! `shard/data/key_changes.rs`. The WATCH and UNWATCH commands are in `shard/transactions/watch.rs`.
//!
//! A client stores a key's version when it starts watching, and EXEC (`shard/transactions/multi.rs`) compares the
//! versions while holding the keys' locks. Each change adds 1 to a key's version. A first version is above all earlier
//! ones of the shard, so a key that is unwatched and watched again never repeats an old version.

use std::ops::Range;

use hashbrown::HashTable;
use hashbrown::hash_table::Entry;

use crate::base::shrinking::Map;
use crate::keyspace::KeyHash;

/// A key that a client watches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Watched {
    pub db: usize,
    pub hash: KeyHash,
    pub key: Box<[u8]>,
    /// The key's version at the time of WATCH, or 0 until the owning shard has reported it.
    pub version: u64,
    /// Whether the key had expired but was still stored at the time of WATCH, as on a replica that awaits the primary's
    /// DEL.
    pub expired: bool,
}

/// The keys that one client watches, each once.
#[derive(Default)]
pub(crate) struct WatchList {
    keys: HashTable<Watched>,
    name_bytes: usize,
}

impl WatchList {
    /// Returns the memory that the list holds.
    pub(crate) fn bytes(&self) -> usize {
        self.keys.capacity() * size_of::<Watched>() + self.name_bytes
    }

    pub(crate) fn len(&self) -> usize {
        self.keys.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Returns whether the key is already watched in its database.
    pub(crate) fn contains(&self, watched: &Watched) -> bool {
        self.keys.find(hash_of(watched), |known| known.is_same_key(watched)).is_some()
    }

    /// Adds a key unless it is already watched.
    pub(crate) fn insert(&mut self, watched: Watched) {
        let entry = self.keys.entry(hash_of(&watched), |known| known.is_same_key(&watched), hash_of);
        if let Entry::Vacant(place) = entry {
            self.name_bytes += watched.key.len();
            place.insert(watched);
        }
    }

    /// Removes and returns all keys.
    pub(crate) fn take(&mut self) -> Vec<Watched> {
        std::mem::take(self).keys.into_iter().collect()
    }
}

impl Watched {
    fn is_same_key(&self, other: &Watched) -> bool {
        self.db == other.db && self.key == other.key
    }
}

/// Hashes the key with its database, because the same name may be watched in several databases.
fn hash_of(watched: &Watched) -> u64 {
    watched.hash.hash ^ (watched.db as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

struct Version {
    version: u64,
    watchers: usize,
}

/// The versions of keys that are moving to another shard.
pub(crate) struct MovedVersions {
    keys: Vec<((usize, u16, u64), Version)>,
    last: u64,
}

/// The watched keys of one shard. Its size is bounded by the clients' watch lists.
#[derive(Default)]
pub(crate) struct WatchTable {
    keys: Map<(usize, u16, u64), Version>,
    last: u64,
}

fn name(db: usize, hash: KeyHash) -> (usize, u16, u64) {
    (db, hash.slot, hash.hash)
}

impl WatchTable {
    pub(crate) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.keys.len()
    }

    /// Adds a watcher to the key and returns its current version.
    pub(crate) fn watch(&mut self, db: usize, hash: KeyHash) -> u64 {
        self.last += 1;
        let version = self.keys.entry(name(db, hash)).or_insert(Version { version: self.last, watchers: 0 });
        version.watchers += 1;
        version.version
    }

    /// Removes one watcher from the key.
    pub(crate) fn unwatch(&mut self, db: usize, hash: KeyHash) {
        if let Some(version) = self.keys.get_mut(&name(db, hash)) {
            version.watchers -= 1;
            if version.watchers == 0 {
                self.keys.remove(&name(db, hash));
            }
        }
    }

    pub(crate) fn mark_modified(&mut self, db: usize, hash: KeyHash) {
        self.last += 1;
        if let Some(version) = self.keys.get_mut(&name(db, hash)) {
            version.version += 1;
        }
    }

    /// Returns whether the key is unchanged since WATCH. Removing a key that had expired by then is not a change.
    pub(crate) fn is_unchanged(&self, watched: &Watched, is_stored: impl FnOnce() -> bool) -> bool {
        self.keys.get(&name(watched.db, watched.hash)).is_some_and(|Version { version, .. }| {
            *version == watched.version || watched.expired && *version == watched.version + 1 && !is_stored()
        })
    }

    /// Removes and returns the versions of the keys in these slots.
    pub(crate) fn take_slots(&mut self, slots: &Range<u16>) -> MovedVersions {
        MovedVersions { keys: self.keys.extract_if(|(_, slot, _), _| slots.contains(slot)), last: self.last }
    }

    /// Adds versions from another shard. Future versions are higher than any that either shard has issued.
    pub(crate) fn insert_moved(&mut self, versions: MovedVersions) {
        self.last = self.last.max(versions.last);
        self.keys.extend(versions.keys);
    }

    /// Returns the watched keys of a database, for commands that change the whole database.
    pub(crate) fn in_database(&self, db: usize) -> Vec<KeyHash> {
        let keys = self.keys.keys().filter(|(of, _, _)| *of == db);
        keys.map(|(_, slot, hash)| KeyHash { slot: *slot, hash: *hash }).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_never_reused() {
        let mut table = WatchTable::default();
        let hash = KeyHash { slot: 1, hash: 2 };
        let watched = |version| Watched { db: 0, hash, key: Box::default(), version, expired: false };
        let first = table.watch(0, hash);
        assert!(table.is_unchanged(&watched(first), || false));
        assert_eq!(table.watch(0, hash), first);
        table.mark_modified(0, hash);
        table.mark_modified(1, hash);
        assert!(!table.is_unchanged(&watched(first), || false));
        let second = table.watch(0, hash);
        for _ in 0..3 {
            table.unwatch(0, hash);
        }
        assert!(table.is_empty() && !table.is_unchanged(&watched(second), || false));
        assert!(table.watch(0, hash) > second);
        assert_eq!((table.in_database(0), table.in_database(1)), (vec![hash], vec![]));
    }
}
