//! Graceful shutdown on SIGTERM, SIGINT or SHUTDOWN, as in Redis 7.0 and later: pause writers, let replicas catch up,
//! write the files, then exit. Applies `shutdown-timeout`, `shutdown-on-sigterm`, `shutdown-on-sigint` and
//! `cluster-failover-on-sigterm`. The command and the shards' exit are in `shard/server/shutdown.rs`.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tracing::{info, warn};

use super::cluster::ClusterSide;
use super::persistence::{Failure, Purpose};
use super::replication::primary::io::WaitRequester;
use super::{ControlExecutor, order_all};
use crate::config::Config;
use crate::journal::stream::Stream;
use crate::observe::daemon::Signal;
use crate::observe::replication::{ReplicaState, ReplicaStatus, Status};
use crate::shard::barrier::BarrierWork;
use crate::shard::control::{Durability, Shutdown, WaitFor};
use crate::shard::mesh::tasks::Answer;
use crate::shard::orders::Order;
use crate::shard::{Message, ShardIo, WritePauseReason};

/// The shutdown in progress, if any.
#[derive(Default)]
pub(super) struct ShutdownState {
    pending: Option<PendingShutdown>,
    /// The number of shutdowns started so far.
    count: u64,
}

/// A shutdown that is waiting for replicas or for files.
struct PendingShutdown {
    /// Distinguishes this shutdown from an earlier, aborted one.
    number: u64,
    how: Shutdown,
    /// Whether the next completed snapshot is the final one before the exit.
    saves: bool,
    wait: Option<u64>,
    /// Set once client writes are paused. All earlier writes are in journal batches below this number.
    stopped_at: Option<u64>,
    /// Whether this replica has paused its primary's stream for the shutdown. Without the pause, the files would never
    /// catch up with that stream.
    holds_stream: bool,
    /// Whether the shutdown has been requested again, which ends the wait for clients.
    is_repeated: bool,
    /// The deadline for waiting for replicas.
    deadline: Instant,
    /// The clients that requested the shutdown. They are answered only if it is aborted.
    answers: Vec<Answer<bool>>,
}

impl ShutdownState {
    pub(super) fn is_pending(&self) -> bool {
        self.pending.is_some()
    }

    /// Whether a replica has stopped applying its stream, to write its final files.
    pub(super) fn holds_stream(&self) -> bool {
        self.pending.as_ref().is_some_and(|ending| ending.holds_stream)
    }

    /// Whether the next completed snapshot is the final one.
    pub(super) fn awaits_final_snapshot(&self) -> bool {
        self.pending.as_ref().is_some_and(|ending| ending.saves)
    }

    fn set_awaits_final_snapshot(&mut self, saves: bool) {
        if let Some(ending) = &mut self.pending {
            ending.saves = saves;
        }
    }

    /// Ends the wait for the node's slots, or its role in a group, to be handed over. Returns whether a shutdown was
    /// waiting for that.
    pub(super) fn end_hand_over(&mut self) -> bool {
        self.pending.as_mut().is_some_and(|ending| std::mem::take(&mut ending.how.fails_over))
    }

    /// Whether a group's former primary should stay for its clients. Those that wait for the exit do not count.
    pub(super) fn lingers_for(&self, clients: usize) -> bool {
        self.may_linger() && self.pending.as_ref().is_some_and(|ending| clients > ending.answers.len())
    }

    /// Whether an exit may wait for clients. A second request ends that.
    pub(super) fn may_linger(&self) -> bool {
        self.pending.as_ref().is_some_and(|ending| !ending.is_repeated)
    }

    /// Registers a pending shutdown if there is none yet, and adds `answer` to the replies that the shutdown owes.
    fn register(&mut self, how: Shutdown, answer: Option<Answer<bool>>) -> &mut PendingShutdown {
        let ending = self.pending.get_or_insert_with(|| {
            self.count += 1;
            let (number, deadline) = (self.count, Instant::now());
            PendingShutdown {
                number,
                how,
                saves: false,
                wait: None,
                stopped_at: None,
                holds_stream: false,
                is_repeated: false,
                deadline,
                answers: Vec::new(),
            }
        });
        ending.answers.extend(answer);
        ending
    }

    /// Whether the replication stream contains every write made before clients were paused. The confirmation of the
    /// pause does not prove this, because it can arrive before another shard's last journal batch.
    pub(super) fn has_last_writes(&self, stream: &Stream) -> bool {
        let stopped_at = self.pending.as_ref().and_then(|ending| ending.stopped_at);
        stopped_at.is_some_and(|number| stream.next_number() >= number)
    }

    /// Returns how much longer a shutdown may wait for replicas.
    pub(super) fn time_left(&self) -> Option<Duration> {
        self.pending.as_ref().map(|ending| ending.deadline.saturating_duration_since(Instant::now()))
    }
}

impl ControlExecutor {
    pub(super) fn handle_signals(&mut self, io: &mut ShardIo) {
        while let Some(signal) = self.signals.next() {
            warn!("Received {} scheduling shutdown...", signal.name());
            if signal == Signal::Interrupt && self.shutdown.is_pending() {
                warn!("You insist... exiting now.");
                self.end_process(io);
            }
            let how = shutdown_for(signal, &self.env.config, self.cluster.as_deref());
            self.shut_down(io, how, None);
        }
    }

    /// Shuts down once the replicas have caught up or `shutdown-timeout` has passed, and the files are written.
    /// `answer` is sent only if the shutdown is refused or aborted.
    pub(crate) fn shut_down(&mut self, io: &mut ShardIo, how: Shutdown, answer: Option<Answer<bool>>) {
        if how.safe && self.cluster.as_ref().is_some_and(|cluster| cluster.machine.is_voting_primary()) {
            const RISK: &str = "This is a voting primary. Shutting down may cause the cluster to go down.";
            if !how.force {
                warn!("{RISK} Can't exit. Run CLUSTER FAILOVER on a replica first, or use SHUTDOWN without SAFE.");
                return answer.into_iter().for_each(|answer| answer.send(io, false));
            }
            warn!("{RISK} Exit anyway.");
        }
        if how.saves == Some(false) && self.env.shared.scripting.busy.load(Ordering::Relaxed) > 0 {
            return self.shut_down_during_script(io, how, answer);
        }
        if let Some(ending) = &mut self.shutdown.pending {
            // A shutdown is in progress, so this request joins it.
            ending.answers.extend(answer);
            ending.is_repeated = true;
            ending.how = merge_shutdown_options(ending.how, how);
            if let Some(wait) = ending.wait
                && how.now
                && self.primary.is_waiting(wait)
            {
                self.cancel_wait(io, wait);
                self.write_final_files(io);
            } else if how.now && self.shutdown.end_hand_over() {
                self.stop_writers(io);
            }
            return;
        }
        let fails_over = how.fails_over && self.cluster.as_mut().is_some_and(|cluster| cluster.leave())
            || self.group.as_mut().is_some_and(|group| group.begin_exit(&self.env, !how.now));
        self.shutdown.register(Shutdown { fails_over, ..how }, answer);
        if !fails_over {
            self.stop_writers(io);
        }
    }

    /// Pauses writers, then waits for the replicas. Exits at once if there is nothing to wait for or to write.
    pub(super) fn stop_writers(&mut self, io: &mut ShardIo) {
        let status = self.status();
        let timeout = Duration::from_secs(self.env.config.shutdown_timeout.into());
        let Some(ending) = &mut self.shutdown.pending else { return };
        ending.deadline = Instant::now() + timeout;
        let (how, ending) = (ending.how, ending.number);
        let waits =
            !how.now && online_replicas(&status).next().is_some() && !timeout.is_zero() && status.link.is_none();
        if !waits && !saves_snapshot(how, &self.env.config) && !self.files.has_aof() {
            return self.end_process(io);
        }
        // Check the replicas' lag only after the barrier has paused writes on all shards. Until then, clients can still
        // write and acknowledged writes may be in flight.
        let after = move |executor: &mut ControlExecutor, io: &mut ShardIo, number| {
            let is_wanted = |of: &&mut PendingShutdown| of.number == ending;
            let Some(ending) = executor.shutdown.pending.as_mut().filter(is_wanted) else {
                return; // aborted meanwhile
            };
            ending.stopped_at = Some(number);
            if !waits || ending.how.now {
                return executor.write_final_files(io);
            }
            let written = WaitFor::Number(number);
            let timeout_ms = timeout.as_millis() as u64;
            let wait = executor.wait_for(io, None, Durability::Memory, written, timeout_ms, WaitRequester::Shutdown);
            if executor.primary.is_waiting(wait) {
                info!("Waiting for replicas before shutting down.");
            }
            if let Some(ending) = &mut executor.shutdown.pending {
                ending.wait = Some(wait);
            }
        };
        self.barriers.request(
            io,
            BarrierWork::HoldWrites { why: WritePauseReason::Shutdown, hold: true },
            Box::new(after),
        );
    }

    /// Handles SHUTDOWN NOSAVE while a script is busy. The script keeps the shards from pausing at a common barrier, so
    /// the shutdown waits only until the writes already logged are synced to disk.
    fn shut_down_during_script(&mut self, io: &mut ShardIo, how: Shutdown, answer: Option<Answer<bool>>) {
        if !self.files.has_complete_aof() || self.roles.is_replica(&self.replica) {
            return self.end_process(io);
        }
        order_all(io, || Order::HoldWritesForShutdown);
        let written = self.env.shared.sequencer.next();
        self.shutdown.register(how, answer).stopped_at = Some(written);
        self.flush_at_shutdown(io);
    }

    /// Writes the files, once writers are stopped and the wait for replicas is over.
    pub(super) fn write_final_files(&mut self, io: &mut ShardIo) {
        let is_replica = self.roles.is_replica(&self.replica);
        let Some(ending) = &mut self.shutdown.pending else { return };
        let how = ending.how;
        if is_replica {
            ending.holds_stream = true;
            self.hold_stream(io, Box::new(|_, _| ()));
        }
        // Replicas must not get ahead of the position that the files will record.
        let now_ms = self.primary.now_ms();
        self.primary.machine.begin_shutdown(now_ms);
        self.run_primary_actions(io);
        if saves_snapshot(how, &self.env.config) {
            info!("Saving the final RDB snapshot before exiting.");
            self.save_at_shutdown(io);
            self.start_scheduled_save(io);
        } else {
            self.flush_at_shutdown(io);
        }
    }

    /// Schedules the final snapshot, which the next [`Self::start_scheduled_save`] starts.
    fn save_at_shutdown(&mut self, io: &mut ShardIo) {
        if self.files.lacks_data(&self.replica) {
            return self.flush_at_shutdown(io); // memory holds nothing newer than the files
        }
        self.files.cancel_postponed(&[Purpose::Rdb, Purpose::Base]);
        self.cancel_save(io, "the node is shutting down and will save again");
        self.shutdown.set_awaits_final_snapshot(true);
        self.files.schedule_save();
    }

    /// Exits once the append-only file has all writes. If the disk is failing, exits without them, because the wait
    /// might never end.
    fn flush_at_shutdown(&mut self, io: &mut ShardIo) {
        if self.files.begin_exit_wait() {
            self.start_scheduled_save(io);
        }
        self.pump_aof(io);
    }

    /// Continues the shutdown after its final snapshot has ended. Only a failure aborts the shutdown.
    pub(super) fn on_final_snapshot(&mut self, io: &mut ShardIo, result: &Result<(), Failure>) {
        let Some(ending) = &mut self.shutdown.pending else { return };
        ending.saves = false;
        match result {
            Err(Failure::Cancelled(_)) => self.save_at_shutdown(io),
            Err(Failure::Broken(_)) if !ending.how.force => self.refuse_shutdown(io),
            Err(Failure::Broken(_)) | Ok(()) => self.flush_at_shutdown(io),
        }
    }

    /// Handles a failure to write the append-only file's first base. Does nothing unless the exit is waiting for it.
    pub(super) fn on_final_base_failed(&mut self, io: &mut ShardIo) {
        if self.files.cancel_exit_wait() {
            let is_forced = self.shutdown.pending.as_ref().is_none_or(|ending| ending.how.force);
            if is_forced { self.end_process(io) } else { self.refuse_shutdown(io) }
        }
    }

    fn refuse_shutdown(&mut self, io: &mut ShardIo) {
        warn!("Error trying to save the DB, can't exit. Make room in 'dir', or end it with SHUTDOWN FORCE.");
        self.abort_shutdown(io);
    }

    /// Exits without any further waiting.
    pub(super) fn end_process(&mut self, io: &mut ShardIo) {
        self.close_group();
        self.files.unschedule_saves();
        self.shutdown.set_awaits_final_snapshot(false);
        self.cancel_save(io, "the node is shutting down");
        self.files.await_writer_threads();
        // Close the listeners before clients see the exit, because a restarted process may need the cluster bus port at
        // once.
        io.retain_listeners(|_, _| false);
        io.post(0, Message::order(Order::ShutDown));
    }

    /// Handles SHUTDOWN ABORT. Returns whether there was a shutdown to abort.
    pub(crate) fn abort_shutdown(&mut self, io: &mut ShardIo) -> bool {
        let Some(PendingShutdown { wait, answers, holds_stream, .. }) = self.shutdown.pending.take() else {
            return false;
        };
        self.files.cancel_exit_wait();
        if let Some(wait) = wait {
            self.cancel_wait(io, wait);
        }
        if holds_stream {
            self.release_stream(io);
        }
        self.primary.machine.cancel_shutdown();
        if self.replica.has_postponed_sync() {
            self.start_snapshot_load(io);
        }
        if let Some(cluster) = &mut self.cluster {
            cluster.cancel_leave();
        }
        self.group.iter_mut().for_each(|group| group.cancel_exit());
        self.barriers.resume_writes(io, WritePauseReason::Shutdown);
        answers.into_iter().for_each(|answer| answer.send(io, false));
        warn!("Shutdown manually aborted.");
        true
    }
}

/// Returns the shutdown that the configuration prescribes for `signal`.
fn shutdown_for(signal: Signal, config: &Config, cluster: Option<&ClusterSide>) -> Shutdown {
    let words = match signal {
        Signal::Interrupt => &config.shutdown_on_sigint,
        Signal::Terminate => &config.shutdown_on_sigterm,
    };
    let saves = words.has("save").then_some(true).or(words.has("nosave").then_some(false));
    let now = words.has("now");
    let by_default = signal == Signal::Terminate && config.cluster_failover_on_sigterm && !now;
    let keeps_data = || cluster.is_none_or(|cluster| cluster.machine.has_durable_successor());
    let fails_over = words.has("failover") || (by_default && keeps_data());
    Shutdown { saves, now, force: words.has("force"), safe: words.has("safe"), fails_over }
}

/// Returns the options of a shutdown in progress after a `later` request has joined it.
fn merge_shutdown_options(before: Shutdown, later: Shutdown) -> Shutdown {
    Shutdown {
        saves: later.saves.or(before.saves),
        now: later.now || before.now,
        force: later.force || before.force,
        ..before
    }
}

/// Whether the shutdown writes a final snapshot.
fn saves_snapshot(how: Shutdown, config: &Config) -> bool {
    how.saves.unwrap_or(!config.save.0.is_empty())
}

/// Logs how far the replicas have caught up when the wait for them ends.
pub(super) fn log_replica_lag(status: &Status, acknowledged: Option<usize>) {
    let (in_sync, replicas) = (acknowledged.unwrap_or(0), online_replicas(status).count());
    for replica in online_replicas(status).filter(|replica| in_sync < replicas && replica.offset != status.offset) {
        warn!(
            "Lagging replica {}:{} reported offset {} behind master, lag={}, state={}.",
            replica.ip,
            replica.port,
            status.offset.saturating_sub(replica.offset),
            replica.lag_s,
            replica.state.name()
        );
    }
    info!("{in_sync} of {replicas} replicas are in sync when shutting down.");
}

/// Returns the replicas that a shutdown waits for.
fn online_replicas(status: &Status) -> impl Iterator<Item = &ReplicaStatus> {
    status.replicas.iter().filter(|replica| replica.state == ReplicaState::Online)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLAIN: Shutdown = Shutdown { saves: None, now: false, force: false, safe: false, fails_over: false };

    #[test]
    fn a_second_shutdown_request_can_add_now_but_not_failover() {
        let first = Shutdown { saves: Some(true), force: true, ..PLAIN };
        let both = merge_shutdown_options(first, Shutdown { now: true, fails_over: true, ..PLAIN });
        assert_eq!((both.saves, both.now, both.force, both.fails_over), (Some(true), true, true, false));
        assert_eq!(merge_shutdown_options(first, Shutdown { saves: Some(false), ..PLAIN }).saves, Some(false));
    }

    #[test]
    fn a_finished_failover_resumes_the_shutdown_only_once() {
        let mut state = ShutdownState::default();
        assert!(!state.end_hand_over());
        state.register(Shutdown { fails_over: true, ..PLAIN }, None);
        assert!(state.end_hand_over());
        assert!(!state.end_hand_over() && state.is_pending());
    }

    #[test]
    fn a_shutdown_inherits_nothing_from_an_aborted_one() {
        let mut state = ShutdownState::default();
        let first = state.register(PLAIN, None).number;
        state.set_awaits_final_snapshot(true);
        assert_eq!(state.register(PLAIN, None).number, first);
        assert!(state.awaits_final_snapshot());
        state.pending = None;
        assert_ne!(state.register(PLAIN, None).number, first);
        assert!(!state.awaits_final_snapshot());
    }
}
