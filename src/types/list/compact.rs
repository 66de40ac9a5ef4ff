//! The compact encoding of small lists: a two-byte element count followed by one packed run.
//!
//! Read functions take the value's bytes. Write functions overwrite `out` with the new value. They can produce an empty
//! list, and the commands must then delete the key.
//!
//! The caller decides when a list is too large for this encoding, using [`fits`].

use std::ops::{ControlFlow, Range};

use super::encoding::{LISTPACK_FRAME_BYTES, Limit};
use super::run::{self, Side, Tally};
use crate::types::packed::{self, Item};
use crate::types::scratch::with_scratch;

/// Size of the header, which is the element count in little endian.
const HEADER_BYTES: usize = 2;

/// Maximum size of a compact list. Every change rewrites all of it, so a larger one is stored as a [`super::List`].
pub(crate) const MAX_BYTES: usize = if cfg!(test) { 100 } else { 2048 };

/// A large list may return to the compact encoding when its elements take at most this many bytes. The value is half of
/// `MAX_BYTES`, so that a list near the limit is not converted repeatedly.
pub(crate) const RECOMPACT_BYTES: usize = MAX_BYTES / 2;

/// An empty list.
pub(crate) const EMPTY: [u8; HEADER_BYTES] = [0; HEADER_BYTES];

/// Returns whether the list can stay compact after adding `added` elements whose lengths sum to `text_bytes`. A list
/// stays compact only if Redis would also keep it as a listpack.
pub(crate) fn fits(compact: &[u8], limit: Limit, text_bytes: usize, added: usize) -> bool {
    // Encoding adds at most 5 bytes per element.
    let max_bytes = compact.len() + text_bytes + 5 * added;
    let count = len(compact) + added;
    if max_bytes > MAX_BYTES || count > usize::from(u16::MAX) {
        return false;
    }
    // A Redis listpack is at most twice the size of the compact list. Checking that upper bound first usually avoids
    // scanning the elements.
    let bound = (2 * compact.len() + text_bytes) as u64 + LISTPACK_FRAME_BYTES;
    !limit.is_exceeded(bound, count as u64)
        || !limit.is_exceeded(listpack_bytes(compact) + text_bytes as u64, count as u64)
}

/// Returns the size that the list would have as a Redis listpack.
pub(crate) fn listpack_bytes(compact: &[u8]) -> u64 {
    let run = run(compact);
    run.len() as u64 + u64::from(Tally::of_run(run).listpack_extra_bytes) + LISTPACK_FRAME_BYTES
}

/// Returns the packed elements.
#[inline]
pub(crate) fn run(compact: &[u8]) -> &[u8] {
    &compact[HEADER_BYTES..]
}

#[inline]
pub(crate) fn len(compact: &[u8]) -> usize {
    usize::from(u16::from_le_bytes([compact[0], compact[1]]))
}

#[inline]
pub(crate) fn get(compact: &[u8], index: usize) -> Option<Item<'_>> {
    run::get(run(compact), index)
}

/// Calls `each` for `count` elements, starting from `side` after skipping `skip` elements.
pub(crate) fn range(compact: &[u8], side: Side, skip: usize, count: usize, mut each: impl FnMut(Item<'_>)) {
    match side {
        Side::Front => {
            let rest = &run(compact)[run::offset_of(run(compact), skip)..];
            packed::items(rest).take(count).for_each(each);
        }
        Side::Back => {
            let mut left = count;
            let _ = visit(compact, side, skip, |_, item| {
                if left == 0 {
                    return ControlFlow::Break(());
                }
                left -= 1;
                each(item);
                ControlFlow::Continue(())
            });
        }
    }
}

/// Visits elements with their indexes, starting from `side` after skipping `skip` elements.
pub(crate) fn visit<F>(compact: &[u8], side: Side, skip: usize, each: F) -> ControlFlow<()>
where
    F: FnMut(usize, Item<'_>) -> ControlFlow<()>,
{
    with_scratch(|scratch| run::visit(run(compact), side, skip, &mut scratch.starts, each))
}

/// Visits the indexes of elements equal to `text`, among the first `max_compared` elements from `side`.
pub(crate) fn matches<F>(compact: &[u8], text: &[u8], side: Side, max_compared: usize, mut each: F) -> ControlFlow<()>
where
    F: FnMut(usize) -> ControlFlow<()>,
{
    let count = len(compact);
    with_scratch(|scratch| {
        super::encode_needle(&mut scratch.needle, text);
        run::visit_matches(run(compact), &scratch.needle, side, 0, &mut scratch.starts, |index| {
            let passed = if side == Side::Front { index } else { count - 1 - index };
            if passed >= max_compared { ControlFlow::Break(()) } else { each(index) }
        })
    })
}

/// Returns the index of the element nearest to `side` that equals `text`.
pub(crate) fn find(compact: &[u8], text: &[u8], side: Side) -> Option<usize> {
    let mut found = None;
    let _ = matches(compact, text, side, usize::MAX, |index| {
        found = Some(index);
        ControlFlow::Break(())
    });
    found
}

/// Resets `out` to an empty list, with capacity for `bytes` of elements.
pub(super) fn begin(out: &mut Vec<u8>, bytes: usize) {
    out.clear();
    out.reserve(HEADER_BYTES + bytes);
    out.extend_from_slice(&EMPTY);
}

pub(super) fn set_len(out: &mut [u8], count: usize) {
    let count = u16::try_from(count).unwrap_or_else(|_| panic!("too many elements for a compact list: {count}"));
    out[..HEADER_BYTES].copy_from_slice(&count.to_le_bytes());
}

/// Pushes the elements onto `side` one by one, like LPUSH or RPUSH, and writes the new list to `out`.
pub(crate) fn push<'a, T>(compact: &[u8], side: Side, texts: T, out: &mut Vec<u8>)
where
    T: IntoIterator<Item = &'a [u8], IntoIter: DoubleEndedIterator>,
{
    let mut count = len(compact);
    begin(out, compact.len());
    let mut add = |out: &mut Vec<u8>, text: &[u8]| {
        packed::push(out, text);
        count += 1;
    };
    match side {
        Side::Front => {
            texts.into_iter().rev().for_each(|text| add(out, text));
            out.extend_from_slice(run(compact));
        }
        Side::Back => {
            out.extend_from_slice(run(compact));
            texts.into_iter().for_each(|text| add(out, text));
        }
    }
    set_len(out, count);
}

/// Keeps only the elements in `keep`, which must be a valid range within the list. Also used for popping.
pub(crate) fn trim(compact: &[u8], keep: Range<usize>, out: &mut Vec<u8>) {
    debug_assert!(keep.start <= keep.end && keep.end <= len(compact));
    let from = &run(compact)[run::offset_of(run(compact), keep.start)..];
    let kept = match keep.end {
        end if end == len(compact) => from,
        _ => &from[..run::offset_of(from, keep.len())],
    };
    begin(out, kept.len());
    out.extend_from_slice(kept);
    set_len(out, keep.len());
}

/// Replaces the element at `index`, which must exist.
pub(crate) fn set(compact: &[u8], index: usize, text: &[u8], out: &mut Vec<u8>) {
    begin(out, compact.len() + text.len());
    run::set(run(compact), index, Item::of(text), out);
    set_len(out, len(compact));
}

/// Inserts an element before `index`, which may equal the length.
pub(crate) fn insert(compact: &[u8], index: usize, text: &[u8], out: &mut Vec<u8>) {
    debug_assert!(index <= len(compact));
    begin(out, compact.len() + text.len());
    run::insert(run(compact), index, Item::of(text), out);
    set_len(out, len(compact) + 1);
}

/// Removes up to `max` elements equal to `text`, starting from `side`. Returns how many it removed.
pub(crate) fn remove(compact: &[u8], text: &[u8], side: Side, max: usize, out: &mut Vec<u8>) -> usize {
    begin(out, compact.len());
    let removed = with_scratch(|scratch| {
        super::encode_needle(&mut scratch.needle, text);
        run::remove(run(compact), &scratch.needle, side, max, &mut scratch.starts, out)
    });
    set_len(out, len(compact) - removed);
    removed
}
