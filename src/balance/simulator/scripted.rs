//! Single rules of the policy, mostly with given samples.

use super::*;

/// Runs a three-shard node on synthetic samples. Returns the final map and all decisions.
fn run_scenario(seconds: u64, sample: impl Fn(u64, usize) -> Sample) -> (SlotMap, Vec<Decision>) {
    run_scenario_on(3, seconds, |second, active| Sample { processors: Some(3.0), ..sample(second, active) })
}

fn run_scenario_on(shards: usize, seconds: u64, sample: impl Fn(u64, usize) -> Sample) -> (SlotMap, Vec<Decision>) {
    let (mut node, mut decisions) = (Node::new(shards, 0), Vec::new());
    while node.now_ms < seconds * 1000 {
        node.now_ms += ROUND_MS;
        let Node { now_ms, active, .. } = node;
        let sample = Sample { now_ms, elapsed_ms: ROUND_MS, active, ..sample(now_ms / 1000, active) };
        if let Some(decision) = node.balancer.decide(&sample, &node.map, 1..=shards) {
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

#[test]
fn growth_is_not_judged_by_the_rate_of_other_requests() {
    let (_, decisions) = run_scenario(20, |second, active| {
        let keys = if second == 0 { 1.0 } else { 10.0 };
        let mut sample = saturated_sample(290e3 * active as f64 / keys, 3e-6 * keys, active);
        sample.total.keys = keys * sample.total.commands;
        sample
    });
    assert_eq!(decisions.iter().map(|decision| decision.active).collect::<Vec<_>>(), [3]);
}

/// Local clients take the same share of each of two CPUs.
#[test]
fn a_mostly_idle_cpu_is_taken_although_the_first_shard_shares_its_own() {
    for (share, changes) in [(0.25, 1), (0.5, 0)] {
        let (_, decisions) = run_scenario_on(2, 60, |_, active| {
            let mut sample = saturated_sample(29e3 * active as f64 * (1.0 - share), 33e-6, active);
            (sample.total.busy, sample.total.waited) = (active as f64 * (1.0 - share), active as f64 * share);
            Sample { processors: Some(2.0 * (1.0 - share)), ..sample }
        });
        assert_eq!(decisions.len(), changes);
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

/// Scripts on one key give way to scripts on two, from the same clients and at much the same rate. The pause in
/// the first load makes the node keep its shards through later lulls.
#[test]
fn a_load_that_begins_to_need_check_outs_returns_to_one_shard() {
    let (_, decisions) = run_scenario_on(2, 22, |second, active| {
        if (5..10).contains(&second) {
            return Sample::default();
        }
        let (check_outs, on_two_shards) = if second < 20 { (0.2, 200e3) } else { (1.2, 130e3) };
        let commands = if active == 1 { 160e3 } else { on_two_shards };
        let mut sample = saturated_sample(commands, 5e-6, active);
        sample.total.check_outs = check_outs * commands;
        Sample { processors: Some(2.0), ..sample }
    });
    assert_eq!(decisions.iter().map(|decision| decision.active).collect::<Vec<_>>(), [2, 1, 2, 1]);
}

#[test]
fn a_few_sampled_scripts_with_many_keys_are_no_new_load() {
    let mut window = Window::default();
    for scripts in [1, 1, 1, 0, 0, 0, 0, 2, 2, 2, 2, 0, 0, 0].repeat(3) {
        let mut sample = Sample { elapsed_ms: ROUND_MS, ..saturated_sample(100e3, 5e-6, 1) };
        sample.total.check_outs = f64::from(scripts) * 25e3;
        assert!(window.add(&sample).is_none_or(|load| !load.follows_step));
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

/// The figures of MULTI blocks on two CPUs that the clients share. The model expects no gain there.
#[test]
fn a_measured_gain_outweighs_the_model() {
    let (_, decisions) = run_scenario_on(2, 10, |_, active| {
        let (commands, busy, waited, queued) =
            if active == 1 { (1320e3, 0.78, 0.22, 0.0) } else { (1720e3, 1.32, 0.56, 20.0) };
        let work = LoadMetrics { commands, reads: commands / 40.0, executing: 0.6, ..LoadMetrics::default() };
        let total = LoadMetrics { busy, waited, queued, clients: 64.0, ..work };
        Sample { total, processors: Some(if active == 1 { 1.65 } else { 1.45 }), ..Sample::default() }
    });
    assert_eq!(decisions.iter().map(|decision| decision.active).collect::<Vec<_>>(), [2]);
}
