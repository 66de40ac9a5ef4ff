//! Seeds in the RDB encodings that Basalt reads but never writes. The readers in `rdb/` describe the formats.

use super::Seeds;
use super::input::tagged;
use super::store::START_MS;
use crate::rdb::length;
use crate::rdb::packed_write::ListpackWriter;
use crate::types::packed::{Item, parse_canonical};

/// Distinct names with ascending scores, with an integer of each width.
const PAIRS: &str = "a -5000000000 b -9000000 c -70000 d -5000 e -300 f 7 g 100 h 100.5";
/// Module IDs with version 0.
const JSON_ID: u64 = 0x45e2_5238_df91_2c00;
const BLOOM_ID: u64 = 0x3016_e5a2_89be_f800;

pub(super) fn string(bytes: &[u8]) -> Vec<u8> {
    [&number(bytes.len() as u64), bytes].concat()
}

fn number(value: u64) -> Vec<u8> {
    let mut out = Vec::new();
    length::write(&mut out, value);
    out
}

pub(super) fn strings(words: &str) -> Vec<u8> {
    words.split(' ').flat_map(|word| string(word.as_bytes())).collect()
}

pub(super) fn listpack(words: &str) -> Vec<u8> {
    let mut out = Vec::new();
    let mut writer = ListpackWriter::new(&mut out);
    for word in words.split(' ').map(str::as_bytes) {
        writer.push(parse_canonical(word).map_or(Item::Str(word), Item::Int));
    }
    writer.finish();
    string(&out)
}

fn ziplist(words: &str) -> Vec<u8> {
    const HEADER_BYTES: usize = 10;
    let mut body = Vec::new();
    let mut last = 0;
    for word in words.split(' ').map(str::as_bytes) {
        let previous = body.len() - last;
        last = body.len();
        body.extend(if previous < 254 { vec![previous as u8] } else { tagged(254, (previous as u32).to_le_bytes()) });
        body.extend(match parse_canonical(word) {
            Some(small @ 0..=12) => vec![0xf1 + small as u8],
            Some(number) => {
                let mut widths = [(0xfe, 1), (0xc0, 2), (0xf0, 3), (0xd0, 4), (0xe0, 8)].into_iter();
                let (mark, width) = widths.find(|(_, width)| number.abs() >> (8 * width - 1) == 0).unwrap();
                tagged(mark, &number.to_le_bytes()[..width])
            }
            None => string(word),
        });
    }
    let sizes = [body.len() + 1, last].map(|bytes| ((HEADER_BYTES + bytes) as u32).to_le_bytes());
    string(&[sizes.as_flattened(), &(words.split(' ').count() as u16).to_le_bytes(), &body, &[0xff]].concat())
}

/// Returns a module's value. Each word is an item: an integer, a number with a point, or a string after `'`.
fn module(id: u64, words: &str) -> Vec<u8> {
    let item = |word: &str| match (word.strip_prefix('\''), word.parse()) {
        (Some(text), _) => tagged(5, string(text.as_bytes())),
        (None, Ok(integer)) => tagged(2, number(integer)),
        (None, Err(_)) => tagged(4, word.parse::<f64>().unwrap().to_le_bytes()),
    };
    [number(id), words.split(' ').flat_map(item).collect(), vec![0]].concat()
}

pub(super) fn module_aux() -> Vec<u8> {
    module(JSON_ID, "2 1.5 'state")
}

fn cbor_documents() -> Seeds {
    let plain = b"\xa2\x61a\x88\x01\x21\xf9\x40\0\xfb\x3f\xf8\0\0\0\0\0\0\x19\x01\0\x62\xc3\xa9\xf6\xf5\x61b\xa0";
    let tags = [64, 69, 70, 71, 72, 77, 78, 79, 84, 85, 86].map(|tag| vec![0xd8, tag]);
    let typed = tags.into_iter().chain([vec![0xda, 0, 1, 0, 0]]).map(|tag| [tag, tagged(0x48, [0x3c; 8])].concat());
    let wrap = |cbor: Vec<u8>| [number(JSON_ID + 4), tagged(5, string(&cbor)), vec![0]].concat();
    typed.chain([plain.into()]).map(wrap).collect()
}

/// Returns a stream of Redis 5 with one entry, which is pending in a group.
fn old_stream() -> Vec<u8> {
    let id = (1_u128 << 64).to_be_bytes();
    let time = START_MS.to_le_bytes();
    let entries = [&[1], &string(&id)[..], &listpack("1 0 1 a 0 2 0 0 b 4"), &[1, 1, 0]].concat();
    [&entries[..], b"\x01\x01a\x01\0\x01", &id, &time, b"\x01\x01\x01a", &time, &[1], &id].concat()
}

/// Returns the values, each after its type byte.
pub(super) fn all() -> Seeds {
    let at_ms = START_MS + 1000;
    let long = "x".repeat(260);
    let long_field = [b"\x01\xfe", &260_u32.to_le_bytes()[..], long.as_bytes(), b"\x01\0v\xff"].concat();
    let values = [
        (1, tagged(3, strings("a b 1"))),
        (3, [&[3], &strings("a 1.5 b")[..], b"\xfe\x01c\xff"].concat()),
        (7, module(JSON_ID, "32 1 128 'a 64 5 8 7 4 1.5 2 'x 16 '1 1")),
        (7, module(JSON_ID + 2, "'{\"a\":[1]} 1 'index 'path")),
        (7, module(BLOOM_ID, "1 1 8 0.02 6 8.0 'the-bits 1")),
        (7, module(BLOOM_ID + 2, "1 1 0 8 0.02 6 8.0 64 6 'the-bits 1")),
        (9, string(b"\x02\x01a\x01\x001\x01b\x02\x01xy?\xff")),
        (9, string(&long_field)),
        (10, ziplist(PAIRS)),
        (10, ziplist("a")),
        (10, ziplist(&format!("{long} a"))),
        (11, string(b"\x02\0\0\0\x02\0\0\0\x01\0\x02\0")),
        (11, string(b"\x08\0\0\0\x01\0\0\0eight---")),
        (12, ziplist(PAIRS)),
        (13, ziplist(PAIRS)),
        (14, tagged(2, [ziplist("a 1"), ziplist("b")].concat())),
        (15, old_stream()),
        (18, [&[2, 1], &strings("plain")[..], &[2], &listpack(&format!("{long} a"))].concat()),
        (20, listpack(PAIRS)),
        (23, listpack(&format!("a 1 {at_ms} b 2 0"))),
        (29, tagged(0, [listpack("a b"), listpack("0 1 x")].concat())),
        (31, [&[1, 2], &strings("a b 1 x")[..]].concat()),
        (34, [&at_ms.to_le_bytes()[..], &listpack(&format!("a {at_ms} b 0"))].concat()),
    ];
    let documents = cbor_documents().into_iter().map(|value| (7, value));
    values.into_iter().chain(documents).map(|(kind, value)| tagged(kind, value)).collect()
}
