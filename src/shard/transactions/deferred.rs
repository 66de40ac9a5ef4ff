//! Defers requests for all keys of a shard or of the node while a long script holds locks.
//!
//! No command overtakes a waiting request that it conflicts with. A DBSIZE, a SCAN or a snapshot that queued for a long
//! script's locks would therefore stall every client. It waits here instead, where it conflicts with nothing.
//!
//! Invariants
//! - A request is deferred only until the next long script ends or becomes busy, so a series of scripts cannot starve
//!   it.
//! - The primary's stream is never deferred, because reads on the replica depend on its place in the queues.

use super::cross_shard::{Job, Waiter, Work};
use crate::shard::{Shard, ShardIo};
use crate::transaction::locks::Claims;

#[derive(Default)]
pub(super) struct Deferred {
    /// Jobs that need all keys of this shard.
    jobs: Vec<(Claims, Job)>,
    /// Whether the requests in `InProgress::waiting_whole` have already waited for one long script.
    is_overdue: bool,
}

impl Deferred {
    pub(super) fn is_empty(&self) -> bool {
        self.jobs.is_empty()
    }
}

impl Shard {
    /// Whether the first request in line for the whole-node lock stays out of the lock queues for now.
    pub(super) fn defers_next_whole(&self) -> bool {
        let next = self.transactions.in_progress.waiting_whole.front();
        !self.transactions.deferred.is_overdue && next.is_some_and(|(_, work)| self.would_defer(work))
    }

    /// Whether a new request for the whole-node lock stays out of the lock queues, given that none is in line.
    pub(super) fn defers_new_whole(&mut self, work: &Work) -> bool {
        self.transactions.deferred.is_overdue = false;
        self.would_defer(work)
    }

    fn would_defer(&self, work: &Work) -> bool {
        self.env.shared.long_scripts.is_any_blocking() && self.can_refuse(work)
    }

    /// Queues a job for its locks, now or after a long script.
    pub(super) fn queue_or_defer(&mut self, claims: &Claims, job: Job) {
        if claims.whole().is_some() && self.env.shared.long_scripts.is_any_blocking() {
            self.transactions.deferred.jobs.push((claims.clone(), job));
        } else {
            self.acquire(claims, Waiter::Job(job));
        }
    }

    /// Lets all deferred requests queue for their locks.
    pub(in crate::shard) fn queue_deferred(&mut self, io: &mut ShardIo) {
        self.transactions.deferred.is_overdue = true;
        for (claims, job) in std::mem::take(&mut self.transactions.deferred.jobs) {
            self.acquire(&claims, Waiter::Job(job));
        }
        io.tick_again();
    }
}
