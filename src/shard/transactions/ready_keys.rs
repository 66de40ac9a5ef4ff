//! Serves blocked clients, on the shard that owns the keys they wait for.
//!
//! When a change makes a key ready for a waiter, the key is locked before any other command can see it. A change made
//! without a lock takes one immediately. A transaction keeps its locks on this shard until the waiters are served. The
//! key is then offered to its waiters one at a time (a *round*, see [`waiters`](crate::transaction::waiters)): the
//! entry visits the waiter's shard and comes back. An offer thus holds its lock for one round trip and never waits for
//! another lock. Thousands of clients may block on one stream only to read it, so all readers on a shard are served in
//! one visit.
//!
//! A command that needs a second key (BLMOVE's destination) borrows it while the offer is on the waiter's shard, if it
//! can be locked immediately. Otherwise, waiting for it with the offered key locked could deadlock. The offer is then
//! returned, its lock is released, and an ordinary transaction over all the command's keys serves the waiter. Meanwhile
//! the round stays open without a lock, so that no later waiter is served first. When the transaction checks the
//! offered key in, a new round begins under its lock. Only transactions ever wait for a lock while holding one, and
//! they cannot deadlock. In both cases, [`due_moves`](super::due_moves) keeps later commands away from the two keys.
//!
//! No waiter is served during a client pause. The keys are rechecked when it ends.

use super::blocked_clients::{blocked_command_of, plan_of_blocked, second_key_of};
use super::due_moves::{hold_until_check_in, may_wake_move};
use super::in_progress::Work;
use super::rounds::ReadyKeys;
use crate::commands::blocking::ValueView;
use crate::shard::data::key_changes::ObservedKeys;
use crate::shard::limits::READERS_PER_VISIT;
use crate::shard::{Env, Message, Notice, Shard, ShardIo};
use crate::transaction::checkout::{CheckOut, Plan, lock_key};
use crate::transaction::locks::Mode;
use crate::transaction::waiters::{KeyId, Turn};

/// A key that has received data, on its way to a blocked client's shard and back.
pub(crate) struct ReadyKey {
    turn: Turn,
    /// Further blocked clients that are served while the key is on their shard. All of them only read the key.
    readers: Vec<Turn>,
    name: KeyId,
    checkout: Box<CheckOut>,
    /// Whether the key is returned without the blocked client having been served. The key is then unlocked, and its
    /// other waiters wait until a transaction has served that client.
    postponed: bool,
}

/// The state of serving one blocked client on its own shard, while the key that it waits for is available there.
pub(crate) struct Serving {
    turn: Turn,
    name: KeyId,
    /// The borrowed key, or `None` if this shard owns it.
    offer: Option<Box<ReadyKey>>,
}

impl Serving {
    /// Creates the state for serving a blocked client with a key that another shard has lent.
    pub(crate) fn of(offer: Box<ReadyKey>) -> Serving {
        Serving { turn: offer.turn, name: offer.name, offer: Some(offer) }
    }

    /// Returns the key to the shard that owns it, which then offers it to the next blocked client.
    fn return_key_to_owner(self, env: &Env, io: &mut ShardIo, ready_keys: &mut ReadyKeys) {
        match self.offer {
            Some(offer) => io.post(env.slots.shard_of(self.name.slot), Message::ReadyKeyBack(offer)),
            None => ready_keys.continue_first(self.name),
        }
    }
}

impl ObservedKeys<'_> {
    /// Starts a round for each stream in which a pending entry has become idle enough for a blocked XREADGROUP ...
    /// CLAIM. A locked stream is left for the next call.
    pub(in crate::shard) fn wake_claiming_readers(&mut self) {
        if self.gates.is_data_frozen(self.transactions) {
            return;
        }
        for name in self.transactions.waiters.timed_keys() {
            let waiters = &self.transactions.waiters;
            let hash = name.key_hash();
            let now_ms = self.env.now.unix_ms;
            let is_due = self.transactions.lock_table().is_free(lock_key(hash), Mode::Shared)
                && waiters
                    .key(name)
                    .and_then(|key| self.data.keyspace().peek(name.db, hash, key, now_ms))
                    .is_some_and(|(_, value)| waiters.has_due_waiter(name, &ValueView::of(value, now_ms)));
            if is_due {
                self.rounds().key_changed(name.db, hash);
            }
        }
    }
}

impl Shard {
    /// Continues offering a ready key to its blocked clients: serves the next client if it is local, lends the key to
    /// that client's shard otherwise, or stops if no client is left to serve.
    pub(super) fn continue_round(&mut self, io: &mut ShardIo, name: KeyId) {
        if self.pauses.is_paused() {
            self.rounds().park(name);
            return self.end_round(name);
        }
        let value = self
            .transactions
            .waiters
            .key(name)
            .and_then(|key| self.data.keyspace().peek(name.db, name.key_hash(), key, self.env.now.unix_ms));
        let (kind, value) = value
            .map_or((None, ValueView::Other), |(kind, value)| (Some(kind), ValueView::of(value, self.env.now.unix_ms)));
        let Some(turn) = self.transactions.waiters.next_turn(name, kind, &value) else {
            return self.end_round(name);
        };
        if turn.waiter.shard == self.env.id {
            return self.take_turn(io, Serving { turn, name, offer: None });
        }
        let readers = self.transactions.waiters.batched_readers(name, turn, &value, READERS_PER_VISIT);
        let Some(key) = self.transactions.waiters.key(name) else { return self.end_round(name) };
        let mut checkout = Box::new(CheckOut::for_key(turn.waiter.socket, name.db, name.key_hash(), key));
        self.observed_keys().lend(io, &mut checkout);
        let offer = ReadyKey { turn, readers, name, checkout, postponed: false };
        io.post(turn.waiter.shard, Message::ReadyKey(Box::new(offer)));
    }

    /// Runs a blocked command on its client's shard, after borrowing its second key (such as BLMOVE's destination) if
    /// it needs one.
    pub(in crate::shard) fn take_turn(&mut self, io: &mut ShardIo, serving: Serving) {
        let Some((second, key)) = second_key_of(&self.clients, self.data.keyspace().hasher(), serving.turn) else {
            return self.serve_turn(io, serving, None);
        };
        let socket = serving.turn.waiter.socket;
        let checkout = Box::new(CheckOut::for_key(socket, second.db, second.key_hash(), &key));
        self.notify(io, self.env.slots.shard_of(second.slot), Notice::SecondKeyWanted(serving, checkout));
    }

    /// Locks and lends a blocked command's second key, such as BLMOVE's destination, or refuses if it is locked. Runs
    /// on the shard that owns that key.
    pub(in crate::shard) fn hand_out_second_key(
        &mut self,
        io: &mut ShardIo,
        to: usize,
        serving: Serving,
        mut checkout: Box<CheckOut>,
    ) {
        checkout.ticket = self.transactions.locks.try_acquire(&mut self.gates, &checkout.claims);
        checkout.granted = checkout.ticket.is_some();
        if checkout.granted && to != self.env.id {
            self.observed_keys().lend(io, &mut checkout);
        }
        self.notify(io, to, Notice::SecondKey(serving, checkout));
    }

    /// Handles the answer to a request for a blocked command's second key, such as BLMOVE's destination.
    pub(in crate::shard) fn on_second_key(
        &mut self,
        io: &mut ShardIo,
        serving: Serving,
        owner: usize,
        checkout: Box<CheckOut>,
    ) {
        if checkout.granted {
            return self.serve_turn(io, serving, Some((owner, checkout)));
        }
        let blocked = blocked_command_of(&self.clients, serving.turn.waiter);
        match blocked.map(|blocked| plan_of_blocked(&self.env, self.data.keyspace(), blocked)) {
            Some(plan) => self.postpone(io, serving, plan),
            // The client is not blocked any more.
            None => serving.return_key_to_owner(&self.env, io, &mut self.transactions.ready_keys),
        }
    }

    /// Runs a command on the borrowed keys, if it is still blocked, and then returns the keys to their shards.
    fn serve_turn(&mut self, io: &mut ShardIo, mut serving: Serving, mut second: Option<(usize, Box<CheckOut>)>) {
        let here = self.env.id;
        let away = second.as_mut().filter(|(owner, _)| *owner != here).map(|(_, checkout)| &mut **checkout);
        let readers = serving.offer.as_mut().map(|offer| std::mem::take(&mut offer.readers)).unwrap_or_default();
        let offered = serving.offer.as_mut().map(|offer| &mut *offer.checkout);
        let mut visitors: Vec<&mut CheckOut> = offered.into_iter().chain(away).collect();
        if !visitors.is_empty() {
            let borrowed = self.data.borrowed();
            visitors.iter_mut().for_each(|checkout| checkout.visit(borrowed));
            visitors.iter_mut().for_each(|checkout| self.tracking.borrow_readers(checkout));
            visitors.iter().for_each(|checkout| self.data.reply_gate_mut().note_borrowed(checkout));
        }
        self.serve_waiter(io, serving.turn);
        readers.into_iter().for_each(|reader| self.serve_waiter(io, reader));
        if !visitors.is_empty() {
            self.tracking.invalidate_borrowed_changes(
                &self.env,
                &mut self.data,
                &mut self.clients,
                Some((here, serving.turn.waiter.socket)),
            );
            visitors.iter_mut().for_each(|checkout| self.tracking.return_readers(checkout));
            let borrowed = self.data.borrowed();
            visitors.iter_mut().for_each(|checkout| checkout.reclaim_entries(borrowed));
            let changes = borrowed.changes.take();
            visitors.iter_mut().for_each(|checkout| checkout.take_changes(&changes));
            self.data.end_borrowing();
        }
        match second {
            Some((owner, checkout)) if owner == here => self.observed_keys().on_check_in(io, checkout),
            Some((owner, mut checkout)) => {
                if checkout.changes.iter().any(|(change, _)| may_wake_move(&self.env, change.hash, change.what)) {
                    hold_until_check_in(&self.env, &mut checkout);
                }
                io.post(owner, Message::CheckIn(checkout));
            }
            None => {}
        }
        serving.return_key_to_owner(&self.env, io, &mut self.transactions.ready_keys);
    }

    /// Serves a blocked client through a transaction over all keys of its command. Until that is done, the ready key is
    /// unlocked and is offered to no other blocked client.
    fn postpone(&mut self, io: &mut ShardIo, serving: Serving, plan: Plan) {
        let Serving { turn, name, offer } = serving;
        match offer {
            Some(mut offer) => {
                offer.postponed = true;
                io.post(self.env.slots.shard_of(name.slot), Message::ReadyKeyBack(offer));
            }
            None => self.end_round(name),
        }
        self.transactor().begin_transaction(io, plan, Work::Serve { turn, name });
    }

    /// Takes back a key that this shard lent to serve a blocked client. If that client was served, it has already left
    /// the wait queues.
    pub(in crate::shard) fn on_ready_key_back(&mut self, io: &mut ShardIo, mut offer: ReadyKey) {
        offer.checkout.put_back(self.data.keyspace_mut());
        self.data.reply_gate_mut().note_returned(&offer.checkout);
        self.observed_keys().process_returned_changes(io, &offer.checkout);
        if offer.postponed {
            return self.end_round(offer.name);
        }
        self.transactions.ready_keys.continue_last(offer.name);
    }
}
