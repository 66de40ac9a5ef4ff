//! Commands that cross between cores, or wait for locks: batches on their way there, and their replies on the way back.

use super::call::{Call, Route};
use super::dispatch::Step;
use super::held_back::{HeldBack, Queue, Unread};
use super::key_changes::Author;
use super::limits::{
    BATCH_BYTES, BATCH_COMMANDS, HEAVY_BATCHES_WAITING, OUTBOX_BATCHES, OUTPUT_A_TURN_BYTES, REPLIES_WAITING,
    REQUESTED_BYTES, UNTAKEN_ANSWERS,
};
use super::transactions::cross_core::Waiter;
use super::{Message, Notice, Shard, ShardIo, lookahead};
use crate::commands::Handler;
use crate::journal::log::LogBlock;
use crate::keyspace::KeyHash;
use crate::resp::{Args, Mark, Out};
use crate::runtime::REPLICATION;
use crate::session::batch::{Batch, Origin, Request, Response};
use crate::session::client::{Client, Kept, PauseReason};
use crate::slots;
use crate::tracking::Reader;
use crate::transaction::checkout::{Plan, for_each_lock, lock_key};
use crate::transaction::locks::{Claims, Mode};

/// Commands on their way between this core and the others.
#[derive(Default)]
pub(super) struct Batches {
    /// What leaves at the end of the tick, by core: of light clients, then of heavy ones. In this order, as a client can become heavy within a tick.
    outgoing: Vec<[Option<Box<Batch>>; 2]>,
    /// Empty ones, kept for their memory.
    #[allow(clippy::vec_box)] // they travel boxed
    spare: Vec<Box<Batch>>,
    held_back: HeldBack,
    unread: Unread,
}

impl Batches {
    pub(super) fn set_shards(&mut self, shards: usize) {
        self.outgoing.resize_with(shards, Default::default);
    }

    /// No command waits here for its way or for its turn, but for those of clients that do not read.
    pub(super) fn are_still(&self) -> bool {
        self.outgoing.iter().flatten().all(Option::is_none) && self.held_back.is_empty()
    }

    /// An empty batch.
    pub(super) fn take(&mut self) -> Box<Batch> {
        self.spare.pop().unwrap_or_default()
    }

    /// Frees half of the empty ones.
    pub(super) fn shed(&mut self) {
        self.spare.truncate(self.spare.len() / 2);
    }

    pub(super) fn has_held_back(&self) -> bool {
        !self.held_back.is_empty()
    }

    pub(super) fn held_back_len(&self) -> usize {
        self.held_back.len()
    }

    /// What waits for clients to read.
    pub(super) fn kept(&self) -> impl Iterator<Item = &Batch> {
        self.unread.batches()
    }

    /// Whatever comes of a client that does not read waits from here on.
    pub(super) fn keep_commands_of(&mut self, client: Author) {
        self.unread.begin(client);
    }

    pub(super) fn release_commands_of(&mut self, client: Author) {
        if let Some(batch) = self.unread.end(client) {
            self.held_back.put_back(client.0, batch);
        }
    }
}

impl Shard {
    /// A command with keys on several cores, which become one's for its time.
    pub(super) fn execute_many(&mut self, io: &mut ShardIo, client: &mut Client, call: &Call, args: &Args<'_>) -> Step {
        if !client.output.replies.is_empty() {
            client.paused_by.add(PauseReason::BARRIER);
            return Step::Wait;
        }
        let mut plan = Plan::new(&self.slots, client.socket);
        plan.command(&self.data.keyspace, self.commands.get(call.id), args, call.database);
        let batch = self.batch_of(client, call, 0, args);
        self.start_transaction(io, client, plan, batch);
        Step::Done
    }

    /// A batch of one command.
    pub(super) fn batch_of(&mut self, client: &Client, call: &Call, sequence: u32, args: &Args<'_>) -> Box<Batch> {
        let origin = origin_of(client, call, sequence);
        let mut batch = self.batches.take();
        batch.push(origin, call.id, args, None);
        batch
    }

    /// A command on keys of this core that are locked: it waits for them.
    #[cold]
    pub(super) fn defer_here(&mut self, client: &mut Client, call: &Call, args: &Args<'_>) {
        let sequence = client.output.replies.wait(self.id, client.output.muted);
        let batch = self.batch_of(client, call, sequence, args);
        client.output.replies.weigh(batch.held_bytes());
        self.defer(self.id, batch);
        client.limit_replies();
    }

    /// Lets a batch wait for the locks of all its keys.
    #[cold]
    pub(super) fn defer(&mut self, from: usize, batch: Box<Batch>) {
        let mut claims = Claims::new();
        for request in &batch.requests {
            let command = self.commands.get(request.command);
            for_each_lock(command, &batch.args(request), self.data.keyspace.hasher(), |key, mode| {
                claims.add(key, mode)
            });
        }
        for watched in batch.block.iter().flat_map(|block| &block.watched) {
            claims.add(lock_key(watched.hash), Mode::Shared);
        }
        self.acquire(&claims, Waiter::Commands { from, batch });
    }

    /// Runs a command whose keys are on several cores and at hand now.
    pub(super) fn run_alone(&mut self, io: &mut ShardIo, client: &mut Client, batch: &Batch) {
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
        self.clients.touch(client);
        self.release(client, PauseReason::TRANSACTION);
    }

    /// A command that came in a batch. `None` if it is not one over keys, which no batch carries.
    pub(super) fn call_of(&self, request: &Request, visiting: bool) -> Option<Call> {
        let Handler::Data(handler) = self.commands.get(request.command).handler else { return None };
        let Origin { database, proto, touches, tracks, applied, routing, .. } = request.origin;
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

    // Commands for other cores

    pub(super) fn execute_there(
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
        client.output.replies.weigh(batch.push(origin, call.id, args, slot));
        self.metrics.stats.counters.remote_commands_sent += 1;
        if batch.requests.len() >= BATCH_COMMANDS || batch.bytes() >= BATCH_BYTES {
            self.post_batch(io, shard);
        }
        if io.outbox_len(shard) > OUTBOX_BATCHES {
            self.clients.throttle(client);
        }
        client.limit_replies();
    }

    pub(super) fn post_batch(&mut self, io: &mut ShardIo, shard: usize) {
        for batch in self.batches.outgoing[shard].iter_mut().filter_map(Option::take) {
            self.metrics.stats.counters.batches_sent += 1;
            io.post(shard, Message::Requests(batch));
        }
    }

    pub(super) fn post_batches(&mut self, io: &mut ShardIo) {
        for shard in 0..self.batches.outgoing.len() {
            self.post_batch(io, shard);
        }
    }

    pub(super) fn on_requests(&mut self, io: &mut ShardIo, from: usize, batch: Box<Batch>) {
        // Data commands stop by themselves when they have filled the memory.
        let may_wait = self.batches.has_held_back() || self.is_script(&batch);
        let is_free = self.may_run_others(io) && !(may_wait && self.is_full());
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

    /// Executes what another core has sent, until the clock ticks `slice_end`; whether all of it had its turn.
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

    /// Runs a block, or a command that was put off: whatever else waits here of its client has come later.
    pub(super) fn run_whole(&mut self, io: &mut ShardIo, from: usize, mut batch: Box<Batch>) {
        if self.waits_for_pause(from, &batch.requests) {
            return self.put_off(None, from, batch);
        }
        if self.gates.locks {
            return self.defer(from, batch);
        }
        self.run_batch(io, from, &mut batch);
        self.answer_batch(io, from, batch);
    }

    /// Sends a batch that was executed back to where it came from.
    pub(super) fn answer_batch(&mut self, io: &mut ShardIo, from: usize, batch: Box<Batch>) {
        if from == self.id {
            self.deliver(io, batch);
        } else {
            io.post(from, Message::Replies(batch));
        }
    }

    /// Executes commands of a batch whose locks are held, or a block that needs none.
    pub(super) fn run_batch(&mut self, io: &mut ShardIo, from: usize, batch: &mut Batch) {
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

    /// Executes another core's commands, at least one, and stops at `slice_end`. Where the commands before have filled the memory, the rest waits for
    /// eviction in another batch; where they have been answered with much, for the next tick. Whether there is no such rest.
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
            } else if !shard.defers(from, request, args) {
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

    /// Lets a command wait in another batch if its client does not read, or if it meets a pause or a lock, which may be there since the command before it.
    #[inline]
    fn defers(&mut self, from: usize, request: &Request, args: &Args<'_>) -> bool {
        if !self.batches.unread.is_empty() && self.batches.unread.take_in(from, request, args) {
            return true;
        }
        let pauses = self.gates.paused && self.waits_for_pause(from, std::slice::from_ref(request));
        if !pauses && (!self.gates.locks || self.is_free(request.command, args)) {
            return false;
        }
        let mut waiting = self.batches.take();
        waiting.push(request.origin, request.command, args, request.slot);
        if pauses {
            self.put_off(None, from, waiting);
        } else {
            self.defer(from, waiting);
        }
        true
    }

    /// Has other cores keep what a client has sent them, or go on with it, by how much waits for the client.
    #[cold]
    pub(super) fn regulate_others(&mut self, io: &mut ShardIo, client: &mut Client) {
        let unread = client.output.ready.len() + client.output.sending_bytes;
        let kept = if !client.paused_by.has(PauseReason::OUTPUT) || client.output.replies.is_empty() {
            Kept::Nowhere
        } else if unread > OUTPUT_A_TURN_BYTES {
            Kept::Everywhere
        } else {
            // What waits does so behind that reply.
            client.output.replies.first_awaited().map_or(Kept::Everywhere, Kept::NotOn)
        };
        let before = std::mem::replace(&mut client.output.kept, kept);
        let (here, socket) = (self.id, client.socket);
        for shard in (0..self.shards()).filter(|shard| *shard != here && before.is_on(*shard) != kept.is_on(*shard)) {
            self.notify(
                io,
                shard,
                if kept.is_on(shard) { Notice::StopsReading(socket) } else { Notice::ReadsAgain(socket) },
            );
        }
    }

    /// A client whose command went to other cores waits when the way there is full, or too many of its replies are out.
    pub(super) fn hold_back(&mut self, io: &mut ShardIo, client: &mut Client) {
        if !client.paused_by.has(PauseReason::OUTBOX) && self.is_outbox_full(io) {
            self.clients.throttle(client);
        }
        client.limit_replies();
    }

    fn is_outbox_full(&self, io: &ShardIo) -> bool {
        (0..self.shards()).any(|core| io.outbox_len(core) > OUTBOX_BATCHES)
    }

    /// Whether another core's commands may run: their keyspace events and what they propagate could leave.
    #[inline]
    pub(super) fn may_run_others(&self, io: &ShardIo) -> bool {
        let publishes = self.config.notify_keyspace_events.any();
        !(self.gates.behind || publishes && self.is_outbox_full(io))
    }

    /// Whether any of what was held back could go on.
    pub(super) fn may_answer_held_back(&self, io: &ShardIo) -> bool {
        self.batches.held_back.queues().any(|queue| takes_answers(io, queue))
    }

    /// Runs what was held back and keeps light clients or a move of slots waiting, until a batch has had its turn and is not done.
    pub(super) fn run_held_back(&mut self, io: &mut ShardIo) {
        let is_moving = self.gates.moving;
        while let Some((from, batch)) = self.next_held_back(io, |queue| is_moving || queue.has_light())
            && self.run_requests(io, from, batch, u64::MAX)
        {}
    }

    /// The same for the batches of heavy clients, until the slice ends.
    pub(super) fn run_heavy_batches(&mut self, io: &mut ShardIo) {
        while self.has_slice_left()
            && let Some((from, batch)) = self.next_held_back(io, |queue| !queue.has_light())
            && self.run_in_slice(io, from, batch)
        {}
    }

    /// `None` also while what follows from commands could not leave.
    fn next_held_back(&mut self, io: &ShardIo, is_due: impl Fn(&Queue) -> bool) -> Option<(usize, Box<Batch>)> {
        if !self.batches.has_held_back() || self.is_outbox_full(io) || self.gates.behind || self.is_full() {
            return None;
        }
        self.batches.held_back.take_next(|queue| is_due(queue) && takes_answers(io, queue))
    }

    /// Runs the commands of a batch that have no response yet, until `run` returns `None`. Some have their keys fetched at a time.
    fn run_each(
        &mut self,
        batch: &mut Batch,
        mut run: impl FnMut(&mut Shard, &Request, &Args<'_>, &mut Out) -> Option<Response>,
    ) {
        let mut done = batch.responses.len();
        while done < batch.requests.len() && done == batch.responses.len() {
            let next = self.fetch_ahead(batch, done);
            batch.execute_while(done..next, |request, args, out| run(self, request, args, out));
            done = next;
        }
    }

    /// Asks for the memory of the keys of the next requests, so that the waits for it overlap. Where the requests end that can be executed now.
    fn fetch_ahead(&self, batch: &mut Batch, from: usize) -> usize {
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
    pub(super) fn run_request(
        &mut self,
        io: &mut ShardIo,
        from: usize,
        request: &Request,
        args: &Args<'_>,
        out: &mut Out,
    ) -> Response {
        let Some(call) = self.call_of(request, false) else {
            unreachable!("only data commands are sent to other cores");
        };
        let response = self.run_handler(&call, args, out);
        if !self.data.keyspace.changes.is_empty() {
            self.process_request_changes(io, (from, request.origin.socket), request.origin.sequence);
        }
        if call.tracks {
            self.remember_reads(io, &call, args, Reader::new(from, request.origin.socket, request.origin.sequence));
        }
        if from == REPLICATION {
            // A client's core counts the commands that it has sent on; the replication executor has no figures of commands.
            self.metrics.record(call.id, &response);
            if self.metrics.slots.is_on() {
                self.count_applied_for_slot(call.id, args, response.nanoseconds);
            }
        }
        response
    }

    /// Hands another core's replies to the clients that wait for them.
    pub(super) fn deliver(&mut self, io: &mut ShardIo, batch: Box<Batch>) {
        if !batch.is_heavy() {
            self.fairness.note_light_client();
        }
        if let Some(block) = &batch.block {
            self.deliver_block(io, &batch, &block.verdict);
            return self.recycle(batch);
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
                    shard.observe(client, request.command, &args, response.nanoseconds, response.reply_bytes as usize);
                }
                shard.clients.ready_output(client);
                let wanted = client.output.replies.answer(
                    request.origin.sequence,
                    &batch.replies,
                    range,
                    &mut client.output.ready,
                );
                client.output.overflowed |= response.too_large && wanted;
                client.output.tells_of_unsaved |= response.tells_of_unsaved;
                shard.replied_remotely(client);
            });
        }
        self.recycle(batch);
    }

    /// Keeps a batch for the next commands to other cores.
    pub(super) fn recycle(&mut self, batch: Box<Batch>) {
        if self.batches.spare.len() < crate::shard::limits::SPARE_BUFFERS
            && let Some(batch) = batch.recycle()
        {
            self.batches.spare.push(batch);
        }
    }

    /// Another core has answered: what waited for that goes on.
    pub(super) fn replied_remotely(&mut self, client: &mut Client) {
        self.clients.touch(client);
        if client.output.replies.is_empty() {
            self.release(client, PauseReason::BARRIER);
        }
        if client.output.replies.len() < REPLIES_WAITING / 2
            && client.output.replies.awaited_bytes() < REQUESTED_BYTES / 2
        {
            self.release(client, PauseReason::REPLIES);
        }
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
        applied: call.applied,
        heavy: client.is_heavy(),
        routing: call.routing,
    }
}

/// Whether that core has taken what it was sent, so that commands of it that were held back may go on: the answers may be large, as a batch has its
/// turn until they are.
fn takes_answers(io: &ShardIo, queue: &Queue) -> bool {
    queue.waits_only_for_slices() || io.untaken(queue.from) <= UNTAKEN_ANSWERS
}
