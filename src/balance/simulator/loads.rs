//! The number of shards and the slot map under simulated loads.

use super::*;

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

/// Runs 64 pipelining clients for five minutes on two CPUs, with 20 seeds. Checks that two shards serve `gain` times as
/// much as one and that the count does not cycle. Returns the mean share of the time with two active shards.
fn share_of_time_on_two_shards(machine: Machine, local_client: bool, gain: f64) -> f64 {
    const SECONDS: u64 = 300;
    let load = Workload { local_client, command: 2.0, ..Workload::closed(64, 16) };
    let [one, two] = [1, 2].map(|active| simulate_fixed_shard_count(machine, load, active).commands);
    assert!((two / one - gain).abs() < 0.02, "{}", two / one);
    let (runs, mut states, mut seconds_on_two) = (20 * seeds().end, HashMap::new(), 0);
    for seed in 0..runs {
        let mut node = Node { machine, states, ..Node::new(2, seed) };
        for _ in 0..SECONDS {
            node.run(load, 1_000);
            seconds_on_two += u64::from(node.active == 2);
        }
        assert!((1..=6).contains(&node.changes), "{}", node.changes);
        states = node.states;
    }
    let share = seconds_on_two as f64 / (runs * SECONDS) as f64;
    println!("two shards serve {gain:.2} times as much as one, and are active {share:.2} of the time");
    share
}

/// Commands that are slower on two shards look like a slower machine, so the corrected curves still show a gain.
#[test]
fn growth_that_slows_commands_and_gains_nothing_is_reverted() {
    // A gain of 1.0 is within the noise of the required gain, so some of its trials pass.
    for (local_client, hop, command_slowdown, stall, gain, max_share) in [
        (false, 1.0, 2.6, 0.0, 0.8, 0.05),
        (true, 1.0, 2.0, 0.0, 0.89, 0.05),
        (true, 0.1, 1.4, 0.5, 0.88, 0.05),
        (false, 1.0, 2.0, 0.0, 1.0, 0.5),
    ] {
        let machine = Machine { hop, command_slowdown, stall, client: 4.0, ..Machine::measured(2) };
        assert!(share_of_time_on_two_shards(machine, local_client, gain) < max_share);
    }
}

#[test]
fn growth_that_slows_commands_but_gains_throughput_is_kept() {
    let machine = Machine { hop: 1.0, command_slowdown: 1.66, ..Machine::measured(2) };
    assert!(share_of_time_on_two_shards(machine, false, 1.15) > 0.9);
}

/// One shard barely serves this load, so a second one adds headroom but no throughput.
#[test]
fn growth_that_meets_an_open_loop_demand_does_not_count_as_a_loss() {
    let (load, mut states) = (Workload::open(118e3), HashMap::new());
    let (runs, mut grown) = (20 * seeds().end, 0);
    for seed in 0..runs {
        let mut node = Node { states, ..Node::new(2, seed) };
        while node.now_ms < 60_000 {
            node.now_ms += ROUND_MS;
            let sample = node.sample(load);
            if let Some(decision) = node.balancer.decide(&sample, &node.map, 1..=2) {
                assert!(!decision.reason.starts_with(Reason::Loss.text()), "{}", decision.reason);
                node.carry_out(decision);
            }
        }
        grown += u64::from(node.changes > 0);
        states = node.states;
    }
    assert!(grown > runs / 2, "{grown}");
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
            let processors = (seed % 5 > 0).then_some(processors);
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
