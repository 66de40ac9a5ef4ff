//! Tests when a change of subscriptions takes effect for publishers on another shard.

use super::world::{Peer, World};
use crate::shard::limits::BATCH_COMMANDS;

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
fn subscribers_do_not_wait_for_a_busy_shard() {
    let (world, subscriber, _) = world();
    let name = "n".repeat(30_000);
    for _ in 0..4 {
        world.send(subscriber, &format!("SUBSCRIBE {name}\nUNSUBSCRIBE {name}"));
        assert!(world.replies(subscriber).ends_with("n :1 "));
    }
}

#[test]
fn an_acknowledged_message_precedes_the_reply_to_reset_or_quit() {
    for (command, reply) in [("RESET", "+RESET"), ("QUIT", "+OK")] {
        let (mut world, subscriber, publisher) = world();
        world.send(publisher, "MULTI\nPUBLISH a m\nEXEC");
        assert!(world.replies(publisher).ends_with(":1 "));
        world.send(subscriber, command);
        world.settle();
        assert_eq!(world.replies(subscriber), format!("*3 $7 message $1 a $1 m {reply} "));
    }
}

#[test]
fn a_subscriber_is_not_counted_after_quit() {
    let (world, subscriber, _) = world();
    let publisher = world.connect(subscriber.core);
    world.send(subscriber, "QUIT");
    world.send(publisher, "PUBLISH a m");
    assert_eq!(world.replies(publisher), ":0 ");
}

/// Messages arrive one at a time, and a client of either shard subscribes after each number of steps.
#[test]
fn a_new_subscriber_gets_all_messages_of_a_block_or_script_or_none() {
    let script = |body: &str| format!("EVAL \"{body}\" 0");
    let (publish, many) = ("redis.call('PUBLISH', 'a', 'm')", 3 * BATCH_COMMANDS);
    let waiting_script = script(&format!("redis.call('DBSIZE') {publish}"));
    for (commands, messages) in [
        ("MULTI\nPUBLISH a m\nDBSIZE\nDBSIZE\nPUBLISH a m\nEXEC".to_owned(), 2),
        (format!("MULTI\nPUBLISH a m\n{waiting_script}\nEXEC"), 2),
        (script(&format!("for _ = 1, {many} do {publish} end")), many),
    ] {
        for (shard, joins_at) in (0..2).flat_map(|shard| (0..12).map(move |step| (shard, step))) {
            let (mut world, earlier, publisher) = world();
            let joining = world.connect(shard);
            world.send(publisher, &commands);
            for step in 0..24 {
                if step == joins_at {
                    world.send(joining, "SUBSCRIBE a");
                }
                world.tick(step % 2, || 1);
                world.run_tasks(step % 2);
            }
            world.settle();
            let [all, received] = [earlier, joining].map(|peer| world.replies(peer).matches("message").count());
            assert_eq!(all, messages);
            assert!(received == 0 || received == all, "{received} on shard {shard} from step {joins_at}: {commands}");
        }
    }
}

#[test]
fn a_block_receives_its_messages_after_its_own_subscription() {
    let (mut world, _, client) = world();
    world.send(client, "HELLO 3\nMULTI\nPUBLISH b early\nSUBSCRIBE b\nPUBLISH b late\nEXEC");
    world.settle();
    let output = world.replies(client);
    assert!(output.ends_with("late ") && !output.contains("early"), "{output}");
}

/// The subscriber's shard is busy until the second message has been published, on that shard or a third one.
#[test]
fn a_message_does_not_overtake_that_of_an_acknowledged_block() {
    for shard in 0..2 {
        let mut world = World::new(3);
        let [subscriber, first, second] = [0, 2, shard].map(|shard| world.connect(shard));
        world.send(subscriber, "SUBSCRIBE a");
        world.replies(subscriber);
        for (publisher, message) in [(first, 1), (second, 2)] {
            world.send(publisher, &format!("MULTI\nPUBLISH a {message}\nEXEC"));
            world.end_tick(publisher.core);
            assert!(world.replies(publisher).ends_with(":1 "));
        }
        world.settle();
        assert_eq!(world.replies(subscriber), "*3 $7 message $1 a $1 1 *3 $7 message $1 a $1 2 ");
    }
}

#[test]
fn a_subscriber_that_publishes_receives_messages_in_order() {
    let mut world = World::new(2);
    let [both, listener, publisher] = [0, 1, 1].map(|shard| world.connect(shard));
    world.send(both, "HELLO 3\nSUBSCRIBE a");
    world.send(listener, "SUBSCRIBE b");
    world.settle();
    world.replies(both);
    world.send(publisher, "PUBLISH a first");
    world.end_tick(1);
    world.send(both, "PUBLISH b m");
    world.send(publisher, "PUBLISH a second");
    world.end_tick(1);
    world.settle();
    let output = world.replies(both);
    assert!(output.split_once("first").is_some_and(|(_, rest)| rest.contains("second")), "{output}");
}
