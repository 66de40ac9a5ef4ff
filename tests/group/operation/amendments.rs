//! Small changes to many users or scripts: what they write, and how their appended records survive faults.

use super::{end_all, kill_all, make_primary, on_primary, start, start_all, wait_for_problem};
use crate::common::{proc, wait_until};
use crate::group::support::{DURABLE, Group, Member};
use std::fs;

const USERS: &str = "group.users";
const SCRIPTS: &str = "group.scripts";
const BALLAST_BYTES: usize = 50_000;

/// Starts a group whose documents are so large that changes are appended. Member 0 is the primary.
fn start_large() -> Group {
    let group = start(&[("group-replicate-acl", "yes"), DURABLE[0], DURABLE[1]]);
    make_primary(&group, 0);
    add(&group, &"x".repeat(BALLAST_BYTES));
    group
}

/// Adds a user and a script, and waits until the running members have saved both.
fn add(group: &Group, name: &str) {
    on_primary(group, &format!("ACL SETUSER {name} on >pw"));
    on_primary(group, &format!("SCRIPT LOAD --{name}"));
    for member in (0..3).map(|member| &group[member]).filter(|member| member.is_up()) {
        wait_until("both are saved", || [USERS, SCRIPTS].iter().all(|file| saved(member, file).contains(name)));
    }
}

fn saved(member: &Member, file: &str) -> String {
    String::from_utf8_lossy(&fs::read(member.dir().join(file)).unwrap_or_default()).into_owned()
}

fn has_user(member: &Member, name: &str) -> bool {
    !member.conn().cmd(&format!("AUTH {name} pw")).is_error()
}

#[test]
fn a_change_writes_only_itself_even_after_a_crash_and_a_failover() {
    let mut group = start_large();
    for round in 0..2 {
        let written = |member: usize| proc::bytes_written_by_threads(group[member].server().pid(), "group-catalog");
        let before = [0, 1, 2].map(written);
        on_primary(&group, "ACL DELUSER small0");
        add(&group, &format!("small{round}"));
        let added = [0, 1, 2].map(|member| written(member) - before[member]);
        assert!(added.iter().all(|bytes| (1..1000).contains(bytes)), "{added:?}");
        kill_all(&mut group);
        start_all(&mut group);
        make_primary(&group, 1);
    }
    assert!((0..3).all(|member| has_user(&group[member], "small1") && !has_user(&group[member], "small0")));
}

#[test]
fn outdated_lines_leave_the_file_as_it_grows_and_at_a_stop() {
    let mut group = start_large();
    group[2].kill();
    for round in 0..30 {
        on_primary(&group, &format!("ACL SETUSER busy resetkeys ~{round}{}", "y".repeat(BALLAST_BYTES / 5)));
        assert!(saved(&group[1], USERS).len() < 3 * BALLAST_BYTES);
    }
    on_primary(&group, "ACL DELUSER busy");
    add(&group, "leaver");
    on_primary(&group, "ACL DELUSER leaver");
    let list = on_primary(&group, "ACL LIST");
    group[2].start();
    make_primary(&group, 2);
    assert_eq!(on_primary(&group, "ACL LIST"), list);
    end_all(&mut group, libc::SIGTERM);
    for member in (0..3).map(|member| &group[member]) {
        assert!(!saved(member, USERS).contains("leaver"));
        assert!([USERS, SCRIPTS].iter().all(|file| !saved(member, file).contains("basalt-catalog-2")));
    }
    assert_eq!(on_primary(&group.started(), "ACL LIST"), list);
}

#[test]
fn a_torn_record_costs_no_vote_and_hides_no_later_change() {
    let mut group = start_large();
    add(&group, "early");
    kill_all(&mut group);
    for path in [USERS, SCRIPTS].map(|file| group[1].dir().join(file)) {
        fs::write(&path, [&fs::read(&path).unwrap()[..], b"basalt-catalog-2 0 1"].concat()).unwrap();
    }
    (1..3).for_each(|member| group[member].start());
    add(&group, "late");
    (1..3).for_each(|member| group[member].kill());
    group[1].start();
    assert!(has_user(&group[1], "early") && has_user(&group[1], "late"));
    wait_until("the scripts are loaded", || group[1].info().number("number_of_cached_scripts") == 3);
    assert_eq!(group[1].log().matches("torn or damaged").count(), 2);
}

#[test]
fn a_member_with_a_damaged_deletion_elects_no_primary_that_lacks_it() {
    let mut group = start_large();
    add(&group, "leaver");
    group[2].kill();
    on_primary(&group, "ACL DELUSER leaver");
    (0..2).for_each(|member| group[member].kill());
    let damaged = saved(&group[1], USERS).replace("-leaver", "-beaver");
    fs::write(group[1].dir().join(USERS), &damaged).unwrap();
    (1..3).for_each(|member| group[member].start());
    wait_for_problem(&group[1], "may have lost writes");
    assert_eq!(saved(&group[1], "group.users.old"), damaged);
    group[0].start();
    assert!(!has_user(&group[group.settle()], "leaver"));
    wait_until("all have the deletion", || (0..3).all(|member| !has_user(&group[member], "leaver")));
}

#[test]
fn a_disk_that_fills_within_a_record_gets_the_change_later() {
    let mut group = start_large();
    let limit = saved(&group[1], USERS).len() + 10;
    group[1].limit_file_size(limit as u64);
    on_primary(&group, "ACL SETUSER during on >pw");
    wait_until("the write fails", || group[1].log().contains("group.users cannot be written"));
    assert_eq!(saved(&group[1], USERS).len(), limit);
    group[1].set_disk_full(false);
    add(&group, "after");
    kill_all(&mut group);
    group[1].start();
    assert!(has_user(&group[1], "during") && has_user(&group[1], "after"));
}

#[test]
fn a_change_that_only_a_killed_primary_has_gives_way_to_its_successors() {
    let mut group = start_large();
    (1..3).for_each(|member| group[member].pause());
    let mut conn = group[0].conn();
    conn.send(&["ACL", "SETUSER", "lost", "on", ">pw"]).unwrap();
    wait_until("the primary has saved it", || saved(&group[0], USERS).contains("lost"));
    group[0].kill();
    (1..3).for_each(|member| group[member].resume());
    group.primary();
    // Both documents now have the same length.
    add(&group, "kept");
    group[0].start();
    make_primary(&group, 0);
    assert!((0..3).all(|member| has_user(&group[member], "kept") && !has_user(&group[member], "lost")));
}
