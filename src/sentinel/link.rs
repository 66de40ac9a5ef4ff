//! The way to one instance: two connections, what is asked on them, and what they tell of its health.
//!
//! Sentinels that watch several groups together are one instance, and share one link.

use std::collections::VecDeque;

use super::address::Address;
use super::planned::HandOver;

pub type LinkId = u64;

/// Which of the connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Line {
    Commands,
    /// Subscribed to the hello messages; of nodes only.
    Hellos,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum State {
    #[default]
    Down,
    Connecting {
        since_ms: u64,
    },
    Up {
        since_ms: u64,
    },
}

/// What a reply that is to come answers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Asked {
    /// Whether it worked is seen by its effect.
    Nothing,
    Ping,
    Info {
        number: u64,
    },
    /// CONFIG GET of `replica-priority`.
    Priority,
    Hello {
        sent_ms: u64,
    },
    /// IS-MASTER-DOWN-BY-ADDR.
    Opinion {
        group: String,
        sentinel: String,
    },
    /// A step of a planned failover.
    HandOver {
        group: String,
        epoch: u64,
        step: HandOver,
    },
}

/// Whose link it is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Owner {
    Primary {
        group: String,
    },
    Replica {
        group: String,
        name: String,
    },
    /// It is found by its run ID in every group.
    Sentinel {
        run_id: String,
    },
}

/// Questions that may be open on one link. Beyond, nothing more is asked.
const MAX_ASKED: usize = 100;

pub struct Link {
    pub owner: Owner,
    pub address: Address,
    /// Groups that use it.
    pub users: usize,
    pub commands: State,
    pub hellos: State,
    pub asked: VecDeque<Asked>,
    /// The own address on it, as others can reach this Sentinel.
    pub own_ip: Option<String>,
    /// Since when it owes a good answer: the first ping that got none, or the loss of the connection.
    pub silent_since: Option<u64>,
    /// Since when connections have been refused: the process is not there, but its machine is.
    pub refused_since: Option<u64>,
    pub pinged_ms: Option<u64>,
    /// The last answer to a ping, and the last that was a good one.
    pub answered_ms: u64,
    pub good_ms: u64,
    /// How long the last answer to a ping took.
    pub round_trip_ms: u64,
    /// The last hello message, whoever's.
    pub heard_ms: u64,
    /// Answers that are to come before messages can: the last one is that to SUBSCRIBE.
    pub greetings: usize,
    /// When to try to connect again, and how many connections in succession were not made or of no use.
    pub retry_ms: u64,
    pub failures: u32,
    /// The line for commands goes to the address that the host name last had, without a lookup.
    pub uses_last_address: bool,
    /// How many reports of the primary in succession have named another replica at the same address.
    pub collisions: u32,
    /// Some instance that it leads to counts as down.
    pub seems_down: bool,
    /// A script that kept the node busy was told to end.
    pub killed_script: bool,
    /// The last answer to a ping was BUSY.
    pub is_busy: bool,
    /// When a hello message was last held up by a node that pauses writes.
    pub hello_held_ms: Option<u64>,
    /// The other Sentinel is known to be Basalt's.
    pub is_basalt: bool,
}

impl Link {
    pub fn new(owner: Owner, address: Address, now_ms: u64) -> Link {
        Link {
            owner,
            address,
            users: 1,
            commands: State::Down,
            hellos: State::Down,
            asked: VecDeque::new(),
            own_ip: None,
            // One that never connects owes an answer from the beginning.
            silent_since: Some(now_ms),
            refused_since: None,
            pinged_ms: None,
            answered_ms: now_ms,
            good_ms: now_ms,
            round_trip_ms: 0,
            heard_ms: now_ms,
            greetings: 0,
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

    pub fn state(&mut self, line: Line) -> &mut State {
        match line {
            Line::Commands => &mut self.commands,
            Line::Hellos => &mut self.hellos,
        }
    }

    /// Whether commands can be sent.
    pub fn is_up(&self) -> bool {
        matches!(self.commands, State::Up { .. })
    }

    /// When the connection for commands was made.
    pub fn up_since(&self) -> Option<u64> {
        match self.commands {
            State::Up { since_ms } => Some(since_ms),
            State::Down | State::Connecting { .. } => None,
        }
    }

    /// Whether one of its connections is missing.
    pub fn is_disconnected(&self) -> bool {
        let hears = matches!(self.hellos, State::Up { .. }) || matches!(self.owner, Owner::Sentinel { .. });
        !(self.is_up() && hears)
    }

    /// Whether something may be asked that can wait.
    pub fn has_room(&self) -> bool {
        self.is_up() && self.asked.len() < MAX_ASKED * self.users
    }
}
