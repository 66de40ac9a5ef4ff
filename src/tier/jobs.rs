//! The queue of jobs for the storage threads, and the health of the disk.

use std::io;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};

use crossbeam_queue::SegQueue;
use tracing::{info, warn};

use super::reader::Read;
use super::{EXTENT_BYTES, Tier, opened};
use crate::base::clock;
use crate::base::margin::Margin;
use crate::base::swarm::{rare_path, threshold};

/// Spilling pauses while this many extents of the full size wait for the disk, or fewer in a small container.
pub const MAX_UNWRITTEN_EXTENTS: usize = 16;
/// A disk that finishes none of its writes, or none of its reads, for this long counts as failing, so that writers stop
/// waiting for it.
pub const WRITE_STALL_MS: u64 = 5000;

pub(crate) enum Job {
    Read(Read),
    Write(Write),
}

impl Job {
    /// Runs the job on this thread. Its result is dropped if the file was removed, as a failure would look like damage.
    pub(crate) fn run_blocking(self, tier: &Tier) {
        std::thread::sleep(tier.faults.delay());
        match self {
            Job::Read(read) => {
                let result = tier.file.read(read.range());
                if !tier.file.is_removed() {
                    read.finish(result);
                }
            }
            Job::Write(write) => {
                let result = tier.file.write(write.position(), write.len(), |blocks| write.copy_to(blocks));
                if !tier.file.is_removed() {
                    write.finish(result);
                }
            }
        }
    }
}

/// The unfinished jobs of one kind.
#[derive(Default)]
struct Pending {
    count: AtomicUsize,
    /// When one was last finished, or begun on an idle disk.
    progress_ms: AtomicU64,
}

impl Pending {
    fn begin(&self, now_ms: u64) {
        if self.count.load(Relaxed) == 0 {
            self.progress_ms.store(now_ms, Relaxed);
        }
        self.count.fetch_add(1, Release);
    }

    fn finish(&self, now_ms: u64) {
        self.progress_ms.store(now_ms, Relaxed);
        self.count.fetch_sub(1, Relaxed);
    }

    fn waited_ms(&self, until_ms: u64) -> Option<u64> {
        (self.count.load(Acquire) > 0).then(|| until_ms.saturating_sub(self.progress_ms.load(Relaxed)))
    }
}

/// Counts as a read that waits for the disk, until it is dropped.
pub(super) struct PendingRead(());

impl PendingRead {
    pub(super) fn begin() -> PendingRead {
        let (queue, now_ms) = (&opened().queue, clock::steady_ms());
        // The time since a ring's last confirmation must not become a part of this read's wait.
        if queue.overdue_rings.load(Relaxed) > 0
            && let Some(waited_ms) = queue.reads_waited_ms(now_ms)
        {
            queue.reads.progress_ms.fetch_max(now_ms.saturating_sub(waited_ms), Relaxed);
        }
        queue.reads.begin(now_ms);
        PendingRead(())
    }
}

impl Drop for PendingRead {
    fn drop(&mut self) {
        opened().queue.reads.finish(clock::steady_ms());
    }
}

/// Counts as a read that waits for the disk, but only up to its last confirmation. A shard that runs a long command
/// does not see the completions on its ring.
pub(crate) struct OverdueRing {
    _read: PendingRead,
}

impl OverdueRing {
    pub(crate) fn begin() -> OverdueRing {
        let ring = OverdueRing { _read: PendingRead::begin() };
        opened().queue.overdue_rings.fetch_add(1, Relaxed);
        ring
    }

    /// Records that the ring had no completion at this time.
    pub(crate) fn confirm(&self, now_ms: u64) {
        opened().queue.confirmed_ms.fetch_max(now_ms, Relaxed);
    }
}

impl Drop for OverdueRing {
    fn drop(&mut self) {
        let queue = &opened().queue;
        // Other threads must see the progress before the wait counts in full.
        queue.reads.progress_ms.store(clock::steady_ms(), Relaxed);
        queue.overdue_rings.fetch_sub(1, Release);
    }
}

/// The senders limit the number of jobs.
pub(crate) struct Queue {
    sender: flume::Sender<Job>,
    pub jobs: flume::Receiver<Job>,
    reads: Pending,
    /// The number of `reads` that are an [`OverdueRing`], and when one was last confirmed.
    overdue_rings: AtomicUsize,
    confirmed_ms: AtomicU64,
    /// A write stays pending until it has succeeded.
    writes: Pending,
    was_stalled: AtomicBool,
    /// The number of unwritten extents whose write has failed, and those of them that await another attempt.
    failed: AtomicUsize,
    retries: SegQueue<Write>,
}

impl Queue {
    pub(super) fn new() -> Queue {
        let (sender, jobs) = flume::unbounded();
        Queue {
            sender,
            jobs,
            reads: Pending::default(),
            overdue_rings: 0.into(),
            confirmed_ms: 0.into(),
            writes: Pending::default(),
            was_stalled: false.into(),
            failed: 0.into(),
            retries: SegQueue::new(),
        }
    }

    pub(super) fn submit(&self, job: Job) {
        // The queue has a receiver itself, so this cannot fail.
        _ = self.sender.send(job);
    }

    /// Counts a filled extent as unwritten. Returns the job that writes it.
    pub(super) fn begin_write(&self, extent: u32) -> Job {
        self.writes.begin(clock::steady_ms());
        Job::Write(Write { extent, has_failed: false })
    }

    /// The periodic work: repeats one failed write, and logs the start and the end of a stall.
    pub(crate) fn maintain(&self, now_ms: u64) {
        if let Some(write) = self.retries.pop() {
            self.submit(Job::Write(write));
        }
        let is_stalled = self.is_stalled(now_ms);
        match (self.was_stalled.swap(is_stalled, Relaxed), is_stalled) {
            (false, true) => warn!("The disk of 'tier-dir' has stalled. Values stay in memory meanwhile."),
            (true, false) => info!("The disk of 'tier-dir' responds again."),
            (false, false) | (true, true) => {}
        }
    }

    /// Returns the number of filled extents that the disk does not have yet.
    pub(super) fn pending_writes(&self) -> usize {
        self.writes.count.load(Relaxed)
    }

    pub(crate) fn takes_writes(&self) -> bool {
        let max_bytes = threshold!(MAX_UNWRITTEN_EXTENTS) * threshold!(EXTENT_BYTES);
        let bytes = self.pending_writes() * opened().extents.extent_bytes();
        bytes < max_bytes.min(Margin::now().max_queue_bytes()) && self.failed.load(Relaxed) == 0
    }

    /// Returns for how long the reads or the writes have made no progress, if there are any.
    pub(crate) fn waited_ms(&self, now_ms: u64) -> Option<u64> {
        self.reads_waited_ms(now_ms).max(self.writes.waited_ms(now_ms))
    }

    fn reads_waited_ms(&self, now_ms: u64) -> Option<u64> {
        let has_only_rings = self.overdue_rings.load(Acquire) >= self.reads.count.load(Relaxed);
        self.reads.waited_ms(if has_only_rings { self.confirmed_ms.load(Relaxed) } else { now_ms })
    }

    fn is_stalled(&self, now_ms: u64) -> bool {
        self.waited_ms(now_ms).is_some_and(|waited_ms| waited_ms > WRITE_STALL_MS)
    }

    pub(crate) fn is_failing(&self, now_ms: u64) -> bool {
        self.is_stalled(now_ms) || self.failed.load(Relaxed) > 0
    }
}

/// The write of a whole extent.
pub(crate) struct Write {
    extent: u32,
    has_failed: bool,
}

impl Write {
    pub(crate) fn position(&self) -> u64 {
        opened().extents.position_of(self.extent)
    }

    pub(crate) fn len(&self) -> usize {
        opened().extents.extent_bytes()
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
        queue.writes.finish(clock::steady_ms());
        if self.has_failed && queue.failed.fetch_sub(1, Relaxed) == 1 {
            info!("Writing {} works again.", tier.file.path().display());
        }
    }
}
