//! Postpones work that was in flight when a client pause began: it waited for a lock, another shard or a key, and
//! became runnable during the pause.
//!
//! Invariants
//! - Nothing that propagates to replicas runs during a pause. It waits for the end, as if it had been sent during the
//!   pause.
//! - Postponed work holds no locks, so a role change does not wait for it. When it finally runs, the new role applies.
//! - One connection's commands for one shard stay in order. Commands after a postponed one are postponed too. All
//!   resume in their order of arrival on this shard, wherever they waited before, and ahead of later commands.
//!
//! The queue is bounded by the clients' limits on requests in flight, since they send no further writes once the pause
//! starts.

use std::collections::BTreeMap;

use hashbrown::HashSet;

use super::cross_shard::Work;
use crate::commands::traits::CombinedFlags;
use crate::runtime::SocketId;
use crate::session::batch::{Batch, Request};
use crate::shard::{Shard, ShardIo};
use crate::transaction::checkout::Parts;

/// Work that waits for a pause to end.
pub enum Postponed {
    /// Commands or a block from clients of shard `from`.
    Commands { from: usize, batch: Box<Batch> },
    /// A transaction's requests to each shard, and its work.
    Transaction { parts: Parts, work: Work },
}

/// All postponed work on one shard.
#[derive(Default)]
pub struct PostponedQueue {
    /// The work by arrival number, which is shared with this shard's lock requests.
    waiting: BTreeMap<u64, Postponed>,
    /// The connections that have postponed commands, with their shards.
    senders: HashSet<(usize, SocketId)>,
}

impl PostponedQueue {
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }
}

impl Shard {
    /// Returns whether a connection of shard `from` has postponed commands here.
    pub(in crate::shard) fn has_postponed(&self, from: usize, socket: SocketId) -> bool {
        self.transactions.in_progress.postponed.senders.contains(&(from, socket))
    }

    /// Returns whether otherwise runnable commands must wait for a pause to end.
    pub(in crate::shard) fn waits_for_pause(&self, from: usize, requests: &[Request]) -> bool {
        self.gates.paused
            && (self.traits_of(requests).may_propagate()
                || requests.iter().any(|request| self.has_postponed(from, request.origin.socket)))
    }

    /// Postpones a batch until the pause ends. `arrival` is its arrival number, if it has already waited for a lock.
    pub(in crate::shard) fn postpone_batch(&mut self, arrival: Option<u64>, from: usize, batch: Box<Batch>) {
        let arrival = arrival.unwrap_or_else(|| self.transactions.locks.next_arrival());
        let all = &mut self.transactions.in_progress.postponed;
        all.senders.extend(batch.requests.iter().map(|request| (from, request.origin.socket)));
        all.waiting.insert(arrival, Postponed::Commands { from, batch });
    }

    /// Postpones a ready transaction if it must wait for a pause to end, releasing its locks for a later retry. Returns
    /// whether it did.
    pub(super) fn postpone_transaction(&mut self, io: &mut ShardIo, number: usize) -> bool {
        let Some(work) = self.transactions.in_progress.take_work(number) else { return false };
        if !self.traits_of_work(&work).may_propagate() {
            self.transactions.in_progress.set_work(number, work);
            return false;
        }
        let parts = self.transactions.in_progress.parts_for_retry(number);
        let arrival = self.transactions.locks.next_arrival();
        self.transactions.in_progress.postponed.waiting.insert(arrival, Postponed::Transaction { parts, work });
        self.give_back_all(io, number);
        true
    }

    fn traits_of_work(&self, work: &Work) -> CombinedFlags {
        match work {
            Work::Command { batch, .. } => self.traits_of(&batch.requests),
            Work::Block { socket } => {
                let running = self.clients.get(*socket).and_then(|client| client.block.running.as_ref());
                running.map_or(CombinedFlags::default(), |running| running.traits)
            }
            Work::Serve { turn, .. } => match self.command_of_waiter(*turn) {
                Some(id) => CombinedFlags::of(self.env.commands.get(id)),
                None => CombinedFlags::default(),
            },
            // Its block has begun, and runs as a whole.
            Work::Step { .. } => CombinedFlags::default(),
            Work::Script(job) => job.traits(),
            Work::Task { traits, .. } => *traits,
        }
    }

    /// Resumes all postponed work once the pause is over.
    #[inline]
    pub(in crate::shard) fn resume_after_pause(&mut self, io: &mut ShardIo) {
        if !self.transactions.in_progress.postponed.is_empty() && !self.pauses.is_paused() {
            self.run_postponed(io);
        }
    }

    #[cold]
    fn run_postponed(&mut self, io: &mut ShardIo) {
        for waiting in std::mem::take(&mut self.transactions.in_progress.postponed).waiting.into_values() {
            match waiting {
                // Run directly. Held-back batches arrived later, as did those waiting for a client to read, so queueing
                // with them would reorder commands.
                Postponed::Commands { from, batch } => self.run_whole(io, from, batch),
                Postponed::Transaction { parts, work }
                    if parts.iter().any(|(_, part)| part.claims.whole().is_some()) =>
                {
                    self.transactions.in_progress.waiting_whole.push_back((parts, work));
                }
                Postponed::Transaction { parts, work } => drop(self.begin_queued(io, parts, work)),
            }
        }
        self.begin_next_whole_node(io);
    }
}
