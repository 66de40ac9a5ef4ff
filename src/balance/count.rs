//! Chooses the number of cores for throughput: the likeliest on the [`Curves`] to be near the best, within what the machine has free.
//!
//! A new load starts a *search*, in which each step adds a measurement to the curves. The search ends when a number has been right for a second. From then on
//! only the present measurement counts, since the load may drift away from the others, and a change starts a more cautious search ([`Cause`]).
//!
//! Invariants
//! - a core without a free processor is added only to saturated cores that have their own, and not after the load has yielded to other threads
//! - a search takes at most [`STEPS`] steps along the curves
//! - a number that a revision found too small is not chosen again while that load lasts, so an error of the model cannot cause a cycle

use std::ops::RangeInclusive;

use super::curve::Curves;
use super::load::{Load, SETTLED_MS};
use super::{Reason, WARM};

/// The shortfall from the best number, in throughput or processor time per request, that a search aims to stay within.
const TOLERANCE: f64 = 0.1;
/// By how much a step must raise the chance of that.
const WORTH_A_STEP: f64 = 0.025;
/// Below this chance a search probes so many times its best number, unless it has measured the second multiple.
const SURE: f64 = 0.8;
const PROBE: f64 = 3.0;
const PROBED: f64 = 1.4;
/// A settled load changes if the chance to be within this tolerance is below the second. The third is for growth that the search has measured and rejected.
const SETTLED_TOLERANCE: f64 = 0.15;
const UNLIKELY: f64 = 0.2;
const REJECTED_TOLERANCE: f64 = 0.35;
/// A settled load gives back only what it could spare if clients asked for so many times as much.
const SETTLED_HEADROOM: f64 = 1.33;
/// How long the machine must have been slower before cores are added for that alone: its speed drifts.
const SLOWDOWN_MS: u64 = 30_000;
/// The most by which one step multiplies the cores: a saturated node cannot see how much more its clients would ask for.
const LARGEST_STEP: usize = 8;
/// The part of a processor that must be free to take a core, and to keep one whose threads wait.
const FREE_TO_TAKE: f64 = 0.6;
const FREE_TO_KEEP: f64 = 0.45;
/// Other threads that use less than this of a processor are likely to be local clients, which sharing would slow down.
const NEIGHBOUR: f64 = 0.9;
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
    /// The load that was probed last, and the one that last gave processors back to other threads.
    probed: Load,
    yielded: Load,
    /// When the machine was last as fast as at the end of the search.
    fast_ms: u64,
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
        if !self.settled.is_some_and(|settled| load.is_slowed_from(&settled)) {
            self.fast_ms = now_ms;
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
        let most = if self.may_share(load, most) { most } else { room(FREE_TO_TAKE).max(active) };
        let (aim, reason) = match self.settled {
            None => self.search(load, hot, most),
            Some(_) => (self.revise(load, hot, now_ms, most), Reason::Queueing),
        };
        if aim > kept && kept < active && self.unaccepted_wait(load) > CONTENDED * (active - kept) as f64 {
            return (kept, Reason::Contention);
        }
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
        } else if reason == Reason::Contention {
            self.yielded = *load;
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

    /// Whether processors that other threads use may be tried. Local clients that need all of theirs do not saturate the node.
    fn may_share(&self, load: &Load, most: usize) -> bool {
        load.processors.is_some()
            && load.is_saturated()
            && (FREE_TO_TAKE..most as f64 - NEIGHBOUR).contains(&load.free_processors())
            && !load.has_shape_of(&self.yielded)
    }

    /// The run-queue wait, without what a search has found worth it when it grew to these cores.
    fn unaccepted_wait(&self, load: &Load) -> f64 {
        let has_grown = self.history.iter().any(|earlier| earlier.active < load.active);
        load.total.waited - if has_grown { self.settled.as_ref().unwrap_or(load).total.waited } else { 0.0 }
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
        let loads: Vec<Load> = self.history.iter().chain([load]).copied().collect();
        let curves = Curves::new(&loads, hot, most, 1.0);
        let best = curves.best(TOLERANCE);
        let chance = curves.chance(best, TOLERANCE);
        // Cores to spare show what the clients ask for.
        let largest = loads.iter().map(|load| load.active).fold(1, usize::max);
        let is_unexplored = best <= largest && largest < most && (largest as f64) < PROBED * best as f64;
        let can_return = self.history.len() + 3 <= STEPS;
        let is_new = self.cause == Cause::NewLoad && !load.is_settled() && !load.has_shape_of(&self.probed);
        if chance < SURE && is_unexplored && can_return && is_new {
            return (most.min((PROBE * best as f64) as usize), Reason::Probe);
        }
        let is_worthwhile = chance > curves.chance(load.active, TOLERANCE) + WORTH_A_STEP;
        (if is_worthwhile { best } else { load.active }, Reason::Queueing)
    }

    /// Whether the search has come back from more cores, and no more clients wait than at its end.
    fn has_rejected_growth(&self, load: &Load) -> bool {
        self.history.iter().any(|earlier| earlier.active > load.active)
            && self.settled.is_some_and(|settled| !load.is_more_crowded_than(&settled))
    }

    /// The number for a load whose search has ended.
    fn revise(&self, load: &Load, hot: f64, now_ms: u64, most: usize) -> usize {
        let (active, is_rejected) = (load.active, self.has_rejected_growth(load));
        let has_receded = self.settled.is_some_and(|settled| !load.covers(&settled));
        let is_drift = (1..SLOWDOWN_MS).contains(&(now_ms - self.fast_ms));
        let may_grow = active < most && !is_drift && !(is_rejected && self.cause == Cause::Recheck);
        if !may_grow && !has_receded {
            return active;
        }
        let curves = |surge| Curves::new(&[*load], hot, most, surge);
        let expected = curves(1.0);
        let aim = expected.best(TOLERANCE);
        let is_worthwhile = if aim >= active {
            let tolerance = if is_rejected { REJECTED_TOLERANCE } else { SETTLED_TOLERANCE };
            may_grow && expected.chance(active, tolerance) < UNLIKELY
        } else {
            let can_spare =
                |surged: Curves| surged.best(TOLERANCE) < active && surged.chance(active, SETTLED_TOLERANCE) < UNLIKELY;
            has_receded && can_spare(curves(SETTLED_HEADROOM))
        };
        // A load that has crept up needs only a few more.
        if is_worthwhile { aim.min(active + active.div_ceil(4)) } else { active }
    }
}
