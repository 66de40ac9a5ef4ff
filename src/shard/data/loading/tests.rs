use std::sync::LazyLock;
use std::time::Instant;

use super::*;
use crate::keyspace::{Expiry, Keyspace, Next, StrRef, ValueRef, Walk};
use crate::rdb::Compression;
use crate::rdb::frame::{BatchMetadata, FrameEncoder, FrameItem, FrameReader, Preamble};
use crate::slots::{SLOTS, SlotMap, slot_of};

const MAX_VALUE_BYTES: u64 = 1 << 29;

fn run(database: u16, policy: &Policy) -> RecordContext<'_> {
    static ENCODINGS: LazyLock<Encodings> = LazyLock::new(Encodings::default);
    let encodings = &ENCODINGS;
    RecordContext { database, offset: 100, policy, now_ms: 0, max_string_bytes: MAX_VALUE_BYTES, encodings }
}

fn load_bytes(incoming: &mut Incoming, run: &RecordContext<'_>, bytes: &[u8]) -> Result<u64, LoadError> {
    let offset = run.offset;
    insert_all(
        incoming,
        &mut Joiner::default(),
        run,
        Records::new(bytes, MAX_VALUE_BYTES).map(|record| record.map_err(|reason| rdb::Error { offset, reason })),
    )
}

fn record(key: &[u8], value: StrRef<'_>, expire_at_ms: Option<u64>, compression: Compression) -> Vec<u8> {
    let mut out = Vec::new();
    rdb::write_record(&mut out, key, value, expire_at_ms, rdb::Access::Unknown, compression);
    out
}

fn filled_keyspace(keys: usize, value_bytes: usize) -> Keyspace {
    let mut space = Keyspace::new(0..SLOTS, 2, 7);
    let policy = Policy::default();
    for n in 0..keys {
        let value: Vec<u8> = (0..value_bytes).map(|at| (n * 31 + at * at) as u8).collect();
        let key = format!("memtier-{n:012}");
        space.view(n % 2, 0, &policy).set_string(key.as_bytes(), NewStr::Copy(&value), Expiry::None);
    }
    space
}

/// Database, key, value and expiry.
type Key = (usize, Vec<u8>, Vec<u8>, Option<u64>);

fn digest(space: &Keyspace) -> Vec<Key> {
    let mut all = Vec::new();
    for db in 0..space.databases() {
        let next = space.for_each_from(db, 0, usize::MAX, 0, |key, value, expiry| {
            let value = match value.warm().unwrap() {
                ValueRef::Str(StrRef::Int(number)) => number.to_string().into_bytes(),
                ValueRef::Str(StrRef::Inline(text)) => text.to_vec(),
                ValueRef::Str(StrRef::Shared(text)) => text.to_vec(),
                ValueRef::Compressed(_) | ValueRef::Packed(..) | ValueRef::Object(_) => {
                    unreachable!("only strings are loaded")
                }
            };
            all.push((db, key.to_vec(), value, expiry));
        });
        assert_eq!(next, Next::End);
    }
    all.sort();
    all
}

#[test]
fn every_string_encoding_round_trips() {
    let space = Keyspace::new(0..SLOTS, 1, 7);
    let policy = Policy::default();
    let mut incoming = space.incoming();
    let long = vec![b'x'; 100_000];
    let shared = bytes::Bytes::from(long.clone());
    let mut bytes = Vec::new();
    bytes.extend(record(b"int", StrRef::Int(-7), None, Compression::Lzf));
    bytes.extend(record(b"12", StrRef::Int(i64::MAX), Some(5), Compression::Lzf));
    bytes.extend(record(b"text", StrRef::Inline(b"value"), None, Compression::Lzf));
    bytes.extend(record(&long[..50], StrRef::Inline(&long[..60]), None, Compression::Lzf));
    bytes.extend(record(b"long", StrRef::Shared(&shared), None, Compression::Lzf));
    bytes.extend(record(b"plain", StrRef::Shared(&shared), None, Compression::None));
    assert_eq!(load_bytes(&mut incoming, &run(0, &policy), &bytes), Ok(6));
    let mut loaded = space;
    drop(loaded.adopt(incoming));
    let expected = [
        (0, b"12".to_vec(), i64::MAX.to_string().into_bytes(), Some(5)),
        (0, b"int".to_vec(), b"-7".to_vec(), None),
        (0, b"long".to_vec(), long.clone(), None),
        (0, b"plain".to_vec(), long.clone(), None),
        (0, b"text".to_vec(), b"value".to_vec(), None),
        (0, long[..50].to_vec(), long[..60].to_vec(), None),
    ];
    assert_eq!(digest(&loaded), expected);
    let mut view = loaded.view(0, 0, &policy);
    assert_eq!(view.meta(b"int").map(|meta| meta.encoding), Some("int"));
    assert_eq!(view.meta(b"text").map(|meta| meta.encoding), Some("embstr"));
}

#[test]
fn misplaced_and_duplicate_keys_are_refused() {
    let slots = SlotMap::even(2).range_of(0);
    let space = Keyspace::new(slots.clone(), 2, 7);
    let policy = Policy::default();
    let keys = (0..).map(|n: u32| n.to_string().into_bytes());
    let (here, there): (Vec<_>, Vec<_>) = keys.take(100).partition(|key| slots.contains(&slot_of(key)));
    let one = record(&here[0], StrRef::Int(1), None, Compression::None);
    let mut incoming = space.incoming();
    assert_eq!(load_bytes(&mut incoming, &run(0, &policy), &one), Ok(1));
    let duplicate = LoadError::Duplicate { offset: 100, database: 0, key: here[0].clone() };
    assert_eq!(load_bytes(&mut incoming, &run(0, &policy), &one), Err(duplicate));
    assert_eq!(load_bytes(&mut incoming, &run(1, &policy), &one), Ok(1));
    assert_eq!(load_bytes(&mut incoming, &run(2, &policy), &one), Err(LoadError::Misplaced { offset: 100 }));
    let foreign = record(&there[0], StrRef::Int(1), None, Compression::None);
    assert_eq!(load_bytes(&mut incoming, &run(0, &policy), &foreign), Err(LoadError::Misplaced { offset: 100 }));
    for cut in 1..one.len() {
        let damaged = load_bytes(&mut incoming, &run(0, &policy), &one[..cut]);
        assert!(matches!(damaged, Err(LoadError::Damaged(_))), "{cut}: {damaged:?}");
    }
}

/// Copies a keyspace by writing it as a framed snapshot and loading that.
fn copy_by_frames(space: &mut Keyspace) -> Keyspace {
    let policy = Policy::default();
    let mut encoder = FrameEncoder::new();
    let mut reader = FrameReader::new(MAX_VALUE_BYTES);
    let mut copy = Keyspace::new(0..SLOTS, 2, 99);
    let mut incoming = copy.incoming();
    let mut scratch = Vec::new();
    let preamble = Preamble { databases: 2, shards: 1, keys: 0, stream_db: 0 }.encode();
    assert!(matches!(reader.next(&mut &preamble[..]), Ok(Some(FrameItem::Preamble(_)))));
    space.begin_snapshot(rdb::RecordFormat::PLAIN, &policy, 0);
    loop {
        let walk = space.snapshot_some(16 << 10);
        while let Some(chunk) = space.take_chunk() {
            let contents = BatchMetadata { db: chunk.db as u16, slots: chunk.slots, records: chunk.records };
            let frame = encoder.encode(&contents, &chunk.bytes);
            let Ok(Some(FrameItem::Frame(frame))) = reader.next(&mut &frame[..]) else { panic!("no frame") };
            let records = decode_frame(&frame, &mut scratch, MAX_VALUE_BYTES).expect("sound");
            assert_eq!(
                insert_all(&mut incoming, &mut Joiner::default(), &run(frame.db(), &policy), records),
                Ok(chunk.records)
            );
        }
        if walk == Walk::Done {
            break;
        }
    }
    drop(space.end_snapshot());
    drop(copy.adopt(incoming));
    copy
}

#[test]
fn a_framed_snapshot_round_trips() {
    let mut space = filled_keyspace(30_000, 30);
    let copy = copy_by_frames(&mut space);
    assert!(digest(&copy) == digest(&space));
}

fn print_time_per_key(what: &str, keys: usize, started: Instant) {
    println!("{what}: {:.0} ns a key", started.elapsed().as_nanos() as f64 / keys as f64);
}

/// `cargo test --release --lib measure_snapshot_and_load_of_one_million_keys -- --ignored --nocapture`
#[test]
#[ignore = "a measurement: snapshot and loading of a million keys"]
fn measure_snapshot_and_load_of_one_million_keys() {
    const KEYS: usize = 1_000_000;
    let policy = Policy::default();
    let mut space = filled_keyspace(KEYS, 64);
    let overwrite = |space: &mut Keyspace, what: &str| {
        let started = Instant::now();
        for n in 0..KEYS {
            let n = n * 7919 % KEYS;
            let key = format!("memtier-{n:012}");
            space.view(n % 2, 0, &policy).set_string(key.as_bytes(), NewStr::Copy(&[b'y'; 64]), Expiry::None);
        }
        print_time_per_key(what, KEYS, started);
    };
    overwrite(&mut space, "SET while no snapshot runs");
    for compression in [Compression::None, Compression::Lzf] {
        let started = Instant::now();
        space.begin_snapshot(rdb::RecordFormat { compression, ..rdb::RecordFormat::PLAIN }, &policy, 0);
        let begun = started.elapsed();
        let mut worst = begun;
        loop {
            let turn = Instant::now();
            let walk = space.snapshot_some(16 << 10);
            while space.take_chunk().is_some() {}
            worst = worst.max(turn.elapsed());
            if walk == Walk::Done {
                break;
            }
        }
        println!("cut {begun:?}, longest turn {worst:?}");
        print_time_per_key(&format!("writing down, {compression:?}"), KEYS, started);
        drop(space.end_snapshot());
    }
    space.begin_snapshot(rdb::RecordFormat::PLAIN, &policy, 0);
    overwrite(&mut space, "SET in random order behind a cut, which writes all down");
    let mut chunks = Vec::new();
    while space.snapshot_some(1 << 20) == Walk::More {}
    while let Some(chunk) = space.take_chunk() {
        chunks.push(chunk);
    }
    drop(space.end_snapshot());
    let mut encoder = FrameEncoder::new();
    let started = Instant::now();
    let mut worst = started.elapsed();
    let mut bytes = (0, 0);
    for chunk in &chunks {
        let one = Instant::now();
        let contents = BatchMetadata { db: chunk.db as u16, slots: chunk.slots.clone(), records: chunk.records };
        let frame = encoder.encode(&contents, &chunk.bytes);
        bytes = (bytes.0 + chunk.bytes.len(), bytes.1 + frame.len());
        worst = worst.max(one.elapsed());
    }
    println!("longest frame {worst:?}, {} bytes to {}", bytes.0, bytes.1);
    print_time_per_key("frames of it", KEYS, started);
    let mut incoming = space.incoming();
    let started = Instant::now();
    for chunk in &chunks {
        assert_eq!(load_bytes(&mut incoming, &run(chunk.db as u16, &policy), &chunk.bytes), Ok(chunk.records));
    }
    print_time_per_key("loading", KEYS, started);
    drop(space.adopt(incoming));
    let started = Instant::now();
    let copy = copy_by_frames(&mut space);
    print_time_per_key("all of it, with frames both ways", KEYS, started);
    assert_eq!(copy.len(0) + copy.len(1), KEYS);
}
