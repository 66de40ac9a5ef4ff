//! Tests of expiry for keys that clients write on a writable replica.

use super::shards::key;
use super::world::World;
use crate::shard::{Shard, ShardIo};

fn on_all(world: &World, f: impl Fn(&mut Shard, &mut ShardIo)) {
    (0..2).for_each(|core| world.with(core, &f));
}

fn writable_replica() -> World {
    let world = World::new(2);
    on_all(&world, |shard, io| {
        let mut config = (*shard.env.config).clone();
        config.replica_read_only = false;
        shard.set_config(config.into());
        shard.become_replica(io);
        shard.set_link_up(true);
    });
    world
}

fn tracked_expiry_count(world: &World) -> usize {
    (0..2).map(|core| world.with(core, |shard, _| shard.data.own_expiries().len())).sum()
}

#[test]
fn keys_written_on_a_replica_expire_after_swapdb() {
    let mut world = writable_replica();
    let client = world.connect(0);
    let write = |world: &mut World| {
        world.send(client, &format!("SET {} v PX 5\nSET {} v PX 5", key(0, "k"), key(1, "k")));
        world.settle();
        assert_eq!(tracked_expiry_count(world), 2);
    };
    write(&mut world);
    world.send(client, "SWAPDB 0 1");
    world.settle();
    world.now_ms += 10;
    (0..2).for_each(|core| world.expire(core));
    assert!(world.data().is_empty());
    write(&mut world);
    world.send(client, "FLUSHALL ASYNC");
    world.settle();
    assert_eq!(tracked_expiry_count(&world), 0);
}

#[test]
fn a_replica_expires_the_keys_that_its_clients_wrote() {
    let mut world = writable_replica();
    let (here, there) = (|name: &str| key(0, name), |name: &str| key(1, name));
    // Only the primary may expire these keys.
    let of_primary = [here("p"), there("p"), there("late")];
    let stream: String = of_primary.iter().map(|key| format!("SET {key} v PX 5\r\n")).collect();
    world.with(0, |shard, io| shard.apply(io, stream.as_bytes()));
    world.settle();
    let client = world.connect(0);
    world.send(client, &format!("SET {} v PX 5\nSET {} v PX 5\nSET {} v PX 5", here("a"), there("a"), there("late")));
    world.send(client, &format!("SET {} v PX 5\nRENAME {} {}", here("b"), here("b"), there("b")));
    world.send(client, &format!("MULTI\nSET {} v PX 5\nSET {} v PX 5\nEXEC", here("c"), there("c")));
    world.send(client, &format!("SET {} v PX 5\nPERSIST {}", here("stays"), here("stays")));
    world.settle();
    // The primary's later write takes precedence.
    world.with(0, |shard, io| shard.apply(io, format!("SET {} v PX 6\r\n", there("late")).as_bytes()));
    world.settle();
    assert_eq!(world.data().len(), 9);
    world.now_ms += 10;
    (0..2).for_each(|core| world.expire(core));
    world.settle();
    let mut left: Vec<String> = world.data().into_keys().map(|(_, key)| key).collect();
    left.sort();
    let mut expected = [&of_primary[..], &[here("stays")]].concat();
    expected.sort();
    assert_eq!(left, expected);
    assert_eq!(world.log_as_text(), "", "the removals are not propagated");
    assert_eq!(tracked_expiry_count(&world), 0);
    world.send(client, &format!("SET {} v PX 5\nEXPIRE {} 1", here("a"), here("a")));
    world.settle();
    assert_eq!(tracked_expiry_count(&world), 1);
    on_all(&world, |shard, io| shard.become_primary(io, false));
    assert_eq!(tracked_expiry_count(&world), 0, "a primary tracks no own expiries");
}
