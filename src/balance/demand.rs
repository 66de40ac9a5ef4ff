//! Infers client demand, which the node cannot observe directly, from the measurements at each shard count.
//!
//! A saturated node cannot see how much more its clients would send, so many demands fit its measurements. If the
//! shards have idle time, only a narrow range fits. The result is a set of equally likely demands.
//!
//! A *round* is one pipeline of requests from one client, together with its replies.

use super::load::Load;
use super::model::{Point, Supply};

/// The number of equally likely demands that are inferred.
pub(super) const DRAWS: usize = 9;
/// The number of candidate values of [`Demand::ceiling`] that are tried for each [`Kind`]. A candidate is the highest
/// measured throughput times `LOWEST_CEILING + step`. The step starts at `FIRST_STEP` and grows geometrically.
const CEILING_CANDIDATES: usize = 40;
const LOWEST_CEILING: f64 = 0.88;
const FIRST_STEP: f64 = 0.04;
/// Think time is the time from a client receiving its replies to its next requests arriving. These are the minimum, and
/// the usual value for a client on the same machine or switch, in seconds.
const MIN_THINK_TIME: f64 = 7e-6;
const USUAL_THINK_TIME: f64 = 15e-6;
/// The prior probabilities of distant clients, an open-loop load and a load generator, relative to nearby clients.
const DISTANT_PRIOR: f64 = 0.3;
const OPEN_PRIOR: f64 = 0.25;
const GENERATOR_PRIOR: f64 = 0.2;
/// With fewer clients than this an open-loop load is unlikely, because it would often have to wait for a reply.
const MIN_OPEN_LOOP_CLIENTS: f64 = 50.0;
/// The number of replies that must be queued at a load generator's single thread to keep that thread busy.
const GENERATOR_BACKLOG: f64 = 1.5;
/// The expected deviation between the model and a measurement, as a relative standard deviation for each metric. The
/// deviations follow a t-distribution with `DEGREES_OF_FREEDOM`. That distribution has long tails, so one badly
/// predicted metric cannot outweigh the others.
const RATE_ERROR: f64 = 0.035;
const IDLE_ERROR: f64 = 0.3;
const PARKS_ERROR: f64 = 0.35;
const BATCHES_ERROR: f64 = 0.12;
const QUEUED_ERROR: f64 = 0.15;
const DEGREES_OF_FREEDOM: f64 = 3.0;

#[derive(Clone, Copy)]
pub(super) struct Demand {
    pub kind: Kind,
    /// The number of request pipelines per second that the clients would send if the node replied instantly.
    pub ceiling: f64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// Closed loop: each client has a fixed think time after its replies.
    Closed,
    /// Open loop: request pipelines arrive at random with a fixed mean rate, as long as a connection is free.
    Open,
    /// One client thread handles all replies in turn, as in a benchmark.
    Generator,
}

/// A measurement, with the model's prediction for its shard count.
pub(super) struct Measurement {
    pub load: Load,
    /// The factor by which [`Load::normalize_speed`] multiplied the rates in `load`.
    pub scale: f64,
    pub supply: Supply,
}

impl Demand {
    /// Returns [`DRAWS`] equally likely estimates of the client demand, given the measurements.
    pub(super) fn infer(measured: &[Measurement], clients: f64) -> [Demand; DRAWS] {
        let served = measured.iter().map(|each| each.load.total.rounds()).fold(0.0, f64::max);
        let growth =
            ((clients / MIN_THINK_TIME / served).max(1.2) / FIRST_STEP).powf(1.0 / (CEILING_CANDIDATES - 1) as f64);
        let (mut sums, mut sum) = (Vec::with_capacity(3 * CEILING_CANDIDATES), 0.0);
        for kind in [Kind::Closed, Kind::Open, Kind::Generator] {
            for above in std::iter::successors(Some(FIRST_STEP), |above| Some(above * growth)).take(CEILING_CANDIDATES)
            {
                let demand = Demand { kind, ceiling: served * (LOWEST_CEILING + above) };
                let likelihood: f64 = measured.iter().map(|each| each.likelihood(demand)).product();
                // Weight each candidate ceiling by the distance to the next candidate, on a logarithmic scale.
                sum += likelihood * demand.prior(clients) * above / (LOWEST_CEILING + above);
                sums.push((demand, sum));
            }
        }
        std::array::from_fn(|draw| {
            let quantile = sum * (draw as f64 + 0.5) / DRAWS as f64;
            sums[sums.partition_point(|(_, sum)| *sum < quantile)].0
        })
    }

    /// Returns the operating point at which the node completes request pipelines as fast as these clients send them. It
    /// is interpolated between two points of `supply`.
    pub(super) fn equilibrium(self, supply: &Supply) -> Point {
        let clients = supply[supply.len() - 1].present;
        let think_time = match self.kind {
            Kind::Closed => clients / self.ceiling,
            Kind::Open => USUAL_THINK_TIME,
            Kind::Generator => GENERATOR_BACKLOG.min(clients) / self.ceiling,
        };
        let unserved = |point: &Point| (clients - point.present) / think_time - point.rate;
        let above = supply.partition_point(|point| unserved(point) > 0.0 && point.rate < self.ceiling);
        let above = above.clamp(1, supply.len() - 1);
        let (low, high) = (&supply[above - 1], &supply[above]);
        let to_ceiling = (self.ceiling - low.rate) / (high.rate - low.rate).max(1e-9);
        let weight = (unserved(low) / (unserved(low) - unserved(high))).min(to_ceiling).clamp(0.0, 1.0);
        let between = |metric: fn(&Point) -> f64| metric(low) + weight * (metric(high) - metric(low));
        let even = match self.kind {
            Kind::Generator => {
                (between(|point| point.regular_arrival_extra.0), between(|point| point.regular_arrival_extra.1))
            }
            Kind::Closed | Kind::Open => (0.0, 0.0),
        };
        Point {
            present: between(|point| point.present),
            queued: between(|point| point.queued),
            rate: between(|point| point.rate),
            cost: between(|point| point.cost) + even.1,
            batches: between(|point| point.batches),
            parks: between(|point| point.parks) + even.0,
            regular_arrival_extra: (0.0, 0.0),
        }
    }

    /// Returns the prior probability density of this demand, over the logarithm of [`Demand::ceiling`].
    fn prior(self, clients: f64) -> f64 {
        let below = |metric: f64, limit: f64, sharpness: i32| 1.0 / (1.0 + (metric / limit).powi(sharpness));
        let think_time = clients / self.ceiling;
        match self.kind {
            Kind::Closed => {
                (DISTANT_PRIOR + below(think_time, 2.0 * USUAL_THINK_TIME, 4)) * below(MIN_THINK_TIME, think_time, 8)
            }
            Kind::Open => {
                OPEN_PRIOR * below(USUAL_THINK_TIME, think_time, 2) * below(MIN_OPEN_LOOP_CLIENTS, clients, 2)
            }
            Kind::Generator => GENERATOR_PRIOR * below(MIN_THINK_TIME, 1.0 / self.ceiling, 8),
        }
    }
}

impl Measurement {
    /// Returns the operating point that the model predicts for this measurement.
    pub(super) fn predicted_point(&self, demand: Demand) -> Point {
        // `scale` adjusted this measurement for machine speed. An open-loop rate does not depend on that speed, so it
        // needs the same adjustment. Closed-loop clients are assumed to slow down with the machine.
        let scale = if demand.kind == Kind::Open { self.scale } else { 1.0 };
        Demand { ceiling: scale * demand.ceiling, ..demand }.equilibrium(&self.supply)
    }

    fn likelihood(&self, demand: Demand) -> f64 {
        let (load, point) = (&self.load, self.predicted_point(demand));
        let (total, rate) = (&load.total, load.total.rounds());
        let idle = (1.0 - (point.rate * point.cost + total.waited) / load.active as f64).max(0.0);
        // With one shard, the `queued` metric misses clients whose requests have not been read yet. So any value up to
        // the predicted number of clients at the node counts as a match.
        let queued = if load.active == 1 { total.queued.min(point.present) } else { point.queued };
        // Each row has the measured value, the prediction, an offset that is added to both so that tiny values compare
        // as equal, and the relative standard deviation.
        let metrics = [
            (rate, point.rate, 0.0, RATE_ERROR),
            (load.idle_share(), idle, 0.03, IDLE_ERROR),
            (total.parks / rate, point.parks, 0.03, PARKS_ERROR),
            (total.batches / rate, point.batches, 0.01, BATCHES_ERROR),
            (total.queued, queued, 1.0, QUEUED_ERROR),
        ];
        let deviations =
            metrics.map(|(seen, expected, floor, error)| ((seen + floor) / (expected + floor)).ln() / error);
        deviations
            .iter()
            .map(|each| 1.0 + each * each / DEGREES_OF_FREEDOM)
            .product::<f64>()
            .powf(-(DEGREES_OF_FREEDOM + 1.0) / 2.0)
    }
}
