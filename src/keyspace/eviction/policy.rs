//! The values of `maxmemory-policy`, the access clocks that they keep (`lfu-log-factor`, `lfu-decay-time`), and the
//! scores by which they rank keys.
//!
//! | policy | an entry's 24-bit clock holds |
//! |---|---|
//! | LFU | the minute of the last access (16 bits) and a logarithmic access counter (8 bits) |
//! | adaptive | a level and a logical time; see [`adaptive`](super::adaptive) |
//! | LRM | the second of the last modification |
//! | all others | the second of the last access |
//!
//! As in Redis, minutes wrap after 45 days and seconds after 194, and a change of policy does not convert the clocks.
//!
//! A colder key has a higher score. Scores are comparable between shards. Those that stand for a moment (an access or
//! an expiry) do not depend on when they were computed.

use super::adaptive::LogicalTime;
use crate::base::clock::Now;
use crate::keyspace::entry::Entry;
use crate::keyspace::hash::Rng;
use crate::keyspace::segment::{Segment, capped_expiry};
use crate::keyspace::table::Table;
use crate::rdb::Access;

/// The value of `maxmemory-policy`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PolicyKind {
    #[default]
    NoEviction,
    AllKeysLru,
    AllKeysLfu,
    AllKeysRandom,
    VolatileLru,
    VolatileLfu,
    VolatileRandom,
    VolatileTtl,
    AllKeysLrm,
    VolatileLrm,
    AllKeysAdaptive,
    VolatileAdaptive,
}

impl PolicyKind {
    pub const ALL: [PolicyKind; 12] = [
        Self::VolatileLru,
        Self::VolatileLfu,
        Self::VolatileRandom,
        Self::VolatileTtl,
        Self::VolatileLrm,
        Self::VolatileAdaptive,
        Self::AllKeysLru,
        Self::AllKeysLfu,
        Self::AllKeysRandom,
        Self::AllKeysLrm,
        Self::AllKeysAdaptive,
        Self::NoEviction,
    ];

    /// Returns the policy's name in `maxmemory-policy`.
    pub fn name(self) -> &'static str {
        match self {
            Self::NoEviction => "noeviction",
            Self::AllKeysLru => "allkeys-lru",
            Self::AllKeysLfu => "allkeys-lfu",
            Self::AllKeysRandom => "allkeys-random",
            Self::VolatileLru => "volatile-lru",
            Self::VolatileLfu => "volatile-lfu",
            Self::VolatileRandom => "volatile-random",
            Self::VolatileTtl => "volatile-ttl",
            Self::AllKeysLrm => "allkeys-lrm",
            Self::VolatileLrm => "volatile-lrm",
            Self::AllKeysAdaptive => "allkeys-adaptive",
            Self::VolatileAdaptive => "volatile-adaptive",
        }
    }

    /// Returns whether only keys with an expiry may be evicted.
    pub fn is_volatile(self) -> bool {
        self.scope() == EvictionScope::Volatile
    }

    #[inline]
    pub fn is_lfu(self) -> bool {
        self.order() == EvictionOrder::Frequency
    }

    #[inline]
    pub fn is_lrm(self) -> bool {
        matches!(self, Self::AllKeysLrm | Self::VolatileLrm)
    }

    #[inline]
    pub fn is_adaptive(self) -> bool {
        matches!(self, Self::AllKeysAdaptive | Self::VolatileAdaptive)
    }

    /// Returns whether access clocks hold a frequency instead of a second.
    pub fn counts_accesses(self) -> bool {
        self.is_lfu() || self.is_adaptive()
    }

    /// Returns which keys the policy may evict.
    pub(super) fn scope(self) -> EvictionScope {
        match self {
            Self::NoEviction => EvictionScope::Nothing,
            Self::AllKeysLru | Self::AllKeysLfu | Self::AllKeysRandom => EvictionScope::All,
            Self::AllKeysLrm | Self::AllKeysAdaptive => EvictionScope::All,
            Self::VolatileLru | Self::VolatileLfu | Self::VolatileRandom | Self::VolatileTtl => EvictionScope::Volatile,
            Self::VolatileLrm | Self::VolatileAdaptive => EvictionScope::Volatile,
        }
    }

    #[inline]
    pub(super) fn order(self) -> EvictionOrder {
        match self {
            Self::AllKeysLru | Self::VolatileLru | Self::AllKeysLrm | Self::VolatileLrm => EvictionOrder::Idle,
            Self::AllKeysLfu | Self::VolatileLfu => EvictionOrder::Frequency,
            Self::AllKeysAdaptive | Self::VolatileAdaptive => EvictionOrder::Adaptive,
            Self::VolatileTtl => EvictionOrder::Expiry,
            Self::NoEviction | Self::AllKeysRandom | Self::VolatileRandom => EvictionOrder::Random,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum EvictionScope {
    Nothing,
    All,
    Volatile,
}

impl EvictionScope {
    pub(super) fn size(self, table: &Table) -> usize {
        match self {
            Self::Nothing => 0,
            Self::All => table.len(),
            Self::Volatile => table.volatile(),
        }
    }

    pub(super) fn has_evictable_key(self, segment: &Segment) -> bool {
        match self {
            Self::Nothing => false,
            Self::All => segment.len() > 0,
            Self::Volatile => segment.volatile() > 0,
        }
    }

    pub(super) fn includes(self, entry: &Entry) -> bool {
        match self {
            Self::Nothing => false,
            Self::All => true,
            Self::Volatile => entry.has_expiry(),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum EvictionOrder {
    Idle,
    Frequency,
    Adaptive,
    Expiry,
    Random,
}

/// The settings that control access clocks and eviction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Policy {
    pub kind: PolicyKind,
    /// `maxmemory-samples`.
    pub samples: usize,
    /// `lfu-log-factor`.
    pub lfu_log_factor: u32,
    /// `lfu-decay-time`, in minutes. 0 disables decay.
    pub lfu_decay_time: u32,
    /// Whether commands count as accesses to their keys. False under CLIENT NO-TOUCH.
    pub touches: bool,
    /// The time by which an adaptive policy measures ages. [`Keyspace::sync_adaptive`](super::Keyspace) updates it.
    pub time: LogicalTime,
}

impl Default for Policy {
    fn default() -> Self {
        let time = LogicalTime::default();
        Self { kind: PolicyKind::NoEviction, samples: 5, lfu_log_factor: 10, lfu_decay_time: 1, touches: true, time }
    }
}

pub(super) const LRU_CLOCK_PERIOD_SECONDS: u64 = 1 << 24;
const LFU_CLOCK_PERIOD_MINUTES: u32 = 1 << 16;
/// Initial LFU counter of a new key, so that the key is not evicted before it can be accessed.
pub(super) const INITIAL_LFU_COUNTER: u8 = 5;

pub(super) fn lru_clock_seconds(now_ms: u64) -> u32 {
    (now_ms / 1000 % LRU_CLOCK_PERIOD_SECONDS) as u32
}

fn lfu_clock_minutes(now_ms: u64) -> u32 {
    (now_ms / 60_000) as u32 % LFU_CLOCK_PERIOD_MINUTES
}

/// No score exceeds this. A moment's score is its distance from this value in milliseconds.
pub(super) const MAX_SCORE: u64 = 1 << 52;

/// Returns the score of a key that was last used, or that expires, at `at_ms`.
#[inline]
pub(super) fn score_of_moment(at_ms: u64) -> u64 {
    MAX_SCORE.saturating_sub(capped_expiry(at_ms))
}

impl Policy {
    /// Returns the time to pass to the functions that score and evict keys. Access clocks follow the steady clock,
    /// and expiries the time of day.
    #[inline]
    pub(crate) fn scoring_ms(&self, now: Now) -> u64 {
        if self.kind.order() == EvictionOrder::Expiry { now.unix_ms } else { now.steady_ms }
    }

    /// Returns the access clock for a new key.
    #[inline]
    pub(in crate::keyspace) fn new_clock(&self, now_ms: u64) -> u32 {
        if self.kind.counts_accesses() {
            self.frequency_clock(INITIAL_LFU_COUNTER, now_ms)
        } else {
            lru_clock_seconds(now_ms)
        }
    }

    /// Returns the clock value after an access, if that is just the time. It then does not depend on the old value.
    #[inline(always)]
    pub(in crate::keyspace) fn recency_clock(&self, now_ms: u64) -> Option<u32> {
        let is_recency = !(self.kind.counts_accesses() || self.kind.is_lrm());
        (self.touches && is_recency).then(|| lru_clock_seconds(now_ms))
    }

    /// Returns the clock value after an access, under any policy but an adaptive one.
    #[inline]
    pub(super) fn clock_after_access(&self, clock: u32, now_ms: u64, rng: &mut Rng) -> u32 {
        if self.kind.is_lfu() {
            let counter = self.increment_counter(self.frequency(clock, now_ms), rng);
            self.frequency_clock(counter, now_ms)
        } else if self.kind.is_lrm() {
            clock
        } else {
            lru_clock_seconds(now_ms)
        }
    }

    /// Returns the clock of a key that has this frequency and was just accessed.
    #[inline]
    pub(in crate::keyspace) fn frequency_clock(&self, counter: u8, now_ms: u64) -> u32 {
        if self.kind.is_adaptive() {
            self.time.clock(counter.saturating_sub(INITIAL_LFU_COUNTER).into())
        } else {
            lfu_clock_minutes(now_ms) << 8 | u32::from(counter)
        }
    }

    /// Returns the LRU clock for an access `idle_ms` milliseconds ago.
    pub(in crate::keyspace) fn idle_clock(idle_ms: u64, now_ms: u64) -> u32 {
        lru_clock_seconds(now_ms.saturating_sub(idle_ms))
    }

    /// Returns the LFU counter, reduced by one per decay period since the last access. Under an adaptive policy it
    /// returns the key's level, on a scale that starts where the LFU counter does.
    #[inline]
    pub(in crate::keyspace) fn frequency(&self, clock: u32, now_ms: u64) -> u8 {
        if self.kind.is_adaptive() {
            return INITIAL_LFU_COUNTER + self.time.level_and_age(clock).0 as u8;
        }
        let elapsed = lfu_clock_minutes(now_ms).wrapping_sub(clock >> 8) % LFU_CLOCK_PERIOD_MINUTES;
        let lost = elapsed.checked_div(self.lfu_decay_time).unwrap_or(0);
        (clock as u8).saturating_sub(u8::try_from(lost).unwrap_or(u8::MAX))
    }

    /// Counts one access. The higher the counter, the less likely it is to increase.
    pub(super) fn increment_counter(&self, counter: u8, rng: &mut Rng) -> u8 {
        let above = u64::from(counter.saturating_sub(INITIAL_LFU_COUNTER));
        let one_in = above * u64::from(self.lfu_log_factor) + 1;
        let hit = rng.below(one_in as usize) == 0;
        counter.saturating_add(u8::from(hit))
    }

    /// Returns the milliseconds since the last access, at a resolution of one second.
    #[inline]
    pub(in crate::keyspace) fn idle_ms(clock: u32, now_ms: u64) -> u64 {
        let now = u64::from(lru_clock_seconds(now_ms));
        (now + LRU_CLOCK_PERIOD_SECONDS - u64::from(clock)) % LRU_CLOCK_PERIOD_SECONDS * 1000
    }

    /// Returns the idle time or frequency for an RDB file. As in Redis, it is saved only if the policy uses it.
    ///
    /// `now_ms` is the start of the snapshot. A key that was read since then has a later clock, and counts as just read.
    #[inline]
    pub(in crate::keyspace) fn saved_access(&self, clock: u32, now_ms: u64) -> Access {
        const LONGEST_SNAPSHOT_MS: u64 = 24 * 3_600_000;
        let minutes_ahead = || (clock >> 8).wrapping_sub(lfu_clock_minutes(now_ms)) % LFU_CLOCK_PERIOD_MINUTES;
        match self.kind.order() {
            EvictionOrder::Idle => {
                let idle_ms = Self::idle_ms(clock, now_ms + LONGEST_SNAPSHOT_MS).saturating_sub(LONGEST_SNAPSHOT_MS);
                Access::IdleSeconds(idle_ms / 1000)
            }
            EvictionOrder::Frequency if u64::from(minutes_ahead()) * 60_000 < LONGEST_SNAPSHOT_MS => {
                Access::Frequency(clock as u8)
            }
            EvictionOrder::Frequency | EvictionOrder::Adaptive => Access::Frequency(self.frequency(clock, now_ms)),
            EvictionOrder::Expiry | EvictionOrder::Random => Access::Unknown,
        }
    }

    /// Returns the lowest score that counts as about as cold as `score`. The margin covers the noise of sampling, so
    /// that shards with similar keys rarely hand work to each other.
    pub fn about_as_cold_as(&self, score: u64, now_ms: u64) -> u64 {
        let divisor = match self.kind.order() {
            EvictionOrder::Adaptive => 4,
            EvictionOrder::Idle | EvictionOrder::Frequency | EvictionOrder::Random => 8,
            // TTLs that differ a little were chosen to differ.
            EvictionOrder::Expiry => 64,
        };
        score.saturating_sub(self.span(score, now_ms) / divisor)
    }

    /// Returns the lowest score that counts as half as cold as `score`.
    pub(super) fn half_as_cold_as(&self, score: u64, now_ms: u64) -> u64 {
        score.saturating_sub(self.span(score, now_ms) / 2)
    }

    /// Returns the idle time, TTL or weighted age that a score stands for. LFU's counter is logarithmic, so
    /// there a fixed number of steps stands for the same ratio everywhere.
    fn span(&self, score: u64, now_ms: u64) -> u64 {
        match self.kind.order() {
            EvictionOrder::Idle | EvictionOrder::Expiry => score.abs_diff(score_of_moment(now_ms)),
            EvictionOrder::Adaptive => score,
            EvictionOrder::Frequency => 4,
            EvictionOrder::Random => 0,
        }
    }
}
