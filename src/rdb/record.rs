//! RDB records, each a key with its value: `[0xfd seconds | 0xfc milliseconds][0xf8 idle][0xf9
//! frequency][type][key][value]`.
//!
//! A batch of records has the same encoding in files, in streams to replicas and in frames.

use super::large::{PART, SplitMode};
use super::string::{self, Compression, Text};
use super::{Dialect, Reason, Supplement, length, module, pieces, stream, take_array, value};
use crate::types::value::{Value, ValueRef};
use crate::types::{Encodings, Object};

/// The mark of BLESS in Redis 8.12. It has no payload.
pub(super) const NO_EVICTION: u8 = 0xf1;
const IDLE: u8 = 0xf8;
const FREQUENCY: u8 = 0xf9;
const EXPIRY_MS: u8 = 0xfc;
const EXPIRY_S: u8 = 0xfd;

/// The lowest byte that is an opcode rather than a value type.
pub(super) const FIRST_OPCODE: u8 = 0xf4;

/// The recorded access time or frequency of a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Access {
    #[default]
    Unknown,
    IdleSeconds(u64),
    /// The LFU counter.
    Frequency(u8),
}

impl Access {
    /// Returns the option of RESTORE that sets it.
    pub(crate) fn restore_option(self) -> Option<(&'static str, u64)> {
        match self {
            Access::Unknown => None,
            Access::IdleSeconds(seconds) => Some(("IDLETIME", seconds)),
            Access::Frequency(frequency) => Some(("FREQ", frequency.into())),
        }
    }
}

/// How the records of a snapshot are encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordFormat {
    pub compression: Compression,
    pub pieces: SplitMode,
    pub dialect: Dialect,
    /// Whether a long string may be written in steps. In frames, only a reader of [`pieces`] understands that.
    pub splits_strings: bool,
}

impl RecordFormat {
    /// Whole records without compression.
    pub const PLAIN: Self = Self {
        compression: Compression::None,
        pieces: SplitMode::Whole,
        dialect: Dialect::Redis,
        splits_strings: true,
    };
    /// The records inside Basalt's own frames, which are compressed as a whole.
    pub const FRAMES: Self = Self { pieces: SplitMode::Parts, splits_strings: false, ..Self::PLAIN };
}

/// Appends the record for one key in Redis's dialect.
#[inline]
pub fn write_record<'a>(
    out: &mut Vec<u8>,
    key: &[u8],
    value: impl Into<ValueRef<'a>>,
    expire_at_ms: Option<u64>,
    access: Access,
    compression: Compression,
) {
    write_record_in(RecordFormat { compression, ..RecordFormat::PLAIN }, out, key, value.into(), expire_at_ms, access);
}

/// Appends the record for one key. Except for a stream, it allocates only to grow `out`.
#[inline]
pub(crate) fn write_record_in(
    format: RecordFormat,
    out: &mut Vec<u8>,
    key: &[u8],
    value: ValueRef<'_>,
    expire_at_ms: Option<u64>,
    access: Access,
) {
    write_head(out, expire_at_ms, access);
    if let ValueRef::Object(object @ Object::Stream(_)) = value
        && let Object::Stream(stream) = &format.dialect.representable(object)
    {
        let kind = stream::type_in(format.dialect, format.pieces, stream);
        out.push(kind);
        string::write_bytes(out, key, format.compression);
        stream::write_as(out, kind, stream, format.compression);
        return Supplement::write(out, kind, key, stream);
    }
    out.push(format.dialect.type_of(value));
    string::write_bytes(out, key, format.compression);
    format.dialect.write(out, value, format.compression);
}

/// Appends the key's expiry time and LRU or LFU data, which precede the RDB type byte.
#[inline]
pub(super) fn write_head(out: &mut Vec<u8>, expire_at_ms: Option<u64>, access: Access) {
    if let Some(at_ms) = expire_at_ms {
        out.push(EXPIRY_MS);
        out.extend_from_slice(&at_ms.to_le_bytes());
    }
    match access {
        Access::Unknown => {}
        Access::IdleSeconds(seconds) => {
            out.push(IDLE);
            length::write(out, seconds);
        }
        Access::Frequency(frequency) => out.extend_from_slice(&[FREQUENCY, frequency]),
    }
}

/// A parsed record whose value is not decoded yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record<'a> {
    pub key: Text<'a>,
    /// The expiry as Unix time. Times before 1970 become 0.
    pub expire_at_ms: Option<u64>,
    pub access: Access,
    /// The RDB type of the value, which [`Record::decode`] supports.
    pub kind: u8,
    pub value: &'a [u8],
    /// Whether this record continues a large value from an earlier record of the same key.
    pub part: bool,
    /// The encoded record, which can be forwarded and read again with [`Records`].
    pub raw: &'a [u8],
}

impl<'a> Record<'a> {
    /// Reads a record from `input`.
    pub fn read(input: &mut &'a [u8], max_string_bytes: u64) -> Result<Record<'a>, Reason> {
        let check_type = |kind| if matches!(kind, pieces::TYPE | NO_EVICTION) { Ok(()) } else { value::check(kind) };
        Record::read_with(input, max_string_bytes, check_type, |kind, input| {
            if kind != pieces::TYPE {
                return value::skip(kind, input, max_string_bytes);
            }
            let all = *input;
            pieces::read(input).map(|_| &all[..all.len() - input.len()])
        })
    }

    /// Reads a record whose type `check_type` accepts, and whose value `take_value` consumes, given the type.
    #[inline]
    pub(super) fn read_with(
        input: &mut &'a [u8],
        max_string_bytes: u64,
        check_type: impl Fn(u8) -> Result<(), Reason>,
        take_value: impl FnOnce(u8, &mut &'a [u8]) -> Result<&'a [u8], Reason>,
    ) -> Result<Record<'a>, Reason> {
        let all = *input;
        let (mut expire_at_ms, mut access) = (None, Access::Unknown);
        let part = input.first() == Some(&PART);
        if part {
            take_array::<1>(input)?;
        }
        let kind = loop {
            let [byte] = take_array(input)?;
            match byte {
                EXPIRY_MS => expire_at_ms = Some(u64::try_from(i64::from_le_bytes(take_array(input)?)).unwrap_or(0)),
                EXPIRY_S => {
                    let seconds = i32::from_le_bytes(take_array(input)?);
                    expire_at_ms = Some(u64::try_from(seconds).unwrap_or(0) * 1000);
                }
                IDLE => access = Access::IdleSeconds(length::read_plain(input)?),
                FREQUENCY => access = Access::Frequency(u8::from_le_bytes(take_array(input)?)),
                NO_EVICTION => check_type(byte)?,
                FIRST_OPCODE.. => return Err(Reason::NoKey(byte)),
                PART if !part => return Err(Reason::ModuleKeyMetadata),
                module::OLD_TYPE => return Err(module::refuse_old_key(input, max_string_bytes)),
                kind => break kind,
            }
        };
        check_type(kind)?;
        let key = string::read_text(input, max_string_bytes)?;
        let value = take_value(kind, input)?;
        Ok(Record { key, expire_at_ms, access, kind, value, part, raw: &all[..all.len() - input.len()] })
    }

    /// Returns whether `byte` starts a record.
    pub(super) fn is_record_start(byte: u8) -> bool {
        byte < FIRST_OPCODE || matches!(byte, IDLE | FREQUENCY | EXPIRY_MS | EXPIRY_S)
    }

    /// Decodes the value for a load. As in Redis, an empty collection is skipped, and gives `None`.
    pub(crate) fn load(&self, max_string_bytes: u64, encodings: &Encodings) -> Result<Option<Value>, Reason> {
        match self.decode(max_string_bytes, encodings) {
            Err(Reason::Empty) => Ok(None),
            decoded => decoded.map(Some),
        }
    }

    /// Whether the first of these encoded records continues the value of an earlier one.
    pub(crate) fn begins_with_part(records: &[u8]) -> bool {
        records.first() == Some(&PART)
    }

    /// Whether the record is one of the [`pieces`] of a large record.
    #[inline]
    pub(crate) fn is_piece(&self) -> bool {
        self.kind == pieces::TYPE
    }

    /// Whether the record has a whole value, and neither a piece nor one part of a large value of a module type.
    pub(crate) fn is_whole(&self) -> bool {
        !self.part && !self.is_piece() && !module::is_part(self.kind, self.value)
    }

    /// Decodes the value.
    pub fn decode(&self, max_string_bytes: u64, encodings: &Encodings) -> Result<Value, Reason> {
        super::decode_value(self.kind, self.value, max_string_bytes, encodings)
    }
}

/// An iterator over a batch of records. It ends after an error.
pub struct Records<'a> {
    rest: &'a [u8],
    max_string_bytes: u64,
}

impl<'a> Records<'a> {
    pub fn new(bytes: &'a [u8], max_string_bytes: u64) -> Records<'a> {
        Records { rest: bytes, max_string_bytes }
    }

    /// Returns the number of bytes in the batch that have not been read yet.
    pub fn rest(&self) -> usize {
        self.rest.len()
    }
}

impl<'a> Iterator for Records<'a> {
    type Item = Result<Record<'a>, Reason>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.is_empty() {
            return None;
        }
        let record = Record::read(&mut self.rest, self.max_string_bytes);
        if record.is_err() {
            self.rest = &[];
        }
        Some(record)
    }
}
