//! The messages between members. Each is one line of text.

use std::sync::Arc;

use super::consensus::RaftMessage;
use super::position::{History, Position};
use super::record::{Appointment, Change, Committed, Generation, MemberId, Record};
use super::wire::{Text, Wire, wire_enum, wire_struct};
use super::{Assignment, Trouble};

/// Room for a beacon of three members.
const USUAL_LINE_BYTES: usize = 1024;

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Message {
    /// `echo` names the latest beacon that the sender has received from the recipient.
    Beacon {
        sent_ms: u64,
        echo: Option<Echo>,
        state: Box<Beacon>,
    },
    Raft {
        generation: Generation,
        from: MemberId,
        message: RaftMessage,
    },
    /// Asks the primary of `epoch` to hand over.
    HandOver {
        generation: Generation,
        epoch: u64,
    },
}
wire_enum!(Message {
    "beacon" => Beacon { sent_ms, echo, state },
    "raft" => Raft { generation, from, message },
    "hand-over" => HandOver { generation, epoch },
});

impl Message {
    /// Returns the message as a line, with its line end.
    pub(crate) fn encode(&self) -> String {
        let mut line = String::with_capacity(USUAL_LINE_BYTES);
        self.write(&mut line);
        line + "\n"
    }

    pub(crate) fn decode(line: &str) -> Option<Message> {
        Message::read(&mut line.split_ascii_whitespace())
    }
}

/// Confirms a beacon. It shows its sender that the link works in both directions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Echo {
    pub run: u64,
    /// The time of the beacon, on its sender's clock.
    pub sent_ms: u64,
    /// Whether the confirming member promises to report in no election until a lease after that time.
    pub grants_lease: bool,
}
wire_struct!(Echo { run, sent_ms, grants_lease });

/// A member's whole state. It is sent periodically and whenever it changes, so a lost message needs no repair.
/// Statements about the primary or an election refer to the record in `known`.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Beacon {
    pub name: String,
    pub address: String,
    pub id: MemberId,
    pub run: u64,
    /// The latest committed record that the sender knows. `None` until it is a member.
    pub known: Option<Committed>,
    /// The addresses of the sender's `group` directive, until it is a member.
    pub listed: Vec<String>,
    pub priority: u64,
    pub sentinel_port: u16,
    pub is_async: bool,
    pub is_exiting: bool,
    /// Whether the last write of the sender's state file has failed, or the current one hangs.
    pub cannot_save: bool,
    /// Whether the sender has not lost contact with a majority.
    pub has_majority: bool,
    pub raft: RaftSummary,
    /// The sender's data. `None` while it is loading, or matches no replication offset.
    pub history: Option<History>,
    pub position: Option<Position>,
    /// Whether the sender has no history because it is busy, as opposed to a full sync that has been cut short.
    pub is_loading: bool,
    /// Whether the sender has every write that it has ever acknowledged.
    pub is_intact: bool,
    /// Whether the sender is the primary, or follows it and has caught up.
    pub is_caught_up: bool,
    /// Whether the sender acknowledges no primary, and has no lease to honour. `position` is then its report.
    pub reports: bool,
    pub suspects_primary: bool,
    pub leading: Option<Leading>,
    /// Whether the sender is still a replica of a primary outside the group.
    pub is_importing: bool,
    /// Whether the sender has been told to form the group although members are importing.
    pub cuts_over: bool,
    /// The change that an operator has requested from the sender.
    pub change: Option<Change>,
    pub health: Health,
    /// How cluster clients reach the sender. `None` without `cluster-enabled`.
    pub profile: Option<Text>,
    /// On the primary: the assignment that it wants recorded next.
    pub request: Option<Arc<Assignment>>,
    /// Whether the sender knows `REPLCONF group-session`.
    pub takes_sessions: bool,
    /// See [`Data::users_digest`](super::Data::users_digest).
    pub users_digest: u16,
}
wire_struct!(Beacon {
    name,
    address,
    id,
    run,
    known,
    listed,
    priority,
    sentinel_port,
    is_async,
    is_exiting,
    cannot_save,
    has_majority,
    raft,
    history,
    position,
    is_loading,
    is_intact,
    is_caught_up,
    reports,
    suspects_primary,
    leading,
    is_importing,
    cuts_over,
    change;
    health,
    profile,
    request,
    takes_sessions,
    users_digest
});

/// A member's statements about its health. A member of an earlier version makes none, which gives the default.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Health {
    pub trouble: Option<Trouble>,
    /// On a primary that hands over: the self-check that it requests from all members.
    pub requested_check: Option<u64>,
    /// The requested check that the sender's disk and shards have passed, or 0. `None` if it makes no checks.
    pub passed_check: Option<u64>,
    /// During a requested check: the addresses that have not accepted a new link yet.
    pub probing: Vec<String>,
    /// The addresses of members that are up, but to which the sender cannot open a new link.
    pub refused_by: Vec<String>,
    /// The Unix time at which the clock of the sender's beacons was 0.
    pub clock_origin_ms: Option<u64>,
    /// The digest of the users in releases up to 0.5.0. It is sent as 0, which they do not compare.
    pub users: u16,
    /// The result of [`digest_directives`](super::digest_directives).
    pub settings: String,
}
wire_struct!(Health { trouble, requested_check, passed_check, probing, refused_by, clock_origin_ms, users, settings });

impl Beacon {
    /// Whether the sender's statements are about the same primary or election as `record`.
    pub(super) fn agrees_with(&self, record: &Record) -> bool {
        self.known.as_ref().is_some_and(|known| known.record.has_same_primary(record))
    }

    /// Returns the beacon without the offsets and the clock, which keep changing. Only other changes are sent at once.
    pub(super) fn without_progress(&self) -> Beacon {
        let position = self.position.map(|position| Position { offset: 0, ..position });
        let history = self.history.as_ref().map(|_| History::default());
        let leading = self.leading.map(|leading| match leading {
            Leading::Active { is_serving, revision, .. } => Leading::Active { is_serving, revision, committed: 0 },
            Leading::Resigned { .. } => leading,
        });
        let mut beacon = Beacon { position, history, leading, ..self.clone() };
        beacon.health.clock_origin_ms = None;
        beacon
    }
}

/// What a member knows about Raft's leader. Members campaign only if a majority has none, which keeps a member with a
/// bad link from disturbing the others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RaftSummary {
    pub is_leader: bool,
    pub has_leader: bool,
    pub last_term: u64,
    pub last_index: u64,
}
wire_struct!(RaftSummary { is_leader, has_leader, last_term, last_index });

/// The state of the appointed member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Leading {
    Active {
        is_serving: bool,
        /// The latest revision of the voters under which all earlier writes have been committed.
        revision: Option<u64>,
        committed: u64,
    },
    /// The member will never commit or answer anything in this epoch again. `successor` has all its writes.
    Resigned { successor: Option<Appointment> },
}
wire_enum!(Leading { "active" => Active { is_serving, revision, committed }, "resigned" => Resigned { successor } });
