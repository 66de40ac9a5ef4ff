//! Throughput and processor time per request of one load on every number of cores, and the best number on that curve.
//!
//! The curve passes through what was measured. Each measurement has its own [`Model`]: between two of them their predictions are blended, and beyond
//! the outermost its prediction stands alone.

use super::model::{Model, Performance};

/// The best number is the smallest that serves this share of the highest throughput, and then as many more as each add so much throughput and together
/// leave the processor time per request within this ratio.
const ENOUGH: f64 = 0.91;
const ADDS: f64 = 1.004;
const CHEAP: f64 = 1.035;
/// The share by which the model may underrate twice the cores of the nearest measurement, or more.
const MODEL_ERROR: f64 = 0.14;

pub struct Curve {
    active: usize,
    /// For one core, two cores and so on.
    points: Vec<Point>,
}

struct Point {
    expected: Performance,
    /// Doublings of the cores between this number and the nearest measured one.
    distance: f64,
}

impl Curve {
    /// The curve up to `most` cores if clients came back `surge` times as soon. `models` is not empty, and its first is of the present number.
    pub fn new(mut models: Vec<Model>, most: usize, surge: f64) -> Curve {
        let active = models[0].active;
        // Of several for one number, the first counts.
        models.sort_by_key(|model| model.active);
        models.dedup_by_key(|model| model.active);
        let point = |cores: usize| {
            let from = |model: &Model| Point {
                expected: model.predict(cores, surge),
                distance: (cores as f64 / model.active as f64).log2().abs(),
            };
            let (below, above) = models.split_at(models.partition_point(|model| model.active < cores));
            below.last().into_iter().chain(above.first()).map(from).reduce(Point::blend)
        };
        Curve { active, points: (1..=most).filter_map(point).collect() }
    }

    /// A larger number that would be clearly better if the model underrated it.
    pub fn worth_probing(mut self) -> Option<usize> {
        for Point { expected, distance } in &mut self.points[self.active..] {
            let gain = 1.0 + MODEL_ERROR * distance.min(1.0);
            expected.rate *= gain;
            expected.cost /= gain;
        }
        Some(self.best(MODEL_ERROR)).filter(|best| *best > self.active)
    }

    /// The best number, or the present one if it is within `tolerance` of that in throughput and in processor time per request.
    pub fn best(&self, tolerance: f64) -> usize {
        let (most, on) = (self.points.len(), |cores: usize| self.points[cores - 1].expected);
        let enough = ENOUGH * (1..=most).map(|cores| on(cores).rate).fold(0.0, f64::max);
        let fewest = (1..=most).find(|cores| on(*cores).rate >= enough).unwrap_or(1);
        let is_cheap =
            |&cores: &usize| on(cores).cost <= CHEAP * on(fewest).cost && on(cores).rate > ADDS * on(cores - 1).rate;
        let best = (fewest + 1..=most).take_while(is_cheap).last().unwrap_or(fewest);
        let present = on(self.active);
        let shortfall = (1.0 - present.rate / on(best).rate).max(present.cost / on(best).cost - 1.0);
        if shortfall > tolerance { best } else { self.active }
    }
}

impl Point {
    /// The prediction from the nearer measurement weighs more.
    fn blend(self, other: Point) -> Point {
        let weight = self.distance / (self.distance + other.distance);
        let mean = |own: f64, others: f64| own.powf(1.0 - weight) * others.powf(weight);
        let (own, others) = (self.expected, other.expected);
        Point {
            expected: Performance { rate: mean(own.rate, others.rate), cost: mean(own.cost, others.cost) },
            distance: self.distance.min(other.distance),
        }
    }
}
