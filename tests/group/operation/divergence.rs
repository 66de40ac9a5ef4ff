//! Settings and commands that would let the members' data differ.

use super::verify::assert_equal;
use super::{SAVES, assert_refused, make_primary, on_primary, prepare, start};
use crate::common::{skip_part, wait_until};
use crate::group::support::faketime_library;

#[test]
fn a_replica_keeps_every_write_whatever_its_limits_are() {
    let group = start(&[("shards", "2")]);
    let primary = group.primary();
    for (member, policy) in group.others(primary).into_iter().zip(["noeviction", "allkeys-random"]) {
        group[member].conn().ok(&format!(
            "CONFIG SET maxmemory 1mb maxmemory-policy {policy} replica-ignore-maxmemory no replica-read-only no \
             proto-max-bulk-len 1mb client-query-buffer-limit 1mb bf-initial-size 7 bf-error-rate 0.2"
        ));
        assert_refused(&group[member], "DEBUG POPULATE 1", "READONLY");
    }
    let (mut conn, large) = (group[primary].conn(), "v".repeat(2 << 20));
    for line in [&format!("MSET a {large} b {large}"), "SETRANGE c 3000000 x", "BF.ADD filter x", "DEBUG POPULATE 9"] {
        conn.ok(line);
    }
    conn.argv(&["EVAL", "redis.set_repl(redis.REPL_NONE) redis.call('SET', 'd', 1)", "0"]);
    assert_eq!(conn.ok("DBSIZE").int(), 14);
    assert_equal(&group);
    conn.argv(&["EVAL", "redis.set_repl(redis.REPL_NONE) redis.call('FLUSHDB')", "0"]);
    assert_equal(&group);
}

#[test]
fn a_write_that_fails_on_the_replicas_is_not_acknowledged() {
    for line in ["MOVE key 9", "SWAPDB 0 9"] {
        let mut group = start(&[]);
        let primary = group.primary();
        for member in group.others(primary) {
            group[member].kill();
            group[member].configure("databases", "4");
            group[member].start();
            make_primary(&group, primary);
        }
        let mut conn = group[primary].conn();
        conn.ok("SET key 1");
        conn.send(&line.split(' ').collect::<Vec<_>>()).unwrap();
        for member in group.others(primary) {
            wait_until("the write has failed", || group[member].log().contains("cannot be followed any further"));
        }
        group[primary].info();
        group[primary].kill();
        assert!(conn.read().is_err(), "{line} was answered");
    }
}

#[test]
fn a_member_that_lacks_a_command_copies_its_effect() {
    let mut group = prepare(&[]);
    group[2].configure("rename-command", "LPUSH \"\"\nrename-command RPUSH LPUSH");
    let (status, output) = group[2].launch().run();
    assert!(!status.success() && output.contains("the name of a write command"), "{output}");
    group[2].configure("rename-command", "LPUSH \"\"");
    let group = group.started();
    make_primary(&group, 0);
    on_primary(&group, "LPUSH list a");
    wait_until("the member has the list", || format!("{:?}", group[2].conn().cmd("LLEN list")) == ":1");
}

#[test]
fn the_state_of_a_stream_survives_a_restart_and_a_failover() {
    let mut group = prepare(&[SAVES, ("rdb-dialect", "valkey")]);
    group[1].configure("stream-idmp-maxsize", "1");
    match faketime_library() {
        Some(library) => {
            group[2].fake_clock(&library);
            group[2].set_clock_offset(-30);
        }
        None => skip_part("a slow clock needs libfaketime"),
    }
    let mut group = group.started();
    make_primary(&group, 0);
    on_primary(&group, "XGROUP CREATE jobs g 0 MKSTREAM");
    let ids = ["a", "b"].map(|message| on_primary(&group, &format!("XADD jobs IDMP p {message} * f v")).text());
    for from in [">", "0", "0"] {
        on_primary(&group, &format!("XREADGROUP GROUP g worker STREAMS jobs {from}"));
    }
    on_primary(&group, &format!("XNACK jobs g FAIL IDS 1 {}", ids[1]));
    assert_equal(&group);

    let state = || format!("{:?}", group[1].conn().ok("XINFO STREAM jobs FULL").get("groups"));
    let before = state();
    wait_until("empty polls advance the consumer's seen time on a replica", || {
        on_primary(&group, "XREADGROUP GROUP g worker STREAMS jobs >").is_nil() && state() != before
    });

    group[1].stop();
    group[1].start();
    make_primary(&group, 1);
    assert_equal(&group);
    assert_eq!(on_primary(&group, "XPENDING jobs g - + 1").items()[0].items()[3].int(), 3);
    assert_eq!(on_primary(&group, "XADD jobs IDMP p a * f v").text(), ids[0]);
}
