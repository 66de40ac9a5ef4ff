//! Remote execution: batches of commands that go to other shards or wait for locks, and the replies that come back.

use super::backpressure;
use super::held_back::{HeldBack, Queue, Unread};
use crate::commands::Handler;
use crate::journal::log::LogBlock;
use crate::keyspace::KeyHash;
use crate::observe::stats::Counters;
use crate::resp::{Args, Mark, Out};
use crate::runtime::REPLICATION;
use crate::session::batch::{Batch, Origin, Request, Response};
use crate::session::client::{Client, PauseReason};
use crate::shard::data::key_changes::Author;
use crate::shard::limits::{
    BATCH_BYTES, BATCH_COMMANDS, HEAVY_BATCHES_WAITING, MAX_ANSWERS_IN_FLIGHT, OUTBOX_BATCHES, OUTPUT_A_TURN_BYTES,
    SPARE_BUFFERS,
};
use crate::shard::pipeline::call::{Call, Route};
use crate::shard::pipeline::dispatch::Step;
use crate::shard::pipeline::lookahead;
use crate::shard::transactions::Waiter;
use crate::shard::{Message, Shard, ShardIo};
use crate::slots;
use crate::tracking::Reader;
use crate::transaction::checkout::{Plan, for_each_lock, lock_key};
use crate::transaction::locks::{Claims, Mode};

/// Command batches in transit between this shard and the others.
#[derive(Default)]
pub(in crate::shard) struct Batches {
    /// Batches to post at the end of the tick, by shard: light clients first, then heavy ones. The order matters
    /// because a client can become heavy within a tick.
    outgoing: Vec<[Option<Box<Batch>>; 2]>,
    /// Empty batches, kept for reuse.
    #[allow(clippy::vec_box)] // they travel boxed
    spare: Vec<Box<Batch>>,
    held_back: HeldBack,
    unread: Unread,
}

impl Batches {
    pub(in crate::shard) fn set_shards(&mut self, shards: usize) {
        self.outgoing.resize_with(shards, Default::default);
    }

    /// Returns whether no command waits here to be sent or run, except those of clients that are not reading.
    pub(in crate::shard) fn is_idle(&self) -> bool {
        self.outgoing.iter().flatten().all(Option::is_none) && self.held_back.is_empty()
    }

    /// Returns an empty batch.
    pub(in crate::shard) fn take(&mut self) -> Box<Batch> {
        self.spare.pop().unwrap_or_default()
    }

    /// Keeps a batch for reuse.
    pub fn recycle(&mut self, batch: Box<Batch>) {
        if self.spare.len() < SPARE_BUFFERS
            && let Some(batch) = batch.recycle()
        {
            self.spare.push(batch);
        }
    }

    /// Sends the commands that have been gathered for one shard.
    #[inline]
    pub fn post(&mut self, counters: &mut Counters, io: &mut ShardIo, shard: usize) {
        for batch in self.outgoing[shard].iter_mut().filter_map(Option::take) {
            counters.batches_sent += 1;
            io.post(shard, Message::Requests(batch));
        }
    }

    /// Sends the commands that have been gathered for all shards.
    pub fn post_all(&mut self, counters: &mut Counters, io: &mut ShardIo) {
        for shard in 0..self.outgoing.len() {
            self.post(counters, io, shard);
        }
    }

    /// Frees half of the spare batches.
    pub(in crate::shard) fn shed(&mut self) {
        self.spare.truncate(self.spare.len() / 2);
    }

    pub(in crate::shard) fn has_held_back(&self) -> bool {
        !self.held_back.is_empty()
    }

    pub(in crate::shard) fn held_back_len(&self) -> usize {
        self.held_back.len()
    }

    /// Returns the batches that wait for their clients to read.
    pub(in crate::shard) fn kept(&self) -> impl Iterator<Item = &Batch> {
        self.unread.batches()
    }

    /// Starts holding back the commands of a client that is not reading its replies.
    pub(in crate::shard) fn hold_commands_of(&mut self, client: Author) {
        self.unread.begin(client);
    }

    pub(in crate::shard) fn release_commands_of(&mut self, client: Author) {
        if let Some(batch) = self.unread.end(client) {
            self.held_back.put_back(client.0, batch);
        }
    }
}

impl Shard {
    /// Runs a command with keys on several shards, by checking the keys out to this shard.
    pub(in crate::shard) fn execute_cross_shard(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        call: &Call,
        args: &Args<'_>,
    ) -> Step {
        if !client.output.replies.is_empty() {
            client.paused_by.add(PauseReason::BARRIER);
            return Step::Wait;
        }
        let mut plan = Plan::new(&self.env.slots, client.socket);
        plan.command(&self.data.keyspace, self.env.commands.get(call.id), args, call.database);
        let batch = self.batch_of(client, call, 0, args);
        self.start_transaction(io, client, plan, batch);
        Step::Done
    }

    /// Creates a batch of one command.
    pub(in crate::shard) fn batch_of(
        &mut self,
        client: &Client,
        call: &Call,
        sequence: u32,
        args: &Args<'_>,
    ) -> Box<Batch> {
        let origin = origin_of(client, call, sequence);
        let mut batch = self.batches.take();
        batch.push(origin, call.id, args, None);
        batch
    }

    /// Queues a command until its locked keys on this shard are free.
    #[cold]
    pub(in crate::shard) fn defer_here(&mut self, client: &mut Client, call: &Call, args: &Args<'_>) {
        let sequence = client.output.replies.wait(self.env.id, client.output.muted);
        let batch = self.batch_of(client, call, sequence, args);
        client.output.replies.add_request_bytes(batch.held_bytes());
        self.defer(self.env.id, batch);
        client.limit_replies();
    }

    /// Makes a batch wait for the locks on all its keys.
    #[cold]
    pub(in crate::shard) fn defer(&mut self, from: usize, batch: Box<Batch>) {
        let mut claims = Claims::new();
        for request in &batch.requests {
            let command = self.env.commands.get(request.command);
            for_each_lock(command, &batch.args(request), self.data.keyspace.hasher(), |key, mode| {
                claims.add(key, mode)
            });
        }
        for watched in batch.block.iter().flat_map(|block| &block.watched) {
            claims.add(lock_key(watched.hash), Mode::Shared);
        }
        self.transactions.locks.acquire(
            &mut self.gates,
            &mut self.metrics.stats.counters,
            &claims,
            Waiter::Commands { from, batch },
        );
    }

    /// Runs a single cross-shard command whose keys have been checked out.
    pub(in crate::shard) fn run_checked_out_command(&mut self, io: &mut ShardIo, client: &mut Client, batch: &Batch) {
        let start = client.reply_start();
        self.metrics.begin_command();
        for request in &batch.requests {
            if let Some(call) = self.call_of(request, true) {
                let call = Call { blocks: true, ..call };
                self.execute_blocking(io, client, &call, &batch.args(request));
            }
        }
        if client.blocked.is_none() && std::mem::take(&mut client.output.muted) {
            client.drop_reply(start);
        }
        self.clients.mark_for_flush(client);
        self.clients.resume(&self.env.commands, client, PauseReason::TRANSACTION);
    }

    /// Builds the call for a batched request. Returns `None` if it is not a data command, which never happens in a
    /// batch.
    pub(in crate::shard) fn call_of(&self, request: &Request, visiting: bool) -> Option<Call> {
        let Handler::Data(handler) = self.env.commands.get(request.command).handler else { return None };
        let Origin { database, proto, touches, tracks, from_primary: applied, routing, .. } = request.origin;
        Some(Call {
            id: request.command,
            handler,
            database: usize::from(database),
            proto,
            touches,
            tracks,
            applied,
            routing,
            hash: request.hash,
            visiting,
            blocks: false,
        })
    }

    // Commands for other shards

    pub(in crate::shard) fn execute_there(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        call: &Call,
        shard: usize,
        args: &Args<'_>,
        slot: Option<u16>,
    ) {
        let sequence = client.output.replies.wait(shard, client.output.muted);
        let origin = origin_of(client, call, sequence);
        let outgoing = &mut self.batches.outgoing[shard][usize::from(origin.heavy)];
        let batch = outgoing.get_or_insert_with(|| self.batches.spare.pop().unwrap_or_default());
        client.output.replies.add_request_bytes(batch.push(origin, call.id, args, slot));
        self.metrics.stats.counters.remote_commands_sent += 1;
        if batch.requests.len() >= BATCH_COMMANDS || batch.bytes() >= BATCH_BYTES {
            self.batches.post(&mut self.metrics.stats.counters, io, shard);
        }
        if io.outbox_len(shard) > OUTBOX_BATCHES {
            self.clients.throttle(client);
        }
        client.limit_replies();
    }

    pub(in crate::shard) fn on_requests(&mut self, io: &mut ShardIo, from: usize, batch: Box<Batch>) {
        // Data commands check for full memory themselves.
        let may_wait = self.batches.has_held_back() || self.is_script(&batch);
        let is_free =
            backpressure::may_run_remote_commands(&self.env, &self.gates, io) && !(may_wait && self.is_memory_full());
        let may_run = is_free && (!batch.is_heavy() || self.may_run_heavy());
        match self.batches.held_back.arrive(from, batch, may_run) {
            Some(batch) if batch.is_heavy() => drop(self.run_in_slice(io, from, batch)),
            Some(batch) => {
                self.fairness.note_light_client();
                self.run_requests(io, from, batch, u64::MAX);
            }
            None if is_free && self.batches.held_back.len() > HEAVY_BATCHES_WAITING => {
                if let Some((from, oldest)) = self.batches.held_back.take_next(Queue::waits_only_for_slices) {
                    self.run_requests(io, from, oldest, u64::MAX);
                }
            }
            None => {}
        }
    }

    fn run_in_slice(&mut self, io: &mut ShardIo, from: usize, batch: Box<Batch>) -> bool {
        self.metrics.begin_command();
        let began = self.metrics.command_began();
        let is_done = self.run_requests(io, from, batch, self.slice_end());
        self.fairness.charge(self.metrics.nanoseconds_since(began));
        is_done
    }

    /// Executes another shard's batch until the clock reaches `slice_end`. Returns whether the whole batch was
    /// processed.
    fn run_requests(&mut self, io: &mut ShardIo, from: usize, mut batch: Box<Batch>, slice_end: u64) -> bool {
        if batch.responses.is_empty() {
            self.metrics.stats.counters.remote_commands_executed += batch.requests.len() as u64;
        }
        if batch.block.is_some() {
            self.run_whole(io, from, batch);
            return true;
        }
        if self.is_script(&batch) {
            self.on_script(io, from, batch);
            return true;
        }
        let is_done = self.run_or_defer(io, from, &mut batch, slice_end);
        if !batch.is_executed() {
            self.batches.held_back.put_back(from, batch);
            return false;
        }
        self.answer_batch(io, from, batch);
        is_done
    }

    /// Runs a block or a postponed command as a unit. Any other waiting commands of its client arrived later.
    pub(in crate::shard) fn run_whole(&mut self, io: &mut ShardIo, from: usize, mut batch: Box<Batch>) {
        if self.transactions.postponed.must_wait(&self.env, &self.gates, from, &batch.requests) {
            return self.transactions.postpone_batch(from, batch);
        }
        if self.gates.locks {
            return self.defer(from, batch);
        }
        self.run_batch(io, from, &mut batch);
        self.answer_batch(io, from, batch);
    }

    /// Returns an executed batch to the shard that sent it.
    pub(in crate::shard) fn answer_batch(&mut self, io: &mut ShardIo, from: usize, batch: Box<Batch>) {
        if from == self.env.id {
            self.deliver_replies(io, batch);
        } else {
            io.post(from, Message::Replies(batch));
        }
    }

    /// Executes a batch whose locks are held, or a block that needs none.
    pub(in crate::shard) fn run_batch(&mut self, io: &mut ShardIo, from: usize, batch: &mut Batch) {
        self.metrics.begin_command();
        if batch.block.is_some() && !self.check_block(io, batch) {
            return;
        }
        let is_block = batch.block.is_some();
        if is_block {
            self.data.begin_block(LogBlock::default());
        }
        self.run_each(batch, |shard, request, args, out| Some(shard.run_request(io, from, request, args, out)));
        if is_block {
            let block = self.data.log.leave_block();
            self.data.log.enter_block(block);
        }
    }

    /// Executes at least one remote command, stopping at `slice_end`. If memory fills up or the replies grow large, the
    /// remainder moves to a new batch that waits for eviction or the next tick. Returns whether there is no such
    /// remainder.
    fn run_or_defer(&mut self, io: &mut ShardIo, from: usize, batch: &mut Batch, slice_end: u64) -> bool {
        self.metrics.begin_command();
        let slice_end = slice_end.max(self.metrics.command_began());
        let mut rest: Option<Box<Batch>> = None;
        self.run_each(batch, |shard, request, args, out| {
            let is_enough =
                out.len() > OUTPUT_A_TURN_BYTES || shard.gates.full && shard.has_filled_memory(request.command);
            if rest.is_some() || is_enough {
                let rest = rest.get_or_insert_with(|| shard.batches.take());
                rest.push(request.origin, request.command, args, request.slot);
            } else if shard.metrics.command_began() > slice_end {
                return None;
            } else if !shard.defer_if_needed(from, request, args) {
                return Some(shard.run_request(io, from, request, args, out));
            }
            Some(Response { end: out.end(), deferred: true, ..Response::default() })
        });
        let is_done = rest.is_none();
        if let Some(rest) = rest {
            self.batches.held_back.put_back(from, rest);
        }
        is_done
    }

    /// Moves a command to a waiting batch if its client is not reading, or if a pause or lock applies, possibly since
    /// the previous command. Returns whether it did.
    #[inline]
    fn defer_if_needed(&mut self, from: usize, request: &Request, args: &Args<'_>) -> bool {
        if !self.batches.unread.is_empty() && self.batches.unread.try_hold(from, request, args) {
            return true;
        }
        let pauses = self.gates.paused
            && self.transactions.postponed.must_wait(&self.env, &self.gates, from, std::slice::from_ref(request));
        if !pauses
            && (!self.gates.locks
                || self.transactions.locks.are_free(
                    self.env.commands.get(request.command),
                    args,
                    self.data.keyspace.hasher(),
                ))
        {
            return false;
        }
        let mut waiting = self.batches.take();
        waiting.push(request.origin, request.command, args, request.slot);
        if pauses {
            self.transactions.postpone_batch(from, waiting);
        } else {
            self.defer(from, waiting);
        }
        true
    }

    /// Returns whether any held-back batch could run.
    pub(in crate::shard) fn may_answer_held_back(&self, io: &ShardIo) -> bool {
        self.batches.held_back.queues().any(|queue| has_room_for_answers(io, queue))
    }

    /// Runs the held-back batches that delay light clients or a slot move, stopping at the first that does not finish.
    pub(in crate::shard) fn run_held_back(&mut self, io: &mut ShardIo) {
        let is_moving = self.gates.moving;
        while let Some((from, batch)) = self.next_held_back(io, |queue| is_moving || queue.has_light())
            && self.run_requests(io, from, batch, u64::MAX)
        {}
    }

    /// Runs the held-back batches of heavy clients until the slice ends.
    pub(in crate::shard) fn run_heavy_batches(&mut self, io: &mut ShardIo) {
        while self.has_slice_left()
            && let Some((from, batch)) = self.next_held_back(io, |queue| !queue.has_light())
            && self.run_in_slice(io, from, batch)
        {}
    }

    /// Takes the next held-back batch that is due. Returns `None` under backpressure.
    fn next_held_back(&mut self, io: &ShardIo, is_due: impl Fn(&Queue) -> bool) -> Option<(usize, Box<Batch>)> {
        if !self.batches.has_held_back()
            || backpressure::is_outbox_full(&self.env, io)
            || self.gates.log_backpressure
            || self.is_memory_full()
        {
            return None;
        }
        self.batches.held_back.take_next(|queue| is_due(queue) && has_room_for_answers(io, queue))
    }

    /// Runs a batch's unanswered commands until `run` returns `None`, prefetching their keys in groups.
    fn run_each(
        &mut self,
        batch: &mut Batch,
        mut run: impl FnMut(&mut Shard, &Request, &Args<'_>, &mut Out) -> Option<Response>,
    ) {
        let mut done = batch.responses.len();
        while done < batch.requests.len() && done == batch.responses.len() {
            let next = self.prefetch_keys(batch, done);
            batch.execute_while(done..next, |request, args, out| run(self, request, args, out));
            done = next;
        }
    }

    /// Prefetches the keys of the next requests, so that the cache misses overlap. Returns the end of the prefetched
    /// range.
    fn prefetch_keys(&self, batch: &mut Batch, from: usize) -> usize {
        let next = batch.requests.len().min(from + lookahead::COMMANDS);
        let database = batch.requests[from].origin.database;
        let mut hashes = [KeyHash::default(); lookahead::COMMANDS];
        let mut count = 0;
        for at in from..next {
            let request = batch.requests[at];
            let Route::One(index) = self.dispatch.route(request.command) else { continue };
            let args = batch.args(&request);
            let Some(key) = args.opt(index.into()) else { continue };
            let hash = self.data.keyspace.hash(key, request.slot.unwrap_or_else(|| slots::slot_of(key)));
            batch.requests[at].hash = Some(hash);
            if request.origin.database == database {
                hashes[count] = hash;
                count += 1;
            }
        }
        if count > 1 {
            self.data.keyspace.prefetch(database.into(), &hashes[..count]);
        }
        next
    }

    #[inline]
    pub(in crate::shard) fn run_request(
        &mut self,
        io: &mut ShardIo,
        from: usize,
        request: &Request,
        args: &Args<'_>,
        out: &mut Out,
    ) -> Response {
        let Some(call) = self.call_of(request, false) else {
            unreachable!("only data commands are sent to other shards");
        };
        let response = self.run_handler(&call, args, out);
        if !self.data.keyspace.changes.is_empty() {
            self.process_request_changes(io, (from, request.origin.socket), request.origin.sequence);
        }
        if call.tracks {
            self.remember_reads(io, &call, args, Reader::new(from, request.origin.socket, request.origin.sequence));
        }
        if from == REPLICATION {
            // Normally the client's shard counts a command, but the control executor keeps no command statistics.
            self.metrics.record(call.id, &response);
            if self.metrics.slots.is_enabled() {
                self.metrics.count_applied_for_slot(&self.env, call.id, args, response.nanoseconds);
            }
        }
        response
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
                if shard.metrics.observes(response.nanoseconds) {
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
                client.output.overflowed |= response.too_large && wanted;
                client.output.reply_needs_fsync |= response.reply_needs_fsync;
                shard.clients.on_remote_reply(&shard.env.commands, client);
            });
        }
        self.batches.recycle(batch);
    }
}

fn origin_of(client: &Client, call: &Call, sequence: u32) -> Origin {
    Origin {
        socket: client.socket,
        sequence,
        database: call.database as u16,
        proto: call.proto,
        touches: call.touches,
        tracks: call.tracks,
        from_primary: call.applied,
        heavy: client.is_heavy(),
        routing: call.routing,
    }
}

/// Returns whether the queue's shard has received enough of its answers for more of its held-back commands to run. Each
/// answer can be large, since a batch runs until its replies are.
fn has_room_for_answers(io: &ShardIo, queue: &Queue) -> bool {
    queue.waits_only_for_slices() || io.untaken(queue.from) <= MAX_ANSWERS_IN_FLIGHT
}
