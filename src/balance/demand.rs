//! How much the clients ask for. The node cannot see that: it is inferred from what the cores did on each number that was measured.
//!
//! A saturated node allows a wide range of demands, and one with cores to spare a narrow one. The result is a set of equally likely ones.

use super::load::Load;
use super::model::{Point, Supply};

/// The demands in that set.
pub const DRAWS: usize = 9;
/// Ceilings that are tried for each kind of demand. They begin at this share of the highest throughput that was measured, with steps that start at
/// this size and grow.
const CEILINGS: usize = 40;
const LOWEST_CEILING: f64 = 0.88;
const FIRST_STEP: f64 = 0.04;
/// Seconds between a client's replies and its next round: at least, and usually on the same machine or switch.
const LEAST_AWAY: f64 = 7e-6;
const USUAL_AWAY: f64 = 15e-6;
/// How likely distant clients, an open load and a generator are before any measurement, relative to near clients.
const DISTANT_PRIOR: f64 = 0.3;
const OPEN_PRIOR: f64 = 0.25;
const GENERATOR_PRIOR: f64 = 0.2;
/// With fewer clients than this an open load is unlikely: it would often have to wait for a reply.
const OPEN_CLIENTS: f64 = 50.0;
/// The replies that must be waiting for a generator to keep it busy.
const GENERATOR_BACKLOG: f64 = 1.5;
/// Relative standard deviations between the model and a measurement, and the degrees of freedom of their t-distribution. Its long tails keep one
/// figure that the model cannot explain from outweighing the others.
const RATE_ERROR: f64 = 0.035;
const IDLE_ERROR: f64 = 0.3;
const PARKS_ERROR: f64 = 0.35;
const BATCHES_ERROR: f64 = 0.12;
const QUEUED_ERROR: f64 = 0.15;
const FREEDOM: f64 = 3.0;

#[derive(Clone, Copy)]
pub struct Demand {
    pub kind: Kind,
    /// Rounds per second if the node took no time.
    pub ceiling: f64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Each client is away for a fixed time after its replies.
    Closed,
    /// Rounds arrive at random and at a fixed rate, as long as a connection is free.
    Open,
    /// One thread answers all replies in turn, as in a benchmark.
    Generator,
}

/// A measurement, with what the model says of its number of cores.
pub struct Measured {
    pub load: Load,
    /// The factor by which its rates were brought to the common speed of the machine.
    pub scale: f64,
    pub supply: Supply,
}

impl Demand {
    /// Equally likely demands, given the measurements.
    pub fn infer(measured: &[Measured], clients: f64) -> [Demand; DRAWS] {
        let served = measured.iter().map(|each| each.load.total.rounds()).fold(0.0, f64::max);
        let growth = ((clients / LEAST_AWAY / served).max(1.2) / FIRST_STEP).powf(1.0 / (CEILINGS - 1) as f64);
        let (mut sums, mut sum) = (Vec::with_capacity(3 * CEILINGS), 0.0);
        for kind in [Kind::Closed, Kind::Open, Kind::Generator] {
            for above in std::iter::successors(Some(FIRST_STEP), |above| Some(above * growth)).take(CEILINGS) {
                let demand = Demand { kind, ceiling: served * (LOWEST_CEILING + above) };
                let likelihood: f64 = measured.iter().map(|each| each.likelihood(demand)).product();
                // The last factor is the width of the step.
                sum += likelihood * demand.prior(clients) * above / (LOWEST_CEILING + above);
                sums.push((demand, sum));
            }
        }
        std::array::from_fn(|draw| {
            let quantile = sum * (draw as f64 + 0.5) / DRAWS as f64;
            sums[sums.partition_point(|(_, sum)| *sum < quantile)].0
        })
    }

    /// The point at which the cores serve what is asked for.
    pub fn meet(self, supply: &Supply) -> Point {
        let clients = supply[supply.len() - 1].present;
        let away = match self.kind {
            Kind::Closed => clients / self.ceiling,
            Kind::Open => USUAL_AWAY,
            Kind::Generator => GENERATOR_BACKLOG.min(clients) / self.ceiling,
        };
        let unserved = |point: &Point| (clients - point.present) / away - point.rate;
        let above = supply.partition_point(|point| unserved(point) > 0.0 && point.rate < self.ceiling);
        let above = above.clamp(1, supply.len() - 1);
        let (low, high) = (&supply[above - 1], &supply[above]);
        let to_ceiling = (self.ceiling - low.rate) / (high.rate - low.rate).max(1e-9);
        let weight = (unserved(low) / (unserved(low) - unserved(high))).min(to_ceiling).clamp(0.0, 1.0);
        let between = |figure: fn(&Point) -> f64| figure(low) + weight * (figure(high) - figure(low));
        let even = match self.kind {
            Kind::Generator => (between(|point| point.even.0), between(|point| point.even.1)),
            Kind::Closed | Kind::Open => (0.0, 0.0),
        };
        Point {
            present: between(|point| point.present),
            queued: between(|point| point.queued),
            rate: between(|point| point.rate),
            cost: between(|point| point.cost) + even.1,
            batches: between(|point| point.batches),
            parks: between(|point| point.parks) + even.0,
            even: (0.0, 0.0),
        }
    }

    /// A density over the logarithm of the ceiling.
    fn prior(self, clients: f64) -> f64 {
        let below = |figure: f64, limit: f64, sharpness: i32| 1.0 / (1.0 + (figure / limit).powi(sharpness));
        let away = clients / self.ceiling;
        match self.kind {
            Kind::Closed => (DISTANT_PRIOR + below(away, 2.0 * USUAL_AWAY, 4)) * below(LEAST_AWAY, away, 8),
            Kind::Open => OPEN_PRIOR * below(USUAL_AWAY, away, 2) * below(OPEN_CLIENTS, clients, 2),
            Kind::Generator => GENERATOR_PRIOR * below(LEAST_AWAY, 1.0 / self.ceiling, 8),
        }
    }
}

impl Measured {
    /// What the model says should have been measured.
    pub fn expected(&self, demand: Demand) -> Point {
        // To a slower machine an open load is a higher one. Other clients slow down with it.
        let scale = if demand.kind == Kind::Open { self.scale } else { 1.0 };
        Demand { ceiling: scale * demand.ceiling, ..demand }.meet(&self.supply)
    }

    fn likelihood(&self, demand: Demand) -> f64 {
        let (load, point) = (&self.load, self.expected(demand));
        let (total, rate) = (&load.total, load.total.rounds());
        let idle = (1.0 - (point.rate * point.cost + total.waited) / load.active as f64).max(0.0);
        // On one core only those are counted that have had a turn, so any part of the clients at the node may be.
        let queued = if load.active == 1 { total.queued.min(point.present) } else { point.queued };
        // With each the value below which it says nothing.
        let figures = [
            (rate, point.rate, 0.0, RATE_ERROR),
            (load.idle_share(), idle, 0.03, IDLE_ERROR),
            (total.parks / rate, point.parks, 0.03, PARKS_ERROR),
            (total.batches / rate, point.batches, 0.01, BATCHES_ERROR),
            (total.queued, queued, 1.0, QUEUED_ERROR),
        ];
        let deviations =
            figures.map(|(seen, expected, floor, error)| ((seen + floor) / (expected + floor)).ln() / error);
        deviations.iter().map(|each| 1.0 + each * each / FREEDOM).product::<f64>().powf(-(FREEDOM + 1.0) / 2.0)
    }
}
