//! Simulations of a primary that restarts without its data, too quickly to be marked as failed.

use super::world::World;

const TIMEOUT_MS: u64 = 2000;

/// Builds a cluster and returns host 0's two replicas. The second has more data.
fn cluster(seed: u64, shards: usize) -> (World, [usize; 2]) {
    let mut world = World::new(seed, TIMEOUT_MS);
    world.populate(3 * shards, shards);
    let replicas = [shards, 2 * shards];
    world.set_offset(replicas[0], 40);
    world.set_offset(replicas[1], 50);
    (world, replicas)
}

fn follows(world: &World, replica: usize, primary: usize) -> bool {
    let machine = world.machine(replica);
    machine.myself().primary().is_some_and(|key| machine.table[key].id == world.id(primary))
}

#[test]
fn the_best_replica_takes_over_in_one_election() {
    for (seed, shards) in (0..6).zip([1, 3].into_iter().cycle()) {
        let (mut world, [other, best]) = cluster(seed, shards);
        let epoch = world.machine(best).current_epoch;
        world.restart_empty(0);
        world.converge(10);
        world.run(3 * TIMEOUT_MS);
        assert!(follows(&world, 0, best) && follows(&world, other, best), "seed {seed}");
        assert_eq!(world.machine(best).current_epoch, epoch + 1, "seed {seed}");
    }
}

/// No matter at which step the better replica dies during its election, the slots end up with a replica that has data.
#[test]
fn another_replica_takes_over_if_the_candidate_dies_at_any_step() {
    for after_ms in (0..40).chain((40..400).step_by(20)) {
        let (mut world, [other, best]) = cluster(after_ms, 3);
        world.restart_empty(0);
        world.run(after_ms);
        world.kill(best);
        world.run(5 * TIMEOUT_MS);
        world.converge(10);
        assert!(world.machine(other).myself().is_voter() && follows(&world, 0, other), "after {after_ms} ms");
    }
}

#[test]
fn a_replica_that_may_not_fail_over_waits_for_a_command() {
    let mut world = World::new(1, TIMEOUT_MS);
    world.config.cluster_replica_no_failover = true;
    world.populate(9, 3);
    world.restart_empty(0);
    world.run(5 * TIMEOUT_MS);
    assert!(world.hosts[3].refuses_primary && world.machine(0).myself().is_voter());
    world.command(3, &format!("replicate {}", world.id(0)));
    assert!(!world.hosts[3].refuses_primary && world.hosts[6].refuses_primary);
    world.command(6, "failover force");
    world.converge(10);
    assert!(follows(&world, 0, 6));
}
