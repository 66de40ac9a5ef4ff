//! Runs the policy against the model, with seeded noise. `BALANCE_SEEDS=N` runs more seeds; `--nocapture` shows the scores and every miss.

use super::model::{HOT_SLOT, State, Workload};
use super::*;
use crate::slots::SLOTS;
use crate::types::dice::Dice;

const ROUND_MS: u64 = 100;
const TEN_MINUTES_MS: u64 = 600_000;

struct Node {
    balancer: Balancer,
    dice: Dice,
    /// Relative standard deviation of a sample.
    noise: f64,
    allowed: RangeInclusive<usize>,
    active: usize,
    map: SlotMap,
    keys: usize,
    /// Sampled commands per round.
    heat_samples: usize,
    moves_fail: bool,
    now_ms: u64,
    changes: usize,
}

impl Node {
    fn new(cores: usize, seed: u64) -> Node {
        let mut dice = Dice::new(seed);
        Node {
            balancer: Balancer::default(),
            noise: 0.1 + dice.below(101) as f64 / 1000.0,
            dice,
            allowed: 1..=cores,
            active: 1,
            map: Heat::default().map(1, cores),
            keys: 10_000,
            heat_samples: 0,
            moves_fail: false,
            now_ms: 0,
            changes: 0,
        }
    }

    fn fixed(cores: usize, seed: u64) -> Node {
        Node {
            allowed: cores..=cores,
            active: cores,
            map: SlotMap::even(cores),
            heat_samples: 16 * cores,
            ..Node::new(cores, seed)
        }
    }

    fn state(&self, load: Workload) -> State {
        load.serve(&load.shares(&self.map, self.active), self.map.cores())
    }

    /// Returns the mean throughput. Moves count as serving nothing.
    fn run(&mut self, load: Workload, duration_ms: u64) -> f64 {
        let (start_ms, mut state, mut served) = (self.now_ms, self.state(load), 0.0);
        while self.now_ms < start_ms + duration_ms {
            self.now_ms += ROUND_MS;
            served += state.rate * ROUND_MS as f64;
            let sample = self.sample(load, &state);
            if let Some(decision) = self.balancer.decide(&sample, &self.map, self.allowed.clone()) {
                self.carry_out(decision);
                state = self.state(load);
            }
        }
        served / (self.now_ms - start_ms) as f64
    }

    /// A roughly normal factor around 1.
    fn jitter(&mut self) -> f64 {
        let [a, b, c, ..] = self.dice.roll().to_le_bytes();
        1.0 + self.noise * (f64::from(a) + f64::from(b) + f64::from(c) - 382.5) / 128.0
    }

    /// All cores get the same noise, so that it does not average out over many.
    fn sample(&mut self, load: Workload, state: &State) -> Sample {
        let commands = (state.rate * self.jitter()) as u64 * ROUND_MS / 1000;
        let jitter = self.jitter();
        let core = |busy: &f64| CoreLoad {
            busy: (busy * jitter).min(1.0),
            waited: busy * state.waiting,
            commands: 0,
            hops: 0,
            connections: 0,
        };
        let mut cores: Vec<_> = state.busy.iter().map(core).collect();
        (cores[0].commands, cores[0].connections) = (commands, load.connections);
        let command = |_| {
            let is_hot = (self.dice.below(1000) as f64) < 1000.0 * load.hot;
            let slot = if is_hot { HOT_SLOT } else { self.dice.below(SLOTS.into()) as u16 };
            let is_preempted = self.dice.below(5000) == 0;
            (slot, if is_preempted { 1000 } else { 40 })
        };
        Sample {
            now_ms: self.now_ms,
            elapsed_ms: ROUND_MS,
            cores,
            heat: (0..self.heat_samples).map(command).collect(),
            keys: self.keys,
        }
    }

    fn carry_out(&mut self, Decision { active, slots, reason }: Decision) {
        assert!(self.allowed.contains(&active), "{reason}");
        assert!((0..self.map.cores()).all(|core| slots.slots_of(core).is_empty() == (core >= active)), "{reason}");
        let reached = if self.moves_fail { self.map.towards(&slots, 100) } else { slots };
        let shift = |core| u64::from(self.map.slots_of(core).end.abs_diff(reached.slots_of(core).end));
        let crossings = (0..reached.cores()).map(shift).sum::<u64>() * self.keys as u64 / u64::from(SLOTS);
        self.now_ms += crossings / KEYS_PER_MS;
        self.active = reached.core_of(SLOTS - 1) + 1;
        self.map = reached;
        self.changes += 1;
        self.balancer.moved(self.now_ms, !self.moves_fail);
    }

    /// How far throughput or processor time per request, whichever is worse, falls short of the best.
    fn shortfall(&self, load: Workload, best: &State) -> f64 {
        let state = self.state(load);
        (1.0 - state.rate / best.rate).max(state.cost() / best.cost() - 1.0)
    }
}

fn seeds() -> std::ops::Range<u64> {
    0..std::env::var("BALANCE_SEEDS").map_or(1, |count| count.parse().unwrap())
}

fn steady_loads(cores: usize) -> Vec<Workload> {
    let mut loads = Vec::new();
    for pipeline in [1, 16, 100] {
        loads.extend([1, 8, 50, 2000].map(|connections| Workload::closed(connections, pipeline)));
        let many = Workload::closed(500, pipeline);
        loads.extend([
            Workload { local_client: true, ..many },
            Workload { neighbours: cores / 2, ..many },
            Workload { hot: 0.5, ..many },
        ]);
    }
    loads.extend([100.0, 20e3, 45e3, 80e3].map(|per_core| Workload::open(per_core * cores as f64)));
    loads
}

/// The goal is 100% in both columns. The limits are what the policy reaches.
#[test]
fn steady_loads_settle_near_the_best_fixed_number_and_stay() {
    for (cores, least_percent, most_changes) in
        [(2, [85, 85], 4), (4, [80, 92], 10), (16, [68, 82], 21), (64, [60, 72], 24)]
    {
        let (mut hits, mut worst, mut changes) = ([0, 0], 0.0f64, Vec::new());
        for (index, load) in (0..).zip(steady_loads(cores)) {
            let best = load.best(cores);
            for seed in seeds() {
                let mut node = Node::new(cores, seed * 100 + index);
                node.heat_samples = if load.hot > 0.0 { 100 } else { 0 };
                for (hits, until_ms) in hits.iter_mut().zip([2_000, 30_000]) {
                    node.run(load, until_ms - node.now_ms);
                    match node.shortfall(load, &best) {
                        ..=0.1 => *hits += 1,
                        by => println!(
                            "miss at {until_ms} ms of {cores} cores, {load:?}: {} for {}, by {by:.2}",
                            node.active,
                            best.busy.len()
                        ),
                    }
                }
                worst = worst.max(node.shortfall(load, &best));
                (node.changes, node.heat_samples) = (0, 0);
                node.run(load, TEN_MINUTES_MS);
                changes.push(node.changes);
            }
        }
        changes.sort_unstable();
        let percent = hits.map(|hits| 100 * hits / changes.len());
        let (median, most) = (changes[changes.len() / 2], changes[changes.len() - 1]);
        println!("{cores} cores: {percent:?}% hit after 2 and 30 s, worst {worst:.2}; then {median} to {most} changes");
        assert!(
            percent[0] >= least_percent[0] && percent[1] >= least_percent[1] && median <= 4 && most <= most_changes
        );
    }
}

#[test]
fn cores_are_given_back_when_the_load_ends() {
    for seed in seeds() {
        let mut node = Node::new(16, seed);
        node.run(Workload::closed(2000, 1), 20_000);
        assert!(node.active >= 12, "{}", node.active);
        node.run(Workload::open(100.0), 2_000);
        assert_eq!(node.active, 1);
    }
}

#[test]
fn bursts_are_served_without_following_each() {
    for (seed, (on_ms, off_ms)) in seeds().flat_map(|seed| {
        [(200, 800), (500, 500), (1_000, 1_000), (3_000, 7_000), (10_000, 20_000)].map(|times| (seed, times))
    }) {
        let (mut node, mut rates) = (Node::new(8, seed), Vec::new());
        while node.now_ms < TEN_MINUTES_MS {
            rates.push(node.run(Workload::open(300e3), on_ms));
            node.run(Workload::open(1e3), off_ms);
        }
        let served = rates.iter().sum::<f64>() / rates.len() as f64 / 300e3;
        println!("bursts of {on_ms} ms: {served:.2} served, {} changes", node.changes);
        assert!(if on_ms < OBSERVE_MS { node.changes == 0 } else { served > 0.95 && node.changes <= 14 });
    }
}

#[test]
fn a_ramp_is_followed_up_and_down() {
    for seed in seeds() {
        let mut node = Node::new(16, seed);
        let offered = (1..=300).chain((1..=300).rev()).map(|second| 4e3 * f64::from(second));
        let served = offered.map(|rate| node.run(Workload::open(rate), 1_000) / rate).sum::<f64>() / 600.0;
        node.run(Workload::open(4e3), REGRET_MS);
        println!("ramp: {served:.2} served, {} changes", node.changes);
        assert_eq!(node.active, 1);
        assert!(served > 0.85 && node.changes <= 50);
    }
}

#[test]
fn no_core_is_taken_until_the_neighbours_leave() {
    for seed in seeds() {
        let (mut node, load) = (Node::new(4, seed), Workload::closed(200, 1));
        node.run(Workload { neighbours: 6, ..load }, 60_000);
        assert_eq!(node.changes, 0);
        node.run(load, 20_000);
        assert_eq!(node.active, 4);
    }
}

#[test]
fn a_hot_slot_gets_its_own_core_and_even_heat_moves_nothing() {
    for (seed, cores) in seeds().flat_map(|seed| [3, 8, 64].map(|cores| (seed, cores))) {
        let (mut node, load) = (Node::fixed(cores, seed), Workload::closed(2000, 16));
        node.run(load, 200_000 / cores as u64);
        assert_eq!(node.changes, 0);
        for duration_ms in [2_000, 200_000 / cores as u64] {
            node.run(Workload { hot: 0.5, ..load }, duration_ms);
            assert_eq!(node.map.slots_of(node.map.core_of(HOT_SLOT)).len(), 1);
        }
        assert!(node.changes <= 2);
    }
}

#[test]
fn many_keys_move_only_for_a_lasting_load() {
    let mut node = Node { keys: 20_000_000, ..Node::new(4, 0) };
    node.run(Workload::closed(200, 1), 20_000);
    assert_eq!(node.changes, 0);
    node.run(Workload::closed(200, 1), 300_000);
    assert_eq!((node.active, node.changes), (4, 1));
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
fn a_slot_that_delays_others_is_isolated_although_no_more_is_served() {
    let (mut balancer, mut map, mut active, mut now_ms) = (Balancer::default(), SlotMap::even_over(1, 3), 1, 0);
    let mut run = |seconds: u64, hot: usize, others: u16| {
        for _ in 0..seconds * 10 {
            now_ms += 100;
            let mut cores = vec![CoreLoad::default(); active];
            cores[map.core_of(HOT_SLOT)] =
                CoreLoad { busy: hot as f64 / 100.0, commands: hot as u64, connections: 9, ..CoreLoad::default() };
            let heat = std::iter::repeat_n((HOT_SLOT, 1000), hot).chain((0..others).map(|slot| (slot, 40))).collect();
            if let Some(decision) =
                balancer.decide(&Sample { now_ms, elapsed_ms: 100, cores, heat, keys: 0 }, &map, 1..=3)
            {
                (active, map) = (decision.active, decision.slots);
                balancer.moved(now_ms, true);
            }
        }
        map.slots_of(map.core_of(HOT_SLOT)).len()
    };
    assert_eq!([run(20, 99, 0), run(2, 99, 1), run(600, 99, 1), run(20, 0, 1)], [16384, 1, 1, 16384]);
}
