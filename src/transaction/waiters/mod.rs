//! The queues of blocked commands, kept per key on the shard that owns the key.
//!
//! Invariants
//! - A command appears once in the queue of each of its keys, in arrival order.
//! - A key has at most one *round* at a time. A round holds the key's lock and offers the key to its waiters in order,
//!   each at most once. After one waiter takes a value, later waiters get their turn in the same round.
//! - A read-only waiter leaves the value unchanged, so it may be served together with an earlier reader from the same
//!   shard.
//! - A round may continue without the lock while one waiter acquires another key that it needs. No other waiter gets a
//!   turn meanwhile.
//! - A queue exists only while it has waiters or an active round.
//!
//! The size is bounded by the blocked clients and the keys of their commands. Finding one waiter never scans all
//! waiters of a key or all keys of a waiter, because there may be a hundred thousand of either.
//!
//! Sans-I/O: knows nothing about locks, values or messages. Whether a key satisfies a waiter is an input.

use std::collections::BTreeMap;
use std::ops::{Bound, Range};
use std::sync::Arc;

use super::summary::LockSummary;
use crate::base::shrinking::{Map, Set};
use crate::commands::blocking::{ValueView, WakeCondition};
use crate::keyspace::{KeyHash, Kind};
use crate::runtime::SocketId;

#[cfg(test)]
mod tests;

/// The identifier of a key on this shard. Identifiers sort by slot first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyId {
    pub slot: u16,
    pub db: usize,
    pub hash: u64,
}

impl KeyId {
    pub fn new(db: usize, hash: KeyHash) -> KeyId {
        KeyId { db, slot: hash.slot, hash: hash.hash }
    }

    pub fn key_hash(self) -> KeyHash {
        KeyHash { slot: self.slot, hash: self.hash }
    }
}

/// The identifier of a blocked command: its client and a serial number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Waiter {
    pub shard: usize,
    pub socket: SocketId,
    /// A number that the client's shard never reuses.
    pub serial: u64,
}

/// A blocked command that is next to be served from a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Turn {
    pub waiter: Waiter,
    /// The index of the key among the command's arguments.
    pub argument: usize,
}

/// The condition that a blocked command waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct WaitCondition {
    pub kind: Kind,
    /// Whether the command is also served when the key is deleted or changes type.
    pub wakes_when_gone: bool,
    /// The further condition that a value of type `kind` must meet, such as having stream entries after a given ID.
    pub news: WakeCondition,
}

impl WaitCondition {
    /// Returns whether the blocked command should be woken when the key holds a value of type `kind`. `None` means that
    /// the key does not exist.
    fn is_met_by(&self, kind: Option<Kind>) -> bool {
        kind == Some(self.kind) || self.wakes_when_gone
    }

    /// Returns whether time alone can meet the condition.
    fn is_timed(&self) -> bool {
        matches!(self.news, WakeCondition::ForClaim(..))
    }

    /// Returns whether the waiter leaves the value unchanged.
    fn only_reads(&self) -> bool {
        matches!(self.news, WakeCondition::After(_))
    }
}

struct QueuedWaiter {
    turn: Turn,
    want: WaitCondition,
}

struct Queue {
    key: Box<[u8]>,
    /// The waiters, keyed by arrival number. Any of them may leave at any time. They are boxed because most queues have
    /// one, and a node of the map has room for eleven.
    waiting: BTreeMap<u64, Box<QueuedWaiter>>,
    /// While the key's waiters are being served, the arrival number of the last waiter that was offered the key. `None`
    /// at other times.
    round: Option<u64>,
    /// The arrival number from which all waiters have the same condition, as the workers of a job queue do.
    alike_from: u64,
}

impl Queue {
    /// Iterates over the waiters that arrived after `arrival`.
    fn after(&self, arrival: u64) -> impl Iterator<Item = (&u64, &QueuedWaiter)> {
        self.waiting.range((Bound::Excluded(arrival), Bound::Unbounded)).map(|(arrival, waiting)| (arrival, &**waiting))
    }

    /// Returns the first waiter after `arrival` whose condition passes `test`. Of those that are alike, it tests one.
    fn find_after(&self, arrival: u64, test: impl Fn(&WaitCondition) -> bool) -> Option<(u64, Turn)> {
        for (&arrival, waiting) in self.after(arrival) {
            if test(&waiting.want) {
                return Some((arrival, waiting.turn));
            }
            if arrival >= self.alike_from {
                break;
            }
        }
        None
    }

    fn has_waiter(&self, test: impl Fn(&WaitCondition) -> bool) -> bool {
        self.find_after(0, test).is_some()
    }
}

/// The queue of a key that is moving to another shard.
pub(crate) struct MovedQueue {
    name: KeyId,
    queue: Queue,
}

impl MovedQueue {
    pub(crate) fn name(&self) -> KeyId {
        self.name
    }
}

#[derive(Default)]
pub(crate) struct WaiterTable {
    queues: Map<KeyId, Queue>,
    /// For each waiter, the queues that it is in and its arrival number in each.
    positions: Map<Waiter, Vec<(KeyId, u64)>>,
    arrivals: u64,
    /// The keys whose queue has had a waiter with [`WakeCondition::ForClaim`] since [`Self::timed_keys`] last ran.
    timed: Set<KeyId>,
    /// Has a mark for each queue.
    summary: Arc<LockSummary>,
}

impl WaiterTable {
    pub(crate) fn with_summary(summary: Arc<LockSummary>) -> WaiterTable {
        WaiterTable { summary, ..WaiterTable::default() }
    }

    /// Returns whether no command is blocked and no key is in the middle of serving its waiters.
    pub(crate) fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    /// Returns the number of keys that have waiters.
    pub(crate) fn keys(&self) -> usize {
        self.queues.values().filter(|queue| !queue.waiting.is_empty()).count()
    }

    /// Returns the number of keys with a waiter that is also served when the key is deleted.
    pub(crate) fn keys_woken_by_deletion(&self) -> usize {
        let is_one = |queue: &&Queue| queue.has_waiter(|want| want.wakes_when_gone);
        self.queues.values().filter(is_one).count()
    }

    /// Queues a command for a key. All keys of one command must be added consecutively. If several arguments name the
    /// same key, the first one counts.
    pub(crate) fn wait(&mut self, name: KeyId, key: &[u8], turn: Turn, want: WaitCondition) {
        let fresh = || {
            self.summary.mark_awaited(name.hash, 1);
            Queue { key: key.into(), waiting: BTreeMap::new(), round: None, alike_from: 0 }
        };
        let queue = self.queues.entry(name).or_insert_with(fresh);
        // If the waiter is already in this queue, it is the last entry.
        if queue.waiting.last_key_value().is_some_and(|(_, last)| last.turn.waiter == turn.waiter) {
            return;
        }
        if want.is_timed() {
            self.timed.insert(name);
        }
        self.arrivals += 1;
        if queue.waiting.last_key_value().is_some_and(|(_, last)| last.want != want) {
            queue.alike_from = self.arrivals;
        }
        queue.waiting.insert(self.arrivals, Box::new(QueuedWaiter { turn, want }));
        self.positions.entry(turn.waiter).or_default().push((name, self.arrivals));
    }

    /// Removes a command from all its queues, after it was served or gave up.
    pub(crate) fn leave(&mut self, waiter: Waiter) {
        for (name, arrival) in self.positions.remove(&waiter).unwrap_or_default() {
            if let Some(queue) = self.queues.get_mut(&name) {
                queue.waiting.remove(&arrival);
                self.remove_if_unused(name);
            }
        }
    }

    /// Returns the key's name, if the key has a queue of blocked commands.
    pub(crate) fn key(&self, name: KeyId) -> Option<&[u8]> {
        self.queues.get(&name).map(|queue| &*queue.key)
    }

    /// Returns whether the key's waiters should be served. This is the case if they are not already being served and at
    /// least one of them accepts a value of type `kind`. `None` stands for a missing key.
    pub(crate) fn needs_serving_round(&self, name: KeyId, kind: Option<Kind>) -> bool {
        let wants = |queue: &Queue| queue.round.is_none() && queue.has_waiter(|want| want.is_met_by(kind));
        self.queues.get(&name).is_some_and(wants)
    }

    /// Returns whether the key's waiters are being served.
    pub(crate) fn has_round(&self, name: KeyId) -> bool {
        self.queues.get(&name).is_some_and(|queue| queue.round.is_some())
    }

    /// Returns the keys with a waiter whose condition time alone can meet.
    pub(crate) fn timed_keys(&mut self) -> Vec<KeyId> {
        let is_timed = |queue: &Queue| queue.has_waiter(WaitCondition::is_timed);
        self.timed.retain(|name| self.queues.get(name).is_some_and(is_timed));
        self.timed.iter().copied().collect()
    }

    /// Returns whether `value` meets the condition of such a waiter.
    pub(crate) fn has_due_waiter(&self, name: KeyId, value: &ValueView<'_>) -> bool {
        let waiters = self.queues.get(&name).into_iter().flat_map(|queue| queue.waiting.values());
        // The consumers of a group usually wait with the same condition, which is then evaluated once.
        let mut previous = None;
        let mut wants = waiters.map(|waiting| &waiting.want).filter(|want| want.is_timed());
        wants.any(|want| previous.replace(want) != Some(want) && want.news.is_met_by(value))
    }

    /// Returns all keys of a database that have a queue.
    pub(crate) fn in_database(&self, db: usize) -> Vec<KeyId> {
        self.queues.keys().filter(|name| name.db == db).copied().collect()
    }

    /// Starts a round, in which the key is offered to each of its blocked commands in arrival order. The caller must
    /// hold the key's lock. Returns false if the key has no waiters or a round is already in progress.
    pub(crate) fn begin_round(&mut self, name: KeyId) -> bool {
        let Some(queue) = self.queues.get_mut(&name).filter(|queue| queue.round.is_none()) else { return false };
        queue.round = Some(0);
        true
    }

    /// Returns the next blocked command to serve, given the key's current type and value. If there is none, returns
    /// `None` and stops serving the key.
    pub(crate) fn next_turn(&mut self, name: KeyId, kind: Option<Kind>, value: &ValueView<'_>) -> Option<Turn> {
        let is_worth_it = |want: &WaitCondition| want.is_met_by(kind) && want.news.is_met_by(value);
        let queue = self.queues.get_mut(&name)?;
        let next = queue.find_after(queue.round?, is_worth_it);
        queue.round = next.map(|(arrival, _)| arrival);
        self.remove_if_unused(name);
        next.map(|(_, turn)| turn)
    }

    /// Returns up to `limit` more waiters that can be served together with the current waiter. They must be read-only,
    /// belong to the same shard as the current waiter, and be satisfied by `value`. Returns none unless the current
    /// waiter is read-only too.
    pub(crate) fn batched_readers(&self, name: KeyId, turn: Turn, value: &ValueView<'_>, limit: usize) -> Vec<Turn> {
        let Some((queue, arrival)) = self.queues.get(&name).and_then(|queue| Some((queue, queue.round?))) else {
            return Vec::new();
        };
        if !queue.waiting.get(&arrival).is_some_and(|waiting| waiting.want.only_reads()) {
            return Vec::new();
        }
        let readers = queue.after(arrival).map(|(_, waiting)| waiting);
        let fellows =
            readers.filter(|waiting| waiting.turn.waiter.shard == turn.waiter.shard && waiting.want.only_reads());
        fellows.filter(|waiting| waiting.want.news.is_met_by(value)).map(|waiting| waiting.turn).take(limit).collect()
    }

    /// Stops serving the key's waiters, although some of them have not been offered the key yet.
    pub(crate) fn abort_round(&mut self, name: KeyId) {
        if let Some(queue) = self.queues.get_mut(&name) {
            queue.round = None;
            self.remove_if_unused(name);
        }
    }

    /// Removes and returns the wait queues of all keys in `slots`. None of these keys may be in the middle of serving
    /// its waiters.
    pub(crate) fn take_slots(&mut self, slots: &Range<u16>) -> Vec<MovedQueue> {
        let taken = self.queues.extract_if(|name, _| slots.contains(&name.slot));
        let taken: Vec<MovedQueue> = taken.into_iter().map(|(name, queue)| MovedQueue { name, queue }).collect();
        taken.iter().for_each(|moved| self.summary.mark_awaited(moved.name.hash, -1));
        if !taken.is_empty() {
            self.positions.retain(|_, places| {
                places.retain(|(name, _)| !slots.contains(&name.slot));
                !places.is_empty()
            });
        }
        taken
    }

    /// Adds queues from another shard, preserving the order of their waiters.
    pub(crate) fn insert_moved(&mut self, queues: Vec<MovedQueue>) {
        for MovedQueue { name, queue } in queues {
            for QueuedWaiter { turn, want } in queue.waiting.into_values().map(|waiting| *waiting) {
                self.wait(name, &queue.key, turn, want);
            }
        }
    }

    fn remove_if_unused(&mut self, name: KeyId) {
        if self.queues.get(&name).is_some_and(|queue| queue.waiting.is_empty() && queue.round.is_none()) {
            self.queues.remove(&name);
            self.summary.mark_awaited(name.hash, -1);
        }
    }
}
