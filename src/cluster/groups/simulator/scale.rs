//! The gossip of a large cluster. `BASALT_CLUSTER_GROUPS` (default 20) sets its size.

use super::cluster::Cluster;
use super::operator::{join, move_to};
use super::{MEMBERS, number_from_environment};
use crate::cluster::groups::Operation;
use crate::group::simulator::Persistence;
use crate::slots::{Ranges, SLOTS};

const WINDOW_MS: u64 = 2000;

/// Returns groups with equal shares of the slots. Each round of transfers doubles the number of owners.
fn large_cluster(groups: usize) -> Cluster {
    let mut cluster = Cluster::apart(1, groups, Persistence::Nothing, None);
    cluster.carry_out(0, Operation::Create);
    (1..groups).for_each(|group| _ = cluster.submit(group, join((0, 0))).expect("a new group"));
    cluster.wait_for("all groups join", |cluster| cluster.active().count() == groups);
    cluster.settle();
    let first_slot = |group: usize| (group.min(groups) * usize::from(SLOTS) / groups) as u16;
    for width in (0..=groups.ilog2()).rev().map(|round| 1 << round) {
        for target in (width..groups).step_by(2 * width) {
            let slots = Ranges::all().within(&(first_slot(target)..first_slot(target + width)));
            cluster.submit(target - width, move_to(target, slots)).expect("an idle group");
        }
        cluster.run_for(50);
        cluster.settle();
    }
    assert!(cluster.records.iter().all(|record| !record.slots.is_empty()));
    cluster
}

/// Prints what the nodes have sent in the last window. Returns the mean number of messages per node and second.
fn report_traffic(cluster: &mut Cluster, title: &str) -> u64 {
    let sent = std::mem::take(&mut cluster.env.network.sent);
    let rates = || sent.values().map(|it| [it.gossip.messages, it.gossip.bytes].map(|sum| sum * 1000 / WINDOW_MS));
    let mean = [0, 1].map(|at| rates().map(|rate| rate[at]).sum::<u64>() / (cluster.worlds.len() * MEMBERS) as u64);
    println!(
        "{title}: [messages, bytes] per node and second: mean {mean:?}, most {:?}",
        rates().max().expect("a node")
    );
    mean[0]
}

#[test]
fn routing_converges_within_two_seconds_of_a_failover() {
    let groups = number_from_environment("BASALT_CLUSTER_GROUPS").unwrap_or(20);
    let mut cluster = large_cluster(groups as usize);
    cluster.run_for(20);
    cluster.env.network.sent.clear();
    cluster.run_for(WINDOW_MS);
    assert!(report_traffic(&mut cluster, "idle") < 2 * groups);
    for (group, title) in [(0, "failover"), (1, "failover of a group that reaches only half of the others")] {
        if group == 1 {
            cluster.groups().step_by(2).for_each(|other| cluster.separate(group, other));
        }
        let (old, began_ms) = (cluster.primary(group).expect("a primary"), cluster.env.now_ms);
        cluster.worlds[group].cut_power(old.1);
        cluster.wait_for("a failover", |cluster| cluster.primary(group).is_some());
        let elected_ms = cluster.env.now_ms - began_ms;
        cluster.wait_for("the new route", |cluster| cluster.is_routed(group));
        let routed_ms = cluster.env.now_ms - began_ms;
        println!("{title}: a new primary after {elected_ms} ms, known to all nodes after {routed_ms} ms");
        assert!(routed_ms <= WINDOW_MS && cluster.has_converged());
        cluster.run_for(WINDOW_MS - routed_ms);
        assert!(report_traffic(&mut cluster, title) < 3 * groups);
    }
}
