//! Collects the shards' log batches under load, so that one wake-up, one send and one sync serve many of them.
//!
//! A collected batch has not been merged: to the rest of the control executor it is still in its mailbox. Meanwhile the
//! executor naps, and a shard wakes it only once [`Nap::bytes`] are waiting.
//!
//! With `appendfsync always`, a sync begins once about half of the writing clients wait for it, so that the other half
//! is served meanwhile. This delays a sync by no more than a sync takes. On a slow disk, syncs overlap instead
//! (`persistence/aof_writer.rs`).
//!
//! Invariants
//! - Batches are collected only while shards answer several clients per tick or, if no reply waits for the batches,
//!   several clients in quick succession. A lone writer is never delayed, however fast it writes.
//! - A batch waits for at most [`MAX_DELAY`], or [`MAX_FILE_DELAY`] without replicas. The time in which a running sync
//!   would make it wait anyway does not count.
//! - Batches leave in their order of arrival.
//!
//! Knows nothing about replicas or files, and reads no clock.

use std::collections::VecDeque;
use std::mem::replace;
use std::time::{Duration, Instant};

use crate::journal::log::LogBatch;

/// The longest time for which a batch is collected. A wake-up and a send cost a few percent of this time.
const MAX_DELAY: Duration = Duration::from_millis(1);
/// The append-only file collects writes for much longer anyway. This must stay below [`QUIET_TIME`].
const MAX_FILE_DELAY: Duration = Duration::from_millis(4);
/// This many bytes that await a sync, or this many batches, are worth a merge at any time.
const MAX_BYTES: usize = 64 << 10;
const MAX_BATCHES: usize = 1024;
/// The limit on bytes while no reply waits for them. Larger sends cost the control executor less per byte.
const MAX_BACKGROUND_BYTES: usize = 256 << 10;

/// A batch from a tick with several clients adds this much to [`Collector::load`]. A quick change of the writer adds 1,
/// and any other batch subtracts 1.
const LOAD_PER_SHARED_TICK: u32 = 4;
const MIN_LOAD_TO_COLLECT: u32 = 16;
const MAX_LOAD: u32 = 32;
/// A change of the writer is quick within this time. At lower rates, a nap would cost more wake-ups than it saves.
const MAX_WRITER_GAP: Duration = Duration::from_micros(250);
/// The load has ended when no batch has arrived for this long.
const QUIET_TIME: Duration = Duration::from_millis(5);
/// Each sync reduces [`Collector::peak_bytes`] by one part in this many, so that it follows a falling load.
const PEAK_DECAY_DIVISOR: usize = 32;

/// How soon the readers of the replication stream need new writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Demand {
    Immediate,
    /// No reply waits for the writes.
    Background,
    /// Neither a reply nor a replica waits for the writes.
    FileOnly,
    /// Replies wait for a sync, which cannot begin until a running sync has ended.
    AfterSync,
    /// Replies wait for a sync, which could begin now and would take about `sync_time`.
    NextSync {
        sync_time: Duration,
    },
}

/// Batches are collected until the time `end`, or until they have `bytes` bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Nap {
    pub end: Instant,
    pub bytes: usize,
}

pub(super) struct Collector {
    #[allow(clippy::vec_box)] // they arrive boxed
    batches: VecDeque<Box<LogBatch>>,
    bytes: usize,
    /// A score for how many of the recent batches show several clients at work.
    load: u32,
    /// The latest [`LogBatch::first_client`] other than 0.
    last_client: u64,
    /// The demand at the end of the last tick.
    demand: Demand,
    arrived_at: Instant,
    /// The start of the current collection: the last release, or the end of the sync that followed it.
    began: Instant,
    /// The bytes of the last release, until their sync has ended.
    syncing_bytes: Option<usize>,
    /// The most bytes that have recently waited for the disk at one time. This estimates what all clients write
    /// together before they need a reply.
    peak_bytes: usize,
}

impl Collector {
    pub(super) fn new(now: Instant) -> Collector {
        Collector {
            batches: VecDeque::new(),
            bytes: 0,
            load: 0,
            last_client: 0,
            demand: Demand::Immediate,
            arrived_at: now,
            began: now,
            syncing_bytes: None,
            peak_bytes: 0,
        }
    }

    pub(super) fn push(&mut self, batch: Box<LogBatch>, now: Instant) {
        let gap = now - replace(&mut self.arrived_at, now);
        if gap > QUIET_TIME {
            self.load = 0;
        }
        // A shard that keeps up with many clients answers only one of them per tick.
        let client = batch.first_client;
        let is_other_client = client != 0 && replace(&mut self.last_client, client) != client;
        let delays_no_reply = matches!(self.demand, Demand::Background | Demand::FileOnly);
        self.load = MAX_LOAD.min(match batch.clients {
            2.. => self.load + LOAD_PER_SHARED_TICK,
            _ if is_other_client && gap < MAX_WRITER_GAP && delays_no_reply => self.load + 1,
            _ => self.load.saturating_sub(1),
        });
        self.bytes += batch.bytes.len();
        self.batches.push_back(batch);
    }

    /// Takes the oldest batch.
    pub(super) fn pop(&mut self) -> Option<Box<LogBatch>> {
        self.batches.pop_front().inspect(|batch| self.bytes -= batch.bytes.len())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    /// Stops collecting until new batches show the load again.
    pub(super) fn interrupt(&mut self) {
        self.load = 0;
    }

    /// Decides whether the batches are released now. If so, the caller must [pop](Self::pop) all of them.
    pub(super) fn releases(&mut self, demand: Demand, now: Instant) -> bool {
        if self.nap(demand, now).is_some() || self.batches.is_empty() {
            return false;
        }
        if matches!(demand, Demand::NextSync { .. }) && self.bytes < self.peak_bytes / 2 {
            // The expected writes have not come.
            self.peak_bytes /= 2;
        }
        (self.began, self.syncing_bytes) = (now, Some(self.bytes));
        true
    }

    /// Returns how long to collect, or `None` if the next batch must not wait.
    pub(super) fn nap(&mut self, demand: Demand, now: Instant) -> Option<Nap> {
        self.demand = demand;
        let nap = match demand {
            Demand::Immediate => return None,
            Demand::Background => Nap { end: self.began + MAX_DELAY, bytes: MAX_BACKGROUND_BYTES },
            Demand::FileOnly => Nap { end: self.began + MAX_FILE_DELAY, bytes: MAX_BACKGROUND_BYTES },
            Demand::AfterSync => Nap { end: self.arrived_at + QUIET_TIME, bytes: MAX_BYTES },
            Demand::NextSync { sync_time } => {
                self.note_idle_disk(now);
                // Wait for half of the clients. They then form two groups, and one group is served while the other
                // waits for the disk. Syncing at once splits them into three or more, and each write waits for more
                // syncs.
                Nap { end: self.began + sync_time.min(MAX_DELAY), bytes: self.peak_bytes / 2 }
            }
        };
        let has_room = self.bytes < nap.bytes && self.batches.len() < MAX_BATCHES;
        (self.load >= MIN_LOAD_TO_COLLECT && has_room && now < nap.end).then_some(nap)
    }

    fn note_idle_disk(&mut self, now: Instant) {
        let Some(synced_bytes) = self.syncing_bytes.take() else { return };
        let decayed = self.peak_bytes - self.peak_bytes / PEAK_DECAY_DIVISOR;
        self.peak_bytes = decayed.max(synced_bytes + self.bytes).min(2 * MAX_BYTES);
        self.began = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SYNC_TIME: Duration = Duration::from_micros(300);
    const NEXT_SYNC: Demand = Demand::NextSync { sync_time: SYNC_TIME };

    fn batch(clients: usize, bytes: usize) -> Box<LogBatch> {
        Box::new(LogBatch { clients, bytes: vec![0; bytes], ..LogBatch::default() })
    }

    /// Runs the end of a tick, and returns the released bytes.
    fn tick(collector: &mut Collector, demand: Demand, now: Instant) -> Option<usize> {
        collector.releases(demand, now).then(|| std::iter::from_fn(|| collector.pop()).map(|b| b.bytes.len()).sum())
    }

    /// Returns a collector under load that has released 800 bytes at time `now`.
    fn loaded(now: Instant) -> Collector {
        let mut collector = Collector::new(now);
        (0..8).for_each(|_| collector.push(batch(4, 100), now));
        assert_eq!(tick(&mut collector, Demand::Immediate, now), Some(800));
        collector
    }

    #[test]
    fn a_lone_writer_is_never_delayed() {
        let now = Instant::now();
        for demand in [Demand::Background, Demand::FileOnly, Demand::AfterSync, NEXT_SYNC] {
            let mut collector = Collector::new(now);
            for bytes in (1..100).rev().map(|n| n * n) {
                collector.push(batch(1, bytes), now);
                assert_eq!(tick(&mut collector, demand, now), Some(bytes));
                assert_eq!(collector.nap(demand, now), None);
            }
        }
    }

    #[test]
    fn clients_in_quick_succession_are_collected_unless_their_replies_wait() {
        let releases = |clients: [u64; 2], gap: Duration, demand: Demand| {
            let mut now = Instant::now();
            let mut collector = Collector::new(now);
            let mut count = 0;
            for first_client in clients.repeat(500) {
                now += gap;
                collector.push(Box::new(LogBatch { first_client, ..*batch(1, 10) }), now);
                count += usize::from(tick(&mut collector, demand, now).is_some());
            }
            count
        };
        let quick = MAX_DELAY / 10;
        assert!((100..120).contains(&releases([1, 2], quick, Demand::Background)));
        assert!((25..45).contains(&releases([1, 2], quick, Demand::FileOnly)));
        assert_eq!(releases([1, 2], quick, Demand::AfterSync), 1000);
        assert_eq!(releases([1, 2], MAX_WRITER_GAP, Demand::Background), 1000);
        assert_eq!(releases([1, 1], quick, Demand::Background), 1000);
        assert_eq!(releases([1, 0], quick, Demand::Background), 1000, "one client with keys on two shards");
    }

    #[test]
    fn under_load_batches_wait_until_a_limit_is_reached() {
        let now = Instant::now();
        let (mut collector, end) = (loaded(now), now + MAX_DELAY);
        collector.push(batch(1, 10), now);
        assert_eq!(tick(&mut collector, Demand::Background, now), None);
        assert_eq!(collector.nap(Demand::Background, now), Some(Nap { end, bytes: MAX_BACKGROUND_BYTES }));
        assert_eq!(collector.nap(Demand::FileOnly, end).map(|nap| nap.end), Some(now + MAX_FILE_DELAY));
        assert_eq!(tick(&mut collector, Demand::Background, end), Some(10));
        collector.push(batch(2, MAX_BACKGROUND_BYTES), end);
        assert_eq!(tick(&mut collector, Demand::Background, end), Some(MAX_BACKGROUND_BYTES));
        (0..MAX_BATCHES).for_each(|_| collector.push(batch(2, 0), end));
        assert_eq!(tick(&mut collector, Demand::Background, end), Some(0));
    }

    #[test]
    fn a_waiting_reader_an_interruption_or_a_pause_ends_the_collecting() {
        let now = Instant::now();
        let mut collector = loaded(now);
        collector.push(batch(2, 1), now);
        assert_eq!(tick(&mut collector, Demand::Immediate, now), Some(1));
        collector.interrupt();
        collector.push(batch(2, 2), now);
        assert_eq!(tick(&mut collector, Demand::Background, now), Some(2));
        let (mut collector, later) = (loaded(now), now + 2 * QUIET_TIME);
        for _ in 0..2 {
            collector.push(batch(1, 3), later);
            assert_eq!(tick(&mut collector, Demand::Background, later), Some(3));
        }
    }

    #[test]
    fn a_sync_waits_for_half_of_the_peak_but_no_longer_than_it_takes() {
        let now = Instant::now();
        let (mut collector, synced) = (loaded(now), now + 2 * MAX_DELAY);
        collector.push(batch(2, 200), now);
        assert_eq!(tick(&mut collector, Demand::AfterSync, synced), None);
        assert_eq!(tick(&mut collector, NEXT_SYNC, synced), None);
        assert_eq!(collector.nap(NEXT_SYNC, synced), Some(Nap { end: synced + SYNC_TIME, bytes: 500 }));
        collector.push(batch(2, 300), synced);
        assert_eq!(tick(&mut collector, NEXT_SYNC, synced), Some(500));
        collector.push(batch(2, 300), synced);
        assert_eq!(tick(&mut collector, NEXT_SYNC, synced), None);
        assert_eq!(tick(&mut collector, NEXT_SYNC, synced + SYNC_TIME), Some(300));
        collector.push(batch(2, 300), synced + SYNC_TIME);
        assert_eq!(tick(&mut collector, NEXT_SYNC, synced + SYNC_TIME), Some(300), "the estimate has fallen");
    }

    #[test]
    fn a_hung_disk_ends_the_naps() {
        let now = Instant::now();
        let mut collector = loaded(now);
        collector.push(batch(2, 1), now);
        assert_eq!(tick(&mut collector, Demand::AfterSync, now + QUIET_TIME), Some(1));
        assert_eq!(collector.nap(Demand::AfterSync, now + QUIET_TIME), None);
    }
}
