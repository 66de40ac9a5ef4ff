//! Numbers the log batches of all shards, and pauses writers while too many bytes wait to be merged.

use std::sync::atomic::Ordering;

use super::log::{BACKPRESSURE_BYTES, LogBatch};
use crate::base::sync::{AtomicBool, AtomicU64, AtomicUsize};

/// The room is rounded up to a multiple of this, so that it does not change with every batch.
const ROOM_STEP_BYTES: usize = 64 << 10;

/// State shared by all shards' logs: the batch counter, and backpressure from the control executor.
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct Sequencer {
    next: AtomicU64,
    /// The total size of the batches that shards have sent and that the control executor has not merged yet.
    unmerged_bytes: AtomicUsize,
    /// The value of `unmerged_bytes` from which a batch wakes the control executor from a nap.
    merge_threshold: AtomicUsize,
    /// Whether a shard has paused its writing clients until `unmerged_bytes` decreases.
    waited_for: AtomicBool,
    /// The part of [`BACKPRESSURE_BYTES`] for which the readers of the stream have no room.
    withheld_bytes: AtomicUsize,
    /// Whether the control executor compresses the stream for a replica.
    wants_packed: AtomicBool,
}

impl Sequencer {
    /// Returns the number that the next journal batch will get. All batches with lower numbers have been closed by
    /// their shards.
    pub fn next(&self) -> u64 {
        self.next.load(Ordering::SeqCst)
    }

    /// Takes the next batch number. The caller must send a batch with that number, even an empty one.
    pub fn reserve(&self) -> u64 {
        self.next.fetch_add(1, Ordering::SeqCst)
    }

    /// Counts the bytes of a batch that is about to be sent.
    pub fn submit(&self, batch: &LogBatch) {
        self.unmerged_bytes.fetch_add(batch.bytes.len(), Ordering::Relaxed);
    }

    /// Reverses [`Sequencer::submit`] for a batch whose commands move to another batch.
    pub fn withdraw(&self, batch: &LogBatch) {
        self.unmerged_bytes.fetch_sub(batch.bytes.len(), Ordering::Relaxed);
    }

    /// Records that the control executor has merged `bytes`. Returns whether waiting shards must be notified.
    pub fn merged(&self, bytes: usize) -> bool {
        let left = self.unmerged_bytes.fetch_sub(bytes, Ordering::SeqCst) - bytes;
        left <= BACKPRESSURE_BYTES / 2 && self.take_waiters()
    }

    fn take_waiters(&self) -> bool {
        self.waited_for.load(Ordering::SeqCst) && self.waited_for.swap(false, Ordering::SeqCst)
    }

    pub fn unmerged_bytes(&self) -> usize {
        self.unmerged_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn set_merge_threshold(&self, bytes: usize) {
        self.merge_threshold.store(bytes, Ordering::Relaxed);
    }

    /// Whether enough bytes wait to end a nap of the control executor.
    pub(crate) fn is_merge_due(&self) -> bool {
        self.unmerged_bytes() >= self.merge_threshold.load(Ordering::Relaxed)
    }

    pub(crate) fn set_wants_packed(&self, wants: bool) {
        if wants != self.wants_packed() {
            self.wants_packed.store(wants, Ordering::Relaxed);
        }
    }

    #[inline]
    pub(crate) fn wants_packed(&self) -> bool {
        self.wants_packed.load(Ordering::Relaxed)
    }

    /// Whether writing clients must pause, because the bytes that have not been merged yet exceed the room.
    pub fn must_pause_writers(&self) -> bool {
        let room = BACKPRESSURE_BYTES - self.withheld_bytes.load(Ordering::Relaxed);
        room == 0 || self.unmerged_bytes.load(Ordering::Relaxed) > room
    }

    /// Sets how many bytes beyond the merged ones the shards may log. Returns whether waiting shards must be notified.
    pub fn set_room(&self, bytes: usize) -> bool {
        let room = bytes.min(BACKPRESSURE_BYTES).next_multiple_of(ROOM_STEP_BYTES);
        let withheld = BACKPRESSURE_BYTES.saturating_sub(room);
        withheld != self.withheld_bytes.load(Ordering::Relaxed)
            && withheld < self.withheld_bytes.swap(withheld, Ordering::SeqCst)
            && self.take_waiters()
    }

    /// Whether paused writers must keep waiting. If so, [`Sequencer::merged`] or [`Sequencer::set_room`] reports when
    /// to check again.
    pub fn must_keep_waiting(&self) -> bool {
        self.waited_for.store(true, Ordering::SeqCst);
        let room = BACKPRESSURE_BYTES - self.withheld_bytes.load(Ordering::SeqCst);
        room == 0 || self.unmerged_bytes.load(Ordering::SeqCst) > room / 2
    }
}
