//! Cross-shard commands and transactions. [`Transactor`] executes the coordinator's actions, and handles the key
//! owners' side.
//!
//! A transaction executes on its client's shard. It is *ready* once all shards have lent the keys it needs. Ready
//! transactions run, and waiters that were granted a lock resume, after each message and at the end of each tick
//! ([`Shard::run_granted`]), never inside another command.
//!
//! If a client disconnects before its transaction has run, the transaction stops waiting and returns its keys, so that
//! live clients do not queue after it. A client is kept while its MULTI block runs, because a block runs as a whole.

use super::Transactions;
use super::in_progress::Work;
use super::locks::{Job, Waiter};
use super::whole_node::WholeNodeLock;
use crate::keyspace::ExpiryMode;
use crate::net;
use crate::runtime::SocketId;
use crate::session::batch::Batch;
use crate::session::client::{Client, PauseReason};
use crate::session::table::ClientTable;
use crate::shard::data::Data;
use crate::shard::data::key_changes::ObservedKeys;
use crate::shard::pipeline::admission::Gates;
use crate::shard::pipeline::metrics::Metrics;
use crate::shard::push::pubsub::PubSub;
use crate::shard::push::tracking::{Invalidator, Tracking};
use crate::shard::replication::Replication;
use crate::shard::{Env, Message, Notice, Shard, ShardIo};
use crate::transaction::checkout::{CheckOut, KeyUse, Parts, Plan};
use crate::transaction::coordinator::Action;
use crate::transaction::locks::{Claims, Ticket};
use crate::transaction::waiters::KeyId;

/// Acquires and releases the keys of transactions, both as their coordinator and as the keys' owner. It only marks a
/// transaction as ready, and never runs its work.
pub(in crate::shard) struct Transactor<'a> {
    pub env: &'a Env,
    pub gates: &'a mut Gates,
    pub data: &'a mut Data,
    pub transactions: &'a mut Transactions,
    pub clients: &'a mut ClientTable,
    pub pubsub: &'a mut PubSub,
    pub tracking: &'a mut Tracking,
    pub replication: &'a Replication,
    pub metrics: &'a mut Metrics,
}

impl Transactor<'_> {
    // The coordinator's side

    /// Begins a transaction and returns its number on this shard.
    pub(in crate::shard) fn begin_transaction(
        &mut self,
        io: &mut ShardIo,
        parts: impl Into<Parts>,
        work: Work,
    ) -> usize {
        let can_be_refused = work.can_be_refused(self.replication);
        let (number, actions) = self.transactions.in_progress.begin(parts.into(), work, can_be_refused);
        self.metrics.stats.counters.transactions += 1;
        self.execute_actions(io, number, actions).debug_assert_unchanged();
        number
    }

    /// Begins a transaction and returns its number, unless its client has been closed.
    pub(super) fn begin_if_connected(&mut self, io: &mut ShardIo, parts: Parts, work: Work) -> Option<usize> {
        let client = work.client();
        if let Some(socket) = client {
            self.clients.get(socket)?;
        }
        let number = self.begin_transaction(io, parts, work);
        if let Some(connection) = client.and_then(|socket| self.clients.get_mut(socket)) {
            connection.client.block.transaction = Some(number);
        }
        Some(number)
    }

    /// Executes the coordinator's actions.
    pub(super) fn execute_actions(&mut self, io: &mut ShardIo, number: usize, actions: Vec<Action>) -> WholeNodeLock {
        for action in actions {
            match action {
                Action::Try(shard) => self.send_check_out(io, number, shard, false),
                Action::Wait(shard) => {
                    self.metrics.stats.counters.transactions_waited += 1;
                    self.send_check_out(io, number, shard, true);
                }
                Action::GiveBack(shard) => {
                    let part = self.transactions.in_progress.part(number, shard);
                    let again = part.as_deref().map(|part| Box::new(part.for_retry()));
                    self.send_check_in(io, number, shard);
                    *self.transactions.in_progress.part(number, shard) = again;
                }
                Action::CheckIn(shard) => self.send_check_in(io, number, shard),
                Action::Run => self.transactions.in_progress.mark_ready(number),
                Action::Done => {
                    if let Some(actions) = self.transactions.in_progress.retry_without_optional_keys(number) {
                        return self.execute_actions(io, number, actions);
                    }
                    if let Some(run) = self.transactions.in_progress.remove(number) {
                        self.transactions.runs.on_done(run.queue);
                    }
                    if self.transactions.whole_node.on_done(number) {
                        // `Done` is always the last action.
                        return WholeNodeLock::Released;
                    }
                }
            }
        }
        WholeNodeLock::Unchanged
    }

    fn send_check_out(&mut self, io: &mut ShardIo, number: usize, shard: usize, waits: bool) {
        let Some(mut checkout) = self.transactions.in_progress.part(number, shard).take() else {
            unreachable!("a check-out in flight is not sent again");
        };
        checkout.waits = waits;
        if shard == self.env.id {
            self.on_check_out(io, shard, checkout);
        } else {
            io.post(shard, Message::CheckOut(checkout));
        }
    }

    fn send_check_in(&mut self, io: &mut ShardIo, number: usize, shard: usize) {
        let Some(checkout) = self.transactions.in_progress.part(number, shard).take() else {
            unreachable!("only granted check-outs are checked in");
        };
        if shard == self.env.id {
            self.observed_keys().on_check_in(io, checkout);
        } else {
            io.post(shard, Message::CheckIn(checkout));
        }
    }

    /// Handles a shard's answer to a check-out (a request to lock and borrow keys).
    pub(in crate::shard) fn on_checked_out(
        &mut self,
        io: &mut ShardIo,
        from: usize,
        checkout: Box<CheckOut>,
    ) -> WholeNodeLock {
        let number = checkout.transaction;
        if !checkout.granted {
            self.metrics.stats.counters.transactions_refused += 1;
        }
        self.data.reply_gate_mut().note_borrowed(&checkout);
        let actions = self.transactions.in_progress.on_answer(from, checkout);
        self.execute_actions(io, number, actions)
    }

    /// Ends the work of a transaction. Its keys return to their owners, unless a [run](super::runs) keeps them.
    pub(in crate::shard) fn end_work(&mut self, io: &mut ShardIo, number: usize) -> WholeNodeLock {
        self.transactions.collect_changes(self.env, self.data, self.clients, self.tracking, number);
        if self.transactions.keep_for_run(number) { WholeNodeLock::Unchanged } else { self.return_keys(io, number) }
    }

    /// Returns all borrowed entries of a transaction and releases its locks.
    pub(super) fn return_keys(&mut self, io: &mut ShardIo, number: usize) -> WholeNodeLock {
        self.transactions.in_progress.reclaim_borrowed(self.env, self.data, self.tracking, number);
        let actions = self.transactions.in_progress.check_in_all(number);
        self.execute_actions(io, number, actions)
    }

    // The owner's side

    pub(in crate::shard) fn on_check_out(&mut self, io: &mut ShardIo, from: usize, mut checkout: Box<CheckOut>) {
        // A request that waits would keep its optional keys from other clients meanwhile.
        let waits = checkout.waits && !checkout.required_keys().all(|key| key.is_free(self.transactions.lock_table()));
        checkout.drop_unavailable_keys(|key| {
            !waits && key.is_free(self.transactions.lock_table()) && !self.transactions.may_wake_client(key)
        });
        if checkout.locked {
            // This request fetches keys for a running MULTI block or script, which already holds their locks. Lend
            // expired keys instead of removing them: the block or script may have written them, so the removal must be
            // logged with its writes.
            self.data.keyspace_mut().set_expiry_mode(ExpiryMode::Hidden);
            self.hand_out(io, from, None, checkout).debug_assert_unchanged();
            self.data.reset_expiry_mode(self.env, self.gates);
        } else if checkout.waits {
            self.transactions.locks.queue_check_out(self.gates, &mut self.metrics.stats.counters, from, checkout);
        } else if let Some(ticket) = self.transactions.locks.try_acquire(self.gates, &checkout.claims) {
            self.hand_out(io, from, Some(ticket), checkout).debug_assert_unchanged();
        } else {
            self.answer_check_out(io, from, checkout).debug_assert_unchanged();
        }
    }

    fn hand_out(
        &mut self,
        io: &mut ShardIo,
        from: usize,
        ticket: Option<Ticket>,
        mut checkout: Box<CheckOut>,
    ) -> WholeNodeLock {
        checkout.granted = true;
        checkout.ticket = ticket;
        checkout.has_blocked_clients =
            !self.transactions.waiters.is_empty() && checkout.keys().any(|key| self.transactions.may_wake_client(key));
        checkout.watch_failed = !checkout.watched.iter().all(|watched| self.observed_keys().is_unchanged(io, watched));
        if from != self.env.id {
            self.observed_keys().lend(io, &mut checkout);
        }
        self.answer_check_out(io, from, checkout)
    }

    pub(super) fn answer_check_out(&mut self, io: &mut ShardIo, from: usize, checkout: Box<CheckOut>) -> WholeNodeLock {
        if from == self.env.id {
            self.on_checked_out(io, from, checkout)
        } else {
            io.post(from, Message::CheckedOut(checkout));
            WholeNodeLock::Unchanged
        }
    }

    /// Starts a command whose keys are on several shards. The client is paused until it has run.
    pub(in crate::shard) fn start_transaction(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        plan: Plan,
        batch: Box<Batch>,
        may_block: bool,
    ) {
        client.paused_by.add(PauseReason::TRANSACTION);
        let socket = client.socket;
        let work = Work::Command { socket, batch };
        client.block.transaction = if !may_block && self.gates.may_join_run(self.env, client) {
            self.join_run(io, Some(socket), plan, work)
        } else {
            Some(self.begin_transaction(io, plan, work))
        };
    }

    #[inline]
    fn observed_keys(&mut self) -> ObservedKeys<'_> {
        let Self { env, gates, data, transactions, clients, pubsub, tracking, metrics, .. } = self;
        ObservedKeys { env, gates, data, transactions, clients, pubsub, tracking, metrics }
    }
}

impl Shard {
    /// Ends the work of a transaction ([`Transactor::end_work`]), and passes on the whole-node lock if it held that.
    pub(in crate::shard) fn end_transaction(&mut self, io: &mut ShardIo, number: usize) {
        let whole_node = self.transactor().end_work(io, number);
        self.pass_on_whole_node(io, whole_node);
    }

    /// Runs the work of a transaction that has acquired all its locks.
    fn run_transaction(&mut self, io: &mut ShardIo, number: usize) {
        if self.gates.paused
            && let Some(whole_node) = self.transactor().postpone_transaction(io, number)
        {
            return self.pass_on_whole_node(io, whole_node);
        }
        let broken =
            self.transactions.in_progress.accept_borrowed(&self.env, &mut self.data, &mut self.tracking, number);
        let Some(work) = self.transactions.in_progress.take_work(number) else {
            unreachable!("a transaction runs once")
        };
        self.transactions.on_run_granted(self.data.keyspace(), &mut self.metrics, number);
        self.run_work(io, number, work, broken);
    }

    /// Runs work whose keys the transaction `number` has brought here. `broken` is true if a watched key has changed.
    pub(super) fn run_work(&mut self, io: &mut ShardIo, number: usize, work: Work, broken: bool) {
        match work {
            Work::Command { socket, batch } => {
                self.with_connection(socket, |shard, connection| {
                    shard.run_checked_out_command(io, &mut connection.client, &batch);
                });
                self.batches.recycle(batch);
                self.end_transaction(io, number);
            }
            Work::Block { socket } => {
                let started = self.with_connection(socket, |shard, connection| {
                    shard.start_block(io, &mut connection.client, Some(number), broken);
                });
                if started.is_none() {
                    self.end_transaction(io, number);
                }
            }
            Work::Step { socket } => {
                let client = self.with_connection(socket, |shard, connection| {
                    shard.run_step(io, &mut connection.client, number);
                });
                debug_assert!(client.is_some(), "a client stays until its block has run");
            }
            Work::Serve { turn, name } => {
                self.serve_waiter(io, turn);
                let owner = self.env.slots.shard_of(name.slot);
                if let Some(part) = self.transactions.in_progress.part(number, owner) {
                    part.resumes = Some(name);
                }
                self.end_transaction(io, number);
            }
            Work::ServeDropped(waiter) => {
                self.serve_blocked(io, waiter, None);
                self.end_transaction(io, number);
            }
            Work::Task { sender, .. } => sender.send(Ok(number)),
            Work::Script(job) => self.on_script_transaction(io, job, Ok(number)),
            Work::Sequenced { bundles, .. } => self.on_bundle_locked(*bundles, Ok(number)),
        }
    }

    /// Runs `job` under a lock on this shard, immediately if the lock is free.
    pub(in crate::shard) fn run_locked(&mut self, io: &mut ShardIo, claims: &Claims, job: Job) {
        match self.transactions.locks.try_acquire(&mut self.gates, claims) {
            Some(ticket) => {
                job(self, io, Ok(()));
                self.rounds().release_lock(ticket);
            }
            None => {
                let counters = &mut self.metrics.stats.counters;
                self.transactions.locks.queue_or_defer(&self.env, &mut self.gates, counters, claims, job);
            }
        }
    }

    /// Resumes all work that has been granted its locks.
    pub(in crate::shard) fn run_granted(&mut self, io: &mut ShardIo) {
        self.resume_after_pause(io);
        if !self.transactions.runs.is_empty() && !self.gates.allows_runs(&self.env) {
            self.transactor().dissolve_run_queues(io);
        }
        loop {
            if self.transactions.locks.has_busy() {
                self.refuse_waiters(io);
            }
            if !self.transactions.has_runnable() {
                if !self.transactions.whole_node.can_begin_next(&self.env, &self.replication) {
                    return;
                }
                self.retry_next_script(io);
            }
            for (work, error) in self.transactions.in_progress.take_refused() {
                self.refuse_work(io, work, error);
            }
            for (ticket, waiter) in self.transactions.locks.take_granted() {
                self.resume_waiter(io, ticket, waiter);
            }
            for number in self.transactions.in_progress.take_ready() {
                self.run_transaction(io, number);
                self.advance_runs(io);
            }
            self.advance_runs(io);
            while let Some(name) = self.transactions.ready_keys.next_round() {
                self.continue_round(io, name);
            }
        }
    }

    fn resume_waiter(&mut self, io: &mut ShardIo, ticket: Ticket, waiter: Waiter) {
        match waiter {
            Waiter::Commands { from, batch }
                if self.transactions.postponed.must_wait(&self.env, &self.gates, from, &batch.requests) =>
            {
                self.transactions.postponed.add_batch(ticket.arrival(), from, batch);
                self.rounds().release_lock(ticket);
            }
            Waiter::Commands { from, mut batch } => {
                self.run_batch(io, from, &mut batch);
                self.rounds().release_lock(ticket);
                self.answer_batch(io, from, batch);
            }
            Waiter::CheckOut { from, checkout } => {
                self.transactions.locks.forget_check_out(from, checkout.transaction);
                let whole_node = self.transactor().hand_out(io, from, Some(ticket), checkout);
                self.pass_on_whole_node(io, whole_node);
            }
            Waiter::Job(job) => {
                job(self, io, Ok(()));
                self.rounds().release_lock(ticket);
            }
            Waiter::Round(name) => self.rounds().on_lock_granted(name, ticket),
            Waiter::SlotRemoval => self.cluster.removal.on_lock(io, ticket),
        }
    }

    /// Begins a queued transaction and returns its number, unless its client has disconnected.
    pub(super) fn begin_queued(&mut self, io: &mut ShardIo, parts: Parts, work: Work) -> Option<usize> {
        if let Some(socket) = work.client() {
            // Drop the client only if its socket is broken. A half-closed client can still receive its reply, and a
            // fully closed one looks the same until something is sent to it.
            if io.fd(socket).is_some_and(net::is_broken) {
                self.close(io, socket);
            }
        }
        self.transactor().begin_if_connected(io, parts, work)
    }

    /// Cancels the transaction of a disconnected client, if it has not run yet.
    pub(in crate::shard) fn cancel_transaction(&mut self, io: &mut ShardIo, number: usize, client: SocketId) {
        if let Some(shard) = self.transactions.in_progress.abort(number, client) {
            self.notify(io, shard, Notice::CancelCheckOut { transaction: number });
        }
    }

    /// Cancels another shard's request for a lock on this shard, if the request is still waiting.
    pub(in crate::shard) fn cancel_check_out(&mut self, io: &mut ShardIo, from: usize, number: usize) {
        let Some(ticket) = self.transactions.locks.forget_check_out(from, number) else { return };
        match self.transactions.locks.cancel(&mut self.gates, ticket) {
            Some(Waiter::CheckOut { from, checkout }) => {
                let whole_node = self.transactor().answer_check_out(io, from, checkout);
                self.pass_on_whole_node(io, whole_node);
            }
            Some(_) => unreachable!("only check-outs are cancelled"),
            // The lock was already granted, and the waiter is about to resume.
            None => {}
        }
        // Resume the waiters that were blocked only by this request.
        io.tick_again();
    }

    #[inline]
    pub(in crate::shard) fn transactor(&mut self) -> Transactor<'_> {
        let Shard { env, gates, data, transactions, clients, pubsub, tracking, replication, metrics, .. } = self;
        Transactor { env, gates, data, transactions, clients, pubsub, tracking, replication, metrics }
    }
}

impl Transactions {
    fn may_wake_client(&self, key: KeyUse<'_>) -> bool {
        key.changes && self.waiters.key(KeyId::new(key.db, key.hash)).is_some()
    }

    /// Moves the change records of borrowed keys into their transaction, so that they return to the keys' owners. Must
    /// be called before another transaction runs, which can happen while a MULTI block waits for a task.
    pub(super) fn collect_changes(
        &mut self,
        env: &Env,
        data: &mut Data,
        clients: &mut ClientTable,
        tracking: &mut Tracking,
        number: usize,
    ) {
        let Some(mut changes) = data.take_borrowed_changes() else { return };
        let author = self.in_progress.author(env, number);
        Invalidator { tracking, env, clients }.invalidate_borrowed_in(&mut changes, author);
        for (change, key) in changes.iter() {
            self.in_progress.note_for_owner(env, number, change, key);
        }
        data.borrowed().changes.recycle(changes);
    }
}
