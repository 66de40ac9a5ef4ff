//! Encodes batches of records as snapshot frames.

use std::ops::RangeInclusive;

use lz4_flex::block::{CompressTable, compress_into_with_table, get_maximum_output_size};

use super::{FLAG_END, FLAG_LIBRARY, FLAG_LZ4, FLAG_NAMES, FrameHeader, HEADER_BYTES, MARK, frame_checksum};
use crate::base::transit::{self, Transit};

/// The maximum size of a batch of records that is compressed. Longer batches contain large values, and compressing them
/// would need equally large buffers.
const MAX_COMPRESSED_BYTES: usize = 16 << 20;
/// The minimum size of a batch of records that is compressed. Shorter batches gain too little.
const MIN_COMPRESSED_BYTES: usize = 64;
/// Compression is used only if it saves at least the batch's size divided by this number. A smaller saving is not worth
/// the CPU time on both nodes.
const MIN_SAVING_DIVISOR: usize = 8;
/// The number of frames stored uncompressed after compression failed to gain enough. Incompressible data is usually
/// followed by more.
const COMPRESSION_BACKOFF_FRAMES: u32 = 15;
/// The largest scratch buffer that is kept between frames.
const MAX_RETAINED_BUFFER_BYTES: usize = 1 << 20;

/// Metadata for a batch of records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BatchMetadata {
    pub db: u16,
    /// A range of hash slots that contains all keys of the batch.
    pub slots: RangeInclusive<u16>,
    pub records: u64,
}

/// Encodes frames, reusing its buffers.
pub(crate) struct FrameEncoder {
    table: CompressTable,
    compressed: Vec<u8>,
    /// The number of frames still to be stored without trying compression.
    backoff_frames: u32,
    _table_transit: Transit,
    transit: Transit,
}

impl Default for FrameEncoder {
    fn default() -> FrameEncoder {
        let (table, _table_transit) = transit::counted(CompressTable::large);
        FrameEncoder { table, compressed: Vec::new(), backoff_frames: 0, _table_transit, transit: Transit::default() }
    }
}

impl FrameEncoder {
    pub(crate) fn new() -> FrameEncoder {
        FrameEncoder::default()
    }

    /// Returns the frame for a batch of records. Allocates only the frame.
    pub(crate) fn encode(&mut self, contents: &BatchMetadata, records: &[u8]) -> Vec<u8> {
        let (payload, flags) = match self.compress(records) {
            Some(len) => (&self.compressed[..len], FLAG_LZ4),
            None => (records, 0),
        };
        let header = FrameHeader {
            payload_len: payload.len() as u64,
            mark: MARK | flags,
            checksum: 0,
            db: contents.db,
            first_slot: *contents.slots.start(),
            last_slot: *contents.slots.end(),
            records_len: records.len() as u64,
            records: contents.records,
        };
        let frame = build_checksummed_frame(header, payload);
        if self.compressed.len() > MAX_RETAINED_BUFFER_BYTES {
            self.compressed = Vec::new();
        }
        self.transit.cover([self.compressed.capacity()]);
        frame
    }

    /// Compresses a batch into `self.compressed` if that is worthwhile, and returns the compressed length.
    fn compress(&mut self, records: &[u8]) -> Option<usize> {
        if !(MIN_COMPRESSED_BYTES..=MAX_COMPRESSED_BYTES).contains(&records.len()) {
            return None;
        }
        if self.backoff_frames > 0 {
            self.backoff_frames -= 1;
            return None;
        }
        let longest = get_maximum_output_size(records.len());
        if self.compressed.len() < longest {
            self.compressed.resize(longest, 0);
        }
        let len = compress_into_with_table(records, &mut self.compressed, &mut self.table).ok()?;
        if len > records.len() - records.len() / MIN_SAVING_DIVISOR {
            self.backoff_frames = COMPRESSION_BACKOFF_FRAMES;
            return None;
        }
        Some(len)
    }
}

/// The numbers of frames and records in a snapshot, which its last frame reports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Totals {
    pub frames: u64,
    pub records: u64,
}

impl Totals {
    /// Counts a frame produced by [`FrameEncoder::encode`].
    pub(crate) fn add(&mut self, frame: &[u8]) {
        if let Ok(header) = FrameHeader::decode(frame) {
            self.frames += 1;
            self.records += header.records;
        }
    }

    /// Returns the frame that ends the snapshot.
    pub(crate) fn end_frame(&self) -> Vec<u8> {
        let header = FrameHeader {
            payload_len: 0,
            mark: MARK | FLAG_END,
            checksum: 0,
            db: 0,
            first_slot: 0,
            last_slot: 0,
            records_len: self.frames,
            records: self.records,
        };
        build_checksummed_frame(header, &[])
    }
}

/// Returns the frame for a function library.
pub(crate) fn library_frame(code: &[u8]) -> Vec<u8> {
    plain_frame(FLAG_LIBRARY, code)
}

/// Returns the frame for a block of key names.
pub(crate) fn names_frame(block: &[u8]) -> Vec<u8> {
    plain_frame(FLAG_NAMES, block)
}

fn plain_frame(flag: u32, payload: &[u8]) -> Vec<u8> {
    let len = payload.len() as u64;
    build_checksummed_frame(
        FrameHeader { payload_len: len, records_len: len, mark: MARK | flag, ..FrameHeader::default() },
        payload,
    )
}

fn build_checksummed_frame(mut header: FrameHeader, payload: &[u8]) -> Vec<u8> {
    header.checksum = frame_checksum(&header.encode(), payload);
    let mut frame = Vec::with_capacity(HEADER_BYTES + payload.len());
    frame.extend_from_slice(&header.encode());
    frame.extend_from_slice(payload);
    frame
}
