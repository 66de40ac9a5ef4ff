//! A command's access to values in the SSD tier.

use bytes::Bytes;

use super::KeyView;
use super::claims::KeyLocation;
use crate::keyspace::table::EntryPlace;
use crate::tier::Stub;
use crate::types::value::{Held, Kind, NewCollection, ValueError, ValueRef};

impl KeyView<'_> {
    /// Chooses whether a read of a cold value waits for the disk, or returns [`ValueError::Deferred`] and leaves its
    /// stub for the caller.
    #[inline]
    pub(crate) fn defer_cold_reads(&mut self, defers: bool) {
        self.defers_cold_reads = defers;
    }

    pub(crate) fn take_deferred_stub(&mut self) -> Option<Stub> {
        self.space.tiering.has_needed_cold_value |= self.space.tiering.deferred.is_some();
        self.space.tiering.deferred.take()
    }

    #[inline]
    pub(super) fn is_cold(&mut self, place: EntryPlace, kind: Kind) -> bool {
        self.space.tiering.is_on && self.table().entry(place).stub().is_some_and(|stub| stub.kind() == kind)
    }

    /// Counts an access to the cold value at `place`, and returns its plain bytes.
    #[cold]
    pub(super) fn cold_bytes(&mut self, place: EntryPlace) -> Result<&Bytes, ValueError> {
        self.touch_at(place);
        self.count_use(place);
        let bytes = self.read_if_cold(place)?.ok_or(ValueError::WrongType)?;
        let compressed = self.table().entry(place).stub().and_then(|stub| stub.compressed(&bytes));
        let plain = compressed.map(|text| text.to_vec()).unwrap_or(bytes);
        Ok(self.space.compressor.keep(plain))
    }

    #[inline]
    pub(super) fn may_be_cold(&self, collection: Kind) -> bool {
        matches!(collection, Kind::Hash | Kind::Json) && self.space.tiering.is_on
    }

    /// Returns whether the value at `place` is a cold collection of `kind`. Counts the use of a warm one.
    #[inline]
    pub(super) fn uses_cold_collection(&mut self, place: EntryPlace, kind: Kind) -> bool {
        self.may_be_cold(kind) && {
            let is_cold = self.is_cold(place, kind);
            if !is_cold {
                self.count_use(place);
            }
            is_cold
        }
    }

    /// Reports a collection that is being stored. Returns whether it may be spilled.
    #[inline]
    pub(super) fn note_collection(&mut self, value: &NewCollection<'_>) -> bool {
        self.space.tiering.takes_collections
            && self.space.tiering.note_collection(match value {
                NewCollection::Packed(kind, bytes) => ValueRef::Packed(*kind, bytes),
                NewCollection::Object(object) => ValueRef::Object(object),
            })
    }

    /// Prepares the edit of a hash or document on a node with a tier. A table is edited in place, so it becomes warm.
    /// Returns the value's new place.
    #[inline(never)]
    pub(super) fn prepare_edit(&mut self, key: &[u8], mut place: EntryPlace) -> Result<EntryPlace, ValueError> {
        if let Some(stub) = self.table().entry(place).stub().cloned() {
            self.space().tiering.warmed_bytes += stub.warm_bytes();
            if stub.is_table() {
                let bytes = self.read_cold(&stub)?;
                place = self.table_for_write(key, place).1;
                self.table().entry_mut(place).make_warm(&bytes);
            }
        }
        let db = self.db;
        let space = self.space();
        if let Held::Warm(value @ ValueRef::Object(_)) = space.tables[db].entry(place).value() {
            space.tiering.note_collection(value);
        }
        Ok(place)
    }

    /// Reads the value at `place` as the tier stores it, if it is cold.
    #[inline]
    pub(super) fn read_if_cold(&mut self, place: EntryPlace) -> Result<Option<Vec<u8>>, ValueError> {
        self.table().entry(place).stub().cloned().map(|stub| self.read_cold(&stub)).transpose()
    }

    #[cold]
    pub(super) fn read_cold(&mut self, stub: &Stub) -> Result<Vec<u8>, ValueError> {
        stub.count_hit();
        self.space.tiering.deferred = self.defers_cold_reads.then(|| stub.clone());
        if self.defers_cold_reads {
            Err(ValueError::Deferred)
        } else {
            self.space.tiering.has_needed_cold_value = true;
            stub.read().map_err(|_| ValueError::Unreadable)
        }
    }

    /// Counts a use of the value at `place`. The owner of a borrowed key has done that.
    pub(super) fn count_use(&mut self, place: EntryPlace) {
        if self.policy.touches && self.home == KeyLocation::Here {
            let space = &mut *self.space;
            space.tiering.mover.on_read(space.tables[self.db].entry_mut(place), self.db, &space.hasher);
        }
    }
}
