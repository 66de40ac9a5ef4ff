//! Drives the [`AofWriter`]: turns it on and off (`appendonly`), feeds it the stream, and reports to shards and
//! replicas how much is on disk. Applies `no-appendfsync-on-rewrite` and `aof-timestamp-enabled`. The writer,
//! `persistence/aof_writer.rs`, implements `appendfsync`.

use std::path::Path;

use tracing::{info, warn};

use super::{Failure, Files, Purpose, aof_names, observe_latency};
use crate::base::clock;
use crate::base::swarm::rare_path;
use crate::config::{AppendFsync, Config};
use crate::control::collector::Demand;
use crate::control::replication::primary::io::PrimarySide;
use crate::control::{ControlExecutor, Env, release_replies};
use crate::journal::stream::Stream;
use crate::persistence::AofWriter;
use crate::persistence::aof_threads::Outcome;
use crate::persistence::patch::Patch;
use crate::persistence::schedule::Retry;
use crate::shard::ShardIo;

/// The conditions elsewhere in the node that decide when the append-only file is synced or closed.
struct AofConditions {
    /// Whether the process is about to exit and the replication stream already contains the final writes.
    closes: bool,
    /// Whether this node is a replica that has yet to receive its primary's data set.
    awaits_data: bool,
    is_replica: bool,
    /// Whether a slot import or a manual failover is waiting for the append-only file to be synced.
    cluster_waits: bool,
}

impl Files {
    pub(super) fn start_aof(&mut self, io: &mut ShardIo, env: &Env, primary: &PrimarySide) {
        if let Err(error) = self.lock(Path::new(&env.config.appenddirname)) {
            return warn!("The append-only file cannot be started: {error}");
        }
        let offset = primary.machine.stream().offset();
        let signal = self.signal(io);
        let start =
            |signal| AofWriter::start(self.previous_aof_thread.take(), signal, None, aof_names(&env.config), offset);
        match signal.and_then(start) {
            Ok(log) => self.log = Some(log),
            Err(error) => warn!("The append-only file cannot be started: {error}"),
        }
        self.publish_disk_errors(io, env);
    }

    /// Continues the append-only file after a sync. `repair` has its commands, and the old offset to which they apply.
    /// Without them the file needs a new base, for which a promoted node's writers wait under `appendfsync always`.
    pub(in crate::control) fn resume_after_sync(
        &mut self,
        io: &mut ShardIo,
        env: &Env,
        primary: &mut PrimarySide,
        repair: Option<(Patch, u64)>,
        db: u16,
    ) {
        let Some(log) = &mut self.log else { return };
        if let Some((patch, from)) = repair {
            rare_path!("a repair is appended");
            log.resume_with(patch, from, primary.machine.stream(), db);
            // Another server may not know the format of a payload, and would skip its key.
            self.is_rewrite_scheduled = true;
        }
        self.after_sync = Some(env.shared.sequencer.next());
        self.on_aof_progress(io, env, primary);
    }

    /// Returns how soon the append-only file needs new writes.
    pub(in crate::control) fn demand(&self, config: &Config, stream: &Stream) -> Demand {
        match &self.log {
            _ if self.is_exiting || !self.log_waits.is_empty() => Demand::Immediate,
            _ if !config.syncs_always() => Demand::Background,
            Some(log) if log.is_full(AppendFsync::Always) => Demand::AfterSync,
            Some(log) => {
                log.idle_sync_time(stream).map_or(Demand::Immediate, |sync_time| Demand::NextSync { sync_time })
            }
            None => Demand::Immediate,
        }
    }

    /// Submits pending writes and syncs to the AOF writer, and releases the replies whose data is on disk. Returns true
    /// if a shutdown was waiting for the file and may now exit.
    fn pump(&mut self, io: &mut ShardIo, env: &Env, primary: &mut PrimarySide, demands: AofConditions) -> bool {
        let AofConditions { closes, awaits_data, is_replica, cluster_waits } = demands;
        let (ends, saves) = (self.is_exiting, self.saving.is_some());
        if self.moving.is_some() && (awaits_data || self.log.as_ref().is_none_or(|log| log.has_base)) {
            self.moving = None;
        }
        if self
            .after_sync
            .take_if(|_| !env.config.appendonly || self.log.as_ref().is_some_and(|log| log.has_base))
            .is_some()
        {
            self.publish_disk_errors(io, env);
        }
        let stream = primary.machine.stream();
        self.answer_log_waits(io, stream, is_replica);
        let is_done = match &mut self.log {
            Some(log) => {
                let policy = match env.config.appendfsync {
                    _ if ends || cluster_waits || !self.log_waits.is_empty() => AppendFsync::Always,
                    AppendFsync::Everysec if saves && env.config.no_appendfsync_on_rewrite => AppendFsync::No,
                    policy => policy,
                };
                let note_s = env.config.aof_timestamp_enabled.then(|| clock::unix_ms() / 1000);
                log.pump(stream, policy, primary.machine.has_replicas(), note_s);
                if closes && log.is_idle(stream) {
                    log.close();
                }
                // The append-only file is useless without its first base snapshot, so a shutdown waits for that
                // snapshot. The exception is a replica that has not received its primary's data yet.
                let is_whole = log.has_base || awaits_data;
                (is_whole || log.failed.is_some()) && log.is_idle(stream)
            }
            None => true,
        };
        let sendable = self.log.as_ref().map_or(u64::MAX, |log| log.sendable(env.config.appendfsync));
        primary.machine.send_up_to(sendable);
        if env.config.syncs_always() && self.publish_on_disk(env) {
            release_replies(io, &env.shared);
        }
        let exits = is_done && closes && std::mem::take(&mut self.is_exiting);
        if exits && let Some((error, _)) = self.log.as_ref().and_then(|log| log.failed.as_ref()) {
            warn!("The append-only file may lack the last writes: {error}");
        }
        exits
    }

    /// Called when the append-only file has been synced further or replaced. Updates the offset from which the stream
    /// must be kept in memory, and releases waiting replies.
    pub(super) fn on_aof_progress(&self, io: &mut ShardIo, env: &Env, primary: &mut PrimarySide) {
        let log = self.log.as_ref();
        primary
            .machine
            .set_aof_synced_offset(log.and_then(AofWriter::needed_offset), log.is_some_and(|log| log.has_base));
        self.publish_on_disk(env);
        release_replies(io, &env.shared);
    }

    /// Publishes which journal batches are on disk, so that shards can release replies under `appendfsync always`.
    /// Returns whether that has changed. A replica publishes this too, because its first write after a promotion must
    /// also wait for the disk.
    fn publish_on_disk(&self, env: &Env) -> bool {
        let synced = self.log.as_ref().filter(|log| log.has_base).map(|log| log.synced_number);
        let below =
            synced.or(self.moving).or(self.after_sync).filter(|_| env.config.syncs_always()).unwrap_or(u64::MAX);
        env.shared.set_on_disk(below)
    }
}

impl ControlExecutor {
    /// Pauses client writes while the append-only file or a replica lags too far behind. The file also pauses the stream
    /// from this node's primary.
    pub(in crate::control) fn regulate_writers(&mut self, io: &mut ShardIo) {
        let (log, stream) = (self.files.log.as_ref(), self.primary.machine.stream());
        let is_slow = log.is_some_and(|log| log.is_lagging(stream));
        let is_late = is_slow || log.is_some_and(|log| log.lacks_memory(stream));
        let was_slow = std::mem::replace(&mut self.files.is_disk_slow, is_slow);
        let was_late = std::mem::replace(&mut self.files.is_disk_lagging, is_late);
        self.publish_room(io);
        if is_slow && !was_slow {
            self.files.stats.delayed_syncs += 1;
            warn!(
                "Asynchronous AOF fsync is taking too long (disk is busy?). Writing clients are paused until it completes."
            );
        } else if was_late && !is_late {
            self.resume_applying_stream(io);
        }
    }

    /// Applies changes of `appendonly`, `dbfilename` and `dir`.
    pub(crate) fn configure_files(&mut self, io: &mut ShardIo) {
        if self.files.restore.is_some() {
            return; // called again when the restore ends
        }
        let has_moved = self.files.folder != self.env.config.dir;
        if has_moved {
            self.switch_folder(io);
        }
        if has_moved || self.files.snapshot_name != self.env.config.dbfilename && self.files.saving.is_none() {
            self.files.snapshot_name.clone_from(&self.env.config.dbfilename);
            let (snapshot, folder) =
                (Path::new(&self.env.config.dbfilename), Path::new(&self.env.config.appenddirname));
            self.files.locks.retain(|lock| lock.is_for(snapshot) || lock.is_for(folder));
        }
        self.files.rewrites_only &= !self.env.config.appendonly;
        match (self.env.config.appendonly, &self.files.log) {
            (true, None) => self.files.start_aof(io, &self.env, &self.primary),
            (false, Some(_)) if !self.files.rewrites_only => {
                self.files.is_rewrite_scheduled = false;
                self.stop_aof(io, "'appendonly' was turned off");
            }
            (_, Some(_)) | (false, None) => {}
        }
        self.files.publish_disk_errors(io, &self.env);
        self.files.on_aof_progress(io, &self.env, &mut self.primary);
        self.start_scheduled_save(io);
    }

    /// Moves persistence to the new `dir`.
    fn switch_folder(&mut self, io: &mut ShardIo) {
        if self.files.log.is_some() {
            info!("Starting a new append-only file in {}", self.env.config.dir.display());
        }
        let whole_log = self.files.log.as_ref().filter(|log| log.has_base);
        self.files.moving = whole_log.map(|log| log.synced_number).or(self.files.moving);
        // A save or rewrite promised to a client restarts in the new folder.
        match self.files.saving.as_ref().map(|saving| saving.purpose) {
            Some(Purpose::Rdb) => self.files.is_save_scheduled = true,
            Some(Purpose::Base) => self.files.is_rewrite_scheduled = true,
            Some(Purpose::Reload) | None => {}
        }
        self.stop_aof(io, "'dir' was changed");
        self.cancel_save(io, "'dir' was changed");
        self.files.rewrite_retry = Retry::default();
        self.files.folder.clone_from(&self.env.config.dir);
    }

    pub(super) fn stop_aof(&mut self, io: &mut ShardIo, reason: &str) {
        self.files.rewrites_only = false;
        let rewrites = self.files.is_rewriting();
        if rewrites {
            self.files.abandon_base();
        }
        // Stop the AOF writer before cancelling its base snapshot. Otherwise another base snapshot would be started for
        // it.
        if let Some(log) = self.files.log.take() {
            self.files.previous_aof_thread = Some(log.end(self.primary.machine.stream()));
        }
        if !self.env.config.appendonly {
            self.primary.machine.on_aof_disabled();
            self.run_primary_actions(io);
        }
        if rewrites {
            self.cancel_save(io, reason);
        }
        self.regulate_writers(io);
    }

    /// Cancels any save and suspends the append-only file. Called when another node's data replaces the data set, which
    /// the file cannot continue.
    pub(in crate::control) fn on_data_replaced(&mut self, io: &mut ShardIo) {
        self.files.cancel_postponed(&[Purpose::Rdb, Purpose::Base]);
        if self.files.saving.is_some() {
            self.cancel_save(io, "the master's data set is replacing this node's");
        }
        if let Some(log) = &mut self.files.log {
            // Write the rest of the stream first: if the full sync fails, the append-only file is the only copy of the
            // old data.
            if self.replica.is_synchronising() {
                log.append_rest(self.primary.machine.stream());
            }
            log.suspend();
        }
        self.files.on_aof_progress(io, &self.env, &mut self.primary);
    }

    /// Advances the append-only file, and exits if a shutdown was waiting only for that.
    pub(crate) fn pump_aof(&mut self, io: &mut ShardIo) {
        let cluster = self.cluster.as_ref();
        let demands = AofConditions {
            closes: self.files.is_exiting && self.shutdown.has_last_writes(self.primary.machine.stream()),
            awaits_data: self.replica.awaits_data(),
            is_replica: self.roles.is_replica(&self.replica),
            cluster_waits: cluster.is_some_and(|cluster| cluster.machine.awaits_disk())
                || self.migrations.awaits_disk(),
        };
        if self.files.pump(io, &self.env, &mut self.primary, demands) {
            self.end_process(io);
        }
    }

    /// Handles completions from the file threads. The next job is submitted at the end of the tick, so that it includes
    /// the batches that are waiting in the mailboxes.
    pub(crate) fn on_file_completions(&mut self, io: &mut ShardIo) {
        if let Some(signal) = &self.files.signal {
            signal.take();
        }
        self.files.on_empty_snapshots_written(io, &self.env);
        self.on_snapshot_file(io);
        let done = self.files.log.as_mut().map(AofWriter::completions).unwrap_or_default();
        for done in done {
            observe_latency(io, &self.env.config, done.event, done.took);
            let Some(log) = &mut self.files.log else { return };
            let is_of_base = log.is_for_current_base(&done);
            let had_failed = log.failed.is_some();
            let more = log.on_completion(&done);
            let has_failed = log.failed.is_some();
            match done.result {
                Ok(Outcome::BaseAt(place)) if is_of_base => {
                    if let Err(error) = self.files.open_snapshot_file(io, &self.env.config, Some(place)) {
                        self.finish_save(io, Err(Failure::Broken(error.to_string())));
                    }
                }
                Ok(Outcome::BaseFinished) if is_of_base => {
                    log.has_base = true;
                    info!("Background AOF rewrite finished successfully");
                    self.finish_save(io, Ok(()));
                }
                Ok(_) => {}
                Err(error) if is_of_base => self.finish_save(io, Err(Failure::Broken(error))),
                Err(error) => {
                    if !had_failed {
                        warn!("Error writing to the AOF file: {error}. Clients may not write until that works again.");
                    }
                }
            }
            if had_failed != has_failed {
                if had_failed {
                    info!("AOF write error looks solved. The instance can write again.");
                }
                self.files.publish_disk_errors(io, &self.env);
            }
            if more {
                self.files.on_aof_progress(io, &self.env, &mut self.primary);
            }
        }
    }
}
