//! Decides how many cores serve and where the borders between their slots lie. `README.md` has the reasons and the measurements.
//!
//! A model of the measured load names the number of cores. Measurements correct it while the load is new; after that only a large predicted gain causes a change.
//!
//! Invariants
//! - a decision gives slots to exactly the first `active` cores, and `active` is in the allowed range
//! - cores that were missed soon after a lull are kept through longer lulls
//!
//! Knows nothing of threads, connections or the clock: time and measurements are inputs.

mod count;
mod curve;
mod demand;
mod heat;
mod load;
#[cfg(test)]
mod machine;
mod model;
#[cfg(test)]
mod simulator;

use std::ops::RangeInclusive;

use crate::slots::SlotMap;
use count::Count;
use heat::{Heat, ISOLATING_CORES};
pub use load::{CoreLoad, Sample};
use load::{Load, SETTLED_MS, Window};

/// Processors in use below which one core is enough, and borders are not worth moving.
pub const WARM: f64 = 0.5;
/// Cores that are needed again within this time were given back too early. Each time they are then kept twice as long, up to the second.
const REGRET_MS: u64 = 60_000;
const LONGEST_HOLD_MS: u64 = 600_000;
/// How long other threads must have taken the processors before cores are given back for that: short jobs come and go.
const CONTENTION_MS: u64 = 10_000;
/// Transfers that a core hands over in a millisecond: 0.5 µs each, at half duty.
const TRANSFERS_PER_MS: u64 = 1_000;
/// A load must have lasted this many times as long as the move that it calls for.
const PATIENCE: u64 = 4;
/// The pause after a failed move. It doubles with each further failure.
const RETRY_MS: RangeInclusive<u64> = 1_000..=60_000;

/// A move to make. Its end is reported with [`Balancer::moved`] or [`Balancer::refused`].
#[derive(Clone, Debug)]
pub struct Decision {
    pub active: usize,
    pub slots: SlotMap,
    /// One clause for the log and INFO.
    pub reason: String,
}

#[derive(Default)]
pub struct Balancer {
    window: Window,
    heat: Heat,
    count: Count,
    /// When a settled load is looked at next.
    look_ms: u64,
    /// When all active cores were last needed, when some were last given back in a lull, and how long the next lull must last for that.
    needed_ms: u64,
    released_ms: Option<u64>,
    hold_ms: u64,
    /// The number of cores and the map before a move that is under way or has failed.
    fallback: Option<(usize, SlotMap)>,
    /// The last decision only repairs a failed move, so its success does not end the back-off.
    is_repairing: bool,
    retry_ms: u64,
    paused_until_ms: u64,
}

impl Balancer {
    /// Takes in a sample, and says what to change, if anything.
    pub fn decide(&mut self, sample: &Sample, current: &SlotMap, allowed: RangeInclusive<usize>) -> Option<Decision> {
        let (active, now_ms) = (sample.active, sample.now_ms);
        if active == 0 || sample.elapsed_ms == 0 || now_ms < self.paused_until_ms {
            return None;
        }
        self.heat.add(sample);
        let load = self.window.add(sample);
        let most = (*allowed.end()).clamp(1, current.cores());
        let least = (*allowed.start()).clamp(1, most);
        self.fallback.take_if(|(cores, map)| *cores == active && map == current);
        self.is_repairing = self.fallback.is_some();
        let change = match self.fallback {
            Some((cores, _)) => Some((cores.clamp(least, most), Reason::Repair)),
            None if !(least..=most).contains(&active) => Some((active.clamp(least, most), Reason::Configuration)),
            None if least == most => None,
            None => load.and_then(|load| self.follow(&load, sample, least, most)),
        };
        let is_disturbed = self.disturbing_slot(now_ms).is_some_and(|slot| !current.isolates(slot));
        let decision = match change {
            Some((cores, reason)) => Decision {
                active: cores,
                slots: self.heat.map(cores, current.cores()),
                reason: load.map_or_else(|| reason.text().to_owned(), |load| format!("{} ({load})", reason.text())),
            },
            None if load.is_some_and(|load| load.total.busy >= WARM || is_disturbed) => {
                self.heat.rebalance(sample, current)?
            }
            None => return None,
        };
        self.fallback.get_or_insert_with(|| (active, current.clone()));
        Some(decision)
    }

    /// The slots that are too large to move lightly, with their cores, as last told.
    pub fn large_slots(&self) -> &[(u16, usize)] {
        &self.heat.large
    }

    pub fn set_large_slots(&mut self, large: Vec<(u16, usize)>) {
        self.heat.large = large;
    }

    /// The best map for so many active cores, by what is known of hot and large slots.
    pub fn plan(&self, active: usize, cores: usize) -> SlotMap {
        self.heat.map(active, cores)
    }

    /// The hot slot whose commands would delay any other client of its core.
    pub fn disturbing_slot(&self, now_ms: u64) -> Option<u16> {
        self.heat.disturbing_slot(now_ms)
    }

    /// Whether the load has been the same for a while.
    pub fn is_settled(&self) -> bool {
        self.window.is_settled()
    }

    /// The move of the last decision has ended. After a failure, a later decision repairs the map that it has left.
    pub fn moved(&mut self, now_ms: u64, succeeded: bool) {
        self.window = Window::default();
        if succeeded {
            self.fallback = None;
            if !self.is_repairing {
                self.retry_ms = 0;
            }
        } else {
            self.retry_ms = (self.retry_ms * 2).clamp(*RETRY_MS.start(), *RETRY_MS.end());
            self.paused_until_ms = now_ms + self.retry_ms;
        }
    }

    /// The last decision cannot be carried out with this data set, and nothing has moved: there is nothing to repair.
    pub fn refused(&mut self) {
        (self.fallback, self.released_ms) = (None, None);
    }

    /// Another number of cores, once the load has called for it long enough.
    fn follow(&mut self, load: &Load, sample: &Sample, least: usize, most: usize) -> Option<(usize, Reason)> {
        let (active, now_ms) = (sample.active, sample.now_ms);
        if load.is_settled() && now_ms < self.look_ms {
            return None;
        }
        self.look_ms = now_ms + SETTLED_MS;
        let (mut cores, mut reason) = self.count.choose(load, self.heat.hottest_share(sample), now_ms, most);
        if cores < ISOLATING_CORES && most >= ISOLATING_CORES && self.heat.disturbing_slot(now_ms).is_some() {
            (cores, reason) = (ISOLATING_CORES, Reason::HotSlot);
        }
        cores = cores.clamp(least, most);
        if cores >= active {
            self.needed_ms = now_ms;
        }
        let is_lull = cores < active && !matches!(reason, Reason::Overshoot | Reason::Loss);
        if cores == active
            || load.age_ms < PATIENCE * move_ms(sample.transfers, active, cores)
            || (reason == Reason::Contention && now_ms < self.needed_ms + CONTENTION_MS)
            || (is_lull && now_ms < self.needed_ms + self.hold_ms)
        {
            return None;
        }
        if is_lull {
            self.released_ms = Some(now_ms);
        } else if cores > active
            && let Some(released_ms) = self.released_ms.take()
        {
            let lull_ms = now_ms - released_ms;
            self.hold_ms = if lull_ms < REGRET_MS { (2 * (self.hold_ms + lull_ms)).min(LONGEST_HOLD_MS) } else { 0 };
        }
        self.count.leave(load, reason, now_ms);
        Some((cores, reason))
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
    Repair,
    Configuration,
}

impl Reason {
    fn text(self) -> &'static str {
        match self {
            Reason::Queueing => "more cores can serve more",
            Reason::Probe => "more cores may serve more",
            Reason::Overshoot => "the last step was too large",
            Reason::Spare => "fewer cores are enough",
            Reason::Contention => "other threads need the processors",
            Reason::Loss => "more cores have not served more",
            Reason::HotSlot => "a hot slot delays the others",
            Reason::Repair => "the last move did not finish",
            Reason::Configuration => "the configuration demands it",
        }
    }
}

/// How long a change between two numbers of cores takes. Cores hand over in parallel, so the border that moves farthest decides.
fn move_ms(transfers: usize, from: usize, to: usize) -> u64 {
    (transfers * from.abs_diff(to) / from.max(to)) as u64 / TRANSFERS_PER_MS
}
