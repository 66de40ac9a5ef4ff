//! DUMP payloads. An accepted value must save and load unchanged, also after commands have read and changed it.

use std::collections::BTreeMap;

use super::commands::sample_values;
use super::foreign_values::{self, string};
use super::input::{fixtures, join, parts, tagged};
use super::store::{MAX_BYTES, Store, check_round_trip, encodings, is_huge};
use super::{Entry, Seeds};
use crate::keyspace::{Kind, Value};
use crate::rdb::{self, Compression, Dialect, Item, Reader, Recipient, lzf};

/// A byte for [`Store::new`], then a payload without its version and checksum.
pub(super) const PAYLOAD: Entry = Entry { name: "payload", run: run_payload, seeds: payloads };
/// Like [`PAYLOAD`], but each second part is a string whose lengths are filled in, so its content can grow and shrink.
pub(super) const PACKED: Entry = Entry { name: "packed", run: run_packed, seeds: packed };
/// The expanded length in two bytes, then LZF data.
pub(super) const LZF: Entry = Entry { name: "lzf", run: run_lzf, seeds: compressed };

/// In a [`PACKED`] input, stands for the size at the start of a listpack or ziplist.
const OWN_SIZE: &[u8] = b"SIZE";
pub(super) const VALKEY_HASH_TYPE: u8 = 22;
const MAX_SEED_BYTES: usize = 2000;

fn run_payload(input: &[u8]) -> Option<()> {
    let (&choice, content) = input.split_first()?;
    // As it is, the content has a wrong trailer or none.
    _ = rdb::restore(content, MAX_BYTES, &encodings(choice));
    let (&kind, encoded) = content.split_first()?;
    let skipped = rdb::value::skip(kind, &mut { encoded }, MAX_BYTES);
    let mut payload = content.to_vec();
    rdb::seal(&mut payload, if kind == VALKEY_HASH_TYPE { 80 } else { rdb::MAX_READ_VERSION });
    let value = rdb::restore(&payload, MAX_BYTES, &encodings(choice)).ok()?;
    assert_eq!(skipped, Ok(encoded), "a file would have the value end elsewhere");
    if Recipient::needs_conversion(kind) {
        _ = Recipient { dialect: Dialect::Valkey, release: (9, 0) }.convert(kind, encoded);
    }
    exercise(value, choice);
    Some(())
}

/// Reads and changes a value with commands, and checks it before and afterwards.
pub(super) fn exercise(value: Value, choice: u8) {
    if is_huge(value.as_ref()) {
        return;
    }
    check_round_trip(value.as_ref(), &encodings(choice));
    let lines = match value.as_ref().kind() {
        Kind::String => "incr k;getrange k 1 -2;pfcount k;append k x",
        Kind::List => "lrange k 0 -1;lpos k a rank -1;linsert k after a b;lset k -1 x;lrem k 0 1;lpop k",
        Kind::Set => "smembers k;spttl k members 1 a;sadd k 7;srem k 1 a;sadd k x;spop k",
        Kind::Zset => "zrange k 0 -1 rev withscores;zrank k a;zcount k 1 2;geopos k a;zincrby k 1 a;zpopmin k",
        Kind::Hash => "hgetall k;hpttl k fields 2 a b;hincrby k a 1;hdel k b;hexpire k 9 fields 1 a",
        Kind::Stream => {
            "xinfo stream k full;xinfo consumers k a;xrevrange k + -;xpending k a - + 9;xadd k idmp a b * a 1;\
             xreadgroup group a a streams k >;xautoclaim k a b 0 0;xack k a 1;xdel k 4;xtrim k maxlen 2;xinfo groups k"
        }
        Kind::Json => "json.get k $..*;json.numincrby k $..* 1;json.arrappend k $..a 1;json.del k $.*[0]",
        Kind::Bloom => "bf.info k;bf.exists k a;bf.madd k u v w x y z;bf.card k;bf.scandump k 0;bf.scandump k 1",
    };
    let mut store = Store::new(choice);
    store.put(b"k", value);
    store.run_lines(lines);
    store.check_values();
}

/// Returns values of every type and encoding, each after its type byte.
pub(super) fn encoded_values() -> Seeds {
    let mut values = foreign_values::all();
    for value in [0, 1].into_iter().flat_map(sample_values) {
        let payloads = [
            rdb::dump_exactly(value.as_ref(), Compression::None),
            rdb::dump_in(Dialect::Valkey, value.as_ref(), Compression::None),
            rdb::dump(&value, Compression::Lzf),
        ];
        values.extend(payloads.map(|payload| rdb::checked_content(&payload).expect("a payload").to_vec()));
    }
    let mut by_shape = BTreeMap::new();
    for file in fixtures(".rdb") {
        let mut reader = Reader::new(u32::MAX.into(), true);
        let mut rest = &file[..];
        while let Ok(Some(item)) = reader.next(&mut rest) {
            if let Item::Record { record, .. } = item {
                by_shape.insert((record.kind, record.value.len().ilog2()), tagged(record.kind, record.value));
            }
        }
    }
    values.extend(by_shape.into_values());
    values.retain(|value| value.len() <= MAX_SEED_BYTES);
    values.sort();
    values.dedup();
    for kind in (0..=u8::MAX).filter(|kind| rdb::value::check(*kind).is_ok()) {
        assert!(values.iter().any(|value| value[0] == kind), "no seed has the RDB type {kind}");
    }
    values
}

fn payloads() -> Seeds {
    encoded_values().iter().flat_map(|value| [0, 1].map(|choice| tagged(choice, value))).collect()
}

fn run_packed(input: &[u8]) -> Option<()> {
    let complete = |(index, part): (usize, &[u8])| match part.strip_prefix(OWN_SIZE) {
        _ if index % 2 == 0 => part.to_vec(),
        Some(rest) => string(&[&(part.len() as u32).to_le_bytes(), rest].concat()),
        None => string(part),
    };
    run_payload(&parts(input).enumerate().map(complete).collect::<Vec<_>>().concat())
}

/// Divides each payload at its first string that starts with its own size, or that ends the value.
fn packed() -> Seeds {
    let divide = |payload: &[u8], at: usize| {
        let mut rest = &payload[at..];
        let len = rdb::length::read_plain(&mut rest).ok().filter(|len| *len > 6)?;
        let (content, tail) = rest.split_at_checked(len as usize)?;
        let content = match content.strip_prefix(&(len as u32).to_le_bytes()) {
            Some(elements) => [OWN_SIZE, elements].concat(),
            None if tail.len() <= 1 && at < 16 => content.to_vec(),
            None => return None,
        };
        Some(join([&payload[..at], &content, tail]))
    };
    payloads().iter().filter_map(|payload| (2..payload.len()).find_map(|at| divide(payload, at))).collect()
}

fn run_lzf(input: &[u8]) -> Option<()> {
    let (len, data) = input.split_first_chunk()?;
    if let Some(packed) = lzf::Compressor::default().compress(data, data.len()) {
        assert_eq!(lzf::decompress(packed, data.len()).as_deref(), Some(data));
    }
    let len = u16::from_le_bytes(*len).into();
    assert_eq!(lzf::decompress(data, len)?.len(), len);
    Some(())
}

fn compressed() -> Seeds {
    let compress = |text: String| {
        let mut compressor = lzf::Compressor::default();
        [&(text.len() as u16).to_le_bytes(), compressor.compress(text.as_bytes(), text.len()).unwrap()].concat()
    };
    ["a".repeat(300), "one, two, one, three, two and four".repeat(2)].map(compress).into()
}
