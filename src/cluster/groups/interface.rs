//! What the state machine and its driver exchange, apart from messages.
//!
//! The outputs are levels. After each step the driver gives the shards the [`Routing`], starts a [`Chore`] whose ticket
//! is new, and keeps one copy running for the [`CopyOrder`].

use std::collections::BTreeMap;

use crate::group::wire::Text;
use crate::group::{GroupId, Transfer};
use crate::slots::Ranges;

#[derive(Clone, Debug, Default)]
pub(crate) struct Settings {
    /// The name of the own group.
    pub name: String,
    /// The result of [`encode_profile`](super::encode_profile).
    pub profile: Text,
    /// How long a source keeps its slots closed for a target that has not prepared.
    pub pause_timeout_ms: u64,
    pub shares_users: bool,
    /// Whether [`Operation::Replace`] needs no operator.
    pub replaces_lost: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Routing {
    /// The slots that clients should send to each group.
    pub owners: BTreeMap<GroupId, Ranges>,
    /// The address of the own group's current or last primary.
    pub primary: String,
    /// Whether the own group cannot serve its slots.
    pub is_group_down: bool,
    /// The address of [`GroupRouting::fallback`](crate::slots::GroupRouting::fallback).
    pub fallback: Option<String>,
    /// New commands on these slots wait.
    pub held: Ranges,
    /// No command may begin on these slots. While there are any, none may flush a database either.
    pub closed: Ranges,
    /// The keys of these slots are not listed, expired or evicted.
    pub hidden: Ranges,
}

/// Work for the shards. Each chore begins once they all have the current [`Routing`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Chore {
    /// Wait for the commands that are running.
    Drain,
    /// Drain, and wait until the group has committed all writes so far.
    Commit,
    /// Commit, and report at least one of these slots that has keys, if there is one.
    Inspect(Ranges),
    /// Delete the keys of these slots once no copy is running, and commit.
    Purge(Ranges),
}

/// The transfer whose keys this primary copies, or has copied.
#[derive(Clone, Debug)]
pub(crate) struct CopyOrder {
    pub transfer: Transfer,
    /// The other group's name, and the address of its primary.
    pub peer_name: String,
    pub peer_address: String,
    /// Whether the source should connect now, or the target may accept that connection.
    pub may_start: bool,
    /// Whether the source has closed the slots and committed their last write, so that it can finish the copy.
    pub may_finish: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum CopyProgress {
    #[default]
    NotStarted,
    Running,
    /// On the source: the copy needs the writes to stop, usually because the target lacks only the latest ones.
    CaughtUp,
    /// The source has sent everything, or the target has run everything.
    Complete,
    Failed(String),
}

/// An operator's request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    /// Starts a cluster in which this group has all slots.
    Create,
    /// Enters the cluster of the node at `contact`, without slots.
    Join {
        contact: String,
        keeps_keys: bool,
    },
    /// Takes the place that a cluster keeps for a group with this name and these addresses.
    Replace,
    Leave,
    Move {
        target: String,
        slots: Ranges,
        keeps_keys: bool,
    },
    Cancel,
    /// Gives up a group that is lost. This group takes its slots.
    Forget {
        name: String,
        /// The groups whose agreement is not needed, because they are lost too.
        also_lost: Vec<String>,
        is_forced: bool,
    },
    /// Asks the primary to hand over to this replica.
    FailOver,
}
