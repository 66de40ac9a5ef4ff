//! Suspended scripts: those that wait for locks, for keys of other shards, or for their next time slice. Once a script
//! runs longer than `busy-reply-threshold`, commands that wait for its locks are refused. SCRIPT KILL is in `admin.rs`.
//!
//! A script's *running time* leaves out its waits for locks, keys and time slices. It includes the commands that other
//! shards run for it, such as KEYS, during which it holds the whole node.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tracing::warn;

use super::footprint::{FetchedKeys, Footprint};
use super::invocation::{Invocation, declared_keys};
use super::long::Stage;
use super::pending::Status;
use super::{Attempt, Ending, Need, Progress, RemoteCommand, Scope, Scripts, calls};
use crate::acl::User;
use crate::base::clock;
use crate::commands::traits::CombinedFlags;
use crate::commands::{Error, Handler, Server, clipped};
use crate::keyspace::Hasher;
use crate::observe::stats::CallResult;
use crate::resp::OwnedArgs;
use crate::session::batch::Batch;
use crate::session::client::{Client, PauseReason};
use crate::shard::limits::{SCRIPT_CONFLICTS, SCRIPT_LONG_AFTER};
use crate::shard::mesh::tasks::sync_with_live;
use crate::shard::transactions::Work;
use crate::shard::transactions::busy::{BusyScript, ScriptKind};
use crate::shard::{Env, Shard, ShardIo};
use crate::transaction::checkout::Plan;
use crate::transaction::locks::Mode;

/// A script that is waiting or suspended.
pub(crate) struct Job {
    invocation: Invocation,
    /// The batch that holds the script's request. The same batch carries the reply back.
    batch: Box<Batch>,
    /// The start of the current attempt, in clock ticks.
    started: u64,
    /// The clock ticks that the attempt has spent waiting.
    waited: u64,
    /// When the script last stopped running, in clock ticks.
    stopped: u64,
    /// The script's index in `Scripts::pending`.
    status: usize,
    /// The number of the script's locks that are marked as held past `busy-reply-threshold`.
    busy_locks: usize,
    /// Keeps the marks of this attempt in force. See [`BusyScript`].
    busy_token: Option<Arc<()>>,
    /// The purpose of the transaction that the script is waiting for, if any.
    awaits: Option<Awaited>,
    /// The number of attempts that have met a lock.
    conflicts: usize,
    has_retried: bool,
}

enum Awaited {
    Locks(Scope),
    Keys(Attempt, FetchedKeys),
}

impl Job {
    pub(super) fn started(&self) -> u64 {
        self.started
    }

    /// Returns the running time of a suspended script, in clock ticks.
    pub(super) fn running_ticks(&self) -> u64 {
        self.stopped.saturating_sub(self.started + self.waited)
    }

    /// Lets commands wait for the script's locks again, instead of getting BUSY.
    fn unmark_locks(&mut self, env: &Env) {
        self.busy_token = None;
        if std::mem::take(&mut self.busy_locks) > 0 {
            env.shared.scripting.busy.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// Leaves the time since the script stopped out of its running time.
    pub(super) fn end_wait(&mut self) {
        self.waited += clock::ticks().saturating_sub(self.stopped);
    }

    /// Returns the command flags that decide whether a client pause postpones the script's transaction. They are empty
    /// for a script that has started, so that it is never postponed.
    pub(crate) fn traits(&self) -> CombinedFlags {
        if self.is_fetching() { CombinedFlags::default() } else { self.invocation.traits }
    }

    /// Returns whether the script is fetching keys from other shards. It already holds locks then, so the fetch must
    /// not wait for further locks.
    pub(crate) fn is_fetching(&self) -> bool {
        matches!(self.awaits, Some(Awaited::Keys(..)))
    }

    /// Returns whether the script may be retried without the whole-node lock. Each script may do so once, after it has
    /// queued for that lock.
    pub(crate) fn may_retry(&self) -> bool {
        !self.has_retried
    }

    pub(crate) fn is_from_primary(&self) -> bool {
        self.invocation.origin.from_primary
    }

    /// Records that the script waits for the locks of `scope`, and returns the plan for the transaction that acquires
    /// them.
    pub(super) fn await_locks(&mut self, env: &Env, hasher: &Hasher, scope: Scope) -> Plan {
        let Invocation { client_shard, origin, keys, .. } = self.invocation;
        let mut plan = Plan::new(&env.slots, origin.socket).with_client_shard(client_shard);
        self.awaits = Some(Awaited::Locks(scope));
        match scope {
            Scope::WholeNode => plan.all_of_each(&env.live, Mode::Exclusive),
            Scope::DeclaredKeys => {
                for key in declared_keys(&self.batch.args(&self.batch.requests[0]), keys) {
                    plan.key(origin.database.into(), hasher.hash(key), key);
                }
                self.invocation.expected_keys().for_each(|key| plan.key(key.db, key.hash, key.name));
            }
        }
        plan
    }
}

impl Scripts {
    /// Registers a script that cannot finish at once.
    pub(super) fn register_pending_script(
        &mut self,
        env: &Env,
        invocation: Invocation,
        batch: Box<Batch>,
        started: u64,
    ) -> Box<Job> {
        let is_function = matches!(env.commands.get(invocation.id).handler, Handler::Server(Server::Fcall));
        let status = self.pending.insert(Status {
            kind: if is_function { ScriptKind::Function } else { ScriptKind::Eval },
            args: if is_function { batch.args(&batch.requests[0]).to_owned() } else { OwnedArgs::default() },
            running_since: None,
            running_time: Duration::ZERO,
            is_from_primary: invocation.origin.from_primary,
            may_write: invocation.traits.may_propagate(),
            wrote: false,
            is_killed: false,
            stage: Stage::Unnoticed,
        });
        Box::new(Job {
            invocation,
            batch,
            started,
            waited: 0,
            stopped: started,
            status,
            busy_locks: 0,
            busy_token: None,
            awaits: None,
            conflicts: 0,
            has_retried: false,
        })
    }

    /// Marks a script as not running after it has finished or been rolled back, and removes it from the count of busy
    /// scripts.
    fn end_attempt(&mut self, env: &Env, job: &mut Job) {
        self.pending[job.status].running_since = None;
        job.unmark_locks(env);
    }
}

impl Shard {
    /// Requests the declared keys of a script that has not started.
    pub(super) fn queue_for_run(&mut self, io: &mut ShardIo, client: &Client, mut job: Box<Job>) {
        let plan = job.await_locks(&self.env, self.data.keyspace().hasher(), Scope::DeclaredKeys);
        self.transactor().join_run(io, Some(client.socket), plan, Work::Script(job));
    }

    fn request_script_locks(&mut self, io: &mut ShardIo, mut job: Box<Job>, scope: Scope) {
        let plan = job.await_locks(&self.env, self.data.keyspace().hasher(), scope);
        let Invocation { origin, expected, .. } = &job.invocation;
        let shares_keys =
            expected.is_some() && !origin.tracks && !origin.from_primary && self.gates.allows_runs(&self.env);
        match scope {
            Scope::WholeNode => _ = self.transactor().begin_whole_node(io, plan, Work::Script(job)),
            Scope::DeclaredKeys if shares_keys => _ = self.transactor().join_run(io, None, plan, Work::Script(job)),
            Scope::DeclaredKeys => _ = self.transactor().begin_transaction(io, plan, Work::Script(job)),
        }
    }

    /// Obtains what a suspended script needs, then resumes it.
    fn satisfy_need(&mut self, io: &mut ShardIo, mut job: Box<Job>, mut attempt: Attempt, need: Need) {
        if let Need::Keys(fetch) = need {
            self.metrics.stats.counters.script_fetches += 1;
            job.awaits = Some(Awaited::Keys(attempt, fetch.keys));
            self.transactor().begin_transaction(io, fetch.plan, Work::Script(job));
            return;
        }
        if matches!(need, Need::Turn) {
            return self.scripts.queue_for_turn(&self.env, job, attempt);
        }
        let Some((core, tasks)) = self.env.executor() else { return };
        tasks.spawn(async move {
            if let Need::Tables(tables) = &need {
                core.with(|shard, _| shard.metrics.stats.counters.script_fetches += 1);
                let Some(()) = attempt.footprint.loans.borrow(&core, tables).await else { return };
            } else {
                // Yield to the event loop, because a multi-shard command may finish without ever yielding.
                core.tasks.turn().await;
            }
            if let Need::Task(id) = need {
                calls::run_task(&core, &job.invocation, &mut attempt, id).await;
            }
            core.with(|shard, io| {
                let progress = shard.resume_script(io, &job, attempt);
                shard.continue_script(io, job, progress);
            });
        });
    }

    /// Checks a suspended script's running time. Past `busy-reply-threshold`, marks its locks as busy, so that commands
    /// waiting for them get BUSY. Returns the stage to which the caller must move the script, if any.
    fn mark_busy_if_overdue(&mut self, io: &mut ShardIo, job: &mut Job, footprint: &mut Footprint) -> Option<Stage> {
        let status = &mut self.scripts.pending[job.status];
        status.wrote = footprint.wrote;
        let since = |ticks| Duration::from_nanos(self.metrics.nanoseconds_since(ticks));
        let kind = status.kind;
        let age = since(job.started);
        let running = since(job.started + job.waited);
        status.running_since.get_or_insert_with(Instant::now);
        status.running_time = running;
        let threshold = Duration::from_millis(self.env.config.busy_reply_threshold);
        let is_busy = running >= threshold;
        let is_delayed = age >= threshold && self.env.shared.scripting.long.busy_kind().is_some();
        if threshold.is_zero() || !is_busy && !is_delayed {
            if status.stage == Stage::Delayed {
                job.unmark_locks(&self.env);
                // No counter includes either stage, so the other shards need no notice.
                status.stage = Stage::Unnoticed;
            }
            // Locks hold up other clients even while their script waits.
            let is_blocking =
                age >= SCRIPT_LONG_AFTER && status.stage == Stage::Unnoticed && footprint.holds_anything();
            return is_blocking.then_some(Stage::Blocking);
        }
        if is_busy && !std::mem::replace(&mut footprint.is_busy, true) {
            warn!(
                "Slow script detected: still in execution after {} milliseconds. You can try killing the script using the {} KILL command. Script name is: {}.",
                running.as_millis(),
                kind.container(),
                clipped(job.batch.args(&job.batch.requests[0]).get(1)).escape_ascii()
            );
        }
        let (tickets, transactions) = footprint.locks();
        let of_block = self.transactions.whole_node.current().filter(|_| job.invocation.in_block);
        let mut locks: Vec<_> = tickets.iter().map(|ticket| (self.env.id, *ticket)).collect();
        transactions
            .chain(of_block)
            .for_each(|transaction| locks.extend(self.transactions.in_progress.tickets_of(transaction)));
        // A running script never releases a lock, so a higher count means that it has new locks to mark.
        if locks.len() > job.busy_locks {
            if std::mem::replace(&mut job.busy_locks, locks.len()) == 0 {
                self.env.shared.scripting.busy.fetch_add(1, Ordering::Relaxed);
            }
            let script = BusyScript::new(kind, job.busy_token.get_or_insert_default());
            for (shard, ticket) in locks {
                self.transactions.mark_lock_busy(&self.env, io, shard, ticket, &script);
            }
        }
        Some(if is_busy { Stage::Busy } else { Stage::Delayed })
    }

    /// Continues a script whose transaction has acquired its locks or was refused.
    pub(in crate::shard) fn on_script_transaction(
        &mut self,
        io: &mut ShardIo,
        mut job: Box<Job>,
        transaction: Result<usize, Error>,
    ) {
        if job.is_fetching() || transaction.is_err() {
            job.end_wait();
        }
        let progress = match (job.awaits.take(), transaction) {
            (Some(Awaited::Locks(scope)), Ok(transaction)) => {
                self.retry_attempt(io, &mut job, scope, Some(transaction))
            }
            // The refusal may concern a key that only earlier calls have used.
            (Some(Awaited::Locks(Scope::DeclaredKeys)), Err(_))
                if job.conflicts == 0 && job.invocation.expected.is_some() =>
            {
                job.invocation.expected = None;
                Progress::Waits(Scope::DeclaredKeys)
            }
            (Some(Awaited::Locks(_)), Err(error)) => Progress::Ended(Ending::NotRun(error, CallResult::Rejected)),
            (Some(Awaited::Keys(mut attempt, keys)), Ok(transaction)) => {
                attempt.footprint.add_fetched(keys, transaction);
                self.resume_script(io, &job, attempt)
            }
            (Some(Awaited::Keys(attempt, _)), Err(_)) if self.scripts.pending[job.status].is_killed => {
                self.resume_script(io, &job, attempt)
            }
            (Some(Awaited::Keys(attempt, _)), Err(_)) => self.restart_after_conflict(io, &job.invocation, attempt),
            (None, _) => unreachable!("a waiting script records the purpose of its transaction"),
        };
        self.continue_script(io, job, progress);
    }

    pub(in crate::shard) fn retry_script(&mut self, io: &mut ShardIo, mut job: Box<Job>) {
        job.has_retried = true;
        job.awaits = None;
        // During a client pause, skip the retry and request the whole-node lock, because only a transaction can wait
        // for the pause to end.
        let progress = if self.gates.paused {
            Progress::Waits(Scope::WholeNode)
        } else {
            self.retry_attempt(io, &mut job, Scope::DeclaredKeys, None)
        };
        self.continue_script(io, job, progress);
    }

    fn retry_attempt(&mut self, io: &mut ShardIo, job: &mut Job, scope: Scope, transaction: Option<usize>) -> Progress {
        self.metrics.begin_command();
        job.started = self.metrics.command_began();
        job.waited = 0;
        let args = job.batch.args(&job.batch.requests[0]);
        // Look the function up again, because it may have been replaced or deleted while the script waited.
        if self.scripts.pending[job.status].kind == ScriptKind::Function {
            match self.scripts.invoke(&self.env, job.invocation.caller(), job.invocation.id, &args) {
                Ok(invocation) => {
                    self.scripts.pending[job.status].may_write = invocation.traits.may_propagate();
                    job.invocation = Invocation { expected: job.invocation.expected.take(), ..invocation };
                }
                Err(error) => {
                    if let Some(transaction) = transaction {
                        self.end_transaction(io, transaction);
                    }
                    return Progress::Ended(Ending::NotRun(error, CallResult::Failed));
                }
            }
        }
        self.attempt(io, &job.invocation, &args, scope, transaction)
    }

    pub(super) fn resume_script(&mut self, io: &mut ShardIo, job: &Job, mut attempt: Attempt) -> Progress {
        if self.scripts.pending[job.status].is_killed {
            attempt.run.kill();
            attempt.is_calling = false;
        }
        let footprint = &attempt.footprint;
        let loss = footprint.slots.as_ref().and_then(|slots| self.cluster.check_script_writes(&self.env, slots).err());
        if loss.is_some() && footprint.can_roll_back() {
            return self.restart_with_whole_node(io, attempt);
        }
        self.metrics.begin_command();
        match (self.advance(io, &job.invocation, attempt), loss) {
            // The node has lost the script's cluster slot. The script's writes will be removed with the slot's keys, so
            // reply with the error.
            (Progress::Ended(Ending::Ran { .. }) | Progress::Delivering(_), Some(error)) => {
                Progress::Ended(Ending::NotRun(error, CallResult::Failed))
            }
            (progress, _) => progress,
        }
    }

    /// Arranges the next step of a script that has an entry in `Scripts::pending`.
    pub(super) fn continue_script(&mut self, io: &mut ShardIo, mut job: Box<Job>, progress: Progress) {
        job.stopped = clock::ticks();
        if !matches!(progress, Progress::Suspended(..)) {
            self.set_script_stage(io, job.status, Stage::Unnoticed);
            self.scripts.end_attempt(&self.env, &mut job);
        }
        match progress {
            Progress::Waits(scope) => self.request_script_locks(io, job, scope),
            Progress::Conflicted(keys) if keys.is_complete() && job.conflicts < SCRIPT_CONFLICTS => {
                job.conflicts += 1;
                self.scripts.expectations.learn(&job.invocation.program, &keys);
                job.invocation.expected = Some(keys.into());
                self.request_script_locks(io, job, Scope::DeclaredKeys);
            }
            Progress::Conflicted(_) => self.request_script_locks(io, job, Scope::WholeNode),
            Progress::Dropped(dropped) => {
                self.scripts.pending.remove(job.status);
                let request = &job.batch.requests[0];
                let user = job.invocation.user.as_deref().map(User::name);
                let command =
                    RemoteCommand { from: job.invocation.client_shard, user, request, args: &job.batch.args(request) };
                self.hold_for_credit(io, command, dropped);
            }
            Progress::Suspended(mut attempt, need) => {
                // Change the stage only after the locks are marked busy. The change lets deferred requests for all keys
                // queue for those locks, and they must be refused at once.
                if let Some(stage) = self.mark_busy_if_overdue(io, &mut job, &mut attempt.footprint) {
                    self.set_script_stage(io, job.status, stage);
                }
                self.satisfy_need(io, job, attempt, need);
            }
            Progress::Delivering(ending) => {
                self.post_publications(io);
                let Some((core, tasks)) = self.env.executor() else { return };
                tasks.spawn(async move {
                    sync_with_live(&core).await;
                    job.end_wait();
                    core.with(|shard, io| shard.finish_script(io, *job, ending));
                });
            }
            Progress::Ended(ending) => {
                self.finish_script(io, *job, ending);
            }
        }
    }

    fn finish_script(&mut self, io: &mut ShardIo, job: Job, ending: Ending) {
        let Job { invocation, mut batch, started, waited, status, .. } = job;
        self.scripts.pending.remove(status);
        let log = invocation.take_block_log(&mut self.data);
        let shard = invocation.client_shard;
        let request = batch.requests[0];
        let response = self.write_script_reply(io, shard, &request, started + waited, ending, &mut batch.replies);
        batch.responses.push(response);
        self.answer_batch(io, shard, batch);
        if invocation.in_block {
            self.with_connection(invocation.origin.socket, |shard, connection| {
                let client = &mut connection.client;
                if let Some(running) = &mut client.block.running {
                    running.log = log;
                }
                client.paused_by.remove(PauseReason::TASK);
                shard.continue_block(io, client);
            });
        }
    }
}
