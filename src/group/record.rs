//! The value that Raft replicates: the members, the epoch and the primary. Each Raft command is a whole new record.
//!
//! Invariants
//! - An epoch has one primary, and only one run of that member's process may lead it.
//! - Two consecutive sets of voters differ by one member, so their majorities overlap.
//! - The record names every member of Raft's own configuration: members enter it first and leave it last.

use noraft::{ClusterConfig, LogPosition};

use super::position::Position;
use super::wire::{wire_enum, wire_struct};

/// Identifies a member for as long as it keeps its state file.
pub(crate) type MemberId = u64;

/// The ID of a member that has been added by address, and has not made contact yet.
pub(crate) const VACANT: MemberId = 0;

/// The most members that GROUP ADD accepts. Every member exchanges beacons with every other.
pub const MAX_MEMBERS: usize = 7;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Standing {
    /// Copies the data, and becomes a voter once it has caught up.
    Learner,
    Voter,
    /// A voter that will leave as soon as that is safe.
    Retiring,
    /// No longer votes. It is deleted once Raft's configuration lacks it.
    Leaving,
}
wire_enum!(Standing { "learner" => Learner {}, "voter" => Voter {}, "retiring" => Retiring {}, "leaving" => Leaving {} });

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Member {
    pub id: MemberId,
    /// `host:port`. While a member that has lost its state rejoins, two entries have the same address.
    pub address: String,
    pub standing: Standing,
    /// The member that retires when this one becomes a voter.
    pub replaces: Option<MemberId>,
}
wire_struct!(Member { id, address, standing, replaces });

impl Member {
    pub(crate) fn votes(&self) -> bool {
        matches!(self.standing, Standing::Voter | Standing::Retiring)
    }

    fn stays(&self) -> bool {
        matches!(self.standing, Standing::Learner | Standing::Voter)
    }
}

/// The appointment of a primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Appointment {
    pub member: MemberId,
    /// The run of the member's process. A restarted process may have lost data, so it needs a new appointment.
    pub run: u64,
    /// The position for which the member was chosen.
    pub position: Position,
    /// Whether the previous primary has handed over.
    pub is_planned: bool,
}
wire_struct!(Appointment { member, run, position, is_planned });

/// One Raft cluster. GROUP RECOVER starts a new one, which supersedes the earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Generation {
    /// The identity of the group, which tells it from another group of the same name.
    pub group: u64,
    pub recoveries: u64,
    /// The start of the replication IDs of this generation's primaries.
    pub tag: u64,
}
wire_struct!(Generation { group, recoveries, tag });

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Record {
    pub generation: Generation,
    /// The epoch of the current or last primary.
    pub epoch: u64,
    /// `None` once the epoch is sealed.
    pub primary: Option<Appointment>,
    /// The best data when the generation began. No member with less may become the primary.
    pub floor: Position,
    pub members: Vec<Member>,
    /// The number of changes to the set of voters.
    pub revision: u64,
}
wire_struct!(Record { generation, epoch, primary, floor, members, revision });

/// A committed record. It doubles as Raft's snapshot, so any member may pass it to any other.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Committed {
    pub position: LogPosition,
    pub config: ClusterConfig,
    pub record: Record,
}
wire_struct!(Committed { position, config, record });

impl Committed {
    /// Returns a value that orders the records of one group by age.
    pub(crate) fn version(&self) -> (Generation, u64) {
        (self.record.generation, self.position.index.get())
    }
}

/// A change of the members that an operator has requested.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    Add { address: String },
    Remove { address: String },
    Replace { old: String, new: String },
}
wire_enum!(Change { "add" => Add { address }, "remove" => Remove { address }, "replace" => Replace { old, new } });

impl Record {
    pub(crate) fn member(&self, id: MemberId) -> Option<&Member> {
        self.members.iter().find(|member| member.id == id)
    }

    pub(crate) fn voters(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| member.votes())
    }

    pub(crate) fn majority(&self) -> usize {
        self.voters().count() / 2 + 1
    }

    /// Whether the voters for which `holds` is true are a majority.
    pub(crate) fn is_majority(&self, holds: impl Fn(&Member) -> bool) -> bool {
        self.voters().filter(|member| holds(member)).count() >= self.majority()
    }

    /// Whether both records are about the same epoch, and agree on whether it is sealed.
    pub(crate) fn has_same_primary(&self, other: &Record) -> bool {
        (self.generation, self.epoch, self.primary) == (other.generation, other.epoch, other.primary)
    }

    /// Returns the latest member at `address` that is not on its way out.
    fn staying_at(&self, address: &str) -> Option<&Member> {
        self.members.iter().rfind(|member| member.address == address && member.stays())
    }

    /// Whether `change` has been made.
    pub(crate) fn reflects(&self, change: &Change) -> bool {
        match change {
            Change::Add { address } | Change::Replace { new: address, .. } => self.staying_at(address).is_some(),
            Change::Remove { address } => self.staying_at(address).is_none(),
        }
    }

    /// Returns the record after `change`, or the reason for refusing it.
    pub(crate) fn changed(&self, change: &Change) -> Result<Record, String> {
        let existing = |address: &str| self.staying_at(address).ok_or_else(|| format!("{address} is not a member"));
        let mut next = self.clone();
        match change {
            Change::Add { address } => {
                if self.members.iter().filter(|member| member.stays()).count() >= MAX_MEMBERS {
                    return Err(format!("a group has at most {MAX_MEMBERS} members"));
                }
                next.add_vacancy(address, None)?;
            }
            Change::Remove { address } => {
                existing(address)?;
                next.retire(|member| member.address == *address);
                let stays = next.members.iter().filter(|member| member.standing == Standing::Voter).count();
                if stays < 2 && self.voters().any(|member| member.address == *address) {
                    return Err("fewer than two voters would be left; use GROUP REPLACE, or add a member first".into());
                }
            }
            Change::Replace { old, new } => {
                let old = existing(old)?;
                if self.members.iter().any(|member| member.stays() && member.replaces == Some(old.id)) {
                    return Err(format!("{} is already being replaced", old.address));
                }
                next.add_vacancy(new, if old.votes() { Some(old.id) } else { old.replaces })?;
                next.retire(|member| member == old && !old.votes());
            }
        }
        Ok(next)
    }

    fn add_vacancy(&mut self, address: &str, replaces: Option<MemberId>) -> Result<(), String> {
        match self.members.iter().rfind(|member| member.address == address) {
            Some(member) if member.stays() => return Err(format!("{address} is already a member")),
            Some(_) => return Err(format!("{address} is still leaving the group")),
            None => {}
        }
        self.members.push(Member { id: VACANT, address: address.to_owned(), standing: Standing::Learner, replaces });
        Ok(())
    }

    /// Starts the removal of the members for which `leaves` is true.
    pub(super) fn retire(&mut self, leaves: impl Fn(&Member) -> bool) {
        for member in self.members.iter_mut().filter(|member| leaves(member)) {
            member.standing = if member.votes() { Standing::Retiring } else { Standing::Leaving };
        }
    }

    /// Returns the record in which a node without state takes the place at `address`, if there is one for it.
    pub(super) fn with_newcomer(&self, id: MemberId, address: &str) -> Option<Record> {
        let old = self.staying_at(address).filter(|_| self.member(id).is_none())?;
        let replaces = if old.votes() { Some(old.id) } else { old.replaces };
        let mut next = self.clone();
        next.retire(|member| member == old && !old.votes());
        next.members.push(Member { id, address: address.to_owned(), standing: Standing::Learner, replaces });
        Some(next)
    }

    /// Returns the record with one member's standing changed to or from that of a voter.
    pub(super) fn with_standing(&self, id: MemberId, standing: Standing) -> Record {
        let mut next = Record { revision: self.revision + 1, ..self.clone() };
        let member = next.members.iter_mut().find(|member| member.id == id);
        let replaced = member.and_then(|member| {
            member.standing = standing;
            member.replaces.take()
        });
        next.retire(|member| Some(member.id) == replaced);
        next
    }

    /// Returns the Raft configuration that this record calls for.
    pub(super) fn raft_config(&self) -> ClusterConfig {
        let learns = |member: &&Member| member.standing == Standing::Learner && member.id != VACANT;
        ClusterConfig {
            voters: self.voters().map(|member| member.id.into()).collect(),
            non_voters: self.members.iter().filter(learns).map(|member| member.id.into()).collect(),
            ..ClusterConfig::default()
        }
    }
}
