//! What is measured, its average over noisy samples, and when it counts as another load.

use std::fmt;
use std::ops::Range;

/// The time after which samples fade out of the averages.
const MEMORY_MS: u64 = 2_000;
/// Ratio from which a difference between two figures is not noise.
const DIFFERENT: f64 = 1.6;
/// So many samples in a row that differ from the average are a new load. Nothing is decided on fewer.
const STEP_SAMPLES: u32 = 3;
/// A load has receded when its throughput is below this share of what it was.
const RECEDED: f64 = 0.75;
/// From this age on a load is settled.
pub const SETTLED_MS: u64 = 1_000;
/// The part of a change in the time per command that is put down to the speed of the machine, and the largest ratio. Contention between cores slows
/// commands too.
const SPEED_SHARE: f64 = 0.9;
const SPEED_RANGE: f64 = 1.25;
/// Ratios in the time per command that may be a drift of that speed. Below them is noise, and above them the commands have changed.
const DRIFT: Range<f64> = 1.04..1.35;
/// Idle share of the cores, and sleeps per pipeline, below which they are saturated.
const SATURATED: f64 = 0.03;
/// A stream that is not read from clients counts as pipelines of this depth.
const DEEPEST_PIPELINE: f64 = 1000.0;
/// CPU share below which the figures are too erratic to show a new load.
const IDLE: f64 = 0.1;

/// What one core does in a second, or the sum over several.
#[derive(Clone, Copy, Debug, Default)]
pub struct CoreLoad {
    /// Seconds on a processor, and waiting for one.
    pub busy: f64,
    pub waited: f64,
    /// Commands of its own clients and of the primary's stream, and the seconds that they ran on any core.
    pub commands: f64,
    pub executing: f64,
    /// Reads from clients.
    pub reads: f64,
    /// Commands sent to other cores, and the batches that carried them.
    pub hops: f64,
    pub batches: f64,
    /// Commands with keys in several slots, blocks and scripts, whether or not they have crossed cores.
    pub coordinated: f64,
    /// Times that it went to sleep.
    pub parks: f64,
    /// Connections in use, and those of them that wait for their turn or for another core at the end of the sample.
    pub clients: f64,
    pub queued: f64,
}

impl CoreLoad {
    pub fn add(&mut self, other: &CoreLoad, weight: f64) {
        self.busy += weight * other.busy;
        self.waited += weight * other.waited;
        self.commands += weight * other.commands;
        self.executing += weight * other.executing;
        self.reads += weight * other.reads;
        self.hops += weight * other.hops;
        self.batches += weight * other.batches;
        self.coordinated += weight * other.coordinated;
        self.parks += weight * other.parks;
        self.clients += weight * other.clients;
        self.queued += weight * other.queued;
    }

    /// Pipelines per second.
    pub fn rounds(&self) -> f64 {
        self.reads.max(self.commands / DEEPEST_PIPELINE).max(1.0)
    }

    /// Seconds per command.
    fn command_time(&self) -> f64 {
        self.executing.max(1e-9) / self.commands.max(1.0)
    }
}

/// About 100 ms of the node's work, during which no slot has moved.
#[derive(Clone, Debug, Default)]
pub struct Sample {
    pub now_ms: u64,
    pub elapsed_ms: u64,
    pub active: usize,
    /// The sum over the active cores.
    pub total: CoreLoad,
    /// Processors that the cores use or that are idle, if that was measured.
    pub processors: Option<f64>,
    /// Slot and microseconds of sampled commands. Slots may repeat.
    pub heat: Vec<(u16, u32)>,
    /// The work of moving all slots, in segments and single keys that change tables.
    pub transfers: usize,
}

/// The average of samples.
#[derive(Clone, Copy, Default)]
pub struct Load {
    pub active: usize,
    pub total: CoreLoad,
    pub processors: Option<f64>,
    /// How long it has lasted.
    pub age_ms: u64,
    /// It began with a step in the load, not with a move.
    pub follows_step: bool,
    samples: u32,
}

impl Load {
    /// Whether connections, pipeline depth and the cost of a command are alike. They depend little on the number of cores.
    pub fn has_shape_of(&self, other: &Load) -> bool {
        let (a, b) = (&self.total, &other.total);
        // A few clients more or less may be a monitor or an operator.
        is_near(a.clients + 4.0, b.clients + 4.0)
            && is_near(a.commands * (b.reads + 1.0), b.commands * (a.reads + 1.0))
            // Twice the tolerance: this one varies with the speed of the machine.
            && is_near((a.executing * b.commands).sqrt(), (b.executing * a.commands).sqrt())
    }

    fn is_like(&self, other: &Load) -> bool {
        self.has_shape_of(other) && is_near(self.total.commands, other.total.commands)
    }

    /// Whether this is the other load, or more of it.
    pub fn covers(&self, other: &Load) -> bool {
        self.has_shape_of(other) && self.total.commands > RECEDED * other.total.commands
    }

    /// Measurements of one load, had the machine been equally fast for all, and the factor on the rates of each. The speed shows in the time per command.
    pub fn at_one_speed(loads: &[Load]) -> (Vec<Load>, Vec<f64>) {
        let mean = |figure: fn(&CoreLoad) -> f64| {
            loads.iter().map(|load| figure(&load.total).ln()).sum::<f64>() / loads.len() as f64
        };
        let command = mean(CoreLoad::command_time).exp();
        let pipeline = mean(|total| total.commands.max(1.0) / total.rounds()).exp();
        let scaled = |&(mut load): &Load| {
            let scale = (load.total.command_time() / command).powf(SPEED_SHARE).clamp(1.0 / SPEED_RANGE, SPEED_RANGE);
            let CoreLoad { commands, coordinated, reads, hops, batches, parks, .. } = &mut load.total;
            // The depth of the pipeline is the same for all, so the reads would only add their noise.
            *reads = *commands / pipeline;
            for count in [commands, coordinated, reads, hops, batches, parks] {
                *count *= scale;
            }
            (load, scale)
        };
        loads.iter().map(scaled).unzip()
    }

    /// Whether it serves no more than the other one, on a machine that has become slower.
    pub fn is_slowed_from(&self, other: &Load) -> bool {
        let (a, b) = (&self.total, &other.total);
        DRIFT.contains(&(a.command_time() / b.command_time())) && a.commands < DRIFT.start * b.commands
    }

    /// Whether clearly more clients wait than under the other one, or the cores have clearly less time to spare.
    pub fn is_more_crowded_than(&self, other: &Load) -> bool {
        self.total.queued + 1.0 > DIFFERENT * (other.total.queued + 1.0)
            || other.idle_share() + SATURATED > DIFFERENT * (self.idle_share() + SATURATED)
    }

    pub fn is_saturated(&self) -> bool {
        self.idle_share() < SATURATED && self.total.parks < SATURATED * self.total.rounds()
    }

    /// The part of their time in which the cores have nothing to do.
    pub fn idle_share(&self) -> f64 {
        (1.0 - (self.total.busy + self.total.waited) / self.active as f64).max(0.0)
    }

    /// Processors that no other thread wants.
    pub fn free_processors(&self) -> f64 {
        self.processors.unwrap_or(self.active as f64) - self.total.waited
    }

    pub fn is_settled(&self) -> bool {
        self.age_ms > SETTLED_MS
    }

    fn add(&mut self, sample: &Sample) {
        self.active = sample.active;
        self.samples = self.samples.saturating_add(1);
        self.age_ms += sample.elapsed_ms;
        let weight = (sample.elapsed_ms as f64 / self.age_ms.min(MEMORY_MS) as f64).min(1.0);
        let before = std::mem::take(&mut self.total);
        self.total.add(&before, 1.0 - weight);
        self.total.add(&sample.total, weight);
        if let Some(new) = sample.processors {
            let mean = self.processors.get_or_insert(new);
            *mean += weight * (new - *mean);
        }
    }
}

impl fmt::Display for Load {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let CoreLoad { commands, clients, queued, busy, waited, .. } = self.total;
        write!(f, "{commands:.0} requests/s of {clients:.0} clients with {queued:.0} queued ")?;
        write!(f, "use {busy:.2} processors and wait for {waited:.2}")
    }
}

/// The load since the last move or the last step in the load.
#[derive(Default)]
pub struct Window {
    steady: Load,
    /// How many of the latest samples differ from `reference`, which is `steady` without them.
    outliers: u32,
    /// The last of those that agree with each other. The ones before them were a transition.
    candidate: Load,
    reference: Load,
}

impl Window {
    pub fn is_settled(&self) -> bool {
        self.steady.is_settled() && self.outliers == 0
    }

    /// Returns the load, unless it is too young or may just be changing.
    pub fn add(&mut self, sample: &Sample) -> Option<Load> {
        let mut new = Load::default();
        new.add(sample);
        let old = &self.reference;
        self.steady.add(sample);
        if !new.is_like(old) && old.samples > 0 && new.total.busy.max(old.total.busy) > IDLE {
            if self.outliers == 0 || !new.is_like(&self.candidate) {
                self.candidate = Load::default();
            }
            self.candidate.add(sample);
            self.outliers += 1;
            if self.outliers < STEP_SAMPLES {
                return None;
            }
            self.steady = Load { follows_step: old.follows_step || old.samples >= STEP_SAMPLES, ..self.candidate };
        }
        (self.reference, self.outliers) = (self.steady, 0);
        (self.steady.samples >= STEP_SAMPLES).then_some(self.steady)
    }
}

fn is_near(a: f64, b: f64) -> bool {
    a.max(b) <= DIFFERENT * a.min(b)
}
