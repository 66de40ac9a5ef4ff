//! Tests RDB round trips of streams, corrupt data, and encodings that only Redis writes.

use proptest::prelude::*;

use super::read::read_stream;
use super::write::write_block;
use super::{Flaw, LISTPACKS_2, read, skip, type_of, write, write_part};
use crate::rdb::string::Compression;
use crate::rdb::{Reason, length, string};
use crate::types::stream::tests::{
    LIMITS, apply, assert_matches_model, build_stream_and_model, model_of, op, pairs, texts_of, with_entries,
};
use crate::types::stream::{Entries, Id, IdempotencyLimits, Keep, NewId, Pending, Precision, Stream};

fn encode_stream(stream: &Stream, compression: Compression) -> Vec<u8> {
    let mut out = Vec::new();
    write(&mut out, stream, compression);
    out
}

const MAX_STRING: u64 = 1 << 20;
const DIRECTIVES: IdempotencyLimits = IdempotencyLimits::DEFAULT;

fn decode_stream(bytes: &[u8]) -> Result<Stream, Reason> {
    let mut input = bytes;
    let stream = read_stream(LISTPACKS_2, &mut input, MAX_STRING, DIRECTIVES)?;
    let mut skipped = bytes;
    skip(LISTPACKS_2, &mut skipped, MAX_STRING).expect("what can be read can be skipped");
    assert_eq!(skipped.len(), input.len());
    Ok(stream)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(120))]

    #[test]
    fn streams_round_trip(ops in proptest::collection::vec(op(), 0..200)) {
        let (stream, model) = build_stream_and_model(&ops);
        let bytes = encode_stream(&stream, Compression::None);
        let again = decode_stream(&bytes).expect("what was written");
        assert_matches_model(&again, &model);
        prop_assert_eq!(encode_stream(&again, Compression::None), bytes.clone());
        let compressed = decode_stream(&encode_stream(&stream, Compression::Lzf)).expect("what was written");
        assert_matches_model(&compressed, &model);
        for block in stream.log().blocks_from(Id::MIN) {
            let mut listpack = Vec::new();
            write_block(&mut listpack, &block);
            prop_assert_eq!(listpack.len(), block.listpack_bytes());
        }
        for cut in 0..bytes.len() {
            prop_assert!(matches!(decode_stream(&bytes[..cut]), Err(Reason::Incomplete { .. })), "cut at {}", cut);
        }
        // A loaded stream must behave like the original under further operations.
        let (mut first, mut second, mut model_2) = (stream, again, model.clone());
        let mut model = model;
        for op in &ops {
            apply(&mut first, &mut model, op);
            apply(&mut second, &mut model_2, op);
        }
        assert_matches_model(&second, &model);
    }

    #[test]
    fn corrupt_rdb_is_refused_or_loads_a_valid_stream(
        ops in proptest::collection::vec(op(), 0..120),
        damage in proptest::collection::vec((any::<prop::sample::Index>(), any::<u8>(), 0..4u8), 1..4),
        kind in prop::sample::select(vec![15u8, 19, 21]),
    ) {
        let (stream, _) = build_stream_and_model(&ops);
        let mut bytes = encode_stream(&stream, Compression::None);
        for (at, byte, how) in damage {
            let at = at.index(bytes.len());
            match how {
                0 => bytes[at] = byte,
                1 => bytes[at] ^= 1 << (byte % 8),
                2 => bytes[at] = bytes[at].wrapping_add(1),
                _ => bytes.truncate(at.max(1)),
            }
        }
        let _ = skip(kind, &mut &bytes[..], MAX_STRING);
        if let Ok(mut stream) = read_stream(kind, &mut &bytes[..], MAX_STRING, DIRECTIVES) {
            stream.check();
            let all: Vec<Id> = stream.log().range(Id::MIN, Id::MAX).map(|entry| texts_of(&entry).len().min(1)).map(|_| Id::MIN).collect();
            prop_assert_eq!(all.len() as u64, stream.len());
            decode_stream(&encode_stream(&stream, Compression::None)).expect("what was written");
            let one = vec![(b"field".to_vec(), b"value".to_vec())];
            let _ = stream.log_mut().append(NewId::Auto, 5, pairs(&one), LIMITS);
            let _: Vec<_> = stream.groups().map(|group| group.lag(stream.log())).collect();
            stream.log_mut().trim(Keep::Last(1), Precision::Exact);
            stream.check();
        }
    }
}

/// Encodes the stream as RDB type `kind`.
fn encode_as_type(kind: u8, stream: &Stream) -> Vec<u8> {
    let (log, mut out) = (stream.log(), Vec::new());
    let write_id = |out: &mut Vec<u8>, id: Id| [id.ms, id.seq].map(|number| length::write(out, number));
    let write_text = |out: &mut Vec<u8>, text: &[u8]| string::write_bytes(out, text, Compression::None);
    length::write(&mut out, log.blocks() as u64);
    for block in log.blocks_from(Id::MIN) {
        let mut listpack = Vec::new();
        write_block(&mut listpack, &block);
        write_text(&mut out, &block.first().to_bytes());
        write_text(&mut out, &listpack);
    }
    length::write(&mut out, log.len());
    write_id(&mut out, log.last_id());
    if kind > 15 {
        write_id(&mut out, log.first_id());
        write_id(&mut out, log.max_deleted_id());
        length::write(&mut out, log.entries_added());
    }
    length::write(&mut out, stream.groups_len() as u64);
    for group in stream.groups() {
        write_text(&mut out, group.name());
        write_id(&mut out, group.last_id);
        if kind > 15 {
            length::write(&mut out, group.entries_read.unwrap_or(-1) as u64);
        }
        length::write(&mut out, group.pending_len() as u64);
        for (id, entry) in group.pending(Id::MIN, Id::MAX) {
            out.extend(id.to_bytes());
            out.extend(entry.delivered_ms.to_le_bytes());
            length::write(&mut out, entry.deliveries as u64);
        }
        length::write(&mut out, group.consumers_len() as u64);
        for consumer in group.consumers() {
            write_text(&mut out, consumer.name());
            out.extend(consumer.seen_ms.to_le_bytes());
            if kind > 19 {
                out.extend(consumer.active_ms.to_le_bytes());
            }
            length::write(&mut out, consumer.pending_len() as u64);
            consumer.pending_ids(Id::MIN, Id::MAX).for_each(|id| out.extend(id.to_bytes()));
        }
    }
    out
}

#[test]
fn older_and_newer_rdb_stream_types_are_read() {
    let mut stream = with_entries(20);
    for name in [&b"group"[..], b"other"] {
        stream.create_group(name, Id::MIN, Some(0));
    }
    let (log, group) = stream.parts_mut(b"group").unwrap();
    let owner = group.create_consumer(b"consumer", 1234).unwrap();
    group.consumer_mut(owner).unwrap().active_ms = 99;
    let mut entries = log.range(Id::MIN, Id::MAX);
    while let Some(entry) = entries.next() {
        group.advance(log, entry.id);
        group.deliver(entry.id, owner, 77);
    }
    stream.log_mut().delete(Id::new(7, 0));
    stream.log_mut().delete(Id::new(1, 0));
    assert_eq!(encode_as_type(19, &stream), encode_stream(&stream, Compression::None));
    for (kind, active_ms) in [(15, 1234), (19, 1234), (21, 99)] {
        let bytes = encode_as_type(kind, &stream);
        let (mut input, mut skipped) = (&bytes[..], &bytes[..]);
        let again = read_stream(kind, &mut input, MAX_STRING, DIRECTIVES).unwrap();
        skip(kind, &mut skipped, MAX_STRING).unwrap();
        assert!(input.is_empty() && skipped.is_empty());
        let mut model = model_of(&stream);
        if kind == 15 {
            (model.added, model.max_deleted_id) = (18, Id::MIN);
        }
        assert_matches_model(&again, &model);
        let group = again.group(b"group").unwrap();
        assert_eq!(group.consumers().next().unwrap().active_ms, active_ms);
        // RDB type 15 does not store `entries_read`, so it is estimated.
        assert_eq!(group.entries_read, Some(if kind == 15 { 18 } else { 20 }));
        assert_eq!(again.group(b"other").unwrap().entries_read, Some(0));
    }
    assert_eq!(read(18, &mut &b""[..], MAX_STRING, DIRECTIVES).err(), Some(Reason::Type(18)));
}

/// Returns a stream of type 27, with two producers, one owned entry and two released ones.
fn with_newer_state() -> Stream {
    let mut stream = with_entries(20);
    stream.create_group(b"group", Id::MIN, None);
    let group = stream.group_mut(b"group").unwrap();
    let owner = group.create_consumer(b"consumer", 5).unwrap();
    group.deliver(Id::new(1, 0), owner, 77);
    for ms in [3, 2] {
        group.set_pending(Id::new(ms, 0), Pending::released(i64::MAX));
    }
    for (producer, iid) in [(b"p", b"i"), (b"p", b"j"), (b"q", b"i")] {
        stream.idempotency_mut().record(producer, iid, Id::new(4, 0), 0);
    }
    stream
}

#[test]
fn damaged_newer_state_is_refused_or_loads_a_valid_stream() {
    let bytes = encode_stream(&with_newer_state(), Compression::None);
    let mut flaws = Vec::new();
    for at in 0..bytes.len() {
        assert!(matches!(skip(27, &mut &bytes[..at], MAX_STRING), Err(Reason::Incomplete { .. })), "cut at {at}");
        for byte in [0, 1, 2, b'i', b'p', 0x81, 0xff] {
            let mut damaged = bytes.clone();
            damaged[at] = byte;
            match read_stream(27, &mut &damaged[..], MAX_STRING, DIRECTIVES) {
                Ok(stream) => stream.check(),
                Err(reason) => flaws.push(reason),
            }
        }
    }
    for flaw in [Flaw::Limits, Flaw::Producers, Flaw::Released, Flaw::Pending] {
        assert!(flaws.contains(&flaw.into()), "{flaw:?}");
    }
}

#[test]
fn newer_state_survives_parts_and_converts_for_older_peers() {
    let stream = with_newer_state();
    let (mut whole, mut next) = (Stream::new(), Some(Id::MIN));
    while let Some(from) = next {
        let mut part = Vec::new();
        next = write_part(&mut part, &stream, from, 1, Compression::None);
        assert!(whole.append(&read_stream(27, &mut &part[..], MAX_STRING, DIRECTIVES).unwrap()));
    }
    assert_eq!(encode_stream(&whole, Compression::None), encode_stream(&stream, Compression::None));
    whole.drop_newer_state();
    let older = decode_stream(&encode_stream(&whole, Compression::None)).unwrap();
    older.check();
    assert_eq!((type_of(&older), older.len()), (19, 20));
    let owned: Vec<_> = older.group(b"group").unwrap().consumers().map(|c| (c.name(), c.pending_len())).collect();
    assert_eq!(owned, [(&b"consumer"[..], 1), (&b"released-by-xnack"[..], 2)]);
}

/// Redis keeps deleted entries in place when XSETID moves the last ID below them.
#[test]
fn deleted_entries_out_of_order() {
    let mut stream = with_entries(5);
    stream.log_mut().delete(Id::new(5, 0));
    let mut bytes = encode_stream(&stream, Compression::None);
    // Find the last ID, which follows the entry count.
    let at = bytes.windows(3).rposition(|window| window == [4, 5, 0]).unwrap();
    bytes[at + 1] = 4;
    let mut again = decode_stream(&bytes).unwrap();
    again.check();
    assert_eq!((again.log().last_id(), again.len()), (Id::new(4, 0), 4));
    let fields = [(&b"field"[..], &b"value"[..])];
    assert_eq!(again.log_mut().append(NewId::Auto, 0, fields.into_iter(), LIMITS), Ok(Id::new(4, 1)));
    bytes[at + 1] = 3;
    assert_eq!(decode_stream(&bytes).err(), Some(Flaw::LastId.into()));
    bytes[at] = 3;
    assert_eq!(decode_stream(&bytes).err(), Some(Flaw::Length.into()));
}
