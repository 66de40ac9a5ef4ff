//! The cluster topology: which node owns each slot. The cluster state machine builds this immutable snapshot, and all
//! shards route by it.

use std::collections::BTreeMap;
use std::ops::Range;

use super::{SLOTS, SlotSet};

/// An index into [`Topology::nodes`].
pub type NodeIndex = u16;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topology {
    /// The known nodes, with this node first.
    pub nodes: Vec<Endpoint>,
    /// The owner of each slot, or [`Topology::UNASSIGNED`].
    pub owners: Vec<NodeIndex>,
    /// This node's primary, if it is a replica.
    pub primary: Option<NodeIndex>,
    /// The slots being migrated key by key (CLUSTER SETSLOT), each with the peer node. `importing` is the reverse
    /// direction.
    pub migrating: BTreeMap<u16, NodeIndex>,
    pub importing: BTreeMap<u16, NodeIndex>,
    /// Whether the cluster is down (`cluster_state:fail`).
    pub is_down: bool,
    /// Set in a cluster of groups.
    pub group: Option<GroupRouting>,
}

/// What a member's own group withholds from clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupRouting {
    /// Whether the group has no serving primary. Other groups' slots are not affected.
    pub is_down: bool,
    /// New commands on these slots wait for the next topology.
    pub held: SlotSet,
    /// No command may begin on these slots.
    pub closed: SlotSet,
    /// Whether the group has left its cluster or has been forgotten, and published messages no longer reach it.
    pub has_left: bool,
    /// On a primary that reaches no other node: another member of its group, which may know a successor.
    pub fallback: Option<NodeIndex>,
}

impl Topology {
    pub const MYSELF: NodeIndex = 0;
    pub const UNASSIGNED: NodeIndex = NodeIndex::MAX;

    #[inline]
    pub fn owner(&self, slot: u16) -> Option<NodeIndex> {
        Some(self.owners[usize::from(slot)]).filter(|owner| *owner != Topology::UNASSIGNED)
    }

    pub(crate) fn slots_of(&self, node: NodeIndex) -> SlotSet {
        let mut slots = SlotSet::default();
        for (owners, first) in self.owners.chunks(64).zip((0..).step_by(64)) {
            if owners[1..] != owners[..63] {
                slots.extend((first..first + 64).filter(|slot| self.owners[usize::from(*slot)] == node));
            } else if owners[0] == node {
                slots.insert_range(first, first + 63);
            }
        }
        slots
    }
}

impl Default for Topology {
    /// Returns the topology of a node that knows no other node and owns no slots.
    fn default() -> Topology {
        Topology {
            nodes: vec![Endpoint::default()],
            owners: vec![Topology::UNASSIGNED; SLOTS.into()],
            primary: None,
            migrating: BTreeMap::new(),
            importing: BTreeMap::new(),
            is_down: true,
            group: None,
        }
    }
}

/// The addresses of a node. An empty string or port 0 means not announced.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Endpoint {
    pub id: String,
    pub is_primary: bool,
    pub ip: String,
    pub hostname: String,
    pub port: u16,
    pub tls_port: u16,
    /// The `client_` fields override the addresses above in replies to clients.
    pub client_ipv4: String,
    pub client_ipv6: String,
    pub client_port: u16,
    pub client_tls_port: u16,
    /// The per-shard ports of a Basalt node with `core-endpoints` enabled.
    pub core_endpoints: Vec<CoreEndpoint>,
    pub core_endpoints_use_tls: bool,
    /// The password with which a Redis 8 node logs in to other nodes, and that it accepts from them.
    pub secret: Option<crate::base::secret::Secret>,
}

/// A shard's own port and its slot range. The shard serves only the slots of that range that its node owns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CoreEndpoint {
    pub port: u16,
    pub slots: Range<u16>,
}
