//! Tests that a record in pieces gives the same result as a whole one, also when it is damaged.

use std::sync::LazyLock;

use proptest::prelude::*;

use super::*;
use crate::rdb::large::tests::{digest, objects_of_every_type};
use crate::rdb::{self, Access, Item, Piece, Reader, Record, Records, SplitMode, value};
use crate::types::json::Document;
use crate::types::value::Value;
use crate::types::{Encodings, Object};

const MAX: u64 = 1 << 30;
const END: &[u8] = b"\xff\0\0\0\0\0\0\0\0";

/// Returns the records that a reader, which splits from `min_bytes`, makes of a stream that arrives in chunks.
pub(in crate::rdb) fn split(stream: &[u8], chunk_bytes: usize, min_bytes: usize) -> Result<Vec<Vec<u8>>, rdb::Error> {
    let (mut reader, mut records) = (Reader::new(MAX, true).splitting_from(min_bytes, 0), Vec::new());
    let mut keep = |item: Item<'_>| {
        if let Item::Record { record, .. } = item {
            records.push(record.raw.to_vec());
        }
    };
    for mut chunk in stream.chunks(chunk_bytes) {
        while let Some(item) = reader.next(&mut chunk)? {
            keep(item);
        }
    }
    while let Some(item) = reader.drain()? {
        keep(item);
    }
    reader.finish().map(|()| records)
}

fn cut(key: &[u8], kind: u8, value: &[u8], piece_bytes: usize) -> Vec<Vec<u8>> {
    let (bytes, mut writer) = ([&[kind], value].concat(), PieceWriter { head: Vec::new(), key: key.into() });
    let mut pieces = vec![Vec::new(); bytes.len().div_ceil(piece_bytes)];
    for ((index, chunk), piece) in bytes.chunks(piece_bytes).enumerate().zip(&mut pieces) {
        writer.write(piece, &[chunk], (index + 1) * piece_bytes >= bytes.len());
    }
    pieces
}

pub(in crate::rdb) fn decode_in_pieces(kind: u8, value: &[u8], piece_bytes: usize) -> Result<Value, Reason> {
    load(&cut(b"key", kind, value, piece_bytes))?.pop().map(|(value, ..)| value).ok_or(Reason::Empty)
}

fn load(records: &[Vec<u8>]) -> Result<Vec<(Value, Option<u64>, Access)>, Reason> {
    let (mut joiner, encodings, mut loaded) = (Joiner::default(), Encodings::default(), Vec::new());
    for record in Records::new(&records.concat(), MAX) {
        let record = record?;
        loaded.extend(if record.is_piece() {
            joiner.add(0, &record, MAX, &encodings)?.map(|joined| (joined.value, joined.expire_at_ms, joined.access))
        } else {
            record.load(MAX, &encodings)?.map(|value| (value, record.expire_at_ms, record.access))
        });
    }
    Ok(loaded)
}

/// Returns everything that a load of `stream` yields, or `None` if it fails.
fn outcome(stream: &[u8], chunk_bytes: usize, min_bytes: usize) -> Option<Vec<String>> {
    let loaded = load(&split(stream, chunk_bytes, min_bytes).ok()?).ok()?;
    Some(loaded.iter().map(|(value, at_ms, access)| format!("{:?}", (digest(value), at_ms, access))).collect())
}

#[test]
fn a_large_value_of_every_type_is_loaded_in_bounded_pieces() {
    let text = format!("{:?}", (0..30_000).map(|n| [n.to_string()]).collect::<Vec<_>>());
    let document = Object::Json(Document::parse(&text, 9, None).unwrap());
    let objects = objects_of_every_type().into_iter().chain([document]);
    for value in objects.map(|object| Value::Object(Box::new(object))).chain([Value::Str(text.into())]) {
        for (compression, chunk_bytes) in [(Compression::None, 70_001), (Compression::Lzf, 333)] {
            let mut stream = b"REDIS0012".to_vec();
            rdb::write_record(&mut stream, b"key", value.as_ref(), Some(7), Access::Frequency(9), compression);
            let records = split(&[&stream, END].concat(), chunk_bytes, 1000).unwrap();
            assert!(Record::read(&mut &records[0][..], MAX).unwrap().is_piece());
            assert!(records.iter().all(|record| record.len() < PIECE_BYTES + 32));
            let [(loaded, Some(7), Access::Frequency(9))] = &load(&records).unwrap()[..] else { panic!("not the key") };
            assert_eq!(digest(loaded), digest(&value));
        }
    }
}

#[test]
fn an_uncompressed_string_is_split_only_from_its_own_limit() {
    let is_split = |len, compression| {
        let (mut stream, value) = (b"REDIS0012".to_vec(), Value::Str(vec![b'v'; len].into()));
        rdb::write_record(&mut stream, b"key", value.as_ref(), None, Access::Unknown, compression);
        let mut reader = Reader::new(MAX, true).splitting_from(50, 10_000);
        stream.chunks(1).find_map(|mut byte| match reader.next(&mut byte).unwrap()? {
            Item::Record { record, .. } => Some(record.is_piece()),
            _ => None,
        })
    };
    assert_eq!(is_split(9999, Compression::None), Some(false));
    assert_eq!(is_split(10_000, Compression::None), Some(true));
    assert_eq!(is_split(9999, Compression::Lzf), Some(true));
}

#[test]
fn a_long_string_is_written_in_bounded_steps() {
    let text: Vec<u8> = (0..251).collect::<Vec<u8>>().repeat(10_000);
    for mode in [SplitMode::Whole, SplitMode::Parts] {
        let mut writer = StringWriter::new(b"key", text.clone().into(), Some(7), Access::IdleSeconds(5), mode);
        let mut steps = vec![Vec::new()];
        while writer.step(steps.last_mut().unwrap(), PIECE_BYTES) != Piece::Last {
            steps.push(Vec::new());
        }
        assert!(steps.iter().all(|step| step.len() < PIECE_BYTES + 32));
        assert!(load(&steps).unwrap() == [(Value::Str(text.clone().into()), Some(7), Access::IdleSeconds(5))]);
    }
}

#[test]
fn pieces_may_interleave_but_not_be_missing_or_repeated() {
    let [a, b] = [b"a", b"b"].map(|key| cut(key, value::STRING, b"\x04text", 2));
    let count = |pieces: &[&Vec<u8>]| load(&pieces.iter().copied().cloned().collect::<Vec<_>>()).map(|keys| keys.len());
    assert_eq!(count(&[&a[0], &b[0], &b[1], &a[1], &a[2], &b[2]]), Ok(2));
    assert_eq!(count(&[&a[0], &a[1]]), Ok(0));
    assert_eq!(count(&[&a[1]]), Err(Reason::OrphanPart));
    assert_eq!(count(&[&a[0], &a[0]]), Err(Reason::OrphanPart));
    assert_eq!(count(&[&a[0], &a[2]]), Err(Reason::Incomplete { missing: 1 }));
    assert_eq!(count(&[&a[0], &a[1], &a[1]]), Err(Reason::Trailing));
}

#[test]
fn the_number_of_open_records_is_limited() {
    let first_piece = |n: usize| cut(&n.to_le_bytes(), value::STRING, b"\x04text", 2).swap_remove(0);
    let pieces: Vec<_> = (0..=MAX_OPEN_RECORDS).map(first_piece).collect();
    assert_eq!(load(&pieces[1..]), Ok(Vec::new()));
    assert_eq!(load(&pieces), Err(Reason::NoRoomForPieces));
}

#[test]
fn a_file_cannot_contain_a_piece() {
    let stream = [b"REDIS0012", &cut(b"key", value::STRING, b"\x04text", 100)[0][..], END].concat();
    assert_eq!(split(&stream, 3, 1).map_err(|error| error.reason), Err(Reason::Type(TYPE)));
}

/// Stored snapshots with values of all types.
const FILES: [&[u8]; 2] =
    [include_bytes!("../../../tests/upgrade/v2/dump.rdb"), include_bytes!("../../../tests/upgrade/v2/modules.rdb")];

#[test]
fn a_file_whose_every_record_is_split_has_the_same_keys_and_checksum() {
    for file in FILES {
        assert_eq!(outcome(file, 3, 1).unwrap(), outcome(file, usize::MAX, usize::MAX).unwrap());
        let mut damaged = file.to_vec();
        *damaged.last_mut().unwrap() ^= 1;
        assert!(matches!(split(&damaged, 3, 1).unwrap_err().reason, Reason::Checksum { .. }));
    }
}

/// The shorter records of [`FILES`], by type.
static SAMPLES: LazyLock<Vec<Vec<Vec<u8>>>> = LazyLock::new(|| {
    let kind = |record: &Vec<u8>| Record::read(&mut &record[..], MAX).unwrap().kind;
    let mut records: Vec<_> = FILES.iter().flat_map(|file| split(file, usize::MAX, usize::MAX).unwrap()).collect();
    records.retain(|record| record.len() < 10_000);
    records.sort_by_key(kind);
    records.chunk_by(|a, b| kind(a) == kind(b)).map(<[_]>::to_vec).collect()
});

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1000))]

    #[test]
    fn a_damaged_record_has_the_same_outcome_in_pieces(
        [kind, sample, end] in any::<[prop::sample::Index; 3]>(),
        damage in prop::collection::vec(any::<(prop::sample::Index, u8)>(), 0..3),
        step in 1..40_usize,
    ) {
        let mut bytes = sample.get(&SAMPLES[kind.index(SAMPLES.len())][..]).clone();
        prop_assert!(split(&[b"REDIS0012", &bytes[..end.index(bytes.len())]].concat(), step, 1).is_err());
        damage.into_iter().for_each(|(at, byte)| *at.get_mut(&mut bytes) = byte);
        let (mut rest, stream) = (&bytes[..], [b"REDIS0012", &bytes[..], END].concat());
        let in_pieces = outcome(&stream, step, 1);
        prop_assert!(in_pieces.is_none() || in_pieces == outcome(&stream, usize::MAX, usize::MAX));
        if let Ok(record) = Record::read(&mut rest, MAX) {
            let whole = record.decode(MAX, &Encodings::default()).ok();
            let joined = decode_in_pieces(record.kind, record.value, step).ok();
            prop_assert_eq!(joined.as_ref().map(digest), whole.as_ref().map(digest));
        }
    }
}
