//! Round trips, sizes, and the reader under damage. `BASALT_FUZZ_ITERATIONS` scales the fuzzers.

use proptest::prelude::*;

use super::*;
use crate::base::memory;
use crate::journal::backlog::Backlog;
use crate::journal::log::{BACKPRESSURE_BYTES, LogBatch};
use crate::journal::stream::Stream;
use crate::keyspace::Rng;
use crate::resp::{Out, write_command};
use crate::shard::simulator::{number_from_env, seeds};

pub(crate) fn noise(seed: u64, len: usize) -> Vec<u8> {
    let mut rng = Rng::new(seed);
    (0..len).map(|_| rng.next_u64() as u8).collect()
}

/// Returns SETs of 1 KB documents that share their field names, but repeat none.
pub(crate) fn json_sets(seed: u64, count: usize) -> Vec<Vec<u8>> {
    const WORDS: [&str; 6] = ["pending", "delivered", "cancelled", "express", "standard", "unknown"];
    let mut rng = Rng::new(seed);
    let name = |field| noise(field, 12).iter().map(|byte| char::from(b'a' + byte % 26)).collect::<String>();
    let names: Vec<String> = (0..44).map(name).collect();
    let set = |_| {
        let field = |(at, name): (usize, &String)| match at % 3 {
            0 => format!("\"{name}\":{}", rng.below(100_000)),
            _ => format!("\"{name}\":\"{}\"", WORDS[rng.below(WORDS.len())]),
        };
        let value = format!("{{{}}}", names.iter().enumerate().map(field).collect::<Vec<_>>().join(","));
        let mut out = Vec::new();
        write_command(&mut out, 3, ["SET", &rng.below(100_000).to_string(), &value].into_iter().map(str::as_bytes));
        out
    };
    (0..count).map(set).collect()
}

pub(crate) fn framed(parts: &[Vec<u8>]) -> Vec<Vec<u8>> {
    let mut writer = Writer::default();
    let frame = |part: &Vec<u8>| {
        let mut out = Vec::new();
        writer.write(part, true, &mut out);
        out
    };
    parts.iter().map(frame).collect()
}

/// Reads `wire` in pieces, and returns the stream up to the first damage.
fn read(wire: &[u8], piece_bytes: usize) -> (Vec<u8>, Option<Damage>) {
    let (mut reader, mut decoder, mut stream) = (Reader::default(), Decoder::default(), Vec::new());
    let before = memory::thread_transit_bytes();
    let result = wire.chunks(piece_bytes).try_for_each(|piece| {
        reader.feed(piece);
        while let Some(frame) = reader.next()? {
            let plain = decoder.decode(frame)?;
            assert!(plain.len() <= MAX_FRAME_BYTES);
            stream.extend_from_slice(plain);
        }
        assert!(reader.pending_bytes() < HEADER_BYTES + MAX_FRAME_BYTES);
        assert!(memory::thread_transit_bytes() - before <= (2 * piece_bytes + 5 * MAX_FRAME_BYTES) as i64);
        Ok(())
    });
    (stream, result.err())
}

fn ratio(parts: &[Vec<u8>]) -> f64 {
    let (wire, plain) = (framed(parts).concat(), parts.concat());
    assert!(read(&wire, 5000) == (plain.clone(), None));
    wire.len() as f64 / plain.len() as f64
}

#[test]
fn json_shrinks_in_frames_of_any_size_and_random_data_hardly_grows() {
    let sets = json_sets(1, 600);
    for values in [1, 2, 16, 32, 300] {
        let ratio = ratio(&sets.chunks(values).map(<[_]>::concat).collect::<Vec<_>>());
        assert!(ratio <= 0.4, "{ratio} with {values} values per send");
    }
    assert!(ratio(&(0..300).map(|seed| noise(seed, 1000)).collect::<Vec<_>>()) < 1.02);
}

fn sample() -> Vec<Vec<u8>> {
    [json_sets(1, 3), vec![noise(1, 100), b"PING\r\n".to_vec(), vec![0; 3000]]].concat()
}

#[test]
fn every_flipped_bit_is_found_without_waiting_for_more_input() {
    let parts = [vec![7; 300], noise(1, 30), vec![7; 300]];
    let frames = framed(&parts);
    for (at, frame) in frames.iter().enumerate() {
        for bit in 0..8 * frame.len() {
            let mut damaged = frame.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            let (len, damage) = if bit / 8 < CHECKED_FIELD_BYTES {
                (HEADER_BYTES, Damage::Header)
            } else {
                (frame.len(), Damage::Checksum)
            };
            let wire = [&frames[..at].concat(), &damaged[..len]].concat();
            assert_eq!(read(&wire, 50), (parts[..at].concat(), Some(damage)), "frame {at}, bit {bit}");
        }
    }
}

#[test]
fn a_lost_or_repeated_frame_is_damage() {
    let (parts, frames) = (sample(), framed(&sample()));
    for next in [0, 2, 3] {
        assert_eq!(read(&[&frames[0][..], &frames[next]].concat(), 99), (parts[0].clone(), Some(Damage::Header)));
    }
}

fn mutate(rng: &mut Rng, bytes: &mut Vec<u8>) {
    for _ in 0..=rng.below(3) {
        let at = rng.below(bytes.len());
        let end = at + rng.below(bytes.len() - at).min(40);
        match rng.below(4) {
            0 => bytes[at] = rng.next_u64() as u8,
            1 => bytes[at..end].fill([0, 0xff][rng.below(2)]),
            2 => drop(bytes.drain(at..end)),
            _ => drop(bytes.splice(at..at, noise(rng.next_u64(), end - at))),
        }
    }
}

#[test]
fn mutated_input_yields_exactly_the_frames_before_the_damage() {
    let (parts, frames) = (sample(), framed(&sample()));
    for seed in seeds(number_from_env("BASALT_FUZZ_ITERATIONS").unwrap_or(3000)) {
        let (mut rng, mut wire) = (Rng::new(seed), frames.concat());
        mutate(&mut rng, &mut wire);
        let intact = (1..=frames.len()).filter(|count| wire.starts_with(&frames[..*count].concat())).count();
        assert!(read(&wire, 1 + rng.below(500)).0 == parts[..intact].concat(), "BASALT_TEST_SEED={seed}");
    }
}

#[test]
fn a_mutated_payload_under_a_correct_checksum_has_its_announced_length_or_is_refused() {
    let (parts, frames) = (sample(), framed(&sample()));
    for seed in seeds(number_from_env("BASALT_FUZZ_ITERATIONS").unwrap_or(3000)) {
        let mut rng = Rng::new(seed);
        let at = rng.below(frames.len());
        let (position, mut payload) = (parts[..at].concat().len(), frames[at][HEADER_BYTES..].to_vec());
        mutate(&mut rng, &mut payload);
        let len = [parts[at].len(), payload.len(), 1 + rng.below(MAX_FRAME_BYTES)][rng.below(3)];
        let kind = [Kind::Lz4, Kind::Lz4, Kind::Plain, Kind::Sync, Kind::Start][rng.below(5)];
        let header = Header::new(kind, position as u64, payload.len(), len).finish(&[&payload]);
        let (stream, damage) = read(&[&frames[..at].concat()[..], &header, &payload].concat(), 700);
        let added = if damage.is_some() || kind == Kind::Start { 0 } else { len };
        assert_eq!(stream.len(), position + added, "BASALT_TEST_SEED={seed}");
    }
}

/// Returns an LZ4 block with arbitrary lengths and distances, and the length that it claims.
fn arbitrary_block(rng: &mut Rng) -> (Vec<u8>, usize) {
    let mut draw = |bits| 1 << rng.below(bits);
    let (distances, runs) = (draw(17), draw(10));
    let (distance, run) = (rng.below(distances) as u16, rng.below(runs));
    ([&[0x1f, 7][..], &distance.to_le_bytes(), &vec![0xff; run], &[0, 0x10, 7]].concat(), 21 + 255 * run)
}

#[test]
fn arbitrary_frames_with_correct_checksums_take_bounded_memory() {
    let allocated = || memory::thread_data_bytes() + memory::thread_transit_bytes();
    let (mut accepted, mut refused) = ([0; 4], [0; 4]);
    for seed in seeds(number_from_env("BASALT_FUZZ_ITERATIONS").unwrap_or(3000)) {
        let (mut rng, before) = (Rng::new(seed), allocated());
        let (mut reader, mut decoder) = (Reader::default(), Decoder::default());
        let (mut sync_position, mut stream_position) = (0, 0u64);
        for _ in 0..64 {
            let kind = [Kind::Sync, Kind::Start, Kind::Plain, Kind::Plain, Kind::Lz4, Kind::Lz4][rng.below(6)];
            let start = [0, rng.next_u64(), u64::MAX - rng.below(100_000) as u64][rng.below(3)];
            let size = [1, 1 + rng.below(MAX_FRAME_BYTES), MAX_FRAME_BYTES][rng.below(3)];
            let (position, (payload, len)) = match kind {
                Kind::Sync => (sync_position, (vec![7; size], size)),
                Kind::Start => (sync_position, (start.to_le_bytes().to_vec(), 8)),
                Kind::Plain => (stream_position, (vec![7; size], size)),
                Kind::Lz4 => (stream_position, arbitrary_block(&mut rng)),
            };
            let len = if rng.below(20) == 0 { 1 + rng.below(size) } else { len.min(MAX_FRAME_BYTES) };
            reader.feed(&Header::new(kind, position, payload.len(), len).finish(&[&payload]));
            reader.feed(&payload);
            let result = reader.next().map(|frame| frame.expect("a complete frame causes no wait"));
            let result =
                result.and_then(|frame| if kind == Kind::Sync { Ok(frame.payload()) } else { decoder.decode(frame) });
            assert!(allocated() - before <= 6 * MAX_FRAME_BYTES as i64, "BASALT_TEST_SEED={seed}");
            let Ok(plain) = result else {
                refused[kind as usize - 1] += 1;
                break;
            };
            accepted[kind as usize - 1] += 1;
            assert_eq!(plain.len(), if kind == Kind::Start { 0 } else { len }, "BASALT_TEST_SEED={seed}");
            match kind {
                Kind::Sync => sync_position += len as u64,
                Kind::Start => stream_position = start,
                Kind::Plain | Kind::Lz4 => stream_position += len as u64,
            }
        }
    }
    println!("frames by kind: {accepted:?} accepted, {refused:?} refused");
    assert!(refused.iter().sum::<u64>() < 1000 || !accepted.contains(&0) && !refused.contains(&0));
}

proptest! {
    #[test]
    fn replicas_that_join_and_lag_at_will_each_get_the_stream(seed: u64, piece_bytes in 100usize..100_000) {
        static TEXT: std::sync::LazyLock<Vec<u8>> =
            std::sync::LazyLock::new(|| [json_sets(1, 200).concat(), noise(1, 100_000)].concat());
        let (mut rng, mut encoder) = (Rng::new(seed), Encoder::default());
        let (mut backlog, mut stream) = (Backlog::new(0, 0), Vec::new());
        let mut links: Vec<(std::ops::Range<u64>, Out)> = Vec::new();
        for _ in 0..12 {
            if rng.below(3) == 0 {
                let (start, mut out) = (backlog.end(), Out::default());
                encoder.write_start(0, start, &mut out);
                links.push((start..start, out));
            }
            let max = [20, 2000, 2000, 9000, 100_000][rng.below(5)];
            let bytes = &TEXT[rng.below(TEXT.len() - max)..][..rng.below(max)];
            stream.extend_from_slice(bytes);
            backlog.append_borrowed(bytes.into());
            encoder.begin_round(links.len());
            for (sent, out) in &mut links {
                let allowed = sent.start..backlog.end().saturating_sub([0, 0, 1000][rng.below(3)]);
                while sent.end < allowed.end && rng.below(5) > 0 {
                    sent.end = encoder.write_stream(&backlog, sent.end, &allowed, rng.below(5) > 0, out);
                    prop_assert!(sent.end <= allowed.end);
                }
            }
            backlog.trim(links.iter().map(|(sent, _)| sent.end).min().unwrap_or(0));
        }
        for (sent, out) in links {
            prop_assert!(read(&out.to_vec(), piece_bytes) == (stream[sent.start as usize..sent.end as usize].to_vec(), None));
        }
    }
}

#[test]
fn pieces_that_shards_have_compressed_join_the_stream_of_every_replica() {
    let (sets, mut by_shards) = (json_sets(1, 200), 0);
    for seed in seeds(30) {
        let (mut rng, mut stream, mut encoder) =
            (Rng::new(seed), Stream::new("id".into(), 1 << 20), Encoder::default());
        let _follower = stream.register(0);
        let mut replicas = [true, true, false].map(|compresses| (compresses, 0, Out::default()));
        for number in 0..12 {
            let mut batch = Box::new(LogBatch { number, ..LogBatch::default() });
            for _ in 0..=rng.below(3) {
                let bytes = sets[rng.below(100)..][..1 + rng.below(100)].concat();
                batch.append(rng.below(2), &if rng.below(5) == 0 { noise(seed, bytes.len()) } else { bytes });
            }
            if rng.below(3) > 0 {
                batch.prepare(true);
            }
            stream.push(batch);
            encoder.add_packed(stream.take_packed());
            encoder.begin_round(replicas.len());
            for (compresses, offset, out) in &mut replicas {
                let end = stream.offset().saturating_sub(if number < 11 { rng.below(50_000) as u64 } else { 0 });
                while *offset < end {
                    *offset = encoder.write_stream(stream.bytes().unwrap(), *offset, &(0..end), *compresses, out);
                    assert!(*offset <= end);
                }
            }
            encoder.drop_packed(replicas[0].1, stream.offset());
        }
        let mut plain = Out::default();
        stream.bytes().unwrap().read(0, usize::MAX, &mut plain);
        for (compresses, _, wire) in replicas {
            assert!(read(&wire.to_vec(), 5000) == (plain.to_vec(), None), "seed {seed}");
            assert_eq!(wire.len() < plain.len(), compresses);
        }
        by_shards += encoder.sent().by_shards;
    }
    assert!(by_shards > 0);
}

#[test]
fn a_stuck_replica_keeps_no_old_pieces_and_asks_for_no_new_ones() {
    let (mut backlog, mut encoder, mut batch) = (Backlog::new(1 << 20, 0), Encoder::default(), LogBatch::default());
    batch.append(0, &vec![7; 3 << 20]);
    backlog.append(&batch.bytes);
    let before = memory::thread_transit_bytes();
    let packed = batch.pack();
    assert_eq!(packed.last().unwrap().span.end, 2 << 20);
    encoder.add_packed(packed.into_iter());
    assert!(!encoder.wants_packed(backlog.end()));
    let sent = encoder.write_stream(&backlog, 0, &(0..backlog.end()), true, &mut Out::default());
    for (end, is_near) in [(backlog.end(), true), (backlog.end() + BACKPRESSURE_BYTES as u64, false)] {
        encoder.drop_packed(sent, end);
        assert_eq!((encoder.wants_packed(end), memory::thread_transit_bytes() > before), (is_near, is_near));
    }
}
