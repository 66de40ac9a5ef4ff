//! Decides how many cores serve and where the borders between their slots lie. `README.md` has the reasons and the measurements.
//!
//! An event loop batches, so its CPU share does not tell how much more it could serve. Every change of the number of cores is therefore a trial,
//! judged by the requests served before and after it.
//!
//! Invariants
//! - a decision gives slots to exactly the first `active` cores, and `active` is in the allowed range
//! - what a trial has shown holds until the load differs or a growing back-off has passed
//! - whatever the load does, trials are rationed ([`TRIAL_BURST`], [`TRIAL_REFILL_MS`])
//!
//! Knows nothing of threads, connections or the clock: time and measurements are inputs.

mod heat;
mod load;
#[cfg(test)]
mod model;
#[cfg(test)]
mod simulator;

use std::ops::RangeInclusive;

use crate::slots::SlotMap;
use heat::{Heat, ISOLATING_CORES};
use load::{Load, Window};

/// CPU share from which a core may be what limits throughput.
const SATURATED: f64 = 0.8;
/// CPU share that cores are planned for when some are given back.
const COMFORTABLE: f64 = 0.7;
/// CPU share of the busiest core below which borders are not worth moving.
const WARM: f64 = 0.5;
/// Run-queue wait per CPU time from which the machine has no processor to spare.
const CONTENDED: f64 = 0.25;
/// Throughput ratio by which more cores must beat fewer.
const WORTHWHILE: f64 = 1.06;
/// The shortest observation before a trial, and the longest trial.
const OBSERVE_MS: u64 = 400;
const TRIAL_MS: u64 = 3_000;
/// How long a trial of more cores waits for the next burst.
const PAUSE_MS: u64 = 1_500;
/// Standard errors from which a result ends a trial early, and from which it needs no second look.
const CLEAR: f64 = 2.5;
const CERTAIN: f64 = 4.0;
/// How long the result of a trial holds for an unchanged load. Each repetition multiplies it by [`BACKOFF_FACTOR`].
const BACKOFF_MS: RangeInclusive<u64> = 60_000..=3_600_000;
const BACKOFF_FACTOR: u64 = 10;
/// The first back-off after a trial whose result was within the noise.
const DOUBT_MS: u64 = 6_000;
/// Cores that are needed again within this time were given back too early. Also the longest delay that this causes.
const REGRET_MS: u64 = 60_000;
/// Trials that may follow each other at once, and the time in which one more is earned.
const TRIAL_BURST: u64 = 16;
const TRIAL_REFILL_MS: u64 = 30_000;
/// Keys that cross one border in a millisecond: 0.15 µs each, at half duty.
const KEYS_PER_MS: u64 = 3_300;
/// A load must have lasted this many times as long as the move that it calls for.
const PATIENCE: u64 = 4;
/// The pause after a failed move. It doubles with each further failure.
const RETRY_MS: RangeInclusive<u64> = 1_000..=60_000;

/// What one core did during a sample.
#[derive(Clone, Debug, Default)]
pub struct CoreLoad {
    /// Thread CPU time per elapsed time.
    pub busy: f64,
    /// Run-queue wait per elapsed time; 0 if unknown.
    pub waited: f64,
    /// Commands of its own clients and of the primary's stream.
    pub commands: u64,
    /// Those of them that were sent to other cores.
    pub hops: u64,
    pub connections: usize,
}

/// About 100 ms of the node's work, during which no slot has moved.
#[derive(Clone, Debug, Default)]
pub struct Sample {
    pub now_ms: u64,
    pub elapsed_ms: u64,
    /// The active cores.
    pub cores: Vec<CoreLoad>,
    /// Slot and microseconds of sampled commands. Slots may repeat.
    pub heat: Vec<(u16, u32)>,
    pub keys: usize,
}

/// A move to make. Its end is reported with [`Balancer::moved`] or [`Balancer::refused`].
#[derive(Clone, Debug)]
pub struct Decision {
    pub active: usize,
    pub slots: SlotMap,
    /// One clause for the log and INFO.
    pub reason: String,
}

/// A change of the number of cores that has not been judged yet.
#[derive(Clone, Copy)]
struct Trial {
    from: usize,
    before: Load,
    /// When the load was last seen.
    seen_ms: u64,
}

impl Trial {
    /// A pause between two bursts says nothing about the cores that were added for them.
    fn waits_out(&mut self, sample: &Sample) -> bool {
        let is_pause = sample.cores.iter().map(|core| core.busy + core.waited).sum::<f64>() < self.before.busy / 3.0;
        if !is_pause {
            self.seen_ms = sample.now_ms;
        }
        is_pause && sample.cores.len() > self.from && sample.now_ms < self.seen_ms + PAUSE_MS
    }
}

/// A bound on the useful number of cores, learned from a trial.
#[derive(Clone, Copy, Default)]
struct Bound {
    cores: usize,
    /// The load for which it holds.
    load: Load,
    until_ms: u64,
    backoff_ms: u64,
}

impl Bound {
    fn get(&self, load: &Load, now_ms: u64) -> Option<usize> {
        (now_ms < self.until_ms && self.load.resembles(load)).then_some(self.cores)
    }

    fn learn(&mut self, cores: usize, load: Load, now_ms: u64, least_ms: u64) {
        let grown = match (self.load.resembles(&load), now_ms < self.until_ms) {
            (false, _) => 0,
            (true, true) if least_ms < *BACKOFF_MS.start() => 0,
            (true, true) => self.backoff_ms,
            (true, false) => self.backoff_ms * BACKOFF_FACTOR,
        };
        let backoff_ms = grown.min(*BACKOFF_MS.end()).max(least_ms);
        *self = Bound { cores, load, until_ms: now_ms + backoff_ms, backoff_ms };
    }
}

#[derive(Default)]
pub struct Balancer {
    window: Window,
    heat: Heat,
    trial: Option<Trial>,
    at_least: Bound,
    at_most: Bound,
    /// When the ration of trials will be full again.
    refilled_ms: u64,
    /// When spare cores were last given back, and how long a lull must last before that happens again.
    released_ms: Option<u64>,
    hold_ms: u64,
    /// The number of cores to end up with if the last move fails or has failed.
    fallback: Option<usize>,
    retry_ms: u64,
    paused_until_ms: u64,
}

impl Balancer {
    /// Takes in a sample, and says what to change, if anything.
    pub fn decide(&mut self, sample: &Sample, current: &SlotMap, allowed: RangeInclusive<usize>) -> Option<Decision> {
        let active = sample.cores.len();
        if active == 0 || sample.elapsed_ms == 0 || sample.now_ms < self.paused_until_ms {
            return None;
        }
        let most = (*allowed.end()).clamp(1, current.cores());
        self.heat.add(sample);
        let isolates = most >= ISOLATING_CORES && self.heat.has_disturbing_slot(sample.now_ms);
        let least = (*allowed.start()).clamp(if isolates { ISOLATING_CORES } else { 1 }, most);
        self.trial.take_if(|trial| ![trial.from, active].iter().all(|cores| (least..=most).contains(cores)));
        if let Some(trial) = &mut self.trial
            && trial.waits_out(sample)
        {
            return None;
        }
        self.window.add(sample);
        let load = self.window.load();

        let change = if let Some(cores) = self.fallback {
            Some((cores.clamp(least, most), "the last move did not finish".to_owned()))
        } else if isolates && active < least {
            Some((least, "a hot slot delays the others".to_owned()))
        } else if !(least..=most).contains(&active) {
            Some((active.clamp(least, most), format!("the configuration allows {least} to {most} cores")))
        } else if let Some(trial) = self.trial {
            self.judge(trial, load, sample)
        } else {
            None
        };
        let decision = match change.or_else(|| self.start_trial(load, sample, least, most)) {
            Some((active, reason)) => Decision { active, slots: self.heat.map(active, current.cores()), reason },
            None if self.trial.is_none() && load.busiest >= WARM => self.heat.rebalance(sample, current)?,
            None => return None,
        };
        self.fallback = Some(self.trial.map_or(decision.active, |trial| trial.from));
        Some(decision)
    }

    /// The move of the last decision has ended. After a failure, a later decision repairs the map that it has left.
    pub fn moved(&mut self, now_ms: u64, succeeded: bool) {
        self.window = Window::default();
        if succeeded {
            (self.fallback, self.retry_ms) = (None, 0);
        } else {
            self.trial = None;
            self.retry_ms = (self.retry_ms * 2).clamp(*RETRY_MS.start(), *RETRY_MS.end());
            self.paused_until_ms = now_ms + self.retry_ms;
        }
    }

    /// The last decision cannot be carried out with this data set, and nothing has moved: there is nothing to repair or to insist on.
    pub fn refused(&mut self) {
        (self.window, self.trial, self.fallback) = (Window::default(), None, None);
    }

    fn start_trial(&mut self, load: Load, sample: &Sample, least: usize, most: usize) -> Option<(usize, String)> {
        let (active, now_ms) = (sample.cores.len(), sample.now_ms);
        if self.trial.is_some() {
            return None;
        }
        let more = self.more(&load, active, now_ms).min(most);
        let target = if more > active { more } else { self.fewer(&load, active, now_ms).max(least) };
        // The last trials of the ration are kept for idleness and, above all, for saturation.
        let ration = if target > active {
            TRIAL_BURST
        } else if load.busiest < WARM {
            TRIAL_BURST * 7 / 8
        } else {
            TRIAL_BURST * 5 / 8
        };
        if target == active
            || load.age_ms < OBSERVE_MS.max(PATIENCE * move_ms(sample.keys, active.abs_diff(target)))
            || self.refilled_ms >= now_ms + ration * TRIAL_REFILL_MS
        {
            return None;
        }
        self.refilled_ms = self.refilled_ms.max(now_ms) + TRIAL_REFILL_MS;
        self.trial = Some(Trial { from: active, before: load, seen_ms: now_ms });
        Some((
            target,
            format!("{} ({load})", if target > active { "more cores may help" } else { "fewer cores may do" }),
        ))
    }

    /// The number of cores to grow to; `active` or less for none.
    fn more(&self, load: &Load, active: usize, now_ms: u64) -> usize {
        if load.busiest < SATURATED || load.waited > CONTENDED * load.busy || load.rate == 0.0 {
            return active;
        }
        // Large steps stand out from the noise, and skip the range in which hops cost what the new cores bring.
        let factor = if active > 1 && self.at_most.load.resembles(load) { 2 } else { 4 };
        self.at_most.get(load, now_ms).unwrap_or(active * factor)
    }

    /// The number of cores to shrink to; `active` for none.
    fn fewer(&self, load: &Load, active: usize, now_ms: u64) -> usize {
        let by_time = (load.busy / COMFORTABLE).ceil() as usize;
        let target = match self.at_least.get(load, now_ms) {
            // Bisects, until the step is too small to be measured.
            Some(least) => (least * active).isqrt().min(by_time.max(least)),
            None if now_ms < self.at_least.until_ms && load.is_more_of(&self.at_least.load) => active,
            None if self.at_least.load.resembles(load) => by_time.min(active * 3 / 4),
            None => by_time.min(active / 2),
        };
        // A small step has a small effect, which only a long observation can show.
        let observe_ms = if target < by_time && target * 3 > active * 2 { TRIAL_MS } else { 0 };
        if load.age_ms >= self.hold_ms.max(observe_ms) && target * 6 <= active * 5 { target } else { active }
    }

    /// Ends the trial as soon as its result stands out from the noise. Returns the way back if it has failed.
    fn judge(&mut self, Trial { from, before, .. }: Trial, after: Load, sample: &Sample) -> Option<(usize, String)> {
        let (active, now_ms) = (sample.cores.len(), sample.now_ms);
        let grew = active > from;
        let (few, many) = if grew { (before, after) } else { (after, before) };
        let gain = many.rate.max(1.0) / few.rate.max(1.0);
        let few_suffice = few.busiest + few.waited / (active.min(from) as f64) < COMFORTABLE;
        let certainty = (gain / WORTHWHILE).ln().abs() / few.error.hypot(many.error);
        let is_clear = few_suffice || certainty > CLEAR;
        // Measuring much longer than before the change adds no certainty.
        if self.window.total_ms() < if is_clear { OBSERVE_MS } else { TRIAL_MS.min(2 * before.age_ms) } {
            return None;
        }
        self.trial = None;
        let backoff_ms = if certainty > CERTAIN || before.age_ms >= TRIAL_MS { *BACKOFF_MS.start() } else { DOUBT_MS }
            + BACKOFF_FACTOR * PATIENCE * move_ms(sample.keys, active.abs_diff(from));
        let many_win = gain >= WORTHWHILE && !few_suffice;
        if many_win {
            // Throughput grows at most in proportion to the cores.
            let needed = (active.min(from) as f64 * gain / WORTHWHILE) as usize + 1;
            self.at_least.learn(needed.min(active.max(from)), many, now_ms, backoff_ms);
            if grew && let Some(released_ms) = self.released_ms.take() {
                let lull_ms = now_ms.saturating_sub(released_ms);
                self.hold_ms = if lull_ms < REGRET_MS { (2 * (self.hold_ms + lull_ms)).min(REGRET_MS) } else { 0 };
            }
        } else if few_suffice || (!grew && before.busiest + before.waited < WARM) {
            // The cores were idle, which sets no upper bound even if the load has returned since.
            self.released_ms = Some(now_ms);
        } else {
            self.at_most.learn(active.min(from), few, now_ms, backoff_ms);
        }
        let reason = || format!("{:.0} requests/s on {active} against {:.0} on {from} cores", after.rate, before.rate);
        (many_win != grew).then(|| (from, reason()))
    }
}

/// How long it takes to add or remove so many cores: for each of them, half of the keys cross a border.
fn move_ms(keys: usize, cores: usize) -> u64 {
    keys as u64 * cores as u64 / 2 / KEYS_PER_MS
}
