//! The emulated cluster topology for `core-endpoints`: each shard appears as a primary with its own port and slots.
//!
//! The emulated nodes together own every slot exactly once, so a client can route every key. A view is built for one
//! client: the host is the address at which that client reaches this server, and "myself" is the shard that the client
//! is connected to.
//!
//! Reply formats match CLUSTER SLOTS, SHARDS, NODES, INFO and MYID of Redis 7.2.

use std::fmt::Write;
use std::ops::Range;

use crate::config::BUS_PORT_OFFSET;
use crate::resp::Writer;
use crate::slots::SLOTS;

/// One shard, presented as a cluster node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ShardNode {
    /// The node ID, as 40 hexadecimal digits.
    pub id: String,
    pub port: u16,
    /// The shard's slots. The range may be empty.
    pub slots: Range<u16>,
}

/// The cluster as one client sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ClusterView {
    host: String,
    nodes: Vec<ShardNode>,
    myself: usize,
    replication_offset: u64,
}

impl ClusterView {
    /// Builds the view for `core-endpoints yes`. `nodes` is indexed by shard, and `myself` is the shard that replies.
    /// An empty `host` makes the client keep using the address that it already has.
    pub(crate) fn of_shards(
        host: String,
        nodes: Vec<ShardNode>,
        myself: usize,
        replication_offset: u64,
    ) -> ClusterView {
        debug_assert!(myself < nodes.len());
        debug_assert!(covers_all_slots(&nodes));
        ClusterView { host, nodes, myself, replication_offset }
    }

    /// Writes the reply to CLUSTER SLOTS.
    pub(crate) fn write_slots(&self, out: &mut Writer<'_>) {
        let with_slots = || self.nodes.iter().filter(|node| !node.slots.is_empty());
        out.array(with_slots().count());
        for node in with_slots() {
            out.array(3);
            write_slot_range(out, &node.slots);
            out.array(4);
            out.bulk_str(&self.host);
            out.int(i64::from(node.port));
            out.bulk_str(&node.id);
            // An empty map of additional networking metadata, such as a hostname.
            out.map(0);
        }
    }

    /// Writes the reply to CLUSTER SHARDS.
    pub(crate) fn write_shards(&self, out: &mut Writer<'_>) {
        out.array(self.nodes.len());
        for node in &self.nodes {
            out.map(2);
            out.bulk_str("slots");
            out.array(if node.slots.is_empty() { 0 } else { 2 });
            write_slot_range(out, &node.slots);
            out.bulk_str("nodes");
            out.array(1);
            self.write_shard_node(out, node);
        }
    }

    fn write_shard_node(&self, out: &mut Writer<'_>, node: &ShardNode) {
        out.map(7);
        out.bulk_str("id");
        out.bulk_str(&node.id);
        out.bulk_str("port");
        out.int(i64::from(node.port));
        out.bulk_str("ip");
        out.bulk_str(&self.host);
        out.bulk_str("endpoint");
        out.bulk_str(&self.host);
        out.bulk_str("role");
        out.bulk_str("master");
        out.bulk_str("replication-offset");
        out.int(self.replication_offset as i64);
        out.bulk_str("health");
        out.bulk_str("online");
    }

    /// Writes the reply to CLUSTER NODES.
    pub(crate) fn write_nodes(&self, out: &mut Writer<'_>) {
        out.verbatim(&self.nodes_text());
    }

    fn nodes_text(&self) -> String {
        let mut text = String::new();
        for (index, node) in self.nodes.iter().enumerate() {
            let myself = if index == self.myself { "myself," } else { "" };
            // The emulated cluster has no cluster bus, so the bus port is only for display. It is 0 if it would
            // overflow.
            let bus_port = node.port.checked_add(BUS_PORT_OFFSET).unwrap_or(0);
            // Writing to a `String` cannot fail.
            let _ = write!(
                text,
                "{} {}:{}@{bus_port} {myself}master - 0 0 {} connected",
                node.id,
                self.host,
                node.port,
                epoch_of(index)
            );
            let _ = match node.slots.len() {
                0 => Ok(()),
                1 => write!(text, " {}", node.slots.start),
                _ => write!(text, " {}-{}", node.slots.start, node.slots.end - 1),
            };
            text.push('\n');
        }
        text
    }

    /// Writes the reply to CLUSTER INFO.
    pub(crate) fn write_info(&self, out: &mut Writer<'_>) {
        out.verbatim(&self.info_text());
    }

    fn info_text(&self) -> String {
        let nodes = self.nodes.len();
        format!(
            "cluster_state:ok\r\ncluster_slots_assigned:{SLOTS}\r\ncluster_slots_ok:{SLOTS}\r\ncluster_slots_pfail:0\r\n\
             cluster_slots_fail:0\r\ncluster_known_nodes:{nodes}\r\ncluster_size:{nodes}\r\ncluster_current_epoch:{nodes}\r\n\
             cluster_my_epoch:{}\r\ncluster_stats_messages_sent:0\r\ncluster_stats_messages_received:0\r\n\
             total_cluster_links_buffer_limit_exceeded:0\r\n",
            epoch_of(self.myself)
        )
    }

    /// Writes the reply to CLUSTER MYID.
    pub(crate) fn write_my_id(&self, out: &mut Writer<'_>) {
        out.bulk_str(&self.nodes[self.myself].id);
    }
}

/// Writes the first and last slot, unless the range is empty.
fn write_slot_range(out: &mut Writer<'_>, slots: &Range<u16>) {
    if !slots.is_empty() {
        out.int(slots.start.into());
        out.int((slots.end - 1).into());
    }
}

/// Returns a distinct configuration epoch per node, as primaries have in a stable cluster.
fn epoch_of(index: usize) -> usize {
    index + 1
}

fn covers_all_slots(nodes: &[ShardNode]) -> bool {
    let mut next = 0;
    for node in nodes {
        if node.slots.start != next {
            return false;
        }
        next = node.slots.end;
    }
    next == SLOTS
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::{Proto, written};

    const ID: &str = "5e1f015ad5850f590020aaf09f62dbfa3b32462f";

    fn reply(view: &ClusterView, proto: Proto, write: fn(&ClusterView, &mut Writer<'_>)) -> String {
        written(proto, |out| write(view, out))
    }

    fn single_shard_view() -> ClusterView {
        ClusterView::of_shards(String::new(), vec![ShardNode { id: ID.into(), port: 26918, slots: 0..16384 }], 0, 0)
    }

    fn two_shard_view() -> ClusterView {
        let nodes = vec![
            ShardNode { id: "a".repeat(40), port: 7000, slots: 0..8192 },
            ShardNode { id: "b".repeat(40), port: 60000, slots: 8192..16384 },
        ];
        ClusterView::of_shards("10.0.0.1".into(), nodes, 1, 77)
    }

    /// The expected replies come from redis-server 7.0.15 in cluster mode. That server owned only half of the slots, so
    /// the slot range in the replies was edited.
    #[test]
    fn single_node_replies_match_redis() {
        let slots =
            |map: &str| format!("*1\r\n*3\r\n:0\r\n:16383\r\n*4\r\n$0\r\n\r\n:26918\r\n$40\r\n{ID}\r\n{map}0\r\n");
        assert_eq!(reply(&single_shard_view(), Proto::Resp2, ClusterView::write_slots), slots("*"));
        assert_eq!(reply(&single_shard_view(), Proto::Resp3, ClusterView::write_slots), slots("%"));
        let shards = |two: &str, seven: &str| {
            format!(
                "*1\r\n{two}\r\n$5\r\nslots\r\n*2\r\n:0\r\n:16383\r\n$5\r\nnodes\r\n*1\r\n{seven}\r\n$2\r\nid\r\n$40\r\n{ID}\r\n\
                 $4\r\nport\r\n:26918\r\n$2\r\nip\r\n$0\r\n\r\n$8\r\nendpoint\r\n$0\r\n\r\n$4\r\nrole\r\n$6\r\nmaster\r\n\
                 $18\r\nreplication-offset\r\n:0\r\n$6\r\nhealth\r\n$6\r\nonline\r\n"
            )
        };
        assert_eq!(reply(&single_shard_view(), Proto::Resp2, ClusterView::write_shards), shards("*4", "*14"));
        assert_eq!(reply(&single_shard_view(), Proto::Resp3, ClusterView::write_shards), shards("%2", "%7"));
        assert_eq!(
            reply(&single_shard_view(), Proto::Resp2, ClusterView::write_nodes),
            format!("$94\r\n{ID} :26918@36918 myself,master - 0 0 1 connected 0-16383\n\r\n")
        );
        assert_eq!(reply(&single_shard_view(), Proto::Resp2, ClusterView::write_my_id), format!("$40\r\n{ID}\r\n"));
    }

    #[test]
    fn shards_appear_as_nodes() {
        let (a, b) = ("a".repeat(40), "b".repeat(40));
        assert_eq!(
            two_shard_view().nodes_text(),
            format!(
                "{a} 10.0.0.1:7000@17000 master - 0 0 1 connected 0-8191\n\
                 {b} 10.0.0.1:60000@0 myself,master - 0 0 2 connected 8192-16383\n"
            )
        );
        assert!(
            reply(&two_shard_view(), Proto::Resp3, ClusterView::write_slots)
                .starts_with("*2\r\n*3\r\n:0\r\n:8191\r\n*4\r\n$8\r\n10.0.0.1\r\n:7000\r\n")
        );
        assert_eq!(reply(&two_shard_view(), Proto::Resp3, ClusterView::write_my_id), format!("$40\r\n{b}\r\n"));
        assert!(reply(&two_shard_view(), Proto::Resp2, ClusterView::write_shards).contains(":77\r\n"));
    }

    #[test]
    fn info_reports_a_healthy_cluster() {
        let text = two_shard_view().info_text();
        assert!(text.starts_with("cluster_state:ok\r\ncluster_slots_assigned:16384\r\n"));
        assert!(
            text.contains(
                "cluster_known_nodes:2\r\ncluster_size:2\r\ncluster_current_epoch:2\r\ncluster_my_epoch:2\r\n"
            )
        );
        let names: Vec<&str> = text.lines().filter_map(|line| line.split_once(':')).map(|(name, _)| name).collect();
        assert_eq!(names.len(), 12);
    }

    #[test]
    fn gaps_and_overlaps_are_detected() {
        let node = |slots| ShardNode { id: String::new(), port: 0, slots };
        assert!(covers_all_slots(&[node(0..101), node(101..101), node(101..16384)]));
        assert!(!covers_all_slots(&[node(0..101), node(102..16384)]));
        assert!(!covers_all_slots(&[node(0..101), node(100..16384)]));
        assert!(!covers_all_slots(&[node(0..101)]));
        assert!(!covers_all_slots(&[]));
    }
}
