//! Saving and loading on the control executor: `dump.rdb` and the append-only file. Reports disk errors to the shards
//! (`stop-writes-on-bgsave-error`), which reply MISCONF in `shard/pipeline/admission/node_state.rs`.
//!
//! Invariants
//! - Snapshots and the append-only file are written and synced on other threads. Only writing clients wait for them:
//!   with `appendfsync always` until their writes are synced, and with `everysec` while a sync takes longer than two
//!   seconds.
//! - Data that a failing disk rejects is kept and retried. Clients get errors until the disk works again.
//!
//! The control executor does block on the disk in some places. A restore reads its files synchronously. Lock files
//! and folders are created in place too. Meanwhile the executor serves neither its links nor the cluster bus.
//!
//! This module drives [`crate::persistence`], which decides when a save or sync is due and does the file I/O on
//! threads. It connects that code to the journal, the snapshot and the shards. [`Files`] holds the state; `schedule`
//! decides when a save starts, `saving` writes it, `aof` feeds the append-only file, and `restore` loads the files.

mod aof;
pub(crate) mod aof_waits;
pub(crate) mod flushall;
mod giving_way;
mod restore;
mod saving;
mod schedule;
pub(crate) mod startup;

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use super::{Env, order_all};
use crate::config::Config;
use crate::control::Token;
use crate::observe::persistence::{AofStatus, PersistenceStatus};
use crate::observe::replication::LoadingStatus;
use crate::persistence::aof_threads::Names;
use crate::persistence::schedule::Retry;
use crate::persistence::{self, AofWriter, Destinations, Lock};
use crate::rdb::StreamPosition;
use crate::runtime::Signal;
use crate::shard::orders::Order;
use crate::shard::pipeline::admission::node_state::DiskTrouble;
use crate::shard::{Message, ShardIo};
use crate::types::byte_text;
use aof_waits::LogWait;
use flushall::EmptySnapshots;
pub use giving_way::MAX_SYNCS_BEFORE_SAVE;
use restore::Restore;
pub(super) use saving::Failure;
pub(crate) use saving::Saved;
use saving::Saving;
pub(crate) use startup::{StartupFiles, find};

/// What a snapshot is saved for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// `dump.rdb`.
    Rdb,
    /// `dump.rdb`, to be loaded again at once (DEBUG RELOAD).
    Reload,
    /// The base of the append-only file.
    Base,
}

#[derive(Default)]
pub(crate) struct Files {
    /// Raised by the file threads when they make progress.
    signal: Option<Arc<Signal>>,
    saving: Option<Saving>,
    /// At most one save and one rewrite.
    postponed: Vec<giving_way::Postponed>,
    emptying: Option<EmptySnapshots>,
    destinations: Destinations,
    /// Whether a full sync has replaced the data set since `dump.rdb` was written.
    snapshot_is_stale: bool,
    log: Option<AofWriter>,
    /// Commands waiting for the append-only file to be synced; at most one per client.
    log_waits: Vec<LogWait>,
    /// Set while the append-only file is being recreated in a new `dir`. The old file contains all journal batches
    /// below this number.
    moving: Option<u64>,
    /// The first journal batch after a sync, until the append-only file has the data of that sync.
    after_sync: Option<u64>,
    /// Whether `appendonly` is off and the AOF writer in `log` exists only to serve one BGREWRITEAOF.
    rewrites_only: bool,
    /// Whether client writes are paused because the append-only file lags too far behind.
    is_disk_lagging: bool,
    /// Whether the disk is the cause of that, as opposed to a small headroom.
    is_disk_slow: bool,
    /// The previous AOF writer thread, which may still be running. The next writer thread joins it before writing the
    /// same files.
    previous_aof_thread: Option<JoinHandle<()>>,
    previous_save_thread: Option<JoinHandle<()>>,
    restore: Option<Box<Restore>>,
    /// The file locks that keep other nodes from writing this node's files.
    locks: Vec<Lock>,
    folder: PathBuf,
    /// The last applied value of `dbfilename`. When the directive changes, the lock on the old file is released.
    snapshot_name: OsString,
    /// Whether a save of `dump.rdb` is scheduled to start as soon as possible.
    is_save_scheduled: bool,
    is_rewrite_scheduled: bool,
    /// Whether DEBUG RELOAD has paused writes, or is about to.
    is_reloading: bool,
    /// The end of the last successful save.
    saved_at: Option<Instant>,
    /// The number of saves that have succeeded or failed. CONFIG RESETSTAT leaves it.
    ended_saves: u64,
    save_retry: Retry,
    rewrite_retry: Retry,
    /// Whether the process exits as soon as all writes are in the files.
    is_exiting: bool,
    stats: PersistenceStatus,
}

impl Files {
    /// Returns the file threads' signal, creating and watching it on first use.
    fn signal(&mut self, io: &mut ShardIo) -> std::io::Result<Arc<Signal>> {
        if let Some(signal) = &self.signal {
            return Ok(signal.clone());
        }
        let signal = Arc::new(Signal::new()?);
        io.watch(Token::FileThreads, signal.fd());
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
    pub(crate) fn is_saving_snapshot(&self, id: u64) -> bool {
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

    /// Abandons the append-only file's base snapshot, if one is being written.
    fn abandon_base(&mut self) {
        if let Some(log) = &mut self.log {
            log.abandon_base();
        }
    }

    /// Returns the progress of loading from files.
    pub(crate) fn loading(&self) -> Option<LoadingStatus> {
        self.restore.as_ref().map(|restore| restore.status())
    }

    /// Resets the persistence counters, for CONFIG RESETSTAT.
    pub(crate) fn reset_stats(&mut self) {
        self.stats =
            PersistenceStatus { saves: 0, rewrites: 0, rewrite_failures: 0, delayed_syncs: 0, ..self.stats.clone() };
    }

    /// Returns the persistence statistics that INFO shows.
    pub(crate) fn stats(&self, stream: &crate::journal::stream::Stream) -> PersistenceStatus {
        let seconds_of = |purpose| self.save_began(purpose).map(|began| began.elapsed().as_secs());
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

    /// Checks that an append-only file can be created in `dir`, and locks it.
    pub(crate) fn prepare_log(&mut self, config: &Config, dir: &Path) -> Result<(), String> {
        let folder = dir.join(&config.appenddirname);
        self.lock(&folder).map_err(|error| error.to_string())?;
        std::fs::create_dir_all(&folder).map_err(|error| format!("{} cannot be made: {error}", folder.display()))
    }

    /// Whether the node is still loading its files.
    pub(crate) fn is_restoring(&self) -> bool {
        self.restore.is_some()
    }

    /// Whether client writes are paused because the append-only file lags too far behind.
    pub(crate) fn is_disk_lagging(&self) -> bool {
        self.is_disk_lagging
    }

    /// Returns for how long the append-only file has been waiting for the disk.
    pub(crate) fn log_wait(&self) -> Option<Duration> {
        self.log.as_ref()?.longest_wait()
    }

    /// Whether the append-only file lacks its base, and the last attempt to write one has failed.
    pub(crate) fn cannot_begin_log(&self) -> bool {
        self.has_aof() && !self.has_complete_aof() && self.stats.last_rewrite.is_some_and(|(is_well, _)| !is_well)
    }

    /// Whether `appendfsync always` cannot keep its promise, because the rewrite after a sync has failed.
    fn lacks_synced_data(&self, config: &Config) -> bool {
        config.syncs_always() && self.after_sync.is_some() && self.cannot_begin_log()
    }

    pub(crate) fn has_aof(&self) -> bool {
        self.log.is_some() && !self.rewrites_only
    }

    /// Whether an append-only file exists and its base snapshot has been written.
    pub(crate) fn has_complete_aof(&self) -> bool {
        self.log.as_ref().is_some_and(|log| log.has_base)
    }

    /// Returns whether the files have the data, which must not change meanwhile, and schedules a snapshot if not.
    /// `saves_before` is the state of [`Files::save_anew`].
    pub(crate) fn secure_data(&mut self, saves_before: &mut Option<u64>) -> bool {
        self.has_complete_aof() && self.has_aof() || self.save_anew(saves_before) == Some(true)
    }

    /// Schedules a save that begins after the first call, and returns its outcome once it has ended. After a failure the
    /// next call starts again. `saves_before` is the caller's state between calls, and starts as `None`.
    pub(crate) fn save_anew(&mut self, saves_before: &mut Option<u64>) -> Option<bool> {
        if saves_before.is_some_and(|saves| self.ended_saves > saves) {
            let is_well = self.stats.last_save.is_some_and(|(is_well, _)| is_well);
            saves_before.take_if(|_| !is_well);
            return Some(is_well);
        }
        if self.saving.is_none() {
            *saves_before = Some(self.ended_saves);
            self.is_save_scheduled |= self.save_retry.is_allowed(crate::base::clock::steady_ms() / 1000);
        }
        None
    }

    /// Makes the process exit once the append-only file has all writes. Returns true if the file has no base snapshot
    /// yet. In that case the retry delay is cleared, so that a rewrite can start immediately.
    pub(crate) fn begin_exit_wait(&mut self) -> bool {
        self.is_exiting = true;
        let lacks_base = self.log.as_ref().is_some_and(|log| !log.has_base);
        if lacks_base {
            self.rewrite_retry = Retry::default();
        }
        lacks_base
    }

    /// Cancels an exit that waits for the files. Returns whether there was one.
    pub(crate) fn cancel_exit_wait(&mut self) -> bool {
        std::mem::take(&mut self.is_exiting)
    }

    /// Waits briefly for the thread of an abandoned save to remove its file. A hanging disk does not block the exit.
    pub(crate) fn await_writer_threads(&self) {
        const MAX_WAIT: Duration = Duration::from_millis(100);
        let began = Instant::now();
        let threads = || self.previous_save_thread.iter().chain(&self.previous_aof_thread);
        while !threads().all(JoinHandle::is_finished) && began.elapsed() < MAX_WAIT {
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    /// Publishes to the shards whether a disk error blocks client writes.
    fn publish_disk_errors(&self, io: &mut ShardIo, env: &Env) {
        let has_points = !env.config.save.0.is_empty() && env.config.stop_writes_on_bgsave_error;
        let trouble = if self.log.as_ref().is_some_and(|log| log.failed.is_some()) {
            DiskTrouble::AppendOnly as u8
        } else if self.lacks_synced_data(&env.config) {
            DiskTrouble::Rewrite as u8
        } else if has_points && self.stats.last_save.is_some_and(|(is_well, _)| !is_well) {
            DiskTrouble::Snapshot as u8
        } else {
            0
        };
        if env.shared.persistence.disk_trouble.swap(trouble, Ordering::Relaxed) != trouble {
            order_all(io, || Order::DiskTroubleChanged);
        }
    }
}

pub(super) fn aof_names(config: &Config) -> Names {
    let text = |name: &OsString| byte_text::encode(name.as_encoded_bytes());
    let bounds = config.group.is_some().then(|| persistence::bounds_file::FILE_NAME.into());
    Names { folder: text(&config.appenddirname), file: text(&config.appendfilename), bounds }
}

/// Whether snapshots get a checksum. A member's always do, because it would pass damage on to the group.
fn writes_rdb_checksum(config: &Config) -> bool {
    config.rdbchecksum || config.group.is_some()
}

/// Reports a sample to the latency monitor if it reaches the threshold.
fn observe_latency(io: &mut ShardIo, config: &Config, event: &'static str, took: Duration) {
    let latency_ms = took.as_millis() as u64;
    if (1..=latency_ms).contains(&config.latency_monitor_threshold) {
        io.post(0, Message::order(Order::ObserveLatency { event, latency_ms }));
    }
}
