//! Maintenance notifications: who is asked to reconnect before a planned close.

use std::time::Duration;

use basalt::shard::limits::NOTICE_DELAY_MS;

use super::primary_port::{start, through};
use crate::common::{Conn, Launch, info_field};
use crate::group::operation::make_primary;

/// Sends a library's handshake, and then further commands that are separated by semicolons.
fn greet(mut conn: Conn, library: &str, lines: &str) -> Conn {
    conn.ok("HELLO 3");
    conn.ok("CLIENT MAINT_NOTIFICATIONS ON moving-endpoint-type internal-ip");
    conn.ok(&format!("CLIENT SETINFO LIB-NAME {library}"));
    lines.split("; ").for_each(|line| _ = conn.ok(line));
    conn
}

fn assert_moving(conn: &mut Conn) {
    let notice = conn.read().unwrap();
    let [name, sequence, seconds, endpoint] = &notice.items()[..] else { panic!("{notice:?}") };
    assert!(name.text() == "MOVING" && sequence.int() > 0 && seconds.int() == 1 && endpoint.is_nil(), "{notice:?}");
}

fn assert_no_notice(mut conn: Conn) {
    assert!(!String::from_utf8_lossy(&conn.read_to_end().unwrap()).contains("MOVING"));
}

#[test]
fn a_hand_over_asks_only_the_library_to_move_that_does_it_safely() {
    let group = start(&[("group-timeout", "5000"), ("shards", "2")]);
    let old = group.settle();
    let port = |library, lines| greet(through(&group, old), library, lines);
    let mut asked = [
        port("redis-py", "SELECT 1"),
        greet(group[old].conn(), "redis-py(django-redis_v6)", "PING"),
        greet(through(&group, (old + 2) % 3), "redis-py", "PING"),
    ];
    let mut blocked = port("redis-py", "PING");
    blocked.send(&["BLPOP", "jobs", "0"]).unwrap();
    let others = [
        port("node-redis", "CLIENT MAINT_NOTIFICATIONS ON moving-endpoint-type none"),
        port("Lettuce", "PING"),
        port("redis-py", "CLIENT MAINT_NOTIFICATIONS OFF"),
        port("redis-py", "HELLO 2"),
        port("redis-py", "RESET; HELLO 3"),
    ];
    make_primary(&group, (old + 1) % 3);
    asked.iter_mut().chain([&mut blocked]).for_each(assert_moving);
    asked[2].ok("RPUSH jobs a");
    assert_eq!(blocked.read().unwrap().items()[1].text(), "a");
    asked.into_iter().chain(others).for_each(assert_no_notice);
}

#[test]
fn a_long_forwarding_time_postpones_the_notice() {
    let group = start(&[("group-timeout", "5000"), ("group-forwarding-time", "3600000")]);
    let old = group.settle();
    let mut conn = greet(through(&group, old), "redis-py", "PING");
    make_primary(&group, (old + 1) % 3);
    std::thread::sleep(Duration::from_millis(NOTICE_DELAY_MS * 3 / 2));
    assert_eq!(conn.ok("INCR n").int(), 1);
    group[old].set("group-forwarding-time", "7000");
    assert_moving(&mut conn);
}

#[test]
fn a_stopping_replica_waits_while_the_primary_asks_its_relayed_clients_to_move() {
    let mut group = start(&[("group-timeout", "5000")]);
    let primary = group.settle();
    let [mut staying, mut moving, mut other] =
        [0, 1, 2].map(|step| greet(through(&group, (primary + step) % 3), "redis-py", "PING"));
    let subscriber = greet(through(&group, (primary + 1) % 3), "redis-py", "SUBSCRIBE news");
    group[(primary + 1) % 3].server().signal(libc::SIGTERM);
    assert_moving(&mut moving);
    assert_no_notice(subscriber);
    assert!(group[(primary + 1) % 3].wait_for_end().success());
    assert_eq!([staying.ok("INCR n").int(), other.ok("INCR n").int()], [1, 2]);
}

#[test]
fn a_removed_member_stops_although_it_relays_a_client() {
    let mut group = start(&[("group-timeout", "5000")]);
    let primary = group.settle();
    let removed = (primary + 1) % 3;
    group[primary].conn().ok(&format!("GROUP REMOVE {}", group[removed].address));
    group.wait_for_field(removed, "group_state", "removed");
    let mut conn = through(&group, removed);
    conn.ok("PING");
    assert!(group[removed].stop().success());
}

#[test]
fn the_request_needs_no_permission() {
    let group = start(&[]);
    let mut conn = group[group.primary()].conn();
    for line in ["ACL SETUSER app on nopass +info", "AUTH app any", "CLIENT MAINT_NOTIFICATIONS ON"] {
        conn.ok(line);
    }
    assert_eq!(info_field(&mut conn, "acl_access_denied_cmd").unwrap(), "0");
}

#[test]
fn notices_can_be_turned_off() {
    const REQUEST: &str = "CLIENT MAINT_NOTIFICATIONS ON";
    let group = start(&[("group-timeout", "5000")]);
    let old = group.settle();
    let mut conn = greet(through(&group, old), "redis-py", "PING");
    for line in ["CLIENT MAINT_NOTIFICATIONS ON moving-endpoint-type near", "CLIENT MAINT_NOTIFICATIONS ON none"] {
        assert_eq!(conn.cmd(line).text(), "ERR syntax error");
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
