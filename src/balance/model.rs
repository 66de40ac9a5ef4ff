//! The steady state of a node under a load, for the simulator. `README.md` says which parts are measured.

use crate::slots::{SLOTS, SlotMap};

/// Processor seconds: a command, a read with its write, a wake-up, a command's hop, and a batch's way to another core and back.
const COMMAND: f64 = 0.25e-6;
const READ_WRITE: f64 = 10e-6;
const WAKE_UP: f64 = 4e-6;
const HOP: f64 = 0.35e-6;
const BATCH: f64 = 2.5e-6;
/// A client's processor seconds per round trip and per command.
const CLIENT_ROUND: f64 = 12e-6;
const CLIENT_COMMAND: f64 = 0.3e-6;

pub const HOT_SLOT: u16 = 5000;

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Workload {
    pub connections: usize,
    pub pipeline: f64,
    /// Requests per second of an open load; infinite for a closed loop.
    pub offered: f64,
    /// All connections come from one thread that shares the node's processors.
    pub local_client: bool,
    /// Other threads that always want a processor.
    pub neighbours: usize,
    /// The share of commands that go to [`HOT_SLOT`].
    pub hot: f64,
}

#[derive(Default)]
pub struct State {
    pub rate: f64,
    /// CPU share of each active core.
    pub busy: Vec<f64>,
    /// Run-queue wait per CPU time.
    pub waiting: f64,
}

impl State {
    /// Processor seconds per request.
    pub fn cost(&self) -> f64 {
        self.busy.iter().sum::<f64>() / self.rate
    }
}

impl Workload {
    pub fn closed(connections: usize, pipeline: u32) -> Workload {
        Workload {
            connections,
            pipeline: pipeline.into(),
            offered: f64::INFINITY,
            local_client: false,
            neighbours: 0,
            hot: 0.0,
        }
    }

    pub fn open(offered: f64) -> Workload {
        Workload { offered, ..Workload::closed(2000, 1) }
    }

    /// The share of commands that each active core executes.
    pub fn shares(&self, map: &SlotMap, active: usize) -> Vec<f64> {
        let share = |core| {
            let slots = map.slots_of(core);
            (1.0 - self.hot) * slots.len() as f64 / f64::from(SLOTS)
                + if slots.contains(&HOT_SLOT) { self.hot } else { 0.0 }
        };
        (0..active).map(share).collect()
    }

    /// The most even shares there could be, even if ranges did not have to be contiguous.
    pub fn ideal_shares(&self, active: usize) -> Vec<f64> {
        let hottest = self.hot.max(1.0 / active as f64);
        (0..active).map(|core| if core == 0 { hottest } else { (1.0 - hottest) / (active - 1) as f64 }).collect()
    }

    /// Each core's work and events per round trip of one pipeline. Connections are spread evenly.
    fn demands(&self, shares: &[f64]) -> Vec<(f64, f64)> {
        let homes = self.connections.min(shares.len());
        let reached = |share: &f64| 1.0 - (1.0 - share).powf(self.pipeline);
        let all_reached: f64 = shares.iter().map(reached).sum();
        // Connections that are served in the same tick share their batches.
        let sharing = (self.connections as f64 / homes as f64).sqrt();
        let demand = |(core, share): (usize, &f64)| {
            let home = if core < homes { 1.0 / homes as f64 } else { 0.0 };
            let hops = self.pipeline * (home * (1.0 - share) + (1.0 - home) * share);
            let batches = home * (all_reached - reached(share)) + (1.0 - home) * reached(share);
            let work =
                home * READ_WRITE + self.pipeline * share * COMMAND + (hops * HOP + batches * BATCH / sharing) / 2.0;
            (work, home + batches)
        };
        shares.iter().enumerate().map(demand).collect()
    }

    pub fn serve(&self, shares: &[f64], processors: usize) -> State {
        let demands = self.demands(shares);
        let bottleneck = demands.iter().map(|(work, _)| *work).fold(0.0, f64::max);
        let client = CLIENT_ROUND + self.pipeline * CLIENT_COMMAND;
        let local = if self.local_client { client } else { 0.0 };
        let remote = 1.0 - 1.0 / shares.len() as f64;
        let latency = client
            + READ_WRITE
            + 2.0 * WAKE_UP
            + self.pipeline * (COMMAND + remote * HOP)
            + remote * (BATCH + 2.0 * WAKE_UP);
        // The smallest of three limits, with a rounded knee for queueing.
        let limits = [bottleneck, local, latency / self.connections as f64];
        let unhindered = limits.iter().map(|seconds| seconds.powi(4)).sum::<f64>().powf(-0.25);
        // Batching: wake-ups fill the time that work leaves, and vanish at saturation. The factor 2 is chosen to make CPU share rise early.
        let busy_at = |rounds: f64| {
            demands
                .iter()
                .map(move |(work, events)| 1.0 - (1.0 - rounds * work) * (-2.0 * rounds * events * WAKE_UP).exp())
        };
        let offered = self.offered / self.pipeline;
        let wanted = unhindered.min(offered);
        let threads = busy_at(wanted).sum::<f64>() + wanted * local + self.neighbours as f64;
        let speed = (processors as f64 / threads).min(1.0);
        let rounds = (unhindered * speed).min(offered);
        State {
            rate: rounds * self.pipeline,
            busy: busy_at(rounds / speed).map(|busy| busy * speed).collect(),
            waiting: 1.0 / speed - 1.0,
        }
    }

    /// The best fixed number of cores: the least processor time per request among those within 5% of the highest throughput.
    pub fn best(&self, processors: usize) -> State {
        let all: Vec<State> =
            (1..=processors).map(|active| self.serve(&self.ideal_shares(active), processors)).collect();
        let most = all.iter().map(|state| state.rate).fold(0.0, f64::max);
        all.into_iter().filter(|state| state.rate >= 0.95 * most).min_by(|a, b| a.cost().total_cmp(&b.cost())).unwrap()
    }
}
