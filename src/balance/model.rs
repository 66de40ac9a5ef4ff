//! A queueing model of the node: predicts performance for any shard count and any number of clients with requests in
//! flight.
//!
//! Each client sends a pipeline (a *round*) and waits for the replies. While it waits, it is *at the node*. By Little's
//! law, rounds per second = clients at the node / time at the node. That time lies between the latency of a single
//! round and that of a long queue. The numeric literals in the formulas were fitted to simulations, as described in
//! `README.md`.
//!
//! Knows nothing of client think time.

use super::load::{Load, LoadMetrics};

/// The default CPU costs in seconds, which [`fit_costs`] uses as its starting values. In order, they are the cost of:
/// - reading from a socket and writing the replies
/// - waking a shard
/// - sending a batch to another shard and back
/// - a hop: one key in a batch
/// - a check-out across shards
const COSTS: [f64; 5] = [8e-6, 7e-6, 1e-6, 0.1e-6, 20e-6];
/// Two relative standard deviations. `COST_SPREAD` is the variation of [`COSTS`] between machines. `COST_ERROR` is the
/// error of a measured CPU time per request pipeline.
const COST_SPREAD: f64 = 0.45;
const COST_ERROR: f64 = 0.03;
/// The number of times that [`fit_costs`] adjusts each cost.
const COST_FIT_ITERATIONS: usize = 20;
/// The largest fraction of a CPU that a shard loses to another thread.
const MAX_CPU_SHARE_LOST: f64 = 0.5;
/// The amount by which the free CPUs may be undercounted.
const COUNTING_ERROR: f64 = 0.1;
/// These constants mirror the runtime. One event-loop tick reads requests for at most `MAX_TICK_READ_SECONDS`. A shard
/// with at least `GATHERING_CLIENTS` connections coalesces events: it sleeps for up to `MAX_GATHERING_SECONDS` to
/// collect three more events.
const MAX_TICK_READ_SECONDS: f64 = 500e-6;
const GATHERING_CLIENTS: f64 = 16.0;
const MAX_GATHERING_SECONDS: f64 = 25e-6;
/// The number of operating points computed per shard count.
const OPERATING_POINTS: usize = 16;

/// The queueing model of one load on this machine. Times are seconds per round (one client's request pipeline).
#[derive(Clone, Copy)]
pub(super) struct Model {
    pub clients: f64,
    /// The number of keys per round that are routed one by one. An MGET of eight keys counts like eight GETs.
    keys: f64,
    /// The number of commands per round that need a check-out if their keys are on several shards.
    check_outs: f64,
    executing: f64,
    /// The hottest slot's share of the command execution time.
    hot: f64,
    /// The number of CPUs that no other thread wants, assumed to be at least one.
    pub free: f64,
    costs: [f64; 5],
}

/// The predicted performance of one shard count, at increasing numbers of waiting clients from none to all.
pub(super) type Supply = [Point; OPERATING_POINTS];

#[derive(Clone, Copy)]
pub(super) struct Point {
    /// The number of clients that are waiting for replies. `queued` counts those whose commands are at another shard.
    pub present: f64,
    pub queued: f64,
    /// Request pipelines per second.
    pub rate: f64,
    /// CPU seconds per request pipeline. `batches` is the number of cross-shard batches per pipeline.
    pub cost: f64,
    pub batches: f64,
    /// Shard wake-ups per request pipeline.
    pub parks: f64,
    /// The extra wake-ups and CPU seconds per request pipeline if pipelines arrive at regular intervals instead of at
    /// random. Regular arrivals find a shard asleep more often.
    pub regular_arrival_extra: (f64, f64),
}

impl Model {
    /// Fits one model to all measurements of a load. `loads` must be non-empty and normalised to one machine speed.
    pub(super) fn fit(loads: &[Load], hot: f64) -> Model {
        let mean = |metric: fn(&LoadMetrics) -> f64| {
            loads.iter().map(|load| metric(&load.total) / load.total.rounds()).sum::<f64>() / loads.len() as f64
        };
        Model {
            clients: loads[loads.len() - 1].total.clients.max(1.0),
            keys: mean(LoadMetrics::routed_keys).max(1.0),
            check_outs: mean(|total| total.check_outs),
            executing: mean(executing),
            hot,
            free: loads.iter().map(Load::free_processors).fold(1.0, f64::max) + COUNTING_ERROR,
            costs: fit_costs(loads),
        }
    }

    /// Returns the predicted performance of `shards` shards at increasing numbers of waiting clients. The points are
    /// densest where queueing begins.
    pub(super) fn supply(&self, shards: usize) -> Supply {
        let layout = Layout::new(*self, shards as f64);
        let unit = layout.shards_with_clients / 4.0;
        let step = (self.clients / unit).ln_1p() / (OPERATING_POINTS - 1) as f64;
        std::array::from_fn(|at| layout.point(unit * (step * at as f64).exp_m1()))
    }
}

/// How a round (one client's request pipeline) spreads over a given number of shards, independent of queue lengths.
struct Layout {
    model: Model,
    shards: f64,
    /// `shards_with_clients` is the number of shards that have client connections. `coalescing` is 1 if they have
    /// enough connections each to coalesce events (see [`GATHERING_CLIENTS`]), 0 if not, and fractional at the
    /// threshold.
    shards_with_clients: f64,
    coalescing: f64,
    /// The share of the commands that goes to the hottest shard, and the share that goes to each other shard. `misses`
    /// has the same two entries. Each is the logarithm of the probability that a pipeline has no command for that
    /// shard.
    shares: [f64; 2],
    misses: [f64; 2],
    /// The probability that a request pipeline has a command for a shard other than its client's. `width` measures how
    /// many other shards a pipeline visits, from 0 (at most one) to 1 (very many).
    crosses: f64,
    width: f64,
    /// CPU time per request pipeline, excluding the fixed cost of batches and wake-ups. `in_commands` is the fraction
    /// of a pipeline's CPU time that a single shard would spend executing commands rather than on socket I/O.
    work: f64,
    in_commands: f64,
    speed: Speed,
    /// The latency of a request pipeline without queueing.
    unloaded_latency: f64,
    /// Parameters of the latency curve in [`Layout::time_at_node`]. `early` is the fraction of the queue's service time
    /// that adds to the latency even under light load. It allows for the fact that a busier shard needs fewer wake-ups.
    /// `knee` sets how sharply the latency rises near saturation.
    early: f64,
    knee: f64,
    /// The probability that an arriving event finds its shard busy, relative to the shard's CPU usage. The first value
    /// is for random arrivals, and the second for arrivals at regular intervals.
    overlap: [f64; 2],
}

/// The relative speed of shards that may share CPUs with other threads. It is 1 without sharing.
struct Speed {
    mean: f64,
    slowest: f64,
    /// The speed that limits total throughput. It is at most `mean`, because a request pipeline that visits a slow
    /// shard delays its client's work on all shards.
    common: f64,
}

impl Layout {
    fn new(model: Model, shards: f64) -> Layout {
        let Model { clients, keys, executing, costs: [read_write, wake_up, batch, hop, check_out], .. } = model;
        let hottest = model.hot.clamp(1.0 / shards, 1.0);
        let share = if shards == 1.0 { 1.0 } else { (1.0 - hottest) / (shards - 1.0) };
        let misses = [hottest, share].map(|share| (1.0 - share).max(1e-9).ln() * keys);
        let (crosses, fan_out) = (1.0 - share.powf(keys), batches(shards, misses, 1.0).0);
        let width = 1.0 - fan_out.max(1.0).sqrt().recip();
        let crossing = (1.0 - share) * (keys * hop + model.check_outs * check_out);
        let (homes, in_commands) = (shards.min(clients), executing / (read_write + executing));
        let speed = Speed::new(shards, model.free, keys, in_commands);
        // The client's shard runs its part first. Then the other shards run theirs, and the one with the most commands
        // finishes last.
        let spread = (shards - 1.0).max(1.0).ln() / keys;
        let longest = 1.0 / shards + (0.79 * spread / shards).sqrt() + 0.35 * spread * width;
        let commands = executing * (share + longest.max(hottest).max(crosses / keys)).min(1.0);
        let alone = (read_write + (1.0 + 2.0 * crosses) * wake_up + commands + (crossing + fan_out * batch) / 2.0)
            * (1.0 + 0.78 * (1.0 - speed.mean));
        Layout {
            model,
            shards,
            shards_with_clients: homes,
            coalescing: (clients / homes + 1.0 - GATHERING_CLIENTS).clamp(0.0, 1.0),
            shares: [hottest, share],
            misses,
            crosses,
            width,
            work: read_write + executing + crossing,
            in_commands,
            speed,
            unloaded_latency: alone,
            early: (0.78 - 0.24 * homes / clients - 3.1 * wake_up / alone + 0.48 * in_commands).clamp(-0.5, 0.95),
            knee: 1.0 + 4.06 * (-1.88 / shards).exp(),
            overlap: [0.65, 0.38].map(|overlap| overlap * (0.29 * fan_out / shards).exp() * (1.0 - 1.0 / clients)),
        }
    }

    fn point(&self, present: f64) -> Point {
        let Layout { shards, shards_with_clients: homes, shares: [hottest, share], crosses, .. } = *self;
        let Model { clients, keys, executing, costs: [read_write, wake_up, batch, hop, _], .. } = self.model;
        // A request pipeline stays at the node for several event-loop ticks. Pipelines that a shard reads in the same
        // tick share their batches to other shards.
        let ticks = 1.53 + 1.51 * crosses * crosses + 1.69 * self.width;
        let arriving = present * (1.0 / homes - 1.0 / clients) / ticks;
        let read =
            (1.0 + (arriving * (read_write / 4.0 + executing / shards) / MAX_TICK_READ_SECONDS).powi(2)).sqrt().recip();
        let together = (1.0 + read * arriving * (read * arriving).sqrt()).powf(2.0 / 3.0);
        let (batches, to_hottest) = batches(shards, self.misses, together);
        let work = self.work + batches * batch;
        let on_hottest = hottest * (executing + keys * hop / 3.0) + to_hottest * batch / 3.0;
        let bottleneck =
            (work / shards / self.speed.common).max(on_hottest).max(share * executing / self.speed.slowest);
        let time = self.time_at_node(present * bottleneck);
        let rate = present / time;
        let [parks, even] = self.parks(rate / shards / self.speed.mean, work, batches, together);
        let waiting = 1.02 - 0.39 * crosses - 0.34 * read_write / time
            + 0.12 * self.in_commands
            + 0.11 * (on_hottest / bottleneck).powi(4);
        Point {
            present,
            queued: present * read * crosses * waiting,
            rate,
            cost: work + parks * wake_up,
            batches,
            parks,
            regular_arrival_extra: (even - parks, (even - parks) * wake_up),
        }
    }

    /// Returns the latency of a request pipeline. `queue` is the time that the bottleneck needs to serve all waiting
    /// clients.
    fn time_at_node(&self, queue: f64) -> f64 {
        if self.shards == 1.0 {
            return queue.max(self.unloaded_latency + 0.6 * MAX_GATHERING_SECONDS * self.coalescing);
        }
        let (alone, others) =
            (self.unloaded_latency + 0.6 * MAX_GATHERING_SECONDS * self.coalescing, 1.0 - 1.0 / self.model.clients);
        let wait = self.early * others * queue;
        wait + alone * (1.0 + others * ((queue - wait) / alone).powf(self.knee)).powf(1.0 / self.knee)
    }

    /// Returns wake-ups per request pipeline, for random and for regular arrivals. An event costs a wake-up if its
    /// shard is asleep. `rate` is the pipelines per second of one shard, scaled to a shard that has its own CPU.
    fn parks(&self, rate: f64, work: f64, batches: f64, together: f64) -> [f64; 2] {
        let (idle, waking) = ((1.0 - rate * work).max(1e-9), rate * self.model.costs[1]);
        let events = 1.0 + batches + batches.min(self.crosses);
        let events = events / (1.0 + 0.36 * self.coalescing * (MAX_GATHERING_SECONDS * rate * events).min(3.0));
        let bunched = (together * together.sqrt()).sqrt();
        self.overlap.map(|overlap| {
            let asleep = idle.powf(overlap) / (1.0 + events * waking * overlap * (1.57 + 0.47 * self.width));
            (events * asleep / bunched).min(idle / waking)
        })
    }
}

impl Speed {
    fn new(shards: f64, free: f64, keys: f64, in_commands: f64) -> Speed {
        let lacking = (shards - free).max(0.0);
        let (loss, sharing) = (lacking.min(MAX_CPU_SHARE_LOST), lacking.max(1.0) / shards);
        let visits = 1.0 - (1.0 - sharing).powf(keys);
        let held_up = visits * visits * (0.33 + 0.67 * in_commands);
        Speed {
            mean: 1.0 - loss * sharing,
            slowest: 1.0 - loss,
            common: 1.0 - loss * (sharing + (1.0 - sharing) * held_up),
        }
    }
}

/// Returns the number of cross-shard batches per pipeline when `together` pipelines share their batches. The first
/// value is the total, and the second counts only the batches to the hottest shard. Every remote shard that owns one of
/// the keys gets one batch.
fn batches(shards: f64, misses: [f64; 2], together: f64) -> (f64, f64) {
    let [hottest, other] = misses.map(|miss| (1.0 - (miss * together).exp()) / together);
    if shards == 1.0 { (0.0, 0.0) } else { (hottest + (shards - 2.0) * other, hottest) }
}

/// Returns the command time, capped at the CPU time. Commands are timed by the wall clock, which can exceed it.
fn executing(total: &LoadMetrics) -> f64 {
    total.executing.min(total.busy)
}

/// Estimates this machine's values of [`COSTS`] from the CPU time and the event counters of each measurement. Uses
/// Newton's method on the logarithm of one cost at a time.
fn fit_costs(loads: &[Load]) -> [f64; 5] {
    let mut costs = COSTS;
    for at in (0..COST_FIT_ITERATIONS).flat_map(|_| 0..COSTS.len()) {
        let mut curvature = COST_SPREAD.powi(-2);
        let mut slope = (COSTS[at] / costs[at]).ln() * curvature;
        for Load { total, active, .. } in loads {
            let [hops, check_outs] = [total.routed_keys(), total.check_outs].map(|all| all - all / *active as f64);
            let counts = [total.rounds(), total.parks, total.batches, hops, check_outs];
            let explained = executing(total) + costs.iter().zip(counts).map(|(cost, count)| cost * count).sum::<f64>();
            let part = costs[at] * counts[at] / explained / COST_ERROR;
            slope += part * (total.busy / explained - 1.0).min(1.0) / COST_ERROR;
            curvature += part * part;
        }
        costs[at] *= (slope / curvature).clamp(-1.0, 1.0).exp();
    }
    costs
}
