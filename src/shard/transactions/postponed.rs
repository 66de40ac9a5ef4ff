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

use super::blocked_clients::blocked_command_of;
use super::in_progress::Work;
use super::whole_node::WholeNodeLock;
use super::{Transactions, Transactor};
use crate::base::shrinking::Set;
use crate::base::swarm::rare_path;
use crate::commands::traits::CombinedFlags;
use crate::runtime::SocketId;
use crate::session::batch::{Batch, Request};
use crate::session::table::ClientTable;
use crate::shard::pipeline::admission::Gates;
use crate::shard::pipeline::admission::node_state::traits_of;
use crate::shard::{Env, Shard, ShardIo};
use crate::transaction::checkout::Parts;
use crate::transaction::waiters::Turn;

/// Work that waits for a pause to end.
enum Postponed {
    /// Commands or a MULTI block from clients of shard `from`.
    Commands { from: usize, batch: Box<Batch> },
    /// A transaction's requests to each shard, and its work.
    Transaction { parts: Parts, work: Work },
}

/// All postponed work on one shard.
#[derive(Default)]
pub(crate) struct PostponedQueue {
    /// The postponed work, by arrival number. The numbers come from the same sequence as this shard's lock requests.
    waiting: BTreeMap<u64, Postponed>,
    /// The connections that have postponed commands, with their shards.
    senders: Set<(usize, SocketId)>,
}

impl PostponedQueue {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Returns whether a connection of shard `from` has postponed commands here.
    pub(crate) fn has_commands_of(&self, from: usize, socket: SocketId) -> bool {
        self.senders.contains(&(from, socket))
    }

    /// Returns whether otherwise runnable commands must wait for a pause to end.
    #[inline]
    pub(crate) fn must_wait(&self, env: &Env, gates: &Gates, from: usize, requests: &[Request]) -> bool {
        gates.paused
            && (traits_of(env, requests).may_propagate()
                || requests.iter().any(|request| self.has_commands_of(from, request.origin.socket)))
    }

    /// Postpones a batch until the client pause ends. `arrival` is its place in the order of lock requests.
    pub(super) fn add_batch(&mut self, arrival: u64, from: usize, batch: Box<Batch>) {
        for request in &batch.requests {
            self.senders.insert((from, request.origin.socket));
        }
        self.waiting.insert(arrival, Postponed::Commands { from, batch });
    }
}

impl Transactor<'_> {
    /// Postpones a ready transaction if it must wait for a pause to end, releasing its locks for a later retry. Returns
    /// `None` if it may run now.
    pub(super) fn postpone_transaction(&mut self, io: &mut ShardIo, number: usize) -> Option<WholeNodeLock> {
        let Transactions { in_progress, locks, postponed, .. } = &mut *self.transactions;
        let may_propagate = |work: &Work| traits_of_work(self.env, self.clients, work).may_propagate();
        let work = in_progress.take_work_if(number, may_propagate)?;
        let parts = in_progress.parts_for_retry(number);
        postponed.waiting.insert(locks.next_arrival(), Postponed::Transaction { parts, work });
        let actions = in_progress.check_in_all(number);
        Some(self.execute_actions(io, number, actions))
    }
}

impl Shard {
    /// Resumes all postponed work once the pause is over.
    #[inline]
    pub(in crate::shard) fn resume_after_pause(&mut self, io: &mut ShardIo) {
        if !self.transactions.postponed.is_empty() && !self.pauses.is_paused() {
            self.run_postponed(io);
        }
    }

    #[cold]
    fn run_postponed(&mut self, io: &mut ShardIo) {
        rare_path!("commands resume after a pause");
        for waiting in std::mem::take(&mut self.transactions.postponed).waiting.into_values() {
            match waiting {
                // Run the batch directly instead of queueing it with those that backpressure holds back. They all
                // arrived later, including those of clients that are not reading, so queueing after them would reorder
                // commands.
                Postponed::Commands { from, batch } => self.run_as_unit(io, from, batch),
                Postponed::Transaction { parts, work }
                    if parts.iter().any(|(_, part)| part.claims.whole().is_some()) =>
                {
                    self.transactions.whole_node.push(parts, work);
                }
                Postponed::Transaction { parts, work } => drop(self.begin_queued(io, parts, work)),
            }
        }
        self.begin_next_whole_node(io);
    }
}

fn traits_of_work(env: &Env, clients: &ClientTable, work: &Work) -> CombinedFlags {
    match work {
        Work::Command { batch, .. } => traits_of(env, &batch.requests),
        Work::Block { socket } => {
            let running = clients.get(*socket).and_then(|client| client.block.running.as_ref());
            running.map_or(CombinedFlags::default(), |running| running.traits)
        }
        Work::Serve { turn: Turn { waiter, .. }, .. } | Work::ServeDropped(waiter) => {
            match blocked_command_of(clients, *waiter) {
                Some(blocked) => CombinedFlags::of(env.commands.get(blocked.command)),
                None => CombinedFlags::default(),
            }
        }
        // These commands belong to a MULTI block that has begun and must run to its end. Empty flags keep them from
        // being postponed.
        Work::Step { .. } => CombinedFlags::default(),
        // A bundle is checked when it takes its place.
        Work::Sequenced { .. } => CombinedFlags::default(),
        Work::Script(job) => job.traits(),
        Work::Task { traits, .. } => *traits,
    }
}
