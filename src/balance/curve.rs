//! Throughput and processor time per request of one load on every number of cores, and from that the chance of each number to be near the best.
//!
//! There is one curve for each likely [`Demand`]. All come from one [`Model`], and are bent towards the measurements where these differ from it.

use super::demand::{DRAWS, Demand, Kind, Measured};
use super::load::Load;
use super::model::Model;

/// The best number has the least processor time per request among those that serve this share of the highest throughput.
const ENOUGH: f64 = 0.94;
/// An open load is raised by this ratio, so that none of it is dropped.
const OPEN_HEADROOM: f64 = 1.08;
/// The logarithm of the ratio between two numbers of cores over which the weight of a measurement falls to 1/e, and below which two count as one.
const REACH: f64 = 0.25;
const NEAR: f64 = 0.1;
/// The relative difference from the model of which half is put down to noise, in throughput and in processor time per request.
const RATE_NOISE: f64 = 0.05;
const COST_NOISE: f64 = 0.02;
/// The model's error in what more cores gain, as an exponent of their number, for clients that are always at the node: the mean, and by how much a third
/// of the curves lie above it and a third below.
const GAIN_BIAS: f64 = 0.01;
const GAIN_ERROR: f64 = 0.02;
/// The error that is left in a curve's throughput and processor time per request.
const RATE_BLUR: f64 = 0.05;
const COST_BLUR: f64 = 0.03;
/// Run-queue wait from which a measurement is one of shared processors, and its weight for numbers that share none.
const SHARED_WAIT: f64 = 0.1;
const SHARED_WEIGHT: f64 = 1e-4;

pub struct Curves {
    /// Ascending, and at most an eighth apart.
    numbers: Vec<usize>,
    /// For each curve and each of those: the share of throughput that is missing, and of processor time per request that is too much.
    shortfalls: [Vec<Performance>; DRAWS],
}

#[derive(Clone, Copy)]
struct Performance {
    rate: f64,
    cost: f64,
}

impl Curves {
    /// The curves up to `most` cores if clients asked for `surge` times as much. `loads` are measurements of one load, the last on the present number.
    pub fn new(loads: &[Load], hot: f64, most: usize, surge: f64) -> Curves {
        let (loads, scales) = Load::at_one_speed(loads);
        let model = Model::fit(&loads, hot);
        let measure = |(&load, scale): (&Load, f64)| Measured { load, scale, supply: model.supply(load.active) };
        let measured: Vec<_> = loads.iter().zip(scales).map(measure).collect();
        let is_candidate = |&cores: &usize| {
            cores % (cores.next_power_of_two() / 16).max(1) == 0
                || cores == most
                || loads.iter().any(|load| load.active == cores)
        };
        let numbers: Vec<usize> = (1..=most).filter(is_candidate).collect();
        let each: Vec<_> =
            numbers.iter().map(|&cores| (cores, model.supply(cores), weights(&loads, cores, model.free))).collect();
        let demands = Demand::infer(&measured, model.clients);
        let curve = |draw: usize| {
            let (mut demand, tilt) = (demands[draw], GAIN_BIAS + GAIN_ERROR * [0.0, 1.0, -1.0][draw % 3]);
            let errors: Vec<_> = measured.iter().map(|measured| error(measured, demand)).collect();
            demand.ceiling *= surge * if demand.kind == Kind::Open { OPEN_HEADROOM } else { 1.0 };
            let curve = each.iter().map(|(cores, supply, weights)| {
                let (point, error) = (demand.meet(supply), correction(&errors, weights));
                let gain = tilt * (*cores as f64).ln() * point.present / model.clients;
                Performance { rate: point.rate * (error.rate + gain).exp(), cost: point.cost * error.cost.exp() }
            });
            shortfalls(curve.collect())
        };
        Curves { shortfalls: std::array::from_fn(curve), numbers }
    }

    /// The number that is most likely within `tolerance` of the best.
    pub fn best(&self, tolerance: f64) -> usize {
        let chances = self.numbers.iter().map(|&cores| (cores, self.chance(cores, tolerance)));
        chances.max_by(|a, b| a.1.total_cmp(&b.1)).map_or(1, |(cores, _)| cores)
    }

    /// The chance that so many cores are within `tolerance` of the best number, both in throughput and in processor time per request.
    pub fn chance(&self, cores: usize, tolerance: f64) -> f64 {
        let Ok(at) = self.numbers.binary_search(&cores) else { return 0.0 };
        let within = |shortfall: f64, blur: f64| {
            let margin = (tolerance - shortfall) / blur;
            0.5 + 0.5 * margin / (1.0 + margin * margin).sqrt()
        };
        let each = self.shortfalls.iter().map(|all| within(all[at].rate, RATE_BLUR) * within(all[at].cost, COST_BLUR));
        each.sum::<f64>() / DRAWS as f64
    }
}

/// How much each measurement says about this number of cores. The sum is 1.
fn weights(loads: &[Load], cores: usize, free: f64) -> Vec<f64> {
    let weight = |load: &Load| {
        let is_apart = load.total.waited > SHARED_WAIT && cores < load.active && cores <= free.round() as usize;
        let distance = (cores as f64 / load.active as f64).ln().abs();
        (-distance / REACH).exp() / (distance + NEAR) * if is_apart { SHARED_WEIGHT } else { 1.0 }
    };
    let mut weights: Vec<f64> = loads.iter().map(weight).collect();
    let sum: f64 = weights.iter().sum();
    weights.iter_mut().for_each(|weight| *weight /= sum);
    weights
}

/// The logarithms of what was measured over what the model expects.
fn error(measured: &Measured, demand: Demand) -> Performance {
    let (total, point) = (&measured.load.total, measured.expected(demand));
    Performance {
        rate: (total.rounds() / point.rate).ln(),
        cost: (total.busy.max(1e-9) / total.rounds() / point.cost).ln(),
    }
}

/// The weighted mean of the errors. A small one is mostly noise; a large one is something that the model does not know, and counts in full.
fn correction(errors: &[Performance], weights: &[f64]) -> Performance {
    let mean = |figure: fn(&Performance) -> f64, noise: f64| {
        let error: f64 = errors.iter().zip(weights).map(|(error, weight)| figure(error) * weight).sum();
        error * error * error / (error * error + noise * noise)
    };
    Performance { rate: mean(|error| error.rate, RATE_NOISE), cost: mean(|error| error.cost, COST_NOISE) }
}

fn shortfalls(mut curve: Vec<Performance>) -> Vec<Performance> {
    let enough = ENOUGH * curve.iter().map(|point| point.rate).fold(0.0, f64::max);
    let quick = curve.iter().filter(|point| point.rate >= enough);
    let best = *quick.min_by(|a, b| a.cost.total_cmp(&b.cost)).unwrap_or(&curve[0]);
    for point in &mut curve {
        *point = Performance { rate: 1.0 - point.rate / best.rate, cost: point.cost / best.cost - 1.0 };
    }
    curve
}
