//! Cold entries, which hold the stub of a value in the SSD tier, and the counts of reads that choose them.
//!
//! Invariants
//! - Making an entry cold or warm keeps its key, expiry, access clock and snapshot mark.
//! - The stub of a compressed string is followed by the plain length in four bytes, so STRLEN needs no disk.

use super::encoding::{Encoding, StoredValue};
use super::{Entry, MODIFIED_IN_PLACE_BIT};
use crate::keyspace::{Compressor, Kind, NewStr};
use crate::tier::{self, Packer, Stub};

/// Header flag of a value in memory that was used since [`Entry::forget_reads`].
const READ_BIT: u32 = 1 << 30;
/// A cold entry counts its reads in two bits.
const COLD_READS_MASK: u32 = READ_BIT | MODIFIED_IN_PLACE_BIT;
/// A stub and the plain length of its compressed string.
const LONG_STUB_BYTES: usize = size_of::<Stub>() + size_of::<u32>();

impl Entry {
    #[inline]
    pub(in crate::keyspace) fn is_cold(&self) -> bool {
        Encoding::is_cold(self.header_word())
    }

    #[inline]
    pub(in crate::keyspace) fn stub(&self) -> Option<&Stub> {
        // SAFETY: this encoding stores a stub, which needs no alignment.
        self.is_cold().then(|| unsafe { &*self.block().add(self.shape().value_at).cast::<Stub>() })
    }

    /// Returns the plain length of a compressed string, whether that is warm or cold.
    pub(in crate::keyspace) fn decompressed_len(&self) -> Option<usize> {
        if self.is_compressed() {
            return Some(self.compressed().plain_len());
        }
        (self.is_cold() && self.lengths().value == LONG_STUB_BYTES).then(|| {
            let at = self.shape().value_at + size_of::<Stub>();
            // SAFETY: the value has four initialised bytes after its stub.
            unsafe { self.block().add(at).cast::<u32>().read_unaligned() as usize }
        })
    }

    /// Returns the length of a value that may move to the tier.
    #[inline]
    pub(in crate::keyspace) fn spillable_len(&self, takes_collections: bool) -> Option<usize> {
        self.value().warm()?.cold_len(takes_collections).filter(|len| tier::accepts_length(*len))
    }

    /// Moves a [spillable](Entry::spillable_len) value to the tier. Returns about the bytes that this frees, or `None`
    /// without room.
    pub(in crate::keyspace) fn spill(&mut self, packer: &mut Packer, compressor: &mut Compressor) -> Option<usize> {
        let uncompressed_len = self.compressible().map_or(0, <[u8]>::len);
        compressor.on_spill(self);
        let stub = self.value().warm()?.pack(packer)?;
        stub.count_spill();
        let freed_bytes = stub.len().max(uncompressed_len);
        self.make_cold(stub);
        Some(freed_bytes)
    }

    pub(in crate::keyspace) fn make_cold(&mut self, stub: Stub) {
        self.assert_not_lent();
        self.exchange_for(self.with_stub(stub, self.decompressed_len()));
    }

    /// Replaces the stub with its `bytes`. A compressed string stays compressed.
    pub(in crate::keyspace) fn make_warm(&mut self, bytes: &[u8]) {
        self.assert_not_lent();
        let warm = match self.stub().and_then(|stub| stub.compressed(bytes)) {
            Some(text) => self.with_compressed(text),
            None => self.with_value(match (self.stub().and_then(|stub| stub.object(bytes)), self.kind()) {
                (Some(object), _) => StoredValue::Object(object),
                (None, Kind::String) => StoredValue::of(NewStr::Copy(bytes)),
                (None, kind) => StoredValue::Packed(kind, bytes),
            }),
        };
        self.exchange_for(warm);
        self.count_read();
    }

    /// Returns a new cold entry with this key, expiry and access clock. A compressed string needs its
    /// [`Entry::decompressed_len`].
    pub(in crate::keyspace) fn with_stub(&self, stub: Stub, decompressed_len: Option<usize>) -> Entry {
        debug_assert_eq!(stub.is_compressed(), decompressed_len.is_some());
        let mut room = [0; LONG_STUB_BYTES];
        let room = match decompressed_len {
            Some(len) => {
                room[size_of::<Stub>()..].copy_from_slice(&(len as u32).to_ne_bytes());
                &room[..]
            }
            None => &room[..size_of::<Stub>()],
        };
        // Both encodings have the same layout.
        let mut entry = self.with_value(StoredValue::Inline(room));
        entry.set_header_word(
            entry.header_word() & !Encoding::MASK | (Encoding::cold(stub.kind()) as u32) << Encoding::SHIFT,
        );
        stub.count_entry(1, self.key(), stub.max_plain_len());
        // SAFETY: the value starts with room for a stub, which needs no alignment.
        unsafe { entry.block().add(entry.shape().value_at).cast::<Stub>().write(stub) };
        entry
    }

    /// # Safety
    /// The entry is cold, and the caller must then overwrite the value or free the allocation.
    #[cold]
    pub(super) unsafe fn drop_stub(&mut self) {
        // SAFETY: the caller guarantees that a stub is here, and is not used again.
        let stub = unsafe { self.block().add(self.shape().value_at).cast::<Stub>().read() };
        stub.count_entry(-1, self.key(), stub.max_plain_len());
    }

    /// Counts a use of an entry that is not lent. Returns true for every fourth one of a cold entry.
    pub(in crate::keyspace) fn count_read(&mut self) -> bool {
        let word = self.header_word();
        let (counted, wraps) = if self.is_cold() { word.overflowing_add(READ_BIT) } else { (word | READ_BIT, false) };
        if counted != word {
            self.set_header_word(counted);
        }
        wraps
    }

    pub(in crate::keyspace) fn was_read(&self) -> bool {
        self.header_word() & READ_BIT != 0
    }

    pub(in crate::keyspace) fn forget_reads(&mut self) {
        let mask = if self.is_cold() { COLD_READS_MASK } else { READ_BIT };
        if self.header_word() & mask != 0 {
            self.set_header_word(self.header_word() & !mask);
        }
    }
}
