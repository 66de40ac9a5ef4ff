//! Tests of blocked readers of one stream on several shards.

use super::shards::key;
use super::world::{Peer, World};

#[test]
fn all_readers_on_a_shard_are_served_in_one_visit() {
    let mut world = World::new(2);
    let stream = key(0, "s");
    world.send(world.connect(0), &format!("XGROUP CREATE {stream} g $ MKSTREAM"));
    let peers: Vec<Peer> = (0..200).map(|n| world.connect(n % 2)).collect();
    let (consumers, readers) = peers.split_at(2);
    for consumer in consumers {
        world.send(*consumer, &format!("XREADGROUP GROUP g c BLOCK 0 STREAMS {stream} >"));
        world.settle();
    }
    readers.iter().for_each(|reader| world.send(*reader, &format!("XREAD BLOCK 0 STREAMS {stream} $")));
    world.settle();
    world.send(world.connect(0), &format!("XADD {stream} 1-1 f v"));
    let is_locked = |world: &World| world.with(0, |shard, _| !shard.transactions.lock_table().is_idle());
    let mut round_trips = 0;
    while is_locked(&world) {
        world.tick(1, || usize::MAX);
        world.tick(0, || usize::MAX);
        round_trips += 1;
    }
    assert!(round_trips <= 2, "the key was locked for {round_trips} round trips");
    assert!(readers.iter().all(|reader| world.replies(*reader).contains("$3 1-1 ")));
    assert!(world.replies(consumers[0]).contains("$3 1-1 ") && world.replies(consumers[1]).is_empty());
    world.assert_idle(&peers);
}
