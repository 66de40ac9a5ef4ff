//! A monitored instance: this Sentinel's view of one node or of another Sentinel.

use super::address::Address;
use super::claims::Claim;
use super::history::History;
use super::info::{Report, Role};
use super::link::LinkId;
use super::restart::Restart;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Primary,
    Replica,
    Sentinel,
}

impl Kind {
    /// Returns the name of this kind of instance in replies and events. Clients match on this text.
    pub(super) fn name(self) -> &'static str {
        match self {
            Kind::Primary => "master",
            Kind::Replica => "slave",
            Kind::Sentinel => "sentinel",
        }
    }
}

/// A replica's progress in switching to a new primary.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Reconf {
    #[default]
    No,
    Sent {
        at_ms: u64,
    },
    Synchronising,
    Done,
}

/// Another Sentinel's last answer to IS-MASTER-DOWN-BY-ADDR.
#[derive(Clone, Debug, Default)]
pub(super) struct Opinion {
    pub is_down: bool,
    pub replied_ms: u64,
    /// When the last request was sent. Its reply may still be in flight.
    pub asked_ms: Option<u64>,
    /// The ID of the Sentinel that the other Sentinel voted for in `leader_epoch`.
    pub leader: Option<String>,
    pub leader_epoch: u64,
    /// The epoch in which the answered request asked for a vote, if it did.
    pub election: Option<u64>,
}

pub(super) struct Instance {
    pub kind: Kind,
    pub name: String,
    pub address: Address,
    pub run_id: Option<String>,
    pub link: LinkId,
    /// When this Sentinel marked the instance subjectively down (SDOWN), if it is down.
    pub down_since: Option<u64>,
    /// When the instance was last marked down.
    pub last_down_ms: Option<u64>,
    /// When the instance was last sent a hello message.
    pub hello_sent_ms: Option<u64>,

    // Fields used only for primaries and replicas
    /// When INFO was last requested. `info_ms` is when it was last received.
    pub info_asked_ms: Option<u64>,
    pub info_ms: Option<u64>,
    pub info: String,
    pub report: Report,
    /// The sequence number of the INFO request whose parsed reply is in `report`.
    pub report_number: u64,
    /// The last known `replica-priority`. INFO shows it only while the node is a replica.
    pub priority: Option<u64>,
    /// The last reported replication history. After the node has restarted without its data, this is still the history
    /// of the lost data.
    pub history: Option<History>,
    pub restart: Restart,
    pub role: Role,
    pub role_since: u64,
    /// Whether the node has reported the role of a replica since the group's last change of primary.
    pub was_replica: bool,
    /// When the node last changed its role or its primary.
    pub follows_since: u64,
    /// For a misconfigured node: when to check it again, and reconfigure it unless another Sentinel has done so.
    pub recheck_ms: Option<u64>,
    /// When a restart of the process was detected.
    pub rebooted_ms: Option<u64>,
    /// The node has been chosen for promotion, and may already be the primary.
    pub is_promoted: bool,
    pub reconf: Reconf,

    // Fields used only for Sentinels
    /// When the Sentinel last sent a hello to this Sentinel's port, or 0.
    pub hello_ms: u64,
    pub claim: Option<Claim>,
    pub opinion: Opinion,
}

impl Instance {
    pub(super) fn new(kind: Kind, name: String, address: Address, link: LinkId, now_ms: u64) -> Instance {
        Instance {
            kind,
            name,
            address,
            run_id: None,
            link,
            down_since: None,
            last_down_ms: None,
            hello_sent_ms: None,
            info_asked_ms: None,
            info_ms: None,
            info: String::new(),
            report: Report::default(),
            report_number: 0,
            priority: None,
            history: None,
            restart: Restart::None,
            role: if kind == Kind::Replica { Role::Replica } else { Role::Primary },
            role_since: now_ms,
            was_replica: false,
            follows_since: now_ms,
            recheck_ms: None,
            rebooted_ms: None,
            is_promoted: false,
            reconf: Reconf::No,
            hello_ms: 0,
            claim: None,
            opinion: Opinion { replied_ms: now_ms, ..Opinion::default() },
        }
    }

    /// Returns whether the instance has not been marked down in the last `ms` milliseconds.
    pub(super) fn was_up_for(&self, ms: u64, now_ms: u64) -> bool {
        self.last_down_ms.is_none_or(|at| now_ms.saturating_sub(at) > ms)
    }

    /// Gives the node a new role and name in its group, and resets the state of its previous role.
    pub(super) fn reset_as(&mut self, kind: Kind, name: String) {
        self.kind = kind;
        self.name = name;
        self.is_promoted = false;
        self.reconf = Reconf::No;
        self.down_since = None;
        self.last_down_ms = None;
        self.hello_sent_ms = None;
        self.rebooted_ms = None;
        self.recheck_ms = None;
    }
}
