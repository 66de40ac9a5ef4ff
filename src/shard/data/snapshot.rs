//! Produces this shard's part of a snapshot and streams it to the control executor. Applies `rdbcompression`.
//! `keyspace/snapshot/mod.rs` preserves the data as of the snapshot's start, and `snapshot/assembly.rs` joins the
//! parts.
//!
//! A dedicated task serialises hash table segments and sends chunks. It does a bounded amount of work (a turn) between
//! two ticks. While commands arrive, it sleeps between turns, leaving most of the time to them and to the threads that
//! send or load the snapshot. A write to a key that the task has not reached yet first serialises the old value. Those
//! records are queued in the keyspace.
//!
//! Invariants
//! - Unacknowledged bytes stay below [`MAX_UNACKNOWLEDGED_BYTES`] plus one chunk.
//! - Writers wait while more than [`BACKLOG_BYTES`](crate::keyspace::BACKLOG_BYTES) are queued, but only as long as the
//!   consumer makes progress ([`CONSUMER_STALL_MS`]). Otherwise they resume, and the snapshot is abandoned when it
//!   reaches its share of the replica output limit. They wait again when the queue fills its share of half the
//!   headroom, and the snapshot is abandoned after [`FULL_STALL_MS`] without progress.
//! - A group's primary never abandons a snapshot that its majority needs. For any other replica, writers wait only at
//!   those two limits, and the snapshot is abandoned after a wait of [`MAX_SPARE_WAIT_MS`].
//! - The last chunk of a complete snapshot is marked as last. An abandoned or aborted snapshot has no such chunk.
//! - Snapshot ids increase. A snapshot that is aborted before it starts never starts.

use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tracing::warn;

use super::Data;
use crate::base::transit::{self, Headroom};
use crate::keyspace::{BACKLOG_BYTES, SnapshotChunk, SnapshotStats, Walk};
use crate::observe::info::SnapshotInfo;
use crate::observe::stats::Counters;
use crate::rdb::frame::{BatchMetadata, FrameEncoder};
use crate::rdb::{Compression, RecordFormat};
use crate::runtime::task::{Receiver, Sender};
use crate::runtime::{CONTROL, Core};
use crate::shard::control::ControlRequest;
use crate::shard::pipeline::admission::Gates;
use crate::shard::pipeline::metrics::Metrics;
use crate::shard::{Env, Message, Shard, ShardIo, send_to_control};
use crate::snapshot::{Audience, Chunk, SnapshotFormat};

/// Maximum chunk bytes in flight to, or held by, the consumer.
pub(crate) const MAX_UNACKNOWLEDGED_BYTES: usize = 1 << 20;

/// Record bytes that the snapshot task serialises before it yields: some tens of microseconds of work.
const TURN_BYTES: usize = 16 << 10;

/// While commands run, the snapshot task sleeps this many times as long as it has just worked. It thus gets an eighth
/// of the time.
const SLEEP_TO_WORK_RATIO: u32 = 7;

/// If no command has run for this long, the snapshot task stops sleeping between turns. The value allows for clients
/// that go unscheduled for a few milliseconds because they share a CPU with the snapshot's reader or with other nodes.
const IDLE_THRESHOLD: Duration = Duration::from_millis(10);

/// Upper limit on the snapshot task's sleep between steps. The sleep is proportional to the last step's duration, which
/// may have been long only because the thread was preempted.
const MAX_SLEEP: Duration = Duration::from_millis(1);

/// Queued bytes at which the snapshot stops sleeping, because writers are outrunning it.
const FULL_SPEED_BYTES: usize = BACKLOG_BYTES / 4;

/// How long writers wait for a consumer that makes no progress.
const CONSUMER_STALL_MS: u64 = 300;
/// How long they wait for it once the queue has all the memory that the node can spare.
const FULL_STALL_MS: u64 = 3000;
/// How long they wait at a full queue for replicas that a group does not need, and how often that time is checked.
const MAX_SPARE_WAIT_MS: u64 = 250;
const SPARE_POLL: Duration = Duration::from_millis(10);

/// State of the snapshot being sent.
struct ActiveSnapshot {
    id: u64,
    encoder: Option<FrameEncoder>,
    /// Bytes sent but not yet acknowledged.
    unacknowledged: usize,
    started_ms: u64,
    /// Number of keys when the snapshot started.
    keys: u64,
    /// When the snapshot's consumer last acknowledged bytes.
    granted_ms: u64,
    /// Since when the queue for an [`Audience::Spare`] has been at a limit.
    full_since_ms: Option<u64>,
    /// Wakes the snapshot task, if it is waiting for the consumer to acknowledge bytes.
    waiting: Option<Sender<()>>,
    /// The statistics already added to the shard's counters.
    counted: SnapshotStats,
}

impl ActiveSnapshot {
    /// Encodes a chunk for the snapshot's consumer, and counts its bytes as unacknowledged.
    fn encode(&mut self, shard: usize, chunk: SnapshotChunk) -> Chunk {
        let SnapshotChunk { db, records, slots, open, bytes, .. } = chunk;
        let data = match &mut self.encoder {
            None => bytes,
            Some(encoder) => encoder.encode(&BatchMetadata { db: db as u16, slots, records }, &bytes),
        };
        self.unacknowledged += data.len();
        Chunk { db, open, data: transit::share(data.capacity(), data), ..empty_chunk(self.id, shard) }
    }

    /// Adds the snapshot's progress since the last call to the counters.
    fn count(&mut self, now: SnapshotStats, counters: &mut Counters) {
        let before = std::mem::replace(&mut self.counted, now);
        counters.snapshot_walked_segments += now.walked_segments - before.walked_segments;
        counters.snapshot_forced_keys += now.forced_keys - before.forced_keys;
        counters.snapshot_bytes += now.bytes - before.bytes;
    }
}

/// Per-shard snapshot state.
#[derive(Default)]
pub(crate) struct Snapshots {
    sending: Option<ActiveSnapshot>,
    /// Snapshots with ids up to this one are aborted.
    pub(super) aborted: Option<u64>,
    /// Duration of the last complete snapshot.
    last_took_ms: Option<u64>,
}

impl Snapshots {
    pub(crate) fn is_running(&self) -> bool {
        self.sending.is_some()
    }

    /// Records that the consumer has processed `bytes` of snapshot `id`, which allows that many more to be sent.
    pub(crate) fn grant(&mut self, id: u64, bytes: usize, now_ms: u64) {
        let Some(sending) = self.sending.as_mut().filter(|sending| sending.id == id) else {
            return; // already complete, or aborted
        };
        debug_assert!(bytes <= sending.unacknowledged);
        sending.unacknowledged = sending.unacknowledged.saturating_sub(bytes);
        sending.granted_ms = now_ms;
        if sending.unacknowledged < MAX_UNACKNOWLEDGED_BYTES
            && let Some(task) = sending.waiting.take()
        {
            task.send(());
        }
    }

    /// Returns whether the consumer has made progress recently enough for writers to wait for it.
    fn awaits_consumer(&self, now_ms: u64, is_queue_full: bool) -> bool {
        let patience_ms = if is_queue_full { FULL_STALL_MS } else { CONSUMER_STALL_MS };
        self.sending.as_ref().is_some_and(|sending| now_ms.saturating_sub(sending.granted_ms) < patience_ms)
    }

    /// Returns how long the last complete snapshot took.
    pub(crate) fn last_duration_seconds(&self) -> Option<u64> {
        self.last_took_ms.map(|ms| ms / 1000)
    }
}

/// When the snapshot task runs next.
enum Turn {
    /// In the next tick.
    Again,
    /// After clients have had their share of the time.
    AfterRest,
    /// After `rdb-key-save-delay`, or when a lent table may be back.
    After(Duration),
    Wait(Receiver<()>),
    Over,
}

async fn send(core: Rc<Core<Shard>>, id: u64) {
    loop {
        let began = Instant::now();
        match core.with(|shard, io| shard.data.snapshot_turn(&shard.env, shard.gates, &mut shard.metrics, io, id)) {
            Turn::Again => core.tasks.turn().await,
            Turn::AfterRest => core.tasks.sleep((began.elapsed() * SLEEP_TO_WORK_RATIO).min(MAX_SLEEP)).await,
            Turn::After(delay) => core.tasks.sleep(delay).await,
            Turn::Wait(credit) => drop(credit.await),
            Turn::Over => return,
        }
    }
}

impl Data {
    /// Starts sending a point-in-time snapshot of the current data. The caller holds all locks. Without a `format`,
    /// the snapshot yields only a digest.
    pub(crate) fn begin_snapshot(
        &mut self,
        env: &Env,
        counters: &mut Counters,
        id: u64,
        format: Option<SnapshotFormat>,
    ) {
        let Some((core, tasks)) = env.executor() else {
            return; // the executor is stopping
        };
        if self.snapshots.aborted.is_some_and(|aborted| id <= aborted) {
            return;
        }
        self.end_snapshot(env, counters);
        let compression = Compression::from_directive(env.config.rdbcompression);
        let (records, encoder) = match format {
            Some(SnapshotFormat::Rdb(dialect)) => (RecordFormat { compression, dialect, ..RecordFormat::PLAIN }, None),
            Some(SnapshotFormat::Frames) => (RecordFormat::FRAMES, Some(FrameEncoder::new())),
            None => (RecordFormat::PLAIN, None),
        };
        self.keyspace.begin_snapshot(records, &self.policy, env.now_ms);
        if format.is_none() {
            self.keyspace.digest_instead(&if env.id == 0 { env.shared.library_codes() } else { Vec::new() });
        }
        env.shared.counters.snapshot_parts.fetch_add(1, Ordering::Relaxed);
        self.snapshots.sending = Some(ActiveSnapshot {
            id,
            encoder,
            unacknowledged: 0,
            started_ms: env.now_ms,
            keys: self.key_count() as u64,
            granted_ms: env.now_ms,
            full_since_ms: None,
            waiting: None,
            counted: SnapshotStats::default(),
        });
        tasks.spawn(send(core, id));
    }

    /// Aborts a snapshot, whether or not it has started.
    pub(crate) fn abort_snapshot(&mut self, env: &Env, counters: &mut Counters, id: u64) {
        self.snapshots.aborted = self.snapshots.aborted.max(Some(id));
        if self.snapshots.sending.as_ref().is_some_and(|sending| sending.id <= id) {
            self.end_snapshot(env, counters);
        }
    }

    /// Runs one bounded step of the snapshot.
    fn snapshot_turn(&mut self, env: &Env, gates: Gates, metrics: &mut Metrics, io: &mut ShardIo, id: u64) -> Turn {
        let Some(sending) = self.snapshots.sending.as_mut().filter(|sending| sending.id == id) else {
            return Turn::Over;
        };
        if self.keyspace.digest().is_some() {
            return self.digest_turn(env, gates, metrics, io, id);
        }
        if sending.unacknowledged >= MAX_UNACKNOWLEDGED_BYTES {
            let Some(core) = env.core.upgrade() else { return Turn::Over };
            let (sender, receiver) = core.tasks.oneshot();
            sending.waiting = Some(sender);
            return Turn::Wait(receiver);
        }
        let chunk = match self.keyspace.take_chunk() {
            Some(chunk) => chunk,
            None => {
                let walk = self.keyspace.snapshot_some(TURN_BYTES);
                match (walk, self.keyspace.take_chunk()) {
                    (_, Some(chunk)) => chunk,
                    (Walk::More, None) if self.keyspace.snapshot_awaits_table() => return Turn::After(MAX_SLEEP),
                    (Walk::More, None) => return self.next_turn(gates, metrics),
                    (Walk::Done, None) => {
                        self.snapshots.last_took_ms = Some(env.now_ms.saturating_sub(sending.started_ms));
                        post_chunk(io, Chunk { last: true, ..empty_chunk(id, env.id) });
                        self.end_snapshot(env, &mut metrics.stats.counters);
                        return Turn::Over;
                    }
                }
            }
        };
        let delay = key_delay(env.config.rdb_key_save_delay, chunk.records, env.shards());
        post_chunk(io, sending.encode(env.id, chunk));
        sending.count(self.keyspace.snapshot_stats(), &mut metrics.stats.counters);
        if gates.log_backpressure {
            // Throttled writers may be able to resume.
            io.tick_again();
        }
        if delay.is_zero() { self.next_turn(gates, metrics) } else { Turn::After(delay) }
    }

    /// Runs one bounded step of a digest. It queues no records, so it never holds writers back.
    fn digest_turn(&mut self, env: &Env, gates: Gates, metrics: &mut Metrics, io: &mut ShardIo, id: u64) -> Turn {
        let keys_before = self.keyspace.snapshot_stats().keys;
        if self.keyspace.snapshot_some(TURN_BYTES) == Walk::Done {
            send_to_control(io, ControlRequest::Digested { id, digest: self.keyspace.digest().unwrap_or_default() });
            self.end_snapshot(env, &mut metrics.stats.counters);
            return Turn::Over;
        }
        let keys = self.keyspace.snapshot_stats().keys - keys_before;
        match key_delay(env.config.rdb_key_save_delay, keys, env.shards()) {
            Duration::ZERO if self.keyspace.snapshot_awaits_table() => Turn::After(MAX_SLEEP),
            Duration::ZERO => self.next_turn(gates, metrics),
            delay => Turn::After(delay),
        }
    }

    /// Decides whether the snapshot sleeps before its next turn.
    fn next_turn(&self, gates: Gates, metrics: &Metrics) -> Turn {
        let is_ahead = self.keyspace.queued_bytes() < FULL_SPEED_BYTES && !gates.log_backpressure;
        let idle = metrics.idle_nanoseconds();
        if is_ahead && idle < IDLE_THRESHOLD.as_nanos() as u64 { Turn::AfterRest } else { Turn::Again }
    }

    /// Drops the running snapshot, if any.
    fn end_snapshot(&mut self, env: &Env, counters: &mut Counters) {
        let Some(mut sending) = self.snapshots.sending.take() else { return };
        env.shared.counters.snapshot_parts.fetch_sub(1, Ordering::Relaxed);
        sending.count(self.keyspace.snapshot_stats(), counters);
        self.upkeep.discard(env, self.keyspace.end_snapshot());
    }

    /// Throttles writers, or abandons the snapshot, if its queue is too long. Runs at the end of each tick during a
    /// snapshot.
    pub(crate) fn check_snapshot_backlog(
        &mut self,
        env: &Env,
        gates: &mut Gates,
        counters: &mut Counters,
        io: &mut ShardIo,
    ) {
        let Some(sending) = &mut self.snapshots.sending else { return };
        let full_since_ms = sending.full_since_ms.take().unwrap_or(env.now_ms);
        if !self.keyspace.snapshot_backlogged() {
            return;
        }
        let queued = self.keyspace.queued_bytes();
        let (is_over, is_full) = (exceeds_output_limit(env, queued), is_queue_full(env, queued));
        let waits = match audience(env) {
            Audience::Ordinary => !is_over && self.snapshots.awaits_consumer(env.now_ms, is_full),
            Audience::Needed => true,
            Audience::Spare if is_over || is_full => {
                sending.full_since_ms = Some(full_since_ms);
                io.wake_within(SPARE_POLL);
                env.now_ms.abs_diff(full_since_ms) < MAX_SPARE_WAIT_MS
            }
            Audience::Spare => false,
        };
        if waits {
            gates.log_backpressure = true;
        } else if is_over {
            self.abandon_snapshot(env, counters, io, "'client-output-buffer-limit replica'");
        } else if is_full {
            self.abandon_snapshot(env, counters, io, "the headroom");
        }
    }

    /// Throttles writers if the last write has filled the snapshot's queue. A short command such as APPEND copies its
    /// key's whole value, so one tick could otherwise copy all data.
    #[inline]
    pub(crate) fn throttle_for_snapshot(&self, env: &Env, gates: &mut Gates) {
        if self.keyspace.snapshot_backlogged() {
            gates.log_backpressure |=
                self.snapshot_holds_writers(env) || is_queue_full(env, self.keyspace.queued_bytes());
        }
    }

    /// Returns whether throttled writers must keep waiting for the snapshot.
    pub(super) fn snapshot_holds_writers(&self, env: &Env) -> bool {
        let queued = self.keyspace.queued_bytes();
        queued >= BACKLOG_BYTES - BACKLOG_BYTES / 8
            && match audience(env) {
                Audience::Ordinary => self.snapshots.awaits_consumer(env.now_ms, is_queue_full(env, queued)),
                Audience::Needed => true,
                Audience::Spare => {
                    self.keyspace.snapshot_backlogged()
                        && (exceeds_output_limit(env, queued) || is_queue_full(env, queued))
                }
            }
    }

    /// Returns the progress of the running snapshot. A digest is not reported, because it is no save.
    pub(crate) fn snapshot_info(&self, now_ms: u64) -> Option<SnapshotInfo> {
        let sending = self.snapshots.sending.as_ref().filter(|_| self.keyspace.digest().is_none())?;
        let running_s = now_ms.saturating_sub(sending.started_ms) / 1000;
        Some(SnapshotInfo { running_s, keys_written: self.keyspace.snapshot_stats().keys, keys: sending.keys })
    }

    #[cold]
    fn abandon_snapshot(&mut self, env: &Env, counters: &mut Counters, io: &mut ShardIo, limit: &str) {
        let Some(sending) = &self.snapshots.sending else { return };
        let id = sending.id;
        warn!(
            "A snapshot was abandoned: writes outran it by more than {limit} allows. \
             Replicas will request a new one; raise the limit if they, or the disk, take snapshots slowly."
        );
        self.abort_snapshot(env, counters, id);
        send_to_control(io, ControlRequest::SnapshotFailed { id, error: "writes are too far ahead of it".to_owned() });
    }
}

fn audience(env: &Env) -> Audience {
    Audience::ALL[usize::from(env.shared.replication.snapshot_audience.load(Ordering::Relaxed))]
}

/// Returns whether a shard has queued more than its share of `client-output-buffer-limit replica`.
fn exceeds_output_limit(env: &Env, queued_bytes: usize) -> bool {
    let limit = env.config.client_output_buffer_limit.replica.hard_bytes / env.shared.active_shards() as u64;
    limit > 0 && queued_bytes as u64 > limit
}

/// Returns whether a shard has queued more than the node can spare.
fn is_queue_full(env: &Env, queued_bytes: usize) -> bool {
    queued_bytes > (Headroom::now().half() / env.shared.active_shards()).max(BACKLOG_BYTES)
}

/// Returns how long one of several parallel shards sleeps after `keys` keys, so that the node as a whole takes
/// `delay_us` longer per key.
pub(super) fn key_delay(delay_us: i32, keys: u64, shards: usize) -> Duration {
    Duration::from_micros(u64::try_from(delay_us).unwrap_or(0).saturating_mul(keys).saturating_mul(shards as u64))
}

fn post_chunk(io: &mut ShardIo, chunk: Chunk) {
    io.post(CONTROL, Message::Chunk(Box::new(chunk)));
}

fn empty_chunk(id: u64, shard: usize) -> Chunk {
    Chunk { id, shard, db: 0, open: false, data: Bytes::new(), last: false }
}
