//! The memory of all tracking tables of the node.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

#[repr(align(128))]
struct Total(AtomicUsize);

static TOTAL: Total = Total(AtomicUsize::new(0));

/// Returns the bytes of all tables, including the parts that are on their way between shards.
#[inline]
pub(crate) fn all_bytes() -> usize {
    TOTAL.0.load(Relaxed)
}

/// Bytes that are included in [`all_bytes`] until this value is dropped.
#[derive(Debug, Default)]
pub(super) struct CountedBytes(usize);

impl CountedBytes {
    pub(super) fn get(&self) -> usize {
        self.0
    }

    pub(super) fn set(&mut self, bytes: usize) {
        if bytes != self.0 {
            TOTAL.0.fetch_add(bytes.wrapping_sub(self.0), Relaxed);
            self.0 = bytes;
        }
    }
}

impl Drop for CountedBytes {
    fn drop(&mut self) {
        self.set(0);
    }
}
