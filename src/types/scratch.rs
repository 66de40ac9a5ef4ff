//! A thread-local scratch buffer, so that reads and updates need no allocation of their own.
//!
//! A nested borrow (an element read from one list and pushed to another) gets a new buffer.

use std::cell::Cell;

use super::lz4::Lz4;

/// A buffer that has grown beyond this size is freed after use.
const MAX_KEPT_BYTES: usize = 64 << 10;

#[derive(Default)]
pub(super) struct Scratch {
    /// The buffer for a decompressed list node or string.
    pub raw: Vec<u8>,
    /// The buffer in which the packed elements of an edited list node are built, or a compressed block is joined.
    pub built: Vec<u8>,
    /// The encoded element to search for.
    pub needle: Vec<u8>,
    /// The byte offset of each element in one packed sequence.
    pub starts: Vec<u16>,
    pub lz4: Lz4,
}

thread_local! {
    static SCRATCH: Cell<Option<Box<Scratch>>> = const { Cell::new(None) };
}

/// Runs `work` with the thread's scratch buffers.
#[inline]
pub(super) fn with_scratch<R>(work: impl FnOnce(&mut Scratch) -> R) -> R {
    let mut scratch = SCRATCH.take().unwrap_or_default();
    let result = work(&mut scratch);
    for buffer in [&mut scratch.raw, &mut scratch.built, &mut scratch.needle] {
        if buffer.capacity() > MAX_KEPT_BYTES {
            *buffer = Vec::new();
        }
    }
    SCRATCH.set(Some(scratch));
    result
}
