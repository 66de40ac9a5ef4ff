//! A group that serves names what would make its next failover fail or surprise, and its members stay ready.

use super::{prepare, start, wait_for_problem};
use crate::common::{skip, wait_until};
use crate::group::monitoring::tool;
use crate::group::support::{Member, faketime_library};

#[track_caller]
fn assert_ready_with_warning(member: &Member, warning: &str) {
    wait_for_problem(member, warning);
    let verdict = tool(member, "--healthcheck");
    assert!(verdict.as_ref().is_ok_and(|text| text.contains(warning)), "{verdict:?}");
}

#[test]
fn settings_that_differ_are_named() {
    let group = start(&[]);
    let primary = group.settle();
    let replica = &group[group.others(primary)[0]];
    group.wait_for_field(primary, "group_problem", "");
    let settings = [("maxmemory-policy", "allkeys-lru"), ("notify-keyspace-events", "KEA")];
    settings.iter().for_each(|(name, value)| replica.set(name, value));
    let warning = format!("{} has another 'maxmemory-policy' and 'notify-keyspace-events'", replica.address);
    assert_ready_with_warning(&group[primary], &warning);
    // A rolling restart that changes a setting must be able to continue.
    assert!(tool(&group[primary], "--healthcheck redundant").is_ok());
    settings.iter().for_each(|(name, value)| group.set_on_all(name, value));
    group.wait_for_field(0, "group_problem", "");
    group.set_on_all("min-replicas-to-write", "2");
    assert_ready_with_warning(&group[0], "writes need every member");
    assert!(tool(&group[0], "--healthcheck redundant").is_err());
}

#[test]
fn clocks_that_differ_are_named() {
    let Some(library) = faketime_library() else { return skip("needs libfaketime") };
    let mut group = prepare(&[]);
    group[1].fake_clock(&library);
    group[1].set_clock_offset(3);
    let group = group.started();
    assert_ready_with_warning(&group[0], &format!("the clock of {} is more than a second ahead", group[1].address));
    assert_ready_with_warning(&group[1], &format!("the clock of {} is more than a second behind", group[0].address));
    group[1].set_clock_offset(0);
    group.wait_for_field(0, "group_problem", "");
}

#[test]
fn a_member_that_refuses_new_links_is_named_and_gets_no_hand_over() {
    let group = start(&[]);
    let primary = group.primary();
    let heir = &group[group.others(primary)[0]];
    let (mut client, mut admin) = (group[primary].conn(), heir.conn());
    admin.ok("CONFIG SET requirepass changed");
    let request = format!("FAILOVER TO 127.0.0.1 {}", heir.port);
    wait_until("the hand-over is refused", || client.cmd(&request).text().contains("could not finish"));
    assert_ready_with_warning(
        &group[primary],
        &format!("cannot open a new link to {}: it answers 'NOAUTH", heir.address),
    );
    assert!(tool(&group[primary], "--healthcheck redundant").is_err());
    wait_for_problem(&group[primary], &format!("{} has other users", heir.address));
    admin.ok("ACL SETUSER default nopass -psync");
    wait_for_problem(&group[primary], "needs the 'psync' command");
    admin.ok("ACL SETUSER default +@all");
    group.wait_for_field(primary, "group_redundant", "1");
    client.ok("SET key 1");
}

#[test]
fn a_primary_does_not_count_on_a_member_whose_link_has_ended() {
    let mut group = start(&[]);
    let primary = group.primary();
    let stopped = group.others(primary)[0];
    group.wait_for_field(primary, "group_redundant", "1");
    // Its last beacon stays valid for a while, as after a quick restart.
    group[stopped].pause();
    group[primary].conn().ok("CLIENT KILL TYPE replica");
    assert_eq!(group[primary].info().text("group_redundant"), "0");
}
