//! The types of values in the SSD tier. A stub's label keeps what TYPE and `INFO keysizes` need to know.

use super::Kind;
use super::hash::compact;
use super::value::{StrRef, Value, ValueRef};
use crate::tier::Stub;

pub(crate) const STRING_LABEL: u8 = 0;
const JSON_LABEL: u8 = 1;
/// The binary logarithm of the number of fields is added to this.
const HASH_LABEL: u8 = 2;

/// Returns whether a packed collection may be cold. Fields with an expiry must be found without the disk.
pub(crate) fn accepts_packed(kind: Kind, bytes: &[u8]) -> bool {
    kind == Kind::Json || kind == Kind::Hash && !compact::keeps_expiries(bytes)
}

pub(crate) fn label_of_packed(kind: Kind, bytes: &[u8]) -> u8 {
    if kind == Kind::Json { JSON_LABEL } else { HASH_LABEL + compact::len(bytes).max(1).ilog2() as u8 }
}

impl Stub {
    pub(crate) fn kind(&self) -> Kind {
        match self.label() {
            STRING_LABEL => Kind::String,
            JSON_LABEL => Kind::Json,
            HASH_LABEL.. => Kind::Hash,
        }
    }

    /// Returns a hash's number of fields, rounded down to a power of two.
    pub(crate) fn rounded_fields(&self) -> Option<usize> {
        self.label().checked_sub(HASH_LABEL).map(|power| 1 << power)
    }

    /// Interprets the bytes that were read for this stub.
    pub(crate) fn value_ref<'a>(&self, bytes: &'a [u8]) -> ValueRef<'a> {
        let kind = self.kind();
        if kind == Kind::String { ValueRef::Str(StrRef::Inline(bytes)) } else { ValueRef::Packed(kind, bytes) }
    }

    pub(crate) fn value(&self, bytes: Vec<u8>) -> Value {
        let kind = self.kind();
        if kind == Kind::String { Value::Str(bytes.into()) } else { Value::Packed(kind, bytes.into()) }
    }
}
