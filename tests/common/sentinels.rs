//! Three Sentinels, each from Basalt or Redis, that monitor one group of nodes.

use super::{Kind, Node, wait_up_to};
use std::time::Duration;

/// Timeout that covers several elections, Sentinel's ten-second wait for an old primary, and thirty seconds of tilt
/// mode after a stall.
pub(crate) const FAILOVER_TIMEOUT: Duration = Duration::from_secs(120);

/// A `down-after-milliseconds` so long that no node is marked down, however busy the machine is.
pub(crate) const NEVER_DOWN_MS: u32 = 600_000;

pub(crate) struct Sentinels(pub Vec<Node>);

impl Sentinels {
    /// Starts three Redis Sentinels for a primary whose replicas are already attached.
    #[track_caller]
    pub(crate) fn over(primary: &Node, replicas: &[&Node], down_after_ms: u32) -> Sentinels {
        let lines = format!("sentinel down-after-milliseconds group {down_after_ms}");
        Sentinels::of([Kind::Redis; 3], primary, replicas, &lines)
    }

    /// Starts three Sentinels of the given kinds, with extra configuration lines.
    #[track_caller]
    pub(crate) fn of(kinds: [Kind; 3], primary: &Node, replicas: &[&Node], lines: &str) -> Sentinels {
        let mut text = format!("sentinel monitor group 127.0.0.1 {} 2\n", primary.port);
        text += "sentinel failover-timeout group 6000\nsentinel parallel-syncs group 2\n";
        text += lines;
        let sentinels = Sentinels(kinds.into_iter().map(|kind| Node::start_sentinel(kind, &text)).collect());
        sentinels.wait_for(primary, replicas);
        wait_up_to(FAILOVER_TIMEOUT, "the Sentinels know each other", || {
            sentinels.0.iter().all(|sentinel| number(sentinel, "num-other-sentinels") == 2)
        });
        sentinels
    }

    /// Waits until all of them see these replicas of this primary with their links up.
    #[track_caller]
    pub(crate) fn wait_for(&self, primary: &Node, replicas: &[&Node]) {
        wait_up_to(FAILOVER_TIMEOUT, "the Sentinels see the replicas", || {
            self.0.iter().all(|sentinel| replicas.iter().all(|node| sees_replica(sentinel, node, primary.port)))
        });
    }

    /// Waits until all of them name this node as the primary.
    #[track_caller]
    pub(crate) fn wait_for_primary(&self, node: &Node) {
        wait_up_to(FAILOVER_TIMEOUT, "the Sentinels agree", || {
            self.0.iter().all(|sentinel| primary_port(sentinel) == node.port)
        });
    }

    #[track_caller]
    pub(crate) fn set_down_after(&self, ms: u32) {
        for sentinel in &self.0 {
            sentinel.conn().ok(&format!("SENTINEL SET group down-after-milliseconds {ms}"));
        }
    }

    /// Retries SENTINEL FAILOVER until it is accepted.
    #[track_caller]
    pub(crate) fn fail_over(&self) {
        let begun = || self.0[0].conn().cmd("SENTINEL FAILOVER group").text() == "OK";
        wait_up_to(FAILOVER_TIMEOUT, "a failover is begun", begun);
    }
}

/// Returns the port of the node that a Sentinel currently reports as the primary.
#[track_caller]
pub(crate) fn primary_port(sentinel: &Node) -> u16 {
    let address = sentinel.conn().cmd("SENTINEL GET-MASTER-ADDR-BY-NAME group").items();
    address[1].text().parse().expect("a port")
}

/// Returns one field of SENTINEL MASTER.
#[track_caller]
pub(crate) fn field(sentinel: &Node, name: &str) -> String {
    let reply = sentinel.conn().cmd("SENTINEL MASTER group");
    reply.get(name).unwrap_or_else(|| panic!("SENTINEL MASTER has no {name}")).text()
}

#[track_caller]
pub(crate) fn number(sentinel: &Node, name: &str) -> i64 {
    field(sentinel, name).parse().expect("a number")
}

fn sees_replica(sentinel: &Node, node: &Node, primary: u16) -> bool {
    let replicas = sentinel.conn().cmd("SENTINEL REPLICAS group").items();
    replicas.iter().any(|replica| {
        let field = |name: &str| replica.get(name).map(|value| value.text()).unwrap_or_default();
        field("port") == node.port.to_string()
            && field("flags") == "slave"
            && field("master-link-status") == "ok"
            && field("master-port") == primary.to_string()
    })
}
