//! Tests when a change of subscriptions takes effect for publishers on another shard.

use super::world::{Peer, World};
use crate::shard::limits::ANNOUNCEMENT_BYTES;

/// Returns a node with a subscriber to `a` on one shard, and a publisher on the other.
fn world() -> (World, Peer, Peer) {
    let world = World::new(2);
    let (subscriber, publisher) = (world.connect(0), world.connect(1));
    world.send(subscriber, "SUBSCRIBE a");
    assert_eq!(world.replies(subscriber), "*3 $9 subscribe $1 a :1 ");
    (world, subscriber, publisher)
}

#[test]
fn a_change_counts_on_every_shard_without_a_round_trip() {
    let script = "EVAL \"return redis.call('PUBLISH', 'a', 'm')\" 0";
    for count in ["PUBLISH a m", "MULTI\nPUBLISH a m\nEXEC", script, "PUBSUB NUMSUB a"] {
        let (mut world, subscriber, publisher) = world();
        world.send(publisher, count);
        world.settle();
        assert!(world.replies(publisher).ends_with(":1 "), "{count}");
        world.send(subscriber, "UNSUBSCRIBE");
        assert!(world.replies(subscriber).ends_with("unsubscribe $1 a :0 "));
        world.send(publisher, count);
        assert!(world.replies(publisher).ends_with(":0 "), "{count}");
    }
}

#[test]
fn an_acknowledged_message_reaches_the_subscribers_of_its_time() {
    let (mut world, leaving, publisher) = world();
    let joining = world.connect(0);
    world.send(publisher, "MULTI\nPUBLISH a m\nEXEC");
    assert!(world.replies(publisher).ends_with(":1 "));
    world.send(leaving, "UNSUBSCRIBE");
    world.send(joining, "SUBSCRIBE a");
    world.settle();
    assert_eq!(world.replies(leaving), "*3 $7 message $1 a $1 m *3 $11 unsubscribe $1 a :0 ");
    assert_eq!(world.replies(joining), "*3 $9 subscribe $1 a :1 ");
}

#[test]
fn subscribers_wait_for_a_shard_whose_inbox_is_full() {
    let (mut world, subscriber, _) = world();
    let name = "n".repeat(ANNOUNCEMENT_BYTES / 2);
    world.send(subscriber, &format!("SUBSCRIBE {name}\nUNSUBSCRIBE {name}\nSUBSCRIBE b"));
    assert_eq!(world.answer(subscriber), None);
    world.settle();
    world.send(subscriber, "SUBSCRIBE c");
    assert!(world.replies(subscriber).ends_with("c :3 "));
}
