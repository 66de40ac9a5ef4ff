//! Replays the sampled events in three miniature caches, and turns their misses into estimates. A state machine without
//! I/O or a clock.
//!
//! The real cache and a miniature often disagree, and the clients react only to the real one:
//! - A miniature misses and the real cache hits. No write follows, so the miniature fetches the key at once, unless the
//!   clients have shown that they do not refill missing keys.
//! - A miniature hits and the real cache misses. The write that follows would not have happened, so the miniature
//!   ignores it.
//!
//! An estimate is the measured miss ratio plus the difference between two miniatures. Recent reads count most
//! ([`HALF_LIFE_READS`]). Several misses of a key that one write refills count as one, as in a pipeline that names the
//! key twice.

use super::miniature::{Key, MAX_ITEMS, Miniature, Rules, Value};

/// The simulated sizes as multiples of `maxmemory`.
const FACTORS: [f64; 3] = [0.5, 1.0, 2.0];
const HALF: usize = 0;
const SAME: usize = 1;
const DOUBLE: usize = 2;

/// The number of sampled reads that an estimate needs.
const MIN_SAMPLED_READS: f64 = 500.0;
/// The weight of past reads halves after this many reads, but not before there were `HALF_LIFE_READS_PER_KEY` for each
/// key. A shorter memory would mistake the phases of one workload for a change.
const HALF_LIFE_READS: f64 = 1e6;
const HALF_LIFE_READS_PER_KEY: f64 = 10.0;
/// On a quiet node the weight also halves after this time, if enough reads remain.
const HALF_LIFE_MS: u64 = 10 * 60 * 1000;

/// Misses that are remembered while their refill may follow. A later miss takes the place of an earlier one.
const OPEN_MISSES: usize = 1024;
/// A write is the refill of a miss if it follows within this time and this many sampled events.
const REFILL_MS: u64 = 1000;
const REFILL_EVENTS: u64 = 256;
/// The share of refilled misses is a moving average over about this many.
const REFILL_MEMORY: f64 = 256.0;

/// The nominal time of an event, and of each write to a miniature with its eviction, while they are in the CPU's cache.
const EVENT_NANOS: u64 = 60;
const WRITE_NANOS: u64 = 80;

/// What has happened to a sampled key in the real cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Access {
    Hit(Value),
    Miss,
    Write(Value),
    Delete,
    /// The key's whole database was emptied or replaced.
    Flush,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Event {
    pub key: Key,
    pub access: Access,
    pub now_ms: u64,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Work {
    pub events: u64,
    /// Writes to a miniature.
    pub writes: u64,
}

impl Work {
    pub(super) fn nominal_nanos(self) -> u64 {
        self.events * EVENT_NANOS + self.writes * WRITE_NANOS
    }
}

/// The real node's memory.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Footprint {
    pub maxmemory: u64,
    pub used_bytes: u64,
    pub keys: u64,
    /// Bounds of the memory that holds no keys, and so does not shrink with `maxmemory`.
    pub min_fixed_bytes: u64,
    pub max_fixed_bytes: u64,
}

/// Miss ratios of the recent reads. Misses of one key that the same write refills count as one.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct MissRatios {
    /// Estimated for half of `maxmemory`.
    pub half: f64,
    /// Measured.
    pub current: f64,
    /// Estimated for twice `maxmemory`.
    pub double: f64,
}

/// The recent reads of the whole node. Each sampled read counts as the number of reads that it stands for.
#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    reads: f64,
    misses: f64,
    simulated_misses: [f64; 3],
    /// The number of sampled reads if all keys were equally popular.
    expected_samples: f64,
    reads_since_halving: f64,
    halved_at_ms: u64,
}

/// A key that the real cache has missed, and that no client has written since.
#[derive(Clone, Copy, Debug, Default)]
struct OpenMiss {
    key: Key,
    event: u64,
    at_ms: u64,
    /// The number of misses, or 0 for an unused place.
    reads: u16,
    is_held: [bool; 3],
}

#[derive(Debug)]
pub(super) struct Model {
    miniatures: [Miniature; 3],
    /// Keys with a hash below this are sampled.
    threshold: u64,
    counts: Counts,
    keys: u64,
    open_misses: Vec<OpenMiss>,
    events: u64,
    /// The share of misses on formerly stored keys that a write has followed.
    refilled_share: f64,
    work: Work,
}

impl Model {
    /// An upper bound of what [`Model::new`] allocates. Nothing is allocated later.
    pub(super) const MAX_BYTES: usize = 3 * Miniature::MAX_BYTES + OPEN_MISSES * size_of::<OpenMiss>();

    pub(super) fn new(rules: Rules) -> Model {
        Model {
            miniatures: FACTORS.map(|_| Miniature::new(rules)),
            threshold: u64::MAX,
            counts: Counts::default(),
            keys: 0,
            open_misses: vec![OpenMiss::default(); OPEN_MISSES],
            events: 0,
            refilled_share: 1.0,
            work: Work::default(),
        }
    }

    pub(super) fn threshold(&self) -> u64 {
        self.threshold
    }

    /// Returns the share of all keys that is sampled.
    pub(super) fn rate(&self) -> f64 {
        self.threshold as f64 / u64::MAX as f64
    }

    /// Returns how many of the real cache's keys the sample should contain.
    pub(super) fn expected_keys(&self) -> f64 {
        self.keys as f64 * self.rate()
    }

    /// Multiplies the share of sampled keys, up to all keys.
    pub(super) fn scale_rate(&mut self, factor: f64) {
        let threshold = ((self.threshold as f64 * factor) as u64).max(1);
        for miniature in &mut self.miniatures {
            if threshold > self.threshold {
                miniature.expect_unseen_keys();
            } else {
                miniature.retain(|key| key.hash < threshold);
            }
        }
        self.threshold = threshold;
    }

    /// Returns the work since the last call.
    pub(super) fn take_work(&mut self) -> Work {
        std::mem::take(&mut self.work)
    }

    /// Forgets the past reads. The miniatures keep their keys, as the real cache does.
    pub(super) fn reset_counts(&mut self) {
        self.counts = Counts::default();
    }

    /// Returns the estimates, or `None` if there were too few reads.
    pub(super) fn miss_ratios(&self) -> Option<MissRatios> {
        let Counts { reads, misses, simulated_misses, expected_samples, .. } = self.counts;
        if expected_samples < MIN_SAMPLED_READS {
            return None;
        }
        // The sample's own miss ratio depends on whether it happens to contain the hottest keys. Those hit at every
        // size, so the differences between sizes do not, if they are divided by the true number of reads. The errors of
        // the simulated policy mostly cancel too.
        let current = (misses / reads).clamp(0.0, 1.0);
        let at = |size: usize| (current + (simulated_misses[size] - simulated_misses[SAME]) / reads).clamp(0.0, 1.0);
        Some(MissRatios { half: at(HALF).max(current), current, double: at(DOUBLE).min(current) })
    }

    /// Counts reads of any keys, sampled or not.
    pub(super) fn count_reads(&mut self, hits: u64, misses: u64, now_ms: u64) {
        let (reads, rate) = ((hits + misses) as f64, self.rate());
        let counts = &mut self.counts;
        if counts.reads == 0.0 {
            counts.halved_at_ms = now_ms;
        }
        counts.reads += reads;
        counts.misses += misses as f64;
        counts.expected_samples += reads * rate;
        counts.reads_since_halving += reads;
        let is_due = counts.reads_since_halving >= HALF_LIFE_READS.max(HALF_LIFE_READS_PER_KEY * self.keys as f64)
            || now_ms.saturating_sub(counts.halved_at_ms) >= HALF_LIFE_MS;
        if is_due && counts.expected_samples >= 4.0 * MIN_SAMPLED_READS {
            *counts = Counts {
                reads: counts.reads / 2.0,
                misses: counts.misses / 2.0,
                simulated_misses: counts.simulated_misses.map(|misses| misses / 2.0),
                expected_samples: counts.expected_samples / 2.0,
                reads_since_halving: 0.0,
                halved_at_ms: now_ms,
            };
        }
    }

    /// Gives each miniature the sample's share of the room that the real cache would have.
    pub(super) fn resize(&mut self, real: Footprint) {
        self.keys = real.keys;
        let (maxmemory, used) = (real.maxmemory as f64, real.used_bytes as f64);
        let data = self.miniatures[SAME].mean_bytes().map(|mean| mean * real.keys as f64);
        let fixed = (used - data.unwrap_or(0.0)).min(real.max_fixed_bytes as f64).max(real.min_fixed_bytes as f64);
        // Once the real cache holds enough to tell, the middle miniature gets room for the same share of its keys. That
        // corrects for compression, for memory that is not counted per key, and for a sample of unusual sizes.
        let correction =
            data.filter(|_| used - fixed > (maxmemory - fixed).abs() / 4.0).map(|data| data / (used - fixed));
        let scale = self.rate() * correction.unwrap_or(1.0);
        for (miniature, factor) in self.miniatures.iter_mut().zip(FACTORS) {
            miniature.set_capacity(((maxmemory * factor - fixed) * scale) as u64);
        }
    }

    pub(super) fn apply(&mut self, event: Event) {
        let Event { key, access, now_ms } = event;
        self.work.events += 1;
        while self.miniatures.iter().any(|miniature| miniature.len() == MAX_ITEMS) {
            self.scale_rate(0.75);
        }
        self.events += 1;
        match access {
            Access::Flush => self.flush(key.db),
            // A shard may still be using a higher threshold.
            _ if key.hash >= self.threshold => {}
            Access::Hit(value) => self.hit(key, value, now_ms),
            Access::Miss => self.miss(key, now_ms),
            Access::Write(value) => self.write(key, value, now_ms),
            Access::Delete => self.miniatures.iter_mut().for_each(|miniature| miniature.remove(key)),
        }
    }

    fn flush(&mut self, db: u16) {
        for miniature in &mut self.miniatures {
            miniature.retain(|key| key.db != db);
            miniature.expect_unseen_keys();
        }
    }

    fn hit(&mut self, key: Key, value: Value, now_ms: u64) {
        for size in 0..FACTORS.len() {
            if self.miniatures[size].read(key, now_ms) {
                continue;
            }
            let is_warm = self.miniatures[size].is_warm();
            if is_warm {
                self.counts.simulated_misses[size] += 1.0 / self.rate();
            }
            // The miniatures that are not smaller have missed by chance, so they take the key in any case.
            if !is_warm || size != HALF || self.refilled_share >= 0.5 {
                self.write_to(size, key, value, now_ms);
            }
        }
    }

    fn miss(&mut self, key: Key, now_ms: u64) {
        let earlier = self.take_open_miss(key, now_ms);
        let is_held = self.miniatures.each_mut().map(|miniature| miniature.read(key, now_ms));
        self.count_simulated_misses(is_held, 1.0 / self.rate());
        // Only a miss on a key that was stored before shows whether clients refill. Other keys may not exist at all.
        if is_held[DOUBLE] && earlier.is_none() {
            self.refilled_share -= self.refilled_share / REFILL_MEMORY;
        }
        self.open_misses[key.spread() as usize % OPEN_MISSES] = match earlier {
            Some(open) => OpenMiss { reads: open.reads.saturating_add(1), ..open },
            None => OpenMiss { key, event: self.events, at_ms: now_ms, reads: 1, is_held },
        };
    }

    fn write(&mut self, key: Key, value: Value, now_ms: u64) {
        let refilled = self.take_open_miss(key, now_ms).unwrap_or_default();
        if refilled.reads > 1 {
            let repeats = f64::from(refilled.reads - 1) / self.rate();
            self.counts.misses -= repeats;
            self.count_simulated_misses(refilled.is_held, -repeats);
        }
        if refilled.is_held[DOUBLE] {
            self.refilled_share += 1.0 / REFILL_MEMORY;
        }
        for size in (0..FACTORS.len()).filter(|size| !refilled.is_held[*size]) {
            self.write_to(size, key, value, now_ms);
        }
    }

    fn write_to(&mut self, size: usize, key: Key, value: Value, now_ms: u64) {
        self.work.writes += 1;
        self.miniatures[size].write(key, value, now_ms);
    }

    fn count_simulated_misses(&mut self, is_held: [bool; 3], reads: f64) {
        for (misses, is_held) in self.counts.simulated_misses.iter_mut().zip(is_held) {
            *misses += if is_held { 0.0 } else { reads };
        }
    }

    fn take_open_miss(&mut self, key: Key, now_ms: u64) -> Option<OpenMiss> {
        let place = &mut self.open_misses[key.spread() as usize % OPEN_MISSES];
        let is_recent = self.events - place.event <= REFILL_EVENTS && now_ms.saturating_sub(place.at_ms) <= REFILL_MS;
        (place.reads > 0 && place.key == key && is_recent).then(|| std::mem::take(place))
    }
}
