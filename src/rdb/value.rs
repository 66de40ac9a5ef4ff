//! Dispatches reading and writing of RDB values by their type byte.
//!
//! Each type that the keyspace supports has a module, and a match arm in each function here. The module types of
//! Redis share one arm, and [`module`] tells them apart. Other types are rejected by name.

use super::source::Source;
use super::string::{self, Compression};
use super::{Reason, hash, list, module, set, stream, zset};
use crate::types::value::{Kind, StrRef, Value, ValueRef};
use crate::types::{Encodings, Object, module_kind, module_object, never_packed};

pub(crate) const STRING: u8 = 0;

/// Returns the type bytes that only values of this kind have.
const fn type_bytes(kind: Kind) -> &'static [u8] {
    match kind {
        Kind::String => &[STRING],
        Kind::List => &[1, 10, 14, 18],
        Kind::Set => &[2, 11, 20, set::EXPIRING_LISTPACK, set::EXPIRING],
        Kind::Zset => &[3, 5, 12, 17],
        Kind::Hash => &[4, 9, 13, 16, 22, 23, 24, 25, 29, 31],
        Kind::Stream => &[15, 19, 21, 26, 27],
        module_kind!() => &[],
    }
}

/// The inverse of [`type_bytes`].
static KIND_BY_TYPE_BYTE: [Option<Kind>; 256] = {
    let mut table = [None; 256];
    let mut kinds = Kind::ALL.as_slice();
    while let [kind, other_kinds @ ..] = kinds {
        let mut bytes = type_bytes(*kind);
        while let [byte, other_bytes @ ..] = bytes {
            assert!(table[*byte as usize].is_none(), "two kinds have the same type byte");
            table[*byte as usize] = Some(*kind);
            bytes = other_bytes;
        }
        kinds = other_kinds;
    }
    table
};

/// Returns the name of a type byte, or `None` if no version up to [`super::MAX_READ_VERSION`] writes it.
pub(crate) fn type_name(kind: u8) -> Option<&'static str> {
    match (KIND_BY_TYPE_BYTE[usize::from(kind)], kind) {
        (Some(Kind::Zset), _) => Some("sorted set"),
        (Some(known), _) => Some(known.name()),
        (None, module::OLD_TYPE | module::TYPE) => Some("module"),
        (None, 28) => Some("array"),
        (None, _) => None,
    }
}

/// Fails unless values of this type can be read.
#[inline]
pub(crate) fn check(kind: u8) -> Result<(), Reason> {
    let is_known = KIND_BY_TYPE_BYTE[usize::from(kind)].is_some() || kind == module::TYPE;
    if is_known { Ok(()) } else { Err(Reason::Type(kind)) }
}

/// Returns the RDB type byte of a value.
#[inline]
pub(crate) fn type_of(value: ValueRef<'_>) -> u8 {
    match value {
        ValueRef::Str(_) | ValueRef::Compressed(_) => STRING,
        ValueRef::Packed(Kind::List, _) | ValueRef::Object(Object::List(_)) => list::QUICKLIST_2,
        ValueRef::Packed(Kind::Zset, _) => zset::PACKED,
        ValueRef::Object(Object::Zset(_)) => zset::ZSET_2,
        ValueRef::Packed(Kind::Set, bytes) => set::type_of_packed(bytes),
        ValueRef::Packed(Kind::Hash, bytes) => hash::type_of_packed(bytes),
        ValueRef::Packed(Kind::Json, _) | ValueRef::Object(module_object!()) => module::TYPE,
        ValueRef::Packed(kind @ never_packed!(), _) => {
            unreachable!("no packed form of a {}", kind.name())
        }
        ValueRef::Object(Object::Set(set)) => set::type_of(set),
        ValueRef::Object(Object::Hash(hash)) => hash::type_of(hash),
        ValueRef::Object(Object::Stream(stream)) => stream::type_of(stream),
    }
}

/// Appends a value, without its type.
#[inline]
pub(crate) fn write(out: &mut Vec<u8>, value: ValueRef<'_>, compression: Compression) {
    match value {
        ValueRef::Str(StrRef::Int(number)) => string::write_number(out, number),
        ValueRef::Str(StrRef::Inline(bytes)) => string::write_bytes(out, bytes, compression),
        ValueRef::Str(StrRef::Shared(bytes)) => string::write_bytes(out, bytes, compression),
        ValueRef::Compressed(text) => text.with_plain(|bytes| string::write_bytes(out, bytes, compression)),
        ValueRef::Packed(Kind::List, bytes) => list::write_packed(out, bytes, compression),
        ValueRef::Packed(Kind::Set, bytes) => set::write_packed(out, bytes, compression),
        ValueRef::Packed(Kind::Zset, bytes) => zset::write_packed(out, bytes, compression),
        ValueRef::Packed(Kind::Hash, bytes) => hash::write_packed(out, bytes, compression),
        ValueRef::Packed(kind @ never_packed!(), _) => {
            unreachable!("no packed form of a {}", kind.name())
        }
        ValueRef::Object(Object::List(list)) => list::write(out, list, compression),
        ValueRef::Object(Object::Zset(zset)) => zset::write(out, zset, compression),
        ValueRef::Object(Object::Set(set)) => set::write(out, set, compression),
        ValueRef::Object(Object::Hash(hash)) => hash::write(out, hash, compression),
        ValueRef::Object(Object::Stream(stream)) => stream::write(out, stream, compression),
        ValueRef::Packed(Kind::Json, _) | ValueRef::Object(module_object!()) => module::write(out, value, compression),
    }
}

/// Consumes a value from `input` without decoding it, and returns its bytes.
#[inline]
pub(crate) fn skip<'a>(kind: u8, input: &mut &'a [u8], max_string_bytes: u64) -> Result<&'a [u8], Reason> {
    let all = *input;
    pass(kind, input, max_string_bytes)?;
    Ok(&all[..all.len() - input.len()])
}

/// Consumes a value from `input` without decoding it.
#[inline]
pub(super) fn pass(kind: u8, input: &mut impl Source, max_string_bytes: u64) -> Result<(), Reason> {
    match KIND_BY_TYPE_BYTE[usize::from(kind)] {
        Some(Kind::String) => input.skip_string(max_string_bytes)?,
        Some(Kind::Set) => set::skip(kind, input, max_string_bytes)?,
        Some(Kind::Hash) => hash::skip(kind, input, max_string_bytes)?,
        Some(Kind::Stream) => stream::skip(kind, input, max_string_bytes)?,
        Some(Kind::List) => list::skip(kind, input, max_string_bytes)?,
        Some(Kind::Zset) => zset::skip(kind, input, max_string_bytes)?,
        Some(module_kind!()) | None => {
            check(kind)?;
            module::skip(input, max_string_bytes)?;
        }
    }
    Ok(())
}

/// Reads a value from `input`.
pub(crate) fn read<S: Source>(
    kind: u8,
    input: &mut S,
    max_string_bytes: u64,
    encodings: &Encodings,
) -> Result<Value, Reason> {
    match KIND_BY_TYPE_BYTE[usize::from(kind)] {
        Some(Kind::String) if S::IS_WHOLE => input.parse(|input| string::read(input, max_string_bytes)),
        Some(Kind::String) => string::read_in_chunks(input, max_string_bytes),
        Some(Kind::Set) => set::read(kind, input, max_string_bytes, encodings),
        Some(Kind::Hash) => hash::read(kind, input, max_string_bytes, encodings),
        Some(Kind::Stream) => stream::read(kind, input, max_string_bytes, encodings.stream_idempotency),
        Some(Kind::List) => list::read(kind, input, max_string_bytes, encodings),
        Some(Kind::Zset) => zset::read(kind, input, max_string_bytes, encodings),
        Some(module_kind!()) | None => check(kind).and_then(|()| module::read(input, max_string_bytes)),
    }
}
