//! Users and scripts in a group, and users in a cluster, that is shared with nodes of 0.5.0.

use std::fs;

use crate::common::{Conn, wait_until};
use crate::group::operation::make_primary;
use crate::group::support::{Cluster, DURABLE, Group, Member};
use crate::upgrade::released_binary;

const SETTINGS: [(&str, &str); 4] = [("group-replicate-acl", "yes"), ("group-timeout", "5000"), DURABLE[0], DURABLE[1]];

/// Adds a large user, deletes another, and changes a third one and back. All `members` must have each result.
fn change_users(mut conn: Conn, round: usize, members: &[&Member]) {
    let large = format!("ACL SETUSER large{round} ~{}", "x".repeat(40_000));
    let small =
        ["ACL SETUSER leaver on", "ACL SETUSER a on", "ACL SETUSER a off", "ACL SETUSER a on", "ACL DELUSER leaver"];
    for line in [large.as_str()].into_iter().chain(small) {
        conn.ok(line);
        let list = conn.ok("ACL LIST");
        wait_until("all have the users", || members.iter().all(|member| member.conn().ok("ACL LIST") == list));
    }
}

fn wait_for_scripts(member: &Member, count: usize) {
    wait_until("it has the scripts", || member.info().number("number_of_cached_scripts") as usize == count);
}

#[test]
#[ignore = "needs the released binary: run tests/upgrade/released.sh"]
fn changes_flow_both_ways_in_a_group_and_survive_a_rollback() {
    let mut group = Group::prepare(3, &SETTINGS);
    group[2].binary = Some(released_binary());
    let mut group = group.started();
    for (round, primary) in [0, 2, 1, 2, 0].into_iter().enumerate() {
        make_primary(&group, primary);
        change_users(group[primary].conn(), round, &[&group[0], &group[1], &group[2]]);
        (0..2).for_each(|number| drop(group[primary].conn().ok(&format!("SCRIPT LOAD --{round}.{number}"))));
        (0..3).for_each(|member| wait_for_scripts(&group[member], 2 * round + 2));
    }
    let list = group[0].conn().ok("ACL LIST");
    group[2].kill();
    wait_until("a deletion is saved", || {
        fs::read_to_string(group[1].dir().join("group.users")).unwrap().contains("-leaver")
    });
    group[1].kill();
    group[0].stop();
    (0..2).for_each(|member| group[member].binary = Some(released_binary()));
    group[0].start();
    assert_eq!(group[0].conn().ok("ACL LIST"), list);
    wait_for_scripts(&group[0], 10);
    // After a crash, the released version refuses the appended records and copies the users.
    (1..3).for_each(|member| group[member].start());
    assert!(group[1].log().contains("group.users is not used"));
    make_primary(&group, 1);
    assert_eq!(group[1].conn().ok("ACL LIST"), list);
}

#[test]
#[ignore = "needs the released binary: run tests/upgrade/released.sh"]
fn changes_flow_both_ways_in_a_cluster() {
    let mut cluster = Cluster::prepare(3, &SETTINGS);
    cluster[2][0].binary = Some(released_binary());
    let cluster = cluster.started().joined();
    let members: Vec<&Member> = (0..9).map(|node| &cluster[node / 3][node % 3]).collect();
    for (round, primary) in [0, 1, 0].into_iter().enumerate() {
        if cluster[2].settle() != primary {
            cluster[2][primary].conn().ok("CLUSTER FAILOVER");
            cluster[2].primary_among(&[primary]);
        }
        cluster.settle();
        (0..3).for_each(|group| change_users(cluster.conn(group), 3 * round + group, &members));
    }
}
