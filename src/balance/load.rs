//! Load measurements: the metrics, their average over noisy samples, and detection of a change of load.

use std::fmt;
use std::ops::Range;

use super::NodeSize;
use crate::base::terminal::count_of;

/// The time constant of the moving averages: older samples fade out over about this time.
const AVERAGING_MS: u64 = 2_000;
/// The ratio above which a difference between two values is not noise.
const SIGNIFICANT_RATIO: f64 = 1.6;
/// A difference in check-outs per second that may be noise. They are sampled, and one script with many keys can add
/// nearly this much to the rate of an interval.
const CHECK_OUT_NOISE: f64 = 50_000.0;
/// The number of consecutive outlier samples that indicates a new load. No decision is made on fewer samples.
const STEP_SAMPLES: u32 = 3;
/// A load counts as having dropped when its throughput is below this fraction of its earlier value.
const RECEDED_THROUGHPUT_FRACTION: f64 = 0.75;
/// How long a load must have lasted to count as stable (settled).
pub(super) const SETTLED_MS: u64 = 1_000;
/// These constants estimate a change in machine speed from the ratio of the time per command in two measurements. The
/// estimate is that ratio to the power `SPEED_SHARE`, limited to a factor of `SPEED_RANGE`. The exponent is below 1
/// because contention between shards also slows commands.
const SPEED_SHARE: f64 = 0.9;
const SPEED_RANGE: f64 = 1.25;
/// The ratios of time per command that may be drift in machine speed. Smaller ratios are noise, and larger ones mean
/// that the commands have changed.
const SPEED_DRIFT_RATIOS: Range<f64> = 1.04..1.35;
/// Shards are saturated if both their idle share and their sleeps per pipeline are below this value.
const SATURATION_THRESHOLD: f64 = 0.03;
/// The largest pipeline depth that is assumed. Commands that involve no client reads, such as those of the replication
/// stream, are counted as pipelines of this depth.
const MAX_PIPELINE_DEPTH: f64 = 1000.0;
/// The CPU usage, in CPUs, below which the metrics are too erratic to indicate a new load.
const IDLE_CPU_THRESHOLD: f64 = 0.1;
/// The rate below which the log calls a node idle. Monitoring alone causes a few requests per second.
const IDLE_COMMANDS_PER_SECOND: f64 = 10.0;
/// A longer run-queue wait beside an idle CPU, in CPUs, means that the kernel has put two busy threads on one CPU.
const MAX_TOLERATED_WAIT: f64 = 0.3;

/// The per-second load of one shard, or the sum over several shards.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LoadMetrics {
    /// Seconds spent running on a CPU. `waited` is the seconds spent runnable but waiting for a CPU (the run-queue
    /// wait).
    pub busy: f64,
    pub waited: f64,
    /// Commands from the shard's own clients and from the replication stream. `executing` is their run time in seconds,
    /// on any shard.
    pub commands: f64,
    pub executing: f64,
    /// Reads from clients.
    pub reads: f64,
    /// Keys that travel to their owners one by one, whether or not they crossed shards: one per ordinary command, and
    /// each key of a command that is split among its owners. Read it through [`LoadMetrics::routed_keys`].
    pub keys: f64,
    /// Messages that carried commands, or parts of commands, to another shard.
    pub batches: f64,
    /// Commands, MULTI blocks and scripts that need a check-out if their keys are on several shards, whether or not
    /// they were.
    pub check_outs: f64,
    /// The number of times the executor went to sleep.
    pub parks: f64,
    /// The number of connections in use. `queued` is the number of connections that were waiting to run, or waiting for
    /// another shard, at the end of the sample.
    pub clients: f64,
    pub queued: f64,
}

impl LoadMetrics {
    pub(crate) fn add(&mut self, other: &LoadMetrics, weight: f64) {
        self.busy += weight * other.busy;
        self.waited += weight * other.waited;
        self.commands += weight * other.commands;
        self.executing += weight * other.executing;
        self.reads += weight * other.reads;
        self.keys += weight * other.keys;
        self.batches += weight * other.batches;
        self.check_outs += weight * other.check_outs;
        self.parks += weight * other.parks;
        self.clients += weight * other.clients;
        self.queued += weight * other.queued;
    }

    /// Returns the number of *rounds* per second. A round is one pipeline of requests from one client.
    pub(crate) fn rounds(&self) -> f64 {
        self.reads.max(self.commands / MAX_PIPELINE_DEPTH).max(1.0)
    }

    /// Returns the keys per second that are routed one by one. Every command counts as at least one.
    pub(super) fn routed_keys(&self) -> f64 {
        self.keys.max(self.commands)
    }

    /// Returns seconds per command.
    fn command_time(&self) -> f64 {
        self.executing.max(1e-9) / self.commands.max(1.0)
    }
}

/// The measurements of one sampling interval of about 100 ms, during which no slot has moved.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sample {
    pub now_ms: u64,
    pub elapsed_ms: u64,
    pub active: usize,
    /// The sum over the active shards.
    pub total: LoadMetrics,
    /// The number of CPUs that are idle or used by the shards, if measured.
    pub processors: Option<f64>,
    /// The slot and the run time in microseconds of each sampled command. A slot may appear more than once.
    pub heat: Vec<(u16, u32)>,
    /// The cost of moving all slots, as the number of items (whole table segments or single keys) that would be
    /// transferred between shards.
    pub transfers: usize,
    pub size: NodeSize,
}

/// The traffic measured at one shard count, as a moving average of samples.
#[derive(Clone, Copy, Default)]
pub(super) struct Load {
    pub active: usize,
    pub total: LoadMetrics,
    pub processors: Option<f64>,
    /// How long this load has lasted.
    pub age_ms: u64,
    /// Whether this load began with a step change in the traffic rather than with a slot move.
    pub follows_step: bool,
    samples: u32,
}

impl Load {
    /// Returns whether two loads have the same *shape*: a similar connection count, pipeline depth, cost per command
    /// and need for check-outs. These depend little on the shard count, so they identify the same traffic before and
    /// after a change.
    pub(super) fn has_shape_of(&self, other: &Load) -> bool {
        let (a, b) = (&self.total, &other.total);
        // Add 4 so that a few extra connections, such as a monitor or an operator, make no difference.
        is_near(a.clients + 4.0, b.clients + 4.0)
            && self.has_depth_of(other)
            // The square roots widen the tolerance, because the cost per command varies with machine speed.
            && is_near((a.executing * b.commands).sqrt(), (b.executing * a.commands).sqrt())
            && self.has_check_outs_of(other)
    }

    /// Returns whether two loads need a similar number of check-outs per command.
    fn has_check_outs_of(&self, other: &Load) -> bool {
        let (a, b) = (&self.total, &other.total);
        let expected = b.check_outs * a.commands / b.commands.max(1.0);
        (a.check_outs - expected).abs() < CHECK_OUT_NOISE || is_near(a.check_outs, expected)
    }

    /// Returns whether two loads have a similar pipeline depth and number of keys per command. Only the clients decide
    /// these, however slow the node becomes.
    pub(super) fn has_pipelines_of(&self, other: &Load) -> bool {
        let (a, b) = (&self.total, &other.total);
        self.has_depth_of(other) && is_near(a.routed_keys() * b.commands, b.routed_keys() * a.commands)
    }

    fn has_depth_of(&self, other: &Load) -> bool {
        let (a, b) = (&self.total, &other.total);
        is_near(a.commands * (b.reads + 1.0), b.commands * (a.reads + 1.0))
    }

    fn is_like(&self, other: &Load) -> bool {
        self.has_shape_of(other) && is_near(self.total.commands, other.total.commands)
    }

    /// Returns whether this load has the same shape as `other` (see [`Load::has_shape_of`]) and more than
    /// [`RECEDED_THROUGHPUT_FRACTION`] of the throughput of `other`.
    pub(super) fn has_shape_and_throughput_of(&self, other: &Load) -> bool {
        self.has_shape_of(other) && self.total.commands > RECEDED_THROUGHPUT_FRACTION * other.total.commands
    }

    /// Normalises measurements of one load to a common machine speed, which is estimated from the time per command.
    /// Also returns the factor applied to the rates of each measurement.
    pub(super) fn normalize_speed(loads: &[Load]) -> (Vec<Load>, Vec<f64>) {
        let mean = |metric: fn(&LoadMetrics) -> f64| {
            loads.iter().map(|load| metric(&load.total).ln()).sum::<f64>() / loads.len() as f64
        };
        let command = mean(LoadMetrics::command_time).exp();
        let pipeline = mean(|total| total.commands.max(1.0) / total.rounds()).exp();
        let scaled = |&(mut load): &Load| {
            let scale = (load.total.command_time() / command).powf(SPEED_SHARE).clamp(1.0 / SPEED_RANGE, SPEED_RANGE);
            let LoadMetrics { commands, check_outs, reads, keys, batches, parks, .. } = &mut load.total;
            // The same traffic has the same pipeline depth in every measurement. Derive the reads from the mean depth,
            // since the measured reads would only add noise.
            *reads = *commands / pipeline;
            for count in [commands, check_outs, reads, keys, batches, parks] {
                *count *= scale;
            }
            (load, scale)
        };
        loads.iter().map(scaled).unzip()
    }

    /// Returns whether the machine has become slower since `other` and throughput has not risen.
    pub(super) fn is_machine_slower_than(&self, other: &Load) -> bool {
        let (a, b) = (&self.total, &other.total);
        SPEED_DRIFT_RATIOS.contains(&(a.command_time() / b.command_time()))
            && a.commands < SPEED_DRIFT_RATIOS.start * b.commands
    }

    /// Returns whether clearly more clients are queueing than under `other`, or the shards have clearly less idle time.
    pub(super) fn is_more_crowded_than(&self, other: &Load) -> bool {
        self.total.queued + 1.0 > SIGNIFICANT_RATIO * (other.total.queued + 1.0)
            || other.idle_share() + SATURATION_THRESHOLD
                > SIGNIFICANT_RATIO * (self.idle_share() + SATURATION_THRESHOLD)
    }

    /// Returns whether so many clients wait for the node that it limits their throughput.
    pub(super) fn has_queue(&self) -> bool {
        self.total.queued > self.total.clients / 4.0
    }

    pub(super) fn is_saturated(&self) -> bool {
        self.idle_share() < SATURATION_THRESHOLD && self.total.parks < SATURATION_THRESHOLD * self.total.rounds()
    }

    /// Returns the fraction of time in which the shards are idle.
    pub(super) fn idle_share(&self) -> f64 {
        (1.0 - (self.total.busy + self.total.waited) / self.active as f64).max(0.0)
    }

    /// Returns the number of CPUs that no other thread wants.
    pub(super) fn free_processors(&self) -> f64 {
        let tolerated = self.wait_beside_idle_cpu();
        let contended = self.total.waited - tolerated;
        // `processors` leaves out what the tolerated threads use.
        self.processors.unwrap_or(self.active as f64) + tolerated - contended
    }

    /// Returns the run-queue wait that is no sign of a shortage, because other CPUs have twice as much idle time. The
    /// threads that cause it are bound to the shards' CPUs, which still count as whole ones.
    pub(super) fn wait_beside_idle_cpu(&self) -> f64 {
        let beyond = self.processors.map_or(0.0, |all| all + self.total.waited - self.active as f64);
        let wait = self.total.waited.min(MAX_TOLERATED_WAIT);
        if beyond >= 2.0 * wait { wait } else { 0.0 }
    }

    pub(super) fn is_settled(&self) -> bool {
        self.age_ms > SETTLED_MS
    }

    fn add(&mut self, sample: &Sample) {
        self.active = sample.active;
        self.samples = self.samples.saturating_add(1);
        self.age_ms += sample.elapsed_ms;
        let weight = (sample.elapsed_ms as f64 / self.age_ms.min(AVERAGING_MS) as f64).min(1.0);
        let before = std::mem::take(&mut self.total);
        self.total.add(&before, 1.0 - weight);
        self.total.add(&sample.total, weight);
        if let Some(new) = sample.processors {
            let mean = self.processors.get_or_insert(new);
            *mean += weight * (new - *mean);
        }
    }
}

/// Describes the load for the log. CPU time is in percent of one CPU.
impl fmt::Display for Load {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let LoadMetrics { commands, clients, queued, busy, waited, .. } = self.total;
        if commands < IDLE_COMMANDS_PER_SECOND && busy < IDLE_CPU_THRESHOLD {
            return f.write_str("the node is idle");
        }
        let clients = count_of(clients.round() as usize, "client");
        write!(f, "{commands:.0} requests/s from {clients}, {queued:.0} of them waiting; ")?;
        write!(f, "CPU use {:.0}%, CPU wait {:.0}%", 100.0 * busy, 100.0 * waited)
    }
}

/// Averages the samples since the last slot move, and restarts the average when the traffic changes abruptly.
#[derive(Default)]
pub(super) struct Window {
    steady: Load,
    /// The number of consecutive recent samples that differ from `reference`, the average from before those samples.
    outliers: u32,
    /// The average of the most recent outliers that resemble each other. It replaces `steady` if the change persists.
    /// Earlier outliers are left out, because they were taken while the traffic was still changing.
    candidate: Load,
    reference: Load,
}

impl Window {
    pub(super) fn is_settled(&self) -> bool {
        self.steady.is_settled() && self.outliers == 0
    }

    /// Adds a sample. Returns the load, unless it has too few samples or may be changing.
    pub(super) fn add(&mut self, sample: &Sample) -> Option<Load> {
        let mut new = Load::default();
        new.add(sample);
        let old = &self.reference;
        self.steady.add(sample);
        if !new.is_like(old) && old.samples > 0 && new.total.busy.max(old.total.busy) > IDLE_CPU_THRESHOLD {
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
    a.max(b) <= SIGNIFICANT_RATIO * a.min(b)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_load_is_described_in_plain_words() {
        let text = |total| Load { total, ..Load::default() }.to_string();
        let idle = LoadMetrics { commands: 1.0, waited: 0.01, ..LoadMetrics::default() };
        assert_eq!(text(idle), "the node is idle");
        let busy = LoadMetrics { commands: 52_000.0, clients: 50.0, queued: 12.0, busy: 1.4, ..idle };
        assert_eq!(text(busy), "52000 requests/s from 50 clients, 12 of them waiting; CPU use 140%, CPU wait 1%");
    }
}
