//! Histories with Sentinels that believe a false hello and repeat it, as those of Redis and Valkey do.

use super::world::{Host, STRANGER, World, address_of};
use super::{each_seed, run_faults, settle};
use crate::keyspace::Rng;
use crate::sentinel::address::Address;

fn calm_world(rng: &mut Rng) -> World {
    let mut world = World::new(rng);
    world.delay_ms = 1;
    world.run_until(11_000 + rng.below(2_000) as u64);
    world
}

/// Kills the primary, and asserts that no Sentinel waits out twice the failover timeout before it is replaced.
fn assert_prompt_failover(world: &mut World) {
    world.end_node(0);
    world.run_for(4_000);
    assert!(world.do_all_name_the_primary(), "no failover\n{}", world.describe());
}

#[test]
fn peers_that_name_a_replica_are_corrected_and_not_followed() {
    each_seed(8, |seed| {
        let mut rng = Rng::new(seed);
        let mut world = calm_world(&mut rng);
        let deceived = 1 + rng.below(world.sentinels.len() / 2);
        world.deceive(0..deceived, &address_of(Host::Node(1)));
        for _ in 0..3_000 {
            world.run_for(10);
            let is_right = |number| world.named_by(number) == Some(Host::Node(0));
            assert!((deceived..world.sentinels.len()).all(is_right), "a false primary\n{}", world.describe());
            if world.has_converged() {
                break;
            }
        }
        assert!(world.has_converged(), "no correction\n{}", world.describe());
        assert_prompt_failover(&mut world);
    });
}

#[test]
fn a_deceived_minority_does_not_delay_a_failover() {
    each_seed(4, |seed| {
        let mut rng = Rng::new(seed);
        let mut world = calm_world(&mut rng);
        let named = if rng.below(2) == 0 { address_of(Host::Node(1)) } else { Address::new(STRANGER, 1) };
        world.deceive(0..1, &named);
        world.run_for(rng.below(500) as u64);
        assert_prompt_failover(&mut world);
    });
}

#[test]
fn there_is_one_primary_however_many_peers_are_deceived() {
    each_seed(4, |seed| {
        let mut rng = Rng::new(seed);
        let mut world = World::new(&mut rng);
        world.run_until(11_000);
        world.deceive(0..1 + rng.below(world.sentinels.len()), &address_of(Host::Node(1)));
        world.run_for(rng.below(1_000) as u64);
        match rng.below(3) {
            0 => world.end_node(0),
            1 => world.ask_for_failover(world.sentinels.len() - 1, &[]),
            _ => {}
        }
        settle(&mut world, "a lasting split");
        run_faults(world, &mut rng);
    });
}
