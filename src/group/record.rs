//! The value that Raft replicates: the members, the epoch and the primary. Each Raft command is a whole new record.
//!
//! Invariants
//! - An epoch has one primary, and only one run of that member's process may lead it.
//! - Two consecutive sets of voters differ by one member, so their majorities overlap.
//! - The record names every member of Raft's own configuration: members enter it first and leave it last.

use std::sync::Arc;

use noraft::{ClusterConfig, LogPosition};

use super::assignment::Assignment;
use super::position::Position;
use super::wire::{Wire, Words, wire_enum, wire_struct};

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
wire_enum!(Standing {
    "learner" => Learner {},
    "voter" => Voter {},
    "retiring" => Retiring {},
    "leaving" => Leaving {},
});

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
    /// Grows with each recovery. In a cluster it is at least the Unix time of the last one, in seconds.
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
    /// The group's slots in a cluster.
    pub assignment: Option<Arc<Assignment>>,
}
/// The word that introduces an assignment. A record without one has the form that earlier versions read.
pub(super) const ASSIGNMENT: &str = "assignment";

impl Wire for Record {
    fn write(&self, out: &mut String) {
        let Record { generation, epoch, primary, floor, members, revision, assignment } = self;
        generation.write(out);
        epoch.write(out);
        primary.write(out);
        floor.write(out);
        members.write(out);
        revision.write(out);
        if let Some(assignment) = assignment {
            out.extend([ASSIGNMENT, " "]);
            assignment.write(out);
        }
    }

    fn read(words: &mut Words<'_>) -> Option<Record> {
        Some(Record {
            generation: Wire::read(words)?,
            epoch: Wire::read(words)?,
            primary: Wire::read(words)?,
            floor: Wire::read(words)?,
            members: Wire::read(words)?,
            revision: Wire::read(words)?,
            assignment: match words.clone().next() {
                Some(ASSIGNMENT) => Some(words.next().and_then(|_| Wire::read(words))?),
                _ => None,
            },
        })
    }
}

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

    /// Returns one member per address. A member that has lost its state appears under its new ID.
    pub(super) fn latest_members(&self) -> impl Iterator<Item = &Member> {
        let is_last = |member: &&Member| self.members.iter().rfind(|m| m.address == member.address) == Some(member);
        self.members.iter().filter(is_last)
    }

    /// Returns the serial number of the assignment that may follow the current one.
    pub(super) fn next_serial(&self) -> u64 {
        self.assignment.as_ref().map_or(0, |assignment| assignment.serial) + 1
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

    /// Returns the least position of a new primary. With `durability async`, only the first one must reach the floor.
    pub(crate) fn floor_with(&self, is_async: bool) -> Position {
        if is_async && self.epoch > 0 { Position::default() } else { self.floor }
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

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Returns the first record of the voters 1, 2 and 3, at the addresses `a`, `b` and `c`.
    pub(in crate::group) fn committed() -> Committed {
        let voter = |(id, address): (u64, &str)| Member {
            id,
            address: address.to_owned(),
            standing: Standing::Voter,
            replaces: None,
        };
        let record = Record {
            generation: Generation { group: 7, recoveries: 0, tag: 7 },
            epoch: 0,
            primary: None,
            floor: Position::default(),
            members: [(1, "a"), (2, "b"), (3, "c")].map(voter).into(),
            revision: 0,
            assignment: None,
        };
        Committed { position: LogPosition::ZERO, config: record.raft_config(), record }
    }

    fn add(address: &str) -> Change {
        Change::Add { address: address.to_owned() }
    }

    fn remove(address: &str) -> Change {
        Change::Remove { address: address.to_owned() }
    }

    fn replace(old: &str, new: &str) -> Change {
        Change::Replace { old: old.to_owned(), new: new.to_owned() }
    }

    fn after(changes: &[Change]) -> Result<Record, String> {
        changes.iter().try_fold(committed().record, |record, change| record.changed(change))
    }

    fn voters(record: &Record) -> Vec<MemberId> {
        record.voters().map(|member| member.id).collect()
    }

    #[test]
    fn a_record_without_an_assignment_has_the_form_of_earlier_versions() {
        struct Earlier {
            generation: Generation,
            epoch: u64,
            primary: Option<Appointment>,
            floor: Position,
            members: Vec<Member>,
            revision: u64,
        }
        wire_struct!(Earlier { generation, epoch, primary, floor, members, revision });
        let record = Record { epoch: 3, revision: 5, ..committed().record };
        let Record { generation, epoch, primary, floor, members, revision, .. } = record.clone();
        let (mut earlier, mut current) = (String::new(), String::new());
        Earlier { generation, epoch, primary, floor, members, revision }.write(&mut earlier);
        record.write(&mut current);
        assert_eq!(current, earlier);
        assert_eq!(Wire::read(&mut (earlier + "9").split_ascii_whitespace()), Some((record, 9u64)));
    }

    #[test]
    fn a_request_is_recorded_without_changing_the_voters() {
        for change in [add("d"), remove("c"), replace("c", "d")] {
            let before = committed().record;
            let next = before.changed(&change).expect("a valid change");
            assert!(!before.reflects(&change) && next.reflects(&change), "{change:?}");
            assert_eq!((voters(&next), next.revision, next.raft_config()), (vec![1, 2, 3], 0, before.raft_config()));
        }
    }

    #[test]
    fn an_impossible_change_is_refused_with_its_cause() {
        for (changes, cause) in [
            (vec![add("a")], "already a member"),
            (vec![remove("d")], "not a member"),
            (vec![replace("d", "e")], "not a member"),
            (vec![replace("a", "b")], "already a member"),
            (vec![replace("a", "d"), replace("a", "e")], "already being replaced"),
            (vec![remove("a"), add("a")], "still leaving"),
            (vec![remove("a"), remove("b")], "fewer than two voters"),
            (["d", "e", "f", "g", "h"].map(add).into(), "at most 7 members"),
        ] {
            assert!(after(&changes[..changes.len() - 1]).is_ok(), "{changes:?}");
            assert!(after(&changes).is_err_and(|reason| reason.contains(cause)), "{changes:?}");
        }
    }

    #[test]
    fn a_replaced_member_retires_when_its_successor_votes() {
        let joined = after(&[replace("c", "d")]).expect("a valid change").with_newcomer(4, "d").expect("a vacancy");
        assert_eq!((voters(&joined), joined.raft_config().non_voters.len()), (vec![1, 2, 3], 1));
        let promoted = joined.with_standing(4, Standing::Voter);
        assert_eq!((voters(&promoted), promoted.majority(), promoted.revision), (vec![1, 2, 3, 4], 3, 1));
        assert_eq!(promoted.member(3).map(|member| member.standing), Some(Standing::Retiring));
    }

    #[test]
    fn a_node_without_state_takes_the_place_at_its_address_however_often_it_loses_that() {
        let record = committed().record;
        assert_eq!((record.with_newcomer(4, "d"), record.with_newcomer(3, "c")), (None, None));
        let twice = record.with_newcomer(4, "c").and_then(|next| next.with_newcomer(5, "c")).expect("a place");
        let standings: Vec<_> = twice.members[2..].iter().map(|member| (member.standing, member.replaces)).collect();
        assert_eq!(standings, [(Standing::Voter, None), (Standing::Leaving, Some(3)), (Standing::Learner, Some(3))]);
    }

    #[test]
    fn a_recovery_supersedes_every_record_before_it() {
        let late = Committed { position: LogPosition::new(9.into(), 99.into()), ..committed() };
        let mut recovered = committed();
        recovered.record.generation = Generation { recoveries: 1, tag: 1, ..late.record.generation };
        assert!(committed().version() < late.version() && late.version() < recovered.version());
    }
}
