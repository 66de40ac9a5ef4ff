//! Atomicity at work on one core: commands over several cores, MULTI, WATCH and blocking commands. The tables and state machines that these drive are in
//! [`crate::transaction`].
//!
//! Guarantee: commands and blocks are strictly serialisable wherever their keys are. Only this folder changes who holds or waits for a key.

pub mod blocking;
pub mod busy;
pub mod cross_core;
mod deferred;
pub mod multi;
mod put_off;
pub mod ready_keys;
pub mod watch;

use std::ops::Range;

use hashbrown::HashMap;

use crate::keyspace::KeyHash;
use crate::transaction::locks::{LockTable, Ticket};
use crate::transaction::waiters::{MovedQueue, WaiterTable};
use crate::transaction::watch::{MovedVersions, WatchTable};

#[derive(Default)]
pub struct Transactions {
    // As the owner of keys
    locks: LockTable<cross_core::Waiter>,
    /// The locks of scripts that have run for too long.
    busy: HashMap<Ticket, busy::ScriptKind>,
    deferred: deferred::Deferred,
    watches: WatchTable,
    waiters: WaiterTable,
    ready_keys: ready_keys::ReadyKeys,

    // For this core's clients
    under_way: cross_core::UnderWay,
    blocked: blocking::BlockedClients,
}

impl Transactions {
    #[inline]
    pub fn locks(&self) -> &LockTable<cross_core::Waiter> {
        &self.locks
    }

    pub fn watches(&self) -> &WatchTable {
        &self.watches
    }

    pub fn waiters(&self) -> &WaiterTable {
        &self.waiters
    }

    pub fn blocked(&self) -> &blocking::BlockedClients {
        &self.blocked
    }

    /// Nothing is under way but so many transactions.
    pub fn are_still(&self, but: usize) -> bool {
        self.under_way.are_still(but) && self.deferred.is_empty() && self.ready_keys.are_still()
    }

    /// EXEC fails for whoever watches this key.
    pub fn note_modified(&mut self, database: usize, hash: KeyHash) {
        self.watches.modified(database, hash);
    }

    /// The same for every key of a database.
    pub fn note_all_modified(&mut self, database: usize) {
        for hash in self.watches.in_database(database) {
            self.watches.modified(database, hash);
        }
    }

    /// Takes out who waits for or watches keys in slots that go to another core.
    pub fn take_slots(&mut self, slots: &Range<u16>) -> (Vec<MovedQueue>, MovedVersions) {
        (self.waiters.take_slots(slots), self.watches.take_slots(slots))
    }

    pub fn take_in(&mut self, queues: Vec<MovedQueue>, versions: MovedVersions) {
        self.waiters.take_in(queues);
        self.watches.take_in(versions);
    }
}
