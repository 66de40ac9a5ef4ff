//! Tests of a cluster primary that restarts without its data, too quickly to be marked as failed.

use crate::cluster::support::Cluster;
use crate::common::Kind::{Basalt, Redis};
use crate::common::{Node, wait_until};

const NEVER_FAILED: (&str, &str) = ("cluster-node-timeout", "600000");

/// Writes a key to the first shard, and waits for its replica.
fn write(cluster: &Cluster) -> String {
    let (key, mut conn) = (cluster.key_of(0), cluster.nodes[0].conn());
    conn.ok(&format!("SET {key} kept"));
    assert_eq!(conn.ok("WAIT 1 0").int(), 1);
    key
}

fn has_keys(node: &Node, count: i64) -> bool {
    node.conn().cmd("DBSIZE").text() == count.to_string()
}

#[test]
fn the_replica_takes_over_with_the_votes_of_redis_and_basalt() {
    let mut cluster = Cluster::start(&[Redis, Basalt(1)], &[Basalt(2)], &[NEVER_FAILED]);
    let key = write(&cluster);
    cluster.nodes[0].kill();
    cluster.nodes[0].restart();
    wait_until("the former primary has the data again", || has_keys(&cluster.nodes[0], 1));
    assert_eq!(cluster.nodes[2].conn().ok(&format!("GET {key}")).text(), "kept");
}

#[test]
fn a_replica_takes_over_after_a_restart_from_its_files() {
    let mut cluster = Cluster::start(&[Basalt(1)], &[Basalt(1)], &[NEVER_FAILED]);
    let key = write(&cluster);
    cluster.nodes[1].conn().ok("SAVE");
    cluster.nodes.iter_mut().for_each(Node::kill);
    cluster.nodes.iter_mut().for_each(Node::restart);
    wait_until("the former primary has the data again", || has_keys(&cluster.nodes[0], 1));
    assert_eq!(cluster.nodes[1].conn().ok(&format!("GET {key}")).text(), "kept");
}

#[test]
fn cluster_replicate_is_obeyed() {
    let mut cluster = Cluster::start(&[Basalt(1); 2], &[Basalt(1)], &[NEVER_FAILED]);
    cluster.nodes[2].set("cluster-replica-no-failover", "yes");
    write(&cluster);
    cluster.nodes[0].kill();
    cluster.nodes[0].restart();
    let replica = &cluster.nodes[2];
    wait_until("the replica refuses", || replica.info().has("master_sync_refused"));
    replica.conn().ok(&format!("CLUSTER REPLICATE {}", cluster.ids[0]));
    wait_until("it has copied the same primary", || replica.info().link_up() && has_keys(replica, 0));

    wait_until("the primary serves", || !cluster.nodes[0].conn().cmd(&format!("GET {}", cluster.key_of(0))).is_error());
    write(&cluster);
    replica.conn().ok(&format!("CLUSTER REPLICATE {}", cluster.ids[1]));
    wait_until("it has copied another empty primary", || replica.info().link_up() && has_keys(replica, 0));
}

/// The replica's offset is greater than the primary's, but belongs to the history before the restart.
#[test]
fn a_manual_failover_waits_for_the_synchronisation() {
    let mut cluster = Cluster::start(&[Basalt(1)], &[Basalt(1)], &[NEVER_FAILED]);
    let key = write(&cluster);
    cluster.nodes[1].set("masterauth", "wrong");
    cluster.nodes[0].kill();
    cluster.nodes[0].restart();
    let [primary, replica] = &cluster.nodes[..] else { unreachable!() };
    wait_until("the primary takes a write", || !primary.conn().cmd(&format!("SET {key} newer")).is_error());
    wait_until("the failover begins", || !replica.conn().cmd("CLUSTER FAILOVER").is_error());
    wait_until("the primary has paused", || replica.log().contains("Received replication offset"));
    replica.set("masterauth", "");
    wait_until("the replica is promoted or in sync", || !replica.info().is_replica() || replica.info().link_up());
    let mut conn = replica.conn();
    conn.ok("READONLY");
    wait_until("the replica serves", || !conn.cmd(&format!("GET {key}")).is_error());
    assert_eq!(conn.ok(&format!("GET {key}")).text(), "newer");
}
