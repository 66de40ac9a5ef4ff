//! Tests of cluster failover: after a crash, on request, and before a shutdown.

use crate::cluster::support::{Cluster, Router, cluster_info, line_of, repeating};
use crate::common::Kind::{Basalt, Redis};
use crate::common::{Node, wait_until};

#[track_caller]
pub(crate) fn wait_for_promotion(node: &Node, key: &str) {
    wait_until("the replica takes writes", || !node.conn().cmd(&format!("PERSIST {key}")).is_error());
}

/// Basalt and Redis are each the candidate once, and need the other's vote.
#[test]
fn basalt_and_redis_take_over_from_each_other() {
    let mut cluster = Cluster::start(&[Redis, Basalt(1), Redis], &[Basalt(2)], &[("cluster-node-timeout", "1000")]);
    let key = cluster.key_of(0);
    for (round, (old, new)) in [(0, 3), (3, 0)].into_iter().enumerate() {
        let mut conn = cluster.nodes[old].conn();
        assert_eq!(conn.ok(&format!("INCR {key}")).int(), round as i64 + 1);
        assert_eq!(conn.ok("WAIT 1 0").int(), 1);
        cluster.nodes[old].kill();
        wait_for_promotion(&cluster.nodes[new], &key);
        cluster.nodes[old].restart();
        wait_until("the old primary follows the new", || cluster.nodes[old].info().link_up());
    }
    assert_eq!(cluster.nodes[0].conn().ok(&format!("GET {key}")).text(), "2");
}

#[test]
fn refused_connections_count_and_redis_rs_follows() {
    let directives = [("cluster-node-timeout", "600000"), ("cluster-refused-after", "100")];
    let mut cluster = Cluster::start(&[Basalt(1); 3], &[Basalt(1)], &directives);
    let key = cluster.key_of(0);
    let seeds = cluster.nodes.iter().map(|node| format!("redis://127.0.0.1:{}", node.port));
    let builder = redis::cluster::ClusterClient::builder(seeds).min_retry_wait(1).max_retry_wait(20);
    let mut client = builder.build().and_then(|client| client.get_connection()).expect("a cluster");
    let mut increment = || redis::cmd("INCR").arg(&key).query::<i64>(&mut client).ok();
    assert_eq!(increment(), Some(1));
    wait_until("the replica has it", || cluster.nodes[3].conn().ok("DBSIZE").int() == 1);
    cluster.nodes[0].kill();
    wait_for_promotion(&cluster.nodes[3], &key);
    // This client reads the slot map again after a MOVED, but not after a refused connection.
    cluster.nodes[0].restart();
    wait_until("the client writes again", || increment().inspect(|count| assert_eq!(*count, 2)).is_some());
}

/// The replica would win the election, but could not serve until the script has ended.
#[test]
fn a_replica_with_a_busy_script_starts_no_election() {
    let directives =
        [("cluster-node-timeout", "600000"), ("cluster-refused-after", "100"), ("busy-reply-threshold", "20")];
    let mut cluster = Cluster::start(&[Basalt(1); 3], &[Basalt(1)], &directives);
    let (key, mut runner, mut conn) = (cluster.key_of(0), cluster.nodes[3].conn(), cluster.nodes[3].conn());
    runner.ok("READONLY");
    runner.send(&["EVAL_RO", "while true do end", "1", &key]).expect("sent");
    wait_until("the script is busy", || conn.cmd("PING").is_error());
    cluster.nodes[0].kill();
    wait_until("the replica stands back", || cluster.nodes[3].log().contains("unable to failover: A script is busy"));
    assert!(!cluster.nodes[3].log().contains("Starting a failover election"));
    conn.ok("SCRIPT KILL");
    wait_for_promotion(&cluster.nodes[3], &key);
}

#[test]
fn manual_failovers_lose_no_write_and_show_no_error() {
    let cluster = Cluster::start(&[Basalt(2), Basalt(1), Basalt(1)], &[Basalt(1)], &[]);
    let (key, mut router, mut count) = (cluster.key_of(0), Router::new(cluster.nodes[1].port), 0);
    let write = || {
        count += 1;
        assert_eq!(router.run(&["INCR", &key]).expect("a reply").int(), count);
    };
    repeating(write, || {
        for (old, new) in [(0, 3), (3, 0), (0, 3)] {
            cluster.nodes[new].conn().ok("CLUSTER FAILOVER");
            wait_until("the roles are swapped", || cluster.nodes[old].info().link_up());
        }
    });
    assert_eq!(cluster.nodes[3].info().number("sync_full"), 0);
}

#[test]
fn sigterm_hands_the_slots_over() {
    let mut cluster = Cluster::start(&[Basalt(2), Basalt(1)], &[Basalt(1)], &[("cluster-node-timeout", "600000")]);
    let (key, mut router, mut count) = (cluster.key_of(0), Router::new(cluster.nodes[1].port), 0);
    let write = || {
        if let Ok(reply) = router.run(&["INCR", &key]) {
            count += 1;
            assert_eq!(reply.int(), count);
        }
    };
    repeating(write, || cluster.nodes[0].stop());
    wait_for_promotion(&cluster.nodes[2], &key);
    assert_eq!(cluster.nodes[2].conn().ok(&format!("GET {key}")).text(), count.to_string());
    cluster.nodes[0].restart();
    assert!(line_of(&cluster.nodes[0], &cluster.ids[0]).contains("myself,slave"));
    // Without a replica, the shutdown does not wait.
    cluster.nodes[1].stop();
}

#[test]
fn a_minority_accepts_no_writes_and_elects_no_primary() {
    let cluster = Cluster::start(&[Basalt(1); 3], &[Basalt(1)], &[("cluster-node-timeout", "1000")]);
    let (alone, set) = (&cluster.nodes[2], format!("SET {} 1", cluster.key_of(2)));
    cluster.nodes[..2].iter().for_each(Node::pause);
    wait_until("writes are refused", || alone.conn().cmd(&set).text().starts_with("CLUSTERDOWN"));
    wait_until("the replica has noticed", || cluster_info(&cluster.nodes[3], "cluster_state") == "fail");
    assert!(cluster.nodes[3].info().is_replica());
    cluster.nodes[..2].iter().for_each(Node::resume);
    wait_until("writes are taken", || !alone.conn().cmd(&set).is_error());
}

#[test]
fn a_replica_syncs_its_append_only_file_before_a_manual_failover() {
    const VALUE_BYTES: i64 = 100_000;
    let cluster = Cluster::start(&[Basalt(1)], &[Basalt(1)], &[("appendonly", "yes"), ("appendfsync", "no")]);
    let replica = &cluster.nodes[1];
    wait_until("the replica's file is complete", || {
        let info = replica.info();
        info.number("aof_rewrite_in_progress") + info.number("aof_rewrite_scheduled") == 0
    });
    assert!(!cluster.nodes[0].conn().argv(&["SET", "b", &"x".repeat(VALUE_BYTES as usize)]).is_error());
    replica.conn().ok("CLUSTER FAILOVER");
    wait_for_promotion(replica, "b");
    assert!(replica.info().number("aof_buffer_length") < VALUE_BYTES);
}

#[test]
fn the_node_timeout_may_be_as_large_as_in_redis() {
    let largest = i64::MAX.to_string();
    let cluster = Cluster::start(&[Basalt(1)], &[Basalt(1)], &[("cluster-node-timeout", &largest)]);
    let mut conn = cluster.nodes[1].conn();
    assert_eq!(conn.ok("CONFIG GET cluster-node-timeout").items()[1].text(), largest);
    conn.ok("CLUSTER FAILOVER");
    wait_for_promotion(&cluster.nodes[1], "b");
}
