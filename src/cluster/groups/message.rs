//! The messages between the nodes of a cluster of groups. Each is one line, in the text form of `group/wire.rs`.

use std::sync::Arc;

use crate::group::wire::{Text, Wire, wire_enum, wire_struct};
use crate::group::{Assignment, Generation, GroupId, MemberOutline};

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Message {
    /// The ID of the sender's cluster, or 0.
    pub(super) cluster: u64,
    pub(super) from: String,
    pub(super) body: Body,
}

wire_struct!(Message { cluster, from, body });

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Body {
    /// `digest` covers the sender's directory. A serving primary adds the replication offsets of its members.
    Heartbeat {
        group: GroupId,
        digest: u64,
        offsets: Option<Vec<u64>>,
    },
    Summary {
        summary: Arc<Summary>,
    },
    /// Asks for the summaries that are later than these.
    Have {
        stamps: Vec<Stamp>,
        is_reply: bool,
    },
    /// Asks whether a group may join the recipient's cluster.
    Apply {
        group: GroupId,
        name: String,
        /// The address that the operator has named. The verdict repeats it.
        contact: String,
    },
    Verdict {
        contact: String,
        refusal: Option<Text>,
    },
    /// Asks the own primary to hand over to the sender.
    HandOver {
        epoch: u64,
    },
}

wire_enum!(Body {
    "heartbeat" => Heartbeat { group, digest, offsets },
    "summary" => Summary { summary },
    "have" => Have { stamps, is_reply },
    "apply" => Apply { group, name, contact },
    "verdict" => Verdict { contact, refusal },
    "hand-over" => HandOver { epoch },
});

impl Message {
    /// Whether the message opens a join. Its recipient's address then comes from an operator, and may be an alias.
    pub(crate) fn is_application(&self) -> bool {
        matches!(self.body, Body::Apply { .. })
    }

    /// Returns the message as a line, with its line end.
    pub(crate) fn encode(&self) -> String {
        let mut line = String::new();
        self.write(&mut line);
        line + "\n"
    }

    pub(crate) fn decode(line: &str) -> Option<Message> {
        Message::read(&mut line.split_ascii_whitespace())
    }
}

/// Orders the summaries of one group. An epoch has one primary, which numbers its summaries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Stamp {
    pub generation: Generation,
    pub epoch: u64,
    pub number: u64,
}

wire_struct!(Stamp { generation, epoch, number });

/// A primary's description of its group. The assignment is a committed one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Summary {
    pub stamp: Stamp,
    pub name: String,
    pub primary: String,
    pub members: Vec<MemberOutline>,
    pub assignment: Arc<Assignment>,
}

wire_struct!(Summary { stamp, name, primary, members, assignment });

impl Summary {
    pub(super) fn group(&self) -> GroupId {
        self.stamp.generation.group
    }

    pub(super) fn addresses(&self) -> impl Iterator<Item = &String> {
        self.members.iter().map(|member| &member.address)
    }
}
