//! Places the slot range borders between shards by *heat* (sampled command time), and pins hot or large slots.
//!
//! A *pinned* slot is assigned to a shard individually, regardless of the ranges. A hot slot is *isolated* if its shard
//! owns no range.
//!
//! A slot map is planned on one batch of sampled commands and must also be better on the next batch, so neither noise
//! nor one slow command moves a border.

use std::ops::Range;

use super::{Decision, MIN_LOAD_AGE_PER_MOVE_TIME, REGRET_MS, Sample, estimate_move_ms};
use crate::base::sort::IndirectSort;
use crate::slots::{SLOTS, SlotMap};

/// The number of sampled commands per active shard that completes a batch.
const BATCH_PER_SHARD: usize = 64;
/// The sampled time per active shard that also completes a batch, for workloads with few, slow commands.
const BATCH_MICROS_PER_SHARD: u64 = 200_000;
/// The minimum time that one batch of sampled commands covers.
const BATCH_MS: u64 = 300;
/// The maximum number of sampled commands in a batch. Further samples are dropped.
const MAX_BATCH_SAMPLES: usize = 16 * 1024;
/// The share of the command time that is assumed to be spread evenly over all slots. This makes slots without samples
/// get distributed over the shards too.
const EVEN_SHARE: f64 = 0.05;
/// A new slot map must reduce the command time of the busiest shard by at least this factor.
const MIN_RELIEF_FACTOR: f64 = 1.3;
/// A new slot map that misses [`MIN_RELIEF_FACTOR`] is still accepted under two conditions. It must reduce the load of
/// the busiest shard, and it must raise the command time in isolated slots (slots with their own shard) by this factor.
/// The factor is large so that two similarly hot slots do not take turns being isolated.
const MIN_ISOLATION_GAIN_FACTOR: f64 = 4.0;
/// The minimum shard count for isolating a hot slot: one shard for that slot, and one for all others.
pub(super) const MIN_SHARDS_TO_ISOLATE: usize = 2;
/// Commands that take at least this long delay others, because time slices never interrupt a command. Every such
/// command is sampled.
const SLOW_MICROS: u32 = 200;
/// The hottest slot is *disturbing* (it delays commands on other slots) once its slow commands take this share of a
/// shard's time. It keeps that status for `DISTURBING_MS`.
const DISTURBING_TIME_SHARE: f64 = 0.2;
const DISTURBING_MS: u64 = 10_000;

#[derive(Default)]
pub(super) struct Heat {
    batch: Vec<(u16, u32)>,
    batch_ms: u64,
    batch_micros: u64,
    /// The last two complete batches of sampled commands. `is_fresh` stays set until they have been used to evaluate
    /// the current slot map.
    older: Profile,
    newer: Profile,
    is_fresh: bool,
    /// The time at which slot range borders last moved. `cooldown_ms` is the wait before the next move, and doubles
    /// while the hot slots keep changing.
    moved_ms: u64,
    cooldown_ms: u64,
    /// The slot that is hottest in both batches.
    hottest: Option<u16>,
    /// The last hot slot that delayed commands on other slots, and the time until which it counts as doing so.
    disturbing: Option<(u16, u64)>,
    /// Hash slots that are too large to move cheaply, each with the shard that owns it.
    pub large: Vec<(u16, usize)>,
}

impl Heat {
    pub(super) fn add(&mut self, sample: &Sample) {
        // Downsample by command time, so that no slow command is lost among many quick ones.
        let all_micros: u64 = sample.heat.iter().map(|(_, micros)| u64::from(*micros)).sum();
        let period = 1 + all_micros / (2 * BATCH_PER_SHARD * sample.active).min(MAX_BATCH_SAMPLES / 4) as u64;
        let mut due = 0;
        for &(slot, micros) in &sample.heat {
            due += u64::from(micros);
            if due >= period && self.batch.len() < MAX_BATCH_SAMPLES {
                self.batch.push((slot, (due - due % period) as u32));
                due %= period;
            }
        }
        self.batch_micros += all_micros;
        self.batch_ms += sample.elapsed_ms;
        let active = sample.active;
        let is_enough = self.batch.len() >= (BATCH_PER_SHARD * active).min(MAX_BATCH_SAMPLES)
            || self.batch_micros >= BATCH_MICROS_PER_SHARD * active as u64;
        if is_enough
            && self.batch_ms >= BATCH_MS.max(MIN_LOAD_AGE_PER_MOVE_TIME * estimate_move_ms(sample.transfers, 1, 2))
        {
            self.older = std::mem::replace(&mut self.newer, Profile::new(std::mem::take(&mut self.batch)));
            (self.batch_ms, self.batch_micros, self.is_fresh) = (0, 0, true);
            let [older, newer] =
                [&self.older, &self.newer].map(|profile| profile.hot_slots(MIN_SHARDS_TO_ISOLATE).pop());
            self.hottest = newer.filter(|_| older == newer);
        }
        if let Some(slot) = self.hottest.filter(|slot| slot_delays_others(*slot, sample)) {
            self.disturbing = Some((slot, sample.now_ms + DISTURBING_MS));
        }
    }

    /// Returns the hot slot whose slow commands delay commands on other slots, if any. Isolating it improves latency
    /// but not throughput, so the throughput model alone would not add a shard for it.
    pub(super) fn disturbing_slot(&self, now_ms: u64) -> Option<u16> {
        self.disturbing.filter(|(_, until_ms)| now_ms < *until_ms).map(|(slot, _)| slot)
    }

    /// Returns the hottest slot's share of the command time. Returns 0 if no slot is clearly hotter than the others, or
    /// if the hottest slot is not used in `sample`.
    pub(super) fn hottest_share(&self, sample: &Sample) -> f64 {
        let hot = self.newer.hot_slots(BATCH_PER_SHARD / 2);
        let hottest = hot.first().filter(|hottest| sample.heat.iter().any(|(slot, _)| slot == *hottest));
        hottest.map_or(0.0, |&slot| (self.newer.share(&(slot..slot + 1)) / (1.0 - EVEN_SHARE)).min(1.0))
    }

    /// Returns the slot map for a new number of active shards. Slots are divided evenly unless the sampled command time
    /// justifies other range borders.
    pub(super) fn map(&self, active: usize, shards: usize) -> SlotMap {
        let even = Profile::default().plan(active, shards, &self.large);
        self.find_better_map(&even, active).unwrap_or(even)
    }

    /// Returns a decision to move the slot range borders between the active shards, if that is an improvement.
    pub(super) fn rebalance(&mut self, sample: &Sample, current: &SlotMap) -> Option<Decision> {
        let (active, rested_ms) = (sample.active, sample.now_ms.saturating_sub(self.moved_ms));
        if !std::mem::take(&mut self.is_fresh) || rested_ms < self.cooldown_ms {
            return None;
        }
        let slots = self.find_better_map(current, active)?;
        self.cooldown_ms = if rested_ms < self.cooldown_ms + REGRET_MS {
            (2 * self.cooldown_ms).clamp(BATCH_MS, 5 * REGRET_MS)
        } else {
            0
        };
        self.moved_ms = sample.now_ms;
        let [old, new] = [current, &slots].map(|map| 100.0 * self.newer.hottest_shard_share(map));
        Some(Decision {
            active,
            slots,
            reason: format!("moving hot slots cuts the busiest shard's share of the work from {old:.0}% to {new:.0}%"),
        })
    }

    fn find_better_map(&self, map: &SlotMap, active: usize) -> Option<SlotMap> {
        if active == 1 || self.older.0.is_empty() {
            return None;
        }
        let plan = self.older.plan(active, map.shard_count(), &self.large);
        let is_better = |profile: &Profile| {
            let (old, new) = (profile.hottest_shard_share(map), profile.hottest_shard_share(&plan));
            old > MIN_RELIEF_FACTOR * new
                || (old > new
                    && profile.isolated_share(&plan) > MIN_ISOLATION_GAIN_FACTOR * profile.isolated_share(map))
        };
        (is_better(&self.newer) && is_better(&self.older)).then_some(plan)
    }
}

/// Returns whether slow commands on `slot` took at least [`DISTURBING_TIME_SHARE`] of the sample's time while other
/// commands also ran.
fn slot_delays_others(slot: u16, sample: &Sample) -> bool {
    let seconds = sample.elapsed_ms as f64 / 1000.0;
    let slow = || sample.heat.iter().filter(|(sampled, micros)| *sampled == slot && *micros >= SLOW_MICROS);
    // Subtract the run-queue wait, because a quick command looks slow if its thread was preempted.
    let share = slow().map(|(_, micros)| f64::from(*micros) / 1e6).sum::<f64>() / seconds - sample.total.waited;
    // Infrequent quick commands are rarely sampled, so also compare the command counter with the number of slow
    // commands. The margin is needed because the counter covers a slightly different interval.
    let has_others = sample.heat.iter().any(|(sampled, _)| *sampled != slot)
        || sample.total.commands * seconds > 1.1 * slow().count() as f64 + 0.5;
    share >= DISTURBING_TIME_SHARE && has_others
}

/// A slot that is assigned to a shard individually, with that shard and the slot's share of the sampled command time.
struct Pin {
    slot: u16,
    shard: usize,
    share: f64,
}

/// The sampled slots in ascending order, each with the cumulative microseconds up to and including it.
#[derive(Default)]
struct Profile(Vec<(u16, f64)>);

impl Profile {
    fn new(mut batch: Vec<(u16, u32)>) -> Profile {
        batch.sort_unstable_by_key(|(_, micros)| *micros);
        let median = batch.get(batch.len() / 2).map_or(0, |(_, micros)| *micros);
        batch.sort_unstable();
        let mut sum = 0.0;
        let sums = batch.chunk_by(|a, b| a.0 == b.0).map(|same| {
            // Cap a slot's longest sample at its second longest, because the thread may have been preempted.
            let cap = same.iter().nth_back(1).map_or(0, |(_, micros)| *micros).max(median);
            sum += same.iter().map(|(_, micros)| f64::from(*micros.min(&cap))).sum::<f64>();
            (same[0].0, sum)
        });
        Profile(sums.collect())
    }

    /// Returns the share of the sampled command time that is spent in the slots before `end`.
    fn below(&self, end: u16) -> f64 {
        let even = f64::from(end) / f64::from(SLOTS);
        let Some((_, total)) = self.0.last() else { return even };
        let sampled = self.0.partition_point(|(slot, _)| *slot < end).checked_sub(1).map_or(0.0, |last| self.0[last].1);
        EVEN_SHARE * even + (1.0 - EVEN_SHARE) * sampled / total
    }

    fn share(&self, slots: &Range<u16>) -> f64 {
        self.below(slots.end) - self.below(slots.start)
    }

    /// Returns the busiest shard's share of the sampled command time.
    fn hottest_shard_share(&self, map: &SlotMap) -> f64 {
        let mut shares = vec![0.0; map.shard_count()];
        map.runs().for_each(|(slots, shard)| shares[shard] += self.share(&slots));
        shares.into_iter().fold(0.0, f64::max)
    }

    /// Returns the share of the sampled command time that is spent in isolated slots, whose shards own no slot range.
    fn isolated_share(&self, map: &SlotMap) -> f64 {
        map.runs().filter(|(slots, _)| map.isolates(slots.start)).map(|(slots, _)| self.share(&slots)).sum()
    }

    /// Returns up to `active - 1` slots that each take more than `1 / active` of the sampled command time, hottest
    /// first.
    fn hot_slots(&self, active: usize) -> Vec<u16> {
        let fair = self.0.last().map_or(0.0, |(_, total)| total / active as f64);
        let mut before = 0.0;
        let each = self.0.iter().map(|&(slot, sum)| (slot, sum - std::mem::replace(&mut before, sum)));
        let mut hot: Vec<_> = each.filter(|(_, micros)| *micros > fair).collect();
        hot.indirect_sort_by(|a, b| b.1.total_cmp(&a.1));
        hot.into_iter().take(active - 1).map(|(slot, _)| slot).collect()
    }

    /// Chooses a shard for each large slot. A slot normally stays on its shard. It moves if that shard is inactive, or
    /// if the slot is in use and hotter large slots already overload the shard. A slot that moves is pinned to its new
    /// shard, so that it moves once instead of passing through every shard in between.
    fn place_large(&self, active: usize, large: &[(u16, usize)]) -> Vec<Pin> {
        let pin =
            |&(slot, shard): &(u16, usize)| Pin { slot, shard: shard % active, share: self.share(&(slot..slot + 1)) };
        let mut pins: Vec<Pin> = large.iter().map(pin).collect();
        pins.indirect_sort_by(|a, b| b.share.total_cmp(&a.share));
        let mut shares = vec![0.0f64; active];
        // Skip slots without samples. Their share of the command time is at most `1 / SLOTS`.
        for Pin { shard, share, .. } in pins.iter_mut().filter(|pin| pin.share * f64::from(SLOTS) > 1.5) {
            if shares[*shard] > 0.0 && shares[*shard] + *share > MIN_RELIEF_FACTOR / active as f64 {
                *shard = (0..active).min_by(|a, b| shares[*a].total_cmp(&shares[*b])).unwrap_or(*shard);
            }
            shares[*shard] += *share;
        }
        pins
    }

    /// Plans a slot map that pins the large slots to shards and gives each hot slot its own shard. The other shards get
    /// equal shares of the sampled command time.
    fn plan(&self, active: usize, shards: usize, large: &[(u16, usize)]) -> SlotMap {
        let (hot, mut pins) = (self.hot_slots(active), self.place_large(active, large));
        let mut sharing: Vec<usize> = (0..active).collect();
        sharing.retain(|shard| !pins.iter().any(|pin| pin.shard == *shard && hot.contains(&pin.slot)));
        for slot in hot {
            if pins.iter().all(|pin| pin.slot != slot) {
                let empty = sharing.iter().rposition(|shard| pins.iter().all(|pin| pin.shard != *shard));
                let shard = sharing.remove(empty.unwrap_or(sharing.len() - 1));
                pins.push(Pin { slot, shard, share: self.share(&(slot..slot + 1)) });
            }
        }
        let pinned =
            |counts: &dyn Fn(&Pin) -> bool| pins.iter().filter(|pin| counts(pin)).map(|pin| pin.share).sum::<f64>();
        let below = |end: u16| self.below(end) - pinned(&|pin| pin.slot < end);
        // This minimum length ensures that no range consists only of slots pinned to other shards.
        let shortest = (pins.len() + 1).min(usize::from(SLOTS) / active) as u16;
        let (mut counts, mut start) = (vec![0; shards], 0);
        for (at, &shard) in sharing.iter().enumerate() {
            let rest = &sharing[at..];
            let fair = (below(SLOTS) - below(start) + pinned(&|pin| rest.contains(&pin.shard))) / rest.len() as f64;
            let wanted = below(start) + fair - pinned(&|pin| pin.shard == shard);
            let last = SLOTS - shortest * (rest.len() as u16 - 1);
            let end = if rest.len() == 1 { last } else { find_nearest_argument(start + shortest, last, wanted, below) };
            counts[shard] = end - std::mem::replace(&mut start, end);
        }
        SlotMap::with_counts(&counts)
            .expect("the last range ends with the last slot")
            .with_pins(pins.iter().map(|pin| (pin.slot, pin.shard)))
    }
}

/// Returns the argument in `low..=high` at which an increasing function is nearest to `wanted`.
fn find_nearest_argument(mut low: u16, mut high: u16, wanted: f64, function: impl Fn(u16) -> f64) -> u16 {
    while high - low > 1 {
        let middle = low.midpoint(high);
        if function(middle) < wanted { low = middle } else { high = middle }
    }
    if wanted - function(low) < function(high) - wanted { low } else { high }
}
