//! Atomicity on one shard: cross-shard commands, MULTI, WATCH and blocking commands. The tables and state machines that
//! they drive are in [`crate::transaction`].
//!
//! | module | job |
//! |---|---|
//! | `locks` | the locks on this shard's keys, and their waiters |
//! | `in_progress` | the state of the transactions that this shard coordinates |
//! | `cross_shard` | borrows and returns keys, and runs the work that holds its locks |
//! | `lending` | lends this shard's keys, and takes them back |
//! | `runs`, `read_ahead` | lets several commands or scripts use one check-out in turn, and predicts their keys |
//! | `whole_node` | the queue for the whole-node lock |
//! | `loans`, `block_tables` | the tables that a script borrows under that lock, and that its block keeps |
//! | `multi`, `placement`, `growth` | MULTI and EXEC, where a MULTI block runs, and its waits for eviction |
//! | `watch` | WATCH and SWAPDB |
//! | `blocking`, `blocked_clients` | blocking commands and their timeouts, on the client's shard |
//! | `rounds`, `ready_keys` | reserves a ready key on its owner, and offers it to its blocked clients |
//! | `due_moves` | delays the commands after a push until the BLMOVEs that it wakes have run |
//! | `postponed` | work that waits for a client pause to end |
//! | `busy` | BUSY errors for work that waits for a long script |
//!
//! [`Transactions`] owns the state. The views [`Transactor`] and [`Rounds`] change it and other parts, and only queue
//! the work that can continue. [`Shard`] runs it.
//!
//! Invariants
//! - Commands and MULTI blocks are strictly serialisable, wherever their keys are.
//! - Only this folder changes the holders of and waiters for a key.

mod block_tables;
mod blocked_clients;
pub(super) mod blocking;
pub(super) mod busy;
mod cross_shard;
mod due_moves;
mod growth;
mod in_progress;
mod lending;
pub(super) mod loans;
mod locks;
pub(super) mod multi;
mod placement;
mod postponed;
mod read_ahead;
pub(super) mod ready_keys;
mod rounds;
mod runs;
pub(super) mod watch;
mod whole_node;

use std::ops::Range;

pub(super) use cross_shard::Transactor;
pub(super) use in_progress::{InProgress, Work};
pub(super) use locks::{Locks, Waiter};
pub(super) use rounds::Rounds;

use super::pipeline::admission::Gates;
use super::sequenced::Incoming;
use super::{Shard, Shared};
use crate::keyspace::{KeyHash, Keyspace};
use crate::observe::stats::Counters;
use crate::runtime::ExecutorId;
use crate::session::batch::Batch;
use crate::transaction::locks::LockTable;
use crate::transaction::waiters::{MovedQueue, WaiterTable};
use crate::transaction::watch::{MovedVersions, WatchTable};

#[derive(Default)]
pub(super) struct Transactions {
    // State for the keys that this shard owns
    pub locks: Locks,
    watches: WatchTable,
    waiters: WaiterTable,
    ready_keys: rounds::ReadyKeys,

    // State for this shard's clients
    pub in_progress: InProgress,
    pub runs: runs::Runs,
    pub whole_node: whole_node::WholeNodeQueue,
    /// The tables that the MULTI block with the whole-node lock keeps between its scripts.
    pub block_loans: loans::Loans,
    pub blocked: blocked_clients::BlockedClients,

    // State for both this shard's keys and its clients
    pub postponed: postponed::PostponedQueue,
    due_moves: due_moves::DueMoves,
}

impl Transactions {
    pub(super) fn new(shard: ExecutorId, shared: &Shared) -> Transactions {
        let own = shared.of(shard);
        let table = LockTable::with_summary(own.lock_summary.clone());
        Transactions {
            locks: Locks::new(table, Incoming::new(shard, own.bundles.clone())),
            waiters: WaiterTable::with_summary(own.lock_summary.clone()),
            ..Transactions::default()
        }
    }

    /// Frees the room of transactions that have ended. Part of housekeeping.
    pub(super) fn shrink(&mut self) {
        self.locks.shrink();
        self.in_progress.shrink();
    }

    /// Returns the lock table, for queries.
    #[inline]
    pub(super) fn lock_table(&self) -> &LockTable<Waiter> {
        self.locks.table()
    }

    pub(super) fn watches(&self) -> &WatchTable {
        &self.watches
    }

    pub(super) fn waiters(&self) -> &WaiterTable {
        &self.waiters
    }

    pub(super) fn blocked(&self) -> &blocked_clients::BlockedClients {
        &self.blocked
    }

    /// Returns whether exactly `allowed` transactions, and no other work, are in progress.
    pub(super) fn is_idle_except(&self, allowed: usize) -> bool {
        self.in_progress.len() == allowed
            && !self.has_runnable()
            && self.postponed.is_empty()
            && !self.whole_node.has_waiting()
            && !self.locks.has_deferred()
            && self.ready_keys.is_idle()
    }

    /// Returns whether any work can resume: a granted lock request, a transaction, or the serving of blocked clients.
    #[inline]
    fn has_runnable(&self) -> bool {
        self.locks.has_granted()
            || self.in_progress.has_runnable()
            || self.runs.has_runnable()
            || self.ready_keys.has_runnable()
    }

    /// Returns whether a request for the whole-node lock waits outside the lock table.
    pub(super) fn awaits_whole_node(&self) -> bool {
        self.whole_node.has_waiting()
    }

    /// Postpones a batch until the client pause ends. The batch must not have requested any lock.
    pub(super) fn postpone_batch(&mut self, from: usize, batch: Box<Batch>) {
        self.postponed.add_batch(self.locks.next_arrival(), from, batch);
    }

    /// Lets the requests for all keys, which were held outside the lock table while a long script ran, queue for their
    /// locks.
    pub(super) fn queue_deferred(&mut self, gates: &mut Gates, counters: &mut Counters) {
        self.whole_node.stop_deferring();
        self.locks.queue_deferred(gates, counters);
    }

    /// Marks the watched keys of a database that is being flushed or swapped as modified. Only keys that exist before
    /// or after the operation are marked.
    pub(super) fn touch_watched_keys(&mut self, keyspace: &Keyspace, db: usize, other: Option<usize>) {
        for hash in self.watches.in_database(db) {
            let there = |db: usize| keyspace.has_hash(db, hash);
            if there(db) || other.is_some_and(there) {
                self.watches.mark_modified(db, hash);
            }
        }
    }

    /// Marks a key as modified, so that EXEC fails for the clients that watch it.
    pub(super) fn note_modified(&mut self, database: usize, hash: KeyHash) {
        self.watches.mark_modified(database, hash);
    }

    /// Marks every watched key of a database as modified.
    pub(super) fn note_all_modified(&mut self, database: usize) {
        for hash in self.watches.in_database(database) {
            self.watches.mark_modified(database, hash);
        }
    }

    /// Removes the waiters and watches for keys in slots that move to another shard.
    pub(super) fn take_slots(&mut self, slots: &Range<u16>) -> (Vec<MovedQueue>, MovedVersions) {
        (self.waiters.take_slots(slots), self.watches.take_slots(slots))
    }

    pub(super) fn insert_moved(&mut self, queues: Vec<MovedQueue>, versions: MovedVersions) {
        self.waiters.insert_moved(queues);
        self.watches.insert_moved(versions);
    }
}

impl Shard {
    /// Returns a view of the shard that can release locks and reserve keys for blocked clients.
    #[inline]
    pub(super) fn rounds(&mut self) -> Rounds<'_> {
        let counters = &mut self.metrics.stats.counters;
        Rounds::new(&mut self.transactions, &self.env, self.data.keyspace(), &mut self.gates, counters)
    }
}
