//! Finds a shard's next victims by sampling: `maxmemory-samples` keys per victim, for a batch of victims at once.
//!
//! Reading a random key takes three dependent cache misses: its segment, its pointer and its entry. A batch takes each
//! step for all keys before the next step, so that the misses overlap.
//!
//! A victim is recorded by its segment, tag and stamp (its clock, or its expiry under `volatile-ttl`). It is skipped if
//! that segment no longer has such an entry. If another key matches, it is exactly as cold.

use super::adaptive::is_on_probation;
use super::policy::{EvictionOrder, EvictionScope, Policy, PolicyKind, score_of_moment};
use super::weighting::{Tally, age};
use crate::base::swarm::threshold;
use crate::keyspace::entry::Entry;
use crate::keyspace::hash::{KeyHash, Rng};
use crate::keyspace::segment::Segment;
use crate::keyspace::table::{EntryPlace, Table};
use crate::keyspace::{Keyspace, prefetch};
use crate::types::extendible::MAX_SEGMENT_LEN;

/// Maximum victims per batch.
const MAX_VICTIMS: usize = 32;
/// The factor by which a batch may exceed that, if the additional keys are as cold as the coldest one sampled.
const MAX_TIED_VICTIMS_FACTOR: usize = 3;
/// A batch has one victim per this many keys, so that a small shard's victims do not wait long for their eviction.
const KEYS_PER_VICTIM: usize = 64;
/// Bounds on the keys sampled per batch. The maximum takes a few microseconds.
const MIN_SAMPLES: usize = 16;
const MAX_SAMPLES: usize = 320;
/// Bits that hold the index of a sampled key below its score, so that ranking moves single words.
const INDEX_BITS: u32 = MAX_SAMPLES.next_power_of_two().ilog2();
/// The factor on `maxmemory-samples` under an adaptive policy. Keys on probation stay until a sample finds them, so
/// with 10 samples they fill about a tenth of the memory. It does not apply while most keys are on probation.
const ADAPTIVE_SAMPLE_FACTOR: usize = 2;
/// Bounds on the keys sampled from one segment. Their pointers share a cache line, but keys with the same hash tag are
/// stored together, so a representative sample must span many segments.
const MIN_SAMPLES_PER_SEGMENT: usize = 4;
const MAX_SAMPLES_PER_SEGMENT: usize = 8;
/// The size from which a batch takes the larger number.
const LARGE_BATCH_SAMPLES: usize = 128;
/// Maximum segments whose cache misses overlap.
const SEGMENTS_PER_PASS: usize = 64;
/// Maximum batches in a row whose warm victims are dropped. After that, the shard's keys really are warmer.
const MAX_UNLUCKY_BATCHES: u8 = 3;
/// The age at which the remaining victims of a batch are dropped, because colder keys may have appeared.
const MAX_BATCH_AGE_MS: u64 = 1000;

/// How often a batch is refilled after dropping the keys that are not wanted as [`Victims`].
const MAX_REFILLS: usize = 16;
/// Warm keys go first only while they take this fraction of the memory that the cold keys take. Otherwise a few
/// short-lived keys would be the only victims.
const MIN_WARM_DIVISOR: usize = 4;
/// The victims of a batch that finds too few warm keys. The next batch may have more luck.
const MAX_LAST_RESORT_VICTIMS: usize = 8;

/// The keys to evict on a node with an SSD tier.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Victims {
    #[default]
    Any,
    /// Keys whose values are in memory, or any keys if the cold ones [outweigh](super::weighting) them. Without warm
    /// keys, any keys with the lowest score, so that other shards go first.
    Warm,
    Cold,
}

impl Victims {
    #[inline]
    fn include(self, entry: &Entry) -> bool {
        self == Victims::Any || entry.is_cold() == (self == Victims::Cold)
    }
}

#[derive(Clone, Copy, Debug)]
struct Victim {
    score: u64,
    stamp: u64,
    segment: u32,
    db: u16,
    tag: u16,
}

/// The result of sampling a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sample {
    /// The score of the warmest victim.
    pub cutoff: u64,
    /// The number of victims that the batch had or was sized for, whichever is larger.
    pub victims: usize,
    /// The number of keys that the policy may evict.
    pub keys: usize,
}

/// Eviction state kept between calls.
#[derive(Debug, Default)]
pub(in crate::keyspace) struct Sampler {
    /// The remaining victims in ascending order of score.
    victims: Vec<Victim>,
    kind: PolicyKind,
    aim: Victims,
    sampled_ms: u64,
    /// The cutoff of the last batch that was taken in full, and the number of batches since.
    usual_cutoff: u64,
    unlucky_batches: u8,
    /// Whether a victim was locked. The next batch then leaves out locked keys, which costs a hash per key.
    met_lock: bool,
    /// Whether three quarters of the last batch were on probation under an adaptive policy.
    is_mostly_on_probation: bool,
}

impl Sampler {
    pub(in crate::keyspace) fn clear(&mut self) {
        *self = Self::default();
    }

    /// Drops victims that are much warmer than usual. A batch that happens to meet few cold keys would otherwise evict
    /// hot ones, and a long scan has many such batches.
    fn drop_unlucky_victims(&mut self, policy: &Policy, now_ms: u64) {
        let Some(cutoff) = self.victims.first().map(|victim| victim.score) else { return };
        let min_score = policy.half_as_cold_as(self.usual_cutoff, now_ms);
        if cutoff < min_score && self.unlucky_batches < MAX_UNLUCKY_BATCHES {
            self.unlucky_batches += 1;
            self.victims.retain(|victim| victim.score >= min_score);
        } else {
            (self.usual_cutoff, self.unlucky_batches) = (cutoff, 0);
        }
    }
}

/// Returns the part of an entry that its score depends on.
#[inline]
fn stamp(order: EvictionOrder, entry: &Entry) -> u64 {
    match order {
        EvictionOrder::Idle | EvictionOrder::Frequency | EvictionOrder::Adaptive => entry.clock().into(),
        EvictionOrder::Expiry => entry.expire_at_ms().unwrap_or(u64::MAX),
        EvictionOrder::Random => 0,
    }
}

/// Returns the number of victims and of sampled keys for a batch.
fn batch_size(policy: &Policy, keys: usize, is_mostly_on_probation: bool) -> (usize, usize) {
    let victims = (keys / threshold!(KEYS_PER_VICTIM)).clamp(1, MAX_VICTIMS);
    let per_victim = match policy.kind.order() {
        EvictionOrder::Random => return (victims, victims),
        EvictionOrder::Adaptive if is_mostly_on_probation => policy.samples,
        EvictionOrder::Adaptive => policy.samples.saturating_mul(ADAPTIVE_SAMPLE_FACTOR),
        EvictionOrder::Idle | EvictionOrder::Frequency | EvictionOrder::Expiry => policy.samples,
    };
    let per_victim = per_victim.clamp(1, MAX_SAMPLES);
    let victims = victims.min(MAX_SAMPLES / per_victim);
    (victims, (victims * per_victim).max(MIN_SAMPLES).min(keys))
}

/// A sampled key.
#[derive(Clone, Copy)]
struct Sampled<'a> {
    entry: &'a Entry,
    segment: u32,
    db: u16,
}

/// The keys sampled for one batch.
struct Batch<'a> {
    scope: EvictionScope,
    per_segment: usize,
    keys: [Option<Sampled<'a>>; MAX_SAMPLES],
    len: usize,
}

impl<'a> Batch<'a> {
    /// Samples `wanted` of the `evictable` keys. Each key has the same chance, whichever database it is in.
    fn fill(&mut self, tables: &'a [Table], rng: &mut Rng, wanted: usize, evictable: usize) {
        let mut quota = self.len * evictable + rng.below(evictable);
        for (db, table) in tables.iter().enumerate() {
            let size = self.scope.size(table);
            if size > 0 {
                quota += size * wanted;
                self.fill_from(table, db as u16, rng, quota / evictable);
            }
        }
    }

    /// Replaces the keys that are not among the `aim`, as far as a bounded search finds others. Returns the tallies of
    /// the keys that it has kept and dropped.
    #[inline(never)]
    fn narrow(
        &mut self,
        aim: Victims,
        tables: &'a [Table],
        rng: &mut Rng,
        evictable: usize,
        age: impl Fn(u32) -> f64,
    ) -> (Tally, Tally) {
        let wanted = self.len;
        let (mut kept, mut dropped) = (Tally::default(), Tally::default());
        for refills in 0..=MAX_REFILLS {
            for index in kept.keys..self.len {
                let Some(key) = self.keys[index] else { continue };
                let tally = if aim.include(key.entry) {
                    self.keys[kept.keys] = Some(key);
                    &mut kept
                } else {
                    &mut dropped
                };
                tally.add(key.entry.heap_bytes(), age(key.entry.clock()));
            }
            self.len = kept.keys.min(wanted);
            if kept.keys >= wanted || refills == MAX_REFILLS {
                break;
            }
            self.fill(tables, rng, (MAX_SAMPLES - kept.keys).min(evictable), evictable);
        }
        (kept, dropped)
    }

    /// Samples keys of one table until the batch has `end`.
    fn fill_from(&mut self, table: &'a Table, db: u16, rng: &mut Rng, end: usize) {
        let mut is_dense = table.segments() > 1;
        while self.len < end && is_dense {
            is_dense = self.sample_segments(table, db, rng, end);
        }
        let per_segment = if table.segments() == 1 { MAX_SAMPLES } else { MIN_SAMPLES_PER_SEGMENT };
        // Each picked segment has at least one evictable key, so the loop ends.
        while self.len < end {
            let Some(number) = find_segment(table, rng, self.scope) else { return };
            let start = rng.below(table.segment(number).len());
            self.take(table.segment(number), (number, db), start, end.min(self.len + per_segment));
        }
    }

    /// Samples several segments at once. Returns false if it found no key.
    fn sample_segments(&mut self, table: &'a Table, db: u16, rng: &mut Rng, end: usize) -> bool {
        let mut picks = [(0, 0); SEGMENTS_PER_PASS];
        let picks = &mut picks[..((end - self.len) * 3 / 2 / self.per_segment + 2).min(SEGMENTS_PER_PASS)];
        for pick in picks.iter_mut() {
            let bits = rng.next_u64();
            let number = ((bits >> 32) * u64::from(table.segment_numbers())) >> 32;
            *pick = (number as u32, (bits as u32 as usize * MAX_SEGMENT_LEN) >> 32);
            if let Some(segment) = table.try_segment(pick.0) {
                prefetch::line(segment);
            }
        }
        // A start beyond a segment's end rejects it, so a segment's chance is proportional to its length.
        let mut accepted = 0;
        for index in 0..picks.len() {
            let (number, start) = picks[index];
            let Some(segment) = table.try_segment(number) else { continue };
            picks[accepted] = (number, start);
            accepted += usize::from((start < segment.len()) & self.scope.has_evictable_key(segment));
        }
        for &(number, start) in &picks[..accepted] {
            table.segment(number).prefetch_pointer(start);
            table.segment(number).prefetch_pointer(start + self.per_segment - 1);
        }
        for &(number, start) in &picks[..accepted] {
            self.take(table.segment(number), (number, db), start, end.min(self.len + self.per_segment));
        }
        accepted > 0
    }

    /// Adds a segment's evictable keys from a random `start` on, wrapping around, until the batch has `end`.
    #[inline]
    fn take(&mut self, segment: &'a Segment, (number, db): (u32, u16), start: usize, end: usize) {
        let is_mixed =
            self.scope == EvictionScope::Volatile && segment.len() - segment.volatile() > MAX_SAMPLES_PER_SEGMENT;
        let mut bucket = if is_mixed { volatile_start(segment, start) } else { start };
        for _ in 0..segment.len() {
            let Some(entry) = segment.get(bucket).filter(|_| self.len < end) else { return };
            if self.scope.includes(entry) {
                entry.prefetch_header();
                self.keys[self.len] = Some(Sampled { entry, segment: number, db });
                self.len += 1;
            }
            bucket = if bucket + 1 == segment.len() { 0 } else { bucket + 1 };
        }
    }

    /// Writes each key's score and index into `ranks`, and returns how many there are. Leaves out lent keys.
    #[inline]
    fn rank(&self, ranks: &mut [u64; MAX_SAMPLES], mut score: impl FnMut(&Entry) -> u64) -> usize {
        let mut count = 0;
        for (index, key) in self.keys[..self.len].iter().enumerate() {
            if let Some(key) = key.filter(|key| !key.entry.is_lent()) {
                ranks[count] = score(key.entry) << INDEX_BITS | index as u64;
                count += 1;
            }
        }
        count
    }
}

/// Turns a random index of a segment into that of a random key with an expiry. Taking the next such key would favour
/// those after a long run of permanent keys, and eviction moves the newest keys to those places.
fn volatile_start(segment: &Segment, start: usize) -> usize {
    let rank = start * segment.volatile() / segment.len();
    let mut buckets = segment.iter().enumerate().filter(|(_, entry)| entry.has_expiry()).map(|(bucket, _)| bucket);
    buckets.nth(rank).unwrap_or(start)
}

/// Returns the `victims` highest ranks in ascending order, or more if they all have the highest score.
fn coldest(ranks: &mut [u64], victims: usize) -> &[u64] {
    let highest = ranks.iter().max().map_or(0, |rank| rank >> INDEX_BITS);
    let tied = ranks.iter().filter(|rank| *rank >> INDEX_BITS == highest).count();
    let spared = ranks.len().saturating_sub(tied.clamp(victims, victims * MAX_TIED_VICTIMS_FACTOR));
    if spared > 0 {
        ranks.select_nth_unstable(spared);
    }
    ranks[spared..].sort_unstable();
    &ranks[spared..]
}

/// Finds a random segment with at least one key that the policy may evict, however few there are.
fn find_segment(table: &Table, rng: &mut Rng, scope: EvictionScope) -> Option<u32> {
    let picked = if table.segments() > 1 { table.pick_segment(rng) } else { None };
    match picked {
        Some(number) if scope.has_evictable_key(table.segment(number)) => Some(number),
        Some(_) | None if scope == EvictionScope::Volatile => table.find_volatile_segment(rng),
        Some(_) | None => table.find_non_empty_segment(rng),
    }
}

impl Keyspace {
    /// Chooses the keys among which the next victims are sampled.
    pub(crate) fn aim_eviction(&mut self, aim: Victims) {
        if std::mem::replace(&mut self.sampler.aim, aim) != aim {
            self.sampler.victims.clear();
        }
    }

    /// Replaces the remaining victims with a new batch. Returns `None` if it finds no key that may be evicted.
    pub fn sample_victims(
        &mut self,
        policy: &Policy,
        now_ms: u64,
        is_unlocked: &impl Fn(KeyHash) -> bool,
    ) -> Option<Sample> {
        if self.sampler.kind != policy.kind {
            self.sampler = Sampler { kind: policy.kind, aim: self.sampler.aim, ..Sampler::default() };
        }
        self.sampler.victims.clear();
        self.sampler.sampled_ms = now_ms;
        let keys: usize = self.used_tables().iter().map(|table| policy.kind.scope().size(table)).sum();
        if keys == 0 {
            return None;
        }
        let (victims, samples) = batch_size(policy, keys, self.sampler.is_mostly_on_probation);
        let is_unlocked = std::mem::take(&mut self.sampler.met_lock).then_some(is_unlocked as &dyn Fn(KeyHash) -> bool);
        for _ in 0..super::MAX_SAMPLING_ROUNDS {
            self.sample_batch(policy, now_ms, keys, (victims, samples), is_unlocked);
            if self.sampler.aim == Victims::Cold && self.sampler.victims.is_empty() {
                break;
            }
            self.sampler.drop_unlucky_victims(policy, now_ms);
            if let Some(warmest) = self.sampler.victims.first() {
                return Some(Sample { cutoff: warmest.score, victims: victims.max(self.sampler.victims.len()), keys });
            }
        }
        None
    }

    fn sample_batch(
        &mut self,
        policy: &Policy,
        now_ms: u64,
        keys: usize,
        (mut victims, samples): (usize, usize),
        is_unlocked: Option<&dyn Fn(KeyHash) -> bool>,
    ) {
        let per_segment = if samples < LARGE_BATCH_SAMPLES { MIN_SAMPLES_PER_SEGMENT } else { MAX_SAMPLES_PER_SEGMENT };
        let mut batch = Batch { scope: policy.kind.scope(), per_segment, keys: [None; MAX_SAMPLES], len: 0 };
        let tables = &self.tables[..self.used_databases];
        batch.fill(tables, &mut self.rng, samples, keys);
        let mut is_last_resort = false;
        let aim = self.sampler.aim;
        if aim != Victims::Any {
            let age_of = |clock| age(policy, &self.adaptive, clock, now_ms);
            let (kept, dropped) = batch.narrow(aim, tables, &mut self.rng, keys, age_of);
            is_last_resort = aim == Victims::Warm && kept.bytes <= dropped.bytes / MIN_WARM_DIVISOR;
            if is_last_resort || aim == Victims::Warm && dropped.outweighs(&kept) {
                batch.len = 0;
                batch.fill(tables, &mut self.rng, samples, keys);
            }
            victims = (victims * batch.len / samples).max(1);
        }
        if is_last_resort {
            victims = (keys / KEYS_PER_VICTIM).clamp(1, MAX_LAST_RESORT_VICTIMS);
        }
        if let Some(is_unlocked) = is_unlocked {
            for key in &mut batch.keys[..batch.len] {
                *key = key.filter(|key| is_unlocked(self.hasher.hash(key.entry.key())));
            }
        }
        let (order, second_ms) = (policy.kind.order(), now_ms / 1000 * 1000);
        let mut ranks = [0; MAX_SAMPLES];
        let count = match order {
            EvictionOrder::Idle => batch.rank(&mut ranks, |entry| {
                score_of_moment(second_ms.saturating_sub(Policy::idle_ms(entry.clock(), now_ms)))
            }),
            EvictionOrder::Frequency => {
                batch.rank(&mut ranks, |entry| (u8::MAX - policy.frequency(entry.clock(), now_ms)).into())
            }
            EvictionOrder::Adaptive => {
                let mut on_probation = 0;
                let count = batch.rank(&mut ranks, |entry| {
                    on_probation += usize::from(is_on_probation(entry.clock()));
                    self.adaptive.weights.score(policy.time, entry.clock())
                });
                self.sampler.is_mostly_on_probation = on_probation * 4 > count * 3;
                count
            }
            EvictionOrder::Expiry => batch.rank(&mut ranks, |entry| score_of_moment(stamp(order, entry))),
            EvictionOrder::Random => batch.rank(&mut ranks, |_| 0),
        };
        for rank in coldest(&mut ranks[..count], victims) {
            let Some(Sampled { entry, segment, db }) = batch.keys[*rank as usize % (1 << INDEX_BITS)] else { continue };
            self.tables[usize::from(db)].segment(segment).prefetch_for_removal();
            let score = if is_last_resort { 0 } else { rank >> INDEX_BITS };
            let victim = Victim { score, stamp: stamp(order, entry), segment, db, tag: entry.tag() };
            self.sampler.victims.push(victim);
        }
    }

    /// Takes the coldest victim that can still be evicted, if its score is at least `min_score`.
    #[inline]
    pub(super) fn next_victim(
        &mut self,
        policy: &Policy,
        now_ms: u64,
        min_score: u64,
        is_unlocked: &impl Fn(KeyHash) -> bool,
    ) -> Option<(usize, EntryPlace, KeyHash)> {
        if self.sampler.kind != policy.kind || now_ms.abs_diff(self.sampler.sampled_ms) >= MAX_BATCH_AGE_MS {
            return None;
        }
        let (scope, order) = (policy.kind.scope(), policy.kind.order());
        while let Some(victim) = self.sampler.victims.pop_if(|victim| victim.score >= min_score) {
            let table = &self.tables[usize::from(victim.db)];
            let is_victim = |entry: &Entry| scope.includes(entry) && stamp(order, entry) == victim.stamp;
            let found = table.try_segment(victim.segment).and_then(|segment| segment.find_by(victim.tag, is_victim));
            let Some(bucket) = found else { continue };
            let place = EntryPlace { segment: victim.segment, bucket };
            let entry = table.entry(place);
            let hash = self.hasher.hash(entry.key());
            if !entry.is_lent() && is_unlocked(hash) {
                return Some((victim.db.into(), place, hash));
            }
            self.sampler.met_lock = true;
        }
        None
    }
}
