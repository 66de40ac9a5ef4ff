//! Estimates the load from noisy samples, and notices when it changes.

use std::fmt;

use super::Sample;

/// Samples after which older ones fade out of the averages.
const MEMORY: f64 = 50.0;
/// The relative noise of one sample that is assumed until samples show otherwise.
const NOISE: f64 = 0.15;
/// Ratio between two throughputs, beyond their noise, from which they are different loads.
const DIFFERENT: f64 = 1.2;
/// A step is so many samples in a row that are off the average by this ratio.
const STEP_SAMPLES: u32 = 3;
const STEP: f64 = 1.6;
/// CPU share below which the request rate is too erratic to show a step.
const IDLE: f64 = 0.1;

/// Averages over the samples of a steady load.
#[derive(Clone, Copy, Default)]
pub struct Load {
    /// Requests per second, and the relative standard error of that.
    pub rate: f64,
    pub error: f64,
    /// CPU shares and run-queue waits, summed over the cores.
    pub busy: f64,
    pub waited: f64,
    /// CPU share of the busiest core.
    pub busiest: f64,
    /// How long this load has lasted.
    pub age_ms: u64,
    hop_rate: f64,
    connections: f64,
    rate_squared: f64,
    samples: u32,
}

impl Load {
    pub fn resembles(&self, other: &Load) -> bool {
        ratio(self.rate, other.rate) < DIFFERENT + 3.0 * self.error.hypot(other.error)
            && ratio(self.connections, other.connections) < 2.0
    }

    /// More requests of about the same cost.
    pub fn is_more_of(&self, other: &Load) -> bool {
        self.rate > other.rate && ratio(self.rate * other.busy, other.rate * self.busy) < 2.0
    }

    fn add(&mut self, sample: &Sample) {
        let per_second = 1000.0 / sample.elapsed_ms as f64;
        let mut new = Load::default();
        for core in &sample.cores {
            new.rate += core.commands as f64 * per_second;
            new.hop_rate += core.hops as f64 * per_second;
            new.busy += core.busy;
            new.waited += core.waited;
            new.busiest = new.busiest.max(core.busy);
            new.connections += core.connections as f64;
        }
        self.samples = self.samples.saturating_add(1);
        self.age_ms += sample.elapsed_ms;
        let count = f64::from(self.samples).min(MEMORY);
        let blend = |mean: &mut f64, value: f64| *mean += (value - *mean) / count;
        blend(&mut self.rate, new.rate);
        blend(&mut self.rate_squared, new.rate * new.rate);
        blend(&mut self.hop_rate, new.hop_rate);
        blend(&mut self.busy, new.busy);
        blend(&mut self.waited, new.waited);
        blend(&mut self.busiest, new.busiest);
        blend(&mut self.connections, new.connections);
        // The assumed noise counts as two samples: a few that happen to agree prove little.
        let variance = (self.rate_squared / (self.rate * self.rate).max(1.0) - 1.0).max(0.0);
        self.error = ((variance * count + 2.0 * NOISE * NOISE) / (count + 1.0) / count).sqrt();
    }
}

impl fmt::Display for Load {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Load { rate, hop_rate, busy, waited, .. } = self;
        write!(f, "{rate:.0} requests/s and {hop_rate:.0} hops/s use {busy:.2} processors and wait for {waited:.2}")
    }
}

/// The load since the last move or the last step in the load.
#[derive(Default)]
pub struct Window {
    steady: Load,
    /// The latest samples, while they are far from `steady`.
    outliers: Load,
    total_ms: u64,
}

impl Window {
    pub fn add(&mut self, sample: &Sample) {
        let mut new = Load::default();
        new.add(sample);
        let is_off =
            ratio(new.rate, self.steady.rate) > STEP || (new.busiest - self.steady.busiest).abs() > 1.0 - 1.0 / STEP;
        if is_off && new.busiest.max(self.steady.busiest) > IDLE {
            self.outliers.add(sample);
        } else {
            self.outliers = Load::default();
        }
        self.total_ms += sample.elapsed_ms;
        self.steady.add(sample);
        if self.outliers.samples >= STEP_SAMPLES {
            self.steady = std::mem::take(&mut self.outliers);
        }
    }

    pub fn load(&self) -> Load {
        self.steady
    }

    /// The time sampled since the last move.
    pub fn total_ms(&self) -> u64 {
        self.total_ms
    }
}

/// The larger by the smaller; defined for zero too.
fn ratio(a: f64, b: f64) -> f64 {
    (a.max(b) + 1.0) / (a.min(b) + 1.0)
}
