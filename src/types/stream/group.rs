//! Stream consumer groups: each group's read position, its consumers, and its pending (delivered but unacknowledged)
//! entries.
//!
//! Invariants
//! - Each pending entry is released, or is owned by one existing consumer and appears in that consumer's list. Each ID
//!   in a consumer's list is pending.
//! - A consumer keeps its number until it is deleted. `by_name` holds all consumer numbers in name order.
//!
//! A group stores each pending entry once, with its owner's number, and a consumer's list holds only IDs. Both are
//! shared with clones leaf by leaf.
//!
//! Times are Unix milliseconds.

use std::mem::size_of;
use std::sync::Arc;

use super::id::Id;
use super::id_map::IdMap;
use super::log::Log;
use super::pending::{ConsumerId, Pending, PendingList};
use super::sequence::Sequence;
use crate::base::memory::ARC_HEADER_BYTES;
use crate::base::relocation::{Mover, Relocate, Walk};

#[derive(Clone)]
pub struct Consumer {
    name: Box<[u8]>,
    /// Time of the consumer's last attempted interaction.
    pub seen_ms: i64,
    /// Time at which the consumer last received an entry (Redis 7.2), or -1 if it never did.
    pub active_ms: i64,
    pending: IdMap<()>,
}

impl Consumer {
    #[inline]
    pub fn name(&self) -> &[u8] {
        &self.name
    }

    /// Returns the number of the consumer's pending entries.
    #[inline]
    pub fn pending_len(&self) -> usize {
        self.pending.len()
    }

    /// Iterates over the IDs of the consumer's pending entries in `start..=end`.
    #[inline]
    pub fn pending_ids(&self, start: Id, end: Id) -> impl Iterator<Item = Id> + '_ {
        self.pending.range(start, end).map(|(id, _)| id)
    }
}

#[derive(Clone)]
pub struct Group {
    name: Box<[u8]>,
    /// ID of the last entry delivered to any consumer.
    pub last_id: Id,
    /// The group's read counter: the number of entries ever added to the stream up to and including `last_id`, or
    /// `None` if unknown.
    pub entries_read: Option<i64>,
    pending: PendingList,
    /// Consumers, indexed by [`ConsumerId`]. `None` marks the unused number of a deleted consumer.
    consumers: Sequence<Option<Arc<Consumer>>>,
    by_name: Sequence<u32>,
    vacant: Sequence<u32>,
}

impl Group {
    pub fn new(name: &[u8], last_id: Id, entries_read: Option<i64>) -> Self {
        let (consumers, by_name, vacant) = Default::default();
        Self { name: name.into(), last_id, entries_read, pending: PendingList::default(), consumers, by_name, vacant }
    }

    #[inline]
    pub fn name(&self) -> &[u8] {
        &self.name
    }

    /// Returns the number of entries not yet delivered to the group, or `None` if unknown. The result matches Redis
    /// 8.8, except that `entries_read` is ignored if XGROUP or XSETID has made it exceed the number of entries ever
    /// added.
    pub fn lag(&self, log: &Log) -> Option<i64> {
        if log.entries_added() == 0 || log.is_empty() {
            return Some(0);
        }
        if self.last_id < log.first_id() && log.max_deleted_id() < log.first_id() {
            return Some(log.len() as i64);
        }
        let unread = |read: i64| (log.entries_added() as i64).checked_sub(read).filter(|lag| *lag >= 0);
        let counted = self.entries_read.filter(|_| !has_tombstones_from(log, self.last_id));
        counted.and_then(unread).or_else(|| entries_added_up_to(log, self.last_id).and_then(unread))
    }

    /// Records the delivery of an entry: advances `last_id` and `entries_read` if the entry is new to the group.
    pub fn advance(&mut self, log: &Log, id: Id) {
        if id <= self.last_id {
            return;
        }
        // Entries that were trimmed or deleted before the group reached them count as read. The counter can therefore
        // be incremented only if no entry was skipped, and must otherwise be recomputed.
        let skips_none = self.last_id >= log.first_id() && !has_tombstones_from(log, self.last_id);
        match &mut self.entries_read {
            Some(read) if skips_none => *read = read.wrapping_add(1),
            _ if log.entries_added() > 0 => self.entries_read = entries_added_up_to(log, id),
            _ => {}
        }
        self.last_id = id;
    }

    /// Finds a consumer by name.
    pub fn find_consumer(&self, name: &[u8]) -> Option<ConsumerId> {
        let place = self.find_name_position(name).ok()?;
        self.by_name.get(place).copied().map(ConsumerId)
    }

    fn find_name_position(&self, name: &[u8]) -> Result<usize, usize> {
        self.by_name
            .binary_search_by(|&number| self.consumer(ConsumerId(number)).map_or(&[][..], Consumer::name).cmp(name))
    }

    /// Adds a consumer. Returns `None` if the name is taken.
    pub fn create_consumer(&mut self, name: &[u8], now_ms: i64) -> Option<ConsumerId> {
        let place = self.find_name_position(name).err()?;
        let consumer = Consumer { name: name.into(), seen_ms: now_ms, active_ms: -1, pending: IdMap::default() };
        let consumer = Some(Arc::new(consumer));
        let number = match self.vacant.pop() {
            Some(number) => {
                self.consumers[number as usize] = consumer;
                number
            }
            None => {
                self.consumers.push(consumer);
                (self.consumers.len() - 1) as u32
            }
        };
        self.by_name.insert(place, number);
        Some(ConsumerId(number))
    }

    /// Deletes a consumer and its pending entries. Returns how many entries were pending, or `None` if there is no such
    /// consumer.
    ///
    /// The entries are removed either one by one or in a single scan of the group's pending entries, whichever is
    /// cheaper.
    pub fn delete_consumer(&mut self, name: &[u8]) -> Option<usize> {
        /// Removing one pending entry by ID costs about as much as scanning this many entries.
        const REMOVAL_COST: usize = 8;
        let number = self.by_name.remove(self.find_name_position(name).ok()?)?;
        self.vacant.push(number);
        let consumer = self.consumers.get_mut(number as usize)?.take()?;
        let pending = consumer.pending.len();
        if pending * REMOVAL_COST < self.pending.len() {
            for (id, _) in consumer.pending.range(Id::MIN, Id::MAX) {
                self.pending.remove(id);
            }
        } else {
            self.pending.remove_owned_by(ConsumerId(number));
        }
        Some(pending)
    }

    #[inline]
    pub fn consumer(&self, owner: ConsumerId) -> Option<&Consumer> {
        self.consumers.get(owner.0 as usize)?.as_deref()
    }

    #[inline]
    pub fn consumer_mut(&mut self, owner: ConsumerId) -> Option<&mut Consumer> {
        self.consumers.get_mut(owner.0 as usize)?.as_mut().map(Arc::make_mut)
    }

    #[inline]
    pub fn consumers_len(&self) -> usize {
        self.by_name.len()
    }

    /// Iterates over the consumers in name order.
    pub fn consumers(&self) -> impl Iterator<Item = &Consumer> + '_ {
        self.by_name.iter().filter_map(|&number| self.consumer(ConsumerId(number)))
    }

    /// Returns the number of pending entries.
    #[inline]
    pub fn pending_len(&self) -> usize {
        self.pending.len()
    }

    /// Returns the lowest and highest pending ID.
    pub fn pending_bounds(&self) -> Option<(Id, Id)> {
        self.pending.bounds()
    }

    /// Iterates over the pending entries in `start..=end`. To resume later, start after the last ID returned.
    #[inline]
    pub fn pending(&self, start: Id, end: Id) -> impl Iterator<Item = (Id, Pending)> + '_ {
        self.pending.range(start, end)
    }

    /// Iterates over one consumer's pending entries in `start..=end`.
    #[inline]
    pub fn pending_of(&self, owner: ConsumerId, start: Id, end: Id) -> impl Iterator<Item = (Id, Pending)> + '_ {
        let ids = self.consumer(owner).into_iter().flat_map(move |consumer| consumer.pending_ids(start, end));
        ids.filter_map(|id| Some((id, self.pending.get(id)?)))
    }

    #[inline]
    pub fn get_pending(&self, id: Id) -> Option<Pending> {
        self.pending.get(id)
    }

    /// Returns the number of pending entries that XNACK has released.
    pub fn released_len(&self) -> usize {
        self.pending.released_len()
    }

    /// Iterates over the released entries in order of release.
    pub fn released(&self) -> impl Iterator<Item = (Id, Pending)> + '_ {
        self.pending.queued().take(self.released_len())
    }

    /// Transfers all released entries to a consumer, which is created if necessary.
    pub(super) fn assign_released(&mut self, name: &[u8]) {
        let Some(owner) = self.find_consumer(name).or_else(|| self.create_consumer(name, 0)) else { return };
        for (id, entry) in self.released().collect::<Vec<_>>() {
            self.set_pending(id, Pending { owner, ..entry });
        }
    }

    /// Starts to keep the pending entries in order of delivery, for [`Self::claimable`].
    pub fn order_by_time(&mut self) {
        self.pending.order_by_time();
    }

    pub fn is_ordered_by_time(&self) -> bool {
        self.pending.is_ordered_by_time()
    }

    /// Iterates over the entries that XREADGROUP ... CLAIM may take, in the order in which it takes them. As in Redis,
    /// entries that were deleted from the stream are passed over and stay pending. Before [`Self::order_by_time`], only
    /// released entries are found.
    pub fn claimable<'a>(
        &'a self,
        log: &'a Log,
        min_idle_ms: i64,
        now_ms: i64,
    ) -> impl Iterator<Item = (Id, Pending)> + 'a {
        let idle = self.pending.queued().take_while(move |(_, entry)| entry.idle_ms(now_ms) >= min_idle_ms);
        idle.filter(|(id, _)| log.contains(*id))
    }

    /// Adds or updates a pending entry, transferring it if the owner changes. The owner must exist, unless the entry is
    /// released.
    #[inline]
    pub fn set_pending(&mut self, id: Id, entry: Pending) {
        debug_assert!(entry.is_released() || self.consumer(entry.owner).is_some());
        let old = self.pending.insert(id, entry);
        match old {
            Some(old) if old.owner == entry.owner => return,
            Some(old) => self.remove_from_consumer_pending(old.owner, id),
            None => {}
        }
        if let Some(consumer) = self.consumer_mut(entry.owner) {
            consumer.pending.insert(id, ());
        }
    }

    /// Records that XREADGROUP delivered the entry as a new message. If the entry is already pending, which can happen
    /// after XGROUP SETID, its owner, delivery time and delivery count are reset.
    #[inline]
    pub fn deliver(&mut self, id: Id, owner: ConsumerId, now_ms: i64) {
        self.set_pending(id, Pending { delivered_ms: now_ms, owner, deliveries: 1 });
    }

    /// Records another delivery of a pending entry.
    pub fn redeliver(&mut self, id: Id, now_ms: i64) {
        if let Some(entry) = self.pending.get(id) {
            let deliveries = entry.deliveries.saturating_add(1);
            self.pending.insert(id, Pending { delivered_ms: now_ms, deliveries, ..entry });
        }
    }

    /// Removes a pending entry, for XACK or because the entry was deleted. Returns whether it was pending.
    #[inline]
    pub fn acknowledge(&mut self, id: Id) -> bool {
        let Some(entry) = self.pending.remove(id) else { return false };
        self.remove_from_consumer_pending(entry.owner, id);
        true
    }

    fn remove_from_consumer_pending(&mut self, owner: ConsumerId, id: Id) {
        if let Some(consumer) = self.consumer_mut(owner) {
            consumer.pending.remove(id);
        }
    }

    /// Loads a pending entry whose owner is set later. Returns whether the ID is new.
    #[must_use]
    pub fn load_pending(&mut self, id: Id, delivered_ms: i64, deliveries: u64) -> bool {
        let deliveries = i64::try_from(deliveries).unwrap_or(i64::MAX);
        self.pending.insert(id, Pending { delivered_ms, owner: ConsumerId::UNKNOWN, deliveries }).is_none()
    }

    /// Sets the owner of a loaded pending entry. Returns whether the entry existed and had no owner.
    #[must_use]
    pub fn load_owner(&mut self, id: Id, owner: ConsumerId) -> bool {
        self.pending.load_owner(id, owner)
            && self.consumer_mut(owner).is_some_and(|consumer| consumer.pending.insert(id, ()).is_none())
    }

    /// Releases a loaded pending entry. Returns whether the entry existed and had no owner.
    #[must_use]
    pub fn load_released(&mut self, id: Id) -> bool {
        let ownerless = self.pending.get(id).filter(|entry| entry.owner == ConsumerId::UNKNOWN);
        ownerless.and_then(|entry| self.pending.insert(id, Pending::released(entry.deliveries))).is_some()
    }

    /// Frees about `budget` pending entries and consumers, and returns the number freed. The group is unusable
    /// afterwards.
    pub fn drop_some(&mut self, budget: usize) -> usize {
        let mut freed = self.pending.drop_some(budget);
        while freed < budget
            && let Some(last) = self.consumers.last_mut()
        {
            let own =
                last.as_mut().and_then(Arc::get_mut).map_or(0, |consumer| consumer.pending.drop_some(budget - freed));
            freed += own;
            if own == 0 {
                self.consumers.pop();
                freed += 1;
            }
        }
        freed
    }

    /// Estimates the heap size from a sample of the consumers.
    pub fn heap_bytes(&self) -> usize {
        let consumer = |number: &u32| {
            let name_bytes = self.consumer(ConsumerId(*number)).map_or(0, |consumer| consumer.name.len());
            ARC_HEADER_BYTES + size_of::<Consumer>() + name_bytes
        };
        self.name.len()
            + self.pending.heap_bytes()
            // Each pending ID is also stored in the list of the consumer that owns it.
            + (self.pending.len() - self.released_len()) * size_of::<Id>()
            + self.consumers.heap_bytes()
            + self.vacant.heap_bytes()
            + self.by_name.heap_bytes() + self.by_name.estimate_sum(consumer)
    }

    #[cfg(test)]
    pub(super) fn check(&self) {
        self.pending.check();
        let owned: usize = self.consumers().map(Consumer::pending_len).sum();
        assert_eq!(owned + self.released_len(), self.pending.len());
        for (id, entry) in self.pending(Id::MIN, Id::MAX).filter(|(_, entry)| !entry.is_released()) {
            let owner = self.consumer(entry.owner).expect("an owner");
            assert_eq!(owner.pending_ids(id, id).next(), Some(id));
        }
        self.consumers().for_each(|consumer| consumer.pending.check());
        assert!(self.consumers().map(Consumer::name).is_sorted_by(|a, b| a < b));
        self.by_name.check();
        assert_eq!(self.by_name.len() + self.vacant.len(), self.consumers.len());
    }
}

/// Returns how many entries were ever added up to and including `id`, or `None` if that is unknown. The number is known
/// for the stream's last ID. It is also known for IDs up to the first entry, if no later entry was deleted. Equivalent
/// to Redis's `streamEstimateDistanceFromFirstEverEntry`.
pub(crate) fn entries_added_up_to(log: &Log, id: Id) -> Option<i64> {
    let added = log.entries_added() as i64;
    if log.entries_added() == 0 {
        return Some(0);
    }
    if log.is_empty() && id <= log.last_id() {
        return Some(added);
    }
    if id != Id::MIN && id < log.max_deleted_id() {
        return None;
    }
    if id == log.last_id() {
        return Some(added);
    }
    if id > log.last_id() {
        return None;
    }
    let gaps = log.max_deleted_id() != Id::MIN && log.max_deleted_id() >= log.first_id();
    let before_first = added.wrapping_sub(log.len() as i64);
    match id.cmp(&log.first_id()) {
        std::cmp::Ordering::Less if !gaps => Some(before_first),
        std::cmp::Ordering::Equal if !gaps => Some(before_first.wrapping_add(1)),
        _ => None,
    }
}

/// Returns whether an entry at or after `start` may have been deleted. Equivalent to Redis's
/// `streamRangeHasTombstones`.
fn has_tombstones_from(log: &Log, start: Id) -> bool {
    let deleted = log.max_deleted_id();
    !log.is_empty() && deleted != Id::MIN && start <= deleted
}

impl Relocate for Group {
    fn relocate(&mut self, mover: &mut Mover) -> Walk {
        mover.boxed_bytes(&mut self.name);
        mover.parts(&mut [&mut self.pending, &mut self.consumers, &mut self.by_name, &mut self.vacant])
    }
}

impl Relocate for Consumer {
    fn relocate(&mut self, mover: &mut Mover) -> Walk {
        mover.boxed_bytes(&mut self.name);
        self.pending.relocate(mover)
    }
}
