//! Full resync on the replica: moves the snapshot from the socket, optionally through a file, to all shards, and
//! installs it.
//!
//! Invariants
//! - Shards load into a separate keyspace, which replaces the live one on all shards at one moment, or on none.
//! - Nothing is loaded while commands of the previous stream are in flight.
//! - From when the old data is dropped until the new data is complete, the node has no position to resume from.
//! - Once the old data is dropped for a completely received snapshot, only damage in the snapshot ends the load early.
//! - The old data is neither dropped nor replaced before the guard has agreed.
//!
//! Stages: announced → deciding (size known) → receiving into a file → beginning on all shards → loading → installing.
//! A diskless load skips the file.

use std::path::Path;

use tracing::{info, warn};

use super::io::RECEIVE_BYTES;
use super::link::{Event, Position};
use super::load::{Loader, Summary};
use super::position_state::PositionState;
use super::spool::Spool;
use crate::base::clock;
use crate::base::random::random_hex;
use crate::config::DisklessLoad;
use crate::control::Replication;
use crate::control::replication::primary::Event as PrimaryEvent;
use crate::observe::replication::LoadingStatus;
use crate::shard::barrier::BarrierWork;
use crate::shard::limits::MAX_STRING_BYTES;
use crate::shard::orders::Order;
use crate::shard::role::Loading;
use crate::shard::{Message, ShardIo};

/// One full resynchronisation.
pub struct Sync {
    /// Distinguishes the shards' messages about this sync from those about another.
    id: u64,
    position: Option<Position>,
    stage: Stage,
    /// How clients are served meanwhile.
    mode: Loading,
    spool: Option<Spool>,
    /// Bytes that arrived before they could be processed.
    early: Vec<u8>,
    /// All bytes have been received.
    ended: bool,
    pub(super) loader: Loader,
    summary: Option<Summary>,
    size: Option<u64>,
    started_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Announced,
    /// Waiting for `waiting` shards to report their key counts.
    Deciding {
        waiting: usize,
        keys: usize,
        expired: usize,
    },
    /// Writing the snapshot to the spool file.
    Receiving,
    /// The node is shutting down, and keeps its data for the final snapshot.
    Postponed,
    /// Waiting for the barrier that starts the load.
    Beginning,
    Loading,
    /// Waiting for the barrier that installs the loaded data.
    Installing,
}

impl Sync {
    pub fn new(id: u64, position: Option<Position>, loader: Loader) -> Sync {
        Sync {
            id,
            position,
            stage: Stage::Announced,
            mode: Loading::No,
            spool: None,
            early: Vec::new(),
            ended: false,
            loader,
            summary: None,
            size: None,
            started_ms: 0,
        }
    }

    pub fn id(&self) -> u64 {
        self.id
    }

    /// Whether more snapshot bytes can be processed.
    pub fn wants_bytes(&self) -> bool {
        match self.stage {
            Stage::Announced | Stage::Receiving => true,
            Stage::Loading => self.spool.is_none() && !self.loader.is_full(),
            Stage::Deciding { .. } | Stage::Postponed | Stage::Beginning | Stage::Installing => false,
        }
    }

    /// Whether the shards are involved in this sync yet.
    pub(super) fn is_on_shards(&self) -> bool {
        matches!(self.stage, Stage::Beginning | Stage::Loading | Stage::Installing)
    }

    /// Whether the shards are loading a snapshot that has arrived whole.
    pub(super) fn is_whole_and_loading(&self) -> bool {
        self.ended && self.is_on_shards()
    }

    pub fn status(&self) -> Option<LoadingStatus> {
        self.is_on_shards().then(|| LoadingStatus {
            is_async: self.mode == Loading::Async,
            started_ms: self.started_ms,
            total_bytes: self.size.unwrap_or(0),
            loaded_bytes: self.loader.taken,
        })
    }
}

impl Replication {
    /// Starts a sync, because the primary has announced a snapshot for `position`.
    pub(super) fn on_sync_announced(&mut self, position: Option<Position>) {
        let config = &self.config;
        let databases = u16::try_from(config.databases).unwrap_or(u16::MAX);
        let loader = Loader::new(self.replica.applier.slots().clone(), databases, MAX_STRING_BYTES, config.rdbchecksum);
        self.replica.next_sync += 1;
        self.replica.sync = Some(Sync::new(self.replica.next_sync, position, loader));
    }

    /// Handles the start of the payload. Counts the local keys, which determine how it is loaded.
    pub(super) fn on_payload_start(&mut self, io: &mut ShardIo, size: Option<u64>) {
        let shards = io.shards();
        let Some(sync) = &mut self.replica.sync else { return };
        sync.size = size;
        sync.stage = Stage::Deciding { waiting: shards, keys: 0, expired: 0 };
        let id = sync.id;
        // The answer arrives before the first shard's count.
        self.look_for_watchers(io);
        for shard in 0..shards {
            io.post(shard, Message::order(Order::CountKeys { id }));
        }
    }

    /// Handles a shard's key count: `more` keys, of which about `due` have expired.
    pub(in crate::control) fn on_keys_counted(&mut self, io: &mut ShardIo, id: u64, more: usize, due: usize) {
        if let Some(sync) = self.replica.sync_of(id)
            && let Stage::Deciding { waiting, keys, expired } = &mut sync.stage
        {
            *waiting -= 1;
            *keys += more;
            *expired += due;
            self.sync_decide(io);
        }
    }

    /// Starts receiving to a file or loading, once all keys are counted and no command is in flight.
    pub(super) fn sync_decide(&mut self, io: &mut ShardIo) {
        let Some(sync) = &mut self.replica.sync else { return };
        let Stage::Deciding { waiting: 0, keys, expired } = sync.stage else { return };
        if !self.replica.applier.is_idle() {
            return;
        }
        let (size, ended, position, early) = (sync.size, sync.ended, sync.position.clone(), sync.early.clone());
        // Only the primary removes expired keys, so they pile up here while it is away.
        self.guard_snapshot(position.as_ref(), keys.saturating_sub(expired) as u64);
        if !self.guard_bytes(io, &early) || (ended && !self.guard_end(io)) {
            return;
        }
        let from_socket = match self.config.repl_diskless_load {
            DisklessLoad::Disabled => false,
            DisklessLoad::OnEmptyDb => keys == 0,
            DisklessLoad::Swapdb => true,
        };
        let to = if from_socket { "to parser" } else { "to disk" };
        match size {
            Some(size) => info!("MASTER <-> REPLICA sync: receiving {size} bytes from master {to}"),
            None => info!("MASTER <-> REPLICA sync: receiving streamed RDB from master with EOF {to}"),
        }
        if from_socket {
            return self.sync_load(io);
        }
        match Spool::create(Path::new("."), clock::unix_ms() / 1000) {
            Ok(spool) => {
                let Some(sync) = &mut self.replica.sync else { return };
                sync.spool = Some(spool);
                sync.stage = Stage::Receiving;
                let early = std::mem::take(&mut sync.early);
                self.sync_store(io, &early);
                self.sync_received(io);
                // Receiving was paused until the destination was known.
                self.receive(io);
            }
            Err(error) => {
                warn!("Opening the temp file needed for MASTER <-> REPLICA synchronization: {error}");
                self.drive_link(io, Event::Failed);
            }
        }
    }

    /// Handles received snapshot bytes.
    pub(super) fn sync_payload(&mut self, io: &mut ShardIo, bytes: &[u8]) {
        if self.guard_bytes(io, bytes) {
            self.sync_store(io, bytes);
        }
    }

    fn sync_store(&mut self, io: &mut ShardIo, bytes: &[u8]) {
        let Some(sync) = &mut self.replica.sync else { return };
        match (sync.stage, &mut sync.spool) {
            (Stage::Receiving, Some(spool)) => {
                if let Err(error) = spool.write(bytes) {
                    warn!(
                        "Write error or short write writing to the DB dump file needed for MASTER <-> REPLICA synchronization: {error}"
                    );
                    self.drive_link(io, Event::Failed);
                }
            }
            (Stage::Loading, None) => self.sync_feed(io, bytes),
            _ => sync.early.extend_from_slice(bytes),
        }
    }

    /// Handles the end of the snapshot's payload.
    pub(super) fn on_payload_end(&mut self, io: &mut ShardIo) {
        if self.guard_end(io)
            && let Some(sync) = &mut self.replica.sync
        {
            sync.ended = true;
            self.sync_received(io);
        }
    }

    /// Advances to the next stage if all bytes have reached the file or the shards.
    fn sync_received(&mut self, io: &mut ShardIo) {
        let Some(sync) = &mut self.replica.sync else { return };
        if !sync.ended {
            return;
        }
        match (sync.stage, &mut sync.spool) {
            (Stage::Receiving, Some(spool)) => match spool.rewind() {
                Ok(()) => self.sync_load(io),
                Err(error) => {
                    warn!("The temporary snapshot file cannot be read: {error}");
                    self.drive_link(io, Event::Failed);
                }
            },
            (Stage::Loading, None) => self.sync_finish(io),
            _ => {}
        }
    }

    // Loading

    /// Starts the load on all shards.
    fn sync_load(&mut self, io: &mut ShardIo) {
        let own_id = self.primary.machine.stream().history().id().to_owned();
        let Some(sync) = &mut self.replica.sync else { return };
        if self.shutdown.is_some() {
            sync.stage = Stage::Postponed;
            return;
        }
        // As in Redis, old data may be served only if it is an earlier state of the same history.
        let swaps = self.config.repl_diskless_load == DisklessLoad::Swapdb;
        let same = sync.position.as_ref().is_some_and(|position| position.id == own_id);
        sync.mode = if swaps && same { Loading::Async } else { Loading::Blocking };
        sync.stage = Stage::Beginning;
        sync.started_ms = clock::unix_ms();
        let (id, mode) = (sync.id, sync.mode);
        if !swaps {
            info!("MASTER <-> REPLICA sync: Flushing old data");
            self.forget_position(io, PositionState::Dropped);
        }
        self.barrier(
            io,
            BarrierWork::BeginLoading { id, mode, flushes: !swaps },
            Box::new(move |replication, io, _| replication.on_load_started(io, id)),
        );
    }

    /// Begins the load that a shutdown has postponed, if there is one.
    pub(in crate::control) fn resume_sync(&mut self, io: &mut ShardIo) {
        if self.replica.sync.as_ref().is_some_and(|sync| sync.stage == Stage::Postponed) {
            self.sync_load(io);
        }
    }

    /// Records that the data no longer belongs to any history.
    pub(super) fn forget_position(&mut self, io: &mut ShardIo, standing: PositionState) {
        self.data_replaced(io);
        self.replica.position_state = standing;
        self.update_resume_position();
        self.drive_primary(io, PrimaryEvent::NewHistory { id: random_hex(), offset: 0 });
    }

    /// Starts feeding the loader once all shards are ready.
    fn on_load_started(&mut self, io: &mut ShardIo, id: u64) {
        let Some(sync) = self.replica.sync_of(id) else { return };
        info!("MASTER <-> REPLICA sync: Loading DB in memory");
        sync.stage = Stage::Loading;
        let early = std::mem::take(&mut sync.early);
        if sync.spool.is_some() {
            self.sync_read(io);
        } else {
            self.sync_feed(io, &early);
            self.sync_received(io);
            self.receive(io);
        }
    }

    /// Loads from the file until the shards apply backpressure.
    fn sync_read(&mut self, io: &mut ShardIo) {
        let mut buffer = std::mem::take(&mut self.replica.scratch);
        buffer.resize(RECEIVE_BYTES, 0);
        while let Some(sync) = &mut self.replica.sync
            && sync.stage == Stage::Loading
            && sync.summary.is_none()
            && !sync.loader.is_full()
            && let Some(spool) = &mut sync.spool
        {
            match spool.read(&mut buffer) {
                Ok(0) => self.sync_finish(io),
                Ok(read) => self.sync_feed(io, &buffer[..read]),
                Err(error) => {
                    warn!("The temporary snapshot file cannot be read: {error}");
                    self.drive_link(io, Event::Failed);
                }
            }
        }
        self.replica.scratch = buffer;
    }

    fn sync_feed(&mut self, io: &mut ShardIo, bytes: &[u8]) {
        let Some(sync) = &mut self.replica.sync else { return };
        match sync.loader.feed(bytes) {
            Ok(()) => self.sync_post(io),
            Err(error) => self.sync_failed(io, &error.to_string()),
        }
    }

    /// Posts the ready parcels to the shards.
    fn sync_post(&mut self, io: &mut ShardIo) {
        let Some(Sync { id, loader, .. }) = &mut self.replica.sync else { return };
        let id = *id;
        while let Some((shard, parcel)) = loader.ready.pop_front() {
            io.post(shard, Message::order(Order::Load { id, parcel }));
        }
    }

    /// Handles a shard's result for a parcel of `bytes` bytes.
    pub(in crate::control) fn on_parcel_loaded(
        &mut self,
        io: &mut ShardIo,
        id: u64,
        bytes: usize,
        result: Result<(), String>,
    ) {
        let Some(sync) = self.replica.sync_of(id) else { return };
        sync.loader.on_parcel_loaded(bytes);
        if let Err(error) = result {
            return self.sync_failed(io, &error);
        }
        if sync.spool.is_some() && sync.summary.is_none() {
            self.sync_read(io);
        } else {
            self.sync_install(io);
            self.receive(io);
        }
    }

    /// Ends the loader's input, which verifies that the snapshot is complete.
    fn sync_finish(&mut self, io: &mut ShardIo) {
        let Some(sync) = &mut self.replica.sync else { return };
        match sync.loader.finish() {
            Ok(summary) => {
                sync.summary = Some(summary);
                self.sync_post(io);
                self.sync_install(io);
            }
            Err(error) => self.sync_failed(io, &error.to_string()),
        }
    }

    #[cold]
    fn sync_failed(&mut self, io: &mut ShardIo, error: &str) {
        let Some(sync) = &self.replica.sync else { return };
        let from = if sync.spool.is_some() { "disk" } else { "socket" };
        warn!("Failed trying to load the MASTER synchronization DB from {from}: {error}");
        self.drive_link(io, Event::Failed);
    }

    // Installing

    /// Installs the snapshot if the shards have loaded all of it.
    fn sync_install(&mut self, io: &mut ShardIo) {
        let Some(sync) = &mut self.replica.sync else { return };
        if sync.stage != Stage::Loading || sync.summary.is_none() || !sync.loader.is_drained() {
            return;
        }
        sync.stage = Stage::Installing;
        let id = sync.id;
        let database = sync.summary.unwrap_or_default().stream_database;
        self.replica.position_state = PositionState::Replacing { position: sync.position.clone(), database };
        let took_ms = clock::unix_ms().saturating_sub(sync.started_ms);
        let keys = sync.summary.unwrap_or_default().keys;
        info!("Done loading RDB, keys loaded: {keys}, in {:.3} seconds", took_ms as f64 / 1000.0);
        if sync.mode == Loading::Async {
            info!("MASTER <-> REPLICA sync: Swapping active DB with loaded DB");
        }
        self.barrier(
            io,
            BarrierWork::FinishLoading { id },
            Box::new(move |replication, io, _| replication.sync_installed(io)),
        );
    }

    /// Resumes replication once the loaded data has replaced the old.
    fn sync_installed(&mut self, io: &mut ShardIo) {
        let Some((Position { id, offset }, database)) = self.replica.position_state.replaced() else { return };
        self.data_replaced(io);
        self.on_data_synchronised();
        self.forget_inherited();
        self.drive_primary(io, PrimaryEvent::NewHistory { id, offset });
        self.reset_stream_to(offset, database);
        self.replica.sync = None;
        self.take_early_stream();
        self.replica.note_in_sync();
        self.drive_link(io, Event::Installed);
        if self.replica.is_streaming() {
            self.apply_stream(io);
            self.receive(io);
        } else {
            // The shards assumed that the link was up when they installed the snapshot.
            self.order_all(io, || Order::LinkIsUp(false));
        }
        self.try_finish_closing_link(io);
    }

    /// Aborts the sync in progress, if any. The shards drop what they have loaded before any later cut.
    pub(super) fn sync_abort(&mut self, io: &mut ShardIo) {
        let Some(sync) = self.replica.sync.take() else { return };
        self.replica.guard.cancel();
        if sync.is_on_shards() {
            let id = sync.id;
            self.replica.aborting += 1;
            self.barrier(
                io,
                BarrierWork::AbortLoading { id },
                Box::new(|replication, io, _| {
                    replication.replica.aborting -= 1;
                    replication.try_finish_closing_link(io);
                }),
            );
        }
    }
}
