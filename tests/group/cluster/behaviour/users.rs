//! One set of users in a cluster with `group-replicate-acl yes`.

use super::{after, assert_refused, fail_over, members, prepare, primary, send, start};
use crate::common::{Conn, wait_until};
use crate::group::support::{Cluster, DURABLE};

const SHARES: (&str, &str) = ("group-replicate-acl", "yes");

fn accepting(cluster: &Cluster, login: &str) -> usize {
    let accepts = |mut conn: Conn| {
        send(&mut conn, &format!("AUTH {login}"));
        // A deletion right after the login closes the connection.
        !conn.read().is_ok_and(|reply| reply.is_error())
    };
    members(cluster).iter().filter(|it| it.is_up() && accepts(Conn::open(it.port))).count()
}

#[track_caller]
fn wait_for_problem(cluster: &Cluster, group: usize, text: &str) {
    wait_until(&format!("the problem is '{text}'"), || {
        let info = cluster.info(group);
        let problem = info.text("cluster_groups_problem");
        problem.contains(text) && problem.is_empty() == text.is_empty()
    });
}

#[test]
fn one_command_changes_a_user_in_all_groups() {
    let mut cluster = start(&[SHARES, DURABLE[0], DURABLE[1], ("shards", "2")]);
    assert!(members(&cluster).iter().all(|member| !member.dir().join("group.users").exists()));
    cluster.conn(0).ok(&format!("ACL SETUSER app on >one +@all ~{}", "long".repeat(50_000)));
    assert_eq!(accepting(&cluster, "app one"), 6);
    fail_over(&cluster[1]);
    let mut session = after(primary(&cluster[0]), "AUTH app one");
    let replies =
        after(primary(&cluster[1]), "MULTI; DBSIZE; ACL DELUSER app nobody; ACL SETUSER next on >two").ok("EXEC");
    assert_eq!((replies.items()[1].int(), accepting(&cluster, "app one"), accepting(&cluster, "next two")), (1, 0, 6));
    assert!(session.closed());

    (0..3).for_each(|member| cluster[1][member].kill());
    assert_refused(&mut cluster.conn(0), "ACL DELUSER next", "'g1' did not confirm");
    assert_eq!(accepting(&cluster, "next two"), 0);
    (0..3).for_each(|member| cluster[1][member].start());
    wait_until("the deletion follows", || accepting(&cluster, "next two") == 0);
}

#[test]
fn a_concurrent_change_is_kept_or_gets_an_error() {
    let cluster = start(&[SHARES]);
    let mut conns = [cluster.conn(0), cluster.conn(1)];
    for round in 0..10 {
        // Cluster clients send a command to all primaries at once.
        conns.iter_mut().for_each(|conn| send(conn, &format!("ACL SETUSER app on >same{round}")));
        conns.iter_mut().for_each(|conn| assert_eq!(conn.read().unwrap().text(), "OK"));
        conns.iter_mut().zip(0..).for_each(|(conn, at)| send(conn, &format!("ACL SETUSER app >{round}-{at}")));
        let kept: Vec<usize> = (0..2).filter(|at| !conns[*at].read().unwrap().is_error()).collect();
        assert!(!kept.is_empty() && kept.iter().all(|at| accepting(&cluster, &format!("app {round}-{at}")) == 6));
    }
}

#[test]
fn groups_with_different_users_keep_them_and_report_it() {
    let mut cluster = start(&[SHARES, DURABLE[0], DURABLE[1]]);
    (0..3).for_each(|member| cluster[1][member].kill());
    for member in 0..3 {
        cluster[1][member].configure("user", "kept on >pw\nuser dropped on >pw");
        cluster[1][member].start();
    }
    cluster.settle();
    cluster.conn(0).ok("ACL SETUSER app");
    wait_for_problem(&cluster, 0, "'g1' has other users");
    assert_eq!(accepting(&cluster, "kept pw"), 3);
    cluster.conn(0).ok("ACL DELUSER dropped");
    cluster.conn(1).ok("ACL SETUSER kept");
    assert_eq!((accepting(&cluster, "kept pw"), accepting(&cluster, "dropped pw")), (6, 0));
    wait_for_problem(&cluster, 0, "");
}

#[test]
fn a_group_without_the_directive_keeps_its_users_and_gets_the_scripts() {
    let mut cluster = prepare(&[]);
    (0..3).for_each(|member| cluster[0][member].configure(SHARES.0, SHARES.1));
    let cluster = cluster.started();
    let load = |body: String| cluster.conn(0).argv(&["SCRIPT", "LOAD", &body]).text();
    let shas = [load(format!("return 1 --{}", "x".repeat(300_000))), load("return 1".into())];
    let cluster = cluster.joined();
    cluster.conn(0).ok("ACL SETUSER app on >pw");
    assert_eq!(accepting(&cluster, "app pw"), 3);
    wait_for_problem(&cluster, 0, "'g1' gets no changes of users");
    fail_over(&cluster[1]);
    shas.iter().for_each(|sha| assert_eq!(cluster.conn(1).ok(&format!("EVALSHA {sha} 1 a")).int(), 1));
}

#[test]
fn a_group_with_slots_gets_the_scripts_with_further_slots() {
    let cluster = start(&[]);
    let sha = cluster.conn(0).argv(&["SCRIPT", "LOAD", "return 1"]).text();
    let mut slots = cluster.share(0);
    // On a busy machine, one transfer may stop waiting for the scripts.
    wait_until("the script has arrived", || {
        let slot = slots.next().unwrap();
        cluster.move_slots(0, 1, slot..=slot);
        !cluster.conn(1).cmd(&format!("EVALSHA {sha} 1 a")).is_error()
    });
}
