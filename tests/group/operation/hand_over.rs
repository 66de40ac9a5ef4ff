//! FAILOVER and SHUTDOWN, and a primary that stalls.

use super::writers::Writers;
use super::{assert_refused, on_primary, start};
use crate::common::wait_until;
use crate::group::support::Group;

#[test]
fn failover_waits_for_its_target_until_the_timeout_or_an_abort() {
    let mut group = start(&[]);
    let primary = group.primary();
    let target = group.others(primary)[0];
    let writers = Writers::on_ports(vec![group[primary].port, group[group.others(primary)[1]].port]);
    let to = format!("FAILOVER TO 127.0.0.1 {}", group[target].port);
    assert_refused(&group[target], "FAILOVER", "is a replica");
    assert_refused(&group[primary], "FAILOVER ABORT", "No failover in progress");
    assert_refused(&group[primary], &format!("{to} TIMEOUT 100 FORCE"), "can lose writes");
    assert_refused(&group[primary], &format!("FAILOVER TO 127.0.0.1 {}", group[0].spare_port), "not a member");

    group[target].pause();
    writers.wait_for_progress();
    on_primary(&group, &format!("{to} TIMEOUT 50"));
    group.wait_for_field(primary, "master_failover_state", "no-failover");
    on_primary(&group, &format!("{to} TIMEOUT 60000"));
    assert_eq!(group[primary].info().text("master_failover_state"), "waiting-for-sync");
    assert_refused(&group[primary], "FAILOVER", "already in progress");
    on_primary(&group, "FAILOVER ABORT");
    group[target].resume();
    assert_eq!(group.settle(), primary);
    writers.assert_nothing_lost(&group);
}

#[test]
fn every_kind_of_shutdown_of_the_primary_loses_nothing() {
    let mut group = start(&[]);
    let writers = Writers::on(&group);
    for (option, hands_over) in [("NOSAVE", true), ("SAVE", true), ("NOW", false)] {
        let old = group.settle();
        let earlier = group[old].log().len();
        group[old].conn().send(&["SHUTDOWN", option]).unwrap();
        assert!(group[old].wait_for_end().success());
        assert_eq!(group[old].log()[earlier..].contains("This primary resigns"), hands_over, "{option}");
        writers.wait_for_progress();
        group[old].start();
    }
    writers.assert_nothing_lost(&group);
}

#[test]
fn every_kind_of_crash_of_the_primary_loses_nothing() {
    let mut group = start(&[("enable-debug-command", "yes")]);
    let writers = Writers::on(&group);
    for kind in ["PANIC", "SEGFAULT", "OOM", "STACK-OVERFLOW"] {
        let old = group.settle();
        let earlier = group[old].log().len();
        group[old].conn().send(&["DEBUG", kind]).unwrap();
        assert_eq!(group[old].wait_for_end().code(), None);
        assert!(group[old].log()[earlier..].contains("role: primary"), "{kind}");
        writers.wait_for_progress();
        group[old].start();
    }
    writers.assert_nothing_lost(&group);
}

#[test]
fn a_member_stays_after_an_aborted_shutdown() {
    let mut group = start(&[]);
    let old = group.primary();
    let mut writer = group[old].conn();
    group.others(old).into_iter().for_each(|member| group[member].pause());
    // The hand-over cannot finish while this write is not committed.
    let offset = group[old].info().offset();
    writer.send(&["SET", "key", "1"]).unwrap();
    wait_until("the write has run", || group[old].info().offset() > offset);
    group[old].server().signal(libc::SIGTERM);
    group.wait_for_field(old, "master_failover_state", "waiting-for-sync");
    group[old].conn().ok("SHUTDOWN ABORT");
    group.others(old).into_iter().for_each(|member| group[member].resume());
    assert_eq!(writer.read().unwrap().text(), "OK");
    group.wait_for_field(old, "master_failover_state", "no-failover");
    group.settle();
    assert_eq!(on_primary(&group, "GET key").text(), "1");
}

#[test]
fn a_sleeping_primary_is_replaced() {
    let group = Group::start(3, &[]);
    let (writers, old) = (Writers::on(&group), group.primary());
    let mut sleeper = group[old].conn();
    sleeper.send(&["DEBUG", "SLEEP", "1.5"]).unwrap();
    group.primary_among(&group.others(old));
    group.settle();
    writers.assert_nothing_lost(&group);
}

#[test]
fn a_reload_and_a_busy_script_cause_no_failover() {
    let mut group = start(&[("busy-reply-threshold", "50")]);
    let (writers, old) = (Writers::on(&group), group.primary());
    for member in group.current() {
        group[member].conn().ok("DEBUG RELOAD");
    }
    writers.wait_for_progress();
    let (mut script, mut operator) = (group[old].conn(), group[old].conn());
    script.send(&["EVAL", "redis.call('SET', 'half', 1) redis.call('DBSIZE') while true do end", "0"]).unwrap();
    wait_until("the script is busy", || operator.cmd("EXISTS half").text().starts_with("BUSY"));
    assert_eq!(group[group.others(old)[0]].info().text("group_primary"), group[old].address);

    // A script that has written ends only with its process, and leaves no trace in the group.
    operator.send(&["SHUTDOWN", "NOSAVE"]).unwrap();
    group[old].wait_for_end();
    assert!(on_primary(&group, "GET half").is_nil());
    writers.assert_nothing_lost(&group);
}
