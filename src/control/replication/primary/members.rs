//! The primary's links to the members of its group: the start of an epoch, who may follow it, and what they have.
//!
//! Invariants
//! - A member's link is accepted only by the primary of the epoch that the member names. A promotion closes all links,
//!   so an acknowledgement never counts in another epoch.

use super::link::{Link, Phase};
use super::{LinkId, PING, Primary, Reason, ReplicaHandshake};
use crate::group::{Epoch, EpochId, MemberId};

impl Primary {
    /// Starts the history of `epoch`, and writes its marker.
    pub(super) fn begin_epoch(&mut self, epoch: Epoch) {
        self.stream.promote_as(EpochId { tag: epoch.tag, epoch: epoch.number, start: self.stream.offset() }.to_id());
        self.stream.append(PING);
    }

    /// Closes all links, and accepts none until the next change of role.
    pub(crate) fn fence(&mut self, now_ms: u64) {
        self.is_fenced = true;
        self.drop_all(Reason::Resync, now_ms);
    }

    /// Whether the connection comes from a member that wants another primary than this one.
    pub(super) fn is_for_other_epoch(&self, handshake: &ReplicaHandshake) -> bool {
        let is_current = |epoch: &str| self.is_primary() && self.stream.history().id().starts_with(epoch);
        handshake.capabilities.group_member.as_ref().is_some_and(|(epoch, _)| !is_current(epoch))
    }

    /// Closes the earlier links of a member that has connected again. After a partition they may never end otherwise.
    pub(super) fn close_earlier_links(&mut self, handshake: &ReplicaHandshake, now_ms: u64) {
        let member = &handshake.capabilities.group_member;
        let is_earlier = |link: &&Link| member.is_some() && link.handshake.capabilities.group_member == *member;
        let earlier: Vec<LinkId> = self.links.values().filter(is_earlier).map(|link| link.id).collect();
        earlier.into_iter().for_each(|id| self.close(id, Reason::Resync, now_ms));
    }

    /// Iterates over the connected members, each with the offset that it has acknowledged to the group.
    pub(crate) fn member_acknowledgements(&self) -> impl Iterator<Item = (MemberId, u64)> {
        let online = self.links.values().filter(|link| link.is_online());
        online.filter_map(|link| Some((link.member()?, link.group_ack)))
    }

    /// Returns the number of links to `members`, in any phase.
    pub(crate) fn links_to(&self, members: &[MemberId]) -> usize {
        self.links.values().filter(|link| link.member().is_some_and(|id| members.contains(&id))).count()
    }

    /// Answers the primary that has asked this node to take over with `error`, if there is one.
    pub(crate) fn refuse_takeover(&mut self, error: &str) {
        let Some((id, handshake)) = self.successor.take() else { return };
        let mut link = Link::new(id, handshake, false, self.pinged_ms);
        link.reply(&format!("-{error}\r\n"));
        link.phase = Phase::Leaving;
        self.links.insert(id, link);
    }
}
