//! Chooses the number of cores for throughput: the best on the [`Curve`], within what the machine has free.
//!
//! A new load starts a *search*, in which each step adds a measurement to the curve. The search ends when a number has been right for a second. From then on
//! only the present measurement counts, since the load may drift away from the others, and a change starts a more cautious search ([`Cause`]).
//!
//! Invariants
//! - no core is added unless a processor is free for it
//! - a search takes at most [`STEPS`] steps along the curve
//! - a number that a revision found too small is not chosen again while that load lasts, so an error of the model cannot cause a cycle

use std::ops::RangeInclusive;

use super::curve::Curve;
use super::load::{DIFFERENT, Load, SETTLED_MS};
use super::model::Model;
use super::{Reason, WARM};

/// Cores are chosen for clients that come back this many times as soon as they do, and a settled load gives back only what it could spare at the second.
const HEADROOM: f64 = 1.05;
const SETTLED_HEADROOM: f64 = 1.4;
/// The predicted shortfall, in throughput or processor time per request, from which the number changes.
const TOLERANCE: f64 = 0.06;
const SETTLED_TOLERANCE: f64 = 0.15;
/// The same for growth that the search has measured and rejected.
const REJECTED_TOLERANCE: f64 = 0.35;
/// The most by which one step multiplies the cores: a saturated node cannot see how much more its clients would ask for.
const LARGEST_STEP: usize = 8;
/// The part of a processor that must be free to take a core, and to keep one whose threads wait.
const FREE_TO_TAKE: f64 = 0.7;
const FREE_TO_KEEP: f64 = 0.45;
/// Run-queue wait, per core without a processor, from which those are given back.
const CONTENDED: f64 = 0.25;
/// Growth is taken back if it leaves less than this share of the throughput. Smaller losses cannot be told from noise.
const LOSS: f64 = 0.8;
/// The age of a load up to which growth is on trial.
const TRIAL_MS: u64 = 3_000;
/// How long growth is barred after it was taken back. Each repetition multiplies the time by eight.
const BARRED_MS: RangeInclusive<u64> = 15_000..=3_600_000;
/// The steps after which a search stays where it is.
const STEPS: usize = 6;

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Cause {
    #[default]
    NewLoad,
    /// A load has drifted, or has come back to the cores that were chosen for it.
    Revision,
    /// The model insists on growth that the search before has rejected. The load may have dipped just then, so it is measured once more.
    Recheck,
}

#[derive(Default)]
pub struct Count {
    /// The present load, as it was before each step of the last search.
    history: Vec<Load>,
    /// The load at the end of the search, unless one is under way.
    settled: Option<Load>,
    /// Why the last search began.
    cause: Cause,
    /// The load that last called for more cores, and whether that was in a revision.
    outgrown: Load,
    is_outgrown_again: bool,
    /// The load that was probed last.
    probed: Load,
    /// The load at its highest throughput before the cores that are on trial were added.
    baseline: Option<Load>,
    /// A load for which growth was taken back, when that was, and for how long it counts.
    barred: Load,
    barred_ms: u64,
    bar_lasts_ms: u64,
}

impl Count {
    /// `hot` is the hottest slot's share of the command time.
    pub fn choose(&mut self, load: &Load, hot: f64, now_ms: u64, most: usize) -> (usize, Reason) {
        self.history.retain(|earlier| earlier.has_shape_of(load));
        if !load.is_settled() && (self.settled.take().is_some() || load.follows_step) {
            self.history.clear();
        }
        if self.history.is_empty() {
            self.cause = if load.active > 1 && load.covers(&self.outgrown) { Cause::Revision } else { Cause::NewLoad };
        }
        let (cores, reason) = self.wish(load, hot, now_ms, most);
        if let Some(before) = self.failed_growth(load, cores).filter(|_| reason != Reason::Contention) {
            return (before.min(cores), Reason::Loss);
        }
        self.baseline.take_if(|baseline| load.age_ms >= TRIAL_MS || load.active <= baseline.active);
        if load.is_settled() && cores == load.active {
            self.settled.get_or_insert(*load);
        }
        (cores, reason)
    }

    fn wish(&self, load: &Load, hot: f64, now_ms: u64, most: usize) -> (usize, Reason) {
        let (active, total) = (load.active, &load.total);
        if total.busy + total.waited < WARM && (active == 1 || !load.covers(&self.outgrown)) {
            return (1, Reason::Spare);
        }
        let most = if self.is_barred(load, now_ms) { most.min(self.barred.active) } else { most };
        if most < active {
            return (most, Reason::Loss);
        }
        let room = |free: f64| load.processors.map_or(active, |all| (all + 1.0 - free) as usize).clamp(1, most);
        let kept = room(FREE_TO_KEEP);
        if kept < active && total.waited > CONTENDED * (active - kept) as f64 {
            return (kept, Reason::Contention);
        }
        let most = room(FREE_TO_TAKE).max(active);
        let (aim, reason) = match self.settled {
            None => self.search(load, hot, most),
            Some(_) => (self.revise(load, hot, most), Reason::Queueing),
        };
        if aim > active {
            return (aim.min(LARGEST_STEP * active), reason);
        }
        if !load.covers(&self.outgrown) {
            return (aim, Reason::Spare);
        }
        let too_few = self.outgrown.active;
        let floor = if self.is_outgrown_again { too_few + too_few.div_ceil(8) } else { 1 };
        (aim.max(floor).min(active), if self.settled.is_none() { Reason::Overshoot } else { Reason::Spare })
    }

    /// The number of cores on which `load` was measured is about to change.
    pub fn leave(&mut self, load: &Load, reason: Reason, now_ms: u64) {
        if self.settled.is_some() {
            let is_recheck = reason == Reason::Queueing && self.has_rejected_growth(load);
            self.cause = if is_recheck { Cause::Recheck } else { Cause::Revision };
            self.settled = None;
            self.history.clear();
        }
        if reason == Reason::Probe {
            self.probed = *load;
        }
        if matches!(reason, Reason::Queueing | Reason::Probe) {
            (self.outgrown, self.is_outgrown_again) = (*load, self.cause == Cause::Revision);
            self.baseline = self.baseline.filter(|best| best.total.commands > load.total.commands).or(Some(*load));
        }
        if let Some(baseline) =
            self.baseline.filter(|baseline| reason == Reason::Loss && !self.is_barred(baseline, now_ms))
        {
            let lasts_ms = if baseline.has_shape_of(&self.barred) { 8 * self.bar_lasts_ms } else { 0 };
            self.bar_lasts_ms = lasts_ms.clamp(*BARRED_MS.start(), *BARRED_MS.end());
            (self.barred, self.barred_ms) = (baseline, now_ms);
        }
        if self.history.len() == STEPS {
            self.history.remove(0);
        }
        // With other threads in the way, it does not show what these cores can do.
        if reason != Reason::Contention {
            self.history.push(*load);
        }
    }

    fn is_barred(&self, load: &Load, now_ms: u64) -> bool {
        now_ms < self.barred_ms + self.bar_lasts_ms && load.has_shape_of(&self.barred)
    }

    /// The safety net for what the model does not know, such as locks. Returns the number before growth if, although clients wait, less is served than
    /// then or no more cores are `wished` for. Shapes are not compared: a collapse changes the time per command.
    fn failed_growth(&self, load: &Load, wished: usize) -> Option<usize> {
        let (baseline, total) = (self.baseline.filter(|baseline| baseline.active < load.active)?, &load.total);
        let has_lost = load.age_ms >= SETTLED_MS && total.commands < LOSS * baseline.total.commands;
        (total.queued > total.clients / 4.0 && (has_lost || wished <= baseline.active)).then_some(baseline.active)
    }

    /// The next number of a search, and the reason if it is a larger one.
    fn search(&self, load: &Load, hot: f64, most: usize) -> (usize, Reason) {
        if self.history.len() == STEPS {
            return (load.active, Reason::Queueing);
        }
        let newest_first = self.history.iter().chain([load]).rev();
        let models = newest_first.map(|each| Model::fit(&each.at_speed_of(load), &self.history, hot));
        let curve = Curve::new(models.collect(), most, HEADROOM);
        let aim = curve.best(TOLERANCE);
        let can_return = self.history.len() + 2 <= STEPS;
        let may_probe =
            aim == load.active && can_return && self.cause == Cause::NewLoad && !load.has_shape_of(&self.probed);
        match curve.worth_probing() {
            Some(cores) if may_probe => (cores, Reason::Probe),
            _ => (aim, Reason::Queueing),
        }
    }

    /// Whether the search has come back from more cores, and no more clients wait than at its end.
    fn has_rejected_growth(&self, load: &Load) -> bool {
        let present = |load: &Load| Model::fit(load, &self.history, 0.0).present;
        self.history.iter().any(|earlier| earlier.active > load.active)
            && self.settled.is_some_and(|settled| present(load) < DIFFERENT * present(&settled))
    }

    /// The number for a load whose search has ended.
    fn revise(&self, load: &Load, hot: f64, most: usize) -> usize {
        let active = load.active;
        let curve = |surge| Curve::new(vec![Model::fit(load, &self.history, hot)], most, surge);
        let expected = curve(HEADROOM);
        let aim = expected.best(0.0);
        let is_worthwhile = if aim < active {
            let has_receded = self.settled.is_some_and(|settled| !load.covers(&settled));
            has_receded && curve(SETTLED_HEADROOM).best(SETTLED_TOLERANCE) < active
        } else if self.has_rejected_growth(load) {
            self.cause != Cause::Recheck && expected.best(REJECTED_TOLERANCE) > active
        } else {
            expected.best(SETTLED_TOLERANCE) > active
        };
        // A load that has crept up needs only a few more.
        if is_worthwhile { aim.min(active + active.div_ceil(4)) } else { active }
    }
}
