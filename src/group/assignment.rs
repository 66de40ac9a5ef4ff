//! A group's place in a cluster: the part of the record that has its slots. `cluster/groups/` decides the content.
//!
//! Invariants
//! - Only the primary requests a change, and it never withdraws a request.
//! - Raft's leader proposes a request only while that primary's epoch lasts, and only on top of the assignment that it
//!   was made from. A new primary therefore knows the outcome of every earlier request.
//! - A node without `cluster-enabled` has no duty in a group with an assignment.

use std::sync::Arc;

use super::message::{Beacon, Leading};
use super::record::{Generation, Member, Record, Standing};
use super::wire::{Text, wire_enum, wire_struct};
use super::{Group, Rule};
use crate::slots::Ranges;

/// Identifies a group for as long as any member keeps its state file.
pub(crate) type GroupId = u64;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Assignment {
    /// Grows with every change, also across forced recoveries.
    pub serial: u64,
    /// The ID of the cluster that the group belongs to or has left, or 0.
    pub cluster: u64,
    pub has_left: bool,
    /// The slots that the group claims. Slots that it has given away stay here until their new owner claims them.
    pub slots: Ranges,
    /// Of two claims to a slot, the later one has the higher version.
    pub version: u64,
    pub transfer: Option<Transfer>,
    /// Why the last transfer has failed, or empty.
    pub failure: Text,
    /// The groups that an operator has declared lost, oldest first.
    pub forgotten: Vec<GroupId>,
    /// Whether a forced recovery may have undone changes, even a join, or lost the keys of a transfer.
    pub is_unverified: bool,
}

wire_struct!(Assignment { serial, cluster, has_left, slots, version, transfer, failure, forgotten, is_unverified });

/// One group's side of a move of slots.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Transfer {
    pub stage: TransferStage,
    pub slots: Ranges,
    pub peer: GroupId,
    /// The serial numbers of the assignments in which this group and the peer begin the transfer. They identify it.
    pub serial: u64,
    pub peer_serial: u64,
    /// This group's epoch when it began the transfer.
    pub epoch: u64,
    /// Whether the target already has the keys of these slots, and the source must have none.
    pub keeps_keys: bool,
}

wire_struct!(Transfer { stage, slots, peer, serial, peer_serial, epoch, keeps_keys });

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TransferStage {
    Exporting,
    Importing,
    /// A majority of the target has all keys. Only the source can decide the outcome.
    Prepared,
    /// The source has decided that the slots move.
    Given,
    /// The group deletes the keys of slots that it does not own.
    Purging,
}

wire_enum!(TransferStage {
    "exporting" => Exporting {},
    "importing" => Importing {},
    "prepared" => Prepared {},
    "given" => Given {},
    "purging" => Purging {},
});

/// What the cluster needs to know about this member's group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Outline {
    pub generation: Generation,
    pub epoch: u64,
    /// `None` for a group that was formed without `cluster-enabled`, until it enters a cluster. It serves all slots.
    pub assignment: Option<Arc<Assignment>>,
    /// Whether this member's request for another assignment is pending.
    pub is_changing: bool,
    pub members: Vec<MemberOutline>,
    /// The address of the appointed member, and whether it answers clients.
    pub primary: Option<String>,
    pub is_serving: bool,
    /// Whether this member's data is fit for reads.
    pub has_caught_up: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MemberOutline {
    pub address: String,
    /// How clients reach the member. `None` unless it is known to run with `cluster-enabled`.
    pub profile: Option<Text>,
    pub is_up: bool,
    /// Whether the member has all writes that it has acknowledged, and is not loading.
    pub has_data: bool,
}

wire_struct!(MemberOutline { address, profile, is_up, has_data });

impl Beacon {
    /// Whether the sender can serve a group with this record.
    pub(super) fn fits(&self, record: &Record) -> bool {
        self.profile.is_some() || record.assignment.is_none()
    }
}

impl Group {
    /// Returns this member's address, or an empty string until it is known.
    pub(crate) fn address(&self) -> &str {
        &self.address
    }

    /// Returns `None` unless this node is a member.
    pub(crate) fn outline(&self) -> Option<Outline> {
        let record = self.record().filter(|_| self.is_listed_in_record())?;
        let describe = |member: &Member| {
            let up = self.beacon_of(member);
            MemberOutline {
                address: member.address.clone(),
                profile: self.last_beacon_of(member).and_then(|beacon| beacon.profile.clone()),
                is_up: up.is_some(),
                has_data: up.is_some_and(|beacon| beacon.is_intact && beacon.position.is_some_and(|at| at.epoch > 0)),
            }
        };
        Some(Outline {
            generation: record.generation,
            epoch: record.epoch,
            assignment: record.assignment.clone(),
            is_changing: self.requested_assignment().is_some(),
            members: self.outlined_members().map(describe).collect(),
            primary: self.appointed().map(|primary| primary.address.clone()),
            is_serving: self.serving_primary().is_some(),

            has_caught_up: self.holdings.has_caught_up,
        })
    }

    /// Returns the replication offsets of [`Outline::members`].
    pub(crate) fn member_offsets(&self) -> Vec<u64> {
        let offset = |member: &Member| Some(self.beacon_of(member)?.history.as_ref()?.offset);
        self.outlined_members().map(|member| offset(member).unwrap_or(0)).collect()
    }

    fn outlined_members(&self) -> impl Iterator<Item = &Member> {
        let members = self.record().into_iter().flat_map(Record::latest_members);
        members.filter(|member| member.standing != Standing::Leaving)
    }

    pub(crate) fn set_profile(&mut self, profile: &Text) {
        self.profile.clone_from(profile);
    }

    /// Requests the next assignment, unless a request is pending. Only the primary can. A call of `step` must follow.
    pub(crate) fn request_assignment(&mut self, next: Assignment) {
        let serial = self.record().filter(|_| self.requested_assignment().is_none()).map(Record::next_serial);
        if let Some((tenure, serial)) = self.tenure.as_mut().zip(serial) {
            tenure.request = Some(Arc::new(Assignment { serial, ..next }));
        }
    }

    pub(super) fn requested_assignment(&self) -> Option<&Arc<Assignment>> {
        let serial = self.record()?.next_serial();
        self.tenure.as_ref()?.request.as_ref().filter(|request| request.serial == serial)
    }

    /// Returns the record with the assignment that the primary of its epoch requests.
    pub(super) fn change_assignment(&self, record: &Record) -> Option<Record> {
        let leads =
            |beacon: &&Beacon| beacon.agrees_with(record) && matches!(beacon.leading, Some(Leading::Active { .. }));
        let senders: Vec<&Beacon> = match self.omits_epoch_condition() {
            false => vec![self.beacon_of(self.appointed()?).filter(leads)?],
            true => record.members.iter().filter_map(|member| self.last_beacon_of(member)).collect(),
        };
        let request = senders.iter().flat_map(|beacon| &beacon.request).find(|it| it.serial == record.next_serial())?;
        Some(Record { assignment: Some(request.clone()), ..record.clone() })
    }

    /// Whether a test has taken out the epoch condition of the transfer's next step.
    pub(crate) fn omits_epoch_condition(&self) -> bool {
        let stage = self.record().and_then(|record| Some(record.assignment.as_ref()?.transfer.as_ref()?.stage));
        self.omits(Rule::PreparedEpoch) && stage == Some(TransferStage::Importing)
            || self.omits(Rule::GivenEpoch) && stage == Some(TransferStage::Exporting)
    }

    pub(super) fn last_beacon_of(&self, member: &Member) -> Option<&Beacon> {
        self.beacon_of(member).or_else(|| self.peers.get(&member.address)?.beacon.as_deref())
    }

    /// Returns a lower bound for [`Generation::recoveries`]. Other groups may remember a recovery that this member has
    /// missed, and would ignore one that does not supersede it.
    pub(super) fn least_recoveries(&self, record: &Record) -> u64 {
        let origin_ms =
            self.data.clock_origin_ms.filter(|_| record.assignment.is_some() || self.settings.is_in_cluster);
        origin_ms.map_or(0, |origin_ms| (origin_ms + self.now_ms) / 1000)
    }

    /// Returns the assignment with which a forced recovery continues.
    pub(super) fn recovered_assignment(&self, recoveries: u64) -> Option<Arc<Assignment>> {
        let known = self.consensus.as_ref()?.known();
        let has_nothing_later = |beacon: &Beacon| {
            beacon.known.as_ref() == Some(known) && beacon.raft.last_index <= known.position.index.get()
        };
        let is_latest = self.is_raft_majority(|member| self.beacon_of(member).is_some_and(has_nothing_later));
        let mut next = Assignment::clone(known.record.assignment.as_ref()?);
        next.is_unverified |= !is_latest || next.transfer.is_some();
        // Other groups may have seen serial numbers that this member has not.
        next.serial = (next.serial + 1).max(recoveries << 20).min(super::wire::MAX_NUMBER);
        Some(Arc::new(next))
    }
}
