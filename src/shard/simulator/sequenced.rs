//! Tests of sequenced commands whose surroundings change between the steps of their bundle.

use super::shards::key;
use super::world::World;
use crate::shard::limits::BUNDLES_IN_FLIGHT;

/// The MSET is gathered while no client caches a key, and a client begins to cache one before the MSET has a place.
#[test]
fn an_invalidation_precedes_the_other_effects_of_an_mset() {
    let mut world = World::new(3);
    let [early, cached] = [0, 2].map(|shard| {
        let is_on_shard = |name: &String| world.with(0, |own, _| own.env.slots.shard_of_key(name.as_bytes())) == shard;
        (0..).map(|n| format!("k{n}")).find(is_on_shard).expect("there are enough")
    });
    let (tracker, writer) = (world.connect(0), world.connect(1));
    world.send(tracker, "HELLO 3\nCLIENT TRACKING ON");
    world.settle();
    world.send(writer, &format!("MSET {early} new {cached} new"));
    world.send(tracker, &format!("GET {cached}"));
    for core in [0, 2, 0, 1] {
        world.tick(core, || usize::MAX);
    }
    assert!(world.replies(tracker).ends_with("_ "));
    world.send(tracker, &format!("GET {early}"));
    world.tick(0, || usize::MAX);
    world.settle();
    let output = world.replies(tracker);
    let before_new_value = output.split("new").next().unwrap_or_default();
    assert!(before_new_value.contains("invalidate"), "{output}");
    world.assert_idle(&[tracker, writer]);
}

/// A client's diverted commands wait for a lock that a block holds, and the client disconnects.
#[test]
fn diverted_commands_of_a_disconnected_client_release_their_locks() {
    let mut world = World::new(2);
    let (here, there) = (key(0, "k"), key(1, "k"));
    let (writer, holder) = (world.connect(0), world.connect(1));
    world.send(writer, &format!("MSET {here} 1 {there} 1\nAPPEND {there} 2\nMULTI\nAPPEND {here} 2\nEXEC"));
    world.send(holder, &format!("MULTI\nSET {there} 0\nSET {here} 0\nCONFIG GET maxmemory\nEXEC"));
    world.tick(1, || usize::MAX);
    world.tick(0, || usize::MAX);
    assert_eq!(world.with(0, |shard, _| shard.metrics.stats.counters.bundles_diverted), 1);
    world.hang_up(writer);
    world.settle();
    world.replies(holder);
    world.send(holder, &format!("MGET {here} {there}"));
    world.settle();
    assert_eq!(world.replies(holder), "*2 $2 12 $2 12 ");
    world.assert_idle(&[holder]);
    assert_eq!(world.data(), world.data_of_replica(), "{}", world.log_as_text());
}

/// A shard that gathers more bundles than it may have in flight runs its further commands with locks.
#[test]
fn bundles_in_flight_are_bounded() {
    let mut world = World::new(2);
    let (here, there) = (key(0, "k"), key(1, "k"));
    let clients: Vec<_> = (0..BUNDLES_IN_FLIGHT + 10).map(|_| world.connect(0)).collect();
    for client in &clients {
        world.send(*client, &format!("MULTI\nINCR {here}\nINCR {there}\nEXEC"));
        world.tick(0, || 0);
    }
    assert_eq!(world.with(0, |shard, _| shard.metrics.stats.counters.bundles), BUNDLES_IN_FLIGHT as u64);
    world.settle();
    for (count, client) in (1..).zip(&clients) {
        assert_eq!(world.replies(*client), format!("+OK +QUEUED +QUEUED *2 :{count} :{count} "));
    }
    world.assert_idle(&clients);
    assert_eq!(world.data(), world.data_of_replica());
}
