//! The version of a file or payload, and what its type numbers mean.
//!
//! Redis and Valkey never change the format of a type: a new format gets a new number. Data of any version can therefore
//! be read as long as each number in it is known. The two projects assign their numbers independently from 22 on:
//!
//! | number | Redis | Valkey |
//! |---|---|---|
//! | 22 | a hash of the 7.4 release candidates (refused) | a hash with expiring fields |
//! | 23 | a listpack hash of the 7.4 release candidates | a path hash (refused) |
//! | 241 | a mark that protects the next key from eviction (dropped) | |
//! | 242 | the field names of compact hashes | a command inside a forkless sync (refused) |
//! | 243 | the module metadata of a key (refused) | a slot import |
//!
//! Invariants
//! - A version above the documented ones is accepted only with a checksum that holds, whatever `rdbchecksum` says. The
//!   checksum is the evidence that every byte was read as its writer meant it.

use super::hash::{TYPE_EXPIRING_VALKEY, templates};
use super::record::NO_EVICTION;
use super::{Dialect, MAX_READ_VERSION, Reason, set, take, value};

/// The start of a file, followed by a four-digit version.
pub(super) const SIGNATURE: &[u8] = b"REDIS";
/// The signature since Valkey 9, followed by a three-digit version.
pub(super) const VALKEY_SIGNATURE: &[u8] = b"VALKEY";
/// The start of a file that Valkey 9.2 has compressed as a whole.
const COMPRESSED_SIGNATURE: &[u8] = b"VCS";
/// The number of bytes that [`has_signature`] needs.
pub const SIGNATURE_BYTES: usize = VALKEY_SIGNATURE.len();

/// The first version of Valkey's own: version 11 plus hashes with expiring fields.
pub(super) const VALKEY_VERSION: u32 = 80;
const VALKEY_9_2: u32 = 81;
const REDIS_7_4: u32 = 12;
const REDIS_8_10: u32 = 15;
const FIRST_WITH_CHECKSUM: u32 = 5;

/// Returns whether `bytes` starts with an RDB signature.
pub fn has_signature(bytes: &[u8]) -> bool {
    [SIGNATURE, VALKEY_SIGNATURE, COMPRESSED_SIGNATURE].iter().any(|signature| bytes.starts_with(signature))
}

/// Returns whether `bytes` starts like a file that is compressed as a whole.
pub(crate) fn is_compressed(bytes: &[u8]) -> bool {
    bytes.starts_with(COMPRESSED_SIGNATURE)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Version {
    pub(super) dialect: Dialect,
    pub(super) number: u32,
}

impl Version {
    /// The length of the signature and version at the start of a file.
    pub(crate) const HEADER_BYTES: usize = 9;

    /// Returns the version with this number. Valkey leaves the numbers below its own to Redis.
    pub(crate) fn of_number(number: u32) -> Version {
        Version { dialect: if number < VALKEY_VERSION { Dialect::Redis } else { Dialect::Valkey }, number }
    }

    /// Consumes the start of a file.
    pub(crate) fn read(input: &mut &[u8]) -> Result<Version, Reason> {
        let (dialect, signature, first) = if input.first() == VALKEY_SIGNATURE.first() {
            (Dialect::Valkey, VALKEY_SIGNATURE, VALKEY_VERSION)
        } else {
            (Dialect::Redis, SIGNATURE, 1)
        };
        match take(input, signature.len())? {
            found if found == signature => {}
            found if found.starts_with(COMPRESSED_SIGNATURE) => return Err(Reason::CompressedFile),
            _ => return Err(Reason::Magic),
        }
        let digits = take(input, Self::HEADER_BYTES - signature.len())?;
        if !digits.iter().all(u8::is_ascii_digit) {
            return Err(Reason::Magic);
        }
        let number = digits.iter().fold(0, |number, digit| number * 10 + u32::from(digit - b'0'));
        if number < first { Err(Reason::Version(number)) } else { Ok(Version { dialect, number }) }
    }

    /// Whether the version is above those of Redis 8.8 and Valkey 9.1, the newest servers that the tests run.
    pub(crate) fn is_newer(self) -> bool {
        match self.dialect {
            Dialect::Redis => self.number >= REDIS_8_10,
            Dialect::Valkey => self.number >= VALKEY_9_2,
        }
    }

    pub(super) fn has_checksum(self) -> bool {
        self.number >= FIRST_WITH_CHECKSUM
    }

    /// Whether data of this version is refused if its writer had checksums turned off.
    pub(super) fn needs_checksum(self) -> bool {
        match self.dialect {
            Dialect::Redis => self.number > MAX_READ_VERSION.into(),
            Dialect::Valkey => self.number > VALKEY_9_2,
        }
    }

    pub(super) fn has_templates(self) -> bool {
        self.dialect == Dialect::Redis && self.number >= REDIS_8_10
    }

    /// Fails unless the type `kind` means in this version what [`value`] reads under that number.
    #[inline]
    pub(super) fn check_type(self, kind: u8) -> Result<(), Reason> {
        if kind == NO_EVICTION && self.dialect == Dialect::Redis && self.number > REDIS_8_10 {
            return Ok(());
        }
        let has_usual_meaning = match (self.dialect, kind) {
            (_, ..TYPE_EXPIRING_VALKEY) | (Dialect::Valkey, TYPE_EXPIRING_VALKEY) => true,
            // Basalt writes these two: a payload in Valkey's dialect has the version of Redis 7.0, and a file in that
            // dialect keeps the expiries of set members.
            (Dialect::Redis, TYPE_EXPIRING_VALKEY) => self.number < REDIS_7_4,
            (Dialect::Valkey, _) => kind == set::EXPIRING && self.number == VALKEY_VERSION,
            (Dialect::Redis, templates::LISTPACK..=set::EXPIRING_LISTPACK) => self.has_templates(),
            (Dialect::Redis, _) => true,
        };
        match value::check(kind) {
            Ok(()) if has_usual_meaning => Ok(()),
            Err(_) if has_usual_meaning && templates::is_reference(kind) => Ok(()),
            Err(reason) if has_usual_meaning && (reason.is_unsupported() || !self.is_newer()) => Err(reason),
            Ok(()) | Err(_) => Err(Reason::TypeOfVersion { kind, version: self.number }),
        }
    }
}
