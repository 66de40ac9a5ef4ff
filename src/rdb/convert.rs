//! Encodes a value of one server's snapshot for the RESTORE of another server.
//!
//! Invariants
//! - No data is dropped. A value with a feature that the recipient lacks keeps a type that the recipient refuses.

use super::{Compression, Dialect, Reason, decode_value, hash, module, readers, set, stream, value};
use crate::types::value::ValueRef;
use crate::types::{Encodings, Object};

/// The types below this one have no listpacks, and mean the same to all servers.
const FIRST_DISPUTED_TYPE: u8 = 15;

/// A Redis or Valkey server. Basalt needs no conversion.
#[derive(Clone, Copy)]
pub(crate) struct Recipient {
    pub dialect: Dialect,
    /// The server's major and minor version.
    pub release: (u32, u32),
}

impl Recipient {
    pub(crate) fn needs_conversion(kind: u8) -> bool {
        kind >= FIRST_DISPUTED_TYPE
    }

    /// Returns the type and bytes for a payload of [`super::WRITE_VERSION`]. Only tools may call this, because it
    /// chooses the [`readers`] of the whole process.
    pub(crate) fn convert(self, kind: u8, bytes: &[u8]) -> Result<(u8, Vec<u8>), Reason> {
        readers::set_older(match self.dialect {
            Dialect::Redis => self.release < (8, 8),
            Dialect::Valkey => self.release < (9, 1),
        });
        let value = decode_value(kind, bytes, u32::MAX.into(), &Encodings::default())?;
        let mut out = Vec::with_capacity(bytes.len());
        if let ValueRef::Object(Object::Stream(stream)) = value.as_ref() {
            let oldest = if self.release < (7, 2) { stream::LISTPACKS_2 } else { stream::LISTPACKS_3 };
            let kind = stream::type_of(stream).max(oldest);
            stream::write_as(&mut out, kind, stream, Compression::Lzf);
            return Ok((kind, out));
        }
        self.dialect.write(&mut out, value.as_ref(), Compression::Lzf);
        Ok((self.dialect.type_of(value.as_ref()), out))
    }
}

/// Names a type by the feature that a server needs for it.
pub(crate) fn feature_name(kind: u8) -> &'static str {
    match kind {
        module::TYPE => "JSON document or Bloom filter",
        hash::TYPE_EXPIRING_VALKEY..=hash::TYPE_EXPIRING_LISTPACK => "hash with expiring fields",
        stream::LISTPACKS_4 => "stream with idempotent producers or their settings",
        stream::LISTPACKS_5 => "stream with the state of XNACK",
        set::EXPIRING_LISTPACK | set::EXPIRING => "set with expiring members",
        _ => value::type_name(kind).unwrap_or("value"),
    }
}
