//! Predicts throughput and CPU time per request of one load for every shard count, and from that the probability that
//! each count is near the best.
//!
//! There is one curve for each likely [`Demand`]. All curves come from one [`Model`] and are corrected towards the
//! measurements.

use super::demand::{DRAWS, Demand, Kind, Measurement};
use super::load::Load;
use super::model::Model;

/// The best count has the lowest CPU time per request among the counts that reach this fraction of the highest
/// throughput.
const NEAR_PEAK_THROUGHPUT: f64 = 0.94;
/// The factor by which an open-loop demand (a fixed request rate) is raised before the prediction. The headroom keeps
/// the chosen shard count from dropping requests.
const OPEN_HEADROOM: f64 = 1.08;
/// These constants weight a measurement by the distance between its shard count and the predicted one. The distance is
/// the logarithm of the ratio of the two counts. The weight falls to 1/e over the distance `WEIGHT_DECAY_DISTANCE`.
/// Counts closer than `NEGLIGIBLE_DISTANCE` are treated as equal.
const WEIGHT_DECAY_DISTANCE: f64 = 0.25;
const NEGLIGIBLE_DISTANCE: f64 = 0.1;
/// The size of a relative prediction error at which half of it is treated as noise. The first constant is for
/// throughput, and the second for CPU time per request.
const RATE_NOISE: f64 = 0.05;
const COST_NOISE: f64 = 0.02;
/// The uncertainty in how much throughput additional shards bring. Each predicted throughput curve is multiplied by
/// `shards^e`. One third of the curves use `e = GAIN_BIAS`, one third add `GAIN_ERROR` to that, and one third subtract
/// it. The exponent shrinks as the clients' think time grows.
const GAIN_BIAS: f64 = 0.01;
const GAIN_ERROR: f64 = 0.02;
/// The relative errors that remain in the predicted throughput and CPU time per request after correction.
/// [`Curves::probability`] uses them to turn its tolerance into a gradual limit.
const RESIDUAL_RATE_ERROR: f64 = 0.05;
const RESIDUAL_COST_ERROR: f64 = 0.03;
/// If the shards waited for a CPU for more than `SHARED_WAIT` seconds per second, they were sharing CPUs. Such a
/// measurement says little about a smaller count that fits on the free CPUs, so its weight there is multiplied by
/// `SHARED_WEIGHT`.
const SHARED_WAIT: f64 = 0.1;
const SHARED_WEIGHT: f64 = 1e-4;

pub(super) struct Curves {
    /// The candidate shard counts in ascending order. Neighbours differ by 1, or by at most 12.5% for large counts.
    counts: Vec<usize>,
    /// How far each candidate shard count falls short of the best count, for each curve. Both throughput and CPU time
    /// per request are given as a fraction of the best count's value.
    shortfalls: [Vec<Performance>; DRAWS],
}

#[derive(Clone, Copy)]
struct Performance {
    rate: f64,
    cost: f64,
}

impl Curves {
    /// Computes the curves up to `max_shards`, with demand multiplied by `surge`. `loads` are measurements of the same
    /// traffic at different shard counts, and the last is for the current count. `hot` is the hottest slot's share of
    /// the command time.
    pub(super) fn new(loads: &[Load], hot: f64, max_shards: usize, surge: f64) -> Curves {
        let (loads, scales) = Load::normalize_speed(loads);
        let model = Model::fit(&loads, hot);
        let measure = |(&load, scale): (&Load, f64)| Measurement { load, scale, supply: model.supply(load.active) };
        let measured: Vec<_> = loads.iter().zip(scales).map(measure).collect();
        let is_candidate = |&shards: &usize| {
            shards % (shards.next_power_of_two() / 16).max(1) == 0
                || shards == max_shards
                || loads.iter().any(|load| load.active == shards)
        };
        let candidates: Vec<usize> = (1..=max_shards).filter(is_candidate).collect();
        let each: Vec<_> = candidates
            .iter()
            .map(|&shards| (shards, model.supply(shards), weights(&loads, shards, model.free)))
            .collect();
        let demands = Demand::infer(&measured, model.clients);
        let curve = |draw: usize| {
            let (mut demand, tilt) = (demands[draw], GAIN_BIAS + GAIN_ERROR * [0.0, 1.0, -1.0][draw % 3]);
            let errors: Vec<_> = measured.iter().map(|measured| log_prediction_error(measured, demand)).collect();
            demand.ceiling *= surge * if demand.kind == Kind::Open { OPEN_HEADROOM } else { 1.0 };
            let curve = each.iter().map(|(shards, supply, weights)| {
                let (point, error) = (demand.equilibrium(supply), correction(&errors, weights));
                let gain = tilt * (*shards as f64).ln() * point.present / model.clients;
                Performance { rate: point.rate * (error.rate + gain).exp(), cost: point.cost * error.cost.exp() }
            });
            shortfalls(curve.collect())
        };
        Curves { shortfalls: std::array::from_fn(curve), counts: candidates }
    }

    /// Returns the shard count that is most likely to be within `tolerance` of the best.
    pub(super) fn best(&self, tolerance: f64) -> usize {
        let chances = self.counts.iter().map(|&shards| (shards, self.probability(shards, tolerance)));
        chances.max_by(|a, b| a.1.total_cmp(&b.1)).map_or(1, |(shards, _)| shards)
    }

    /// Returns the probability that the given count is within `tolerance` of the best, in both throughput and CPU time
    /// per request.
    pub(super) fn probability(&self, shards: usize, tolerance: f64) -> f64 {
        let Ok(at) = self.counts.binary_search(&shards) else { return 0.0 };
        let within = |shortfall: f64, blur: f64| {
            let margin = (tolerance - shortfall) / blur;
            0.5 + 0.5 * margin / (1.0 + margin * margin).sqrt()
        };
        let each = self
            .shortfalls
            .iter()
            .map(|all| within(all[at].rate, RESIDUAL_RATE_ERROR) * within(all[at].cost, RESIDUAL_COST_ERROR));
        each.sum::<f64>() / DRAWS as f64
    }
}

/// Returns the weight of each measurement in correcting the prediction for `shards`. A measurement taken at a closer
/// shard count weighs more. The weights sum to 1. `free` is the number of free CPUs.
fn weights(loads: &[Load], shards: usize, free: f64) -> Vec<f64> {
    let weight = |load: &Load| {
        let is_apart = load.total.waited > SHARED_WAIT && shards < load.active && shards <= free.round() as usize;
        let distance = (shards as f64 / load.active as f64).ln().abs();
        (-distance / WEIGHT_DECAY_DISTANCE).exp() / (distance + NEGLIGIBLE_DISTANCE)
            * if is_apart { SHARED_WEIGHT } else { 1.0 }
    };
    let mut weights: Vec<f64> = loads.iter().map(weight).collect();
    let sum: f64 = weights.iter().sum();
    weights.iter_mut().for_each(|weight| *weight /= sum);
    weights
}

/// Returns the logarithms of the ratios of measured to predicted values.
fn log_prediction_error(measured: &Measurement, demand: Demand) -> Performance {
    let (total, point) = (&measured.load.total, measured.predicted_point(demand));
    Performance {
        rate: (total.rounds() / point.rate).ln(),
        cost: (total.busy.max(1e-9) / total.rounds() / point.cost).ln(),
    }
}

/// Returns the weighted mean of the errors. A small error is mostly noise and is damped. A large one is an effect
/// outside the model and counts in full.
fn correction(errors: &[Performance], weights: &[f64]) -> Performance {
    let mean = |metric: fn(&Performance) -> f64, noise: f64| {
        let error: f64 = errors.iter().zip(weights).map(|(error, weight)| metric(error) * weight).sum();
        error * error * error / (error * error + noise * noise)
    };
    Performance { rate: mean(|error| error.rate, RATE_NOISE), cost: mean(|error| error.cost, COST_NOISE) }
}

fn shortfalls(mut curve: Vec<Performance>) -> Vec<Performance> {
    let enough = NEAR_PEAK_THROUGHPUT * curve.iter().map(|point| point.rate).fold(0.0, f64::max);
    let quick = curve.iter().filter(|point| point.rate >= enough);
    let best = *quick.min_by(|a, b| a.cost.total_cmp(&b.cost)).unwrap_or(&curve[0]);
    for point in &mut curve {
        *point = Performance { rate: 1.0 - point.rate / best.rate, cost: point.cost / best.cost - 1.0 };
    }
    curve
}
