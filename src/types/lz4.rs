//! In-memory LZ4 compression of packed runs, for the middle of long lists, old stream blocks and cold strings.
//!
//! The compressed data comes from this process and is trusted. Knows nothing about the contents of a run.

use lz4_flex::block::{CompressTable, compress_into_with_table, decompress_into, get_maximum_output_size};

/// Data larger than this is not compressed, because reading a small part would require decompressing all of it.
const MAX_COMPRESSED_BYTES: usize = 32 << 10;
/// Data smaller than this is not compressed, because there is nothing to gain.
const MIN_COMPRESSED_BYTES: usize = if cfg!(test) { 16 } else { 128 };

/// Whether a list node or stream block is, or should be, compressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Packing {
    Plain,
    Compressed,
}

/// Maximum number of list nodes or stream blocks left uncompressed after an attempt that saved no memory.
const MAX_SKIPPED_RUNS: u8 = 63;

/// Exponential backoff for compression: each attempt that saves no memory roughly doubles the number of list nodes or
/// stream blocks that are skipped before the next attempt.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct CompressionBackoff {
    runs_to_skip: u8,
    skipped: u8,
}

impl CompressionBackoff {
    pub(super) fn next(&mut self) -> Packing {
        if self.skipped < self.runs_to_skip {
            self.skipped += 1;
            return Packing::Plain;
        }
        Packing::Compressed
    }

    pub(super) fn record_result(&mut self, became: Packing) {
        self.skipped = 0;
        self.runs_to_skip = match became {
            Packing::Compressed => 0,
            Packing::Plain => (2 * self.runs_to_skip + 1).min(MAX_SKIPPED_RUNS),
        };
    }
}

/// The compressor's reusable buffers.
#[derive(Default)]
pub(super) struct Lz4 {
    table: Option<CompressTable>,
    out: Vec<u8>,
}

impl Lz4 {
    /// Compresses `run`. Returns `None` if its size is out of range or compression saves no more than an eighth.
    pub(super) fn compress(&mut self, run: &[u8]) -> Option<&[u8]> {
        if !(MIN_COMPRESSED_BYTES..=MAX_COMPRESSED_BYTES).contains(&run.len()) {
            return None;
        }
        Some(self.compress_any(run)).filter(|packed| packed.len() < run.len() - run.len() / 8)
    }

    /// Compresses `run`, even if that makes it longer.
    pub(super) fn compress_any(&mut self, run: &[u8]) -> &[u8] {
        let room = get_maximum_output_size(run.len());
        if self.out.len() < room {
            self.out.resize(room, 0);
        }
        let table = self.table.get_or_insert_with(CompressTable::small);
        let len = compress_into_with_table(run, &mut self.out, table)
            .unwrap_or_else(|error| unreachable!("the output has its maximum size: {error}"));
        &self.out[..len]
    }
}

/// Decompresses the output of [`Lz4::compress`] into `room`. `raw_bytes` is the uncompressed size.
#[inline]
pub(super) fn decompress<'a>(packed: &[u8], raw_bytes: usize, room: &'a mut Vec<u8>) -> &'a [u8] {
    if room.len() < raw_bytes {
        room.resize(raw_bytes, 0);
    }
    decompress_exactly(packed, &mut room[..raw_bytes]);
    &room[..raw_bytes]
}

/// Decompresses `packed` into `out`, which has exactly the uncompressed size.
#[inline]
pub(super) fn decompress_exactly(packed: &[u8], out: &mut [u8]) {
    let len = decompress_into(packed, out).unwrap_or_else(|error| panic!("corrupt compressed run: {error}"));
    assert_eq!(len, out.len(), "corrupt compressed run");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn incompressible_runs_cause_exponential_backoff() {
        let mut attempts = CompressionBackoff::default();
        let mut tried = |became: Packing| {
            let tries = (0..1000).filter(|_| {
                let tried = attempts.next() == Packing::Compressed;
                if tried {
                    attempts.record_result(became);
                }
                tried
            });
            tries.count()
        };
        assert_eq!(tried(Packing::Compressed), 1000);
        // The backoff skips 1, 3, 7, 15 and 31 inputs between compression attempts, and from then on 63.
        assert_eq!(tried(Packing::Plain), 20);
        assert!(tried(Packing::Compressed) > 900);
    }

    #[test]
    fn runs_round_trip() {
        let (mut lz4, mut room) = (Lz4::default(), Vec::new());
        let run = b"the same again and again ".repeat(20);
        let packed = lz4.compress(&run).expect("it shrinks").to_vec();
        assert!(packed.len() < run.len() / 4);
        assert_eq!(decompress(&packed, run.len(), &mut room), run);
        let noise: Vec<u8> = (0..200u8).collect();
        assert_eq!(lz4.compress(&noise), None);
        assert_eq!(lz4.compress(&run[..MIN_COMPRESSED_BYTES - 1]), None);
    }
}
