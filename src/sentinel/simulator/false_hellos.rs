//! Histories in which an application publishes false hello messages on the nodes, and the duration of failovers.

use super::world::{FALSE_EPOCH, GROUP, Host, STRANGER, World, address_of};
use super::{each_seed, number, run_faults, settle};
use crate::keyspace::Rng;
use crate::sentinel::address::Address;
use crate::sentinel::hello::Hello;

/// Returns a hello that mixes real and invented addresses, IDs and epochs.
pub(super) fn forge(rng: &mut Rng, nodes: usize, sentinels: usize) -> Hello {
    let mut address = |real: fn(usize) -> Host, count: usize| match rng.below(3) {
        0 => Address::new(STRANGER, 1 + rng.below(4) as u16),
        _ => address_of(real(rng.below(count))),
    };
    let sentinel = address(Host::Sentinel, sentinels);
    let primary = address(Host::Node, nodes);
    let epoch = [0, 1, 5, FALSE_EPOCH, 1 << 60][rng.below(5)];
    let run_id = format!("{:040}", rng.below(2 * sentinels));
    Hello { sentinel, run_id, epoch, group: GROUP.to_owned(), primary, config_epoch: epoch }
}

/// Returns a world with false hellos from the start. Half of these worlds have `sentinel peers`.
fn deceived(rng: &mut Rng) -> World {
    let mut world = World::new(rng);
    world.has_false_hellos = true;
    if rng.below(2) == 0 {
        world.list_peers();
    }
    world.run_until(8_000);
    world
}

#[test]
fn there_is_one_primary_despite_faults_and_false_hellos() {
    each_seed(4, |seed| {
        let mut rng = Rng::new(seed);
        run_faults(deceived(&mut rng), &mut rng);
    });
}

#[test]
fn no_client_is_sent_to_a_replica_or_to_a_returned_primary() {
    each_seed(8, |seed| {
        let mut world = deceived(&mut Rng::new(seed));
        world.delay_ms = 1;
        world.run_for(3_000);
        settle(&mut world, "no agreement");
        let old = world.primary().expect("the group has converged");
        world.end_node(old);
        settle(&mut world, "no failover");
        world.run_for(3_000);
        world.required_primary = world.primary();
        world.start_node(old);
        world.run_for(10_000);
    });
}

/// NAT without `announce-ip` has this effect.
#[test]
fn a_sentinel_that_accepts_no_connections_finds_its_peers_and_follows_a_failover() {
    for seed in 0..20 {
        let mut world = World::new(&mut Rng::new(seed));
        world.delay_ms = 1;
        world.has_false_hellos = true;
        world.unreachable = Some(Host::Sentinel(0));
        world.run_until(8_000);
        assert_eq!(world.voters(0), world.sentinels.len());
        match seed % 3 {
            0 => world.end_node(0),
            1 => world.ask_for_failover(1, &[]),
            _ => world.ask_for_failover(1, &["FORCE"]),
        }
        settle(&mut world, "no agreement");
        assert_ne!(world.primary(), Some(0));
    }
}

/// Prints the simulated time from the primary's death until all Sentinels name its successor. The seeds are fixed, so
/// that the figures of two versions can be compared.
#[test]
#[ignore = "a measurement"]
fn failover_times() {
    for (case, has_false_hellos, unreachable) in
        [("plain", false, None), ("one unreachable", false, Some(Host::Sentinel(0))), ("false hellos", true, None)]
    {
        let measure = |seed| {
            let mut rng = Rng::new(seed);
            let mut world = World::new(&mut rng);
            world.has_false_hellos = has_false_hellos;
            world.unreachable = unreachable;
            world.run_until(6_000 + rng.below(2_000) as u64);
            world.end_node(world.primary().unwrap_or(0));
            let elapsed_ms = (1..super::RECOVERY_MS).find(|_| {
                world.run_for(1);
                world.do_all_name_the_primary()
            });
            elapsed_ms.unwrap_or(super::RECOVERY_MS)
        };
        let mut times: Vec<u64> = (0..number("BASALT_SENTINEL_HISTORIES", 400)).map(measure).collect();
        times.sort_unstable();
        let [p50, p90, p99] = [50, 90, 99].map(|percent| times[times.len() * percent / 100]);
        println!("{case}: p50 {p50} ms, p90 {p90} ms, p99 {p99} ms");
    }
}
