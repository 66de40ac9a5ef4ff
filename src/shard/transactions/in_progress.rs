//! The transactions that this shard coordinates: their work, their check-outs (requests to lock and borrow keys), and
//! which of them are ready to run.
//!
//! Sends nothing. Its methods return the coordinator's [`Action`]s, which [`cross_shard`](super::cross_shard) executes.

use slab::Slab;

use super::due_moves::{hold_until_check_in, may_wake_move};
use super::runs::Run;
use crate::base::shrinking::Shrink;
use crate::commands::Error;
use crate::commands::traits::CombinedFlags;
use crate::keyspace::Change;
use crate::runtime::SocketId;
use crate::runtime::task::Sender;
use crate::session::batch::Batch;
use crate::shard::data::Data;
use crate::shard::push::tracking::Tracking;
use crate::shard::replication::Replication;
use crate::shard::sequenced::Bundle;
use crate::shard::{Env, scripts};
use crate::transaction::checkout::{CheckOut, KeyUse, Parts};
use crate::transaction::coordinator::{Action, Answer, Coordinator, ShardSet};
use crate::transaction::locks::Ticket;
use crate::transaction::waiters::{KeyId, Turn, Waiter};

/// The internal error for a transaction that may not wait and finds a key locked. Clients never see it.
const KEY_IS_LOCKED: Error = Error::text("TRYAGAIN a key is locked");

/// The work that runs once all locks are held.
pub(crate) enum Work {
    /// One command, in a batch of its own.
    Command { socket: SocketId, batch: Box<Batch> },
    /// The MULTI block of a client that has sent EXEC.
    Block { socket: SocketId },
    /// The next commands of a running MULTI block, whose keys must be fetched from other shards. The block already
    /// holds the locks.
    Step { socket: SocketId },
    /// A blocked command, such as BLMOVE, that could not be served at once because its second key was locked.
    Serve { turn: Turn, name: KeyId },
    /// A blocked read of streams that has waited for the credit for its reply.
    ServeDropped(Waiter),
    /// An async task, which receives the transaction's number and must end the transaction itself. `traits` holds the
    /// flags of the command that the task runs under the locks.
    Task { socket: SocketId, sender: Sender<Result<usize, Error>>, traits: CombinedFlags },
    /// A script, which ends the transaction itself.
    Script(Box<scripts::Job>),
    /// A sequenced command or block that found a key locked, and the client's later ones. The transaction ends when the
    /// first bundle has returned.
    Sequenced { socket: SocketId, bundles: Box<[Bundle; 2]> },
}

impl Work {
    /// Returns whether this work may fail with BUSY instead of waiting for a script.
    pub(super) fn can_be_refused(&self, replication: &Replication) -> bool {
        match self {
            Work::Command { socket, .. }
            | Work::Block { socket }
            | Work::Task { socket, .. }
            | Work::Sequenced { socket, .. } => !replication.is_applier(*socket),
            Work::Script(job) => !job.is_from_primary(),
            Work::Step { .. } | Work::Serve { .. } | Work::ServeDropped(_) => false,
        }
    }

    pub(super) fn is_script(&self) -> bool {
        matches!(self, Work::Script(_))
    }

    /// Returns the client whose disconnection cancels this work, if there is one.
    pub(super) fn client(&self) -> Option<SocketId> {
        match self {
            Work::Command { socket, .. } | Work::Block { socket } => Some(*socket),
            Work::Step { .. }
            | Work::Serve { .. }
            | Work::ServeDropped(_)
            | Work::Task { .. }
            | Work::Script(_)
            | Work::Sequenced { .. } => None,
        }
    }
}

/// A transaction coordinated by this shard.
struct Transaction {
    coordinator: Coordinator,
    /// The check-outs (requests to lock and borrow keys), in ascending shard order. An entry is `None` while the keys'
    /// shard has the request.
    parts: Vec<(usize, Option<Box<CheckOut>>)>,
    work: Option<Work>,
    /// The error that the transaction's work receives if the transaction ends without running.
    refusal: Option<Error>,
    /// Set if further commands may use the keys after `work`.
    run: Option<Run>,
    /// Whether the transaction asks several shards and has optional keys. It then gives up instead of waiting, and
    /// begins again without those keys, which it would keep from other clients.
    is_tentative: bool,
}

/// This shard's transactions, by number.
#[derive(Default)]
pub(crate) struct InProgress {
    slab: Slab<Transaction>,
    /// Transactions that hold all their locks and have not run yet.
    ready: Vec<usize>,
    /// The work of transactions that ended without their locks.
    refused: Vec<(Work, Error)>,
}

impl InProgress {
    pub(super) fn len(&self) -> usize {
        self.slab.len()
    }

    pub(super) fn shrink(&mut self) {
        self.slab.shrink_if_sparse();
        self.ready.shrink_if_sparse();
    }

    /// Adds a transaction. Returns its number and its first actions.
    pub(super) fn begin(&mut self, parts: Parts, work: Work, can_be_refused: bool) -> (usize, Vec<Action>) {
        let participants: ShardSet = parts.iter().map(|(shard, _)| *shard).collect();
        let is_tentative = parts.len() > 1 && parts.iter().any(|(_, part)| part.has_optional_keys());
        let mut parts: Vec<_> = parts.into_iter().map(|(shard, part)| (shard, Some(part))).collect();
        let mut actions = Vec::with_capacity(parts.len());
        let (coordinator, refusal) = match &work {
            Work::Script(job) if job.is_fetching() => {
                (Coordinator::start_without_waiting(participants, &mut actions), Some(KEY_IS_LOCKED))
            }
            _ if is_tentative => (Coordinator::start_without_waiting(participants, &mut actions), None),
            _ => (Coordinator::start(participants, &mut actions), None),
        };
        let entry = self.slab.vacant_entry();
        let number = entry.key();
        for part in parts.iter_mut().filter_map(|(_, part)| part.as_mut()) {
            part.transaction = number;
            part.can_be_refused = can_be_refused;
        }
        entry.insert(Transaction { coordinator, parts, work: Some(work), refusal, run: None, is_tentative });
        (number, actions)
    }

    /// Begins a transaction again with only its required keys, if it has given up because of optional ones. Returns its
    /// first actions.
    pub(super) fn retry_without_optional_keys(&mut self, number: usize) -> Option<Vec<Action>> {
        let Transaction { coordinator, parts, work, is_tentative, .. } = &mut self.slab[number];
        (std::mem::take(is_tentative) && work.is_some()).then(|| {
            parts.retain_mut(|(_, part)| part.as_mut().is_some_and(|part| part.keep_keys_up_to(0)));
            let mut actions = Vec::new();
            *coordinator = Coordinator::start(parts.iter().map(|(shard, _)| *shard).collect(), &mut actions);
            actions
        })
    }

    /// Records a shard's answer to a request to lock and borrow keys, and returns the next actions.
    pub(super) fn on_answer(&mut self, from: usize, checkout: Box<CheckOut>) -> Vec<Action> {
        let number = checkout.transaction;
        let answer = if checkout.granted { Answer::Granted } else { Answer::Refused };
        if checkout.refusal.is_some() {
            let transaction = &mut self.slab[number];
            transaction.refusal.clone_from(&checkout.refusal);
            transaction.coordinator.abort();
        }
        *self.part(number, from) = Some(checkout);
        let mut actions = Vec::new();
        self.slab[number].coordinator.answer(from, answer, &mut actions);
        actions
    }

    /// Returns the actions that give all of a transaction's borrowed keys back to their shards and release its locks.
    pub(super) fn check_in_all(&mut self, number: usize) -> Vec<Action> {
        let mut actions = Vec::new();
        self.slab[number].coordinator.on_commands_finished(&mut actions);
        actions
    }

    /// Aborts a client's transaction, unless it has run or its number was reused. Returns the shard on which it waits
    /// for a lock, if any.
    pub(super) fn abort(&mut self, number: usize, client: SocketId) -> Option<usize> {
        let transaction = self.slab.get_mut(number)?;
        if transaction.work.as_ref()?.client() != Some(client) {
            return None;
        }
        transaction.coordinator.abort();
        transaction.is_tentative = false;
        transaction.coordinator.waits_for()
    }

    /// Removes a transaction that is done. If it was refused, its work is queued with the error. Returns its run.
    pub(super) fn remove(&mut self, number: usize) -> Option<Run> {
        let Transaction { work, refusal, run, .. } = self.slab.remove(number);
        self.refused.extend(work.zip(refusal));
        run
    }

    // Runs

    pub(super) fn set_run(&mut self, number: usize, run: Run) {
        self.slab[number].run = Some(run);
    }

    pub(super) fn run(&mut self, number: usize) -> Option<&mut Run> {
        self.slab[number].run.as_mut()
    }

    pub(crate) fn is_run(&self, number: usize) -> bool {
        self.slab[number].run.is_some()
    }

    /// Returns whether a granted transaction is a run that holds a key for this use.
    pub(crate) fn run_holds(&self, env: &Env, number: usize, key: KeyUse<'_>) -> bool {
        let Transaction { parts, run, .. } = &self.slab[number];
        let owner = env.slots.shard_of(key.hash.slot);
        run.is_some()
            && parts.iter().any(|(shard, part)| *shard == owner && part.as_ref().is_some_and(|part| part.covers(key)))
    }

    pub(super) fn has_blocked_clients(&self, number: usize) -> bool {
        self.slab[number].parts.iter().any(|(_, part)| part.as_ref().is_some_and(|part| part.has_blocked_clients))
    }

    // Work that can resume

    #[inline]
    pub(super) fn has_runnable(&self) -> bool {
        !(self.ready.is_empty() && self.refused.is_empty())
    }

    pub(super) fn mark_ready(&mut self, number: usize) {
        self.ready.push(number);
    }

    pub(super) fn take_ready(&mut self) -> Vec<usize> {
        std::mem::take(&mut self.ready)
    }

    /// Queues work that fails before its transaction has begun.
    pub(super) fn refuse(&mut self, work: Work, error: Error) {
        self.refused.push((work, error));
    }

    pub(super) fn take_refused(&mut self) -> Vec<(Work, Error)> {
        std::mem::take(&mut self.refused)
    }

    /// Takes a transaction's work if it satisfies `predicate`.
    pub(super) fn take_work_if(&mut self, number: usize, predicate: impl FnOnce(&Work) -> bool) -> Option<Work> {
        self.slab[number].work.take_if(|work| predicate(work))
    }

    pub(super) fn take_work(&mut self, number: usize) -> Option<Work> {
        self.slab[number].work.take()
    }

    // Check-outs (requests to lock and borrow keys)

    /// Returns a transaction's check-out (its request to lock and borrow keys) for `shard`. The value is `None` while
    /// that shard has the request.
    pub(super) fn part(&mut self, number: usize, shard: usize) -> &mut Option<Box<CheckOut>> {
        let parts = &mut self.slab[number].parts;
        match parts.iter_mut().find(|(of, _)| *of == shard) {
            Some((_, part)) => part,
            None => unreachable!("shard {shard} has no part in the transaction"),
        }
    }

    /// Returns fresh copies of a transaction's requests to each shard, for a retry.
    pub(super) fn parts_for_retry(&self, number: usize) -> Parts {
        let again =
            |(shard, part): &(usize, Option<Box<CheckOut>>)| Some((*shard, Box::new(part.as_ref()?.for_retry())));
        self.slab[number].parts.iter().filter_map(again).collect()
    }

    /// Returns the locks that a transaction holds, with their shards.
    pub(crate) fn tickets_of(&self, number: usize) -> impl Iterator<Item = (usize, Ticket)> {
        self.slab[number].parts.iter().filter_map(|(shard, part)| Some((*shard, part.as_ref()?.ticket?)))
    }

    /// Records that a transaction's work has written nothing, so that later reads of its keys need not wait.
    pub(crate) fn mark_unchanged(&mut self, number: usize) {
        match self.run(number) {
            Some(run) => run.unchanged += 1,
            None => self.mark_parts_unchanged(number),
        }
    }

    pub(super) fn mark_parts_unchanged(&mut self, number: usize) {
        let parts = self.slab[number].parts.iter_mut().filter_map(|(_, part)| part.as_mut());
        parts.for_each(|part| part.is_unchanged = true);
    }

    /// Returns the client on whose behalf a transaction runs, with its shard.
    pub(super) fn author(&self, env: &Env, number: usize) -> Option<(usize, SocketId)> {
        let part = self.slab[number].parts.iter().find_map(|(_, part)| part.as_ref())?;
        Some((part.client_shard.unwrap_or(env.id), part.client))
    }

    /// Installs the entries borrowed from other shards. Returns whether a watched key has changed.
    pub(super) fn accept_borrowed(
        &mut self,
        env: &Env,
        data: &mut Data,
        tracking: &mut Tracking,
        number: usize,
    ) -> bool {
        let mut broken = false;
        for (shard, part) in &mut self.slab[number].parts {
            let Some(part) = part else { continue };
            broken |= part.watch_failed;
            if *shard != env.id {
                tracking.borrow_readers(part);
                part.visit(data.borrowed());
            }
        }
        broken
    }

    /// Records a change to a borrowed key, which its owner processes when the key is returned.
    pub(crate) fn note_for_owner(&mut self, env: &Env, number: usize, change: &Change, key: &[u8]) {
        let owner = env.slots.shard_of(change.hash.slot);
        // Without a key's lock, no client can begin to watch, await or track it, and the commands of a run do not.
        let may_gain_hooks = !self.is_run(number) || env.config.notify_keyspace_events.any();
        if let Some(part) = self.part(number, owner) {
            if part.has_hooks || may_gain_hooks {
                part.changes.push(change.db, change.hash, key, change.what);
            }
            if may_wake_move(env, change.hash, change.what) {
                hold_until_check_in(env, part);
            }
        }
    }

    /// Moves the borrowed entries back into the transaction's per-shard requests, ready to be returned to their owners.
    pub(super) fn reclaim_borrowed(&mut self, env: &Env, data: &mut Data, tracking: &mut Tracking, number: usize) {
        for (shard, part) in &mut self.slab[number].parts {
            if let Some(part) = part.as_mut().filter(|_| *shard != env.id) {
                tracking.return_readers(part);
                part.reclaim_entries(data.borrowed());
            }
        }
        data.end_borrowing();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::slots::SlotMap;
    use crate::transaction::checkout::Plan;
    use crate::transaction::locks::Mode;

    const CLIENT: SocketId = SocketId { index: 1, generation: 0 };

    /// Begins a MULTI block's transaction on a node with one shard, and takes its lock request.
    fn begin(all: &mut InProgress) -> (usize, Box<CheckOut>) {
        let mut plan = Plan::new(&SlotMap::even(1), CLIENT);
        plan.all_of(0, Mode::Exclusive);
        let (number, _) = all.begin(plan.into_parts(), Work::Block { socket: CLIENT }, true);
        (number, all.part(number, 0).take().unwrap())
    }

    #[test]
    fn a_granted_transaction_runs_and_checks_in() {
        let mut all = InProgress::default();
        let (number, mut checkout) = begin(&mut all);
        checkout.granted = true;
        assert!(matches!(all.on_answer(0, checkout)[..], [Action::Run]));
        assert!(all.take_work(number).is_some());
        assert!(matches!(all.check_in_all(number)[..], [Action::CheckIn(0), Action::Done]));
        all.remove(number);
        assert!(all.len() == 0 && !all.has_runnable());
    }

    #[test]
    fn a_refused_transaction_returns_its_work_with_the_error() {
        let mut all = InProgress::default();
        let (number, mut checkout) = begin(&mut all);
        checkout.refusal = Some(Error::Syntax);
        assert!(matches!(all.on_answer(0, checkout)[..], [Action::Done]));
        all.remove(number);
        assert!(matches!(all.take_refused()[..], [(Work::Block { .. }, Error::Syntax)]));
    }
}
