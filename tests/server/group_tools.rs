//! Tests `basalt --join` and `basalt --hand-over`.

use crate::common::node::{Info, Kind, Node};
use crate::common::sentinels::{NEVER_DOWN_MS, Sentinels};
use crate::common::{Launch, free_port, wait_until};

fn sentinel(primary: u16, epoch: u64) -> Node {
    let lines = format!(
        "sentinel monitor group 127.0.0.1 {primary} 1\nsentinel config-epoch group {epoch}\n\
         sentinel down-after-milliseconds group {NEVER_DOWN_MS}"
    );
    Node::start_sentinel(Kind::Basalt(1), &lines)
}

fn tool(name: &str, node: u16, sentinels: &[u16]) -> Launch {
    let address = |port: &u16| format!("127.0.0.1:{port}");
    let sentinels = sentinels.iter().map(address).collect::<Vec<_>>().join(",");
    Launch::basalt().bare().port(node).args(&[name, "group", "--node", &address(&node), "--sentinels", &sentinels])
}

/// Starts a node with `--join` and returns its INFO.
fn joined(node: u16, sentinels: &[u16]) -> Info {
    let launch = tool("--join", node, sentinels);
    let dir = launch.dir().display().to_string();
    let server = launch.args(&["--", "--port", &node.to_string(), "--shards", "1", "--dir", &dir]).start();
    Info::from(&mut server.conn()).unwrap()
}

#[track_caller]
fn assert_gives_up(tool: Launch, reason: &str) {
    let (status, output) = tool.args(&["--wait", "0"]).run();
    assert!(status.code() == Some(1) && output.contains(reason), "{status}: {output}");
}

#[test]
fn a_node_joins_by_the_newest_view_of_a_majority() {
    let (old, new, absent) = (free_port(), free_port(), free_port());
    let (stale, current) = (sentinel(old, 1), sentinel(new, 2));
    assert_gives_up(tool("--join", old, &[stale.port, absent]), "no majority");
    assert_eq!(joined(old, &[current.port, stale.port, absent]).number("master_port"), i64::from(new));
    assert!(!joined(new, &[stale.port, current.port, absent]).is_replica());
    assert_gives_up(tool("--hand-over", new, &[current.port]), "no replica to hand over to");
}

#[test]
fn a_primary_hands_over_and_a_killed_one_waits_for_its_successor() {
    let [first, mut second] = [(); 2].map(|()| Node::start(Kind::Basalt(1), &[]));
    second.replicate(first.port);
    wait_until("the replica is synchronised", || second.info().link_up());
    let sentinels = Sentinels(vec![sentinel(first.port, 0)]);
    sentinels.wait_for(&first, &[&second]);
    let ports = [sentinels.0[0].port];

    // The second time, the node is already a replica and nothing happens.
    for _ in 0..2 {
        let (status, output) = tool("--hand-over", first.port, &ports).run();
        assert!(status.success(), "{output}");
        assert!(first.info().is_replica() && !second.info().is_replica());
    }
    second.kill();
    assert_gives_up(tool("--join", second.port, &ports), "no replica has taken over");
    sentinels.0[0].conn().ok("SENTINEL RESET group");
    assert!(!joined(second.port, &ports).is_replica());
}
