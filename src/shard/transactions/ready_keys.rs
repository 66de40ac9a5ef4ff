//! Serving blocked clients, on the core that owns the keys they wait for.
//!
//! When a change makes a key ready for somebody, its lock is taken before anybody else can see the key: at once where the change was made without a
//! lock, else from the transaction that made it, which keeps its locks here until the waiters are through. Then the key is offered to its
//! waiters one after another (a round, see [`waiters`](crate::transaction::waiters)): the entry visits the waiter's core and comes back. So an offer holds
//! its lock for one journey and never waits for another. Thousands may wait for one stream only to read it: those of a core are served in one visit.
//!
//! A command that needs another key beside (BLMOVE's destination) gets that from its owner while the offer is with the waiter's core, if it can be locked at
//! once. If not, waiting for it with the offered key locked could end in a deadlock. So the offer goes back, its lock is released, and an
//! ordinary transaction over all keys of the command serves it; meanwhile the round goes on without a lock, so that nobody who waits behind is
//! served before. Checking in the offered key, the transaction lets a new round begin under its own lock. So a lock is held while another is
//! waited for by transactions only, which cannot deadlock.
//!
//! While clients are paused nobody is served; the keys are looked at again when the pause is over.

use std::collections::VecDeque;

use hashbrown::{HashMap, HashSet};

use super::cross_core::{Waiter, Work};
use crate::commands::blocking::Seen;
use crate::keyspace::{KeyHash, Kind};
use crate::shard::limits::READERS_A_VISIT;
use crate::shard::{Message, Notice, Shard, ShardIo};
use crate::transaction::checkout::{CheckOut, Plan, lock_key};
use crate::transaction::locks::{Claims, Mode, Ticket};
use crate::transaction::waiters::{Name, Turn};

/// A key on its way to a waiter and back.
pub struct ReadyKey {
    turn: Turn,
    /// Who is served after it in the same visit: all of them only read.
    readers: Vec<Turn>,
    name: Name,
    checkout: Box<CheckOut>,
    /// It comes back to wait, without its lock, until a transaction has served the waiter.
    postponed: bool,
}

/// A turn on the waiter's core, with the key at hand.
pub struct Serving {
    turn: Turn,
    name: Name,
    /// `None`: the key is one of this core.
    offer: Option<Box<ReadyKey>>,
}

/// The rounds of one core.
#[derive(Default)]
pub struct ReadyKeys {
    /// The lock that each round holds its key with.
    locks: HashMap<Name, Ticket>,
    /// How many rounds go on under a lock.
    rounds_of: HashMap<Ticket, usize>,
    /// Rounds that can go on. One whose waiter was served here goes on before the next begins: so of several keys that a block has filled, they are
    /// taken one after the other, as in Redis.
    pub(super) ready: VecDeque<Name>,
    /// Keys that are ready and locked by who made them so.
    unclaimed: Names,
    /// Keys that became ready while clients are paused.
    parked: Names,
}

/// Keys in the order in which they became ready, each once.
#[derive(Default)]
struct Names {
    list: Vec<Name>,
    known: HashSet<Name>,
}

impl Names {
    fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    fn add(&mut self, name: Name) {
        if self.known.insert(name) {
            self.list.push(name);
        }
    }

    /// Empties it.
    fn take(&mut self) -> Vec<Name> {
        std::mem::take(self).list
    }
}

impl ReadyKeys {
    /// No key is kept for anybody, whoever holds its lock.
    #[inline]
    pub fn is_idle(&self) -> bool {
        self.rounds_of.is_empty() && self.unclaimed.is_empty()
    }

    /// The same, and none goes on without its lock.
    pub fn are_still(&self) -> bool {
        self.is_idle() && self.ready.is_empty()
    }
}

fn claims(name: Name) -> Claims {
    Claims::one(lock_key(name.key_hash()), Mode::Exclusive)
}

impl Shard {
    /// A key has changed: if that makes it ready for somebody, it is kept for them.
    pub(in crate::shard) fn key_changed(&mut self, db: usize, hash: KeyHash) {
        let name = Name::new(db, hash);
        if !self.is_ready(name) {
            return;
        }
        if self.is_paused() {
            return self.transactions.ready_keys.parked.add(name);
        }
        match self.transactions.locks.try_acquire(&claims(name)) {
            Some(ticket) => self.begin_round(name, ticket),
            // Whoever has changed it holds it, and hands it on.
            None if self.transactions.locks.is_exclusive(lock_key(name.key_hash())) => {
                self.transactions.ready_keys.unclaimed.add(name)
            }
            // Its time has passed while others read it, who hand nothing on.
            None => self.queue_round(name),
        }
        self.set_lock_gate();
    }

    /// Waits for the lock of a key, to see then whether it is ready.
    fn queue_round(&mut self, name: Name) {
        self.acquire(&claims(name), Waiter::Round(name));
    }

    /// The keys of a database may all be others now.
    pub(in crate::shard) fn database_changed(&mut self, db: usize) {
        for name in self.transactions.waiters.in_database(db) {
            self.key_changed(name.db, name.key_hash());
        }
    }

    /// What the key of somebody who waits holds.
    fn kind_of(&self, name: Name) -> Option<Kind> {
        self.data
            .keyspace
            .peek(name.db, name.key_hash(), self.transactions.waiters.key(name)?, self.now_ms)
            .map(|(kind, _)| kind)
    }

    pub(super) fn is_ready(&self, name: Name) -> bool {
        let kind = self.kind_of(name);
        self.transactions.waiters.is_wanted(name, kind)
    }

    fn begin_round(&mut self, name: Name, ticket: Ticket) {
        if self.transactions.waiters.begin_round(name) {
            self.transactions.ready_keys.locks.insert(name, ticket);
            *self.transactions.ready_keys.rounds_of.entry(ticket).or_default() += 1;
            self.transactions.ready_keys.ready.push_back(name);
        }
    }

    /// Before a lock is released: keys that it covers and that are ready go to their waiters first. Whether there are any, so that the lock has
    /// to stay.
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

    /// Begins a round if the key is ready and its lock is held: now, or when a pause is over.
    fn offer_round(&mut self, name: Name, ticket: Ticket) {
        if !self.is_ready(name) {
            return;
        }
        if self.is_paused() {
            self.transactions.ready_keys.parked.add(name);
        } else {
            self.begin_round(name, ticket);
        }
    }

    /// The pause is over: what became ready meanwhile is served in turn with everybody else.
    pub(in crate::shard) fn unpark(&mut self) {
        for name in self.transactions.ready_keys.parked.take() {
            self.queue_round(name);
        }
    }

    /// The lock of a key is there that may be ready.
    pub(super) fn start_round(&mut self, name: Name, ticket: Ticket) {
        self.offer_round(name, ticket);
        if !self.transactions.ready_keys.rounds_of.contains_key(&ticket) {
            self.release_lock(ticket);
        }
    }

    /// Goes on with a round: the next waiter is served here, or offered the key, or the round is over.
    pub(super) fn go_on_with_round(&mut self, io: &mut ShardIo, name: Name) {
        if self.is_paused() {
            self.transactions.ready_keys.parked.add(name);
            self.transactions.waiters.break_off(name);
            return self.end_round(name);
        }
        let value = self
            .transactions
            .waiters
            .key(name)
            .and_then(|key| self.data.keyspace.peek(name.db, name.key_hash(), key, self.now_ms));
        let (kind, value) = value.map_or((None, Seen::Other), |(kind, value)| (Some(kind), Seen::of(value)));
        let Some(turn) = self.transactions.waiters.next_turn(name, kind, &value) else { return self.end_round(name) };
        if turn.waiter.core == self.id {
            return self.take_turn(io, Serving { turn, name, offer: None });
        }
        let readers = self.transactions.waiters.fellow_readers(name, turn, &value, READERS_A_VISIT);
        let Some(key) = self.transactions.waiters.key(name) else { return self.end_round(name) };
        let mut checkout = Box::new(CheckOut::of_one(turn.waiter.socket, name.db, name.key_hash(), key));
        self.lend(io, &mut checkout);
        let offer = ReadyKey { turn, readers, name, checkout, postponed: false };
        io.post(turn.waiter.core, Message::ReadyKey(Box::new(offer)));
    }

    fn end_round(&mut self, name: Name) {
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

    /// On the waiter's core: it is offered a key.
    pub(in crate::shard) fn on_ready_key(&mut self, io: &mut ShardIo, offer: Box<ReadyKey>) {
        let (turn, name) = (offer.turn, offer.name);
        self.take_turn(io, Serving { turn, name, offer: Some(offer) });
    }

    /// The waiter's command runs, once the other key that it may need is at hand too.
    fn take_turn(&mut self, io: &mut ShardIo, serving: Serving) {
        let Some((beside, key)) = self.wanted_beside(serving.turn) else { return self.serve_turn(io, serving, None) };
        let socket = serving.turn.waiter.socket;
        let checkout = Box::new(CheckOut::of_one(socket, beside.db, beside.key_hash(), &key));
        self.notify(io, self.slots.core_of(beside.slot), Notice::SecondKeyWanted(serving, checkout));
    }

    /// On the owner of the other key: locks it and hands it out, or refuses.
    pub(in crate::shard) fn hand_out_second_key(
        &mut self,
        io: &mut ShardIo,
        to: usize,
        serving: Serving,
        mut checkout: Box<CheckOut>,
    ) {
        checkout.ticket = self.transactions.locks.try_acquire(&checkout.claims);
        checkout.granted = checkout.ticket.is_some();
        if checkout.granted && to != self.id {
            self.lend(io, &mut checkout);
        }
        self.set_lock_gate();
        self.notify(io, to, Notice::SecondKey(serving, checkout));
    }

    /// The owner of the other key has answered.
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
            // It waits no more.
            None => self.give_back(io, serving),
        }
    }

    /// Runs the waiter's command, if it still waits, over what visits; then everything goes home.
    fn serve_turn(&mut self, io: &mut ShardIo, mut serving: Serving, mut beside: Option<(usize, Box<CheckOut>)>) {
        let here = self.id;
        let away = beside.as_mut().filter(|(owner, _)| *owner != here).map(|(_, checkout)| &mut **checkout);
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
            visitors.iter_mut().for_each(|checkout| checkout.leave(borrowed));
            let changes = borrowed.changes.take();
            visitors.iter_mut().for_each(|checkout| checkout.take_changes(&changes));
            self.data.absorb_borrowed_stats();
        }
        match beside {
            Some((owner, checkout)) if owner == here => self.on_check_in(io, checkout),
            Some((owner, checkout)) => io.post(owner, Message::CheckIn(checkout)),
            None => {}
        }
        self.give_back(io, serving);
    }

    /// The key goes back to its owner, and the round goes on.
    fn give_back(&mut self, io: &mut ShardIo, serving: Serving) {
        match serving.offer {
            Some(offer) => io.post(self.slots.core_of(serving.name.slot), Message::ReadyKeyBack(offer)),
            None => self.transactions.ready_keys.ready.push_front(serving.name),
        }
    }

    /// A transaction over all keys of its command serves the waiter. Until then the round has nobody else's turn, and no lock.
    fn postpone(&mut self, io: &mut ShardIo, serving: Serving, plan: Plan) {
        let Serving { turn, name, offer } = serving;
        match offer {
            Some(mut offer) => {
                offer.postponed = true;
                io.post(self.slots.core_of(name.slot), Message::ReadyKeyBack(offer));
            }
            None => self.end_round(name),
        }
        self.begin(io, plan, Work::Serve { turn, name });
    }

    /// On the owner: a postponed turn is over, and its transaction still holds the key's lock.
    pub(super) fn resume_round(&mut self, name: Name) {
        self.transactions.waiters.break_off(name);
        self.key_changed(name.db, name.key_hash());
    }

    /// On the owner: the key is back. If its waiter took the value, that one has left the queues before.
    pub(in crate::shard) fn on_ready_key_back(&mut self, io: &mut ShardIo, mut offer: ReadyKey) {
        offer.checkout.put_back(&mut self.data.keyspace);
        self.process_returned_changes(io, &offer.checkout);
        if offer.postponed {
            return self.end_round(offer.name);
        }
        self.transactions.ready_keys.ready.push_back(offer.name);
    }
}
