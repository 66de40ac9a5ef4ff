//! The primary's record of one GROUP VERIFY: which members it still waits for, and why the others are left out.
//!
//! Knows nothing about sockets, shards or the clock.

use super::wire::{Progress, Report};
use crate::base::sort::IndirectSort;
use crate::control::replication::primary::LinkId;
use crate::group::MemberId;
use crate::observe::group::MemberStatus;
use crate::observe::verification::Verification;

/// A member's replication link, as the primary sees it.
pub(crate) struct MemberLink {
    pub id: LinkId,
    pub is_online: bool,
    pub can_verify: bool,
    pub report: Option<Report>,
}

struct Member {
    id: MemberId,
    address: String,
    link: Option<LinkId>,
    /// The last report, or the reason why the member is left out.
    state: Result<Option<Progress>, &'static str>,
}

impl Member {
    fn is_awaited(&self) -> bool {
        matches!(self.state, Ok(None | Some(Progress::Busy | Progress::Ready)))
    }

    fn is_preparing(&self) -> bool {
        matches!(self.state, Ok(None | Some(Progress::Busy)))
    }
}

pub(super) struct Round {
    number: u64,
    /// The primary is the first.
    members: Vec<Member>,
    /// From this time the cut waits only for the primary, so that one stuck member leaves time for the others.
    cut_by_ms: u64,
    deadline_ms: u64,
    is_cut: bool,
}

impl Round {
    pub(super) fn new(number: u64, mut members: Vec<MemberStatus>, now_ms: u64, timeout_ms: u64) -> Round {
        members.indirect_sort_by_key(|member| !member.is_primary);
        let new = |MemberStatus { id, address, .. }| Member { id, address, link: None, state: Ok(None) };
        Round {
            number,
            members: members.into_iter().map(new).collect(),
            cut_by_ms: now_ms.saturating_add(timeout_ms / 2),
            deadline_ms: now_ms.saturating_add(timeout_ms),
            is_cut: false,
        }
    }

    pub(super) fn number(&self) -> u64 {
        self.number
    }

    /// Takes note of the primary's own progress, and of the other members' links.
    pub(super) fn observe(
        &mut self,
        own: Option<Progress>,
        is_up: impl Fn(&str) -> bool,
        link_of: impl Fn(MemberId) -> Option<MemberLink>,
    ) {
        let Some((primary, others)) = self.members.split_first_mut() else { return };
        primary.state = Ok(own);
        for member in others.iter_mut().filter(|member| member.is_awaited()) {
            let link = link_of(member.id).filter(|link| *member.link.get_or_insert(link.id) == link.id);
            member.state = match link {
                _ if !is_up(&member.address) => Err("it is down"),
                None => Err("its replication link is down"),
                Some(link) if !link.can_verify => Err("its version cannot verify with the primary's"),
                Some(link) if !link.is_online => Err("it is in a full sync"),
                Some(link) => {
                    Ok(link.report.filter(|report| report.round == self.number).map(|report| report.progress))
                }
            };
        }
    }

    /// Returns true once, when the cut is due. The members that are not ready then are left out.
    pub(super) fn take_cut(&mut self, now_ms: u64) -> bool {
        let needed = if now_ms < self.cut_by_ms { self.members.len() } else { 1 };
        if self.is_cut || self.members.iter().take(needed).any(Member::is_preparing) {
            return false;
        }
        for member in self.members.iter_mut().filter(|member| member.is_preparing()) {
            member.state = member.state.and_then(|progress| Err(reason(progress)));
        }
        self.is_cut = true;
        true
    }

    pub(super) fn is_over(&self, now_ms: u64) -> bool {
        now_ms >= self.deadline_ms || self.is_interrupted() || !self.members.iter().any(Member::is_awaited)
    }

    fn is_interrupted(&self) -> bool {
        self.members.first().is_some_and(|primary| primary.state == Ok(Some(Progress::Interrupted)))
    }

    pub(super) fn result(&self) -> Verification {
        let mut result = Verification { offset: None, members: Vec::new() };
        for member in &self.members {
            let digest = member.state.and_then(|progress| match progress {
                Some(Progress::Done { offset, digest }) => {
                    // Only a replica stops its stream at the marker, and so knows the marker's offset.
                    result.offset = member.link.and(Some(offset));
                    Ok(digest)
                }
                _ if member.is_awaited() && self.is_interrupted() => Err("the primary could not be checked"),
                _ => Err(reason(progress)),
            });
            result.members.push((member.address.clone(), digest));
        }
        result
    }
}

/// Returns why a member that has come no further has no digest.
fn reason(progress: Option<Progress>) -> &'static str {
    match progress {
        Some(Progress::Busy) => "it was writing a snapshot until the timeout",
        Some(Progress::Interrupted) => "a disk fault, a save, a full sync or a shutdown has interrupted it",
        None | Some(Progress::Ready | Progress::Done { .. }) => "it has not answered within the timeout",
    }
}
