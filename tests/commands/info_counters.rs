//! Checks that INFO counters change with the work that they count.

use crate::common::{Conn, Server, info_field, info_number, wait_until};

fn figure(conn: &mut Conn, field: &str) -> f64 {
    info_field(conn, field).and_then(|text| text.parse().ok()).unwrap_or_else(|| panic!("no number in {field}"))
}

#[test]
fn writes_and_event_loop_cycles_are_counted_and_reset() {
    let server = Server::basalt(&["--shards", "2"]);
    let conn = &mut server.conn();
    (0..1000).for_each(|_| drop(conn.ok("PING")));
    wait_until("the rates have samples", || {
        info_number(conn, "instantaneous_eventloop_cycles_per_sec") > 0
            && info_number(conn, "instantaneous_eventloop_duration_usec") > 0
    });
    for field in ["total_writes_processed", "eventloop_cycles"] {
        (0..1000).for_each(|_| drop(conn.ok("PING")));
        let before = info_number(conn, field);
        conn.ok("CONFIG RESETSTAT");
        assert!(before >= 1000 && info_number(conn, field) < before, "{field} was {before}");
    }
}

#[test]
fn subexpiry_counts_the_keys_with_expiring_fields() {
    let server = Server::basalt(&["--shards", "3"]);
    let conn = &mut server.conn();
    for key in 0..10 {
        conn.ok(&format!("HSET {key} a 1 b 2"));
        conn.ok(&format!("HEXPIRE {key} 1000 FIELDS 2 a b"));
    }
    for (line, expected) in [
        ("PING", 10),
        ("HPERSIST 0 FIELDS 1 a", 10),
        ("HPERSIST 0 FIELDS 1 b", 9),
        ("SET 1 text", 8),
        ("DEL 2", 7),
        ("RENAME 3 4", 6),
        ("COPY 5 copy", 7),
        ("MOVE 6 1", 6),
        ("HSET 7 a 2 b 3", 5),
    ] {
        conn.ok(line);
        let database = info_field(conn, "db0").expect("keys");
        assert!(database.ends_with(&format!(",avg_ttl=0,subexpiry={expected}")), "{database} after {line}");
    }
}

#[test]
fn time_above_maxmemory_is_counted() {
    let server = Server::basalt(&["--shards", "2"]);
    let conn = &mut server.conn();
    conn.ok("CONFIG SET maxmemory 1");
    wait_until("the time runs", || info_number(conn, "current_eviction_exceeded_time") >= 20);
    conn.ok("CONFIG SET maxmemory 0");
    let total = info_number(conn, "total_eviction_exceeded_time");
    assert!(total >= 20, "{total}");
    assert_eq!(info_number(conn, "current_eviction_exceeded_time"), 0);
    assert_eq!(info_number(conn, "total_eviction_exceeded_time"), total);
}

#[test]
fn the_share_of_stale_keys_falls_once_they_are_gone() {
    let server = Server::basalt(&["--hz", "100"]);
    let conn = &mut server.conn();
    conn.argv(&["EVAL", "for n = 1, 5000 do redis.call('SET', n, 1, 'PX', 1) end", "0"]);
    wait_until("they have expired", || info_number(conn, "expired_keys") == 5000);
    let share = figure(conn, "expired_stale_perc");
    wait_until("the share falls", || figure(conn, "expired_stale_perc") <= share / 2.0);
}

#[test]
fn restore_counts_its_payloads_and_populate_counts_no_misses() {
    let server = Server::basalt(&["--enable-debug-command", "yes"]);
    let conn = &mut server.conn();
    conn.ok("DEBUG POPULATE 10");
    let payload = conn.ok("DUMP key:1").bytes();
    assert!(!conn.argv::<&[u8]>(&[b"RESTORE", b"copy", b"0", &payload]).is_error());
    assert_eq!((info_number(conn, "dump_payload_sanitizations"), info_number(conn, "keyspace_misses")), (1, 0));
}
