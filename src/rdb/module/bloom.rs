//! Bloom filters in the RDB form of RedisBloom.
//!
//! | items | since version |
//! |---|---|
//! | the filter's items, its number of layers | 0 |
//! | options | 2 |
//! | expansion | 4 |
//! | per layer: capacity, error rate, hashes, bits per item | 0 |
//! | bits, logarithm of the bits | 1 |
//! | the bits as a string, the layer's items | 0 |
//!
//! Between Basalt nodes a large filter travels in parts, under the ID [`PARTS`]. The first part is one string, the
//! filter's [`Outline`]. Each later part is an offset and a string of bits. Pages that were never written are left out.

use super::{ItemReader, ItemWriter, ModuleId};
use crate::base::swarm::threshold;
use crate::rdb::source::Source;
use crate::rdb::string::Chunks;
use crate::rdb::{Compression, Reason};
use crate::types::bloom::{Bloom, MAX_LAYERS, Options, Outline, Refusal, Shape};

pub(super) const ID: ModuleId = ModuleId::new(b"MBbloom--", 4);
const PARTS: ModuleId = ID.with_version(ModuleId::PARTS_VERSION);

const FIRST_VERSION_WITH_BITS: u16 = 1;
const FIRST_VERSION_WITH_OPTIONS: u16 = 2;
const FIRST_VERSION_WITH_EXPANSION: u16 = 4;
/// The expansion of every filter before it was stored.
const OLD_EXPANSION: u32 = 2;

/// A filter of this size is written in pieces. Compressing a smaller one takes about a millisecond at most.
const MIN_LARGE_BYTES: usize = 128 << 10;

const DAMAGED: Reason = Reason::ModuleValue(ID);

pub(super) fn is_large(filter: &Bloom) -> bool {
    filter.bytes() >= threshold!(MIN_LARGE_BYTES)
}

pub(super) fn write(out: &mut ItemWriter<'_>, filter: &Bloom, compression: Compression) {
    write_head(out, filter);
    let mut bits = Vec::new();
    for ((shape, items), span) in filter.layers().zip(filter.spans()) {
        write_shape(out, &shape);
        bits.clear();
        bits.reserve(span.len());
        filter.read_chunk(span.start, span.len(), |piece| bits.extend_from_slice(piece));
        out.string(&bits, compression);
        out.unsigned(items);
    }
    out.end();
}

fn write_head(out: &mut ItemWriter<'_>, filter: &Bloom) {
    out.id(ID);
    out.unsigned(filter.items());
    out.unsigned(filter.len() as u64);
    out.unsigned(filter.options().bits().into());
    out.unsigned(filter.expansion().into());
}

fn write_shape(out: &mut ItemWriter<'_>, shape: &Shape) {
    out.unsigned(shape.capacity);
    out.double(shape.error_rate);
    out.unsigned(shape.hashes.into());
    out.double(shape.bits_per_item);
    out.unsigned(shape.bits);
    out.unsigned(shape.log_bits.into());
}

/// The position of the writer of a large filter.
#[derive(Default)]
pub(in crate::rdb) struct Cursor {
    /// The offset of the next bits, or `None` before the first piece.
    offset: Option<usize>,
}

impl Cursor {
    /// Appends up to `budget` more bytes of bits to a single record. Returns whether more remain.
    pub(super) fn continue_record(&mut self, out: &mut ItemWriter<'_>, filter: &Bloom, budget: usize) -> bool {
        let offset = self.offset.unwrap_or_else(|| {
            write_head(out, filter);
            0
        });
        let mut layers = filter.layers().zip(filter.spans());
        let Some(((shape, items), span)) = layers.find(|(_, span)| span.contains(&offset)) else {
            out.end();
            return false;
        };
        if offset == span.start {
            write_shape(out, &shape);
            out.begin_string(span.len());
        }
        self.offset = filter.read_chunk(offset, budget.max(1), |piece| out.continue_string(piece));
        if self.offset == Some(span.end) {
            out.unsigned(items);
        }
        true
    }

    /// Appends the value of one part, with up to `budget` bytes of bits. Returns whether more parts follow.
    pub(super) fn write_part(&mut self, out: &mut ItemWriter<'_>, filter: &Bloom, budget: usize) -> bool {
        out.id(PARTS);
        let end = match self.offset {
            None => {
                out.string(&filter.outline().encode(), Compression::None);
                0
            }
            Some(from) => {
                let mut bits = Vec::with_capacity(budget);
                let chunk = filter.copy_used_chunk(from, budget.max(1), &mut bits);
                out.unsigned(chunk.as_ref().map_or(0, |chunk| chunk.start as u64));
                out.string(&bits, Compression::None);
                chunk.map_or(filter.bytes(), |chunk| chunk.end)
            }
        };
        out.end();
        self.offset = Some(end);
        end < filter.bytes()
    }
}

/// Reads a whole filter, or the first part of one.
pub(super) fn read(input: &mut ItemReader<'_, impl Source>) -> Result<Bloom, Reason> {
    if input.id() == PARTS {
        return input.string(|outline| create(&Outline::decode(outline).ok_or(DAMAGED)?));
    }
    let (mut outline, count) = read_head(input)?;
    let mut later_layers = 0..count.checked_sub(1).ok_or(DAMAGED)?;
    let (shape, mut bits) = begin_layer(input)?;
    outline.layers.push((shape, 0));
    let (mut filter, mut offset, mut chunk) = (create(&outline)?, 0, Vec::new());
    loop {
        while input.continue_string(&mut bits, &mut chunk)? {
            filter.write_chunk(offset, &chunk).map_err(|_| DAMAGED)?;
            offset += chunk.len();
            chunk.clear();
        }
        let items = input.unsigned()?;
        let (shape, next_bits) = later_layers.next().map(|_| begin_layer(input)).transpose()?.unzip();
        filter.end_loaded_layer(items, shape).map_err(reason_for)?;
        let Some(next_bits) = next_bits else { return Ok(filter) };
        bits = next_bits;
    }
}

/// Reads a layer up to its bits.
fn begin_layer(input: &mut ItemReader<'_, impl Source>) -> Result<(Shape, Chunks), Reason> {
    let (shape, bits) = (read_shape(input)?, input.begin_string()?);
    if bits.len() == shape.bytes() { Ok((shape, bits)) } else { Err(DAMAGED) }
}

/// Reads the items before the first layer. Returns an outline without layers, and their number.
fn read_head(input: &mut ItemReader<'_, impl Source>) -> Result<(Outline, u64), Reason> {
    let version = input.id().version();
    if version > ID.version() {
        return Err(Reason::ModuleVersion(input.id()));
    }
    // The total of items is the sum over the layers.
    input.unsigned()?;
    let count = input.unsigned()?;
    let options = if version >= FIRST_VERSION_WITH_OPTIONS { input.unsigned()? } else { 0 };
    let expansion = if version >= FIRST_VERSION_WITH_EXPANSION { narrow(input.unsigned()?)? } else { OLD_EXPANSION };
    if count > MAX_LAYERS as u64 {
        return Err(DAMAGED);
    }
    Ok((Outline { options: Options::from_bits(options).ok_or(DAMAGED)?, expansion, layers: Vec::new() }, count))
}

fn read_shape(input: &mut ItemReader<'_, impl Source>) -> Result<Shape, Reason> {
    let (capacity, error_rate) = (input.unsigned()?, input.double()?);
    let (hashes, bits_per_item) = (narrow(input.unsigned()?)?, input.double()?);
    let (bits, log_bits) = if input.id().version() >= FIRST_VERSION_WITH_BITS {
        (input.unsigned()?, narrow(input.unsigned()?)?)
    } else {
        ((capacity as f64 * bits_per_item) as u64, 0)
    };
    Ok(Shape { capacity, error_rate, bits_per_item, bits, hashes, log_bits })
}

/// Applies a later part to the filter that the first part created.
pub(super) fn append(filter: &mut Bloom, input: &mut ItemReader<'_, impl Source>) -> Result<(), Reason> {
    if input.id() != PARTS {
        return Err(Reason::OrphanPart);
    }
    let offset = narrow(input.unsigned()?)?;
    input.string(|bits| filter.write_chunk(offset, bits).map_err(|_| DAMAGED))
}

fn create(outline: &Outline) -> Result<Bloom, Reason> {
    Bloom::new(outline, |_| true).map_err(reason_for)
}

fn reason_for(refusal: Refusal) -> Reason {
    match refusal {
        Refusal::TooLarge => Reason::ModuleLimit(ID),
        Refusal::Invalid | Refusal::Full | Refusal::NoMemory => DAMAGED,
    }
}

fn narrow<T: TryFrom<u64>>(number: u64) -> Result<T, Reason> {
    T::try_from(number).map_err(|_| DAMAGED)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::rdb::{self, Access, LargeWriter, Piece, RecordFormat, Records, RestoreError, module};
    use crate::types::value::{Value, ValueRef};
    use crate::types::{Encodings, Object};

    const BUDGET: usize = 10_000;

    fn filter(capacity: u64, items: u64) -> Object {
        let outline = Outline::new(capacity, 1e-6, 2, true).expect("valid parameters");
        let mut filter = Bloom::new(&outline, |_| true).expect("a filter");
        (0..items).for_each(|n| assert!(filter.add(&n.to_le_bytes(), |_| true).is_ok()));
        Object::Bloom(filter)
    }

    fn dump(object: &Object) -> Vec<u8> {
        rdb::dump_ref(ValueRef::Object(object), Compression::None)
    }

    fn in_pieces(object: &Object, format: RecordFormat) -> Vec<u8> {
        let (mut writer, mut bytes) = (LargeWriter::new(b"key", object, None, Access::Unknown, format), Vec::new());
        loop {
            let before = bytes.len();
            let piece = writer.step(&mut bytes, BUDGET);
            assert!(bytes.len() - before < BUDGET + 200);
            if piece == Piece::Last {
                return bytes;
            }
        }
    }

    fn load(bytes: &[u8]) -> Result<Option<Box<Object>>, Reason> {
        let (mut whole, encodings) = (None::<Box<Object>>, Encodings::default());
        let mut joiner = rdb::pieces::Joiner::default();
        for record in Records::new(bytes, u64::MAX) {
            let record = record?;
            match &mut whole {
                _ if record.is_piece() => {
                    if let Some(joined) = joiner.add(0, &record, u64::MAX, &encodings)?
                        && let Value::Object(object) = joined.value
                    {
                        whole = Some(object);
                    }
                }
                Some(whole) => rdb::append(whole, &record, u64::MAX, &encodings)?,
                None => match record.decode(u64::MAX, &encodings)? {
                    Value::Object(object) => whole = Some(object),
                    _ => return Ok(None),
                },
            }
        }
        Ok(whole)
    }

    #[test]
    fn a_large_filter_is_written_in_bounded_pieces() {
        for object in [filter(12_000, 12_100), filter(500_000, 1), filter(500_000, 0)] {
            assert!(rdb::is_large(&object));
            for format in [RecordFormat::PLAIN, RecordFormat::FRAMES] {
                let loaded = load(&in_pieces(&object, format)).expect("sound records").expect("a filter");
                assert!(dump(&loaded) == dump(&object));
            }
        }
        assert!(in_pieces(&filter(500_000, 0), RecordFormat::FRAMES).len() < 200);
    }

    /// Returns an RDB stream without a checksum.
    fn stream(object: &Object, compression: Compression) -> Vec<u8> {
        let mut bytes = b"REDIS0009".to_vec();
        rdb::write_record(&mut bytes, b"key", ValueRef::Object(object), Some(7), Access::Unknown, compression);
        [&bytes, &b"\xff\0\0\0\0\0\0\0\0"[..]].concat()
    }

    /// Returns the records that a splitting reader makes of a stream that arrives in chunks.
    fn split(stream: &[u8], chunk_bytes: usize) -> Result<Vec<Vec<u8>>, rdb::Error> {
        rdb::pieces::tests::split(stream, chunk_bytes, 1000)
    }

    #[test]
    fn a_large_filter_is_read_in_bounded_pieces() {
        for object in [filter(2, 40_000), filter(30_000, 30_100), filter(100_000, 3000), filter(100_000, 0)] {
            for (compression, chunk_bytes) in [Compression::None, Compression::Lzf]
                .into_iter()
                .flat_map(|compression| [3, 700, 2000].map(|bytes| (compression, bytes)))
            {
                let records = split(&stream(&object, compression), chunk_bytes).expect("a sound stream");
                assert!(records.iter().all(|record| record.len() < 66_000));
                let first = Records::new(&records[0], u64::MAX).next().expect("a record").expect("a sound one");
                assert!(first.is_piece());
                assert_eq!((&first.key[..], first.expire_at_ms), (&b"key"[..], Some(7)));
                let loaded = load(&records.concat()).expect("sound records").expect("a filter");
                assert!(dump(&loaded) == dump(&object));
            }
        }
        let small = stream(&filter(2, 20), Compression::None);
        assert_eq!(split(&small, 1).expect("a sound stream").len(), 1);
    }

    #[test]
    fn a_stream_that_ends_within_a_large_filter_is_refused() {
        let stream = stream(&filter(100_000, 100), Compression::Lzf);
        (0..stream.len()).step_by(37).for_each(|len| assert!(split(&stream[..len], 1000).is_err(), "{len}"));
    }

    #[test]
    fn restore_refuses_a_part() {
        let bytes = in_pieces(&filter(500_000, 0), RecordFormat::FRAMES);
        let first = Records::new(&bytes, u64::MAX).next().expect("a record").expect("a sound one");
        let mut payload = [&[module::TYPE], first.value].concat();
        rdb::seal(&mut payload, rdb::WRITE_VERSION);
        assert_eq!(rdb::restore(&payload, u64::MAX, &Encodings::default()), Err(RestoreError::BadFormat));
    }

    #[test]
    fn a_newer_version_is_refused_by_name() {
        let mut payload = dump(&filter(1, 1));
        payload[9] += 1;
        let reason = module::read(&mut &payload[1..], u64::MAX).expect_err("an unknown version");
        assert_eq!(reason.to_string(), "version 5 of the module type 'MBbloom--' is not supported");
        assert!(reason.is_unsupported());
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2000))]

        #[test]
        fn a_damaged_large_filter_is_split_as_it_is_read_whole(
            damage in prop::collection::vec((prop_oneof![9..90_usize, 9..4000_usize], any::<u8>()), 1..3),
        ) {
            static SOUND: std::sync::LazyLock<Vec<u8>> =
                std::sync::LazyLock::new(|| stream(&filter(40_000, 3), Compression::Lzf));
            let mut bytes = SOUND.clone();
            let record = 9..bytes.len() - 9;
            damage.into_iter().for_each(|(at, byte)| bytes[at.min(record.end - 1)] = byte);
            if let Ok(Some(whole)) = load(&bytes[record]) {
                let records = split(&bytes, 700).expect("a sound stream").concat();
                prop_assert!(load(&records).is_ok_and(|parts| parts.is_some_and(|parts| dump(&parts) == dump(&whole))));
            } else if let Ok(records) = split(&bytes, 700) {
                prop_assert!(!matches!(load(&records.concat()).as_ref().map(Option::as_deref), Ok(Some(Object::Bloom(_)))));
            }
        }

        #[test]
        fn damaged_records_are_refused_or_work(
            format in prop_oneof![Just(RecordFormat::PLAIN), Just(RecordFormat::FRAMES)],
            damage in prop::collection::vec((any::<prop::sample::Index>(), prop_oneof![0..8_u8, any::<u8>()]), 1..4),
        ) {
            let mut bytes = in_pieces(&filter(2, 4), format);
            damage.into_iter().for_each(|(at, byte)| *at.get_mut(&mut bytes) = byte);
            if let Ok(Some(Object::Bloom(filter))) = load(&bytes).as_mut().map(Option::as_deref_mut) {
                for item in [b"a", b"b", b"c", b"d"] {
                    prop_assert!(filter.add(item, |_| true).is_err() || filter.contains(item));
                }
                prop_assert_eq!(Outline::decode(&filter.outline().encode()), Some(filter.outline()));
            }
        }
    }
}
