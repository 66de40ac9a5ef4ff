//! Code shared by the two extendible hash tables, the keyspace's and [`Dict`](super::dict::Dict): directory indexing,
//! segment sizes, the policy for growing and shrinking a `Dict`'s segment, and fingerprint search (one hash byte per
//! element, compared 16 at a time).
//!
//! Their directories and segments are separate types because ownership differs. A `Dict` is cloned copy-on-write, so
//! each segment is in an `Arc` that exactly one directory slot holds. The keyspace is never cloned and refers to
//! segments by 4-byte arena indexes. With the `Dict`'s directory it would need slots of twice the size and atomic
//! operations on every write. With the keyspace's directory, cloning a `Dict` would copy every segment.

/// Number of fingerprints (one hash byte per element) that a lookup compares at a time.
pub(crate) const STEP: usize = 16;
/// Length at which a segment splits instead of growing. A lookup checks 16 elements per comparison, so it needs at most
/// seven comparisons.
pub(crate) const MAX_SEGMENT_LEN: usize = 7 * STEP;
/// Two sibling segments merge if together they hold at most this many elements. The limit is half of a full segment, so
/// that the merged segment does not split again soon.
pub(crate) const MAX_MERGED_LEN: usize = MAX_SEGMENT_LEN / 2;
/// The smallest capacity of a segment that is not empty.
const MIN_CAPACITY: usize = 4;

/// Returns the directory index for the hash `position`: the `bits` bits that follow its first `used` bits.
#[inline]
pub(crate) fn directory_index(position: u64, used: u8, bits: u8) -> usize {
    // Two shifts, since `bits` can be 0 and a shift by 64 is not defined.
    ((position << used) >> 1 >> (63 - bits)) as usize
}

/// Returns the segment capacity for `len` elements. The allocator has exact size classes for multiples of [`STEP`].
#[inline]
pub(crate) fn capacity_for(len: usize) -> usize {
    match len {
        0 => 0,
        _ if len <= MIN_CAPACITY => MIN_CAPACITY,
        _ if len <= 2 * MIN_CAPACITY => 2 * MIN_CAPACITY,
        _ if len <= MAX_SEGMENT_LEN => len.next_multiple_of(STEP),
        // A segment exceeds `MAX_SEGMENT_LEN` only if it cannot split because no hash bit is left to split on.
        _ => len.next_power_of_two(),
    }
}

/// Returns whether a segment should release memory. A segment shrinks only when it has room for one and a half times
/// [`STEP`] more elements, so that it need not grow again soon.
#[inline]
pub(crate) fn should_shrink(len: usize, capacity: usize) -> bool {
    len == 0
        || len + STEP / 2 <= capacity_for(capacity.saturating_sub(STEP))
        || (len <= MIN_CAPACITY && capacity > 2 * MIN_CAPACITY)
}

/// Returns a bitmask with bit `i` set if `fingerprints[i]` equals `wanted`.
#[cfg(target_arch = "x86_64")]
#[inline]
pub(crate) fn matches(fingerprints: &[u8; STEP], wanted: u8) -> u32 {
    use std::arch::x86_64::{_mm_cmpeq_epi8, _mm_loadu_si128, _mm_movemask_epi8, _mm_set1_epi8};
    let at = fingerprints.as_ptr().cast();
    // SAFETY: SSE2 is part of x86-64, and the load reads the array's 16 bytes at any alignment.
    unsafe { _mm_movemask_epi8(_mm_cmpeq_epi8(_mm_loadu_si128(at), _mm_set1_epi8(wanted as i8))) as u32 }
}

#[cfg(not(target_arch = "x86_64"))]
#[inline]
pub(crate) fn matches(fingerprints: &[u8; STEP], wanted: u8) -> u32 {
    fingerprints.iter().enumerate().fold(0, |bits, (index, other)| bits | u32::from(*other == wanted) << index)
}
