//! A member that returns needs no full sync, and a further fault during its return loses nothing.

use super::verify::assert_equal;
use super::writers::Writers;
use super::{make_primary, on_primary};
use crate::common::wait_until;
use crate::group::support::{DURABLE, Group, Route};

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

const LOADING: Option<&str> = Some("Loading DB in memory");
/// The log lines of a returning member. `None` stands for its first acknowledgements.
const STEPS: [Option<&str>; 7] = [
    Some("Trying a partial resynchronization"),
    Some("Full resync from master"),
    LOADING,
    Some("Done loading RDB"),
    Some("Background append only file rewriting started"),
    Some("Background AOF rewrite finished"),
    None,
];

#[derive(Clone, Copy, Debug)]
enum Fault {
    KillMember,
    KillPrimary,
    KillBoth,
    IsolatePrimary,
}

/// Lets a deposed primary return while the third member is cut off, so that commits depend on it. After the fault, those
/// two must continue without the primary.
fn interrupt_return(group: &mut Group, writers: &Writers, step: Option<&str>, fault: Fault) {
    let (old, new) = depose(group);
    let third = 3 - old - new;
    writers.wait_for_progress();
    // The delays keep the transfer, the load and the rewrite running until the fault.
    let delay = |group: &Group, us| ["key-load-delay", "rdb-key-save-delay"].map(|name| group.set_on_all(name, us));
    delay(group, "100000");
    let seen = group[old].log().len();
    group.isolate(third);
    group.network().set_between(&[old], &[new], Route::Open);
    let line = step.unwrap_or("Finished with success");
    wait_until(line, || group[old].log()[seen..].contains(line));
    if step.is_none() {
        writers.wait_for_progress();
    }
    let victims = match fault {
        Fault::KillMember => vec![old],
        Fault::KillPrimary => vec![new],
        Fault::KillBoth => vec![old, new],
        Fault::IsolatePrimary => vec![],
    };
    victims.iter().for_each(|&victim| group[victim].kill());
    if !matches!(fault, Fault::KillMember) {
        group.isolate(new);
        group.network().reset(third);
        group.network().set_between(&[old], &[third], Route::Open);
    }
    victims.iter().for_each(|&victim| group[victim].start());
    delay(group, "0");
    writers.wait_for_progress();
    group.network().heal();
    make_primary(group, old);
    assert!(on_primary(group, "GET lost").is_nil());
    assert_equal(group);
}

fn crash_during_returns(repairs: &str) {
    let mut group =
        Group::start_proxied(3, &[DURABLE[0], DURABLE[1], ("group-timeout", "1500"), ("repl-repair", repairs)]);
    let cases = if std::env::var_os("BASALT_FULL_SIZE").is_some() {
        let faults = [Fault::KillMember, Fault::KillPrimary, Fault::KillBoth, Fault::IsolatePrimary];
        STEPS.into_iter().flat_map(|step| faults.map(|fault| (step, fault))).collect()
    } else {
        vec![(LOADING, Fault::KillMember), (LOADING, Fault::KillPrimary), (None, Fault::KillBoth)]
    };
    let writers = Writers::on(&group);
    for (step, fault) in cases {
        println!("repl-repair {repairs}: {fault:?} at {step:?}");
        interrupt_return(&mut group, &writers, step, fault);
    }
    writers.assert_nothing_lost(&group);
    let logs: String = group.current().into_iter().map(|member| group[member].log()).collect();
    let [repaired, copied] = ["only the keys that differ", "Flushing old data"].map(|line| logs.matches(line).count());
    println!("repl-repair {repairs}: {repaired} repairs and {copied} full syncs have begun");
    assert_eq!(repaired > 0, repairs == "yes");
    assert!(!logs.contains("lacks acknowledged writes") && !logs.contains("After its repair"));
}

#[test]
fn a_crash_during_a_repair_loses_nothing() {
    crash_during_returns("yes");
}

#[test]
fn a_crash_during_a_full_sync_loses_nothing() {
    crash_during_returns("no");
}
