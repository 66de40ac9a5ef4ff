//! Saves a snapshot to a file: `dump.rdb` (`dbfilename`), or the base of an append-only file. Applies `rdbchecksum` and
//! `rdb-save-incremental-fsync`. `schedule.rs` decides when a save starts.
//!
//! Invariants
//! - Only one save runs at a time, and none starts while the shards produce a snapshot for replicas.
//! - The shards get only a bounded amount ahead of the disk.
//! - The previous file stays until the new one is complete and synced. A failed save leaves nothing behind.
//! - A save for which [`Saving::try_cancel`] has succeeded never replaces the file.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::time::Instant;

use bytes::Bytes;
use tracing::{info, warn};

use super::{Files, Purpose, StartupFiles, observe_latency};
use crate::base::clock;
use crate::commands::Error;
use crate::config::Config;
use crate::control::cut::{Cut, CutRequest};
use crate::control::replication::primary::io::PrimarySide;
use crate::control::{ControlExecutor, Env, order_all};
use crate::persistence::append_only::manifest_name;
use crate::persistence::schedule::Retry;
use crate::persistence::{Cancellation, Destination, SnapshotFile, Syncs};
use crate::rdb::StreamPosition;
use crate::runtime::Worker;
use crate::shard::ShardIo;
use crate::shard::mesh::tasks::Answer;
use crate::shard::orders::Order;
use crate::snapshot::assembly::{Delivery, Sink, Snapshot, Stage};
use crate::snapshot::{Chunk, SnapshotFormat};
use crate::types::byte_text;

/// The result of a save, with the error reply on failure.
pub(crate) type Saved = Result<(), Error>;

/// The pending reply to BGSAVE or BGREWRITEAOF.
type StartAnswer = Answer<Result<&'static str, Error>>;

pub(super) enum Job {
    Write(Bytes),
    Finish,
}

/// The file that a snapshot is written to.
#[derive(Clone)]
enum Target {
    Snapshot(Destination),
    Base(PathBuf),
}

pub(super) enum Done {
    Written(usize),
    Finished(u64),
    Failed(String),
}

/// The snapshot that is being saved.
pub(super) struct Saving {
    pub id: u64,
    pub purpose: Purpose,
    pub began: Instant,
    snapshot: Snapshot,
    sink: Sink,
    cut: Option<Cut>,
    /// The writer thread, started once the file's path is known.
    file: Option<Worker<Job, Done>>,
    /// The path of `dump.rdb` when the file was opened.
    path: PathBuf,
    answers: Vec<Answer<Saved>>,
    /// The command that started this save, until the cut.
    starter: Option<StartAnswer>,
    /// Whether the node started this save on its own, without a client or a save point. A client's SAVE or BGSAVE
    /// cancels such a save.
    pub is_preemptible: bool,
    /// Whether a BGSAVE has started this save at once, so that its client expects the data of that moment.
    pub is_cut_promised: bool,
    /// Whether `Job::Finish` has been submitted to the writer thread.
    is_finishing: bool,
    /// Makes the writer thread stop early.
    cancellation: Cancellation,
}

/// Why a save produced no snapshot.
pub(in crate::control) enum Failure {
    /// A disk error or another fault, which is reported to clients.
    Broken(String),
    /// The save was cancelled.
    Cancelled(String),
}

impl Failure {
    fn text(&self) -> &str {
        match self {
            Failure::Broken(text) | Failure::Cancelled(text) => text,
        }
    }
}

/// Returns the job handler of the writer thread.
fn snapshot_job_handler(
    target: Target,
    syncs: Syncs,
    cancellation: Cancellation,
) -> impl FnMut(Job) -> Done + Send + 'static {
    let mut file: Option<SnapshotFile> = None;
    let mut run = move |job: Job| {
        // An early return drops the file, which removes it.
        let begun = file.take();
        cancellation.check()?;
        let mut open = match begun {
            Some(open) => open,
            None => match &target {
                Target::Base(path) => SnapshotFile::at(path, syncs)?,
                Target::Snapshot(destination) => destination.create(syncs)?,
            },
        };
        match (job, &target) {
            (Job::Write(bytes), _) => {
                open.write(&bytes)?;
                file = Some(open);
                Ok(Done::Written(bytes.len()))
            }
            (Job::Finish, Target::Snapshot(destination)) => {
                destination.install_unless_cancelled(open, &cancellation).map(Done::Finished)
            }
            (Job::Finish, Target::Base(_)) => open.finish().map(Done::Finished),
        }
    };
    move |job| run(job).unwrap_or_else(|error: io::Error| Done::Failed(error.to_string()))
}

impl Files {
    /// Sends `answer` once the content and the path of the save that has just begun are fixed.
    pub(super) fn answer_after_cut(&mut self, answer: StartAnswer) {
        debug_assert!(self.saving.is_some(), "a cut is never made during its request");
        if let Some(saving) = &mut self.saving {
            saving.starter = Some(answer);
            saving.is_cut_promised = saving.purpose == Purpose::Rdb;
        }
    }

    /// Locks `dump.rdb` and returns the destination for a new snapshot, which supersedes all earlier snapshots.
    pub(super) fn snapshot_destination(&mut self, config: &Config) -> io::Result<Destination> {
        let path = Path::new(&config.dbfilename);
        self.lock(path).map_err(io::Error::other)?;
        let mut destination = self.destinations.next(path)?;
        if self.has_aof() && self.log.as_ref().is_some_and(|log| log.has_base && log.failed.is_none()) {
            let names = super::aof_names(config);
            let manifest = byte_text::decode_os(&manifest_name(&names.folder, &names.file));
            destination.manifest = Some(destination.path.with_file_name(manifest));
        }
        Ok(destination)
    }

    /// Starts the thread that writes the snapshot. If `place` is given, the thread writes an AOF base file at that
    /// path. Otherwise it writes `dump.rdb` under a temporary name.
    pub(super) fn open_snapshot_file(
        &mut self,
        io: &mut ShardIo,
        config: &Config,
        place: Option<PathBuf>,
    ) -> io::Result<()> {
        let target = match place {
            Some(place) => Target::Base(place),
            None => Target::Snapshot(self.snapshot_destination(config)?),
        };
        let syncs = if config.rdb_save_incremental_fsync { Syncs::AsItGrows } else { Syncs::AtTheEnd };
        let Some(saving) = &mut self.saving else { return Ok(()) };
        if let Target::Snapshot(destination) = &target {
            saving.path.clone_from(&destination.path);
        }
        let handler = snapshot_job_handler(target, syncs, saving.cancellation.clone());
        let before = self.previous_save_thread.take();
        let worker = Worker::start("saving", before, self.signal(io)?, handler)?;
        if let Some(saving) = &mut self.saving {
            saving.file = Some(worker);
        }
        self.write_snapshot();
        Ok(())
    }

    /// Handles a snapshot chunk from a shard.
    pub(crate) fn save_chunk(&mut self, io: &mut ShardIo, primary: &mut PrimarySide, chunk: Chunk) {
        let Some(saving) = self.saving.as_mut().filter(|saving| saving.id == chunk.id) else { return };
        if saving.snapshot.stage == Stage::Starting {
            return saving.snapshot.defer_chunk(chunk);
        }
        if saving.snapshot.chunk(chunk) {
            primary.machine.release_shards_from_save();
        }
        self.write_snapshot();
        self.finish_snapshot(io, primary);
    }

    fn write_snapshot(&mut self) {
        let Some(Saving { snapshot, sink, file: Some(file), .. }) = &mut self.saving else { return };
        while let Some(bytes) = snapshot.next_for(*sink) {
            file.submit(Job::Write(bytes));
        }
    }

    /// Lets the shards send as many more snapshot bytes as have been written to disk. Finishes the file once the whole
    /// snapshot is written.
    fn finish_snapshot(&mut self, io: &mut ShardIo, primary: &mut PrimarySide) {
        let Some(saving) = &mut self.saving else { return };
        let Some(file) = &saving.file else { return };
        let to = saving.snapshot.confirmed(saving.sink);
        let mut granted = Vec::new();
        saving.snapshot.release(to, |shard, bytes| granted.push((shard, bytes)));
        if saving.snapshot.ends_at(to) && !std::mem::replace(&mut saving.is_finishing, true) {
            file.submit(Job::Finish);
        }
        let id = saving.id;
        granted.into_iter().for_each(|(shard, bytes)| primary.grant_snapshot(io, id, shard, bytes));
    }

    /// Updates the statistics, the retry timers and the append-only file after `saving` has ended.
    fn record_outcome(
        &mut self,
        io: &mut ShardIo,
        env: &Env,
        primary: &mut PrimarySide,
        saving: &Saving,
        result: &Result<(), Failure>,
    ) {
        let took_s = saving.began.elapsed().as_secs();
        let now_s = clock::steady_ms() / 1000;
        let is_well = result.is_ok();
        if is_well {
            self.forget_postponed(saving.purpose);
        }
        match saving.purpose {
            Purpose::Base if matches!(result, Err(Failure::Cancelled(_))) => {
                self.abandon_base();
                self.on_aof_progress(io, env, primary);
            }
            _ if matches!(result, Err(Failure::Cancelled(_))) => {}
            Purpose::Rdb | Purpose::Reload => {
                self.snapshot_is_stale = false;
                self.record_save(io, env, saving.cut.as_ref().filter(|_| is_well).map(|cut| cut.changes), took_s);
            }
            Purpose::Base => {
                if !is_well {
                    self.abandon_base();
                    if self.moving.take().is_some() {
                        self.fail_log_waits(io);
                    }
                }
                let stats = &mut self.stats;
                stats.last_rewrite = Some((is_well, took_s));
                stats.rewrites += 1;
                stats.rewrite_failures = if is_well { 0 } else { stats.rewrite_failures + 1 };
                self.rewrite_retry = Retry::after_rewrite(now_s, stats.rewrite_failures);
                if env.config.group.is_some() && self.cannot_begin_log() || self.lacks_synced_data(&env.config) {
                    // The node takes no writes until the file exists.
                    self.rewrite_retry = Retry::after_save(now_s);
                }
                self.publish_disk_errors(io, env);
                self.on_aof_progress(io, env, primary);
            }
        }
    }

    /// Records an attempt to write `dump.rdb`. `changes` is the change count that the file includes, or `None` on
    /// failure.
    pub(super) fn record_save(&mut self, io: &mut ShardIo, env: &Env, changes: Option<u64>, took_s: u64) {
        let now_s = clock::steady_ms() / 1000;
        self.ended_saves += 1;
        self.stats.last_save = Some((changes.is_some(), took_s));
        if let Some(changes) = changes {
            self.stats.saves += 1;
            env.shared.persistence.saved_changes.fetch_max(changes, Ordering::Relaxed);
            env.shared.persistence.last_save_s.store(clock::unix_ms() / 1000, Ordering::Relaxed);
            self.saved_at = Some(Instant::now());
        } else {
            self.save_retry = Retry::after_save(now_s);
        }
        self.publish_disk_errors(io, env);
    }
}

impl Saving {
    /// Answers the command that started this save, unless it has been answered.
    pub(super) fn answer_starter(&mut self, io: &mut ShardIo, has_started: bool) {
        if let Some(answer) = self.starter.take() {
            answer.send(io, Ok(self.purpose.reply(has_started)));
        }
    }

    /// Returns whether this is a save of `dump.rdb` that no client waits for.
    pub(super) fn is_background_save(&self) -> bool {
        self.purpose == Purpose::Rdb && self.answers.is_empty()
    }

    /// Returns whether the shards are past the cut and have more to send.
    pub(super) fn is_being_produced(&self) -> bool {
        self.snapshot.stage == Stage::Running
    }

    /// Stops the writer thread. Returns false if it is too late, because the thread is already replacing `dump.rdb`.
    pub(super) fn try_cancel(&self) -> bool {
        self.cancellation.try_cancel()
    }

    /// Logs why the save ends early, and aborts its snapshot on all shards. The previous file stays.
    fn abort(&self, io: &mut ShardIo, failure: &Failure) {
        let (id, error) = (self.id, failure.text());
        match self.purpose {
            _ if matches!(failure, Failure::Cancelled(_)) => {
                info!("The save in progress was cancelled: {error}")
            }
            Purpose::Rdb | Purpose::Reload => warn!(
                "Background saving error: {error}. Check that 'dir' is writable and has free space. The previous snapshot is unchanged."
            ),
            Purpose::Base => warn!(
                "Background AOF rewrite terminated with error: {error}. The current append-only file stays in use. Check that 'dir' has free space."
            ),
        }
        order_all(io, || Order::AbortSnapshot { id });
    }
}

impl ControlExecutor {
    /// Starts saving a snapshot. No other snapshot may be in progress. `answer` is sent when the save ends.
    pub(super) fn begin_saving(&mut self, io: &mut ShardIo, purpose: Purpose, answer: Option<Answer<Saved>>) {
        let machine = &mut self.primary.machine;
        let in_stream = purpose == Purpose::Base || machine.stream().backlog().is_some();
        let offset = machine.stream().offset();
        let id = machine.begin_saving(in_stream);
        let is_base = purpose == Purpose::Base;
        let format = SnapshotFormat::Rdb(self.env.config.dialect_of_files().into());
        let mut snapshot = Snapshot::new(id, format, Delivery::File { is_base });
        snapshot.has_checksum = super::writes_rdb_checksum(&self.env.config);
        if is_base {
            info!("Background append only file rewriting started");
            self.files.await_cut(offset);
        } else {
            info!("Background saving started");
        }
        let answers = answer.into_iter().collect();
        let saving = Saving {
            id,
            purpose,
            began: Instant::now(),
            sink: snapshot.add_sink(),
            snapshot,
            cut: None,
            file: None,
            path: PathBuf::new(),
            answers,
            starter: None,
            is_preemptible: false,
            is_cut_promised: false,
            is_finishing: false,
            cancellation: Cancellation::default(),
        };
        self.files.saving = Some(saving);
        let then = move |executor: &mut ControlExecutor, io: &mut ShardIo, cut: Cut| {
            executor.on_save_snapshot_started(io, id, cut)
        };
        self.take_snapshot(io, CutRequest { id, format, logs: in_stream, is_beside_save: false }, Box::new(then));
    }

    fn on_save_snapshot_started(&mut self, io: &mut ShardIo, id: u64, cut: Cut) {
        let Some(saving) = self.files.saving.as_mut().filter(|saving| saving.id == id) else {
            return; // abandoned meanwhile
        };
        let at = cut.at;
        saving.cut = Some(cut);
        let took = saving.began.elapsed();
        observe_latency(io, &self.env.config, "rdb-cut", took);
        let is_in_stream = self.primary.machine.awaits_cut();
        match self.primary.machine.record_save_cut(at) {
            Some(offset) => self.on_save_cut_offset(io, offset),
            None if !is_in_stream => self.begin_writing_snapshot(io, None),
            None => {}
        }
    }

    /// Continues the save once the replication offset of the snapshot is known.
    pub(in crate::control) fn on_save_cut_offset(&mut self, io: &mut ShardIo, offset: u64) {
        let Some(saving) = &self.files.saving else { return };
        // A primary's next write begins with a SELECT. A partial resync has none, also after a change of primary.
        let db = if self.primary.machine.is_primary() { 0 } else { self.replica.stream.database().into() };
        if saving.purpose == Purpose::Base {
            let id = self.primary.machine.stream().history().id().to_owned();
            self.files.cut_log(&id, offset, db);
            self.files.on_aof_progress(io, &self.env, &mut self.primary);
        }
        self.begin_writing_snapshot(io, Some((offset, db)));
        self.pump_aof(io);
    }

    fn begin_writing_snapshot(&mut self, io: &mut ShardIo, position: Option<(u64, u32)>) {
        let history = self.primary.machine.stream().history().id().to_owned();
        let Some(saving) = &mut self.files.saving else { return };
        let Some(cut) = &saving.cut else { return };
        let position = position.map(|(offset, db)| StreamPosition { db: db.into(), replication_id: &history, offset });
        saving.snapshot.begin(&cut.header, position);
        saving.answer_starter(io, true);
        let early = saving.snapshot.take_deferred_chunks();
        if saving.purpose != Purpose::Base
            && let Err(error) = self.files.open_snapshot_file(io, &self.env.config, None)
        {
            self.finish_save(io, Err(Failure::Broken(error.to_string())));
        }
        early.into_iter().for_each(|chunk| self.files.save_chunk(io, &mut self.primary, chunk));
    }

    /// Handles completions from the writer thread.
    pub(super) fn on_snapshot_file(&mut self, io: &mut ShardIo) {
        let done = match &self.files.saving {
            Some(Saving { file: Some(file), .. }) => file.done(),
            _ => return,
        };
        for done in done {
            let Some(saving) = &mut self.files.saving else { return };
            match done {
                Done::Written(bytes) => {
                    saving.snapshot.confirm(saving.sink, bytes);
                    self.files.finish_snapshot(io, &mut self.primary);
                }
                Done::Finished(_) if saving.purpose == Purpose::Base => self.files.finish_base(),
                Done::Finished(bytes) => {
                    info!("DB saved on disk: {bytes} bytes");
                    self.finish_save(io, Ok(()));
                }
                Done::Failed(error) => return self.finish_save(io, Err(Failure::Broken(error))),
            }
        }
    }

    /// Cancels the current save, if any. A file that is already being installed still replaces `dump.rdb`. A caller that
    /// promises otherwise must first succeed with [`Saving::try_cancel`].
    pub(in crate::control) fn cancel_save(&mut self, io: &mut ShardIo, reason: &str) {
        self.finish_save(io, Err(Failure::Cancelled(reason.to_owned())));
    }

    /// Finishes the save in progress, if any, and continues whatever waited for it. An error abandons the save.
    pub(in crate::control) fn finish_save(&mut self, io: &mut ShardIo, result: Result<(), Failure>) {
        let Some(mut saving) = self.files.saving.take() else { return };
        if let Err(failure) = &result {
            saving.abort(io, failure);
        }
        saving.answer_starter(io, true);
        saving.try_cancel();
        self.files.previous_save_thread =
            saving.file.take().map(Worker::end).or(self.files.previous_save_thread.take());
        let is_well = result.is_ok();
        self.files.record_outcome(io, &self.env, &mut self.primary, &saving, &result);
        if saving.purpose == Purpose::Base && matches!(result, Err(Failure::Broken(_))) {
            self.on_final_base_failed(io);
        }
        if self.files.rewrites_only {
            self.stop_aof(io, "the rewrite is over");
            self.files.publish_disk_errors(io, &self.env);
            self.files.on_aof_progress(io, &self.env, &mut self.primary);
        }
        let error = || Error::concat(&[b"ERR ", result.as_ref().err().map_or("", Failure::text).as_bytes()]);
        let now_ms = self.primary.now_ms();
        self.primary.machine.end_saving(now_ms);
        self.run_primary_actions(io);
        if saving.purpose == Purpose::Rdb && self.shutdown.awaits_final_snapshot() {
            return self.on_final_snapshot(io, &result);
        }
        for answer in saving.answers {
            match is_well {
                true if saving.purpose == Purpose::Reload => {
                    self.restore(io, StartupFiles::of_snapshot(saving.path.clone()), Some(answer))
                }
                true => answer.send(io, Ok(())),
                false => answer.send(io, Err(error())),
            }
        }
        if saving.purpose == Purpose::Reload && !is_well {
            self.end_reloading(io);
        }
        // Start no scheduled save after a cancellation: the caller that cancelled is still changing state, and may
        // start a save of its own.
        if !matches!(result, Err(Failure::Cancelled(_))) {
            self.start_scheduled_save(io);
        }
    }
}
