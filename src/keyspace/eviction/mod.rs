//! Picks the key to evict: Redis's eight values of `maxmemory-policy`, its access clocks (`lfu-log-factor`,
//! `lfu-decay-time`), and sampling with a pool of candidates (`maxmemory-samples`). `shard/data/eviction.rs` decides
//! when to evict.
//!
//! Under an LFU policy, an entry's 24-bit clock holds the minute of the last access (16 bits) and a logarithmic access
//! counter (8 bits). Under other policies it holds the second of the last access. As in Redis, they wrap after 45 and
//! 194 days respectively.
//!
//! A candidate stores the key's hash and its clock at sampling time. It is skipped if the key has since been removed or
//! accessed.

use super::Keyspace;
use super::entry::Entry;
use super::hash::{KeyHash, Rng};
use super::segment::Segment;
use super::table::{EntryPlace, Table};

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
}

impl PolicyKind {
    pub const ALL: [PolicyKind; 8] = [
        Self::VolatileLru,
        Self::VolatileLfu,
        Self::VolatileRandom,
        Self::VolatileTtl,
        Self::AllKeysLru,
        Self::AllKeysLfu,
        Self::AllKeysRandom,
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
        }
    }

    /// Returns whether only keys with an expiry may be evicted.
    pub fn is_volatile(self) -> bool {
        match self {
            Self::VolatileLru | Self::VolatileLfu | Self::VolatileRandom | Self::VolatileTtl => true,
            Self::NoEviction | Self::AllKeysLru | Self::AllKeysLfu | Self::AllKeysRandom => false,
        }
    }

    #[inline]
    pub fn is_lfu(self) -> bool {
        match self {
            Self::AllKeysLfu | Self::VolatileLfu => true,
            Self::NoEviction | Self::AllKeysLru | Self::AllKeysRandom => false,
            Self::VolatileLru | Self::VolatileRandom | Self::VolatileTtl => false,
        }
    }

    /// Returns which keys the policy may evict.
    fn scope(self) -> EvictionScope {
        match self {
            Self::NoEviction => EvictionScope::Nothing,
            Self::AllKeysLru | Self::AllKeysLfu | Self::AllKeysRandom => EvictionScope::All,
            Self::VolatileLru | Self::VolatileLfu | Self::VolatileRandom | Self::VolatileTtl => EvictionScope::Volatile,
        }
    }

    fn order(self) -> EvictionOrder {
        match self {
            Self::AllKeysLru | Self::VolatileLru => EvictionOrder::Idle,
            Self::AllKeysLfu | Self::VolatileLfu => EvictionOrder::Frequency,
            Self::VolatileTtl => EvictionOrder::Expiry,
            Self::NoEviction | Self::AllKeysRandom | Self::VolatileRandom => EvictionOrder::Random,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum EvictionScope {
    Nothing,
    All,
    Volatile,
}

impl EvictionScope {
    fn size(self, table: &Table) -> usize {
        match self {
            Self::Nothing => 0,
            Self::All => table.len(),
            Self::Volatile => table.volatile(),
        }
    }

    fn has_evictable_key(self, segment: &Segment) -> bool {
        match self {
            Self::Nothing => false,
            Self::All => segment.len() > 0,
            Self::Volatile => segment.volatile() > 0,
        }
    }

    fn includes(self, entry: &Entry) -> bool {
        match self {
            Self::Nothing => false,
            Self::All => true,
            Self::Volatile => entry.has_expiry(),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum EvictionOrder {
    Idle,
    Frequency,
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
}

impl Default for Policy {
    fn default() -> Self {
        Self { kind: PolicyKind::NoEviction, samples: 5, lfu_log_factor: 10, lfu_decay_time: 1, touches: true }
    }
}

const LRU_CLOCK_PERIOD_SECONDS: u64 = 1 << 24;
const LFU_CLOCK_PERIOD_MINUTES: u32 = 1 << 16;
/// Initial LFU counter of a new key, so that the key is not evicted before it can be accessed.
const INITIAL_LFU_COUNTER: u8 = 5;

fn lru_clock_seconds(now_ms: u64) -> u32 {
    (now_ms / 1000 % LRU_CLOCK_PERIOD_SECONDS) as u32
}

fn lfu_clock_minutes(now_ms: u64) -> u32 {
    (now_ms / 60_000) as u32 % LFU_CLOCK_PERIOD_MINUTES
}

impl Policy {
    /// Returns the access clock for a new key.
    #[inline]
    pub(super) fn new_clock(&self, now_ms: u64) -> u32 {
        if self.kind.is_lfu() { Self::frequency_clock(INITIAL_LFU_COUNTER, now_ms) } else { lru_clock_seconds(now_ms) }
    }

    /// Returns the clock value after an access.
    #[inline]
    pub(super) fn clock_after_access(&self, clock: u32, now_ms: u64, rng: &mut Rng) -> u32 {
        if self.kind.is_lfu() {
            let counter = self.increment_counter(self.frequency(clock, now_ms), rng);
            Self::frequency_clock(counter, now_ms)
        } else {
            lru_clock_seconds(now_ms)
        }
    }

    pub(super) fn frequency_clock(counter: u8, now_ms: u64) -> u32 {
        lfu_clock_minutes(now_ms) << 8 | u32::from(counter)
    }

    /// Returns the LRU clock for an access `idle_ms` milliseconds ago.
    pub(super) fn idle_clock(idle_ms: u64, now_ms: u64) -> u32 {
        lru_clock_seconds(now_ms.saturating_sub(idle_ms))
    }

    /// Returns the LFU counter, reduced by one per decay period since the last access.
    pub(super) fn frequency(&self, clock: u32, now_ms: u64) -> u8 {
        let elapsed = lfu_clock_minutes(now_ms).wrapping_sub(clock >> 8) % LFU_CLOCK_PERIOD_MINUTES;
        let lost = elapsed.checked_div(self.lfu_decay_time).unwrap_or(0);
        (clock as u8).saturating_sub(u8::try_from(lost).unwrap_or(u8::MAX))
    }

    /// Counts one access. The higher the counter, the less likely it is to increase.
    fn increment_counter(&self, counter: u8, rng: &mut Rng) -> u8 {
        let above = u64::from(counter.saturating_sub(INITIAL_LFU_COUNTER));
        let one_in = above * u64::from(self.lfu_log_factor) + 1;
        let hit = rng.below(one_in as usize) == 0;
        counter.saturating_add(u8::from(hit))
    }

    /// Returns the milliseconds since the last access, at a resolution of one second.
    pub(super) fn idle_ms(clock: u32, now_ms: u64) -> u64 {
        let now = u64::from(lru_clock_seconds(now_ms));
        (now + LRU_CLOCK_PERIOD_SECONDS - u64::from(clock)) % LRU_CLOCK_PERIOD_SECONDS * 1000
    }

    /// Returns whether the entry's access clock (or its expiry, under `volatile-ttl`) is unchanged since it was sampled
    /// as `candidate`.
    fn is_candidate_current(&self, candidate: &Candidate, entry: &Entry, now_ms: u64) -> bool {
        match self.kind.order() {
            EvictionOrder::Idle | EvictionOrder::Frequency => entry.clock() == candidate.clock,
            EvictionOrder::Expiry | EvictionOrder::Random => self.score(entry, now_ms) == candidate.score,
        }
    }

    /// Returns the eviction score. Entries with higher scores are evicted first.
    fn score(&self, entry: &Entry, now_ms: u64) -> u64 {
        match self.kind.order() {
            EvictionOrder::Idle => Self::idle_ms(entry.clock(), now_ms),
            EvictionOrder::Frequency => u64::from(u8::MAX - self.frequency(entry.clock(), now_ms)),
            EvictionOrder::Expiry => u64::MAX - entry.expire_at_ms().unwrap_or(u64::MAX),
            EvictionOrder::Random => 0,
        }
    }
}

/// Number of candidates kept between evictions.
const POOL_SIZE: usize = 16;
/// Maximum keys sampled from one segment. Keys with the same hash tag are stored together, so a representative sample
/// must span several segments.
const SAMPLES_PER_SEGMENT: usize = 3;
/// Maximum sampling rounds without a valid candidate before eviction gives up until the next call.
const MAX_SAMPLING_ROUNDS: usize = 8;

#[derive(Clone, Copy, Debug)]
struct Candidate {
    score: u64,
    hash: KeyHash,
    clock: u32,
    db: u32,
}

/// Eviction state kept between calls.
#[derive(Debug, Default)]
pub(super) struct Sampler {
    /// Candidates in ascending order of score.
    pool: Vec<Candidate>,
    kind: PolicyKind,
    next_db: usize,
}

impl Sampler {
    pub(super) fn clear(&mut self) {
        self.pool.clear();
    }

    fn add_candidate(&mut self, candidate: Candidate) {
        if self.pool.iter().any(|known| known.hash == candidate.hash && known.db == candidate.db) {
            return;
        }
        let at = self.pool.partition_point(|known| known.score < candidate.score);
        if self.pool.len() < POOL_SIZE {
            self.pool.insert(at, candidate);
        } else if at > 0 {
            self.pool[..at].rotate_left(1);
            self.pool[at - 1] = candidate;
        }
    }
}

/// An evicted key. Dropping this frees its memory.
#[derive(Debug)]
pub struct Evicted {
    pub db: usize,
    /// Bytes freed when this is dropped.
    pub bytes: usize,
    entry: Entry,
}

impl Evicted {
    pub fn key(&self) -> &[u8] {
        self.entry.key()
    }
}

impl Keyspace {
    /// Samples keys and evicts the best candidate under the policy. `is_unlocked` returns whether a key is unlocked.
    /// Returns `None` if this shard has nothing to evict.
    pub fn evict_one(
        &mut self,
        policy: &Policy,
        now_ms: u64,
        is_unlocked: impl Fn(KeyHash) -> bool,
    ) -> Option<Evicted> {
        let scope = policy.kind.scope();
        if self.sampler.kind != policy.kind {
            self.sampler.clear();
            self.sampler.kind = policy.kind;
        }
        if self.tables.iter().all(|table| scope.size(table) == 0) {
            return None;
        }
        let (db, place) = match policy.kind.order() {
            EvictionOrder::Random => {
                (0..MAX_SAMPLING_ROUNDS).find_map(|_| self.pick_random_key(scope, &is_unlocked))?
            }
            EvictionOrder::Idle | EvictionOrder::Frequency | EvictionOrder::Expiry => {
                self.pick_best(policy, scope, now_ms, &is_unlocked)?
            }
        };
        let hash = self.hasher.hash(self.tables[db].entry(place).key());
        let entry = self.remove(db, place, hash);
        self.stats.evicted += 1;
        self.removals.note(db, entry.key());
        self.changes.note_evicted(db, hash, entry.key());
        Some(Evicted { db, bytes: entry.heap_bytes(), entry })
    }

    /// Picks a random key among those that the policy may evict, visiting the databases round-robin.
    fn pick_random_key(
        &mut self,
        scope: EvictionScope,
        is_unlocked: &impl Fn(KeyHash) -> bool,
    ) -> Option<(usize, EntryPlace)> {
        for _ in 0..self.tables.len() {
            let db = self.sampler.next_db % self.tables.len();
            self.sampler.next_db = db + 1;
            let table = &self.tables[db];
            if scope.size(table) > 0 {
                let number = pick_segment(table, &mut self.rng, scope)?;
                let bucket = sample(table.segment(number), &mut self.rng, scope).next()?;
                // A key that is locked, or lent to another shard, cannot be evicted.
                let place = EntryPlace { segment: number, bucket };
                let entry = table.entry(place);
                return (!entry.is_lent() && is_unlocked(self.hasher.hash(entry.key()))).then_some((db, place));
            }
        }
        None
    }

    fn pick_best(
        &mut self,
        policy: &Policy,
        scope: EvictionScope,
        now_ms: u64,
        is_unlocked: &impl Fn(KeyHash) -> bool,
    ) -> Option<(usize, EntryPlace)> {
        for _ in 0..MAX_SAMPLING_ROUNDS {
            for db in 0..self.tables.len() {
                self.sample_candidates(db, policy, scope, now_ms);
            }
            while let Some(candidate) = self.sampler.pool.pop() {
                let db = candidate.db as usize;
                let table = &self.tables[db];
                let Some(place) = table.find_hash(&self.hasher, candidate.hash) else { continue };
                let entry = table.entry(place);
                let stands = scope.includes(entry) && policy.is_candidate_current(&candidate, entry, now_ms);
                if stands && !entry.is_lent() && is_unlocked(candidate.hash) {
                    return Some((db, place));
                }
            }
        }
        None
    }

    fn sample_candidates(&mut self, db: usize, policy: &Policy, scope: EvictionScope, now_ms: u64) {
        let table = &self.tables[db];
        let wanted = policy.samples.max(1).min(scope.size(table));
        let per_segment = if table.segments() == 1 { wanted } else { SAMPLES_PER_SEGMENT };
        let mut sampled = 0;
        // Each picked segment has at least one evictable key to sample, so the loop terminates.
        while sampled < wanted {
            let Some(number) = pick_segment(table, &mut self.rng, scope) else { return };
            let segment = table.segment(number);
            for bucket in sample(segment, &mut self.rng, scope).take(per_segment.min(wanted - sampled)) {
                sampled += 1;
                let Some(entry) = segment.get(bucket) else { continue };
                let score = policy.score(entry, now_ms);
                let full = self.sampler.pool.len() == POOL_SIZE;
                if full && self.sampler.pool.first().is_some_and(|worst| worst.score >= score) {
                    continue;
                }
                let hash = self.hasher.hash(entry.key());
                self.sampler.add_candidate(Candidate { score, hash, clock: entry.clock(), db: db as u32 });
            }
        }
    }
}

/// Picks a random segment with at least one key that the policy may evict.
fn pick_segment(table: &Table, rng: &mut Rng, scope: EvictionScope) -> Option<u32> {
    match table.pick_segment(rng) {
        Some(number) if scope.has_evictable_key(table.segment(number)) => Some(number),
        Some(_) | None if scope == EvictionScope::Volatile => table.find_volatile_segment(rng),
        Some(_) | None => table.find_non_empty_segment(rng),
    }
}

/// Iterates over the indexes of a segment's evictable entries, starting at a random index and wrapping around.
fn sample<'a>(segment: &'a Segment, rng: &mut Rng, scope: EvictionScope) -> impl Iterator<Item = usize> + 'a {
    let buckets = segment.len();
    let start = rng.below(buckets);
    (start..buckets)
        .chain(0..start)
        .filter(move |bucket| segment.get(*bucket).is_some_and(|entry| scope.includes(entry)))
}

#[cfg(test)]
mod tests;
