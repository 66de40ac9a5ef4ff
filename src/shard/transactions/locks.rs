//! The locks of one shard: the lock table, the waiters that were granted their locks, and the locks of busy scripts.
//! `transaction/locks/mod.rs` decides which request is granted.
//!
//! Invariants
//! - `Gates::locks` is on exactly while the table is not idle.
//! - No lock is granted on a key that a bundle of sequenced commands has yet to use (`shard/sequenced/`).

use super::busy::BusyScript;
use crate::base::shrinking::{Map, Shrink};
use crate::commands::{Command, Outcome};
use crate::keyspace::Hasher;
use crate::observe::stats::Counters;
use crate::resp::Args;
use crate::session::batch::Batch;
use crate::shard::limits::BUSY_LOCKS;
use crate::shard::pipeline::admission::Gates;
use crate::shard::sequenced::Incoming;
use crate::shard::{Env, Shard, ShardIo};
use crate::transaction::checkout::{CheckOut, for_each_lock};
use crate::transaction::locks::{AcquireResult, Claims, LockTable, Ticket};
use crate::transaction::waiters::KeyId;

/// A closure that runs on a shard when its lock is granted or refused.
pub(super) type Job = Box<dyn FnOnce(&mut Shard, &mut ShardIo, Outcome)>;

/// A waiter for a lock on this shard.
pub(crate) enum Waiter {
    /// Commands that need a locked key, and the shard they came from. They run together once the lock is granted.
    Commands {
        from: usize,
        batch: Box<Batch>,
    },
    CheckOut {
        from: usize,
        checkout: Box<CheckOut>,
    },
    /// A rare operation to run under the lock.
    Job(Job),
    /// A key to be locked so that the clients blocked on it can be served.
    Round(KeyId),
    /// The removal of the keys in cluster slots that this node has lost.
    SlotRemoval,
}

impl Waiter {
    fn can_be_refused(&self) -> bool {
        match self {
            Waiter::Commands { batch, .. } => !batch.requests.iter().any(|request| request.origin.from_primary),
            Waiter::CheckOut { checkout, .. } => checkout.can_be_refused,
            Waiter::Job(_) => true,
            Waiter::Round(_) | Waiter::SlotRemoval => false,
        }
    }
}

#[derive(Default)]
pub(crate) struct Locks {
    table: LockTable<Waiter>,
    /// Waiters that were granted a lock and have not resumed yet.
    granted: Vec<(Ticket, Waiter)>,
    /// The lock tickets of waiting transaction requests, by requesting shard and transaction number, so that they can
    /// be cancelled.
    check_outs: Map<(usize, usize), Ticket>,
    /// The locks of busy scripts and of the work that waits for them. Such work may wait for several scripts.
    busy: Map<Ticket, Vec<BusyScript>>,
    /// Jobs that need all keys of this shard and wait for a long script to end. They stay outside the lock table, so
    /// that other commands do not queue after them. See [`whole_node`](super::whole_node).
    deferred: Vec<(Claims, Job)>,
    /// The bundles that have not run on this shard yet.
    pub(in crate::shard) incoming: Incoming,
    /// The requests that wait for bundles, each with the arrival number of its last one.
    delayed: Vec<(Ticket, u64)>,
}

impl Locks {
    pub(super) fn shrink(&mut self) {
        self.table.shrink();
        self.granted.shrink_if_sparse();
        self.delayed.shrink_if_sparse();
    }

    pub(super) fn new(table: LockTable<Waiter>, incoming: Incoming) -> Locks {
        Locks { table, incoming, ..Locks::default() }
    }

    #[inline]
    pub(crate) fn table(&self) -> &LockTable<Waiter> {
        &self.table
    }

    /// Returns whether a command with only local keys is free of lock conflicts.
    pub(crate) fn are_free(&self, command: &Command, args: &Args<'_>, hasher: &Hasher) -> bool {
        let mut free = true;
        for_each_lock(command, args, hasher, |key, mode| free = free && self.table.is_free(key, mode));
        free
    }

    /// Acquires locks now or later. In both cases the waiter resumes in [`Shard::run_granted`]. Returns the lock ticket
    /// only if the request has to wait.
    pub(crate) fn acquire(
        &mut self,
        gates: &mut Gates,
        counters: &mut Counters,
        claims: &Claims,
        waiter: Waiter,
    ) -> Option<Ticket> {
        let must_delay = |ticket, summary: &_| {
            self.incoming.last_conflict(summary).map(|arrival| self.delayed.push((ticket, arrival))).is_some()
        };
        let waits = match self.table.acquire_or_delay(claims, waiter, must_delay) {
            AcquireResult::Now(ticket, waiter) => {
                self.granted.push((ticket, waiter));
                None
            }
            AcquireResult::Later(ticket) => {
                counters.lock_waits += 1;
                Some(ticket)
            }
        };
        self.update_gate(gates);
        waits
    }

    /// Acquires locks only if they are free now.
    #[inline]
    pub(crate) fn try_acquire(&mut self, gates: &mut Gates, claims: &Claims) -> Option<Ticket> {
        let ticket = self.table.try_acquire(claims)?;
        if self.incoming.last_conflict(self.table.summary()).is_some() {
            self.table.release(ticket, &mut self.granted);
            return None;
        }
        self.update_gate(gates);
        Some(ticket)
    }

    /// Lets the requests proceed whose bundles have run.
    pub(in crate::shard) fn resume_after_bundles(&mut self) {
        for (ticket, _) in self.delayed.extract_if(.., |(_, arrival)| self.incoming.has_passed(*arrival)) {
            self.table.end_delay(ticket, &mut self.granted);
        }
    }

    /// Releases a lock at once. Unlike `Rounds::release_lock`, does not first serve the clients blocked on its keys.
    #[inline]
    pub(super) fn release(&mut self, gates: &mut Gates, ticket: Ticket) {
        self.table.release(ticket, &mut self.granted);
        self.update_gate(gates);
    }

    /// Withdraws a waiting request. Returns `None` if its lock was already granted, and the waiter is about to resume.
    pub(super) fn cancel(&mut self, gates: &mut Gates, ticket: Ticket) -> Option<Waiter> {
        let waiter = self.table.cancel(ticket, &mut self.granted);
        self.update_gate(gates);
        waiter
    }

    #[inline]
    fn update_gate(&self, gates: &mut Gates) {
        gates.locks = !self.table.is_idle();
    }

    /// Reserves a place in the order in which lock requests arrive.
    pub(super) fn next_arrival(&mut self) -> u64 {
        self.table.next_arrival()
    }

    #[inline]
    pub(super) fn has_granted(&self) -> bool {
        !self.granted.is_empty()
    }

    #[inline]
    pub(super) fn take_granted(&mut self) -> Vec<(Ticket, Waiter)> {
        std::mem::take(&mut self.granted)
    }

    // Check-outs (requests to lock and borrow keys) that wait

    /// Acquires, now or later, the locks that a transaction of shard `from` has requested.
    pub(super) fn queue_check_out(
        &mut self,
        gates: &mut Gates,
        counters: &mut Counters,
        from: usize,
        checkout: Box<CheckOut>,
    ) {
        // Clone the list of requested locks instead of taking it, because a client pause may make the transaction
        // request them again.
        let claims = checkout.claims.clone();
        let number = checkout.transaction;
        if let Some(ticket) = self.acquire(gates, counters, &claims, Waiter::CheckOut { from, checkout }) {
            self.check_outs.insert((from, number), ticket);
        }
    }

    /// Stops tracking a transaction's waiting lock request. Returns its lock ticket, or `None` if the request was not
    /// waiting.
    pub(super) fn forget_check_out(&mut self, from: usize, transaction: usize) -> Option<Ticket> {
        self.check_outs.remove(&(from, transaction))
    }

    // Jobs that wait for a long script

    /// Queues a job for its locks. If the job needs the whole shard while a long script holds locks, defers it until
    /// that script ends or becomes busy.
    pub(super) fn queue_or_defer(
        &mut self,
        env: &Env,
        gates: &mut Gates,
        counters: &mut Counters,
        claims: &Claims,
        job: Job,
    ) {
        if claims.whole().is_some() && env.shared.scripting.long.is_any_blocking() {
            self.deferred.push((claims.clone(), job));
        } else {
            self.acquire(gates, counters, claims, Waiter::Job(job));
        }
    }

    pub(super) fn queue_deferred(&mut self, gates: &mut Gates, counters: &mut Counters) {
        for (claims, job) in std::mem::take(&mut self.deferred) {
            self.acquire(gates, counters, &claims, Waiter::Job(job));
        }
    }

    pub(super) fn has_deferred(&self) -> bool {
        !self.deferred.is_empty()
    }

    // Locks of busy scripts

    /// Marks a lock as held by a busy script, until the lock is released or the script ends.
    pub(crate) fn mark_busy(&mut self, ticket: Ticket, script: &BusyScript) {
        add_mark(self.busy.entry(ticket).or_default(), script);
    }

    #[inline]
    pub(super) fn has_busy(&self) -> bool {
        !self.busy.is_empty()
    }

    /// Drops the busy marks of locks that have been released, and of scripts that have ended. Work that waited for a
    /// script holds its marked locks after the script has ended.
    pub(super) fn prune_busy(&mut self) {
        self.busy.retain(|ticket, scripts| {
            scripts.retain(BusyScript::is_running);
            !scripts.is_empty() && self.table.contains(*ticket)
        });
    }

    pub(super) fn busy(&self) -> Vec<(Ticket, BusyScript)> {
        self.busy.iter().flat_map(|(ticket, scripts)| scripts.iter().map(|script| (*ticket, script.clone()))).collect()
    }

    /// Returns the requests that are waiting for a busy script's lock and may be refused with BUSY.
    pub(super) fn refusable_waiters(&self, busy: Ticket) -> Vec<Ticket> {
        self.table
            .requests_blocked_by(busy)
            .filter(|(_, waiter)| waiter.can_be_refused())
            .map(|(ticket, _)| ticket)
            .collect()
    }

    /// Finds the requests that wait for a busy script's lock but cannot be refused, and marks them as busy too. Returns
    /// the transactions among them, as pairs of coordinating shard and transaction number.
    pub(super) fn propagate_busy(
        &mut self,
        io: &mut ShardIo,
        busy: Ticket,
        script: &BusyScript,
    ) -> Vec<(usize, usize)> {
        let mut stuck = Vec::new();
        for (ticket, waiter) in self.table.requests_blocked_by(busy).filter(|(_, waiter)| !waiter.can_be_refused()) {
            if self.busy.len() < BUSY_LOCKS && add_mark(self.busy.entry(ticket).or_default(), script) {
                io.tick_again();
                if let Waiter::CheckOut { from, checkout } = waiter {
                    stuck.push((*from, checkout.transaction));
                }
            }
        }
        stuck
    }
}

/// Adds `script` to the marks of a lock. Returns whether the mark is new.
fn add_mark(marks: &mut Vec<BusyScript>, script: &BusyScript) -> bool {
    let is_new = !marks.contains(script);
    if is_new {
        marks.push(script.clone());
    }
    is_new
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::shard::transactions::busy::ScriptKind;
    use crate::transaction::locks::Mode;

    #[test]
    fn a_release_grants_the_next_waiter_and_the_last_one_clears_the_gate() {
        let (mut locks, mut gates, mut counters) = (Locks::default(), Gates::default(), Counters::default());
        let all = Claims::all(Mode::Exclusive);
        let first = locks.try_acquire(&mut gates, &all).unwrap();
        let second = locks.acquire(&mut gates, &mut counters, &all, Waiter::SlotRemoval).unwrap();
        assert!(gates.locks && !locks.has_granted());
        assert_eq!(counters.lock_waits, 1);

        locks.release(&mut gates, first);
        assert!(matches!(locks.take_granted()[..], [(ticket, Waiter::SlotRemoval)] if ticket == second));
        assert!(gates.locks);
        locks.release(&mut gates, second);
        assert!(!gates.locks);
    }

    #[test]
    fn a_busy_lock_refuses_jobs_until_it_is_released() {
        let (mut locks, mut gates, mut counters) = (Locks::default(), Gates::default(), Counters::default());
        let all = Claims::all(Mode::Exclusive);
        let script = locks.try_acquire(&mut gates, &all).unwrap();
        let job = locks.acquire(&mut gates, &mut counters, &all, Waiter::Job(Box::new(|_, _, _| ()))).unwrap();
        locks.acquire(&mut gates, &mut counters, &all, Waiter::SlotRemoval);
        let token = Arc::default();
        locks.mark_busy(script, &BusyScript::new(ScriptKind::Eval, &token));
        assert_eq!(locks.refusable_waiters(script), [job]);

        locks.release(&mut gates, script);
        locks.prune_busy();
        assert!(!locks.has_busy());
    }

    #[test]
    fn a_lock_is_busy_until_its_last_script_ends() {
        for first_to_end in 0..2 {
            let (mut locks, mut tokens) = (Locks::default(), vec![Arc::new(()), Arc::new(())]);
            let ticket = locks.try_acquire(&mut Gates::default(), &Claims::all(Mode::Exclusive)).unwrap();
            tokens.iter().for_each(|token| locks.mark_busy(ticket, &BusyScript::new(ScriptKind::Eval, token)));
            tokens.remove(first_to_end);
            locks.prune_busy();
            assert!(locks.has_busy());
            tokens.clear();
            locks.prune_busy();
            assert!(!locks.has_busy());
        }
    }
}
