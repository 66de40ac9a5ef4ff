//! The messages between the nodes of a cluster of groups. Each is one line, in the text form of `group/wire.rs`.

use std::sync::Arc;

use crate::group::catalog::{Cursor, Hex};
use crate::group::wire::{Text, Wire, Words, read_unless_ended, wire_enum, wire_struct};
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
    /// Its inventory counts only then.
    Heartbeat {
        group: GroupId,
        digest: u64,
        offsets: Option<Vec<u64>>,
        inventory: Inventory,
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
    /// Asks another group's primary for a part of a document.
    Get {
        wanted: Wanted,
        offset: u64,
        /// How far the sender has merged the users. `offset` counts from there. `None` from releases up to 0.5.0.
        since: Option<Cursor>,
    },
    Part {
        part: Part,
    },
}

wire_enum!(Body {
    "heartbeat" => Heartbeat { group, digest, offsets, inventory },
    "summary" => Summary { summary },
    "have" => Have { stamps, is_reply },
    "apply" => Apply { group, name, contact },
    "verdict" => Verdict { contact, refusal },
    "hand-over" => HandOver { epoch },
    "get" => Get { wanted, offset; since },
    "part" => Part { part },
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

/// What a primary takes from another group's document.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wanted {
    ChangedUsers,
    AllUsers,
    Scripts,
    Libraries,
}

wire_enum!(Wanted { "changes" => ChangedUsers {}, "users" => AllUsers {}, "scripts" => Scripts {}, "libraries" => Libraries {} });

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Part {
    pub wanted: Wanted,
    /// Parts of the same version fit together.
    pub version: (u64, u64),
    pub offset: u64,
    pub is_last: bool,
    pub bytes: Hex,
    /// The end of the users, if the request had a cursor. Parts of one generation fit together whatever their versions.
    pub end: Option<Cursor>,
    /// The request's cursor, from which `offset` counts.
    pub since: Option<Cursor>,
}

impl Wire for Part {
    fn write(&self, out: &mut String) {
        (self.wanted, self.version).write(out);
        (self.offset, self.is_last).write(out);
        self.bytes.write(out);
        (self.end, self.since).write(out);
    }

    fn read(words: &mut Words<'_>) -> Option<Part> {
        let (wanted, version) = Wire::read(words)?;
        let (offset, is_last) = Wire::read(words)?;
        let bytes = Wire::read(words)?;
        let (end, since) = read_unless_ended(words)?;
        Some(Part { wanted, version, offset, is_last, bytes, end, since })
    }
}

/// A primary's statement about its group's users.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Inventory {
    pub users: UsersState,
    /// A digest of the groups that the sender knows.
    pub groups: u64,
    /// The end of the users. `None` from releases up to 0.5.0.
    pub end: Option<Cursor>,
}

impl Wire for Inventory {
    fn write(&self, out: &mut String) {
        (self.users, self.groups).write(out);
        self.end.write(out);
    }

    fn read(words: &mut Words<'_>) -> Option<Inventory> {
        let is_absent = words.clone().next().is_none();
        let (users, groups) = if is_absent { (UsersState::EarlierRelease, 0) } else { Wire::read(words)? };
        Some(Inventory { users, groups, end: read_unless_ended(words)? })
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum UsersState {
    /// The primary has not been heard, or its majority has yet to confirm the users.
    #[default]
    Unknown,
    /// The primary exchanges neither users nor scripts.
    EarlierRelease,
    NotShared,
    /// The digests of the users that were changed in the cluster, and of the others.
    Confirmed {
        changes: u64,
        others: u64,
    },
}

wire_enum!(UsersState {
    "unknown" => Unknown {},
    "earlier" => EarlierRelease {},
    "own" => NotShared {},
    "users" => Confirmed { changes, others },
});

impl UsersState {
    pub(super) fn may_be_shared(self) -> bool {
        matches!(self, UsersState::Unknown | UsersState::Confirmed { .. })
    }

    pub(super) fn changes(self) -> Option<u64> {
        if let UsersState::Confirmed { changes, .. } = self { Some(changes) } else { None }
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
