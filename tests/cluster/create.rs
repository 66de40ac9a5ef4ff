//! Tests of `basalt create-cluster`.

use std::io::Write;
use std::net::{TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::cluster::support::{Cluster, Router, bus_port, cluster_info, id, key_in, line_of, start_node};
use crate::common::server::basalt_binary;
use crate::common::{Conn, Kind, Node, wait_until};

const BASALT: Kind = Kind::Basalt(1);
const QUICK: (&str, &str) = ("repl-diskless-sync-delay", "0");
const CHANGES: [&str; 4] = ["SET-CONFIG-EPOCH", "ADDSLOTSRANGE", "MEET", "REPLICATE"];

fn start_nodes(count: usize) -> Vec<Node> {
    (0..count).map(|_| start_node(BASALT, &[QUICK])).collect()
}

fn ports(nodes: &[Node]) -> Vec<u16> {
    nodes.iter().map(|node| node.port).collect()
}

/// Runs the tool. Returns the steps that it has printed, and its last message if it has failed.
fn create_with(ports: &[u16], options: &str, password: Option<&str>) -> (Vec<String>, Result<(), String>) {
    let mut command = Command::new(basalt_binary());
    command.arg("create-cluster").args(options.split_whitespace()).stdin(Stdio::null()).env_remove("REDISCLI_AUTH");
    command.args(ports.iter().map(|port| format!("127.0.0.1:{port}")));
    let output = command.envs(password.map(|password| ("REDISCLI_AUTH", password))).output().unwrap();
    let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    let steps = stdout.lines().filter(|line| line.contains(": CLUSTER ")).map(str::to_owned).collect();
    (steps, if output.status.success() { Ok(()) } else { Err(stderr.lines().last().unwrap_or_default().to_owned()) })
}

#[track_caller]
fn create(nodes: &[Node]) -> Vec<String> {
    let (steps, outcome) = create_with(&ports(nodes), "--wait 30", None);
    outcome.unwrap();
    steps
}

#[track_caller]
fn assert_refused(nodes: &[Node], options: &str, reason: &str) {
    let (steps, outcome) = create_with(&ports(nodes), &format!("--wait 0 {options}"), None);
    assert_eq!(steps, [""; 0]);
    let message = outcome.unwrap_err();
    assert!(message.contains(reason), "{message}");
}

/// Asserts, without waiting, that half of the nodes are primaries with slots and that each has one replica.
#[track_caller]
fn assert_complete(nodes: &[Node]) {
    let mut followed = Vec::new();
    let mut owners = Vec::new();
    for node in nodes {
        assert_eq!(cluster_info(node, "cluster_state"), "ok");
        assert_eq!(cluster_info(node, "cluster_size"), (nodes.len() / 2).to_string());
        if node.info().is_replica() {
            assert!(node.info().link_up());
            followed.push(node.info().number("master_port"));
        } else {
            owners.push(i64::from(node.port));
        }
    }
    followed.sort_unstable();
    owners.sort_unstable();
    assert_eq!(followed, owners);
}

/// Starts a proxy that passes the tool's commands to a node. Each change uses up one of `budget`. After the last one,
/// the tool gets errors that end it, starting with the reply to that change.
fn proxy(node: &Node, budget: &Arc<AtomicUsize>) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (port, target, budget) = (listener.local_addr().unwrap().port(), node.port, Arc::clone(budget));
    let serve = move |mut stream: TcpStream| -> std::io::Result<()> {
        let (mut tool, mut node) = (Conn::over(stream.try_clone()?)?, Conn::open(target));
        loop {
            let words: Vec<String> = tool.read()?.items().iter().map(|word| word.text()).collect();
            node.send(&words)?;
            let (_, reply) = node.read_raw()?;
            let is_last = CHANGES.contains(&words[1].as_str()) && budget.fetch_sub(1, Ordering::SeqCst) == 1;
            stream.write_all(if is_last { b"-NOPERM interrupted\r\n" } else { &reply })?;
        }
    };
    std::thread::spawn(move || listener.incoming().flatten().for_each(|stream| drop(serve(stream))));
    port
}

/// Runs the tool until it succeeds, and interrupts each run after the next number of steps in `budgets`. Returns the
/// number of interruptions.
fn create_with_interruptions(budgets: impl Iterator<Item = usize>) -> usize {
    let (nodes, budget) = (start_nodes(6), Arc::new(AtomicUsize::new(0)));
    let proxies: Vec<u16> = nodes.iter().map(|node| proxy(node, &budget)).collect();
    for (interruptions, steps) in budgets.enumerate() {
        budget.store(steps, Ordering::SeqCst);
        match create_with(&proxies, "--wait 30", None).1 {
            Ok(()) => {
                assert_complete(&nodes);
                return interruptions;
            }
            Err(message) => assert!(message.ends_with("NOPERM interrupted"), "{message}"),
        }
    }
    panic!("the cluster is never complete");
}

#[test]
fn a_creation_that_is_interrupted_after_every_step_is_finished() {
    // Six epochs, three ranges, five meetings and three replicas.
    const STEPS: usize = 17;
    assert!(create_with_interruptions(std::iter::repeat_n(1, 500)) >= STEPS);
    if std::env::var_os("BASALT_CLUSTER_TOOLS").is_some() {
        (1..=STEPS).for_each(|steps| assert_eq!(create_with_interruptions([steps, usize::MAX].into_iter()), 1));
    }
}

#[test]
fn the_work_of_an_interrupted_redis_cli_is_finished() {
    let nodes = start_nodes(6);
    for (node, range) in nodes[1..].iter().zip(["0 5460", "5461 10922", "10923 16383"]) {
        node.conn().ok(&format!("CLUSTER ADDSLOTSRANGE {range}"));
    }
    for node in &nodes[1..] {
        node.conn().ok(&format!("CLUSTER MEET 127.0.0.1 {} {}", nodes[0].port, bus_port(&nodes[0])));
    }
    wait_until("six primaries serve", || nodes.iter().all(|node| cluster_info(node, "cluster_state") == "ok"));
    let mut router = Router::new(nodes[0].port);
    assert_eq!(router.run(&["INCR", "count"]).unwrap().int(), 1);
    create(&nodes);
    assert_complete(&nodes);
    assert_eq!(router.run(&["INCR", "count"]).unwrap().int(), 2);
}

#[test]
fn a_formed_cluster_is_not_changed() {
    let mut nodes = start_nodes(4);
    create(&nodes);
    let key = key_in(0..=100);
    nodes[0].conn().ok(&format!("SET {key} kept"));
    nodes[2].conn().ok("CLUSTER FAILOVER");
    wait_until("the roles are swapped", || nodes[0].info().is_replica());
    assert_eq!(create(&nodes), [""; 0]);

    // The first node comes back without its files. Until it is forgotten, it counts as a member that is down.
    let lost = id(&nodes[0]);
    nodes[0].kill();
    assert_refused(&nodes, "", &format!("127.0.0.1:{}", nodes[0].port));
    nodes[0] = start_node(BASALT, &[QUICK]);
    assert_refused(&nodes, "", &format!("knows the node {lost}"));
    nodes[1..].iter().for_each(|node| drop(node.conn().ok(&format!("CLUSTER FORGET {lost}"))));
    create(&nodes);
    assert_complete(&nodes);

    let target = id(&nodes[1]);
    nodes[1].conn().ok(&format!("CLUSTER SETSLOT 5000 IMPORTING {}", id(&nodes[2])));
    nodes[1].conn().ok(&format!("CLUSTER SETSLOT 5000 NODE {target}"));
    wait_until("the slot has moved", || line_of(&nodes[2], &target).contains(" 5000 "));
    assert_eq!(create(&nodes), [""; 0]);
    assert_eq!(nodes[2].conn().ok(&format!("GET {key}")).text(), "kept");
}

#[test]
fn nodes_that_are_in_use_are_refused() {
    let mut nodes = Cluster::start(&[BASALT], &[], &[]).nodes;
    nodes.extend(Cluster::start(&[BASALT], &[], &[]).nodes);
    assert_refused(&nodes, "", "both have the slots 0-16383");
    assert_refused(&nodes, "--replicas 0", "has other slots");
    assert_refused(&nodes, "--replicas 2", "2 nodes cannot be divided evenly");
    nodes[1].conn().ok("SET key value");
    nodes[1].conn().ok("CLUSTER DELSLOTSRANGE 0 16383");
    assert_refused(&nodes, "", "has keys");
    assert!(create_with(&[nodes[0].port; 2], "--wait 0", None).1.unwrap_err().contains("are the same node"));
    nodes[1] = Node::start(BASALT, &[]);
    assert_refused(&nodes, "", "cluster-enabled yes");
}

#[test]
fn a_replica_is_placed_apart_from_its_primary() {
    let zones = ["a", "a", "b", "b", "c", "c"];
    let nodes = zones.map(|zone| start_node(BASALT, &[QUICK, ("availability-zone", zone)]));
    create(&nodes);
    assert_complete(&nodes);
    for pair in nodes.chunks(2) {
        assert!(!pair[0].info().is_replica());
        assert_ne!(pair[1].info().number("master_port"), i64::from(pair[0].port));
    }
}

#[test]
fn a_replica_that_cannot_log_in_is_no_success() {
    let nodes = start_nodes(2);
    let mut conns: Vec<Conn> = nodes.iter().map(Node::conn).collect();
    conns.iter_mut().for_each(|conn| drop(conn.ok("CONFIG SET requirepass secret")));
    let run = |options, password| create_with(&ports(&nodes), options, password).1;
    assert!(run("", None).unwrap_err().contains("it wants a password"));
    assert!(run("", Some("wrong")).unwrap_err().contains("WRONGPASS"));
    wait_until("only the link is missing", || {
        run("--wait 0", Some("secret")).unwrap_err().ends_with("is not synchronised with its primary")
    });
    conns[1].ok("CONFIG SET masterauth secret");
    assert_eq!(run("--wait 30", Some("secret")), Ok(()));
}
