//! Errors in RDB data, with their byte offsets.

use std::fmt;

use super::stream::Flaw;
use super::{Dialect, ModuleId, Version};
use crate::types::left_out::{Family, note};

/// Only the file in which a Valkey replica has stored its full sync has such records. Basalt does not ask for them.
const FORKLESS_COMMAND: u8 = 242;
const FORKLESS_ADVICE: &str = " (a command inside a forkless sync: let Valkey SAVE the file again)";

/// The kind of error in RDB data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// The data is truncated by at least `missing` bytes. For the streaming readers, this means that more input is
    /// needed.
    Incomplete {
        missing: u64,
    },
    Magic,
    Version(u32),
    /// Data of a newer version than the documented ones, without a checksum.
    Unverified(u32),
    /// Data that Valkey has compressed as a whole, where no file is read.
    CompressedFile,
    /// An invalid first byte of a length.
    LengthForm(u8),
    /// A special encoding where only a length is allowed.
    NotALength(u8),
    StringEncoding(u8),
    StringLength {
        len: u64,
        max: u64,
    },
    Lzf,
    /// A collection without elements, which no key can hold.
    Empty,
    /// An inconsistent stream.
    Stream(Flaw),
    /// A corrupt collection in a packed encoding: a listpack, ziplist, zipmap or intset.
    Packed,
    NotAScore,
    /// A later part of a value that was split into several records, where the first part is missing or has a different
    /// type.
    OrphanPart,
    /// Too many large records arrive at once, or the system has no memory for a decoder's stack.
    NoRoomForPieces,
    /// An element occurs twice in its collection.
    DuplicateElement,
    /// Extra bytes follow the value.
    Trailing,
    /// An unsupported or unknown value type.
    Type(u8),
    /// A type or opcode whose meaning in this RDB version Basalt does not know.
    TypeOfVersion {
        kind: u8,
        version: u32,
    },
    /// The ID of a hash template that is missing or defined twice.
    Template(u64),
    /// A key of a module type that Basalt does not have.
    ModuleKey(ModuleId),
    /// A value of a built-in module type in an encoding version that Basalt does not read.
    ModuleVersion(ModuleId),
    /// A value of a built-in module type that exceeds a limit of Basalt.
    ModuleLimit(ModuleId),
    /// An inconsistent value of a built-in module type.
    ModuleValue(ModuleId),
    /// The metadata that modules of Redis 8.6 can attach to any key.
    ModuleKeyMetadata,
    /// An invalid opcode in a module's value or AUX record.
    ModuleOpcode(u64),
    /// A function in the format that only release candidates of Redis 7.0 wrote.
    OldFunctions,
    /// An expiry or access time that is not followed by a key.
    NoKey(u8),
    Checksum {
        computed: u64,
        stored: u64,
    },
    FrameMagic,
    FrameMark(u32),
    FrameLength {
        len: u64,
        max: u64,
    },
    FrameChecksum {
        computed: u64,
        stored: u64,
    },
    Lz4,
    FrameRecords {
        announced: u64,
    },
    Totals {
        announced: (u64, u64),
        counted: (u64, u64),
    },
}

impl Reason {
    /// Returns whether the data is unsupported by Basalt but could be valid output of another server, rather than
    /// corrupt.
    pub fn is_unsupported(self) -> bool {
        match self {
            Reason::Type(kind) => super::value::type_name(kind).is_some(),
            Reason::Version(_) | Reason::ModuleKey(_) | Reason::ModuleKeyMetadata | Reason::OldFunctions => true,
            Reason::ModuleVersion(_) | Reason::ModuleLimit(_) => true,
            Reason::Unverified(_) | Reason::CompressedFile | Reason::TypeOfVersion { .. } => true,
            _ => false,
        }
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Reason::Incomplete { missing } => write!(f, "the data ends at least {missing} bytes too early"),
            Reason::Magic => f.write_str("wrong signature, this is not RDB data"),
            Reason::Version(version) => write!(f, "can't handle RDB format version {version}"),
            Reason::Unverified(version) => write!(
                f,
                "can't handle RDB format version {version} without a checksum (write it with 'rdbchecksum yes')"
            ),
            Reason::CompressedFile => {
                f.write_str("only a file can be compressed as a whole (write this data with 'rdbcompression yes')")
            }
            Reason::LengthForm(byte) => write!(f, "no length begins with the byte {byte:#04x}"),
            Reason::NotALength(encoding) => write!(f, "a length was expected, not the special encoding {encoding}"),
            Reason::StringEncoding(encoding) => write!(f, "unknown string encoding {encoding}"),
            Reason::StringLength { len, max } => write!(f, "string length {len} exceeds proto-max-bulk-len {max}"),
            Reason::Lzf => f.write_str("a string's LZF compression is damaged"),
            Reason::Empty => f.write_str("a collection without elements"),
            Reason::Stream(flaw) => flaw.fmt(f),
            Reason::Packed => f.write_str("a packed collection is damaged"),
            Reason::OrphanPart => f.write_str("a part of a value without its beginning"),
            Reason::NoRoomForPieces => f.write_str("no room to decode another large value"),
            Reason::NotAScore => f.write_str("a score is not a number"),
            Reason::DuplicateElement => f.write_str("an element occurs twice in its collection"),
            Reason::Trailing => f.write_str("a value is followed by more bytes"),
            Reason::Type(kind) => match super::value::type_name(kind) {
                Some(name) => write!(f, "{name} values are not supported (RDB type {kind})"),
                None => write!(f, "unknown RDB type {kind}"),
            },
            Reason::TypeOfVersion { kind, version } => {
                let is_valkey = Version::of_number(version).dialect == Dialect::Valkey;
                write!(
                    f,
                    "unknown RDB type {kind} of format version {version}{}",
                    note(Family::of_record(kind, is_valkey))
                )?;
                f.write_str(if is_valkey && kind == FORKLESS_COMMAND { FORKLESS_ADVICE } else { "" })
            }
            Reason::Template(id) => write!(f, "hash template {id} is missing or defined twice"),
            Reason::ModuleKey(id) => {
                write!(f, "keys of the module type '{id}' are not supported{}", note(Family::of_type(&id.to_string())))
            }
            Reason::ModuleVersion(id) => {
                write!(f, "version {} of the module type '{id}' is not supported", id.version())
            }
            Reason::ModuleLimit(id) => write!(f, "a value of the module type '{id}' exceeds Basalt's limits"),
            Reason::ModuleValue(id) => write!(f, "a value of the module type '{id}' is damaged"),
            Reason::ModuleKeyMetadata => f.write_str("keys with the metadata of a module are not supported"),
            Reason::ModuleOpcode(opcode) => write!(f, "unknown opcode {opcode} in the record of a module"),
            Reason::OldFunctions => f.write_str("functions in a pre-release format are not supported"),
            Reason::NoKey(opcode) => {
                write!(f, "a key was expected after its expiry or access time, not {opcode:#04x}")
            }
            Reason::Checksum { computed, stored } => {
                write!(f, "CRC error, wrong checksum: the data has {computed:016x}, {stored:016x} was stored with it")
            }
            Reason::FrameMagic => f.write_str("the snapshot's preamble is missing or damaged"),
            Reason::FrameMark(mark) => write!(f, "no frame begins with the mark {mark:#010x}"),
            Reason::FrameLength { len, max } => write!(f, "frame length {len} exceeds {max}"),
            Reason::FrameChecksum { computed, stored } => {
                write!(f, "wrong checksum of a frame: it has {computed:016x}, {stored:016x} was stored in it")
            }
            Reason::Lz4 => f.write_str("a frame's LZ4 compression is damaged"),
            Reason::FrameRecords { announced } => {
                write!(f, "a frame does not hold the {announced} records it announced")
            }
            Reason::Totals { announced, counted } => write!(
                f,
                "{} records in {} frames were announced, {} in {} have come",
                announced.1, announced.0, counted.1, counted.0
            ),
        }
    }
}

impl std::error::Error for Reason {}

/// An error in RDB data and its byte offset from the start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Error {
    pub offset: u64,
    pub reason: Reason,
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RDB: at byte {}: {}", self.offset, self.reason)
    }
}

impl std::error::Error for Error {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_include_offset_and_reason() {
        let long = Reason::StringLength { len: 5_000_000_000, max: 536_870_912 };
        let text = Error { offset: 1234, reason: long }.to_string();
        assert_eq!(text, "RDB: at byte 1234: string length 5000000000 exceeds proto-max-bulk-len 536870912");
        assert_eq!(Reason::Type(18).to_string(), "list values are not supported (RDB type 18)");
        assert_eq!(Reason::Type(99).to_string(), "unknown RDB type 99");
    }
}
