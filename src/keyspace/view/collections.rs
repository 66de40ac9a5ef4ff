//! [`KeyView`] methods for keys that hold collections.

use super::KeyView;
use super::claims::KeyLocation;
use crate::keyspace::Keyspace;
use crate::keyspace::entry::Entry;
use crate::keyspace::field_expiry::{Deadline, MAX_LAZY_EXPIRED_FIELDS};
use crate::types::Collection;
use crate::types::value::{CollectionMut, CollectionRef, Held, NewCollection, ValueError, ValueRef};

impl KeyView<'_> {
    /// Returns the collection at `key` for a read command. Counts a hit or miss, and updates the access clock.
    #[inline]
    pub fn collection<T: Collection>(&mut self, key: &[u8]) -> Result<Option<CollectionRef<'_, T>>, ValueError> {
        let Some(place) = self.lookup_counted(key) else { return Ok(None) };
        if self.uses_cold_collection(place, T::KIND) {
            return Ok(Some(CollectionRef::Packed(self.cold_bytes(place)?)));
        }
        self.touch_at(place);
        match self.table().entry(place).value() {
            Held::Warm(ValueRef::Packed(kind, bytes)) if kind == T::KIND => Ok(Some(CollectionRef::Packed(bytes))),
            Held::Warm(ValueRef::Object(object)) => {
                T::of(object).map(|full| Some(CollectionRef::Full(full))).ok_or(ValueError::WrongType)
            }
            Held::Warm(_) | Held::Cold(_) => Err(ValueError::WrongType),
        }
    }

    /// Borrows a warm collection that [`Self::collection`] has already found, for commands that read several at once.
    /// Updates neither statistics nor the access clock.
    pub fn peek_collection<T: Collection>(&self, key: &[u8]) -> Option<CollectionRef<'_, T>> {
        let hash = self.space.hasher.hash(key);
        let space = match (self.location_of(hash), &self.borrowed) {
            (KeyLocation::Here, _) => &*self.space,
            (KeyLocation::Borrowed, Some(borrowed)) => borrowed,
            // A command that accesses an undeclared key replies with an error, so the result does not matter.
            (KeyLocation::Borrowed | KeyLocation::Strays, _) => return None,
        };
        let table = &space.tables[self.db];
        match table.entry(table.find(hash, key)?).value() {
            Held::Warm(ValueRef::Packed(kind, bytes)) if kind == T::KIND => Some(CollectionRef::Packed(bytes)),
            Held::Warm(ValueRef::Object(object)) => T::of(object).map(CollectionRef::Full),
            Held::Warm(_) | Held::Cold(_) => None,
        }
    }

    /// Returns the collection at `key` for a write command. Updates the access clock, but counts no hit or miss. A
    /// caller that modifies a full (not packed) collection must call [`Self::changed`], and must remove the key if the
    /// collection becomes empty.
    #[inline]
    pub fn collection_for_write<T: Collection>(
        &mut self,
        key: &[u8],
    ) -> Result<Option<CollectionMut<'_, T>>, ValueError> {
        let Some(mut place) = self.lookup(key) else { return Ok(None) };
        if self.may_be_cold(T::KIND) && self.table().entry(place).kind() == T::KIND {
            place = self.prepare_edit(key, place)?;
        }
        if self.uses_cold_collection(place, T::KIND) {
            return Ok(Some(CollectionMut::Packed(self.cold_bytes(place)?)));
        }
        self.touch_at(place);
        let entry = self.table().entry(place);
        if entry.kind() != T::KIND {
            return Err(ValueError::WrongType);
        }
        if let Held::Warm(ValueRef::Object(_)) = entry.value() {
            let (table, place) = self.table_for_write(key, place);
            return table
                .entry_mut(place)
                .object_mut()
                .and_then(T::of_mut)
                .map(|full| Some(CollectionMut::Full(full)))
                .ok_or(ValueError::WrongType);
        }
        match self.table().entry(place).value() {
            Held::Warm(ValueRef::Packed(_, bytes)) => Ok(Some(CollectionMut::Packed(bytes))),
            Held::Warm(_) | Held::Cold(_) => Err(ValueError::WrongType),
        }
    }

    /// Checks the type like [`Self::collection_for_write`], but fetches no cold value. Returns whether the key exists.
    #[inline]
    pub(crate) fn exists_for_write<T: Collection>(&mut self, key: &[u8]) -> Result<bool, ValueError> {
        let Some(place) = self.lookup(key) else { return Ok(false) };
        self.touch_at(place);
        if self.table().entry(place).kind() == T::KIND { Ok(true) } else { Err(ValueError::WrongType) }
    }

    /// Removes expired hash fields or set members at `key`, if the expiry mode allows, and deletes the key if it
    /// becomes empty. Call this before any other access to the value.
    ///
    /// The work per call is bounded, so some expired fields may remain. Expired fields listed in `named` are always
    /// removed.
    #[inline]
    pub fn expire_fields<'n>(&mut self, key: &[u8], named: impl Iterator<Item = &'n [u8]>) {
        // The key may be the shard's own or a borrowed one. Checking both tables for expired fields avoids hashing the
        // key to find out which.
        let is_due = |space: &Keyspace| space.tables[self.db].field_expiries.any_due(self.now.unix_ms);
        if is_due(self.space) || self.borrowed.as_deref().is_some_and(is_due) {
            self.expire_fields_of(key, &mut { named });
        }
    }

    #[cold]
    fn expire_fields_of(&mut self, key: &[u8], named: &mut dyn Iterator<Item = &[u8]>) {
        let hash = self.hash(key);
        let Some(place) = self.lookup(key) else { return };
        let (db, now_ms) = (self.db, self.now.unix_ms);
        self.space().expire_fields(db, place, hash, now_ms, MAX_LAZY_EXPIRED_FIELDS, named);
    }

    /// Returns the current time for checking field expiry: fields that expire before this time are invisible. Returns 0
    /// for commands from a primary, because the primary deletes expired fields explicitly.
    pub fn fields_now_ms(&self) -> u64 {
        if self.space.expiry_mode.keeps_expired() { 0 } else { self.now.unix_ms }
    }

    /// Updates the index of field expiries after the earliest expiry in an unpacked hash or set has changed. For packed
    /// values, [`Self::set_packed`] updates the index.
    pub fn field_expiry_changed(&mut self, key: &[u8], before: Option<u64>, after: Option<u64>) {
        let hash = self.hash(key);
        self.table().field_expiries.note(hash, before.map(Deadline::Fields), after.map(Deadline::Fields));
    }

    /// Updates the same index after the time at which a stream's idempotent producers are next checked has changed.
    pub fn producer_expiry_changed(&mut self, key: &[u8], before: Option<u64>, after: Option<u64>) {
        let hash = self.hash(key);
        self.table().field_expiries.note(hash, before.map(Deadline::Producers), after.map(Deadline::Producers));
    }

    /// Stores a packed collection. An existing value is replaced and its expiry kept.
    pub fn set_packed<T: Collection>(&mut self, key: &[u8], bytes: &[u8]) {
        self.set_collection(key, NewCollection::Packed(T::KIND, bytes));
    }

    /// Stores a collection in its full (not packed) encoding. An existing value is replaced and its expiry kept.
    pub fn set_full<T: Collection>(&mut self, key: &[u8], full: T) {
        self.set_collection(key, NewCollection::Object(Box::new(full.into_object())));
    }

    /// Stores a packed or full collection. An existing value is replaced and its expiry kept.
    pub fn set_collection(&mut self, key: &[u8], value: NewCollection<'_>) {
        let (hash, may_spill) = (self.hash(key), self.note_collection(&value));
        match self.lookup(key) {
            Some(place) => {
                let (table, place) = self.table_for_write(key, place);
                table.assign_collection(place, hash, value);
                if may_spill {
                    table.entry_mut(place).count_read();
                }
            }
            None => {
                let clock = self.new_clock(hash);
                let entry = Entry::of_collection(hash.tag(), key, value, None, clock);
                self.insert_absent(hash, key, entry);
            }
        }
        self.record_modification(hash, key);
    }
}
