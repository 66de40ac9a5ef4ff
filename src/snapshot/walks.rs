//! Finds the moment at which all keys of a snapshot are written, although slots may move between its shards.
//!
//! A shard whose walk is done may still get unwritten keys. So it ends its part only once all walks are done and no
//! such keys are in transit. That state is final, because only a shard that walks can give unwritten keys away.

use std::sync::Arc;
use std::sync::atomic::AtomicIsize;
use std::sync::atomic::Ordering::{AcqRel, Acquire};

/// One shard's view of a snapshot's walks. Each shard gets a clone of a new value.
#[derive(Clone, Default)]
pub(crate) struct Walks {
    /// The number of walks that are done, minus the hand-overs of unwritten keys that are in transit.
    done: Arc<AtomicIsize>,
    is_own_done: bool,
}

impl Walks {
    /// Records that this shard's walk is done. Returns true if it is the last of `shards`, and must wake the others.
    pub(crate) fn finish_own(&mut self, shards: usize) -> bool {
        !std::mem::replace(&mut self.is_own_done, true) && self.done.fetch_add(1, AcqRel) + 1 == shards as isize
    }

    pub(crate) fn are_all_done(&self, shards: usize) -> bool {
        self.done.load(Acquire) == shards as isize
    }

    pub(crate) fn on_keys_sent(&self) {
        assert!(!self.is_own_done, "a finished walk has left keys unwritten");
        self.done.fetch_sub(1, AcqRel);
    }

    pub(crate) fn on_keys_received(&mut self) {
        // For a walk that resumes, the two changes cancel out.
        if !std::mem::take(&mut self.is_own_done) {
            self.done.fetch_add(1, AcqRel);
        }
    }
}
