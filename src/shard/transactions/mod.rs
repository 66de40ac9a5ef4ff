//! Atomicity on one shard: cross-shard commands, MULTI, WATCH and blocking commands. The tables and state machines that
//! they drive are in [`crate::transaction`].
//!
//! Invariants
//! - Commands and blocks are strictly serialisable, wherever their keys are.
//! - Only this folder changes the holders of and waiters for a key.

pub mod blocking;
pub mod busy;
pub mod cross_shard;
mod deferred;
pub mod multi;
pub mod postponed;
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
    locks: LockTable<cross_shard::Waiter>,
    /// The locks of scripts that have run for too long.
    busy: HashMap<Ticket, busy::ScriptKind>,
    deferred: deferred::Deferred,
    watches: WatchTable,
    waiters: WaiterTable,
    ready_keys: ready_keys::ReadyKeys,

    // For this shard's clients
    in_progress: cross_shard::InProgress,
    blocked: blocking::BlockedClients,
}

impl Transactions {
    #[inline]
    pub fn locks(&self) -> &LockTable<cross_shard::Waiter> {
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

    /// Returns whether nothing is in progress except `allowed` transactions.
    pub fn is_idle_except(&self, allowed: usize) -> bool {
        self.in_progress.is_idle_except(allowed) && self.deferred.is_empty() && self.ready_keys.is_fully_idle()
    }

    /// Marks a key as modified, so that EXEC fails for the clients that watch it.
    pub fn note_modified(&mut self, database: usize, hash: KeyHash) {
        self.watches.modified(database, hash);
    }

    /// Marks every watched key of a database as modified.
    pub fn note_all_modified(&mut self, database: usize) {
        for hash in self.watches.in_database(database) {
            self.watches.modified(database, hash);
        }
    }

    /// Removes the waiters and watches for keys in slots that move to another shard.
    pub fn take_slots(&mut self, slots: &Range<u16>) -> (Vec<MovedQueue>, MovedVersions) {
        (self.waiters.take_slots(slots), self.watches.take_slots(slots))
    }

    pub fn insert_moved(&mut self, queues: Vec<MovedQueue>, versions: MovedVersions) {
        self.waiters.insert_moved(queues);
        self.watches.insert_moved(versions);
    }
}
