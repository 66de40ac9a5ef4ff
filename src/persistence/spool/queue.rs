//! A first-in, first-out queue of bytes in a [`Spool`], with bounded memory. Pushes and pops may alternate.

use std::collections::VecDeque;

use bytes::Bytes;

use super::{Completion, Spool};
use crate::base::transit;

/// The pushed bytes that may wait for the disk. It is enough to keep receiving while the spool syncs a window.
pub const MAX_UNWRITTEN_BYTES: usize = 4 << 20;
const READ_BYTES: u64 = 256 << 10;
/// The most bytes that are read before the owner pops them.
const READ_AHEAD_BYTES: u64 = 4 * READ_BYTES;

/// The queue. Its four counts are offsets in the file.
pub(crate) struct SpoolQueue {
    spool: Spool<()>,
    pushed: u64,
    written: u64,
    requested: u64,
    popped: u64,
    ready: VecDeque<Bytes>,
}

impl SpoolQueue {
    pub(crate) fn new(spool: Spool<()>) -> SpoolQueue {
        SpoolQueue { spool, pushed: 0, written: 0, requested: 0, popped: 0, ready: VecDeque::new() }
    }

    /// Appends a copy of `bytes`. The caller stops its source while [`SpoolQueue::is_full`].
    pub(crate) fn push(&mut self, bytes: &[u8]) {
        self.pushed += bytes.len() as u64;
        self.spool.append(transit::share(bytes.len(), bytes.to_vec()));
    }

    /// Returns the next bytes if they have been read. Otherwise the signal follows, unless the queue is empty.
    pub(crate) fn pop(&mut self) -> Option<Bytes> {
        let bytes = self.ready.pop_front();
        self.popped += bytes.as_ref().map_or(0, Bytes::len) as u64;
        while self.requested < self.pushed && self.requested + READ_BYTES <= self.popped + READ_AHEAD_BYTES {
            let len = READ_BYTES.min(self.pushed - self.requested);
            self.spool.read((), self.requested, len as usize);
            self.requested += len;
        }
        bytes
    }

    /// Takes the spool's completions after its signal. An error is final.
    pub(crate) fn poll(&mut self) -> Result<(), String> {
        for completion in self.spool.completions() {
            match completion {
                Completion::Appended(len) => self.written += len? as u64,
                Completion::Read((), bytes) => self.ready.push_back(bytes?),
            }
        }
        Ok(())
    }

    /// Whether pushing must pause until the disk has caught up.
    pub(crate) fn is_full(&self) -> bool {
        self.pushed - self.written >= MAX_UNWRITTEN_BYTES as u64
    }

    /// Whether the file has taken every pushed byte.
    pub(crate) fn is_written(&self) -> bool {
        self.written == self.pushed
    }

    /// Whether every pushed byte has been popped.
    pub(crate) fn is_empty(&self) -> bool {
        self.popped == self.pushed
    }
}
