//! A plain group or an ordinary cluster becomes a cluster of groups, with its data.

use super::{
    KEYS, PATIENT, SAVES, assert_fails, assert_no_start, assert_says, count_to, create_line, fields, keys, restart,
    run, wait_for_problem,
};
use crate::common::{Kind, Node, free_port, slot_of, wait_until};
use crate::group::operation::writers::Writers;
use crate::group::support::{Cluster, key_in};

#[test]
fn a_running_group_becomes_the_first_shard_and_its_members_cannot_go_back() {
    let mut cluster = Cluster::prepare(2, &[PATIENT, SAVES]);
    (0..3).for_each(|member| cluster[1][member].configure("cluster-enabled", "no"));
    let mut cluster = cluster.started();
    let mut conn = cluster.conn(1);
    keys().for_each(|key| _ = conn.ok(&format!("INCR {key}")));
    let writers = Writers::on_ports((0..6).map(|node| cluster[node / 3][node % 3].port).collect());
    for member in 0..3 {
        assert_fails(&create_line(&cluster, ""), "start it with cluster-enabled yes");
        restart(&mut cluster[1], member, "yes");
        cluster[1].settle();
        writers.wait_for_progress();
    }
    assert_says(&run(&create_line(&cluster, "")), "create the cluster with group 'g1'");
    count_to(&cluster, 2);
    writers.assert_all_on(|| cluster.conn(usize::from(slot_of(b"written") < 8192)));

    let group = &mut cluster[1];
    group[0].stop();
    assert_no_start(&mut group[0], "no", "needs 'cluster-enabled yes'");
    group[0].wipe();
    group[0].start();
    [0, 1].into_iter().for_each(|member| wait_for_problem(&group[member], "'cluster-enabled yes'"));
    assert!(group[0].conn().cmd("GET k0").is_error());
    restart(group, 0, "yes");
    group.settle();
    count_to(&cluster, 3);
}

/// Checks that each group keeps its keys, and that the cluster serves them all.
#[track_caller]
fn join_with_keys(cluster: &Cluster) {
    let sizes = || [0, 1].map(|group| cluster.conn(group).cmd("DBSIZE").int() as usize);
    let before = sizes();
    assert_says(&run(&create_line(cluster, "--keep-keys")), "which has their keys");
    count_to(cluster, 2);
    assert_eq!((sizes(), before[0] + before[1]), (before, KEYS));
    assert!(!run(&create_line(cluster, "--keep-keys")).contains("Plan"));
}

#[test]
fn groups_import_the_shards_of_an_ordinary_cluster() {
    for kind in [Kind::Redis, Kind::Basalt(1)] {
        let old = [(); 2].map(|()| {
            let bus = free_port().to_string();
            Node::start(kind, &[("cluster-enabled", "yes"), ("cluster-port", &bus), ("repl-diskless-sync-delay", "0")])
        });
        run(&format!("create-cluster --replicas 0 127.0.0.1:{} 127.0.0.1:{}", old[1].port, old[0].port));
        let mut cluster = Cluster::prepare(2, &[PATIENT]);
        for (group, member) in (0..6).map(|node| (node / 3, node % 3)) {
            cluster[group][member].configure("replicaof", &format!("127.0.0.1 {}", old[group].port));
            cluster[group][member].start();
        }
        keys().for_each(|key| _ = old[usize::from(slot_of(key.as_bytes()) < 8192)].conn().ok(&format!("INCR {key}")));
        for (old, group) in old.iter().zip(&cluster.groups) {
            (0..3).for_each(|member| group.wait_for_field(member, "master_link_status", "up"));
            old.conn().ok("CLIENT PAUSE 600000 WRITE");
            wait_until("the group has all writes", || group[0].info().offset() == old.info().offset());
            wait_for_problem(&group[0], "is still a replica");
            group[0].conn().ok("GROUP FORM");
            group.settle();
        }
        drop(old);
        assert_fails(&create_line(&cluster, ""), "Groups 'g0' and 'g1' both have keys");
        join_with_keys(&cluster);
    }
}

#[test]
fn the_primaries_of_an_ordinary_cluster_restart_as_members() {
    let mut cluster = Cluster::prepare(2, &[PATIENT, SAVES]);
    for group in &mut cluster.groups {
        let bus = group[0].spare_port.to_string();
        group[0].configure("cluster-port", &bus);
        group[0].unconfigure("group");
        group[0].start();
    }
    run(&format!("create-cluster --replicas 0 {} {}", cluster[0][0].address, cluster[1][0].address));
    count_to(&cluster, 1);
    for group in &mut cluster.groups {
        group[0].stop();
        group.configure_group_lines();
    }
    let cluster = cluster.started();

    // The state that an interrupted run leaves.
    cluster.ask_until_ok(0, "CLUSTER GROUPS CREATE");
    cluster.ask_until_ok(1, &format!("CLUSTER GROUPS JOIN {} KEEPKEYS", cluster[0][cluster[0].primary()].address));
    cluster.settle();
    assert_fails(&create_line(&cluster, ""), "--keep-keys");
    assert_fails(&format!("rebalance {}", cluster[1][0].address), "--keep-keys");
    let stray = key_in(cluster.share(1));
    cluster.conn(0).ok(&format!("SET {stray} 0"));
    let reason = format!("both have keys in slot {}", slot_of(stray.as_bytes()));
    assert_fails(&create_line(&cluster, "--keep-keys"), &reason);
    assert_eq!(fields(&cluster, "slots"), ["16384", "0"]);
    cluster.conn(0).ok(&format!("DEL {stray}"));
    join_with_keys(&cluster);
}
