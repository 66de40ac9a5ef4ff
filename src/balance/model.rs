//! A queueing model of the node: predicts performance for any shard count and any number of clients with requests in
//! flight.
//!
//! Each client sends a pipeline (a *round*) and waits for the replies. While it waits, it is *at the node*. By Little's
//! law, rounds per second = clients at the node / time at the node. That time lies between the latency of a single
//! round and that of a long queue. The coefficients in `fitted.rs` come from simulations, as described in `README.md`.
//!
//! Knows nothing of client think time.

use super::fitted::{early, held_up, knee, latency, longest_part, overlap, sharing, ticks, waiting};
use super::load::{Load, LoadMetrics};

/// The default CPU costs in seconds, which [`fit_costs`] uses as its starting values.
const COSTS: PerStep = PerStep { read_write: 8e-6, wake_up: 7e-6, batch: 1e-6, hop: 0.25e-6, check_out: 20e-6 };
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
/// collect `GATHERED_EVENTS` more events.
const MAX_TICK_READ_SECONDS: f64 = 500e-6;
const GATHERING_CLIENTS: f64 = 16.0;
const MAX_GATHERING_SECONDS: f64 = 25e-6;
const GATHERED_EVENTS: f64 = 3.0;
/// Reading a request takes one of this many equal parts of [`PerStep::read_write`]. Writing the replies takes the rest.
const READ_WRITE_PARTS: f64 = 4.0;
/// A batch costs equally much in each of its stages: sending, executing, and receiving the replies.
const BATCH_STAGES: f64 = 3.0;
/// The number of operating points computed per shard count.
const OPERATING_POINTS: usize = 16;
/// The operating points are evenly spaced below one waiting client per this many shards, and geometrically above.
const SHARDS_PER_CLIENT_AT_DENSEST: f64 = 4.0;
/// Keeps a share above zero, so that its logarithm is finite.
const MIN_SHARE: f64 = 1e-9;

/// A cost or a count for each step that takes CPU time besides the commands.
#[derive(Clone, Copy)]
struct PerStep {
    /// Reading from a socket and writing the replies.
    read_write: f64,
    /// Waking a shard.
    wake_up: f64,
    /// Sending a batch to another shard and back.
    batch: f64,
    /// One key in a batch.
    hop: f64,
    /// A check-out across shards.
    check_out: f64,
}

impl PerStep {
    fn to_array(self) -> [f64; 5] {
        [self.read_write, self.wake_up, self.batch, self.hop, self.check_out]
    }

    fn from_array([read_write, wake_up, batch, hop, check_out]: [f64; 5]) -> PerStep {
        PerStep { read_write, wake_up, batch, hop, check_out }
    }
}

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
    costs: PerStep,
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
        let unit = layout.shards_with_clients / SHARDS_PER_CLIENT_AT_DENSEST;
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
        let Model { clients, keys, executing, costs, .. } = model;
        let PerStep { read_write, wake_up, batch, hop, check_out } = costs;
        let hottest = model.hot.clamp(1.0 / shards, 1.0);
        let share = if shards == 1.0 { 1.0 } else { (1.0 - hottest) / (shards - 1.0) };
        let misses = [hottest, share].map(|share| (1.0 - share).max(MIN_SHARE).ln() * keys);
        let (crosses, fan_out) = (1.0 - share.powf(keys), batches(shards, misses, 1.0).0);
        let width = 1.0 - fan_out.max(1.0).sqrt().recip();
        let crossing = (1.0 - share) * (keys * hop + model.check_outs * check_out);
        let (homes, in_commands) = (shards.min(clients), executing / (read_write + executing));
        let speed = Speed::new(shards, model.free, keys, in_commands);
        // The client's shard runs its part first. Then the other shards run theirs, and the one with the most commands
        // finishes last.
        let spread = (shards - 1.0).max(1.0).ln() / keys;
        let longest =
            1.0 / shards + (longest_part::VARIANCE * spread / shards).sqrt() + longest_part::TAIL * spread * width;
        let commands = executing * (share + longest.max(hottest).max(crosses / keys)).min(1.0);
        let alone = (read_write + (1.0 + 2.0 * crosses) * wake_up + commands + (crossing + fan_out * batch) / 2.0)
            * (1.0 + latency::PER_LOST_SPEED * (1.0 - speed.mean));
        let early = early::BASE
            - early::DROP_PER_SHARD_PER_CLIENT * homes / clients
            - early::DROP_PER_WAKE_UP_SHARE * wake_up / alone
            + early::PER_IN_COMMANDS * in_commands;
        let for_visits = (overlap::PER_VISITED_SHARE * fan_out / shards).exp();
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
            early: early.clamp(early::MIN, early::MAX),
            knee: 1.0 + knee::MAX_RISE * (-knee::SHARDS / shards).exp(),
            overlap: [overlap::RANDOM, overlap::REGULAR].map(|base| base * for_visits * (1.0 - 1.0 / clients)),
        }
    }

    fn point(&self, present: f64) -> Point {
        let Layout { shards, shards_with_clients: homes, shares: [hottest, share], crosses, .. } = *self;
        let Model { clients, keys, executing, costs, .. } = self.model;
        let PerStep { read_write, wake_up, batch, hop, .. } = costs;
        // A request pipeline stays at the node for several event-loop ticks. Pipelines that a shard reads in the same
        // tick share their batches to other shards.
        let ticks = ticks::BASE + ticks::PER_CROSSES_SQUARED * crosses * crosses + ticks::PER_WIDTH * self.width;
        let arriving = present * (1.0 / homes - 1.0 / clients) / ticks;
        let reading = arriving * (read_write / READ_WRITE_PARTS + executing / shards);
        let read = (1.0 + (reading / MAX_TICK_READ_SECONDS).powi(2)).sqrt().recip();
        // A smooth maximum of 1 and `read * arriving`: their norm with the exponent 3/2.
        let together = (1.0 + read * arriving * (read * arriving).sqrt()).powf(2.0 / 3.0);
        let (batches, to_hottest) = batches(shards, self.misses, together);
        let work = self.work + batches * batch;
        let on_hottest = hottest * (executing + keys * hop / BATCH_STAGES) + to_hottest * batch / BATCH_STAGES;
        let bottleneck =
            (work / shards / self.speed.common).max(on_hottest).max(share * executing / self.speed.slowest);
        let time = self.time_at_node(present * bottleneck);
        let rate = present / time;
        let [parks, even] = self.parks(rate / shards / self.speed.mean, work, batches, together);
        let waiting =
            waiting::BASE - waiting::DROP_PER_CROSSES * crosses - waiting::DROP_PER_IO_SHARE * read_write / time
                + waiting::PER_IN_COMMANDS * self.in_commands
                + waiting::AT_HOT_BOTTLENECK * (on_hottest / bottleneck).powi(waiting::HOT_BOTTLENECK_EXPONENT);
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
        let alone = self.unloaded_latency + latency::GATHERING_SHARE * MAX_GATHERING_SECONDS * self.coalescing;
        if self.shards == 1.0 {
            return queue.max(alone);
        }
        let others = 1.0 - 1.0 / self.model.clients;
        let wait = self.early * others * queue;
        wait + alone * (1.0 + others * ((queue - wait) / alone).powf(self.knee)).powf(1.0 / self.knee)
    }

    /// Returns wake-ups per request pipeline, for random and for regular arrivals. An event costs a wake-up if its
    /// shard is asleep. `rate` is the pipelines per second of one shard, scaled to a shard that has its own CPU.
    fn parks(&self, rate: f64, work: f64, batches: f64, together: f64) -> [f64; 2] {
        let (idle, waking) = ((1.0 - rate * work).max(MIN_SHARE), rate * self.model.costs.wake_up);
        let events = 1.0 + batches + batches.min(self.crosses);
        let gathered = (MAX_GATHERING_SECONDS * rate * events).min(GATHERED_EVENTS);
        let events = events / (1.0 + sharing::PER_GATHERED_EVENT * self.coalescing * gathered);
        let while_waking = sharing::PER_EVENT_WHILE_WAKING + sharing::PER_WIDE_EVENT_WHILE_WAKING * self.width;
        let bunched = (together * together.sqrt()).sqrt();
        self.overlap.map(|overlap| {
            let asleep = idle.powf(overlap) / (1.0 + events * waking * overlap * while_waking);
            (events * asleep / bunched).min(idle / waking)
        })
    }
}

impl Speed {
    fn new(shards: f64, free: f64, keys: f64, in_commands: f64) -> Speed {
        let lacking = (shards - free).max(0.0);
        let (loss, sharing) = (lacking.min(MAX_CPU_SHARE_LOST), lacking.max(1.0) / shards);
        let visits = 1.0 - (1.0 - sharing).powf(keys);
        let held_up = visits * visits * (held_up::BASE + held_up::PER_IN_COMMANDS * in_commands);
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
fn fit_costs(loads: &[Load]) -> PerStep {
    let defaults = COSTS.to_array();
    let mut costs = defaults;
    for at in (0..COST_FIT_ITERATIONS).flat_map(|_| 0..defaults.len()) {
        let mut curvature = COST_SPREAD.powi(-2);
        let mut slope = (defaults[at] / costs[at]).ln() * curvature;
        for Load { total, active, .. } in loads {
            let [hop, check_out] = [total.routed_keys(), total.check_outs].map(|all| all - all / *active as f64);
            let counts =
                PerStep { read_write: total.rounds(), wake_up: total.parks, batch: total.batches, hop, check_out };
            let counts = counts.to_array();
            let explained = executing(total) + costs.iter().zip(counts).map(|(cost, count)| cost * count).sum::<f64>();
            let part = costs[at] * counts[at] / explained / COST_ERROR;
            slope += part * (total.busy / explained - 1.0).min(1.0) / COST_ERROR;
            curvature += part * part;
        }
        costs[at] *= (slope / curvature).clamp(-1.0, 1.0).exp();
    }
    PerStep::from_array(costs)
}
