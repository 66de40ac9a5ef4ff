//! Lends this shard's keys to another shard, and takes them back with their change records.
//!
//! The keys are locked before they are lent: by a transaction (`cross_shard.rs`), by a round for blocked clients
//! (`ready_keys.rs`), or by a script that holds the whole node (`loans.rs`).

use crate::shard::ShardIo;
use crate::shard::data::key_changes::{ObservedKeys, has_key_change_hooks};
use crate::transaction::checkout::CheckOut;

impl ObservedKeys<'_> {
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
            self.process_key_changes(io, None);
        }
        self.tracking.lend_readers(checkout);
    }

    /// Takes lent keys back, runs the hooks for their changes, and releases their lock.
    pub(in crate::shard) fn on_check_in(&mut self, io: &mut ShardIo, mut checkout: Box<CheckOut>) {
        checkout.put_back(self.data.keyspace_mut());
        self.data.reply_gate_mut().note_returned(&checkout);
        if !checkout.changes.is_empty() {
            self.process_returned_changes(io, &checkout);
        }
        self.transactions.due_moves.on_check_in(&checkout);
        if let Some(name) = checkout.resumes {
            self.rounds().resume(name);
        }
        if let Some(ticket) = checkout.ticket {
            self.rounds().release_lock(ticket);
        }
    }
}
