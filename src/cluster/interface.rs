//! What passes between the state machine and its driver.
//!
//! Time is in Unix milliseconds from a clock that does not jump. The driver uses these methods of `Cluster`:
//! - `new(&Config, saved: Option<&str>, seed: u64, now_ms) -> Result<Cluster, String>`, `configure(&Config, now_ms)`
//! - `handle(Event, now_ms)`, `command(&Request, now_ms, &mut Writer) -> Outcome`, `wakes_at() -> u64`
//! - `take_unsaved() -> bool`, `nodes_conf() -> String`, `take_actions() -> Vec<Action>`
//! - `take_topology_changed() -> bool`, `topology() -> Topology`, `primary_address() -> Option<PrimaryAddress>`, `reset_stats()`
//! - `has_chosen_primary() -> bool`, `take_chosen_primary() -> bool`
//! - for slot migration: `take_interruptions()`, `is_failing_over() -> bool`, `wanted_drain() -> Option<Drain>`
//!
//! At the end of each tick the driver first saves, then gives the cores the topology and the role, then carries out the actions.

use std::net::IpAddr;

use bytes::Bytes;

use crate::resp::Args;
use crate::slots::{CoreEndpoint, SlotSet};

/// A connection of the bus. Outgoing ones are numbered by the machine, incoming ones by the driver; no number is used twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum LinkId {
    Outgoing(u64),
    Incoming(u64),
}

pub enum Event<'a> {
    /// The time of `wakes_at` has come.
    Woken,
    /// An outgoing link is established, or an incoming one accepted.
    Connected { link: LinkId, own_ip: IpAddr, peer_ip: IpAddr },
    /// Any part of the link's byte stream.
    Received { link: LinkId, bytes: &'a [u8] },
    /// The link has ended, or could not be established.
    Lost { link: LinkId, reason: Loss },
    /// Whether the last `nodes_conf` is on disk. A vote is sent only once it is; after a failure the driver tries again.
    Saved(bool),
    /// Reported before other events whenever it has changed.
    Replication(ReplicationState),
    /// Whether a script that holds locks is past `busy-reply-threshold`. The node cannot change its role until that ends.
    BusyScript(bool),
    /// After [`Action::PauseWrites`]: the replication stream ends at this offset.
    WritesPaused { offset: u64 },
    /// A client of this node has published.
    Publish(Publication),
    /// This node's core endpoints have changed.
    Cores(Vec<CoreEndpoint>),
    /// The slots in which the node's files had keys; reported once, before any link exists.
    Loaded(&'a SlotSet),
    /// An atomic migration has brought these slots here: the node takes them under a new epoch.
    ClaimSlots(&'a SlotSet),
    /// An atomic migration of these slots to another node begins.
    Exporting(&'a SlotSet),
    /// The condition that `wanted_drain` names is met.
    Drained,
    /// The process is to end: a primary hands its slots to a replica. Always answered by [`Action::MayLeave`].
    Leave,
    /// The shutdown is called off. A failover that has begun goes on.
    Stay,
}

/// What a primary waits for before it pauses writes for a planned failover.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Drain {
    /// No migration is in its hand-over. A Basalt successor removes leftover keys by itself.
    HandOvers,
    /// All migrations have ended and all keys of other nodes' slots are removed: Redis and Valkey would keep them.
    Removals,
}

/// News about a node, named by its ID, that makes a migration from or to it unsafe.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Interruption {
    /// One of its replicas has asked for votes, and may take the slots that it has now.
    Election(String),
    /// It has restarted, and has forgotten any grant.
    Restart(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// Nothing listens at the address.
    Refused,
    /// `cluster-link-sendbuf-limit` was exceeded.
    Overflow,
    Other,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplicationState {
    /// Of a primary what it has written; of a replica what it has applied of its present primary's data, 0 before it has any.
    pub offset: u64,
    /// Of a replica: when it last heard from its primary. `None` if the link has never been up.
    pub primary_heard_ms: Option<u64>,
    /// The offset up to which the append-only file is on disk, if there is one.
    pub synced_offset: Option<u64>,
    pub is_loading: bool,
    /// Of a replica: it does not receive its primary's stream, so `offset` may belong to another history.
    pub is_link_down: bool,
    /// Of a replica: it refuses to copy its primary, which has restarted without its data.
    pub is_primary_empty: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Publication {
    pub is_sharded: bool,
    pub channel: Bytes,
    pub message: Bytes,
}

#[derive(Debug)]
pub enum Action {
    /// `host` is an address or a name. The link may be sent to at once.
    Connect {
        link: LinkId,
        host: String,
        port: u16,
    },
    Send {
        link: LinkId,
        bytes: Bytes,
    },
    /// No event of this link follows.
    Close {
        link: LinkId,
    },
    /// For a manual failover. Answered by [`Event::WritesPaused`].
    PauseWrites,
    /// Takes effect after a change of role in the same tick.
    ResumeWrites,
    /// These slots belong to another node now: their keys are to be removed.
    DropSlots(SlotSet),
    /// For this node's subscribers.
    Deliver(Publication),
    MayLeave,
}

/// What decides how nodes are named to a client.
#[derive(Clone, Copy, Debug, Default)]
pub struct Viewer {
    pub uses_tls: bool,
    /// The address at which it has reached this node.
    pub local_ip: Option<IpAddr>,
}

/// A CLUSTER or DEBUG command whose arity has been checked against the command table.
pub struct Request<'a> {
    /// The subcommand, in lower case.
    pub name: &'a str,
    pub args: Args<'a>,
    pub viewer: Viewer,
    /// For SETSLOT whether this node has keys in the slot; for FLUSHSLOTS, REPLICATE and RESET whether it has any.
    pub has_keys: bool,
    /// It is part of the replication stream.
    pub from_primary: bool,
    /// The bytes that wait to be sent on a link.
    pub unsent_bytes: &'a dyn Fn(LinkId) -> usize,
}
