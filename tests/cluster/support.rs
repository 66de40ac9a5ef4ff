//! Clusters of [`Node`]s on loopback, and a client that follows redirections.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::io;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::common::{Conn, Kind, Node, Reply, free_port, slot_of, wait_until};

/// Within the range that `free_port` has checked. The per-shard endpoints use the ports in between.
const BUS_PORT_OFFSET: u16 = 7;
const MAX_REDIRECTIONS: usize = 10_000;

pub(crate) fn bus_port(node: &Node) -> u16 {
    node.port + BUS_PORT_OFFSET
}

/// Starts a node in cluster mode that knows no other node.
pub(crate) fn start_node(kind: Kind, directives: &[(&str, &str)]) -> Node {
    let port = free_port();
    let (bus, cores) = ((port + BUS_PORT_OFFSET).to_string(), (port + 1).to_string());
    let mut all = vec![("cluster-enabled", "yes"), ("cluster-port", &bus), ("repl-timeout", "60")];
    if matches!(kind, Kind::Basalt(_)) {
        all.push(("core-port-base", &cores));
    }
    all.extend(directives);
    Node::start_on(port, kind, &all)
}

#[track_caller]
pub(crate) fn id(node: &Node) -> String {
    node.conn().ok("CLUSTER MYID").text()
}

/// Returns a field of CLUSTER INFO, or an empty string if the node does not report it.
pub(crate) fn cluster_info(node: &Node, field: &str) -> String {
    let text = node.conn().cmd("CLUSTER INFO").text();
    text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':')).unwrap_or_default().to_owned()
}

/// Returns a node's line in `viewer`'s CLUSTER NODES, or an empty string if the node is unknown there.
pub(crate) fn line_of(viewer: &Node, id: &str) -> String {
    viewer.conn().cmd("CLUSTER NODES").text().lines().find(|line| line.starts_with(id)).unwrap_or_default().to_owned()
}

/// Returns a key in one of these slots.
pub(crate) fn key_in(slots: RangeInclusive<u16>) -> String {
    (0..).map(|n: u32| format!("key{n}")).find(|key| slots.contains(&slot_of(key.as_bytes()))).expect("a key")
}

pub(crate) struct Cluster {
    /// All nodes, with the initial primaries first.
    pub nodes: Vec<Node>,
    pub ids: Vec<String>,
    primaries: usize,
}

impl Cluster {
    /// Starts a cluster and waits until all nodes agree and are in sync. The primaries share the slots evenly. Replicas
    /// are assigned to them round-robin.
    #[track_caller]
    pub(crate) fn start(primaries: &[Kind], replicas: &[Kind], directives: &[(&str, &str)]) -> Cluster {
        Cluster::of(
            primaries.iter().chain(replicas).map(|kind| start_node(*kind, directives)).collect(),
            primaries.len(),
        )
    }

    /// Forms a cluster like [`Cluster::start`], from nodes that are already running.
    #[track_caller]
    pub(crate) fn of(nodes: Vec<Node>, primaries: usize) -> Cluster {
        let cluster = Cluster { ids: nodes.iter().map(id).collect(), nodes, primaries };
        for (n, node) in cluster.nodes.iter().enumerate() {
            let mut conn = node.conn();
            conn.ok(&format!("CLUSTER SET-CONFIG-EPOCH {}", n + 1));
            if n < primaries {
                let (first, last) = cluster.slots(n).into_inner();
                conn.ok(&format!("CLUSTER ADDSLOTSRANGE {first} {last}"));
            }
            for other in &cluster.nodes[..n] {
                conn.ok(&format!("CLUSTER MEET 127.0.0.1 {} {}", other.port, bus_port(other)));
            }
        }
        for (n, replica) in cluster.nodes.iter().enumerate().skip(primaries) {
            let replicate = format!("CLUSTER REPLICATE {}", cluster.ids[n % primaries]);
            wait_until("a replica knows its primary", || !replica.conn().cmd(&replicate).is_error());
        }
        for (n, node) in cluster.nodes.iter().enumerate() {
            wait_until("a node serves", || {
                cluster_info(node, "cluster_state") == "ok" && (n < primaries || node.info().link_up())
            });
            for (n, id) in cluster.ids.iter().enumerate() {
                let role = if n < primaries { "master -" } else { &cluster.ids[n % primaries] };
                wait_until("a node knows the role of another", || line_of(node, id).contains(role));
                // A node can know another from gossip alone, and does not hand over to it then.
                wait_until("a node has had a pong from another", || {
                    let line = line_of(node, id);
                    line.contains("myself") || line.contains(" connected") && line.split(' ').nth(5) != Some("0")
                });
            }
        }
        cluster
    }

    /// Returns a primary's initial slots.
    pub(crate) fn slots(&self, primary: usize) -> RangeInclusive<u16> {
        let first = |primary: usize| (primary * 16384 / self.primaries) as u16;
        first(primary)..=first(primary + 1) - 1
    }

    /// Returns a key in a primary's initial slots.
    pub(crate) fn key_of(&self, primary: usize) -> String {
        key_in(self.slots(primary))
    }
}

/// A client that follows MOVED and ASK, and returns all other replies.
pub(crate) struct Router {
    seed: String,
    owners: HashMap<u16, String>,
    conns: HashMap<String, Conn>,
}

impl Router {
    /// Creates a router that sends commands for unknown slots to the node at `port`.
    pub(crate) fn new(port: u16) -> Router {
        Router { seed: format!("127.0.0.1:{port}"), owners: HashMap::new(), conns: HashMap::new() }
    }

    /// Runs a command whose first argument is its key. After an error it may or may not have run.
    pub(crate) fn run(&mut self, args: &[&str]) -> io::Result<Reply> {
        let slot = slot_of(args[1].as_bytes());
        let mut address = self.owners.remove(&slot).unwrap_or_else(|| self.seed.clone());
        for _ in 0..MAX_REDIRECTIONS {
            let reply = self.exchange(&address, args)?;
            let error = if reply.is_error() { reply.text() } else { String::new() };
            match error.split(' ').collect::<Vec<_>>()[..] {
                ["MOVED", _, to] => address = to.to_owned(),
                ["ASK", _, to] => {
                    address = to.to_owned();
                    self.exchange(to, &["ASKING"])?;
                }
                _ => {
                    self.owners.insert(slot, address);
                    return Ok(reply);
                }
            }
        }
        Err(io::Error::other("redirected without end"))
    }

    fn exchange(&mut self, address: &str, args: &[&str]) -> io::Result<Reply> {
        let conn = match self.conns.entry(address.to_owned()) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(Conn::try_open(address)?),
        };
        conn.send(args).and_then(|()| conn.read()).inspect_err(|_| drop(self.conns.remove(address)))
    }
}

/// Repeats `step` on another thread while `work` runs, and once more after it.
pub(crate) fn repeating(mut step: impl FnMut() + Send, work: impl FnOnce()) {
    struct StopOnDrop<'a>(&'a AtomicBool);
    impl Drop for StopOnDrop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    let stop = AtomicBool::new(false);
    step();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !stop.load(Ordering::Relaxed) {
                step();
            }
            step();
        });
        let _stop = StopOnDrop(&stop);
        work();
    });
}
