//! The replication status that the control executor reports for INFO, ROLE, CLIENT LIST and WAIT.

use std::net::SocketAddr;
use std::time::Duration;

use crate::base::clock::Now;
use crate::snapshot::progress::Transfer;

/// The node's overall replication status.
#[derive(Clone, Debug, Default)]
pub(crate) struct Status {
    /// The link to the primary, or `None` on a primary.
    pub link: Option<LinkStatus>,
    pub replicas: Vec<ReplicaStatus>,
    pub failover: Failover,
    /// The current replication ID. `second_id` holds the ID from before this node was promoted to primary, and the
    /// first offset for which that older ID is not valid.
    pub id: String,
    pub second_id: Option<(String, u64)>,
    /// The replication offset in bytes. On a replica, it counts only applied bytes.
    pub offset: u64,
    pub backlog: Option<BacklogStatus>,
    pub counters: Counters,
    /// The progress of the snapshot being loaded, if any.
    pub loading: Option<LoadingStatus>,
    /// The bytes of the replication stream that are buffered for replicas in addition to the backlog.
    pub replicas_bytes: usize,
    /// The frames of the stream that have arrived during a full sync and are not applied yet, and their highest size.
    pub sync_buffer_bytes: u64,
    pub sync_buffer_peak_bytes: u64,
    /// The number of cluster bus connections. `bus_bytes` is the data waiting to be sent on them.
    pub bus_links: usize,
    pub bus_bytes: usize,
    /// The bytes that incoming slot migrations have received but not applied yet. `slot_export_bytes` is the data that
    /// outgoing migrations have yet to send.
    pub slot_import_bytes: usize,
    pub slot_export_bytes: usize,
    /// The persistence status.
    pub files: super::persistence::PersistenceStatus,
    /// The time left while a shutdown waits for replicas.
    pub shutdown_in: Option<Duration>,
    /// The state of the group, if this node has a `group` directive.
    pub group: Option<super::group::GroupStatus>,
    /// The state of the cluster, if its shards are groups.
    pub cluster: Option<super::cluster_groups::ClusterStatus>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct BacklogStatus {
    /// The memory in use, which can differ from `repl-backlog-size`.
    pub bytes: usize,
    pub first_offset: u64,
    pub length: u64,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Counters {
    pub sync_full: u64,
    pub sync_partial_ok: u64,
    pub sync_partial_err: u64,
    /// The repairs that were sent, those that were given up before, and the key names in the former.
    pub sync_repair: u64,
    pub sync_repair_err: u64,
    pub sync_repair_keys: u64,
    /// The ended links of online replicas. Members of a group and tools that fetch a snapshot do not count.
    pub replica_disconnections: u64,
    /// The bytes received from a primary. `output_bytes` counts those sent to replicas.
    pub input_bytes: u64,
    pub output_bytes: u64,
    /// The replication stream and the slot migrations that have travelled in frames.
    pub framed_input: FramedBytes,
    pub framed_output: FramedBytes,
    pub damaged_frames: u64,
    /// The number of replicas disconnected for exceeding their output buffer limit.
    pub output_limit_disconnections: u64,
    /// The number of replicated commands that failed on this node.
    pub unexpected_errors: u64,
    /// The current input rate in bytes per second. `output_rate` has the same unit.
    pub input_rate: u64,
    pub output_rate: u64,
}

/// The size of a stream before and after framing and compression.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FramedBytes {
    pub plain: u64,
    pub wire: u64,
    /// The plain bytes that shards have parsed or compressed for the control executor.
    pub by_shards: u64,
}

impl FramedBytes {
    pub(crate) fn add(&mut self, plain: usize, wire: usize) {
        *self += FramedBytes { plain: plain as u64, wire: wire as u64, by_shards: 0 };
    }
}

impl std::ops::AddAssign for FramedBytes {
    fn add_assign(&mut self, other: FramedBytes) {
        self.plain += other.plain;
        self.wire += other.wire;
        self.by_shards += other.by_shards;
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Failover {
    #[default]
    None,
    WaitingForSync,
    InProgress,
}

impl Failover {
    /// Returns the name used in INFO.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Failover::None => "no-failover",
            Failover::WaitingForSync => "waiting-for-sync",
            Failover::InProgress => "failover-in-progress",
        }
    }
}

/// The state of the link to a primary, as ROLE reports it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum LinkState {
    /// Waiting to connect.
    #[default]
    Connect,
    Connecting,
    Handshake,
    /// Receiving a snapshot.
    Sync,
    Connected,
}

impl LinkState {
    pub(crate) fn name(self) -> &'static str {
        match self {
            LinkState::Connect => "connect",
            LinkState::Connecting => "connecting",
            LinkState::Handshake => "handshake",
            LinkState::Sync => "sync",
            LinkState::Connected => "connected",
        }
    }
}

/// Why a replica keeps its data instead of copying its primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SyncRefusal {
    /// The primary has restarted without its data. A failover should replace it.
    EmptyPrimary,
    /// The primary restarted without its data and has since accepted writes for a long time. An operator must choose
    /// between the primary's data and the replica's.
    Diverged,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct LinkStatus {
    pub host: String,
    pub port: u16,
    pub state: LinkState,
    /// The reason why replication could not continue. A successful full sync clears it.
    pub refused: Option<String>,
    pub sync_refusal: Option<SyncRefusal>,
    /// The seconds since data was last received from the primary, or -1 without a link.
    pub last_io_s: i64,
    /// During a snapshot transfer: the total size (-1 if unknown), the bytes received, and the seconds since the last
    /// data.
    pub sync: Option<(i64, u64, i64)>,
    /// The progress of that transfer, with an estimated size if none was announced.
    pub transfer: Transfer,
    /// The seconds since the link went down, or -1 if it has never been up.
    pub down_since_s: i64,
    /// The replication offset up to which this replica has read the stream, including commands not yet applied.
    pub read_offset: u64,
    /// While a resumed link catches up: the missed bytes that are not applied yet.
    pub catch_up_bytes: Option<u64>,
    pub client_id: u64,
    pub peer: Option<SocketAddr>,
    pub local: Option<SocketAddr>,
    pub connected_ms: u64,
    pub active_ms: u64,
}

impl LinkStatus {
    /// Returns the state for INFO and ROLE, in which a link that catches up is still synchronising.
    pub(crate) fn reported_state(&self) -> LinkState {
        if self.catch_up_bytes.is_some() { LinkState::Sync } else { self.state }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplicaState {
    /// Waiting for a snapshot to start.
    Waiting,
    Sending,
    Online,
}

impl ReplicaState {
    /// Returns the name used in INFO.
    pub(crate) fn name(self) -> &'static str {
        match self {
            ReplicaState::Waiting => "wait_bgsave",
            ReplicaState::Sending => "send_bulk",
            ReplicaState::Online => "online",
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct ReplicaStatus {
    pub client_id: u64,
    /// The replica's announced address, or else the source address of its connection.
    pub ip: String,
    pub port: u16,
    pub state: ReplicaState,
    /// The progress of the snapshot that is being sent.
    pub transfer: Option<Transfer>,
    /// The offset that the replica has acknowledged.
    pub offset: u64,
    /// The seconds since the replica's last acknowledgement.
    pub lag_s: u64,
    pub peer: Option<SocketAddr>,
    pub local: Option<SocketAddr>,
    pub name: String,
    /// The ACL user that the replica authenticated as.
    pub user: Option<String>,
    pub fd: i32,
    pub connected_ms: u64,
    pub active_ms: u64,
    /// The bytes of the stream waiting to be sent to the replica.
    pub output_bytes: u64,
    /// The total bytes sent to the replica, including snapshots.
    pub sent_bytes: u64,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LoadingStatus {
    /// Whether the old data is served during the load.
    pub is_async: bool,
    pub started: Now,
    /// The size of the snapshot, or 0 if unknown.
    pub total_bytes: u64,
    pub loaded_bytes: u64,
}
