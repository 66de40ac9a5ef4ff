//! Counts and finds bits in a bit range of a string, many bytes at a time.
//!
//! Bit 0 is the most significant bit of the first byte, as in Redis.

use std::ops::Range;

use crate::base::prefetch;
use crate::base::simd::vectorised;

/// The number of bytes that a search skips with one branch.
const SKIPPED_BLOCK_BYTES: usize = 256;

/// The bit value to search for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bit {
    Zero,
    One,
}

/// A bit range split at byte boundaries: whole bytes in the middle, and a masked byte at each end.
struct SplitRange<'a> {
    /// The first byte's index, its value, and the mask of its bits that are in the range.
    first: (usize, u8, u8),
    /// Index of the first whole byte.
    middle_at: usize,
    middle: &'a [u8],
    last: Option<(usize, u8, u8)>,
}

/// Splits `range` at byte boundaries. It must be non-empty and lie within `bytes`.
fn split_range(bytes: &[u8], range: Range<u64>) -> SplitRange<'_> {
    debug_assert!(!range.is_empty() && range.end <= bytes.len() as u64 * 8);
    let (first, last) = ((range.start / 8) as usize, ((range.end - 1) / 8) as usize);
    let from_start = 0xff_u8 >> (range.start % 8);
    let to_end = 0xff_u8 << (7 - (range.end - 1) % 8);
    if first == last {
        return SplitRange {
            first: (first, bytes[first], from_start & to_end),
            middle_at: first + 1,
            middle: &[],
            last: None,
        };
    }
    SplitRange {
        first: (first, bytes[first], from_start),
        middle_at: first + 1,
        middle: &bytes[first + 1..last],
        last: Some((last, bytes[last], to_end)),
    }
}

/// Counts the set bits in `range`, which must lie within `bytes`.
pub(crate) fn count_ones(bytes: &[u8], range: Range<u64>) -> u64 {
    if range.is_empty() {
        return 0;
    }
    let cut = split_range(bytes, range);
    let edges = [Some(cut.first), cut.last];
    let at_edges: u32 = edges.iter().flatten().map(|(_, byte, mask)| (byte & mask).count_ones()).sum();
    popcount(cut.middle) + u64::from(at_edges)
}

fn popcount(bytes: &[u8]) -> u64 {
    /// The CPU's own prefetcher stops at the end of each page, so a long bitmap would wait for memory there.
    const PREFETCH_AHEAD_BYTES: usize = 4096;
    const BLOCK_BYTES: usize = 512;
    const CACHE_LINE_BYTES: usize = 64;

    let (blocks, rest) = bytes.as_chunks::<BLOCK_BYTES>();
    vectorised(
        #[inline(always)]
        move || {
            let mut count = popcount_block(rest);
            for block in blocks {
                for line in block.as_chunks::<CACHE_LINE_BYTES>().0 {
                    prefetch::line(line.as_ptr().wrapping_add(PREFETCH_AHEAD_BYTES));
                }
                count += popcount_block(block);
            }
            count
        },
    )
}

#[inline(always)]
fn popcount_block(bytes: &[u8]) -> u64 {
    let (words, rest) = bytes.as_chunks::<8>();
    let mut count: u64 = rest.iter().map(|byte| u64::from(byte.count_ones())).sum();
    for word in words {
        count += u64::from(u64::from_ne_bytes(*word).count_ones());
    }
    count
}

/// Returns the offset, from the start of `bytes`, of the first `wanted` bit in `range`. The range must lie within
/// `bytes`.
pub(crate) fn find(bytes: &[u8], wanted: Bit, range: Range<u64>) -> Option<u64> {
    if range.is_empty() {
        return None;
    }
    let cut = split_range(bytes, range);
    let in_edge = |(at, byte, mask): (usize, u8, u8)| {
        let candidates = mask & if wanted == Bit::One { byte } else { !byte };
        (candidates != 0).then(|| at as u64 * 8 + u64::from(candidates.leading_zeros()))
    };
    in_edge(cut.first)
        .or_else(|| find_in_bytes(cut.middle, wanted).map(|offset| offset + cut.middle_at as u64 * 8))
        .or_else(|| cut.last.and_then(in_edge))
}

fn find_in_bytes(bytes: &[u8], wanted: Bit) -> Option<u64> {
    let (words, rest) = bytes.as_chunks::<8>();
    let flip = if wanted == Bit::One { 0 } else { u64::MAX };
    let is_skipped = |block: &&[[u8; 8]; SKIPPED_BLOCK_BYTES / 8]| {
        block.iter().fold(0, |bits, word| bits | (u64::from_ne_bytes(*word) ^ flip)) == 0
    };
    let skipped = words.as_chunks().0.iter().take_while(is_skipped).count() * SKIPPED_BLOCK_BYTES / 8;
    for (i, word) in words.iter().enumerate().skip(skipped) {
        let candidates = u64::from_be_bytes(*word) ^ flip;
        if candidates != 0 {
            return Some(i as u64 * 64 + u64::from(candidates.leading_zeros()));
        }
    }
    let rest_at = words.len() as u64 * 64;
    rest.iter()
        .map(|byte| byte ^ flip as u8)
        .zip((rest_at..).step_by(8))
        .find(|(candidates, _)| *candidates != 0)
        .map(|(candidates, at)| at + u64::from(candidates.leading_zeros()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn is_one(bytes: &[u8], offset: u64) -> bool {
        bytes[(offset / 8) as usize] >> (7 - offset % 8) & 1 == 1
    }

    #[test]
    fn a_single_bit_is_found_in_and_around_skipped_blocks() {
        let len = 3 * SKIPPED_BLOCK_BYTES;
        for (wanted, fill) in [(Bit::One, 0), (Bit::Zero, 0xff)] {
            for at in 0..len {
                let mut bytes = vec![fill; len];
                bytes[at] ^= 1;
                assert_eq!(find(&bytes, wanted, 0..len as u64 * 8), Some(at as u64 * 8 + 7));
            }
        }
    }

    #[test]
    fn a_count_covers_whole_blocks_and_the_rest() {
        let bytes: Vec<u8> = (0..1600_u32).map(|index| (index % 251) as u8).collect();
        let mut expected = 0;
        for (len, byte) in bytes.iter().enumerate() {
            assert_eq!(popcount(&bytes[..len]), expected, "{len} bytes");
            expected += u64::from(byte.count_ones());
        }
    }

    proptest! {
        #[test]
        fn count_and_find_match_a_bit_by_bit_scan(
            bytes in proptest::collection::vec(prop_oneof![Just(0u8), Just(0xff), any::<u8>()], 1..100),
            ends in (any::<prop::sample::Index>(), any::<prop::sample::Index>()),
        ) {
            let bits = bytes.len() * 8;
            let (a, b) = (ends.0.index(bits + 1) as u64, ends.1.index(bits + 1) as u64);
            let range = a.min(b)..a.max(b);
            prop_assert_eq!(
                count_ones(&bytes, range.clone()),
                range.clone().filter(|offset| is_one(&bytes, *offset)).count() as u64
            );
            for (wanted, one) in [(Bit::One, true), (Bit::Zero, false)] {
                prop_assert_eq!(
                    find(&bytes, wanted, range.clone()),
                    range.clone().find(|offset| is_one(&bytes, *offset) == one)
                );
            }
        }
    }
}
