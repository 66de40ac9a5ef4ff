//! RDB files, and the frames and records of a snapshot between Basalt nodes.

use std::collections::BTreeMap;
use std::io;

use super::commands::sample_values;
use super::foreign_values::{listpack, module_aux, string, strings};
use super::input::{chunks, crc64, fixtures, join, parts, tagged};
use super::store::{MAX_BYTES, START_MS, assert_same, encodings, is_huge};
use super::values::{VALKEY_HASH_TYPE, encoded_values, exercise};
use super::{Entry, Seeds};
use crate::keyspace::{Kind, Value, take_name};
use crate::persistence::check::{self, source::Source};
use crate::rdb::frame::{self, BatchMetadata, FrameEncoder, FrameItem, FrameReader, Preamble, Totals};
use crate::rdb::pieces::{Joiner, StringWriter};
use crate::rdb::{self, Access, Item, LargeWriter, Piece, Reader, Record, RecordFormat, Records, Supplement};

/// The size of chunks, then a file without its checksum. With a size of 0, `check-rdb` reads it too.
pub(super) const FILE: Entry = Entry { name: "file", run: run_file, seeds: files };
/// A choice of encodings, then the content of a frame: whole records, parts and pieces.
pub(super) const RECORDS: Entry = Entry { name: "records", run: run_records, seeds: records };
/// The size of chunks, then the preamble and each frame as a part. Their checksums are filled in.
pub(super) const FRAMES: Entry = Entry { name: "frames", run: run_frames, seeds: frames };

const LIBRARY: &[u8] = b"#!lua name=l\nredis.register_function('f', function() end)";

/// Builds values from records, as a shard does during a load.
#[derive(Default)]
struct Loader {
    choice: u8,
    joiner: Joiner,
    values: BTreeMap<Vec<u8>, Value>,
}

impl Loader {
    fn add(&mut self, record: &Record<'_>) -> Option<()> {
        let encodings = &encodings(self.choice);
        let value = if record.is_piece() {
            self.joiner.add(0, record, MAX_BYTES, encodings).ok()?.map(|joined| joined.value)
        } else if record.part {
            let mut object = match self.values.remove(&*record.key)? {
                Value::Packed(kind, bytes) => Box::new(rdb::unpacked(kind, &bytes, encodings)),
                Value::Object(object) => object,
                Value::Int(_) | Value::Str(_) => return None,
            };
            match Supplement::of(record) {
                Some(supplement) => supplement.apply(&mut object),
                None => rdb::append(&mut object, record, MAX_BYTES, encodings).ok()?,
            }
            Some(Value::Object(object))
        } else {
            record.load(MAX_BYTES, encodings).ok()?
        };
        self.values.extend(value.map(|value| (record.key.to_vec(), value)));
        Some(())
    }

    fn add_item(&mut self, item: Item<'_>) -> Option<()> {
        match item {
            Item::Record { record, .. } => self.add(&record),
            Item::Aux { key, value } => Supplement::record_in(&key, &value).map_or(Some(()), |it| self.add(&it)),
            _ => Some(()),
        }
    }

    fn read_file(mut reader: Reader, file: &[u8], size: u8) -> Option<Loader> {
        let mut loader = Loader::default();
        for mut chunk in chunks(file, size) {
            while let Some(item) = reader.next(&mut chunk).ok()? {
                loader.add_item(item)?;
            }
        }
        while let Some(item) = reader.drain().ok()? {
            loader.add_item(item)?;
        }
        reader.has_ended().then_some(loader)
    }

    fn exercise(self) {
        self.values.into_values().for_each(|value| exercise(value, self.choice));
    }
}

fn run_file(input: &[u8]) -> Option<()> {
    let (&size, content) = input.split_first()?;
    let file = [content, &rdb::crc::crc64(content).to_le_bytes()].concat();
    if size == 0 {
        _ = check::rdb::check("file", &mut Source::of_bytes(&file, 64), START_MS, &mut io::sink());
    }
    let reader = || Reader::new(MAX_BYTES, true);
    let split = Loader::read_file(if size & 1 == 1 { reader().splitting_from(8, 8) } else { reader() }, &file, size);
    let Some(whole) = Loader::read_file(reader(), &file, 0) else { return split.map(Loader::exercise) };
    let split = split.expect("a file that loads whole also loads in chunks");
    assert!(whole.values.keys().eq(split.values.keys()));
    for (one, other) in whole.values.values().zip(split.values.values()).filter(|(one, _)| !is_huge(one.as_ref())) {
        assert_same(one.as_ref(), other.as_ref());
    }
    split.exercise();
    Some(())
}

fn files() -> Seeds {
    let file = |magic: &str, items: &[&[u8]]| [magic.as_bytes(), &items.concat(), &[0xff]].concat();
    let mut files = vec![
        file("REDIS0003", &[b"\xfe\x01\xfb\x01\x01\xf4\x07\x01\0\xfd\0\0\0\x70\xf8\x05\0\xc0\x01\x01v"]),
        file("REDIS0010", &[&[rdb::FUNCTION], &string(LIBRARY)]),
        file("REDIS0012", &[b"\xf7", &module_aux()]),
        file("REDIS0015", &[b"\xf2\x01\x02", &strings("a b"), b"\x1e\x01k", &listpack("1 x y")]),
        file("REDIS0015", &[b"\xf2\x01\x02", &strings("a b"), b"\x20\x01k\x01", &strings("x y")]),
        file("VALKEY080", &[b"\xf3\x03job\x01\0\x09"]),
    ];
    for value in encoded_values() {
        let magic = if value[0] == VALKEY_HASH_TYPE { "VALKEY080" } else { "REDIS0015" };
        files.push(file(magic, &[&value[..1], b"\x01k", &value[1..]]));
    }
    files.extend(written(RecordFormat::PLAIN).iter().map(|records| file("REDIS0015", &[records])));
    files.extend(fixtures(".rdb").iter().filter(|file| file.len() < 1000).map(|file| file[..file.len() - 8].to_vec()));
    files.iter().flat_map(|file| [0, 7, 16].map(|size| tagged(size, file))).collect()
}

/// Returns the records of each sample, as the writers of large values make them.
fn written(format: RecordFormat) -> Seeds {
    let write = |value: Value| {
        let (expiry, access) = (Some(START_MS), Access::Frequency(3));
        let mut out = Vec::new();
        let object = match value {
            Value::Int(_) | Value::Packed(Kind::Json, _) => return None,
            Value::Str(text) => {
                let mut writer = StringWriter::new(b"k", text, expiry, access, format.pieces);
                while writer.step(&mut out, 16) != Piece::Last {}
                return Some(out);
            }
            Value::Packed(kind, bytes) => rdb::unpacked(kind, &bytes, &encodings(1)),
            Value::Object(object) => *object,
        };
        let mut writer = LargeWriter::new(b"k", &object, expiry, access, format);
        while writer.step(&mut out, 16) != Piece::Last {}
        Some(out)
    };
    sample_values(1).into_iter().filter_map(write).filter(|records| records.len() < 2000).collect()
}

fn run_records(input: &[u8]) -> Option<()> {
    let (&choice, bytes) = input.split_first()?;
    let mut loader = Loader { choice, ..Loader::default() };
    Records::new(bytes, MAX_BYTES).try_for_each(|record| loader.add(&record.ok()?))?;
    loader.exercise();
    Some(())
}

fn records() -> Seeds {
    let in_two_parts =
        |kind| [&[kind, 1, b'k'], &listpack("a 1 b 2")[..], &[0xf3, kind, 1, b'k'], &listpack("c 3 d 4 e 5")].concat();
    let batches = written(RecordFormat::FRAMES).into_iter().chain([16, 17, 20].map(in_two_parts));
    batches.flat_map(|batch| [0, 1].map(|choice| tagged(choice, &batch))).collect()
}

fn seal((index, part): (usize, &[u8])) -> Vec<u8> {
    const HEADER_BYTES: usize = 42;
    let mut part = part.to_vec();
    // A length of 0 stands for the length of the payload.
    for at in [0, 26] {
        if part.len() > HEADER_BYTES && part[at..at + 8] == [0; 8] {
            let len = (part.len() - HEADER_BYTES) as u64;
            part[at..at + 8].copy_from_slice(&len.to_le_bytes());
        }
    }
    let field = if index == 0 { 28..36 } else { 12..20 };
    if part.len() >= field.end {
        let sum = crc64(&[&part[..field.start], &part[field.end..]]);
        part[field].copy_from_slice(&sum.to_le_bytes());
    }
    part
}

fn run_frames(input: &[u8]) -> Option<()> {
    let (&size, input) = input.split_first()?;
    let stream = parts(input).enumerate().map(seal).collect::<Vec<_>>().concat();
    let mut reader = FrameReader::new(MAX_BYTES);
    let mut loader = Loader::default();
    for mut chunk in chunks(&stream, size) {
        while let Some(item) = reader.next(&mut chunk).ok()? {
            let FrameItem::Frame(frame) = item else { continue };
            assert!(frame.keys() <= frame.records());
            if let Some(mut names) = frame.names().ok()? {
                while take_name(&mut names).is_some() {}
            } else if let Some(code) = frame.library().ok()? {
                rdb::library_name(code)?;
            } else {
                frame::decode_frame(&frame, &mut Vec::new(), MAX_BYTES)
                    .ok()?
                    .try_for_each(|it| loader.add(&it.ok()?))?;
            }
        }
    }
    loader.exercise();
    reader.finish().ok()
}

fn frames() -> Seeds {
    let batch = BatchMetadata { db: 0, slots: 0..=16383, records: 1 };
    let of_string = |len| FrameEncoder::new().encode(&batch, &tagged(0, strings(&format!("k {}", "v".repeat(len)))));
    let snapshot = |mut frame: Vec<u8>| {
        let mut totals = Totals::default();
        totals.add(&frame);
        if frame[..8] == frame[26..34] {
            frame[26..34].fill(0);
        }
        frame[..8].fill(0);
        let preamble = Preamble { databases: 16, shards: 2, stream_db: 0, keys: 1 };
        tagged(30, join([preamble.encode(), frame, totals.end_frame()]))
    };
    let names = frame::names_frame(b"\x01\0a\x02\0bc");
    [of_string(3), of_string(600), frame::library_frame(LIBRARY), names].map(snapshot).into()
}
