//! The owner's side of a batch: runs other shards' commands on this shard's keys, and returns the replies.

use hashbrown::HashSet;

use crate::base::swarm::{rare_path, threshold};
use crate::commands::Flags;
use crate::journal::log::LogBlock;
use crate::keyspace::{KeyHash, Keyspace};
use crate::resp::{Args, Out};
use crate::runtime::{CONTROL, SocketId};
use crate::session::batch::{Batch, Request, Response};
use crate::session::credit::Dropped;
use crate::shard::data::eviction::Demand;
use crate::shard::limits::{HEAVY_BATCHES_WAITING, OUTPUT_PER_TURN_BYTES};
use crate::shard::mesh::backpressure;
use crate::shard::mesh::held_back::Queue;
use crate::shard::pipeline::call::{Call, Route};
use crate::shard::pipeline::{Dispatch, lookahead};
use crate::shard::scripts::{RemoteCommand, first_script_key, is_script};
use crate::shard::{Env, Message, Notice, Shard, ShardIo};
use crate::slots;
use crate::tracking::Reader;

impl Shard {
    /// Runs a batch from another shard, or holds it back.
    pub(in crate::shard) fn on_requests(&mut self, io: &mut ShardIo, from: usize, mut batch: Box<Batch>) {
        if (self.gates.writers_wait.is_some() || self.gates.lacks_room) && batch.block.is_none() {
            self.run_reads_first(io, from, &mut batch);
            if batch.requests.is_empty() {
                return self.batches.recycle(batch);
            }
        }
        let is_free = backpressure::may_run_remote_commands(&self.env, &self.gates, io) && !self.gates.lacks_room;
        let may_run =
            is_free && (!batch.is_heavy() || self.fairness.may_run_heavy(&self.batches, self.env.now.steady_ms));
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

    /// Takes the reads that follow no waiting command of their client out of a batch, and runs them.
    #[cold]
    fn run_reads_first(&mut self, io: &mut ShardIo, from: usize, batch: &mut Box<Batch>) {
        rare_path!("reads overtake throttled writes");
        if backpressure::is_outbox_full(io) || !batch.requests.iter().any(|request| is_read(&self.env, request)) {
            return;
        }
        let mut waiting: HashSet<SocketId> = self.batches.held_back.clients_of(from).collect();
        let mut reads = self.batches.take();
        let all = std::mem::replace(batch, self.batches.take());
        for request in &all.requests {
            if !is_read(&self.env, request) {
                waiting.insert(request.origin.socket);
            }
            let part = if waiting.contains(&request.origin.socket) { &mut *batch } else { &mut reads };
            part.push(request.origin, request.command, &all.args(request), request.slot);
        }
        self.batches.recycle(all);
        if reads.requests.is_empty() {
            self.batches.recycle(reads);
        } else {
            self.run_requests(io, from, reads, u64::MAX);
        }
    }

    /// Runs the held-back commands of closed clients of shard `from`, whatever the backpressure. Returns whether some
    /// are left.
    pub(in crate::shard) fn run_last_commands(
        &mut self,
        io: &mut ShardIo,
        from: usize,
        closed: &HashSet<SocketId>,
    ) -> bool {
        // A read among them may be dropped, and then holds back the later ones again.
        let has_any = |shard: &mut Shard| {
            closed.iter().for_each(|socket| shard.batches.release_commands_of((from, *socket)));
            shard.batches.held_back.clients_of(from).any(|socket| closed.contains(&socket))
        };
        while has_any(self)
            && let Some((from, batch)) = self.batches.held_back.take_next(|queue| queue.from == from)
            && self.run_requests(io, from, batch, u64::MAX)
        {}
        has_any(self)
    }

    /// Runs held-back batches from the queues that contain light (high-priority) clients' commands, or from all queues
    /// if slots are about to move. Stops at the first batch that does not finish.
    pub(in crate::shard) fn run_held_back(&mut self, io: &mut ShardIo) {
        let is_moving = self.gates.moving;
        while let Some((from, batch)) =
            self.batches.next_held_back(&self.gates, io, |queue| is_moving || queue.has_light())
            && self.run_requests(io, from, batch, u64::MAX)
        {}
    }

    /// Runs the held-back batches of heavy (low-priority) clients until their time slice ends.
    pub(in crate::shard) fn run_heavy_batches(&mut self, io: &mut ShardIo) {
        while self.fairness.has_slice_left()
            && let Some((from, batch)) = self.batches.next_held_back(&self.gates, io, |queue| !queue.has_light())
            && self.run_in_slice(io, from, batch)
        {}
    }

    /// Runs a batch of heavy (low-priority) clients for the rest of the time slice. Returns whether the whole batch was
    /// processed.
    fn run_in_slice(&mut self, io: &mut ShardIo, from: usize, batch: Box<Batch>) -> bool {
        self.metrics.begin_command();
        let began = self.metrics.command_began();
        let is_done = self.run_requests(io, from, batch, self.fairness.slice_end(&self.metrics));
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
            self.run_as_unit(io, from, batch);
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

    /// Runs a MULTI block, or a command that a client pause has postponed, without splitting the batch. This cannot
    /// reorder the client's commands, because any others that are waiting arrived later.
    pub(in crate::shard) fn run_as_unit(&mut self, io: &mut ShardIo, from: usize, mut batch: Box<Batch>) {
        if self.transactions.postponed.must_wait(&self.env, &self.gates, from, &batch.requests) {
            return self.transactions.postpone_batch(from, batch);
        }
        if self.gates.locks {
            return self.transactions.locks.queue_batch(
                &self.env,
                &mut self.gates,
                self.data.keyspace(),
                &mut self.metrics.stats.counters,
                from,
                batch,
            );
        }
        self.run_batch(io, from, &mut batch);
        self.answer_batch(io, from, batch);
    }

    /// Executes a batch whose locks are held, or a MULTI block that needs no locks.
    pub(in crate::shard) fn run_batch(&mut self, io: &mut ShardIo, from: usize, batch: &mut Batch) {
        self.metrics.begin_command();
        if batch.block.is_some() && !self.check_block(io, batch) {
            return;
        }
        let is_block = batch.block.is_some();
        if is_block {
            self.data.begin_block(LogBlock::default());
        }
        // Without the order of pipelines, a later command of the client may be waiting for the same lock.
        let run =
            if is_block || !self.env.config.shards_pipeline_order { Shard::run_request } else { Shard::run_or_hold };
        self.run_each(batch, |shard, request, args, out| Some(run(shard, io, from, request, args, out)));
        if is_block {
            let block = self.data.log_mut().leave_block();
            self.data.log_mut().enter_block(block);
        }
    }

    /// Executes commands from another shard until `slice_end`, but at least one. If memory fills up, writers are
    /// throttled or the replies grow large, the commands that must wait move to a new batch, which is held back.
    /// Returns false in that case.
    fn run_or_defer(&mut self, io: &mut ShardIo, from: usize, batch: &mut Batch, slice_end: u64) -> bool {
        self.metrics.begin_command();
        let slice_end = slice_end.max(self.metrics.command_began());
        let mut rest: Option<Box<Batch>> = None;
        // Only a batch of one script has a user, so it never ends with its time slice.
        let user = batch.user.take();
        let was_throttled = self.gates.writers_wait.is_some();
        self.run_each(batch, |shard, request, args, out| {
            let command = shard.env.commands.get(request.command);
            let is_script = is_script(command);
            let is_open_ended = is_script || command.growth.is_open_ended();
            let writes_wait = rest.is_some()
                || shard.gates.writers_wait.is_some() && !was_throttled
                || shard.gates.memory_limit && is_open_ended && shard.evictor().holds_back(Demand::OPEN_ENDED);
            let follows = |rest: &Batch| rest.requests.iter().rev().any(|it| it.origin.socket == request.origin.socket);
            let waits = writes_wait && (!is_read(&shard.env, request) || rest.as_deref().is_some_and(follows));
            let is_late = shard.metrics.command_began() > slice_end;
            if out.len() > threshold!(OUTPUT_PER_TURN_BYTES) || waits || is_late && rest.is_some() {
                let rest = rest.get_or_insert_with(|| shard.batches.take());
                rest.push(request.origin, request.command, args, request.slot);
            } else if is_late {
                return None;
            } else if is_script {
                // A script waits for locks and pauses by itself. Its client has no other command in flight.
                let script = RemoteCommand { from, user: user.as_deref(), request, args };
                if let Some(response) = shard.run_remote_script(io, &script, out) {
                    return Some(response);
                }
            } else if !shard.defer_if_needed(from, request, args) {
                return Some(shard.run_or_hold(io, from, request, args, out));
            }
            Some(Response { end: out.end(), deferred: true, ..Response::default() })
        });
        let is_done = rest.is_none();
        if let Some(mut rest) = rest {
            rest.user = user;
            self.batches.held_back.put_back(from, rest);
        }
        is_done
    }

    /// Defers a command if its client is not reading replies, a client pause applies to it, or its keys are locked. Any
    /// of these may have begun since the previous command. Returns whether the command was deferred.
    #[inline]
    fn defer_if_needed(&mut self, from: usize, request: &Request, args: &Args<'_>) -> bool {
        if !self.batches.unread.is_empty() && self.batches.unread.try_hold(from, request, args) {
            return true;
        }
        let pauses = self.gates.paused
            && self.transactions.postponed.must_wait(&self.env, &self.gates, from, std::slice::from_ref(request));
        let locks = &self.transactions.locks;
        let keyspace = self.data.keyspace();
        let is_locked = || !locks.are_free(self.env.commands.get(request.command), args, keyspace.hasher());
        if !(pauses || self.gates.locks && is_locked()) {
            return false;
        }
        let mut waiting = self.batches.take();
        waiting.push(request.origin, request.command, args, request.slot);
        if pauses {
            self.transactions.postpone_batch(from, waiting);
        } else {
            self.transactions.locks.queue_batch(
                &self.env,
                &mut self.gates,
                self.data.keyspace(),
                &mut self.metrics.stats.counters,
                from,
                waiting,
            );
        }
        true
    }

    /// Runs a batch's unanswered commands until `run` returns `None`, prefetching their keys in groups.
    fn run_each(
        &mut self,
        batch: &mut Batch,
        mut run: impl FnMut(&mut Shard, &Request, &Args<'_>, &mut Out) -> Option<Response>,
    ) {
        let mut done = batch.responses.len();
        while done < batch.requests.len() && done == batch.responses.len() {
            let next = prefetch_keys(&self.env, &self.dispatch, self.data.keyspace(), batch, done);
            batch.execute_while(done..next, |request, args, out| run(self, request, args, out));
            done = next;
        }
    }

    /// Runs one batched command that cannot wait for memory.
    #[inline]
    pub(in crate::shard) fn run_request(
        &mut self,
        io: &mut ShardIo,
        from: usize,
        request: &Request,
        args: &Args<'_>,
        out: &mut Out,
    ) -> Response {
        self.run_batched(io, from, request, args, out, false)
    }

    /// Runs one batched command, or holds it back if its reply finds no room.
    #[inline]
    fn run_or_hold(
        &mut self,
        io: &mut ShardIo,
        from: usize,
        request: &Request,
        args: &Args<'_>,
        out: &mut Out,
    ) -> Response {
        self.run_batched(io, from, request, args, out, self.dispatch.is_repeatable(request.command))
    }

    /// Holds back a dropped command, and its client's later ones, until the client has credit.
    #[cold]
    pub(in crate::shard) fn hold_for_credit(
        &mut self,
        io: &mut ShardIo,
        command: RemoteCommand<'_>,
        Dropped { bytes }: Dropped,
    ) {
        rare_path!("a remote reply waits for credit");
        let RemoteCommand { from, user, request, args } = command;
        self.batches.unread.hold_for_credit(from, request, args, user.map(Box::from));
        self.notify(io, from, Notice::NeedsCredit(request.origin.socket, bytes));
    }

    /// Runs one batched command, then the key-change hooks (WATCH, tracking, notifications).
    fn run_batched(
        &mut self,
        io: &mut ShardIo,
        from: usize,
        request: &Request,
        args: &Args<'_>,
        out: &mut Out,
        may_wait: bool,
    ) -> Response {
        let Some(call) = Call::of_request(&self.env.commands, request, false) else {
            unreachable!("only data commands are sent to other shards");
        };
        let call = Call { may_wait: may_wait && !call.applied, ..call };
        let start = out.end();
        let mut response = self.run_handler(&call, args, out);
        if call.is_dropped(&response) {
            if !request.origin.has_credit {
                let dropped = Dropped { bytes: response.reply_bytes as usize };
                self.hold_for_credit(io, RemoteCommand { from, user: None, request, args }, dropped);
                return Response { end: out.end(), deferred: true, ..Response::default() };
            }
            response = self.repeat_handler(&call, args, response, out);
        }
        if !call.applied {
            response.end = out.share_long_reply(start);
        }
        if !self.data.keyspace().changes.is_empty() {
            self.observed_keys().process_request_changes(io, (from, request.origin.socket), request.origin.sequence);
        }
        if call.tracks {
            self.remember_reads(io, &call, args, Reader::new(from, request.origin.socket, request.origin.sequence));
        }
        if from == CONTROL {
            // The client's shard normally records the statistics. This command came from the control executor, which
            // keeps none, so record them here.
            self.metrics.record(call.id, &response);
            if self.metrics.slots.is_enabled() {
                self.metrics.count_applied_for_slot(&self.env, call.id, args, response.nanoseconds);
            }
        }
        response
    }

    /// Returns an executed batch to the shard that sent it.
    pub(in crate::shard) fn answer_batch(&mut self, io: &mut ShardIo, from: usize, batch: Box<Batch>) {
        if from == self.env.id {
            self.deliver_replies(io, batch);
        } else {
            io.post(from, Message::Replies(batch));
        }
    }
}

/// Returns whether a request may overtake the waiting writes of other clients.
fn is_read(env: &Env, request: &Request) -> bool {
    let command = env.commands.get(request.command);
    command.flags.has(Flags::READONLY) && !is_script(command) && !request.origin.from_primary
}

/// Prefetches the keys of the next requests, so that the cache misses overlap. Returns the end of the prefetched
/// range.
fn prefetch_keys(env: &Env, dispatch: &Dispatch, keyspace: &Keyspace, batch: &mut Batch, from: usize) -> usize {
    let next = batch.requests.len().min(from + lookahead::MAX_LOOKAHEAD_COMMANDS);
    let database = batch.requests[from].origin.database;
    let mut hashes = [KeyHash::default(); lookahead::MAX_LOOKAHEAD_COMMANDS];
    let mut count = 0;
    for at in from..next {
        let request = batch.requests[at];
        let args = batch.args(&request);
        let key = match dispatch.route(request.command) {
            Route::One(index) => args.opt(index.into()),
            _ => first_script_key(env.commands.get(request.command), &args),
        };
        let Some(key) = key else { continue };
        let hash = keyspace.hash(key, request.slot.unwrap_or_else(|| slots::slot_of(key)));
        batch.requests[at].hash = Some(hash);
        if request.origin.database == database && keyspace.slots().contains(hash.slot) {
            hashes[count] = hash;
            count += 1;
        }
    }
    if count > 1 {
        keyspace.prefetch(database.into(), &hashes[..count]);
    }
    next
}
