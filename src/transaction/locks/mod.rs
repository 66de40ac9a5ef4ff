//! The lock table of one shard: which keys are locked, and which requests wait for them. `shard/transactions/locks.rs`
//! drives the table.
//!
//! Invariants
//! - A key has one exclusive holder or any number of shared holders. The same applies to the lock on the whole shard.
//! - A request claims everything that it needs on this shard in one step, and is granted once all earlier conflicting
//!   requests have left. It waits only for earlier requests, so there is no deadlock or starvation within a shard.
//! - No request overtakes a conflicting waiter: a reader that arrives after a waiting writer also waits.
//! - A key is in the table, and marked in its [`LockSummary`], only while a request holds it or waits for it.
//!
//! The [`coordinator`](crate::transaction::coordinator) decides the order of locking across shards.
//!
//! Each waiting request belongs to one client's command, so `maxclients` bounds the queues.
//!
//! Sans-I/O: knows nothing about commands, messages or entries. `W` is the caller's context for a request, returned
//! when the request is granted.

use std::collections::VecDeque;
use std::hash::{BuildHasherDefault, Hash, Hasher};
use std::sync::Arc;

use hashbrown::HashMap;
use hashbrown::hash_map::Entry;

use super::summary::LockSummary;
use crate::base::shrinking::Shrink;
use crate::base::transit::{Transit, capacity_of};

#[cfg(test)]
mod model;
#[cfg(test)]
mod tests;

/// The identifier of a key in the lock table. A hash collision only makes two keys share a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LockKey {
    pub db: u16,
    pub slot: u16,
    pub hash: u64,
}

impl Hash for LockKey {
    /// Reuses the key's existing hash, which is already seeded and well distributed. The slot is not hashed, because it
    /// is computed from the same key bytes.
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.hash ^ u64::from(self.db).wrapping_mul(0x9e37_79b9_7f4a_7c15));
    }
}

/// A hasher that passes a [`LockKey`]'s hash through unchanged.
#[derive(Clone, Copy, Default)]
struct PassThroughHasher(u64);

impl Hasher for PassThroughHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write_u64(&mut self, hash: u64) {
        self.0 = hash;
    }

    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = self.0.rotate_left(8) ^ u64::from(*byte);
        }
    }
}

/// A lock mode. The stronger mode compares greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mode {
    Shared,
    Exclusive,
}

/// The locks that a request needs on one shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Claims {
    keys: Vec<(LockKey, Mode)>,
    whole: Option<Mode>,
}

impl Claims {
    pub fn new() -> Claims {
        Claims::default()
    }

    pub fn one(key: LockKey, mode: Mode) -> Claims {
        Claims { keys: vec![(key, mode)], whole: None }
    }

    /// Creates a request to lock the whole shard, including keys that do not exist.
    pub fn all(mode: Mode) -> Claims {
        Claims { keys: Vec::new(), whole: Some(mode) }
    }

    /// Adds a key. If a key is added twice, the stronger mode applies.
    pub fn add(&mut self, key: LockKey, mode: Mode) {
        self.keys.push((key, mode));
    }

    /// Adds a lock on the whole shard to the request. If there already is one, the stronger mode applies.
    pub fn add_all(&mut self, mode: Mode) {
        self.whole = self.whole.max(Some(mode));
    }

    /// Returns the keys in the order in which they were added.
    pub fn keys(&self) -> &[(LockKey, Mode)] {
        &self.keys
    }

    pub(crate) fn capacity_bytes(&self) -> usize {
        capacity_of(&self.keys)
    }

    /// Returns the mode of the requested whole-shard lock, if there is one.
    pub fn whole(&self) -> Option<Mode> {
        self.whole
    }

    pub fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.whole.is_none()
    }

    pub(crate) fn reserve(&mut self, keys: usize) {
        self.keys.reserve(keys);
    }

    /// Keeps only the first `count` keys.
    pub(crate) fn truncate(&mut self, count: usize) {
        self.keys.truncate(count);
    }

    /// Removes all requested locks and keeps the allocation.
    pub fn clear(&mut self) {
        self.keys.clear();
        self.whole = None;
    }

    fn scope(&self) -> Scope {
        let exclusive = |mode: &Mode| *mode == Mode::Exclusive;
        Scope {
            whole: self.whole,
            writes: self.whole.iter().chain(self.keys.iter().map(|(_, mode)| mode)).any(exclusive),
        }
    }
}

/// The properties of a request that determine conflicts with whole-shard locks.
#[derive(Clone, Copy, Debug)]
struct Scope {
    whole: Option<Mode>,
    /// Whether the request needs any exclusive lock.
    writes: bool,
}

impl Scope {
    /// Returns whether two requests conflict because one of them locks the whole shard.
    fn conflicts(self, other: Scope) -> bool {
        let covers = |a: Scope, b: Scope| match a.whole {
            Some(Mode::Exclusive) => true,
            Some(Mode::Shared) => b.writes,
            None => false,
        };
        covers(self, other) || covers(other, self)
    }
}

/// A handle to one lock request in one table, valid until the request is released or cancelled. Tickets are never
/// reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Ticket {
    index: u32,
    arrival: u64,
}

impl Ticket {
    /// Returns the request's arrival number, from the same sequence as [`LockTable::next_arrival`].
    pub fn arrival(self) -> u64 {
        self.arrival
    }
}

/// The immediate result of a lock request.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum AcquireResult<W> {
    /// The request holds all its locks.
    Now(Ticket, W),
    /// The request is queued. A later release or cancellation grants it.
    Later(Ticket),
}

/// The lock on one key, with its queue of waiters. The first waiter conflicts with the current holders.
#[derive(Default)]
struct KeyLock {
    readers: u32,
    writer: bool,
    queue: VecDeque<(u32, Mode)>,
}

impl KeyLock {
    fn is_free_for(&self, mode: Mode) -> bool {
        !self.writer && (mode == Mode::Shared || self.readers == 0)
    }

    /// Gives a new request the lock or queues it. Returns whether it got the lock.
    fn enter(&mut self, index: u32, mode: Mode) -> bool {
        let free = self.queue.is_empty() && self.is_free_for(mode);
        if free {
            self.hold(mode);
        } else {
            self.queue.push_back((index, mode));
        }
        free
    }

    fn hold(&mut self, mode: Mode) {
        match mode {
            Mode::Shared => self.readers += 1,
            Mode::Exclusive => self.writer = true,
        }
    }

    fn unlock(&mut self, mode: Mode) {
        match mode {
            Mode::Shared => self.readers -= 1,
            Mode::Exclusive => self.writer = false,
        }
    }

    fn is_unused(&self) -> bool {
        self.readers == 0 && !self.writer && self.queue.is_empty()
    }
}

/// An entry in the request slab, which may be vacant.
struct Request<W> {
    /// The arrival number, or `None` if the entry is vacant.
    arrival: Option<u64>,
    /// The distinct keys, in descending order. The allocation is reused by the entry's next request.
    keys: Vec<(LockKey, Mode)>,
    scope: Scope,
    /// The number of conflicts that block this request, which is granted when the number reaches zero. Each key that it
    /// waits for counts once. So does each earlier request that conflicts with it because of a whole-shard lock, and so
    /// does a delay.
    missing: usize,
    /// The caller's context, while the request waits.
    waiter: Option<W>,
}

/// The number of lock requests, and of keys, for which an idle table keeps its allocations.
const RETAINED_CAPACITY: usize = 1024;

pub(crate) struct LockTable<W> {
    keys: HashMap<LockKey, KeyLock, BuildHasherDefault<PassThroughHasher>>,
    requests: Vec<Request<W>>,
    free: Vec<u32>,
    /// The most recently issued arrival number. Each lock request and each call of [`LockTable::next_arrival`] takes a
    /// new number.
    arrivals: u64,
    active: usize,
    waiting: usize,
    /// The indexes of the requests that lock the whole shard.
    whole: Vec<u32>,
    summary: Arc<LockSummary>,
    /// The total capacity of the requests' lists of keys.
    listed: usize,
    transit: Transit,
}

impl<W> Default for LockTable<W> {
    fn default() -> Self {
        LockTable::new()
    }
}

impl<W> LockTable<W> {
    pub(crate) fn new() -> LockTable<W> {
        LockTable::with_summary(Arc::default())
    }

    pub(crate) fn with_summary(summary: Arc<LockSummary>) -> LockTable<W> {
        LockTable {
            keys: HashMap::default(),
            requests: Vec::new(),
            free: Vec::new(),
            arrivals: 0,
            active: 0,
            waiting: 0,
            whole: Vec::new(),
            summary,
            listed: 0,
            transit: Transit::default(),
        }
    }

    pub(crate) fn summary(&self) -> &LockSummary {
        &self.summary
    }

    /// Returns whether no request holds or waits for a lock.
    #[inline]
    pub(crate) fn is_idle(&self) -> bool {
        self.active == 0
    }

    /// Returns the number of requests that hold or wait for locks.
    pub(crate) fn len(&self) -> usize {
        self.active
    }

    /// Returns the number of waiting requests.
    pub(crate) fn waiting(&self) -> usize {
        self.waiting
    }

    /// Returns the number of keys that are individually locked or awaited.
    #[cfg(test)]
    pub(crate) fn keys(&self) -> usize {
        self.keys.len()
    }

    /// Allocates the next arrival number, so that another event can be ordered among the requests.
    pub(crate) fn next_arrival(&mut self) -> u64 {
        self.arrivals += 1;
        self.arrivals
    }

    /// Returns whether a request for only this key would be granted immediately, because no conflicting request holds
    /// it or waits for it.
    #[inline]
    pub(crate) fn is_free(&self, key: LockKey, mode: Mode) -> bool {
        if self.is_idle() {
            return true;
        }
        let reach = Scope { whole: None, writes: mode == Mode::Exclusive };
        self.whole_shard_conflicts(reach) == 0 && self.is_key_free(key, mode)
    }

    /// Returns whether no request names `key`, and none holds the whole shard.
    #[inline]
    pub(crate) fn is_unclaimed(&self, key: LockKey) -> bool {
        self.is_idle() || !self.keys.contains_key(&key) && !self.is_shard_held()
    }

    /// Returns whether the request `ticket` is granted and holds `key` exclusively, either by a key lock or by a
    /// whole-shard lock.
    pub(crate) fn holds_key_exclusively(&self, ticket: Ticket, key: LockKey) -> bool {
        let Some(request) = self.request(ticket).filter(|request| request.missing == 0) else { return false };
        let named = || request.keys.binary_search_by(|(own, _)| key.cmp(own)).map(|at| request.keys[at].1);
        request.scope.whole == Some(Mode::Exclusive) || named() == Ok(Mode::Exclusive)
    }

    /// Returns whether any request holds `key` exclusively, either by a key lock or by a whole-shard lock.
    pub(crate) fn is_exclusive(&self, key: LockKey) -> bool {
        self.keys.get(&key).is_some_and(|lock| lock.writer) || self.is_shard_exclusive()
    }

    /// Returns whether any request holds the whole shard exclusively.
    pub(crate) fn is_shard_exclusive(&self) -> bool {
        let holds = |request: &Request<W>| request.missing == 0 && request.scope.whole == Some(Mode::Exclusive);
        self.whole.iter().any(|place| holds(&self.requests[*place as usize]))
    }

    /// Returns whether a request holds the whole shard, in any mode.
    #[inline]
    pub(crate) fn is_shard_held(&self) -> bool {
        self.whole.iter().any(|place| self.requests[*place as usize].missing == 0)
    }

    /// Returns whether a request has not been released or cancelled yet.
    pub(crate) fn contains(&self, ticket: Ticket) -> bool {
        self.request(ticket).is_some()
    }

    /// Iterates over the waiting requests that are blocked by the request `ticket`. That request may be granted or
    /// still waiting.
    pub(crate) fn requests_blocked_by(&self, ticket: Ticket) -> impl Iterator<Item = (Ticket, &W)> {
        self.requests.iter().enumerate().filter_map(move |(index, request)| {
            let (first, waiter) = (self.request(ticket)?, request.waiter.as_ref()?);
            let arrival = request.arrival.filter(|arrival| *arrival > ticket.arrival)?;
            let contends = |(key, mode): &(LockKey, Mode)| {
                let found = first.keys.binary_search_by(|(own, _)| key.cmp(own));
                found.is_ok_and(|at| first.keys[at].1.max(*mode) == Mode::Exclusive)
            };
            let conflicts = first.scope.conflicts(request.scope) || request.keys.iter().any(contends);
            conflicts.then_some((Ticket { index: index as u32, arrival }, waiter))
        })
    }

    /// Acquires all locks or none. Never waits, and never overtakes a waiting request.
    pub(crate) fn try_acquire(&mut self, claims: &Claims) -> Option<Ticket> {
        let free = self.is_idle()
            || self.whole_shard_conflicts(claims.scope()) == 0
                && claims.keys.iter().all(|(key, mode)| self.is_key_free(*key, *mode));
        if !free {
            return None;
        }
        let ticket = self.enter(claims);
        debug_assert_eq!(
            self.requests[ticket.index as usize].missing, 0,
            "a request whose claims are all free is granted"
        );
        Some(ticket)
    }

    /// Acquires all locks immediately, or queues for them. `waiter` is returned with the grant.
    #[cfg(test)]
    pub(crate) fn acquire(&mut self, claims: &Claims, waiter: W) -> AcquireResult<W> {
        self.acquire_or_delay(claims, waiter, |_, _| false)
    }

    /// Acquires all locks immediately, or queues for them. `waiter` is returned with the grant. `must_delay` is called
    /// once the keys are marked in the summary. If it returns true, the grant also waits for [`LockTable::end_delay`].
    pub(crate) fn acquire_or_delay(
        &mut self,
        claims: &Claims,
        waiter: W,
        must_delay: impl FnOnce(Ticket, &LockSummary) -> bool,
    ) -> AcquireResult<W> {
        let ticket = self.enter(claims);
        let request = &mut self.requests[ticket.index as usize];
        request.missing += usize::from(must_delay(ticket, &self.summary));
        if request.missing == 0 {
            return AcquireResult::Now(ticket, waiter);
        }
        request.waiter = Some(waiter);
        self.waiting += 1;
        AcquireResult::Later(ticket)
    }

    /// Ends the delay of a request, unless it has been cancelled. If that grants it, it is appended to `granted`.
    pub(crate) fn end_delay(&mut self, ticket: Ticket, granted: &mut Vec<(Ticket, W)>) {
        if self.contains(ticket) {
            resolve_conflict(&mut self.requests[ticket.index as usize], ticket.index, &mut self.waiting, granted);
        }
    }

    /// Releases a granted request's locks. Requests that are granted as a result are appended to `granted` in arrival
    /// order. Panics if the ticket is not a granted request, because that would release another request's locks.
    pub(crate) fn release(&mut self, ticket: Ticket, granted: &mut Vec<(Ticket, W)>) {
        let request = self.request(ticket).expect("a lock is released once");
        assert!(request.waiter.is_none(), "a request that waits is cancelled, not released");
        self.leave(ticket, granted);
    }

    /// Cancels a waiting request, and grants the requests that were blocked only by it. Returns `None` if the request
    /// has already been granted. The caller must then release it instead.
    pub(crate) fn cancel(&mut self, ticket: Ticket, granted: &mut Vec<(Ticket, W)>) -> Option<W> {
        self.request(ticket)?.waiter.as_ref()?;
        self.waiting -= 1;
        self.leave(ticket, granted)
    }

    fn request(&self, ticket: Ticket) -> Option<&Request<W>> {
        self.requests.get(ticket.index as usize).filter(|request| request.arrival == Some(ticket.arrival))
    }

    fn is_key_free(&self, key: LockKey, mode: Mode) -> bool {
        self.keys.get(&key).is_none_or(|lock| lock.queue.is_empty() && lock.is_free_for(mode))
    }

    /// Counts the existing requests that conflict with a new request because one of the two locks the whole shard.
    #[inline]
    fn whole_shard_conflicts(&self, reach: Scope) -> usize {
        let conflicts = |request: &&Request<W>| request.arrival.is_some() && reach.conflicts(request.scope);
        match reach.whole {
            None if self.whole.is_empty() => 0,
            None => self.whole.iter().map(|index| &self.requests[*index as usize]).filter(conflicts).count(),
            Some(_) => self.requests.iter().filter(conflicts).count(),
        }
    }

    /// Registers a request, which locks or queues for each of its keys.
    fn enter(&mut self, claims: &Claims) -> Ticket {
        let reach = claims.scope();
        let mut missing = self.whole_shard_conflicts(reach);
        let index = self.vacant_index();
        let mut keys = std::mem::take(&mut self.requests[index as usize].keys);
        self.listed -= keys.capacity();
        collect_keys(claims, &mut keys);
        self.listed += keys.capacity();
        for (key, mode) in &keys {
            let held = self.keys.entry(*key).or_default().enter(index, *mode);
            missing += usize::from(!held);
            self.summary.mark_key(key.hash, *mode, 1);
        }
        if let Some(mode) = reach.whole {
            self.summary.mark_shard(mode, 1);
            self.whole.push(index);
        }
        self.active += 1;
        let arrival = self.next_arrival();
        self.requests[index as usize] = Request { arrival: Some(arrival), keys, scope: reach, missing, waiter: None };
        self.count();
        Ticket { index, arrival }
    }

    /// Counts the locks as in transit: their table, and the requests' lists of keys.
    #[inline]
    fn count(&mut self) {
        self.transit.cover([self.keys.allocation_size(), self.listed * size_of::<(LockKey, Mode)>()]);
    }

    /// Returns the index of a vacant request entry.
    fn vacant_index(&mut self) -> u32 {
        self.free.pop().unwrap_or_else(|| {
            let reach = Scope { whole: None, writes: false };
            self.requests.push(Request { arrival: None, keys: Vec::new(), scope: reach, missing: 0, waiter: None });
            (self.requests.len() - 1) as u32
        })
    }

    /// Removes a request and grants the requests that waited only for it.
    fn leave(&mut self, ticket: Ticket, granted: &mut Vec<(Ticket, W)>) -> Option<W> {
        let first = granted.len();
        let request = &mut self.requests[ticket.index as usize];
        request.arrival = None;
        let (reach, waited) = (request.scope, request.missing > 0);
        let waiter = request.waiter.take();
        let mut keys = std::mem::take(&mut request.keys);
        for (key, mode) in &keys {
            self.remove_request_from_key(*key, ticket.index, *mode, waited, granted);
            self.summary.mark_key(key.hash, *mode, -1);
        }
        if let Some(mode) = reach.whole {
            self.summary.mark_shard(mode, -1);
        }
        self.resolve_whole_shard_conflicts(ticket, reach, granted);
        granted[first..].sort_unstable_by_key(|(ticket, _)| ticket.arrival);

        keys.clear();
        if self.listed > RETAINED_CAPACITY {
            self.listed -= std::mem::take(&mut keys).capacity();
        }
        self.requests[ticket.index as usize].keys = keys;
        self.free.push(ticket.index);
        self.active -= 1;
        if self.active == 0 {
            self.shrink_when_idle();
        }
        self.count();
        waiter
    }

    /// Releases a request's lock on one key, or removes the request from that key's wait queue. `waited` is true if the
    /// request was not granted yet, so that it may be in the queue.
    fn remove_request_from_key(
        &mut self,
        key: LockKey,
        index: u32,
        mode: Mode,
        waited: bool,
        granted: &mut Vec<(Ticket, W)>,
    ) {
        let Entry::Occupied(mut entry) = self.keys.entry(key) else {
            unreachable!("a key is in the table while a request holds it or waits for it");
        };
        let lock = entry.get_mut();
        let queued = if waited { lock.queue.iter().position(|(waiting, _)| *waiting == index) } else { None };
        match queued {
            Some(at) => drop(lock.queue.remove(at)),
            None => lock.unlock(mode),
        }
        while let Some(&(next, mode)) = lock.queue.front()
            && lock.is_free_for(mode)
        {
            lock.queue.pop_front();
            lock.hold(mode);
            resolve_conflict(&mut self.requests[next as usize], next, &mut self.waiting, granted);
        }
        if lock.is_unused() {
            entry.remove();
        }
    }

    /// Updates the later requests that were blocked by the removed request `gone` because of a whole-shard lock. Each
    /// has one conflict fewer, and is granted if none remains.
    fn resolve_whole_shard_conflicts(&mut self, gone: Ticket, reach: Scope, granted: &mut Vec<(Ticket, W)>) {
        if self.whole.is_empty() {
            return;
        }
        let LockTable { whole, requests, waiting, .. } = self;
        let mut resolve = |index: u32, request: &mut Request<W>| {
            if request.arrival > Some(gone.arrival) && reach.conflicts(request.scope) {
                resolve_conflict(request, index, waiting, granted);
            }
        };
        if reach.whole.is_none() {
            whole.iter().for_each(|index| resolve(*index, &mut requests[*index as usize]));
            return;
        }
        whole.retain(|index| *index != gone.index);
        requests.iter_mut().enumerate().for_each(|(index, request)| resolve(index as u32, request));
    }

    /// Frees the room that the current requests do not need. Part of housekeeping, because the table fills and empties
    /// within a tick.
    pub(crate) fn shrink(&mut self) {
        self.keys.shrink_if_sparse();
        if self.is_idle() {
            self.forget_requests();
        }
        self.count();
    }

    fn forget_requests(&mut self) {
        self.requests = Vec::new();
        self.free = Vec::new();
        self.listed = 0;
    }

    /// Frees the excess capacity of an idle table. Old tickets stay invalid, because arrival numbers keep increasing.
    fn shrink_when_idle(&mut self) {
        debug_assert!(self.keys.is_empty() && self.whole.is_empty() && self.waiting == 0);
        if self.keys.capacity() > 2 * RETAINED_CAPACITY {
            self.keys.shrink_to(RETAINED_CAPACITY);
        }
        if self.requests.len() > RETAINED_CAPACITY {
            self.forget_requests();
        }
    }
}

/// Resolves one of a request's conflicts, and grants the request if it was the last.
fn resolve_conflict<W>(request: &mut Request<W>, index: u32, waiting: &mut usize, granted: &mut Vec<(Ticket, W)>) {
    request.missing -= 1;
    if request.missing == 0 {
        let waiter = request.waiter.take().expect("a request with conflicts is waiting");
        let arrival = request.arrival.expect("a removed request is in no queue");
        *waiting -= 1;
        granted.push((Ticket { index, arrival }, waiter));
    }
}

/// Collects the keys that a request must lock individually. Each key appears once, with the strongest mode requested
/// for it. Keys that the request's whole-shard lock already covers are omitted.
fn collect_keys(claims: &Claims, keys: &mut Vec<(LockKey, Mode)>) {
    let covered = |mode: Mode| claims.whole.is_some_and(|whole| whole >= mode);
    keys.extend(claims.keys.iter().filter(|(_, mode)| !covered(*mode)));
    if keys.len() > 1 {
        keys.sort_unstable_by(|a, b| b.cmp(a));
        keys.dedup_by_key(|(key, _)| *key);
    }
}
