//! MULTI, EXEC and DISCARD: queues commands in a MULTI block and runs them atomically. EXEC fails with EXECABORT after
//! a queueing error, and with a null reply if a watched key has changed (`transaction/watch.rs`). `session/multi.rs`
//! stores the queue.
//!
//! A block runs immediately if all its keys are on the client's shard and unlocked. Most other blocks are sequenced
//! (`shard/sequenced/`) and never get here. The rest travel as one message if all their keys are on one other shard,
//! and otherwise run as a cross-shard transaction.
//!
//! Server commands run only on the client's shard, through the same functions as outside a block. If one needs a task,
//! the block waits for it with all locks held. A block with whole-keyspace commands, such as KEYS, locks everything. It
//! borrows remote keys for its other commands, and returns them before each whole-keyspace command, which therefore
//! finds every key on its owner. Scripts borrow whole tables instead, which the block keeps (`block_tables.rs`).

use super::Transactor;
use super::in_progress::Work;
use super::placement::{is_block_free, plan_block, plan_fetch, single_shard_for_block};
use crate::commands::lookup::CommandId;
use crate::commands::options::database;
use crate::commands::sort::uses_pattern_keys;
use crate::commands::traits::CombinedFlags;
use crate::commands::{Error, Handler, Outcome, Server};
use crate::observe::monitor;
use crate::observe::stats::{CallResult, Counters, ShardStats};
use crate::resp::{Args, OwnedArgs, Writer};
use crate::session::batch::{self, Batch, Block, Origin, Verdict};
use crate::session::client::{Client, PauseReason, ReplyStart};
use crate::session::hold::Hold;
use crate::session::multi::{Multi, Needs, Running, TentativeReply};
use crate::shard::cluster::ClusterPart;
use crate::shard::data::Data;
use crate::shard::data::eviction::Demand;
use crate::shard::limits::TENTATIVE_REPLY_BYTES;
use crate::shard::mesh::batches::Batches;
use crate::shard::pipeline::Request;
use crate::shard::pipeline::admission::Gates;
use crate::shard::pipeline::admission::acl::allows_block;
use crate::shard::pipeline::admission::node_state::traits_of;
use crate::shard::pipeline::call::Call;
use crate::shard::push::pubsub::push_message;
use crate::shard::{Env, Message, Shard, ShardIo};
use crate::transaction::checkout::Plan;
use crate::transaction::locks::Mode;
use crate::transaction::watch::Watched;

const EXEC_WITHOUT_MULTI_ERROR: Error = Error::text("ERR EXEC without MULTI");
const DISCARD_WITHOUT_MULTI_ERROR: Error = Error::text("ERR DISCARD without MULTI");
const NESTED_MULTI_ERROR: Error = Error::text("ERR MULTI calls can not be nested");
const WATCH_IN_MULTI_ERROR: Error = Error::text("ERR WATCH inside MULTI is not allowed");
const EXECABORT_ERROR: Error = Error::text("EXECABORT Transaction discarded because of previous errors.");
pub(crate) const NOT_ALLOWED_IN_MULTI_ERROR: Error = Error::text("ERR Command not allowed inside a transaction");

/// Runs MULTI.
fn begin_block(batches: &mut Batches, client: &mut Client) {
    debug_assert!(client.block.queued.is_none(), "a nested MULTI is refused before it gets here");
    let batch = batches.take();
    let database = client.session.database;
    let traits = CombinedFlags::default();
    client.block.queued = Some(Box::new(Multi {
        batch,
        database,
        failed: false,
        traits,
        needs: Needs::Keys,
        growth_bytes: 0,
        new_values: 0,
        may_outgrow: false,
    }));
    client.session.modes.in_multi = true;
}

/// Ends MULTI without running anything.
pub(crate) fn forget_block(batches: &mut Batches, client: &mut Client) -> Option<()> {
    client.session.modes.in_multi = false;
    let multi = client.block.queued.take()?;
    batches.recycle(multi.batch);
    Some(())
}

impl Transactor<'_> {
    fn start_block_transaction(&mut self, io: &mut ShardIo, client: &mut Client, watched: Vec<Watched>, needs: Needs) {
        let mut plan = Plan::new(&self.env.slots, client.socket);
        if needs == Needs::Everything {
            plan.all_of_each(&self.env.live, Mode::Exclusive);
        } else if let Some(running) = &client.block.running {
            plan_block(self.env, self.data.keyspace(), &mut plan, &running.batch);
        }
        // Unwatch only after the lock requests have been sent, so that each owning shard still has the watched keys'
        // versions when it checks them for changes.
        client.block.unwatch_after = watched.clone();
        watched.into_iter().for_each(|watched| plan.watched(watched));
        client.paused_by.add(PauseReason::TRANSACTION);
        let work = Work::Block { socket: client.socket };
        client.block.transaction = match needs {
            Needs::Everything => self.begin_whole_node(io, plan, work),
            Needs::Keys | Needs::HomeShard | Needs::RemoteReplies => Some(self.begin_transaction(io, plan, work)),
        };
    }
}

impl Shard {
    pub(in crate::shard) fn transaction_command(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        id: CommandId,
        server: Server,
        args: &Args<'_>,
    ) {
        match server {
            // On success, the code that runs the MULTI block writes the reply to EXEC.
            Server::Exec => {
                if let Err(error) = self.exec(io, client) {
                    self.answer(client, id, args, |_, _, _| Err(error));
                }
            }
            // As in Redis, these two errors leave the block as it is.
            Server::Multi if client.session.modes.in_multi => {
                self.answer(client, id, args, |_, _, _| Err(NESTED_MULTI_ERROR))
            }
            Server::Watch if client.session.modes.in_multi => {
                self.answer(client, id, args, |_, _, _| Err(WATCH_IN_MULTI_ERROR))
            }
            Server::Watch => self.watch(io, client, id, args),
            _ => self.answer(client, id, args, |shard, client, out| {
                match server {
                    Server::Multi => begin_block(&mut shard.batches, client),
                    Server::Discard => {
                        forget_block(&mut shard.batches, client).ok_or(DISCARD_WITHOUT_MULTI_ERROR)?;
                        shard.unwatch(io, client);
                    }
                    _ => shard.unwatch(io, client),
                }
                Writer::new(out, client.session.proto).ok();
                Ok(())
            }),
        }
    }

    /// Queues a command of a client that is in MULTI.
    pub(in crate::shard) fn enqueue(&mut self, client: &mut Client, request: &Request<'_>) -> Outcome {
        let Request { id, command, args, known } = *request;
        let traits = self.scripts.traits(command, args);
        if self.gates.memory_limit {
            let queued = client.block.queued_bytes();
            self.evictor().admit(traits.flags(), Demand::carried(queued + args.request_bytes()))?;
            if command.growth.is_open_ended()
                && !client.session.modes.from_primary
                && let Some(multi) = &mut client.block.queued
            {
                self.data.plan_for_growth(&self.env, multi, command, args);
            }
        }
        let origin = Origin { touches: client.touches(&self.env.commands, id), ..client.origin() };
        let Some(multi) = &mut client.block.queued else { return Err(EXEC_WITHOUT_MULTI_ERROR) };
        multi.batch.push(Origin { database: multi.database as u16, ..origin }, id, args, known.slot);
        if let Some(queued) = multi.batch.requests.last_mut() {
            queued.hash = known.hash;
        }
        multi.traits = multi.traits.and(traits);
        multi.needs = multi.needs.max(Needs::of(command, args));
        if let Handler::Server(Server::Select) = command.handler
            && let Ok(selected) = database(self.env.config.databases as usize, args.get(1))
        {
            multi.database = selected;
        }
        Ok(())
    }

    /// Runs EXEC. On success, the reply is written as the MULTI block runs. The caller must write any returned error.
    pub(super) fn exec(&mut self, io: &mut ShardIo, client: &mut Client) -> Outcome {
        client.session.modes.in_multi = false;
        let multi = client.block.queued.take().ok_or(EXEC_WITHOUT_MULTI_ERROR)?;
        let watched = client.block.watched.take();
        let Multi { batch, failed, traits, mut needs, may_outgrow, .. } = *multi;
        let refused = if failed {
            Err(EXECABORT_ERROR)
        } else if self.gates.memory_limit && !self.evictor().can_copy_block(traits.flags(), &batch) {
            Err(execabort_error_for(&Error::OutOfMemory))
        } else if self.gates.memory_limit {
            self.evictor().make_room_for(traits.flags()).map_err(|error| execabort_error_for(&error))
        } else {
            Ok(())
        };
        if let Err(error) = refused {
            self.batches.recycle(batch);
            self.forget_watched(io, watched);
            return Err(error);
        }
        // If ACL rules deny some of the queued commands, run the MULTI block on the client's shard. Only that shard can
        // refuse individual commands.
        if client.session.restricted_user().is_some_and(|user| !allows_block(&self.env, user, &batch)) {
            needs = needs.max(Needs::HomeShard);
        }
        self.key_usage.count_block(&self.env, &mut self.metrics.stats.counters, &batch, &watched, needs);
        let fetches = needs == Needs::Everything;
        let base_bytes = self.data.base_bytes();
        let traits = if client.session.modes.from_primary { CombinedFlags::default() } else { traits };
        let running =
            Running { fetches, may_outgrow: may_outgrow && !fetches, ..Running::new(batch, traits, base_bytes) };
        client.block.running = Some(Box::new(running));
        self.metrics.stats.counters.coordinated_commands += 1;
        if self.gates.holds_replies && !watched.is_empty() {
            // Even a block without keys reveals that the watched keys are unchanged.
            client.output.hold |= Hold::LEASE;
        }
        self.place_block(io, client, watched, needs);
        Ok(())
    }

    /// Runs a MULTI block on the shard that owns all its keys, or else as a cross-shard transaction.
    fn place_block(&mut self, io: &mut ShardIo, client: &mut Client, watched: Vec<Watched>, needs: Needs) {
        let Some(only) = single_shard_for_block(&self.env, client, &watched, needs) else {
            return self.transactor().start_block_transaction(io, client, watched, needs);
        };
        if only != self.env.id {
            return send_block(&mut self.batches, &mut self.metrics.stats.counters, io, client, only, watched);
        }
        let is_locked = self.gates.locks
            && !is_block_free(&self.env, self.data.keyspace().hasher(), &self.transactions.locks, client, &watched);
        let Some(running) = &mut client.block.running else { return };
        running.may_outgrow =
            running.may_outgrow && (is_locked || self.data.may_use_up_room(&self.env, &self.dispatch, &running.batch));
        if is_locked || running.may_outgrow {
            return self.transactor().start_block_transaction(io, client, watched, needs);
        }
        let broken = !watched.iter().all(|watched| self.observed_keys().is_unchanged(io, watched));
        if !watched.is_empty() {
            self.forget_watched(io, watched);
        }
        if needs == Needs::RemoteReplies {
            // The MULTI block will wait for replies from other shards, so pause the client's later commands as for a
            // transaction.
            client.paused_by.add(PauseReason::TRANSACTION);
        }
        self.start_block(io, client, None, broken);
    }

    /// Runs the client's MULTI block. Its keys are either all local and unlocked, or locked by `transaction`. `broken`
    /// is true if a watched key has changed.
    pub(super) fn start_block(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        transaction: Option<usize>,
        broken: bool,
    ) {
        let Some(running) = &mut client.block.running else { return };
        running.transaction = transaction;
        if self.gates.cluster && running.fetches && self.cluster.is_in_open_slot(&self.env, &running.batch) {
            if broken {
                return self.run_block(io, client, &Verdict::WatchFailed);
            }
            let mut plan = Plan::new(&self.env.slots, client.socket);
            plan_block(&self.env, self.data.keyspace(), &mut plan, &running.batch);
            if plan.involves_other_shards(self.env.id) {
                plan.mark_locked();
                running.is_probing = true;
                client.session.modes.in_block = true;
                self.transactor().begin_transaction(io, plan, Work::Step { socket: client.socket });
                return;
            }
        }
        let verdict = decide_verdict(
            &self.env,
            self.gates,
            &self.cluster,
            &mut self.data,
            &running.batch,
            running.traits,
            broken,
        );
        self.run_block(io, client, &verdict);
    }

    /// Runs the client's MULTI block, or replies with the reason why it cannot run.
    pub(super) fn run_block(&mut self, io: &mut ShardIo, client: &mut Client, verdict: &Verdict) {
        let Some(running) = &mut client.block.running else { return };
        self.pubsub.receive_announcements(&self.env);
        running.audience = self.pubsub.audience();
        running.unix_ms = self.env.now.unix_ms;
        let count = running.batch.requests.len();
        if !matches!(verdict, Verdict::Runs) {
            running.next = count;
        }
        self.clients.ensure_output_buffer(client);
        let start = client.reply_start();
        begin_reply(&mut self.metrics.stats, client, verdict, count);
        mute(client, start);
        client.session.modes.in_block = true;
        self.continue_block(io, client);
        if self.gates.cluster
            && let Some(running) = client.block.running.as_mut().filter(|running| running.traits.may_propagate())
        {
            running.tentative = self
                .cluster
                .writable_slot(&self.env, &running.batch)
                .map(|slot| TentativeReply { slot, start: Some(start) });
        }
    }

    /// Runs the client's MULTI block to its end, or until a command must wait for an async task or for keys of other
    /// shards.
    pub(in crate::shard) fn continue_block(&mut self, io: &mut ShardIo, client: &mut Client) {
        let Some(mut running) = client.block.running.take() else { return };
        while running.next < running.batch.requests.len() {
            if running.fetches && self.pauses_for_tables(io, client, &running) {
                return suspend_block(&self.env, &mut self.data, client, running);
            }
            if running.fetches
                && self.transactions.block_loans.is_empty()
                && running.next >= running.fetched
                && let Some(plan) = plan_fetch(&self.env, self.data.keyspace(), client, &mut running)
            {
                self.transactor().begin_transaction(io, plan, Work::Step { socket: client.socket });
                return suspend_block(&self.env, &mut self.data, client, running);
            }
            if !(running.may_outgrow && self.pauses_for_room(client, &mut running)) {
                self.run_next(io, client, &mut running);
            }
            if client.paused_by.has(PauseReason::TASK) {
                return suspend_block(&self.env, &mut self.data, client, running);
            }
        }
        if running.fetches {
            self.transactions.block_loans.return_tables(&mut self.data, &mut self.tracking, io);
        }
        self.finish_block(io, client, *running);
    }

    /// Runs the MULTI block's commands whose keys the transaction `step` has borrowed. Then returns the keys and
    /// continues the block.
    pub(super) fn run_step(&mut self, io: &mut ShardIo, client: &mut Client, step: usize) {
        if let Some(running) = &mut client.block.running
            && std::mem::take(&mut running.is_probing)
        {
            let verdict = decide_verdict(
                &self.env,
                self.gates,
                &self.cluster,
                &mut self.data,
                &running.batch,
                running.traits,
                false,
            );
            self.end_transaction(io, step);
            return self.run_block(io, client, &verdict);
        }
        if let Some(mut running) = client.block.running.take() {
            while running.next < running.fetched {
                self.run_next(io, client, &mut running);
            }
            client.block.running = Some(running);
        }
        self.end_transaction(io, step);
        self.continue_block(io, client);
    }

    fn run_next(&mut self, io: &mut ShardIo, client: &mut Client, running: &mut Running) {
        let Some(request) = running.batch.requests.get(running.next) else { return };
        running.next += 1;
        let start = client.reply_start();
        let visiting = running.transaction.is_some();
        self.data.begin_block(std::mem::take(&mut running.log));
        let id = request.command;
        let args = running.batch.args(request);
        let outer = self.pubsub.fix_audience(Some(running.audience));
        let unix_ms = std::mem::replace(&mut self.env.now.unix_ms, running.unix_ms);
        match self.authorizer().authorize_in_block(io, client, id, &args, request.origin.database.into()) {
            Ok(()) => self.execute_in_block(io, client, request, visiting, &args),
            Err(error) => {
                self.metrics.stats.record_rejected(id.index());
                self.clients.reply_error(&mut self.metrics.stats, client, &error);
            }
        }
        self.env.now.unix_ms = unix_ms;
        self.pubsub.fix_audience(outer);
        running.log = self.data.log_mut().leave_block();
        mute(client, start);
        if running.fetches {
            // A fetch of single keys is its own transaction, which collects their changes.
            self.transactions.block_loans.end_command(&self.env, &mut self.data);
        } else if let Some(number) = running.transaction {
            self.transactions.collect_changes(&self.env, &mut self.data, &mut self.clients, &mut self.tracking, number);
        }
        if let Some(messages) = self.pubsub.take_deferred(client) {
            running.deferred_pushes.append(&messages);
        }
    }

    fn execute_in_block(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        request: &batch::Request,
        visiting: bool,
        args: &Args<'_>,
    ) {
        let id = request.command;
        let command = self.env.commands.get(id);
        client.traffic.last_command = Some(id);
        match command.handler {
            Handler::Data(_) if self.env.shards() > 1 && uses_pattern_keys(command.name, args) => {
                self.sort_across_shards(client, id, args);
            }
            Handler::Data(handler) => {
                let call =
                    Call { visiting, hash: request.hash, ..Call::of(client, id, handler, request.origin.touches) };
                let outcome = self.execute_here(io, client, &call, args);
                debug_assert!(outcome.is_ok(), "a command of a block is never dropped");
            }
            Handler::Server(server) => self.execute_server(io, client, id, server, args),
            Handler::Container => self.clients.reply_error(&mut self.metrics.stats, client, &Error::Syntax),
        }
        if self.gates.monitors && monitor::is_shown(command.flags) {
            self.feed_monitors(io, client, id, args);
        }
    }

    fn finish_block(&mut self, io: &mut ShardIo, client: &mut Client, running: Running) {
        let Running { batch, transaction, started, deferred_pushes, log, tentative, .. } = running;
        client.session.modes.in_block = false;
        if let Some(tentative) = tentative {
            revoke_reply_if_slot_lost(&self.env, &self.cluster, &mut self.metrics.stats, client, tentative);
        }
        self.data.log_mut().enter_block(log);
        self.batches.recycle(batch);
        if let Some(number) = transaction {
            self.end_transaction(io, number);
        }
        let watched = std::mem::take(&mut client.block.unwatch_after);
        if !watched.is_empty() {
            self.forget_watched(io, watched);
        }
        if !deferred_pushes.is_empty() {
            push_message(&self.env, &mut self.clients, client, &deferred_pushes);
        }
        self.pubsub.flush_deferred(&mut self.clients, client);
        let nanoseconds = self.metrics.nanoseconds_since(started);
        self.metrics.stats.record_call(self.dispatch.exec_id.index(), nanoseconds, CallResult::Ok);
        self.clients.mark_for_flush(client);
        if !client.session.modes.from_primary {
            client.traffic.last_command = Some(self.dispatch.exec_id);
        }
        if client.paused_by.has(PauseReason::TRANSACTION) {
            self.feed_exec_to_monitors(io, client);
            client.output.muted = false;
            self.clients.resume(&self.env.commands, client, PauseReason::TRANSACTION);
        }
    }

    // A MULTI block on the shard that owns all its keys

    /// Decides whether a MULTI block sent by another shard may run, and records the verdict in the batch.
    pub(in crate::shard) fn check_block(&mut self, io: &mut ShardIo, batch: &mut Batch) -> bool {
        let Some(mut block) = batch.block.take() else { return true };
        let broken = !block.watched.iter().all(|watched| self.observed_keys().is_unchanged(io, watched));
        block.watched.iter().for_each(|watched| self.unwatch_here(watched));
        let traits = traits_of(&self.env, &batch.requests);
        block.verdict = decide_verdict(&self.env, self.gates, &self.cluster, &mut self.data, batch, traits, broken);
        let runs = matches!(block.verdict, Verdict::Runs);
        batch.block = Some(block);
        runs
    }

    /// Gives a client the replies of its MULTI block, which ran on another shard.
    pub(in crate::shard) fn deliver_block(&mut self, io: &mut ShardIo, batch: &Batch, verdict: &Verdict) {
        let Some(first) = batch.requests.first() else { return };
        let socket = first.origin.socket;
        for (request, response) in batch.requests.iter().zip(&batch.responses) {
            self.metrics.record(request.command, response);
        }
        self.metrics.stats.record_call(
            self.dispatch.exec_id.index(),
            batch.responses.iter().map(|r| r.nanoseconds).sum(),
            CallResult::Ok,
        );
        self.with_connection(socket, |shard, connection| {
            let client = &mut connection.client;
            if !std::mem::take(&mut client.output.muted) {
                shard.clients.ensure_output_buffer(client);
                begin_reply(&mut shard.metrics.stats, client, verdict, batch.requests.len());
                client.output.ready.append(&batch.replies);
                batch.responses.iter().for_each(|response| client.output.overflow |= response.overflow);
            }
            batch.responses.iter().for_each(|response| client.output.hold |= response.hold);
            for (request, response) in batch.requests.iter().zip(&batch.responses) {
                let args = batch.args(request);
                client.traffic.usage.add(response.nanoseconds);
                if shard.metrics.charge_and_should_observe(response.nanoseconds) {
                    shard.metrics.observe(
                        &shard.env,
                        client,
                        request.command,
                        &args,
                        response.nanoseconds,
                        response.reply_bytes as usize,
                    );
                }
                if shard.gates.monitors && monitor::is_shown(shard.env.commands.get(request.command).flags) {
                    shard.feed_monitors(io, client, request.command, &args);
                }
            }
            shard.feed_exec_to_monitors(io, client);
            shard.clients.mark_for_flush(client);
            shard.clients.resume(&shard.env.commands, client, PauseReason::TRANSACTION);
        });
    }

    /// Shows EXEC to MONITOR clients, after the commands that it ran.
    fn feed_exec_to_monitors(&mut self, io: &mut ShardIo, client: &mut Client) {
        if self.gates.monitors {
            let exec: OwnedArgs = ["EXEC"].into_iter().collect();
            self.feed_monitors(io, client, self.dispatch.exec_id, &exec.args());
        }
    }
}

/// Leaves a MULTI block to continue in a later tick. Its writes are logged only when it ends.
fn suspend_block(env: &Env, data: &mut Data, client: &mut Client, mut running: Box<Running>) {
    if running.unlogged.is_none() {
        running.unlogged = data.reply_gate_mut().begin_unlogged_write(env);
    }
    client.block.running = Some(running);
}

/// Returns the EXECABORT reply for an EXEC that was itself refused.
pub(crate) fn execabort_error_for(error: &Error) -> Error {
    let text = error.message();
    Error::concat(&[b"EXECABORT Transaction discarded because of: ", text.strip_prefix(b"ERR ").unwrap_or(text)])
}

/// Sends a MULTI block to the shard that owns all its keys.
fn send_block(
    batches: &mut Batches,
    counters: &mut Counters,
    io: &mut ShardIo,
    client: &mut Client,
    shard: usize,
    watched: Vec<Watched>,
) {
    let Some(mut running) = client.block.running.take() else { return };
    if client.tracking.is_some() {
        // Give every command the sequence number of EXEC's reply, so that invalidations of the keys that they read are
        // sent after that reply.
        let sequence = client.output.replies.next_sequence();
        running.batch.requests.iter_mut().for_each(|request| request.origin.sequence = sequence);
    }
    running.batch.block = Some(Box::new(Block { watched, verdict: Verdict::Runs }));
    client.paused_by.add(PauseReason::TRANSACTION);
    batches.post(counters, io, shard);
    io.post(shard, Message::Requests(running.batch));
}

/// Decides whether a MULTI block runs, now that its keys are available. The node's state may have changed since EXEC
/// was checked. `broken` is true if a watched key has changed.
fn decide_verdict(
    env: &Env,
    gates: Gates,
    cluster: &ClusterPart,
    data: &mut Data,
    batch: &Batch,
    traits: CombinedFlags,
    broken: bool,
) -> Verdict {
    if gates.cluster
        && let Err(redirection) = cluster.check_block_slot(env, data, batch, traits)
    {
        return Verdict::Refused(redirection);
    }
    let refused = if gates.guarded { env.check_node_state(traits, data.in_script()) } else { Ok(()) };
    match refused {
        Err(error) => Verdict::Refused(execabort_error_for(&error)),
        Ok(()) if broken => Verdict::WatchFailed,
        Ok(()) => Verdict::Runs,
    }
}

/// Withdraws the reply of a MULTI block if the node has lost its cluster slot. The writes are removed with the slot's
/// keys, so they must not be acknowledged.
fn revoke_reply_if_slot_lost(
    env: &Env,
    cluster: &ClusterPart,
    stats: &mut ShardStats,
    client: &mut Client,
    TentativeReply { slot, start }: TentativeReply,
) {
    let Err(error) = cluster.check_slot_kept(env, slot, client.routing) else { return };
    let Some(start) = start else {
        // Part of the reply may already have been sent, so disconnect the client before it gets the rest.
        client.disconnected = true;
        return;
    };
    client.drop_reply(start);
    begin_reply(stats, client, &Verdict::Refused(error), 0);
    mute(client, start);
}

/// Writes the header of EXEC's reply, or the whole reply if the MULTI block does not run.
fn begin_reply(stats: &mut ShardStats, client: &mut Client, verdict: &Verdict, commands: usize) {
    let mut writer = Writer::new(&mut client.output.ready, client.session.proto);
    match verdict {
        Verdict::Runs => writer.array(commands),
        Verdict::WatchFailed => {
            writer.null_array();
            client.output.hold |= Hold::WRITES;
        }
        Verdict::Refused(error) => {
            writer.error(error.message());
            stats.record_error(error.message());
        }
    }
}

/// Drops the reply that was just written if the client is muted.
fn mute(client: &mut Client, start: ReplyStart) {
    if client.output.muted {
        client.drop_reply(start);
    }
}

/// Returns whether the client's output must be held back, because an error may still replace the reply of its running
/// MULTI block.
#[cold]
pub(crate) fn holds_tentative_reply(client: &mut Client) -> bool {
    let fits = client.buffered_output_bytes() <= TENTATIVE_REPLY_BYTES;
    let Some(tentative) = client.block.running.as_mut().and_then(|running| running.tentative.as_mut()) else {
        return false;
    };
    tentative.start = tentative.start.filter(|_| fits);
    tentative.start.is_some()
}
