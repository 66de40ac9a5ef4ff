//! List operations on one packed run, which is either a whole small list or a node of a large one.
//!
//! Read functions take a run. Write functions append the new run to `out` without clearing it. Finding an element scans
//! from the front, so runs stay small: at most [`MAX_RUN_BYTES`] unless they hold a single element.

use std::ops::{Add, AddAssign, ControlFlow, Sub, SubAssign};

use super::encoding::entry_len;
use crate::types::packed::{self, Item};

/// Maximum size in bytes of a sequence of packed elements (a run), because element offsets are stored in 16 bits. A run
/// with a single element can be larger.
pub(super) const MAX_RUN_BYTES: usize = u16::MAX as usize;

/// The end of a list at which an operation starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    Front,
    Back,
}

/// The number of elements in a packed sequence, and the extra bytes that they would need in a Redis listpack.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Tally {
    pub count: u32,
    /// Additional bytes that the elements would need in a Redis listpack, whose encoding is never smaller than the
    /// packed one.
    pub listpack_extra_bytes: u32,
}

impl Tally {
    #[inline]
    pub(super) fn of(item: Item<'_>) -> Self {
        Self { count: 1, listpack_extra_bytes: (entry_len(item) - item.encoded_len() as u64) as u32 }
    }

    /// Returns the element count and listpack overhead of `count` copies of `item`.
    pub(super) fn of_copies(item: Item<'_>, count: u32) -> Self {
        Self { count, listpack_extra_bytes: Self::of(item).listpack_extra_bytes * count }
    }

    pub(super) fn of_run(run: &[u8]) -> Self {
        packed::items(run).fold(Self::default(), |tally, item| tally + Self::of(item))
    }
}

impl Add for Tally {
    type Output = Self;

    #[inline]
    fn add(self, other: Self) -> Self {
        Self {
            count: self.count + other.count,
            listpack_extra_bytes: self.listpack_extra_bytes + other.listpack_extra_bytes,
        }
    }
}

impl Sub for Tally {
    type Output = Self;

    #[inline]
    fn sub(self, other: Self) -> Self {
        Self {
            count: self.count - other.count,
            listpack_extra_bytes: self.listpack_extra_bytes - other.listpack_extra_bytes,
        }
    }
}

impl AddAssign for Tally {
    #[inline]
    fn add_assign(&mut self, other: Self) {
        *self = *self + other;
    }
}

impl SubAssign for Tally {
    #[inline]
    fn sub_assign(&mut self, other: Self) {
        *self = *self - other;
    }
}

/// Returns the size of the element at offset `at` without decoding it, or `None` at the end of `run`.
///
/// This function is the bottleneck of a scan, because each offset depends on the size of the previous element.
#[inline]
fn width_at(run: &[u8], at: usize) -> Option<usize> {
    const LONG_STRING: usize = 254;
    let tag = usize::from(*run.get(at)?);
    Some(match tag {
        0..=191 => 1 + tag,
        192..LONG_STRING => {
            if tag < 200 {
                tag - 190
            } else {
                1
            }
        }
        LONG_STRING.. => packed::first(&run[at..])?.1,
    })
}

/// Returns the offset of the element at `index`, or the run's length if there is none.
#[inline]
pub(super) fn offset_of(run: &[u8], index: usize) -> usize {
    let mut at = 0;
    for _ in 0..index {
        let Some(width) = width_at(run, at) else { break };
        at += width;
    }
    at
}

/// An encoded element to search for.
struct Needle<'a> {
    encoded: &'a [u8],
    /// The last eight bytes of the encoded element, padded with zeros. Comparing them first rejects most other elements
    /// of the same length.
    tail: u64,
    tail_mask: u64,
    tail_at: usize,
}

impl<'a> Needle<'a> {
    fn new(encoded: &'a [u8]) -> Needle<'a> {
        let tail_at = encoded.len().saturating_sub(8);
        let mut tail = [0; 8];
        tail[..encoded.len() - tail_at].copy_from_slice(&encoded[tail_at..]);
        let tail_mask = u64::MAX >> (64 - 8 * (encoded.len() - tail_at));
        Needle { encoded, tail: u64::from_le_bytes(tail), tail_mask, tail_at }
    }

    /// Returns whether the element at offset `at` is the one being searched for. A prefix check suffices, because no
    /// encoded element is a prefix of another.
    #[inline]
    fn is_at(&self, run: &[u8], at: usize) -> bool {
        if let Some(bytes) = run[at..].get(self.tail_at..).and_then(|tail| tail.first_chunk::<8>())
            && (u64::from_le_bytes(*bytes) ^ self.tail) & self.tail_mask != 0
        {
            return false;
        }
        run[at..].starts_with(self.encoded)
    }
}

/// Returns the element at `index`.
#[inline]
pub(super) fn get(run: &[u8], index: usize) -> Option<Item<'_>> {
    packed::first(&run[offset_of(run, index)..]).map(|(item, _)| item)
}

/// Fills `starts` with the offset of each element.
pub(super) fn collect_element_offsets(run: &[u8], starts: &mut Vec<u16>) {
    starts.clear();
    let mut at = 0;
    while let Some(width) = width_at(run, at) {
        debug_assert!(at <= MAX_RUN_BYTES);
        starts.push(at as u16);
        at += width;
    }
}

/// Visits elements with their indexes, starting from `side` after skipping `skip` elements.
#[inline]
pub(super) fn visit<F>(run: &[u8], side: Side, skip: usize, starts: &mut Vec<u16>, mut each: F) -> ControlFlow<()>
where
    F: FnMut(usize, Item<'_>) -> ControlFlow<()>,
{
    match side {
        Side::Front => {
            let rest = &run[offset_of(run, skip)..];
            packed::items(rest).zip(skip..).try_for_each(|(item, index)| each(index, item))
        }
        Side::Back => {
            collect_element_offsets(run, starts);
            for (index, &start) in starts.iter().enumerate().rev().skip(skip) {
                if let Some((item, _)) = packed::first(&run[usize::from(start)..]) {
                    each(index, item)?;
                }
            }
            ControlFlow::Continue(())
        }
    }
}

/// Like [`visit`], but visits only the indexes of elements encoded as `needle`, without decoding.
#[inline]
pub(super) fn visit_matches<F>(
    run: &[u8],
    needle: &[u8],
    side: Side,
    skip: usize,
    starts: &mut Vec<u16>,
    mut each: F,
) -> ControlFlow<()>
where
    F: FnMut(usize) -> ControlFlow<()>,
{
    let needle = Needle::new(needle);
    match side {
        Side::Front => {
            let mut at = offset_of(run, skip);
            let mut index = skip;
            while let Some(width) = width_at(run, at) {
                if needle.is_at(run, at) {
                    each(index)?;
                }
                at += width;
                index += 1;
            }
            ControlFlow::Continue(())
        }
        Side::Back => {
            collect_element_offsets(run, starts);
            for (index, &start) in starts.iter().enumerate().rev().skip(skip) {
                if needle.is_at(run, start.into()) {
                    each(index)?;
                }
            }
            ControlFlow::Continue(())
        }
    }
}

/// Inserts an element before `index`, which may equal the length.
pub(super) fn insert(run: &[u8], index: usize, item: Item<'_>, out: &mut Vec<u8>) {
    let at = offset_of(run, index);
    out.reserve(run.len() + item.encoded_len());
    out.extend_from_slice(&run[..at]);
    packed::push_item(out, item);
    out.extend_from_slice(&run[at..]);
}

/// Replaces the element at `index`, which must exist. Returns the [`Tally`] of the replaced element.
pub(super) fn set(run: &[u8], index: usize, item: Item<'_>, out: &mut Vec<u8>) -> Tally {
    let at = offset_of(run, index);
    let (old, width) = packed::first(&run[at..]).unwrap_or_else(|| panic!("no element {index}"));
    out.reserve(run.len() + item.encoded_len());
    out.extend_from_slice(&run[..at]);
    packed::push_item(out, item);
    out.extend_from_slice(&run[at + width..]);
    Tally::of(old)
}

/// Removes up to `max` elements encoded as `needle`, starting from `side`. Returns how many it removed.
pub(super) fn remove(
    run: &[u8],
    needle: &[u8],
    side: Side,
    max: usize,
    starts: &mut Vec<u16>,
    out: &mut Vec<u8>,
) -> usize {
    out.reserve(run.len());
    // To remove from the back, scan forwards and keep the leading matches, so that only the last `max` matches are
    // removed.
    let mut keep = match side {
        Side::Front => 0,
        Side::Back => count_matches(run, needle, starts).saturating_sub(max),
    };
    let needle = Needle::new(needle);
    let (mut removed, mut kept_from, mut at) = (0, 0, 0);
    while let Some(width) = width_at(run, at) {
        if removed == max {
            break;
        }
        if needle.is_at(run, at) {
            if keep > 0 {
                keep -= 1;
            } else {
                out.extend_from_slice(&run[kept_from..at]);
                kept_from = at + width;
                removed += 1;
            }
        }
        at += width;
    }
    out.extend_from_slice(&run[kept_from..]);
    removed
}

fn count_matches(run: &[u8], needle: &[u8], starts: &mut Vec<u16>) -> usize {
    let mut count = 0;
    let _ = visit_matches(run, needle, Side::Front, 0, starts, |_| {
        count += 1;
        ControlFlow::Continue(())
    });
    count
}

/// Splits the packed elements in `run` into pieces of at most `max_bytes`, and calls `each` for every piece. An element
/// larger than `max_bytes` forms its own piece. If two pieces suffice, they are about equal in size.
pub(super) fn split_into_pieces<'a>(run: &'a [u8], max_bytes: usize, mut each: impl FnMut(&'a [u8], Tally)) {
    let half = if run.len() <= max_bytes { usize::MAX } else { run.len() / 2 };
    let (mut from, mut at, mut tally) = (0, 0, Tally::default());
    while let Some((item, width)) = packed::first(&run[at..]) {
        let is_full = at - from + width > max_bytes || (from == 0 && at >= half);
        if is_full && at > from {
            each(&run[from..at], tally);
            (from, tally) = (at, Tally::default());
        }
        at += width;
        tally += Tally::of(item);
    }
    if at > from {
        each(&run[from..at], tally);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn width_at_matches_the_decoded_length() {
        let lengths = [0, 1, 191, 192, 255, 256, 65_535, 65_536];
        let numbers = (0..63).flat_map(|shift| [1i64 << shift, !(1 << shift), (1 << shift) - 1, -(1 << shift)]);
        let texts = numbers.map(|number| number.to_string().into_bytes()).chain(lengths.map(|len| vec![b'x'; len]));
        for text in texts {
            let mut run = vec![0];
            packed::push(&mut run, &text);
            assert_eq!(width_at(&run, 1), Some(run.len() - 1));
            assert_eq!(width_at(&run, run.len()), None);
        }
    }
}
