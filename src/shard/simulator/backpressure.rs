//! Tests of commands from another shard while writers wait for the log.

use super::shards::key;
use super::world::World;
use crate::base::write_waits::WaitReason;

fn hold_writers(world: &World, holds: bool) {
    world.with(1, |shard, _| {
        shard.env.shared.sequencer.set_room(if holds { 0 } else { usize::MAX });
        shard.gates.writers_wait = Some(WaitReason::Merge);
    });
}

#[test]
fn reads_overtake_only_the_writes_of_other_clients() {
    let mut world = World::new(2);
    let (there, writer, reader) = (key(1, "k"), world.connect(0), world.connect(0));
    hold_writers(&world, true);
    // The shard publishes its refusal of sequenced writes at the end of a tick.
    world.tick(1, || usize::MAX);
    for request in [format!("INCR {there}\nEXISTS {there}"), format!("EXISTS {there}")] {
        world.send(writer, &request);
        world.send(reader, &format!("EXISTS {there}"));
        world.settle();
        assert_eq!([writer, reader].map(|peer| world.replies(peer)), ["", ":0 "]);
    }
    hold_writers(&world, false);
    world.settle();
    assert_eq!(world.replies(writer), ":1 :1 :1 ");
    world.assert_idle(&[writer, reader]);
}

#[test]
fn no_write_of_a_killed_client_follows_the_kill() {
    let mut world = World::new(3);
    let (writer, operator) = (world.connect(0), world.connect(2));
    hold_writers(&world, true);
    world.send(writer, &format!("INCR {}", key(1, "k")));
    world.settle();
    world.send(operator, "CLIENT KILL TYPE normal");
    world.settle();
    assert_eq!(world.replies(operator), ":1 ");
    let at_reply = world.data();
    hold_writers(&world, false);
    world.settle();
    assert_eq!(world.data(), at_reply);
}

#[test]
fn an_empty_block_is_answered() {
    let mut world = World::new(2);
    let client = world.connect(0);
    world.send(client, &format!("WATCH {}\nMULTI", key(1, "k")));
    world.settle();
    hold_writers(&world, true);
    world.send(client, "EXEC");
    world.settle();
    hold_writers(&world, false);
    world.settle();
    assert_eq!(world.replies(client), "+OK +OK *0 ");
    world.assert_idle(&[client]);
}
