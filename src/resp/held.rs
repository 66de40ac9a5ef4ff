//! The node's count of memory that is held for clients, such as replies and messages that they have not read.
//!
//! `maxmemory` leaves this memory out, so that no key is evicted for it. `shard/clients/memory.rs` has its budget.
//!
//! A count is a value that lives beside the memory that it describes. It therefore follows a buffer to other shards and
//! into a send, and ends when the buffer is freed.

use std::ops::Add;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;

use crate::base::memory::Uncounted;

#[repr(align(128))]
struct Totals {
    all: AtomicUsize,
    messages: AtomicUsize,
}

static TOTALS: Totals = Totals { all: AtomicUsize::new(0), messages: AtomicUsize::new(0) };

/// Returns the bytes that are held for all clients.
#[inline]
pub(crate) fn total_bytes() -> usize {
    TOTALS.all.load(Ordering::Relaxed)
}

/// Returns the part of [`total_bytes`] that was counted by [`count_messages`].
pub(crate) fn message_bytes() -> usize {
    TOTALS.messages.load(Ordering::Relaxed)
}

/// A number of bytes that count as held for clients until this value is dropped.
#[derive(Default)]
pub(crate) struct Held {
    bytes: usize,
    _uncounted: Uncounted,
}

impl Held {
    pub(crate) fn new(bytes: usize) -> Held {
        TOTALS.all.fetch_add(bytes, Ordering::Relaxed);
        Held { bytes, _uncounted: Uncounted::reserve(bytes) }
    }

    #[inline]
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Drop for Held {
    #[inline]
    fn drop(&mut self) {
        if self.bytes > 0 {
            TOTALS.all.fetch_sub(self.bytes, Ordering::Relaxed);
        }
    }
}

struct Messages<T> {
    content: T,
    held: Held,
}

impl<T: AsRef<[u8]>> AsRef<[u8]> for Messages<T> {
    fn as_ref(&self) -> &[u8] {
        self.content.as_ref()
    }
}

impl<T> Drop for Messages<T> {
    fn drop(&mut self) {
        TOTALS.messages.fetch_sub(self.held.bytes, Ordering::Relaxed);
    }
}

/// Wraps pushed messages that occupy `allocated_bytes`. They count once, however many clients share them, until the
/// last client has received them.
pub(crate) fn count_messages(content: impl AsRef<[u8]> + Send + 'static, allocated_bytes: usize) -> Bytes {
    let bytes = allocated_bytes + size_of::<Messages<Bytes>>();
    TOTALS.messages.fetch_add(bytes, Ordering::Relaxed);
    Bytes::from_owner(Messages { content, held: Held::new(bytes) })
}

/// The memory behind some output.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Footprint {
    /// The allocated size of the output's own buffers.
    pub buffers: usize,
    /// The part of `buffers` that is already counted as held.
    pub counted: usize,
    /// The part of `buffers` that `maxmemory` leaves out because it reports evicted keys.
    pub notifications: usize,
    /// The size of the attachments, which keys and other output may share.
    pub attached: usize,
}

impl Add for Footprint {
    type Output = Footprint;

    fn add(self, other: Footprint) -> Footprint {
        Footprint {
            buffers: self.buffers + other.buffers,
            counted: self.counted + other.counted,
            notifications: self.notifications + other.notifications,
            attached: self.attached + other.attached,
        }
    }
}
