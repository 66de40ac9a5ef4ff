//! Commands that involve several shards, such as INFO, CONFIG SET and FLUSHALL. A task on the client's shard sends
//! closures to the shards (`questions.rs`) and gives the client one reply. Ordinary commands on keys never come here.
//!
//! A command about keys or clients asks only the live shards. One about the state of every shard asks all.

mod questions;

use std::cell::Cell;
use std::future::Future;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;

use questions::question;
pub(crate) use questions::{
    Answer, Questions, ask, ask_control, ask_task, drain_mailboxes, on_all, on_each, sync_with_live,
};

use crate::base::{clock, transit};
use crate::commands::lookup::CommandId;
use crate::commands::traits::CombinedFlags;
use crate::commands::{Error, Outcome};
use crate::journal::log::LogBlock;
use crate::keyspace::ExpiryMode;
use crate::observe::crash;
use crate::observe::stats::CallResult;
use crate::resp::{Args, Out, Overflow, OwnedArgs, Proto, Writer};
use crate::runtime::task::Sender;
use crate::runtime::{Core, SocketId};
use crate::session::Routing;
use crate::session::batch::Origin;
use crate::session::client::{Client, PauseReason};
use crate::session::hold::{Hold, UnloggedWrite};
use crate::shard::barrier::NO_CLIENT;
use crate::shard::data::key_changes::Author;
use crate::shard::pipeline::metrics::Metrics;
use crate::shard::rebalance::client_moves::hold_moves;
use crate::shard::rebalance::slot_moves::SlotMoves;
use crate::shard::transactions::Work;
use crate::shard::{Env, Shard, ShardIo};
use crate::slots::SlotMap;
use crate::transaction::checkout::Plan;
use crate::transaction::locks::{Claims, Mode};

pub(crate) const SHUTTING_DOWN: Error = Error::text("ERR server is shutting down");

/// A command running in a task, with the executor that received it.
pub(crate) struct TaskCall {
    pub core: Rc<Core<Shard>>,
    pub args: OwnedArgs,
    pub database: usize,
    pub proto: Proto,
    /// Whether the command comes from the primary's stream or the node's files.
    pub applied: bool,
    pub routing: Routing,
    pub client_id: u64,
    pub socket: SocketId,
    /// The client that sent the command, or whose script called it.
    pub sender: Author,
    /// Whether the command is part of a MULTI block, which already holds all the locks that the command needs.
    pub locked: bool,
    /// The command flags to recheck against the node's state once the command has its locks. A MULTI block is checked
    /// as a whole instead.
    traits: CombinedFlags,
    /// Whether the command depends on the map from slots to shards.
    is_routed: Cell<bool>,
    /// Whether the reply reveals data, although the command's flags do not say so.
    reveals_data: Cell<bool>,
    /// The time used for key expiry, if the command is part of a script or a block.
    fixed_now_ms: Option<u64>,
    /// The buffer that collects the command's writes for replication, if a script called the command.
    pub(in crate::shard) script_log: Cell<Option<LogBlock>>,
}

impl TaskCall {
    /// Creates the `TaskCall` for a command sent by a client.
    fn of_client(core: Rc<Core<Shard>>, env: &Env, client: &Client, id: CommandId, args: &Args<'_>) -> Rc<TaskCall> {
        Rc::new(TaskCall {
            core,
            args: args.to_owned(),
            database: client.session.database,
            proto: client.session.proto,
            applied: client.session.modes.from_primary,
            routing: client.routing,
            client_id: client.id,
            socket: client.socket,
            sender: (env.id, client.socket),
            locked: client.session.modes.in_block,
            traits: if client.session.modes.from_primary {
                CombinedFlags::default()
            } else {
                CombinedFlags::of(env.commands.get(id))
            },
            is_routed: Cell::new(false),
            reveals_data: Cell::new(false),
            fixed_now_ms: client.session.modes.in_block.then_some(env.now.unix_ms),
            script_log: Cell::new(None),
        })
    }

    /// Creates the `TaskCall` for a command called by a script. The script holds the lock on all keys of the node.
    pub(in crate::shard) fn of_script(
        core: Rc<Core<Shard>>,
        args: &Args<'_>,
        from: usize,
        origin: Origin,
        now_ms: u64,
    ) -> TaskCall {
        TaskCall {
            core,
            args: args.to_owned(),
            database: origin.database.into(),
            proto: origin.proto,
            applied: origin.from_primary,
            routing: origin.routing,
            client_id: 0,
            socket: NO_CLIENT,
            sender: (from, origin.socket),
            locked: true,
            traits: CombinedFlags::default(),
            is_routed: Cell::new(false),
            reveals_data: Cell::new(false),
            fixed_now_ms: Some(now_ms),
            script_log: Cell::new(Some(LogBlock::default())),
        }
    }

    /// Enforces `maxmemory` before the command runs, by evicting keys or refusing the command. Does nothing in a MULTI
    /// block, which is checked as a whole.
    pub(crate) fn make_room(&self, id: CommandId) -> Outcome {
        self.here(
            |shard, _| if shard.gates.memory_limit && !self.locked { shard.evictor().make_room(id) } else { Ok(()) },
        )
    }

    /// Records statistics for a command whose task has finished. Returns its duration in nanoseconds.
    pub(crate) fn record(
        &self,
        slot_moves: &mut SlotMoves,
        metrics: &mut Metrics,
        id: CommandId,
        outcome: &Result<Out, Error>,
        started: u64,
    ) -> u64 {
        if self.is_routed.get() {
            slot_moves.end_routed_call();
        }
        let nanoseconds = metrics.nanoseconds_since(started);
        let result = if outcome.is_ok() { CallResult::Ok } else { CallResult::Failed };
        metrics.stats.record_call(id.index(), nanoseconds, result);
        if let Err(error) = outcome {
            metrics.stats.record_error(error.message());
        }
        nanoseconds
    }

    pub(crate) fn args(&self) -> Args<'_> {
        self.args.args()
    }

    /// Runs `f` on this shard.
    pub(crate) fn here<R>(&self, f: impl FnOnce(&mut Shard, &mut ShardIo) -> R) -> R {
        self.core.with(f)
    }

    /// Makes the reply pass the reply gate like that of a read. Fails on a group's primary without a quorum.
    pub(crate) fn revealing_data(&self) -> Result<&TaskCall, Error> {
        self.here(|shard, _| shard.env.check_quorum())?;
        self.reveals_data.set(true);
        Ok(self)
    }

    /// Announces that the task will change data before it logs the change. Keep the result until then.
    pub(crate) fn begin_unlogged_write(&self) -> Option<UnloggedWrite> {
        self.here(|shard, _| shard.data.reply_gate_mut().begin_unlogged_write(&shard.env))
    }

    /// Returns the number of shards.
    pub(crate) fn shards(&self) -> usize {
        self.here(|shard, _| shard.env.shards())
    }

    /// Returns the shards that may have slots or clients.
    pub(crate) fn live(&self) -> Arc<[usize]> {
        self.here(|shard, _| shard.env.live.clone())
    }

    /// Returns the map from slots to shards. No slot moves until this command ends.
    pub(crate) fn slots(&self) -> SlotMap {
        self.here(|shard, _| {
            if !self.is_routed.replace(true) {
                shard.slot_moves.begin_routed_call();
            }
            shard.env.slots.clone()
        })
    }

    /// Runs `f` on one shard.
    pub(crate) async fn on<R: Send + 'static>(
        &self,
        shard: usize,
        f: impl FnOnce(&mut Shard, &mut ShardIo) -> R + Send + 'static,
    ) -> Option<R> {
        let in_block = self.locked;
        let now_ms = self.fixed_now_ms;
        ask(&self.core, shard, move |shard: &mut Shard, io: &mut ShardIo| shard.run_for_call(io, in_block, now_ms, f))
            .await
    }

    /// Runs `f` on the given shards concurrently. Returns the answers in the same order.
    pub(crate) async fn on_each<R: Send + 'static>(
        &self,
        shards: &[usize],
        f: impl Fn(&mut Shard, &mut ShardIo) -> R + Clone + Send + 'static,
    ) -> Vec<R> {
        let in_block = self.locked;
        let now_ms = self.fixed_now_ms;
        let run = move |shard: &mut Shard, io: &mut ShardIo| shard.run_for_call(io, in_block, now_ms, &f);
        on_each(&self.core, shards, run).await
    }

    /// Runs `f` on every shard concurrently, dormant or not. Returns the answers in shard order.
    pub(crate) async fn on_all<R: Send + 'static>(
        &self,
        f: impl Fn(&mut Shard, &mut ShardIo) -> R + Clone + Send + 'static,
    ) -> Vec<R> {
        self.on_each(&self.all(), f).await
    }

    /// Returns every shard, dormant or not.
    pub(crate) fn all(&self) -> Vec<usize> {
        (0..self.shards()).collect()
    }

    /// Builds a report on each of the given shards. A report counts as in transit while it waits for the others.
    pub(crate) async fn reports<R: Send + 'static>(
        &self,
        shards: &[usize],
        build: impl Fn(&mut Shard, &mut ShardIo) -> R + Clone + Send + 'static,
    ) -> Vec<R> {
        let reports = self.on_each(shards, move |shard, io| transit::counted(|| Box::new(build(shard, io)))).await;
        reports.into_iter().map(|(report, _)| *report).collect()
    }

    /// Runs `f` concurrently on every shard that may have slots or clients.
    pub(crate) async fn on_live<R: Send + 'static>(
        &self,
        f: impl Fn(&mut Shard, &mut ShardIo) -> R + Clone + Send + 'static,
    ) -> Vec<R> {
        self.on_each(&self.live(), f).await
    }

    /// Runs `f` on every live shard while no connection may move, so that `f` sees each client exactly once.
    pub(crate) async fn on_all_clients<R: Send + 'static>(
        &self,
        f: impl Fn(&mut Shard, &mut ShardIo) -> R + Clone + Send + 'static,
    ) -> Vec<R> {
        let _hold = hold_moves(&self.core).await;
        self.on_live(f).await
    }

    /// Runs `f` on one shard under the given locks, if the node's state still allows the command.
    pub(crate) async fn on_locked<R: Send + 'static>(
        &self,
        shard: usize,
        claims: Claims,
        f: impl FnOnce(&mut Shard, &mut ShardIo) -> R + Send + 'static,
    ) -> Result<R, Error> {
        if self.locked {
            return self.on(shard, f).await.ok_or(SHUTTING_DOWN);
        }
        let traits = self.traits;
        let answer = question(&self.core, shard, move |shard, io, answer| {
            let job = move |shard: &mut Shard, io: &mut ShardIo, locked: Outcome| {
                let value = locked
                    .and_then(|()| shard.env.check_node_state(traits, shard.data.in_script()))
                    .map(|()| f(shard, io));
                answer.send_from_shard(&shard.env, &mut shard.questions, io, value);
            };
            shard.run_locked(io, &claims, Box::new(job));
        });
        answer.await.ok_or(SHUTTING_DOWN)?
    }

    /// Locks all keys of the node, if the node's state still allows the command. Pass the result to
    /// [`TaskCall::unlock`].
    pub(crate) async fn lock_all(&self, mode: Mode) -> Result<Option<usize>, Error> {
        let live = self.live();
        self.lock(|shard, io, sender| shard.transactor().lock_all(io, &live, self.socket, mode, self.traits, sender))
            .await
    }

    /// Locks the given keys exclusively, without borrowing them from their shards. Pass the result to
    /// [`TaskCall::unlock`].
    pub(crate) async fn lock_keys(&self, keys: impl ExactSizeIterator<Item = &[u8]>) -> Result<Option<usize>, Error> {
        if keys.len() == 0 {
            return Ok(None);
        }
        let mut plan = Plan::new(&self.slots(), self.socket);
        let begin = |shard: &mut Shard, io: &mut ShardIo, sender| {
            keys.for_each(|key| plan.lock(shard.data.keyspace().hasher().hash(key)));
            shard.transactor().begin_transaction(
                io,
                plan,
                Work::Task { socket: self.socket, sender, traits: self.traits },
            );
        };
        self.lock(begin).await
    }

    async fn lock(
        &self,
        begin: impl FnOnce(&mut Shard, &mut ShardIo, Sender<Result<usize, Error>>),
    ) -> Result<Option<usize>, Error> {
        if self.locked {
            return Ok(None);
        }
        let (sender, receiver) = self.core.tasks.oneshot();
        self.here(|shard, io| begin(shard, io, sender));
        let lock = receiver.await.transpose()?;
        let allowed = self.here(|shard, _| shard.env.check_node_state(self.traits, shard.data.in_script()));
        if allowed.is_err() {
            self.unlock(lock);
        }
        allowed.map(|()| lock)
    }

    /// Releases the locks taken by [`TaskCall::lock_all`] or [`TaskCall::lock_keys`].
    pub(crate) fn unlock(&self, lock: Option<usize>) {
        if let Some(transaction) = lock {
            self.here(|shard, io| shard.end_transaction(io, transaction));
        }
    }

    /// Returns the maximum reply size, from `client-output-buffer-limit`.
    pub(crate) fn max_reply_bytes(&self) -> usize {
        self.here(|shard, _| shard.dispatch.max_reply_bytes)
    }

    /// Fails a command whose reply would exceed the output limit, and closes its client as if the reply had been
    /// written.
    pub(crate) fn reply_too_large(&self) -> Error {
        self.here(|shard, _| {
            shard.with_connection(self.socket, |_, connection| connection.client.note_overflow(Overflow::Limit))
        });
        Error::text("ERR the reply is larger than client-output-buffer-limit allows")
    }

    /// Returns the reply `OK`.
    pub(crate) fn ok(&self) -> Result<Out, Error> {
        build_reply(self.proto, |out| {
            out.ok();
            Ok(())
        })
    }

    /// Returns an integer reply.
    pub(crate) fn int(&self, n: i64) -> Result<Out, Error> {
        build_reply(self.proto, |out| {
            out.int(n);
            Ok(())
        })
    }
}

impl Shard {
    /// Runs a task's closure on this shard. Inside a MULTI block, expired keys are hidden but not removed. The MULTI
    /// block may have written those keys, and its writes are not replicated yet, so replicas would see the removal
    /// first.
    fn run_for_call<R>(
        &mut self,
        io: &mut ShardIo,
        in_block: bool,
        now_ms: Option<u64>,
        f: impl FnOnce(&mut Shard, &mut ShardIo) -> R,
    ) -> R {
        if !in_block {
            return f(self, io);
        }
        self.data.keyspace_mut().set_expiry_mode(ExpiryMode::Hidden);
        let real_ms = self.env.now.unix_ms;
        self.env.now.unix_ms = now_ms.unwrap_or(real_ms);
        let result = f(self, io);
        self.env.now.unix_ms = real_ms;
        self.data.reset_expiry_mode(&self.env, &self.gates);
        result
    }

    /// Starts a task for a command. `work` produces the reply, and the client is paused until then.
    pub(in crate::shard) fn start_call<F>(
        &mut self,
        client: &mut Client,
        id: CommandId,
        args: &Args<'_>,
        work: impl FnOnce(Rc<TaskCall>) -> F + 'static,
    ) where
        F: Future<Output = Result<Out, Error>> + 'static,
    {
        let Some((core, tasks)) = self.env.executor() else {
            return; // the executor is stopping
        };
        debug_assert!(
            client.output.replies.is_empty(),
            "a task's reply would overtake pending replies from other shards"
        );
        client.paused_by.add(PauseReason::TASK);
        self.slot_moves.begin_call();
        let call = TaskCall::of_client(core, &self.env, client, id, args);
        // The state of a task such as INFO takes kilobytes, and many clients may send it at once.
        let transit = transit::Transit::of(size_of::<F>());
        tasks.spawn(async move {
            let started = clock::ticks();
            let outcome = crash::noting_command(id, pin!(work(call.clone()))).await;
            call.here(|shard, io| shard.finish_call(io, &call, id, outcome, started));
            drop(transit);
        });
    }

    /// Writes the reply of a finished task and resumes its client.
    fn finish_call(
        &mut self,
        io: &mut ShardIo,
        call: &TaskCall,
        id: CommandId,
        outcome: Result<Out, Error>,
        started: u64,
    ) {
        self.slot_moves.end_call();
        let nanoseconds = call.record(&mut self.slot_moves, &mut self.metrics, id, &outcome, started);
        self.with_connection(call.socket, |shard, connection| {
            let client = &mut connection.client;
            if shard.metrics.charge_and_should_observe(nanoseconds) {
                let reply_bytes = outcome.as_ref().map_or_else(|error| error.message().len() + "-\r\n".len(), Out::len);
                shard.metrics.observe(&shard.env, client, id, &call.args(), nanoseconds, reply_bytes);
            }
            let in_block = client.session.modes.in_block;
            if shard.gates.holds_replies && (call.reveals_data.get() || shard.env.commands.get(id).may_reveal_data()) {
                client.output.hold |= Hold::WRITES;
            }
            if !client.output.muted {
                shard.clients.ensure_output_buffer(client);
                match &outcome {
                    Ok(out) => match shard.dispatch.overflow_of(client, out) {
                        Overflow::None => {
                            out.debug_assert_values(Default::default(), ..);
                            client.output.ready.append(out)
                        }
                        overflow => client.note_overflow(overflow),
                    },
                    Err(error) => Writer::new(&mut client.output.ready, client.session.proto).error(error.message()),
                }
            }
            shard.clients.mark_for_flush(client);
            if in_block {
                client.paused_by.remove(PauseReason::TASK);
                shard.continue_block(io, client);
            } else {
                client.output.muted = false;
                shard.clients.resume(&shard.env.commands, client, PauseReason::TASK);
            }
        });
    }
}

/// Writes a reply into a buffer of its own.
pub(crate) fn build_reply(proto: Proto, write: impl FnOnce(&mut Writer<'_>) -> Outcome) -> Result<Out, Error> {
    let mut out = Out::default();
    write(&mut Writer::new(&mut out, proto))?;
    Ok(out)
}
