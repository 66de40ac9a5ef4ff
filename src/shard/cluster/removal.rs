//! Removes all keys of slots, after they have moved to another node or for CLUSTER FLUSHSLOT.
//!
//! Invariants
//! - Each tick removes up to [`KEYS_REMOVED_PER_STEP`] keys while all keys of the shard are locked, so none is checked
//!   out.
//! - Replicas and the append-only file get one DEL per key, which every Redis version understands.
//! - The background removal is suspended while clients are paused, and holds no lock then.
//! - A step waits for a long script outside the lock queues, like other requests for all keys
//!   (`transactions/whole_node.rs`).
//! - If a slot accepts writes again before it is empty, the lock is kept until it is, so no later write is removed.
//!
//! Each shard logs which of its slots it is removing, so that a promoted replica can finish the removal
//! (`control/cluster/migration/inherited.rs`). It logs the end of a slot's removal under the lock, and therefore before
//! any later write to that slot.

use std::rc::Rc;
use std::sync::atomic::Ordering;

use tracing::info;

use super::ClusterPart;
use super::route::View;
use crate::cluster::migration::Note;
use crate::commands::{Error, options};
use crate::keyspace::EventClass;
use crate::resp::Out;
use crate::runtime::Core;
use crate::runtime::task::Sender;
use crate::shard::clients::pauses::Pauses;
use crate::shard::data::Data;
use crate::shard::limits::KEYS_REMOVED_PER_STEP;
use crate::shard::mesh::tasks::{SHUTTING_DOWN, TaskCall, ask_task};
use crate::shard::role::Role;
use crate::shard::transactions::Waiter;
use crate::shard::{Env, Shard, ShardIo, WritePauseReason};
use crate::slots::{SlotSet, implicit_slots};
use crate::transaction::locks::{Claims, Mode, Ticket};

/// The cost of looking up the keys of one slot, expressed as the number of key removals that take as long.
const KEYS_PER_LOOKUP: usize = 8;

/// How often a slot removal in progress is logged again, for replicas that have reconnected since.
const ANNOUNCE_INTERVAL_MS: u64 = 200;

/// The state of one shard's background removal.
#[derive(Default)]
pub(crate) struct Removal {
    state: State,
    /// The slots that may still have keys.
    pending: SlotSet,
    /// The slots that were logged as [`Note::Removing`] and not yet as [`Note::Removed`].
    announced: SlotSet,
    /// When the slots being removed are next logged again for replicas.
    announce_at_ms: u64,
    removed_keys: usize,
    /// The tasks to notify when no keys are left.
    waiting: Vec<Sender<()>>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum State {
    #[default]
    Idle,
    Unlocked,
    Locking,
    Locked(Ticket),
}

impl Removal {
    #[inline]
    pub(crate) fn is_running(&self) -> bool {
        self.state != State::Idle
    }

    /// Stores the ticket of the all-keys lock that was granted for the next removal step.
    pub(crate) fn on_lock(&mut self, io: &mut ShardIo, ticket: Ticket) {
        self.state = State::Locked(ticket);
        io.tick_again();
    }

    /// Logs the slots that this shard is still emptying, if any is new or [`ANNOUNCE_INTERVAL_MS`] has passed.
    ///
    /// Unlike the removal itself, this continues during CLIENT PAUSE. It stops only while the replication stream must
    /// not grow: during a failover, shutdown or DEBUG RELOAD.
    fn announce_pending(&mut self, env: &Env, pauses: &Pauses, data: &mut Data) {
        let is_held = |why| pauses.is_held_for(why);
        if env.role != Role::Primary
            || [WritePauseReason::Failover, WritePauseReason::Shutdown, WritePauseReason::Reload]
                .into_iter()
                .any(is_held)
        {
            return;
        }
        let own = self.pending.intersection(data.keyspace().slots());
        let is_due = self.announce_at_ms <= env.now.steady_ms || !own.difference(&self.announced).is_empty();
        if is_due && !own.is_empty() {
            self.announced = self.announced.union(&own);
            self.announce_at_ms = env.now.steady_ms + ANNOUNCE_INTERVAL_MS;
            data.log_slot_note(Note::Removing, &own);
        }
    }

    /// Logs the end of the removal for the announced slots that are empty.
    fn announce_removed(&mut self, data: &mut Data) {
        let removed = self.announced.difference(&self.pending);
        if !removed.is_empty() {
            self.announced = self.announced.difference(&removed);
            data.log_slot_note(Note::Removed, &removed);
        }
    }

    /// Returns the slots that are still being emptied but that clients may already write to.
    fn writable_pending_slots(&self, view: &View) -> SlotSet {
        self.pending.intersection(&view.writable)
    }

    /// Removes and logs a bounded number of keys, first from the slots that clients may write to. The caller holds
    /// the lock.
    fn step(&mut self, env: &Env, view: &View, data: &mut Data) {
        // Keep only the slots that this shard owns. This is safe because slots do not move between shards until the
        // removal ends.
        let own = self.pending.intersection(data.keyspace().slots());
        self.pending = if data.key_count() > 0 { own } else { SlotSet::default() };
        let writable = self.writable_pending_slots(view);
        let next = writable.iter().chain(self.pending.iter());
        let mut budget = KEYS_REMOVED_PER_STEP;
        for slot in next.take(KEYS_REMOVED_PER_STEP / KEYS_PER_LOOKUP).collect::<Vec<_>>() {
            let keys = data.remove_from_slot(slot, budget, env.now);
            data.log_deletions(&keys);
            self.removed_keys += keys.len();
            env.shared.counters.slot_keys_removed.fetch_add(keys.len() as u64, Ordering::Relaxed);
            budget -= keys.len();
            if budget == 0 {
                break;
            }
            self.pending.remove(slot);
        }
        self.announce_removed(data);
    }

    /// Ends a removal that has no keys left, and notifies the tasks that wait for it.
    fn finish(&mut self, shard: usize) {
        let Removal { removed_keys, waiting, .. } = std::mem::take(self);
        if removed_keys > 0 {
            info!("Shard {shard} has removed {removed_keys} keys of slots that this node does not serve.");
        }
        waiting.into_iter().for_each(|sender| sender.send(()));
    }
}

fn may_remove(env: &Env, pauses: &Pauses) -> bool {
    env.role == Role::Primary && !pauses.is_paused()
}

/// Removes the keys of these slots on all shards. The caller must hold no locks.
///
/// Returns once this and all earlier removals are complete and logged. It also returns if the node becomes a replica,
/// whose keys only its primary may remove.
pub(crate) async fn drop_slots(core: &Rc<Core<Shard>>, slots: SlotSet) {
    let ask = |to| {
        let slots = slots.clone();
        ask_task(core, to, move |core| async move {
            let (sender, done) = core.tasks.oneshot();
            core.with(|shard, io| {
                shard.cluster.removal.waiting.push(sender);
                shard.begin_removal(io, &slots);
            });
            done.await;
        })
    };
    for answer in (0..core.with(|shard, _| shard.env.shards())).map(ask).collect::<Vec<_>>() {
        answer.await;
    }
}

/// Waits until no removal of `slot` is in progress. The caller must hold no locks.
pub(crate) async fn await_removal(call: &TaskCall, slot: u16) {
    let is_pending = move |shard: &mut Shard, _: &mut ShardIo| shard.cluster.removal.pending.contains(slot);
    if call.on(call.slots().shard_of(slot), is_pending).await == Some(true) {
        drop_slots(&call.core, SlotSet::default()).await;
    }
}

/// `CLUSTER FLUSHSLOT slot [SYNC|ASYNC]`. It is atomic like FLUSHDB. Large values are freed in the background in both
/// modes.
pub(crate) async fn flush_slot(call: Rc<TaskCall>) -> Result<Out, Error> {
    let args = call.args();
    let slot = options::slot(args.get(2))?;
    if args.len() > 4 || args.len() == 4 && !args.is(3, "sync") && !args.is(3, "async") {
        return Err(Error::Syntax);
    }
    flush(&call, [slot].into_iter().collect()).await
}

/// Removes the keys of the `wanted` slots in steps, while the whole node is locked.
///
/// A node with implicit tags gets here through the stream or file of a cluster node. The slot of such a tag holds keys
/// of any of Redis's slots, so it is searched too, in one step.
pub(super) async fn flush(call: &TaskCall, wanted: SlotSet) -> Result<Out, Error> {
    let lock = call.lock_for_flush().await?;
    let author = call.sender;
    let mixed = implicit_slots();
    let mut slots = wanted.union(&mixed);
    let outcome = loop {
        let Some(first) = slots.iter().next() else { break call.ok() };
        let mut left = slots.clone();
        let wanted = wanted.clone();
        let mixed = mixed.clone();
        let step = move |shard: &mut Shard, io: &mut ShardIo| {
            let own = left.intersection(shard.data.keyspace().slots());
            let mut keys = Vec::new();
            let others = own.iter().filter(|slot| *slot != first);
            for slot in std::iter::once(first).chain(others).take(KEYS_REMOVED_PER_STEP / KEYS_PER_LOOKUP) {
                if mixed.contains(slot) {
                    keys.append(&mut shard.data.remove_by_cluster_slot(slot, &wanted, shard.env.now));
                    left.remove(slot);
                    break;
                }
                if shard.data.importing().contains(slot) {
                    shard.data.importing().fail_all(io);
                }
                let budget = KEYS_REMOVED_PER_STEP - keys.len();
                keys.append(&mut shard.data.remove_from_slot(slot, budget, shard.env.now));
                if keys.len() == KEYS_REMOVED_PER_STEP {
                    break;
                }
                left.remove(slot);
            }
            for (db, key) in &keys {
                shard.data.view(*db, shard.env.now, false).event(key, EventClass::Generic, "del");
            }
            shard.observed_keys().process_key_changes(io, Some(author));
            (keys, left)
        };
        let owner = call.slots().shard_of(first);
        let Some((keys, left)) = call.on(owner, step).await else { break Err(SHUTTING_DOWN) };
        call.here(|shard, _| shard.data.log_for_call(&mut shard.clients, call, |data| data.log_deletions(&keys)));
        slots = left;
        if !slots.is_empty() {
            call.core.tasks.turn().await;
        }
    };
    call.unlock(lock);
    outcome
}

impl ClusterPart {
    /// Returns whether clients may write to a slot that is still being removed.
    fn has_writable_pending_slots(&self) -> bool {
        !self.removal.writable_pending_slots(&self.view).is_empty()
    }
}

impl Shard {
    /// Starts removing this shard's keys of these slots.
    pub(in crate::shard) fn begin_removal(&mut self, io: &mut ShardIo, slots: &SlotSet) {
        self.cluster.hide_foreign_slots(&mut self.data, slots);
        let removal = &mut self.cluster.removal;
        let keyspace = self.data.keyspace();
        let added = slots.difference(&removal.pending).intersection(keyspace.slots());
        let count = |db| added.ranges().map(|range| keyspace.count_in_slots(db, range)).sum::<usize>();
        let found: usize = (0..keyspace.databases()).filter(|db| keyspace.len(*db) > 0).map(count).sum();
        self.env.shared.counters.slot_keys_found.fetch_add(found as u64, Ordering::Relaxed);
        removal.pending.extend(slots.iter());
        if removal.state == State::Idle {
            removal.state = State::Unlocked;
        }
        self.lock_for_removal();
        io.tick_again();
    }

    /// Requests the all-keys lock for the next slot removal step, ahead of all later commands. Call this whenever
    /// writes to a slot that is still being emptied may have become possible.
    pub(in crate::shard) fn lock_for_removal(&mut self) {
        if !self.env.shared.scripting.long.is_any_blocking() || self.cluster.has_writable_pending_slots() {
            self.queue_removal_step();
        }
    }

    /// Requests the all-keys lock for the next slot removal step, even if a long script holds keys.
    pub(in crate::shard) fn queue_removal_step(&mut self) {
        if self.cluster.removal.state == State::Unlocked && may_remove(&self.env, &self.pauses) {
            self.cluster.removal.state = State::Locking;
            self.transactions.locks.acquire(
                &mut self.gates,
                &mut self.metrics.stats.counters,
                &Claims::all(Mode::Exclusive),
                Waiter::SlotRemoval,
            );
        }
    }

    /// Advances the background removal. Called once per tick.
    #[cold]
    pub(in crate::shard) fn advance_removal(&mut self, io: &mut ShardIo) {
        let stays_replica = self.cluster.topology().primary.is_some() || self.env.config.group.is_some();
        if matches!(self.env.role, Role::Replica { .. }) && stays_replica {
            self.cluster.removal.pending = SlotSet::default();
        }
        self.cluster.removal.announce_pending(&self.env, &self.pauses, &mut self.data);
        if self.gates.writers_wait.is_none() {
            self.lock_for_removal();
            self.run_granted(io);
        }
        if let State::Locked(ticket) = self.cluster.removal.state {
            if may_remove(&self.env, &self.pauses) && self.gates.writers_wait.is_none() {
                self.cluster.removal.step(&self.env, &self.cluster.view, &mut self.data);
                self.observed_keys().process_key_changes(io, None);
                io.tick_again();
            }
            if !may_remove(&self.env, &self.pauses) || !self.cluster.has_writable_pending_slots() {
                self.cluster.removal.state = State::Unlocked;
                self.rounds().release_lock(ticket);
            }
        }
        if self.cluster.removal.state == State::Unlocked && self.cluster.removal.pending.is_empty() {
            self.cluster.removal.finish(self.env.id);
        } else if self.gates.writers_wait.is_some() {
            io.poll_soon();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::{Expiry, NewStr};
    use crate::slots::{SLOTS, slot_of};

    #[test]
    fn a_slot_stays_pending_until_a_step_finds_it_empty() {
        let env = Env::for_tests();
        let mut data = Data::new(0..SLOTS, &env.config, 7);
        for key in (0..=KEYS_REMOVED_PER_STEP).map(|n| format!("{{a}}{n}")).chain(["b".to_owned()]) {
            data.view(0, Default::default(), false).set_string(key.as_bytes(), NewStr::Int(1), Expiry::None);
        }
        let mut removal = Removal { pending: [slot_of(b"a")].into_iter().collect(), ..Removal::default() };
        for (keys_left, is_done) in [(2, false), (1, true)] {
            removal.step(&env, &View::default(), &mut data);
            assert_eq!((data.key_count(), removal.pending.is_empty()), (keys_left, is_done));
        }
    }
}
