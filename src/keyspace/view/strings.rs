//! Reads of strings, and the points at which `value-compression` and the tier see their reads and writes.

use std::ops::Range;

use super::KeyView;
use super::claims::KeyLocation;
use crate::keyspace::compression::{Compressor, Heat};
use crate::keyspace::entry::Entry;
use crate::keyspace::table::EntryPlace;
use crate::tier::Stub;
use crate::types::value::{Expiry, Kind, NewStr, StrRef, ValueError};

/// A range of a string: bytes that contain it, and its position in them.
pub struct StrPart<'a> {
    pub bytes: StrRef<'a>,
    pub range: Range<usize>,
}

/// A string for a reply.
#[derive(Clone, Copy)]
pub(crate) enum StrOrStub<'a> {
    Str(StrRef<'a>),
    Stub(&'a Stub),
}

impl KeyView<'_> {
    /// Returns the string at `key` for a read command. Counts a hit or miss, and updates the access clock.
    #[inline]
    pub fn string(&mut self, key: &[u8]) -> Result<Option<StrRef<'_>>, ValueError> {
        match self.lookup_counted(key) {
            Some(place) => self.string_at(place).map(Some),
            None => Ok(None),
        }
    }

    /// Returns the string at `key` for a write command. Updates the access clock, but counts no hit or miss.
    #[inline]
    pub fn string_for_write(&mut self, key: &[u8]) -> Result<Option<StrRef<'_>>, ValueError> {
        match self.lookup(key) {
            Some(place) => self.string_at(place).map(Some),
            None => Ok(None),
        }
    }

    /// Returns the length of the string that [`Self::string`] would return, without decompressing it.
    pub fn string_len(&mut self, key: &[u8]) -> Result<Option<usize>, ValueError> {
        self.lookup_counted(key).map(|place| self.string_len_at(place)).transpose()
    }

    /// Returns the length of the string that [`Self::string_for_write`] would return, without decompressing it.
    pub fn string_len_for_write(&mut self, key: &[u8]) -> Result<Option<usize>, ValueError> {
        self.lookup(key).map(|place| self.string_len_at(place)).transpose()
    }

    /// Returns a part of the string that [`Self::string`] would return, and decompresses little more than that part.
    /// `choose` gets the string's length, and returns a range within it.
    #[inline]
    pub fn string_part(
        &mut self,
        key: &[u8],
        choose: impl FnOnce(usize) -> Range<usize>,
    ) -> Result<Option<StrPart<'_>>, ValueError> {
        let Some(place) = self.lookup_counted(key) else { return Ok(None) };
        if self.is_cold(place, Kind::String) {
            return self
                .cold_bytes(place)
                .map(|text| Some(StrPart { range: choose(text.len()), bytes: StrRef::Shared(text) }));
        }
        let (entry, compressor) = self.read_string_entry(place)?;
        let range = choose(length_of(entry));
        let (bytes, range) =
            if entry.is_compressed() { compressor.read(entry, range) } else { (entry.string(), range) };
        Ok(Some(StrPart { bytes, range }))
    }

    /// Returns the string that [`Self::string`] would return, but does not wait for the tier.
    #[inline(always)]
    pub(crate) fn string_or_stub(&mut self, key: &[u8]) -> Result<Option<StrOrStub<'_>>, ValueError> {
        let Some(place) = self.lookup_counted(key) else { return Ok(None) };
        let (entry, compressor) = self.read_string_entry(place)?;
        Ok(Some(match entry.stub() {
            Some(stub) => StrOrStub::Stub(stub),
            None => StrOrStub::Str(warm_string(entry, compressor)),
        }))
    }

    #[inline]
    fn string_at(&mut self, place: EntryPlace) -> Result<StrRef<'_>, ValueError> {
        if self.is_cold(place, Kind::String) {
            return self.cold_bytes(place).map(StrRef::Shared);
        }
        self.read_string_entry(place).map(|(entry, compressor)| warm_string(entry, compressor))
    }

    fn string_len_at(&mut self, place: EntryPlace) -> Result<usize, ValueError> {
        self.touch_at(place);
        let entry = self.table().entry(place);
        if entry.kind() == Kind::String { Ok(length_of(entry)) } else { Err(ValueError::WrongType) }
    }

    /// Counts a read of the string at `place`, and returns its entry.
    #[inline(always)]
    fn read_string_entry(&mut self, place: EntryPlace) -> Result<(&Entry, &mut Compressor), ValueError> {
        let clock = self.count_access(place);
        let (db, now_ms, policy, home) = (self.db, self.now.steady_ms, self.policy, self.home);
        let space = self.space();
        let entry = space.tables[db].entry_mut(place);
        entry.update_clock(clock);
        if entry.kind() != Kind::String {
            return Err(ValueError::WrongType);
        }
        entry.share();
        // The owner of a borrowed key has counted the read.
        if (space.compressor.is_on | space.tiering.is_on | entry.is_compressed())
            && policy.touches
            && home == KeyLocation::Here
        {
            space.compressor.on_read(entry, now_ms);
            if space.tiering.is_on {
                space.tiering.mover.on_read(entry, db, &space.hasher);
            }
        }
        Ok((entry, &mut space.compressor))
    }

    /// Stores a string, replacing any existing value.
    #[inline]
    pub fn set_string(&mut self, key: &[u8], value: NewStr<'_>, expiry: Expiry) {
        if self.space.tiering.is_on {
            self.space.tiering.spiller.note_value(value.text_len());
        }
        if self.space.compressor.wants(value.text_len()) {
            self.set_compressible_string(key, value, expiry);
        } else {
            self.set_plain_string(key, value, expiry);
        }
    }

    /// Stores the string plain first, because the extra copy costs a hundredth of what compression does.
    #[inline(never)]
    fn set_compressible_string(&mut self, key: &[u8], value: NewStr<'_>, expiry: Expiry) {
        let (db, hash) = (self.db, self.hash(key));
        let table = self.table();
        let heat = table.find(hash, key).map_or(Heat::Cold(0), |place| Heat::of(table.entry(place)));
        self.set_plain_string(key, value, expiry);
        // The owner of a borrowed key queues it when it returns.
        let is_own = self.home == KeyLocation::Here;
        let space = self.space();
        if let Some(place) = space.tables[db].find(hash, key) {
            let entry = space.tables[db].entry_mut(place);
            space.compressor.on_stored(entry, heat);
            if is_own {
                space.compressor.schedule(entry, db, hash);
            }
        }
    }

    /// Returns the string at `place` as writable bytes, zero-extended to at least `min_len`.
    pub(super) fn string_bytes_mut_at(
        &mut self,
        key: &[u8],
        place: EntryPlace,
        min_len: usize,
    ) -> Result<&mut [u8], ValueError> {
        let cold = self.read_if_cold(place)?;
        let (db, place) = (self.db, self.table_for_write(key, place).1);
        let space = self.space();
        let entry = space.tables[db].entry_mut(place);
        if let Some(bytes) = cold {
            entry.make_warm(&bytes);
            // A string that grows gets spare capacity.
            space.tiering.warmed_bytes += 2 * min_len.max(length_of(entry));
        }
        if space.tiering.is_on {
            space.tiering.spiller.note_value(min_len.max(length_of(entry)));
            entry.count_read();
        }
        if space.compressor.is_on {
            space.compressor.on_modify(entry, min_len);
        }
        entry.bytes_mut(min_len).ok_or(ValueError::Unreadable)
    }
}

#[inline(always)]
fn warm_string<'a>(entry: &'a Entry, compressor: &'a mut Compressor) -> StrRef<'a> {
    match entry.inline_string() {
        Some(text) => StrRef::Inline(text),
        None if entry.is_compressed() => compressor.read(entry, 0..length_of(entry)).0,
        None => entry.string(),
    }
}

fn length_of(entry: &Entry) -> usize {
    if let Some(stub) = entry.stub() {
        return entry.decompressed_len().unwrap_or(stub.len());
    } else if entry.is_compressed() {
        return entry.compressed().plain_len();
    }
    match entry.string() {
        StrRef::Int(number) => itoa::Buffer::new().format(number).len(),
        StrRef::Inline(text) => text.len(),
        StrRef::Shared(text) => text.len(),
    }
}
