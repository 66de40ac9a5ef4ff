//! A primary's `CONFIG SET notify-keyspace-events` reaches the other members.

use super::{make_primary, on_primary, start};
use crate::common::wait_until;
use crate::group::support::{Group, Member};

const EVENTS: &str = "notify-keyspace-events";

fn events(member: &Member) -> String {
    member.conn().ok(&format!("CONFIG GET {EVENTS}")).items()[1].text()
}

#[track_caller]
fn wait_for_events(group: &Group, letters: &str) {
    wait_until(&format!("all members have '{letters}'"), || (0..3).all(|member| events(&group[member]) == letters));
}

fn restart(group: &mut Group, member: usize) {
    group[member].kill();
    group[member].start();
    group.settle();
}

#[test]
fn the_setting_survives_failovers_and_a_rolling_restart() {
    let mut group = start(&[]);
    let first = group.settle();
    group[first].set(EVENTS, "Egx");
    for turn in 0..3 {
        restart(&mut group, (first + turn) % 3);
        wait_for_events(&group, "gxE");
    }
    let mut subscriber = group[group.primary()].conn();
    subscriber.ok("SUBSCRIBE __keyevent@0__:expired");
    on_primary(&group, "SET session 1 PX 1");
    assert_eq!(subscriber.read().unwrap().items()[2].text(), "session");
    group[group.primary()].conn().argv(&["CONFIG", "SET", EVENTS, ""]);
    wait_for_events(&group, "");
}

#[test]
fn an_edited_file_and_a_change_on_a_replica_win_until_the_next_change_on_the_primary() {
    let mut group = start(&[]);
    make_primary(&group, 0);
    group[0].set(EVENTS, "xE");
    wait_for_events(&group, "xE");
    group[1].set(EVENTS, "gK");
    group[2].configure(EVENTS, "AKE");
    restart(&mut group, 2);
    make_primary(&group, 2);
    assert_eq!([0, 1, 2].map(|member| events(&group[member])), ["xE", "gK", "AKE"]);
    group[2].set(EVENTS, "AKE");
    wait_for_events(&group, "AKE");
}

#[test]
fn the_setting_changes_without_a_majority() {
    let mut group = start(&[]);
    let primary = group.settle();
    group.others(primary).into_iter().for_each(|member| group[member].kill());
    group.wait_for_field(primary, "group_state", "no-quorum");
    group[primary].set(EVENTS, "xE");
    assert_eq!(events(&group[primary]), "xE");
}
