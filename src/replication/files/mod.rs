//! The node's files: `dump.rdb` and the append-only file, as this executor writes them, and reads them at the start.
//!
//! Guarantees
//! - no core waits for a disk. Clients do that write: with `appendfsync always` for the sync of what they are told, with `everysec` while a sync takes
//!   longer than two seconds
//! - what a failing disk does not take is kept and tried again; clients hear of it, and go on when the disk does
//!
//! This is the driver of [`crate::persistence`]: that decides when a save or a sync is due and does the file I/O on threads; this connects it to the journal,
//! the snapshot and the cores.

mod aof;
mod emptying;
mod find;
mod log_waits;
mod restore;
mod saving;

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
use crate::observe::persistence::{Figures, LogFigures};
use crate::observe::replication::LoadingStatus;
use crate::persistence::aof_threads::Names;
use crate::persistence::schedule::{self, Retry};
use crate::persistence::{self, AofWriter, Destinations, Lock};
use crate::rdb::StreamPosition;
use crate::runtime::Signal;
use crate::shard::barrier::BarrierWork;
use crate::shard::control::SaveOrder;
use crate::shard::fanout::Answer;
use crate::shard::orders::Order;
use crate::shard::refusals::DiskTrouble;
use crate::shard::{Hold, Message, ShardIo, Shared};
use crate::types::byte_text;
use emptying::Emptying;
pub use find::{Found, find};
use log_waits::LogWait;
use restore::Restore;
pub(super) use saving::Failure;
pub use saving::Saved;
use saving::Saving;

/// Token of the descriptor that tells of files.
pub const FILES: u32 = 18;

/// What a snapshot is saved for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// `dump.rdb`.
    Rdb,
    /// The same, to be read again at once.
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
    /// Raised by all threads with files.
    signal: Option<Arc<Signal>>,
    saving: Option<Saving>,
    emptying: Option<Emptying>,
    destinations: Destinations,
    /// A full synchronisation has replaced the data that `dump.rdb` has.
    snapshot_is_stale: bool,
    log: Option<AofWriter>,
    /// At most one per client.
    log_waits: Vec<LogWait>,
    /// While the append-only file begins anew in another `dir`: the number below which the old one has all batches.
    moving: Option<u64>,
    /// `appendonly` is off, and `log` is there for one BGREWRITEAOF.
    rewrites_only: bool,
    /// The disk is too far behind for more writes.
    pub(super) is_late: bool,
    /// Threads that have not ended perhaps, and write files that the next ones will.
    log_before: Option<JoinHandle<()>>,
    saving_before: Option<JoinHandle<()>>,
    restore: Option<Box<Restore>>,
    /// Other nodes keep their hands off the files while these are held. They are in this folder.
    locks: Vec<Lock>,
    folder: PathBuf,
    /// `dbfilename` when locks of other names were last released.
    snapshot_name: OsString,
    /// What begins as soon as it can.
    save_waits: bool,
    rewrite_waits: bool,
    save_retry: Retry,
    rewrite_retry: Retry,
    /// What happens when everything is in the files.
    when_saved: Option<super::control::Then>,
    figures: Figures,
}

impl Files {
    /// The signal of the threads, watched by this executor.
    fn signal(&mut self, io: &mut ShardIo) -> std::io::Result<Arc<Signal>> {
        if let Some(signal) = &self.signal {
            return Ok(signal.clone());
        }
        let signal = Arc::new(Signal::new()?);
        io.watch(FILES, signal.fd());
        Ok(self.signal.insert(signal).clone())
    }

    /// Keeps other processes off a file or folder, if that is not done already.
    fn lock(&mut self, path: &Path) -> Result<(), persistence::Error> {
        if !self.locks.iter().any(|lock| lock.is_of(path)) {
            self.locks.push(Lock::take(path)?);
        }
        Ok(())
    }

    /// Whether that snapshot is one for a file.
    pub fn saves(&self, id: u64) -> bool {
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

    /// Nothing comes of the base that is being written, if one is.
    fn abandon_base(&mut self) {
        if let Some(log) = &mut self.log {
            log.abandon_base();
        }
    }

    /// How far the data are that are read at the start.
    pub fn loading(&self) -> Option<LoadingStatus> {
        self.restore.as_ref().map(|restore| restore.status())
    }

    /// CONFIG RESETSTAT.
    pub fn reset_figures(&mut self) {
        self.figures = Figures { saves: 0, rewrites: 0, rewrite_failures: 0, delayed_syncs: 0, ..self.figures.clone() };
    }

    /// For INFO.
    pub fn figures(&self, stream: &crate::journal::stream::Stream) -> Figures {
        let seconds_of = |purpose| {
            let saving = self.saving.as_ref().filter(|saving| saving.purpose == purpose);
            saving.map(|saving| saving.began.elapsed().as_secs())
        };
        Figures {
            saving_s: seconds_of(Purpose::Rdb),
            rewriting_s: seconds_of(Purpose::Base),
            rewrite_is_scheduled: self.rewrite_waits
                || (!self.is_rewriting() && self.log.as_ref().is_some_and(|log| !log.is_whole)),
            log: self.log.as_ref().filter(|_| !self.rewrites_only).map(|log| LogFigures {
                is_well: log.failed.is_none(),
                bytes: log.size,
                base_bytes: log.base_size,
                waiting_bytes: log.behind(stream),
                is_syncing: log.is_syncing(),
            }),
            ..self.figures.clone()
        }
    }
}

fn names(config: &Config) -> Names {
    let text = |name: &OsString| byte_text::encode(name.as_encoded_bytes());
    Names { folder: text(&config.appenddirname), file: text(&config.appendfilename) }
}

/// Changes to the data since the last snapshot, as of a moment ago.
fn unsaved_changes(shared: &Shared) -> u64 {
    shared.changes().saturating_sub(shared.saved_changes.load(Ordering::Relaxed))
}

impl Replication {
    // What clients ask for

    /// SAVE, BGSAVE and BGREWRITEAOF. SAVE is answered when it is done, the others when they have begun.
    pub fn on_save(&mut self, io: &mut ShardIo, order: SaveOrder, answer: Answer<Result<&'static str, Error>>) {
        self.give_way(io);
        let may_begin = self.may_save();
        let reply = match (order, &self.files.saving) {
            (SaveOrder::Save { .. }, Some(saving)) if saving.purpose == Purpose::Rdb => Err(SAVING),
            (SaveOrder::Rewrite, Some(saving)) if saving.purpose == Purpose::Base => Err(REWRITING),
            (SaveOrder::Save { schedules: false }, _) if !may_begin => Err(BUSY),
            (SaveOrder::Save { .. }, _) if !may_begin => {
                self.files.save_waits = true;
                Ok("Background saving scheduled")
            }
            (SaveOrder::Save { .. }, _) => {
                self.begin_saving(io, Purpose::Rdb, None);
                Ok("Background saving started")
            }
            (SaveOrder::Rewrite, _) if !may_begin => {
                self.files.rewrite_waits = true;
                Ok("Background append only file rewriting scheduled")
            }
            (SaveOrder::Rewrite, _) => {
                self.begin_rewriting(io).map(|()| "Background append only file rewriting started")
            }
        };
        answer.send(io, reply);
    }

    /// SAVE, and with `reloads` DEBUG RELOAD: answered when it is done.
    pub fn save_now(&mut self, io: &mut ShardIo, reloads: bool, answer: Answer<Saved>) {
        self.give_way(io);
        if !self.may_save() {
            return answer.send(io, Err(SAVING));
        }
        if !reloads {
            return self.begin_saving(io, Purpose::Rdb, Some(answer));
        }
        if self.is_held() {
            return answer.send(io, Err(Error::text("ERR The node is busy, try again")));
        }
        // What would be written between the snapshot and its loading would be lost.
        let then = move |replication: &mut Replication, io: &mut ShardIo, _| {
            let begin = move |replication: &mut Replication, io: &mut ShardIo| {
                replication.give_way(io);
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

    /// Writes go on.
    fn end_reloading(&mut self, io: &mut ShardIo) {
        self.release_stream(io);
        self.barrier(io, BarrierWork::HoldWrites { why: Hold::Reload, hold: false }, Box::new(|_, _, _| ()));
    }

    /// Gives up a snapshot that the node began on its own, so that a client's request is not refused because of it.
    fn give_way(&mut self, io: &mut ShardIo) {
        if self.files.saving.as_ref().is_some_and(|saving| saving.gives_way) && self.ending.is_none() {
            self.give_up_saving(io, "a client asks for one");
        }
    }

    /// Checks that an append-only file can be begun in `dir`, and locks it.
    pub fn prepare_log(&mut self, dir: &Path) -> Result<(), String> {
        let folder = dir.join(&self.config.appenddirname);
        self.files.lock(&folder).map_err(|error| error.to_string())?;
        std::fs::create_dir_all(&folder).map_err(|error| format!("{} cannot be made: {error}", folder.display()))
    }

    fn begin_rewriting(&mut self, io: &mut ShardIo) -> Result<(), Error> {
        self.files.rewrite_waits = false;
        if self.files.log.is_none() {
            self.start_log(io);
            self.files.log.as_ref().ok_or(NO_REWRITE)?;
            self.files.rewrites_only = !self.config.appendonly;
        }
        self.begin_saving(io, Purpose::Base, None);
        Ok(())
    }

    /// Begins what has waited for its turn.
    pub fn save_what_waits(&mut self, io: &mut ShardIo) {
        if !self.may_save() {
            return;
        }
        let awaits_data = self.awaits_data();
        let files = &mut self.files;
        let begins_log = files.log.as_ref().is_some_and(|log| !log.is_whole)
            && !awaits_data
            && files.rewrite_retry.is_allowed(clock::unix_ms() / 1000);
        if begins_log || std::mem::take(&mut files.rewrite_waits) {
            // No client waits for the error, and the log has it.
            let _ = self.begin_rewriting(io);
        } else if std::mem::take(&mut files.save_waits) {
            self.begin_saving(io, Purpose::Rdb, None);
        }
    }

    /// Ten times a second.
    pub fn tend_files(&mut self, io: &mut ShardIo) {
        if self.lacks_data() && self.ending.as_ref().is_some_and(|ending| ending.saves) {
            // A full synchronisation began while the final snapshot waited for its turn.
            self.saved_last(io, &Ok(()));
        }
        self.hold_for_disk(io);
        if let Some(restore) = &mut self.files.restore {
            restore.log_progress();
        }
        let may_schedule = self.ending.is_none() && !self.lacks_data();
        if may_schedule && self.may_save() {
            self.schedule_saves();
        }
        self.save_what_waits(io);
        if may_schedule && self.may_save() {
            self.renew_snapshot(io);
        }
        self.pump_log(io);
    }

    fn schedule_saves(&mut self) {
        let now_s = clock::unix_ms() / 1000;
        let age_s = now_s.saturating_sub(self.shared.last_save_s.load(Ordering::Relaxed));
        if self.files.save_retry.is_allowed(now_s)
            && let Some(point) = schedule::due_save_point(&self.config.save.0, unsaved_changes(&self.shared), age_s)
        {
            info!("{} changes in {} seconds. Saving...", point.changes, point.seconds);
            self.files.save_waits = true;
        }
        if self.files.rewrite_retry.is_allowed(now_s)
            && let Some(log) = self.files.log.as_ref().filter(|log| log.is_whole)
            && let Some(growth) = schedule::due_rewrite(&self.config, log.size, log.base_size)
        {
            info!("Starting automatic rewriting of AOF on {growth}% growth");
            self.files.rewrite_waits = true;
        }
    }

    /// Saves without a save point being due: after a full synchronisation, which counts as no change, and after a failed
    /// save, which refuses the writes that would make a point due.
    fn renew_snapshot(&mut self, io: &mut ShardIo) {
        let has_failed = self.files.figures.last_save.is_some_and(|(is_well, _)| !is_well);
        let is_needed = self.files.snapshot_is_stale || has_failed && !self.config.save.0.is_empty();
        if is_needed && self.files.save_retry.is_allowed(clock::unix_ms() / 1000) {
            self.begin_saving(io, Purpose::Rdb, None);
            if let Some(saving) = &mut self.files.saving {
                saving.gives_way = true;
            }
        }
    }

    /// Notes that a full synchronisation is complete. Even without save points, the next start would load a `dump.rdb`.
    pub(super) fn on_data_synchronised(&mut self) {
        self.files.snapshot_is_stale = !self.config.save.0.is_empty() || Path::new(&self.config.dbfilename).exists();
    }

    /// Whether the primary's data are still to come, so that a new append-only file would be outdated or empty.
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

    /// Whether a load is under way or has failed. Only a command may then replace the files, which hold more.
    fn lacks_data(&self) -> bool {
        self.is_loading() || self.replica.has_dropped_data()
    }

    // The end of the process

    pub(super) fn has_log(&self) -> bool {
        self.files.log.is_some() && !self.files.rewrites_only
    }

    /// Schedules the final snapshot, which the next [`Self::save_what_waits`] begins.
    pub(super) fn save_at_end(&mut self, io: &mut ShardIo) {
        if self.lacks_data() {
            return self.flush_at_end(io); // there is nothing new
        }
        if self.files.saving.is_some() {
            self.give_up_saving(io, "the node ends, and saves anew");
        }
        if let Some(ending) = &mut self.ending {
            ending.saves = true;
        }
        self.files.save_waits = true;
    }

    /// Ends the process when the append-only file has everything. Not if the disk does not take it: then it would never end.
    pub(super) fn flush_at_end(&mut self, io: &mut ShardIo) {
        self.files.when_saved = Some(Box::new(|replication, io| replication.end_process(io)));
        if self.files.log.as_ref().is_some_and(|log| !log.is_whole) {
            self.files.rewrite_retry = Retry::default();
            self.save_what_waits(io);
        }
        self.pump_log(io);
    }

    /// The process ends: a snapshot that is being saved is of no use, and its thread removes it. A disk that hangs holds up nobody.
    pub(super) fn remove_unfinished(&mut self, io: &mut ShardIo) {
        const PATIENCE: Duration = Duration::from_millis(100);
        (self.files.save_waits, self.files.rewrite_waits) = (false, false);
        if let Some(ending) = &mut self.ending {
            ending.saves = false;
        }
        self.give_up_saving(io, "the node ends");
        let began = Instant::now();
        let threads = || self.files.saving_before.iter().chain(&self.files.log_before);
        while !threads().all(JoinHandle::is_finished) && began.elapsed() < PATIENCE {
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    /// The process does not end, or not because of the files.
    pub(super) fn forget_end(&mut self) -> bool {
        self.files.when_saved.take().is_some()
    }

    /// Whether there is an append-only file that needs no snapshot to be complete.
    pub(super) fn has_whole_log(&self) -> bool {
        self.files.log.as_ref().is_some_and(|log| log.is_whole)
    }

    /// Gives a sample to the latency monitor, if it wants it.
    fn observe_latency(&self, io: &mut ShardIo, event: &'static str, took: Duration) {
        let latency_ms = took.as_millis() as u64;
        if (1..=latency_ms).contains(&self.config.latency_monitor_threshold) {
            io.post(0, Message::order(Order::ObserveLatency { event, latency_ms }));
        }
    }

    /// Lets cores know whether clients may write.
    fn tell_disk_trouble(&mut self, io: &mut ShardIo) {
        let files = &self.files;
        let has_points = !self.config.save.0.is_empty() && self.config.stop_writes_on_bgsave_error;
        let trouble = if files.log.as_ref().is_some_and(|log| log.failed.is_some()) {
            DiskTrouble::AppendOnly as u8
        } else if has_points && files.figures.last_save.is_some_and(|(is_well, _)| !is_well) {
            DiskTrouble::Snapshot as u8
        } else {
            0
        };
        if self.shared.disk_trouble.swap(trouble, Ordering::Relaxed) != trouble {
            self.order_all(io, || Order::DiskTroubleChanged);
        }
    }

    /// Whether the data are still read from the node's files.
    pub(super) fn is_restoring(&self) -> bool {
        self.files.restore.is_some()
    }
}
