//! Describes the group as this member sees it, for INFO, GROUP STATUS and the Sentinel port.

use noraft::NodeId;

use super::Group;
use super::forming::has_foreign_data;
use super::message::Leading;
use super::record::{Member, Record, Standing, VACANT};
use crate::observe::group::{GroupState, GroupStatus, MemberStatus};

pub(super) fn standing_name(standing: Standing) -> &'static str {
    match standing {
        Standing::Learner => "joining",
        Standing::Voter => "voter",
        Standing::Retiring | Standing::Leaving => "leaving",
    }
}

impl Group {
    pub(crate) fn status(&self) -> GroupStatus {
        let primary = self.serving_primary();
        let committed = match self.primary_state() {
            Some(Leading::Active { committed, .. }) => committed,
            Some(Leading::Resigned { .. }) | None => 0,
        };
        let own_offset = self.data.history.as_ref().map_or(0, |history| history.offset);
        let members = match self.record() {
            Some(record) => record.latest_members().map(|member| self.member_status(member)).collect(),
            None => self.listed_nodes(),
        };
        let (state, problem) = self.diagnose();
        GroupStatus {
            name: self.settings.name.clone(),
            state,
            problem: self.losses.add_alarm(problem),
            address: self.address.clone(),
            is_primary: self.tenure.is_some() && self.leading().is_some(),
            epoch: self.record().map_or(0, |record| record.epoch),
            primary: primary.map(|primary| primary.address.clone()),
            is_caught_up: self.is_caught_up(),
            is_redundant: self.record().is_some_and(|record| self.is_redundant(record)),
            is_async: self.settings.is_async,
            is_handing_over: self.tenure.as_ref().is_some_and(|tenure| tenure.is_handing_over()),
            awaits_successor: self.tenure.as_ref().is_some_and(|tenure| tenure.awaits_successor(self.now_ms)),
            gateways: self.record().map(|record| self.gateways(record)).unwrap_or_default(),
            timeout_ms: self.settings.timeout_ms,
            commit_offset: committed,
            commit_lag_bytes: match self.tenure {
                Some(_) => own_offset.saturating_sub(committed),
                None => committed.saturating_sub(own_offset),
            },
            commit_lag_ms: 0,
            members,
        }
    }

    fn gateways(&self, record: &Record) -> Vec<String> {
        let is_up = |member: &&Member| self.beacon_of(member).is_some();
        let Some(appointed) = self.appointed().filter(is_up) else { return Vec::new() };
        let is_planned = record.primary.is_some_and(|primary| primary.is_planned);
        let members = record.members.iter().filter(is_up).filter(|member| is_planned || member.id == appointed.id);
        members.map(|member| member.address.clone()).collect()
    }

    fn listed_nodes(&self) -> Vec<MemberStatus> {
        let node = |address: &String| {
            let beacon = if *address == self.address { Some(&self.beacon) } else { self.peers.up_at(address) };
            let id = beacon.map_or(VACANT, |beacon| beacon.id);
            self.member_status(&Member { id, address: address.clone(), standing: Standing::Learner, replaces: None })
        };
        self.settings.listed.iter().map(node).collect()
    }

    fn member_status(&self, member: &Member) -> MemberStatus {
        let up = self.beacon_of(member);
        let last = self.last_beacon_of(member);
        // Raft's configuration follows the record, and until then the group depends on all earlier voters.
        let id = NodeId::from(member.id);
        let is_in_raft = self.consensus.as_ref().is_some_and(|c| c.known().config.voters.contains(&id));
        let is_joining = member.standing == Standing::Voter && !is_in_raft;
        MemberStatus {
            address: member.address.clone(),
            id: member.id,
            is_primary: self.appointed() == Some(member),
            vote: standing_name(if is_joining { Standing::Learner } else { member.standing }),
            votes: member.votes(),
            is_up: up.is_some(),
            is_exiting: up.is_some_and(|beacon| beacon.is_exiting),
            is_caught_up: up.is_some_and(|beacon| beacon.is_caught_up),
            epoch: last.and_then(|beacon| beacon.position).map_or(0, |position| position.epoch),
            offset: last.and_then(|beacon| beacon.history.as_ref()).map_or(0, |history| history.offset),
            priority: last.map_or(0, |beacon| beacon.priority),
            sentinel_port: last.map_or(0, |beacon| beacon.sentinel_port),
            ends_relays: last.is_some_and(|beacon| !beacon.takes_sessions),
        }
    }

    /// Returns a clause that says why `address` is not up.
    pub(super) fn describe_silence(&self, address: &str) -> String {
        match self.peers.get(address).and_then(|peer| peer.refusal.as_ref()) {
            Some(refusal) => format!("{address} cannot be reached: {}", refusal.trim_end_matches('.')),
            None => format!("{address} does not answer"),
        }
    }

    /// Returns the state of the group, and the most urgent thing that the operator should know.
    fn diagnose(&self) -> (GroupState, String) {
        let disk = self.save_failure.as_ref().map(|(error, _)| {
            format!("The state file cannot be written: {error}. This member takes part in no election until it can.")
        });
        let is_slow = self.saves_ms() > self.settings.timeout_ms && self.serving_primary().is_none();
        let slowness = "Writing the state file is slow, and each step of an election waits for it.";
        let Some(record) = self.record() else {
            let importing = |founders: Vec<&super::Beacon>| match founders.iter().find(|beacon| beacon.is_importing) {
                Some(importer) => format!(
                    "{} is still a replica of a primary outside the group. Send that primary FAILOVER TO a member, or \
                     stop its writers and send GROUP FORM.",
                    importer.address
                ),
                None => String::new(),
            };
            return (GroupState::Forming, disk.unwrap_or_else(|| self.founders().map_or_else(|why| why, importing)));
        };
        if !self.is_listed_in_record() {
            return (
                GroupState::Removed,
                "This node has been removed from the group. Stop it, or add it again.".into(),
            );
        }
        let mut absences: Vec<String> =
            record.members.iter().filter_map(|member| self.absence(member, record)).collect();
        record.members.iter().for_each(|member| self.add_risks(member, &mut absences));
        absences.extend(self.min_replicas_risk(record));
        let absences = if absences.is_empty() { String::new() } else { absences.join("; ") + "." };
        let (state, problem) = if let Some(impairment) = self.impairment(record) {
            (GroupState::Impaired, format!("{impairment}: {absences}"))
        } else if self.serving_primary().is_some() && self.has_lost_raft_majority() {
            (GroupState::Ok, format!("No failover is possible: {absences} Run GROUP RECOVER on the primary."))
        } else if self.serving_primary().is_some() {
            (GroupState::Ok, absences)
        } else if self.can_elect(record) {
            (GroupState::Electing, if is_slow { format!("{slowness} {absences}").trim().to_owned() } else { absences })
        } else if record.is_majority(|member| self.beacon_of(member).is_some()) {
            let problem = format!(
                "Too few members are sure to have all acknowledged writes: {absences} Start the missing members, or \
                 see GROUP RECOVER."
            );
            (GroupState::NoQuorum, problem)
        } else {
            (GroupState::NoQuorum, format!("No majority of the members is up: {absences}"))
        };
        let problem = match self.contradiction(record) {
            Some(contradiction) => format!("{contradiction} {problem}").trim_end().to_owned(),
            None => problem,
        };
        (state, disk.map(|disk| format!("{disk} {problem}").trim_end().to_owned()).unwrap_or(problem))
    }

    /// Returns the reason why this member ignores Raft's leader, if it does.
    fn contradiction(&self, record: &Record) -> Option<String> {
        let leader = self.consensus.as_ref()?.contradicting_leader()?;
        let address = record.member(leader).map_or("an unknown member", |member| member.address.as_str());
        Some(format!(
            "The Raft log of {address} contradicts this member's state file, and is ignored. If this lasts, check \
             whether a group.state was copied or restored."
        ))
    }

    /// Returns a clause that says why `member` does not count, if it does not.
    fn absence(&self, member: &Member, record: &Record) -> Option<String> {
        let address = &member.address;
        let beacon = if *address == self.address { Some(&self.beacon) } else { self.peers.up_at(address) };
        let Some(beacon) = beacon else {
            return (member.standing != Standing::Leaving).then(|| self.describe_silence(address));
        };
        let group = beacon.known.as_ref().map(|known| known.record.generation.group);
        let lacks_followers = matches!(self.primary_state(), Some(Leading::Active { is_serving: false, .. }));
        let what = match group {
            Some(group) if group != record.generation.group => "belongs to another group of the same name",
            None if has_foreign_data(beacon, record) == Some(true) => "has data that does not come from this group",
            _ if !beacon.fits(record) => "needs 'cluster-enabled yes'",
            _ if member.id == VACANT => return None,
            _ if beacon.id != member.id => "has lost its group state",
            _ if beacon.health.trouble.is_some() => beacon.health.trouble?.describe(),
            _ if beacon.cannot_save => "cannot write its state file",
            _ if beacon.history.is_none() && !beacon.is_loading && self.primary_state().is_none() => {
                "has dropped its data for a full sync that did not finish"
            }
            _ if beacon.history.is_none() => "is loading data",
            _ if !beacon.is_intact => "has restarted and may have lost writes",
            _ if beacon.is_async != self.settings.is_async => "has another 'durability'",
            _ if record.primary.is_none() && beacon.position < Some(record.floor_with(beacon.is_async)) => {
                "lacks the data that the group began with"
            }
            _ if lacks_followers && !beacon.is_caught_up => "does not follow the new primary yet; its log says why",
            _ if !beacon.is_caught_up && member.votes() && self.serving_primary().is_some() => "has not caught up",
            _ => return None,
        };
        Some(format!("{address} {what}"))
    }
}
