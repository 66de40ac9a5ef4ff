//! Requests and reports from shards to the control executor, other than log batches and snapshot chunks.
//!
//! A request carries an [`Answer`] handle, which the control executor may keep until it has the result.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::cluster::{Publication, Viewer};
use crate::commands::replication::FailoverRequest;
use crate::commands::{Error, Outcome};
use crate::config::{Config, KeyspaceEvents, PrimaryAddress};
use crate::group::Change;
use crate::group::catalog::{Document, Receipt, UserName, Version};
use crate::journal::log::LogBatch;
use crate::keyspace::DataDigest;
use crate::observe::replication::Status;
use crate::observe::verification::Verification;
use crate::resp::{Out, OwnedArgs, Proto};
use crate::runtime::Links;
use crate::shard::Message;
use crate::shard::loading::Parcel;
use crate::shard::mesh::tasks::Answer;
use crate::shard::rebalance::slot_moves::Obstacle;
use crate::slots::{SlotMap, SlotSet};
use crate::transaction::waiters::Waiter;

/// The writes that a WAIT waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WaitFor {
    /// The client has written nothing.
    Nothing,
    /// All write-log batches below this number.
    Number(u64),
}

/// Where the writes must be stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Durability {
    Memory,
    /// The writes must be on the replicas' disks. If `local` is true, they must also be on this node's disk.
    Disk {
        local: bool,
    },
}

/// Which nodes have acknowledged the writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Acknowledged {
    pub replicas: usize,
    /// Whether the writes have been fsynced to this node's append-only file.
    pub local: bool,
    /// Whether the append-only file was turned off during the wait.
    pub file_is_gone: bool,
}

/// What to save.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SaveOrder {
    /// A snapshot.
    Save(SaveStart),
    /// BGSAVE CANCEL.
    Cancel,
    /// A rewrite of the append-only file.
    Rewrite(SaveStart),
}

/// When a background save or rewrite starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SaveStart {
    /// Now, or else the command fails.
    Now,
    /// Now, or else it is scheduled.
    Soon,
    /// It is only scheduled, because the client cannot wait for the cut.
    Later,
}

/// The options of SHUTDOWN.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Shutdown {
    /// Whether to save a snapshot. If `None`, a snapshot is saved if the `save` directive has any save points.
    pub saves: Option<bool>,
    /// Do not wait for replicas.
    pub now: bool,
    /// Exit even if saving fails.
    pub force: bool,
    /// A primary that has slots in a cluster refuses to exit, unless `force` is set.
    pub safe: bool,
    /// A primary in a cluster first hands its slots to a replica.
    pub fails_over: bool,
}

/// A CLUSTER or DEBUG command on its way to the cluster's state machine; see [`crate::cluster::Request`].
pub(crate) struct ClusterCommand {
    pub name: &'static str,
    pub args: OwnedArgs,
    pub proto: Proto,
    pub viewer: Viewer,
    pub has_keys: bool,
    pub from_primary: bool,
    /// Whether the command's client holds locks that a role change would wait for. If so, delaying the reply until the
    /// role has changed would deadlock.
    pub holds_locks: bool,
}

/// Cluster requests and reports.
pub(crate) enum ClusterControl {
    /// Executes a cluster command. Answered when the command's effect is on disk and all shards have applied it.
    Command { command: Box<ClusterCommand>, answer: Answer<Result<Out, Error>> },
    /// Answered when all shards have applied the effect of the sender's earlier commands.
    AwaitTopology(Answer<()>),
    /// The sender has applied the topology that it was sent.
    TopologyApplied,
    /// The slots in which the sender has keys.
    UsedSlots(SlotSet),
    /// Messages published by the sender's clients, for the other nodes.
    Publish(Vec<Publication>),
}

/// An operator's request to the group.
pub(crate) enum GroupRequest {
    Change(Change),
    /// FAILOVER, or FAILOVER ABORT if `None`.
    FailOver(Option<FailoverRequest>),
    Form,
    Recover {
        is_forced: bool,
    },
}

/// A request about the users, scripts and keyspace events that a group replicates.
pub(crate) enum CatalogRequest {
    /// Changes users. `needs_logins` means that a member may no longer be able to log in as one of them.
    SetUsers { edit: UsersEdit, needs_logins: bool, answer: Answer<Result<Receipt, Error>> },
    /// Answered when the other members have the change.
    Confirm { receipt: Receipt, answer: Answer<Outcome> },
    /// SCRIPT LOAD, or SCRIPT FLUSH if `loaded` is `None`. Answered when a majority has the change.
    ChangeScripts { loaded: Option<Vec<u8>>, answer: Answer<Outcome> },
    /// Reports a CONFIG SET of `notify-keyspace-events`. On a primary, answered when the members that are up have it.
    ChangeEvents { events: KeyspaceEvents, answer: Answer<()> },
    /// Follows `Order::AdoptEvents`. Answered with `None` if the value has a letter that this version does not know.
    TakeEvents(Answer<Option<KeyspaceEvents>>),
    /// Answered with the logins and the users, which the shards must then apply.
    Read(Answer<Adoption>),
    /// The answer to `Order::AdoptUsers`.
    Adopted { logins: Version, users: Version },
    /// The answer to `Order::MergeUsers`, or without a receipt to `Order::AddLibraries`.
    Merged(Result<Option<Receipt>, Error>),
}

pub(crate) struct Adoption {
    pub logins: Document,
    /// The version of the users.
    pub version: Version,
    /// All users if `is_whole`, or else the amendments since the last adoption.
    pub list: Vec<u8>,
    pub is_whole: bool,
}

pub(crate) enum UsersEdit {
    /// The users that a command sets, and the names of those that it sets or deletes.
    Command { list: Vec<u8>, names: Vec<UserName> },
    /// The merge that `Order::MergeUsers` has announced.
    Merge,
}

pub(crate) type NamesAnswer = Answer<Option<Arc<[Bytes]>>>;

pub(crate) enum ControlRequest {
    /// Only in a group.
    Catalog(CatalogRequest),
    /// Only in a group. The error is the reply.
    Group { request: GroupRequest, answer: Answer<Result<(), String>> },
    /// DEBUG SLEEP in a cluster or a group: the links to the other nodes stall like the rest of the node.
    Sleep(Duration),
    /// Only in cluster mode.
    Cluster(ClusterControl),
    /// A report about an atomic slot migration.
    Migration(crate::shard::migration::Report),
    /// Requests the replication status, for INFO and similar commands.
    Status(Answer<Status>),
    /// CONFIG RESETSTAT.
    ResetStats(Answer<()>),
    /// The configuration has changed.
    Configure { config: Arc<Config>, answer: Answer<()> },
    /// Closes the replication links with these client IDs, and answers with the number closed.
    Kill { clients: Vec<u64>, answer: Answer<usize> },
    /// SHUTDOWN. Answered only if the shutdown does not happen.
    ShutDown { how: Shutdown, answer: Answer<bool> },
    /// SHUTDOWN ABORT. Answers whether a shutdown was in progress.
    AbortShutdown(Answer<bool>),

    /// In Sentinel mode: a command to execute, answered with its reply.
    Sentinel { args: OwnedArgs, proto: Proto, answer: Answer<Result<Out, Error>> },

    /// BGSAVE or BGREWRITEAOF. Answered with the status reply once the save has started or is scheduled.
    Save { order: SaveOrder, answer: Answer<Result<&'static str, Error>> },
    /// SAVE or, if `reloads` is true, DEBUG RELOAD. Answered on completion.
    SaveNow { reloads: bool, answer: Answer<Result<(), Error>> },

    /// Reports that FLUSHALL has run, and that the node's change counter is now `changes`. Answered once a restart
    /// could not restore the flushed keys from `dump.rdb`.
    FlushedAll { changes: u64, answer: Answer<Result<(), Error>> },
    /// Answered when the append-only file has the write-log batches below `number` on disk.
    SyncLog { number: u64, answer: Answer<Result<(), Error>> },
    /// Checks that an append-only file can be created in `dir`. The error text is meant for the operator.
    MayLog { dir: PathBuf, answer: Answer<Result<(), String>> },

    /// WAIT or WAITAOF. The client is notified when `replicas` replicas have the writes, or at the timeout with the
    /// count so far.
    Wait { who: Waiter, replicas: usize, place: Durability, target: WaitFor, timeout_ms: u64 },
    /// The client of the WAIT with this number has stopped waiting.
    WaitOver(u64),
    /// Counts the replicas that have the writes. Answers `None` on a replica.
    CountAcknowledged { place: Durability, target: WaitFor, answer: Answer<Option<Acknowledged>> },

    /// FAILOVER, or FAILOVER ABORT if `request` is `None`. Answered with the error reply if it is refused.
    FailOver { request: Option<FailoverRequest>, answer: Answer<Result<(), &'static str>> },
    /// Begins a role change: to a replica of `target`, or to a primary if `target` is `None`. The answer comes once the
    /// link to the old primary has ended and its stream has been applied. It says whether there is a replication
    /// backlog, or is `None` if the role does not change.
    BeginRoleChange { target: Option<PrimaryAddress>, answer: Answer<Option<bool>> },
    /// All shards have taken the new role. `number` is that of the first write-log batch after the change.
    TakeRole { target: Option<PrimaryAddress>, number: u64, answer: Answer<()> },
    /// Allows the next role change to begin.
    EndRoleChange(Answer<()>),
    /// The role change that a failover or the cluster requested is done.
    RoleChanged,
    /// All shards have passed the barrier. `number` is that of the first write-log batch after it.
    BarrierPassed { number: u64 },

    /// Pauses the primary's stream so that slots can move between shards. Answers with the obstacle, if there is one.
    PauseStream(Answer<Option<Obstacle>>),
    /// All shards use this slot map.
    SlotsMoved { slots: SlotMap, answer: Answer<()> },
    /// The node has new shards, which own no slots in this map. `cpus` is the control executor's new affinity, if
    /// executors are pinned.
    AddShards { links: Links<Message>, slots: SlotMap, cpus: Option<Vec<usize>>, answer: Answer<()> },
    /// Resumes the primary's stream. Answered when everything received so far has been passed to the shards.
    ResumeStream(Answer<()>),

    /// Clients of this shard have reads waiting, because part of the primary's stream may not have reached the shard
    /// yet. Answered with `Order::ReleaseLateReads`.
    LateReads { shard: usize },
    /// The virtual client, which applies the primary's cross-shard commands, has run all that it was sent.
    Applied,
    /// A wave that the control executor awaits is applied.
    WaveApplied,
    /// A shard has finished its work on some of the primary's frames.
    LotPrepared,
    /// The answer to `Order::Confirm`.
    Confirmed,
    /// A command from the primary's stream has failed.
    ApplyFailed { command: String, error: Vec<u8> },
    /// A shard could not continue its part of a snapshot.
    SnapshotFailed { id: u64, error: String },
    /// The changes in one step of a repair, or `None` if they are too large. Answered with whether more are wanted.
    LogRepair { id: u64, commands: Option<Vec<LogBatch>>, answer: Answer<bool> },
    /// Asks for the blocks of names that `BarrierWork::CopyKeys` needs. `None` means that the repair has ended.
    RepairNames { id: u64, answer: NamesAnswer },
    /// GROUP VERIFY. The error is the reply.
    Verify { client_id: u64, timeout_ms: u64, answer: Answer<Result<Verification, String>> },
    /// The client of a GROUP VERIFY has left.
    CancelVerify { client_id: u64 },
    /// A shard has finished its part of a digest.
    Digested { id: u64, digest: DataDigest },
    /// The answer to `Order::LookForSentinels`.
    SentinelsFound(bool),
    /// The number of keys on one shard that the primary's snapshot will replace, and an estimate of how many of them
    /// have expired.
    KeysCounted { id: u64, keys: usize, expired: usize },
    /// Records of a frame that implicit tags place on `shard`. This precedes the frame's `ParcelLoaded`, so the load
    /// cannot end without them.
    ForwardParcel { id: u64, shard: usize, parcel: Parcel },
    /// The result of loading a part of the primary's snapshot.
    ParcelLoaded { id: u64, bytes: usize, result: Result<(), String> },
}
