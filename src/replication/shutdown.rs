//! The orderly end: writers wait, replicas get what they miss, files what is to survive, then the process ends. As Redis does since 7.0.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tracing::{info, warn};

use super::Replication;
use super::files::Failure;
use super::primary::io::Waiting;
use crate::observe::replication::{ReplicaState, ReplicaStatus, Status};
use crate::shard::barrier::BarrierWork;
use crate::shard::control::{Durability, Shutdown, WaitFor};
use crate::shard::fanout::Answer;
use crate::shard::orders::Order;
use crate::shard::{Hold, Message, ShardIo};

/// A shutdown that waits, for replicas or for files.
pub struct Ending {
    /// Tells it from one before it that was called off.
    number: u64,
    how: Shutdown,
    /// The next snapshot that is on disk is the last.
    pub(super) saves: bool,
    wait: Option<u64>,
    /// Once writers are stopped: all their batches are below this number.
    stopped_at: Option<u64>,
    /// The stream of this node's primary is held, or the files would never have all of it.
    holds_stream: bool,
    /// When it no longer waits for replicas.
    deadline: Instant,
    /// The clients that have asked for it: whether it takes place.
    answers: Vec<Answer<bool>>,
}

impl Replication {
    /// Ends the process as soon as all replicas have everything, or after `shutdown-timeout`, and what is to be saved is. `answer` is told only if
    /// nothing comes of it.
    pub fn shut_down(&mut self, io: &mut ShardIo, how: Shutdown, answer: Option<Answer<bool>>) {
        if how.saves == Some(false) && self.shared.busy_scripts.load(Ordering::Relaxed) > 0 {
            return self.end_beside_script(io, how, answer);
        }
        if let Some(ending) = &mut self.ending {
            // It is under way; who asks for it as well hears of the same end.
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
                self.wait_over(io, wait);
                self.save_last(io);
            } else if how.now {
                self.after_hand_over(io);
            }
            return;
        }
        let fails_over = how.fails_over && self.cluster.as_mut().is_some_and(|cluster| cluster.leave());
        self.begin_ending(Shutdown { fails_over, ..how }, answer);
        if !fails_over {
            self.stop_writers(io);
        }
    }

    /// Goes on with a shutdown that waits for the node's slots to be handed over, if there is one.
    pub(super) fn after_hand_over(&mut self, io: &mut ShardIo) {
        if self.ending.as_mut().is_some_and(|ending| std::mem::take(&mut ending.how.fails_over)) {
            self.stop_writers(io);
        }
    }

    fn stop_writers(&mut self, io: &mut ShardIo) {
        let status = self.status();
        let timeout = Duration::from_secs(self.config.shutdown_timeout.into());
        let Some(ending) = &mut self.ending else { return };
        ending.deadline = Instant::now() + timeout;
        let (how, ending) = (ending.how, ending.number);
        let waits = !how.now && online(&status).next().is_some() && !timeout.is_zero() && status.link.is_none();
        if !waits && !self.saves_at_end(how) {
            return self.end_process(io);
        }
        // Whether any of them lags shows only behind the cut: what clients were told is written may be on its way here, and they write on until then.
        let after = move |replication: &mut Replication, io: &mut ShardIo, number| {
            let is_wanted = |of: &&mut Ending| of.number == ending;
            let Some(ending) = replication.ending.as_mut().filter(is_wanted) else {
                return; // called off meanwhile
            };
            ending.stopped_at = Some(number);
            if !waits || ending.how.now {
                return replication.save_last(io);
            }
            let written = WaitFor::Number(number);
            let timeout_ms = timeout.as_millis() as u64;
            let wait = replication.wait_for(io, None, Durability::Memory, written, timeout_ms, Waiting::Shutdown);
            if replication.is_waiting(wait) {
                info!("Waiting for replicas before shutting down.");
            }
            if let Some(ending) = &mut replication.ending {
                ending.wait = Some(wait);
            }
        };
        self.barrier(io, BarrierWork::HoldWrites { why: Hold::Shutdown, hold: true }, Box::new(after));
    }

    fn begin_ending(&mut self, how: Shutdown, answer: Option<Answer<bool>>) -> &mut Ending {
        let ending = self.ending.get_or_insert_with(|| {
            self.endings += 1;
            let (number, deadline) = (self.endings, Instant::now());
            Ending {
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

    /// SHUTDOWN NOSAVE while a script does not end. No barrier passes then, so nothing is waited for but the sync of what is in the log.
    fn end_beside_script(&mut self, io: &mut ShardIo, how: Shutdown, answer: Option<Answer<bool>>) {
        if !self.has_whole_log() || self.target().is_some() {
            return self.end_process(io);
        }
        self.order_all(io, || Order::HoldWritesForShutdown);
        let written = self.shared.sequencer.next();
        self.begin_ending(how, answer).stopped_at = Some(written);
        self.flush_at_end(io);
    }

    /// Whether anything is to be written to disk before the process ends.
    fn saves_at_end(&self, how: Shutdown) -> bool {
        how.saves.unwrap_or(!self.config.save.0.is_empty()) || self.has_log()
    }

    /// Nobody writes any more, and replicas have what they get: the rest is for the files.
    fn save_last(&mut self, io: &mut ShardIo) {
        let is_replica = self.target().is_some();
        let Some(ending) = &mut self.ending else { return };
        let how = ending.how;
        if is_replica {
            ending.holds_stream = true;
            self.hold_stream(io, Box::new(|_, _| ()));
        }
        // What replicas have must not go beyond what the files will tell.
        let now_ms = self.primary.now_ms();
        self.primary.machine.end(now_ms);
        self.act(io);
        if how.saves.unwrap_or(!self.config.save.0.is_empty()) {
            info!("Saving the final RDB snapshot before exiting.");
            self.save_at_end(io);
            self.save_what_waits(io);
        } else {
            self.flush_at_end(io);
        }
    }

    /// Whether the stream has all that was written before the writers were stopped. The news of that can overtake another core's last batch.
    pub(super) fn has_last_writes(&self) -> bool {
        let stopped_at = self.ending.as_ref().and_then(|ending| ending.stopped_at);
        stopped_at.is_some_and(|number| self.primary.machine.stream().next_number() >= number)
    }

    /// Continues the shutdown after its final snapshot has ended. Only a failure calls the shutdown off.
    pub(super) fn saved_last(&mut self, io: &mut ShardIo, result: &Result<(), Failure>) {
        let Some(ending) = &mut self.ending else { return };
        ending.saves = false;
        match result {
            Err(Failure::GivenUp(_)) => self.save_at_end(io),
            Err(Failure::Broken(_)) if !ending.how.force => self.cannot_end(io),
            Err(Failure::Broken(_)) | Ok(()) => self.flush_at_end(io),
        }
    }

    /// The first base of the append-only file cannot be written. Nothing, if the process is not to end.
    pub(super) fn no_base_at_end(&mut self, io: &mut ShardIo) {
        if self.forget_end() {
            let is_forced = self.ending.as_ref().is_none_or(|ending| ending.how.force);
            if is_forced { self.end_process(io) } else { self.cannot_end(io) }
        }
    }

    fn cannot_end(&mut self, io: &mut ShardIo) {
        warn!("Error trying to save the DB, can't exit. Make room in 'dir', or end it with SHUTDOWN FORCE.");
        self.abort_shutdown(io);
    }

    pub(super) fn end_waited(&mut self, io: &mut ShardIo, acknowledged: Option<usize>) {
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
        self.save_last(io);
    }

    /// How long a shutdown that waits for replicas may still do so.
    pub(super) fn shutdown_in(&self) -> Option<Duration> {
        self.ending.as_ref().map(|ending| ending.deadline.saturating_duration_since(Instant::now()))
    }

    /// Ends it without any more waiting.
    pub(super) fn end_process(&mut self, io: &mut ShardIo) {
        self.remove_unfinished(io);
        // Before clients see the end: a successor may want the port of the cluster bus at once.
        io.keep_listeners(|_, _| false);
        io.post(0, Message::order(Order::ShutDown));
    }

    /// SHUTDOWN ABORT. Whether there was a shutdown to be called off.
    pub fn abort_shutdown(&mut self, io: &mut ShardIo) -> bool {
        let Some(Ending { wait, answers, holds_stream, .. }) = self.ending.take() else { return false };
        self.forget_end();
        if let Some(wait) = wait {
            self.wait_over(io, wait);
        }
        if holds_stream {
            self.release_stream(io);
        }
        self.primary.machine.stay();
        self.resume_sync(io);
        if let Some(cluster) = &mut self.cluster {
            cluster.stay();
        }
        // As a cut, for the one that holds them up may still be to come.
        self.barrier(io, BarrierWork::HoldWrites { why: Hold::Shutdown, hold: false }, Box::new(|_, _, _| ()));
        answers.into_iter().for_each(|answer| answer.send(io, false));
        warn!("Shutdown manually aborted.");
        true
    }
}

/// The replicas that are waited for.
fn online(status: &Status) -> impl Iterator<Item = &ReplicaStatus> {
    status.replicas.iter().filter(|replica| replica.state == ReplicaState::Online)
}
