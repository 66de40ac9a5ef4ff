//! Loaded scripts survive failovers, restarts and lost volumes.

use super::{SAVES, end_all, make_primary, on_primary, start, start_all};
use crate::common::{Server, wait_until};
use crate::group::support::{Group, Member};
use std::fs;

fn load(group: &Group, body: &str) -> String {
    group[group.primary()].conn().argv(&["SCRIPT", "LOAD", body]).text()
}

fn has(member: &Member, sha: &str) -> bool {
    member.conn().ok(&format!("SCRIPT EXISTS {sha}")).items()[0].int() == 1
}

#[test]
fn loaded_scripts_are_on_every_later_primary_until_they_are_flushed() {
    let mut group = start(&[SAVES]);
    let first = group.settle();
    let small = load(&group, "return 1");
    let large = load(&group, &format!("return 2 --{}", "x".repeat(300_000)));
    assert_eq!(load(&group, "return 1"), small);
    assert!(load(&group, "return (").starts_with("ERR"));
    let assert_both_run = |group: &Group| {
        assert_eq!([&small, &large].map(|sha| on_primary(group, &format!("EVALSHA {sha} 0")).int()), [1, 2]);
    };
    group[first].kill();
    assert_both_run(&group);

    group[first].wipe();
    group[first].start();
    group.settle();
    wait_until("the new member has the scripts", || has(&group[first], &large));
    group[first].conn().ok("SCRIPT FLUSH");
    make_primary(&group, first);
    assert_both_run(&group);

    let is_saved = |at: usize| fs::read(group[at].dir().join("group.scripts")).is_ok_and(|file| file.len() > 300_000);
    wait_until("the scripts are saved", || (0..3).all(is_saved));
    end_all(&mut group, libc::SIGTERM);
    start_all(&mut group);
    let absent = group.others(group.settle())[0];
    assert_both_run(&group);

    group[absent].stop();
    on_primary(&group, "SCRIPT FLUSH");
    let later = load(&group, "return 3");
    group[absent].start();
    make_primary(&group, absent);
    assert_eq!([&small, &large, &later].map(|sha| has(&group[absent], sha)), [false, false, true]);
}

#[test]
fn a_script_is_not_reported_as_loaded_without_a_majority() {
    let mut group = start(&[]);
    let primary = group.settle();
    group.others(primary).into_iter().for_each(|member| group[member].kill());
    group.wait_for_field(primary, "group_state", "no-quorum");
    assert!(group[primary].conn().argv(&["SCRIPT", "LOAD", "return 1"]).is_error());
}

#[test]
fn a_deposed_primary_ends_an_endless_script_and_returns_without_its_writes() {
    let group = start(&[("group-stall-timeout", "2000"), ("busy-reply-threshold", "100"), ("shards", "2")]);
    on_primary(&group, "SET key 1");
    for command in ["'INCR', 'key'", "'FLUSHALL'"] {
        let old = group.settle();
        let outside = Server::basalt(&["--replicaof", "127.0.0.1", &group[old].port.to_string()]);
        wait_until("the replica has the key", || outside.conn().cmd("GET key").text_or_nil() == "1");
        let mut conn = group[old].conn();
        conn.send(&["EVAL", &format!("redis.call({command}) while true do end"), "0"]).unwrap();
        group.primary_among(&group.others(old));
        make_primary(&group, old);
        let calls = outside.conn().ok("INFO commandstats").text();
        assert!(!calls.contains("incr") && !calls.contains("flushall"), "{calls}");
        assert_eq!(on_primary(&group, "GET key").text(), "1");
    }
}
