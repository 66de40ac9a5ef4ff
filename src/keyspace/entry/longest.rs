//! The length of the longest string that the node has stored, of those that a reply copies. It bounds an MGET's reply.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use super::SHARED_BYTES;

/// Covers a number, and the attachment of a shared or cold string.
const MIN_BYTES: usize = 128;

#[repr(align(128))]
struct Longest(AtomicUsize);

/// It is a multiple of [`MIN_BYTES`], so it rarely changes.
static LONGEST: Longest = Longest(AtomicUsize::new(MIN_BYTES));

/// Returns the most bytes that a reply copies for one plain string.
pub(crate) fn max_copied_bytes() -> usize {
    LONGEST.0.load(Relaxed)
}

/// Records a string that is not stored for sharing.
#[inline]
pub(super) fn note_string(len: usize) {
    let len = len.min(SHARED_BYTES);
    if len > max_copied_bytes() {
        LONGEST.0.fetch_max(len.next_multiple_of(MIN_BYTES), Relaxed);
    }
}
