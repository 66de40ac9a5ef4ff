//! Scripted cluster scenarios, with limits in simulated time.

use super::world::World;
use crate::cluster::Event;
use crate::slots::CoreEndpoint;

const TIMEOUT_MS: u64 = 2000;
const OK: &str = "+OK\r\n";

fn cluster(seed: u64, nodes: usize, shards: usize) -> World {
    let mut world = World::new(seed, TIMEOUT_MS);
    world.populate(nodes, shards);
    world
}

fn serves(world: &World, host: usize) -> bool {
    world.machine(host).myself().is_voter() && world.machine(host).state.is_ok
}

/// Forms three shards by commands, with host names in CLUSTER MEET and with colliding epochs.
fn form_cluster_by_commands(nodes: usize) -> World {
    let mut world = World::new(1, TIMEOUT_MS);
    for _ in 0..nodes {
        let host = world.add_host();
        world.start(host);
        assert_eq!(world.command(host, &format!("meet host-{} 6379", host / 2)), OK);
    }
    for (host, range) in ["0 99", "100 9999", "10000 16383"].into_iter().enumerate() {
        assert_eq!(world.command(host, &format!("addslotsrange {range}")), OK);
    }
    assert!(world.converge(10) < 1500);
    for host in 3..nodes {
        assert_eq!(world.command(host, &format!("replicate {}", world.id(host % 3))), OK);
    }
    assert!(world.converge(10) < 100);
    world.run(100);
    world
}

#[test]
fn the_best_replica_serves_soon_after_the_failure_is_detected() {
    for seed in 0..10 {
        let mut world = World::new(seed, TIMEOUT_MS);
        let (refused_after_ms, bound_ms) = [(0, TIMEOUT_MS + 100), (100, 200)][seed as usize % 2];
        world.config.cluster_refused_after = refused_after_ms;
        world.populate(9, 3);
        world.run(seed * 70);
        world.set_offset(6, 2);
        world.kill(0);
        assert!(world.run_until(5, |world| serves(world, 6)) <= bound_ms, "seed {seed}");
        world.start(0);
        world.converge(10);
        assert_eq!(world.machine(6).myself().replicas.len(), 2);
    }
}

#[test]
fn simultaneous_elections_do_not_wait_for_a_timeout() {
    for seed in 0..5 {
        let mut world = cluster(seed, 14, 7);
        (0..3).for_each(|host| world.kill(host));
        assert!(
            world.run_until(10, |world| (7..10).all(|host| serves(world, host))) <= TIMEOUT_MS + 500,
            "seed {seed}"
        );
    }
}

#[test]
fn rival_replicas_never_win_the_same_epoch() {
    for seed in 0..10 {
        let mut world = cluster(seed, 9, 3);
        world.loss_percent = 30;
        for host in [3, 6] {
            assert_eq!(world.command(host, "failover force"), OK);
        }
        world.run_until(10, |world| serves(world, 3) || serves(world, 6));
        super::recover(&mut world);
    }
}

#[test]
fn votes_are_sent_only_after_they_are_saved() {
    let mut world = cluster(1, 6, 3);
    world.max_save_ms = 1000;
    world.command(3, "failover force");
    world.run_until(1, |world| serves(world, 3));
    assert!(world.hosts.iter().filter(|host| host.disk.as_ref().unwrap().contains("lastVoteEpoch 4")).count() >= 2);
}

#[test]
fn a_minority_stops_serving_and_elects_no_primary() {
    let mut world = cluster(1, 6, 3);
    world.update_hosts(|index, host| host.side = usize::from(index == 0 || index == 4));
    assert!(world.run_until(10, |world| !serves(world, 0)) <= TIMEOUT_MS + 50);
    world.run(10 * TIMEOUT_MS);
    assert!(serves(&world, 3) && world.machine(4).myself().is_replica());
    world.update_hosts(|_, host| host.side = 0);
    world.run_until(1, |world| {
        assert!(!serves(world, 0));
        world.machine(0).myself().is_replica()
    });
    world.converge(10);
}

#[test]
fn the_end_of_a_partition_without_a_majority_causes_no_failover() {
    for seed in 0..10 {
        let mut world = cluster(seed, 6, 3);
        world.update_hosts(|index, host| host.side = (index + index / 3) % 3);
        world.run(2 * TIMEOUT_MS + 150 * seed);
        super::recover(&mut world);
        assert!(world.running().all(|machine| machine.current_epoch == 3), "seed {seed}");
    }
}

#[test]
fn a_primary_shuts_down_only_when_its_replica_has_all_writes() {
    let mut world = cluster(1, 6, 3);
    world.set_offset(0, 50);
    world.send_event(0, Event::Leave);
    world.run(1000);
    assert!(world.hosts[0].are_writes_paused && !world.hosts[0].may_leave && !serves(&world, 3));
    world.set_offset(3, 50);
    assert!(world.run_until(1, |world| world.hosts[0].may_leave) < 50);
    assert!(serves(&world, 3) && !world.hosts[0].are_writes_paused);
}

#[test]
fn a_persistent_primary_hands_over_only_to_a_persistent_replica() {
    let mut world = cluster(1, 9, 3);
    let mut volatile = world.config.clone();
    volatile.save.0.clear();
    let turn_off_saving = |world: &mut World, host: usize| {
        let machine = world.hosts[host].machine.as_mut().unwrap();
        machine.configure(&volatile, machine.now());
        world.send_event(host, Event::Woken);
        world.run(10);
    };
    turn_off_saving(&mut world, 6);
    assert!(world.machine(0).has_durable_successor());
    world.send_event(0, Event::Leave);
    world.run_until(1, |world| serves(world, 3));

    turn_off_saving(&mut world, 0);
    assert!(!world.machine(3).has_durable_successor());
    turn_off_saving(&mut world, 3);
    assert!(world.machine(3).has_durable_successor());
}

#[test]
fn a_primary_that_was_replaced_during_a_stall_or_its_load_does_not_serve() {
    for is_loading in [false, true] {
        let mut world = cluster(1, 6, 3);
        if is_loading {
            // Without replicas in its nodes.conf, the node does not mistake the load for a stall.
            let replica = world.id(3).to_string();
            world.kill(0);
            let lines = world.hosts[0].disk.as_ref().unwrap().lines().filter(|line| !line.starts_with(&replica));
            world.hosts[0].disk = Some(lines.map(|line| format!("{line}\n")).collect());
            world.start(0);
        }
        world.update_hosts(|index, host| (host.is_stalled, host.side) = (index == 0, usize::from(index == 0)));
        world.run(3 * TIMEOUT_MS);
        assert!(serves(&world, 3));
        let no_slots = Default::default();
        world.send_event(0, if is_loading { Event::Loaded(&no_slots) } else { Event::Woken });
        assert!(!serves(&world, 0), "loading: {is_loading}");
    }
}

#[test]
fn a_promotion_that_was_not_saved_is_recovered() {
    let mut world = cluster(1, 6, 3);
    let before = world.hosts[3].disk.clone();
    world.command(3, "failover");
    world.run(100);
    world.kill(3);
    world.hosts[3].disk = before;
    world.start(3);
    world.converge(10);
    assert!(serves(&world, 3));
}

#[test]
fn nodes_reconnect_by_meet_host_names_when_all_addresses_change() {
    // The hosts first move to each other's addresses, and in the second run to unused addresses.
    for shift in [1, 100] {
        let mut world = form_cluster_by_commands(12);
        (0..12).for_each(|host| world.kill(host));
        world.update_hosts(|_, host| host.address += shift);
        assert!(super::recover(&mut world) < 5 * TIMEOUT_MS);
    }
}

#[test]
fn a_spare_replica_migrates_to_an_orphan() {
    let mut world = cluster(1, 7, 3);
    world.kill(4);
    world.run(10 * TIMEOUT_MS);
    assert_eq!([0, 1, 2].map(|host| world.machine(host).myself().replicas.len()), [1, 2, 1]);
}

#[test]
fn a_forgotten_node_stays_forgotten_everywhere() {
    let mut world = cluster(1, 6, 3);
    assert_eq!(world.command(0, &format!("forget {}", world.id(5))), OK);
    world.run(70_000);
    assert!((0..5).all(|host| world.machine(host).table.len() == 5));
}

#[test]
fn an_open_slot_survives_failovers_at_both_ends() {
    let mut world = cluster(1, 6, 3);
    assert_eq!(world.command(1, &format!("setslot 7 importing {}", world.id(0))), OK);
    assert_eq!(world.command(0, &format!("setslot 7 migrating {}", world.id(1))), OK);
    for host in [3, 4] {
        world.command(host, "failover");
        world.run(100);
    }
    assert!(world.command(3, "nodes").contains(&format!("[7->-{}]", world.id(4))));
    assert!(world.command(4, "nodes").contains(&format!("[7-<-{}]", world.id(3))));
    assert_eq!(world.command(4, &format!("setslot 7 node {}", world.id(4))), OK);
    assert!(world.converge(10) < 50);
    assert!(world.running().all(|machine| machine.open_slots.is_empty()));
}

#[test]
fn the_cluster_stays_up_while_a_shard_loses_its_last_slots() {
    for seed in 0..10 {
        let mut world = cluster(seed, 6, 3);
        world.loss_percent = 10;
        world.send_event(1, Event::ClaimSlots(&world.machine(0).myself().slots.iter().collect()));
        world.run_until(1, |world| {
            assert!(world.running().all(|machine| machine.state.is_ok), "seed {seed}");
            world.running().all(|machine| machine.table.voters().len() == 2)
                && world.machine(1).myself().replicas.len() == 3
        });
    }
}

#[test]
fn other_nodes_report_the_per_shard_endpoints() {
    let mut world = cluster(1, 3, 3);
    let cores = [(7000, 0..100), (7001, 100..9000), (7002, 9000..16384)];
    world.send_event(0, Event::Cores(cores.map(|(port, slots)| CoreEndpoint { port, slots }).into()));
    world.run(10);
    let slots = world.command(1, "slots").replace("\r\n", " ");
    assert!(slots.starts_with("*4 *3 :0 :99 *4 $8 10.0.0.1 :7000 "), "{slots}");
    assert!(slots.contains("*3 :100 :5460 *4 $8 10.0.0.1 :7001 "), "{slots}");
    assert_eq!(world.command(0, "shards"), world.command(2, "shards"));
}
