//! Tests of `redis-cli --cluster` with Basalt nodes.
//!
//! With `BASALT_CLUSTER_TOOLS=1` they also run on six nodes: all Basalt, and half Redis.

use std::process::{Command, Output, Stdio};

use crate::cluster::support::{Router, cluster_info, id, line_of, repeating, start_node};
use crate::common::{Kind, Node, wait_until};

const BASALT: Kind = Kind::Basalt(2);
const KEYS: i64 = 1000;

fn address(node: &Node) -> String {
    format!("127.0.0.1:{}", node.port)
}

fn try_tool(line: &str) -> Output {
    let line = format!("60 redis-cli --cluster {line} --cluster-yes");
    Command::new("timeout").args(line.split_whitespace()).stdin(Stdio::null()).output().expect("redis-cli")
}

#[track_caller]
fn tool(line: &str) {
    let Output { status, stdout, stderr } = try_tool(line);
    assert!(status.success(), "{line}: {}", String::from_utf8_lossy(&[stdout, stderr].concat()));
}

/// Also waits for one epoch on all nodes, which the tool does not check. An importing node that has missed the last
/// epoch takes it again, and the source may then resolve the collision with a claim to a slot that has just moved.
#[track_caller]
fn wait_until_clean(nodes: &[Node]) {
    let epoch = |node: &Node| cluster_info(node, "cluster_current_epoch");
    wait_until("the check is clean", || {
        nodes.iter().all(|node| cluster_info(node, "cluster_state") == "ok" && epoch(node) == epoch(&nodes[0]))
            && try_tool(&format!("check {}", address(&nodes[0]))).status.success()
    });
}

/// The first three of `kinds` become primaries.
fn administer(kinds: &[Kind]) {
    let directives = [("cluster-allow-replica-migration", "no")];
    let mut nodes: Vec<_> = kinds.iter().map(|kind| start_node(*kind, &directives)).collect();
    let (new, standalone) = (start_node(BASALT, &directives), Node::start(BASALT, &[]));
    let (entry, ids, new_id) = (address(&nodes[0]), nodes.iter().map(id).collect::<Vec<_>>(), id(&new));
    let all: Vec<_> = nodes.iter().map(address).collect();
    tool(&format!("create {} --cluster-replicas {}", all.join(" "), kinds.len() / 3 - 1));
    wait_until_clean(&nodes);

    standalone.conn().ok(&format!("DEBUG POPULATE {KEYS}"));
    tool(&format!("import {entry} --cluster-from {}", address(&standalone)));
    tool(&format!("add-node {} {entry}", address(&new)));
    nodes.push(new);
    wait_until("all know the new node", || nodes.iter().all(|node| line_of(node, &new_id).contains("master")));
    wait_until_clean(&nodes);

    // This key is in slot 0, which takes part in every move.
    let key = "{06S}count";
    let (mut router, mut count) = (Router::new(nodes[0].port), 0);
    let write = || {
        count += 1;
        assert_eq!(router.run(&["INCR", key]).unwrap().int(), count);
    };
    repeating(write, || {
        nodes[1].conn().ok(&format!("CLUSTER SETSLOT 0 IMPORTING {}", ids[0]));
        nodes[0].conn().ok(&format!("CLUSTER SETSLOT 0 MIGRATING {}", ids[1]));
        assert!(!try_tool(&format!("check {entry}")).status.success());
        tool(&format!("fix {entry}"));
        wait_until_clean(&nodes);
        tool(&format!("reshard {entry} --cluster-from {} --cluster-to {new_id} --cluster-slots 20", ids[1]));
        wait_until_clean(&nodes);
        assert_eq!(nodes[kinds.len()].conn().ok(&format!("EXISTS {key}")).int(), 1);
        tool(&format!("rebalance {entry} --cluster-weight {new_id}=0"));
        wait_until_clean(&nodes);
    });
    tool(&format!("del-node {entry} {new_id}"));
    assert_eq!(line_of(&nodes[0], &new_id), "");
    assert_eq!(nodes[..3].iter().map(|node| node.conn().ok("DBSIZE").int()).sum::<i64>(), KEYS + 1);
}

#[test]
fn redis_cli_administers_a_cluster() {
    administer(&[BASALT, Kind::Redis, BASALT]);
    if std::env::var_os("BASALT_CLUSTER_TOOLS").is_some() {
        administer(&[BASALT; 6]);
        administer(&[BASALT, Kind::Redis].repeat(3));
    }
}
