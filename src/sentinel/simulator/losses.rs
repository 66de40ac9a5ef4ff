//! Simulations in which no acknowledged write may be lost, with the leader dying at every step.

use super::node::FailoverSupport;
use super::world::World;
use super::{each_seed, settle};
use crate::keyspace::Rng;

/// Returns a group with some data, on a network fast enough that a healthy primary is never marked down.
fn calm_world(seed: u64, support: FailoverSupport) -> World {
    let mut world = World::new(&mut Rng::new(seed));
    world.delay_ms = world.delay_ms.min(5);
    world.nodes.iter_mut().for_each(|node| node.support = support);
    world.run_until(3_000);
    world
}

/// Runs a scenario repeatedly, killing the leader just before a different one of its commands each time. A last run
/// leaves the leader alive. The scenario returns the writes that must survive.
fn with_leader_dying_at_every_step(support: FailoverSupport, scenario: impl Fn(&mut World) -> Vec<u64>) {
    for step in 0.. {
        let seed = u64::from(step) + 1;
        let mut world = calm_world(seed, support);
        world.leader_dies_in = Some(step);
        let kept = scenario(&mut world);
        let has_died = world.leader_dies_in.take().is_none();
        let context = format!("{support:?}, leader dead at step {step}");
        settle(&mut world, &context);
        world.assert_has(&kept, &context);
        world.heal();
        settle(&mut world, &context);
        world.assert_has(&kept, &context);
        if !has_died {
            return assert!(step > 3, "the scenario has no failover\n{}", world.describe());
        }
    }
}

#[test]
fn a_hand_over_loses_nothing_whenever_its_leader_dies() {
    for support in FailoverSupport::ALL {
        with_leader_dying_at_every_step(support, |world| {
            (1..world.nodes.len()).for_each(|number| world.lag(number, 300));
            world.ask_for_failover(0, &[]);
            world.run_for(8_000);
            world.acknowledged.clone()
        });
    }
}

#[test]
fn a_hand_over_succeeds_on_every_kind_of_primary() {
    for support in FailoverSupport::ALL {
        let mut world = calm_world(1, support);
        // With `FailoverSupport::Ancient`, a primary that is demoted disconnects its replicas, and any writes that they
        // lack are lost.
        world.clients_write = support != FailoverSupport::Ancient;
        world.run_for(100);
        world.ask_for_failover(0, &[]);
        world.run_for(2_000);
        assert!(world.has_converged() && world.primary() != Some(0), "{support:?}\n{}", world.describe());
        world.assert_has(&world.acknowledged, "after the hand-over");
    }
}

#[test]
fn a_slow_hand_over_does_not_get_the_primary_marked_down() {
    for (seed, support) in (1..=8).zip([FailoverSupport::Failover, FailoverSupport::Pause].into_iter().cycle()) {
        let mut world = calm_world(seed, support);
        (1..world.nodes.len()).for_each(|number| world.lag(number, 10_000));
        world.run_for(100);
        world.ask_for_failover(0, &[]);
        world.run_for(6_000);
        assert_eq!((world.primary(), world.primary_downs), (Some(0), 0), "{support:?}\n{}", world.describe());
    }
}

#[test]
fn the_most_advanced_replica_takes_over_whenever_the_leader_dies() {
    with_leader_dying_at_every_step(FailoverSupport::Failover, |world| {
        (2..world.nodes.len()).for_each(|number| world.lag(number, 2_000));
        world.run_for(1_000);
        world.end_node(0);
        let replicated = world.nodes[1].data.clone();
        world.run_for(8_000);
        replicated
    });
}

#[test]
fn an_empty_restart_loses_no_replicated_write_whenever_the_leader_dies() {
    with_leader_dying_at_every_step(FailoverSupport::Failover, |world| {
        // Only the first replica refuses to sync from the empty primary, so the others soon lose their data.
        world.nodes[2..].iter_mut().for_each(|node| node.guards_data = false);
        world.sync_ms = 0;
        let replicated = world.nodes[1].data.clone();
        world.restart_empty(0);
        world.run_for(8_000);
        replicated
    });
}

/// Simulates Redis nodes, whose primary waits five seconds before it sends a snapshot. The failover must happen within
/// that time.
#[test]
fn replicas_that_would_copy_an_empty_primary_are_promoted_in_time() {
    for seed in 1..=5 {
        let mut world = calm_world(seed, FailoverSupport::Failover);
        world.nodes.iter_mut().for_each(|node| node.guards_data = false);
        world.sync_ms = 5_000;
        let replicated = world.nodes[1].data.clone();
        world.restart_empty(0);
        world.run_for(4_000);
        settle(&mut world, "no failover");
        world.assert_has(&replicated, "after the restart");
    }
}

#[test]
fn a_replica_that_is_loading_takes_over_when_it_has_finished() {
    let mut world = calm_world(1, FailoverSupport::Failover);
    (2..world.nodes.len()).for_each(|number| world.end_node(number));
    world.restart_empty(1);
    let mut snapshot = Vec::new();
    while !world.nodes[1].is_loading() {
        snapshot.clone_from(&world.nodes[0].data);
        world.run_for(10);
    }
    world.end_node(0);
    world.run_for(3_000);
    world.assert_has(&snapshot, "after the load");
}

#[test]
fn no_planned_operation_loses_an_acknowledged_write() {
    each_seed(4, run_planned_operations);
}

/// One Sentinel restores the primary after an abandoned hand-over, while another one still takes it for a replica.
#[test]
fn a_restored_primary_is_not_replaced_on_an_old_report() {
    run_planned_operations(37_327_249_090_755);
}

/// The primary stays healthy while replicas lag, restart and sync, leaders die, and failovers are requested from any
/// Sentinel at any time.
fn run_planned_operations(seed: u64) {
    let mut rng = Rng::new(seed);
    let mut world = calm_world(seed, FailoverSupport::ALL[rng.below(FailoverSupport::ALL.len())]);
    let (nodes, sentinels) = (world.nodes.len(), world.sentinels.len());
    for _ in 0..20 {
        let number = rng.below(nodes);
        let is_spare = world.can_restart_without_data_loss(number);
        match rng.below(12) {
            0..=3 => world.ask_for_failover(rng.below(sentinels), &[]),
            4 => world.ask_for_failover(rng.below(sentinels), &["COORDINATED"]),
            5 | 6 => world.lag(number, rng.below(5_000) as u64),
            7 if is_spare => world.restart_empty(number),
            8 if is_spare => world.end_node(number),
            9 => world.leader_dies_in = Some(rng.below(30) as u32),
            10 => world.restart_sentinel(rng.below(sentinels)),
            _ => world.heal(),
        }
        let longest_ms = [20, 200, 3_000][rng.below(3)];
        world.run_for(rng.below(longest_ms) as u64);
    }
    world.heal();
    // Let the last operation begin.
    world.run_for(1_000);
    settle(&mut world, "no agreement");
    world.assert_has(&world.acknowledged, "at the end");
}
