//! Reads and writes sets in RDB data.
//!
//! | type | encoding | written |
//! |---|---|---|
//! | 2 | a sequence of members | for all sets except compact sets of integers |
//! | 11 | an intset, as a string | for compact sets of integers |
//! | 20 | a listpack, as a string | never, because Redis 7.0 cannot read it |
//! | 34 | the earliest expiry, then a listpack of member and expiry (0: none) | never |
//! | 35 | the earliest expiry, then per member: relative expiry (0: none, 1: the earliest), member | if members expire |
//!
//! Types 34 and 35 are meant to match Redis 8.12, but have not been tested against it. As in Redis 7.2, this node's
//! limits decide the in-memory encoding of a loaded set.

use super::packed_read::{Intset, Listpack};
use super::source::Source;
use super::string::{self, Compression};
use super::{Reason, length, take_array};
use crate::types::hash::MAX_EXPIRE_AT_MS;
use crate::types::packed::Item;
use crate::types::set::compact::{self, Limits};
use crate::types::set::{Draft, Set, SetRef};
use crate::types::value::{Kind, Value};
use crate::types::{Encodings, Object};

/// The RDB type byte of a set stored as a sequence of members.
const PLAIN: u8 = 2;
const INTSET: u8 = 11;
const LISTPACK: u8 = 20;
pub(super) const EXPIRING_LISTPACK: u8 = 34;
pub(crate) const EXPIRING: u8 = 35;

/// Returns the RDB type byte of a set in the full (non-compact) encoding.
pub(crate) fn type_of(set: &Set) -> u8 {
    if set.earliest_expiry().is_some() { EXPIRING } else { PLAIN }
}

/// Returns the RDB type byte of a set in the compact encoding.
pub(crate) fn type_of_packed(bytes: &[u8]) -> u8 {
    if compact::is_intset(bytes) { INTSET } else { PLAIN }
}

/// Appends a set that is stored in the compact encoding.
pub(crate) fn write_packed(out: &mut Vec<u8>, bytes: &[u8], compression: Compression) {
    if !compact::is_intset(bytes) {
        return write_members(out, SetRef::Compact(bytes), compression);
    }
    let (width, integers) = compact::integer_bytes(bytes);
    let mut intset = Vec::with_capacity(8 + integers.len());
    intset.extend_from_slice(&u32::from(width).to_le_bytes());
    intset.extend_from_slice(&(compact::len(bytes) as u32).to_le_bytes());
    intset.extend_from_slice(integers);
    string::write_bytes(out, &intset, compression);
}

/// Appends a set that is stored in the full (non-compact) encoding.
pub(crate) fn write(out: &mut Vec<u8>, set: &Set, compression: Compression) {
    write_earliest_expiry(out, set);
    length::write(out, set.len() as u64);
    set.iter().for_each(|member| write_member(out, set, member, compression));
}

/// Appends the earliest member expiry of a non-compact set, if any. It precedes the member count.
pub(crate) fn write_earliest_expiry(out: &mut Vec<u8>, set: &Set) {
    if let Some(earliest_ms) = set.earliest_expiry() {
        out.extend_from_slice(&earliest_ms.to_le_bytes());
    }
}

/// Appends one member of a non-compact set.
#[inline]
pub(crate) fn write_member(out: &mut Vec<u8>, set: &Set, member: &[u8], compression: Compression) {
    if let Some(earliest_ms) = set.earliest_expiry() {
        length::write(out, set.expiry(member).map_or(0, |at_ms| at_ms - earliest_ms + 1));
    }
    string::write_bytes(out, member, compression);
}

fn write_members(out: &mut Vec<u8>, set: SetRef<'_>, compression: Compression) {
    length::write(out, set.len() as u64);
    for member in set.iter() {
        match member {
            Item::Int(number) => string::write_number(out, number),
            Item::Str(text) => string::write_bytes(out, text, compression),
        }
    }
}

/// Skips a set in `input` without decoding it.
pub(crate) fn skip(kind: u8, input: &mut impl Source, max_string_bytes: u64) -> Result<(), Reason> {
    if matches!(kind, EXPIRING | EXPIRING_LISTPACK) {
        input.array::<8>()?;
    }
    let strings = if matches!(kind, PLAIN | EXPIRING) { input.length()? } else { 1 };
    for _ in 0..strings {
        if kind == EXPIRING {
            input.length()?;
        }
        input.skip_string(max_string_bytes)?;
    }
    Ok(())
}

/// Reads a set from `input`.
pub(crate) fn read(
    kind: u8,
    input: &mut impl Source,
    max_string_bytes: u64,
    encodings: &Encodings,
) -> Result<Value, Reason> {
    match kind {
        PLAIN => read_members(input, max_string_bytes, &encodings.set),
        EXPIRING => read_expiring(input, max_string_bytes),
        _ => input.parse(|input| read_packed(kind, input, max_string_bytes, &encodings.set)),
    }
}

fn read_packed(kind: u8, input: &mut &[u8], max_string_bytes: u64, limits: &Limits) -> Result<Value, Reason> {
    let draft = match kind {
        EXPIRING_LISTPACK => Draft::Full(read_expiring_listpack(input, max_string_bytes)?),
        INTSET => {
            let blob = string::read_text(input, max_string_bytes)?;
            let intset = Intset::new(&blob).map_err(|_| Reason::Packed)?;
            let room = if intset.len() > limits.intset_entries { Draft::Full(Set::new()) } else { Draft::integers() };
            add_all_members(room, intset.iter().map(Item::Int), limits)?
        }
        LISTPACK => {
            let blob = string::read_text(input, max_string_bytes)?;
            let listpack = Listpack::new(&blob).map_err(|_| Reason::Packed)?;
            let is_large = listpack.len() > limits.listpack_entries;
            let room = if is_large { Draft::Full(Set::new()) } else { Draft::Compact(compact::list()) };
            add_all_members(room, listpack.iter(), limits)?
        }
        _ => return Err(Reason::Type(kind)),
    };
    unless_empty(draft)
}

fn unless_empty(draft: Draft) -> Result<Value, Reason> {
    if draft.as_ref().is_empty() { Err(Reason::Empty) } else { Ok(value_of(draft)) }
}

fn read_members(input: &mut impl Source, max_string_bytes: u64, limits: &Limits) -> Result<Value, Reason> {
    let count = input.length()?;
    let is_large = count > limits.intset_entries as u64;
    let mut draft = if is_large { Draft::Full(Set::new()) } else { Draft::integers() };
    let read = input.repeat(count, |input| {
        let member = string::read_text(input, max_string_bytes)?;
        if !draft.add(&member, limits) {
            return Err(Reason::DuplicateElement);
        }
        Ok(())
    });
    input.keep_if(read, unless_empty(draft))
}

fn read_expiring(input: &mut impl Source, max_string_bytes: u64) -> Result<Value, Reason> {
    let earliest_ms = u64::from_le_bytes(input.array()?);
    let mut set = Set::new();
    let count = input.length()?;
    let read = input.repeat(count, |input| {
        let expire_at_ms =
            length::read_plain(input)?.checked_sub(1).map(|later_ms| earliest_ms.saturating_add(later_ms));
        if expire_at_ms > Some(MAX_EXPIRE_AT_MS) {
            return Err(Reason::Packed);
        }
        if !set.load(&string::read_text(input, max_string_bytes)?, expire_at_ms) {
            return Err(Reason::DuplicateElement);
        }
        Ok(())
    });
    input.keep_if(read, unless_empty(Draft::Full(set)))
}

fn read_expiring_listpack(input: &mut &[u8], max_string_bytes: u64) -> Result<Set, Reason> {
    take_array::<8>(input)?;
    let blob = string::read_text(input, max_string_bytes)?;
    let mut items = Listpack::new(&blob).map_err(|_| Reason::Packed)?.iter();
    let mut set = Set::new();
    while let Some(member) = items.next() {
        let expire_at_ms = match items.next() {
            Some(Item::Int(0)) => None,
            Some(Item::Int(at_ms @ 1..)) if at_ms as u64 <= MAX_EXPIRE_AT_MS => Some(at_ms as u64),
            Some(_) | None => return Err(Reason::Packed),
        };
        if !set.load(member.text(&mut [0; _]), expire_at_ms) {
            return Err(Reason::DuplicateElement);
        }
    }
    Ok(set)
}

fn add_all_members<'a>(
    mut draft: Draft,
    members: impl Iterator<Item = Item<'a>>,
    limits: &Limits,
) -> Result<Draft, Reason> {
    for member in members {
        if !draft.add(member.text(&mut [0; _]), limits) {
            return Err(Reason::DuplicateElement);
        }
    }
    Ok(draft)
}

/// Converts a fully loaded set to a value.
fn value_of(draft: Draft) -> Value {
    match draft {
        Draft::Compact(bytes) => Value::Packed(Kind::Set, bytes.into()),
        Draft::Full(set) => Value::Object(Box::new(Object::Set(set))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rdb::packed_write::ListpackWriter;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    const SMALL: Limits = Limits { intset_entries: 6, listpack_entries: 4, listpack_value: 8 };

    fn encodings(limits: Limits) -> Encodings {
        Encodings { set: limits, ..Encodings::default() }
    }

    fn members(value: &Value) -> BTreeSet<Vec<u8>> {
        let set = match value {
            Value::Packed(Kind::Set, bytes) => SetRef::Compact(bytes),
            Value::Object(object) => match &**object {
                Object::Set(set) => SetRef::Full(set),
                other => panic!("{other:?}"),
            },
            other => panic!("{other:?}"),
        };
        set.iter().map(Item::to_vec).collect()
    }

    fn encoding(value: &Value) -> &'static str {
        match value {
            Value::Packed(_, bytes) => compact::encoding(bytes),
            Value::Object(object) => object.encoding(),
            other => panic!("{other:?}"),
        }
    }

    fn decode_set(kind: u8, bytes: &[u8], limits: Limits) -> Result<Value, Reason> {
        let mut input = bytes;
        let value = read(kind, &mut input, 1 << 20, &encodings(limits))?;
        assert_eq!(input, b"");
        let mut rest = bytes;
        assert_eq!(skip(kind, &mut rest, 1 << 20), Ok(()));
        assert_eq!(rest, b"");
        Ok(value)
    }

    fn as_string(bytes: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        string::write_bytes(&mut out, bytes, Compression::None);
        out
    }

    fn listpack(members: &[&str]) -> Vec<u8> {
        let mut out = Vec::new();
        let mut writer = ListpackWriter::new(&mut out);
        members.iter().for_each(|member| writer.push(Item::of(member.as_bytes())));
        writer.finish();
        as_string(&out)
    }

    /// Compares with dumps from redis-server 7.0.15 of the set {1, 2, 70000}, before and after removing 70000.
    #[test]
    fn integers_are_written_as_redis_writes_them() {
        let limits = Limits::default();
        let mut set = compact::intset();
        for number in [2, 70_000, 1] {
            compact::add(&mut set, Item::Int(number), &limits);
        }
        let mut out = Vec::new();
        assert_eq!(type_of_packed(&set), 11);
        write_packed(&mut out, &set, Compression::Lzf);
        assert_eq!(out, b"\x14\x04\0\0\0\x03\0\0\0\x01\0\0\0\x02\0\0\0\x70\x11\x01\0");
        compact::remove(&mut set, Item::Int(70_000));
        out.clear();
        write_packed(&mut out, &set, Compression::Lzf);
        assert_eq!(out, b"\x10\x04\0\0\0\x02\0\0\0\x01\0\0\0\x02\0\0\0");
    }

    #[test]
    fn the_limits_decide_the_encoding() {
        let intset = |numbers: std::ops::Range<u16>| {
            let mut blob = vec![2, 0, 0, 0, numbers.len() as u8, 0, 0, 0];
            numbers.for_each(|number| blob.extend_from_slice(&number.to_le_bytes()));
            as_string(&blob)
        };
        for (kind, bytes, form) in [
            (INTSET, intset(0..6), "intset"),
            (INTSET, intset(0..7), "hashtable"),
            (LISTPACK, listpack(&["1", "2", "3", "4"]), "listpack"),
            (LISTPACK, listpack(&["1", "2", "3", "4", "5"]), "hashtable"),
            (LISTPACK, listpack(&["1", "nine char"]), "hashtable"),
            (PLAIN, b"\x02\xc0\x01\xc0\x02".to_vec(), "intset"),
            (PLAIN, b"\x02\xc0\x01\x01a".to_vec(), "listpack"),
            (PLAIN, b"\x05\x01a\x01b\x01c\x01d\x01e".to_vec(), "hashtable"),
            (PLAIN, b"\x07\xc0\x01\xc0\x02\xc0\x03\xc0\x04\xc0\x05\xc0\x06\xc0\x07".to_vec(), "hashtable"),
        ] {
            let value = decode_set(kind, &bytes, SMALL).expect("sound");
            assert_eq!(encoding(&value), form, "type {kind}: {}", bytes.escape_ascii());
        }
    }

    #[test]
    fn damage_is_refused() {
        for (kind, bytes, reason) in [
            (PLAIN, b"\0".to_vec(), Reason::Empty),
            (PLAIN, b"\x02\x01a\x01a".to_vec(), Reason::DuplicateElement),
            (PLAIN, b"\x02\xc0\x01\x011".to_vec(), Reason::DuplicateElement),
            (LISTPACK, listpack(&[]), Reason::Empty),
            (LISTPACK, listpack(&["1", "a", "1"]), Reason::DuplicateElement),
            (LISTPACK, as_string(b"junk"), Reason::Packed),
            (INTSET, as_string(&[2, 0, 0, 0, 2, 0, 0, 0, 5, 0, 5, 0]), Reason::Packed),
            (INTSET, as_string(&[2, 0, 0, 0, 0, 0, 0, 0]), Reason::Packed),
            (INTSET, as_string(b""), Reason::Packed),
        ] {
            assert_eq!(decode_set(kind, &bytes, SMALL), Err(reason), "type {kind}: {}", bytes.escape_ascii());
        }
        let huge = b"\x81\xff\xff\xff\xff\xff\xff\xff\xff\x01a";
        assert!(matches!(read(PLAIN, &mut &huge[..], 100, &encodings(SMALL)), Err(Reason::Incomplete { .. })));
    }

    proptest! {
        #[test]
        fn sets_round_trip(
            texts in prop::collection::btree_set(prop_oneof![
                prop::collection::vec(any::<u8>(), 0..12),
                any::<i32>().prop_map(|number| number.to_string().into_bytes()),
            ], 1..12),
            small: bool,
        ) {
            let limits = if small { SMALL } else { Limits::default() };
            let mut draft = Draft::integers();
            for text in &texts {
                draft.add(text, &limits);
            }
            let value = value_of(draft);
            let mut out = Vec::new();
            let kind = crate::rdb::value::type_of(value.as_ref());
            crate::rdb::value::write(&mut out, value.as_ref(), Compression::Lzf);
            let again = decode_set(kind, &out, limits).expect("sound");
            prop_assert_eq!(members(&again), texts);
        }

        #[test]
        fn arbitrary_bytes_do_not_panic(kind in prop::sample::select(&[PLAIN, INTSET, LISTPACK, EXPIRING][..]), mut bytes: Vec<u8>, wrap: bool) {
            if wrap {
                bytes = as_string(&bytes);
            }
            let _ = read(kind, &mut &bytes[..], 1 << 20, &encodings(SMALL));
            let _ = skip(kind, &mut &bytes[..], 1 << 20);
        }
    }
}
