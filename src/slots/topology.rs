//! Which node of the cluster has which slot: an immutable snapshot that the cluster's state machine makes and all cores route by.

use std::collections::BTreeMap;
use std::ops::Range;

use super::SLOTS;

/// A position in [`Topology::nodes`].
pub type NodeIndex = u16;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topology {
    /// The known nodes, this one first.
    pub nodes: Vec<Endpoint>,
    /// The owner of each slot, or [`Topology::UNASSIGNED`].
    pub owners: Vec<NodeIndex>,
    /// The node that this one is a replica of.
    pub primary: Option<NodeIndex>,
    /// Slots that move key by key (CLUSTER SETSLOT), with the other node.
    pub migrating: BTreeMap<u16, NodeIndex>,
    pub importing: BTreeMap<u16, NodeIndex>,
    /// `cluster_state:fail`.
    pub is_down: bool,
}

impl Topology {
    pub const MYSELF: NodeIndex = 0;
    pub const UNASSIGNED: NodeIndex = NodeIndex::MAX;

    #[inline]
    pub fn owner(&self, slot: u16) -> Option<NodeIndex> {
        Some(self.owners[usize::from(slot)]).filter(|owner| *owner != Topology::UNASSIGNED)
    }
}

impl Default for Topology {
    /// A node that knows no other and has no slots.
    fn default() -> Topology {
        Topology {
            nodes: vec![Endpoint::default()],
            owners: vec![Topology::UNASSIGNED; SLOTS.into()],
            primary: None,
            migrating: BTreeMap::new(),
            importing: BTreeMap::new(),
            is_down: true,
        }
    }
}

/// Where a node is reached. An empty text or a port 0 is not announced.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Endpoint {
    pub id: String,
    pub is_primary: bool,
    pub ip: String,
    pub hostname: String,
    pub port: u16,
    pub tls_port: u16,
    /// What clients are told in place of the above.
    pub client_ipv4: String,
    pub client_ipv6: String,
    pub client_port: u16,
    pub client_tls_port: u16,
    /// Of a Basalt node with `core-endpoints`.
    pub cores: Vec<CoreEndpoint>,
    pub cores_use_tls: bool,
}

/// A core's own port, and the slots that it serves as far as its node has them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CoreEndpoint {
    pub port: u16,
    pub slots: Range<u16>,
}
