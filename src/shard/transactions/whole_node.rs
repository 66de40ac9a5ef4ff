//! The queue for the whole-node lock, and the deferral of requests for all keys while a long script holds locks.
//!
//! A shard's requests for the whole-node lock start one at a time, because thousands of them in every shard's lock
//! queue would stall all other clients.
//!
//! No command overtakes a waiting request that it conflicts with. A DBSIZE, a SCAN or a snapshot that queued for a long
//! script's locks would therefore stall every client. It is *deferred* instead: it waits outside the lock table, where
//! it conflicts with nothing. Requests for the whole node wait here, and jobs for a whole shard in
//! [`Locks`](super::locks::Locks).
//!
//! Invariants
//! - A request is deferred only until the next long script ends or becomes busy, so a series of scripts cannot starve
//!   it.
//! - Requests also wait here for the slow commands of other shards that began before the first of them arrived.
//! - The primary's stream is never deferred, because reads on the replica depend on its place in the queues.

use std::collections::VecDeque;

use super::Transactor;
use super::in_progress::Work;
use crate::commands::Error;
use crate::commands::traits::CombinedFlags;
use crate::runtime::SocketId;
use crate::runtime::task::Sender;
use crate::shard::replication::Replication;
use crate::shard::{Env, Shard, ShardIo};
use crate::transaction::checkout::{Parts, Plan};
use crate::transaction::locks::Mode;

/// This shard's requests for the whole-node lock.
#[derive(Default)]
pub(crate) struct WholeNodeQueue {
    current: Option<usize>,
    /// The requests that have not begun their transactions.
    waiting: VecDeque<(Parts, Work)>,
    /// Whether the waiting requests have already waited for one long script. If so, they are not deferred for another.
    is_overdue: bool,
    /// When a request last found the queue empty.
    since_ms: u64,
}

impl WholeNodeQueue {
    /// Returns this shard's transaction that holds, or is acquiring, the whole-node lock.
    pub(crate) fn current(&self) -> Option<usize> {
        self.current
    }

    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub(super) fn push(&mut self, parts: Parts, work: Work) {
        self.waiting.push_back((parts, work));
    }

    /// Records the end of a transaction. Returns whether that transaction held, or was acquiring, the whole-node lock.
    pub(super) fn on_done(&mut self, number: usize) -> bool {
        self.current.take_if(|current| *current == number).is_some()
    }

    /// Lets the waiting requests begin even while a long script runs.
    pub(super) fn stop_deferring(&mut self) {
        self.is_overdue = true;
    }

    /// Returns whether there is a waiting request that may begin now.
    #[inline]
    pub(super) fn can_begin_next(&self, env: &Env, replication: &Replication) -> bool {
        let Some((_, next)) = self.waiting.front() else { return false };
        self.current.is_none() && !self.defers(env, replication, next)
    }

    /// Returns whether a new request may begin without queueing.
    fn may_begin_without_queueing(&mut self, env: &Env, replication: &Replication, work: &Work) -> bool {
        if self.current.is_some() || self.has_waiting() {
            return false;
        }
        self.is_overdue = false;
        self.since_ms = env.now.steady_ms;
        !self.defers(env, replication, work)
    }

    fn defers(&self, env: &Env, replication: &Replication, work: &Work) -> bool {
        let would_wait = !self.is_overdue && env.shared.scripting.long.is_any_blocking()
            || env.slow_shards().any(|(_, since_ms)| since_ms < self.since_ms);
        would_wait && work.can_be_refused(replication)
    }

    /// Removes the waiting requests that can be refused, and passes their work to `refuse`.
    pub(super) fn refuse_waiting(&mut self, replication: &Replication, mut refuse: impl FnMut(Work)) {
        for (parts, work) in std::mem::take(&mut self.waiting) {
            if work.can_be_refused(replication) {
                refuse(work);
            } else {
                self.push(parts, work);
            }
        }
    }
}

/// Whether a step has ended this shard's whole-node transaction. [`Transactor`] cannot begin the next one, because that
/// may close a client. Its caller passes this to [`Shard::pass_on_whole_node`] instead.
#[must_use]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::shard) enum WholeNodeLock {
    Unchanged,
    Released,
}

impl WholeNodeLock {
    /// Discards the outcome of a step that cannot end a whole-node transaction. Such a transaction always waits for its
    /// locks, so it never ends while it requests them.
    #[inline]
    pub(in crate::shard) fn debug_assert_unchanged(self) {
        debug_assert_eq!(self, WholeNodeLock::Unchanged, "the whole-node lock is not passed on");
    }
}

impl Transactor<'_> {
    /// Locks all keys for an async task, on `shards`, which include the live ones. `sender` receives the transaction's
    /// number, with which the task must end the transaction.
    pub(in crate::shard) fn lock_all(
        &mut self,
        io: &mut ShardIo,
        shards: &[usize],
        author: SocketId,
        mode: Mode,
        traits: CombinedFlags,
        sender: Sender<Result<usize, Error>>,
    ) {
        let mut plan = Plan::new(&self.env.slots, author);
        plan.all_of_each(shards, mode);
        self.begin_whole_node(io, plan, Work::Task { socket: author, sender, traits });
    }

    /// Begins a whole-node transaction, or queues it after this shard's earlier ones. Returns its number if it has
    /// begun.
    pub(in crate::shard) fn begin_whole_node(&mut self, io: &mut ShardIo, plan: Plan, work: Work) -> Option<usize> {
        if !self.transactions.whole_node.may_begin_without_queueing(self.env, self.replication, &work) {
            self.transactions.whole_node.push(plan.into_parts(), work);
            return None;
        }
        self.transactions.whole_node.current = Some(self.begin_transaction(io, plan, work));
        self.transactions.whole_node.current
    }
}

impl Shard {
    /// Begins the next queued whole-node transaction if the previous one has just ended.
    #[inline]
    pub(in crate::shard) fn pass_on_whole_node(&mut self, io: &mut ShardIo, lock: WholeNodeLock) {
        if lock == WholeNodeLock::Released {
            self.begin_next_whole_node(io);
        }
    }

    /// Begins the next queued whole-node transaction, if none is in progress. A script that may not need the lock is
    /// left to [`Shard::retry_next_script`].
    pub(super) fn begin_next_whole_node(&mut self, io: &mut ShardIo) {
        while self.transactions.whole_node.can_begin_next(&self.env, &self.replication)
            && let Some((parts, work)) = self.transactions.whole_node.waiting.pop_front()
        {
            if matches!(&work, Work::Script(job) if job.may_retry()) {
                self.transactions.whole_node.waiting.push_front((parts, work));
                return io.tick_again();
            }
            self.transactions.whole_node.current = self.begin_queued(io, parts, work);
        }
    }

    /// Lets the script at the head of the queue try to run without the whole-node lock, because its only conflict may
    /// have been the previous holder of that lock. Otherwise a single whole-node lock would force every later script
    /// with undeclared keys to take that lock too, for as long as such scripts keep arriving.
    #[cold]
    pub(super) fn retry_next_script(&mut self, io: &mut ShardIo) {
        match self.transactions.whole_node.waiting.pop_front() {
            Some((_, Work::Script(job))) if job.may_retry() => self.retry_script(io, job),
            Some(other) => self.transactions.whole_node.waiting.push_front(other),
            None => {}
        }
        self.begin_next_whole_node(io);
    }
}
