//! The keyspace events and their parts that [`EventDetails`](crate::keyspace::EventDetails) turns on. While they are
//! off, each function costs one branch.

use super::KeyView;
use crate::keyspace::changes::{ChangeKind, EventClass};
use crate::types::value::Kind;

impl KeyView<'_> {
    /// Emits the events for replacing the whole value at `key` with one of the type `new`. Call it before the write.
    #[inline]
    pub fn announce_overwrite(&mut self, key: &[u8], new: Kind) {
        if self.space.changes.details.overwrites {
            self.announce_overwrite_of_current(key, new);
        }
    }

    #[cold]
    fn announce_overwrite_of_current(&mut self, key: &[u8], new: Kind) {
        if let Some(old) = self.kind(key) {
            self.overwrite_events(key, old, new);
        }
    }

    /// Returns the type of the value at `key`, if [`Self::announce_replaced`] needs it.
    #[inline]
    pub fn kind_to_replace(&mut self, key: &[u8]) -> Option<Kind> {
        if self.space.changes.details.overwrites { self.kind(key) } else { None }
    }

    /// Emits the events for a value that has replaced one of the type `old`. RENAME, COPY and RESTORE emit them after
    /// their own event.
    #[inline]
    pub fn announce_replaced(&mut self, key: &[u8], old: Option<Kind>) {
        if let Some(old) = old {
            let new = self.kind(key).unwrap_or(old);
            self.overwrite_events(key, old, new);
        }
    }

    fn overwrite_events(&mut self, key: &[u8], old: Kind, new: Kind) {
        self.event(key, EventClass::Overwritten, "overwritten");
        if old != new {
            self.event(key, EventClass::TypeChanged, "type_changed");
        }
    }

    /// Returns whether the events of hashes name their fields.
    #[inline]
    pub fn announces_fields(&self) -> bool {
        self.space.changes.details.fields
    }

    /// Records the fields that the next event of `key` is about.
    #[inline]
    pub fn announce_fields<'f>(&mut self, key: &[u8], fields: impl IntoIterator<Item = &'f [u8]>) {
        if self.announces_fields() {
            let (db, hash) = (self.db, self.hash(key));
            fields.into_iter().for_each(|field| self.space().changes.note(db, hash, field, ChangeKind::Field));
        }
    }
}
