//! Drives the [`AofWriter`]: turns it on and off, feeds it the stream, and reports to shards and replicas how much is
//! on disk.

use std::path::Path;

use tracing::{info, warn};

use super::{Purpose, Replication, names};
use crate::base::clock;
use crate::config::AppendFsync;
use crate::persistence::AofWriter;
use crate::persistence::aof_threads::Outcome;
use crate::persistence::schedule::Retry;
use crate::shard::orders::Order;
use crate::shard::{Message, ShardIo};

impl Replication {
    /// Applies changes of `appendonly`, `dbfilename` and `dir`.
    pub fn configure_files(&mut self, io: &mut ShardIo) {
        if self.files.restore.is_some() {
            return; // called again when the restore ends
        }
        let has_moved = self.files.folder != self.config.dir;
        if has_moved {
            self.switch_folder(io);
        }
        if has_moved || self.files.snapshot_name != self.config.dbfilename && self.files.saving.is_none() {
            self.files.snapshot_name.clone_from(&self.config.dbfilename);
            let (snapshot, folder) = (Path::new(&self.config.dbfilename), Path::new(&self.config.appenddirname));
            self.files.locks.retain(|lock| lock.is_for(snapshot) || lock.is_for(folder));
        }
        self.files.rewrites_only &= !self.config.appendonly;
        match (self.config.appendonly, &self.files.log) {
            (true, None) => self.start_aof(io),
            (false, Some(_)) if !self.files.rewrites_only => {
                self.files.is_rewrite_scheduled = false;
                self.stop_aof(io, "'appendonly' was turned off");
            }
            (_, Some(_)) | (false, None) => {}
        }
        self.publish_disk_errors(io);
        self.on_aof_progress(io);
        self.start_scheduled_save(io);
    }

    /// Moves persistence to the new `dir`.
    fn switch_folder(&mut self, io: &mut ShardIo) {
        if self.files.log.is_some() {
            info!("Starting a new append-only file in {}", self.config.dir.display());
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
        self.files.folder.clone_from(&self.config.dir);
    }

    pub(super) fn stop_aof(&mut self, io: &mut ShardIo, reason: &str) {
        self.files.rewrites_only = false;
        let rewrites = self.files.is_rewriting();
        if rewrites {
            self.files.abandon_base();
        }
        // End the writer before its snapshot, or another snapshot would start.
        if let Some(log) = self.files.log.take() {
            self.files.previous_aof_thread = Some(log.end(self.primary.machine.stream()));
        }
        if !self.config.appendonly {
            self.primary.machine.on_aof_disabled();
            self.run_primary_actions(io);
        }
        if rewrites {
            self.cancel_save(io, reason);
        }
        self.hold_for_disk(io);
    }

    pub(super) fn start_aof(&mut self, io: &mut ShardIo) {
        if let Err(error) = self.files.lock(Path::new(&self.config.appenddirname)) {
            return warn!("The append-only file cannot be started: {error}");
        }
        let offset = self.primary.machine.stream().offset();
        let signal = self.files.signal(io);
        let start =
            |signal| AofWriter::start(self.files.previous_aof_thread.take(), signal, None, names(&self.config), offset);
        match signal.and_then(start) {
            Ok(log) => self.files.log = Some(log),
            Err(error) => warn!("The append-only file cannot be started: {error}"),
        }
        self.publish_disk_errors(io);
    }

    /// Suspends persistence because another node's data replaces the data set, so the file cannot be continued.
    pub(in crate::control) fn data_replaced(&mut self, io: &mut ShardIo) {
        if self.files.saving.is_some() {
            self.cancel_save(io, "the master's data set is replacing this node's");
        }
        if let Some(log) = &mut self.files.log {
            // If the synchronisation fails, the file is the only copy of the old data.
            if self.replica.is_synchronising() {
                log.append_rest(self.primary.machine.stream());
            }
            log.suspend();
        }
        self.on_aof_progress(io);
    }

    /// Submits the due work to the AOF writer and releases anything that waits for it.
    pub fn pump_aof(&mut self, io: &mut ShardIo) {
        let ends = self.files.when_saved.is_some();
        let closes = ends && self.has_last_writes();
        let (saves, awaits_data) = (self.files.saving.is_some(), self.awaits_data());
        if self.files.moving.is_some() && (awaits_data || self.files.log.as_ref().is_none_or(|log| log.has_base)) {
            self.files.moving = None;
        }
        self.answer_log_waits(io);
        let stream = self.primary.machine.stream();
        let cluster_waits = self.cluster_awaits_disk();
        let is_done = match &mut self.files.log {
            Some(log) => {
                let policy = match self.config.appendfsync {
                    _ if ends || cluster_waits || !self.files.log_waits.is_empty() => AppendFsync::Always,
                    AppendFsync::Everysec if saves && self.config.no_appendfsync_on_rewrite => AppendFsync::No,
                    policy => policy,
                };
                let note_s = self.config.aof_timestamp_enabled.then(|| clock::unix_ms() / 1000);
                log.pump(stream, policy, self.primary.machine.has_replicas(), note_s);
                if closes && log.is_idle(stream) {
                    log.close();
                }
                // The file is useless without its first base, but a replica that awaits new data need not wait for one.
                let is_whole = log.has_base || awaits_data;
                (is_whole || log.failed.is_some()) && log.is_idle(stream)
            }
            None => true,
        };
        let sendable = self.files.log.as_ref().map_or(u64::MAX, |log| log.sendable(self.config.appendfsync));
        self.primary.machine.send_up_to(sendable);
        if self.config.syncs_always() {
            self.release_replies(io);
        }
        if is_done
            && closes
            && let Some(then) = self.files.when_saved.take()
        {
            if let Some((error, _)) = self.files.log.as_ref().and_then(|log| log.failed.as_ref()) {
                warn!("The append-only file may lack the last writes: {error}");
            }
            then(self, io);
        }
    }

    /// Reacts to progress or replacement of the file: updates what the stream must keep, and releases waiting replies.
    pub(super) fn on_aof_progress(&mut self, io: &mut ShardIo) {
        let log = self.files.log.as_ref();
        self.primary.machine.saved_to(log.and_then(AofWriter::needed_offset), log.is_some_and(|log| log.has_base));
        self.release_replies(io);
    }

    /// Reports to the shards which batches are on disk. Replicas do this too, because their first write after a
    /// promotion must also wait.
    fn release_replies(&self, io: &mut ShardIo) {
        let synced = self.files.log.as_ref().filter(|log| log.has_base).map(|log| log.synced_number);
        let below = synced.or(self.files.moving).filter(|_| self.config.syncs_always()).unwrap_or(u64::MAX);
        for shard in self.shared.set_on_disk(below, io.shards()) {
            io.post(shard, Message::order(Order::MoreIsOnDisk));
        }
    }

    /// Handles completions from the file threads.
    pub fn on_files(&mut self, io: &mut ShardIo) {
        if let Some(signal) = &self.files.signal {
            signal.take();
        }
        self.on_emptying(io);
        self.on_snapshot_file(io);
        let done = self.files.log.as_mut().map(AofWriter::completions).unwrap_or_default();
        for done in done {
            self.observe_latency(io, done.event, done.took);
            let Some(log) = &mut self.files.log else { return };
            let is_of_base = log.is_for_current_base(&done);
            let had_failed = log.failed.is_some();
            let more = log.on_completion(&done);
            let has_failed = log.failed.is_some();
            match done.result {
                Ok(Outcome::BaseAt(place)) if is_of_base => {
                    self.open_snapshot_file(io, Some(place));
                }
                Ok(Outcome::BaseFinished) if is_of_base => {
                    log.has_base = true;
                    info!("Background AOF rewrite finished successfully");
                    self.finish_save(io, Ok(()));
                }
                Ok(_) => {}
                Err(error) if is_of_base => self.saving_failed(io, &error),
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
                self.publish_disk_errors(io);
            }
            if more {
                self.on_aof_progress(io);
            }
        }
        self.pump_aof(io);
    }

    /// Pauses writers, and the stream from this node's primary, while the disk lags too far.
    pub(super) fn hold_for_disk(&mut self, io: &mut ShardIo) {
        let is_late = self.files.log.as_ref().is_some_and(|log| log.is_lagging(self.primary.machine.stream()));
        self.files.is_disk_lagging = is_late;
        let was_late = self.shared.sequencer.hold(is_late);
        if is_late && !was_late {
            self.files.stats.delayed_syncs += 1;
            warn!(
                "Asynchronous AOF fsync is taking too long (disk is busy?). Writing clients are paused until it completes."
            );
        } else if was_late && !is_late {
            self.order_all(io, || Order::Wake);
            self.catch_up(io);
        }
    }
}
