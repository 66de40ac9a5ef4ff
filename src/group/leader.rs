//! The decisions of Raft's leader: sealing an epoch, appointing a primary, and changing the members.

use std::cmp::Reverse;

use super::Group;
use super::forming::has_foreign_data;
use super::invariants::assert_proposal;
use super::message::{Beacon, Leading};
use super::position::Position;
use super::record::{Appointment, Member, Record, Standing};

/// How long an election waits for further reports once a majority has reported. A late member may have more data, and
/// would need a full sync, or a better priority.
const LATE_REPORT_MS: u64 = 100;

/// Whether a member at `position` has every committed write: it has at least the data of a majority of the voters.
/// Every committed write is on a majority too, and the two majorities share a member.
pub(super) fn is_electable(position: Position, reports: &[Position], majority: usize) -> bool {
    reports.iter().filter(|report| **report <= position).count() >= majority
}

impl Group {
    pub(super) fn step_leader(&mut self) {
        let may_propose = self.consensus.as_ref().is_some_and(|consensus| consensus.may_propose());
        let Some(record) = self.record().filter(|_| may_propose).cloned() else { return };
        let next = match record.primary {
            Some(_) => {
                self.leadership.has_reports_since_ms = None;
                self.end_epoch(&record).or_else(|| self.change_assignment(&record))
            }
            None => self.elect(&record),
        };
        if next.is_none() && self.consensus.as_mut().is_some_and(|consensus| consensus.propose_config()) {
            return;
        }
        let next = next.or_else(|| self.change_members(&record)).or_else(|| self.change_voters(&record));
        if let Some((consensus, next)) = self.consensus.as_mut().zip(next) {
            assert_proposal(&record, &next);
            consensus.propose(next);
        }
    }

    /// Whether this member, if it were Raft's leader, would end the epoch, appoint a primary or change the assignment.
    pub(super) fn sees_decision(&self) -> bool {
        self.record().is_some_and(|record| match record.primary {
            Some(_) if self.serving_primary().is_some() => self.change_assignment(record).is_some(),
            Some(_) => self.end_epoch(record).is_some(),
            None => self.best_report(record).is_some(),
        })
    }

    /// Returns the beacon of a member that is up and speaks about the same primary or election as `record`.
    fn current_beacon(&self, member: &Member, record: &Record) -> Option<&Beacon> {
        self.beacon_of(member).filter(|beacon| beacon.agrees_with(record))
    }

    /// Returns the record that seals the epoch or appoints the primary's successor, if the epoch should end.
    fn end_epoch(&self, record: &Record) -> Option<Record> {
        let sealed = Record { primary: None, ..record.clone() };
        if let Some(Leading::Resigned { successor }) = self.primary_state() {
            let is_there = |successor: &Appointment| {
                let member = record.member(successor.member).filter(|member| member.votes());
                member.is_some_and(|member| !self.is_lost(member))
            };
            return Some(successor.filter(is_there).map_or(sealed, |successor| appoint(record, successor)));
        }
        let suspects = |member: &Member| self.current_beacon(member, record).is_some_and(|b| b.suspects_primary);
        record.is_majority(suspects).then_some(sealed)
    }

    /// Returns the record that appoints the member with the best report, once enough members have reported.
    fn elect(&mut self, record: &Record) -> Option<Record> {
        let choice = self.best_report(record);
        let Some((appointment, waits)) = choice else {
            self.leadership.has_reports_since_ms = None;
            return None;
        };
        let since_ms = *self.leadership.has_reports_since_ms.get_or_insert(self.now_ms);
        (!waits || self.now_ms >= since_ms + LATE_REPORT_MS).then(|| appoint(record, appointment))
    }

    /// Returns the appointment that the reports so far allow, and whether a further report is to be expected.
    fn best_report(&self, record: &Record) -> Option<(Appointment, bool)> {
        let up = || record.voters().filter_map(|member| Some((member, self.beacon_of(member)?)));
        // One member that promises durability is enough to hold the whole group to it.
        let is_async = self.settings.is_async && up().all(|(_, beacon)| beacon.is_async);
        let report = |beacon: &Beacon| match beacon.reports && beacon.agrees_with(record) {
            true if is_async => Some(beacon.position.unwrap_or_default()),
            true => beacon.position,
            false => None,
        };
        // Only the reports of intact members count. Another member may still be the only one that reaches the floor.
        let counts = |beacon: &Beacon| beacon.is_intact || is_async;
        let reports: Vec<Position> = up().filter_map(|(_, beacon)| report(beacon).filter(|_| counts(beacon))).collect();
        let floor = record.floor_with(is_async);
        let is_healthy = |beacon: &Beacon| beacon.health.trouble.is_none() && !beacon.cannot_save;
        let candidates = up().enumerate().filter_map(|(place, (member, beacon))| {
            let position =
                report(beacon).filter(|at| *at >= floor && is_electable(*at, &reports, record.majority()))?;
            let (stays, priority) = (member.standing == Standing::Voter, beacon.priority);
            let preference = (beacon.cuts_over, stays, priority > 0, Reverse(priority), Reverse(place));
            let is_refused = up().any(|(_, other)| other.health.refused_by.contains(&beacon.address));
            let order = (counts(beacon), is_healthy(beacon), !is_refused, position, preference);
            (beacon.has_majority && !beacon.is_exiting && beacon.fits(record)).then_some((order, beacon))
        });
        let ((.., position, _), best) = candidates.max_by_key(|(order, _)| *order)?;
        let is_late = |beacon: &Beacon| !beacon.reports && counts(beacon);
        let waits = up().any(|(_, beacon)| is_late(beacon) && (is_healthy(beacon) || !best.is_intact));
        let appointment = Appointment { member: best.id, run: best.run, position, is_planned: best.cuts_over };
        // The outside primary that has asked a member to take over will follow only that member.
        let awaits_heir = up().any(|(_, beacon)| beacon.cuts_over && !beacon.reports);
        // A member in trouble, or with data that may be incomplete, is chosen only when no other can offer more.
        ((best.is_intact && is_healthy(best) || !waits) && !awaits_heir).then_some((appointment, waits))
    }

    /// Returns the record after the next change that leaves the voters as they are.
    fn change_members(&self, record: &Record) -> Option<Record> {
        let consensus = self.consensus.as_ref()?;
        let has_left =
            |member: &Member| member.standing == Standing::Leaving && !consensus.config().contains(member.id.into());
        if record.members.iter().any(has_left) {
            let members = record.members.iter().filter(|member| !has_left(member)).cloned().collect();
            return Some(Record { members, ..record.clone() });
        }
        let may_join = |beacon: &&Beacon| {
            beacon.known.is_none() && beacon.fits(record) && has_foreign_data(beacon, record) == Some(false)
        };
        let mut newcomers = self.peers.all_up().filter(may_join);
        let admitted = newcomers.find_map(|beacon| record.with_newcomer(beacon.id, &beacon.address));
        // A request counts only if it is based on the latest record. An older one may have been carried out and undone.
        let is_current = |beacon: &&Beacon| beacon.known.as_ref() == Some(consensus.known());
        let mut requesters = record.members.iter().filter_map(|member| self.beacon_of(member)).filter(is_current);
        admitted.or_else(|| requesters.find_map(|beacon| record.changed(beacon.change.as_ref()?).ok()))
    }

    /// Returns the record in which one member gains or loses its vote.
    fn change_voters(&self, record: &Record) -> Option<Record> {
        let Leading::Active { is_serving: true, revision, .. } = self.primary_state()? else { return None };
        if revision != Some(record.revision) {
            return None;
        }
        let is_caught_up = |member: &Member| self.current_beacon(member, record).is_some_and(|b| b.is_caught_up);
        let mut steps = record.members.iter().filter_map(|member| match member.standing {
            Standing::Learner if is_caught_up(member) => Some(match member.replaces.and_then(|id| record.member(id)) {
                // A further voter beside a dead one would raise the majority, and make the newcomer indispensable.
                Some(old) if old.votes() && self.is_lost(old) => record.with_standing(old.id, Standing::Leaving),
                _ => record.with_standing(member.id, Standing::Voter),
            }),
            Standing::Retiring if Some(member) != self.appointed() => {
                Some(record.with_standing(member.id, Standing::Leaving))
            }
            Standing::Learner | Standing::Voter | Standing::Retiring | Standing::Leaving => None,
        });
        steps.find(|next| next.is_majority(is_caught_up))
    }
}

fn appoint(record: &Record, appointment: Appointment) -> Record {
    Record { epoch: record.epoch + 1, primary: Some(appointment), ..record.clone() }
}
