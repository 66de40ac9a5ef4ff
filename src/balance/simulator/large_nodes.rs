//! Nodes with many keys: the floor, and moves that take long or fail.

use super::*;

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
