//! Tests incremental writing and reassembly of large values.

use super::*;
use crate::observe::digest::{Expires, value_digest};
use crate::rdb::Records;
use crate::types::hash::Ttl;
use crate::types::list::CompressDepth;
use crate::types::stream::{BlockLimits, NewId, Stream};

const MAX_STRING_BYTES: u64 = 1 << 20;
const ELEMENTS: usize = 10_000;

pub(in crate::rdb) fn objects_of_every_type() -> Vec<Object> {
    let (mut list, mut set, mut zset) = (List::new(CompressDepth::All), Set::new(), Zset::new());
    let (mut hash, mut stream) = (Hash::new(), Stream::new());
    for n in 0..ELEMENTS {
        let name = format!("element:{n}");
        list.push(Side::Back, name.as_bytes());
        set.add(name.as_bytes());
        zset.insert((n % 100) as f64, name.as_bytes());
        hash.set(name.as_bytes(), n.to_string().as_bytes(), Ttl::Drop);
        let fields = [(&b"field"[..], name.as_bytes())];
        stream
            .log_mut()
            .append(NewId::Auto, 1000 + n as u64, fields.into_iter(), BlockLimits::default())
            .expect("an ID");
    }
    let mut expiring = hash.clone();
    for n in (7..ELEMENTS).step_by(3) {
        expiring.set_expiry(format!("element:{n}").as_bytes(), Some(1 << 40 | (n * 7919 % ELEMENTS) as u64));
    }
    let (hash, expiring) = (Object::Hash(hash), Object::Hash(expiring));
    vec![Object::List(list), Object::Set(set), Object::Zset(zset), hash, expiring, Object::Stream(stream)]
}

/// Returns the digest of the value and the expiry times of its fields.
pub(in crate::rdb) fn digest(value: &Value) -> (String, Vec<(Vec<u8>, u64)>) {
    let mut expiries = Vec::new();
    if let Value::Object(object) = value
        && let Object::Hash(hash) = &**object
    {
        expiries.extend(hash.iter().filter_map(|pair| Some((pair.field().to_vec(), pair.expire_at_ms()?))));
        expiries.sort();
    }
    (value_digest(value.as_ref(), Expires::Never).hex(), expiries)
}

#[test]
fn one_record_can_be_written_in_many_pieces() {
    for object in objects_of_every_type() {
        assert!(is_large(&object));
        let mut writer = LargeWriter::new(b"key", &object, Some(77), Access::IdleSeconds(5), RecordFormat::PLAIN);
        let (mut bytes, mut pieces) = (Vec::new(), 1);
        while writer.step(&mut bytes, 1000) == Piece::Open {
            pieces += 1;
        }
        assert!(pieces > 20, "{object:?} in {pieces} pieces");
        let mut records = Records::new(&bytes, MAX_STRING_BYTES);
        let record = records.next().expect("a record").expect("a sound one");
        assert!(records.next().is_none() && !record.part);
        assert_eq!((&*record.key, record.expire_at_ms, record.access), (&b"key"[..], Some(77), Access::IdleSeconds(5)));
        let read = record.decode(MAX_STRING_BYTES, &Encodings::default()).expect("a value");
        assert_eq!(digest(&read), digest(&Value::Object(Box::new(object))));
    }
}

#[test]
fn parts_reassemble_to_the_original() {
    for object in objects_of_every_type() {
        let mut writer = LargeWriter::new(b"key", &object, None, Access::Unknown, RecordFormat::FRAMES);
        let (mut bytes, mut pieces) = (Vec::new(), 1);
        while writer.step(&mut bytes, 5000) == Piece::Part {
            pieces += 1;
        }
        assert!(pieces > 5, "{object:?} in {pieces} pieces");
        let mut whole: Option<Box<Object>> = None;
        for record in Records::new(&bytes, MAX_STRING_BYTES) {
            let record = record.expect("a sound record");
            assert_eq!((&*record.key, record.part), (&b"key"[..], whole.is_some()));
            let value = record.decode(MAX_STRING_BYTES, &Encodings::default()).expect("a value");
            match &mut whole {
                Some(whole) => append(whole, &record, MAX_STRING_BYTES, &Encodings::default()).expect("new elements"),
                None => {
                    whole = Some(match value {
                        Value::Object(object) => object,
                        Value::Packed(kind, bytes) => Box::new(unpacked(kind, &bytes, &Encodings::default())),
                        Value::Int(_) | Value::Str(_) => panic!("a string"),
                    });
                }
            }
        }
        let mut whole = whole.expect("some parts");
        let again = Value::Object(Box::new(object.clone()));
        let refused = match &*whole {
            Object::List(_) | module_object!() => None,
            Object::Stream(_) => Some(stream::Flaw::Order.into()),
            Object::Set(_) | Object::Zset(_) | Object::Hash(_) => Some(Reason::DuplicateElement),
        };
        if let Some(reason) = refused {
            assert_eq!(append_elements(&mut whole, &again, &Encodings::default()), Err(reason));
        }
        assert_eq!(digest(&Value::Object(whole)), digest(&again));
    }
}

#[test]
fn a_part_of_another_type_is_refused() {
    let mut objects = objects_of_every_type();
    let set = Value::Object(Box::new(objects.remove(1)));
    let mut list = objects.remove(0);
    assert_eq!(append_elements(&mut list, &set, &Encodings::default()), Err(Reason::OrphanPart));
}

/// Dropping one writer must not free nodes that another writer still uses.
#[test]
fn the_writer_sees_a_frozen_copy() {
    for object in objects_of_every_type() {
        let expected = digest(&Value::Object(Box::new(object.clone())));
        let mut writer = LargeWriter::new(b"key", &object, None, Access::Unknown, RecordFormat::PLAIN);
        let mut bytes = Vec::new();
        assert_eq!(writer.step(&mut bytes, 100), Piece::Open);
        let mut changed = object;
        match &mut changed {
            Object::List(list) => drop(list.trim(0..1)),
            Object::Set(set) => assert!(set.remove(b"element:7")),
            Object::Zset(zset) => drop(zset.insert(1e6, b"element:7")),
            Object::Hash(hash) => drop(hash.delete(b"element:7")),
            Object::Stream(stream) => {
                let first = stream.log().first_id();
                assert!(stream.log_mut().delete(first));
            }
            module_object!() => unreachable!("module types have their own tests"),
        }
        while writer.step(&mut bytes, 100_000) == Piece::Open {}
        let record = Records::new(&bytes, MAX_STRING_BYTES).next().expect("a record").expect("a sound one");
        let read = record.decode(MAX_STRING_BYTES, &Encodings::default()).expect("a value");
        assert_eq!(digest(&read), expected);
    }
}

/// Counters, deleted entries and groups match the original, wherever the parts are split.
#[test]
fn parts_of_a_stream_keep_its_metadata() {
    let Some(Object::Stream(mut original)) = objects_of_every_type().pop() else { panic!("a stream") };
    for n in (3..ELEMENTS as u64).step_by(7) {
        assert!(original.log_mut().delete(Id::new(1000 + n, 0)));
    }
    for name in [&b"first"[..], b"second"] {
        assert!(original.create_group(name, Id::new(1500, 0), None));
        let (_, group) = original.parts_mut(name).expect("it was created");
        let owner = group.create_consumer(b"consumer", 5).expect("a new one");
        (1000..1500).for_each(|ms| group.deliver(Id::new(ms, 0), owner, 6));
    }
    let written = |stream: &Stream| {
        let mut bytes = Vec::new();
        stream::write(&mut bytes, stream, Compression::None);
        bytes
    };
    let original = Object::Stream(original);
    for budget in [100, 5000, 50_000] {
        let mut writer = LargeWriter::new(b"key", &original, None, Access::Unknown, RecordFormat::FRAMES);
        let mut bytes = Vec::new();
        while writer.step(&mut bytes, budget) == Piece::Part {}
        let mut whole: Option<Box<Object>> = None;
        for record in Records::new(&bytes, MAX_STRING_BYTES) {
            let value =
                record.and_then(|record| record.decode(MAX_STRING_BYTES, &Encodings::default())).expect("a sound part");
            match (&mut whole, value) {
                (Some(whole), value) => {
                    append_elements(whole, &value, &Encodings::default()).expect("a continuation part")
                }
                (None, Value::Object(object)) => whole = Some(object),
                (None, _) => panic!("not a stream"),
            }
        }
        let (Some(Object::Stream(whole)), Object::Stream(original)) = (whole.as_deref(), &original) else {
            panic!("not a stream");
        };
        assert!(written(whole) == written(original), "parts of {budget} bytes");
    }
}

#[test]
fn a_part_has_few_long_elements_and_is_never_empty() {
    for round in 0..20 {
        let mut hash = Hash::new();
        (0..40).for_each(|n| assert!(hash.load(&[round, n], &[n; 50_000], None)));
        let mut writer = LargeWriter::new(b"key", &Object::Hash(hash), None, Access::Unknown, RecordFormat::FRAMES);
        let mut bytes = Vec::new();
        while writer.step(&mut bytes, 1000) != Piece::Last {}
        for part in Records::new(&bytes, MAX_STRING_BYTES) {
            assert!((50_000..1_000_000).contains(&part.expect("a sound record").value.len()));
        }
    }
}
