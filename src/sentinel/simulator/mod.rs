//! Deterministic simulation of the production Sentinel code over simulated nodes and a simulated network. Messages are
//! delayed, connections break, hosts are partitioned, clocks drift, disks fill up, and nodes and Sentinels restart.
//!
//! Every history checks that each epoch has one leader and one primary. After the faults end, all Sentinels must agree
//! on a primary that all nodes follow. That primary is then killed while a minority of the Sentinels is partitioned,
//! and the majority must replace it.
//!
//! Clients write throughout. [`losses`] has the histories in which no acknowledged write may be lost, and
//! [`false_hellos`] those in which an application poses as a Sentinel. In [`credulous`], some Sentinels believe it.
//!
//! `BASALT_SENTINEL_HISTORIES` (default 400) sets the number of histories. `BASALT_TEST_SEED` repeats one.

mod credulous;
mod false_hellos;
mod losses;
mod node;
mod replication;
mod world;

use crate::keyspace::Rng;
use node::FailoverSupport;
use world::{Host, World};

/// Duration of the fault phase, in simulated milliseconds.
const FAULT_PHASE_MS: u64 = 12_000;
/// Time allowed for recovery after the faults. It is long because a failed failover delays the next one by twice the
/// failover timeout.
const RECOVERY_MS: u64 = 60_000;

fn number(name: &str, default: u64) -> u64 {
    std::env::var(name).ok().and_then(|value| value.parse().ok()).unwrap_or(default)
}

fn run(seed: u64) {
    let mut rng = Rng::new(seed);
    run_faults(World::new(&mut rng), &mut rng);
}

fn run_faults(mut world: World, rng: &mut Rng) {
    world.nodes.iter_mut().for_each(|node| node.support = FailoverSupport::ALL[rng.below(FailoverSupport::ALL.len())]);
    // Let the Sentinels discover each other first.
    world.run_for(3_000);
    let mut at_ms = world.now_ms();
    let end_ms = at_ms + FAULT_PHASE_MS;
    while at_ms < end_ms {
        at_ms += rng.below(3_000) as u64;
        world.run_until(at_ms);
        inject_fault(&mut world, rng);
    }
    world.heal();
    settle(&mut world, "no agreement after the trouble");

    let sentinels = world.sentinels.len();
    (0..rng.below(sentinels.div_ceil(2))).for_each(|number| world.partition_host(Host::Sentinel(number)));
    world.end_node(world.primary().expect("the group has converged"));
    settle(&mut world, "no failover by the majority");
}

fn settle(world: &mut World, failure: &str) {
    let limit_ms = world.now_ms() + RECOVERY_MS;
    while !world.has_converged() {
        assert!(world.now_ms() < limit_ms, "{failure}\n{}", world.describe());
        let next_ms = world.now_ms() + 100;
        world.run_until(next_ms);
    }
}

/// Injects or repairs a random fault.
fn inject_fault(world: &mut World, rng: &mut Rng) {
    let (nodes, sentinels) = (world.nodes.len(), world.sentinels.len());
    match rng.below(16) {
        0..=2 => world.end_node(world.primary().unwrap_or(0)),
        3 => world.end_node(rng.below(nodes)),
        4 | 5 => world.start_node(rng.below(nodes)),
        6 => world.restart_sentinel(rng.below(sentinels)),
        7 => {
            let host =
                if rng.below(2) == 0 { Host::Node(rng.below(nodes)) } else { Host::Sentinel(rng.below(sentinels)) };
            world.partition_host(host);
        }
        8 => world.end_partitions(),
        9 => world.fill_disk(rng.below(sentinels)),
        10 => world.restart_empty(rng.below(nodes)),
        11 => world.lag(rng.below(nodes), rng.below(5_000) as u64),
        12 => world.leader_dies_in = Some(rng.below(30) as u32),
        13 => world.ask_for_failover(rng.below(sentinels), &["FORCE"]),
        _ => world.ask_for_failover(rng.below(sentinels), &[]),
    }
}

#[test]
fn there_is_one_primary_whatever_happens() {
    each_seed(1, run);
}

/// Calls `run` once per seed. The number of seeds is the configured number of histories divided by `share`.
fn each_seed(share: u64, run: fn(u64)) {
    if let Ok(seed) = std::env::var("BASALT_TEST_SEED") {
        return run(seed.parse().expect("a number"));
    }
    let first = crate::base::random::random_u64() >> 16;
    for seed in first..first + number("BASALT_SENTINEL_HISTORIES", 400) / share {
        if let Err(panicked) = std::panic::catch_unwind(|| run(seed)) {
            eprintln!("BASALT_TEST_SEED={seed}");
            std::panic::resume_unwind(panicked);
        }
    }
}

/// If a connection lost data, each later reply would be matched to the wrong command.
#[test]
fn a_connection_that_outlasts_a_partition_loses_nothing() {
    let mut world = World::new(&mut Rng::new(1));
    world.run_until(3_000);
    world.partition_host(Host::Node(0));
    world.run_until(3_800);
    let unanswered = world.max_pending();
    world.end_partitions();
    world.run_until(6_000);
    assert!(world.max_pending() < unanswered);
}

#[test]
fn the_only_running_node_is_promoted_if_it_replicates_a_dead_node() {
    for seed in 1..=5 {
        let mut world = World::new(&mut Rng::new(seed));
        world.run_until(3_000);
        (1..world.nodes.len()).for_each(|number| world.end_node(number));
        let dead = world.nodes[1].address.clone();
        world.nodes[0].follow(Some(dead));
        settle(&mut world, "no primary");
    }
}
