//! A node whose script has passed `busy-reply-threshold` looks to Sentinels like a busy Redis.

use crate::common::sentinels::{FAILOVER_TIMEOUT, NEVER_DOWN_MS};
use crate::common::{Conn, Kind, Node, Reply, Sentinels, wait_until, wait_up_to};
use crate::replication::support::{in_parallel, wait_link_up};

const NODE: Kind = Kind::Basalt(2);
const THRESHOLD: (&str, &str) = ("busy-reply-threshold", "20");
const ENDLESS_WRITE: &str = "redis.call('set', KEYS[1], 1) while true do end";
const DOWN_AFTER_MS: u32 = 1500;

fn is_busy(reply: &Reply) -> bool {
    reply.is_error() && reply.text().starts_with("BUSY Redis is busy running a script")
}

/// Sends a script with the key `held`, and waits until PING reports it.
fn make_busy(node: &Node, command: &str, script: &str) -> Conn {
    let (mut runner, mut observer) = (node.conn(), node.conn());
    runner.send(&[command, script, "1", "held"]).expect("sent");
    wait_until("the node is busy", || is_busy(&observer.cmd("PING")));
    runner
}

fn replica_of(primary: &Node, directives: &[(&str, &str)]) -> Node {
    let replica = Node::start(NODE, directives);
    replica.replicate(primary.port);
    wait_link_up(&replica);
    replica
}

fn watch(kind: Kind, primary: &Node, replicas: &[&Node]) -> Sentinels {
    Sentinels::of([kind; 3], primary, replicas, &format!("sentinel down-after-milliseconds group {NEVER_DOWN_MS}"))
}

#[test]
fn sentinels_replace_a_primary_whose_script_cannot_be_killed() {
    in_parallel(vec![Kind::Redis, Kind::Basalt(1)], |kind| {
        let primary = Node::start(NODE, &[THRESHOLD]);
        let replica = replica_of(&primary, &[]);
        let sentinels = watch(*kind, &primary, &[&replica]);
        let _runner = make_busy(&primary, "EVAL", ENDLESS_WRITE);
        sentinels.set_down_after(DOWN_AFTER_MS);
        sentinels.wait_for_primary(&replica);
        assert!(replica.conn().cmd("GET held").is_nil());
        // The leader disconnects the clients of the old primary at about this time.
        wait_until("a write is answered", || {
            let mut conn = primary.conn();
            let Ok(reply) = conn.send(&["SET", "other", "1"]).and_then(|()| conn.read()) else { return false };
            assert!(is_busy(&reply), "the replaced primary takes a write that will be lost");
            true
        });
    });
}

#[test]
fn no_command_gets_busy_after_the_script_has_ended() {
    let (primary, replica) = (Node::start(NODE, &[]), Node::start(Kind::Basalt(1), &[THRESHOLD]));
    replica.replicate(primary.port);
    wait_link_up(&replica);
    assert_a_killed_script_frees_its_key(&primary, &replica);
}

#[test]
fn another_busy_script_does_not_prolong_busy() {
    const LIBRARY: &str = "#!lua name=endless\nredis.register_function{function_name='spin', \
        callback=function() while true do end end, flags={'no-writes'}}";
    let (primary, replica) = (Node::start(NODE, &[]), Node::start(Kind::Basalt(1), &[THRESHOLD]));
    let mut loader = primary.conn();
    loader.send(&["FUNCTION", "LOAD", LIBRARY]).expect("sent");
    assert_eq!(loader.read().expect("a reply").text(), "endless");
    replica.replicate(primary.port);
    wait_link_up(&replica);
    // SCRIPT KILL spares a function.
    let (mut runner, mut observer) = (replica.conn(), replica.conn());
    runner.send(&["FCALL_RO", "spin", "1", "unrelated"]).expect("sent");
    wait_until("the function is busy", || is_busy(&observer.cmd("EXISTS unrelated")));
    assert_a_killed_script_frees_its_key(&primary, &replica);
    assert!(is_busy(&observer.cmd("EXISTS unrelated")));
}

/// Kills a script for which the primary's stream waits, and reads its key in the next command.
fn assert_a_killed_script_frees_its_key(primary: &Node, replica: &Node) {
    let (mut runner, mut operator) = (replica.conn(), replica.conn());
    runner.send_raw(b"EVAL_RO 'while true do end' 1 held\r\nEXISTS held\r\n").expect("sent");
    wait_until("the script is busy", || is_busy(&operator.cmd("EXISTS held")) && is_busy(&operator.cmd("PING")));
    primary.conn().ok("MSET held 1 other 1");
    wait_until("the stream waits for the script", || is_busy(&operator.cmd("EXISTS other")));
    operator.ok("SCRIPT KILL");
    assert!(runner.read().expect("a reply").text().contains("Script killed by user"));
    assert_eq!(runner.read().expect("a reply").int(), 1);
}

#[test]
fn sentinels_kill_the_script_of_a_replica() {
    in_parallel(vec![Kind::Redis, Kind::Basalt(1)], |kind| {
        let primary = Node::start(NODE, &[]);
        let replica = replica_of(&primary, &[THRESHOLD]);
        let sentinels = watch(*kind, &primary, &[&replica]);
        let mut runner = make_busy(&replica, "EVAL_RO", "while true do end");
        primary.conn().ok("SET held 1");
        sentinels.set_down_after(DOWN_AFTER_MS);
        runner.set_timeout(FAILOVER_TIMEOUT);
        assert!(runner.read().expect("a reply").text().contains("Script killed by user"));
        wait_up_to(FAILOVER_TIMEOUT, "the replica catches up", || runner.cmd("EXISTS held").int() == 1);
    });
}

#[test]
fn only_a_watched_primary_refuses_writes_beside_a_busy_script() {
    let primary = Node::start(NODE, &[THRESHOLD]);
    // The script first writes after the threshold, when the flag appears.
    let script = "while redis.call('pubsub', 'numsub', 'flag')[2] == 0 do end return redis.call('incr', KEYS[1])";
    let mut runner = make_busy(&primary, "EVAL", script);
    let (mut conn, mut sentinel) = (primary.conn(), primary.conn());
    conn.ok("SET other 1");
    sentinel.cmd("SUBSCRIBE __sentinel__:hello");
    let keys = ["a", "b", "c", "d"];
    wait_until("writes are refused", || keys.iter().all(|key| is_busy(&conn.argv(&["SET", key, "1"]))));
    // A Sentinel reconnects after a failover.
    sentinel.cmd("UNSUBSCRIBE");
    for key in keys {
        assert!(is_busy(&conn.argv(&["SET", key, "1"])));
        assert!(is_busy(&conn.argv(&["EVAL", "return redis.call('incr', KEYS[1])", "1", key])));
    }
    assert_eq!((conn.cmd("GET other").text(), conn.cmd("PUBLISH news x").int()), ("1".to_owned(), 0));
    sentinel.cmd("SUBSCRIBE flag");
    assert_eq!(runner.read().expect("a reply").int(), 1);
    assert_eq!(conn.cmd("PING").text(), "PONG");
    conn.ok("SET other 2");
}

#[test]
fn a_script_that_needs_the_whole_replica_survives_the_primarys_writes() {
    let primary = Node::start(Kind::Basalt(1), &[]);
    let replica = Node::start(Kind::Basalt(2), &[("shards-active", "1")]);
    replica.replicate(primary.port);
    wait_link_up(&replica);
    let (mut writer, mut reader) = (primary.conn(), replica.conn());
    for _ in 0..300 {
        reader.send(&["EVAL_RO", "redis.call('SCAN', 0) for i = 1, 3e5 do end return 1", "0"]).unwrap();
        writer.ok("MSET a 1 b 2");
        assert_eq!(reader.read().unwrap().int(), 1);
    }
}
