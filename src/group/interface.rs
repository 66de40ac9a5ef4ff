//! What the state machine and its driver exchange, apart from messages and the state file.
//!
//! Both directions are levels, not events: the driver describes the [`Data`] plane, and makes it follow the [`Orders`].

use super::Trouble;
use super::commit::Commits;
use super::position::History;
use super::record::MemberId;
use crate::config::PrimaryAddress;

/// The directives that the state machine uses.
#[derive(Clone, Debug, Default)]
pub(crate) struct Settings {
    pub name: String,
    /// The addresses of the `group` directive.
    pub listed: Vec<String>,
    pub timeout_ms: u64,
    pub stall_timeout_ms: u64,
    /// The result of [`digest_directives`](super::digest_directives).
    pub digests: String,
    /// The number of replicas without which a primary refuses writes.
    pub min_replicas: usize,
    pub replicates_users: bool,
    pub is_async: bool,
    /// Whether `cluster-enabled` is set.
    pub is_in_cluster: bool,
    pub priority: u64,
    pub sentinel_port: u16,
    /// Whether `appendfsync always` is in effect.
    pub syncs_always: bool,
    /// The primary outside the group that this node copies until the group forms.
    pub import_from: Option<PrimaryAddress>,
    #[cfg(any(test, feature = "omit-rules"))]
    pub omitted: Option<Rule>,
}

impl Settings {
    #[cfg(any(test, feature = "omit-rules"))]
    pub(super) fn omits(&self, rule: Rule) -> bool {
        self.omitted == Some(rule)
    }

    #[cfg(not(any(test, feature = "omit-rules")))]
    pub(super) fn omits(&self, _: Rule) -> bool {
        false
    }
}

/// A rule that a test can take out, to show that its checks notice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rule {
    /// A primary stops once a later epoch exists, and members follow only the latest one.
    Fencing,
    /// A primary that cannot serve gives up its role.
    Resignation,
    /// It does so only after the others have passed a self-check.
    Check,
    /// It waits longer after each failover for the same trouble.
    Backoff,
    /// A replica has caught up only if its lag is small.
    SmallLag,
    /// A primary answers only under a lease.
    Lease,
    /// A primary admits writes only while its uncommitted stream is below a window.
    Window,
    /// A member does not load damaged data files.
    Checksums,
    /// A member whose append-only file ends before its synced position is not intact.
    SyncedBound,
    /// A member with an older copy of its state file rejoins as a new member.
    StateBound,
    /// A member keeps its files if the primary lacks committed writes.
    LostWrites,
    /// A member that may have lost acknowledged writes does not report.
    EmptyRestart,
    /// In a cluster, a group records `Prepared` only in the epoch in which it began the import.
    PreparedEpoch,
    /// In a cluster, a group records `Given` only in the epoch in which it began the export.
    GivenEpoch,
}

#[cfg(any(test, feature = "omit-rules"))]
impl Rule {
    /// Returns the rule that `BASALT_GROUP_OMIT` names.
    pub(crate) fn from_environment() -> Option<Rule> {
        match std::env::var("BASALT_GROUP_OMIT").as_deref() {
            Ok("fencing") => Some(Rule::Fencing),
            Ok("lease") => Some(Rule::Lease),
            Ok("synced-bound") => Some(Rule::SyncedBound),
            Ok("state-bound") => Some(Rule::StateBound),
            Ok("empty-restart") => Some(Rule::EmptyRestart),
            _ => None,
        }
    }
}

/// The role of the data plane.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Duty {
    /// A replica without a primary. Its data does not change. Every change of duty passes through this one.
    #[default]
    Idle,
    /// An ordinary replica of a primary outside the group.
    Import(PrimaryAddress),
    Follow {
        epoch: Epoch,
        address: String,
    },
    Lead(Epoch),
}

/// Names an epoch, also across generations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Epoch {
    pub tag: u64,
    pub number: u64,
}

/// The state of the data plane.
#[derive(Clone, Debug, Default)]
pub(crate) struct Data {
    /// The duty that is in effect. `None` while files are loading or the role is changing.
    pub duty: Option<Duty>,
    /// `None` while files are loading, or the data matches no replication offset.
    pub history: Option<History>,
    /// The offset up to which the append-only file is synced, if there is a complete one.
    pub synced_offset: Option<u64>,
    /// The disk error that keeps the member from taking writes.
    pub error: Option<Trouble>,
    /// When the longest current wait for a shard, a script or the append-only file began, and what it may become.
    pub longest_wait: Option<(u64, Trouble)>,
    /// The Unix time at which the machine's clock was 0.
    pub clock_origin_ms: Option<u64>,
    /// A digest of the users, or 0 if the group replicates them.
    pub users_digest: u16,
    /// On the primary: the number of [`Orders::voters`] with a replication link, also those in a full sync.
    pub member_links: usize,
    /// Whether the link to the primary is up.
    pub is_streaming: bool,
    /// On the primary: the members' acknowledgements.
    pub commits: Commits,
    /// On the primary: the end of the stream, once [`Orders::pauses_writes`] has taken effect.
    pub paused_at: Option<u64>,
}

/// Which data commands clients may use, beyond the rules of the node's role.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Access {
    Open,
    /// A replica that may serve stale reads, in a group that takes no writes.
    NoQuorumForWrites,
    /// The member's data may be incomplete or have an uncommitted tail.
    NotCaughtUp,
    #[default]
    NoQuorum,
}

impl Access {
    /// All values, indexed by their number.
    pub(crate) const ALL: [Access; 4] =
        [Access::Open, Access::NoQuorumForWrites, Access::NotCaughtUp, Access::NoQuorum];
}

/// What the data plane must do. The driver applies it before it sends the messages of the same step.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Orders {
    pub duty: Duty,
    /// Whether a follower may acknowledge, and a primary may commit. False fences the member at once, while its role
    /// changes later.
    pub acknowledges: bool,
    /// Whether only synced writes may be acknowledged.
    pub needs_disk: bool,
    /// The other voters, whose acknowledgements count. Empty with `durability async`.
    pub voters: Vec<MemberId>,
    /// The primary may reveal data that it has read before this time.
    pub lease_until_ms: u64,
    pub pauses_writes: bool,
    /// Whether the primary has resigned in favour of a successor that can take its clients, and has had its lease until then.
    pub has_handed_over: bool,
    /// Whether writers wait for the majority when the uncommitted stream fills the window.
    pub has_window: bool,
    pub access: Access,
}

impl Orders {
    /// Returns by how much the primary's stream may grow beyond `end` before writers wait. There is no such limit once
    /// the primary has lost its quorum or its role, because waiting writes must then resume to be refused.
    pub(crate) fn room(&self, commits: &Commits, end: u64, window: u64) -> Option<u64> {
        (self.has_window && self.access == Access::Open).then(|| window.saturating_sub(commits.uncommitted(end)))
    }

    /// Returns the offset that the member may acknowledge, given the end of its stream and of its synced file.
    #[inline]
    pub(crate) fn acknowledgeable(&self, offset: u64, synced_offset: Option<u64>) -> Option<u64> {
        let offset = if self.needs_disk { offset.min(synced_offset?) } else { offset };
        self.acknowledges.then_some(offset)
    }
}
