//! Writes frames, and compresses the stream where that pays.

use std::collections::VecDeque;
use std::ops::Range;

use hashbrown::HashMap;
use lz4_flex::block::{compress_into, compress_into_with_dict, get_maximum_output_size};

use super::{HEADER_BYTES, Header, Kind, MAX_FRAME_BYTES, WINDOW_BYTES, Window};
use crate::base::transit::Transit;
use crate::journal::backlog::Backlog;
use crate::journal::log::BACKPRESSURE_BYTES;
use crate::journal::packed::{MAX_PACKED_BYTES, Packed, saves_enough};
use crate::observe::replication::FramedBytes;
use crate::resp::Out;

/// A shorter frame, such as a PING, is not compressed.
const MIN_COMPRESSED_BYTES: usize = 64;
/// Each attempt that saves too little doubles the number of frames that are sent without one, up to this.
const MAX_SKIPPED_FRAMES: u8 = 127;
/// A dictionary is indexed anew for each frame, so it is at most this many times as long as the frame.
const DICTIONARY_FACTOR: usize = 16;
/// The encoded frames that are kept for other replicas are dropped when they take this much.
const MAX_SHARED_BYTES: usize = 512 << 10;
/// The pieces that shards have compressed are kept for this much of the stream's end, which one merge can add.
const PACKED_SPAN_BYTES: u64 = BACKPRESSURE_BYTES as u64;
const _: () = assert!(MAX_PACKED_BYTES <= MAX_FRAME_BYTES);

/// Returns how much of the preceding stream is worth using as the dictionary for a frame of `len` bytes.
fn dictionary_len(len: usize) -> usize {
    if len >= 2 * WINDOW_BYTES { 0 } else { WINDOW_BYTES.min(len * DICTIONARY_FACTOR) }
}

#[derive(Default)]
struct Compressor {
    out: Vec<u8>,
    backoff_frames: u8,
    frames_to_skip: u8,
    transit: Transit,
}

impl Compressor {
    /// Returns whether the next frame, of `len` bytes, is worth an attempt.
    fn takes_turn(&mut self, len: usize) -> bool {
        let is_due = self.frames_to_skip == 0;
        self.frames_to_skip = self.frames_to_skip.saturating_sub(1);
        is_due && len >= MIN_COMPRESSED_BYTES
    }

    fn compress(&mut self, plain: &[u8], dictionary: &[u8]) -> Option<&[u8]> {
        self.out.resize(get_maximum_output_size(MAX_FRAME_BYTES), 0);
        self.transit.cover([self.out.capacity()]);
        let result = match dictionary {
            [] => compress_into(plain, &mut self.out),
            _ => compress_into_with_dict(plain, &mut self.out, dictionary),
        };
        let len = result.ok().filter(|len| saves_enough(plain.len(), *len));
        self.backoff_frames = if len.is_some() { 0 } else { (2 * self.backoff_frames + 1).min(MAX_SKIPPED_FRAMES) };
        self.frames_to_skip = self.backoff_frames.saturating_sub(1);
        Some(&self.out[..len?])
    }
}

fn stream_header(position: u64, plain: &[u8], packed: Option<&[u8]>) -> [u8; HEADER_BYTES] {
    let (kind, payload) = packed.map_or((Kind::Plain, plain), |packed| (Kind::Lz4, packed));
    Header::new(kind, position, payload.len(), plain.len()).finish(&[payload])
}

#[derive(Clone)]
struct Encoded {
    header: [u8; HEADER_BYTES],
    /// The offsets at which the frame's dictionary starts and at which the frame ends.
    span: Range<u64>,
    /// The payload within [`Encoder::payloads`]. It is empty if the payload is the backlog's own bytes.
    packed: Range<usize>,
}

/// Frames the backlog for all replicas of a node. Frames that are not compressed share the backlog's blocks.
#[derive(Default)]
pub(crate) struct Encoder {
    compressor: Compressor,
    dictionary: Vec<u8>,
    /// Recent frames, by their offset and by whether compression was wanted.
    recent: HashMap<(u64, bool), Encoded>,
    payloads: Vec<u8>,
    is_shared: bool,
    /// The pieces that shards have compressed, in stream order.
    from_shards: VecDeque<Packed>,
    /// The highest offset that any replica has been sent in a compressed frame.
    compressed_to: Option<u64>,
    sent: FramedBytes,
    transit: Transit,
}

impl Encoder {
    pub(crate) fn sent(&self) -> FramedBytes {
        self.sent
    }

    /// Prepares for one send to each of `links` replicas.
    pub(crate) fn begin_round(&mut self, links: usize) {
        self.is_shared = links > 1;
        if !self.is_shared || self.payloads.len() + self.recent.len() * size_of::<Encoded>() >= MAX_SHARED_BYTES {
            self.forget();
        }
    }

    pub(crate) fn add_packed(&mut self, pieces: impl Iterator<Item = Packed>) {
        self.from_shards.extend(pieces);
    }

    /// Drops the shards' pieces before the offset `unsent`, and those that are too far from the stream's `end`.
    pub(crate) fn drop_packed(&mut self, unsent: u64, end: u64) {
        let from = unsent.max(end.saturating_sub(PACKED_SPAN_BYTES));
        self.from_shards.drain(..self.from_shards.partition_point(|piece| piece.span.start < from));
    }

    /// Returns whether a replica gets compressed frames, and is near enough to the stream's `end` to use new pieces.
    pub(crate) fn wants_packed(&self, end: u64) -> bool {
        self.compressed_to.is_some_and(|offset| end.abs_diff(offset) <= PACKED_SPAN_BYTES)
    }

    fn forget(&mut self) {
        self.recent.clear();
        self.payloads.clear();
    }

    /// Writes `payload` as one [`Kind::Sync`] frame.
    pub(crate) fn write_sync(position: u64, payload: &Out, out: &mut Out) {
        out.buf.extend(Header::new(Kind::Sync, position, payload.len(), payload.len()).finish(&payload.pieces()));
        out.append(payload);
    }

    /// Begins a connection's stream at `offset`.
    pub(crate) fn write_start(&mut self, sync_position: u64, offset: u64, out: &mut Out) {
        // A new history reuses offsets, but never a connection.
        self.forget();
        (self.from_shards, self.compressed_to) = Default::default();
        let payload = offset.to_le_bytes();
        out.buf.extend(Header::new(Kind::Start, sync_position, payload.len(), payload.len()).finish(&[&payload]));
        out.buf.extend(payload);
    }

    /// Writes the frame that starts at `offset`, and returns its end. The frame depends only on the bytes in `allowed`.
    pub(crate) fn write_stream(
        &mut self,
        backlog: &Backlog,
        offset: u64,
        allowed: &Range<u64>,
        compresses: bool,
        out: &mut Out,
    ) -> u64 {
        let mut allowed = allowed.clone();
        let next = self.from_shards.get(self.from_shards.partition_point(|piece| piece.span.start < offset));
        match next.filter(|piece| compresses && piece.span.end <= allowed.end) {
            Some(Packed { span, payload, .. }) if span.start == offset => {
                let len = (span.end - offset) as usize;
                out.buf.extend(Header::new(Kind::Lz4, offset, payload.len(), len).finish(&[payload]));
                out.buf.extend_from_slice(payload);
                self.sent.add(len, HEADER_BYTES + payload.len());
                self.sent.by_shards += len as u64;
                self.compressed_to = self.compressed_to.max(Some(span.end));
                return span.end;
            }
            Some(piece) => allowed.end = piece.span.start,
            None => {}
        }
        let fits = |frame: &&Encoded| allowed.start <= frame.span.start && frame.span.end <= allowed.end;
        let known = self.recent.get(&(offset, compresses)).filter(fits).cloned();
        let frame = known.unwrap_or_else(|| self.encode(backlog, offset, &allowed, compresses));
        let (len, before) = ((frame.span.end - offset) as usize, out.len());
        out.buf.extend_from_slice(&frame.header);
        if frame.packed.is_empty() {
            backlog.read(offset, len, out);
        } else {
            out.buf.extend_from_slice(&self.payloads[frame.packed]);
            self.compressed_to = self.compressed_to.max(Some(frame.span.end));
        }
        self.sent.add(len, out.len() - before);
        frame.span.end
    }

    fn encode(&mut self, backlog: &Backlog, offset: u64, allowed: &Range<u64>, compresses: bool) -> Encoded {
        // A frame ends with its block at the latest, so replicas that were apart soon get the same frames again.
        let block = backlog.block_from(offset);
        let len = block.len().min((allowed.end - offset) as usize);
        let plain = &block[..len.div_ceil(len.div_ceil(MAX_FRAME_BYTES))];
        let (mut from, mut packed) = (offset, None);
        if compresses && self.compressor.takes_turn(plain.len()) {
            from = offset.saturating_sub(dictionary_len(plain.len()) as u64).max(allowed.start).max(backlog.start());
            packed = self.compressor.compress(plain, contiguous(backlog, from..offset, &mut self.dictionary));
        }
        let at = self.payloads.len();
        self.payloads.extend_from_slice(packed.unwrap_or_default());
        let header = stream_header(offset, plain, packed);
        let frame = Encoded { header, span: from..offset + plain.len() as u64, packed: at..self.payloads.len() };
        if self.is_shared {
            self.recent.insert((offset, compresses), frame.clone());
        }
        self.transit.cover([self.dictionary.capacity(), self.payloads.capacity(), self.recent.allocation_size()]);
        frame
    }
}

/// Returns a range of the backlog, which is copied to `room` if it spans several blocks.
fn contiguous<'a>(backlog: &'a Backlog, range: Range<u64>, room: &'a mut Vec<u8>) -> &'a [u8] {
    let len = (range.end - range.start) as usize;
    backlog.block_from(range.start).get(..len).unwrap_or_else(|| {
        room.clear();
        while room.len() < len {
            let block = backlog.block_from(range.start + room.len() as u64);
            room.extend_from_slice(&block[..block.len().min(len - room.len())]);
        }
        room
    })
}

/// Frames a stream that has one receiver and no backlog. It starts at offset 0.
#[derive(Default)]
pub(crate) struct Writer {
    compressor: Compressor,
    window: Window,
    position: u64,
}

impl Writer {
    pub(crate) fn write(&mut self, bytes: &[u8], compresses: bool, out: &mut Vec<u8>) {
        out.reserve(bytes.len() + bytes.len().div_ceil(MAX_FRAME_BYTES) * HEADER_BYTES);
        for plain in bytes.chunks(MAX_FRAME_BYTES) {
            let window = self.window.bytes();
            let dictionary = &window[window.len().saturating_sub(dictionary_len(plain.len()))..];
            let tries = compresses && self.compressor.takes_turn(plain.len());
            let packed = if tries { self.compressor.compress(plain, dictionary) } else { None };
            out.extend(stream_header(self.position, plain, packed));
            out.extend_from_slice(packed.unwrap_or(plain));
            self.window.push(plain);
            self.position += plain.len() as u64;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{json_sets, noise};
    use super::*;

    #[test]
    fn attempts_become_rare_for_random_data_and_resume_after_it() {
        let mut compressor = Compressor::default();
        let mut attempts = |plain: &[u8]| {
            let mut count = 0;
            for _ in 0..2000 {
                if compressor.takes_turn(plain.len()) {
                    compressor.compress(plain, &[]);
                    count += 1;
                }
            }
            count
        };
        assert!(attempts(&noise(1, 1000)) < 30);
        assert!(attempts(&[7; 1000]) >= 2000 - usize::from(MAX_SKIPPED_FRAMES));
    }

    #[test]
    fn level_replicas_share_one_encoding_within_a_bound() {
        let (mut backlog, mut encoder) = (Backlog::new(1 << 20, 0), Encoder::default());
        for command in json_sets(1, 3000) {
            let mut offset = backlog.end();
            backlog.append(&command);
            encoder.begin_round(2);
            assert!(encoder.payloads.len() < MAX_SHARED_BYTES);
            while offset < backlog.end() {
                let [first, second] = [(); 2].map(|()| {
                    let mut out = Out::default();
                    let end = encoder.write_stream(&backlog, offset, &(0..backlog.end()), true, &mut out);
                    (end, out.to_vec(), encoder.payloads.len())
                });
                assert_eq!(first, second);
                offset = first.0;
            }
        }
    }

    #[test]
    fn an_uncompressed_frame_shares_the_backlogs_block() {
        let (mut backlog, mut out) = (Backlog::new(1 << 20, 0), Out::default());
        backlog.append(&noise(1, MAX_FRAME_BYTES));
        Encoder::default().write_stream(&backlog, 0, &(0..backlog.end()), true, &mut out);
        assert_eq!((out.buf.len(), out.attached[0].1.as_ptr()), (HEADER_BYTES, backlog.block_from(0).as_ptr()));
    }
}
