//! Flow control: writers that outrun the members, members that stall, and large values.

use std::io::Write;
use std::net::TcpStream;
use std::thread::{self, JoinHandle};

use super::{make_primary, start};
use crate::common::conn::encode;
use crate::common::{Conn, sized, wait_until};
use crate::group::support::{DURABLE, Group, Member};

const MIB: usize = 1 << 20;
const WINDOW_BYTES: i64 = 4 << 20;
const VALUE_BYTES: usize = 64 << 10;
/// A paused member stays up for the others throughout a test.
const PATIENT: (&str, &str) = ("group-timeout", "60000");
const LOW_LIMIT: (&str, &str) = ("client-output-buffer-limit", "replica 16mb 0 0");

/// Pipelines `mib` MiB of SET or PUBLISH commands. The result is whether all of them succeeded.
fn pipe(member: &Member, command: &'static str, mib: usize) -> JoinHandle<bool> {
    let (mut conn, count) = (member.conn(), mib * MIB / VALUE_BYTES);
    let (mut writer, value) = (conn.writer(), "v".repeat(VALUE_BYTES));
    thread::spawn(move || {
        (0..count).try_for_each(|key| writer.write_all(&encode(&[command, &key.to_string(), &value])))
    });
    thread::spawn(move || (0..count).all(|_| conn.read().is_ok_and(|reply| !reply.is_error())))
}

/// Pauses the replicas, and returns a pipeline that waits at the window.
fn fill_window(group: &mut Group, primary: usize, command: &'static str) -> JoinHandle<bool> {
    group.others(primary).into_iter().for_each(|member| group[member].pause());
    let load = pipe(&group[primary], command, 48);
    let lag = || group[primary].info().number("group_commit_lag_bytes");
    wait_until("the window is full", || lag() >= WINDOW_BYTES);
    let mut conn = group[primary].conn();
    for _ in 0..100 {
        conn.ok("PING");
        conn.ok("GROUP STATUS");
    }
    assert!(lag() < 6 * WINDOW_BYTES, "{} bytes are uncommitted", lag());
    load
}

fn total(group: &Group, field: &str) -> i64 {
    group.current().into_iter().map(|member| group[member].info().number(field)).sum()
}

#[test]
fn writers_wait_for_the_majority_and_only_a_spare_member_is_dropped() {
    for (command, shards) in [("SET", "3"), ("PUBLISH", "1")] {
        let mut group = start(&[PATIENT, LOW_LIMIT, ("shards", shards)]);
        let primary = group.primary();
        let syncs = group[primary].info().number("sync_full");
        let load = fill_window(&mut group, primary, command);
        assert_eq!(group[primary].info().number("connected_slaves"), 2);
        let needed = group.others(primary)[0];
        group[needed].resume();
        assert!(load.join().unwrap());
        group.wait_for_field(primary, "connected_slaves", "1");
        assert_eq!(group[primary].info().number("sync_full"), syncs);
    }
}

#[test]
fn waiting_writers_are_closed_at_a_loss_of_the_quorum() {
    let mut group = start(&[PATIENT, ("shards", "3")]);
    let primary = group.primary();
    let load = fill_window(&mut group, primary, "SET");
    group[primary].set("group-timeout", "300");
    assert!(!load.join().unwrap());
    wait_until("writes are refused", || {
        let mut conn = group[primary].conn();
        conn.send(&["SET", "k", "v"]).and_then(|()| conn.read()).is_ok_and(|reply| reply.text().starts_with("NOQUORUM"))
    });
}

#[test]
fn a_primary_with_waiting_writers_hands_over_and_shuts_down() {
    let mut group = start(&[PATIENT, ("shards", "3")]);
    let (old, syncs) = (group.primary(), total(&group, "sync_full"));
    let load = fill_window(&mut group, old, "SET");
    group[old].conn().ok("FAILOVER TIMEOUT 60000");
    group.others(old).into_iter().for_each(|member| group[member].resume());
    let new = group.primary_among(&group.others(old));
    assert!(load.join().unwrap());
    group.settle();
    assert_eq!(total(&group, "sync_full"), syncs);

    let load = fill_window(&mut group, new, "SET");
    group[new].conn().send(&["SHUTDOWN", "NOW"]).unwrap();
    assert!(group[new].wait_for_end().success() && !load.join().unwrap());
}

#[test]
fn a_member_that_lags_by_more_than_the_backlog_continues_with_the_next_primary() {
    let mut group = start(&[PATIENT]);
    let (old, syncs) = (group.primary(), total(&group, "sync_full"));
    let [new, lagging] = group.others(old)[..] else { unreachable!() };
    // The successor notes the others' offsets in its periodic work, which also samples this rate.
    group[old].conn().argv(&["SET", "k", &"v".repeat(MIB)]);
    wait_until("the timer has run", || group[new].info().text("instantaneous_input_repl_kbps").len() > "10.00".len());
    group[lagging].pause();
    assert!(pipe(&group[old], "SET", 48).join().unwrap());
    assert!(group[new].info().number("repl_backlog_histlen") > 48 << 20);
    group[old].conn().ok(&format!("FAILOVER TO 127.0.0.1 {} TIMEOUT 60000", group[new].port));
    group[lagging].resume();
    group.primary_among(&[new]);
    group.settle();
    assert_eq!(total(&group, "sync_full"), syncs);
    wait_until("the stream is freed", || group[new].info().number("repl_backlog_histlen") < 24 << 20);
}

#[test]
fn a_stalled_reader_of_a_snapshot_holds_up_neither_writers_nor_a_member() {
    let mut group = start(&[("rdbcompression", "no"), ("repl-timeout", "3600")]);
    let primary = group.primary();
    assert!(pipe(&group[primary], "SET", 32).join().unwrap());
    let mut reader = TcpStream::connect(("127.0.0.1", group[primary].port)).unwrap();
    let mut conn = Conn::over(reader.try_clone().unwrap()).unwrap();
    conn.ok("REPLCONF capa eof");
    reader.write_all(b"PSYNC ? -1\r\n").unwrap();
    group.wait_for_field(primary, "connected_slaves", "3");
    assert!(pipe(&group[primary], "SET", 32).join().unwrap());
    let member = group.others(primary)[0];
    group[member].kill();
    group[member].start();
    group.settle();
    assert!(group[primary].log().contains("delays the full sync of a member"));
}

#[test]
fn a_value_beyond_the_output_limit_costs_no_member_its_link() {
    let value = "v".repeat(sized(24, 500) * MIB);
    let modes = [&DURABLE[..], &[("durability", "async")], &[("appendonly", "yes")], &[]];
    for mode in modes.into_iter().take(sized(2, 4)) {
        let mut group = start(&[&[LOW_LIMIT, ("shards", "2")], mode].concat());
        let primary = group.primary();
        let links = || ["sync_full", "sync_partial_ok", "group_epoch"].map(|field| total(&group, field));
        let before = links();
        // The keys are on both shards, so a replica splits the MSET.
        for (words, key) in [(&["SET", "k", &value][..], "k"), (&["MSET", "a", &value, "b", "1"], "a")] {
            assert_eq!(group[primary].conn().argv(words).text(), "OK");
            for member in group.others(primary) {
                let mut conn = group[member].conn();
                wait_until("the member has the value", || {
                    let reply = conn.argv(&["STRLEN", key]);
                    !reply.is_error() && reply.int() == value.len() as i64
                });
            }
        }
        assert_eq!(links(), before);
        let new = group.others(primary)[0];
        group[new].kill();
        group[new].lose_data();
        group[new].start();
        make_primary(&group, new);
        assert!(!group[primary].log().contains("A snapshot was abandoned"));
        assert!(group[new].conn().ok("GET a").bytes() == value.as_bytes());
    }
}
