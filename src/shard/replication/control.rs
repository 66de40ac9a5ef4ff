//! What shards ask of the replication executor, and what they tell it beside the log and snapshots.
//!
//! Whoever asks gets an [`Answer`] to be sent to; the replication executor may keep it until it knows.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use crate::cluster::{Publication, Viewer};
use crate::commands::Error;
use crate::commands::replication::FailoverRequest;
use crate::config::{Config, PrimaryAddress};
use crate::observe::replication::Status;
use crate::resp::{Out, OwnedArgs, Proto};
use crate::runtime::Links;
use crate::shard::Message;
use crate::shard::fanout::Answer;
use crate::shard::slot_moves::Hindrance;
use crate::slots::{SlotMap, SlotSet};
use crate::transaction::waiters::Waiter;

/// From when on a WAIT counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitFor {
    /// The client has written nothing.
    Nothing,
    /// All batches below this number.
    Number(u64),
}

/// Where what was written has to be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    Memory,
    /// `local`: also on that of this node.
    Disk {
        local: bool,
    },
}

/// Who has what was written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Acknowledged {
    pub replicas: usize,
    /// The append-only file of this node has it on disk.
    pub local: bool,
    /// That file was waited for, and has been turned off.
    pub file_is_gone: bool,
}

/// What is to be saved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SaveOrder {
    /// A snapshot. `schedules`: it may begin later.
    Save { schedules: bool },
    /// The append-only file anew.
    Rewrite,
}

/// How the process is to end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Shutdown {
    /// Whether a snapshot is saved; `None`: if `save` has any points.
    pub saves: Option<bool>,
    /// Replicas are not waited for.
    pub now: bool,
    /// Also if saving fails.
    pub force: bool,
    /// A primary in a cluster first hands its slots to a replica.
    pub fails_over: bool,
}

/// A CLUSTER or DEBUG command on its way to the cluster's state machine; see [`crate::cluster::Request`].
pub struct ClusterCommand {
    pub name: &'static str,
    pub args: OwnedArgs,
    pub proto: Proto,
    pub viewer: Viewer,
    pub has_keys: bool,
    pub from_primary: bool,
    /// Its client holds locks that a change of role would wait for, so the reply cannot wait for that.
    pub holds_locks: bool,
}

/// What concerns the cluster.
pub enum ClusterControl {
    /// Answered when its effect is on disk and all cores go by it.
    Command { command: Box<ClusterCommand>, answer: Answer<Result<Out, Error>> },
    /// Answered when all cores go by the effect of the sender's earlier commands.
    AwaitTopology(Answer<()>),
    /// The sender goes by the topology that it was sent.
    TopologyTaken,
    /// The slots in which the sender has keys.
    UsedSlots(SlotSet),
    /// DEBUG SLEEP: the bus stands still like the rest of the node.
    Sleep(Duration),
    /// What clients of the sender have published, for the other nodes.
    Publish(Vec<Publication>),
}

pub enum Control {
    /// Only in cluster mode.
    Cluster(ClusterControl),
    /// What concerns atomic slot migration.
    Migration(crate::shard::migration::Report),
    /// What INFO and others tell of replication.
    Status(Answer<Status>),
    /// CONFIG RESETSTAT.
    ResetFigures(Answer<()>),
    /// The configuration has changed.
    Configure { config: Arc<Config>, answer: Answer<()> },
    /// Closes the links with these client IDs, and tells how many there were.
    Kill { clients: Vec<u64>, answer: Answer<usize> },
    /// SHUTDOWN. Answered only if nothing comes of it.
    ShutDown { how: Shutdown, answer: Answer<bool> },
    /// SHUTDOWN ABORT: whether there was one.
    AbortShutdown(Answer<bool>),

    /// To a Sentinel: a command that it executes, and the reply.
    Sentinel { args: OwnedArgs, proto: Proto, answer: Answer<Result<Out, Error>> },

    /// BGSAVE and BGREWRITEAOF: what is answered when they have begun, or will.
    Save { order: SaveOrder, answer: Answer<Result<&'static str, Error>> },
    /// SAVE, and with `reloads` DEBUG RELOAD: answered when it is done.
    SaveNow { reloads: bool, answer: Answer<Result<(), Error>> },

    /// FLUSHALL has run, which made `changes` the node's count. Answered when `dump.rdb` cannot bring the keys back.
    Emptied { changes: u64, answer: Answer<Result<(), Error>> },
    /// Answered when the append-only file has the batches below `number` on disk.
    SyncLog { number: u64, answer: Answer<Result<(), Error>> },
    /// An append-only file is to be begun in `dir`: the error for the operator if that is impossible.
    MayLog { dir: PathBuf, answer: Answer<Result<(), String>> },

    /// WAIT and WAITAOF: a client is told when so many have what was written, or how many had it when its time was over.
    Wait { who: Waiter, replicas: usize, place: Durability, target: WaitFor, timeout_ms: u64 },
    /// That client no longer waits.
    WaitOver(u64),
    /// How many replicas have what was written; `None` on a replica.
    CountAcknowledged { target: WaitFor, answer: Answer<Option<Acknowledged>> },

    /// FAILOVER, or FAILOVER ABORT without a request. The error reply where it cannot be.
    FailOver { request: Option<FailoverRequest>, answer: Answer<Result<(), &'static str>> },
    /// The node is to follow somebody else, or nobody. When the link before has ended and everything of it is applied, whether there is a backlog; `None` if
    /// that is no change.
    BeginRoleChange { target: Option<PrimaryAddress>, answer: Answer<Option<bool>> },
    /// All cores have taken the new role; `number` is that of the first batch behind it.
    TakeRole { target: Option<PrimaryAddress>, number: u64, answer: Answer<()> },
    /// Other changes may begin.
    EndRoleChange(Answer<()>),
    /// The change of role that a failover or the cluster has asked for is done.
    RoleChanged,
    /// All cores stood still for a moment; `number` is that of the first batch behind it.
    BarrierPassed { number: u64 },

    /// The primary's stream is to rest, as slots are to change their core; what keeps them from it.
    RestStream(Answer<Option<Hindrance>>),
    /// All shards go by this map now.
    SlotsMoved { slots: SlotMap, answer: Answer<()> },
    /// The node has more shards, which have no slots in this map. `cpus`: where the replication executor is to run, if executors are pinned.
    AddShards { links: Links<Message>, slots: SlotMap, cpus: Option<Vec<usize>>, answer: Answer<()> },
    /// The stream may go on. Answered when shards have what had come of it by now.
    ResumeStream(Answer<()>),

    /// Clients of a shard want to read, and part of the primary's stream may be on its way.
    LateReads { shard: usize },
    /// The virtual client has run what it was given.
    Applied,
    /// A command of the primary's stream has failed.
    ApplyFailed { command: String, error: Vec<u8> },
    /// A core could not go on with its part of a snapshot.
    SnapshotFailed { id: u64, error: String },
    /// The answer to `Order::LookForSentinels`.
    SentinelsFound(bool),
    /// How many keys a shard has that a snapshot of the primary is to replace, and about how many have expired.
    KeysCounted { id: u64, keys: usize, expired: usize },
    /// A part of the primary's snapshot is loaded, or could not be.
    ParcelLoaded { id: u64, bytes: usize, result: Result<(), String> },
}
