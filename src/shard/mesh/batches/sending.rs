//! The sending side of a command that cannot run at once on its client's shard. Such a command waits for locks, borrows
//! keys from other shards, or runs on another shard, which returns the reply in a batch.

use crate::base::swarm::rare_path;
use crate::commands::Error;
use crate::keyspace::Keyspace;
use crate::observe::stats::Counters;
use crate::resp::{Args, Mark};
use crate::session::batch::Batch;
use crate::session::client::{Client, PauseReason, ReplyStart};
use crate::shard::clients::credit::Need;
use crate::shard::pipeline::Step;
use crate::shard::pipeline::admission::Gates;
use crate::shard::pipeline::admission::many_keys::Entries;
use crate::shard::pipeline::call::Call;
use crate::shard::transactions::{Locks, Waiter};
use crate::shard::{Env, Route, Shard, ShardIo};
use crate::transaction::checkout::{Plan, for_each_lock, lock_key};
use crate::transaction::locks::{Claims, Mode};

impl Locks {
    /// Makes a batch wait for the locks on all its keys.
    #[cold]
    pub(in crate::shard) fn queue_batch(
        &mut self,
        env: &Env,
        gates: &mut Gates,
        keyspace: &Keyspace,
        counters: &mut Counters,
        from: usize,
        batch: Box<Batch>,
    ) {
        let mut claims = Claims::new();
        for request in &batch.requests {
            let command = env.commands.get(request.command);
            for_each_lock(command, &batch.args(request), keyspace.hasher(), |key, mode| claims.add(key, mode));
        }
        for watched in batch.block.iter().flat_map(|block| &block.watched) {
            claims.add(lock_key(watched.hash), Mode::Shared);
        }
        self.acquire(gates, counters, &claims, Waiter::Commands { from, batch });
    }
}

impl Shard {
    /// Runs a command with keys on several shards: sequences it, or else locks the keys and borrows them from their
    /// owners.
    pub(in crate::shard) fn execute_cross_shard(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        call: &Call,
        args: &Args<'_>,
    ) -> Step {
        if !client.output.replies.is_empty() {
            return Step::after_earlier_commands(client);
        }
        if self.delays_split(client, call.id, args) {
            return Step::Wait;
        } else if self.sequence_command(io, client, call, args) {
            return Step::Done;
        } else if let Some(step) = self.admit_entries(io, client, call.id, args) {
            return step;
        }
        let batch = self.batches.batch_of(client, call, 0, args);
        self.check_out_keys(io, client, batch);
        Step::Done
    }

    /// Begins the transaction of a batch's only command.
    fn check_out_keys(&mut self, io: &mut ShardIo, client: &mut Client, batch: Box<Batch>) {
        let request = &batch.requests[0];
        let mut plan = Plan::new(&self.env.slots, client.socket);
        let command = self.env.commands.get(request.command);
        plan.command(self.data.keyspace(), command, &batch.args(request), request.origin.database.into());
        let may_block = matches!(self.dispatch.route(request.command), Route::Blocking);
        self.transactor().start_transaction(io, client, plan, batch, may_block);
    }

    /// Begins a transaction for a client's dropped command, if it has one that is not in its input.
    #[cold]
    pub(in crate::shard) fn retry_transaction(&mut self, io: &mut ShardIo, client: &mut Client) {
        if self.gates.moving && (client.credit.retry.is_some() || client.is_dropped_reader()) {
            self.clients.schedule(client.socket);
        } else if let Some(batch) = client.credit.retry.take() {
            let request = &batch.requests[0];
            let entries = Entries::OfCommand(request.command, &batch.args(request));
            if self.has_room_for_entries(client, entries, self.entry_bytes(client, entries)) {
                return self.check_out_keys(io, client, batch);
            }
            let start = client.reply_start();
            self.reject(io, client, request.command, &Error::OutOfMemory);
            self.end_checked_out_command(client, start);
        } else if let Some(blocked) = client.blocked.as_deref().filter(|blocked| blocked.is_dropped)
            && client.block.transaction.is_none()
        {
            client.block.transaction = Some(self.check_out_for_dropped_reader(io, blocked));
        }
    }

    /// Runs a single cross-shard command once its keys have been locked and borrowed from their owners.
    pub(in crate::shard) fn run_checked_out_command(&mut self, io: &mut ShardIo, client: &mut Client, batch: &Batch) {
        let start = client.reply_start();
        self.metrics.begin_command();
        for request in &batch.requests {
            if let Some(call) = Call::of_request(&self.env.commands, request, true) {
                let call = Call { blocks: true, may_wait: self.dispatch.is_repeatable(call.id), ..call };
                let args = batch.args(request);
                let lookups_before = request.origin.has_counted_lookups.then(|| self.lookups(&call));
                let outcome = self.execute_blocking(io, client, &call, &args);
                if let Some(earlier) = lookups_before {
                    self.forget_lookups_since(&call, earlier);
                }
                if let Err(dropped) = outcome {
                    let command = (request.origin, call.id, &args);
                    return self.client_memory.retry_with_credit(&self.env, client, command, Need::InFlight, dropped);
                }
            }
        }
        self.end_checked_out_command(client, start);
    }

    fn end_checked_out_command(&mut self, client: &mut Client, start: ReplyStart) {
        if client.blocked.is_none() && std::mem::take(&mut client.output.muted) {
            client.drop_reply(start);
        }
        self.clients.mark_for_flush(client);
        self.clients.resume(&self.env.commands, client, PauseReason::TRANSACTION);
    }

    /// Queues a local command whose keys are locked, to run when the locks are released.
    #[cold]
    pub(in crate::shard) fn defer_here(&mut self, client: &mut Client, call: &Call, args: &Args<'_>) {
        rare_path!("a local command waits for a lock");
        let sequence = client.output.replies.wait(self.env.id, client.output.muted);
        let batch = self.batches.batch_of(client, call, sequence, args);
        client.output.replies.add_request_bytes(batch.held_bytes());
        self.transactions.locks.queue_batch(
            &self.env,
            &mut self.gates,
            self.data.keyspace(),
            &mut self.metrics.stats.counters,
            self.env.id,
            batch,
        );
        client.pause_if_too_much_in_flight();
    }

    /// Passes another shard's replies to the clients that wait for them.
    pub(in crate::shard) fn deliver_replies(&mut self, io: &mut ShardIo, batch: Box<Batch>) {
        if !batch.is_heavy() {
            self.fairness.note_light_client();
        }
        if let Some(block) = &batch.block {
            self.deliver_block(io, &batch, &block.verdict);
            return self.batches.recycle(batch);
        }
        self.batches.crowd.count(self.metrics.stats.counters.ticks, batch.responses.len());
        let mut start = Mark::default();
        for (request, response) in batch.requests.iter().zip(&batch.responses) {
            if response.deferred {
                continue;
            }
            let range = start..response.end;
            start = response.end;
            self.metrics.record(request.command, response);
            self.with_connection(request.origin.socket, |shard, connection| {
                let client = &mut connection.client;
                client.traffic.usage.add(response.nanoseconds);
                if shard.metrics.charge_and_should_observe(response.nanoseconds) {
                    let args = batch.args(request);
                    shard.metrics.observe(
                        &shard.env,
                        client,
                        request.command,
                        &args,
                        response.nanoseconds,
                        response.reply_bytes as usize,
                    );
                }
                shard.clients.ensure_output_buffer(client);
                let wanted = client.output.replies.answer(
                    request.origin.sequence,
                    &batch.replies,
                    range,
                    &mut client.output.ready,
                );
                if wanted {
                    client.output.overflow |= response.overflow;
                }
                client.output.hold |= response.hold;
                shard.replication.applier.note_result(client, request.command, response.result);
                shard.clients.on_remote_reply(&shard.env.commands, client);
            });
        }
        self.batches.recycle(batch);
    }
}
