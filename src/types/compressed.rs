//! The in-memory format of a compressed string: independent LZ4 blocks, each after its length in two bytes.
//!
//! Blocks let a long string be compressed in several steps, and a part of it be read without the rest. The data is
//! trusted: it leaves the process only for the SSD tier, whose records have checksums.
//!
//! Knows nothing about which strings are compressed.

use std::ops::Range;

use super::lz4;
use super::scratch::with_scratch;

/// The uncompressed size of every block but the last. It is just under 64 KiB, so that positions within a block, and
/// the length of a block that grew, fit in 16 bits.
pub(crate) const BLOCK_BYTES: usize = 63 << 10;

const LENGTH_BYTES: usize = size_of::<u16>();

/// Appends the blocks of `plain` to `out`. A string may be passed in several parts, if all but the last are a multiple
/// of [`BLOCK_BYTES`] long.
pub(crate) fn append_blocks(out: &mut Vec<u8>, plain: &[u8]) {
    with_scratch(|scratch| {
        for block in plain.chunks(BLOCK_BYTES) {
            let packed = scratch.lz4.compress_any(block);
            let Ok(length) = u16::try_from(packed.len()) else { unreachable!("LZ4 adds at most 0.4 %") };
            out.extend_from_slice(&length.to_le_bytes());
            out.extend_from_slice(packed);
        }
    });
}

/// A borrowed compressed string. Its blocks are stored in two pieces, which may be cut at any byte.
#[derive(Clone, Copy)]
pub struct CompressedStr<'a> {
    head: &'a [u8],
    tail: &'a [u8],
    plain_len: usize,
}

impl<'a> CompressedStr<'a> {
    /// `head` and `tail` together are the output of [`append_blocks`] for a string of `plain_len` bytes.
    pub(crate) fn new(head: &'a [u8], tail: &'a [u8], plain_len: usize) -> Self {
        Self { head, tail, plain_len }
    }

    /// Returns the form for the SSD tier: the original length in four bytes, then the blocks.
    pub(super) fn to_record(self) -> Vec<u8> {
        [&(self.plain_len as u32).to_le_bytes(), self.head, self.tail].concat()
    }

    /// Borrows the output of [`CompressedStr::to_record`].
    pub(super) fn from_record(record: &'a [u8]) -> Self {
        let (length, blocks) = record.split_at(size_of::<u32>());
        Self::new(blocks, &[], u32::from_le_bytes(std::array::from_fn(|at| length[at])) as usize)
    }

    /// Returns the two pieces of the blocks.
    pub(crate) fn pieces(self) -> [&'a [u8]; 2] {
        [self.head, self.tail]
    }

    /// Returns the length of the original string.
    pub(crate) fn plain_len(self) -> usize {
        self.plain_len
    }

    /// Returns the original string.
    pub(crate) fn to_vec(self) -> Vec<u8> {
        let mut plain = vec![0; self.plain_len];
        self.decompress(0, &mut plain);
        plain
    }

    /// Calls `read` with the original string.
    pub(crate) fn with_plain<R>(self, read: impl FnOnce(&[u8]) -> R) -> R {
        with_scratch(|scratch| {
            if scratch.raw.len() < self.plain_len {
                scratch.raw.resize(self.plain_len, 0);
            }
            let plain = &mut scratch.raw[..self.plain_len];
            self.decompress_with(0, plain, &mut scratch.built);
            read(plain)
        })
    }

    /// Widens a range of the original string to whole blocks.
    pub(crate) fn blocks_around(self, range: &Range<usize>) -> Range<usize> {
        range.start / BLOCK_BYTES * BLOCK_BYTES..range.end.next_multiple_of(BLOCK_BYTES).min(self.plain_len)
    }

    /// Fills `out` with the original bytes from offset `start`. That range must consist of whole blocks.
    pub(crate) fn decompress(self, start: usize, out: &mut [u8]) {
        with_scratch(|scratch| self.decompress_with(start, out, &mut scratch.built));
    }

    fn decompress_with(self, start: usize, out: &mut [u8], joined: &mut Vec<u8>) {
        let mut at = 0;
        let mut blocks = std::iter::repeat_with(|| {
            let length = usize::from(u16::from_le_bytes([self.byte(at), self.byte(at + 1)]));
            at += LENGTH_BYTES + length;
            at - length..at
        })
        .skip(start / BLOCK_BYTES);
        for (plain, block) in out.chunks_mut(BLOCK_BYTES).zip(&mut blocks) {
            lz4::decompress_exactly(self.bytes(block, joined), plain);
        }
    }

    fn byte(self, at: usize) -> u8 {
        self.head.get(at).copied().unwrap_or_else(|| self.tail[at - self.head.len()])
    }

    /// Returns stored bytes. If they span both pieces, they are copied into `joined`.
    fn bytes<'b>(self, range: Range<usize>, joined: &'b mut Vec<u8>) -> &'b [u8]
    where
        'a: 'b,
    {
        let cut = self.head.len();
        if range.end <= cut {
            return &self.head[range];
        }
        if range.start >= cut {
            return &self.tail[range.start - cut..range.end - cut];
        }
        joined.clear();
        joined.extend_from_slice(&self.head[range.start..]);
        joined.extend_from_slice(&self.tail[..range.end - cut]);
        joined
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::rng::Rng;

    #[test]
    fn any_range_is_read_wherever_the_pieces_are_cut() {
        let mut rng = Rng::new(7);
        // The first block grows, and the others shrink.
        let mut plain: Vec<u8> = (0..BLOCK_BYTES).map(|_| rng.next_u64() as u8).collect();
        plain.extend((0..BLOCK_BYTES + 100).map(|at| (at / 50) as u8));
        let mut stored = Vec::new();
        append_blocks(&mut stored, &plain[..BLOCK_BYTES]);
        let second = stored.len();
        append_blocks(&mut stored, &plain[BLOCK_BYTES..]);
        for cut in [0, 1, 2, 1000, second, second + 1, second + 2, stored.len() - 1, stored.len()] {
            let text = CompressedStr::new(&stored[..cut], &stored[cut..], plain.len());
            assert!(text.to_vec() == plain && text.with_plain(|bytes| bytes == plain), "cut at {cut}");
            assert!(CompressedStr::from_record(&text.to_record()).to_vec() == plain, "cut at {cut}");
            for range in
                [0..1, BLOCK_BYTES - 1..BLOCK_BYTES + 1, BLOCK_BYTES..2 * BLOCK_BYTES, plain.len() - 1..plain.len()]
            {
                let blocks = text.blocks_around(&range);
                assert!(blocks.start <= range.start && range.end <= blocks.end && blocks.len() <= 2 * BLOCK_BYTES);
                let mut part = vec![0; blocks.len()];
                text.decompress(blocks.start, &mut part);
                assert!(part == plain[blocks], "{range:?}, cut at {cut}");
            }
        }
    }
}
