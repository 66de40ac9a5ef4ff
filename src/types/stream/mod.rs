//! The stream type: a log of entries, each with an ID and field-value pairs, and the consumer groups that read it.
//!
//! - [`Log`] holds the counters and the entries, in [`block`]s of about a hundred. [`iter`] iterates over them.
//! - [`Group`] holds the state of a consumer group, and [`pending`] its unacknowledged entries.
//! - [`idempotency`] remembers the messages of each idempotent [`producer`].
//! - [`references`] determines which entries the groups still need.
//! - [`sealed`] compresses the blocks between the first and the last few.
//! - [`id_map`] is the map keyed by ID that logs and groups are built on.
//! - [`sequence`] is the vector that holds groups, consumers, producers and the leaves of those maps.
//! - [`radix`] counts the nodes that Redis's index of the blocks would have.
//! - [`listpack`] computes element sizes in Redis's block format, which decide when a block is full. [`load`] exports
//!   the types for reading and writing that format.
//!
//! Guarantees
//! - A clone takes constant time. Afterwards a write copies a block or a leaf, and the small nodes that lead to it.
//! - Only trimming, deleting a consumer, and a group's first read with CLAIM, take time that grows with the amount
//!   of data.
//!
//! Knows nothing about commands, replies or files.

mod block;
mod group;
mod id;
mod id_map;
mod idempotency;
mod iter;
mod listpack;
mod log;
mod pending;
mod producer;
mod radix;
mod references;
mod sealed;
mod sequence;
#[cfg(test)]
pub(crate) mod tests;

pub(crate) use block::{BlockLimits, Entry};
pub(crate) use group::{Consumer, Group, entries_added_up_to};
pub(crate) use id::{BoundError, Id, MAX_ID_TEXT, NewId};
pub(crate) use idempotency::{Idempotency, IdempotencyLimits, automatic_iid};
pub(crate) use iter::Entries;
pub(crate) use log::{AppendError, Keep, Log, Precision, SetIdError};
pub(crate) use pending::{ConsumerId, Pending};

/// Block internals, for serialising and loading streams.
pub(crate) mod load {
    pub(crate) use super::block::{Block, Delta, Fields, State, flags, read_flags};
}

use std::mem::size_of;
use std::sync::Arc;

use block::Block;
use sequence::Sequence;

use crate::base::relocation::{Mover, Relocate, Walk};

/// A stream with its consumer groups.
#[derive(Clone, Default)]
pub struct Stream {
    log: Log,
    /// Consumer groups in name order.
    groups: Sequence<Arc<Group>>,
    /// The index of the group that had read least at the last trim with ACKED. The next trim asks it first.
    slowest_group: usize,
    /// `None` stands for [`idempotency::UNUSED`].
    idempotency: Option<Arc<Idempotency>>,
}

// A stream is the largest `Object`, so its size class is that of every collection.
const _: () = assert!(size_of::<Stream>() <= 192);

impl Stream {
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a stream that takes its limits for idempotent producers from the directives.
    pub fn with_directives(limits: IdempotencyLimits) -> Self {
        let idempotency = (limits != IdempotencyLimits::DEFAULT).then(|| Arc::new(Idempotency::new(limits)));
        Self { idempotency, ..Self::default() }
    }

    #[inline]
    pub fn idempotency(&self) -> &Idempotency {
        self.idempotency.as_deref().unwrap_or(&idempotency::UNUSED)
    }

    pub fn idempotency_mut(&mut self) -> &mut Idempotency {
        Arc::make_mut(self.idempotency.get_or_insert_with(|| Arc::new(idempotency::UNUSED.clone())))
    }

    /// Replaces the state for idempotent producers. Returns the old state wrapped in an otherwise empty stream, so that
    /// it can be freed lazily.
    pub fn replace_idempotency(&mut self, new: Idempotency) -> Stream {
        Stream { idempotency: self.idempotency.replace(Arc::new(new)), ..Stream::default() }
    }

    /// Removes the state that Redis before 8.6 and Valkey cannot hold. Idempotent producers are forgotten. Released
    /// entries stay pending under a placeholder consumer, with the longest idle time, so any claim takes them.
    pub fn drop_newer_state(&mut self) {
        const PLACEHOLDER: &[u8] = b"released-by-xnack";
        self.idempotency = None;
        let concerned = self.groups().filter(|group| group.released_len() > 0);
        let names: Vec<Vec<u8>> = concerned.map(|group| group.name().to_vec()).collect();
        for name in names {
            if let Some(group) = self.group_mut(&name) {
                group.assign_released(PLACEHOLDER);
            }
        }
    }

    /// Returns the log of entries.
    #[inline]
    pub fn log(&self) -> &Log {
        &self.log
    }

    #[inline]
    pub fn log_mut(&mut self) -> &mut Log {
        &mut self.log
    }

    /// Returns the number of entries.
    #[inline]
    pub fn len(&self) -> u64 {
        self.log.len()
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.log.is_empty()
    }

    fn find_group_position(&self, name: &[u8]) -> Result<usize, usize> {
        self.groups.binary_search_by(|group| group.name().cmp(name))
    }

    pub fn group(&self, name: &[u8]) -> Option<&Group> {
        let place = self.find_group_position(name).ok()?;
        self.groups.get(place).map(|group| &**group)
    }

    /// Returns a group for writing. If a clone of the stream shares the group, the group is shallowly copied first.
    pub fn group_mut(&mut self, name: &[u8]) -> Option<&mut Group> {
        self.parts_mut(name).map(|(_, group)| group)
    }

    /// Returns the log for reading together with a group for writing.
    pub fn parts_mut(&mut self, name: &[u8]) -> Option<(&Log, &mut Group)> {
        let place = self.find_group_position(name).ok()?;
        Some((&self.log, Arc::make_mut(self.groups.get_mut(place)?)))
    }

    /// Iterates over the groups in name order.
    pub fn groups(&self) -> impl Iterator<Item = &Group> + '_ {
        self.groups.iter().map(|group| &**group)
    }

    pub fn groups_len(&self) -> usize {
        self.groups.len()
    }

    /// Creates a group. Returns `false` if the name is taken.
    pub fn create_group(&mut self, name: &[u8], last_id: Id, entries_read: Option<i64>) -> bool {
        self.load_group(Arc::new(Group::new(name, last_id, entries_read)))
    }

    /// Adds a loaded group. Returns `false` if the name is taken.
    #[must_use]
    pub fn load_group(&mut self, group: Arc<Group>) -> bool {
        let Err(place) = self.find_group_position(group.name()) else { return false };
        self.groups.insert(place, group);
        true
    }

    /// Appends the entries and groups of `part`, a later piece of the same stream, and takes over its counters and
    /// idempotent producers. Returns `false` if the IDs in `part` are not above the existing IDs, or if one of its
    /// groups already exists.
    #[must_use]
    pub fn append(&mut self, part: &Stream) -> bool {
        self.idempotency.clone_from(&part.idempotency);
        let (log, end) = (&mut self.log, &part.log);
        part.log.blocks_from(Id::MIN).all(|block| log.load_block(Block::clone(&block)))
            && log.load_counters(end.last_id(), end.max_deleted_id(), end.entries_added())
            && part.groups.iter().all(|group| self.load_group(Arc::clone(group)))
    }

    /// Removes a group, and returns it wrapped in an otherwise empty stream so that it can be freed lazily.
    pub fn remove_group(&mut self, name: &[u8]) -> Option<Stream> {
        let group = self.groups.remove(self.find_group_position(name).ok()?)?;
        let mut removed = Stream::default();
        removed.groups.push(group);
        Some(removed)
    }

    /// Frees about `budget` entries, including pending ones, and returns whether more remain. The stream is unusable
    /// afterwards.
    pub fn drop_some(&mut self, budget: usize) -> bool {
        let mut freed = self.log.drop_some(budget);
        while freed < budget
            && let Some(group) = self.groups.last_mut()
        {
            let own = Arc::get_mut(group).map_or(0, |group| group.drop_some(budget - freed));
            freed += own.max(1);
            if own == 0 {
                self.groups.pop();
            }
        }
        self.log.blocks() > 0
            || !self.groups.is_empty()
            || self.idempotency.as_mut().and_then(Arc::get_mut).is_some_and(|state| state.drop_some(budget))
    }

    /// Estimates the heap size from a sample of the groups and consumers.
    pub fn heap_bytes(&self) -> usize {
        let group = |group: &Arc<Group>| 16 + size_of::<Group>() + group.heap_bytes();
        self.log.heap_bytes()
            + self.groups.heap_bytes()
            + self.groups.estimate_sum(group)
            + self.idempotency.as_deref().map_or(0, Idempotency::heap_bytes)
    }

    #[cfg(test)]
    pub(crate) fn check(&self) {
        self.log.check();
        self.groups.check();
        self.idempotency().check();
        self.groups().for_each(Group::check);
        assert!(self.groups().map(Group::name).is_sorted_by(|a, b| a < b));
    }
}

impl Relocate for Stream {
    fn relocate(&mut self, mover: &mut Mover) -> Walk {
        mover.parts(&mut [&mut self.log, &mut self.groups, &mut self.idempotency])
    }
}
