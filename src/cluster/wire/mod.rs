//! The messages of the cluster bus and their wire format.
//!
//! Every frame begins with 16 bytes: `RCmb`, length, version, port, type, number of gossip entries. The top bits of the
//! type select one of four forms.
//!
//! | form | understood by | after the 16 bytes |
//! |---|---|---|
//! | standard | all | the rest of a header of 2256 bytes, then the body |
//! | light | Valkey, Basalt | the body of a PUBLISH or PUBLISHSHARD |
//! | compact | Basalt | the standard message with slots as ranges and without padding |
//! | beat | Basalt | a replication offset: a PING or PONG for when nothing else has changed |
//!
//! Basalt nodes recognise each other by a [`Mark`] in reserved bytes of the standard header, which Redis and Valkey do
//! not read.
//!
//! Invariants
//! - [`decode`] accepts a frame only if its length matches its contents exactly, and its IDs, slots and epochs are in
//!   range.
//! - Decoded names are safe to write to nodes.conf and to the log.

mod decode;
mod encode;

pub(super) use decode::{decode, frame_length};
pub(super) use encode::{encode, encode_light, encode_short_heartbeat};

use super::node::{NodeId, OpenSlots, Profile};
use crate::config::Secret;
use crate::slots::Ranges;

const SIGNATURE: &[u8; 4] = b"RCmb";
const VERSION: u16 = 1;
const PREFIX_BYTES: usize = 16;
const IP_BYTES: usize = 46;
const SECRET_BYTES: usize = 40;
/// The number of reserved header bytes before Basalt's [`Mark`]. They stay unused, because Redis and Valkey add new
/// fields at the start of the reserved area.
const RESERVED_BYTES: usize = 14;
/// The signature that identifies a Basalt node in the reserved header bytes. The last byte is the version of the
/// compact message format. Nodes with different versions use the standard format with each other.
const MARK_SIGNATURE: &[u8; 4] = b"BSL1";

/// The maximum number of slot ranges that a message in Basalt's compact format lists. With more ranges a bitmap is
/// shorter, and is sent instead.
const MAX_LISTED_RANGES: usize = 512;

const LIGHT_FORMAT_BIT: u16 = 0x8000;
const COMPACT_FORMAT_BIT: u16 = 0x4000;
const BEAT_FORMAT_BIT: u16 = 0x2000;

/// The flags of a node, in the header and in gossip.
pub(super) mod flag {
    pub(crate) const PRIMARY: u16 = 1;
    pub(crate) const REPLICA: u16 = 1 << 1;
    pub(crate) const PFAIL: u16 = 1 << 2;
    pub(crate) const FAIL: u16 = 1 << 3;
    pub(crate) const MYSELF: u16 = 1 << 4;
    pub(crate) const HANDSHAKE: u16 = 1 << 5;
    pub(crate) const NO_ADDRESS: u16 = 1 << 6;
    pub(crate) const NO_FAILOVER: u16 = 1 << 9;
    pub(crate) const EXTENSIONS: u16 = 1 << 10;
    /// The node accepts PUBLISH messages with a light header. Set by Valkey 8.0 and later, and by Basalt.
    pub(crate) const LIGHT_PUBLISH: u16 = 1 << 11;
    /// Valkey 8.1 and later: accepts repeated MEETs and light MODULE messages.
    pub(crate) const MULTI_MEET: u16 = 1 << 12;
}

/// The flags of a message.
pub(super) mod option {
    /// The sender has paused writes for a manual failover: its offset is final.
    pub(crate) const PAUSED: u8 = 1;
    /// Requests a vote although the primary has not failed.
    pub(crate) const FORCE_VOTE: u8 = 1 << 1;
    pub(crate) const EXTENSIONS: u8 = 1 << 2;
}

mod extension {
    pub(super) const HOSTNAME: u16 = 0;
    pub(super) const HUMAN_NAME: u16 = 1;
    pub(super) const FORGOTTEN: u16 = 2;
    pub(super) const SHARD: u16 = 3;
    /// Sent by Redis 8. Valkey uses the same number for `CLIENT_IPV4`.
    pub(super) const SECRET: u16 = 4;
    /// The extension numbers from here to `ZONE` are defined by Valkey.
    pub(super) const CLIENT_IPV4: u16 = 4;
    pub(super) const CLIENT_IPV6: u16 = 5;
    pub(super) const CLIENT_PORT: u16 = 6;
    pub(super) const CLIENT_TLS_PORT: u16 = 7;
    pub(super) const ZONE: u16 = 8;
    /// The extensions from here on are sent only between Basalt nodes, in compact messages.
    pub(super) const CORES: u16 = 0x100;
    pub(super) const OPEN_SLOTS: u16 = 0x101;
    pub(super) const VOLATILE: u16 = 0x102;
}

/// Message types.
pub(super) mod kind {
    pub(crate) const PING: u16 = 0;
    pub(crate) const PONG: u16 = 1;
    pub(crate) const MEET: u16 = 2;
    pub(crate) const FAIL: u16 = 3;
    pub(crate) const PUBLISH: u16 = 4;
    pub(crate) const VOTE_REQUEST: u16 = 5;
    pub(crate) const VOTE: u16 = 6;
    pub(crate) const UPDATE: u16 = 7;
    pub(crate) const MANUAL_FAILOVER: u16 = 8;
    pub(crate) const MODULE: u16 = 9;
    pub(crate) const PUBLISH_SHARD: u16 = 10;
    /// The names of the message types in CLUSTER INFO.
    pub(crate) const NAMES: [&str; 11] = [
        "ping",
        "pong",
        "meet",
        "fail",
        "publish",
        "auth-req",
        "auth-ack",
        "update",
        "mfstart",
        "module",
        "publishshard",
    ];
}

/// Returns a frame's message type, without the top bits that select the frame format (light, compact or beat).
pub(super) fn kind_of(frame: &[u8]) -> Option<u16> {
    Some(
        u16::from_be_bytes(*frame.get(12..)?.first_chunk()?)
            & !(LIGHT_FORMAT_BIT | COMPACT_FORMAT_BIT | BEAT_FORMAT_BIT),
    )
}

/// The variant of the bus protocol that a peer understands. Each dialect includes the earlier ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Dialect {
    /// Redis 7.0 knows only the host name extension, and logs a warning for any other. This dialect is assumed until
    /// the peer shows a newer one.
    #[default]
    Redis70,
    Redis72,
    Valkey,
    Basalt,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Mark {
    /// A random number that changes with each start of the process.
    pub incarnation: u32,
    /// A counter of the sender's state changes. The receiver uses it to order messages, which can overtake each other
    /// on the two links between a pair of nodes.
    pub revision: u32,
    /// A digest of the node IDs that the sender knows.
    pub members: u32,
}

/// A node's IP address and ports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Address {
    /// Empty if unknown. `cluster-announce-ip` may also be a host name.
    pub ip: String,
    /// The client port: the TLS port if the bus uses TLS, otherwise the plain port.
    pub port: u16,
    /// The other client port (plain or TLS), or 0.
    pub second_port: u16,
    pub bus_port: u16,
}

/// The sender's description of itself. A replica reports its primary's slots and configuration epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Header {
    pub sender: NodeId,
    pub current_epoch: u64,
    pub config_epoch: u64,
    pub offset: u64,
    pub slots: Ranges,
    pub primary: Option<NodeId>,
    pub address: Address,
    pub flags: u16,
    pub is_down: bool,
    pub options: u8,
    pub mark: Option<Mark>,
}

/// The sender's description of another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Gossip {
    pub id: NodeId,
    pub ping_sent_s: u32,
    pub pong_received_s: u32,
    pub address: Address,
    pub flags: u16,
}

/// The body of PING, PONG and MEET.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Heartbeat {
    pub gossip: Vec<Gossip>,
    pub profile: Profile,
    pub shard: Option<NodeId>,
    /// Blacklisted nodes, each with the remaining time in seconds.
    pub forgotten: Vec<(NodeId, u64)>,
    /// The slots that are migrating or importing key by key. Only sent by a primary to its replicas.
    pub open_slots: Option<OpenSlots>,
    /// The password with which Redis 8 nodes log in to each other. Basalt never sends it on the bus.
    pub secret: Option<Secret>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Payload<'a> {
    pub channel: &'a [u8],
    pub message: &'a [u8],
    pub is_sharded: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Body<'a> {
    /// PING, PONG or MEET.
    Heartbeat(u16, Box<Heartbeat>),
    Fail(NodeId),
    Publish(Payload<'a>),
    VoteRequest,
    Vote,
    Update {
        node: NodeId,
        epoch: u64,
        slots: Ranges,
    },
    /// MFSTART. Between Basalt nodes, a primary also sends it to ask a replica to take over.
    ManualFailover,
}

#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(clippy::large_enum_variant)] // packets are short-lived stack values
pub(super) enum Packet<'a> {
    Full {
        header: Header,
        body: Body<'a>,
        is_compact: bool,
    },
    Light(Payload<'a>),
    Beat {
        kind: u16,
        offset: u64,
    },
    /// A MODULE message, or a message of an unknown type or version.
    Ignored,
}

impl Header {
    /// Returns the variant of the bus protocol that a heartbeat's sender understands.
    pub(super) fn dialect(&self, heartbeat: &Heartbeat) -> Dialect {
        // Redis 7.0 sets the `EXTENSIONS` option only if it sends a host name. Later versions always set it.
        let offers_extensions = self.options & option::EXTENSIONS != 0 && heartbeat.profile.hostname.is_empty();
        if self.mark.is_some() {
            Dialect::Basalt
        } else if self.flags & flag::LIGHT_PUBLISH != 0 {
            Dialect::Valkey
        } else if heartbeat.shard.is_some() || offers_extensions {
            Dialect::Redis72
        } else {
            Dialect::Redis70
        }
    }
}

impl Gossip {
    pub(super) fn is_unreachable(&self) -> bool {
        self.flags & (flag::PFAIL | flag::FAIL) != 0
    }
}
