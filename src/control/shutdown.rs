//! Graceful shutdown, as in Redis 7.0 and later: pause writers, let replicas catch up, write the files, then exit.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tracing::{info, warn};

use super::Replication;
use super::persistence::Failure;
use super::replication::primary::io::Waiting;
use crate::observe::replication::{ReplicaState, ReplicaStatus, Status};
use crate::shard::barrier::BarrierWork;
use crate::shard::control::{Durability, Shutdown, WaitFor};
use crate::shard::mesh::tasks::Answer;
use crate::shard::orders::Order;
use crate::shard::{Hold, Message, ShardIo};

/// A shutdown that is waiting for replicas or for files.
pub struct PendingShutdown {
    /// Distinguishes this shutdown from an earlier, aborted one.
    number: u64,
    how: Shutdown,
    /// The next completed snapshot is the final one.
    pub(super) saves: bool,
    wait: Option<u64>,
    /// Set once writers are stopped: all their batches are below this number.
    stopped_at: Option<u64>,
    /// The stream from this node's primary is paused, or the files could never catch up.
    holds_stream: bool,
    /// The deadline for waiting for replicas.
    deadline: Instant,
    /// The clients that requested the shutdown. They are answered only if it is aborted.
    answers: Vec<Answer<bool>>,
}

impl Replication {
    /// Shuts down once the replicas have caught up or `shutdown-timeout` has passed, and the files are written.
    /// `answer` is sent only if the shutdown is aborted.
    pub fn shut_down(&mut self, io: &mut ShardIo, how: Shutdown, answer: Option<Answer<bool>>) {
        if how.saves == Some(false) && self.shared.busy_scripts.load(Ordering::Relaxed) > 0 {
            return self.shut_down_during_script(io, how, answer);
        }
        if let Some(ending) = &mut self.shutdown {
            // A shutdown is in progress, so this request joins it.
            ending.answers.extend(answer);
            let before = ending.how;
            ending.how = Shutdown {
                saves: how.saves.or(before.saves),
                now: how.now || before.now,
                force: how.force || before.force,
                ..before
            };
            if let Some(wait) = ending.wait
                && how.now
                && self.is_waiting(wait)
            {
                self.cancel_wait(io, wait);
                self.write_final_files(io);
            } else if how.now {
                self.after_hand_over(io);
            }
            return;
        }
        let fails_over = how.fails_over && self.cluster.as_mut().is_some_and(|cluster| cluster.leave());
        self.register_shutdown(Shutdown { fails_over, ..how }, answer);
        if !fails_over {
            self.stop_writers(io);
        }
    }

    /// Continues a shutdown that was waiting for the node's slots to be handed over, if any.
    pub(super) fn after_hand_over(&mut self, io: &mut ShardIo) {
        if self.shutdown.as_mut().is_some_and(|ending| std::mem::take(&mut ending.how.fails_over)) {
            self.stop_writers(io);
        }
    }

    fn stop_writers(&mut self, io: &mut ShardIo) {
        let status = self.status();
        let timeout = Duration::from_secs(self.config.shutdown_timeout.into());
        let Some(ending) = &mut self.shutdown else { return };
        ending.deadline = Instant::now() + timeout;
        let (how, ending) = (ending.how, ending.number);
        let waits = !how.now && online(&status).next().is_some() && !timeout.is_zero() && status.link.is_none();
        if !waits && !self.saves_at_shutdown(how) {
            return self.end_process(io);
        }
        // Lag can be judged only after the barrier: acknowledged writes may still be in flight, and clients write until
        // then.
        let after = move |replication: &mut Replication, io: &mut ShardIo, number| {
            let is_wanted = |of: &&mut PendingShutdown| of.number == ending;
            let Some(ending) = replication.shutdown.as_mut().filter(is_wanted) else {
                return; // aborted meanwhile
            };
            ending.stopped_at = Some(number);
            if !waits || ending.how.now {
                return replication.write_final_files(io);
            }
            let written = WaitFor::Number(number);
            let timeout_ms = timeout.as_millis() as u64;
            let wait = replication.wait_for(io, None, Durability::Memory, written, timeout_ms, Waiting::Shutdown);
            if replication.is_waiting(wait) {
                info!("Waiting for replicas before shutting down.");
            }
            if let Some(ending) = &mut replication.shutdown {
                ending.wait = Some(wait);
            }
        };
        self.barrier(io, BarrierWork::HoldWrites { why: Hold::Shutdown, hold: true }, Box::new(after));
    }

    fn register_shutdown(&mut self, how: Shutdown, answer: Option<Answer<bool>>) -> &mut PendingShutdown {
        let ending = self.shutdown.get_or_insert_with(|| {
            self.shutdown_count += 1;
            let (number, deadline) = (self.shutdown_count, Instant::now());
            PendingShutdown {
                number,
                how,
                saves: false,
                wait: None,
                stopped_at: None,
                holds_stream: false,
                deadline,
                answers: Vec::new(),
            }
        });
        ending.answers.extend(answer);
        ending
    }

    /// Handles SHUTDOWN NOSAVE during a busy script. No barrier can pass, so it waits only for the logged writes to be
    /// synced.
    fn shut_down_during_script(&mut self, io: &mut ShardIo, how: Shutdown, answer: Option<Answer<bool>>) {
        if !self.has_complete_aof() || self.target().is_some() {
            return self.end_process(io);
        }
        self.order_all(io, || Order::HoldWritesForShutdown);
        let written = self.shared.sequencer.next();
        self.register_shutdown(how, answer).stopped_at = Some(written);
        self.flush_at_shutdown(io);
    }

    /// Whether anything is to be written to disk before the process ends.
    fn saves_at_shutdown(&self, how: Shutdown) -> bool {
        how.saves.unwrap_or(!self.config.save.0.is_empty()) || self.has_aof()
    }

    /// Writes the files, once writers are stopped and the wait for replicas is over.
    fn write_final_files(&mut self, io: &mut ShardIo) {
        let is_replica = self.target().is_some();
        let Some(ending) = &mut self.shutdown else { return };
        let how = ending.how;
        if is_replica {
            ending.holds_stream = true;
            self.hold_stream(io, Box::new(|_, _| ()));
        }
        // Replicas must not get ahead of the position that the files will record.
        let now_ms = self.primary.now_ms();
        self.primary.machine.begin_shutdown(now_ms);
        self.run_primary_actions(io);
        if how.saves.unwrap_or(!self.config.save.0.is_empty()) {
            info!("Saving the final RDB snapshot before exiting.");
            self.save_at_shutdown(io);
            self.start_scheduled_save(io);
        } else {
            self.flush_at_shutdown(io);
        }
    }

    /// Whether the stream has every write made before writers were stopped. The barrier's confirmation can overtake
    /// another shard's last batch.
    pub(super) fn has_last_writes(&self) -> bool {
        let stopped_at = self.shutdown.as_ref().and_then(|ending| ending.stopped_at);
        stopped_at.is_some_and(|number| self.primary.machine.stream().next_number() >= number)
    }

    /// Continues the shutdown after its final snapshot has ended. Only a failure aborts the shutdown.
    pub(super) fn on_final_snapshot(&mut self, io: &mut ShardIo, result: &Result<(), Failure>) {
        let Some(ending) = &mut self.shutdown else { return };
        ending.saves = false;
        match result {
            Err(Failure::Cancelled(_)) => self.save_at_shutdown(io),
            Err(Failure::Broken(_)) if !ending.how.force => self.refuse_shutdown(io),
            Err(Failure::Broken(_)) | Ok(()) => self.flush_at_shutdown(io),
        }
    }

    /// Handles a failure to write the append-only file's first base. Does nothing unless the exit is waiting for it.
    pub(super) fn on_final_base_failed(&mut self, io: &mut ShardIo) {
        if self.cancel_exit_wait() {
            let is_forced = self.shutdown.as_ref().is_none_or(|ending| ending.how.force);
            if is_forced { self.end_process(io) } else { self.refuse_shutdown(io) }
        }
    }

    fn refuse_shutdown(&mut self, io: &mut ShardIo) {
        warn!("Error trying to save the DB, can't exit. Make room in 'dir', or end it with SHUTDOWN FORCE.");
        self.abort_shutdown(io);
    }

    pub(super) fn on_shutdown_wait_ended(&mut self, io: &mut ShardIo, acknowledged: Option<usize>) {
        let status = self.status();
        let (in_sync, replicas) = (acknowledged.unwrap_or(0), online(&status).count());
        for replica in online(&status).filter(|replica| in_sync < replicas && replica.offset != status.offset) {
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
        self.write_final_files(io);
    }

    /// Returns how much longer a shutdown may wait for replicas.
    pub(super) fn shutdown_in(&self) -> Option<Duration> {
        self.shutdown.as_ref().map(|ending| ending.deadline.saturating_duration_since(Instant::now()))
    }

    /// Exits without any further waiting.
    pub(super) fn end_process(&mut self, io: &mut ShardIo) {
        self.remove_unfinished(io);
        // Close listeners before clients see the exit: a successor may need the cluster bus port at once.
        io.retain_listeners(|_, _| false);
        io.post(0, Message::order(Order::ShutDown));
    }

    /// SHUTDOWN ABORT. Returns whether there was a shutdown to abort.
    pub fn abort_shutdown(&mut self, io: &mut ShardIo) -> bool {
        let Some(PendingShutdown { wait, answers, holds_stream, .. }) = self.shutdown.take() else { return false };
        self.cancel_exit_wait();
        if let Some(wait) = wait {
            self.cancel_wait(io, wait);
        }
        if holds_stream {
            self.release_stream(io);
        }
        self.primary.machine.cancel_shutdown();
        self.resume_sync(io);
        if let Some(cluster) = &mut self.cluster {
            cluster.stay();
        }
        // Use a barrier, because the barrier that pauses writers may still be queued.
        self.barrier(io, BarrierWork::HoldWrites { why: Hold::Shutdown, hold: false }, Box::new(|_, _, _| ()));
        answers.into_iter().for_each(|answer| answer.send(io, false));
        warn!("Shutdown manually aborted.");
        true
    }
}

/// Returns the replicas that a shutdown waits for.
fn online(status: &Status) -> impl Iterator<Item = &ReplicaStatus> {
    status.replicas.iter().filter(|replica| replica.state == ReplicaState::Online)
}
