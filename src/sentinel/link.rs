//! The link to one instance: its two connections, their pending requests, and the instance's health.
//!
//! A Sentinel that monitors several of the same groups is one instance, with one link that the groups share.

use std::collections::VecDeque;

use super::address::Address;
use super::planned::HandOver;

pub(crate) type LinkId = u64;

/// One of a link's two connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum ConnectionKind {
    Commands,
    /// Subscribed to hello messages. Only links to nodes have this connection.
    Hellos,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum State {
    #[default]
    Down,
    Connecting {
        since_ms: u64,
    },
    Up {
        since_ms: u64,
    },
}

/// A request that is awaiting its reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Pending {
    /// The reply is ignored. Later INFO replies show whether the command worked.
    Ignored,
    Ping,
    Info {
        number: u64,
    },
    /// CONFIG GET of `replica-priority`.
    Priority,
    Hello {
        sent_ms: u64,
    },
    /// GET-MASTER-ADDR-BY-NAME, which shows whether a candidate monitors the group.
    CandidateGroup,
    /// SENTINEL MYID.
    CandidateId,
    /// SENTINEL MASTER, sent to another Sentinel.
    Configuration {
        group: String,
        sentinel: String,
    },
    /// IS-MASTER-DOWN-BY-ADDR. `election` is the epoch in which it asks for a vote, if it does.
    Opinion {
        group: String,
        sentinel: String,
        election: Option<u64>,
    },
    /// IS-MASTER-DOWN-BY-ADDR in an election that keeps the primary.
    CorrectionVote {
        group: String,
        sentinel: String,
    },
    /// SENTINEL MASTER in an election that keeps the primary.
    PeerState {
        group: String,
        sentinel: String,
        epoch: u64,
    },
    /// A step of a planned failover.
    HandOver {
        group: String,
        epoch: u64,
        step: HandOver,
    },
}

/// The instance that a link belongs to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Owner {
    Primary {
        group: String,
    },
    Replica {
        group: String,
        name: String,
    },
    /// Another Sentinel. Its entry in each group is found by run ID.
    Sentinel {
        run_id: String,
    },
    /// An address at which a Sentinel of the group may be listening. It is dialled once.
    Candidate {
        group: String,
        since_ms: u64,
    },
}

/// Maximum pending requests on a link, per group that uses it. Beyond this, periodic requests are skipped.
const MAX_PENDING: usize = 100;

pub(crate) struct Link {
    pub owner: Owner,
    pub address: Address,
    /// The number of monitored groups (a primary with its replicas) that share the link.
    pub users: usize,
    pub commands: State,
    pub hellos: State,
    pub pending: VecDeque<Pending>,
    /// The local address of the connection, at which others can reach this Sentinel.
    pub own_ip: Option<String>,
    /// The time since which the instance has been unresponsive. This is the time of the first ping without a valid
    /// reply, or of the loss of the connection.
    pub silent_since: Option<u64>,
    /// The time since which connections have been refused. A refusal means that the host is up but the process is gone.
    pub refused_since: Option<u64>,
    pub pinged_ms: Option<u64>,
    /// Time of the last reply to a ping. `good_ms` is the time of the last valid one.
    pub answered_ms: u64,
    pub good_ms: u64,
    /// Round-trip time of the last ping.
    pub round_trip_ms: u64,
    /// The time at which a hello message from any Sentinel last arrived on this link.
    pub last_hello_ms: u64,
    /// Handshake replies still expected before hello messages can arrive. The last is the reply to SUBSCRIBE.
    pub handshake_replies: usize,
    /// Time of the next connection attempt. `failures` counts consecutive attempts that failed or got no reply.
    pub retry_ms: u64,
    pub failures: u32,
    /// Whether the command connection was opened to the host name's last known address, without a DNS lookup.
    pub uses_last_address: bool,
    /// The number of consecutive INFO replies in which the primary listed another replica whose host name resolves to
    /// this link's address.
    pub collisions: u32,
    /// Whether an instance that uses this link is marked subjectively down (SDOWN).
    pub seems_down: bool,
    /// SCRIPT KILL or FUNCTION KILL was sent to the busy node.
    pub killed_script: bool,
    /// The last answer to a ping was BUSY.
    pub is_busy: bool,
    /// When a hello message was last blocked because the node pauses writes.
    pub hello_held_ms: Option<u64>,
    /// The peer is known to be a Basalt Sentinel.
    pub is_basalt: bool,
}

impl Link {
    pub(crate) fn new(owner: Owner, address: Address, now_ms: u64) -> Link {
        Link {
            owner,
            address,
            users: 1,
            commands: State::Down,
            hellos: State::Down,
            pending: VecDeque::new(),
            own_ip: None,
            // An instance that never connects counts as silent from the start.
            silent_since: Some(now_ms),
            refused_since: None,
            pinged_ms: None,
            answered_ms: now_ms,
            good_ms: now_ms,
            round_trip_ms: 0,
            last_hello_ms: now_ms,
            handshake_replies: 0,
            retry_ms: now_ms,
            failures: 0,
            uses_last_address: false,
            collisions: 0,
            seems_down: false,
            killed_script: false,
            is_busy: false,
            hello_held_ms: None,
            is_basalt: false,
        }
    }

    pub(crate) fn state(&mut self, line: ConnectionKind) -> &mut State {
        match line {
            ConnectionKind::Commands => &mut self.commands,
            ConnectionKind::Hellos => &mut self.hellos,
        }
    }

    /// Whether commands can be sent.
    pub(crate) fn is_up(&self) -> bool {
        matches!(self.commands, State::Up { .. })
    }

    /// Returns when the command connection was established.
    pub(crate) fn up_since(&self) -> Option<u64> {
        match self.commands {
            State::Up { since_ms } => Some(since_ms),
            State::Down | State::Connecting { .. } => None,
        }
    }

    /// Returns whether any connection that this link needs is not established.
    pub(crate) fn is_disconnected(&self) -> bool {
        let is_subscribed = matches!(self.hellos, State::Up { .. }) || matches!(self.owner, Owner::Sentinel { .. });
        !(self.is_up() && is_subscribed)
    }

    /// Returns whether the link is up and has room for a non-urgent request.
    pub(crate) fn has_room(&self) -> bool {
        self.is_up() && self.pending.len() < MAX_PENDING * self.users
    }
}
