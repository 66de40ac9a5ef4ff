//! Maintenance notifications: who is asked to reconnect before a planned close, and in which form.

use std::time::Duration;

use basalt::shard::limits::NOTICE_DELAY_MS;

use super::primary_port::{start, through};
use crate::common::{Conn, Launch, Reply};
use crate::group::operation::make_primary;

const ENDPOINT: &str = "cache.example:6379";

/// Sends a library's handshake, and then further commands that are separated by semicolons.
fn greet(mut conn: Conn, library: &str, endpoint_type: &str, lines: &str) -> Conn {
    conn.ok("HELLO 3");
    conn.ok(&format!("CLIENT MAINT_NOTIFICATIONS ON moving-endpoint-type {endpoint_type}"));
    conn.ok(&format!("CLIENT SETINFO LIB-NAME {library}"));
    lines.split("; ").for_each(|line| _ = conn.ok(line));
    conn
}

fn endpoint_of(notice: Reply) -> Reply {
    let [name, sequence, seconds, endpoint] = &notice.items()[..] else { panic!("{notice:?}") };
    assert!(name.text() == "MOVING" && sequence.int() > 0 && seconds.int() == 1, "{notice:?}");
    endpoint.clone()
}

fn assert_no_notice(mut conn: Conn) {
    assert!(!String::from_utf8_lossy(&conn.read_to_end().unwrap()).contains("MOVING"));
}

#[test]
fn a_hand_over_asks_each_library_to_move_in_a_form_that_it_accepts() {
    let group = start(&[("group-timeout", "5000"), ("shards", "2"), ("group-primary-endpoint", ENDPOINT)]);
    let old = group.settle();
    let port = |library, endpoint_type, lines| greet(through(&group, old), library, endpoint_type, lines);
    let with_null = [
        port("redis-py", "internal-ip", "SELECT 1"),
        port("go-redis(,go1.26)", "external-fqdn", "PING"),
        port("node-redis", "none", "PING"),
        greet(group[old].conn(), "Lettuce", "internal-ip", "PING"),
        greet(through(&group, (old + 2) % 3), "ioredis", "internal-ip", "PING"),
    ];
    let mut with_endpoint = port("node-redis", "internal-ip", "PING");
    let mut blocked = port("ioredis", "internal-ip", "PING");
    blocked.send(&["BLPOP", "jobs", "0"]).unwrap();
    let without = [
        greet(group[old].conn(), "node-redis", "internal-ip", "PING"),
        port("node-redis", "internal-ip", "SELECT 1"),
        port("node-redis", "none", "CLIENT TRACKING ON"),
        port("redis-py", "none", "CLIENT MAINT_NOTIFICATIONS OFF"),
        port("redis-py", "none", "HELLO 2"),
        port("redis-py", "none", "RESET; HELLO 3"),
    ];
    make_primary(&group, (old + 1) % 3);
    assert_eq!(endpoint_of(with_endpoint.read().unwrap()).text(), ENDPOINT);
    assert!(endpoint_of(blocked.read().unwrap()).is_nil());
    with_endpoint.ok("RPUSH jobs a");
    assert_eq!(blocked.read().unwrap().items()[1].text(), "a");
    for mut conn in with_null {
        assert!(endpoint_of(conn.read().unwrap()).is_nil());
        assert_no_notice(conn);
    }
    without.into_iter().for_each(assert_no_notice);
}

#[test]
fn a_stopping_replica_waits_while_the_primary_asks_its_relayed_clients_to_move() {
    let mut group = start(&[("group-timeout", "5000")]);
    let primary = group.settle();
    let [mut staying, mut moving, mut other] =
        [0, 1, 2].map(|step| greet(through(&group, (primary + step) % 3), "redis-py", "internal-ip", "PING"));
    let unnamed = greet(through(&group, (primary + 1) % 3), "node-redis", "internal-ip", "PING");
    let mut subscriber = greet(through(&group, (primary + 1) % 3), "node-redis", "none", "PING");
    subscriber.ok("SUBSCRIBE news");
    group[(primary + 1) % 3].server().signal(libc::SIGTERM);
    assert!(endpoint_of(moving.read().unwrap()).is_nil());
    [unnamed, subscriber].into_iter().for_each(assert_no_notice);
    assert!(group[(primary + 1) % 3].wait_for_end().success());
    assert_eq!([staying.ok("INCR n").int(), other.ok("INCR n").int()], [1, 2]);
}

#[test]
fn notices_can_be_turned_off() {
    const REQUEST: &str = "CLIENT MAINT_NOTIFICATIONS ON";
    let group = start(&[("group-timeout", "5000")]);
    let old = group.settle();
    let mut conn = greet(through(&group, old), "redis-py", "none", "PING");
    for line in ["CLIENT MAINT_NOTIFICATIONS ON moving-endpoint-type near", "CLIENT MAINT_NOTIFICATIONS ON none"] {
        assert_eq!(conn.cmd(line).text(), "ERR syntax error");
    }
    for value in ["cache", "cache:0", "[::1]:6379"] {
        assert!(conn.cmd(&format!("CONFIG SET group-primary-endpoint {value}")).text().contains("HOST:PORT"));
    }
    group[old].set("group-client-notices", "no");
    let alone = Launch::basalt().start();
    for mut refused in [group[old].conn(), alone.conn()] {
        assert!(refused.cmd(REQUEST).text().contains("group-client-notices"));
    }
    make_primary(&group, (old + 1) % 3);
    std::thread::sleep(Duration::from_millis(NOTICE_DELAY_MS * 3 / 2));
    assert_eq!(conn.ok("INCR n").int(), 1);
}
