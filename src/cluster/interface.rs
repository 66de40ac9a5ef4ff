//! The events and actions exchanged between the cluster state machine and its driver.
//!
//! Time is in Unix milliseconds from a monotonic clock. The driver uses these methods of `Cluster`:
//! - `new(&Config, saved: Option<&str>, seed: u64, now_ms) -> Result<Cluster, String>`, `configure(&Config, now_ms)`
//! - `handle(Event, now_ms)`, `command(&Request, now_ms, &mut Writer) -> Outcome`, `wakes_at() -> u64`
//! - `take_unsaved() -> bool`, `nodes_conf() -> String`, `take_actions() -> Vec<Action>`
//! - `take_topology_changed() -> bool`, `topology() -> Topology`, `primary_address() -> Option<PrimaryAddress>`,
//!   `reset_stats()`
//! - `has_chosen_primary() -> bool`, `take_chosen_primary() -> bool`
//! - for slot migration: `take_interruptions()`, `is_failing_over() -> bool`, `wanted_drain() -> Option<Drain>`,
//!   `replicas_take_task_notes() -> bool`, `set_migration_fields(fields)`
//!
//! At the end of each tick the driver saves `nodes.conf`, then sends the topology and role to the shards, then carries
//! out the actions.

use std::net::IpAddr;

use bytes::Bytes;

use crate::resp::Args;
use crate::slots::{CoreEndpoint, SlotSet};

/// Identifies a bus connection. The state machine numbers outgoing links and the driver incoming ones. Numbers are
/// never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum LinkId {
    Outgoing(u64),
    Incoming(u64),
}

pub(crate) enum Event<'a> {
    /// The `wakes_at` deadline has passed.
    Woken,
    /// An outgoing link is established, or an incoming one accepted.
    Connected { link: LinkId, own_ip: IpAddr, peer_ip: IpAddr },
    /// The next bytes of the link's stream, not necessarily whole frames.
    Received { link: LinkId, bytes: &'a [u8] },
    /// The link has ended, or could not be established.
    Lost { link: LinkId, reason: LossReason },
    /// Whether the last `nodes_conf` was written to disk. Votes are sent only after that. The driver retries after a
    /// failure.
    Saved(bool),
    /// The new replication state. A change is reported before any other event.
    Replication(ReplicationState),
    /// Whether a script that holds locks has run longer than `busy-reply-threshold`. The node cannot change its role
    /// until the script ends.
    BusyScript(bool),
    /// The reply to [`Action::PauseWrites`]: the replication stream ends at this offset.
    WritesPaused { offset: u64 },
    /// A client of this node has published a message.
    Publish(Publication),
    /// This node's per-shard endpoints (`core-endpoints`) have changed.
    Cores(Vec<CoreEndpoint>),
    /// The slots that had keys in the loaded files. Reported once, before any link exists.
    Loaded(&'a SlotSet),
    /// An atomic migration has imported these slots. The node claims them under a new epoch.
    ClaimSlots(&'a SlotSet),
    /// An atomic migration of these slots to another node begins.
    Exporting(&'a SlotSet),
    /// This node has taken back slots that it had granted to the Redis node `target`, which may still claim them.
    Reclaimed { slots: &'a SlotSet, target: &'a str },
    /// The slot migration work that `Cluster::wanted_drain` asked to wait for has finished.
    Drained,
    /// The process is shutting down, so a primary hands its slots to a replica. Always answered by
    /// [`Action::MayLeave`].
    Leave,
    /// The shutdown is cancelled. A failover that has already begun continues.
    Stay,
}

/// What a primary waits for before it pauses writes for a planned failover.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Drain {
    /// Wait until no slot migration is transferring slot ownership. Pending key removals need not finish, because a
    /// Basalt replica completes them after it takes over.
    HandOvers,
    /// Wait until all migrations have ended and all keys of other nodes' slots are removed. A Redis or Valkey successor
    /// would keep those keys.
    Removals,
}

/// An event that makes a migration from or to a node unsafe. Holds the node's ID.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Interruption {
    /// One of the node's replicas has requested votes, and may take over its current slots.
    Election(String),
    /// The node has restarted, so it has forgotten any permission that it gave to claim its slots.
    Restart(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LossReason {
    /// Nothing listens at the address.
    Refused,
    /// `cluster-link-sendbuf-limit` was exceeded.
    Overflow,
    Other,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReplicationState {
    /// On a primary, the offset written. On a replica, the offset applied from its current primary, or 0 before it has
    /// any data.
    pub offset: u64,
    /// On a replica: when it last received data from its primary. `None` if the link has never been up.
    pub primary_heard_ms: Option<u64>,
    /// The replication offset up to which the append-only file is on disk. `None` if there is no append-only file.
    pub synced_offset: Option<u64>,
    pub is_loading: bool,
    /// On a replica: the replication link is down, so `offset` may belong to another history.
    pub is_link_down: bool,
    /// Whether this replica refuses to sync because its primary has restarted without its data.
    pub is_primary_empty: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Publication {
    pub is_sharded: bool,
    pub channel: Bytes,
    pub message: Bytes,
}

#[derive(Debug)]
pub(crate) enum Action {
    /// Opens a link. `host` is an address or a name. Sends may follow before the link is established.
    Connect {
        link: LinkId,
        host: String,
        port: u16,
    },
    Send {
        link: LinkId,
        bytes: Bytes,
    },
    /// Closes a link. The driver reports no further events for it.
    Close {
        link: LinkId,
    },
    /// Pauses writes for a manual failover. Answered by [`Event::WritesPaused`].
    PauseWrites,
    /// Resumes writes, after any role change of the same tick.
    ResumeWrites,
    /// Removes the keys of slots that belong to another node.
    DropSlots(SlotSet),
    /// Delivers a message to this node's subscribers.
    Deliver(Publication),
    MayLeave,
}

/// The properties of a client's connection that decide which node addresses it is shown.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Viewer {
    pub uses_tls: bool,
    /// The local address of the client's connection.
    pub local_ip: Option<IpAddr>,
}

/// A CLUSTER or DEBUG command whose arity has been checked against the command table.
pub(crate) struct Request<'a> {
    /// The subcommand, in lower case.
    pub name: &'a str,
    pub args: Args<'a>,
    pub viewer: Viewer,
    /// For SETSLOT, whether this node has keys in the slot. For FLUSHSLOTS, REPLICATE and RESET, whether it has any
    /// keys.
    pub has_keys: bool,
    /// Whether the command came from the replication stream.
    pub from_primary: bool,
    /// Returns the number of bytes queued on a link.
    pub unsent_bytes: &'a dyn Fn(LinkId) -> usize,
}
