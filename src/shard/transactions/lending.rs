//! Lends this shard's keys to another shard, and takes them back with their change records.
//!
//! The keys are locked before they are lent: by a transaction (`cross_shard.rs`), by a round for blocked clients
//! (`ready_keys.rs`), or by a script that holds the whole node (`loans.rs`).

use super::{Rounds, Transactions};
use crate::session::table::ClientTable;
use crate::shard::clients::pauses::Pauses;
use crate::shard::data::Data;
use crate::shard::data::key_changes::{ObservedKeys, has_key_change_hooks};
use crate::shard::pipeline::admission::Gates;
use crate::shard::pipeline::metrics::Metrics;
use crate::shard::push::pubsub::PubSub;
use crate::shard::push::tracking::Tracking;
use crate::shard::{Env, Shard, ShardIo};
use crate::transaction::checkout::CheckOut;

/// The owner's side of borrowed keys.
pub(in crate::shard) struct Lender<'a> {
    pub(super) env: &'a Env,
    pub(super) gates: &'a mut Gates,
    pub(super) data: &'a mut Data,
    pub(super) transactions: &'a mut Transactions,
    pub(super) clients: &'a mut ClientTable,
    pub(super) pauses: &'a Pauses,
    pub(super) pubsub: &'a mut PubSub,
    pub(super) tracking: &'a mut Tracking,
    pub(super) metrics: &'a mut Metrics,
}

impl Lender<'_> {
    /// Fills another shard's request to borrow keys with the keys' entries, and with the CLIENT TRACKING clients that
    /// have read them.
    pub(super) fn lend(&mut self, io: &mut ShardIo, checkout: &mut CheckOut) {
        checkout.collect(self.data.keyspace_mut(), self.env.now);
        checkout.has_hooks = has_key_change_hooks(self.env, self.transactions, self.tracking);
        checkout.has_recent_writes = self.data.may_have_recent_writes(self.env, &checkout.claims);
        if !self.tracking.table().is_empty() {
            self.lend_readers(io, checkout);
        }
    }

    /// Adds the tracking clients that have read the lent keys to `checkout` (a request to lock and borrow keys), so
    /// that the borrowing shard can send them invalidations.
    #[cold]
    fn lend_readers(&mut self, io: &mut ShardIo, checkout: &mut CheckOut) {
        // Process pending changes first. If a key has just expired, its readers are notified now and are not lent, so
        // the borrowing shard does not notify them again.
        if !self.data.keyspace().changes.is_empty() {
            self.observed_keys().process_key_changes(io, None);
        }
        self.tracking.lend_readers(checkout);
    }

    /// Takes lent keys back, runs the hooks for their changes, and releases their lock.
    pub(in crate::shard) fn on_check_in(&mut self, io: &mut ShardIo, mut checkout: Box<CheckOut>) {
        checkout.put_back(self.data.keyspace_mut());
        self.data.reply_gate_mut().note_returned(&checkout);
        if !checkout.changes.is_empty() {
            self.observed_keys().process_returned_changes(io, &checkout);
        }
        self.transactions.due_moves.on_check_in(&checkout);
        if let Some(name) = checkout.resumes {
            self.rounds().resume(name);
        }
        if let Some(ticket) = checkout.ticket {
            self.rounds().release_lock(ticket);
        }
    }

    #[inline]
    pub(super) fn observed_keys(&mut self) -> ObservedKeys<'_> {
        let Self { env, gates, data, transactions, clients, pauses, pubsub, tracking, metrics, .. } = self;
        ObservedKeys { env, gates, data, transactions, clients, pauses, pubsub, tracking, metrics }
    }

    #[inline]
    fn rounds(&mut self) -> Rounds<'_> {
        let counters = &mut self.metrics.stats.counters;
        Rounds::new(self.transactions, self.env, self.data.keyspace(), self.pauses, self.gates, counters)
    }
}

impl Shard {
    #[inline]
    pub(in crate::shard) fn lender(&mut self) -> Lender<'_> {
        let Shard { env, gates, data, transactions, clients, pauses, pubsub, tracking, metrics, .. } = self;
        Lender { env, gates, data, transactions, clients, pauses, pubsub, tracking, metrics }
    }
}
