//! Produces this shard's part of a snapshot and streams it to the control executor. Applies `rdbcompression`.
//! `keyspace/snapshot/mod.rs` preserves the data as of the snapshot's start, and `snapshot/assembly.rs` joins the
//! parts.
//!
//! A dedicated task serialises hash table segments and sends chunks. It does a bounded amount of work (a turn) between
//! two ticks. `snapshot/pace.rs` decides how long it sleeps between turns. A write to a key that the task has not
//! reached yet first serialises the old value. The shard keeps those records, compressed as they will be sent, until the
//! readers take them.
//!
//! Invariants
//! - Unacknowledged bytes stay below [`MAX_UNACKNOWLEDGED_BYTES`] plus one chunk.
//! - Kept records are memory in transit. Writers wait only while they are at the bound of `snapshot/bound.rs`.
//!   That bound is zero on a replica while the snapshot's cold values keep it from spilling.
//! - The last chunk of a complete snapshot is marked as last. An abandoned or aborted snapshot has no such chunk.
//! - Snapshot ids increase. A snapshot that is aborted before it starts never starts.

use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tracing::warn;

use super::Data;
use crate::base::swarm::{rare_path, threshold};
use crate::base::transit::{self, Headroom};
use crate::base::write_waits::WaitReason;
use crate::base::{clock, sys};
use crate::keyspace::{BACKLOG_BYTES, SnapshotChunk, SnapshotStats, Walk};
use crate::observe::info::SnapshotInfo;
use crate::observe::stats::Counters;
use crate::rdb::frame::{BatchMetadata, FrameEncoder};
use crate::rdb::{Compression, Record, RecordFormat};
use crate::runtime::task::{Receiver, Sender};
use crate::runtime::{CONTROL, Core};
use crate::shard::control::ControlRequest;
use crate::shard::pipeline::admission::Gates;
use crate::shard::pipeline::metrics::Metrics;
use crate::shard::role::Role;
use crate::shard::{Env, Message, Shard, ShardIo, send_to_control};
use crate::snapshot::bound::max_kept_bytes;
use crate::snapshot::pace::{MAX_SLEEP, Pace};
use crate::snapshot::sprint::Sprints;
use crate::snapshot::walks::Walks;
use crate::snapshot::{Audience, Chunk, SnapshotFormat};
use crate::tier;

/// Maximum chunk bytes in flight to, or held by, the consumer.
pub(crate) const MAX_UNACKNOWLEDGED_BYTES: usize = 1 << 20;

/// Record bytes that the snapshot task serialises before it yields: some tens of microseconds of work.
const TURN_BYTES: usize = 16 << 10;
/// A repair is short, and a node is missing until it ends. It takes a whole chunk per turn, and never sleeps.
const REPAIR_TURN_BYTES: usize = 64 << 10;

/// Records in the keyspace's queue at which writers are outrunning the snapshot. The task then stops sleeping, and each
/// tick encodes up to [`MAX_ENCODED_PER_TICK`] chunks.
const FULL_SPEED_BYTES: usize = BACKLOG_BYTES / 4;
const MAX_ENCODED_PER_TICK: usize = 16;

/// How often the bound is checked while writers wait at it.
const BOUND_POLL: Duration = Duration::from_millis(10);

/// Puts records into the form in which the control executor takes them.
pub(super) struct ChunkEncoder {
    frames: Option<FrameEncoder>,
    /// Whether the last chunk ends in the middle of a record.
    is_mid_record: bool,
}

impl ChunkEncoder {
    pub(super) fn new(frames: Option<FrameEncoder>) -> ChunkEncoder {
        ChunkEncoder { frames, is_mid_record: false }
    }

    /// Returns the chunk for snapshot `id`, and its memory.
    pub(super) fn encode(&mut self, id: u64, shard: usize, chunk: SnapshotChunk) -> (Chunk, usize) {
        let SnapshotChunk { db, records, slots, open, bytes, .. } = chunk;
        let continues = std::mem::replace(&mut self.is_mid_record, open) || Record::begins_with_part(&bytes);
        let keys = records.saturating_sub(continues.into());
        let data = match &mut self.frames {
            None => bytes,
            Some(encoder) => encoder.encode(&BatchMetadata { db: db as u16, slots, records }, &bytes),
        };
        let memory = data.capacity();
        (Chunk { db, open, keys, data: transit::share(memory, data), ..empty_chunk(id, shard) }, memory)
    }
}

/// State of the snapshot being sent.
struct ActiveSnapshot {
    id: u64,
    is_repair: bool,
    /// `None` for a repair or a digest, during which no slot moves.
    walks: Option<Walks>,
    encoder: ChunkEncoder,
    /// Encoded chunks that have not been sent, and their memory.
    encoded: VecDeque<(Chunk, usize)>,
    encoded_bytes: usize,
    /// The bound on the kept records, as of the last tick.
    max_kept_bytes: usize,
    /// Bytes sent but not yet acknowledged.
    unacknowledged: usize,
    started_ms: u64,
    /// Number of keys when the snapshot started.
    keys: u64,
    /// When the snapshot's consumer last acknowledged bytes.
    granted_ms: u64,
    /// Since when the kept records have been at their bound.
    full_since_ms: Option<u64>,
    /// Wakes the snapshot task, if it is waiting for the consumer to acknowledge bytes, or for the other walks.
    waiting: Option<Sender<()>>,
    /// The statistics already added to the shard's counters.
    counted: SnapshotStats,
}

impl ActiveSnapshot {
    fn wait(&mut self, env: &Env) -> Turn {
        let Some(core) = env.core.upgrade() else { return Turn::Over };
        let (sender, receiver) = core.tasks.oneshot();
        self.waiting = Some(sender);
        Turn::Wait(receiver)
    }

    fn wake(&mut self) {
        if let Some(task) = self.waiting.take() {
            task.send(());
        }
    }

    /// Reports that this shard's walk is done. Returns whether its part of the snapshot is complete.
    fn finish_walk(&mut self, env: &Env, io: &mut ShardIo) -> bool {
        let Some(walks) = &mut self.walks else { return true };
        if walks.finish_own(env.shards()) {
            let wake = |shard: &mut Shard, _: &mut ShardIo| {
                if let Some(sending) = &mut shard.data.snapshots.sending {
                    sending.wake();
                }
            };
            (0..env.shards()).filter(|to| *to != env.id).for_each(|to| io.post(to, Message::Question(Box::new(wake))));
        }
        walks.are_all_done(env.shards())
    }

    /// Encodes a chunk for the snapshot's consumer, and queues it for sending.
    fn encode(&mut self, shard: usize, chunk: SnapshotChunk) {
        let (chunk, memory) = self.encoder.encode(self.id, shard, chunk);
        self.encoded_bytes += memory;
        self.encoded.push_back((chunk, memory));
    }

    /// Sends up to `max_chunks` encoded chunks, as far as the consumer has room. Returns the number of their records.
    fn send_encoded(&mut self, io: &mut ShardIo, max_chunks: usize) -> u64 {
        let (mut chunks, mut records) = (0, 0);
        while chunks < max_chunks
            && self.unacknowledged < threshold!(MAX_UNACKNOWLEDGED_BYTES)
            && let Some((chunk, memory)) = self.encoded.pop_front()
        {
            self.encoded_bytes -= memory;
            self.unacknowledged += chunk.data.len();
            (chunks, records) = (chunks + 1, records + chunk.keys.max(1));
            post_chunk(io, chunk);
        }
        records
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
    /// The CPU time of the snapshot task that the balancer has not seen yet.
    cpu_time: Duration,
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
        if sending.unacknowledged < threshold!(MAX_UNACKNOWLEDGED_BYTES) {
            sending.wake();
        }
    }

    pub(crate) fn allows_slot_moves(&self) -> bool {
        self.sending.as_ref().is_none_or(|sending| sending.walks.is_some())
    }

    /// Records that keys which the snapshot has yet to write have left for another shard.
    pub(super) fn on_keys_sent(&self) {
        rare_path!("slots move during a snapshot");
        self.sending.iter().flat_map(|sending| &sending.walks).for_each(Walks::on_keys_sent);
    }

    /// Resumes the walk after such keys have arrived.
    pub(super) fn on_keys_received(&mut self) {
        if let Some(sending) = &mut self.sending {
            if let Some(walks) = &mut sending.walks {
                walks.on_keys_received();
            }
            if sending.unacknowledged == 0 {
                sending.granted_ms = clock::steady_ms();
            }
            sending.wake();
        }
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
    /// After `rdb-key-save-delay`, or when a lent table or a cold window may be back.
    After(Duration),
    Wait(Receiver<()>),
    Over,
}

async fn send(core: Rc<Core<Shard>>, id: u64, mut sprints: Option<Sprints>) {
    // CPU time leaves out the time for which the thread was preempted.
    let cpu_time = || sys::thread_cpu_time().unwrap_or_default();
    let (mut pace, mut ended_at, mut ended_cpu) = (Pace::default(), Instant::now(), cpu_time());
    loop {
        let began_cpu = cpu_time();
        let mut own_since = ended_cpu;
        let (turn, commands) = core.with(|shard, io| {
            if Duration::from_nanos(shard.metrics.idle_nanoseconds()) < ended_at.elapsed() {
                pace.note_commands(began_cpu.saturating_sub(ended_cpu));
                own_since = began_cpu;
            }
            let mut turn = shard.data.snapshot_turn(&shard.env, shard.gates, &mut shard.metrics, io, id);
            shard.data.fetch_for_snapshot();
            if matches!(turn, Turn::Again | Turn::AfterRest) && shard.data.keyspace.snapshot_awaits_tier() {
                turn = Turn::After(MAX_SLEEP / 4);
            }
            (turn, shard.metrics.stats.counters.commands_processed)
        });
        (ended_at, ended_cpu) = (Instant::now(), cpu_time());
        core.with(|shard, _| shard.data.snapshots.cpu_time += ended_cpu.saturating_sub(own_since));
        let is_sprint = sprints.as_mut().is_some_and(|sprints| sprints.is_on(clock::lease_us(), commands));
        match turn {
            Turn::Again => core.tasks.turn().await,
            Turn::AfterRest if is_sprint => core.tasks.turn().await,
            Turn::AfterRest => match pace.sleep_after(ended_cpu.saturating_sub(began_cpu)) {
                Some(sleep) => core.tasks.sleep(sleep).await,
                None => core.tasks.turn().await,
            },
            Turn::After(delay) => core.tasks.sleep(delay).await,
            Turn::Wait(credit) => drop(credit.await),
            Turn::Over => return,
        }
    }
}

impl Data {
    /// Starts sending a point-in-time snapshot of the current data. The caller holds all locks. Without `output`,
    /// the snapshot yields only a digest.
    pub(crate) fn begin_snapshot(
        &mut self,
        env: &Env,
        counters: &mut Counters,
        id: u64,
        output: Option<(SnapshotFormat, &Walks)>,
    ) {
        let Some((core, tasks)) = env.executor() else {
            return; // the executor is stopping
        };
        if self.snapshots.aborted.is_some_and(|aborted| id <= aborted) {
            return;
        }
        self.end_snapshot(env, counters);
        let (format, walks) = output.unzip();
        let compression = Compression::from_directive(env.config.rdbcompression);
        let (records, encoder) = match format {
            Some(SnapshotFormat::Rdb(dialect)) => (RecordFormat { compression, dialect, ..RecordFormat::PLAIN }, None),
            Some(SnapshotFormat::Frames) => (RecordFormat::FRAMES, Some(FrameEncoder::new())),
            Some(SnapshotFormat::FramesWithPieces | SnapshotFormat::Selection) => {
                (RecordFormat { splits_strings: true, ..RecordFormat::FRAMES }, Some(FrameEncoder::new()))
            }
            None => (RecordFormat::PLAIN, None),
        };
        self.keyspace.begin_snapshot(records, &self.policy, env.now.steady_ms);
        let is_repair = format == Some(SnapshotFormat::Selection);
        if is_repair {
            self.keyspace.await_selection();
        }
        if format.is_none() {
            self.keyspace.digest_instead(&if env.id == 0 { env.shared.library_codes() } else { Vec::new() });
        }
        let sprints = encoder.is_some().then(|| Sprints::new(clock::lease_us(), counters.commands_processed));
        env.shared.counters.snapshot_parts.fetch_add(1, Ordering::Relaxed);
        self.snapshots.sending = Some(ActiveSnapshot {
            id,
            is_repair,
            walks: walks.filter(|_| !is_repair).cloned(),
            encoder: ChunkEncoder::new(encoder),
            encoded: VecDeque::new(),
            encoded_bytes: 0,
            max_kept_bytes: max_kept_bytes(Headroom::now(), env.shared.active_shards()),
            unacknowledged: 0,
            started_ms: env.now.steady_ms,
            keys: self.key_count() as u64,
            granted_ms: env.now.steady_ms,
            full_since_ms: None,
            waiting: None,
            counted: SnapshotStats::default(),
        });
        tasks.spawn(send(core, id, sprints));
    }

    /// Returns the CPU time that snapshots have taken since the last call.
    pub(crate) fn take_snapshot_time(&mut self) -> Duration {
        std::mem::take(&mut self.snapshots.cpu_time)
    }

    /// Gives snapshot `id` the names of its keys, unless it has ended.
    pub(crate) fn select_keys(&mut self, id: u64, names: &[Bytes]) {
        if self.snapshots.sending.as_ref().is_some_and(|sending| sending.id == id) {
            self.keyspace.select_keys(names);
        }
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
        if sending.unacknowledged >= threshold!(MAX_UNACKNOWLEDGED_BYTES) {
            return sending.wait(env);
        }
        if sending.encoded.is_empty() {
            let turn_bytes = if sending.is_repair { REPAIR_TURN_BYTES } else { threshold!(TURN_BYTES) };
            let (walk, chunk) = match self.keyspace.take_chunk() {
                Some(chunk) => (Walk::More, Some(chunk)),
                None => (self.keyspace.snapshot_some(turn_bytes), self.keyspace.take_chunk()),
            };
            match (walk, chunk) {
                (_, Some(chunk)) => sending.encode(env.id, chunk),
                (Walk::More, None) if self.keyspace.snapshot_awaits_table() => return Turn::After(MAX_SLEEP),
                (Walk::More, None) => return self.next_turn(gates),
                (Walk::Done, None) if !sending.finish_walk(env, io) => return sending.wait(env),
                (Walk::Done, None) => {
                    self.snapshots.last_took_ms = Some(env.now.steady_ms.saturating_sub(sending.started_ms));
                    post_chunk(io, Chunk { last: true, ..empty_chunk(id, env.id) });
                    self.end_snapshot(env, &mut metrics.stats.counters);
                    return Turn::Over;
                }
            }
        }
        let max_chunks = if env.config.rdb_key_save_delay > 0 { 1 } else { usize::MAX };
        let delay = key_delay(env.config.rdb_key_save_delay, sending.send_encoded(io, max_chunks), env.shards());
        sending.count(self.keyspace.snapshot_stats(), &mut metrics.stats.counters);
        if gates.writers_wait.is_some() {
            // Throttled writers may be able to resume.
            io.tick_again();
        }
        if delay.is_zero() { self.next_turn(gates) } else { Turn::After(delay) }
    }

    /// Runs one bounded step of a digest. It queues no records, so it never holds writers back.
    fn digest_turn(&mut self, env: &Env, gates: Gates, metrics: &mut Metrics, io: &mut ShardIo, id: u64) -> Turn {
        let keys_before = self.keyspace.snapshot_stats().keys;
        if self.keyspace.snapshot_some(threshold!(TURN_BYTES)) == Walk::Done {
            send_to_control(io, ControlRequest::Digested { id, digest: self.keyspace.digest().unwrap_or_default() });
            self.end_snapshot(env, &mut metrics.stats.counters);
            return Turn::Over;
        }
        let keys = self.keyspace.snapshot_stats().keys - keys_before;
        match key_delay(env.config.rdb_key_save_delay, keys, env.shards()) {
            Duration::ZERO if self.keyspace.snapshot_awaits_table() => Turn::After(MAX_SLEEP),
            Duration::ZERO => self.next_turn(gates),
            delay => Turn::After(delay),
        }
    }

    /// Decides whether the snapshot sleeps before its next turn.
    fn next_turn(&self, gates: Gates) -> Turn {
        let is_ahead = self.keyspace.queued_bytes() < FULL_SPEED_BYTES && gates.writers_wait.is_none();
        let is_repair = self.snapshots.sending.as_ref().is_some_and(|sending| sending.is_repair);
        if is_ahead && !is_repair { Turn::AfterRest } else { Turn::Again }
    }

    /// Drops the running snapshot, if any.
    fn end_snapshot(&mut self, env: &Env, counters: &mut Counters) {
        let Some(mut sending) = self.snapshots.sending.take() else { return };
        env.shared.counters.snapshot_parts.fetch_sub(1, Ordering::Relaxed);
        sending.count(self.keyspace.snapshot_stats(), counters);
        self.upkeep.discard(env, self.keyspace.end_snapshot());
    }

    /// Encodes the records that writes have queued. At their bound, throttles writers or abandons the snapshot. Runs at
    /// the end of each tick during a snapshot.
    pub(crate) fn check_snapshot_backlog(
        &mut self,
        env: &Env,
        gates: &mut Gates,
        counters: &mut Counters,
        io: &mut ShardIo,
    ) {
        let Some(sending) = &mut self.snapshots.sending else { return };
        for _ in 0..MAX_ENCODED_PER_TICK {
            let is_outrun = self.keyspace.queued_bytes() >= FULL_SPEED_BYTES;
            let Some(chunk) = is_outrun.then(|| self.keyspace.take_chunk()).flatten() else { break };
            sending.encode(env.id, chunk);
        }
        let kept_bytes = self.keyspace.queued_bytes() + sending.encoded_bytes;
        // A primary evicts or refuses writes when it cannot spill. A replica can only wait, or it would keep growing.
        if env.role != Role::Primary && self.keyspace.snapshot_pins_extents() && tier::awaits_free_extents() {
            sending.max_kept_bytes = 0;
        } else if kept_bytes >= BACKLOG_BYTES || sending.max_kept_bytes == 0 {
            sending.max_kept_bytes = max_kept_bytes(Headroom::now(), env.shared.active_shards());
        }
        if kept_bytes < sending.max_kept_bytes {
            return sending.full_since_ms = None;
        }
        let waited_ms = env.now.steady_ms.abs_diff(*sending.full_since_ms.get_or_insert(env.now.steady_ms));
        if audience(env).is_awaited(waited_ms, env.now.steady_ms.saturating_sub(sending.granted_ms)) {
            gates.writers_wait = Some(WaitReason::Snapshot);
            io.wake_within(BOUND_POLL);
        } else {
            self.abandon_snapshot(env, counters, io);
        }
    }

    /// Throttles writers if the last write has filled the snapshot's queue. A short command such as APPEND copies its
    /// key's whole value, so one tick could otherwise copy all data.
    #[inline]
    pub(crate) fn throttle_for_snapshot(&self, gates: &mut Gates) {
        if self.snapshot_holds_writers() {
            gates.writers_wait = Some(WaitReason::Snapshot);
        }
    }

    /// Returns whether the records that are kept for the snapshot are at their bound.
    #[inline]
    pub(super) fn snapshot_holds_writers(&self) -> bool {
        let Some(sending) = &self.snapshots.sending else { return false };
        self.keyspace.queued_bytes() + sending.encoded_bytes >= sending.max_kept_bytes
    }

    /// Returns the progress of the running snapshot. A digest is not reported, because it is no save.
    pub(crate) fn snapshot_info(&self, now_ms: u64) -> Option<SnapshotInfo> {
        let sending = self.snapshots.sending.as_ref().filter(|_| self.keyspace.digest().is_none())?;
        let running_s = now_ms.saturating_sub(sending.started_ms) / 1000;
        Some(SnapshotInfo { running_s, keys_written: self.keyspace.snapshot_stats().keys, keys: sending.keys })
    }

    #[cold]
    fn abandon_snapshot(&mut self, env: &Env, counters: &mut Counters, io: &mut ShardIo) {
        warn!(
            "A snapshot was abandoned: the old values that it has yet to send fill half of the headroom, or the \
             tier's file. Replicas will request a new one. Lower maxmemory, or give the node more memory."
        );
        self.fail_snapshot(env, counters, io, "writes are too far ahead of it");
    }

    /// Fails a snapshot that lacks cold values, once the other shards have read all of theirs too.
    #[cold]
    pub(super) fn fail_unreadable_snapshot(&mut self, env: &Env, counters: &mut Counters, io: &mut ShardIo) {
        if self.snapshots.sending.as_mut().is_some_and(|sending| sending.finish_walk(env, io)) {
            self.fail_snapshot(env, counters, io, "a value in 'tier-dir' is unreadable");
        }
    }

    pub(super) fn fail_snapshot(&mut self, env: &Env, counters: &mut Counters, io: &mut ShardIo, error: &str) {
        let Some(id) = self.snapshots.sending.as_ref().map(|sending| sending.id) else { return };
        self.abort_snapshot(env, counters, id);
        send_to_control(io, ControlRequest::SnapshotFailed { id, error: error.to_owned() });
    }
}

fn audience(env: &Env) -> Audience {
    Audience::ALL[usize::from(env.shared.replication.snapshot_audience.load(Ordering::Relaxed))]
}

/// Returns how long one of several parallel shards sleeps after `keys` keys, so that the node as a whole takes
/// `delay_us` longer per key.
pub(super) fn key_delay(delay_us: i32, keys: u64, shards: usize) -> Duration {
    Duration::from_micros(u64::try_from(delay_us).unwrap_or(0).saturating_mul(keys).saturating_mul(shards as u64))
}

pub(super) fn post_chunk(io: &mut ShardIo, chunk: Chunk) {
    io.post(CONTROL, Message::Chunk(Box::new(chunk)));
}

pub(super) fn empty_chunk(id: u64, shard: usize) -> Chunk {
    Chunk { id, shard, db: 0, open: false, data: Bytes::new(), keys: 0, last: false }
}
