//! The state of replication as its executor reports it: plain data for INFO, ROLE, CLIENT LIST and WAIT.

use std::net::SocketAddr;
use std::time::Duration;

/// The state of the whole.
#[derive(Clone, Debug, Default)]
pub struct Status {
    /// `None` on a primary.
    pub link: Option<LinkStatus>,
    pub replicas: Vec<ReplicaStatus>,
    pub failover: Failover,
    /// The replication ID, and the one that was before a promotion with the first offset that it does not reach.
    pub id: String,
    pub second_id: Option<(String, u64)>,
    /// Bytes of the stream so far; on a replica those that are applied.
    pub offset: u64,
    pub backlog: Option<BacklogStatus>,
    pub counters: Counters,
    /// Loading a snapshot at this moment.
    pub loading: Option<LoadingStatus>,
    /// Memory of stream that replicas have not taken beyond the backlog, in bytes.
    pub replicas_bytes: usize,
    /// Connections of the cluster bus, and the bytes that wait to be sent on them.
    pub bus_links: usize,
    pub bus_bytes: usize,
    /// What slot migrations have received and not run, and what they have still to send.
    pub slot_import_bytes: usize,
    pub slot_export_bytes: usize,
    /// The node's files.
    pub files: super::persistence::Figures,
    /// While a shutdown waits for replicas: how long it still may.
    pub shutdown_in: Option<Duration>,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct BacklogStatus {
    /// `repl-backlog-size`, and the bytes it takes.
    pub size: u64,
    pub bytes: usize,
    pub first_offset: u64,
    pub length: u64,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Counters {
    pub sync_full: u64,
    pub sync_partial_ok: u64,
    pub sync_partial_err: u64,
    /// Bytes from a primary, and to replicas.
    pub input_bytes: u64,
    pub output_bytes: u64,
    /// Replicas that were closed for their output buffer.
    pub output_limit_disconnections: u64,
    /// Commands of the primary that failed here.
    pub unexpected_errors: u64,
    /// The present rates of both kinds of bytes, a second.
    pub input_rate: u64,
    pub output_rate: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Failover {
    #[default]
    None,
    WaitingForSync,
    InProgress,
}

impl Failover {
    /// INFO's word.
    pub fn name(self) -> &'static str {
        match self {
            Failover::None => "no-failover",
            Failover::WaitingForSync => "waiting-for-sync",
            Failover::InProgress => "failover-in-progress",
        }
    }
}

/// The link to a primary, as ROLE names its states.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LinkState {
    /// To be connected.
    #[default]
    Connect,
    Connecting,
    Handshake,
    /// Taking a snapshot.
    Sync,
    Connected,
}

impl LinkState {
    pub fn name(self) -> &'static str {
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
pub enum SyncRefusal {
    /// The primary has restarted without its data. A failover should replace it.
    EmptyPrimary,
    /// That primary has taken writes for so long that an operator has to choose between the two data sets.
    Diverged,
}

#[derive(Clone, Debug, Default)]
pub struct LinkStatus {
    pub host: String,
    pub port: u16,
    pub state: LinkState,
    /// Why the primary could not be followed any further, until a full synchronisation has got past that.
    pub refused: Option<String>,
    pub sync_refusal: Option<SyncRefusal>,
    /// Seconds since anything came from it; -1 while there is no link.
    pub last_io_s: i64,
    /// While a snapshot comes: its size (-1 if not known), what has come, and the seconds since the last of it.
    pub sync: Option<(i64, u64, i64)>,
    /// Seconds since the link went down; -1 if it never was up.
    pub down_since_s: i64,
    /// Bytes of the stream that have been read, applied or not.
    pub read_offset: u64,
    pub applied_offset: u64,
    pub client_id: u64,
    pub peer: Option<SocketAddr>,
    pub local: Option<SocketAddr>,
    pub connected_ms: u64,
    pub active_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaState {
    /// It waits for a snapshot to begin.
    Waiting,
    Sending,
    Online,
}

impl ReplicaState {
    /// INFO's word.
    pub fn name(self) -> &'static str {
        match self {
            ReplicaState::Waiting => "wait_bgsave",
            ReplicaState::Sending => "send_bulk",
            ReplicaState::Online => "online",
        }
    }
}

#[derive(Clone, Debug)]
pub struct ReplicaStatus {
    pub client_id: u64,
    /// As it announced itself, or where it comes from.
    pub ip: String,
    pub port: u16,
    pub state: ReplicaState,
    /// What it has acknowledged.
    pub offset: u64,
    /// Seconds since its last acknowledgement.
    pub lag_s: u64,
    pub peer: Option<SocketAddr>,
    pub local: Option<SocketAddr>,
    pub name: String,
    /// The user that it has logged in as.
    pub user: Option<String>,
    pub fd: i32,
    pub connected_ms: u64,
    pub active_ms: u64,
    /// Stream that waits for it, in bytes.
    pub output_bytes: u64,
    /// What has been sent to it, snapshots included.
    pub sent_bytes: u64,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct LoadingStatus {
    /// Old data is served meanwhile.
    pub is_async: bool,
    pub started_ms: u64,
    /// 0 if not known.
    pub total_bytes: u64,
    pub loaded_bytes: u64,
}
