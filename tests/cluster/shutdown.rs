//! Tests of SIGTERM when a replica is not fit to take over the slots.

use crate::cluster::failover::wait_for_promotion;
use crate::cluster::migration::restart;
use crate::cluster::support::{Cluster, cluster_info, line_of, start_node};
use crate::common::Kind::{Basalt, Redis};
use crate::common::{Link, Node, wait_until};

#[test]
fn a_redis_replica_takes_over_only_when_it_has_all_writes() {
    const VALUE_BYTES: usize = 100_000;
    let nodes = [Basalt(1), Basalt(1), Redis].map(|kind| start_node(kind, &[]));
    let link = Link::to(nodes[0].port);
    nodes[0].set("cluster-announce-port", &link.port.to_string());
    nodes[0].set("cluster-manual-failover-timeout", "600000");
    let cluster = Cluster::of(nodes.into(), 2);
    let ([primary, voter, replica], key) = ([0, 1, 2].map(|n| &cluster.nodes[n]), cluster.key_of(0));
    assert_eq!(replica.info().number("master_port"), i64::from(link.port));

    link.stall(true);
    // A read already in progress on the link still gets through, but it is smaller than this value.
    assert!(!primary.conn().argv(&["SET", &key, &"x".repeat(VALUE_BYTES)]).is_error());
    let pongs = || cluster_info(primary, "cluster_stats_messages_pong_received").parse::<u64>().unwrap();
    let has_resigned = || line_of(voter, &cluster.ids[0]).contains("fail");
    let before = pongs();
    primary.server().signal(libc::SIGTERM);
    wait_until("the primary has asked for the offset many times", || has_resigned() || pongs() > before + 10);
    assert!(!has_resigned());

    link.stall(false);
    wait_for_promotion(replica, &key);
    assert_eq!(replica.conn().ok(&format!("STRLEN {key}")).int(), VALUE_BYTES as i64);
}

#[test]
fn a_stop_of_all_nodes_leaves_the_slots_with_the_node_that_has_files() {
    let nodes = vec![start_node(Basalt(1), &[("appendonly", "yes")]), start_node(Basalt(1), &[])];
    let mut cluster = Cluster::of(nodes, 1);
    cluster.nodes[0].conn().ok("SET b 1");
    cluster.nodes.iter_mut().for_each(Node::stop);
    cluster.nodes.iter_mut().for_each(restart);
    assert!(line_of(&cluster.nodes[0], &cluster.ids[0]).contains("myself,master"));
    wait_until("the replica has the key again", || cluster.nodes[1].conn().cmd("DBSIZE").text() == "1");
}
