//! What the catalog and the group need to know about each other.

use super::document::{Term, Version};
use crate::group::{Duty, Group};

/// The users that a member has had on its disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SavedUsers {
    pub version: Version,
    /// Whether its file was older at the start, and an absent member may still have that version.
    pub is_lost: bool,
}

#[derive(Default, Hash)]
pub(crate) struct Roster<'a> {
    pub(super) address: &'a str,
    pub(super) run: u64,
    /// The group's identity. `None` until this node is a member.
    pub(super) group: Option<u64>,
    pub(super) term: Term,
    /// Whether this member is the appointed primary of `term`.
    pub(super) leads: bool,
    /// The address of the primary, if it serves.
    pub(super) primary: Option<&'a str>,
    /// The version of the users that the state file names.
    pub(super) recorded_users: Version,
    /// All members, this one included.
    pub(super) seats: Vec<Seat<'a>>,
}

#[derive(Hash)]
pub(super) struct Seat<'a> {
    pub address: &'a str,
    pub votes: bool,
    /// The run of the member's process, if it is up.
    pub run: Option<u64>,
    /// Identifies the connection on which notes reach the member.
    pub link: Option<u64>,
}

impl Roster<'_> {
    pub(super) fn is_majority(&self, counts: impl Fn(&Seat<'_>) -> bool) -> bool {
        let voters = || self.seats.iter().filter(|seat| seat.votes);
        voters().filter(|seat| seat.run.is_some() && counts(seat)).count() > voters().count() / 2
    }
}

impl Group {
    /// Returns whether this is a change, after which a call of `step` must follow.
    pub(crate) fn set_saved_users(&mut self, users: SavedUsers) -> bool {
        std::mem::replace(&mut self.users, users) != users
    }

    /// `link` identifies the open connection to an address.
    pub(crate) fn roster(&self, link: impl Fn(&str) -> Option<u64>) -> Roster<'_> {
        let alone =
            Roster { address: &self.address, run: self.run, recorded_users: self.saved.users, ..Roster::default() };
        let Some(record) = self.record() else { return alone };
        let seats = record.members.iter().map(|member| Seat {
            address: &member.address,
            votes: member.votes(),
            run: self.beacon_of(member).map(|beacon| beacon.run),
            link: link(&member.address),
        });
        Roster {
            group: Some(record.generation.group),
            term: Term { recoveries: record.generation.recoveries, tag: record.generation.tag, epoch: record.epoch },
            leads: matches!(self.orders.duty, Duty::Lead(epoch) if epoch.number == record.epoch),
            primary: self.serving_primary().map(|primary| &*primary.address),
            seats: seats.collect(),
            ..alone
        }
    }
}
