//! Reserves keys for blocked clients. A *round* offers one key that has received data to the clients blocked on it.
//! This file decides when a round begins and ends, and which lock it runs under.
//!
//! Locks are released through this file, because a key that received data under a lock must first pass to a round.
//! [`ready_keys`](super::ready_keys) describes the rounds and serves their clients.

use std::collections::VecDeque;

use super::Transactions;
use super::due_moves::DueMoves;
use super::locks::{Locks, Waiter};
use crate::base::shrinking::{Map, Set};
use crate::keyspace::{KeyHash, Keyspace, Kind};
use crate::observe::stats::Counters;
use crate::shard::Env;
use crate::shard::pipeline::admission::Gates;
use crate::transaction::checkout::lock_key;
use crate::transaction::locks::{Claims, Mode, Ticket};
use crate::transaction::waiters::{KeyId, WaiterTable};

/// The rounds in progress on one shard. A round offers one ready key to the clients blocked on it, one at a time.
#[derive(Default)]
pub(super) struct ReadyKeys {
    /// For each key whose blocked clients are being served, the lock that is held meanwhile.
    locks: Map<KeyId, Ticket>,
    /// For each lock, the number of keys whose blocked clients are being served under it.
    rounds_of: Map<Ticket, usize>,
    /// The keys whose next blocked client can be served now. After a local client is served, the same key continues
    /// before the next one. Several keys filled by one MULTI block are thus drained one after the other, as in Redis.
    ready: VecDeque<KeyId>,
    /// Keys that have data for blocked clients, but are still locked by the transaction that wrote them.
    unclaimed: OrderedKeySet,
    /// Keys whose lock has been requested for a round.
    queued: Set<KeyId>,
    /// Keys that received data for blocked clients during a client pause.
    parked: OrderedKeySet,
}

/// A set of keys, in the order in which they became ready.
#[derive(Default)]
struct OrderedKeySet {
    list: Vec<KeyId>,
    known: Set<KeyId>,
}

impl OrderedKeySet {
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
    pub(super) fn is_idle(&self) -> bool {
        self.rounds_of.is_empty() && self.unclaimed.is_empty()
    }

    #[inline]
    pub(super) fn has_runnable(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Returns whether a key waits for the lock under which its round will run.
    pub(super) fn awaits_lock(&self, name: KeyId) -> bool {
        self.unclaimed.known.contains(&name) || self.queued.contains(&name)
    }

    /// Takes the next key whose blocked clients can be served now.
    pub(super) fn next_round(&mut self) -> Option<KeyId> {
        self.ready.pop_front()
    }

    /// Queues a key to serve its next blocked client before any other key does.
    pub(super) fn continue_first(&mut self, name: KeyId) {
        self.ready.push_front(name);
    }

    /// Queues a key to serve its next blocked client after all other queued keys.
    pub(super) fn continue_last(&mut self, name: KeyId) {
        self.ready.push_back(name);
    }
}

fn claims(name: KeyId) -> Claims {
    Claims::one(lock_key(name.key_hash()), Mode::Exclusive)
}

/// Borrows the parts of a shard that are needed to check whether a key is ready for blocked clients, and to lock it
/// while they are served.
pub(crate) struct Rounds<'a> {
    env: &'a Env,
    keyspace: &'a Keyspace,
    gates: &'a mut Gates,
    counters: &'a mut Counters,
    locks: &'a mut Locks,
    waiters: &'a mut WaiterTable,
    ready_keys: &'a mut ReadyKeys,
    due_moves: &'a mut DueMoves,
}

impl<'a> Rounds<'a> {
    #[inline]
    pub(crate) fn new(
        transactions: &'a mut Transactions,
        env: &'a Env,
        keyspace: &'a Keyspace,
        gates: &'a mut Gates,
        counters: &'a mut Counters,
    ) -> Rounds<'a> {
        let Transactions { locks, waiters, ready_keys, due_moves, .. } = transactions;
        Rounds { env, keyspace, gates, counters, locks, waiters, ready_keys, due_moves }
    }

    /// Locks a changed key for the clients blocked on it, if the change lets any of them be served.
    pub(crate) fn key_changed(&mut self, db: usize, hash: KeyHash) {
        let name = KeyId::new(db, hash);
        if !self.is_ready(name) {
            return;
        }
        if self.gates.paused {
            return self.ready_keys.parked.add(name);
        }
        self.due_moves.on_ready(self.env, name);
        match self.locks.try_acquire(self.gates, &claims(name)) {
            Some(ticket) => self.begin_round(name, ticket),
            // A bundle holds no lock that could pass to the blocked clients.
            None if self.locks.incoming.is_running_unlocked() => self.queue_round(name),
            // The writer still holds the lock, which passes to the blocked clients when the writer releases it.
            None if self.locks.table().is_exclusive(lock_key(name.key_hash())) => self.ready_keys.unclaimed.add(name),
            // The key expired under shared locks. Those cannot pass to the blocked clients, so request a new lock.
            None => self.queue_round(name),
        }
    }

    /// Requests a key's lock. Whether the key is ready for its blocked clients is checked once the lock is granted.
    fn queue_round(&mut self, name: KeyId) {
        self.ready_keys.queued.insert(name);
        self.locks.acquire(self.gates, self.counters, &claims(name), Waiter::Round(name));
    }

    /// Rechecks every awaited key of a database whose contents were replaced.
    pub(crate) fn database_changed(&mut self, db: usize) {
        for name in self.waiters.in_database(db) {
            self.key_changed(name.db, name.key_hash());
        }
    }

    /// Releases a lock, unless blocked clients must be served under it first.
    #[inline]
    pub(crate) fn release_lock(&mut self, ticket: Ticket) {
        if self.ready_keys.is_idle() || !self.claim_ready(ticket) {
            self.locks.release(self.gates, ticket);
        }
    }

    /// Returns the type of an awaited key's value.
    fn kind_of(&self, name: KeyId) -> Option<Kind> {
        self.keyspace
            .peek(name.db, name.key_hash(), self.waiters.key(name)?, self.env.now.unix_ms)
            .map(|(kind, _)| kind)
    }

    fn is_ready(&self, name: KeyId) -> bool {
        let kind = self.kind_of(name);
        self.waiters.needs_serving_round(name, kind)
    }

    fn begin_round(&mut self, name: KeyId, ticket: Ticket) {
        if self.waiters.begin_round(name) {
            self.ready_keys.locks.insert(name, ticket);
            *self.ready_keys.rounds_of.entry(ticket).or_default() += 1;
            self.ready_keys.ready.push_back(name);
        }
    }

    /// Starts serving the clients blocked on the ready keys of a lock that is about to be released. Returns whether any
    /// are being served, in which case the lock must be kept.
    fn claim_ready(&mut self, ticket: Ticket) -> bool {
        for name in self.ready_keys.unclaimed.take() {
            if !self.locks.table().holds_key_exclusively(ticket, lock_key(name.key_hash())) {
                self.ready_keys.unclaimed.add(name);
            } else {
                self.offer_round(name, ticket);
            }
        }
        self.ready_keys.rounds_of.contains_key(&ticket)
    }

    /// Starts serving the clients blocked on a locked key, if the key is ready. During a client pause, remembers the
    /// key for later instead.
    fn offer_round(&mut self, name: KeyId, ticket: Ticket) {
        if !self.is_ready(name) {
            return;
        }
        if self.gates.paused {
            self.ready_keys.parked.add(name);
        } else {
            self.begin_round(name, ticket);
        }
    }

    /// Requests the locks of the keys that received data during a client pause, so that their blocked clients can be
    /// served.
    pub(crate) fn unpark(&mut self) {
        for name in self.ready_keys.parked.take() {
            self.due_moves.on_ready(self.env, name);
            self.queue_round(name);
        }
    }

    /// Starts serving the clients blocked on a key whose lock was granted. Releases the lock if no client can be
    /// served.
    pub(super) fn on_lock_granted(&mut self, name: KeyId, ticket: Ticket) {
        self.ready_keys.queued.remove(&name);
        self.offer_round(name, ticket);
        if !self.ready_keys.rounds_of.contains_key(&ticket) {
            self.release_lock(ticket);
        }
    }

    /// Resumes serving a key's blocked clients after one of them was served by a transaction. That transaction still
    /// holds the key's lock.
    pub(super) fn resume(&mut self, name: KeyId) {
        self.waiters.abort_round(name);
        self.key_changed(name.db, name.key_hash());
    }

    /// Stops serving a key's blocked clients until the client pause ends.
    pub(super) fn park(&mut self, name: KeyId) {
        self.ready_keys.parked.add(name);
        self.waiters.abort_round(name);
    }

    /// Finishes serving a key's blocked clients, and releases the lock unless other keys are being served under it.
    /// Returns whether a lock was held for the key.
    pub(super) fn end(&mut self, name: KeyId) -> bool {
        let Some(ticket) = self.ready_keys.locks.remove(&name) else { return false };
        if let Some(rounds) = self.ready_keys.rounds_of.get_mut(&ticket) {
            *rounds -= 1;
            if *rounds == 0 {
                self.ready_keys.rounds_of.remove(&ticket);
                self.release_lock(ticket);
            }
        }
        true
    }
}
