//! Full resync on the replica: moves the snapshot from the socket, optionally through a file (`repl-diskless-load`), to
//! all shards, and installs it. The primary's side is `control/replication/primary/full_sync.rs`.
//!
//! Invariants
//! - Shards load into a separate keyspace, which replaces the live one on all shards at one moment, or on none.
//! - Nothing is loaded while commands of the previous stream are in flight.
//! - From when the old data is dropped until the new data is complete, the node has no position to resume from.
//! - Once the old data is dropped for a completely received snapshot, only damage in the snapshot ends the load early.
//! - The old data is neither dropped nor replaced before the guard has agreed.
//! - Old keys are dropped only for a snapshot that has been read to its end once. With `repl-diskless-load flushdb`, a
//!   familiar header is enough.
//!
//! Stages: announced → deciding (size known) → receiving into a file → beginning on all shards → loading → installing.
//! A diskless load skips the file, and so does a repair (`repair.rs`).

use tracing::{info, warn};

use super::io::ReplicaSide;
use super::link::{Event, Link, Position};
use super::load::{Loader, Summary};
use super::position_state::PositionState;
use super::progress::Progress;
use super::repair::RepairLoad;
use crate::base::clock;
use crate::base::random::random_hex;
use crate::config::{Config, DisklessLoad};
use crate::control::ControlExecutor;
use crate::control::barriers::Barriers;
use crate::control::replication::primary::Event as PrimaryEvent;
use crate::control::replication::primary::io::PrimarySide;
use crate::observe::replication::LoadingStatus;
use crate::persistence::spool::SpoolQueue;
use crate::rdb::Version;
use crate::script::Engine;
use crate::shard::barrier::BarrierWork;
use crate::shard::limits::MAX_STRING_BYTES;
use crate::shard::orders::Order;
use crate::shard::role::Loading;
use crate::shard::{Message, ShardIo};
use crate::snapshot::progress::Transfer;

/// The result of one step of a sync. The error is the event with which the link ends the sync.
pub(super) type SyncStep<T = ()> = Result<T, Event<'static>>;

/// Where the snapshot's bytes go first.
enum Destination {
    /// Not decided yet, because the shards are still counting their keys or applying commands.
    Undecided,
    Shards,
    /// A temporary file. `early` holds the bytes received so far, which must be written to it first.
    File {
        early: Vec<u8>,
    },
}

/// One full resynchronisation.
pub(super) struct Sync {
    /// The ID that identifies this sync in messages from the shards.
    id: u64,
    position: Option<Position>,
    stage: Stage,
    repair: Option<RepairLoad>,
    /// How clients are served while the snapshot is loading.
    mode: Loading,
    spool: Option<SpoolQueue>,
    /// Reads the snapshot on its way to the file, if the node has keys to lose.
    checker: Option<Box<Loader>>,
    /// Snapshot bytes that arrived before they could be processed.
    early: Vec<u8>,
    /// Whether all bytes of the snapshot have been received.
    ended: bool,
    pub(super) loader: Loader,
    summary: Option<Summary>,
    size: Option<u64>,
    progress: Progress,
    started: clock::Now,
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
    /// Writing the snapshot to a temporary file.
    Receiving,
    /// The load is postponed because the node is shutting down, and must keep its old data for its final save.
    Postponed,
    /// Waiting for the barrier that starts the load.
    Beginning,
    Loading,
    /// Waiting for the barrier that installs the loaded data.
    Installing,
}

impl Sync {
    pub(super) fn new(id: u64, position: Option<Position>, loader: Loader) -> Sync {
        Sync {
            id,
            position,
            stage: Stage::Announced,
            repair: None,
            mode: Loading::No,
            spool: None,
            checker: None,
            early: Vec::new(),
            ended: false,
            loader,
            summary: None,
            size: None,
            progress: Progress::default(),
            started: clock::Now::default(),
        }
    }

    pub(super) fn id(&self) -> u64 {
        self.id
    }

    /// Whether more snapshot bytes can be processed.
    pub(super) fn wants_bytes(&self) -> bool {
        match self.stage {
            Stage::Announced | Stage::Receiving => !self.spool.as_ref().is_some_and(SpoolQueue::is_full),
            Stage::Loading => self.spool.is_none() && !self.loader.is_full(),
            Stage::Deciding { .. } => self.lacks_header(),
            Stage::Postponed | Stage::Beginning | Stage::Installing => false,
        }
    }

    /// Whether too little of the snapshot has arrived to know its format.
    fn lacks_header(&self) -> bool {
        self.early.len() < Version::HEADER_BYTES && !self.ended
    }

    /// Ends the transfer to the file, and checks that the snapshot is complete.
    fn finish_receiving(&mut self, config: &Config) -> SyncStep {
        if let Some(mut checker) = self.checker.take() {
            checker.finish().map_err(|error| unreadable(&error))?;
            Engine::check_libraries(checker.libraries(), config.script_max_memory as usize)
                .map_err(|error| unreadable(&error))?;
        }
        Ok(())
    }

    /// Takes the completed reads and writes of the file.
    fn poll_spool(&mut self) -> SyncStep {
        let Some(Err(error)) = self.spool.as_mut().map(SpoolQueue::poll) else { return Ok(()) };
        if self.stage != Stage::Receiving {
            return Err(self.failure(&error));
        }
        warn!(
            "Write error or short write writing to the DB dump file needed for MASTER <-> REPLICA synchronization: {error}"
        );
        Err(Event::Failed)
    }

    /// Whether the shards are involved in this sync yet.
    pub(super) fn is_on_shards(&self) -> bool {
        matches!(self.stage, Stage::Beginning | Stage::Loading | Stage::Installing)
    }

    /// Whether the shards are loading a snapshot that has arrived whole.
    pub(super) fn is_whole_and_loading(&self) -> bool {
        self.ended && self.is_on_shards()
    }

    pub(super) fn transfer(&self) -> Transfer {
        let size = self.size.or(self.ended.then(|| self.progress.received_bytes()));
        self.progress.transfer(size, self.checker.as_deref().unwrap_or(&self.loader))
    }

    pub(super) fn status(&self) -> Option<LoadingStatus> {
        self.is_on_shards().then(|| LoadingStatus {
            is_async: self.mode == Loading::Async,
            started: self.started,
            total_bytes: self.transfer().total_bytes,
            loaded_bytes: self.loader.taken,
        })
    }

    /// Sends the shards the snapshot records that the loader has ready for them.
    fn post_parcels(&mut self, io: &mut ShardIo) {
        while let Some((shard, parcel)) = self.loader.ready.pop_front() {
            io.post(shard, Message::order(Order::Load { id: self.id, parcel }));
        }
    }

    /// Logs why the snapshot cannot be loaded, and returns the event that ends the sync.
    #[cold]
    fn failure(&self, error: &str) -> Event<'static> {
        let from = if self.spool.is_some() { "disk" } else { "socket" };
        warn!("Failed trying to load the MASTER synchronization DB from {from}: {error}");
        Event::Failed
    }
}

/// Logs why a snapshot is refused before its load, and returns the event that ends the sync.
#[cold]
pub(super) fn unreadable(error: &dyn std::fmt::Display) -> Event<'static> {
    warn!("Failed trying to load the MASTER synchronization DB: {error}. This replica keeps its data.");
    Event::Failed
}

impl ReplicaSide {
    /// Whether a shutdown has postponed the load of a snapshot.
    pub(crate) fn has_postponed_sync(&self) -> bool {
        self.sync.as_ref().is_some_and(|sync| sync.stage == Stage::Postponed)
    }

    pub(crate) fn is_repairing(&self) -> bool {
        self.sync.as_ref().is_some_and(|sync| sync.repair.is_some())
    }

    pub(crate) fn repair_of(&mut self, id: u64) -> Option<&mut RepairLoad> {
        self.sync_of(id)?.repair.as_mut()
    }

    /// Starts a sync, because the primary has announced a snapshot for `position`.
    pub(super) fn on_sync_announced(&mut self, config: &Config, position: Option<Position>) {
        let databases = u16::try_from(config.databases).unwrap_or(u16::MAX);
        let mut loader = Loader::new(self.applier.slots().clone(), databases, MAX_STRING_BYTES, config.rdbchecksum);
        let id = self.next_load_id();
        let keys = self.link.as_ref().and_then(|link| link.repair.announced_keys());
        let repair = keys.map(|keys| RepairLoad::new(keys, config));
        loader.is_repair = repair.is_some();
        self.sync = Some(Sync { repair, ..Sync::new(id, position, loader) });
    }

    /// Called when the snapshot's bytes begin. Asks the shards to count their keys, because the count determines how
    /// the snapshot is loaded.
    pub(super) fn on_payload_start(&mut self, io: &mut ShardIo, size: Option<u64>) {
        let shards = io.shards();
        let Some(sync) = &mut self.sync else { return };
        sync.size = size;
        sync.stage = Stage::Deciding { waiting: shards, keys: 0, expired: 0 };
        let id = sync.id;
        // Ask whether Sentinels are connected before asking for key counts, so that shard 0 answers that question
        // first.
        self.check_for_sentinels_or_cluster(io);
        for shard in 0..shards {
            io.post(shard, Message::order(Order::CountKeys { id }));
        }
    }

    /// Records a shard's key count: it has `more` keys, and about `due` of them have expired. Returns whether sync `id`
    /// was waiting for this count.
    pub(crate) fn on_keys_counted(&mut self, id: u64, more: usize, due: usize) -> bool {
        if let Some(sync) = self.sync_of(id)
            && let Stage::Deciding { waiting, keys, expired } = &mut sync.stage
        {
            *waiting -= 1;
            *keys += more;
            *expired += due;
            return true;
        }
        false
    }

    /// Checks that the primary has not restarted empty, then chooses between a temporary file and a diskless load. Does
    /// nothing until all keys are counted and no command is in flight.
    fn choose_destination(
        &mut self,
        io: &mut ShardIo,
        config: &Config,
        primary: &PrimarySide,
    ) -> SyncStep<Destination> {
        let Some(sync) = &mut self.sync else { return Ok(Destination::Undecided) };
        let Stage::Deciding { waiting: 0, keys, expired } = sync.stage else { return Ok(Destination::Undecided) };
        let may_flush = matches!(config.repl_diskless_load, DisklessLoad::Flushdb | DisklessLoad::FlushBeforeLoad);
        if !self.applier.is_idle() || may_flush && keys > 0 && sync.lacks_header() {
            return Ok(Destination::Undecided);
        }
        let (size, ended, position, early) = (sync.size, sync.ended, sync.position.clone(), sync.early.clone());
        let repair_keys = sync.repair.as_ref().map(|repair| repair.primary_keys);
        // Leave expired keys out of the count. Only the primary removes them, so they accumulate on a replica while the
        // primary is unreachable.
        self.guard_snapshot(primary, position.as_ref(), keys.saturating_sub(expired) as u64);
        if let Some(keys) = repair_keys {
            self.guard_repair(keys)?;
            info!("MASTER <-> REPLICA sync: receiving only the keys that differ");
            // A last command of the previous stream may have failed since the repair was agreed.
            return if self.has_position() { Ok(Destination::Shards) } else { Err(Event::Failed) };
        }
        self.guard_bytes(&early)?;
        if ended {
            self.guard_end()?;
        }
        let from_socket = match config.repl_diskless_load {
            DisklessLoad::Disabled => false,
            DisklessLoad::OnEmptyDb => keys == 0,
            DisklessLoad::Swapdb => true,
            // Keep the old keys while they may be the only copy: the primary may have restarted empty, or a group may
            // need them for its majority. Also keep them until an unfamiliar snapshot has proved readable.
            DisklessLoad::Flushdb | DisklessLoad::FlushBeforeLoad => {
                keys == 0 || Loader::is_familiar(&early) && !(self.guard.is_inspecting() || config.group.is_some())
            }
        };
        let to = if from_socket { "to parser" } else { "to disk" };
        match size {
            Some(size) => info!("MASTER <-> REPLICA sync: receiving {size} bytes from master {to}"),
            None => info!("MASTER <-> REPLICA sync: receiving streamed RDB from master with EOF {to}"),
        }
        if from_socket {
            return Ok(Destination::Shards);
        }
        match self.spool_signal.start_spool(io).map(SpoolQueue::new) {
            Ok(spool) => {
                let Some(sync) = &mut self.sync else { return Ok(Destination::Undecided) };
                sync.spool = Some(spool);
                sync.checker = (keys > 0).then(|| Box::new(sync.loader.checker()));
                if sync.checker.is_none() && size.is_none() {
                    sync.progress.count_keys(&sync.early);
                }
                sync.stage = Stage::Receiving;
                Ok(Destination::File { early: std::mem::take(&mut sync.early) })
            }
            Err(error) => {
                warn!("Opening the temp file needed for MASTER <-> REPLICA synchronization: {error}");
                Err(Event::Failed)
            }
        }
    }

    /// Handles received snapshot bytes.
    pub(super) fn on_payload(&mut self, io: &mut ShardIo, bytes: &[u8]) -> SyncStep {
        self.guard_bytes(bytes)?;
        if let Some(sync) = &mut self.sync {
            sync.progress.on_received(bytes);
        }
        self.store_snapshot_bytes(io, bytes)
    }

    fn store_snapshot_bytes(&mut self, io: &mut ShardIo, bytes: &[u8]) -> SyncStep {
        let Some(sync) = &mut self.sync else { return Ok(()) };
        if let Some(checker) = &mut sync.checker {
            checker.feed(bytes).map_err(|error| unreadable(&error))?;
        }
        match (sync.stage, &mut sync.spool) {
            (Stage::Receiving, Some(spool)) => {
                spool.push(bytes);
                Ok(())
            }
            (Stage::Loading, None) => self.feed_snapshot_loader(io, bytes),
            _ => {
                sync.early.extend_from_slice(bytes);
                Ok(())
            }
        }
    }

    /// Handles the end of the snapshot's payload.
    pub(super) fn on_payload_end(&mut self) -> SyncStep {
        self.guard_end()?;
        if let Some(sync) = &mut self.sync {
            sync.ended = true;
        }
        Ok(())
    }

    /// Loads from the file until the shards apply backpressure, or the next bytes have yet to be read.
    fn load_from_spool_file(&mut self, io: &mut ShardIo, barriers: &mut Barriers) -> SyncStep {
        while let Some(sync) = &mut self.sync
            && sync.stage == Stage::Loading
            && sync.summary.is_none()
            && !sync.loader.is_full()
            && let Some(spool) = &mut sync.spool
        {
            match spool.pop() {
                Some(bytes) => self.feed_snapshot_loader(io, &bytes)?,
                None if spool.is_empty() => self.finish_snapshot_input(io, barriers)?,
                None => break,
            }
        }
        Ok(())
    }

    fn feed_snapshot_loader(&mut self, io: &mut ShardIo, bytes: &[u8]) -> SyncStep {
        let Some(sync) = &mut self.sync else { return Ok(()) };
        sync.loader.feed(bytes).map_err(|error| sync.failure(&error.to_string()))?;
        sync.post_parcels(io);
        Ok(())
    }

    /// Returns the loader of sync `id`, unless that sync has ended.
    pub(crate) fn loader_of(&mut self, id: u64) -> Option<&mut Loader> {
        self.sync_of(id).map(|sync| &mut sync.loader)
    }

    /// Handles a shard's result of loading one group of snapshot records, of `bytes` bytes.
    pub(crate) fn on_parcel_loaded(
        &mut self,
        io: &mut ShardIo,
        barriers: &mut Barriers,
        id: u64,
        bytes: usize,
        result: Result<(), String>,
    ) -> SyncStep {
        let Some(sync) = self.sync_of(id) else { return Ok(()) };
        sync.loader.on_parcel_loaded(bytes);
        result.map_err(|error| sync.failure(&error))?;
        sync.repair.as_ref().map_or(Ok(()), RepairLoad::check_memory)?;
        if sync.spool.is_some() && sync.summary.is_none() {
            self.load_from_spool_file(io, barriers)
        } else {
            self.install_snapshot_if_loaded(io, barriers);
            self.receive(io);
            Ok(())
        }
    }

    /// Ends the loader's input, which verifies that the snapshot is complete.
    fn finish_snapshot_input(&mut self, io: &mut ShardIo, barriers: &mut Barriers) -> SyncStep {
        let Some(sync) = &mut self.sync else { return Ok(()) };
        sync.summary = Some(sync.loader.finish().map_err(|error| sync.failure(&error.to_string()))?);
        sync.post_parcels(io);
        self.install_snapshot_if_loaded(io, barriers);
        Ok(())
    }

    /// Installs the snapshot if the shards have loaded all of it.
    fn install_snapshot_if_loaded(&mut self, io: &mut ShardIo, barriers: &mut Barriers) {
        let Some(sync) = &mut self.sync else { return };
        if sync.stage != Stage::Loading || sync.summary.is_none() || !sync.loader.is_drained() {
            return;
        }
        sync.stage = Stage::Installing;
        let id = sync.id;
        let database = sync.summary.unwrap_or_default().stream_database;
        self.position_state = PositionState::Replacing { position: sync.position.clone(), database };
        let took_ms = clock::steady_ms().saturating_sub(sync.started.steady_ms);
        let keys = sync.summary.unwrap_or_default().keys;
        info!("Done loading RDB, keys loaded: {keys}, in {:.3} seconds", took_ms as f64 / 1000.0);
        let work = sync.repair.as_ref().map_or(BarrierWork::FinishLoading { id }, |repair| repair.installation(id));
        if sync.repair.is_some() {
            sync.mode = Loading::Blocking;
        } else if sync.mode == Loading::Async {
            info!("MASTER <-> REPLICA sync: Swapping active DB with loaded DB");
        }
        barriers.request(io, work, Box::new(move |executor, io, _| executor.on_sync_installed(io)));
    }

    /// Aborts the sync in progress, if any. The shards drop the partly loaded data before they start any later
    /// snapshot.
    pub(super) fn abort_sync(&mut self, io: &mut ShardIo, barriers: &mut Barriers) {
        let Some(sync) = self.sync.take() else { return };
        self.guard.cancel();
        if let Some(load) = sync.status() {
            let id = sync.id;
            self.aborting += 1;
            barriers.end_load(
                io,
                load,
                BarrierWork::AbortLoading { id },
                Box::new(|executor, io, _| {
                    executor.replica.aborting -= 1;
                    executor.try_finish_closing_link(io);
                }),
            );
        }
    }
}

impl ControlExecutor {
    /// If `step` of the full sync has failed, reports that to the link, which disconnects and aborts the sync.
    pub(in crate::control) fn end_sync_if_failed(&mut self, io: &mut ShardIo, step: SyncStep) {
        let Err(end) = step else { return };
        let missing = self
            .replica
            .sync
            .as_ref()
            .and_then(|sync| sync.checker.as_deref().unwrap_or(&sync.loader).missing_database);
        self.drive_link(io, end);
        // Every further snapshot would fail too, and a member asks for one every few seconds.
        if let Some(database) = missing.filter(|_| self.env.config.is_in_group_cluster()) {
            let obstacle = format!(
                "This member has stopped copying its primary. The primary has keys in database {database} beyond \
                 'cluster-databases'. Restart this member without 'cluster-enabled' or after that database is emptied."
            );
            warn!("Group: {obstacle}");
            self.replica.obstacle = Some(obstacle);
            self.replica.link.iter_mut().for_each(Link::never_connect);
        }
    }

    /// Starts receiving to a file or loading, once all keys are counted and no command is in flight.
    pub(in crate::control) fn choose_sync_destination(&mut self, io: &mut ShardIo) {
        match self.replica.choose_destination(io, &self.env.config, &self.primary) {
            Ok(Destination::Undecided) => {}
            Ok(Destination::Shards) => self.start_snapshot_load(io),
            Ok(Destination::File { early }) => {
                let step = self.replica.store_snapshot_bytes(io, &early);
                self.end_sync_if_failed(io, step);
                self.advance_sync_if_received(io);
                // Receiving was paused until the destination was known.
                self.replica.receive(io);
            }
            Err(end) => self.drive_link(io, end),
        }
    }

    /// Resumes the work that waited for the disk.
    pub(in crate::control) fn on_replica_spools(&mut self, io: &mut ShardIo) {
        self.replica.spool_signal.reset();
        if let Some(sync) = self.replica.sync.as_mut().filter(|sync| sync.spool.is_some()) {
            let step = sync.poll_spool().and_then(|()| self.replica.load_from_spool_file(io, &mut self.barriers));
            self.end_sync_if_failed(io, step);
            self.advance_sync_if_received(io);
            self.replica.receive(io);
        }
    }

    /// Advances to the next stage if all bytes have reached the file or the shards.
    pub(super) fn advance_sync_if_received(&mut self, io: &mut ShardIo) {
        let Some(sync) = &mut self.replica.sync else { return };
        if !sync.ended {
            return;
        }
        match (sync.stage, &mut sync.spool) {
            (Stage::Receiving, Some(spool)) if spool.is_written() => match sync.finish_receiving(&self.env.config) {
                Ok(()) => self.start_snapshot_load(io),
                Err(end) => self.drive_link(io, end),
            },
            (Stage::Loading, None) => {
                let step = self.replica.finish_snapshot_input(io, &mut self.barriers);
                self.end_sync_if_failed(io, step);
            }
            _ => {}
        }
    }

    /// Starts the load on all shards.
    pub(in crate::control) fn start_snapshot_load(&mut self, io: &mut ShardIo) {
        let own_id = self.primary.machine.stream().history().id().to_owned();
        let Some(sync) = &mut self.replica.sync else { return };
        if self.shutdown.is_pending() {
            sync.stage = Stage::Postponed;
            return;
        }
        // As in Redis, clients may read the old data during the load only if the snapshot has the same replication ID.
        let swaps = sync.repair.is_some() || self.env.config.repl_diskless_load == DisklessLoad::Swapdb;
        let same = sync.position.as_ref().is_some_and(|position| position.id == own_id);
        sync.mode = if swaps && same || sync.repair.is_some() { Loading::Async } else { Loading::Blocking };
        sync.stage = Stage::Beginning;
        sync.started = clock::Now::read();
        let (id, mode) = (sync.id, sync.mode);
        if !swaps {
            info!("MASTER <-> REPLICA sync: Flushing old data");
            self.forget_position(io, PositionState::Dropped);
        }
        self.barriers.request(
            io,
            BarrierWork::BeginLoading { id, mode, flushes: !swaps },
            Box::new(move |executor, io, _| executor.on_load_started(io, id)),
        );
    }

    /// Records that the data no longer matches any replication position, so that the next sync is a full one.
    pub(super) fn forget_position(&mut self, io: &mut ShardIo, state: PositionState) {
        self.on_data_replaced(io);
        self.replica.position_state = state;
        self.replica.update_resume_position(&self.primary);
        self.drive_primary(io, PrimaryEvent::NewHistory { id: random_hex(), offset: 0 });
    }

    /// Starts feeding the loader once all shards are ready.
    fn on_load_started(&mut self, io: &mut ShardIo, id: u64) {
        let Some(sync) = self.replica.sync_of(id) else { return };
        info!("MASTER <-> REPLICA sync: Loading DB in memory");
        sync.stage = Stage::Loading;
        let early = std::mem::take(&mut sync.early);
        if sync.spool.is_some() {
            let step = self.replica.load_from_spool_file(io, &mut self.barriers);
            self.end_sync_if_failed(io, step);
        } else {
            let step = self.replica.feed_snapshot_loader(io, &early);
            self.end_sync_if_failed(io, step);
            self.advance_sync_if_received(io);
            self.replica.receive(io);
        }
    }

    /// Resumes replication once the loaded data has replaced the old.
    fn on_sync_installed(&mut self, io: &mut ShardIo) {
        let repair = self.replica.sync.as_ref().and_then(|sync| sync.repair.as_ref());
        self.replica.may_have_local_writes &= repair.is_some();
        self.replica.may_have_local_writes |= self.replica.link.as_ref().is_none_or(|link| link.brings_local_writes);
        if let Some(Err(end)) = repair.map(RepairLoad::check_installed) {
            self.forget_position(io, PositionState::Diverged);
            return self.drive_link(io, end);
        }
        let Some((Position { id, offset }, database)) = self.replica.position_state.finish_replacement() else {
            return;
        };
        // Only a base can record that the data may have local writes.
        let may_patch = self.files.has_complete_aof() && !self.replica.may_have_local_writes;
        let patch = self.replica.sync.as_mut().and_then(|sync| sync.repair.as_mut()?.take_patch(&self.env));
        let patch = patch.zip(may_patch.then(|| self.primary.machine.stream().offset()));
        self.on_data_replaced(io);
        self.files.on_data_synchronised(&self.env.config);
        self.migrations.forget_inherited(&mut self.replica);
        if let Some(sync) = &mut self.replica.sync {
            self.replica.applier.migration_notes.append(&mut sync.loader.slot_imports);
        }
        self.drive_primary(io, PrimaryEvent::NewHistory { id, offset });
        self.replica.reset_stream_to(&self.env.config, offset, database);
        (self.replica.sync, self.replica.has_loaded_data) = (None, true);
        self.files.resume_after_sync(io, &self.env, &mut self.primary, patch, database);
        if let Some(link) = &mut self.replica.link {
            link.saved_to = None;
        }
        self.replica.obstacle = None;
        self.replica.take_early_stream();
        self.replica.note_in_sync();
        self.drive_link(io, Event::Installed { held_to: self.replica.framed.held_to() });
        if self.replica.is_streaming() {
            self.apply_stream(io);
            self.replica.receive(io);
        }
        self.try_finish_closing_link(io);
    }
}
