//! A member that returns needs no full sync, and a further fault during its return loses nothing.

use super::verify::assert_equal;
use super::{make_primary, on_primary};
use crate::common::wait_until;
use crate::support::Group;

fn count(group: &Group, field: &str) -> i64 {
    group.current().into_iter().map(|member| group[member].info().number(field)).sum()
}

/// Cuts the primary off with a write that no other member has. Returns it and its successor.
fn depose(group: &Group) -> (usize, usize) {
    let old = group.settle();
    let mut conn = group[old].conn();
    conn.ok("PING");
    group.isolate(old);
    conn.send(&["SET", "lost", "1"]).unwrap();
    let new = group.primary_among(&group.others(old));
    // Otherwise the write would still arrive when the network heals.
    group.network().reset(old);
    (old, new)
}

#[test]
fn members_return_after_more_writes_than_the_backlog_holds() {
    let group = Group::start_proxied(3, &[("group-timeout", "1500")]);
    on_primary(&group, "SETRANGE data 30000000 x");
    let (syncs, value) = (count(&group, "sync_full"), "v".repeat(1 << 20));
    for deposes in [false, true] {
        let mut primary = group.settle();
        if deposes {
            (_, primary) = depose(&group);
        } else {
            let away = group.others(primary)[0];
            group.isolate(away);
            group.network().reset(away);
        }
        (0..24).for_each(|_| drop(group[primary].conn().ok(&format!("SET key {value}"))));
        group.network().heal();
        group.settle();
        assert_equal(&group);
        assert_eq!((count(&group, "sync_full"), count(&group, "sync_repair") > 0), (syncs, deposes));
    }
}

/// The log lines of a returning member. Only the first is used unless `BASALT_FULL_SIZE` is set.
const STEPS: [&str; 5] = [
    "Loading DB in memory",
    "Trying a partial resynchronization",
    "Full resync from master",
    "Done loading RDB",
    "Background append only file rewriting started",
];

fn crash_during_returns(repairs: &str) {
    let directives =
        [("group-timeout", "1500"), ("appendonly", "yes"), ("appendfsync", "always"), ("repl-repair", repairs)];
    let mut group = Group::start_proxied(3, &directives);
    let steps = if std::env::var_os("BASALT_FULL_SIZE").is_some() { &STEPS[..] } else { &STEPS[..1] };
    for (round, (step, kills_primary)) in steps.iter().flat_map(|step| [(step, false), (step, true)]).enumerate() {
        let (old, new) = depose(&group);
        group[new].conn().ok("INCR acknowledged");
        group[old].set("key-load-delay", "200000");
        let seen = group[old].log().len();
        group.network().heal();
        wait_until(step, || group[old].log()[seen..].contains(step));
        let victim = if kills_primary { new } else { old };
        group[victim].kill();
        group[victim].start();
        make_primary(&group, old);
        assert_eq!(on_primary(&group, "GET acknowledged").text(), (round + 1).to_string());
        assert!(on_primary(&group, "GET lost").is_nil());
        assert_equal(&group);
    }
    let logs: String = group.current().into_iter().map(|member| group[member].log()).collect();
    assert_eq!(logs.contains("only the keys that differ"), repairs == "yes");
    assert!(!logs.contains("lacks acknowledged writes"));
}

#[test]
fn a_crash_during_a_repair_loses_nothing() {
    crash_during_returns("yes");
}

#[test]
fn a_crash_during_a_full_sync_loses_nothing() {
    crash_during_returns("no");
}
