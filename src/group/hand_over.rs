//! How a primary gives up its role: on request, for a preferred member, or because it cannot serve.
//!
//! 1. It asks all members for a self-check (`check.rs`), and keeps serving.
//! 2. Once a majority has passed, it pauses writes.
//! 3. Once a successor and that majority have all writes, it resigns in the successor's favour. That needs no seal and
//!    waits for no lease, because the only member that could commit or answer in the epoch has stopped for good.
//!
//! A primary whose own shards or disk prevent step 3 resigns without a successor, and the others elect one.
//!
//! Invariants
//! - The primary resigns only if a majority has just shown that it can carry on. A fault that all members share
//!   therefore causes no failover.

use tracing::{info, warn};

use super::message::Beacon;
use super::position::Position;
use super::primary::{Stage, Tenure};
use super::record::{Appointment, Member, MemberId, Record, Standing};
use super::{Group, Rule, Trouble};
use crate::base::sort::IndirectSort;

/// How long a hand-over may take, unless FAILOVER says otherwise.
pub const HAND_OVER_MS: u64 = 5000;
/// How long a primary in trouble tries to pass on all its writes. If it succeeds, it needs no full sync afterwards.
const TROUBLED_DRAIN_MS: u64 = 100;
/// The time within which healthy members pass their check.
const USUAL_CHECK_MS: u64 = 250;
/// For how long after an unplanned failover the primary hands over to a member with a better `replica-priority`.
const PRIORITY_WINDOW_MS: u64 = 60_000;
/// The pause after a hand-over to a preferred member that has timed out.
const PREFERRED_RETRY_MS: u64 = 30_000;
/// The pause after any other hand-over that was called off, before the primary begins one by itself.
const RETRY_MS: u64 = 1000;

#[derive(Clone, Copy, Debug)]
pub(super) struct HandOver {
    to: Option<MemberId>,
    began_ms: u64,
    deadline_ms: u64,
    /// Identifies the requested check.
    pub check: u64,
}

impl Tenure {
    /// Whether a successor is about to take over, so that a new client should wait for that.
    pub(super) fn awaits_successor(&self, now_ms: u64) -> bool {
        self.pauses_writes() || matches!(self.stage, Stage::HandingOver(own) if now_ms < own.began_ms + USUAL_CHECK_MS)
    }
}

impl Beacon {
    /// Whether nothing is known that would keep the sender from electing a primary and following it.
    pub(super) fn can_follow(&self) -> bool {
        let has_data = self.is_intact && self.position.is_some();
        let works = !self.cannot_save && self.health.trouble.is_none_or(|trouble| trouble == Trouble::SnapshotFails);
        has_data && works && self.has_majority
    }

    pub(super) fn can_lead(&self) -> bool {
        self.can_follow() && self.health.trouble.is_none() && !self.is_exiting
    }
}

impl Group {
    /// Whether `heir` and enough other members could form a majority under it. Only those count for which `counts` is
    /// true.
    fn has_support(&self, record: &Record, heir: &Beacon, counts: impl Fn(&Beacon) -> bool) -> bool {
        let supports = |b: &Beacon| b.can_follow() && !b.health.refused_by.contains(&heir.address) && counts(b);
        heir.can_lead() && counts(heir) && record.is_majority(|member| self.beacon_of(member).is_some_and(supports))
    }

    /// Whether the sender of `beacon` has passed `check`, including a new link to `heir`.
    fn has_passed(&self, beacon: &Beacon, check: u64, heir: &Beacon) -> bool {
        let health = &beacon.health;
        health.passed_check.is_none_or(|passed| passed == check) && !health.probing.contains(&heir.address)
            || self.omits(Rule::Check)
    }

    /// Returns the voters that could take over from the primary, best first. `replica-priority 0` excludes a member,
    /// unless it is the one that was asked for.
    pub(super) fn successors<'a>(&'a self, record: &'a Record, to: Option<MemberId>) -> Vec<&'a Beacon> {
        let primary = record.primary.map(|primary| primary.member);
        let members = record.members.iter().filter(|member| member.standing == Standing::Voter);
        // A primary that exits has nothing to lose by waiting for a member that lags.
        let follows =
            |b: &Beacon| b.is_caught_up || self.requests.is_exiting && self.data.commits.acknowledged_by(b.id) > 0;
        let mut beacons: Vec<&Beacon> = members
            .filter_map(|member| self.beacon_of(member))
            .filter(|beacon| Some(beacon.id) != primary && to.map_or(beacon.priority > 0, |to| to == beacon.id))
            .filter(|beacon| follows(beacon) && self.has_support(record, beacon, |_| true))
            .collect();
        beacons.indirect_sort_by_key(|beacon| (!beacon.is_caught_up, beacon.priority));
        beacons
    }

    /// Whether the other members could elect a primary without this one. With `check`, they must have passed that.
    fn is_replaceable(&self, record: &Record, check: Option<u64>) -> bool {
        let votes = |member: &Member| member.id != self.id && self.peers.up(member).is_some_and(|b| !b.cannot_save);
        let is_electable = |heir: &Beacon| {
            let has_passed = |beacon: &Beacon| check.is_none_or(|check| self.has_passed(beacon, check, heir));
            self.has_support(record, heir, |beacon| beacon.id != self.id && has_passed(beacon))
        };
        record.voters().filter_map(|member| self.peers.up(member)).any(is_electable) && self.is_raft_majority(votes)
    }

    fn new_hand_over(&self, to: Option<MemberId>, timeout_ms: u64) -> Stage {
        let check = (self.run + self.now_ms) % super::wire::MAX_NUMBER + 1;
        let deadline_ms = self.now_ms.saturating_add(timeout_ms);
        Stage::HandingOver(HandOver { to, began_ms: self.now_ms, deadline_ms, check })
    }

    /// Starts a hand-over. The error is the reason for refusing.
    pub(super) fn begin_hand_over(&mut self, to: Option<MemberId>, timeout_ms: u64) -> Result<(), &'static str> {
        let has_successor = self.record().is_some_and(|record| !self.successors(record, to).is_empty());
        let is_online = self.peers.all_up().any(|b| b.is_caught_up && to.map_or(b.priority > 0, |to| to == b.id));
        let stage = self.new_hand_over(to, timeout_ms);
        match &mut self.tenure {
            None => Err("FAILOVER is not valid when server is a replica."),
            Some(tenure) if tenure.is_ending() => Err("FAILOVER already in progress."),
            Some(tenure) if has_successor => {
                info!("Group: this primary begins to hand over.");
                tenure.stage = stage;
                Ok(())
            }
            Some(_) if is_online => Err("FAILOVER could not finish now. GROUP STATUS says why."),
            Some(_) if to.is_some() => Err("FAILOVER target replica is not online."),
            Some(_) => Err("FAILOVER requires connected replicas."),
        }
    }

    /// Handles FAILOVER ABORT. The error is the reason for refusing.
    pub(crate) fn abort_hand_over(&mut self) -> Result<(), &'static str> {
        let is_troubled = self.reason_to_resign().is_some();
        match &mut self.tenure {
            Some(tenure) if tenure.has_resigned() => Err("The primary has already resigned."),
            Some(tenure) if tenure.is_ending() && is_troubled => {
                Err("The primary cannot serve. GROUP STATUS says why.")
            }
            Some(tenure) if tenure.is_ending() => {
                (tenure.stage, tenure.paused_ms) = (Stage::Leading, None);
                Ok(())
            }
            Some(_) | None => Err("No failover in progress."),
        }
    }

    pub(super) fn advance_hand_over(&self, tenure: &mut Tenure, record: &Record) {
        let Stage::HandingOver(hand_over) = tenure.stage else { return self.consider_hand_over(tenure, record) };
        let HandOver { to, began_ms, deadline_ms, check } = hand_over;
        let successors = if tenure.has_quorum { self.successors(record, to) } else { Vec::new() };
        let is_troubled = self.reason_to_resign().is_some();
        let may_seal = self.is_replaceable(record, Some(check));
        if may_seal && self.cannot_drain(tenure, hand_over) {
            warn!("Group: this primary cannot pass on its last writes. It resigns, and the others elect a primary.");
            return tenure.resign(None, self.now_ms);
        }
        let needs_election = is_troubled || tenure.pauses_writes() && self.is_drain_blocked();
        if self.now_ms >= deadline_ms || successors.is_empty() && !(needs_election && self.is_replaceable(record, None))
        {
            warn!("Group: the hand-over is called off, because no member is ready to take over.");
            (tenure.stage, tenure.paused_ms, tenure.next_hand_over_ms) = (Stage::Leading, None, self.now_ms + RETRY_MS);
            tenure.next_preferred_ms.take_if(|_| self.now_ms < deadline_ms);
            return;
        }
        // A primary that exits will not be in its successor's majority, so it waits a while for those that will.
        let leaves =
            self.requests.is_exiting && self.now_ms < began_ms + HAND_OVER_MS / 2 && self.is_replaceable(record, None);
        let ready_with = |offset: u64| {
            successors.iter().filter(|heir| heir.priority == successors[0].priority).find(|heir| {
                let has_writes =
                    |id| if id == self.id { !leaves } else { self.data.commits.acknowledged_by(id) >= offset };
                self.has_support(record, heir, |beacon| self.has_passed(beacon, check, heir) && has_writes(beacon.id))
            })
        };
        if ready_with(0).is_some() || is_troubled && may_seal {
            tenure.paused_ms.get_or_insert(self.now_ms);
        }
        let end =
            self.data.paused_at.filter(|end| tenure.pauses_writes() && self.data.commits.committed() >= Some(*end));
        // Without a Raft leader the successor could not be appointed, and the group would have no primary.
        if let Some(end) = end.filter(|_| self.beacon.raft.has_leader)
            && let Some(successor) = ready_with(end)
        {
            info!("Group: {} has all writes. This primary resigns.", successor.address);
            let position = Position { epoch: tenure.epoch.number, offset: end };
            let appointment = Appointment { member: successor.id, run: successor.run, position, is_planned: true };
            tenure.resign(Some(appointment), self.now_ms);
        }
    }

    /// Whether this primary has had its time to pass on its writes, and should leave the rest to an election.
    fn cannot_drain(&self, tenure: &Tenure, hand_over: HandOver) -> bool {
        let Some(paused_ms) = tenure.paused_ms else { return false };
        if self.reason_to_resign().is_none() {
            // A short TIMEOUT proves nothing about the primary.
            self.is_drain_blocked() && self.now_ms >= hand_over.deadline_ms.max(hand_over.began_ms + HAND_OVER_MS)
        } else if self.settings.is_async && !self.is_fully_received() {
            // The writes that are still on their way have been acknowledged.
            self.now_ms >= hand_over.deadline_ms
        } else {
            self.now_ms >= paused_ms + TROUBLED_DRAIN_MS
        }
    }

    /// Whether this primary's shards have yet to pause, or its disk lacks their last writes.
    fn is_drain_blocked(&self) -> bool {
        let own = self.acknowledgeable_position().map(|position| position.offset);
        self.data.paused_at.is_none_or(|end| own < Some(end))
    }

    /// Whether another member has all writes that this primary may have acknowledged.
    fn is_fully_received(&self) -> bool {
        self.peers.all_up().any(|beacon| beacon.can_lead() && beacon.position >= self.acknowledgeable_position())
    }

    /// Begins a hand-over without being asked, if there is a reason.
    fn consider_hand_over(&self, tenure: &mut Tenure, record: &Record) {
        if self.now_ms < tenure.next_hand_over_ms {
            return;
        }
        if let Some(trouble) = self.reason_to_resign() {
            if self.is_replaceable(record, None) || tenure.has_quorum && !self.successors(record, None).is_empty() {
                warn!("Group: this primary {}, and begins to hand over.", trouble.describe());
                tenure.stage = self.new_hand_over(None, HAND_OVER_MS);
            }
        } else if let Some(to) = self.preferred_successor(tenure, record) {
            info!("Group: this primary hands over to {}, which is preferred.", to.address);
            tenure.stage = self.new_hand_over(Some(to.id), HAND_OVER_MS);
            tenure.next_preferred_ms = Some(self.now_ms + PREFERRED_RETRY_MS);
        }
    }

    /// Returns a better primary: because this one is retiring or should never be the primary, or because an election
    /// has passed over a member with a better priority.
    fn preferred_successor<'a>(&'a self, tenure: &Tenure, record: &'a Record) -> Option<&'a Beacon> {
        let retires = record.member(self.id).is_some_and(|own| own.standing == Standing::Retiring);
        let must_leave = retires || self.settings.priority == 0;
        let is_fresh = !tenure.appointment.is_planned && self.now_ms < tenure.began_ms? + PRIORITY_WINDOW_MS;
        if !(must_leave || is_fresh) || !tenure.has_quorum || Some(self.now_ms) < tenure.next_preferred_ms {
            return None;
        }
        let best = self.successors(record, None).into_iter().next()?;
        (must_leave || best.priority < self.settings.priority).then_some(best)
    }
}
