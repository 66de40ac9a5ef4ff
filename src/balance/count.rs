//! Chooses the number of cores for throughput: what the [`Model`] says, within what the machine has free and what earlier changes have shown.
//!
//! Invariants
//! - no core is added unless a processor is free for it
//! - a number that was too small twice is not chosen again while that load lasts, so an error of the model cannot cause a cycle

use std::ops::RangeInclusive;

use super::load::{Load, SETTLED_MS};
use super::model::Model;
use super::{Reason, WARM};

/// Cores are chosen for clients that come back this many times as soon as they do, and a settled load gives back only what it could spare at the second.
const HEADROOM: f64 = 1.1;
const SETTLED_HEADROOM: f64 = 1.4;
/// The predicted shortfall, in throughput or processor time per request, from which the number changes.
const TOLERANCE: f64 = 0.06;
const SETTLED_TOLERANCE: f64 = 0.15;
/// The most by which one step multiplies the cores: a saturated node cannot see how much more its clients would ask for.
const LARGEST_STEP: usize = 8;
/// The part of a processor that must be free to take a core, and to keep one whose threads wait.
const FREE_TO_TAKE: f64 = 0.7;
const FREE_TO_KEEP: f64 = 0.45;
/// Run-queue wait, per core without a processor, from which those are given back.
const CONTENDED: f64 = 0.25;
/// Growth is taken back if it leaves less than this share of the throughput. Smaller losses cannot be told from noise.
const LOSS: f64 = 0.8;
/// How long growth is barred after that. Each repetition multiplies the time by eight.
const BARRED_MS: RangeInclusive<u64> = 15_000..=3_600_000;
/// Changes that are remembered for a load. The oldest is dropped.
const HISTORY: usize = 4;

#[derive(Default)]
pub struct Count {
    /// The present load, as it was before each of the last changes.
    history: Vec<Load>,
    /// The present number was found right for a settled load.
    is_settled: bool,
    /// The load that last called for more cores, and whether it had had more before.
    outgrown: Load,
    is_outgrown_again: bool,
    /// A load of which more cores have served less, when that was, and for how long it counts.
    barred: Load,
    barred_ms: u64,
    bar_lasts_ms: u64,
}

impl Count {
    /// `hot` is the hottest slot's share of the command time.
    pub fn choose(&mut self, load: &Load, hot: f64, now_ms: u64, most: usize) -> (usize, Reason) {
        self.is_settled &= load.is_settled();
        let (cores, reason) = self.wish(load, hot, now_ms, most);
        self.is_settled |= load.is_settled() && cores == load.active;
        (cores, reason)
    }

    fn wish(&mut self, load: &Load, hot: f64, now_ms: u64, most: usize) -> (usize, Reason) {
        let (active, total) = (load.active, &load.total);
        self.history.retain(|earlier| earlier.has_shape_of(load));
        if total.busy + total.waited < WARM && (active == 1 || !load.covers(&self.outgrown)) {
            return (1, Reason::Spare);
        }
        let most = self.ceiling(load, now_ms).unwrap_or(most).min(most);
        if most < active {
            return (most, Reason::Loss);
        }
        let room = |free: f64| load.processors.map_or(active, |all| (all + 1.0 - free) as usize).clamp(1, most);
        let kept = room(FREE_TO_KEEP);
        if kept < active && total.waited > CONTENDED * (active - kept) as f64 {
            return (kept, Reason::Contention);
        }
        let aim = self.aim(&Model::fit(load, &self.history, hot), load, room(FREE_TO_TAKE).max(active));
        if aim > active {
            // A load that has crept up, or has just had too many cores, needs only a few more.
            let is_near =
                self.is_settled || self.history.last().is_some_and(|last| last.active > active && last.covers(load));
            let reach = if is_near { active + active.div_ceil(4) } else { LARGEST_STEP * active };
            return (aim.min(reach), Reason::Queueing);
        }
        if !load.covers(&self.outgrown) {
            return (aim, Reason::Spare);
        }
        let too_few = self.outgrown.active;
        let floor = if self.is_outgrown_again { too_few + too_few.div_ceil(8) } else { too_few };
        (aim.max(floor).min(active), if load.is_settled() { Reason::Spare } else { Reason::Overshoot })
    }

    /// The number of cores on which `load` was measured is about to change.
    pub fn leave(&mut self, load: &Load, reason: Reason) {
        if reason == Reason::Queueing {
            self.outgrown = *load;
            self.is_outgrown_again = self.is_settled || self.history.iter().any(|earlier| earlier.active > load.active);
        }
        if self.history.len() == HISTORY {
            self.history.remove(0);
        }
        self.history.push(*load);
    }

    /// The safety net for what the model does not know, such as locks: a second after growth, less is served although clients wait.
    fn ceiling(&mut self, load: &Load, now_ms: u64) -> Option<usize> {
        let is_known = load.has_shape_of(&self.barred);
        if is_known && now_ms < self.barred_ms + self.bar_lasts_ms {
            return Some(self.barred.active);
        }
        let is_due =
            (SETTLED_MS..3 * SETTLED_MS).contains(&load.age_ms) && load.total.queued > load.total.clients / 4.0;
        let was_better =
            |earlier: &&Load| earlier.active < load.active && load.total.commands < LOSS * earlier.total.commands;
        self.barred = *self.history.iter().find(was_better).filter(|_| is_due)?;
        self.barred_ms = now_ms;
        self.bar_lasts_ms =
            if is_known { 8 * self.bar_lasts_ms } else { 0 }.clamp(*BARRED_MS.start(), *BARRED_MS.end());
        self.history.clear();
        Some(self.barred.active)
    }

    /// The model's best number, or the present one if that is close enough.
    fn aim(&self, model: &Model, load: &Load, most: usize) -> usize {
        let active = load.active;
        let (aim, shortfall) = model.best(active, most, HEADROOM);
        let is_worthwhile = if !self.is_settled {
            shortfall > TOLERANCE
        } else if aim > active {
            shortfall > SETTLED_TOLERANCE
        } else {
            let (enough, waste) = model.best(active, most, SETTLED_HEADROOM);
            enough < active && waste > SETTLED_TOLERANCE
        };
        if is_worthwhile { aim } else { active }
    }
}
