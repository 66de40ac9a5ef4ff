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
//! they cannot deadlock.
//!
//! No waiter is served during a client pause. The keys are rechecked when it ends.

use std::collections::VecDeque;

use hashbrown::{HashMap, HashSet};

use super::cross_shard::{Waiter, Work};
use crate::commands::blocking::ValueView;
use crate::keyspace::{KeyHash, Kind};
use crate::shard::limits::READERS_PER_VISIT;
use crate::shard::{Message, Notice, Shard, ShardIo};
use crate::transaction::checkout::{CheckOut, Plan, lock_key};
use crate::transaction::locks::{Claims, Mode, Ticket};
use crate::transaction::waiters::{KeyId, Turn};

/// A ready key on its way to a waiter and back.
pub struct ReadyKey {
    turn: Turn,
    /// Further waiters served in the same visit. All of them only read.
    readers: Vec<Turn>,
    name: KeyId,
    checkout: Box<CheckOut>,
    /// Whether the key is returned unserved, to wait without its lock until a transaction has served the waiter.
    postponed: bool,
}

/// A waiter's turn on its own shard, with the key available.
pub struct Serving {
    turn: Turn,
    name: KeyId,
    /// The borrowed key, or `None` if this shard owns it.
    offer: Option<Box<ReadyKey>>,
}

/// The rounds in progress on one shard.
#[derive(Default)]
pub struct ReadyKeys {
    /// The lock under which each round holds its key.
    locks: HashMap<KeyId, Ticket>,
    /// Number of rounds running under each lock.
    rounds_of: HashMap<Ticket, usize>,
    /// Rounds that can continue. A round whose waiter was served locally continues before the next begins, so that
    /// several keys filled by one block are drained one after the other, as in Redis.
    pub(super) ready: VecDeque<KeyId>,
    /// Ready keys that are still locked by the transaction that made them ready.
    unclaimed: Names,
    /// Keys that became ready during a client pause.
    parked: Names,
}

/// A set of keys, in the order in which they became ready.
#[derive(Default)]
struct Names {
    list: Vec<KeyId>,
    known: HashSet<KeyId>,
}

impl Names {
    fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    fn add(&mut self, name: KeyId) {
        if self.known.insert(name) {
            self.list.push(name);
        }
    }

    /// Removes and returns all keys.
    fn take(&mut self) -> Vec<KeyId> {
        std::mem::take(self).list
    }
}

impl ReadyKeys {
    /// Returns whether no locked key is reserved for a waiter.
    #[inline]
    pub fn is_idle(&self) -> bool {
        self.rounds_of.is_empty() && self.unclaimed.is_empty()
    }

    /// Returns whether no key is reserved and no round is ready to continue without its lock.
    pub fn is_fully_idle(&self) -> bool {
        self.is_idle() && self.ready.is_empty()
    }
}

fn claims(name: KeyId) -> Claims {
    Claims::one(lock_key(name.key_hash()), Mode::Exclusive)
}

impl Shard {
    /// Reserves a changed key for its waiters, if the change made it ready.
    pub(in crate::shard) fn key_changed(&mut self, db: usize, hash: KeyHash) {
        let name = KeyId::new(db, hash);
        if !self.is_ready(name) {
            return;
        }
        if self.pauses.is_paused() {
            return self.transactions.ready_keys.parked.add(name);
        }
        match self.transactions.locks.try_acquire(&claims(name)) {
            Some(ticket) => self.begin_round(name, ticket),
            // The writer still holds the lock, and passes it on.
            None if self.transactions.locks.is_exclusive(lock_key(name.key_hash())) => {
                self.transactions.ready_keys.unclaimed.add(name)
            }
            // The key expired under shared locks, which are not passed on.
            None => self.queue_round(name),
        }
        self.set_lock_gate();
    }

    /// Queues for a key's lock, to check then whether the key is ready.
    fn queue_round(&mut self, name: KeyId) {
        self.acquire(&claims(name), Waiter::Round(name));
    }

    /// Rechecks every awaited key of a database whose contents were replaced.
    pub(in crate::shard) fn database_changed(&mut self, db: usize) {
        for name in self.transactions.waiters.in_database(db) {
            self.key_changed(name.db, name.key_hash());
        }
    }

    /// Returns the type of an awaited key's value.
    fn kind_of(&self, name: KeyId) -> Option<Kind> {
        self.data
            .keyspace
            .peek(name.db, name.key_hash(), self.transactions.waiters.key(name)?, self.env.now_ms)
            .map(|(kind, _)| kind)
    }

    pub(super) fn is_ready(&self, name: KeyId) -> bool {
        let kind = self.kind_of(name);
        self.transactions.waiters.is_wanted(name, kind)
    }

    fn begin_round(&mut self, name: KeyId, ticket: Ticket) {
        if self.transactions.waiters.begin_round(name) {
            self.transactions.ready_keys.locks.insert(name, ticket);
            *self.transactions.ready_keys.rounds_of.entry(ticket).or_default() += 1;
            self.transactions.ready_keys.ready.push_back(name);
        }
    }

    /// Starts rounds for the ready keys that a lock covers, before it is released. Returns whether there are any, in
    /// which case the lock must be kept.
    pub(super) fn claim_ready(&mut self, ticket: Ticket) -> bool {
        for name in self.transactions.ready_keys.unclaimed.take() {
            if !self.transactions.locks.covers(ticket, lock_key(name.key_hash())) {
                self.transactions.ready_keys.unclaimed.add(name);
            } else {
                self.offer_round(name, ticket);
            }
        }
        self.transactions.ready_keys.rounds_of.contains_key(&ticket)
    }

    /// Begins a round for a locked key if it is ready. During a pause, parks the key instead.
    fn offer_round(&mut self, name: KeyId, ticket: Ticket) {
        if !self.is_ready(name) {
            return;
        }
        if self.pauses.is_paused() {
            self.transactions.ready_keys.parked.add(name);
        } else {
            self.begin_round(name, ticket);
        }
    }

    /// Queues the keys that became ready during a pause for their locks.
    pub(in crate::shard) fn unpark(&mut self) {
        for name in self.transactions.ready_keys.parked.take() {
            self.queue_round(name);
        }
    }

    /// Begins a round for a key whose lock was granted, or releases the lock if there is nothing to serve.
    pub(super) fn start_round(&mut self, name: KeyId, ticket: Ticket) {
        self.offer_round(name, ticket);
        if !self.transactions.ready_keys.rounds_of.contains_key(&ticket) {
            self.release_lock(ticket);
        }
    }

    /// Continues a round: serves the next waiter locally, offers it the key, or ends the round.
    pub(super) fn continue_round(&mut self, io: &mut ShardIo, name: KeyId) {
        if self.pauses.is_paused() {
            self.transactions.ready_keys.parked.add(name);
            self.transactions.waiters.abort_round(name);
            return self.end_round(name);
        }
        let value = self
            .transactions
            .waiters
            .key(name)
            .and_then(|key| self.data.keyspace.peek(name.db, name.key_hash(), key, self.env.now_ms));
        let (kind, value) = value.map_or((None, ValueView::Other), |(kind, value)| (Some(kind), ValueView::of(value)));
        let Some(turn) = self.transactions.waiters.next_turn(name, kind, &value) else { return self.end_round(name) };
        if turn.waiter.shard == self.env.id {
            return self.take_turn(io, Serving { turn, name, offer: None });
        }
        let readers = self.transactions.waiters.batched_readers(name, turn, &value, READERS_PER_VISIT);
        let Some(key) = self.transactions.waiters.key(name) else { return self.end_round(name) };
        let mut checkout = Box::new(CheckOut::for_key(turn.waiter.socket, name.db, name.key_hash(), key));
        self.lend(io, &mut checkout);
        let offer = ReadyKey { turn, readers, name, checkout, postponed: false };
        io.post(turn.waiter.shard, Message::ReadyKey(Box::new(offer)));
    }

    fn end_round(&mut self, name: KeyId) {
        let Some(ticket) = self.transactions.ready_keys.locks.remove(&name) else { return };
        if let Some(rounds) = self.transactions.ready_keys.rounds_of.get_mut(&ticket) {
            *rounds -= 1;
            if *rounds == 0 {
                self.transactions.ready_keys.rounds_of.remove(&ticket);
                self.release_lock(ticket);
            }
        }
        if self.transactions.waiters.is_empty() {
            self.set_gates();
        }
    }

    /// On the waiter's shard: handles the offer of a key.
    pub(in crate::shard) fn on_ready_key(&mut self, io: &mut ShardIo, offer: Box<ReadyKey>) {
        let (turn, name) = (offer.turn, offer.name);
        self.take_turn(io, Serving { turn, name, offer: Some(offer) });
    }

    /// Runs the waiter's command, after borrowing its second key if it needs one.
    fn take_turn(&mut self, io: &mut ShardIo, serving: Serving) {
        let Some((second, key)) = self.second_key_of(serving.turn) else { return self.serve_turn(io, serving, None) };
        let socket = serving.turn.waiter.socket;
        let checkout = Box::new(CheckOut::for_key(socket, second.db, second.key_hash(), &key));
        self.notify(io, self.env.slots.shard_of(second.slot), Notice::SecondKeyWanted(serving, checkout));
    }

    /// On the owner of the second key: locks and lends it, or refuses.
    pub(in crate::shard) fn hand_out_second_key(
        &mut self,
        io: &mut ShardIo,
        to: usize,
        serving: Serving,
        mut checkout: Box<CheckOut>,
    ) {
        checkout.ticket = self.transactions.locks.try_acquire(&checkout.claims);
        checkout.granted = checkout.ticket.is_some();
        if checkout.granted && to != self.env.id {
            self.lend(io, &mut checkout);
        }
        self.set_lock_gate();
        self.notify(io, to, Notice::SecondKey(serving, checkout));
    }

    /// Handles the answer from the owner of the second key.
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
        match self.plan_of_waiter(serving.turn) {
            Some(plan) => self.postpone(io, serving, plan),
            // The client is not blocked any more.
            None => self.give_back(io, serving),
        }
    }

    /// Runs the waiter's command on the borrowed keys, if it is still blocked, and then returns them.
    fn serve_turn(&mut self, io: &mut ShardIo, mut serving: Serving, mut second: Option<(usize, Box<CheckOut>)>) {
        let here = self.env.id;
        let away = second.as_mut().filter(|(owner, _)| *owner != here).map(|(_, checkout)| &mut **checkout);
        let readers = serving.offer.as_mut().map(|offer| std::mem::take(&mut offer.readers)).unwrap_or_default();
        let offered = serving.offer.as_mut().map(|offer| &mut *offer.checkout);
        let mut visitors: Vec<&mut CheckOut> = offered.into_iter().chain(away).collect();
        if !visitors.is_empty() {
            let borrowed = self.data.borrowed();
            visitors.iter_mut().for_each(|checkout| checkout.visit(borrowed));
            visitors.iter_mut().for_each(|checkout| self.caching.borrow_readers(checkout));
        }
        self.serve_waiter(io, serving.turn);
        readers.into_iter().for_each(|reader| self.serve_waiter(io, reader));
        if !visitors.is_empty() {
            self.invalidate_borrowed(Some((here, serving.turn.waiter.socket)));
            visitors.iter_mut().for_each(|checkout| self.caching.return_readers(checkout));
            let borrowed = self.data.borrowed();
            visitors.iter_mut().for_each(|checkout| checkout.reclaim_entries(borrowed));
            let changes = borrowed.changes.take();
            visitors.iter_mut().for_each(|checkout| checkout.take_changes(&changes));
            self.data.absorb_borrowed_stats();
        }
        match second {
            Some((owner, checkout)) if owner == here => self.on_check_in(io, checkout),
            Some((owner, checkout)) => io.post(owner, Message::CheckIn(checkout)),
            None => {}
        }
        self.give_back(io, serving);
    }

    /// Returns the key to its owner, where the round continues.
    fn give_back(&mut self, io: &mut ShardIo, serving: Serving) {
        match serving.offer {
            Some(offer) => io.post(self.env.slots.shard_of(serving.name.slot), Message::ReadyKeyBack(offer)),
            None => self.transactions.ready_keys.ready.push_front(serving.name),
        }
    }

    /// Serves the waiter through a transaction over all its command's keys. Until then the round holds no lock and
    /// serves no other waiter.
    fn postpone(&mut self, io: &mut ShardIo, serving: Serving, plan: Plan) {
        let Serving { turn, name, offer } = serving;
        match offer {
            Some(mut offer) => {
                offer.postponed = true;
                io.post(self.env.slots.shard_of(name.slot), Message::ReadyKeyBack(offer));
            }
            None => self.end_round(name),
        }
        self.begin_transaction(io, plan, Work::Serve { turn, name });
    }

    /// On the owner: resumes a round after a postponed turn, whose transaction still holds the key's lock.
    pub(super) fn resume_round(&mut self, name: KeyId) {
        self.transactions.waiters.abort_round(name);
        self.key_changed(name.db, name.key_hash());
    }

    /// On the owner: takes a key back. A waiter that was served has already left the queues.
    pub(in crate::shard) fn on_ready_key_back(&mut self, io: &mut ShardIo, mut offer: ReadyKey) {
        offer.checkout.put_back(&mut self.data.keyspace);
        self.process_returned_changes(io, &offer.checkout);
        if offer.postponed {
            return self.end_round(offer.name);
        }
        self.transactions.ready_keys.ready.push_back(offer.name);
    }
}
