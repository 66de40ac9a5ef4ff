//! Who waits for which keys: the queues of blocked commands on the core that owns the keys.
//!
//! Invariants
//! - a command stands once in the queue of each of its keys, behind all that came before it
//! - a key has at most one *round* at a time: its waiters are offered the key one after another, each at most once a round, while
//!   its lock is held for the round. What waits behind one that took the value gets its chance in the same round
//! - who only reads the value leaves it as it was, and so may be served with one of its core that stands before it
//! - a round may go on without the lock while one waiter gets hold of another key that it needs; nobody else has a turn meanwhile
//! - a queue exists only while somebody waits in it or its round is on
//!
//! Bounded by the blocked clients and the keys of their commands. Nothing here looks through all waiters of a key, or all keys of a waiter, for one of
//! them: there may be a hundred thousand of either.
//!
//! Sans-I/O: knows nothing of locks, values or messages. Whether a key has what a waiter wants is an input.

use std::collections::BTreeMap;
use std::ops::{Bound, Range};

use hashbrown::HashMap;

use crate::commands::blocking::{News, Seen};
use crate::keyspace::{KeyHash, Kind};
use crate::runtime::SocketId;

#[cfg(test)]
mod tests;

/// A key of this core. Names are ordered by slot first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Name {
    pub slot: u16,
    pub db: usize,
    pub hash: u64,
}

impl Name {
    pub fn new(db: usize, hash: KeyHash) -> Name {
        Name { db, slot: hash.slot, hash: hash.hash }
    }

    pub fn key_hash(self) -> KeyHash {
        KeyHash { slot: self.slot, hash: self.hash }
    }
}

/// A blocked command: its client, and which of the commands it has blocked with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Waiter {
    pub core: usize,
    pub socket: SocketId,
    /// Never used twice by a core.
    pub serial: u64,
}

/// A waiter whose turn it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Turn {
    pub waiter: Waiter,
    /// Which argument of its command the key is.
    pub argument: usize,
}

/// What a command waits for a key to be.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Want {
    pub kind: Kind,
    /// It is served, too, when the key is gone or holds another type.
    pub wakes_when_gone: bool,
    /// What a value of that kind must have.
    pub news: News,
}

impl Want {
    /// Whether a key that holds a value of this kind, or none, is worth a turn.
    fn is_met_by(&self, kind: Option<Kind>) -> bool {
        kind == Some(self.kind) || self.wakes_when_gone
    }

    /// Whether it leaves the value as it is.
    fn only_reads(&self) -> bool {
        matches!(self.news, News::After(_))
    }
}

struct Waiting {
    turn: Turn,
    want: Want,
}

struct Queue {
    key: Box<[u8]>,
    /// By arrival. Any of them may go at any time.
    waiting: BTreeMap<u64, Waiting>,
    /// A round is on, and all that arrived up to here have had their turn.
    round: Option<u64>,
}

impl Queue {
    /// Those that arrived after this one.
    fn behind(&self, arrival: u64) -> impl Iterator<Item = (&u64, &Waiting)> {
        self.waiting.range((Bound::Excluded(arrival), Bound::Unbounded))
    }
}

/// The queue of a key that has got another core.
pub struct MovedQueue {
    name: Name,
    queue: Queue,
}

impl MovedQueue {
    pub fn name(&self) -> Name {
        self.name
    }
}

#[derive(Default)]
pub struct WaiterTable {
    queues: HashMap<Name, Queue>,
    /// In which queues a waiter stands, and its arrival in each.
    places: HashMap<Waiter, Vec<(Name, u64)>>,
    arrivals: u64,
}

impl WaiterTable {
    /// Nobody waits and no round is on.
    pub fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    /// Keys that somebody waits for.
    pub fn keys(&self) -> usize {
        self.queues.values().filter(|queue| !queue.waiting.is_empty()).count()
    }

    /// Those of them that somebody waits for who is served as well when the key is gone.
    pub fn keys_to_go(&self) -> usize {
        let is_one = |queue: &&Queue| queue.waiting.values().any(|waiting| waiting.want.wakes_when_gone);
        self.queues.values().filter(is_one).count()
    }

    /// A command waits for a key. Nobody else's is entered among the keys of one command. The first of several arguments that name the key counts.
    pub fn wait(&mut self, name: Name, key: &[u8], turn: Turn, want: Want) {
        let fresh = || Queue { key: key.into(), waiting: BTreeMap::new(), round: None };
        let queue = self.queues.entry(name).or_insert_with(fresh);
        // Whoever stands here already stands last.
        if queue.waiting.last_key_value().is_some_and(|(_, last)| last.turn.waiter == turn.waiter) {
            return;
        }
        self.arrivals += 1;
        queue.waiting.insert(self.arrivals, Waiting { turn, want });
        self.places.entry(turn.waiter).or_default().push((name, self.arrivals));
    }

    /// A command waits no more: it was served, or gave up.
    pub fn leave(&mut self, waiter: Waiter) {
        for (name, arrival) in self.places.remove(&waiter).unwrap_or_default() {
            if let Some(queue) = self.queues.get_mut(&name) {
                queue.waiting.remove(&arrival);
                self.tidy(name);
            }
        }
    }

    /// The key of this name, if anybody waits for it or its round is on.
    pub fn key(&self, name: Name) -> Option<&[u8]> {
        self.queues.get(&name).map(|queue| &*queue.key)
    }

    /// Whether anybody waits for a value of this kind, or for there to be none, and no round is on that will see to it.
    pub fn is_wanted(&self, name: Name, kind: Option<Kind>) -> bool {
        let wants =
            |queue: &Queue| queue.round.is_none() && queue.waiting.values().any(|waiting| waiting.want.is_met_by(kind));
        self.queues.get(&name).is_some_and(wants)
    }

    /// The names of all keys of a database that somebody waits for.
    pub fn in_database(&self, db: usize) -> Vec<Name> {
        self.queues.keys().filter(|name| name.db == db).copied().collect()
    }

    /// Begins a round, with the lock of the key held. `false`: nobody waits, or one is on.
    pub fn begin_round(&mut self, name: Name) -> bool {
        let Some(queue) = self.queues.get_mut(&name).filter(|queue| queue.round.is_none()) else { return false };
        queue.round = Some(0);
        true
    }

    /// Whose turn is next, now that the key holds this value of this kind, or none. `None` ends the round.
    pub fn next_turn(&mut self, name: Name, kind: Option<Kind>, value: &Seen<'_>) -> Option<Turn> {
        let is_worth_it = |want: &Want| want.is_met_by(kind) && want.news.is_in(value);
        let queue = self.queues.get_mut(&name)?;
        let next = queue.behind(queue.round?).find(|(_, next)| is_worth_it(&next.want));
        let next = next.map(|(arrival, next)| (*arrival, next.turn));
        queue.round = next.map(|(arrival, _)| arrival);
        self.tidy(name);
        next.map(|(_, turn)| turn)
    }

    /// Who can be served together with the one whose turn it is, as all of them only read: some of the same core that have news, up to `most`.
    pub fn fellow_readers(&self, name: Name, turn: Turn, value: &Seen<'_>, most: usize) -> Vec<Turn> {
        let Some((queue, arrival)) = self.queues.get(&name).and_then(|queue| Some((queue, queue.round?))) else {
            return Vec::new();
        };
        if !queue.waiting.get(&arrival).is_some_and(|waiting| waiting.want.only_reads()) {
            return Vec::new();
        }
        let readers = queue.behind(arrival).map(|(_, waiting)| waiting);
        let fellows =
            readers.filter(|waiting| waiting.turn.waiter.core == turn.waiter.core && waiting.want.only_reads());
        fellows.filter(|waiting| waiting.want.news.is_in(value)).map(|waiting| waiting.turn).take(most).collect()
    }

    /// Ends a round before everybody has had a turn.
    pub fn break_off(&mut self, name: Name) {
        if let Some(queue) = self.queues.get_mut(&name) {
            queue.round = None;
            self.tidy(name);
        }
    }

    /// Takes out the queues of these slots. No round is on.
    pub fn take_slots(&mut self, slots: &Range<u16>) -> Vec<MovedQueue> {
        let taken = self.queues.extract_if(|name, _| slots.contains(&name.slot));
        let taken: Vec<MovedQueue> = taken.map(|(name, queue)| MovedQueue { name, queue }).collect();
        if !taken.is_empty() {
            self.places.retain(|_, places| {
                places.retain(|(name, _)| !slots.contains(&name.slot));
                !places.is_empty()
            });
        }
        taken
    }

    /// Takes in queues that were another core's. Everybody keeps their place.
    pub fn take_in(&mut self, queues: Vec<MovedQueue>) {
        for MovedQueue { name, queue } in queues {
            for Waiting { turn, want } in queue.waiting.into_values() {
                self.wait(name, &queue.key, turn, want);
            }
        }
    }

    fn tidy(&mut self, name: Name) {
        if self.queues.get(&name).is_some_and(|queue| queue.waiting.is_empty() && queue.round.is_none()) {
            self.queues.remove(&name);
        }
    }
}
