//! Starts saves and AOF rewrites: on SAVE, BGSAVE or BGREWRITEAOF, at a save point, after growth, or as a retry.
//! `src/persistence/schedule.rs` has the rules for when one is due, and `saving.rs` writes the file.
//!
//! Invariants
//! - No snapshot starts while another one runs or while the data set is being loaded.
//! - The reply "started" leaves after the cut, so the file has nothing that the client does next, unless the save
//!   must start again (`giving_way.rs`).
//! - After a failed load, only an explicit command may replace the files.

use std::path::Path;
use std::sync::atomic::Ordering;

use tracing::info;

use super::{Files, Purpose, Saved};
use crate::base::clock;
use crate::commands::Error;
use crate::config::Config;
use crate::control::replication::primary::io::PrimarySide;
use crate::control::replication::replica::io::ReplicaSide;
use crate::control::{ControlExecutor, Env};
use crate::persistence::schedule;
use crate::shard::barrier::BarrierWork;
use crate::shard::control::{SaveOrder, SaveStart};
use crate::shard::mesh::tasks::Answer;
use crate::shard::{ShardIo, Shared, WritePauseReason};

const SAVE_IN_PROGRESS_ERROR: Error = Error::text("ERR Background save already in progress");
const NOTHING_TO_CANCEL_ERROR: Error = Error::text("ERR Background saving is currently not in progress or scheduled");
const TOO_LATE_TO_CANCEL_ERROR: Error =
    Error::text("ERR Background saving is already replacing the snapshot file and cannot be cancelled");
const REWRITE_IN_PROGRESS_ERROR: Error = Error::text("ERR Background append only file rewriting already in progress");
const REWRITE_FAILED_ERROR: Error =
    Error::text("ERR Can't execute an AOF background rewriting. Please check the server logs for more information.");
const SNAPSHOT_BUSY_ERROR: Error = Error::text(
    "ERR Another child process is active (AOF?): can't BGSAVE right now. Use BGSAVE SCHEDULE in order to schedule a BGSAVE whenever possible.",
);

/// Returns the number of changes since the last snapshot. It may be slightly stale.
fn unsaved_changes(shared: &Shared) -> u64 {
    shared.changes().saturating_sub(shared.persistence.saved_changes.load(Ordering::Relaxed))
}

/// Returns whether a script may keep a cut waiting without end.
fn has_endless_script(env: &Env) -> bool {
    let scripts = &env.shared.scripting.long;
    scripts.busy_kind().is_some() || env.config.busy_reply_threshold == 0 && scripts.is_any_blocking()
}

impl Purpose {
    /// Returns the reply to BGSAVE or BGREWRITEAOF.
    pub(super) fn reply(self, has_started: bool) -> &'static str {
        match (self, has_started) {
            (Purpose::Rdb | Purpose::Reload, true) => "Background saving started",
            (Purpose::Rdb | Purpose::Reload, false) => "Background saving scheduled",
            (Purpose::Base, true) => "Background append only file rewriting started",
            (Purpose::Base, false) => "Background append only file rewriting scheduled",
        }
    }
}

impl Files {
    /// Whether a snapshot for a file can begin now.
    fn may_save(&self, primary: &PrimarySide, replica: &ReplicaSide) -> bool {
        primary.machine.may_save() && !self.is_loading(replica)
    }

    /// Whether the data set is incomplete, so that a snapshot of it would replace a good file with a worse one.
    pub(crate) fn is_loading(&self, replica: &ReplicaSide) -> bool {
        self.is_restoring() || replica.is_loading()
    }

    /// Whether a load of the data set is in progress or has failed. The files then hold more data than memory does, so
    /// only an explicit command may replace them. The installation of a repair only delays a save.
    pub(crate) fn lacks_data(&self, replica: &ReplicaSide) -> bool {
        self.is_loading(replica) && !replica.is_repairing() || replica.has_dropped_data()
    }

    /// Schedules a save of `dump.rdb`, which the next [`ControlExecutor::start_scheduled_save`] starts.
    pub(crate) fn schedule_save(&mut self) {
        self.is_save_scheduled = true;
    }

    /// Whether a snapshot has been promised, or the files are unusable without one.
    pub(crate) fn awaits_snapshot(&self, config: &Config) -> bool {
        let lacks_base = self.log.as_ref().is_some_and(|log| !log.has_base);
        self.is_save_scheduled || self.is_rewrite_scheduled || lacks_base || self.needs_unscheduled_save(config)
    }

    pub(crate) fn unschedule_saves(&mut self) {
        (self.is_save_scheduled, self.is_rewrite_scheduled) = (false, false);
    }

    /// Schedules a save if a save point is due, and a rewrite if the append-only file has grown enough.
    fn schedule_due_saves(&mut self, env: &Env) {
        let now_s = clock::steady_ms() / 1000;
        let age_s = self.saved_at.unwrap_or(env.shared.process.started).elapsed().as_millis().div_ceil(1000) as u64;
        if self.save_retry.is_allowed(now_s)
            && let Some(point) = schedule::due_save_point(&env.config.save.0, unsaved_changes(&env.shared), age_s)
        {
            info!("{} changes in {} seconds. Saving...", point.changes, point.seconds);
            self.is_save_scheduled = true;
        }
        if self.rewrite_retry.is_allowed(now_s)
            && let Some(log) = self.log.as_ref().filter(|log| log.has_base)
            && let Some(growth) = schedule::due_rewrite(&env.config, log.size, log.base_size)
        {
            info!("Starting automatic rewriting of AOF on {growth}% growth");
            self.is_rewrite_scheduled = true;
        }
    }

    /// Whether to save even though no save point is due. This is needed after a full sync, which replaces the data
    /// without counting as changes. It is also needed after a failed save, which blocks the writes that would make a
    /// save point due.
    fn needs_unscheduled_save(&self, config: &Config) -> bool {
        let has_failed = self.stats.last_save.is_some_and(|(is_well, _)| !is_well);
        let is_needed = self.snapshot_is_stale || has_failed && !config.save.0.is_empty();
        is_needed && self.save_retry.is_allowed(clock::steady_ms() / 1000)
    }

    /// Records that a full sync is complete, so that `dump.rdb` is out of date. This matters even without save points,
    /// because the next start would load that file.
    pub(crate) fn on_data_synchronised(&mut self, config: &Config) {
        self.snapshot_is_stale = !config.save.0.is_empty() || Path::new(&config.dbfilename).exists();
    }
}

impl ControlExecutor {
    /// Handles BGSAVE and BGREWRITEAOF, which are answered once started or scheduled.
    pub(crate) fn on_save(&mut self, io: &mut ShardIo, order: SaveOrder, answer: Answer<Result<&'static str, Error>>) {
        if order != SaveOrder::Cancel {
            self.preempt_automatic_save(io);
        }
        let may_begin = self.files.may_save(&self.primary, &self.replica);
        let reply = match order {
            SaveOrder::Cancel => self.cancel_background_save(io),
            SaveOrder::Save(_) if self.files.save_began(Purpose::Rdb).is_some() => Err(SAVE_IN_PROGRESS_ERROR),
            SaveOrder::Rewrite(_) if self.files.save_began(Purpose::Base).is_some() => Err(REWRITE_IN_PROGRESS_ERROR),
            SaveOrder::Save(SaveStart::Now) if !may_begin => Err(SNAPSHOT_BUSY_ERROR),
            SaveOrder::Save(start) if !may_begin || start == SaveStart::Later => {
                self.files.is_save_scheduled = true;
                Ok(Purpose::Rdb.reply(false))
            }
            SaveOrder::Save(_) => {
                self.begin_saving(io, Purpose::Rdb, None);
                return self.files.answer_after_cut(answer);
            }
            SaveOrder::Rewrite(start) if !may_begin || start == SaveStart::Later => {
                self.files.is_rewrite_scheduled = true;
                Ok(Purpose::Base.reply(false))
            }
            SaveOrder::Rewrite(_) => match self.begin_rewriting(io) {
                Ok(()) => return self.files.answer_after_cut(answer),
                Err(error) => Err(error),
            },
        };
        answer.send(io, reply);
    }

    /// Handles BGSAVE CANCEL. It leaves a snapshot alone that SAVE, a shutdown, a rewrite or a replica waits for.
    fn cancel_background_save(&mut self, io: &mut ShardIo) -> Result<&'static str, Error> {
        if self.shutdown.awaits_final_snapshot() {
            Err(NOTHING_TO_CANCEL_ERROR)
        } else if let Some(saving) = self.files.saving.as_ref().filter(|saving| saving.is_background_save()) {
            if !saving.try_cancel() {
                return Err(TOO_LATE_TO_CANCEL_ERROR);
            }
            self.cancel_save(io, "a client sent BGSAVE CANCEL");
            Ok("Background saving cancelled")
        } else if std::mem::take(&mut self.files.is_save_scheduled) {
            Ok("Scheduled background saving cancelled")
        } else {
            Err(NOTHING_TO_CANCEL_ERROR)
        }
    }

    /// Handles SAVE, or DEBUG RELOAD if `reloads` is set. Answers on completion.
    pub(crate) fn save_now(&mut self, io: &mut ShardIo, reloads: bool, answer: Answer<Saved>) {
        self.preempt_automatic_save(io);
        if !self.files.may_save(&self.primary, &self.replica) {
            return answer.send(io, Err(SAVE_IN_PROGRESS_ERROR));
        }
        if !reloads {
            return self.begin_saving(io, Purpose::Rdb, Some(answer));
        }
        if self.files.is_reloading || self.shutdown.holds_stream() {
            return answer.send(io, Err(Error::text("ERR The node is busy, try again")));
        }
        self.files.is_reloading = true;
        // Pause writes, because any made between the snapshot and its loading would be lost.
        let then = move |executor: &mut ControlExecutor, io: &mut ShardIo, _| {
            let begin = move |executor: &mut ControlExecutor, io: &mut ShardIo| {
                executor.preempt_automatic_save(io);
                if executor.files.may_save(&executor.primary, &executor.replica) {
                    return executor.begin_saving(io, Purpose::Reload, Some(answer));
                }
                executor.end_reloading(io);
                answer.send(io, Err(SAVE_IN_PROGRESS_ERROR));
            };
            executor.hold_stream(io, Box::new(begin));
        };
        self.barriers.request(
            io,
            BarrierWork::HoldWrites { why: WritePauseReason::Reload, hold: true },
            Box::new(then),
        );
    }

    /// Resumes the writes that DEBUG RELOAD paused.
    pub(super) fn end_reloading(&mut self, io: &mut ShardIo) {
        self.files.is_reloading = false;
        self.release_stream(io);
        self.barriers.resume_writes(io, WritePauseReason::Reload);
    }

    /// Abandons a digest, or a snapshot that the node started on its own, so that it does not block a client's request.
    fn preempt_automatic_save(&mut self, io: &mut ShardIo) {
        self.interrupt_digest(io);
        if self.files.is_postponed_save_preemptible() {
            self.files.cancel_postponed(&[Purpose::Rdb]);
        }
        if self.files.saving.as_ref().is_some_and(|saving| saving.is_preemptible) && !self.shutdown.is_pending() {
            self.cancel_save(io, "a client requested a save");
        }
    }

    fn begin_rewriting(&mut self, io: &mut ShardIo) -> Result<(), Error> {
        self.files.is_rewrite_scheduled = false;
        if self.files.log.is_none() {
            self.files.start_aof(io, &self.env, &self.primary);
            self.files.log.as_ref().ok_or(REWRITE_FAILED_ERROR)?;
            self.files.rewrites_only = !self.env.config.appendonly;
        }
        self.begin_saving(io, Purpose::Base, None);
        Ok(())
    }

    /// Starts a scheduled rewrite or save, if possible.
    pub(crate) fn start_scheduled_save(&mut self, io: &mut ShardIo) {
        if !self.files.may_save(&self.primary, &self.replica) {
            return;
        }
        let awaits_data = self.replica.awaits_data();
        let files = &mut self.files;
        let begins_log = files.log.as_ref().is_some_and(|log| !log.has_base)
            && !awaits_data
            && files.rewrite_retry.is_allowed(clock::steady_ms() / 1000);
        if begins_log || std::mem::take(&mut files.is_rewrite_scheduled) {
            // Ignore an error: it has been logged, and no client waits for this rewrite.
            let _ = self.begin_rewriting(io);
        } else if std::mem::take(&mut files.is_save_scheduled) {
            self.begin_background_save(io, self.files.is_postponed_save_preemptible());
        }
    }

    fn begin_background_save(&mut self, io: &mut ShardIo, is_preemptible: bool) {
        self.begin_saving(io, Purpose::Rdb, None);
        if let Some(saving) = &mut self.files.saving {
            saving.is_preemptible = is_preemptible;
        }
    }

    /// Runs the periodic persistence work, ten times per second.
    pub(crate) fn on_files_timer(&mut self, io: &mut ShardIo) {
        if self.files.lacks_data(&self.replica) && self.shutdown.awaits_final_snapshot() {
            // A full sync began before the shutdown's final snapshot could start. There is no complete data set to
            // save, so continue the shutdown without the snapshot.
            self.on_final_snapshot(io, &Ok(()));
        }
        self.regulate_writers(io);
        self.give_way_to_sync(io);
        if let Some(restore) = &mut self.files.restore {
            restore.log_progress();
        }
        if let Some(saving) = self.files.saving.as_mut().filter(|_| has_endless_script(&self.env)) {
            saving.answer_starter(io, false);
        }
        let may_schedule = !self.shutdown.is_pending() && !self.files.lacks_data(&self.replica);
        if may_schedule && self.files.may_save(&self.primary, &self.replica) {
            self.files.schedule_due_saves(&self.env);
        }
        self.start_scheduled_save(io);
        if may_schedule
            && self.files.may_save(&self.primary, &self.replica)
            && self.files.needs_unscheduled_save(&self.env.config)
        {
            self.begin_background_save(io, true);
        }
        self.pump_aof(io);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_save_is_retried_only_with_save_points() {
        let (mut files, mut config) = (Files::default(), Config::default());
        assert!(!config.save.0.is_empty() && !files.needs_unscheduled_save(&config));
        files.stats.last_save = Some((false, 0));
        assert!(files.needs_unscheduled_save(&config));
        config.save.0.clear();
        assert!(!files.needs_unscheduled_save(&config));
    }

    #[test]
    fn a_full_sync_makes_a_save_due() {
        let (mut files, config) = (Files::default(), Config::default());
        files.on_data_synchronised(&config);
        assert!(files.needs_unscheduled_save(&config));
    }
}
