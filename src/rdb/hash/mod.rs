//! Reads and writes hashes in RDB data.
//!
//! | type | encoding | since |
//! |---|---|---|
//! | 4 | a sequence of fields and values | 1.2 |
//! | 9 | a zipmap | 2.2 |
//! | 13 | a ziplist | 2.6 |
//! | 16 | a listpack | 7.0 |
//! | 24 | the earliest expiry, then per field: relative expiry (0: none, 1: the earliest), field, value | 7.4 |
//! | 25 | the earliest expiry, then a listpack of field, value and expiry (0: none), ordered by expiry | 7.4 |
//! | 23 | type 25 without the earliest expiry | 7.4 release candidates |
//! | 22 | per field: field, value, 8-byte expiry (-1: none) | Valkey 9 |
//! | 29 to 32 | the field names apart from the values: see [`templates`] | 8.10 |
//!
//! The 7.4 release candidates wrote a different format as type 22. Basalt writes types 4 and 16. For hashes with
//! expiring fields it writes 24 and 25, or 22 in Valkey's dialect.

pub(super) mod templates;

use std::cell::Cell;
use std::collections::HashSet;

use templates::Columns;

use super::packed_read::{Listpack, Ziplist, Zipmap};
use super::packed_write::ListpackWriter;
use super::source::Source;
use super::string::{self, Compression};
use super::{Reason, length, take_array};
use crate::types::hash::{Hash, Limits, MAX_EXPIRE_AT_MS, Pair, compact};
use crate::types::packed::Item;
use crate::types::value::{Kind, Value, ValueRef};
use crate::types::{Encodings, Object, dict};

pub(super) const TYPE_PLAIN: u8 = 4;
const TYPE_ZIPMAP: u8 = 9;
const TYPE_ZIPLIST: u8 = 13;
const TYPE_LISTPACK: u8 = 16;
pub(super) const TYPE_EXPIRING_VALKEY: u8 = 22;
const TYPE_EXPIRING_LISTPACK_PRERELEASE: u8 = 23;
const TYPE_EXPIRING: u8 = 24;
pub(super) const TYPE_EXPIRING_LISTPACK: u8 = 25;

const EARLIEST_EXPIRY_BYTES: usize = 8;

/// The maximum number of fields for which duplicates are found by linear search. Larger hashes use a hash set.
const MAX_FIELDS_FOR_LINEAR_SEARCH: usize = 16;
/// The largest scratch buffer that is kept between calls.
const MAX_RETAINED_BUFFER_BYTES: usize = 64 * 1024;

thread_local! {
    /// A buffer for building listpacks, which are written as strings.
    static SCRATCH: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// Returns the RDB type byte of a hash in the compact encoding.
pub(super) fn type_of_packed(bytes: &[u8]) -> u8 {
    if compact::earliest_expiry(bytes).is_some() { TYPE_EXPIRING_LISTPACK } else { TYPE_LISTPACK }
}

/// Returns the RDB type byte of a hash in the full (non-compact) encoding.
pub(super) fn type_of(hash: &Hash) -> u8 {
    if hash.earliest_expiry().is_some() { TYPE_EXPIRING } else { TYPE_PLAIN }
}

/// Appends a hash that is stored in the compact encoding.
pub(super) fn write_packed(out: &mut Vec<u8>, bytes: &[u8], compression: Compression) {
    let mut scratch = SCRATCH.take();
    scratch.clear();
    let mut listpack = ListpackWriter::new(&mut scratch);
    match compact::earliest_expiry(bytes) {
        None => compact::fields(bytes).for_each(|field| {
            listpack.push(field.name);
            listpack.push(field.value);
        }),
        Some(earliest_ms) => {
            out.extend_from_slice(&earliest_ms.to_le_bytes());
            let mut fields: Vec<compact::Field<'_>> = compact::fields(bytes).collect();
            // Redis 7.4 relies on the fields being ordered by expiry.
            fields.sort_by_key(|field| field.expire_at_ms.unwrap_or(u64::MAX));
            for field in fields {
                listpack.push(field.name);
                listpack.push(field.value);
                listpack.push(Item::Int(field.expire_at_ms.unwrap_or(0) as i64));
            }
        }
    }
    listpack.finish();
    string::write_bytes(out, &scratch, compression);
    if scratch.capacity() <= MAX_RETAINED_BUFFER_BYTES {
        SCRATCH.set(scratch);
    }
}

/// Appends a hash that is stored in the full (non-compact) encoding.
pub(super) fn write(out: &mut Vec<u8>, hash: &Hash, compression: Compression) {
    write_earliest_expiry(out, hash);
    length::write(out, hash.len() as u64);
    let earliest_ms = hash.earliest_expiry();
    hash.iter().for_each(|pair| write_pair(out, pair, earliest_ms, compression));
}

/// Appends the earliest field expiry of a non-compact hash, if any. It precedes the field count.
pub(super) fn write_earliest_expiry(out: &mut Vec<u8>, hash: &Hash) {
    if let Some(earliest_ms) = hash.earliest_expiry() {
        out.extend_from_slice(&earliest_ms.to_le_bytes());
    }
}

/// Appends one field of a non-compact hash. `earliest_ms` is the earliest expiry in the hash.
#[inline]
pub(super) fn write_pair(out: &mut Vec<u8>, pair: &Pair, earliest_ms: Option<u64>, compression: Compression) {
    if let Some(earliest_ms) = earliest_ms {
        length::write(out, pair.expire_at_ms().map_or(0, |at_ms| at_ms - earliest_ms + 1));
    }
    string::write_bytes(out, pair.field(), compression);
    string::write_bytes(out, pair.value(), compression);
}

/// Returns whether `value` is a hash in which a field has an expiry.
#[inline]
pub(super) fn has_expiring_fields(value: ValueRef<'_>) -> bool {
    match value {
        ValueRef::Packed(Kind::Hash, bytes) => compact::earliest_expiry(bytes).is_some(),
        ValueRef::Object(Object::Hash(hash)) => hash.earliest_expiry().is_some(),
        _ => false,
    }
}

/// Appends the field count of a hash in either encoding, and calls `write_field` with the name, value and expiry of
/// each field.
pub(super) fn write_fields(
    out: &mut Vec<u8>,
    value: ValueRef<'_>,
    mut write_field: impl FnMut(&mut Vec<u8>, &[u8], &[u8], Option<u64>),
) {
    match value {
        ValueRef::Packed(Kind::Hash, bytes) => {
            length::write(out, compact::len(bytes) as u64);
            for field in compact::fields(bytes) {
                write_field(out, field.name.text(&mut [0; _]), field.value.text(&mut [0; _]), field.expire_at_ms);
            }
        }
        ValueRef::Object(Object::Hash(hash)) => {
            length::write(out, hash.len() as u64);
            hash.iter().for_each(|pair| write_field(out, pair.field(), pair.value(), pair.expire_at_ms()));
        }
        _ => unreachable!("only a hash has fields"),
    }
}

/// Appends a hash as type 22.
pub(super) fn write_for_valkey(out: &mut Vec<u8>, value: ValueRef<'_>, compression: Compression) {
    write_fields(out, value, |out, name, value, at_ms| write_field_for_valkey(out, name, value, at_ms, compression));
}

/// Appends one field of a hash of type 22.
pub(super) fn write_field_for_valkey(
    out: &mut Vec<u8>,
    name: &[u8],
    value: &[u8],
    expire_at_ms: Option<u64>,
    compression: Compression,
) {
    string::write_bytes(out, name, compression);
    string::write_bytes(out, value, compression);
    out.extend_from_slice(&expire_at_ms.unwrap_or(u64::MAX).to_le_bytes());
}

/// Skips a hash in `input` without decoding it.
pub(super) fn skip(kind: u8, input: &mut impl Source, max_string_bytes: u64) -> Result<(), Reason> {
    if matches!(kind, TYPE_EXPIRING | TYPE_EXPIRING_LISTPACK) {
        input.array::<EARLIEST_EXPIRY_BYTES>()?;
    }
    match kind {
        TYPE_PLAIN | TYPE_EXPIRING | TYPE_EXPIRING_VALKEY => {
            for _ in 0..input.length()? {
                if kind == TYPE_EXPIRING {
                    input.length()?;
                }
                input.skip_string(max_string_bytes)?;
                input.skip_string(max_string_bytes)?;
                if kind == TYPE_EXPIRING_VALKEY {
                    input.array::<8>()?;
                }
            }
            Ok(())
        }
        TYPE_ZIPMAP | TYPE_ZIPLIST | TYPE_LISTPACK | TYPE_EXPIRING_LISTPACK | TYPE_EXPIRING_LISTPACK_PRERELEASE => {
            input.skip_string(max_string_bytes)
        }
        templates::LISTPACK | templates::STRINGS => {
            input.parse(|input| Columns::take(kind, input, max_string_bytes).map(drop))
        }
        _ => Err(Reason::Type(kind)),
    }
}

/// Reads a hash from `input`.
pub(super) fn read(
    kind: u8,
    input: &mut impl Source,
    max_string_bytes: u64,
    encodings: &Encodings,
) -> Result<Value, Reason> {
    let limits = encodings.hash;
    match kind {
        TYPE_PLAIN | TYPE_EXPIRING | TYPE_EXPIRING_VALKEY => read_pairs(kind, input, max_string_bytes, limits),
        TYPE_EXPIRING_LISTPACK => {
            // Skip the earliest expiry, which can be derived from the fields.
            input.array::<EARLIEST_EXPIRY_BYTES>()?;
            input.with_string(max_string_bytes, |blob| read_blob(kind, blob, limits))
        }
        TYPE_ZIPMAP | TYPE_ZIPLIST | TYPE_LISTPACK | TYPE_EXPIRING_LISTPACK_PRERELEASE => {
            input.with_string(max_string_bytes, |blob| read_blob(kind, blob, limits))
        }
        templates::LISTPACK | templates::STRINGS => {
            input.parse(|input| Columns::take(kind, input, max_string_bytes)?.decode(max_string_bytes, limits))
        }
        _ => Err(Reason::Type(kind)),
    }
}

fn read_pairs(kind: u8, input: &mut impl Source, max_string_bytes: u64, limits: Limits) -> Result<Value, Reason> {
    let earliest_ms = if kind == TYPE_EXPIRING { u64::from_le_bytes(input.array()?) } else { 1 };
    let count = input.length()?;
    let mut hash = HashBuilder::new(limits, count);
    let read = input.repeat(count, |input| {
        let mut expire_at_ms = match if kind == TYPE_EXPIRING { length::read_plain(input)? } else { 0 } {
            0 => None,
            // The stored number is the offset from the hash's earliest expiry plus 1, because 0 means no expiry.
            ttl => Some(
                earliest_ms.checked_add(ttl - 1).filter(|at_ms| *at_ms <= MAX_EXPIRE_AT_MS).ok_or(Reason::Packed)?,
            ),
        };
        let field = string::read_text(input, max_string_bytes)?;
        let value = string::read_text(input, max_string_bytes)?;
        if kind == TYPE_EXPIRING_VALKEY {
            expire_at_ms = match u64::from_le_bytes(take_array(input)?) {
                u64::MAX => None,
                // Valkey allows later expiry times than Basalt can store. Clamping is harmless, because Basalt's
                // maximum is thousands of years away.
                at_ms if i64::try_from(at_ms).is_ok() => Some(at_ms.clamp(1, MAX_EXPIRE_AT_MS)),
                _ => return Err(Reason::Packed),
            };
        }
        hash.check_lengths(&field, &value);
        hash.push(&field, &value, expire_at_ms)
    });
    input.keep_if(read, hash.finish())
}

fn read_blob(kind: u8, blob: &[u8], limits: Limits) -> Result<Value, Reason> {
    if kind == TYPE_ZIPMAP {
        let zipmap = Zipmap::new(blob).map_err(|_| Reason::Packed)?;
        let mut hash = HashBuilder::new(limits, zipmap.len() as u64);
        for (field, value) in zipmap.iter() {
            let (mut field_room, mut value_room) = ([0; _], [0; _]);
            let (field, value) = (field.text(&mut field_room), value.text(&mut value_room));
            hash.check_lengths(field, value);
            hash.push(field, value, None)?;
        }
        return hash.finish();
    }
    if kind == TYPE_ZIPLIST {
        let ziplist = Ziplist::new(blob).map_err(|_| Reason::Packed)?;
        return read_items(ziplist.len(), ziplist.iter(), kind, limits);
    }
    let listpack = Listpack::new(blob).map_err(|_| Reason::Packed)?;
    read_items(listpack.len(), listpack.iter(), kind, limits)
}

fn read_items<'a>(
    len: usize,
    mut items: impl Iterator<Item = Item<'a>>,
    kind: u8,
    limits: Limits,
) -> Result<Value, Reason> {
    let expiring = matches!(kind, TYPE_EXPIRING_LISTPACK | TYPE_EXPIRING_LISTPACK_PRERELEASE);
    let parts = if expiring { 3 } else { 2 };
    if !len.is_multiple_of(parts) {
        return Err(Reason::Packed);
    }
    let mut hash = HashBuilder::new(limits, (len / parts) as u64);
    while let Some(field) = items.next() {
        let value = items.next().ok_or(Reason::Packed)?;
        let expire_at_ms = match if expiring { items.next().ok_or(Reason::Packed)? } else { Item::Int(0) } {
            Item::Int(0) => None,
            Item::Int(at_ms @ 1..) if at_ms as u64 <= MAX_EXPIRE_AT_MS => Some(at_ms as u64),
            Item::Int(_) | Item::Str(_) => return Err(Reason::Packed),
        };
        hash.push(field.text(&mut [0; _]), value.text(&mut [0; _]), expire_at_ms)?;
    }
    hash.finish()
}

/// Builds a hash from the fields being read.
struct HashBuilder {
    form: HashEncoding,
    limits: Limits,
    /// Hash codes of the field names, for duplicate detection in a compact hash with many fields.
    seen: HashSet<u64>,
    count: usize,
}

enum HashEncoding {
    Compact(Vec<u8>),
    Full(Hash),
}

impl HashBuilder {
    /// Creates an empty builder. `fields` is the untrusted count from the data, so no memory is reserved for it.
    fn new(limits: Limits, fields: u64) -> Self {
        let fits = usize::try_from(fields).is_ok_and(|fields| limits.allow_fields(fields));
        let form = if fits { HashEncoding::Compact(compact::EMPTY.to_vec()) } else { HashEncoding::Full(Hash::new()) };
        Self { form, limits, seen: HashSet::new(), count: 0 }
    }

    /// Converts to the full encoding if the next field or value is too long for the compact one.
    fn check_lengths(&mut self, field: &[u8], value: &[u8]) {
        if let HashEncoding::Compact(bytes) = &self.form
            && !self.limits.allow(field, value)
        {
            self.form = HashEncoding::Full(Hash::from_compact(bytes));
        }
    }

    fn push(&mut self, field: &[u8], value: &[u8], expire_at_ms: Option<u64>) -> Result<(), Reason> {
        self.count += 1;
        let is_new = match &mut self.form {
            HashEncoding::Full(full) => full.load(field, value, expire_at_ms),
            HashEncoding::Compact(bytes) => {
                let is_new = is_new(bytes, &mut self.seen, self.count, field);
                if is_new {
                    compact::push(bytes, field, value, expire_at_ms);
                }
                is_new
            }
        };
        if is_new { Ok(()) } else { Err(Reason::DuplicateElement) }
    }

    fn finish(self) -> Result<Value, Reason> {
        if self.count == 0 {
            return Err(Reason::Empty);
        }
        Ok(match self.form {
            HashEncoding::Compact(bytes) => Value::Packed(Kind::Hash, bytes.into()),
            HashEncoding::Full(full) => Value::Object(Box::new(Object::Hash(full))),
        })
    }
}

/// Returns whether `field` is not yet in the compact hash `bytes`. `count` is the number of fields including this one,
/// and `seen` caches the hash codes of earlier fields.
fn is_new(bytes: &[u8], seen: &mut HashSet<u64>, count: usize, field: &[u8]) -> bool {
    if count <= MAX_FIELDS_FOR_LINEAR_SEARCH {
        return compact::field_state(bytes, field).is_none();
    }
    if seen.is_empty() {
        seen.extend(compact::fields(bytes).map(|field| dict::hash(field.name.text(&mut [0; _]))));
    }
    seen.insert(dict::hash(field)) || compact::field_state(bytes, field).is_none()
}

#[cfg(test)]
mod tests;
