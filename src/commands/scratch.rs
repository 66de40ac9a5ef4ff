//! A per-thread scratch buffer, in which a command assembles bytes before copying them to their destination.

use std::cell::Cell;

/// A buffer that has grown beyond this size is freed instead of reused.
const MAX_RETAINED_BYTES: usize = 64 * 1024;

thread_local! {
    static SCRATCH: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// Calls `work` with an empty buffer. A nested call gets a new buffer.
#[inline]
pub(crate) fn with_scratch<R>(work: impl FnOnce(&mut Vec<u8>) -> R) -> R {
    let mut buffer = SCRATCH.take();
    buffer.clear();
    let result = work(&mut buffer);
    if buffer.capacity() <= MAX_RETAINED_BYTES {
        SCRATCH.set(buffer);
    }
    result
}
