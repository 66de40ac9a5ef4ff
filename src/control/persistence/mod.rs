//! Saving and loading on the control executor: `dump.rdb` and the append-only file.
//!
//! Invariants
//! - No executor blocks on the disk. Only writing clients wait: with `appendfsync always` until their writes are
//!   synced, and with `everysec` while a sync takes longer than two seconds.
//! - Data that a failing disk rejects is kept and retried. Clients get errors until the disk works again.
//!
//! This module drives [`crate::persistence`], which decides when a save or sync is due and does the file I/O on
//! threads. It connects that code to the journal, the snapshot and the shards.

mod aof;
pub mod aof_waits;
pub mod flushall;
mod restore;
mod saving;
pub mod startup;

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use tracing::info;

use super::Replication;
use crate::base::clock;
use crate::commands::Error;
use crate::config::Config;
use crate::observe::persistence::{AofStatus, PersistenceStatus};
use crate::observe::replication::LoadingStatus;
use crate::persistence::aof_threads::Names;
use crate::persistence::schedule::{self, Retry};
use crate::persistence::{self, AofWriter, Destinations, Lock};
use crate::rdb::StreamPosition;
use crate::runtime::Signal;
use crate::shard::barrier::BarrierWork;
use crate::shard::control::SaveOrder;
use crate::shard::mesh::tasks::Answer;
use crate::shard::orders::Order;
use crate::shard::pipeline::admission::node_state::DiskTrouble;
use crate::shard::{Hold, Message, ShardIo, Shared};
use crate::types::byte_text;
use aof_waits::LogWait;
use flushall::EmptySnapshots;
use restore::Restore;
pub(super) use saving::Failure;
pub use saving::Saved;
use saving::Saving;
pub use startup::{StartupFiles, find};

/// The token of the descriptor that signals completions from the file threads.
pub const FILES: u32 = 18;

/// What a snapshot is saved for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// `dump.rdb`.
    Rdb,
    /// `dump.rdb`, to be loaded again at once (DEBUG RELOAD).
    Reload,
    /// The base of the append-only file.
    Base,
}

const SAVING: Error = Error::text("ERR Background save already in progress");
const REWRITING: Error = Error::text("ERR Background append only file rewriting already in progress");
const NO_REWRITE: Error =
    Error::text("ERR Can't execute an AOF background rewriting. Please check the server logs for more information.");
const BUSY: Error = Error::text(
    "ERR Another child process is active (AOF?): can't BGSAVE right now. Use BGSAVE SCHEDULE in order to schedule a BGSAVE whenever possible.",
);

#[derive(Default)]
pub struct Files {
    /// Raised by the file threads when they make progress.
    signal: Option<Arc<Signal>>,
    saving: Option<Saving>,
    emptying: Option<EmptySnapshots>,
    destinations: Destinations,
    /// A full sync has replaced the data set since `dump.rdb` was written.
    snapshot_is_stale: bool,
    log: Option<AofWriter>,
    /// Commands waiting for the append-only file to be synced; at most one per client.
    log_waits: Vec<LogWait>,
    /// Set while the append-only file restarts in another `dir`: the old file has all batches below this number.
    moving: Option<u64>,
    /// `appendonly` is off, and `log` exists only for one BGREWRITEAOF.
    rewrites_only: bool,
    /// The disk lags too far to accept more writes.
    pub(super) is_disk_lagging: bool,
    /// Previous writer threads that may still be running. Their successors join them before writing the same files.
    previous_aof_thread: Option<JoinHandle<()>>,
    previous_save_thread: Option<JoinHandle<()>>,
    restore: Option<Box<Restore>>,
    /// Locks that keep other nodes from writing the files, and the folder that they are in.
    locks: Vec<Lock>,
    folder: PathBuf,
    /// `dbfilename` when locks of other names were last released.
    snapshot_name: OsString,
    /// Whether a save or a rewrite is scheduled to start as soon as possible.
    is_save_scheduled: bool,
    is_rewrite_scheduled: bool,
    save_retry: Retry,
    rewrite_retry: Retry,
    /// Runs once all writes are in the files.
    when_saved: Option<super::requests::Continuation>,
    stats: PersistenceStatus,
}

impl Files {
    /// Returns the file threads' signal, creating and watching it on first use.
    fn signal(&mut self, io: &mut ShardIo) -> std::io::Result<Arc<Signal>> {
        if let Some(signal) = &self.signal {
            return Ok(signal.clone());
        }
        let signal = Arc::new(Signal::new()?);
        io.watch(FILES, signal.fd());
        Ok(self.signal.insert(signal).clone())
    }

    /// Locks a file or folder against other processes, unless it is already locked.
    fn lock(&mut self, path: &Path) -> Result<(), persistence::Error> {
        if !self.locks.iter().any(|lock| lock.is_for(path)) {
            self.locks.push(Lock::take(path)?);
        }
        Ok(())
    }

    /// Whether snapshot `id` is being saved to a file.
    pub fn is_saving_snapshot(&self, id: u64) -> bool {
        self.saving.as_ref().is_some_and(|saving| saving.id == id)
    }

    fn is_rewriting(&self) -> bool {
        self.saving.as_ref().is_some_and(|saving| saving.purpose == Purpose::Base)
    }

    fn await_cut(&mut self, offset: u64) {
        if let Some(log) = &mut self.log {
            log.await_cut(offset);
        }
    }

    fn cut_log(&mut self, id: &str, offset: u64, db: u32) {
        if let Some(log) = &mut self.log {
            log.cut(StreamPosition { db: db.into(), replication_id: id, offset });
        }
    }

    fn finish_base(&mut self) {
        if let Some(log) = &mut self.log {
            log.finish_base();
        }
    }

    /// Abandons the base that is being written, if any.
    fn abandon_base(&mut self) {
        if let Some(log) = &mut self.log {
            log.abandon_base();
        }
    }

    /// Returns the progress of loading from files.
    pub fn loading(&self) -> Option<LoadingStatus> {
        self.restore.as_ref().map(|restore| restore.status())
    }

    /// CONFIG RESETSTAT.
    pub fn reset_stats(&mut self) {
        self.stats =
            PersistenceStatus { saves: 0, rewrites: 0, rewrite_failures: 0, delayed_syncs: 0, ..self.stats.clone() };
    }

    /// For INFO.
    pub fn stats(&self, stream: &crate::journal::stream::Stream) -> PersistenceStatus {
        let seconds_of = |purpose| {
            let saving = self.saving.as_ref().filter(|saving| saving.purpose == purpose);
            saving.map(|saving| saving.began.elapsed().as_secs())
        };
        PersistenceStatus {
            saving_s: seconds_of(Purpose::Rdb),
            rewriting_s: seconds_of(Purpose::Base),
            rewrite_is_scheduled: self.is_rewrite_scheduled
                || (!self.is_rewriting() && self.log.as_ref().is_some_and(|log| !log.has_base)),
            log: self.log.as_ref().filter(|_| !self.rewrites_only).map(|log| AofStatus {
                last_write_ok: log.failed.is_none(),
                bytes: log.size,
                base_bytes: log.base_size,
                waiting_bytes: log.unsynced_bytes(stream),
                is_syncing: log.is_syncing(),
            }),
            ..self.stats.clone()
        }
    }
}

fn names(config: &Config) -> Names {
    let text = |name: &OsString| byte_text::encode(name.as_encoded_bytes());
    Names { folder: text(&config.appenddirname), file: text(&config.appendfilename) }
}

/// Returns the number of changes since the last snapshot. It may be slightly stale.
fn unsaved_changes(shared: &Shared) -> u64 {
    shared.changes().saturating_sub(shared.saved_changes.load(Ordering::Relaxed))
}

impl Replication {
    // Client requests

    /// Handles BGSAVE and BGREWRITEAOF, which are answered once started or scheduled.
    pub fn on_save(&mut self, io: &mut ShardIo, order: SaveOrder, answer: Answer<Result<&'static str, Error>>) {
        self.preempt_automatic_save(io);
        let may_begin = self.may_save();
        let reply = match (order, &self.files.saving) {
            (SaveOrder::Save { .. }, Some(saving)) if saving.purpose == Purpose::Rdb => Err(SAVING),
            (SaveOrder::Rewrite, Some(saving)) if saving.purpose == Purpose::Base => Err(REWRITING),
            (SaveOrder::Save { schedules: false }, _) if !may_begin => Err(BUSY),
            (SaveOrder::Save { .. }, _) if !may_begin => {
                self.files.is_save_scheduled = true;
                Ok("Background saving scheduled")
            }
            (SaveOrder::Save { .. }, _) => {
                self.begin_saving(io, Purpose::Rdb, None);
                Ok("Background saving started")
            }
            (SaveOrder::Rewrite, _) if !may_begin => {
                self.files.is_rewrite_scheduled = true;
                Ok("Background append only file rewriting scheduled")
            }
            (SaveOrder::Rewrite, _) => {
                self.begin_rewriting(io).map(|()| "Background append only file rewriting started")
            }
        };
        answer.send(io, reply);
    }

    /// Handles SAVE, or DEBUG RELOAD if `reloads` is set. Answers on completion.
    pub fn save_now(&mut self, io: &mut ShardIo, reloads: bool, answer: Answer<Saved>) {
        self.preempt_automatic_save(io);
        if !self.may_save() {
            return answer.send(io, Err(SAVING));
        }
        if !reloads {
            return self.begin_saving(io, Purpose::Rdb, Some(answer));
        }
        if self.is_held() {
            return answer.send(io, Err(Error::text("ERR The node is busy, try again")));
        }
        // Pause writes, because any made between the snapshot and its loading would be lost.
        let then = move |replication: &mut Replication, io: &mut ShardIo, _| {
            let begin = move |replication: &mut Replication, io: &mut ShardIo| {
                replication.preempt_automatic_save(io);
                if replication.may_save() {
                    return replication.begin_saving(io, Purpose::Reload, Some(answer));
                }
                replication.end_reloading(io);
                answer.send(io, Err(SAVING));
            };
            replication.hold_stream(io, Box::new(begin));
        };
        self.barrier(io, BarrierWork::HoldWrites { why: Hold::Reload, hold: true }, Box::new(then));
    }

    /// Resumes the writes that DEBUG RELOAD paused.
    fn end_reloading(&mut self, io: &mut ShardIo) {
        self.release_stream(io);
        self.barrier(io, BarrierWork::HoldWrites { why: Hold::Reload, hold: false }, Box::new(|_, _, _| ()));
    }

    /// Abandons a snapshot that the node started on its own, so that it does not block a client's request.
    fn preempt_automatic_save(&mut self, io: &mut ShardIo) {
        if self.files.saving.as_ref().is_some_and(|saving| saving.is_preemptible) && self.shutdown.is_none() {
            self.cancel_save(io, "a client requested a save");
        }
    }

    /// Checks that an append-only file can be created in `dir`, and locks it.
    pub fn prepare_log(&mut self, dir: &Path) -> Result<(), String> {
        let folder = dir.join(&self.config.appenddirname);
        self.files.lock(&folder).map_err(|error| error.to_string())?;
        std::fs::create_dir_all(&folder).map_err(|error| format!("{} cannot be made: {error}", folder.display()))
    }

    fn begin_rewriting(&mut self, io: &mut ShardIo) -> Result<(), Error> {
        self.files.is_rewrite_scheduled = false;
        if self.files.log.is_none() {
            self.start_aof(io);
            self.files.log.as_ref().ok_or(NO_REWRITE)?;
            self.files.rewrites_only = !self.config.appendonly;
        }
        self.begin_saving(io, Purpose::Base, None);
        Ok(())
    }

    /// Starts a scheduled rewrite or save, if possible.
    pub fn start_scheduled_save(&mut self, io: &mut ShardIo) {
        if !self.may_save() {
            return;
        }
        let awaits_data = self.awaits_data();
        let files = &mut self.files;
        let begins_log = files.log.as_ref().is_some_and(|log| !log.has_base)
            && !awaits_data
            && files.rewrite_retry.is_allowed(clock::unix_ms() / 1000);
        if begins_log || std::mem::take(&mut files.is_rewrite_scheduled) {
            // No client waits for the error, and it has been logged.
            let _ = self.begin_rewriting(io);
        } else if std::mem::take(&mut files.is_save_scheduled) {
            self.begin_saving(io, Purpose::Rdb, None);
        }
    }

    /// Runs the periodic persistence work, ten times per second.
    pub fn tend_files(&mut self, io: &mut ShardIo) {
        if self.lacks_data() && self.shutdown.as_ref().is_some_and(|ending| ending.saves) {
            // A full synchronisation began while the final snapshot waited for its turn.
            self.on_final_snapshot(io, &Ok(()));
        }
        self.hold_for_disk(io);
        if let Some(restore) = &mut self.files.restore {
            restore.log_progress();
        }
        let may_schedule = self.shutdown.is_none() && !self.lacks_data();
        if may_schedule && self.may_save() {
            self.schedule_saves();
        }
        self.start_scheduled_save(io);
        if may_schedule && self.may_save() {
            self.renew_snapshot(io);
        }
        self.pump_aof(io);
    }

    fn schedule_saves(&mut self) {
        let now_s = clock::unix_ms() / 1000;
        let age_s = now_s.saturating_sub(self.shared.last_save_s.load(Ordering::Relaxed));
        if self.files.save_retry.is_allowed(now_s)
            && let Some(point) = schedule::due_save_point(&self.config.save.0, unsaved_changes(&self.shared), age_s)
        {
            info!("{} changes in {} seconds. Saving...", point.changes, point.seconds);
            self.files.is_save_scheduled = true;
        }
        if self.files.rewrite_retry.is_allowed(now_s)
            && let Some(log) = self.files.log.as_ref().filter(|log| log.has_base)
            && let Some(growth) = schedule::due_rewrite(&self.config, log.size, log.base_size)
        {
            info!("Starting automatic rewriting of AOF on {growth}% growth");
            self.files.is_rewrite_scheduled = true;
        }
    }

    /// Saves even though no save point is due. This is needed after a full sync, which counts as no change, and after a
    /// failed save, which blocks the writes that would make a point due.
    fn renew_snapshot(&mut self, io: &mut ShardIo) {
        let has_failed = self.files.stats.last_save.is_some_and(|(is_well, _)| !is_well);
        let is_needed = self.files.snapshot_is_stale || has_failed && !self.config.save.0.is_empty();
        if is_needed && self.files.save_retry.is_allowed(clock::unix_ms() / 1000) {
            self.begin_saving(io, Purpose::Rdb, None);
            if let Some(saving) = &mut self.files.saving {
                saving.is_preemptible = true;
            }
        }
    }

    /// Notes that a full synchronisation is complete. Even without save points, the next start would load a `dump.rdb`.
    pub(super) fn on_data_synchronised(&mut self) {
        self.files.snapshot_is_stale = !self.config.save.0.is_empty() || Path::new(&self.config.dbfilename).exists();
    }

    /// Whether the primary's data is still to come, so that a new append-only file would be outdated or empty.
    fn awaits_data(&self) -> bool {
        self.replica.is_synchronising() || self.replica.has_dropped_data()
    }

    /// Whether a snapshot for a file can begin now.
    fn may_save(&self) -> bool {
        self.primary.machine.may_save() && !self.is_loading()
    }

    /// Whether the data set is incomplete, so that a snapshot of it would replace a good file with a worse one.
    fn is_loading(&self) -> bool {
        self.is_restoring() || self.replica.is_loading()
    }

    /// Whether a load is in progress or has failed. The files then hold more than memory, so only an explicit command
    /// may replace them.
    fn lacks_data(&self) -> bool {
        self.is_loading() || self.replica.has_dropped_data()
    }

    // Shutdown

    pub(super) fn has_aof(&self) -> bool {
        self.files.log.is_some() && !self.files.rewrites_only
    }

    /// Schedules the final snapshot, which the next [`Self::start_scheduled_save`] starts.
    pub(super) fn save_at_shutdown(&mut self, io: &mut ShardIo) {
        if self.lacks_data() {
            return self.flush_at_shutdown(io); // there is nothing new
        }
        if self.files.saving.is_some() {
            self.cancel_save(io, "the node is shutting down and will save again");
        }
        if let Some(ending) = &mut self.shutdown {
            ending.saves = true;
        }
        self.files.is_save_scheduled = true;
    }

    /// Exits once the append-only file has all writes. A failing disk does not delay the exit, which would otherwise
    /// never happen.
    pub(super) fn flush_at_shutdown(&mut self, io: &mut ShardIo) {
        self.files.when_saved = Some(Box::new(|replication, io| replication.end_process(io)));
        if self.files.log.as_ref().is_some_and(|log| !log.has_base) {
            self.files.rewrite_retry = Retry::default();
            self.start_scheduled_save(io);
        }
        self.pump_aof(io);
    }

    /// Abandons any save at exit and waits briefly for its thread to remove the file. A hanging disk does not block the
    /// exit.
    pub(super) fn remove_unfinished(&mut self, io: &mut ShardIo) {
        const MAX_WAIT: Duration = Duration::from_millis(100);
        (self.files.is_save_scheduled, self.files.is_rewrite_scheduled) = (false, false);
        if let Some(ending) = &mut self.shutdown {
            ending.saves = false;
        }
        self.cancel_save(io, "the node is shutting down");
        let began = Instant::now();
        let threads = || self.files.previous_save_thread.iter().chain(&self.files.previous_aof_thread);
        while !threads().all(JoinHandle::is_finished) && began.elapsed() < MAX_WAIT {
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    /// Cancels an exit that waits for the files. Returns whether there was one.
    pub(super) fn cancel_exit_wait(&mut self) -> bool {
        self.files.when_saved.take().is_some()
    }

    /// Whether there is an append-only file that needs no snapshot to be complete.
    pub(super) fn has_complete_aof(&self) -> bool {
        self.files.log.as_ref().is_some_and(|log| log.has_base)
    }

    /// Reports a sample to the latency monitor if it reaches the threshold.
    fn observe_latency(&self, io: &mut ShardIo, event: &'static str, took: Duration) {
        let latency_ms = took.as_millis() as u64;
        if (1..=latency_ms).contains(&self.config.latency_monitor_threshold) {
            io.post(0, Message::order(Order::ObserveLatency { event, latency_ms }));
        }
    }

    /// Publishes to the shards whether a disk error blocks client writes.
    fn publish_disk_errors(&mut self, io: &mut ShardIo) {
        let files = &self.files;
        let has_points = !self.config.save.0.is_empty() && self.config.stop_writes_on_bgsave_error;
        let trouble = if files.log.as_ref().is_some_and(|log| log.failed.is_some()) {
            DiskTrouble::AppendOnly as u8
        } else if has_points && files.stats.last_save.is_some_and(|(is_well, _)| !is_well) {
            DiskTrouble::Snapshot as u8
        } else {
            0
        };
        if self.shared.disk_trouble.swap(trouble, Ordering::Relaxed) != trouble {
            self.order_all(io, || Order::DiskTroubleChanged);
        }
    }

    /// Whether the node is still loading its files.
    pub(super) fn is_restoring(&self) -> bool {
        self.files.restore.is_some()
    }
}
