//! A queueing model that predicts the throughput on any number of cores from the load on the present number.
//!
//! Each client sends a pipeline (a *round*), waits for the replies, and is *away* for a while. By Little's law, clients = rounds per second × (time at
//! the node + time away). More cores shorten only the time at the node. A load that does not wait for the node shows as a long time away.
//!
//! Predictions are scaled to agree with the measurement. `README.md` says where the coefficients come from.

use super::load::{CoreLoad, Load};

/// Processor seconds for a read with its write, a wake-up, a batch to another core and back, a command in it, and coordinating a command between cores:
/// where the fit starts.
const COSTS: [f64; 5] = [8e-6, 7e-6, 1e-6, 0.1e-6, 20e-6];
/// A stream that is not read from clients counts as pipelines of this depth.
const DEEPEST_PIPELINE: f64 = 1000.0;
/// Seconds that a client is away at least.
const LEAST_AWAY: f64 = 15e-6;
/// Ticks that a round spends at the node: unread, on its client's core, on the others, and back.
const TICKS_A_ROUND: f64 = 4.0;
/// The exponent that blends the time of a lone round with that of a long queue.
const KNEE: f64 = 2.3;

/// Commands per second, and the processor seconds of each.
#[derive(Clone, Copy)]
pub struct Performance {
    pub rate: f64,
    pub cost: f64,
}

/// Times are seconds per round.
pub struct Model {
    /// The number of cores that was measured, and the factors that turn the solution for it into the measurement.
    pub active: usize,
    scale: Performance,
    clients: f64,
    pipeline: f64,
    /// Commands of a round that need coordination if their keys are on other cores.
    coordinated: f64,
    executing: f64,
    /// The hottest slot's share of `executing`.
    hot: f64,
    costs: [f64; 5],
    away: f64,
    /// The clients that were at the node.
    pub present: f64,
}

impl Model {
    /// `earlier` is the same load on other numbers of cores, which tells the costs apart.
    pub fn fit(load: &Load, earlier: &[Load], hot: f64) -> Model {
        let (total, rate) = (&load.total, rounds(&load.total));
        let mut model = Model {
            active: load.active,
            scale: Performance { rate: 1.0, cost: 1.0 },
            clients: total.clients.max(1.0),
            pipeline: (total.commands / rate).max(1.0),
            executing: executing(total) / rate,
            coordinated: total.coordinated / rate,
            hot,
            costs: earlier.iter().chain([load]).fold(COSTS, fit_costs),
            away: 0.0,
            present: 0.0,
        };
        model.present = model.clients_at_node(load);
        model.away = (model.clients - model.present) / rate;
        let (unscaled, commands) = (model.predict(load.active, 1.0), total.commands.max(1.0));
        model.scale = Performance { rate: commands / unscaled.rate, cost: total.busy / commands / unscaled.cost };
        model
    }

    /// What so many cores would do if clients came back `surge` times as soon.
    pub fn predict(&self, cores: usize, surge: f64) -> Performance {
        let (cores, away) = (cores as f64, self.away / surge);
        let present = bisect(self.clients, |present| {
            present * away < (self.clients - present) * self.time_at_node(cores, present)
        });
        let rate = self.clients / (away + self.time_at_node(cores, present));
        // An event costs a wake-up if it finds its core asleep.
        let batches = self.batches(cores, present);
        let waking = (1.0 + batches + batches.min(1.0)) * self.costs[1];
        let cost = (self.work(cores, present) + waking) / (1.0 + rate * waking / cores);
        Performance { rate: rate * self.scale.rate, cost: cost * self.scale.cost }
    }

    /// Those that were seen waiting, those being served, and those whose requests wait in the kernel. The weights are fitted.
    fn clients_at_node(&self, load: &Load) -> f64 {
        let (total, cores, rate) = (&load.total, load.active as f64, rounds(&load.total));
        let local = (1.0 - total.hops / total.commands.max(1.0)).max(0.0).powf(self.pipeline);
        let served = rate * (self.costs[0] + local * self.executing) + total.parks.min(rate) * self.costs[1];
        let used = ((total.busy + total.waited) / cores / 0.99).min(0.9999);
        let unread = 0.15 * cores * used * used / (1.0 - used) / (1.0 + 7.0 * total.batches / rate);
        let most = (self.clients - rate * LEAST_AWAY).max(self.clients / 4.0);
        (1.16 * total.queued + 0.8 * served + unread).min(most)
    }

    /// How long a round takes while so many clients are at the node.
    fn time_at_node(&self, cores: f64, present: f64) -> f64 {
        let Model { pipeline, executing, hot, costs: [read_write, wake_up, _, hop, _], .. } = *self;
        if cores == 1.0 {
            return (read_write + executing + wake_up).max((read_write + executing) * present);
        }
        // The client's core runs its part first. Then the others run theirs, and the one with the most commands ends last.
        let longest = (1.0 / cores + (2.0 * (cores - 1.0).ln() / cores / pipeline).sqrt()).max(hot).max(1.0 / pipeline);
        let wake_ups = 1.0 + 2.0 * (1.0 - cores.powf(-pipeline));
        let crossing = self.work(cores, 0.0) - read_write - executing;
        let alone =
            read_write + wake_ups * wake_up + executing * (1.0 / cores + longest).min(1.0) + crossing * 2.0 / 3.0;
        let queueing = present * (self.work(cores, present) / cores).max(hot * (executing + pipeline * hop / 3.0));
        (alone.powf(KNEE) + queueing.powf(KNEE)).powf(1.0 / KNEE)
    }

    /// Processor time without wake-ups.
    fn work(&self, cores: f64, present: f64) -> f64 {
        let [read_write, _, batch, hop, coordination] = self.costs;
        let remote = (1.0 - 1.0 / cores) * (self.pipeline * hop + self.coordinated * coordination);
        read_write + self.executing + remote + self.batches(cores, present) * batch
    }

    /// One for each other core that has a key of the round. Rounds that are read in the same tick share them.
    fn batches(&self, cores: f64, present: f64) -> f64 {
        let together = 1.0 + (present - 1.0).max(0.0) / cores.min(self.clients) / TICKS_A_ROUND;
        let commands = together * (self.pipeline * (1.0 - self.hot)).max(1.0);
        (cores - 1.0) * (1.0 - (1.0 - 1.0 / cores).powf(commands)) / together
    }
}

fn rounds(total: &CoreLoad) -> f64 {
    total.reads.max(total.commands / DEEPEST_PIPELINE).max(1.0)
}

/// Commands are timed by the wall clock, so their time can exceed the processor's.
fn executing(total: &CoreLoad) -> f64 {
    total.executing.min(total.busy)
}

/// Adjusts the costs until they explain the time outside commands. The more of that time a cost stands for, the more it changes.
fn fit_costs(mut costs: [f64; 5], load: &Load) -> [f64; 5] {
    let total = &load.total;
    let coordinated = total.coordinated * (1.0 - 1.0 / load.active as f64);
    let counts = [rounds(total), total.parks, total.batches, total.hops, coordinated];
    // Beside slow commands the rest is lost in the error of their time.
    let error = 0.05 * executing(total) + 1e-6;
    for _ in 0..3 {
        let times: [f64; 5] = std::array::from_fn(|at| costs[at] * counts[at]);
        let ratio = (total.busy - executing(total) + error) / (times.iter().sum::<f64>() + error);
        let largest = times.into_iter().fold(error, f64::max);
        costs = std::array::from_fn(|at| costs[at] * ratio.powf(times[at] / largest));
    }
    costs
}

/// The number up to `high` at which `is_below` turns false.
fn bisect(mut high: f64, is_below: impl Fn(f64) -> bool) -> f64 {
    let mut low = high / 1e5;
    for _ in 0..14 {
        let middle = (low * high).sqrt();
        if is_below(middle) { low = middle } else { high = middle }
    }
    high
}
