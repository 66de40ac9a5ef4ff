//! Execution of EVAL and FCALL: where a script runs and how it stays atomic. The interpreter is in [`crate::script`].
//! Commands that wait for a long script are refused in `transactions/busy.rs`.
//!
//! A script runs without locks on the shard that owns all its declared keys. If they are on several shards, it runs on
//! its client's shard with the keys checked out. It locks the keys it has touched only when it is suspended, either to
//! fetch an undeclared key from another shard or because its time slice is over. It never waits for a lock while
//! holding one. If a key is already locked, the script's writes are undone and it restarts once it holds all the keys
//! that it has used so far. After several such conflicts it takes the whole-node lock.
//!
//! Scripts of one pipeline, and scripts on the same keys, share a check-out (`transactions/runs.rs`).
//!
//! | module | job |
//! |---|---|
//! | `invocation` | parses EVAL and FCALL |
//! | `rules` | whether a script may start, and which commands it may call |
//! | `calls` | runs `redis.call` |
//! | `footprint` | an attempt's keys, locks and effects: claim, commit and rollback |
//! | `expected` | the undeclared keys that a script locks before it starts |
//! | `suspended`, `pending` | resumes waiting scripts, and tracks their status |
//! | `turns` | which script gets the next time slice |
//! | `long` | how the node behaves while a long script runs |
//! | `admin` | SCRIPT and FUNCTION |
//!
//! [`Scripts`] owns the state, and [`Shard`] runs a script's commands. The view `KeyClaims` reserves its keys.
//!
//! Invariants
//! - Scripts are strictly serialisable with all other commands, and keep their order in a pipeline.
//! - A rolled-back attempt is invisible: no write, message, keyspace event or MONITOR line escapes.
//! - A script's writes are logged as one block, and time is frozen for its keys.
//! - A script yields after a [`SCRIPT_SLICE`](super::limits::SCRIPT_SLICE).

pub(super) mod admin;
mod calls;
mod expected;
mod footprint;
mod invocation;
mod long;
mod pending;
mod rules;
mod suspended;
mod turns;

use std::sync::Arc;
use std::time::Duration;

pub(super) use invocation::{first_script_key, is_script, script_keys, shard_of_script};
pub(super) use long::{LongScripts, check_no_busy_locks};
pub(super) use suspended::Job;

use super::data::Data;
use super::mesh::backpressure;
use super::mesh::batches::{BatchFill, Batches};
use super::pipeline::admission::Gates;
use super::pipeline::admission::acl::client_line;
use super::pipeline::metrics::Metrics;
use super::replication::Replication;
use super::transactions::Transactions;
use super::transactions::loans::TableId;
use super::{Env, Message, Notice, Shard, ShardIo};
use crate::acl::Denial;
use crate::base::memory;
use crate::base::swarm::threshold;
use crate::base::transit::Headroom;
use crate::commands::lookup::CommandId;
use crate::commands::{Error, Flags, Handler, Server};
use crate::config::Config;
use crate::observe::stats::{CallResult, Counters};
use crate::resp::{Args, Mark, Out, SMALL_REPLY_BYTES, Writer};
use crate::runtime::ExecutorId;
use crate::script::{Engine, Libraries, Registry, Run, Source};
use crate::session::batch::{Batch, Origin, Request, Response};
use crate::session::client::{Client, PauseReason};
use crate::session::credit::Dropped;
use crate::session::hold::Hold;
use expected::{Expectations, KeySet};
use footprint::Footprint;
use invocation::{Caller, Invocation};
use rules::Rules;

pub(super) struct Scripts {
    engine: Engine,
    /// The scripts that are waiting or suspended on this shard.
    pending: pending::PendingScripts,
    expectations: Expectations,
    turns: turns::Turns,
    /// The previous script's `Footprint`, kept to reuse its allocations.
    spare: Option<Box<Footprint>>,
    /// The pseudo-client under which a script's keyless commands run.
    client: Option<Box<Client>>,
    /// Set by DEBUG SET-DISABLE-DENY-SCRIPTS, which test suites use to let scripts call DEBUG PROTOCOL and SLEEP.
    pub may_debug: bool,
}

impl Scripts {
    pub(super) fn new(registry: Arc<Registry>, config: &Config) -> Scripts {
        let mut scripts = Scripts {
            engine: Engine::new(registry),
            pending: Default::default(),
            expectations: Default::default(),
            turns: Default::default(),
            spare: None,
            client: None,
            may_debug: false,
        };
        scripts.configure(config);
        scripts
    }

    pub(super) fn configure(&mut self, config: &Config) {
        self.engine.set_memory_limit(config.script_max_memory as usize);
    }

    /// Frees unused interpreter state. Part of housekeeping.
    pub(super) fn maintain(&mut self) {
        self.engine.maintain();
        self.pending.shrink();
        self.expectations.forget_idle();
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.engine.memory_bytes()
    }

    /// Compiles the function libraries of a snapshot.
    pub(super) fn compile_libraries(&mut self, codes: &[Vec<u8>]) -> Result<Libraries, Error> {
        self.engine.compile_libraries(codes.iter().map(Vec::as_slice))
    }

    /// Caches the body of an EVAL that another member runs, if it compiles. That member reports any error.
    pub(super) fn cache(&mut self, body: &[u8]) {
        _ = self.engine.program(Source::Body, body);
    }

    pub(super) fn is_idle(&self) -> bool {
        self.pending.len() == 0
    }

    /// Starts the interpreter.
    fn start(
        &mut self,
        invocation: &Invocation,
        args: &Args<'_>,
        max_reply_bytes: usize,
    ) -> Result<Run, (Error, CallResult)> {
        let Invocation { program, keys, origin, .. } = invocation;
        self.engine
            .start(program, args, *keys, origin.proto, max_reply_bytes)
            .map_err(|error| (error, CallResult::Failed))
    }

    /// Returns whether a script of this shard began at least `duration` ago.
    pub(super) fn has_script_older_than(&self, duration: Duration) -> bool {
        self.pending.iter().filter_map(|status| status.running_since).any(|start| start.elapsed() >= duration)
    }
}

/// A script or command in a batch from another shard.
pub(super) struct RemoteCommand<'a> {
    pub from: ExecutorId,
    /// The name of the client's user, if that user is restricted.
    pub user: Option<&'a str>,
    pub request: &'a Request,
    pub args: &'a Args<'a>,
}

/// One attempt to run a script. After a lock conflict, the attempt is rolled back and a new one starts.
struct Attempt {
    run: Run,
    footprint: Box<Footprint>,
    /// Whether the script's latest `redis.call` has yet to run.
    is_calling: bool,
    /// The denials to report in ACL LOG.
    denials: Vec<Denial>,
    /// The memory by which its time slices have grown the shard.
    allocated_bytes: usize,
}

impl Attempt {
    /// Returns the memory for which the script must wait, instead of keeping `bytes` beyond this time slice.
    #[inline]
    fn lacks_room(&self, invocation: &Invocation, bytes: usize) -> Option<Dropped> {
        let Origin { has_credit, from_primary, .. } = invocation.origin;
        let waits = bytes > threshold!(SMALL_REPLY_BYTES)
            && !(has_credit || from_primary)
            && self.footprint.can_roll_back()
            && bytes > Headroom::now().room_for_reply();
        waits.then_some(Dropped { bytes })
    }
}

/// What a script needs before it can continue.
enum Need {
    /// Another time slice.
    Turn,
    /// Keys of other shards.
    Keys(Box<footprint::Fetch>),
    /// Tables of other shards, under the whole-node lock.
    Tables(Vec<TableId>),
    /// A key of this shard that is locked.
    LockedKey,
    /// The whole-node lock.
    WholeNode,
    /// A task for a command that queries other shards.
    Task(CommandId),
}

/// The locks that a script holds when it starts or restarts.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    /// The declared keys and the expected ones.
    DeclaredKeys,
    WholeNode,
}

/// How far a script has got.
enum Progress {
    /// The script starts, or restarts, once it holds these locks.
    Waits(Scope),
    /// The script has met a lock and was rolled back. It had used these undeclared keys.
    Conflicted(KeySet),
    /// The script was rolled back, because its reply or its working memory has found no room.
    Dropped(Dropped),
    Suspended(Attempt, Need),
    /// The script has ended, but its reply waits until all shards have received the messages that it published.
    /// Otherwise the client's next message, which may be published from another shard, could overtake them.
    Delivering(Ending),
    Ended(Ending),
}

enum Ending {
    /// The script ran, and `run` holds its reply. `hold` is what the reply must wait for in the reply gate.
    Ran {
        run: Run,
        hold: Hold,
        denials: Vec<Denial>,
    },
    NotRun(Error, CallResult),
}

impl Ending {
    /// Writes the script's reply.
    fn write_reply(
        self,
        env: &Env,
        replication: &mut Replication,
        metrics: &mut Metrics,
        started: u64,
        out: &mut Out,
    ) -> Response {
        let before = out.len();
        let (result, hold) = match self {
            Ending::Ran { mut run, hold, .. } => {
                let is_counted = run.failed_in_call();
                let reply = run.reply();
                replication.check_replayed_script(env, reply);
                let error = reply.buf.strip_prefix(b"-");
                if let Some(error) = error.filter(|_| !is_counted) {
                    metrics.stats.record_error(error.trim_ascii_end());
                }
                let result = if error.is_some() { CallResult::Failed } else { CallResult::Ok };
                reply.share_long_reply(Mark::default());
                out.append(reply);
                reply.clear();
                (result, hold)
            }
            Ending::NotRun(error, result) => {
                metrics.stats.record_error(error.message());
                Writer::new(out, Default::default()).error(error.message());
                (result, Hold::NONE)
            }
        };
        let nanoseconds = metrics.lap_since(started);
        Response {
            end: out.end(),
            reply_bytes: u32::try_from(out.len() - before).unwrap_or(u32::MAX),
            nanoseconds,
            result,
            hold,
            ..Response::default()
        }
    }

    /// Takes the script's ACL denials, if any.
    fn take_denials(&mut self) -> Option<Vec<Denial>> {
        match self {
            Ending::Ran { denials, .. } if !denials.is_empty() => Some(std::mem::take(denials)),
            Ending::Ran { .. } | Ending::NotRun(..) => None,
        }
    }
}

impl Shard {
    /// Runs EVAL, EVALSHA, FCALL or a read-only variant. Called on the client's shard.
    pub(super) fn eval(&mut self, io: &mut ShardIo, client: &mut Client, id: CommandId, args: &Args<'_>) {
        let in_block = client.session.modes.in_block;
        if in_block {
            self.metrics.begin_command();
        } else {
            self.metrics.stats.counters.coordinated_commands += 1;
        }
        let started = self.metrics.command_began();
        client.wrote |= !self.env.commands.get(id).flags.has(Flags::READONLY);
        if self.gates.monitors {
            self.feed_monitors(io, client, id, args);
        }
        let run = self.transactions.runs.current;
        let stays = in_block || run.is_some() || self.dispatch.borrowing.keeps_script;
        if !stays && let Some(shard) = shard_of_script(&self.env, id, args).filter(|shard| *shard != self.env.id) {
            return send_script(&mut self.batches, &mut self.metrics.stats.counters, io, client, shard, id, args);
        }
        let user = client.session.restricted_user().cloned();
        let caller = Caller { client_shard: self.env.id, origin: client.origin(), user, in_block };
        let mut ending = match self.scripts.invoke(&self.env, caller, id, args) {
            Ok(invocation) => match self.begin_script(io, &invocation, args, run) {
                Progress::Ended(ending) => ending,
                progress => {
                    let batch = await_script(&mut self.batches, client, self.env.id, id, args);
                    self.pubsub.flush_deferred(&mut self.clients, client);
                    let job = self.scripts.register_pending_script(&self.env, invocation, batch, started);
                    if matches!(progress, Progress::Waits(Scope::DeclaredKeys))
                        && self.gates.may_join_run(&self.env, client)
                    {
                        return self.queue_for_run(io, client, job);
                    }
                    return self.continue_script(io, job, progress);
                }
            },
            Err(error) => Ending::NotRun(error, CallResult::Failed),
        };
        if let Some(denials) = ending.take_denials() {
            let line = client_line(&self.env, self.pubsub.registry(), Some(io), client);
            self.access.log_script_denials(&self.env.config, denials, &line);
        }
        self.clients.ensure_output_buffer(client);
        let mut response =
            ending.write_reply(&self.env, &mut self.replication, &mut self.metrics, started, &mut client.output.ready);
        hold_function_reply(&self.env, &self.gates, &mut self.data, &self.transactions, id, &mut response);
        client.output.hold |= response.hold;
        self.metrics.record_run(&self.env, &mut self.clients, client, id, args, &response);
        self.pubsub.flush_deferred(&mut self.clients, client);
        backpressure::apply(&mut self.clients, io, client);
    }

    /// Runs a script sent by a client of another shard. This shard owns all of the script's declared keys. Returns
    /// `None` if the script has to wait, in which case a later batch carries its reply.
    pub(super) fn run_remote_script(
        &mut self,
        io: &mut ShardIo,
        script: &RemoteCommand<'_>,
        out: &mut Out,
    ) -> Option<Response> {
        let RemoteCommand { from, user, request, args } = *script;
        let started = self.metrics.command_began();
        let user = user.map(|name| self.access.user_of_script(name));
        let caller = Caller { client_shard: from, origin: request.origin, user, in_block: false };
        let ending = match self.scripts.invoke(&self.env, caller, request.command, args) {
            Ok(invocation) => match self.begin_script(io, &invocation, args, None) {
                Progress::Ended(ending) => ending,
                progress => {
                    let mut batch = self.batches.take();
                    batch.push(request.origin, request.command, args, None);
                    let job = self.scripts.register_pending_script(&self.env, invocation, batch, started);
                    self.continue_script(io, job, progress);
                    self.metrics.begin_command();
                    return None;
                }
            },
            Err(error) => Ending::NotRun(error, CallResult::Failed),
        };
        Some(self.write_script_reply(io, from, request, started, ending, out))
    }

    /// Runs a script as far as it can get without waiting. `run` is a transaction that has its remote keys already.
    fn begin_script(
        &mut self,
        io: &mut ShardIo,
        invocation: &Invocation,
        args: &Args<'_>,
        run: Option<usize>,
    ) -> Progress {
        if invocation.in_block {
            return self.attempt(io, invocation, args, Scope::WholeNode, None);
        }
        if self.gates.paused && invocation.traits.may_propagate() {
            return Progress::Waits(Scope::DeclaredKeys);
        }
        if let Some(number) = run {
            self.transactions.run_of(number).begin_use();
        }
        self.attempt(io, invocation, args, Scope::DeclaredKeys, run)
    }

    /// Begins an attempt to run a script. `transaction` holds the locks of `scope`. If `transaction` is `None`, either
    /// a MULTI block holds those locks or no locks are held.
    fn attempt(
        &mut self,
        io: &mut ShardIo,
        invocation: &Invocation,
        args: &Args<'_>,
        scope: Scope,
        transaction: Option<usize>,
    ) -> Progress {
        let is_out_of_memory = self.gates.memory_limit
            && self.evictor().make_room_for(Flags::DENYOOM).is_err()
            && !invocation.origin.from_primary;
        if !self.data.keyspace().changes.is_empty() {
            self.observed_keys().process_key_changes(io, None);
        }
        let mut footprint = self.scripts.new_footprint(&self.env, &mut self.data, invocation, scope, transaction);
        if invocation.in_block {
            footprint.loans = std::mem::take(&mut self.transactions.block_loans);
        }
        if self.gates.cluster {
            footprint.slots = invocation.slots(&self.cluster, args);
        }
        if scope == Scope::DeclaredKeys && !self.key_claims().claim_declared(invocation, &mut footprint, args) {
            self.release_footprint(io, footprint);
            return Progress::Waits(Scope::DeclaredKeys);
        }
        footprint.sample = self.key_usage.begin(&self.env, invocation::declared_keys(args, invocation.keys));
        let flags = invocation.program.flags();
        footprint.is_out_of_memory = is_out_of_memory && !flags.is_some_and(|flags| flags.allow_oom);
        let rules = Rules::new(&self.env, &self.gates, invocation);
        let allowed = rules.check_start(&self.cluster, &mut self.data, args, is_out_of_memory);
        match allowed.and_then(|()| self.scripts.start(invocation, args, self.dispatch.max_reply_bytes)) {
            Ok(run) => self.advance(
                io,
                invocation,
                Attempt { run, footprint, is_calling: false, denials: Vec::new(), allocated_bytes: 0 },
            ),
            Err((error, result)) => {
                self.commit(io, invocation, footprint);
                Progress::Ended(Ending::NotRun(error, result))
            }
        }
    }

    /// Runs a script until it ends or has to wait for keys, locks, a task or another time slice.
    fn advance(&mut self, io: &mut ShardIo, invocation: &Invocation, mut attempt: Attempt) -> Progress {
        let before = memory::thread_bytes();
        let outcome = self.run_slice(io, invocation, &mut attempt);
        attempt.allocated_bytes += usize::try_from(memory::thread_bytes() - before).unwrap_or(0);
        let kept_bytes = if outcome.is_ok() { attempt.run.reply().buf.len() } else { attempt.allocated_bytes };
        if let Some(dropped) = attempt.lacks_room(invocation, kept_bytes) {
            self.abandon_attempt(io, attempt);
            return Progress::Dropped(dropped);
        }
        match outcome {
            Ok(()) => {
                if let Some(sample) = &attempt.footprint.sample {
                    self.key_usage.finish(&mut self.metrics.stats.counters, sample);
                }
                if invocation.expected.is_some() {
                    self.scripts.review_expected_keys(invocation, &attempt.footprint);
                }
                if let Some(number) = attempt.footprint.transaction {
                    self.transactions.note_undeclared_keys(number, attempt.footprint.undeclared.iter());
                }
                let delivers = attempt.footprint.has_receivers && !self.env.is_alone() && !invocation.in_block;
                let hold = self.commit(io, invocation, attempt.footprint);
                let ending = Ending::Ran { run: attempt.run, hold, denials: attempt.denials };
                if delivers { Progress::Delivering(ending) } else { Progress::Ended(ending) }
            }
            Err(Need::WholeNode) => self.restart_with_whole_node(io, attempt),
            Err(Need::LockedKey) => self.restart_after_conflict(io, invocation, attempt),
            Err(need) if self.suspend_script(io, invocation, &mut attempt.footprint, &need) => {
                Progress::Suspended(attempt, need)
            }
            Err(_) => self.restart_after_conflict(io, invocation, attempt),
        }
    }

    fn restart_with_whole_node(&mut self, io: &mut ShardIo, attempt: Attempt) -> Progress {
        self.abandon_attempt(io, attempt);
        Progress::Waits(Scope::WholeNode)
    }

    fn restart_after_conflict(&mut self, io: &mut ShardIo, invocation: &Invocation, attempt: Attempt) -> Progress {
        let keys = attempt.footprint.undeclared_keys(invocation);
        self.abandon_attempt(io, attempt);
        Progress::Conflicted(keys)
    }

    /// Rolls back a script's writes and releases its keys.
    #[cold]
    fn abandon_attempt(&mut self, io: &mut ShardIo, mut attempt: Attempt) {
        self.metrics.stats.counters.scripts_restarted += 1;
        attempt.footprint.roll_back(&mut self.data);
        self.release_footprint(io, attempt.footprint);
    }

    /// Writes the reply to a request that `shard` has sent.
    fn write_script_reply(
        &mut self,
        io: &mut ShardIo,
        shard: ExecutorId,
        request: &Request,
        started: u64,
        mut ending: Ending,
        out: &mut Out,
    ) -> Response {
        if let Some(denials) = ending.take_denials() {
            self.notify(io, shard, Notice::ScriptDenials(request.origin.socket, denials));
        }
        let mut response = ending.write_reply(&self.env, &mut self.replication, &mut self.metrics, started, out);
        hold_function_reply(&self.env, &self.gates, &mut self.data, &self.transactions, request.command, &mut response);
        response
    }
}

/// Makes the reply to FCALL wait for changes to the libraries, which it reveals even if the function is missing.
#[inline]
fn hold_function_reply(
    env: &Env,
    gates: &Gates,
    data: &mut Data,
    transactions: &Transactions,
    id: CommandId,
    response: &mut Response,
) {
    if gates.holds_replies
        && response.result != CallResult::Rejected
        && matches!(env.commands.get(id).handler, Handler::Server(Server::Fcall))
    {
        response.hold |= data.hold_for_libraries(env, transactions);
    }
}

/// Sends a script to the shard that owns its declared keys. It shares a batch with other clients' commands, unless
/// its user is restricted.
fn send_script(
    batches: &mut Batches,
    counters: &mut Counters,
    io: &mut ShardIo,
    client: &mut Client,
    shard: ExecutorId,
    id: CommandId,
    args: &Args<'_>,
) {
    counters.remote_commands_sent += 1;
    if let Some(user) = client.session.restricted_user().map(|user| user.name().into()) {
        let mut batch = await_script(batches, client, shard, id, args);
        batch.user = Some(user);
        return io.post(shard, Message::Requests(batch));
    }
    client.paused_by.add(PauseReason::BARRIER);
    let origin = client.origin();
    if batches.gather_from(shard, client, origin, id, args, None) == BatchFill::Full {
        batches.post(counters, io, shard);
    }
}

/// Pauses the client and returns the batch that will carry its script's reply. A script may touch any key, so no
/// other command of the client runs meanwhile.
fn await_script(
    batches: &mut Batches,
    client: &mut Client,
    shard: ExecutorId,
    id: CommandId,
    args: &Args<'_>,
) -> Box<Batch> {
    let sequence = client.output.replies.wait(shard, client.output.muted);
    client.paused_by.add(if client.session.modes.in_block { PauseReason::TASK } else { PauseReason::BARRIER });
    let mut batch = batches.take();
    batch.push(Origin { sequence, ..client.origin() }, id, args, None);
    batch
}
