//! Tests of a single cluster node: start-up, `nodes.conf` and the limits of the bus.

use std::fs;

use crate::cluster::support::{Cluster, bus_port, cluster_info, id, key_in, line_of, start_node};
use crate::common::Kind::{Basalt, Redis};
use crate::common::{Conn, Launch, Rng, free_port, info_number, seed, wait_until};

#[test]
fn shards_that_are_added_know_the_cluster() {
    let cluster = Cluster::start(&[Basalt(1), Basalt(1)], &[], &[]);
    let node = &cluster.nodes[0];
    node.set("shards", "3");
    wait_until("three shards serve", || info_number(&mut node.conn(), "active_shards") == 3);
    // Each shard gets some of these connections.
    for mut conn in (0..9).map(|_| node.conn()).collect::<Vec<_>>() {
        conn.ok(&format!("SET {} v", key_in(8000..=8100)));
        assert!(conn.cmd(&format!("GET {}", cluster.key_of(1))).text().starts_with("MOVED"));
    }
}

#[test]
fn a_failed_start_reports_the_reason() {
    let node = start_node(Basalt(1), &[]);
    let (taken, damaged) = (node.server().dir().join("nodes.conf"), node.server().dir().join("damaged.conf"));
    fs::write(&damaged, "no node\n").expect("a file");
    for (args, reason) in [
        (["--cluster-config-file", &*taken.to_string_lossy()], "'cluster-config-file' of its own"),
        (["--cluster-config-file", &*damaged.to_string_lossy()], "corrupted cluster config file"),
        (["--cluster-port", &bus_port(&node).to_string()], "Failed listening on port"),
        (["--replicaof", "127.0.0.1 1"], "not allowed in cluster mode"),
    ] {
        let launch = Launch::basalt().args(&["--cluster-enabled", "yes", "--cluster-port", &free_port().to_string()]);
        let (status, log) = launch.args(&args).run();
        assert!(!status.success() && log.contains(reason), "{log}");
    }
}

#[test]
fn basalt_and_redis_start_from_each_others_files() {
    let mut cluster = Cluster::start(&[Basalt(1)], &[Redis], &[("cluster-node-timeout", "2000")]);
    for kind in [Basalt(1), Redis] {
        let node = &mut cluster.nodes[1];
        node.kind = kind;
        node.restart();
        wait_until("it follows again", || node.info().link_up());
        assert_eq!(id(node), cluster.ids[1]);
        assert!(line_of(node, &cluster.ids[0]).ends_with("0-16383"));
        node.conn().ok("CONFIG REWRITE");
    }
}

#[test]
fn unknown_variables_in_nodes_conf_are_ignored() {
    let mut node = start_node(Basalt(1), &[]);
    let (file, before) = (node.server().dir().join("nodes.conf"), id(&node));
    node.stop();
    let text = fs::read_to_string(&file).expect("a file");
    fs::write(&file, format!("{} knowsImports 1\n", text.trim_end())).expect("a file");
    node.restart();
    assert_eq!(id(&node), before);
}

#[test]
fn a_table_that_cannot_be_saved_is_saved_later() {
    let mut node = start_node(Basalt(1), &[]);
    let file = node.server().dir().join("nodes.conf");
    // A node saves once more after it has loaded its data. This reply waits for that write.
    node.conn().ok("CLUSTER SAVECONFIG");
    fs::remove_file(&file).and_then(|()| fs::create_dir(&file)).expect("something in its way");
    for line in ["CLUSTER ADDSLOTS 77", "CLUSTER SAVECONFIG"] {
        assert!(node.conn().cmd(line).text().starts_with("ERR error saving"), "{line}");
    }
    fs::remove_dir(&file).expect("it is there");
    wait_until("the node has tried again", || file.exists());
    node.restart();
    assert_eq!(cluster_info(&node, "cluster_slots_assigned"), "1");
}

#[test]
fn a_replica_that_is_reset_is_an_empty_primary() {
    let cluster = Cluster::start(&[Basalt(1)], &[Basalt(2)], &[]);
    let (mut primary, mut replica) = (cluster.nodes[0].conn(), cluster.nodes[1].conn());
    primary.ok("SET a 1");
    primary.ok("WAIT 1 0");
    assert!(primary.cmd("CLUSTER RESET").is_error());
    replica.ok("CLUSTER RESET HARD");
    assert_eq!(replica.ok("DBSIZE").int(), 0);
    assert!(!cluster.nodes[1].info().is_replica());
    assert_ne!(id(&cluster.nodes[1]), cluster.ids[1]);
}

#[test]
fn garbage_and_a_stalled_peer_only_cost_their_links() {
    let cluster = Cluster::start(&[Basalt(1)], &[Basalt(1)], &[("cluster-link-sendbuf-limit", "1mb")]);
    let node = &cluster.nodes[0];
    for bytes in [Rng::new(seed()).bytes(4096), [b"RCmb".as_slice(), &[0xff; 64]].concat()] {
        let mut bus = Conn::open(bus_port(node));
        bus.send_raw(&bytes).expect("room");
        assert!(bus.closed());
    }
    cluster.nodes[1].pause();
    wait_until("the link overflows", || {
        node.conn().argv(&["PUBLISH", "channel", &"x".repeat(500_000)]);
        cluster_info(node, "total_cluster_links_buffer_limit_exceeded") != "0"
    });
    assert!(node.info().number("mem_cluster_links") < 2 << 20);
    node.conn().ok("SET a 1");
}
