//! Selects the keyspace for a key (own, borrowed or scratch), and checks that the command has declared the key and may
//! access it in this way.

use super::{EntryPlace, KeyView};
use crate::keyspace::entry::Entry;
use crate::keyspace::hash::KeyHash;
use crate::keyspace::space::Keyspace;

/// The keyspace that holds the most recently accessed key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyLocation {
    /// This shard's own keyspace.
    Here,
    /// The keyspace of keys borrowed from other shards.
    Borrowed,
    /// A scratch keyspace that is discarded after the command. It receives accesses that the command did not declare.
    /// See [`crate::keyspace::claims`].
    Strays,
}

impl KeyView<'_> {
    pub(super) fn location_of(&self, hash: KeyHash) -> KeyLocation {
        if self.space.is_stray(self.db, hash) {
            KeyLocation::Strays
        } else if self.space.slots.contains(hash.slot) {
            KeyLocation::Here
        } else if self.borrowed.as_ref().is_some_and(|borrowed| borrowed.claims.has(self.db, hash)) {
            KeyLocation::Borrowed
        } else {
            KeyLocation::Strays
        }
    }

    /// Selects the keyspace for a key that may belong to another shard.
    #[inline]
    pub(super) fn select_keyspace(&mut self, hash: KeyHash, key: &[u8]) {
        self.home = self.location_of(hash);
        if self.home == KeyLocation::Strays && !self.space.is_stray(self.db, hash) {
            self.redirect_to_scratch(hash, key, "uses a key that it has not declared");
        }
    }

    #[cold]
    fn redirect_to_scratch(&mut self, hash: KeyHash, key: &[u8], what: &str) {
        self.space.add_stray(self.db, hash, key, what);
        self.home = KeyLocation::Strays;
        self.is_mixed = true;
    }

    /// Returns the keyspace of the most recently accessed key when that is not the shard's own: either the keyspace of
    /// borrowed keys, or the scratch keyspace for undeclared keys.
    pub(super) fn foreign_space(&mut self) -> &mut Keyspace {
        match &mut self.borrowed {
            Some(borrowed) if self.home == KeyLocation::Borrowed => borrowed,
            _ => self.space.strays(),
        }
    }

    /// Returns the location of an entry that the command may modify. This is `place`, unless the entry is lent to
    /// another shard. In that case it is the location of a throwaway copy in the scratch keyspace.
    #[inline]
    pub(super) fn place_for_write(&mut self, key: &[u8], place: EntryPlace) -> EntryPlace {
        if self.table().entry(place).is_lent() { self.copy_to_scratch(key, place) } else { place }
    }

    #[cold]
    fn copy_to_scratch(&mut self, key: &[u8], place: EntryPlace) -> EntryPlace {
        let hash = self.hash(key);
        let copy = self.table().entry_mut(place).duplicate();
        self.redirect_to_scratch(hash, key, "modifies a read-only key");
        self.insert_entry(hash, copy)
    }

    /// Inserts an entry whose key is absent.
    pub(super) fn insert_entry(&mut self, hash: KeyHash, entry: Entry) -> EntryPlace {
        let db = self.db;
        if self.home == KeyLocation::Borrowed
            && let Some(borrowed) = &self.borrowed
            && !borrowed.claims.may_change(db, hash)
        {
            self.redirect_to_scratch(hash, entry.key(), "creates a key that it may only read");
        }
        self.space().insert(db, hash, entry)
    }
}
