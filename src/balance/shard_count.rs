//! Chooses the number of active shards: the count most likely to be near the best on the [`Curves`], limited by the
//! free CPUs.
//!
//! A new load starts a *search*: each step changes the count and adds a measurement to the curves. The search ends, and
//! the load is *settled*, once the count has needed no change for one second. After that only the current measurement
//! is used, since the load may drift away from the earlier ones. A change to a settled load is a *revision*, and starts
//! a more cautious search ([`SearchCause`]).
//!
//! Invariants
//! - A shard without a free CPU is added only if the active shards are saturated and have their own CPUs, and never
//!   after this load has yielded CPUs to other threads.
//! - A search takes at most [`STEPS`] steps along the curves.
//! - A count that a revision found too small is not chosen again for the same load, so a model error cannot cause a
//!   cycle.

use std::ops::RangeInclusive;

use super::curve::Curves;
use super::load::{Load, SETTLED_MS};
use super::{MIN_CPUS_FOR_BALANCING, Reason};

/// The search for a shard count accepts a count that is worse than the best by at most this fraction, in throughput or
/// in CPU time per request.
const TOLERANCE: f64 = 0.1;
/// The search changes the shard count only if that raises the probability of being within [`TOLERANCE`] of the best
/// count by at least this much.
const MIN_STEP_GAIN: f64 = 0.025;
/// The search is uncertain if its preferred shard count is within [`TOLERANCE`] of the true best with a probability
/// below `MIN_CONFIDENCE`. It then tries `PROBE_FACTOR` times as many shards, to learn more. It skips this probe if it
/// has already measured at least `ALREADY_PROBED_FACTOR` times as many.
const MIN_CONFIDENCE: f64 = 0.8;
const PROBE_FACTOR: f64 = 3.0;
const ALREADY_PROBED_FACTOR: f64 = 1.4;
/// Under a stable load, the shard count changes only if it is probably far from the best. That is, the probability that
/// it is within `SETTLED_TOLERANCE` of the best must be below `REVISION_PROBABILITY_THRESHOLD`. If more shards have
/// already been tried and rejected, an increase uses the wider `REJECTED_TOLERANCE` instead.
const SETTLED_TOLERANCE: f64 = 0.15;
const REVISION_PROBABILITY_THRESHOLD: f64 = 0.2;
const REJECTED_TOLERANCE: f64 = 0.35;
/// Under a stable load, shards are deactivated only if they would still be unneeded after demand rose by this factor.
const SETTLED_HEADROOM: f64 = 1.33;
/// How long a slowdown of the machine must last before it alone justifies more shards. Shorter slowdowns are normal
/// drift in machine speed.
const SLOWDOWN_MS: u64 = 30_000;
/// The largest factor by which one step multiplies the shard count. A saturated node cannot observe the unmet demand.
const MAX_GROWTH_FACTOR: usize = 8;
/// The fraction of a CPU that must be free to activate another shard (`FREE_TO_TAKE`), and to keep a shard active when
/// executors are waiting for CPUs (`FREE_TO_KEEP`).
const FREE_TO_TAKE: f64 = 0.6;
const FREE_TO_KEEP: f64 = 0.45;
/// Other threads must use at least this fraction of a CPU before shards try to share their CPUs. Threads that use less
/// are probably local clients, and competing with them would only slow the traffic down.
const MIN_NEIGHBOUR_CPU_USAGE: f64 = 0.9;
/// Shards that lack their own CPU are deactivated when the run-queue wait exceeds this value. The unit is seconds of
/// waiting per second, for each such shard.
const CONTENTION_WAIT_THRESHOLD: f64 = 0.25;
/// An increase in the shard count is reverted unless the throughput per shard keeps this fraction of its earlier value.
/// So a large step must show a gain, but a small step, whose gain would be lost in the noise, only must not do harm.
const MIN_THROUGHPUT_PER_SHARD: f64 = 2.0 / 3.0;
/// The bounds of the total throughput that [`MIN_THROUGHPUT_PER_SHARD`] requires, relative to its earlier value. A loss
/// of a fifth is never noise, and a gain of 5% is worth any CPU time.
const REQUIRED_THROUGHPUT: RangeInclusive<f64> = 0.8..=1.05;
/// The throughput after an increase, relative to its earlier value, that is too high to be noise.
const PROVEN_THROUGHPUT: f64 = 1.15;
/// How long after an increase in the shard count it can still be reverted.
const TRIAL_MS: u64 = 3_000;
/// How long the shard count may not grow after an increase was reverted. Each repetition multiplies the time by eight.
const GROWTH_BAN_MS: RangeInclusive<u64> = 15_000..=3_600_000;
/// The maximum number of shard count changes in one search for the best count.
const STEPS: usize = 6;

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum SearchCause {
    #[default]
    NewLoad,
    /// A stable load has drifted, or a load that needed more shards earlier has returned while several shards are still
    /// active.
    Revision,
    /// The model still predicts a gain from more shards, although the previous search tried and rejected them. The load
    /// may have dipped during that search, so the larger count is measured again.
    Recheck,
}

#[derive(Default)]
pub(super) struct CountChooser {
    /// The current load as measured before each shard count change of the last search for the best count.
    history: Vec<Load>,
    /// The load at the end of the search for the best shard count, or `None` during a search.
    settled: Option<Load>,
    /// Why the last search for the best shard count began.
    cause: SearchCause,
    /// The last measurement whose shard count proved too small. `is_outgrown_again` is set if this was found after the
    /// load had settled, rather than in the first search.
    outgrown: Load,
    is_outgrown_again: bool,
    /// The last load for which extra shards were tried as a probe. `yielded` is the last load that gave up CPUs to
    /// other threads.
    probed: Load,
    yielded: Load,
    /// The last time at which the machine was at least as fast as when the search for a shard count ended. See
    /// [`SLOWDOWN_MS`].
    last_full_speed_ms: u64,
    /// The measurement with the highest throughput before a recent increase in the shard count. It is kept for
    /// [`TRIAL_MS`], to detect that the increase did not pay.
    baseline: Option<Load>,
    /// The load for which an increase was reverted. Similar loads may not exceed its shard count for `bar_lasts_ms`,
    /// starting at `barred_ms`.
    barred: Load,
    barred_ms: u64,
    bar_lasts_ms: u64,
}

impl CountChooser {
    /// Returns the shard count to use, and the reason. `hot` is the hottest slot's share of the command time.
    pub(super) fn choose(
        &mut self,
        load: &Load,
        hot: f64,
        now_ms: u64,
        allowed: RangeInclusive<usize>,
    ) -> (usize, Reason) {
        let (min_shards, max_shards) = allowed.into_inner();
        // Growth cannot be reverted to a count that is no longer allowed, or be judged by other requests.
        self.baseline.take_if(|baseline| baseline.active < min_shards || !baseline.has_pipelines_of(load));
        self.history.retain(|earlier| earlier.has_shape_of(load));
        if !load.is_settled() && (self.settled.take().is_some() || load.follows_step) {
            self.history.clear();
        }
        if self.history.is_empty() {
            self.cause = if load.active > 1 && load.has_shape_and_throughput_of(&self.outgrown) {
                SearchCause::Revision
            } else {
                SearchCause::NewLoad
            };
        }
        if !self.settled.is_some_and(|settled| load.is_machine_slower_than(&settled)) {
            self.last_full_speed_ms = now_ms;
        }
        let (shards, reason) = self.target_count(load, hot, now_ms, max_shards);
        let shards = if reason == Reason::Contention { shards } else { shards.max(self.proven_count(load)) };
        let shards = shards.max(min_shards);
        if let Some(before) = self.count_before_failed_growth(load, shards).filter(|_| reason != Reason::Contention) {
            return (before.min(shards), Reason::Loss);
        }
        self.baseline.take_if(|baseline| load.age_ms >= TRIAL_MS || load.active <= baseline.active);
        if load.is_settled() && shards == load.active {
            self.settled.get_or_insert(*load);
        }
        (shards, reason)
    }

    fn target_count(&self, load: &Load, hot: f64, now_ms: u64, max_shards: usize) -> (usize, Reason) {
        let (active, total) = (load.active, &load.total);
        if total.busy + total.waited < MIN_CPUS_FOR_BALANCING
            && (active == 1 || !load.has_shape_and_throughput_of(&self.outgrown))
        {
            return (1, Reason::Spare);
        }
        let max_shards =
            if self.is_growth_banned(load, now_ms) { max_shards.min(self.barred.active) } else { max_shards };
        if max_shards < active {
            return (max_shards, Reason::Loss);
        }
        let room = |free: f64| load.processors.map_or(active, |all| (all + 1.0 - free) as usize).clamp(1, max_shards);
        let kept = room(FREE_TO_KEEP);
        let taken = room(FREE_TO_TAKE - load.wait_beside_idle_cpu()).max(active);
        let max_shards = if self.may_share_cpus(load, max_shards) { max_shards } else { taken };
        let (aim, reason) = match self.settled {
            None => self.search(load, hot, max_shards),
            Some(_) => (self.revise(load, hot, now_ms, max_shards), Reason::Queueing),
        };
        if aim > kept
            && kept < active
            && self.contention_wait(load) > CONTENTION_WAIT_THRESHOLD * (active - kept) as f64
        {
            return (kept, Reason::Contention);
        }
        if aim > active {
            return (aim.min(MAX_GROWTH_FACTOR * active), reason);
        }
        if !load.has_shape_and_throughput_of(&self.outgrown) {
            return (aim, Reason::Spare);
        }
        let too_few = self.outgrown.active;
        let floor = if self.is_outgrown_again { too_few + too_few.div_ceil(8) } else { 1 };
        (aim.max(floor).min(active), if self.settled.is_none() { Reason::Overshoot } else { Reason::Spare })
    }

    /// Records that the shard count on which `load` was measured is about to change.
    pub(super) fn record_change(&mut self, load: &Load, reason: Reason, now_ms: u64) {
        if self.settled.is_some() {
            let is_recheck = reason == Reason::Queueing && self.has_rejected_growth(load);
            self.cause = if is_recheck { SearchCause::Recheck } else { SearchCause::Revision };
            self.settled = None;
            self.history.clear();
        }
        if reason == Reason::Probe {
            self.probed = *load;
        } else if reason == Reason::Contention {
            self.yielded = *load;
        }
        if matches!(reason, Reason::Queueing | Reason::Probe) {
            (self.outgrown, self.is_outgrown_again) = (*load, self.cause == SearchCause::Revision);
            self.baseline = self.baseline.filter(|best| best.total.commands > load.total.commands).or(Some(*load));
        }
        if let Some(baseline) =
            self.baseline.filter(|baseline| reason == Reason::Loss && !self.is_growth_banned(baseline, now_ms))
        {
            let lasts_ms = if baseline.has_shape_of(&self.barred) { 8 * self.bar_lasts_ms } else { 0 };
            self.bar_lasts_ms = lasts_ms.clamp(*GROWTH_BAN_MS.start(), *GROWTH_BAN_MS.end());
            (self.barred, self.barred_ms) = (baseline, now_ms);
        }
        if self.history.len() == STEPS {
            self.history.remove(0);
        }
        // Skip a measurement taken while the shards competed for CPUs: it does not show their capacity.
        if reason != Reason::Contention {
            self.history.push(*load);
        }
    }

    /// Returns whether to add shards on CPUs that other threads are using. This requires saturated shards, which rules
    /// out local clients as the bottleneck: clients that are short of CPU cannot saturate the node.
    fn may_share_cpus(&self, load: &Load, max_shards: usize) -> bool {
        load.processors.is_some()
            && load.is_saturated()
            && (FREE_TO_TAKE..max_shards as f64 - MIN_NEIGHBOUR_CPU_USAGE).contains(&load.free_processors())
            && !load.has_shape_of(&self.yielded)
    }

    /// Returns the run-queue wait that counts as contention for CPUs. If the search chose to grow to this shard count,
    /// the wait that it measured then is accepted, and is subtracted.
    fn contention_wait(&self, load: &Load) -> f64 {
        let has_grown = self.history.iter().any(|earlier| earlier.active < load.active);
        load.total.waited - if has_grown { self.settled.as_ref().unwrap_or(load).total.waited } else { 0.0 }
    }

    fn is_growth_banned(&self, load: &Load, now_ms: u64) -> bool {
        now_ms < self.barred_ms + self.bar_lasts_ms && load.has_shape_of(&self.barred)
    }

    /// Returns the fewest shards that a measured gain proves necessary, whatever the model predicts. A gain counts only
    /// if it is clear, and clients still queue: otherwise their demand may simply have risen.
    fn proven_count(&self, load: &Load) -> usize {
        let has_gained = |baseline: &Load| {
            baseline.active < load.active && load.total.commands > PROVEN_THROUGHPUT * baseline.total.commands
        };
        self.baseline.filter(|baseline| has_gained(baseline) && load.has_queue()).map_or(1, |it| it.active + 1)
    }

    /// Detects an increase in the shard count that did not pay for reasons outside the model, such as locks, and
    /// returns the previous count. Either throughput is below [`REQUIRED_THROUGHPUT`], or `target` is no larger than
    /// the previous count. Clients must also be queueing, because a load whose demand is met cannot gain throughput.
    ///
    /// More shards can slow the commands down, which looks like a slower machine or like other traffic. So unlike the
    /// curves, this check neither normalises the machine's speed nor requires a similar cost per command.
    fn count_before_failed_growth(&self, load: &Load, target: usize) -> Option<usize> {
        let (baseline, total) = (self.baseline.filter(|baseline| baseline.active < load.active)?, &load.total);
        let growth = load.active as f64 / baseline.active as f64;
        let required =
            (MIN_THROUGHPUT_PER_SHARD * growth).clamp(*REQUIRED_THROUGHPUT.start(), *REQUIRED_THROUGHPUT.end());
        let falls_short = load.age_ms >= SETTLED_MS && total.commands < required * baseline.total.commands;
        (load.has_queue() && (falls_short || target <= baseline.active)).then_some(baseline.active)
    }

    /// Returns the next shard count to try, and the reason to report if that count is larger than the current one.
    fn search(&self, load: &Load, hot: f64, max_shards: usize) -> (usize, Reason) {
        if self.history.len() == STEPS {
            return (load.active, Reason::Queueing);
        }
        let loads: Vec<Load> = self.history.iter().chain([load]).copied().collect();
        let curves = Curves::new(&loads, hot, max_shards, 1.0);
        let best = curves.best(TOLERANCE);
        let chance = curves.probability(best, TOLERANCE);
        // Saturated shards hide how much more the clients would send. So an uncertain search tries more shards than it
        // expects to need, and measures the demand while they have idle time.
        let largest = loads.iter().map(|load| load.active).fold(1, usize::max);
        let is_unexplored =
            best <= largest && largest < max_shards && (largest as f64) < ALREADY_PROBED_FACTOR * best as f64;
        let can_return = self.history.len() + 3 <= STEPS;
        let is_new = self.cause == SearchCause::NewLoad && !load.is_settled() && !load.has_shape_of(&self.probed);
        if chance < MIN_CONFIDENCE && is_unexplored && can_return && is_new {
            return (max_shards.min((PROBE_FACTOR * best as f64) as usize), Reason::Probe);
        }
        let is_worthwhile = chance > curves.probability(load.active, TOLERANCE) + MIN_STEP_GAIN;
        (if is_worthwhile { best } else { load.active }, Reason::Queueing)
    }

    /// Returns whether the search tried more shards and backed off, and the node is not clearly more crowded than when
    /// that search ended.
    fn has_rejected_growth(&self, load: &Load) -> bool {
        self.history.iter().any(|earlier| earlier.active > load.active)
            && self.settled.is_some_and(|settled| !load.is_more_crowded_than(&settled))
    }

    /// Returns the shard count for a stable load, after the search for the best count has ended.
    fn revise(&self, load: &Load, hot: f64, now_ms: u64, max_shards: usize) -> usize {
        let (active, is_rejected) = (load.active, self.has_rejected_growth(load));
        let has_receded = self.settled.is_some_and(|settled| !load.has_shape_and_throughput_of(&settled));
        let is_drift = (1..SLOWDOWN_MS).contains(&(now_ms - self.last_full_speed_ms));
        let may_grow = active < max_shards && !is_drift && !(is_rejected && self.cause == SearchCause::Recheck);
        if !may_grow && !has_receded {
            return active;
        }
        let curves = |surge| Curves::new(&[*load], hot, max_shards, surge);
        let expected = curves(1.0);
        let aim = expected.best(TOLERANCE);
        let is_worthwhile = if aim >= active {
            let tolerance = if is_rejected { REJECTED_TOLERANCE } else { SETTLED_TOLERANCE };
            may_grow && expected.probability(active, tolerance) < REVISION_PROBABILITY_THRESHOLD
        } else {
            let can_spare = |surged: Curves| {
                surged.best(TOLERANCE) < active
                    && surged.probability(active, SETTLED_TOLERANCE) < REVISION_PROBABILITY_THRESHOLD
            };
            has_receded && can_spare(curves(SETTLED_HEADROOM))
        };
        // A stable load changes gradually, so raise the shard count by at most a quarter, rounded up.
        if is_worthwhile { aim.min(active + active.div_ceil(4)) } else { active }
    }
}
