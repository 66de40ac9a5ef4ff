//! One node or Sentinel, as this Sentinel sees it.

use super::address::Address;
use super::history::History;
use super::info::{Report, Role};
use super::link::LinkId;
use super::restart::Restart;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Primary,
    Replica,
    Sentinel,
}

impl Kind {
    /// The word in replies and events, which clients match on.
    pub fn name(self) -> &'static str {
        match self {
            Kind::Primary => "master",
            Kind::Replica => "slave",
            Kind::Sentinel => "sentinel",
        }
    }
}

/// How far a replica is on its way to a new primary.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Moving {
    #[default]
    No,
    Sent {
        at_ms: u64,
    },
    Synchronising,
    Done,
}

/// What another Sentinel thinks of the primary.
#[derive(Clone, Debug, Default)]
pub struct Opinion {
    pub is_down: bool,
    pub said_ms: u64,
    /// When it was asked last; the answer may be on its way.
    pub asked_ms: Option<u64>,
    /// Whom it has voted for, in which epoch.
    pub leader: Option<String>,
    pub leader_epoch: u64,
}

pub struct Instance {
    pub kind: Kind,
    pub name: String,
    pub address: Address,
    pub run_id: Option<String>,
    pub link: LinkId,
    /// Down as this Sentinel sees it, since then.
    pub down_since: Option<u64>,
    /// When that has last begun.
    pub last_down_ms: Option<u64>,
    /// When it was last told who the primary is.
    pub told_ms: Option<u64>,

    // Of a node
    /// When INFO was last asked for, and got.
    pub info_asked_ms: Option<u64>,
    pub info_ms: Option<u64>,
    pub info: String,
    pub report: Report,
    /// The number of the INFO command that `report` answers.
    pub report_number: u64,
    /// The last known `replica-priority`. INFO shows it only while the node is a replica.
    pub priority: Option<u64>,
    /// The last reported history. After an empty restart it is that of the lost data.
    pub history: Option<History>,
    pub restart: Restart,
    pub role: Role,
    pub role_since: u64,
    /// Since when it has followed whom it follows.
    pub follows_since: u64,
    /// It is not what it should be: when to look again, and to put it right if nobody else has.
    pub put_right_ms: Option<u64>,
    /// The process was started anew.
    pub rebooted_ms: Option<u64>,
    /// It is to be the primary, or is already.
    pub is_promoted: bool,
    pub moving: Moving,

    // Of a Sentinel
    pub hello_ms: u64,
    pub opinion: Opinion,
}

impl Instance {
    pub fn new(kind: Kind, name: String, address: Address, link: LinkId, now_ms: u64) -> Instance {
        Instance {
            kind,
            name,
            address,
            run_id: None,
            link,
            down_since: None,
            last_down_ms: None,
            told_ms: None,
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
            follows_since: now_ms,
            put_right_ms: None,
            rebooted_ms: None,
            is_promoted: false,
            moving: Moving::No,
            hello_ms: now_ms,
            opinion: Opinion { said_ms: now_ms, ..Opinion::default() },
        }
    }

    /// Whether it has not been down for so long.
    pub fn was_up_for(&self, ms: u64, now_ms: u64) -> bool {
        self.last_down_ms.is_none_or(|at| now_ms.saturating_sub(at) > ms)
    }

    /// The node takes another place in its group.
    pub fn becomes(&mut self, kind: Kind, name: String) {
        self.kind = kind;
        self.name = name;
        self.is_promoted = false;
        self.moving = Moving::No;
        self.down_since = None;
        self.last_down_ms = None;
        self.told_ms = None;
        self.rebooted_ms = None;
        self.put_right_ms = None;
    }
}
