//! `allkeys-adaptive` and `volatile-adaptive`: the ideas of S3-FIFO (Yang and others, SOSP 2023) and ARC (Megiddo and
//! Modha, FAST 2003), expressed as a score so that they need no queues.
//!
//! A new key is on *probation*. A later hit makes it *protected*, and so does a return soon after its eviction, which
//! [`Ghosts`] recognises. Further hits raise its *rank*. A key's score is its age times the weight of its rank. One
//! or two hits right after its creation ([`BURST_AGE`]) do not protect a key.
//!
//! Ages are logical. A key on probation ages as keys are created, and a protected key ages as other keys become
//! protected. A scan protects no keys, so however long it is, the protected keys do not age.
//!
//! The weights are learned. If evicted keys of one class return sooner than those of another, the class deserves more
//! room and its weight falls. The policy so moves between LRU and LFU as the workload demands.
//!
//! Time and weights belong to the node ([`AdaptiveNode`]), so that scores are comparable between shards. A shard
//! reports its counts about a thousand times per *turnover*, the time in which as many keys are created as exist.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use super::Policy;
use super::ghosts::{Ghosts, MAX_RANK};
use crate::keyspace::Keyspace;
use crate::keyspace::entry::Entry;
use crate::keyspace::hash::{KeyHash, Rng};

/// An entry's clock holds a level in its upper 5 bits, and in these bits the logical time of its last counted access.
const TIME_BITS: u32 = 19;
const TIME_MASK: u32 = (1 << TIME_BITS) - 1;
/// Units of logical time per turnover.
const TURNOVER: u32 = 1024;
/// The age at which a key's level no longer counts. The clocks that another policy wrote read as older than this.
const FORGOTTEN_AGE: u32 = 32 * TURNOVER;
/// How far a clock may lie in the future, because another shard with a newer copy of the time wrote it.
const MAX_SKEW: u32 = 2 * TURNOVER;

/// The level of rank 1. The levels below it are on probation, and count the hits of a burst.
const FIRST_PROTECTED_LEVEL: u32 = 3;
const MAX_LEVEL: u32 = FIRST_PROTECTED_LEVEL + MAX_RANK - 1;
/// A hit below this age belongs to the same burst as the previous access, and says little about later use.
const BURST_AGE: u32 = TURNOVER / 200;
/// Within a burst, one hit in this many raises a protected key's rank.
const BURST_HITS_PER_RANK: usize = 8;

/// A smaller node counts as having this many keys, so that its first few keys do not age by whole turnovers.
const MIN_NODE_KEYS: usize = 256;
/// Under `volatile-adaptive`, all new keys advance the time. At least one key in this many therefore counts towards a
/// turnover, even if fewer have an expiry.
const MAX_KEYS_PER_COUNTED_KEY: usize = 16;

/// The weights are adjusted this often per turnover.
const LESSONS_PER_TURNOVER: usize = 8;
/// The share of the counts that is kept after an adjustment.
const MEMORY: f64 = 0.75;
/// The weight of a key on probation, relative to rank 1: at first, its bounds, and its largest relative step.
const INITIAL_PROBATION_WEIGHT: f32 = 4.0;
const PROBATION_WEIGHTS: (f32, f32) = (0.25, 64.0);
const PROBATION_STEP: f32 = 0.2;
/// The weight of rank r is r to the power of minus an exponent: at first, its bounds, and its largest step.
const INITIAL_EXPONENT: f32 = 1.0;
const EXPONENTS: (f32, f32) = (0.0, 2.0);
const EXPONENT_STEP: f32 = 0.05;
/// The factor on the returns of high ranks. Below 1, it leans towards recency, which recovers faster from a change.
const HIGH_RANK_DISCOUNT: f64 = 0.7;

/// The classes whose returns are compared: on probation, rank 1, and higher ranks.
const CLASSES: usize = 3;

fn class_of(rank: u32) -> usize {
    (rank as usize).min(CLASSES - 1)
}

/// Returns the rank of a level, which is 0 on probation.
#[inline]
fn rank_of(level: u32) -> u32 {
    level.saturating_sub(FIRST_PROTECTED_LEVEL - 1)
}

#[inline]
pub(super) fn is_on_probation(clock: u32) -> bool {
    clock >> TIME_BITS < FIRST_PROTECTED_LEVEL
}

/// The node's two logical times.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogicalTime {
    /// Advances as keys are created.
    probation: u32,
    /// Advances as keys become protected.
    protected: u32,
}

impl LogicalTime {
    #[inline]
    fn of_level(self, level: u32) -> u32 {
        if level < FIRST_PROTECTED_LEVEL { self.probation } else { self.protected }
    }

    /// Returns the clock of a key at this level that was just accessed.
    #[inline]
    pub(super) fn clock(self, level: u32) -> u32 {
        level.min(MAX_LEVEL) << TIME_BITS | self.of_level(level) & TIME_MASK
    }

    /// Reads any 24 bits as a level and an age.
    #[inline]
    pub(super) fn level_and_age(self, clock: u32) -> (u32, u32) {
        let level = clock >> TIME_BITS;
        let age =
            (self.of_level(level).wrapping_sub(clock).wrapping_add(MAX_SKEW) & TIME_MASK).saturating_sub(MAX_SKEW);
        (if age < FORGOTTEN_AGE && level <= MAX_LEVEL { level } else { 0 }, age)
    }
}

/// What the policy has learned.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Tuning {
    probation_weight: f32,
    exponent: f32,
}

impl Default for Tuning {
    fn default() -> Self {
        Self { probation_weight: INITIAL_PROBATION_WEIGHT, exponent: INITIAL_EXPONENT }
    }
}

/// The weight of each level, in 65536ths.
#[derive(Debug)]
pub(super) struct Weights {
    tuning: Tuning,
    of_level: [u32; MAX_LEVEL as usize + 1],
}

impl Default for Weights {
    fn default() -> Self {
        Self::new(Tuning::default())
    }
}

impl Weights {
    fn new(tuning: Tuning) -> Self {
        let weight = |level: usize| match rank_of(level as u32) {
            0 => tuning.probation_weight,
            rank => (rank as f32).powf(-tuning.exponent),
        };
        Self { tuning, of_level: std::array::from_fn(|level| (weight(level) * 65536.0) as u32) }
    }

    #[inline]
    pub(super) fn score(&self, time: LogicalTime, clock: u32) -> u64 {
        let (level, age) = time.level_and_age(clock);
        u64::from(age + 1) * u64::from(self.of_level[level as usize])
    }
}

/// Events that a shard has not reported yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Counts {
    created: usize,
    protected: usize,
    evicted: [usize; CLASSES],
    /// Evicted keys that were created again soon afterwards.
    returned: [usize; CLASSES],
}

/// The sum of all shards' reports.
#[derive(Debug, Default)]
struct Totals {
    keys: usize,
    /// The two logical times, with 32 binary places.
    probation_time: u64,
    protected_time: u64,
    evictions: usize,
    /// The value of `evictions` at the last adjustment of the weights.
    adjusted_at: usize,
    evicted: [f64; CLASSES],
    returned: [f64; CLASSES],
    tuning: Tuning,
}

impl Totals {
    fn add(&mut self, counts: &Counts) {
        let keys = self.keys.max(MIN_NODE_KEYS);
        let time_per_key = (u64::from(TURNOVER) << 32) / keys as u64;
        let advanced = |time: u64, count: usize| time.wrapping_add(time_per_key.wrapping_mul(count as u64));
        self.probation_time = advanced(self.probation_time, counts.created);
        self.protected_time = advanced(self.protected_time, counts.protected);
        for class in 0..CLASSES {
            self.evictions += counts.evicted[class];
            self.evicted[class] += counts.evicted[class] as f64;
            self.returned[class] += counts.returned[class] as f64;
        }
        if self.evictions - self.adjusted_at >= keys / LESSONS_PER_TURNOVER {
            self.adjusted_at = self.evictions;
            self.adjust_weights();
        }
    }

    /// Moves the weights towards the point at which the victims of all classes are equally likely to return.
    fn adjust_weights(&mut self) {
        // The added half gives a class without victims a high rate, so that it is spared until it has some.
        let rate = |classes: std::ops::Range<usize>| {
            let sum = |counts: &[f64; CLASSES]| counts[classes.clone()].iter().sum::<f64>() + 0.5;
            sum(&self.returned) / sum(&self.evicted)
        };
        let lead = |a: f64, b: f64| ((a - b) / (a + b)) as f32;
        let weight = self.tuning.probation_weight * (PROBATION_STEP * lead(rate(1..CLASSES), rate(0..1))).exp();
        let exponent = self.tuning.exponent + EXPONENT_STEP * lead(HIGH_RANK_DISCOUNT * rate(2..CLASSES), rate(1..2));
        self.tuning = Tuning {
            probation_weight: weight.clamp(PROBATION_WEIGHTS.0, PROBATION_WEIGHTS.1),
            exponent: exponent.clamp(EXPONENTS.0, EXPONENTS.1),
        };
        self.evicted.iter_mut().chain(&mut self.returned).for_each(|count| *count *= MEMORY);
    }

    fn time_bits(&self) -> u64 {
        self.probation_time >> 32 << 32 | self.protected_time >> 32
    }
}

/// The adaptive policy's state that all shards of a node share.
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct AdaptiveNode {
    /// The [`LogicalTime`], which a shard reads once per tick.
    time: AtomicU64,
    /// Only a change of policy waits for this lock. A shard that finds it taken reports later.
    totals: Mutex<Totals>,
}

impl AdaptiveNode {
    /// Moves the time so that the clocks which the `previous` policy wrote in the last hours read as forgotten. On some
    /// days they would otherwise read as young and protected. Only the first shard's call has an effect.
    pub fn take_over_from(&self, previous: &Policy, now_ms: u64) {
        const PERIOD: u32 = TIME_MASK + 1;
        let latest = previous.new_clock(now_ms);
        let far_from_latest = |time: u64| {
            let age = ((time >> 32) as u32).wrapping_sub(latest) & TIME_MASK;
            if (PERIOD / 4..PERIOD * 5 / 8).contains(&age) { time } else { u64::from(latest + PERIOD / 2) << 32 }
        };
        if let Ok(mut totals) = self.totals.lock() {
            totals.probation_time = far_from_latest(totals.probation_time);
            totals.protected_time = far_from_latest(totals.protected_time);
            self.time.store(totals.time_bits(), Ordering::Relaxed);
        }
    }

    #[inline]
    fn time(&self) -> LogicalTime {
        let bits = self.time.load(Ordering::Relaxed);
        LogicalTime { probation: (bits >> 32) as u32, protected: bits as u32 }
    }
}

/// The adaptive policy's state on one shard. It allocates only when it evicts.
#[derive(Debug, Default)]
pub(in crate::keyspace) struct Adaptive {
    pub(super) weights: Weights,
    ghosts: Ghosts,
    counts: Counts,
    /// The number of created and protected keys beyond which a report is due.
    report_after: usize,
    /// This shard's part of [`Totals::keys`].
    reported_keys: usize,
    /// The time at the last report, or `None` under another policy.
    time: Option<LogicalTime>,
    share: EvictionShare,
}

/// Measures a shard's share of the node's evictions, which is the share of the node's ghosts that it needs.
#[derive(Debug, Default)]
struct EvictionShare {
    measured: Option<f64>,
    /// The value of [`Totals::evictions`] when the current measurement began, and the shard's evictions since.
    began_at: usize,
    evictions: usize,
}

impl EvictionShare {
    /// Returns the number of ghosts for a shard with `keys` keys. The node has about one ghost per key.
    fn ghosts(&mut self, totals: &Totals, keys: usize, new_evictions: usize) -> usize {
        self.evictions += new_evictions;
        let all = totals.evictions - self.began_at;
        if all >= totals.keys.max(MIN_NODE_KEYS) / 2 {
            let measured = Some(self.evictions as f64 / all as f64);
            *self = Self { measured, began_at: totals.evictions, evictions: 0 };
        }
        self.measured.map_or(keys, |share| (share * totals.keys as f64) as usize)
    }
}

impl Adaptive {
    /// Counts a new key, and returns its clock.
    #[inline]
    pub(super) fn admit(&mut self, time: LogicalTime, db: usize, hash: KeyHash) -> u32 {
        self.counts.created += 1;
        self.recall(time, db, hash).unwrap_or(time.clock(0))
    }

    /// Returns the clock of a new key if it was evicted recently. Its return counts as a hit.
    #[inline]
    fn recall(&mut self, time: LogicalTime, db: usize, hash: KeyHash) -> Option<u32> {
        let ghost = self.ghosts.take(db, hash)?;
        self.counts.returned[class_of(ghost.rank)] += usize::from(ghost.is_recent);
        self.counts.protected += 1;
        Some(time.clock(FIRST_PROTECTED_LEVEL + ghost.rank))
    }

    /// Prefetches what [`Adaptive::admit`] reads.
    #[inline]
    pub(in crate::keyspace) fn prefetch(&self, db: usize, hash: KeyHash) {
        self.ghosts.prefetch(db, hash);
    }

    /// Looks for the ghost of a key that another shard has created for this one.
    pub(in crate::keyspace) fn recall_entry(&mut self, db: usize, hash: KeyHash, entry: &mut Entry) {
        if let Some(clock) = self.time.and_then(|time| self.recall(time, db, hash)) {
            entry.set_clock(clock);
        }
    }

    /// Counts a hit, and returns the key's new clock.
    #[inline]
    pub(super) fn clock_after_hit(&mut self, time: LogicalTime, clock: u32, rng: &mut Rng) -> u32 {
        let (level, age) = time.level_and_age(clock);
        if level >= FIRST_PROTECTED_LEVEL {
            let counts = age >= BURST_AGE || (level < MAX_LEVEL && rng.below(BURST_HITS_PER_RANK) == 0);
            return if counts { time.clock(level + 1) } else { clock };
        }
        if age < BURST_AGE && level + 1 < FIRST_PROTECTED_LEVEL {
            return (level + 1) << TIME_BITS | clock & TIME_MASK;
        }
        self.counts.protected += 1;
        time.clock(FIRST_PROTECTED_LEVEL)
    }

    #[inline]
    pub(super) fn note_eviction(&mut self, time: LogicalTime, db: usize, hash: KeyHash, clock: u32) {
        let rank = rank_of(time.level_and_age(clock).0);
        self.counts.evicted[class_of(rank)] += 1;
        self.ghosts.add(db, hash, rank);
    }
}

impl Keyspace {
    /// Returns whether this shard has done enough to advance the logical time by `units`.
    #[inline]
    pub fn is_adaptive_report_due(&self, units: usize) -> bool {
        self.adaptive.counts.created + self.adaptive.counts.protected > self.adaptive.report_after * units
    }

    /// Updates `policy.time`, after a report to the node if one is due.
    #[inline]
    pub fn sync_adaptive(&mut self, policy: &mut Policy, node: &AdaptiveNode) {
        if self.is_adaptive_report_due(1) {
            self.report_adaptive(policy, node);
        }
        policy.time = node.time();
    }

    /// Reports this shard's counts and number of keys to the node, and adopts the node's time and weights. Under
    /// another policy it only frees ghosts. Call it periodically, and after a change of policy.
    pub fn report_adaptive(&mut self, policy: &mut Policy, node: &AdaptiveNode) {
        if !policy.kind.is_adaptive() {
            self.adaptive.time = None;
            return self.adaptive.ghosts.set_capacity(0);
        }
        let keys = self.evictable(policy.kind.is_volatile()).max(self.evictable(false) / MAX_KEYS_PER_COUNTED_KEY);
        let adaptive = &mut self.adaptive;
        if let Ok(mut totals) = node.totals.try_lock() {
            let counts = std::mem::take(&mut adaptive.counts);
            totals.keys = totals.keys + keys - std::mem::replace(&mut adaptive.reported_keys, keys);
            totals.add(&counts);
            node.time.store(totals.time_bits(), Ordering::Relaxed);
            adaptive.report_after = keys / TURNOVER as usize + 1;
            let (ghosts, tuning) = (adaptive.share.ghosts(&totals, keys, counts.evicted.iter().sum()), totals.tuning);
            drop(totals);
            adaptive.ghosts.set_capacity(ghosts);
            if tuning != adaptive.weights.tuning {
                adaptive.weights = Weights::new(tuning);
            }
        }
        policy.time = node.time();
        adaptive.time = Some(policy.time);
    }

    /// Returns the bytes that the adaptive policy has allocated to remember evicted keys.
    pub fn ghost_bytes(&self) -> usize {
        self.adaptive.ghosts.bytes()
    }
}
