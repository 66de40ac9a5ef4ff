//! The messages that a stream remembers for `XADD ... IDMP`, so that a producer's retry adds no second entry.
//!
//! Each producer has a queue of *records*. A record maps the producer's own ID of a message (the *iid*) to the ID of
//! the entry that the message became. Records outlive their entries.
//!
//! Invariants
//! - A producer has 1 to `max_size` records, and exactly one item in `checks`.
//! - A record counts until [`Idempotency::expire`] removes it, as in Redis. That is at least `duration_s` after the time
//!   in its entry ID, and only after the producer's older records.

use std::mem::size_of;
use std::ops::RangeInclusive;
use std::sync::Arc;

use xxhash_rust::xxh3::Xxh3Default;

use super::id::Id;
use super::producer::Producer;
use super::sequence::Sequence;
use crate::base::memory::ARC_HEADER_BYTES;
use crate::base::relocation::{DONE, Mover, Relocate, Walk};

/// The shortest time between two checks of one producer for expired records. Redis checks once per second.
const CHECK_INTERVAL_MS: u64 = 1000;

/// The memory of a producer without its name and records: its allocation, and its items in `producers` and `checks`.
const PRODUCER_BYTES: usize = 2 * ARC_HEADER_BYTES + size_of::<Producer>() + 3 * size_of::<(Name, u64)>();

/// A producer's name.
type Name = Arc<[u8]>;

/// How long and how many messages a stream remembers: `stream-idmp-duration` and `stream-idmp-maxsize`, or XCFGSET.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IdempotencyLimits {
    pub duration_s: u32,
    /// Maximum records per producer.
    pub max_size: u32,
}

impl IdempotencyLimits {
    pub const DEFAULT: Self = Self { duration_s: 100, max_size: 100 };
    pub const DURATIONS_S: RangeInclusive<u32> = 1..=86_400;
    pub const MAX_SIZES: RangeInclusive<u32> = 1..=10_000;

    /// Returns the time from which the record of the entry `id` may be removed.
    fn expiry_ms(self, id: Id) -> u64 {
        id.ms.saturating_add(u64::from(self.duration_s) * 1000)
    }
}

/// Producers in name order.
type Producers = Sequence<(Name, Arc<Producer>)>;

fn find_producer(producers: &Producers, name: &[u8]) -> Result<usize, usize> {
    producers.binary_search_by(|(other, _)| (**other).cmp(name))
}

/// A stream's settings, records and counters for idempotent producers.
#[derive(Clone)]
pub struct Idempotency {
    limits: IdempotencyLimits,
    /// Whether the limits are the stream's own, and not just the directives at the time when it was created.
    has_own_limits: bool,
    producers: Producers,
    /// The time at which each producer is next checked for expired records, earliest first.
    checks: Sequence<(u64, Name)>,
    /// The number of records of all producers.
    records: usize,
    /// The heap size of all producers.
    producer_bytes: usize,
    /// The number of records ever added.
    pub added: u64,
    /// The number of messages ever recognised as duplicates.
    pub duplicates: u64,
}

/// The state of a stream that has never used idempotency, and was created under the default directives.
pub(super) static UNUSED: Idempotency = Idempotency::new(IdempotencyLimits::DEFAULT);

impl Idempotency {
    pub const fn new(limits: IdempotencyLimits) -> Self {
        Self {
            limits,
            has_own_limits: false,
            producers: Sequence::new(),
            checks: Sequence::new(),
            records: 0,
            producer_bytes: 0,
            added: 0,
            duplicates: 0,
        }
    }

    pub fn limits(&self) -> IdempotencyLimits {
        self.limits
    }

    /// Returns whether there is any state that a file must keep. The counters alone are no reason to write a type that
    /// older servers cannot load.
    pub fn is_used(&self) -> bool {
        self.has_own_limits || self.records > 0
    }

    /// Returns a state with other limits, the same counters and no records.
    pub fn with_limits(&self, limits: IdempotencyLimits) -> Self {
        Self { has_own_limits: true, added: self.added, duplicates: self.duplicates, ..Self::new(limits) }
    }

    /// Iterates over the producers in name order.
    pub fn producers(&self) -> impl ExactSizeIterator<Item = (&[u8], &Producer)> {
        self.producers.iter().map(|(name, producer)| (&**name, &**producer))
    }

    pub fn has_producer(&self, name: &[u8]) -> bool {
        find_producer(&self.producers, name).is_ok()
    }

    /// Returns the number of records of all producers.
    pub fn records_len(&self) -> usize {
        self.records
    }

    /// Returns the ID of the entry that a producer's message became, if the message is remembered.
    pub fn find(&self, producer: &[u8], iid: &[u8]) -> Option<Id> {
        let (_, producer) = &self.producers[find_producer(&self.producers, producer).ok()?];
        producer.find(iid)
    }

    /// Remembers that a producer's message became the entry `id`.
    pub fn record(&mut self, name: &[u8], iid: &[u8], id: Id, now_ms: u64) {
        let max_size = self.limits.max_size as usize;
        let at = find_producer(&self.producers, name).unwrap_or_else(|at| {
            let name = Name::from(name);
            let producer = Producer::new(max_size);
            self.producer_bytes += PRODUCER_BYTES + name.len() + producer.heap_bytes();
            self.producers.insert(at, (Arc::clone(&name), Arc::new(producer)));
            self.schedule_check(name, id, now_ms);
            at
        });
        self.change_producer(at, |producer| producer.push(iid, id, max_size));
        self.added = self.added.wrapping_add(1);
    }

    fn schedule_check(&mut self, name: Name, oldest: Id, now_ms: u64) {
        let check = (self.limits.expiry_ms(oldest).max(now_ms + CHECK_INTERVAL_MS), name);
        let (Ok(at) | Err(at)) = self.checks.binary_search_by(|other| other.cmp(&check));
        self.checks.insert(at, check);
    }

    /// Changes a producer, and updates the sums over all producers.
    fn change_producer(&mut self, at: usize, change: impl FnOnce(&mut Producer)) {
        let (_, shared) = &mut self.producers[at];
        self.records -= shared.len();
        self.producer_bytes -= shared.heap_bytes();
        let producer = Arc::make_mut(shared);
        change(producer);
        self.records += producer.len();
        self.producer_bytes += producer.heap_bytes();
    }

    /// Removes a producer whose item has been taken from `checks`. Returns the number of its records.
    fn remove_producer(&mut self, at: usize) -> usize {
        let Some((name, producer)) = self.producers.remove(at) else { return 0 };
        self.records -= producer.len();
        self.producer_bytes -= PRODUCER_BYTES + name.len() + producer.heap_bytes();
        producer.len()
    }

    /// Returns the time after which [`Self::expire`] has work to do.
    pub fn next_check_ms(&self) -> Option<u64> {
        self.checks.first().map(|(at_ms, _)| *at_ms)
    }

    /// Removes expired records, and producers that have no other, for at most `budget` steps. Returns the steps taken.
    pub fn expire(&mut self, now_ms: u64, budget: usize) -> usize {
        let (limits, mut steps) = (self.limits, 0);
        let is_expired = |id: Id| limits.expiry_ms(id) <= now_ms;
        while steps < budget
            && self.next_check_ms().is_some_and(|at_ms| at_ms < now_ms)
            && let Some((at_ms, name)) = self.checks.remove(0)
            && let Ok(at) = find_producer(&self.producers, &name)
        {
            let mut oldest = None;
            self.change_producer(at, |producer| {
                while steps < budget && producer.oldest().is_some_and(is_expired) {
                    producer.remove_at(0);
                    steps += 1;
                }
                oldest = producer.oldest();
            });
            steps = budget.min(steps + 1);
            match oldest {
                None => drop(self.remove_producer(at)),
                Some(id) if is_expired(id) => self.checks.insert(0, (at_ms, name)),
                Some(id) => self.schedule_check(name, id, now_ms),
            }
        }
        if self.checks.is_empty() {
            self.checks = Sequence::new();
            self.producers = Sequence::new();
        }
        steps
    }

    /// Frees producers with about `budget` records, and returns whether more remain.
    pub(super) fn drop_some(&mut self, budget: usize) -> bool {
        let mut freed = 0;
        while freed < budget
            && let Some((_, name)) = self.checks.pop()
            && let Ok(at) = find_producer(&self.producers, &name)
        {
            freed += self.remove_producer(at);
        }
        !self.checks.is_empty()
    }

    /// Estimates the heap size, including the shared allocation that holds `self`.
    pub(super) fn heap_bytes(&self) -> usize {
        ARC_HEADER_BYTES + size_of::<Self>() + self.producer_bytes
    }

    #[cfg(test)]
    pub(super) fn check(&self) {
        let sizes = || self.producers().map(|(_, producer)| producer.records().len());
        assert!(sizes().all(|size| (1..=self.limits.max_size as usize).contains(&size)));
        assert_eq!((sizes().sum::<usize>(), self.checks.len()), (self.records, self.producers.len()));
        let bytes = self.producers().map(|(name, producer)| PRODUCER_BYTES + name.len() + producer.heap_bytes());
        assert_eq!(bytes.sum::<usize>(), self.producer_bytes);
    }
}

/// Returns the iid that IDMPAUTO derives from a message. It does not depend on the order of the fields, and equals the
/// one that Redis derives on a little-endian machine.
pub(crate) fn automatic_iid<'a>(fields: impl Iterator<Item = (&'a [u8], &'a [u8])>) -> [u8; 16] {
    let (mut sums, mut xors) = ([0u64; 2], [0u64; 2]);
    for (field, value) in fields {
        let mut hasher = Xxh3Default::new();
        hasher.update(field);
        hasher.update(&(field.len() as u64).to_le_bytes());
        hasher.update(value);
        let hash = hasher.digest128();
        for (at, half) in [hash as u64, (hash >> 64) as u64].into_iter().enumerate() {
            sums[at] = sums[at].wrapping_add(half);
            xors[at] ^= half;
        }
    }
    let (low, high) = (sums[0] ^ xors[1].rotate_left(1), sums[1] ^ xors[0].rotate_left(1));
    ((u128::from(high) << 64) | u128::from(low)).to_le_bytes()
}

impl Relocate for Idempotency {
    fn relocate(&mut self, mover: &mut Mover) -> Walk {
        let Self { producers, checks, .. } = self;
        mover.each(2, |mover, part| match part {
            0 => producers.relocate_with(mover, &mut |(_, producer), mover| producer.relocate(mover)),
            _ => checks.relocate_with(mover, &mut |(_, name), mover| {
                // A name moves if only its check and its producer hold it.
                if Arc::strong_count(name) == 2
                    && let Ok(at) = find_producer(producers, name)
                    && let Some((same_name, _)) = producers.get_unshared(at)
                    && mover.should_move_arc(name)
                {
                    *name = Name::from(&**name);
                    *same_name = Arc::clone(name);
                }
                DONE
            }),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expiry_keeps_to_its_budget_and_frees_everything() {
        let mut state = Idempotency::new(IdempotencyLimits { duration_s: 2, max_size: 50 });
        for n in 0..600u64 {
            state.record(&[n as u8 % 4], &n.to_le_bytes(), Id::new(1000 + n, 0), 1000 + n);
        }
        let frozen = state.clone();
        assert_eq!((state.records_len(), state.added), (200, 600));
        assert_eq!(state.expire(3000, 1000), 0, "nothing is checked before the first record's time is over");
        while state.expire(3499, 7) > 0 {
            state.check();
            assert!(state.records_len() >= 100);
        }
        assert_eq!(state.find(&[3], &499u64.to_le_bytes()), None);
        assert_eq!(state.find(&[0], &500u64.to_le_bytes()), Some(Id::new(1500, 0)));
        assert_eq!((state.expire(9000, 7), state.records_len()), (7, 93));
        state.expire(9000, 1000);
        assert_eq!((state.next_check_ms(), state.heap_bytes()), (None, UNUSED.heap_bytes()));
        frozen.check();
        assert_eq!(frozen.records_len(), 200);
    }
}
