//! The load balancer: decides how many shards are active and which slots each one owns. `README.md` has the rationale
//! and the measurements. `shard/rebalance/coordinator/balancing.rs` drives the balancer.
//!
//! A model of the measured load predicts the best shard count. Measurements correct the prediction while the load is
//! new. After that, only a large predicted gain causes a change.
//!
//! Invariants
//! - A decision gives slots to exactly the first `active` shards, and `active` is in the allowed range.
//! - Within that range, `active` is at least the [`Floor`] for the size of the data.
//! - A move that fails halfway is resumed or left as it is. A failure never reverses it.
//! - Shards that were needed again soon after a lull are kept through longer lulls.
//!
//! Knows nothing of threads, connections or the clock: time and measurements are inputs.

mod curve;
mod demand;
mod fitted;
mod floor;
mod heat;
mod load;
mod model;
pub(crate) mod polling;
mod retry;
mod shard_count;
#[cfg(test)]
mod simulated_machine;
#[cfg(test)]
mod simulator;

use std::ops::RangeInclusive;

use crate::slots::SlotMap;
use floor::Floor;
pub(crate) use floor::NodeSize;
use heat::{Heat, MIN_SHARDS_TO_ISOLATE};
use load::{Load, SETTLED_MS, Window};
pub(crate) use load::{LoadMetrics, Sample};
pub(crate) use retry::StepRetries;
use retry::UnfinishedMove;
use shard_count::CountChooser;

/// The CPU usage, in CPUs, below which one shard is enough and slots are not worth moving between shards.
pub(crate) const MIN_CPUS_FOR_BALANCING: f64 = 0.5;
/// If deactivated shards are needed again within `REGRET_MS`, they were deactivated too early. Each time this happens,
/// the load must stay low at least twice as long before the next deactivation, up to `LONGEST_HOLD_MS`.
const REGRET_MS: u64 = 60_000;
const LONGEST_HOLD_MS: u64 = 600_000;
/// Shards that are idle for less of their time are in no lull. If fewer are enough then, the others only slow the load.
const MIN_IDLE_SHARE_IN_LULL: f64 = 1.0 / 3.0;
/// How long other threads must occupy the CPUs before shards are deactivated to make room for them. Shorter bursts of
/// CPU use are ignored.
const CONTENTION_MS: u64 = 10_000;
/// The number of table segments or single keys that a shard transfers per millisecond: 0.5 µs each, at a 50% duty
/// cycle.
const TRANSFERS_PER_MS: u64 = 1_000;
/// Slots move only if the current load has lasted at least this many times as long as the move would take.
const MIN_LOAD_AGE_PER_MOVE_TIME: u64 = 4;
/// The factor that applies instead to growth from a floor of several shards. The floor has already limited the cost of
/// that move and of its reversal, and the node is large enough that the full wait would take many seconds.
const MIN_LOAD_AGE_PER_MOVE_TIME_AT_FLOOR: u64 = 1;
/// The pause after a failed move. It doubles with each further failure.
const RETRY_MS: RangeInclusive<u64> = 1_000..=60_000;

/// A slot move to carry out. Report its outcome with [`Balancer::moved`] or [`Balancer::refused`].
#[derive(Clone, Debug)]
pub(crate) struct Decision {
    pub active: usize,
    pub slots: SlotMap,
    /// Why the change is made, as a short phrase for the log and INFO.
    pub reason: String,
}

#[derive(Default)]
pub(crate) struct Balancer {
    window: Window,
    heat: Heat,
    floor: Floor,
    count: CountChooser,
    /// The earliest time at which the shard count is evaluated again while the load is stable.
    next_check_ms: u64,
    /// The last time at which all active shards were needed. `released_ms` is the last time at which shards were
    /// deactivated because the load was low. `hold_ms` is how long the load must stay low before the next deactivation.
    needed_ms: u64,
    released_ms: Option<u64>,
    hold_ms: u64,
    unfinished: Option<UnfinishedMove>,
    retry_ms: u64,
    paused_until_ms: u64,
}

impl Balancer {
    /// Records a sample and returns the change to make, if any.
    pub(crate) fn decide(
        &mut self,
        sample: &Sample,
        current: &SlotMap,
        allowed: RangeInclusive<usize>,
    ) -> Option<Decision> {
        let (active, now_ms) = (sample.active, sample.now_ms);
        if active == 0 || sample.elapsed_ms == 0 || now_ms < self.paused_until_ms {
            return None;
        }
        self.heat.add(sample);
        let load = self.window.add(sample);
        let max_shards = (*allowed.end()).clamp(1, current.shard_count());
        let min_shards = self.floor.update(sample.size).max(*allowed.start()).min(max_shards);
        // A burst may have begun since a move to fewer shards was interrupted.
        let needed = (sample.total.busy.ceil() as usize).min(active);
        if let Some(decision) = self.resume_move(current, needed.clamp(min_shards, max_shards), max_shards) {
            return Some(decision);
        }
        let change = if !(min_shards..=max_shards).contains(&active) {
            let reason = if allowed.contains(&active) { Reason::Floor } else { Reason::Configuration };
            Some((active.clamp(min_shards, max_shards), reason))
        } else if min_shards == max_shards {
            None
        } else {
            load.and_then(|load| self.next_shard_count(&load, sample, min_shards, max_shards))
        };
        let is_disturbed = self.disturbing_slot(now_ms).is_some_and(|slot| !current.isolates(slot));
        let decision = match change {
            Some((shards, reason)) => Decision {
                active: shards,
                slots: self.heat.map(shards, current.shard_count()),
                reason: load.map_or_else(|| reason.text().to_owned(), |load| format!("{} ({load})", reason.text())),
            },
            None if load.is_some_and(|load| load.total.busy >= MIN_CPUS_FOR_BALANCING || is_disturbed) => {
                self.heat.rebalance(sample, current)?
            }
            None => return None,
        };
        self.unfinished = Some(UnfinishedMove::new(current.clone(), decision.clone()));
        Some(decision)
    }

    /// Returns the slots that are expensive to move, with their shards, as passed to [`Balancer::set_large_slots`].
    pub(crate) fn large_slots(&self) -> &[(u16, usize)] {
        &self.heat.large
    }

    pub(crate) fn set_large_slots(&mut self, large: Vec<(u16, usize)>) {
        let has_changed = large != self.heat.large;
        self.heat.large = large;
        if has_changed && let Some(UnfinishedMove { target, .. }) = &mut self.unfinished {
            target.slots = self.heat.map(target.active, target.slots.shard_count());
        }
    }

    /// Returns the best map for `active` shards, given the known hot and large slots.
    pub(crate) fn plan(&self, active: usize, shards: usize) -> SlotMap {
        self.heat.map(active, shards)
    }

    /// Returns the hot slot whose commands would delay any other client of its shard.
    pub(crate) fn disturbing_slot(&self, now_ms: u64) -> Option<u16> {
        self.heat.disturbing_slot(now_ms)
    }

    /// Returns whether the load has been stable for a while.
    pub(crate) fn is_settled(&self) -> bool {
        self.window.is_settled()
    }

    /// Reports that the move of the last decision has ended. After a failure, a later decision resumes it.
    pub(crate) fn moved(&mut self, now_ms: u64, succeeded: bool) {
        self.window = Window::default();
        if succeeded {
            (self.unfinished, self.retry_ms) = (None, 0);
        } else {
            self.retry_ms = (self.retry_ms * 2).clamp(*RETRY_MS.start(), *RETRY_MS.end());
            self.paused_until_ms = now_ms + self.retry_ms;
        }
    }

    /// Reports that the last decision cannot be carried out with this data set. It is not resumed.
    pub(crate) fn refused(&mut self) {
        (self.unfinished, self.released_ms) = (None, None);
    }

    /// Returns the target of an interrupted move, adapted to the shard counts that are allowed now.
    fn resume_move(&mut self, current: &SlotMap, min_shards: usize, max_shards: usize) -> Option<Decision> {
        let unfinished = self.unfinished.take()?.resume(current)?;
        let target = &mut self.unfinished.insert(unfinished).target;
        if !(min_shards..=max_shards).contains(&target.active) {
            target.active = target.active.clamp(min_shards, max_shards);
            target.slots = self.heat.map(target.active, current.shard_count());
        }
        Some(target.clone())
    }

    /// Returns a new shard count once the load has justified it for long enough.
    fn next_shard_count(
        &mut self,
        load: &Load,
        sample: &Sample,
        min_shards: usize,
        max_shards: usize,
    ) -> Option<(usize, Reason)> {
        let (active, now_ms) = (sample.active, sample.now_ms);
        if load.is_settled() && now_ms < self.next_check_ms {
            return None;
        }
        self.next_check_ms = now_ms + SETTLED_MS;
        let (mut shards, mut reason) =
            self.count.choose(load, self.heat.hottest_share(sample), now_ms, min_shards..=max_shards);
        if shards < MIN_SHARDS_TO_ISOLATE
            && max_shards >= MIN_SHARDS_TO_ISOLATE
            && self.heat.disturbing_slot(now_ms).is_some()
        {
            (shards, reason) = (MIN_SHARDS_TO_ISOLATE, Reason::HotSlot);
        }
        shards = shards.clamp(min_shards, max_shards);
        if shards >= active {
            self.needed_ms = now_ms;
        }
        let is_lull = shards < active
            && match reason {
                Reason::Overshoot | Reason::Loss => false,
                Reason::Spare => load.idle_share() >= MIN_IDLE_SHARE_IN_LULL,
                _ => true,
            };
        let is_at_floor = min_shards > 1 && active == min_shards;
        let move_times = if is_at_floor { MIN_LOAD_AGE_PER_MOVE_TIME_AT_FLOOR } else { MIN_LOAD_AGE_PER_MOVE_TIME };
        if shards == active
            || load.age_ms < move_times * estimate_move_ms(sample.transfers, active, shards)
            || (reason == Reason::Contention && now_ms < self.needed_ms + CONTENTION_MS)
            || (is_lull && now_ms < self.needed_ms + self.hold_ms)
        {
            return None;
        }
        if is_lull {
            self.released_ms = Some(now_ms);
        } else if shards > active
            && let Some(released_ms) = self.released_ms.take()
        {
            let lull_ms = now_ms - released_ms;
            self.hold_ms = if lull_ms < REGRET_MS { (2 * (self.hold_ms + lull_ms)).min(LONGEST_HOLD_MS) } else { 0 };
        }
        self.count.record_change(load, reason, now_ms);
        Some((shards, reason))
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Reason {
    Queueing,
    Probe,
    Overshoot,
    Spare,
    Contention,
    Loss,
    HotSlot,
    Floor,
    Configuration,
}

impl Reason {
    fn text(self) -> &'static str {
        match self {
            Reason::Queueing => "more shards can serve more requests",
            Reason::Probe => "trying whether more shards serve more requests",
            Reason::Overshoot => "the last change added too many shards",
            Reason::Spare => "fewer shards are enough",
            Reason::Contention => "other threads need the CPUs",
            Reason::Loss => "the added shards did not serve more requests",
            Reason::HotSlot => "slow commands on one slot delay other clients",
            Reason::Floor => "a large data set needs more shards on standby",
            Reason::Configuration => "the configuration requires this number",
        }
    }
}

/// Estimates how long the slot moves for a change between two shard counts take. Shards transfer slots in parallel, so
/// the range border that moves farthest determines the duration.
fn estimate_move_ms(transfers: usize, from: usize, to: usize) -> u64 {
    (transfers * from.abs_diff(to) / from.max(to)) as u64 / TRANSFERS_PER_MS
}
