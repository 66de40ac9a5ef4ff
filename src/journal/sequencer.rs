//! Numbers the log batches of all shards, and pauses writers while too many bytes wait to be merged.

use std::sync::atomic::Ordering;

use super::log::{BACKPRESSURE_BYTES, LogBatch};
use crate::base::sync::{AtomicBool, AtomicU64, AtomicUsize};

/// State shared by all shards' logs: the batch counter, and backpressure from the control executor.
#[derive(Debug, Default)]
pub struct Sequencer {
    next: AtomicU64,
    /// The total size of the batches that shards have sent and that the control executor has not merged yet.
    unmerged_bytes: AtomicUsize,
    /// The value of `unmerged_bytes` from which a batch wakes the control executor from a nap.
    merge_threshold: AtomicUsize,
    /// Whether a shard has paused its writing clients until `unmerged_bytes` decreases.
    waited_for: AtomicBool,
    /// Whether writing clients are paused regardless of `unmerged_bytes`, because the disk or a replica is lagging.
    held: AtomicBool,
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
        left <= BACKPRESSURE_BYTES / 2
            && self.waited_for.load(Ordering::SeqCst)
            && self.waited_for.swap(false, Ordering::SeqCst)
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

    /// Whether writing clients must pause, because too many logged bytes have not been merged yet or the disk is
    /// lagging.
    pub fn must_pause_writers(&self) -> bool {
        self.unmerged_bytes.load(Ordering::Relaxed) > BACKPRESSURE_BYTES || self.held.load(Ordering::Relaxed)
    }

    /// Pauses or resumes writing clients because of a lagging disk or replica. Returns the previous setting.
    pub fn hold(&self, holds: bool) -> bool {
        self.held.swap(holds, Ordering::SeqCst)
    }

    /// Whether paused writers must keep waiting. If so, [`Sequencer::merged`] reports when to check again.
    pub fn must_keep_waiting(&self) -> bool {
        self.waited_for.store(true, Ordering::SeqCst);
        self.unmerged_bytes.load(Ordering::SeqCst) > BACKPRESSURE_BYTES / 2 || self.held.load(Ordering::SeqCst)
    }
}
