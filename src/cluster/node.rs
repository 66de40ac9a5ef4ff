//! One entry of the cluster's node table.
//!
//! A simulation holds a million entries, so rarely used fields are boxed.

use std::collections::BTreeMap;
use std::fmt;

use super::LinkId;
use super::limits::MAX_NAME_BYTES;
use super::table::Key;
use super::wire::{Address, Dialect, Mark, flag};
use crate::config::{Config, Secret};
use crate::slots::CoreEndpoint;
use crate::slots::Ranges;
use crate::types::rng::Rng;

/// The ID of a node or of a cluster shard (a primary with its replicas): 40 digits and lower-case letters.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) struct NodeId([u8; NodeId::LENGTH]);

impl NodeId {
    pub(super) const LENGTH: usize = 40;

    pub(super) fn parse(text: &[u8]) -> Option<NodeId> {
        let id = NodeId(text.try_into().ok()?);
        id.0.iter().fold(true, |valid, byte| valid & (byte.is_ascii_digit() | byte.is_ascii_lowercase())).then_some(id)
    }

    pub(super) fn random(rng: &mut Rng) -> NodeId {
        NodeId(std::array::from_fn(|_| b"0123456789abcdef"[rng.below(16)]))
    }

    pub(super) fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    pub(super) fn digest(&self) -> u64 {
        xxhash_rust::xxh3::xxh3_64(&self.0)
    }

    /// Returns the ID under which clients see one of this node's per-shard endpoints. All nodes compute the same ID.
    pub(super) fn shard_endpoint_id(self, core: usize) -> NodeId {
        if core == 0 { self } else { NodeId::random(&mut Rng::new(self.digest() ^ core as u64)) }
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(str::from_utf8(&self.0).map_err(|_| fmt::Error)?)
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Truncates an untrusted name and replaces with `_` each byte that could break a line of nodes.conf or the log.
pub(super) fn clean_name(text: &[u8]) -> String {
    let clean =
        |&byte: &u8| if byte.is_ascii_alphanumeric() || b"-._:/".contains(&byte) { char::from(byte) } else { '_' };
    text.iter().take(MAX_NAME_BYTES).map(clean).collect()
}

/// The attributes that a node announces besides its address. Empty or 0 means not announced.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Profile {
    pub hostname: String,
    pub human_name: String,
    pub client_ipv4: String,
    pub client_ipv6: String,
    pub client_port: u16,
    pub client_tls_port: u16,
    pub zone: String,
    pub cores: Vec<CoreEndpoint>,
    /// Whether the node saves no data when it stops. Only Basalt nodes announce this.
    pub is_volatile: bool,
}

impl Profile {
    /// Returns the attributes that directives set.
    pub(super) fn announced(config: &Config) -> Profile {
        Profile {
            hostname: config.cluster_announce_hostname.clone(),
            human_name: config.cluster_announce_human_nodename.clone(),
            client_ipv4: config.cluster_announce_client_ipv4.clone(),
            client_ipv6: config.cluster_announce_client_ipv6.clone(),
            client_port: config.cluster_announce_client_port,
            client_tls_port: config.cluster_announce_client_tls_port,
            zone: config.availability_zone.clone(),
            ..Profile::default()
        }
    }
}

static EMPTY_PROFILE: std::sync::LazyLock<Profile> = std::sync::LazyLock::new(Profile::default);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Direction {
    Migrating,
    Importing,
}

/// The slots being migrated key by key, each with its direction and the node at the other end.
pub(super) type OpenSlots = BTreeMap<u16, (Direction, NodeId)>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// The node has not answered yet, and has a random placeholder ID.
    Handshake,
    Primary,
    /// Holds the replica's primary, if known.
    Replica(Option<Key>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Health {
    Ok,
    /// PFAIL: the local node cannot reach this peer.
    Suspected,
    /// FAIL: a majority of the primaries with slots could not reach this peer.
    Failed {
        since_ms: u64,
    },
}

pub(super) struct Node {
    pub id: NodeId,
    pub shard: NodeId,
    pub config_epoch: u64,
    /// Change `role`, `replicas`, `slots` and `health` only through the table, which maintains indexes on them.
    pub role: Role,
    pub replicas: Vec<Key>,
    pub slots: Ranges,
    pub health: Health,

    pub address: Address,
    /// Whether another node has answered at this address (`noaddr`). The address and the host names are still tried.
    pub is_displaced: bool,
    /// The host name passed to CLUSTER MEET.
    pub met_as: Option<Box<str>>,
    profile: Option<Box<Profile>>,
    pub dialect: Dialect,
    /// The Basalt-specific header fields of the node's newest heartbeat. `None` for Redis and Valkey nodes.
    pub mark: Option<Mark>,
    /// The internal password that a Redis 8 node has last announced. It is not saved.
    pub secret: Option<Secret>,
    pub offset: u64,
    pub no_failover: bool,
    /// Whether the node should have replicas, which makes it a target for replica migration.
    pub wants_replicas: bool,

    pub outgoing: Option<LinkId>,
    pub incoming: Option<LinkId>,
    /// Whether the first message to this peer must be MEET instead of PING. Cleared when the peer connects, which shows
    /// that it knows the local node.
    pub needs_meet: bool,
    /// Connection attempts since the node's last answer. `dial_ms` is the earliest time for the next attempt.
    pub dials: u32,
    pub dial_ms: u64,
    /// When data last arrived from the node, or when it was added.
    pub last_seen_ms: u64,
    /// The time of the oldest unanswered PING or connection attempt.
    pub ping_sent_ms: Option<u64>,
    /// The time of the last PONG, or 0 before the first.
    pub pong_received_ms: u64,
    pub refused_since_ms: Option<u64>,
    /// Failure reports: the voting primaries that cannot reach the node, and when each reported it.
    pub reports: BTreeMap<Key, u64>,
    /// The deadline of this node's current entry in the timer heap. Heap entries for this node with any other deadline
    /// are stale.
    pub timer_ms: u64,
}

impl Node {
    pub(super) fn new(id: NodeId, role: Role, address: Address, now_ms: u64) -> Node {
        Node {
            id,
            // Redis 7.0 has no shard IDs. Using the node ID gives the same default on all nodes.
            shard: id,
            config_epoch: 0,
            role,
            replicas: Vec::new(),
            slots: Ranges::default(),
            health: Health::Ok,
            address,
            is_displaced: false,
            met_as: None,
            profile: None,
            dialect: Dialect::default(),
            mark: None,
            secret: None,
            offset: 0,
            no_failover: false,
            wants_replicas: false,
            outgoing: None,
            incoming: None,
            needs_meet: false,
            dials: 0,
            dial_ms: 0,
            last_seen_ms: now_ms,
            ping_sent_ms: None,
            pong_received_ms: 0,
            refused_since_ms: None,
            reports: BTreeMap::new(),
            timer_ms: u64::MAX,
        }
    }

    pub(super) fn profile(&self) -> &Profile {
        self.profile.as_deref().unwrap_or(&EMPTY_PROFILE)
    }

    /// Replaces the profile. Returns whether it has changed.
    pub(super) fn set_profile(&mut self, profile: &Profile) -> bool {
        let differs = self.profile() != profile;
        if differs {
            self.profile = Some(Box::new(profile.clone()));
        }
        differs
    }

    pub(super) fn is_primary(&self) -> bool {
        self.role == Role::Primary
    }

    pub(super) fn is_replica(&self) -> bool {
        matches!(self.role, Role::Replica(_))
    }

    pub(super) fn primary(&self) -> Option<Key> {
        match self.role {
            Role::Replica(primary) => primary,
            Role::Primary | Role::Handshake => None,
        }
    }

    /// Whether the node is a primary with slots. Only those decide failures and elections.
    pub(super) fn is_voter(&self) -> bool {
        !self.slots.is_empty()
    }

    pub(super) fn is_healthy(&self) -> bool {
        self.health == Health::Ok
    }

    pub(super) fn has_failed(&self) -> bool {
        matches!(self.health, Health::Failed { .. })
    }

    /// Whether the node has answered on the current outgoing link.
    pub(super) fn is_linked(&self) -> bool {
        self.outgoing.is_some() && self.dials == 0
    }

    /// Returns the hosts to try when connecting: the IP address, then the host names.
    pub(super) fn hosts(&self) -> impl Iterator<Item = &str> + Clone {
        [&self.address.ip, &self.profile().hostname, self.met_as.as_deref().unwrap_or_default()]
            .into_iter()
            .filter(|host: &&str| !host.is_empty())
    }

    pub(super) fn flags(&self) -> u16 {
        let role = match self.role {
            Role::Handshake => flag::HANDSHAKE,
            Role::Primary => flag::PRIMARY,
            Role::Replica(_) => flag::REPLICA,
        };
        let health = match self.health {
            Health::Ok => 0,
            Health::Suspected => flag::PFAIL,
            Health::Failed { .. } => flag::FAIL,
        };
        let address = if self.is_displaced { flag::NO_ADDRESS } else { 0 };
        role | health | address | if self.no_failover { flag::NO_FAILOVER } else { 0 }
    }
}

/// Formats the node for the log.
impl fmt::Display for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.profile().human_name.as_str() {
            "" => write!(f, "{} ({}:{})", self.id, self.address.ip, self.address.port),
            name => write!(f, "{} ({name})", self.id),
        }
    }
}
