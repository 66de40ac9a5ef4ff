//! The events that the primary's state machine receives, and the actions that it requests.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;

use super::screen::inquiry::Answer;
use crate::commands::replication::ReplicaCapabilities;
use crate::config::OutputLimit;
use crate::journal::log::LogBatch;
use crate::journal::stream::CutAt;
use crate::rdb::Dialect;
use crate::resp::{Out, OwnedArgs};
use crate::shard::control::{Acknowledged, Durability, WaitFor};
use crate::snapshot::{Chunk, SnapshotFormat, SnapshotHeader};

/// Identifies a replica's connection by the client ID that it had on its shard.
pub(crate) type LinkId = u64;

/// A connection that asks to be a replica.
#[derive(Clone, Default)]
pub(crate) struct ReplicaHandshake {
    pub capabilities: ReplicaCapabilities,
    /// The PSYNC or SYNC command that the connection sent.
    pub request: OwnedArgs,
    pub peer: Option<SocketAddr>,
    pub local: Option<SocketAddr>,
    pub name: String,
    /// The authenticated user.
    pub user: Option<String>,
    pub fd: i32,
    /// By [`steady_ms`](crate::base::clock::steady_ms).
    pub connected_ms: u64,
}

/// An input to the state machine.
pub(crate) enum Event<'a> {
    /// A shard has handed over a connection.
    Joined {
        link: LinkId,
        handshake: Box<ReplicaHandshake>,
    },
    Received {
        link: LinkId,
        bytes: &'a [u8],
    },
    /// `bytes` bytes of the last [`Action::Send`] have been sent.
    Sent {
        link: LinkId,
        bytes: usize,
    },
    /// The connection is gone.
    Closed {
        link: LinkId,
    },
    /// The result of [`Action::AskCommands`], or `None` if the replica did not say.
    Commands {
        link: LinkId,
        answer: Option<Box<Answer>>,
    },
    /// A shard's batch of writes.
    Log(Box<LogBatch>),
    /// Bytes of the replication stream that this node, as a replica, has received from its own primary.
    Stream(&'a [u8]),
    /// Bytes of the stream from this node's primary, in an allocation that the backlog may keep.
    StreamBlock(Vec<u8>),
    /// A large value within the stream from this node's primary, which is not copied.
    StreamValue(Bytes),
    /// The shards have started the snapshot, at a moment when all keys were locked. From this point they also log their
    /// writes.
    Cut {
        snapshot: u64,
        at: CutAt,
        header: SnapshotHeader,
    },
    Chunk(Box<Chunk>),
    /// The snapshot has ended early. Either the shards have completed [`Action::AbortSnapshot`], or the snapshot has
    /// failed with `error`.
    SnapshotOver {
        snapshot: u64,
        error: Option<String>,
    },
    /// The result of [`Action::SpoolWrite`]: the number of bytes written, or the error.
    SpoolWritten {
        spool: u64,
        result: Result<usize, String>,
    },
    /// The result of [`Action::SpoolRead`].
    SpoolRead {
        spool: u64,
        link: LinkId,
        result: Result<Bytes, String>,
    },
    /// The shards have turned their write logs off, as [`Action::TurnLogOff`] requested.
    LogIsOff,
    /// Starts waiting for acknowledgements from `replicas` replicas. `None` means all replicas. The wait times out at
    /// `deadline_ms`, if that is set.
    Wait {
        who: u64,
        replicas: Option<usize>,
        place: Durability,
        target: WaitFor,
        deadline_ms: Option<u64>,
    },
    /// A client has stopped waiting.
    WaitOver {
        who: u64,
    },
    /// The node is becoming a replica. The shards have turned their write logs off, and all their writes are in journal
    /// batches below `number`.
    Demoted {
        number: u64,
    },
    /// The node has become a primary, and the shards' write logs are on.
    Promoted,
    /// This node is a replica, and the link to its own primary has gone up (with the data in sync) or down.
    Upstream {
        up: bool,
    },
    /// This node is a replica and starts a new replication history, because a full resync is about to begin.
    NewHistory {
        id: String,
        offset: u64,
    },
    /// This node is a replica, and its primary has accepted a partial resync. The stream continues from `offset` under
    /// the replication ID `id`, which may be new.
    Continued {
        id: String,
        offset: u64,
    },
    /// [`Action::PauseWrites`] is complete. All writes are in journal batches below `number`.
    WritesPaused {
        number: u64,
    },
    /// The node named by [`Action::FollowTarget`] has taken over or refused.
    FailoverAnswered {
        accepted: bool,
    },
    /// The periodic timer, ten times per second.
    Tick,
}

/// Why a link is closed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Reason {
    /// The replica has received its final reply or everything that it requested.
    Done,
    /// The replica stopped acknowledging or reading the snapshot.
    TimedOut,
    OutputLimit,
    /// The replica violated the protocol.
    Protocol,
    /// The replica must resync with this node.
    Resync,
    /// The replica's snapshot failed.
    SnapshotFailed,
    Killed,
}

/// An output of the state machine, for its driver to carry out.
pub(crate) enum Action {
    /// Send `out`. A link has one send in flight, until [`Event::Sent`] has reported all its bytes.
    Send {
        link: LinkId,
        out: Out,
    },
    /// Close the connection. No further events follow for it.
    Close {
        link: LinkId,
        #[cfg_attr(not(test), expect(dead_code, reason = "the state machine has logged it; tests check it"))]
        reason: Reason,
    },
    /// Ask the replica at this host and port for its commands. The driver may respond with [`Event::Commands`].
    AskCommands {
        link: LinkId,
        address: (String, u16),
    },
    /// Begin a snapshot on all shards, and turn their write logs on if they are off. The driver responds with
    /// [`Event::Cut`] or [`Event::SnapshotOver`].
    StartSnapshot {
        id: u64,
        format: SnapshotFormat,
    },
    /// Abort a snapshot that is no longer needed. The driver responds with [`Event::SnapshotOver`].
    AbortSnapshot {
        id: u64,
    },
    /// Give the shards the blocks of names for the snapshot of a repair.
    SelectKeys {
        id: u64,
        names: Arc<[Bytes]>,
    },
    /// Allow a shard to send `bytes` more bytes of the snapshot.
    Grant {
        snapshot: u64,
        shard: usize,
        bytes: usize,
    },
    /// Create a temporary file for a snapshot that is sent with a length prefix.
    SpoolOpen {
        spool: u64,
    },
    SpoolWrite {
        spool: u64,
        bytes: Bytes,
    },
    SpoolRead {
        spool: u64,
        link: LinkId,
        offset: u64,
        len: usize,
    },
    SpoolClose {
        spool: u64,
    },
    /// Turn off the shards' write logs, which are no longer needed. The driver responds with [`Event::LogIsOff`].
    TurnLogOff,
    /// Report that batches with a total size of `bytes` have been merged into the replication stream.
    Merged {
        bytes: usize,
    },
    /// Report the number of replicas that count towards `min-replicas-to-write`.
    GoodReplicas(usize),
    /// Answer a wait with the acknowledgement counts, or with `None` if the node has become a replica.
    Answer {
        who: u64,
        acknowledged: Option<Acknowledged>,
    },
    /// Report that the demotion begun by [`Event::Demoted`] is complete: the replication stream contains all of this
    /// node's own writes.
    Demoted,
    /// Pause client writes until [`Action::ResumeWrites`]. The driver responds with [`Event::WritesPaused`].
    PauseWrites,
    ResumeWrites,
    /// Become a replica of the node at this address, and ask it to take over with PSYNC FAILOVER. The driver responds
    /// with [`Event::FailoverAnswered`].
    FollowTarget {
        host: String,
        port: u16,
    },
    /// Become a primary again, and only then resume writes, so that paused writes do not run on a replica.
    RevertToPrimary,
    /// Become a primary, because this node's primary sent PSYNC FAILOVER. The driver responds with [`Event::Promoted`].
    PromoteSelf,
    /// Report the replication offset of the snapshot that is being saved to a file.
    SavedAt {
        offset: u64,
    },
    /// Report that a full sync has ended, so that a postponed save may start.
    MaySave,
}

/// The settings that the state machine uses.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub backlog_bytes: u64,
    /// `repl-backlog-ttl` in seconds. A value of 0 keeps the backlog forever.
    pub backlog_ttl_s: u64,
    /// Whether the stream is kept beyond the backlog for absent replicas, and for how long. 0 sets no time limit.
    pub backlog_grows: bool,
    pub reservation_ttl_s: u64,
    /// `repl-repair`.
    pub repairs: bool,
    pub ping_period_s: u64,
    pub timeout_s: u64,
    /// `repl-compression`.
    pub compresses: bool,
    pub diskless: bool,
    pub diskless_delay_s: u64,
    /// Whether the delay is only an upper bound.
    pub may_sync_early: bool,
    pub diskless_max_replicas: usize,
    /// `rdb-dialect`, for clients that fetch a snapshot as a file.
    pub file_dialect: Dialect,
    pub min_replicas_max_lag_s: u64,
    pub output_limit: OutputLimit,
}

impl Default for Settings {
    /// Redis's defaults.
    fn default() -> Settings {
        Settings {
            backlog_bytes: 1 << 20,
            backlog_ttl_s: 3600,
            backlog_grows: false,
            reservation_ttl_s: 3600,
            repairs: false,
            ping_period_s: 10,
            timeout_s: 60,
            compresses: false,
            diskless: true,
            diskless_delay_s: 5,
            may_sync_early: false,
            diskless_max_replicas: 0,
            file_dialect: Dialect::Redis,
            min_replicas_max_lag_s: 10,
            output_limit: OutputLimit { hard_bytes: 256 << 20, soft_bytes: 64 << 20, soft_seconds: 60 },
        }
    }
}
