//! A member restarts with `cluster-enabled` while its group uses another database than 0.

use super::{PATIENT, SAVES, assert_no_start, restart, wait_for_problem};
use crate::common::{Conn, wait_until};
use crate::group::support::{Group, Member};
use std::time::Duration;

fn in_database_3(member: &Member) -> Conn {
    let mut conn = member.conn();
    conn.ok("SELECT 3");
    conn
}

/// Returns a group that has a key in database 3, its primary, and a replica.
fn start(files: (&str, &str)) -> (Group, usize, usize) {
    let group = Group::start(3, &[PATIENT, files]);
    let primary = group.primary();
    let replica = group.others(primary)[0];
    in_database_3(&group[primary]).ok("SET key 1");
    wait_for_keys(&group[replica], 1);
    (group, primary, replica)
}

#[track_caller]
fn wait_for_keys(member: &Member, count: i64) {
    wait_until("the member has the write", || in_database_3(member).cmd("DBSIZE").int() == count);
}

#[track_caller]
fn assert_goes_back(group: &mut Group, member: usize) {
    restart(group, member, "no");
    group.settle();
    wait_for_keys(&group[member], 1);
    assert_eq!(group[member].conn().cmd("DBSIZE").int(), 0);
    assert!(!group[member].dir().join("damaged.1").exists());
}

#[test]
fn a_member_with_such_keys_in_its_files_does_not_start() {
    for files in [SAVES, ("appendonly", "yes")] {
        let (mut group, primary, replica) = start(files);
        let syncs = group[primary].info().number("sync_full");
        group[replica].stop();
        assert_no_start(&mut group[replica], "yes", "empty all databases but 0");
        assert_goes_back(&mut group, replica);
        assert_eq!(group[primary].info().number("sync_full"), syncs);

        // The manual's remedy.
        in_database_3(&group[primary]).ok("MOVE key 0");
        group[primary].conn().ok("DEL key");
        wait_until("the replica has all writes", || group[replica].info().offset() == group[primary].info().offset());
        group[replica].conn().ok("BGREWRITEAOF");
        group.wait_for_field(replica, "aof_rewrite_scheduled", "0");
        group.wait_for_field(replica, "aof_rewrite_in_progress", "0");
        restart(&mut group, replica, "yes");
        group.settle();
    }
}

#[test]
fn a_member_without_files_copies_the_primary_only_once() {
    let (mut group, primary, replica) = start(("appendonly", "no"));
    let syncs = group[primary].info().number("sync_full");
    restart(&mut group, replica, "yes");
    wait_for_problem(&group[replica], "keys in database 3");
    // Time for several attempts.
    std::thread::sleep(Duration::from_secs(1));
    assert_eq!(group[primary].info().number("sync_full"), syncs + 1);
    assert_goes_back(&mut group, replica);
}

#[test]
fn a_later_write_to_the_selected_database_does_not_land_in_database_0() {
    let (mut group, primary, replica) = start(SAVES);
    in_database_3(&group[primary]).ok("DEL key");
    wait_for_keys(&group[replica], 0);
    restart(&mut group, replica, "yes");
    group.settle();
    in_database_3(&group[primary]).ok("SET key 2");
    wait_for_problem(&group[replica], "keys in database 3");
    assert_goes_back(&mut group, replica);
}
