//! Repairs the slots after an operator has accepted a loss: GROUP RECOVER FORCE, and CLUSTER GROUPS FORGET.
//!
//! A forced recovery may continue from an old record, with slots that the group has since given away or without slots
//! that it has received. Such a group serves nothing until it has compared its assignment with those of all others.

use tracing::warn;

use super::GroupCluster;
use super::directory::Entry;
use super::gossip::HEARTBEAT_MS;
use super::message::Summary;
use super::requests::BUSY;
use super::transfer::undecided;
use crate::group::wire::Text;
use crate::group::{Assignment, GroupId, Transfer, TransferStage};
use crate::slots::Ranges;

/// How long a recovered primary waits for the heartbeats of groups that its directory lacks.
const LISTEN_MS: u64 = 3 * HEARTBEAT_MS;
/// The most forgotten groups that an assignment names. An older one is listed again, without slots.
pub(super) const MAX_FORGOTTEN: usize = 32;

pub(super) fn add_forgotten(forgotten: &mut Vec<GroupId>, group: GroupId) {
    forgotten.push(group);
    forgotten.drain(..forgotten.len().saturating_sub(MAX_FORGOTTEN));
}

fn has_transfer_with(entry: &Entry, group: GroupId) -> bool {
    undecided(&entry.summary.assignment).is_some_and(|transfer| transfer.peer == group)
}

impl GroupCluster {
    /// Whether the primaries of all other groups have the same summaries as this node.
    pub(super) fn all_agree(&self) -> bool {
        self.others().all(|entry| self.directory.agrees_with(entry))
    }

    /// Returns a group for which the verification waits. Recovered groups take turns, or two could take the same slot.
    pub(super) fn awaited_group(&self) -> Option<&Entry> {
        self.others().find(|entry| match entry.summary.assignment.is_unverified {
            _ if !self.directory.agrees_with(entry) || self.may_lack_changes_of(entry) => true,
            true => entry.summary.group() < self.group_id(),
            false => undecided(&entry.summary.assignment)
                .is_some_and(|it| it.peer == self.group_id() || self.directory.is_forgotten(it.peer)),
        })
    }

    /// Whether the directory has no other group that could confirm a recovered record.
    pub(super) fn lacks_routes(&self, own: &Assignment) -> bool {
        self.may_be_alone(own) || self.directory.summaries().all(|summary| summary.group() == self.group_id())
    }

    /// Whether `own` is a recovered record of a cluster's only group. Only the operator knows if it has grown since.
    pub(super) fn may_be_alone(&self, own: &Assignment) -> bool {
        own.is_unverified && own.slots == Ranges::all() && undecided(own).is_none() && self.others().next().is_none()
    }

    /// Gives up the slots that another group has taken, and takes those that no group claims.
    pub(super) fn verify(&self, own: &Assignment) -> Option<Assignment> {
        if self.now_ms < self.round.began_ms + LISTEN_MS || self.lacks_routes(own) || self.awaited_group().is_some() {
            return None;
        }
        let unclaimed = self.others().fold(Ranges::all(), |rest, entry| rest.without(&entry.summary.assignment.slots));
        let next = self.claim(own, &unclaimed);
        let copied = own.transfer.as_ref().filter(|transfer| !transfer.keeps_keys);
        let slots = copied.map_or(own.slots.clone(), |transfer| transfer.slots.union(&own.slots)).without(&next.slots);
        warn!("Cluster: after its recovery this group continues with {} slots.", next.slots.len());
        let (stage, serial, epoch) = (TransferStage::Purging, own.serial + 1, self.epoch());
        let purge = Transfer { stage, slots, peer: 0, serial, peer_serial: 0, epoch, keeps_keys: false };
        let failure = if undecided(own).is_some() { "The group has been recovered by force" } else { "" };
        Some(Assignment { transfer: Some(purge), failure: Text::new(failure), is_unverified: false, ..next })
    }

    /// Returns the first group by name among those that are up, unless that is this one.
    fn earlier_group(&self) -> Option<&Summary> {
        let up = self.others().filter(|entry| !entry.is_down).map(|entry| &*entry.summary);
        up.min_by_key(|it| (&it.name, it.group()))
            .filter(|it| (&it.name, it.group()) < (&self.settings.name, self.group_id()))
    }

    /// Returns the assignment that declares a group lost and takes its slots. The error is the reply.
    ///
    /// Only one group accepts, or two could serve the slots: the lost group's partner in a transfer, or else the first.
    /// All remaining groups must agree, because one that is down may have taken the slots already.
    pub(super) fn forget(
        &self,
        own: &Assignment,
        name: &str,
        also_lost: &[String],
        is_forced: bool,
    ) -> Result<Assignment, String> {
        let lost = self.find_group(name)?;
        let (group, mut up) = (lost.summary.group(), self.others().filter(|entry| !entry.is_down));
        if !lost.is_down {
            return Err(format!("ERR Group '{name}' is up. Move its slots away, and send it CLUSTER GROUPS LEAVE."));
        }
        // A target may have taken the slots since it was last heard, and would delete its keys on its return.
        let is_target = |entry: &Entry| {
            undecided(&entry.summary.assignment)
                .is_some_and(|it| matches!(it.stage, TransferStage::Importing | TransferStage::Prepared))
        };
        let mut partners = self.others().filter(|entry| has_transfer_with(entry, group));
        if let Some(partner) = partners.find(|entry| !entry.is_down || is_target(entry) && !is_target(lost)) {
            let partner = &partner.summary.name;
            return Err(format!(
                "ERR Group '{partner}' has some of the keys of '{name}'. Send this command there, or forget it first."
            ));
        }
        let is_partner = undecided(own).is_some_and(|transfer| transfer.peer == group);
        if let Some(transfer) = own.transfer.as_ref().filter(|_| !own.is_unverified) {
            let is_stuck = matches!(transfer.stage, TransferStage::Prepared | TransferStage::Given);
            let peer = self.directory.get(transfer.peer).filter(|peer| is_stuck && peer.is_down).ok_or(BUSY)?;
            if !is_partner {
                let peer = &peer.summary.name;
                return Err(format!("ERR This group has a transfer with '{peer}'. Start or forget that group first."));
            }
        }
        let is_lost = |entry: &Entry| entry.summary.group() == group || also_lost.iter().any(|it| entry.is_called(it));
        if let Some(absent) = self.others().find(|entry| entry.is_down && !is_lost(entry)) {
            let absent = &absent.summary.name;
            return Err(format!(
                "ERR Group '{absent}' is down, and must agree. Start it. If it is lost too, stop all its members and \
                 add WITHOUT {absent} before FORCE."
            ));
        }
        if !up.all(|it| self.directory.agrees_with(it)) {
            return Err(BUSY.into());
        }
        if let Some(first) = self.earlier_group().filter(|_| !is_partner) {
            let Summary { name: first, primary, .. } = first;
            return Err(format!("ERR Group '{first}' takes the slots of '{name}'. Send this command to {primary}."));
        }
        let slots = self.routing.owners.get(&group).cloned().unwrap_or_default();
        if !is_forced && (!slots.is_empty() || own.transfer.is_some()) {
            return Err(format!(
                "ERR Group '{name}' has {} slots, whose keys would be lost. Make sure that all its members are stopped, \
                 and add FORCE.",
                slots.len()
            ));
        }
        warn!("Cluster: group '{name}' is forgotten, and this group takes its {} slots.", slots.len());
        // An unverified assignment must not get a higher version. Its verification takes the slots.
        let mut next = if own.is_unverified { own.clone() } else { self.claim(own, &slots) };
        add_forgotten(&mut next.forgotten, group);
        Ok(next)
    }
}
