//! Tests the balancer on simulated machines, with seeded noise.
//!
//! `BALANCE_CASES=N` scores N random loads on each machine size, and `BALANCE_SEEDS=N` repeats the other tests.
//! `BALANCE_GRID=1` runs the whole grid of plain loads. `--nocapture` shows the scores and every miss.

mod large_nodes;
mod loads;
mod scripted;

use std::collections::HashMap;

use super::simulated_machine::{Machine, State, Workload, log_uniform, uniform};
use super::*;
use crate::slots::SLOTS;
use crate::types::rng::Rng;

const ROUND_MS: u64 = 100;
/// The time that the node needs to redistribute connections after a slot move.
const SPREAD_MS: u64 = 80;
const TEN_MINUTES_MS: u64 = 600_000;
const KEYS_PER_TRANSFER: usize = 80;
const HOT_SLOT: u16 = 5000;
/// The simulated noise, as relative standard deviations. `JITTER` varies the machine's speed from sample to sample.
/// `DRIFT` varies that speed slowly. `COUNTING` varies each counter independently.
const JITTER: f64 = 0.1;
const DRIFT: f64 = 0.07;
const COUNTING: f64 = 0.03;
/// The fraction of the drift that remains after one sampling interval. Drift lasts about 10 s.
const DRIFT_KEPT: f64 = 0.99;
/// The usual size of one step of a slot move.
const TRANSFERS_PER_STEP: u64 = 3 * 1024;
/// The assumed time to quiesce a large node for a step, and the time until a step fails. Both include the equally long
/// pause after the step.
const QUIESCE_MS: u64 = 2;
const FAILED_STEP_MS: u64 = 16;
/// How long the script that makes a step fail runs.
const SLOW_SCRIPT_MS: u64 = 100;
/// The share of a busy shard that a save takes, as in `snapshot/pace.rs`.
const SAVE_SHARE: f64 = 0.125;

struct Node {
    balancer: Balancer,
    machine: Machine,
    states: HashMap<Vec<u64>, State>,
    rng: Rng,
    drift: f64,
    allowed: RangeInclusive<usize>,
    active: usize,
    map: SlotMap,
    keys: usize,
    bytes: usize,
    /// The CPUs that count for the floor. With 0, the node has no floor.
    cpus: usize,
    /// The number of commands that are sampled to find hot slots, per sampling interval and shard.
    heat_samples: usize,
    moves_fail: bool,
    /// The share of a move's steps that meet a slow script. With `None`, a move only costs its transfers.
    failing_steps: Option<f64>,
    is_saving: bool,
    now_ms: u64,
    changes: usize,
}

impl Node {
    fn new(shards: usize, seed: u64) -> Node {
        Node {
            balancer: Balancer::default(),
            machine: Machine::measured(shards),
            states: HashMap::new(),
            rng: Rng::new(seed),
            drift: 0.0,
            allowed: 1..=shards,
            active: 1,
            map: SlotMap::even_over(1, shards),
            keys: 1_000_000,
            bytes: 0,
            cpus: 0,
            heat_samples: 0,
            moves_fail: false,
            failing_steps: None,
            is_saving: false,
            now_ms: 0,
            changes: 0,
        }
    }

    fn fixed(shards: usize, seed: u64) -> Node {
        let map = SlotMap::even(shards);
        Node { allowed: shards..=shards, active: shards, map, heat_samples: 16, ..Node::new(shards, seed) }
    }

    fn state(&mut self, load: Workload) -> State {
        let mut shares = vec![0.0; self.active];
        for (slots, shard) in self.map.runs() {
            let hot = if slots.contains(&HOT_SLOT) { load.hot } else { 0.0 };
            shares[shard] += hot + (1.0 - load.hot) * slots.len() as f64 / f64::from(SLOTS);
        }
        let serve = || self.machine.serve(load, &shares);
        *self.states.entry(load.key(&shares)).or_insert_with(serve)
    }

    /// Returns the mean throughput. Nothing is served while keys move.
    fn run(&mut self, load: Workload, duration_ms: u64) -> f64 {
        let (start_ms, mut served) = (self.now_ms, 0.0);
        while self.now_ms < start_ms + duration_ms {
            self.now_ms += ROUND_MS;
            let sample = self.sample(load);
            served += sample.total.commands * ROUND_MS as f64;
            if let Some(decision) = self.balancer.decide(&sample, &self.map, self.allowed.clone()) {
                self.carry_out(decision);
                served += sample.total.commands * SPREAD_MS as f64;
            }
        }
        served / (self.now_ms - start_ms) as f64
    }

    /// Returns roughly normally distributed noise.
    fn noise(&mut self, deviation: f64) -> f64 {
        deviation * 2.0 * ((0..3).map(|_| uniform(&mut self.rng)).sum::<f64>() - 1.5)
    }

    /// Returns a noisy sample. All shards get the same noise, so that it does not average out.
    fn sample(&mut self, load: Workload) -> Sample {
        self.drift = DRIFT_KEPT * self.drift + self.noise(DRIFT * (1.0 - DRIFT_KEPT * DRIFT_KEPT).sqrt());
        let for_clients = if self.is_saving { 1.0 - SAVE_SHARE } else { 1.0 };
        let speed = for_clients * (self.drift + self.noise(JITTER)).exp();
        // A slower machine is simulated by raising the open-loop request rate. Round the rate to steps of 8%, so that
        // few distinct states need simulating.
        let offered = (((load.offered / speed).ln() / 0.08).round() * 0.08).exp();
        let State { mut total, mut idle } = self.state(Workload { offered, ..load });
        for count in [&mut total.commands, &mut total.reads, &mut total.keys, &mut total.batches, &mut total.parks] {
            *count *= speed * (1.0 + self.noise(COUNTING));
        }
        total.executing *= for_clients * (1.0 + self.noise(COUNTING));
        if self.is_saving {
            // A save takes most of a lightly loaded shard, and the load meter counts that as busy time.
            let (shards, serving) = (self.active as f64, for_clients * total.busy);
            let busy = serving + (shards - 5.0 * serving).max(SAVE_SHARE * shards);
            (total.busy, idle) = (busy, idle + total.busy - busy);
        }
        // The queue length is sampled at one instant.
        total.queued =
            (total.queued + self.noise(total.queued.sqrt() / 2.0 + JITTER * total.queued)).clamp(0.0, total.clients);
        // Add noise to the idle time, because the kernel counts it in steps of 10 ms, a tenth of the sampling interval.
        let processors = Some(total.busy + (idle + self.noise(0.05 * (self.active as f64).sqrt())).max(0.0));
        let count = self.heat_samples * self.active;
        let micros = (total.executing * 1e3 * ROUND_MS as f64 / count as f64) as u32;
        let command = |_| {
            let slot = if uniform(&mut self.rng) < load.hot { HOT_SLOT } else { self.rng.below(SLOTS.into()) as u16 };
            let is_preempted = self.rng.below(5000) == 0;
            (slot, micros + if is_preempted { 10_000 } else { 0 })
        };
        let heat = (0..count).map(command).collect();
        Sample {
            now_ms: self.now_ms,
            elapsed_ms: ROUND_MS,
            active: self.active,
            total,
            processors,
            heat,
            transfers: self.keys / KEYS_PER_TRANSFER,
            size: NodeSize { keys: self.keys, bytes: self.bytes, cpus: self.cpus },
        }
    }

    fn carry_out(&mut self, Decision { active, slots, reason }: Decision) {
        assert!(self.allowed.contains(&active), "{reason}");
        assert!(
            (0..self.map.shard_count()).all(|shard| slots.slots_of(shard).is_empty() == (shard >= active)),
            "{reason}"
        );
        let reached = if self.moves_fail { self.map.towards(&slots, 100) } else { slots };
        let shift = |shard| u64::from(self.map.range_of(shard).end.abs_diff(reached.range_of(shard).end));
        let farthest = (0..reached.shard_count()).map(shift).max().unwrap();
        let transfers = (self.keys / KEYS_PER_TRANSFER) as u64 * farthest / u64::from(SLOTS);
        self.now_ms += transfers / TRANSFERS_PER_MS + self.step_delays_ms(transfers) + SPREAD_MS;
        self.active = reached.shards_in_use();
        self.map = reached;
        self.changes += 1;
        self.balancer.moved(self.now_ms, !self.moves_fail);
    }

    /// Returns the time that a move spends on quiescing the node and on retrying steps.
    fn step_delays_ms(&mut self, transfers: u64) -> u64 {
        let Some(failing) = self.failing_steps else { return 0 };
        let mut retries = StepRetries::default();
        let step = |_| {
            let (fails, mut waited_ms) = (uniform(&mut self.rng) < failing, 0);
            while fails && waited_ms < SLOW_SCRIPT_MS {
                waited_ms += FAILED_STEP_MS + retries.pause(waited_ms == 0).unwrap().as_millis() as u64;
            }
            waited_ms + QUIESCE_MS
        };
        (0..transfers.div_ceil(TRANSFERS_PER_STEP)).map(step).sum()
    }

    /// Returns how far throughput and CPU time per request fall short of the best.
    fn shortfall(&mut self, load: Workload, best: &LoadMetrics) -> [f64; 2] {
        let total = self.state(load).total;
        [1.0 - total.commands / best.commands, cost(&total) / cost(best) - 1.0]
    }
}

fn cost(total: &LoadMetrics) -> f64 {
    total.busy / total.commands
}

/// Simulates the load on a fixed number of shards, with the slots divided in the best possible way.
fn simulate_fixed_shard_count(machine: Machine, load: Workload, active: usize) -> LoadMetrics {
    let hottest = load.hot.max(1.0 / active as f64);
    let share = |shard| if shard == 0 { hottest } else { (1.0 - hottest) / (active - 1) as f64 };
    machine.serve(load, &(0..active).map(share).collect::<Vec<_>>()).total
}

/// Returns the count with the lowest CPU time per request among the counts within 5% of the highest throughput.
/// Candidates are at most one eighth apart. An open-loop load is raised by 5% for the choice, so that the best count
/// drops none of it.
fn best(machine: Machine, load: Workload) -> (usize, LoadMetrics) {
    let raised = Workload { offered: load.offered / 0.95, ..load };
    let numbers = (1..=machine.processors).filter(|active| active % (active.next_power_of_two() / 16).max(1) == 0);
    let all: Vec<_> = numbers.map(|active| (active, simulate_fixed_shard_count(machine, raised, active))).collect();
    let highest = all.iter().map(|(_, total)| total.commands).fold(0.0, f64::max);
    let quick = all.into_iter().filter(|(_, total)| total.commands >= 0.95 * highest);
    let (active, _) = quick.min_by(|a, b| cost(&a.1).total_cmp(&cost(&b.1))).unwrap();
    (active, simulate_fixed_shard_count(machine, load, active))
}

fn random_case(shards: usize, seed: u64) -> (Node, Workload) {
    let rng = &mut Rng::new(seed * 100 + shards as u64);
    let machine = Machine::random(shards, rng);
    let pipeline = if rng.below(3) == 0 { 1 } else { log_uniform(rng, 2.0, 101.0) as usize };
    let mut load = Workload::closed(log_uniform(rng, 1.0, 2001.0) as usize, pipeline);
    load.command = if rng.below(5) == 0 { log_uniform(rng, 1.0, 30.0) } else { log_uniform(rng, 0.2, 1.0) };
    match rng.below(8) {
        0 => load.local_client = true,
        1 => load.neighbours = 1 + rng.below(shards / 2),
        2 => load.hot = log_uniform(rng, 0.1, 0.9),
        3 => {
            let capacity = shards as f64 * 1e6 / (load.command + machine.read_write / pipeline as f64);
            load.offered = capacity * log_uniform(rng, 0.05, 1.0);
            load.connections = log_uniform(rng, 200.0, 2001.0) as usize;
        }
        4 | 5 => load.network = log_uniform(rng, 20.0, 1000.0),
        _ => {}
    }
    let heat_samples = if load.hot > 0.0 { 128 } else { 0 };
    (Node { machine, heat_samples, ..Node::new(shards, rng.next_u64()) }, load)
}

fn seeds() -> std::ops::Range<u64> {
    0..std::env::var("BALANCE_SEEDS").map_or(1, |count| count.parse().unwrap())
}
