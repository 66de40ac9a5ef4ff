//! DUMP payloads: `[type][value][RDB version, 2 bytes][CRC-64, 8 bytes]`, the last two little-endian.

use super::{Compression, Dialect, Version, WRITE_VERSION, crc, decode_value, hash, module, readers, stream, string};
use crate::types::value::{Value, ValueRef};
use crate::types::{Encodings, Object};

const TYPE_BYTES: usize = 1;
const VERSION_BYTES: usize = 2;
const CRC_BYTES: usize = 8;

/// The reason why RESTORE rejects a payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestoreError {
    BadChecksumOrVersion,
    /// The content is malformed, exceeds the string length limit, or has an unsupported type.
    BadFormat,
}

impl RestoreError {
    /// Returns the error reply, including its code.
    pub fn message(self) -> &'static str {
        match self {
            RestoreError::BadChecksumOrVersion => "ERR DUMP payload version or checksum are wrong",
            RestoreError::BadFormat => "ERR Bad data format",
        }
    }
}

impl std::fmt::Display for RestoreError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.message())
    }
}

impl std::error::Error for RestoreError {}

/// Returns the DUMP payload of `value`.
pub fn dump(value: &Value, compression: Compression) -> Vec<u8> {
    dump_ref(value.as_ref(), compression)
}

/// Returns the DUMP payload of a borrowed value.
pub fn dump_ref(value: ValueRef<'_>, compression: Compression) -> Vec<u8> {
    dump_in(Dialect::Redis, value, compression)
}

/// Returns a DUMP payload in `dialect`. Its version is the same in both dialects, because RESTORE accepts every type
/// that the server knows under any version that is not too new.
pub(crate) fn dump_in(dialect: Dialect, value: ValueRef<'_>, compression: Compression) -> Vec<u8> {
    dump_with(dialect, value, compression, !readers::are_older())
}

/// Returns a payload in Redis's dialect that keeps the active times of a stream's consumers. Redis 7.0 refuses such a
/// payload by its version, and a Basalt node propagates its [`Portable`] form.
pub(crate) fn dump_exactly(value: ValueRef<'_>, compression: Compression) -> Vec<u8> {
    dump_with(Dialect::Redis, value, compression, true)
}

/// Returns the length of the value within its DUMP payload. This builds the whole encoding.
pub(crate) fn serialized_len(dialect: Dialect, value: ValueRef<'_>, compression: Compression) -> usize {
    dump_in(dialect, value, compression).len() - TYPE_BYTES - VERSION_BYTES - CRC_BYTES
}

fn dump_with(dialect: Dialect, value: ValueRef<'_>, compression: Compression, keeps_active_times: bool) -> Vec<u8> {
    const REDIS_7_2_VERSION: u16 = 11;
    let mut payload = vec![dialect.type_of(value)];
    if keeps_active_times
        && payload == [stream::LISTPACKS_2]
        && let ValueRef::Object(object) = value
        && let Object::Stream(stream) = &dialect.representable(object)
        && stream::has_active_times(stream)
    {
        payload[0] = stream::LISTPACKS_3;
        stream::write_as(&mut payload, stream::LISTPACKS_3, stream, compression);
        seal(&mut payload, REDIS_7_2_VERSION);
    } else {
        dialect.write(&mut payload, value, compression);
        seal(&mut payload, WRITE_VERSION);
    }
    payload
}

/// A value in a form that both Redis and Valkey can restore.
pub(crate) struct Portable {
    pub payload: Vec<u8>,
    /// The hash fields that have an expiry, with its Unix time. The payload has the fields without it.
    pub field_expiries: Vec<(Vec<u8>, u64)>,
}

impl Portable {
    /// Returns the portable form of `value`, or `None` if `payload`, from which it was restored, is portable already.
    pub(crate) fn of(value: ValueRef<'_>, payload: &[u8], compression: Compression) -> Option<Portable> {
        let mut field_expiries = Vec::new();
        if !hash::has_expiring_fields(value) {
            let version = payload.last_chunk::<{ VERSION_BYTES + CRC_BYTES }>().map(|end| [end[0], end[1]])?;
            let is_too_new = u16::from_le_bytes(version) > WRITE_VERSION;
            return is_too_new.then(|| Portable { payload: dump_ref(value, compression), field_expiries });
        }
        let mut payload = vec![hash::TYPE_PLAIN];
        hash::write_fields(&mut payload, value, |out, name, value, expire_at_ms| {
            string::write_bytes(out, name, compression);
            string::write_bytes(out, value, compression);
            field_expiries.extend(expire_at_ms.map(|at_ms| (name.to_vec(), at_ms)));
        });
        seal(&mut payload, WRITE_VERSION);
        Some(Portable { payload, field_expiries })
    }
}

/// Decodes the value in a DUMP payload, allowing strings of at most `max_bulk_bytes`.
///
/// Stricter than Redis in two ways: the value must not extend into the trailer, and no bytes may follow the value.
pub fn restore(payload: &[u8], max_bulk_bytes: u64, encodings: &Encodings) -> Result<Value, RestoreError> {
    let (content, version) = open(payload).ok_or(RestoreError::BadChecksumOrVersion)?;
    let (&kind, value) = content.split_first().ok_or(RestoreError::BadFormat)?;
    if version.check_type(kind).is_err() || module::is_part(kind, value) {
        return Err(RestoreError::BadFormat);
    }
    decode_value(kind, value, max_bulk_bytes, encodings).map_err(|_| RestoreError::BadFormat)
}

/// Returns the payload with its checksum filled in, or `None` unless the checksum is zero. Redis omits the checksum
/// during slot migration and forwards such payloads to its replicas.
pub fn add_missing_checksum(payload: &[u8]) -> Option<Vec<u8>> {
    let summed = payload.strip_suffix(&[0; CRC_BYTES])?;
    Some([summed, &crc::crc64(summed).to_le_bytes()].concat())
}

/// Appends version and checksum.
pub fn seal(payload: &mut Vec<u8>, version: u16) {
    payload.extend_from_slice(&version.to_le_bytes());
    payload.extend_from_slice(&crc::crc64(payload).to_le_bytes());
}

/// Returns the bytes before the trailer, if the version and checksum are valid.
pub fn checked_content(payload: &[u8]) -> Option<&[u8]> {
    open(payload).map(|(content, _)| content)
}

fn open(payload: &[u8]) -> Option<(&[u8], Version)> {
    let (summed, sum) = payload.split_last_chunk::<CRC_BYTES>()?;
    let (content, version) = summed.split_last_chunk::<VERSION_BYTES>()?;
    let version = u16::from_le_bytes(*version);
    (version > 0 && crc::crc64(summed) == u64::from_le_bytes(*sum))
        .then(|| (content, Version::of_number(version.into())))
}

#[cfg(test)]
mod tests;
