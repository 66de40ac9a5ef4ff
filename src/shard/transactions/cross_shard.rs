//! Cross-shard commands and transactions: executes the coordinator's actions, and handles the key owners' side.
//!
//! A transaction executes on its client's shard. It is *ready* once all shards have lent the keys it needs. Ready
//! transactions run, and waiters that were granted a lock resume, after each message and at the end of each tick
//! ([`Shard::run_granted`]), never inside another command.
//!
//! If a client disconnects before its transaction has run, the transaction stops waiting and returns its keys, so that
//! live clients do not queue after it. A client is kept while its block runs, because a block runs as a whole.

use std::collections::VecDeque;

use hashbrown::HashMap;

use super::postponed::PostponedQueue;
use crate::commands::traits::CombinedFlags;
use crate::commands::{Error, Outcome};
use crate::keyspace::Change;
use crate::keyspace::ExpiryMode;
use crate::net;
use crate::runtime::SocketId;
use crate::runtime::task::Sender;
use crate::session::batch::Batch;
use crate::session::client::{Client, PauseReason};
use crate::shard::scripts;
use crate::shard::{Message, Notice, Shard, ShardIo};
use crate::transaction::checkout::{CheckOut, Parts, Plan};
use crate::transaction::coordinator::{Action, Answer, Coordinator, ShardSet};
use crate::transaction::locks::{Acquired, Claims, Mode, Ticket};
use crate::transaction::waiters::{KeyId, Turn};

/// The work that runs once all locks are held.
pub enum Work {
    /// One command, in a batch of its own.
    Command { socket: SocketId, batch: Box<Batch> },
    /// The block of a client that has sent EXEC.
    Block { socket: SocketId },
    /// The next commands of a client's running block, whose transaction holds the locks.
    Step { socket: SocketId },
    /// A blocked command whose turn was postponed until all its keys are available.
    Serve { turn: Turn, name: KeyId },
    /// A task, which receives the transaction's number and ends it itself. `traits` describes its work under the locks.
    Task { socket: SocketId, sender: Sender<Result<usize, Error>>, traits: CombinedFlags },
    /// A script, which ends the transaction itself.
    Script(Box<scripts::Job>),
}

/// A closure that runs on a shard when its lock is granted or refused.
pub type Job = Box<dyn FnOnce(&mut Shard, &mut ShardIo, Outcome)>;

/// The result of a non-waiting transaction that finds a key locked. Clients never see it.
const KEY_IS_LOCKED: Error = Error::text("TRYAGAIN a key is locked");

/// A transaction coordinated by this shard.
pub struct Transaction {
    coordinator: Coordinator,
    /// The check-outs in ascending shard order. A check-out is `None` while it is with the keys' owner.
    parts: Vec<(usize, Option<Box<CheckOut>>)>,
    work: Option<Work>,
    /// The error that its work receives if it ends without running.
    refusal: Option<Error>,
}

/// A waiter for a lock on this shard.
pub enum Waiter {
    /// Commands that hit a lock, and the shard they came from. They run together once it is granted.
    Commands {
        from: usize,
        batch: Box<Batch>,
    },
    CheckOut {
        from: usize,
        checkout: Box<CheckOut>,
    },
    /// A rare operation to run under the lock.
    Job(Job),
    /// Blocked clients wait for this key.
    Round(KeyId),
    /// The keys of lost slots are to be removed.
    SlotRemoval,
}

/// This shard's transactions in progress, and the work that is waiting for locks or ready to resume.
#[derive(Default)]
pub struct InProgress {
    slab: slab::Slab<Transaction>,
    /// Transactions that hold all their locks and have not run yet.
    ready: Vec<usize>,
    /// The work of transactions that ended without their locks.
    pub(super) refused: Vec<(Work, Error)>,
    /// Waiters that were granted a lock and have not resumed yet.
    pub(super) granted: Vec<(Ticket, Waiter)>,
    /// Work that waits for a pause to end.
    pub(super) postponed: PostponedQueue,
    /// Check-outs waiting for locks on this shard, by requesting shard and transaction, so that they can be cancelled.
    pub(super) waiting: HashMap<(usize, usize), Ticket>,
    /// This shard's transaction that holds, or is acquiring, the whole-node lock.
    whole: Option<usize>,
    /// Further requests for the whole-node lock. They start one at a time, because thousands of them in every shard's
    /// lock queue would stall all other clients.
    pub(super) waiting_whole: VecDeque<(Parts, Work)>,
}

impl InProgress {
    /// Returns whether any work is ready to resume.
    fn has_runnable(&self) -> bool {
        !(self.granted.is_empty() && self.ready.is_empty() && self.refused.is_empty())
    }

    /// Returns whether nothing is in progress except `allowed` transactions.
    pub(super) fn is_idle_except(&self, allowed: usize) -> bool {
        self.slab.len() == allowed && !self.has_runnable() && self.postponed.is_empty() && self.waiting_whole.is_empty()
    }

    pub(super) fn take_work(&mut self, number: usize) -> Option<Work> {
        self.slab[number].work.take()
    }

    pub(super) fn set_work(&mut self, number: usize, work: Work) {
        self.slab[number].work = Some(work);
    }

    /// Returns fresh copies of a transaction's requests to each shard, for a retry.
    pub(super) fn parts_for_retry(&self, number: usize) -> Parts {
        let again =
            |(shard, part): &(usize, Option<Box<CheckOut>>)| Some((*shard, Box::new(part.as_ref()?.for_retry())));
        self.slab[number].parts.iter().filter_map(again).collect()
    }
}

impl Shard {
    // The coordinator's side

    /// Begins a transaction and returns its number on this shard.
    pub(in crate::shard) fn begin_transaction(&mut self, io: &mut ShardIo, plan: Plan, work: Work) -> usize {
        self.begin_with(io, plan.into_parts(), work)
    }

    fn begin_with(&mut self, io: &mut ShardIo, parts: Parts, work: Work) -> usize {
        let mut participants = ShardSet::default();
        let mut parts: Vec<_> = parts.into_iter().map(|(shard, part)| (shard, Some(part))).collect();
        parts.iter().for_each(|(shard, _)| participants.insert(*shard));
        let mut actions = Vec::with_capacity(parts.len());
        let (coordinator, refusal) = match &work {
            Work::Script(job) if job.is_fetching() => {
                (Coordinator::start_trying(participants, &mut actions), Some(KEY_IS_LOCKED))
            }
            _ => (Coordinator::start(participants, &mut actions), None),
        };
        let can_be_refused = self.can_refuse(&work);
        let entry = self.transactions.in_progress.slab.vacant_entry();
        let number = entry.key();
        for part in parts.iter_mut().filter_map(|(_, part)| part.as_mut()) {
            (part.transaction, part.can_be_refused) = (number, can_be_refused);
        }
        entry.insert(Transaction { coordinator, parts, work: Some(work), refusal });
        self.metrics.stats.counters.transactions += 1;
        self.execute_actions(io, number, actions);
        number
    }

    /// Executes the coordinator's actions.
    fn execute_actions(&mut self, io: &mut ShardIo, number: usize, actions: Vec<Action>) {
        for action in actions {
            match action {
                Action::Try(shard) => self.send_check_out(io, number, shard, false),
                Action::Wait(shard) => {
                    self.metrics.stats.counters.transactions_waited += 1;
                    self.send_check_out(io, number, shard, true);
                }
                Action::GiveBack(shard) => {
                    let again = self.part(number, shard).as_deref().map(|part| Box::new(part.for_retry()));
                    self.send_check_in(io, number, shard);
                    *self.part(number, shard) = again;
                }
                Action::CheckIn(shard) => self.send_check_in(io, number, shard),
                Action::Run => self.transactions.in_progress.ready.push(number),
                Action::Done => {
                    let Transaction { work, refusal, .. } = self.transactions.in_progress.slab.remove(number);
                    self.transactions.in_progress.refused.extend(work.zip(refusal));
                    if self.transactions.in_progress.whole.take_if(|whole| *whole == number).is_some() {
                        self.begin_next_whole_node(io);
                    }
                }
            }
        }
    }

    fn part(&mut self, number: usize, shard: usize) -> &mut Option<Box<CheckOut>> {
        let parts = &mut self.transactions.in_progress.slab[number].parts;
        match parts.iter_mut().find(|(of, _)| *of == shard) {
            Some((_, part)) => part,
            None => unreachable!("shard {shard} has no part in the transaction"),
        }
    }

    fn send_check_out(&mut self, io: &mut ShardIo, number: usize, shard: usize, waits: bool) {
        let Some(mut checkout) = self.part(number, shard).take() else {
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
        let Some(checkout) = self.part(number, shard).take() else {
            unreachable!("only granted check-outs are checked in");
        };
        if shard == self.env.id {
            self.on_check_in(io, checkout);
        } else {
            io.post(shard, Message::CheckIn(checkout));
        }
    }

    /// Handles a shard's answer to a check-out.
    pub(in crate::shard) fn on_checked_out(&mut self, io: &mut ShardIo, from: usize, checkout: Box<CheckOut>) {
        let number = checkout.transaction;
        let answer = if checkout.granted {
            Answer::Granted
        } else {
            self.metrics.stats.counters.transactions_refused += 1;
            Answer::Refused
        };
        if checkout.needs_fsync {
            self.note_written_elsewhere();
        }
        if checkout.refusal.is_some() {
            let transaction = &mut self.transactions.in_progress.slab[number];
            transaction.refusal.clone_from(&checkout.refusal);
            transaction.coordinator.abort();
        }
        *self.part(number, from) = Some(checkout);
        let mut actions = Vec::new();
        self.transactions.in_progress.slab[number].coordinator.answer(from, answer, &mut actions);
        self.execute_actions(io, number, actions);
    }

    /// Installs the entries borrowed from other shards. Returns whether a watched key has changed.
    fn accept_borrowed(&mut self, number: usize) -> bool {
        let mut broken = false;
        for (shard, part) in &mut self.transactions.in_progress.slab[number].parts {
            let Some(part) = part else { continue };
            broken |= part.watch_failed;
            if *shard != self.env.id {
                self.caching.borrow_readers(part);
                part.visit(self.data.borrowed());
            }
        }
        broken
    }

    /// Moves the change records of borrowed keys into their transaction, for the owners. Must run before another
    /// transaction does, which can happen while a block waits for a task.
    pub(super) fn collect_changes(&mut self, number: usize) {
        let part = self.transactions.in_progress.slab[number].parts.iter().find_map(|(_, part)| part.as_ref());
        self.invalidate_borrowed(part.map(|part| (part.client_shard.unwrap_or(self.env.id), part.client)));
        let Some(changes) = self.data.take_borrowed_changes() else { return };
        changes.iter().for_each(|(change, key)| self.note_for_owner(number, change, key));
    }

    /// Records a change to a borrowed key, which its owner processes when the key is returned.
    pub(in crate::shard) fn note_for_owner(&mut self, number: usize, change: &Change, key: &[u8]) {
        let owner = self.env.slots.shard_of(change.hash.slot);
        if let Some(part) = self.part(number, owner) {
            part.changes.push(change.db, change.hash, key, change.what);
        }
    }

    /// Returns the locks that a transaction holds, with their shards.
    pub(in crate::shard) fn tickets_of(&self, number: usize) -> impl Iterator<Item = (usize, Ticket)> {
        self.transactions.in_progress.slab[number]
            .parts
            .iter()
            .filter_map(|(shard, part)| Some((*shard, part.as_ref()?.ticket?)))
    }

    /// Returns this shard's transaction that holds the whole-node lock, or is next to get it.
    pub(in crate::shard) fn whole_node_transaction(&self) -> Option<usize> {
        self.transactions.in_progress.whole
    }

    /// Ends a transaction: returns all borrowed entries and releases the locks.
    pub(in crate::shard) fn end_transaction(&mut self, io: &mut ShardIo, number: usize) {
        let here = self.env.id;
        self.collect_changes(number);
        for (shard, part) in &mut self.transactions.in_progress.slab[number].parts {
            if let Some(part) = part.as_mut().filter(|_| *shard != here) {
                self.caching.return_readers(part);
                part.reclaim_entries(self.data.borrowed());
            }
        }
        self.data.absorb_borrowed_stats();
        self.give_back_all(io, number);
    }

    /// Checks in all of a transaction's parts, which releases its locks.
    pub(super) fn give_back_all(&mut self, io: &mut ShardIo, number: usize) {
        let mut actions = Vec::new();
        self.transactions.in_progress.slab[number].coordinator.ran(&mut actions);
        self.execute_actions(io, number, actions);
    }

    /// Runs a transaction that holds all its locks.
    fn run_transaction(&mut self, io: &mut ShardIo, number: usize) {
        if self.gates.paused && self.postpone_transaction(io, number) {
            return;
        }
        let broken = self.accept_borrowed(number);
        match self.transactions.in_progress.slab[number].work.take() {
            Some(Work::Command { socket, batch }) => {
                self.with_connection(socket, |shard, connection| {
                    shard.run_checked_out_command(io, &mut connection.client, &batch);
                });
                self.recycle(batch);
                self.end_transaction(io, number);
            }
            Some(Work::Block { socket }) => {
                let started = self.with_connection(socket, |shard, connection| {
                    shard.start_block(io, &mut connection.client, Some(number), broken);
                });
                if started.is_none() {
                    self.end_transaction(io, number);
                }
            }
            Some(Work::Step { socket }) => {
                let client = self.with_connection(socket, |shard, connection| {
                    shard.run_step(io, &mut connection.client, number);
                });
                debug_assert!(client.is_some(), "a client stays until its block has run");
            }
            Some(Work::Serve { turn, name }) => {
                self.serve_waiter(io, turn);
                let owner = self.env.slots.shard_of(name.slot);
                if let Some(part) = self.part(number, owner) {
                    part.resumes = Some(name);
                }
                self.end_transaction(io, number);
            }
            Some(Work::Task { sender, .. }) => sender.send(Ok(number)),
            Some(Work::Script(job)) => self.on_script_transaction(io, job, Ok(number)),
            None => unreachable!("a transaction runs once"),
        }
    }

    // The owner's side

    pub(in crate::shard) fn on_check_out(&mut self, io: &mut ShardIo, from: usize, checkout: Box<CheckOut>) {
        if checkout.locked {
            // This is a step of a running block. The block may have written an expired key itself, so the removal must
            // happen there, in the block's log.
            self.data.keyspace.set_expiry_mode(ExpiryMode::Hidden);
            self.hand_out(io, from, None, checkout);
            self.reset_expiry_mode();
        } else if checkout.waits {
            // The check-out keeps its claims, because a pause may make it ask again.
            let (claims, number) = (checkout.claims.clone(), checkout.transaction);
            if let Some(ticket) = self.acquire(&claims, Waiter::CheckOut { from, checkout }) {
                self.transactions.in_progress.waiting.insert((from, number), ticket);
            }
        } else if let Some(ticket) = self.transactions.locks.try_acquire(&checkout.claims) {
            self.hand_out(io, from, Some(ticket), checkout);
        } else {
            self.answer_check_out(io, from, checkout);
        }
        self.set_lock_gate();
    }

    fn hand_out(&mut self, io: &mut ShardIo, from: usize, ticket: Option<Ticket>, mut checkout: Box<CheckOut>) {
        checkout.granted = true;
        checkout.ticket = ticket;
        checkout.watch_failed = !checkout.watched.iter().all(|watched| self.is_unchanged(io, watched));
        if from != self.env.id {
            checkout.needs_fsync = self.gates.unsaved && self.lends_unsaved(&checkout.claims);
            self.lend(io, &mut checkout);
        }
        self.answer_check_out(io, from, checkout);
    }

    /// Fills a check-out for another shard with the entries of its keys and their tracking clients.
    pub(super) fn lend(&mut self, io: &mut ShardIo, checkout: &mut CheckOut) {
        checkout.collect(&mut self.data.keyspace, self.env.now_ms);
        if !self.caching.table.is_empty() {
            self.lend_readers(io, checkout);
        }
    }

    pub(super) fn answer_check_out(&mut self, io: &mut ShardIo, from: usize, checkout: Box<CheckOut>) {
        if from == self.env.id {
            self.on_checked_out(io, from, checkout);
        } else {
            io.post(from, Message::CheckedOut(checkout));
        }
    }

    pub(in crate::shard) fn on_check_in(&mut self, io: &mut ShardIo, mut checkout: Box<CheckOut>) {
        checkout.put_back(&mut self.data.keyspace);
        self.note_returned(&checkout.claims);
        if !checkout.changes.is_empty() {
            self.process_returned_changes(io, &checkout);
        }
        if let Some(name) = checkout.resumes {
            self.resume_round(name);
        }
        if let Some(ticket) = checkout.ticket {
            self.release_lock(ticket);
        }
    }

    // Locks on this shard

    /// Acquires locks now or later. The waiter resumes in [`Shard::run_granted`]. Returns its ticket if it has to wait.
    pub(in crate::shard) fn acquire(&mut self, claims: &Claims, waiter: Waiter) -> Option<Ticket> {
        let waits = match self.transactions.locks.acquire(claims, waiter) {
            Acquired::Now(ticket, waiter) => {
                self.transactions.in_progress.granted.push((ticket, waiter));
                None
            }
            Acquired::Later(ticket) => {
                self.metrics.stats.counters.lock_waits += 1;
                Some(ticket)
            }
        };
        self.set_lock_gate();
        waits
    }

    /// Acquires locks only if they are free now.
    pub(in crate::shard) fn try_lock(&mut self, claims: &Claims) -> Option<Ticket> {
        let ticket = self.transactions.locks.try_acquire(claims);
        self.set_lock_gate();
        ticket
    }

    /// Releases a lock, unless blocked clients must be served under it first.
    pub(in crate::shard) fn release_lock(&mut self, ticket: Ticket) {
        if !self.transactions.ready_keys.is_idle() && self.claim_ready(ticket) {
            return;
        }
        self.transactions.locks.release(ticket, &mut self.transactions.in_progress.granted);
        self.set_lock_gate();
    }

    pub(super) fn set_lock_gate(&mut self) {
        self.gates.locks = !self.transactions.locks.is_idle();
    }

    /// Runs `job` under a lock on this shard, immediately if the lock is free.
    pub(in crate::shard) fn run_locked(&mut self, io: &mut ShardIo, claims: &Claims, job: Job) {
        match self.transactions.locks.try_acquire(claims) {
            Some(ticket) => {
                job(self, io, Ok(()));
                self.release_lock(ticket);
            }
            None => self.queue_or_defer(claims, job),
        }
    }

    /// Resumes all work that has been granted its locks.
    pub(in crate::shard) fn run_granted(&mut self, io: &mut ShardIo) {
        self.resume_after_pause(io);
        loop {
            if !self.transactions.busy.is_empty() {
                self.refuse_waiters(io);
            }
            if !self.transactions.in_progress.has_runnable() && self.transactions.ready_keys.ready.is_empty() {
                if self.transactions.in_progress.waiting_whole.is_empty()
                    || self.transactions.in_progress.whole.is_some()
                    || self.defers_next_whole()
                {
                    return;
                }
                self.retry_next_script(io);
            }
            for (work, error) in std::mem::take(&mut self.transactions.in_progress.refused) {
                self.refuse_work(io, work, error);
            }
            for (ticket, waiter) in std::mem::take(&mut self.transactions.in_progress.granted) {
                self.resume_waiter(io, ticket, waiter);
            }
            for number in std::mem::take(&mut self.transactions.in_progress.ready) {
                self.run_transaction(io, number);
            }
            while let Some(name) = self.transactions.ready_keys.ready.pop_front() {
                self.continue_round(io, name);
            }
        }
    }

    fn resume_waiter(&mut self, io: &mut ShardIo, ticket: Ticket, waiter: Waiter) {
        match waiter {
            Waiter::Commands { from, batch } if self.waits_for_pause(from, &batch.requests) => {
                self.postpone_batch(Some(ticket.arrival()), from, batch);
                self.release_lock(ticket);
            }
            Waiter::Commands { from, mut batch } => {
                self.run_batch(io, from, &mut batch);
                self.release_lock(ticket);
                self.answer_batch(io, from, batch);
            }
            Waiter::CheckOut { from, checkout } => {
                self.transactions.in_progress.waiting.remove(&(from, checkout.transaction));
                self.hand_out(io, from, Some(ticket), checkout);
            }
            Waiter::Job(job) => {
                job(self, io, Ok(()));
                self.release_lock(ticket);
            }
            Waiter::Round(name) => self.start_round(name, ticket),
            Waiter::SlotRemoval => self.on_removal_lock(io, ticket),
        }
    }

    // Cross-shard commands

    /// Starts a command whose keys are on several shards. The client is paused until it has run.
    pub(in crate::shard) fn start_transaction(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        plan: Plan,
        batch: Box<Batch>,
    ) {
        client.paused_by.add(PauseReason::TRANSACTION);
        let socket = client.socket;
        client.block.transaction = Some(self.begin_transaction(io, plan, Work::Command { socket, batch }));
    }

    /// Begins a whole-node transaction, or queues it after this shard's earlier ones. Returns its number if it has
    /// begun.
    pub(in crate::shard) fn begin_whole_node(&mut self, io: &mut ShardIo, plan: Plan, work: Work) -> Option<usize> {
        if self.transactions.in_progress.whole.is_some()
            || !self.transactions.in_progress.waiting_whole.is_empty()
            || self.defers_new_whole(&work)
        {
            self.transactions.in_progress.waiting_whole.push_back((plan.into_parts(), work));
            return None;
        }
        self.transactions.in_progress.whole = Some(self.begin_transaction(io, plan, work));
        self.transactions.in_progress.whole
    }

    /// Begins the next queued whole-node transaction, if none is in progress. A script that may not need the lock is
    /// left to [`Shard::retry_next_script`].
    pub(super) fn begin_next_whole_node(&mut self, io: &mut ShardIo) {
        while self.transactions.in_progress.whole.is_none()
            && !self.defers_next_whole()
            && let Some((parts, work)) = self.transactions.in_progress.waiting_whole.pop_front()
        {
            if matches!(&work, Work::Script(job) if job.may_retry()) {
                self.transactions.in_progress.waiting_whole.push_front((parts, work));
                return io.tick_again();
            }
            self.transactions.in_progress.whole = self.begin_queued(io, parts, work);
        }
    }

    /// Lets the script at the head of the queue try without the whole-node lock, since only the previous whole-node
    /// lock may have been in its way. Otherwise one such lock would force every later script with undeclared keys to
    /// take it too, for as long as they keep coming.
    #[cold]
    fn retry_next_script(&mut self, io: &mut ShardIo) {
        match self.transactions.in_progress.waiting_whole.pop_front() {
            Some((_, Work::Script(job))) if job.may_retry() => self.retry_script(io, job),
            Some(other) => self.transactions.in_progress.waiting_whole.push_front(other),
            None => {}
        }
        self.begin_next_whole_node(io);
    }

    /// Begins a queued transaction and returns its number, unless its client has disconnected.
    pub(super) fn begin_queued(&mut self, io: &mut ShardIo, parts: Parts, work: Work) -> Option<usize> {
        let client = match work {
            Work::Command { socket, .. } | Work::Block { socket } => Some(socket),
            Work::Step { .. } | Work::Serve { .. } | Work::Task { .. } | Work::Script(_) => None,
        };
        if client.is_some_and(|socket| !self.is_still_connected(io, socket)) {
            return None;
        }
        let number = self.begin_with(io, parts, work);
        if let Some(connection) = client.and_then(|socket| self.clients.get_mut(socket)) {
            connection.client.block.transaction = Some(number);
        }
        Some(number)
    }

    /// Returns whether a client can still be answered. A half-closed client can, and a closed one looks the same until
    /// something is sent.
    fn is_still_connected(&mut self, io: &mut ShardIo, socket: SocketId) -> bool {
        if io.fd(socket).is_some_and(net::is_broken) {
            self.close(io, socket);
        }
        self.clients.get_mut(socket).is_some()
    }

    /// Cancels the transaction of a disconnected client, if it has not run yet.
    pub(in crate::shard) fn cancel_transaction(&mut self, io: &mut ShardIo, number: usize, client: SocketId) {
        let Some(transaction) = self.transactions.in_progress.slab.get_mut(number) else { return };
        match &transaction.work {
            Some(Work::Command { socket, .. } | Work::Block { socket }) if *socket == client => {}
            // It has already run, or its number was reused.
            _ => return,
        }
        transaction.coordinator.abort();
        if let Some(shard) = transaction.coordinator.waits_for() {
            self.notify(io, shard, Notice::CancelCheckOut { transaction: number });
        }
    }

    /// On the owner: cancels another shard's lock request, if it is still waiting.
    pub(in crate::shard) fn cancel_check_out(&mut self, io: &mut ShardIo, from: usize, number: usize) {
        let Some(ticket) = self.transactions.in_progress.waiting.remove(&(from, number)) else { return };
        match self.transactions.locks.cancel(ticket, &mut self.transactions.in_progress.granted) {
            Some(Waiter::CheckOut { from, checkout }) => self.answer_check_out(io, from, checkout),
            Some(_) => unreachable!("only check-outs are cancelled"),
            // The lock was already granted, and the waiter is about to resume.
            None => {}
        }
        self.set_lock_gate();
        // Resume the waiters that were blocked only by this request.
        io.tick_again();
    }

    /// Locks all keys on all shards for a task, which receives the number of the transaction to end.
    pub(in crate::shard) fn lock_all(
        &mut self,
        io: &mut ShardIo,
        author: SocketId,
        mode: Mode,
        traits: CombinedFlags,
        sender: Sender<Result<usize, Error>>,
    ) {
        let mut plan = Plan::new(&self.env.slots, author);
        plan.all(mode);
        self.begin_whole_node(io, plan, Work::Task { socket: author, sender, traits });
    }
}
