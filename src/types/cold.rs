//! The types of values in the SSD tier. A stub's label keeps what TYPE, OBJECT ENCODING and `INFO keysizes` need to know.
//!
//! A hash is stored in its compact encoding, also if it is a table in memory. A compressed string stays compressed, so
//! [`Stub::len`] is only its size in the file. Memory is budgeted by [`Stub::max_plain_len`].

use super::compressed::CompressedStr;
use super::hash::{Hash, compact};
use super::value::{StrRef, Value, ValueRef};
use super::{Kind, Object};
use crate::base::swarm::rare_path;
use crate::tier::{MAX_COLD_FIELDS, Packer, Stub};

const STRING_LABEL: u8 = 0;
const JSON_LABEL: u8 = 1;
/// The binary logarithm of the number of fields is added to these.
const HASH_LABEL: u8 = 2;
const HASH_TABLE_LABEL: u8 = 128;
/// The size class of a compressed string's plain length is added to this.
const COMPRESSED_LABEL: u8 = 32;
const SIZE_CLASSES: u8 = HASH_TABLE_LABEL - COMPRESSED_LABEL;
/// The longest plain length that a label can express.
pub(crate) const MAX_LABELLED_BYTES: usize = class_bytes(SIZE_CLASSES - 1);
/// What a table takes beyond its compact encoding, per field of its rounded count.
const TABLE_FIELD_BYTES: usize = 48;

impl ValueRef<'_> {
    /// Returns at least the length that the value would have in the tier, if its type may be cold. Fields with an expiry
    /// must be found without the disk.
    #[inline]
    pub(crate) fn cold_len(self, takes_collections: bool) -> Option<usize> {
        match self {
            ValueRef::Str(StrRef::Inline(text)) => Some(text.len()),
            ValueRef::Str(StrRef::Shared(text)) => Some(text.len()),
            ValueRef::Compressed(text) => Some(text.plain_len()),
            _ if !takes_collections => None,
            ValueRef::Packed(Kind::Json, bytes) => Some(bytes.len()),
            ValueRef::Packed(Kind::Hash, bytes) => (!compact::keeps_expiries(bytes)).then_some(bytes.len()),
            ValueRef::Object(Object::Hash(hash)) => {
                (hash.len() <= MAX_COLD_FIELDS && hash.expiring_len() == 0).then(|| hash.heap_bytes())
            }
            ValueRef::Str(StrRef::Int(_)) | ValueRef::Packed(..) | ValueRef::Object(_) => None,
        }
    }

    /// Copies a value that has a [cold length](ValueRef::cold_len) to the tier, if that has room.
    pub(crate) fn pack(self, packer: &mut Packer) -> Option<Stub> {
        let power = |fields: usize| fields.max(1).ilog2() as u8;
        match self {
            ValueRef::Str(StrRef::Inline(text)) => packer.pack(text, STRING_LABEL),
            ValueRef::Str(StrRef::Shared(text)) => packer.pack(text, STRING_LABEL),
            ValueRef::Compressed(text) => {
                rare_path!("a compressed string is spilled");
                packer.pack(&text.to_record(), COMPRESSED_LABEL + size_class(text.plain_len())?)
            }
            ValueRef::Packed(Kind::Json, bytes) => packer.pack(bytes, JSON_LABEL),
            ValueRef::Packed(Kind::Hash, bytes) => packer.pack(bytes, HASH_LABEL + power(compact::len(bytes))),
            ValueRef::Object(Object::Hash(hash)) => {
                packer.pack(&hash.to_compact(), HASH_TABLE_LABEL + power(hash.len()))
            }
            ValueRef::Str(StrRef::Int(_)) | ValueRef::Packed(..) | ValueRef::Object(_) => None,
        }
    }
}

impl Stub {
    pub(crate) fn kind(&self) -> Kind {
        match self.label() {
            STRING_LABEL | COMPRESSED_LABEL..HASH_TABLE_LABEL => Kind::String,
            JSON_LABEL => Kind::Json,
            HASH_LABEL..COMPRESSED_LABEL | HASH_TABLE_LABEL.. => Kind::Hash,
        }
    }

    pub(crate) fn is_table(&self) -> bool {
        self.label() >= HASH_TABLE_LABEL
    }

    pub(crate) fn is_compressed(&self) -> bool {
        (COMPRESSED_LABEL..HASH_TABLE_LABEL).contains(&self.label())
    }

    /// Returns the length of the value without compression. For a compressed string it is up to an eighth too high.
    pub(crate) fn max_plain_len(&self) -> usize {
        if self.is_compressed() { class_bytes(self.label() - COMPRESSED_LABEL) } else { self.len() }
    }

    /// Returns a hash's number of fields, rounded down to a power of two.
    pub(crate) fn rounded_fields(&self) -> Option<usize> {
        let first_label = if self.is_table() { HASH_TABLE_LABEL } else { HASH_LABEL };
        (self.kind() == Kind::Hash).then(|| 1 << (self.label() - first_label))
    }

    /// Returns about the size that the value has in memory, after an edit has decompressed it.
    pub(crate) fn warm_bytes(&self) -> usize {
        self.max_plain_len() + self.rounded_fields().filter(|_| self.is_table()).unwrap_or(0) * TABLE_FIELD_BYTES
    }

    /// Builds the object for the bytes that were read for this stub, if the value is one.
    pub(crate) fn object(&self, bytes: &[u8]) -> Option<Box<Object>> {
        self.is_table().then(|| Box::new(Object::Hash(Hash::from_compact(bytes))))
    }

    /// Borrows the bytes that were read for this stub as a compressed string, if the value is one.
    pub(crate) fn compressed<'a>(&self, bytes: &'a [u8]) -> Option<CompressedStr<'a>> {
        self.is_compressed().then(|| CompressedStr::from_record(bytes))
    }

    /// Interprets the bytes that were read for this stub.
    pub(crate) fn with_value<R>(&self, bytes: &[u8], read: impl FnOnce(ValueRef<'_>) -> R) -> R {
        match (self.object(bytes), self.kind()) {
            (Some(object), _) => read(ValueRef::Object(&object)),
            (None, Kind::String) => {
                read(self.compressed(bytes).map_or(ValueRef::Str(StrRef::Inline(bytes)), ValueRef::Compressed))
            }
            (None, kind) => read(ValueRef::Packed(kind, bytes)),
        }
    }

    pub(crate) fn value(&self, bytes: &[u8]) -> Value {
        match (self.object(bytes), self.kind()) {
            (Some(object), _) => Value::Object(object),
            (None, Kind::String) => {
                Value::Str(self.compressed(bytes).map_or_else(|| bytes.to_vec(), CompressedStr::to_vec).into())
            }
            (None, kind) => Value::Packed(kind, bytes.to_vec().into()),
        }
    }
}

/// Returns the longest length of a size class. The classes begin at 512 bytes, with eight per doubling. Powers of two
/// would count a reply up to twice against its client's output limit.
const fn class_bytes(class: u8) -> usize {
    (512 + 64 * (class as usize % 8)) << (class / 8)
}

fn size_class(len: usize) -> Option<u8> {
    (0..SIZE_CLASSES).find(|class| class_bytes(*class) >= len)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_class_exceeds_its_lengths_by_at_most_an_eighth() {
        for len in (512..5000).chain([(1 << 20) - 1, 1 << 20, MAX_LABELLED_BYTES]) {
            assert!((len..=len + len / 8).contains(&class_bytes(size_class(len).unwrap())), "{len}");
        }
    }
}
