//! Failover tests: after a primary dies or hands over, one replica takes its place. The others share its history, so
//! they follow it with a partial resync, and all end up with the same data.

use crate::common::{Conn, Kind, Link, Node, seed, wait_until};
use crate::replication::support::{Load, Mix, in_parallel, wait_link_up, wait_synced};

const DIRECTIVES: &[(&str, &str)] = &[("repl-backlog-size", "32mb"), ("repl-timeout", "60")];
/// Directives with which the stream is idle when there are no writes.
const QUIET: &[(&str, &str)] =
    &[("repl-backlog-size", "32mb"), ("repl-ping-replica-period", "3600"), ("repl-timeout", "60")];

/// Starts a primary and its replicas, and waits until all links are up.
fn group(kinds: &[Kind]) -> Vec<Node> {
    group_with(kinds, DIRECTIVES)
}

fn group_with(kinds: &[Kind], directives: &[(&str, &str)]) -> Vec<Node> {
    let nodes: Vec<Node> = kinds.iter().map(|&kind| Node::start(kind, directives)).collect();
    for replica in &nodes[1..] {
        replica.replicate(nodes[0].port);
        wait_link_up(replica);
    }
    // A node's backlog starts where it joined, so move all nodes past the last one's starting offset.
    let mut conn = nodes[0].conn();
    conn.ok("SET all-have-joined 1");
    assert_eq!(conn.cmd(&format!("WAIT {} 60000", nodes.len() - 1)).int(), nodes.len() as i64 - 1);
    nodes
}

/// Returns the replica with the highest offset, as a failover would choose it.
fn furthest(replicas: &[Node]) -> usize {
    let offsets: Vec<i64> = replicas.iter().map(|node| node.info().offset()).collect();
    (0..replicas.len()).max_by_key(|&i| offsets[i]).expect("some replicas")
}

fn killed(kinds: &[Kind], seed: u64) {
    let mut nodes = group(kinds);
    let load = Load::start(nodes[0].port, seed, Mix::ALL);
    load.wait_for(3000);
    let id = nodes[0].info().text("master_replid").to_owned();
    nodes[0].kill();
    let mut old = nodes.remove(0);
    wait_until("all replicas see it", || nodes.iter().all(|node| !node.info().link_up()));
    let new = nodes.remove(furthest(&nodes));
    new.promote();
    load.set_port(new.port);
    load.wait_for(1000);
    let info = new.info();
    assert_eq!(info.text("master_replid2"), id, "the history it comes from");
    assert_ne!(info.text("master_replid"), id, "and one of its own");
    nodes.iter().for_each(|node| node.replicate(new.port));
    nodes.iter().for_each(wait_link_up);
    load.wait_for(1000);
    let info = new.info();
    assert_eq!(info.number("sync_partial_ok"), nodes.len() as i64, "the other replicas resync partially");
    assert_eq!(info.number("sync_full"), 0);
    // The old primary returns without its history and needs a full sync.
    old.restart();
    old.replicate(new.port);
    wait_link_up(&old);
    assert_eq!(new.info().number("sync_full"), 1);
    load.wait_for(500);
    load.stop();
    let replicas: Vec<&Node> = nodes.iter().chain([&old]).collect();
    wait_synced(&new, &replicas);
}

const GROUPS: [&[Kind]; 5] = [
    &[Kind::Basalt(2), Kind::Basalt(2), Kind::Basalt(2)],
    &[Kind::Basalt(4), Kind::Basalt(1), Kind::Basalt(2), Kind::Redis],
    &[Kind::Redis, Kind::Basalt(2), Kind::Basalt(4)],
    &[Kind::Redis, Kind::Basalt(2), Kind::Redis],
    &[Kind::Basalt(2), Kind::Redis, Kind::Redis],
];

#[test]
fn a_killed_primary() {
    let seed = seed();
    in_parallel(GROUPS.to_vec(), |kinds| killed(kinds, seed));
}

/// Pauses all writes on a primary, including expiry, and waits until its replicas have caught up.
fn pause_and_drain(primary: &Node, replicas: &[&Node]) {
    wait_synced(primary, replicas);
    primary.conn().ok("CLIENT PAUSE 600000 WRITE");
    let offset = primary.info().offset();
    wait_until("the replicas have everything", || replicas.iter().all(|replica| replica.info().offset() == offset));
}

/// Lifts the pause that `pause_and_drain` set.
fn unpause(node: &Node) {
    node.conn().ok("CLIENT UNPAUSE");
}

/// The primary becomes the replica of its own replica, without a full resync: it has the same history.
fn switched(kinds: &[Kind], seed: u64) {
    let nodes = group_with(kinds, QUIET);
    let load = Load::start(nodes[0].port, seed, Mix::ALL);
    load.wait_for(2000);
    load.stop();
    pause_and_drain(&nodes[0], &nodes[1..].iter().collect::<Vec<_>>());
    let fulls = || nodes.iter().map(|node| node.info().number("sync_full")).sum::<i64>();
    let before = fulls();
    nodes[1].promote();
    for node in nodes.iter().filter(|node| node.port != nodes[1].port) {
        node.replicate(nodes[1].port);
        unpause(node);
        wait_link_up(node);
    }
    let load = Load::start(nodes[1].port, seed + 1, Mix::ALL);
    load.wait_for(2000);
    load.stop();
    let others: Vec<&Node> = nodes.iter().filter(|node| node.port != nodes[1].port).collect();
    wait_synced(&nodes[1], &others);
    assert_eq!(fulls(), before, "partial resyncs only");
}

#[test]
fn roles_that_are_switched_by_hand() {
    let seed = seed();
    in_parallel(GROUPS.to_vec(), |kinds| switched(kinds, seed));
}

/// Promotes the middle node of a chain. Its downstream nodes stay connected or resync partially, and its former
/// upstream node can attach downstream.
fn turned_chain(kinds: &[Kind], seed: u64) {
    let nodes: Vec<Node> = kinds.iter().map(|&kind| Node::start(kind, QUIET)).collect();
    for pair in nodes.windows(2) {
        pair[1].replicate(pair[0].port);
        wait_link_up(&pair[1]);
    }
    let load = Load::start(nodes[0].port, seed, Mix::ALL);
    load.wait_for(1500);
    load.stop();
    pause_and_drain(&nodes[0], &nodes[1..].iter().collect::<Vec<_>>());
    let before: Vec<i64> = nodes.iter().map(|node| node.info().number("sync_full")).collect();
    nodes[1].promote();
    let load = Load::start(nodes[1].port, seed + 1, Mix::ALL);
    load.wait_for(1000);
    wait_link_up(&nodes[2]);
    // The first node has no writes that the second lacks, so it can follow.
    nodes[0].replicate(nodes[2].port);
    unpause(&nodes[0]);
    wait_link_up(&nodes[0]);
    load.wait_for(1000);
    load.stop();
    wait_synced(&nodes[1], &[&nodes[0], &nodes[2]]);
    let after: Vec<i64> = nodes.iter().map(|node| node.info().number("sync_full")).collect();
    assert_eq!(after, before, "one history all along: no full resync");
}

#[test]
fn a_chain_turned_around() {
    let seed = seed();
    let chains: Vec<&[Kind]> = vec![
        &[Kind::Basalt(2), Kind::Basalt(2), Kind::Basalt(1)],
        &[Kind::Redis, Kind::Basalt(2), Kind::Redis],
        &[Kind::Basalt(2), Kind::Redis, Kind::Basalt(4)],
    ];
    in_parallel(chains, |kinds| turned_chain(kinds, seed));
}

/// The old primary's unreplicated writes must be discarded when it returns as a replica.
fn diverged(kinds: &[Kind], repairs: bool, seed: u64) {
    let nodes = group(kinds);
    if !repairs && nodes.iter().all(Node::is_basalt) {
        nodes[0].conn().ok("CONFIG SET repl-repair no");
    }
    let link = Link::to(nodes[0].port);
    nodes[1].replicate(link.port);
    wait_link_up(&nodes[1]);
    let load = Load::start(nodes[0].port, seed, Mix::KEEPING);
    load.wait_for(500);
    load.stop();
    wait_synced(&nodes[0], &[&nodes[1]]);
    link.refuse(true);
    link.cut(crate::common::link::Ending::Reset);
    wait_until("the link is down", || !nodes[1].info().link_up());
    nodes[0].conn().ok("SET only-here 1");
    nodes[1].promote();
    nodes[1].conn().ok("SET only-there 1");
    nodes[0].replicate(nodes[1].port);
    wait_link_up(&nodes[0]);
    wait_synced(&nodes[1], &[&nodes[0]]);
    assert_eq!(nodes[0].conn().cmd("EXISTS only-here only-there").int(), 1);
    let info = nodes[1].info();
    let syncs = (info.number("sync_full"), info.number("sync_partial_ok"));
    assert_eq!(syncs, (i64::from(!repairs), 0), "the histories differ");
    assert!(!repairs || info.number("sync_repair") == 1);
}

#[test]
fn unreplicated_writes_of_the_old_primary_are_discarded() {
    let seed = seed();
    in_parallel(GROUPS.map(|kinds| &kinds[..2]).to_vec(), |kinds| diverged(kinds, false, seed));
    diverged(&[Kind::Basalt(2), Kind::Basalt(3)], true, seed);
}

/// With FAILOVER, the primary waits until a replica has caught up and then swaps roles with it. No acknowledged write
/// is lost.
fn failover(kinds: &[Kind], command: &str, seed: u64) {
    let nodes = group(kinds);
    // The load keeps reaching the old primary after it has become a replica.
    let load = Load::start(nodes[0].port, seed, Mix { counts: false, ..Mix::KEEPING });
    load.wait_for(1000);
    let mut conn = nodes[0].conn();
    assert_eq!(conn.cmd("SET last-of-the-old 1").text(), "OK");
    let command = command.replace("PORT", &nodes[1].port.to_string());
    assert_eq!(conn.cmd(&command).text(), "OK");
    wait_until("the old primary is a replica", || nodes[0].info().is_replica());
    // The primary becomes a replica before it asks the target to take over.
    wait_until("a replica has taken over", || nodes[1..].iter().any(|node| !node.info().is_replica()));
    let new = nodes[1..].iter().position(|node| !node.info().is_replica());
    let new = &nodes[1 + new.expect("a replica that became primary")];
    load.set_port(new.port);
    load.wait_for(500);
    let others: Vec<&Node> = nodes.iter().filter(|node| node.port != new.port).collect();
    // The old primary follows by itself.
    others[1..].iter().for_each(|node| node.replicate(new.port));
    others.iter().for_each(|node| wait_link_up(node));
    load.wait_for(500);
    load.stop();
    wait_synced(new, &others);
    assert_eq!(new.conn().cmd("EXISTS last-of-the-old").int(), 1);
    let fulls: i64 = nodes.iter().map(|node| node.info().number("sync_full")).sum();
    assert_eq!(fulls, others.len() as i64, "only those at the beginning");
    assert_eq!(nodes[0].info().text("master_failover_state"), "no-failover");
}

#[test]
fn failover_of_a_live_primary() {
    let seed = seed();
    let mut cases = Vec::new();
    for kinds in GROUPS {
        cases.extend([(kinds, "FAILOVER"), (kinds, "FAILOVER TO 127.0.0.1 PORT TIMEOUT 10000")]);
    }
    in_parallel(cases, |(kinds, command)| failover(kinds, command, seed));
}

/// With a stalled replica, FAILOVER waits, refuses a second FAILOVER, and can be aborted. With FORCE it proceeds after
/// its timeout.
fn failover_that_waits(kinds: &[Kind]) {
    let directives = [("repl-timeout", "60")];
    let nodes: Vec<Node> = kinds.iter().map(|&kind| Node::start(kind, &directives)).collect();
    nodes[1].replicate(nodes[0].port);
    wait_link_up(&nodes[1]);
    let mut conn = nodes[0].conn();
    let refused = |conn: &mut Conn, line: &str| {
        let reply = conn.cmd(line);
        assert!(reply.is_error(), "{line}: {reply:?}");
        reply.text()
    };
    assert_eq!(refused(&mut conn, "FAILOVER ABORT"), "ERR No failover in progress.");
    assert_eq!(refused(&mut conn, "FAILOVER TO 127.0.0.1 1"), "ERR FAILOVER target HOST and PORT is not a replica.");
    assert_eq!(refused(&mut conn, "FAILOVER TIMEOUT 0"), "ERR FAILOVER timeout must be greater than 0");
    let forced = "ERR FAILOVER with force option requires both a timeout and target HOST and IP.";
    assert_eq!(refused(&mut conn, "FAILOVER TIMEOUT 100 FORCE"), forced);
    assert_eq!(refused(&mut nodes[1].conn(), "FAILOVER"), "ERR FAILOVER is not valid when server is a replica.");
    wait_until("the replica is online", || nodes[0].info().text("slave0").contains("state=online"));
    nodes[1].pause();
    conn.ok("SET a 1");
    conn.ok("FAILOVER");
    assert_eq!(nodes[0].info().text("master_failover_state"), "waiting-for-sync");
    assert_eq!(refused(&mut conn, "FAILOVER"), "ERR FAILOVER already in progress.");
    // Writes are blocked during the failover.
    let mut writer = nodes[0].conn();
    writer.send(&["SET", "b", "1"]).expect("sending");
    conn.ok("FAILOVER ABORT");
    assert_eq!(writer.read().expect("the write is answered").text(), "OK");
    assert_eq!(nodes[0].info().text("master_failover_state"), "no-failover");
    // Without FORCE, the timeout aborts the failover.
    conn.ok("SET a 2");
    conn.ok("FAILOVER TIMEOUT 50");
    wait_until("it has given up", || nodes[0].info().text("master_failover_state") == "no-failover");
    assert!(!nodes[0].info().is_replica());
    assert_eq!(conn.cmd("SET c 1").text(), "OK");
    // With FORCE, the replica takes over with whatever data it has.
    conn.ok(&format!("FAILOVER TO 127.0.0.1 {} TIMEOUT 50 FORCE", nodes[1].port));
    wait_until("the old primary stops waiting", || {
        nodes[0].info().text("master_failover_state") == "failover-in-progress"
    });
    nodes[1].resume();
    wait_until("roles are switched", || nodes[0].info().is_replica() && !nodes[1].info().is_replica());
    wait_link_up(&nodes[0]);
    wait_synced(&nodes[1], &[&nodes[0]]);
}

#[test]
fn failover_that_is_held_up() {
    in_parallel(GROUPS.map(|kinds| &kinds[..2]).to_vec(), |kinds| failover_that_waits(kinds));
}

/// If FAILOVER is aborted while the replica is being asked to take over, blocked writes still run on the old primary.
#[test]
fn failover_that_is_aborted_late() {
    for kind in [Kind::Basalt(2), Kind::Redis] {
        let nodes = [kind, Kind::Basalt(2)].map(|kind| Node::start(kind, &[("repl-timeout", "60")]));
        nodes[1].replicate(nodes[0].port);
        wait_link_up(&nodes[1]);
        wait_until("the replica is online", || nodes[0].info().text("slave0").contains("state=online"));
        nodes[1].pause();
        let (mut conn, mut writer) = (nodes[0].conn(), nodes[0].conn());
        conn.ok("SET a 1");
        conn.ok(&format!("FAILOVER TO 127.0.0.1 {} TIMEOUT 300 FORCE", nodes[1].port));
        writer.send(&["SET", "b", "1"]).expect("sending");
        wait_until("the replica is asked", || nodes[0].info().text("master_failover_state") == "failover-in-progress");
        wait_until("the old primary is a replica", || nodes[0].info().is_replica());
        conn.ok("FAILOVER ABORT");
        assert_eq!(writer.read().expect("the write is answered").text(), "OK", "{kind:?}");
        assert!(!nodes[0].info().is_replica());
    }
}
