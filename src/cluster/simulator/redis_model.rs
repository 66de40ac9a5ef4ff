//! A model of Redis 7's gossip, as a baseline for cluster sizes too large to run.
//!
//! Ten times per second, a node pings the peers whose last PONG is older than half the node timeout. Once per second it
//! pings the stalest of five random peers. A heartbeat lists all suspects, and a tenth of the nodes with the time of
//! their last PONG in seconds, which the receiver adopts. The network has no delay and clocks agree. `../README.md`
//! compares the model with real clusters.

use super::{Measurements, Traffic};
use crate::types::rng::Rng;

const TICK_MS: u64 = 100;
const HEADER_BYTES: usize = 2256;
const ENTRY_BYTES: usize = 104;
/// The mean duration of a Redis election. A replica asks for votes after a delay of 500 to 1000 ms. It notices the FAIL
/// state, and the end of that delay, only at its next tick.
const MEAN_ELECTION_MS: u64 = 750 + TICK_MS;

struct Model {
    timeout_ms: u64,
    now_ms: u64,
    /// Each node's record of every other node's last PONG time. `None` if it does not know that node.
    pongs: Vec<Vec<Option<u64>>>,
    /// When node 0 was killed. `reports` lists, per node, the voters that have reported it. The first half of the nodes
    /// are voters.
    killed_ms: Option<u64>,
    reports: Vec<Vec<usize>>,
    traffic: Traffic,
    rng: Rng,
}

/// Returns the mean of several runs, because the times vary.
pub(super) fn measure(nodes: usize, timeout_ms: u64, runs: u64) -> Measurements {
    let mut figures = Measurements::default();
    for seed in 0..runs {
        let mut rng = Rng::new(seed);
        let pongs =
            (0..nodes).map(|_| (0..nodes).map(|_| Some(timeout_ms - rng.below(1000) as u64)).collect()).collect();
        let reports = vec![Vec::new(); nodes];
        let mut model =
            Model { timeout_ms, now_ms: timeout_ms, pongs, killed_ms: None, reports, traffic: Traffic::default(), rng };
        model.run_until(|model| model.now_ms >= 4 * timeout_ms);
        model.traffic = Traffic::default();
        figures.idle_ms = model.run_until(|model| model.now_ms >= 8 * timeout_ms);
        figures.idle = model.traffic;

        // The last node rejoins through node 0.
        let last = nodes - 1;
        (1..last).for_each(|node| (model.pongs[node][last], model.pongs[last][node]) = (None, None));
        figures.join_ms += model
            .run_until(|model| (0..last).all(|node| model.pongs[node][last].and(model.pongs[last][node]).is_some()))
            / runs;

        model.killed_ms = Some(model.now_ms);
        let detection_ms = model.run_until(|model| model.reports.iter().any(|voters| voters.len() > nodes / 4));
        figures.failover_ms += (detection_ms + MEAN_ELECTION_MS) / runs;
    }
    figures
}

impl Model {
    fn run_until(&mut self, condition: impl Fn(&Model) -> bool) -> u64 {
        let start_ms = self.now_ms;
        while !condition(self) {
            self.now_ms += TICK_MS;
            (self.first_alive()..self.pongs.len()).for_each(|node| self.tick(node));
        }
        self.now_ms - start_ms
    }

    fn first_alive(&self) -> usize {
        self.killed_ms.map_or(0, |_| 1)
    }

    fn tick(&mut self, node: usize) {
        let (first, nodes) = (self.first_alive(), self.pongs.len());
        self.report(node, node);
        if (self.now_ms / TICK_MS + node as u64).is_multiple_of(10) {
            let known: Vec<usize> =
                (first..nodes).filter(|peer| *peer != node && self.pongs[node][*peer].is_some()).collect();
            let sample = (0..5).map(|_| known[self.rng.below(known.len())]);
            let stalest = sample.min_by_key(|peer| self.pongs[node][*peer]).unwrap();
            self.exchange(node, stalest);
        }
        let is_due =
            |peer: &usize| self.pongs[node][*peer].is_some_and(|pong_ms| pong_ms + self.timeout_ms / 2 < self.now_ms);
        let due: Vec<usize> = (first..nodes).filter(|peer| *peer != node).filter(is_due).collect();
        due.into_iter().for_each(|peer| self.exchange(node, peer));
    }

    fn exchange(&mut self, node: usize, peer: usize) {
        self.heartbeat(node, peer);
        self.heartbeat(peer, node);
        self.pongs[node][peer] = Some(self.now_ms);
    }

    fn heartbeat(&mut self, from: usize, to: usize) {
        let nodes = self.pongs.len();
        let entries = (nodes / 10).max(3);
        self.traffic.count(HEADER_BYTES + entries * ENTRY_BYTES);
        if self.pongs[to][from].is_none() {
            return;
        }
        self.report(from, to);
        for _ in 0..entries {
            let about = (from + 1 + self.rng.below(nodes - 1)) % nodes;
            if let Some(pong_ms) = self.pongs[from][about] {
                self.pongs[to][about] =
                    Some(self.pongs[to][about].map_or(0, |own_ms| own_ms.max(pong_ms / 1000 * 1000)));
            }
        }
    }

    fn report(&mut self, from: usize, to: usize) {
        let suspects = self.killed_ms.is_some_and(|killed_ms| self.now_ms > killed_ms + self.timeout_ms);
        if suspects && from < self.pongs.len() / 2 && !self.reports[to].contains(&from) {
            self.reports[to].push(from);
        }
    }
}
