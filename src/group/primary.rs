//! The appointed member's tenure: its lease and its quorum. `hand_over.rs` ends it.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use tracing::{info, warn};

use super::hand_over::HandOver;
use super::message::{Beacon, Echo, Leading};
use super::record::{Appointment, Member, MemberId, Record};
use super::{Assignment, Duty, Epoch, Group, LEASE_MS, Rule, Trouble};

/// How long an appointed member waits for its state file, before it leaves the role to a member with a working disk.
const SAVE_PATIENCE_MS: u64 = 5000;

#[derive(Clone, Debug)]
pub(super) enum Stage {
    Leading,
    HandingOver(HandOver),
    Resigned { successor: Option<Appointment>, since_ms: u64 },
}

#[derive(Clone, Debug)]
pub(super) struct Tenure {
    pub epoch: Epoch,
    pub appointment: Appointment,
    pub stage: Stage,
    /// Since when writes are paused for a hand-over.
    pub paused_ms: Option<u64>,
    appointed_ms: u64,
    /// When the data plane took the role.
    pub began_ms: Option<u64>,
    /// For each member, the time of the latest beacon for which it has granted a lease.
    grants: BTreeMap<MemberId, u64>,
    pub lease_until_ms: u64,
    /// False from when a majority has been missing for `group-timeout` until there is a lease again.
    pub has_quorum: bool,
    /// A revision of the voters, and the end of the stream when it took effect.
    revision_began: Option<(u64, u64)>,
    /// The latest revision whose voters have committed that far.
    revision: Option<u64>,
    /// The earliest time for a hand-over that nobody has requested, and for one to a preferred member.
    pub next_hand_over_ms: u64,
    pub next_preferred_ms: Option<u64>,
    /// The assignment that this primary has last requested.
    pub request: Option<Arc<Assignment>>,
}

impl Tenure {
    pub(super) fn has_resigned(&self) -> bool {
        matches!(self.stage, Stage::Resigned { .. })
    }

    pub(super) fn pauses_writes(&self) -> bool {
        self.paused_ms.is_some()
    }

    pub(super) fn requested_check(&self) -> Option<u64> {
        match self.stage {
            Stage::HandingOver(hand_over) => Some(hand_over.check),
            Stage::Leading | Stage::Resigned { .. } => None,
        }
    }

    pub(super) fn is_handing_over(&self) -> bool {
        self.pauses_writes() || self.requested_check().is_some()
    }

    /// Whether the member is handing over, or has resigned for any reason.
    pub(super) fn is_ending(&self) -> bool {
        !matches!(self.stage, Stage::Leading)
    }

    pub(super) fn resign(&mut self, successor: Option<Appointment>, now_ms: u64) {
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
        } else if let Some(trouble @ (Trouble::ShardHangs | Trouble::ScriptRuns)) = self.reason_to_resign() {
            warn!("Group: this member {}, and declines.", trouble.describe());
            tenure.resign(None, self.now_ms);
        }
        let is_blocked = if is_in_role { !self.may_acknowledge() } else { !self.is_epoch_saved() };
        let patience_ms = SAVE_PATIENCE_MS + self.leadership.usual_saves_ms();
        let is_late = tenure.lease_until_ms == 0 && self.now_ms >= tenure.appointed_ms + patience_ms;
        if is_blocked && (self.save_failure.is_some() || is_late) && !tenure.has_resigned() {
            warn!("Group: this member cannot save its appointment, and declines.");
            tenure.resign(None, self.now_ms);
        }
        if tenure.has_resigned() && self.troubles.own().is_some() {
            // Report late, because a Raft leader of an earlier version ignores health and would elect this member again.
            self.promised_until_ms = self.promised_until_ms.max(self.now_ms + 3 * LEASE_MS);
        }
        self.tenure = Some(tenure);
    }

    /// See [`Orders::has_handed_over`](super::Orders::has_handed_over).
    pub(super) fn has_handed_over(&self) -> bool {
        let Some(tenure) = &self.tenure else { return false };
        let Stage::Resigned { successor: Some(successor), since_ms } = tenure.stage else { return false };
        let takes_clients = self.settings.is_in_cluster
            || self.peers.all_up().any(|beacon| beacon.id == successor.member && beacon.takes_sessions);
        takes_clients && tenure.lease_until_ms == since_ms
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
            paused_ms: None,
            next_hand_over_ms: 0,
            next_preferred_ms: None,
            request: None,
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
}
