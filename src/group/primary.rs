//! The appointed member's tenure: its lease, its quorum, and the hand-over to a successor.
//!
//! A hand-over pauses writes, waits until a voter has them all, and resigns in its favour. It needs no seal and waits
//! for no lease, because the only member that could commit or answer in the epoch has stopped for good.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use tracing::{info, warn};

use super::message::{Beacon, Echo, Leading};
use super::position::Position;
use super::record::{Appointment, Member, MemberId, Record, Standing};
use super::{Duty, Epoch, Group, LEASE_MS, Rule};

/// How long writes may be paused for a hand-over, unless FAILOVER says otherwise.
pub const HAND_OVER_MS: u64 = 5000;
/// For how long after an unplanned failover the primary hands over to a member with a better `replica-priority`.
const PRIORITY_WINDOW_MS: u64 = 60_000;
/// The pause after a hand-over that the primary began by itself, and that timed out.
const HAND_OVER_RETRY_MS: u64 = 30_000;
/// The pause if such a hand-over ended early, because the successor or the quorum was missing for a moment.
const INTERRUPTED_HAND_OVER_RETRY_MS: u64 = 1000;
/// How long an appointed member waits for its state file, before it leaves the role to a member with a working disk.
const SAVE_PATIENCE_MS: u64 = 5000;

#[derive(Clone, Debug)]
enum Stage {
    Leading,
    HandingOver { to: Option<MemberId>, deadline_ms: u64 },
    Resigned { successor: Option<Appointment>, since_ms: u64 },
}

#[derive(Clone, Debug)]
pub(super) struct Tenure {
    pub epoch: Epoch,
    appointment: Appointment,
    stage: Stage,
    appointed_ms: u64,
    /// When the data plane took the role.
    began_ms: Option<u64>,
    /// For each member, the time of the latest beacon for which it has granted a lease.
    grants: BTreeMap<MemberId, u64>,
    pub lease_until_ms: u64,
    /// False from when a majority has been missing for `group-timeout` until there is a lease again.
    pub has_quorum: bool,
    /// A revision of the voters, and the end of the stream when it took effect.
    revision_began: Option<(u64, u64)>,
    /// The latest revision whose voters have committed that far.
    revision: Option<u64>,
    next_own_hand_over_ms: u64,
}

impl Tenure {
    pub(super) fn has_resigned(&self) -> bool {
        matches!(self.stage, Stage::Resigned { .. })
    }

    pub(super) fn pauses_writes(&self) -> bool {
        matches!(self.stage, Stage::HandingOver { .. } | Stage::Resigned { successor: Some(_), .. })
    }

    pub(super) fn is_handing_over(&self) -> bool {
        !matches!(self.stage, Stage::Leading)
    }

    fn resign(&mut self, successor: Option<Appointment>, now_ms: u64) {
        self.stage = Stage::Resigned { successor, since_ms: now_ms };
        self.lease_until_ms = self.lease_until_ms.min(now_ms);
    }
}

impl Group {
    pub(super) fn step_primary(&mut self) {
        self.update_tenure();
        let (Some(mut tenure), Some(record)) = (self.tenure.clone(), self.record()) else { return };
        let is_in_role = self.data.duty == Some(Duty::Lead(tenure.epoch));
        if let Stage::Resigned { since_ms, .. } = tenure.stage {
            assert!(tenure.lease_until_ms <= since_ms, "a lease outlasts the resignation");
            tenure.has_quorum &= self.now_ms < since_ms + self.settings.timeout_ms && self.has_majority();
        } else if is_in_role {
            assert_eq!(tenure.appointment.run, self.run, "a member leads under the appointment of another run");
            tenure.began_ms.get_or_insert(self.now_ms);
            self.renew_lease(&mut tenure, record);
            self.confirm_revision(&mut tenure, record);
            self.advance_hand_over(&mut tenure, record);
        } else if self.orders.duty == Duty::Idle
            && self.data.duty == Some(Duty::Idle)
            && self.position().unwrap_or_default() < tenure.appointment.position
        {
            warn!("Group: this member no longer has the data for which it was appointed, and declines.");
            tenure.resign(None, self.now_ms);
        }
        let is_blocked = if is_in_role { !self.may_acknowledge() } else { !self.is_epoch_saved() };
        let patience_ms = SAVE_PATIENCE_MS + self.leadership.usual_saves_ms();
        let is_late = tenure.lease_until_ms == 0 && self.now_ms >= tenure.appointed_ms + patience_ms;
        if is_blocked && (self.save_failure.is_some() || is_late) && !tenure.has_resigned() {
            warn!("Group: this member cannot save its appointment, and declines.");
            tenure.resign(None, self.now_ms);
        }
        self.tenure = Some(tenure);
    }

    /// Begins or ends the tenure, as the record says.
    fn update_tenure(&mut self) {
        let Some(record) = self.record() else { return self.tenure = None };
        let epoch = Epoch { tag: record.generation.tag, number: record.epoch };
        let appointment = record.primary.filter(|primary| primary.member == self.id);
        if let Some(tenure) = &self.tenure {
            let ignores_record = self.omits(Rule::Fencing) && tenure.began_ms.is_some() && !tenure.has_resigned();
            if appointment.is_some() && tenure.epoch == epoch || ignores_record {
                return;
            }
            let may_have_tail = !matches!(tenure.stage, Stage::Resigned { successor: Some(_), .. });
            self.holdings.has_caught_up &= !(may_have_tail && tenure.began_ms.is_some());
        }
        self.tenure = appointment.map(|appointment| Tenure {
            epoch,
            appointment,
            stage: Stage::Leading,
            appointed_ms: self.now_ms,
            began_ms: None,
            grants: BTreeMap::new(),
            lease_until_ms: 0,
            has_quorum: true,
            revision_began: None,
            revision: None,
            next_own_hand_over_ms: 0,
        });
        if let Some(tenure) = self.tenure.as_mut().filter(|tenure| tenure.appointment.run != self.run) {
            tenure.resign(None, self.now_ms);
        }
    }

    pub(super) fn note_grant(&mut self, beacon: &Beacon, echo: Echo) {
        let Some(record) = self.record().filter(|record| record.member(beacon.id).is_some()) else { return };
        let is_current = beacon.agrees_with(record) || self.omits(Rule::Fencing);
        if let Some(tenure) = self.tenure.as_mut().filter(|_| echo.grants_lease && is_current) {
            tenure.grants.insert(beacon.id, echo.sent_ms);
        }
    }

    fn renew_lease(&self, tenure: &mut Tenure, record: &Record) {
        let Group { now_ms, id, .. } = *self;
        tenure.grants.retain(|id, _| record.member(*id).is_some());
        let grant =
            |member: &Member| if member.id == id { Some(now_ms) } else { tenure.grants.get(&member.id).copied() };
        let mut grants: Vec<u64> = record.voters().filter_map(grant).collect();
        grants.sort_unstable_by_key(|granted_ms| Reverse(*granted_ms));
        let granted_ms = grants.get(record.majority() - 1).copied().filter(|_| self.data.commits.committed().is_some());
        let lease_ms = if self.omits(Rule::Lease) { u64::from(u32::MAX) } else { LEASE_MS };
        tenure.lease_until_ms = granted_ms.map_or(0, |granted_ms| granted_ms + lease_ms);

        let is_recent =
            |time_ms: Option<u64>| time_ms.is_some_and(|time_ms| now_ms < time_ms + self.settings.timeout_ms);
        let is_patient = tenure.has_quorum && is_recent(tenure.began_ms.max(Some(self.peers.awake_ms)));
        let has_quorum = self.has_majority() && (is_recent(granted_ms) || is_patient);
        match (std::mem::replace(&mut tenure.has_quorum, has_quorum), has_quorum) {
            (true, false) => {
                warn!("Group: no majority follows this primary. It closes its clients and refuses commands.")
            }
            (false, true) => info!("Group: a majority follows this primary again."),
            (true, true) | (false, false) => {}
        }
    }

    /// Notes when the current voters have every write that earlier voters may have committed.
    fn confirm_revision(&self, tenure: &mut Tenure, record: &Record) {
        let Some(history) = &self.data.history else { return };
        let began = tenure.revision_began.filter(|(revision, _)| *revision == record.revision);
        let (revision, offset) = *tenure.revision_began.insert(began.unwrap_or((record.revision, history.offset)));
        let others: Vec<MemberId> = record.voters().map(|member| member.id).filter(|id| *id != self.id).collect();
        if self.data.commits.majority_offset(history.offset, &others) >= offset {
            tenure.revision = Some(revision);
        }
    }

    /// Returns what this member says about its tenure. A member that is still taking the role says nothing.
    pub(super) fn leading(&self) -> Option<Leading> {
        let tenure = self.tenure.as_ref()?;
        if let Stage::Resigned { successor, .. } = tenure.stage {
            return Some(Leading::Resigned { successor });
        }
        tenure.began_ms.map(|_| Leading::Active {
            is_serving: tenure.has_quorum && tenure.lease_until_ms > 0,
            revision: tenure.revision,
            committed: self.data.commits.committed().unwrap_or(0),
        })
    }

    // Hand-over

    /// Returns the voters that could take over from the primary, best first. `replica-priority 0` excludes a member,
    /// unless it is the one that was asked for.
    pub(super) fn successors<'a>(&'a self, record: &'a Record, to: Option<MemberId>) -> Vec<&'a Beacon> {
        let primary = record.primary.map(|primary| primary.member);
        let members = record.members.iter().filter(|member| member.standing == Standing::Voter);
        let mut beacons: Vec<&Beacon> = members
            .filter_map(|member| self.beacon_of(member))
            .filter(|beacon| Some(beacon.id) != primary && to.map_or(beacon.priority > 0, |to| to == beacon.id))
            .filter(|beacon| beacon.is_caught_up && beacon.has_majority && !beacon.is_exiting)
            .collect();
        beacons.sort_by_key(|beacon| beacon.priority);
        beacons
    }

    /// Starts a hand-over. The error is the reason for refusing.
    pub(super) fn begin_hand_over(&mut self, to: Option<MemberId>, timeout_ms: u64) -> Result<(), &'static str> {
        let has_successor = self.record().is_some_and(|record| !self.successors(record, to).is_empty());
        let deadline_ms = self.now_ms.saturating_add(timeout_ms);
        match &mut self.tenure {
            None => Err("FAILOVER is not valid when server is a replica."),
            Some(tenure) if tenure.is_handing_over() => Err("FAILOVER already in progress."),
            Some(_) if !has_successor && to.is_some() => Err("FAILOVER target replica is not online."),
            Some(_) if !has_successor => Err("FAILOVER requires connected replicas."),
            Some(tenure) => {
                info!("Group: this primary pauses writes to hand over.");
                tenure.stage = Stage::HandingOver { to, deadline_ms };
                Ok(())
            }
        }
    }

    /// Handles FAILOVER ABORT. The error is the reason for refusing.
    pub(crate) fn abort_hand_over(&mut self) -> Result<(), &'static str> {
        match self.tenure.as_mut().map(|tenure| &mut tenure.stage) {
            Some(stage @ Stage::HandingOver { .. }) => {
                *stage = Stage::Leading;
                Ok(())
            }
            Some(Stage::Resigned { .. }) => Err("The primary has already resigned."),
            Some(Stage::Leading) | None => Err("No failover in progress."),
        }
    }

    fn advance_hand_over(&self, tenure: &mut Tenure, record: &Record) {
        let Stage::HandingOver { to, deadline_ms } = tenure.stage else {
            if let Some(to) = self.preferred_successor(tenure, record) {
                info!("Group: this primary hands over to {}, which is preferred.", to.address);
                tenure.stage = Stage::HandingOver { to: Some(to.id), deadline_ms: self.now_ms + HAND_OVER_MS };
                tenure.next_own_hand_over_ms = self.now_ms + HAND_OVER_RETRY_MS;
            }
            return;
        };
        let successors = self.successors(record, to);
        let Some(best) = successors.first().filter(|_| self.now_ms < deadline_ms && tenure.has_quorum) else {
            warn!("Group: the hand-over is called off, because no member has caught up in time.");
            if self.now_ms < deadline_ms {
                tenure.next_own_hand_over_ms = self.now_ms + INTERRUPTED_HAND_OVER_RETRY_MS;
            }
            return tenure.stage = Stage::Leading;
        };
        let commits = &self.data.commits;
        let Some(end) = self.data.paused_at.filter(|end| commits.committed() >= Some(*end)) else { return };
        let has_all = |beacon: &&&Beacon| beacon.priority == best.priority && commits.acknowledged_by(beacon.id) >= end;
        // Without a Raft leader the successor could not be appointed, and the group would have no primary.
        if let Some(successor) = successors.iter().find(has_all).filter(|_| self.beacon.raft.has_leader) {
            info!("Group: {} has all writes. This primary resigns.", successor.address);
            let position = Position { epoch: tenure.epoch.number, offset: end };
            let appointment = Appointment { member: successor.id, run: successor.run, position, is_planned: true };
            tenure.resign(Some(appointment), self.now_ms);
        }
    }

    /// Returns the member to hand over to without being asked: because this one is retiring or should never be the
    /// primary, or because an election has passed over a member with a better priority.
    fn preferred_successor<'a>(&'a self, tenure: &Tenure, record: &'a Record) -> Option<&'a Beacon> {
        let best = self.successors(record, None).into_iter().next()?;
        let retires = record.member(self.id).is_some_and(|own| own.standing == Standing::Retiring);
        let is_fresh = !tenure.appointment.is_planned && self.now_ms < tenure.began_ms? + PRIORITY_WINDOW_MS;
        let is_preferred = retires || self.settings.priority == 0 || is_fresh && best.priority < self.settings.priority;
        (is_preferred && tenure.has_quorum && self.now_ms >= tenure.next_own_hand_over_ms).then_some(best)
    }
}
