//! Tests the balancer on simulated machines, with seeded noise.
//!
//! `BALANCE_CASES=N` scores N random loads on each machine size, and `BALANCE_SEEDS=N` repeats the other tests.
//! `BALANCE_GRID=1` runs the whole grid of plain loads. `--nocapture` shows the scores and every miss.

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

/// The policy was tuned on seeds below 3000, so this test uses others. A *hit* is a count within 10% of the best.
/// Ideally every case is a hit and no count changes later, but the assertions allow the few misses that the policy has.
#[test]
fn steady_loads_settle_near_the_best_fixed_number_and_stay() {
    for (shards, cases) in [(2, 10), (4, 10), (16, 10), (64, 2)] {
        let cases = std::env::var("BALANCE_CASES").map_or(cases, |count| count.parse().unwrap());
        let (mut hits, mut near, mut unchanged, mut most_changes) = ([0, 0], 0, 0, 0);
        for seed in 5000..5000 + cases {
            let (mut node, load) = random_case(shards, seed);
            let (number, best) = best(node.machine, load);
            for (hits, until_ms) in hits.iter_mut().zip([2_000, 30_000]) {
                node.run(load, until_ms - node.now_ms);
                let [rate, cost] = node.shortfall(load, &best);
                near += u64::from(until_ms == 2_000 && rate.max(cost) <= 0.2);
                match rate.max(cost) {
                    ..=0.1 => *hits += 1,
                    _ => println!(
                        "miss at {until_ms} ms: {} for {number} of {shards}, by {rate:.2} {cost:.2}, {load:?}",
                        node.active
                    ),
                }
            }
            node.changes = 0;
            node.run(load, TEN_MINUTES_MS);
            unchanged += u64::from(node.changes == 0);
            most_changes = most_changes.max(node.changes);
        }
        let [early, late, near, unchanged] = [hits[0], hits[1], near, unchanged].map(|count| 100 * count / cases);
        println!("{shards} shards: {early}% hit after 2 s, {near}% are within 20%, {late}% hit after 30 s");
        println!(
            "{shards} shards: {unchanged}% do not change in the next 10 minutes, none more than {most_changes} times"
        );
        assert!(early.min(late) >= 95 && unchanged >= 95 && most_changes <= 10);
    }
}

#[test]
fn plain_loads_are_near_the_best_fixed_number_after_two_seconds() {
    let shapes = [1, 4, 16, 50, 200, 2000].map(|connections| [1, 4, 16, 100].map(|pipeline| (connections, pipeline)));
    let grid = [16, 64].into_iter().flat_map(|shards| shapes.as_flattened().iter().map(move |shape| (shards, *shape)));
    // The cases that run by default. They were chosen because their best shard count is hard to find and they are quick
    // to simulate.
    let usual = [(16, (4, 100)), (16, (16, 1)), (64, (50, 1))];
    let (is_whole, mut runs, mut misses) = (std::env::var("BALANCE_GRID").is_ok(), 0, 0);
    for (shards, (connections, pipeline)) in grid.filter(|point| is_whole || usual.contains(point)) {
        let (load, mut states) = (Workload::closed(connections, pipeline), HashMap::new());
        let (number, best) = best(Machine::measured(shards), load);
        for seed in seeds() {
            let mut node = Node { states, ..Node::new(shards, 5000 + seed) };
            node.run(load, 2_000);
            if node.shortfall(load, &best).iter().any(|shortfall| *shortfall > 0.1) {
                println!("miss: {} for {number} of {shards}, {connections} x {pipeline}", node.active);
                misses += 1;
            }
            (runs, states) = (runs + 1, node.states);
        }
    }
    println!("{misses} of {runs} runs miss");
    assert!(misses <= runs / 200);
}

#[test]
fn multi_key_loads_are_near_the_best_fixed_number_after_two_seconds() {
    for (shards, connections, pipeline, keys) in [(2, 50, 16, 8), (4, 1, 1, 100), (8, 4, 1, 100), (8, 16, 1, 8)] {
        let load = Workload { keys, command: 0.2 * keys as f64, ..Workload::closed(connections, pipeline) };
        let (number, best) = best(Machine::measured(shards), load);
        let mut node = Node::new(shards, 5000);
        node.run(load, 2_000);
        let shortfall = node.shortfall(load, &best);
        assert!(shortfall.iter().all(|each| *each <= 0.1), "{} for {number}, by {shortfall:?}: {load:?}", node.active);
    }
}

#[test]
fn shards_are_released_when_the_load_ends() {
    for seed in seeds() {
        let mut node = Node::new(16, seed);
        node.run(Workload::closed(2000, 1), 20_000);
        assert!(node.active >= 12, "{}", node.active);
        node.run(Workload::open(100.0), 2_000);
        assert_eq!(node.active, 1);
    }
}

#[test]
fn bursts_are_served_without_a_shard_count_change_per_burst() {
    let mut states = HashMap::new();
    for (seed, (on_ms, off_ms)) in seeds().flat_map(|seed| {
        [(200, 800), (500, 500), (1_000, 1_000), (3_000, 7_000), (10_000, 20_000)].map(|times| (seed, times))
    }) {
        let (mut node, mut rates) = (Node { states, ..Node::new(8, seed) }, Vec::new());
        while node.now_ms < TEN_MINUTES_MS {
            rates.push(node.run(Workload::open(300e3), on_ms));
            node.run(Workload::open(1e3), off_ms);
        }
        let served = rates.iter().sum::<f64>() / rates.len() as f64 / 300e3;
        println!("bursts of {on_ms} ms: {served:.2} served, {} changes", node.changes);
        assert!(if on_ms < 300 { node.changes == 0 } else { served > 0.95 && node.changes <= 12 });
        states = node.states;
    }
}

#[test]
fn the_shard_count_follows_a_rising_and_falling_load() {
    for seed in seeds() {
        let mut node = Node::new(16, seed);
        let offered = (1..=300).chain((1..=300).rev()).map(|second| 4e3 * f64::from(second));
        let served = offered.map(|rate| node.run(Workload::open(rate), 1_000) / rate).sum::<f64>() / 600.0;
        node.run(Workload::open(4e3), REGRET_MS);
        println!("ramp: {served:.2} served, {} changes", node.changes);
        assert_eq!(node.active, 1);
        assert!(served > 0.97 && node.changes <= 30);
    }
}

#[test]
fn shards_yield_cpus_only_to_long_running_programs() {
    for seed in seeds() {
        let (mut node, load) = (Node::new(4, seed), Workload::closed(200, 1));
        node.run(Workload { neighbours: 6, ..load }, 60_000);
        assert_eq!(node.changes, 0);
        node.run(load, 20_000);
        for (duration_ms, active) in [(5_000, 4), (20_000, 3)] {
            node.run(Workload { neighbours: 2, ..load }, duration_ms);
            assert_eq!(node.active, active);
        }
    }
}

#[test]
fn a_hot_slot_gets_its_own_shard_and_a_uniform_load_moves_no_slots() {
    for (seed, shards) in seeds().flat_map(|seed| [2, 3, 8, 64].map(|shards| (seed, shards))) {
        let (mut node, load) = (Node::fixed(shards, seed), Workload::closed(2000, 16));
        node.run(load, 200_000 / shards as u64);
        assert_eq!(node.changes, 0);
        for duration_ms in [2_000, 200_000 / shards as u64] {
            node.run(Workload { hot: 0.6, ..load }, duration_ms);
            assert!(node.map.isolates(HOT_SLOT));
        }
        assert!(node.changes <= 2);
    }
}

#[test]
fn a_large_slot_stays_on_its_shard_and_other_slots_move() {
    for (hot, others) in [(0.0, 3900..4300), (0.2, 500..1800), (0.6, 0..1)] {
        let (mut node, load) = (Node::fixed(4, 0), Workload { hot, ..Workload::closed(2000, 16) });
        node.balancer.set_large_slots(vec![(HOT_SLOT, 1)]);
        node.heat_samples = 256;
        node.run(load, 60_000);
        assert_eq!(node.map.shard_of(HOT_SLOT), 1);
        assert!(others.contains(&(node.map.slots_of(1).len() - 1)) && node.changes <= 2, "{}", node.map);
    }
}

#[test]
fn hot_slots_avoid_large_slots_and_large_slots_move_only_on_overload() {
    let shards_of = |hot: &[u16], large: &[(u16, usize)]| {
        let mut balancer = Balancer::default();
        let heat = hot.iter().map(|slot| (*slot, 400)).cycle().take(200).collect();
        let sample = Sample { elapsed_ms: 1000, active: 2, heat, ..Sample::default() };
        (0..2).for_each(|_| balancer.heat.add(&sample));
        balancer.set_large_slots(large.to_vec());
        let map = balancer.plan(2, 2);
        [1, 2, 3].map(|slot| map.shard_of(slot))
    };
    assert_eq!(shards_of(&[1], &[(2, 1)]), [0, 1, 1]);
    assert_eq!(shards_of(&[1], &[(1, 0), (2, 0)]), [0, 0, 1]);
    assert_eq!(shards_of(&[1, 1, 2], &[(1, 0), (2, 0), (3, 0)]), [0, 1, 0]);
}

#[test]
fn two_equally_hot_slots_are_not_isolated_alternately() {
    let (mut node, mut rng) = (Node::fixed(2, 0), Rng::new(1));
    while node.now_ms < TEN_MINUTES_MS {
        node.now_ms += ROUND_MS;
        let heat = (0..10).map(|_| (HOT_SLOT + 1000 * rng.below(2) as u16, 10_000)).collect();
        let sample = Sample {
            now_ms: node.now_ms,
            elapsed_ms: ROUND_MS,
            active: 2,
            heat,
            ..sample_with_hot_slot(10, 10_000, 0)
        };
        if let Some(decision) = node.balancer.decide(&sample, &node.map, 2..=2) {
            node.carry_out(decision);
        }
    }
    assert_ne!(node.map.shard_of(HOT_SLOT), node.map.shard_of(HOT_SLOT + 1000));
    assert!(node.changes <= 2, "{}", node.changes);
}

/// Counters get reset, clients come and go within a sample, and clocks disagree. The balancer must cope, because it
/// runs on a thread that also serves clients.
#[test]
fn nonsensical_metrics_lead_to_valid_decisions() {
    for seed in 0..100 * seeds().end {
        let (mut node, rng) = (Node::new([2, 3, 16][seed as usize % 3], seed), &mut Rng::new(seed));
        let mut metric = |highest: f64| if rng.below(4) == 0 { 0.0 } else { log_uniform(rng, highest / 1e4, highest) };
        let [busy, waited, executing, processors] = [(); 4].map(|()| metric(100.0));
        let [commands, reads, keys, batches, check_outs, parks] = [(); 6].map(|()| metric(1e8));
        let [clients, queued] = [(); 2].map(|()| metric(1e4));
        let total =
            LoadMetrics { busy, waited, commands, executing, reads, keys, batches, check_outs, parks, clients, queued };
        let large = (0..rng.below(4)).map(|slot| (slot as u16, rng.below(node.map.shard_count())));
        node.balancer.set_large_slots(large.collect());
        while node.now_ms < 3_000 {
            node.now_ms += ROUND_MS;
            let heat = (0..rng.below(200)).map(|_| ([0, 1, SLOTS - 1][rng.below(3)], 40 << rng.below(15))).collect();
            let Node { now_ms, active, .. } = node;
            let processors = Some(processors).filter(|_| seed % 5 > 0);
            let sample = Sample { now_ms, elapsed_ms: ROUND_MS, active, total, processors, heat, ..Sample::default() };
            if let Some(decision) = node.balancer.decide(&sample, &node.map, node.allowed.clone()) {
                node.carry_out(decision);
            }
        }
    }
}

#[test]
fn a_large_slot_on_a_deactivated_shard_moves_once() {
    let (mut balancer, mut map, mut owners) = (Balancer::default(), SlotMap::even(8), vec![7]);
    balancer.set_large_slots(vec![(SLOTS - 1, 7)]);
    let target = balancer.plan(1, 8);
    while map != target {
        map = map.towards(&target, 1000);
        owners.push(map.shard_of(SLOTS - 1));
    }
    owners.dedup();
    assert_eq!(owners, [7, 0]);
}

#[test]
fn isolation_follows_slow_commands_to_another_slot_on_a_node_that_is_mostly_idle() {
    let (map, _) = run_scenario(20, |second, _| {
        let mut sample = sample_with_hot_slot(6, 5_000, 1);
        sample.heat.iter_mut().filter(|(slot, _)| *slot == HOT_SLOT && second >= 10).for_each(|(slot, _)| *slot += 1);
        sample
    });
    assert!(map.isolates(HOT_SLOT + 1) && !map.isolates(HOT_SLOT));
}

#[test]
fn many_keys_move_only_for_a_lasting_load() {
    let mut node = Node { keys: 200_000_000, ..Node::new(4, 0) };
    node.run(Workload::closed(200, 1), 7_000);
    assert_eq!(node.changes, 0);
    node.run(Workload::closed(200, 1), 30_000);
    assert_eq!((node.active, node.changes), (4, 1));
}

#[test]
fn a_quiet_node_keeps_shards_for_its_data() {
    let mut node = Node { cpus: 16, ..Node::new(16, 0) };
    let by_keys = [(7, 0, 1), (8, 0, 2), (7, 0, 2), (8, 0, 2), (6, 0, 1), (200, 0, 8)];
    let by_bytes = [(0, 0, 1), (8, 6, 6), (8, 5, 6), (8, 3, 3), (0, 50, 8)];
    for (million_keys, gib, active) in by_keys.into_iter().chain(by_bytes) {
        (node.keys, node.bytes, node.changes) = (million_keys * 1_000_000, gib << 30, 0);
        let changes = usize::from(node.active != active);
        node.run(Workload::open(100.0), 10_000);
        assert_eq!((node.active, node.changes), (active, changes), "{million_keys} million keys, {gib} GiB");
    }
}

#[test]
fn the_configuration_overrides_the_floor() {
    let mut node = Node { cpus: 16, bytes: 50 << 30, ..Node::new(16, 0) };
    for (allowed, active) in [(1..=1, 1), (1..=3, 3), (12..=12, 12), (1..=16, 8), (2..=2, 2)] {
        node.allowed = allowed;
        node.run(Workload::open(100.0), 10_000);
        assert_eq!(node.active, active);
    }
}

#[test]
fn a_rising_and_falling_load_leaves_the_floor_and_returns_to_it() {
    let mut node = Node { cpus: 16, keys: 16_000_000, ..Node::new(16, 0) };
    let offered = (1..=300).chain((1..=300).rev()).map(|second| 4e3 * f64::from(second));
    let served = offered.map(|rate| node.run(Workload::open(rate), 1_000) / rate).sum::<f64>() / 600.0;
    assert_eq!(node.active, 4);
    assert!(served > 0.97 && node.changes <= 30, "{served} served, {} changes", node.changes);
}

/// Returns a node with 200 million keys in 50 GiB on 64 CPUs, which has been idle for an hour since it loaded them.
fn large_idle_node(seed: u64, states: HashMap<Vec<u64>, State>) -> Node {
    let mut node = Node {
        machine: Machine::measured(64),
        states,
        allowed: 1..=63,
        keys: 200_000_000,
        bytes: 50 << 30,
        cpus: 64,
        heat_samples: 0,
        failing_steps: Some(0.005),
        ..Node::fixed(63, seed)
    };
    node.run(Workload::open(100.0), 6 * TEN_MINUTES_MS);
    node
}

/// With the default save points, the burst's first write starts a save, which outlasts the test. The peak is the rate
/// of all shards during that save. The save's share cancels out of the ratios, but the balancer sees it in its samples.
#[test]
fn a_large_idle_node_serves_half_of_a_burst_at_once_and_nine_tenths_in_five_seconds() {
    let (mut states, mut runs, mut late) = (HashMap::new(), 0, 0);
    for (seed, pipeline) in seeds().flat_map(|seed| [(seed, 1), (seed, 16)]) {
        let (mut node, load) = (large_idle_node(seed, states), Workload::closed(2000, pipeline));
        let peak = simulate_fixed_shard_count(node.machine, load, 63).commands;
        let share = |node: &mut Node| node.state(load).total.commands / peak;
        let (start_ms, at_once, mut reached_ms) = (node.now_ms, share(&mut node), 0);
        node.is_saving = true;
        while node.now_ms < start_ms + 30_000 {
            let (was_short, changes) = (share(&mut node) < 0.9, node.changes);
            node.run(load, ROUND_MS);
            // Any move lowers the rate while it lasts.
            if was_short || node.changes > changes {
                reached_ms = node.now_ms - start_ms;
            }
        }
        let (at_last, unsaved) = (share(&mut node), 1.0 - SAVE_SHARE);
        println!(
            "pipeline {pipeline}: {at_once:.3} of the peak at once, {at_last:.3} from {reached_ms} ms on {} shards \
             ({:.3} and {:.3} of the peak without a save)",
            node.active,
            at_once * unsaved,
            at_last * unsaved
        );
        assert!(at_once >= 0.5 && at_last >= 0.9);
        (states, runs, late) = (node.states, runs + 1, late + u32::from(reached_ms > 5_000));
    }
    println!("{late} of {runs} runs take more than 5 s");
    assert!(late <= runs / 20);
}

#[test]
fn failed_moves_back_off_and_the_node_recovers() {
    let mut node = Node { moves_fail: true, ..Node::new(4, 0) };
    node.run(Workload::closed(200, 1), 60_000);
    assert!((2..=7).contains(&node.changes));
    node.moves_fail = false;
    node.run(Workload::closed(200, 1), 30_000);
    assert_eq!(node.map, SlotMap::even(4));
    node.allowed = 1..=2;
    node.run(Workload::closed(200, 1), ROUND_MS);
    assert_eq!(node.active, 2);
}

#[test]
fn an_interrupted_move_is_never_reversed() {
    let mut node = Node { allowed: 1..=4, heat_samples: 0, moves_fail: true, ..Node::fixed(4, 0) };
    while node.now_ms < TEN_MINUTES_MS {
        node.run(Workload::open(100.0), ROUND_MS);
        assert_eq!(node.map.range_of(0).len(), 4096 + 100 * node.changes);
    }
    node.moves_fail = false;
    node.run(Workload::open(100.0), 61_000);
    assert_eq!(node.map, SlotMap::even_over(1, 4));
}

#[test]
fn a_move_is_resumed_a_bounded_number_of_times() {
    let mut node = Node { cpus: 4, bytes: 2 << 30, moves_fail: true, ..Node::new(4, 0) };
    node.run(Workload::open(100.0), TEN_MINUTES_MS);
    assert_eq!(node.changes, 1 + retry::MAX_RESUMPTIONS as usize);
    // The load then corrects the uneven map.
    (node.moves_fail, node.allowed, node.heat_samples) = (false, 1..=2, 128);
    node.run(Workload::closed(200, 16), 2_000);
    assert!((7000..9400).contains(&node.map.range_of(0).len()), "{}", node.map);
}

#[test]
fn a_resumed_move_respects_new_bounds_and_new_large_slots() {
    for max_shards in [3, 4] {
        let mut node = Node { moves_fail: true, ..Node::new(4, 0) };
        node.run(Workload::closed(200, 1), 1_000);
        node.balancer.set_large_slots(vec![(10_000, 0)]);
        (node.moves_fail, node.allowed) = (false, 1..=max_shards);
        node.run(Workload::closed(200, 1), 1_000);
        assert_eq!((node.active, node.map.shard_of(10_000), node.changes), (max_shards, 0, 2));
    }
}

/// Runs a three-shard node on synthetic samples. Returns the final map and all decisions.
fn run_scenario(seconds: u64, sample: impl Fn(u64, usize) -> Sample) -> (SlotMap, Vec<Decision>) {
    let (mut node, mut decisions) = (Node::new(3, 0), Vec::new());
    while node.now_ms < seconds * 1000 {
        node.now_ms += ROUND_MS;
        let Node { now_ms, active, .. } = node;
        let sample =
            Sample { now_ms, elapsed_ms: ROUND_MS, active, processors: Some(3.0), ..sample(now_ms / 1000, active) };
        if let Some(decision) = node.balancer.decide(&sample, &node.map, 1..=3) {
            decisions.push(decision.clone());
            node.carry_out(decision);
        }
    }
    (node.map, decisions)
}

/// Returns a sample with `count` commands of `micros` each on the hot slot, plus quick commands on `others` other
/// slots.
fn sample_with_hot_slot(count: usize, micros: u32, others: u16) -> Sample {
    let heat: Vec<_> =
        std::iter::repeat_n((HOT_SLOT, micros), count).chain((0..others).map(|slot| (slot, 40))).collect();
    let (busy, commands) = (count as f64 * f64::from(micros) / 1e5, 10.0 * heat.len() as f64);
    let total =
        LoadMetrics { busy, executing: busy, commands, reads: commands, clients: 9.0, ..LoadMetrics::default() };
    Sample { total, heat, ..Sample::default() }
}

#[test]
fn a_slot_that_delays_others_is_isolated_without_a_throughput_gain() {
    for (count, micros, others) in [(99, 1_000, 1), (6, 15_000, 1), (5, 15_000, 200)] {
        assert!(run_scenario(20, |_, _| sample_with_hot_slot(count, micros, 0)).1.is_empty());
        let for_a_minute = |second, _| sample_with_hot_slot(if second < 60 { count } else { 0 }, micros, others);
        let (map, decisions) = run_scenario(2, for_a_minute);
        assert!(map.isolates(HOT_SLOT));
        assert_eq!(decisions.len(), 1);
        assert_eq!(run_scenario(80, for_a_minute).1.iter().map(|decision| decision.active).collect::<Vec<_>>(), [2, 1]);
    }
}

#[test]
fn a_slot_is_isolated_only_if_its_slow_commands_delay_another_client() {
    let isolates = |count, micros, waited| {
        let (map, _) = run_scenario(3, |_, _| {
            let mut sample = sample_with_hot_slot(count, micros, 0);
            sample.total.commands += 10.0 * (1.0 + count as f64 / 10.0);
            sample.total.waited = waited;
            sample
        });
        map.isolates(HOT_SLOT)
    };
    assert_eq!([isolates(6, 5_000, 0.0), isolates(6, 5_000, 0.3), isolates(750, 40, 0.0)], [true, false, false]);
}

#[test]
fn an_intermittent_hot_slot_causes_few_slot_moves() {
    let (_, decisions) =
        run_scenario(600, |second, _| sample_with_hot_slot(if second % 20 < 3 { 6 } else { 0 }, 15_000, 1));
    assert_eq!(decisions.len(), 3);
}

/// Simulates commands that lock all shards, which the model does not cover.
#[test]
fn growth_that_lowers_throughput_is_reverted_and_rarely_retried() {
    let (map, decisions) = run_scenario(600, |_, active| {
        let (commands, busy, queued) = if active == 1 { (50e3, 1.0, 0.0) } else { (30e3, 0.7 * active as f64, 45.0) };
        let work = LoadMetrics { commands, reads: commands, executing: commands * 1e-5, ..LoadMetrics::default() };
        Sample { total: LoadMetrics { busy, queued, clients: 50.0, ..work }, ..Sample::default() }
    });
    assert_eq!(map, SlotMap::even_over(1, 3));
    assert!((2..=8).contains(&decisions.len()));
}

/// Returns a sample in which fifty clients saturate the shards with `commands` commands per second, each taking
/// `seconds`.
fn saturated_sample(commands: f64, seconds: f64, active: usize) -> Sample {
    let work =
        LoadMetrics { commands, reads: commands / 16.0, executing: commands * seconds, ..LoadMetrics::default() };
    Sample { total: LoadMetrics { busy: active as f64, queued: 45.0, clients: 50.0, ..work }, ..Sample::default() }
}

/// Simulates scripts that use undeclared keys. Commands slow down so much that the load looks like a different one.
#[test]
fn a_throughput_collapse_after_adding_shards_blocks_further_growth() {
    for busy in [0.4, 1.03, 2.0] {
        let (map, decisions) = run_scenario(600, |_, active| {
            let mut collapsed = saturated_sample(17e3, 20e-6, active);
            collapsed.total.busy = busy;
            if active == 1 { saturated_sample(417e3, 2e-6, 1) } else { collapsed }
        });
        assert_eq!(map, SlotMap::even_over(1, 3));
        assert_eq!(decisions.iter().filter(|decision| decision.active == 1).count(), 3);
    }
}

/// Compares equally slow commands: one with a single key, an MGET of eight keys, and a RENAME.
#[test]
fn only_quick_commands_that_need_a_check_out_stay_on_one_shard() {
    for (keys, check_outs, stays) in [(1.0, 0.0, false), (8.0, 0.0, false), (1.0, 1.0, true)] {
        let (_, decisions) = run_scenario(10, |_, active| {
            let mut sample = saturated_sample(290e3, 2.8e-6, active);
            (sample.total.keys, sample.total.check_outs) = (keys * 290e3, check_outs * 290e3);
            sample
        });
        assert_eq!(decisions.is_empty(), stays);
    }
}

#[test]
fn adding_shards_without_a_throughput_gain_is_tried_only_twice() {
    let (map, decisions) = run_scenario(600, |_, active| saturated_sample(29e3, 33e-6, active));
    assert_eq!(map, SlotMap::even_over(1, 3));
    assert_eq!(decisions.iter().filter(|decision| decision.active == 1).count(), 2);
}

#[test]
fn a_load_that_dips_during_the_search_still_gets_its_shards() {
    let (map, decisions) = run_scenario(20, |second, active| {
        saturated_sample(29e3 * if second == 0 { 1.0 } else { active as f64 }, 33e-6, active)
    });
    assert_eq!((decisions[1].active, map.shard_of(SLOTS - 1)), (1, 2));
}

#[test]
fn the_start_of_a_load_is_left_out_of_its_average() {
    let mut window = Window::default();
    let loads = [0.0, 1e3, 8e3, 29e3, 29e3, 29e3]
        .map(|commands| window.add(&Sample { elapsed_ms: ROUND_MS, ..saturated_sample(commands, 33e-6, 1) }));
    assert_eq!(loads.iter().flatten().map(|load| load.total.commands.round()).collect::<Vec<_>>(), [29e3]);
}

#[test]
fn postponed_moves_need_no_repair_and_back_off() {
    let (mut node, mut tries) = (Node::new(4, 0), 0);
    while node.now_ms < 120_000 {
        node.now_ms += ROUND_MS;
        let sample = node.sample(Workload::closed(200, 1));
        if let Some(decision) = node.balancer.decide(&sample, &node.map, 1..=4) {
            assert!(decision.active > 1, "{}", decision.reason);
            node.balancer.moved(node.now_ms, false);
            tries += 1;
        }
    }
    assert_eq!(tries, 7);
}

#[test]
fn the_processor_of_a_local_client_is_taken_only_for_slow_commands() {
    for (seed, (connections, pipeline)) in
        seeds().flat_map(|seed| [(4, 1), (50, 1), (50, 16), (50, 100)].map(|shape| (seed, shape)))
    {
        let mut node = Node::new(2, seed);
        node.run(Workload { local_client: true, ..Workload::closed(connections, pipeline) }, 60_000);
        assert_eq!(node.changes, 0);
        node.run(Workload { local_client: true, command: 20.0, ..Workload::closed(50, 16) }, 500);
        assert_eq!(node.active, 2);
    }
}
