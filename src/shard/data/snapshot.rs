//! This core's part of a snapshot, on its way to the replication executor.
//!
//! A task of its own writes segments down and sends chunks, a bounded piece of work between two ticks. While commands come in it rests between its
//! turns, so that they and the rest of the machine (which has the snapshot to send, perhaps to load) keep most of the time. What writers are ahead
//! of it with waits in the keyspace.
//!
//! Invariants
//! - bytes that were sent and are not granted back are less than [`CREDIT_BYTES`] and one chunk
//! - while more than [`BACKLOG_BYTES`](crate::keyspace::BACKLOG_BYTES) wait to be sent, writers wait with them; but only as long as the consumer
//!   takes something now and then ([`PATIENCE_MS`]). If it does not, they go on, and the snapshot is given up when its share of the output limit for replicas is reached
//! - the last message of a snapshot says so; of one that was given up or aborted none does
//! - identifiers of snapshots rise: one that was aborted before it began never begins

use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tracing::warn;

use crate::keyspace::{BACKLOG_BYTES, SnapshotChunk, SnapshotStats, Walk};
use crate::observe::info::SnapshotInfo;
use crate::rdb::frame::{Contents, FrameEncoder};
use crate::rdb::{Compression, Pieces};
use crate::runtime::task::{Receiver, Sender};
use crate::runtime::{Core, REPLICATION};
use crate::shard::control::Control;
use crate::shard::{Message, Shard, ShardIo};
use crate::snapshot::{Chunk, SnapshotFormat};

/// Bytes of chunks that may be on their way to the consumer, or with it.
pub const CREDIT_BYTES: usize = 1 << 20;

/// Bytes of records that one turn writes down: some tens of microseconds.
const TURN_BYTES: usize = 16 << 10;

/// While commands run, the snapshot rests for so many times as long as a turn has taken: it gets an eighth of the time.
const REST_TURNS: u32 = 7;

/// After so long without a command there is nobody to rest for. Clients that share a processor with the snapshot's reader or other nodes may not get
/// to ask anything for some milliseconds.
const IDLE: Duration = Duration::from_millis(10);

/// The longest rest: a turn may have taken long only because another thread had the processor.
const MAX_REST: Duration = Duration::from_millis(1);

/// From so many bytes that wait to be sent on it does not rest: writers are ahead of it.
const RESTLESS_BYTES: usize = BACKLOG_BYTES / 4;

/// How long writers wait for a consumer that takes nothing.
const PATIENCE_MS: u64 = 300;

/// Sending the snapshot that runs.
struct Sending {
    id: u64,
    encoder: Option<FrameEncoder>,
    /// Bytes sent and not granted back.
    unacknowledged: usize,
    started_ms: u64,
    /// Keys at the cut.
    keys: u64,
    /// When the consumer last took something.
    granted_ms: u64,
    /// The task, while it waits for credit.
    waiting: Option<Sender<()>>,
    /// What the counters have of it.
    counted: SnapshotStats,
}

/// What this core knows of snapshots.
#[derive(Default)]
pub struct Snapshots {
    sending: Option<Sending>,
    /// No snapshot up to this one is wanted.
    pub aborted: Option<u64>,
    /// How long the last one took that was sent whole.
    last_took_ms: Option<u64>,
}

impl Snapshots {
    pub fn is_running(&self) -> bool {
        self.sending.is_some()
    }
}

/// What becomes of the task after a turn.
enum Turn {
    /// In the next tick.
    Again,
    /// When clients have had their share of the time.
    AfterRest,
    /// `rdb-key-save-delay`.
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
    /// Makes this moment the cut of a snapshot, and begins to send what was there. The caller holds all locks.
    pub fn begin_snapshot(&mut self, id: u64, format: SnapshotFormat) {
        let Some((core, tasks)) = self.executor() else {
            return; // the executor is ending
        };
        if self.data.snapshots.aborted.is_some_and(|aborted| id <= aborted) {
            return;
        }
        self.end_snapshot();
        let (compression, pieces, encoder) = match format {
            SnapshotFormat::Rdb => (Compression::from_directive(self.config.rdbcompression), Pieces::Whole, None),
            SnapshotFormat::Frames => (Compression::None, Pieces::Parts, Some(FrameEncoder::new())),
        };
        self.data.keyspace.begin_snapshot(compression, pieces, &self.data.policy, self.now_ms);
        self.data.snapshots.sending = Some(Sending {
            id,
            encoder,
            unacknowledged: 0,
            started_ms: self.now_ms,
            keys: self.key_count() as u64,
            granted_ms: self.now_ms,
            waiting: None,
            counted: SnapshotStats::default(),
        });
        tasks.spawn(send(core, id));
    }

    /// The consumer has taken so many bytes of a snapshot.
    pub fn grant_snapshot(&mut self, id: u64, bytes: usize) {
        let now_ms = self.now_ms;
        let Some(sending) = self.data.snapshots.sending.as_mut().filter(|sending| sending.id == id) else {
            return; // sent, or aborted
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

    /// Nobody wants a snapshot any more, whether it has begun or not.
    pub fn abort_snapshot(&mut self, id: u64) {
        self.data.snapshots.aborted = self.data.snapshots.aborted.max(Some(id));
        if self.data.snapshots.sending.as_ref().is_some_and(|sending| sending.id <= id) {
            self.end_snapshot();
        }
    }

    /// One bounded piece of work for the snapshot.
    fn snapshot_turn(&mut self, io: &mut ShardIo, id: u64) -> Turn {
        let Some(sending) = self.data.snapshots.sending.as_mut().filter(|sending| sending.id == id) else {
            return Turn::Over;
        };
        if sending.unacknowledged >= CREDIT_BYTES {
            let Some(core) = self.core.upgrade() else { return Turn::Over };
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
                        self.data.snapshots.last_took_ms = Some(self.now_ms.saturating_sub(sending.started_ms));
                        self.post_chunk(io, Chunk { last: true, ..empty(id, self.id) });
                        self.end_snapshot();
                        return Turn::Over;
                    }
                }
            }
        };
        let delay = key_delay(self.config.rdb_key_save_delay, chunk.records, self.shards());
        self.send_chunk(io, chunk);
        self.count_snapshot();
        if self.gates.behind {
            // Writers may go on.
            io.tick_again();
        }
        if delay.is_zero() { self.next_turn() } else { Turn::After(delay) }
    }

    /// When the snapshot goes on.
    fn next_turn(&mut self) -> Turn {
        let is_ahead = self.data.keyspace.queued_bytes() < RESTLESS_BYTES && !self.gates.behind;
        let idle = self.metrics.idle_nanoseconds();
        if is_ahead && idle < IDLE.as_nanos() as u64 { Turn::AfterRest } else { Turn::Again }
    }

    fn send_chunk(&mut self, io: &mut ShardIo, chunk: SnapshotChunk) {
        let shard = self.id;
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

    /// Forgets the snapshot that runs, if one does.
    fn end_snapshot(&mut self) {
        self.count_snapshot();
        if self.data.snapshots.sending.take().is_some() {
            let garbage = self.data.keyspace.end_snapshot();
            self.discard(garbage);
        }
    }

    /// Adds to the counters what the snapshot has done since the last time.
    fn count_snapshot(&mut self) {
        let Some(sending) = &mut self.data.snapshots.sending else { return };
        let now = self.data.keyspace.snapshot_stats();
        let before = std::mem::replace(&mut sending.counted, now);
        let counters = &mut self.metrics.stats.counters;
        counters.snapshot_walked_segments += now.walked_segments - before.walked_segments;
        counters.snapshot_forced_keys += now.forced_keys - before.forced_keys;
        counters.snapshot_bytes += now.bytes - before.bytes;
    }

    /// At the end of a tick while a snapshot runs: whether writers are too far ahead of it.
    pub(in crate::shard) fn tend_snapshot(&mut self, io: &mut ShardIo) {
        if !self.data.keyspace.snapshot_backlogged() {
            return;
        }
        let queued = self.data.keyspace.queued_bytes();
        let limit = self.config.client_output_buffer_limit.replica.hard_bytes / self.shared.active_shards() as u64;
        if limit > 0 && queued as u64 > limit {
            self.give_up_snapshot(io);
        } else if self.snapshot_holds_writers() {
            self.gates.behind = true;
        }
    }

    /// Whether writers that were held back have to wait on for the snapshot.
    pub(super) fn snapshot_holds_writers(&self) -> bool {
        let Some(sending) = &self.data.snapshots.sending else { return false };
        let patient = self.now_ms.saturating_sub(sending.granted_ms) < PATIENCE_MS;
        patient && self.data.keyspace.queued_bytes() >= BACKLOG_BYTES - BACKLOG_BYTES / 8
    }

    /// How far the snapshot is that runs.
    pub(in crate::shard) fn snapshot_info(&self) -> Option<SnapshotInfo> {
        let sending = self.data.snapshots.sending.as_ref()?;
        let running_s = self.now_ms.saturating_sub(sending.started_ms) / 1000;
        Some(SnapshotInfo { running_s, keys_written: self.data.keyspace.snapshot_stats().keys, keys: sending.keys })
    }

    pub(in crate::shard) fn last_snapshot_s(&self) -> Option<u64> {
        self.data.snapshots.last_took_ms.map(|ms| ms / 1000)
    }

    #[cold]
    fn give_up_snapshot(&mut self, io: &mut ShardIo) {
        let Some(sending) = &self.data.snapshots.sending else { return };
        let id = sending.id;
        warn!(
            "A snapshot was given up: writes are ahead of it by more than 'client-output-buffer-limit replica' allows. \
             Replicas will ask for another one; raise the limit if they take them too slowly."
        );
        self.abort_snapshot(id);
        self.tell_replication(io, Control::SnapshotFailed { id, error: "writes are too far ahead of it".to_owned() });
    }
}

/// How long one of several cores that work side by side waits after `keys`, so that the node takes `delay_us` more for each.
pub(super) fn key_delay(delay_us: i32, keys: u64, cores: usize) -> Duration {
    Duration::from_micros(u64::try_from(delay_us).unwrap_or(0).saturating_mul(keys).saturating_mul(cores as u64))
}

fn empty(id: u64, shard: usize) -> Chunk {
    Chunk { id, shard, db: 0, records: 0, open: false, data: Bytes::new(), last: false }
}
