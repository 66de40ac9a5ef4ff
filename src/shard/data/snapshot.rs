//! Produces this shard's part of a snapshot and streams it to the control executor.
//!
//! A dedicated task serialises segments and sends chunks, with a bounded amount of work between two ticks. While
//! commands arrive, it sleeps between turns, leaving most of the time to them and to the threads that send or load the
//! snapshot. Records that writers force out ahead of the task are queued in the keyspace.
//!
//! Invariants
//! - Unacknowledged bytes stay below [`CREDIT_BYTES`] plus one chunk.
//! - Writers wait while more than [`BACKLOG_BYTES`](crate::keyspace::BACKLOG_BYTES) are queued, but only as long as the
//!   consumer makes progress ([`CONSUMER_STALL_MS`]). Otherwise they resume, and the snapshot is abandoned when it
//!   reaches its share of the replica output limit.
//! - The last chunk of a complete snapshot is marked as last. An abandoned or aborted snapshot has no such chunk.
//! - Snapshot ids increase. A snapshot that is aborted before it starts never starts.

use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tracing::warn;

use crate::keyspace::{BACKLOG_BYTES, SnapshotChunk, SnapshotStats, Walk};
use crate::observe::info::SnapshotInfo;
use crate::rdb::frame::{Contents, FrameEncoder};
use crate::rdb::{Compression, SplitMode};
use crate::runtime::task::{Receiver, Sender};
use crate::runtime::{Core, REPLICATION};
use crate::shard::control::Control;
use crate::shard::{Message, Shard, ShardIo, send_to_control};
use crate::snapshot::{Chunk, SnapshotFormat};

/// Maximum chunk bytes in flight to, or held by, the consumer.
pub const CREDIT_BYTES: usize = 1 << 20;

/// Record bytes serialised per turn: some tens of microseconds of work.
const TURN_BYTES: usize = 16 << 10;

/// Sleep between turns while commands run, as a multiple of the turn's duration. The snapshot gets an eighth of the
/// time.
const REST_TURNS: u32 = 7;

/// Time without a command after which the snapshot stops sleeping. Clients that share a CPU with the snapshot's reader
/// or other nodes may not be scheduled for some milliseconds.
const IDLE: Duration = Duration::from_millis(10);

/// The longest sleep. A turn may have been slow only because the thread was preempted.
const MAX_REST: Duration = Duration::from_millis(1);

/// Queued bytes at which the snapshot stops sleeping, because writers are outrunning it.
const FULL_SPEED_BYTES: usize = BACKLOG_BYTES / 4;

/// How long writers wait for a consumer that makes no progress.
const CONSUMER_STALL_MS: u64 = 300;

/// State of the snapshot being sent.
struct Sending {
    id: u64,
    encoder: Option<FrameEncoder>,
    /// Bytes sent but not yet acknowledged.
    unacknowledged: usize,
    started_ms: u64,
    /// Number of keys at the cut.
    keys: u64,
    /// When the consumer last granted credit.
    granted_ms: u64,
    /// Wakes the task, if it is waiting for credit.
    waiting: Option<Sender<()>>,
    /// The statistics already added to the shard's counters.
    counted: SnapshotStats,
}

/// Per-shard snapshot state.
#[derive(Default)]
pub struct Snapshots {
    sending: Option<Sending>,
    /// Snapshots with ids up to this one are aborted.
    pub aborted: Option<u64>,
    /// Duration of the last complete snapshot.
    last_took_ms: Option<u64>,
}

impl Snapshots {
    pub fn is_running(&self) -> bool {
        self.sending.is_some()
    }
}

/// When the snapshot task runs next.
enum Turn {
    /// In the next tick.
    Again,
    /// After clients have had their share of the time.
    AfterRest,
    /// After `rdb-key-save-delay`.
    After(Duration),
    Wait(Receiver<()>),
    Over,
}

async fn send(core: Rc<Core<Shard>>, id: u64) {
    loop {
        let began = Instant::now();
        match core.with(|shard, io| shard.snapshot_turn(io, id)) {
            Turn::Again => core.tasks.turn().await,
            Turn::AfterRest => core.tasks.sleep((began.elapsed() * REST_TURNS).min(MAX_REST)).await,
            Turn::After(delay) => core.tasks.sleep(delay).await,
            Turn::Wait(credit) => drop(credit.await),
            Turn::Over => return,
        }
    }
}

impl Shard {
    /// Starts sending a snapshot of the data as of this moment (the cut). The caller holds all locks.
    pub fn begin_snapshot(&mut self, id: u64, format: SnapshotFormat) {
        let Some((core, tasks)) = self.env.executor() else {
            return; // the executor is stopping
        };
        if self.data.snapshots.aborted.is_some_and(|aborted| id <= aborted) {
            return;
        }
        self.end_snapshot();
        let (compression, pieces, encoder) = match format {
            SnapshotFormat::Rdb => {
                (Compression::from_directive(self.env.config.rdbcompression), SplitMode::Whole, None)
            }
            SnapshotFormat::Frames => (Compression::None, SplitMode::Parts, Some(FrameEncoder::new())),
        };
        self.data.keyspace.begin_snapshot(compression, pieces, &self.data.policy, self.env.now_ms);
        self.data.snapshots.sending = Some(Sending {
            id,
            encoder,
            unacknowledged: 0,
            started_ms: self.env.now_ms,
            keys: self.key_count() as u64,
            granted_ms: self.env.now_ms,
            waiting: None,
            counted: SnapshotStats::default(),
        });
        tasks.spawn(send(core, id));
    }

    /// Returns `bytes` of credit to a snapshot after the consumer has processed them.
    pub fn grant_snapshot(&mut self, id: u64, bytes: usize) {
        let now_ms = self.env.now_ms;
        let Some(sending) = self.data.snapshots.sending.as_mut().filter(|sending| sending.id == id) else {
            return; // already complete, or aborted
        };
        debug_assert!(bytes <= sending.unacknowledged);
        sending.unacknowledged = sending.unacknowledged.saturating_sub(bytes);
        sending.granted_ms = now_ms;
        if sending.unacknowledged < CREDIT_BYTES
            && let Some(task) = sending.waiting.take()
        {
            task.send(());
        }
    }

    /// Aborts a snapshot, whether or not it has started.
    pub fn abort_snapshot(&mut self, id: u64) {
        self.data.snapshots.aborted = self.data.snapshots.aborted.max(Some(id));
        if self.data.snapshots.sending.as_ref().is_some_and(|sending| sending.id <= id) {
            self.end_snapshot();
        }
    }

    /// Runs one bounded step of the snapshot.
    fn snapshot_turn(&mut self, io: &mut ShardIo, id: u64) -> Turn {
        let Some(sending) = self.data.snapshots.sending.as_mut().filter(|sending| sending.id == id) else {
            return Turn::Over;
        };
        if sending.unacknowledged >= CREDIT_BYTES {
            let Some(core) = self.env.core.upgrade() else { return Turn::Over };
            let (sender, receiver) = core.tasks.oneshot();
            sending.waiting = Some(sender);
            return Turn::Wait(receiver);
        }
        let chunk = match self.data.keyspace.take_chunk() {
            Some(chunk) => chunk,
            None => {
                let walk = self.data.keyspace.snapshot_some(TURN_BYTES);
                match (walk, self.data.keyspace.take_chunk()) {
                    (_, Some(chunk)) => chunk,
                    (Walk::More, None) => return self.next_turn(),
                    (Walk::Done, None) => {
                        self.data.snapshots.last_took_ms = Some(self.env.now_ms.saturating_sub(sending.started_ms));
                        self.post_chunk(io, Chunk { last: true, ..empty(id, self.env.id) });
                        self.end_snapshot();
                        return Turn::Over;
                    }
                }
            }
        };
        let delay = key_delay(self.env.config.rdb_key_save_delay, chunk.records, self.env.shards());
        self.send_chunk(io, chunk);
        self.count_snapshot();
        if self.gates.log_backpressure {
            // Throttled writers may be able to resume.
            io.tick_again();
        }
        if delay.is_zero() { self.next_turn() } else { Turn::After(delay) }
    }

    /// Decides whether the snapshot sleeps before its next turn.
    fn next_turn(&mut self) -> Turn {
        let is_ahead = self.data.keyspace.queued_bytes() < FULL_SPEED_BYTES && !self.gates.log_backpressure;
        let idle = self.metrics.idle_nanoseconds();
        if is_ahead && idle < IDLE.as_nanos() as u64 { Turn::AfterRest } else { Turn::Again }
    }

    fn send_chunk(&mut self, io: &mut ShardIo, chunk: SnapshotChunk) {
        let shard = self.env.id;
        let Some(sending) = &mut self.data.snapshots.sending else { return };
        let SnapshotChunk { db, records, slots, open, bytes } = chunk;
        let data = match &mut sending.encoder {
            None => bytes,
            Some(encoder) => encoder.encode(&Contents { db: db as u16, slots, records }, &bytes),
        };
        sending.unacknowledged += data.len();
        let chunk = Chunk { db, records, open, data: Bytes::from(data), ..empty(sending.id, shard) };
        self.post_chunk(io, chunk);
    }

    fn post_chunk(&self, io: &mut ShardIo, chunk: Chunk) {
        io.post(REPLICATION, Message::Chunk(Box::new(chunk)));
    }

    /// Drops the running snapshot, if any.
    fn end_snapshot(&mut self) {
        self.count_snapshot();
        if self.data.snapshots.sending.take().is_some() {
            let garbage = self.data.keyspace.end_snapshot();
            self.discard(garbage);
        }
    }

    /// Adds the snapshot's progress since the last call to the counters.
    fn count_snapshot(&mut self) {
        let Some(sending) = &mut self.data.snapshots.sending else { return };
        let now = self.data.keyspace.snapshot_stats();
        let before = std::mem::replace(&mut sending.counted, now);
        let counters = &mut self.metrics.stats.counters;
        counters.snapshot_walked_segments += now.walked_segments - before.walked_segments;
        counters.snapshot_forced_keys += now.forced_keys - before.forced_keys;
        counters.snapshot_bytes += now.bytes - before.bytes;
    }

    /// Throttles writers, or abandons the snapshot, if its queue is too long. Runs at the end of each tick during a
    /// snapshot.
    pub(in crate::shard) fn check_snapshot_backlog(&mut self, io: &mut ShardIo) {
        if !self.data.keyspace.snapshot_backlogged() {
            return;
        }
        let queued = self.data.keyspace.queued_bytes();
        let limit =
            self.env.config.client_output_buffer_limit.replica.hard_bytes / self.env.shared.active_shards() as u64;
        if limit > 0 && queued as u64 > limit {
            self.abandon_snapshot(io);
        } else if self.snapshot_holds_writers() {
            self.gates.log_backpressure = true;
        }
    }

    /// Returns whether throttled writers must keep waiting for the snapshot.
    pub(super) fn snapshot_holds_writers(&self) -> bool {
        let Some(sending) = &self.data.snapshots.sending else { return false };
        let patient = self.env.now_ms.saturating_sub(sending.granted_ms) < CONSUMER_STALL_MS;
        patient && self.data.keyspace.queued_bytes() >= BACKLOG_BYTES - BACKLOG_BYTES / 8
    }

    /// Returns the progress of the running snapshot.
    pub(in crate::shard) fn snapshot_info(&self) -> Option<SnapshotInfo> {
        let sending = self.data.snapshots.sending.as_ref()?;
        let running_s = self.env.now_ms.saturating_sub(sending.started_ms) / 1000;
        Some(SnapshotInfo { running_s, keys_written: self.data.keyspace.snapshot_stats().keys, keys: sending.keys })
    }

    pub(in crate::shard) fn last_snapshot_s(&self) -> Option<u64> {
        self.data.snapshots.last_took_ms.map(|ms| ms / 1000)
    }

    #[cold]
    fn abandon_snapshot(&mut self, io: &mut ShardIo) {
        let Some(sending) = &self.data.snapshots.sending else { return };
        let id = sending.id;
        warn!(
            "A snapshot was abandoned: writes outran it by more than 'client-output-buffer-limit replica' allows. \
             Replicas will request a new one; raise the limit if they receive snapshots slowly."
        );
        self.abort_snapshot(id);
        send_to_control(io, Control::SnapshotFailed { id, error: "writes are too far ahead of it".to_owned() });
    }
}

/// Returns how long one of several parallel shards sleeps after `keys` keys, so that the node as a whole takes
/// `delay_us` longer per key.
pub(super) fn key_delay(delay_us: i32, keys: u64, shards: usize) -> Duration {
    Duration::from_micros(u64::try_from(delay_us).unwrap_or(0).saturating_mul(keys).saturating_mul(shards as u64))
}

fn empty(id: u64, shard: usize) -> Chunk {
    Chunk { id, shard, db: 0, records: 0, open: false, data: Bytes::new(), last: false }
}
