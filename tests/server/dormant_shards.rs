//! A shard without slots and clients takes no part in ordinary commands. The tests count the messages between shards.

use crate::common::{Conn, Server, info_number, shard_number, shard_of, wait_until};

/// Sends nothing to other shards at intervals, unlike a node that balances or shuffles.
fn start(shards: &str, active: &str) -> Server {
    Server::basalt(&["--shards", shards, "--shards-active", active, "--shards-balance", "no"])
}

/// Returns the number of messages that `shard` sends during `work`, apart from its answer to the measuring INFO.
fn messages_during(conn: &mut Conn, shard: usize, work: impl FnOnce()) -> u64 {
    let before = shard_number(conn, shard, "messages_sent");
    work();
    shard_number(conn, shard, "messages_sent") - before - 1
}

/// Runs each kind of command that involves all keys, subscriptions or clients.
fn run_node_wide_commands(conn: &mut Conn) {
    for line in [
        "HELLO 3",
        "RPUSH list 1 2",
        "SORT list BY w* GET v*",
        "DBSIZE",
        "KEYS *",
        "SCAN 0",
        "RANDOMKEY",
        "SWAPDB 0 1",
        "FLUSHDB",
        "FLUSHALL",
        "MULTI",
        "DBSIZE",
        "EXEC",
        "FUNCTION FLUSH",
        "FUNCTION STATS",
        "CLIENT LIST",
        "CLIENT UNBLOCK 12345",
        "INFO server clients replication keyspace",
        "CLIENT TRACKING ON BCAST",
        "CLIENT TRACKING OFF",
        "SUBSCRIBE a",
        "PSUBSCRIBE b*",
        "SSUBSCRIBE c",
        "PUBLISH other text",
        "UNSUBSCRIBE",
        "SUNSUBSCRIBE",
    ] {
        conn.ok(line);
    }
    assert_eq!(conn.argv(&["EVAL", "return redis.call('DBSIZE')", "0"]).int(), 0);
    conn.ok("RESET");
}

#[test]
fn commands_leave_out_the_shards_that_were_never_active() {
    for active in ["1", "2"] {
        let server = start("3", active);
        let [mut conn, mut worker] = [(); 2].map(|()| server.conn());
        worker.ok("PING");
        assert_eq!(messages_during(&mut conn, 2, || run_node_wide_commands(&mut worker)), 0);
    }
}

#[test]
fn a_shard_is_left_out_after_its_release_and_catches_up_on_activation() {
    let server = start("2", "2");
    let mut conn = server.conn();
    conn.ok("CONFIG SET notify-keyspace-events E$ shards-active 1");
    wait_until("one shard is active", || info_number(&mut conn, "active_shards") == 1);
    let [mut worker, mut subscriber, mut tracking] = [(); 3].map(|()| server.conn());
    wait_until("the other is dormant", || messages_during(&mut conn, 1, || run_node_wide_commands(&mut worker)) == 0);
    subscriber.ok("SUBSCRIBE __keyevent@0__:set");
    tracking.ok("HELLO 3");
    tracking.ok("CLIENT TRACKING ON BCAST");
    conn.ok("CONFIG SET shards-active 2");
    wait_until("both are active", || info_number(&mut conn, "active_shards") == 2);
    let key = (0..).map(|n| format!("k{n}")).find(|key| shard_of(key.as_bytes(), 2) == 1).unwrap();
    conn.ok(&format!("SET {key} v"));
    assert_eq!(subscriber.read().unwrap().items()[2].text(), key);
    assert_eq!(tracking.read().unwrap().items()[1].items()[0].text(), key);
}

#[test]
fn pipelined_subscriptions_share_their_round_trips() {
    const CHANNELS: i64 = 500;
    let server = start("3", "3");
    let [mut conn, mut subscriber] = [(); 2].map(|()| server.conn());
    conn.ok("CONFIG SET notify-keyspace-events KA");
    let pipeline: String = (0..CHANNELS).map(|n| format!("SUBSCRIBE channel{n}\r\n")).collect();
    let all_messages = |conn: &mut Conn| (0..3).map(|shard| shard_number(conn, shard, "messages_sent")).sum::<u64>();
    let before = all_messages(&mut conn);
    subscriber.send_raw(pipeline.as_bytes()).unwrap();
    for count in 1..=CHANNELS {
        assert_eq!(subscriber.read().unwrap().items()[2].int(), count);
    }
    assert_eq!(conn.ok(&format!("PUBLISH channel{} text", CHANNELS - 1)).int(), 1);
    // A round trip to two shards for each command would take four messages.
    let messages = all_messages(&mut conn) - before;
    assert!(messages < 2 * CHANNELS as u64, "{messages} messages");
}

/// Clients wait during a move, so its messages must not grow with the square of the number of shards.
#[test]
fn a_slot_move_drains_only_the_mailboxes_that_hold_messages() {
    let server = start("64", "1");
    let mut conn = server.conn();
    let messages = messages_during(&mut conn, 63, || {
        server.conn().ok("CONFIG SET shards-active 64");
        wait_until("the slots have moved", || server.log().contains("Moved slots between shards"));
    });
    assert!(messages < 63, "{messages} messages");
}
