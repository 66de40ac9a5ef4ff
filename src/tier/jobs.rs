//! The queue of jobs for the storage threads, and the health of writes.

use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};

use crossbeam_queue::SegQueue;
use tracing::{info, warn};

use super::extents::{extent_bytes, position_of};
use super::opened;
use super::reader::Read;
use crate::base::clock;
use crate::base::swarm::{rare_path, threshold};

/// The full extents that may wait for the disk. Spilling pauses at this number.
pub const MAX_UNWRITTEN_EXTENTS: usize = 16;
/// A disk that finishes no write for this long counts as failing, so that writers stop waiting for it.
pub const WRITE_STALL_MS: u64 = 5000;

pub(crate) enum Job {
    Read(Read),
    Write(Write),
}

/// The senders limit the number of jobs.
pub(crate) struct Queue {
    sender: flume::Sender<Job>,
    pub jobs: flume::Receiver<Job>,
    unwritten: AtomicUsize,
    /// When a write last ended, or began on an idle disk.
    progress_ms: AtomicU64,
    /// The number of unwritten extents whose write has failed, and those of them that await another attempt.
    failed: AtomicUsize,
    retries: SegQueue<Write>,
}

impl Queue {
    pub(super) fn new() -> Queue {
        let (sender, jobs) = flume::unbounded();
        Queue { sender, jobs, unwritten: 0.into(), progress_ms: 0.into(), failed: 0.into(), retries: SegQueue::new() }
    }

    pub(super) fn submit(&self, job: Job) {
        // The queue has a receiver itself, so this cannot fail.
        _ = self.sender.send(job);
    }

    pub(super) fn write(&self, extent: u32) {
        if self.unwritten.load(Relaxed) == 0 {
            self.progress_ms.store(clock::steady_ms(), Relaxed);
        }
        self.unwritten.fetch_add(1, Relaxed);
        self.submit(Job::Write(Write { extent, has_failed: false }));
    }

    pub(crate) fn retry_one_write(&self) {
        self.retries.pop().into_iter().for_each(|write| self.submit(Job::Write(write)));
    }

    pub(crate) fn takes_writes(&self) -> bool {
        self.unwritten.load(Relaxed) < threshold!(MAX_UNWRITTEN_EXTENTS) && self.failed.load(Relaxed) == 0
    }

    pub(crate) fn is_failing(&self, now_ms: u64) -> bool {
        let is_stalled = self.unwritten.load(Relaxed) > 0 && now_ms > self.progress_ms.load(Relaxed) + WRITE_STALL_MS;
        is_stalled || self.failed.load(Relaxed) > 0
    }
}

/// The write of a whole extent.
pub(crate) struct Write {
    extent: u32,
    has_failed: bool,
}

impl Write {
    pub(crate) fn position(&self) -> u64 {
        position_of(self.extent)
    }

    pub(crate) fn len(&self) -> usize {
        extent_bytes()
    }

    pub(crate) fn copy_to(&self, out: &mut [u8]) {
        if let Some(buffer) = &*opened().extents.get(self.extent).buffer() {
            let (records, rest) = out.split_at_mut(buffer.bytes.len());
            records.copy_from_slice(&buffer.bytes);
            rest.fill(0);
        }
    }

    pub(crate) fn finish(self, result: io::Result<()>) {
        let (tier, queue) = (opened(), &opened().queue);
        queue.progress_ms.store(clock::steady_ms(), Relaxed);
        if let Err(error) = result.and_then(|()| tier.faults.check_write()) {
            rare_path!("a write to the tier fails");
            tier.stats.write_errors.fetch_add(1, Relaxed);
            if !self.has_failed && queue.failed.fetch_add(1, Relaxed) == 0 {
                warn!("Writing {} has failed: {error}. Values stay in memory meanwhile.", tier.file.path().display());
            }
            return queue.retries.push(Write { has_failed: true, ..self });
        }
        tier.stats.written_bytes.fetch_add(self.len() as u64, Relaxed);
        tier.extents.on_written(self.extent);
        queue.unwritten.fetch_sub(1, Relaxed);
        if self.has_failed && queue.failed.fetch_sub(1, Relaxed) == 1 {
            info!("Writing {} works again.", tier.file.path().display());
        }
    }
}
