//! A state file that is damaged, belongs to another node, or cannot be written.

use super::{SAVES, make_primary, on_primary, start, wait_for_problem};
use crate::common::{Reply, wait_until};
use crate::group::support::{Member, STATE_FILE};
use std::fs;

#[test]
fn a_foreign_state_file_stops_the_start_and_nothing_is_changed() {
    let mut group = start(&[SAVES]);
    on_primary(&group, "SET key 1");
    group[2].stop();
    let (file, snapshot) = (group[2].dir().join(STATE_FILE), group[2].dir().join("dump.rdb"));
    let (state, data) = (fs::read_to_string(&file).unwrap(), fs::read(&snapshot).unwrap());
    let assert_start_fails = |member: &Member, text: &str, reason: &str| {
        fs::write(&file, text).unwrap();
        let (status, log) = member.launch().run();
        assert!(status.code() == Some(1) && log.lines().last().is_some_and(|line| line.contains(reason)), "{log}");
        assert_eq!(fs::read_to_string(&file).unwrap(), text);
        assert_eq!(fs::read(&snapshot).unwrap(), data);
    };
    assert_start_fails(&group[2], "basalt-group-state 99\nother fields\n", "format version 99");
    let [a, b, c] = [0, 1, 2].map(|member| group[member].address.clone());
    group[2].configure("group", &format!("other {a} {b} {c}"));
    assert_start_fails(&group[2], &state, "belongs to group 'g'");
    let spare = group[2].spare_port;
    group[2].configure("group", &format!("g {a} {b} 127.0.0.1:{spare}"));
    assert_start_fails(&group[2], &state, &format!("belongs to member {c}"));

    // The remedy that the errors name.
    fs::remove_file(&file).unwrap();
    group.configure_group_lines();
    group[2].start();
    group.settle();
}

#[test]
fn a_member_with_a_damaged_or_older_state_file_rejoins_by_itself() {
    let mut group = start(&[SAVES]);
    on_primary(&group, "SET key 1");
    let file = group[2].dir().join(STATE_FILE);
    let state = fs::read_to_string(&file).unwrap();
    for (text, reason) in [
        (&state[..], "is an older copy"),
        ("", "is empty"),
        ("port 6379\n", "is not a group's state file"),
        (&state.replacen("voter", "learner", 1)[..], "is damaged"),
    ] {
        group[2].stop();
        fs::write(&file, text).unwrap();
        group[2].start();
        group.settle();
        assert!(group[2].log().contains(reason));
        assert_eq!(fs::read_to_string(file.with_extension("state.damaged")).unwrap(), text);
        assert_eq!(group[2].conn().ok("GET key").text(), "1");
    }
}

#[test]
fn a_copy_of_another_members_state_file_does_not_disturb_the_group() {
    let mut group = start(&[]);
    let primary = group.primary();
    let [original, copy] = group.others(primary)[..] else { panic!("two replicas") };
    group[copy].kill();
    fs::copy(group[original].dir().join(STATE_FILE), group[copy].dir().join(STATE_FILE)).unwrap();
    let mut client = group[primary].conn();
    group[copy].start();
    let problem = format!("has the state file of member {}", group[original].address);
    wait_for_problem(&group[copy], &problem);
    // The problem is logged after a second, in which the primary must keep its quorum and so its client.
    wait_until("the problem is logged", || {
        assert!(matches!(client.cmd("INCR counter"), Reply::Int(_)));
        group[primary].log().contains(&problem)
    });
}

#[test]
fn a_member_with_a_full_disk_is_not_made_the_primary() {
    let group = start(&[]);
    let full = group.others(group.primary())[0];
    on_primary(&group, "SET key 1");
    group[full].set_disk_full(true);
    let (primary, request) = (group.primary(), format!("FAILOVER TO 127.0.0.1 {}", group[full].port));
    let mut client = group[primary].conn();
    client.cmd(&request);
    wait_for_problem(&group[full], "The state file cannot be written");
    wait_until("a hand-over is refused", || client.cmd(&request).text().contains("could not finish"));
    assert_eq!(on_primary(&group, "GET key").text(), "1");
    group[full].set_disk_full(false);
    group.wait_for_field(primary, "group_redundant", "1");
    make_primary(&group, full);
}

#[test]
fn an_election_that_needs_a_member_with_a_full_disk_waits_for_room() {
    let mut group = start(&[]);
    let old = group.primary();
    let [full, other] = group.others(old)[..] else { panic!("two replicas") };
    on_primary(&group, "SET key 1");
    group[full].set_disk_full(true);
    group[old].kill();
    wait_for_problem(&group[other], &format!("{} cannot write its state file", group[full].address));
    assert_eq!(group.find_primary(&[full, other]), None);
    group[full].set_disk_full(false);
    assert_eq!(on_primary(&group, "GET key").text(), "1");
}
