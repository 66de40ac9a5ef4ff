//! A queueing model of the node: what any number of cores does while so many clients are at the node.
//!
//! Each client sends a pipeline (a *round*) and waits for the replies. By Little's law, rounds per second = clients at the node / time at the node. That
//! time lies between the time of a lone round and that of a long queue. Factors without a name are fitted; `README.md` says to what.
//!
//! Knows nothing of how soon the clients come back.

use super::load::{CoreLoad, Load};

/// Processor seconds for a read with its write, a wake-up, a batch to another core and back, a command in it, and coordinating a command between cores:
/// where the fit starts.
const COSTS: [f64; 5] = [8e-6, 7e-6, 1e-6, 0.1e-6, 20e-6];
/// Relative standard deviations: of those costs between machines, and of a measured time per round.
const COST_SPREAD: f64 = 0.45;
const COST_ERROR: f64 = 0.03;
/// Passes of the fit over the costs.
const SWEEPS: usize = 20;
/// The most of a processor that a core loses to another thread.
const FAIR_SHARE: f64 = 0.5;
/// Processors that may be missing from the count of the free ones.
const COUNTING_ERROR: f64 = 0.1;
/// As in the runtime: a tick reads for so many seconds, and a core with so many connections sleeps for up to so many seconds to gather three more events.
const TURN: f64 = 500e-6;
const GATHERING_CLIENTS: f64 = 16.0;
const GATHERING: f64 = 25e-6;
/// Operating points that are calculated for one number of cores.
const POINTS: usize = 16;

/// One load on this machine. Times are seconds per round.
#[derive(Clone, Copy)]
pub struct Model {
    pub clients: f64,
    pipeline: f64,
    /// Commands of a round that need coordination if their keys are on other cores.
    coordinated: f64,
    executing: f64,
    /// The hottest slot's share of `executing`.
    hot: f64,
    /// Processors that no other thread wants. One core is taken to find one.
    pub free: f64,
    costs: [f64; 5],
}

/// The operating points of one number of cores, from no client at the node to all of them.
pub type Supply = [Point; POINTS];

#[derive(Clone, Copy)]
pub struct Point {
    /// Clients at the node, and those of them that wait for another core.
    pub present: f64,
    pub queued: f64,
    /// Rounds per second.
    pub rate: f64,
    /// Per round: processor seconds, and batches.
    pub cost: f64,
    pub batches: f64,
    /// Wake-ups per round.
    pub parks: f64,
    /// What is added to `parks` and `cost` if rounds arrive at even intervals, and so find more cores asleep.
    pub even: (f64, f64),
}

impl Model {
    /// One model for all measurements of a load, which are at one speed of the machine. There is at least one.
    pub fn fit(loads: &[Load], hot: f64) -> Model {
        let mean = |figure: fn(&CoreLoad) -> f64| {
            loads.iter().map(|load| figure(&load.total) / load.total.rounds()).sum::<f64>() / loads.len() as f64
        };
        Model {
            clients: loads[loads.len() - 1].total.clients.max(1.0),
            pipeline: mean(|total| total.commands).max(1.0),
            coordinated: mean(|total| total.coordinated),
            executing: mean(executing),
            hot,
            free: loads.iter().map(Load::free_processors).fold(1.0, f64::max) + COUNTING_ERROR,
            costs: fit_costs(loads),
        }
    }

    /// The points are closest together where the cores begin to queue.
    pub fn supply(&self, cores: usize) -> Supply {
        let layout = Layout::new(*self, cores as f64);
        let unit = layout.homes / 4.0;
        let step = (self.clients / unit).ln_1p() / (POINTS - 1) as f64;
        std::array::from_fn(|at| layout.point(unit * (step * at as f64).exp_m1()))
    }
}

/// How a round spreads over one number of cores, whatever the queues.
struct Layout {
    model: Model,
    cores: f64,
    /// The cores that have clients, and how far they gather events, from 0 to 1.
    homes: f64,
    gathers: f64,
    /// For the hottest core and for each other one: its share of the commands, and the logarithm of the chance that a round has none for it.
    shares: [f64; 2],
    misses: [f64; 2],
    /// The chance that a round leaves its client's core, and how many others it visits, on a scale from 0 (one) to 1 (very many).
    crosses: f64,
    width: f64,
    /// Processor time without batches and wake-ups, and the commands' part of that on one core.
    work: f64,
    in_commands: f64,
    speed: Speed,
    /// The time of a lone round.
    alone: f64,
    /// The part of a short queue's length that a round waits in spite of the wake-ups that it saves, and the exponent that blends in the rest.
    early: f64,
    knee: f64,
    /// How often an event finds its core busy, relative to the core's CPU share: if rounds arrive at random, and at even intervals.
    overlap: [f64; 2],
}

/// Of cores that may share processors with other threads; 1 if they do not.
struct Speed {
    mean: f64,
    slowest: f64,
    /// The pace that all keep: a round that visits a slow core holds its client up.
    common: f64,
}

impl Layout {
    fn new(model: Model, cores: f64) -> Layout {
        let Model { clients, pipeline, executing, costs: [read_write, wake_up, batch, hop, coordination], .. } = model;
        let hottest = model.hot.clamp(1.0 / cores, 1.0);
        let share = if cores == 1.0 { 1.0 } else { (1.0 - hottest) / (cores - 1.0) };
        let misses = [hottest, share].map(|share| (1.0 - share).max(1e-9).ln() * pipeline);
        let (crosses, fan_out) = (1.0 - share.powf(pipeline), batches(cores, misses, 1.0).0);
        let width = 1.0 - fan_out.max(1.0).sqrt().recip();
        let crossing = (1.0 - share) * (pipeline * hop + model.coordinated * coordination);
        let (homes, in_commands) = (cores.min(clients), executing / (read_write + executing));
        let speed = Speed::new(cores, model.free, pipeline, in_commands);
        // The client's core runs its part first. Then the others run theirs, and the one with the most commands ends last.
        let spread = (cores - 1.0).max(1.0).ln() / pipeline;
        let longest = 1.0 / cores + (0.79 * spread / cores).sqrt() + 0.35 * spread * width;
        let commands = executing * (share + longest.max(hottest).max(crosses / pipeline)).min(1.0);
        let alone = (read_write + (1.0 + 2.0 * crosses) * wake_up + commands + (crossing + fan_out * batch) / 2.0)
            * (1.0 + 0.78 * (1.0 - speed.mean));
        Layout {
            model,
            cores,
            homes,
            gathers: (clients / homes + 1.0 - GATHERING_CLIENTS).clamp(0.0, 1.0),
            shares: [hottest, share],
            misses,
            crosses,
            width,
            work: read_write + executing + crossing,
            in_commands,
            speed,
            alone,
            early: (0.78 - 0.24 * homes / clients - 3.1 * wake_up / alone + 0.48 * in_commands).clamp(-0.5, 0.95),
            knee: 1.0 + 4.06 * (-1.88 / cores).exp(),
            overlap: [0.65, 0.38].map(|overlap| overlap * (0.29 * fan_out / cores).exp() * (1.0 - 1.0 / clients)),
        }
    }

    fn point(&self, present: f64) -> Point {
        let Layout { cores, homes, shares: [hottest, share], crosses, .. } = *self;
        let Model { clients, pipeline, executing, costs: [read_write, wake_up, batch, hop, _], .. } = self.model;
        // A round stays for several ticks. Those that one tick has the time to read share their batches.
        let ticks = 1.53 + 1.51 * crosses * crosses + 1.69 * self.width;
        let arriving = present * (1.0 / homes - 1.0 / clients) / ticks;
        let read = (1.0 + (arriving * (read_write / 4.0 + executing / cores) / TURN).powi(2)).sqrt().recip();
        let together = (1.0 + read * arriving * (read * arriving).sqrt()).powf(2.0 / 3.0);
        let (batches, to_hottest) = batches(cores, self.misses, together);
        let work = self.work + batches * batch;
        let on_hottest = hottest * (executing + pipeline * hop / 3.0) + to_hottest * batch / 3.0;
        let bottleneck = (work / cores / self.speed.common).max(on_hottest).max(share * executing / self.speed.slowest);
        let time = self.time_at_node(present * bottleneck);
        let rate = present / time;
        let [parks, even] = self.parks(rate / cores / self.speed.mean, work, batches, together);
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
            even: (even - parks, (even - parks) * wake_up),
        }
    }

    /// `queue` is what the bottleneck takes for all clients at the node.
    fn time_at_node(&self, queue: f64) -> f64 {
        if self.cores == 1.0 {
            return queue.max(self.alone + 0.6 * GATHERING * self.gathers);
        }
        let (alone, others) = (self.alone + 0.6 * GATHERING * self.gathers, 1.0 - 1.0 / self.model.clients);
        let wait = self.early * others * queue;
        wait + alone * (1.0 + others * ((queue - wait) / alone).powf(self.knee)).powf(1.0 / self.knee)
    }

    /// An event costs a wake-up if it finds its core asleep. `rate` is that of one core at full speed.
    fn parks(&self, rate: f64, work: f64, batches: f64, together: f64) -> [f64; 2] {
        let (idle, waking) = ((1.0 - rate * work).max(1e-9), rate * self.model.costs[1]);
        let events = 1.0 + batches + batches.min(self.crosses);
        let events = events / (1.0 + 0.36 * self.gathers * (GATHERING * rate * events).min(3.0));
        let bunched = (together * together.sqrt()).sqrt();
        self.overlap.map(|overlap| {
            let asleep = idle.powf(overlap) / (1.0 + events * waking * overlap * (1.57 + 0.47 * self.width));
            (events * asleep / bunched).min(idle / waking)
        })
    }
}

impl Speed {
    fn new(cores: f64, free: f64, pipeline: f64, in_commands: f64) -> Speed {
        let lacking = (cores - free).max(0.0);
        let (loss, sharing) = (lacking.min(FAIR_SHARE), lacking.max(1.0) / cores);
        let visits = 1.0 - (1.0 - sharing).powf(pipeline);
        let held_up = visits * visits * (0.33 + 0.67 * in_commands);
        Speed {
            mean: 1.0 - loss * sharing,
            slowest: 1.0 - loss,
            common: 1.0 - loss * (sharing + (1.0 - sharing) * held_up),
        }
    }
}

/// Batches per round if so many rounds share them, one for each other core that has a key: all, and those to the hottest core.
fn batches(cores: f64, misses: [f64; 2], together: f64) -> (f64, f64) {
    let [hottest, other] = misses.map(|miss| (1.0 - (miss * together).exp()) / together);
    if cores == 1.0 { (0.0, 0.0) } else { (hottest + (cores - 2.0) * other, hottest) }
}

/// Commands are timed by the wall clock, so their time can exceed the processor's.
fn executing(total: &CoreLoad) -> f64 {
    total.executing.min(total.busy)
}

/// The most likely costs, given the processor time and the counters of each measurement. Newton's method, on one logarithm at a time.
fn fit_costs(loads: &[Load]) -> [f64; 5] {
    let mut costs = COSTS;
    for at in (0..SWEEPS).flat_map(|_| 0..COSTS.len()) {
        let mut curvature = COST_SPREAD.powi(-2);
        let mut slope = (COSTS[at] / costs[at]).ln() * curvature;
        for Load { total, active, .. } in loads {
            let coordinated = total.coordinated * (1.0 - 1.0 / *active as f64);
            let counts = [total.rounds(), total.parks, total.batches, total.hops, coordinated];
            let explained = executing(total) + costs.iter().zip(counts).map(|(cost, count)| cost * count).sum::<f64>();
            let part = costs[at] * counts[at] / explained / COST_ERROR;
            slope += part * (total.busy / explained - 1.0).min(1.0) / COST_ERROR;
            curvature += part * part;
        }
        costs[at] *= (slope / curvature).clamp(-1.0, 1.0).exp();
    }
    costs
}
