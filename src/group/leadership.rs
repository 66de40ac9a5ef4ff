//! Raft's timers and messages: when to send heartbeats, and when to campaign. Any member may be Raft's leader, whether
//! or not it is the primary.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use noraft::NodeId;

use super::consensus::RaftMessage;
use super::message::{Beacon, RaftSummary};
use super::record::{Member, MemberId};
use super::{BEACON_MS, Group, Message};

/// The head start of a member with a better log. Members lose their leader at the same moment, and would split the
/// vote.
const RANK_DELAY_MS: u64 = 60;
/// The time for a first campaign. It doubles with each failure, up to [`MAX_DOUBLINGS`] times.
const CAMPAIGN_MS: u64 = 150;
const MAX_DOUBLINGS: u32 = 4;
/// How long a member lets Raft's leader neglect a decision, before it campaigns to make that itself. It doubles too.
const NEGLECT_MS: u64 = 1000;
/// The saves that can lie between two messages from a candidate or a leader: the voter's, and two of its own. Raft's
/// timers are that much longer, or no election would finish on slow disks.
const SAVES_PER_ROUND: u64 = 3;

#[derive(Clone, Debug, Default)]
pub(super) struct Leadership {
    /// How long the last write of the state file took.
    save_ms: u64,
    /// Raft's leader, unless it is this member, and the time of its latest message.
    leader: Option<(MemberId, u64)>,
    campaign_at_ms: Option<u64>,
    campaigns: u32,
    heartbeat_ms: u64,
    neglect: Option<Neglect>,
    /// Since when a majority has reported in the sealed epoch.
    pub has_reports_since_ms: Option<u64>,
}

/// A decision that this member could make, and that Raft's leader has not made.
#[derive(Clone, Copy, Debug)]
struct Neglect {
    /// The epoch, whether it is sealed, and the serial number of the next assignment.
    subject: (u64, bool, u64),
    campaign_at_ms: u64,
    campaigns: u32,
}

impl Leadership {
    /// Returns how long the saves of one round take on a disk that is as fast as it last was.
    pub(super) fn usual_saves_ms(&self) -> u64 {
        SAVES_PER_ROUND * self.save_ms
    }

    /// Extends the running timers after a save, on the assumption that the other members' disks are no faster.
    pub(super) fn on_saved(&mut self, save_ms: u64) {
        self.save_ms = save_ms;
        let timers = [self.campaign_at_ms.as_mut(), self.neglect.as_mut().map(|neglect| &mut neglect.campaign_at_ms)];
        timers.into_iter().flatten().for_each(|at_ms| *at_ms += SAVES_PER_ROUND * save_ms);
    }

    pub(super) fn on_beacon(&mut self, beacon: &Beacon) {
        self.leader.take_if(|(leader, _)| *leader == beacon.id && !beacon.raft.is_leader);
    }
}

impl Group {
    pub(super) fn on_raft_message(&mut self, from: MemberId, message: RaftMessage) {
        let is_append = matches!(message, RaftMessage::Append { .. });
        if !self.consensus.as_mut().is_some_and(|consensus| consensus.on_message(from, message)) {
            return;
        }
        if is_append {
            self.leadership.leader = Some((from, self.now_ms));
        } else {
            self.postpone_campaign();
        }
    }

    /// Whether the Raft voters for which `holds` is true are a majority, in both halves of a joint configuration.
    pub(super) fn is_raft_majority(&self, holds: impl Fn(&Member) -> bool) -> bool {
        let Some(consensus) = &self.consensus else { return false };
        let (record, config) = (&consensus.known().record, consensus.config());
        let is_majority = |voters: &BTreeSet<NodeId>| {
            voters.is_empty()
                || voters.iter().filter(|id| record.member(id.get()).is_some_and(&holds)).count() > voters.len() / 2
        };
        is_majority(&config.voters) && is_majority(&config.new_voters)
    }

    /// Whether too few of Raft's voters still have their state for the record ever to change again. During a change
    /// of the voters, the primary may still have its own majority.
    pub(super) fn has_lost_raft_majority(&self) -> bool {
        let may_exist = |member: &Member| match self.peers.up_at(&member.address) {
            _ if member.address == self.address => member.id == self.id,
            beacon => beacon.is_none_or(|beacon| beacon.id == member.id),
        };
        self.is_member() && !self.is_raft_majority(may_exist)
    }

    pub(super) fn raft_summary(&self) -> RaftSummary {
        let Some(consensus) = &self.consensus else { return RaftSummary::default() };
        // A leader that cannot commit must not keep the others from electing one that can.
        let is_leader =
            consensus.is_leader() && !self.cannot_save() && self.is_raft_majority(|member| !self.is_lost(member));
        let follows = !consensus.is_leader()
            && self.leadership.leader.is_some_and(|(leader, heard_ms)| {
                self.now_ms < heard_ms.max(self.peers.awake_ms) + self.settings.timeout_ms + self.saves_ms()
                    && consensus.known().record.member(leader).is_some_and(|leader| !self.is_lost(leader))
            });
        let last = consensus.last_position();
        let (last_term, last_index) = (last.term.get(), last.index.get());
        RaftSummary { is_leader, has_leader: is_leader || follows, last_term, last_index }
    }

    pub(super) fn step_leadership(&mut self) {
        let summary = self.raft_summary();
        let is_leaderless = |member: &Member| {
            member.id == self.id || self.peers.up(member).is_some_and(|b| b.known.is_some() && !b.raft.has_leader)
        };
        let is_wanted = !summary.has_leader && self.is_raft_majority(is_leaderless);
        let is_due = if !summary.is_leader && self.is_decision_overdue() {
            true
        } else if summary.has_leader {
            (self.leadership.campaign_at_ms, self.leadership.campaigns) = (None, 0);
            summary.is_leader && self.is_heartbeat_due()
        } else if is_wanted {
            let first_ms = self.now_ms + self.rank(summary) * (RANK_DELAY_MS + self.saves_ms());
            self.now_ms >= *self.leadership.campaign_at_ms.get_or_insert(first_ms) && self.is_raft_saved()
        } else {
            self.leadership.campaign_at_ms.take_if(|at_ms| *at_ms <= self.now_ms);
            false
        };
        let Some(consensus) = self.consensus.as_mut().filter(|_| is_due) else { return };
        consensus.on_timeout();
        self.leadership.heartbeat_ms = self.now_ms;
        if !summary.has_leader {
            self.postpone_campaign();
            self.leadership.campaigns += 1;
        }
    }

    /// Whether Raft's leader should send a heartbeat. While nothing is to be decided, one goes with every few beacons.
    fn is_heartbeat_due(&self) -> bool {
        let is_decided = self.consensus.as_ref().is_some_and(|raft| raft.known().position == raft.last_position());
        let since_ms = self.now_ms.saturating_sub(self.leadership.heartbeat_ms);
        if is_decided && self.is_calm() && self.peers.all_up().all(|beacon| beacon.raft.has_leader) {
            since_ms >= self.routine_interval_ms() && self.now_ms >= self.beacon_due_ms()
                || since_ms >= 2 * self.routine_interval_ms()
        } else {
            since_ms >= BEACON_MS
        }
    }

    /// Whether to campaign although a majority may have a leader. In a partial partition, that leader can reach a
    /// majority and still miss the reports, the suspicions or the resignation that this member sees.
    fn is_decision_overdue(&mut self) -> bool {
        let can_decide = self.sees_decision() && self.is_raft_majority(|member| self.beacon_of(member).is_some());
        let subject = self
            .record()
            .filter(|_| can_decide)
            .map(|record| (record.epoch, record.primary.is_none(), record.next_serial()));
        let known = self.leadership.neglect.take().filter(|neglect| Some(neglect.subject) == subject);
        let Some(subject) = subject else { return false };
        if known.is_some_and(|neglect| self.now_ms < neglect.campaign_at_ms || !self.is_raft_saved()) {
            self.leadership.neglect = known;
            return false;
        }
        let campaigns = known.map_or(0, |neglect| neglect.campaigns + 1);
        let period_ms = (NEGLECT_MS << campaigns.min(MAX_DOUBLINGS)) + self.saves_ms();
        let campaign_at_ms = self.now_ms + period_ms + self.rng.next_u64() % (period_ms / 2);
        self.leadership.neglect = Some(Neglect { subject, campaign_at_ms, campaigns });
        known.is_some()
    }

    /// Returns the number of members that should campaign before this one.
    fn rank(&self, own: RaftSummary) -> u64 {
        let order = |raft: RaftSummary, id: MemberId| (raft.last_term, raft.last_index, Reverse(id));
        let voters = self.record().into_iter().flat_map(|record| record.voters());
        let beacons = voters.filter_map(|member| self.peers.up(member)).filter(|beacon| !beacon.cannot_save);
        beacons.filter(|beacon| order(beacon.raft, beacon.id) > order(own, self.id)).count() as u64
    }

    /// Returns how long the saves of one round take, judging by this member's last or current one.
    pub(super) fn saves_ms(&self) -> u64 {
        let running_ms = if self.saving.is_some() { self.now_ms - self.save_began_ms } else { 0 };
        self.leadership.usual_saves_ms().max(SAVES_PER_ROUND * running_ms)
    }

    fn postpone_campaign(&mut self) {
        let period_ms = CAMPAIGN_MS << self.leadership.campaigns.min(MAX_DOUBLINGS);
        // Chance alone would rarely put a whole save between two campaigns.
        let head_start_ms = self.rank(self.raft_summary()) * self.leadership.usual_saves_ms();
        let wait_ms = head_start_ms + period_ms + self.rng.next_u64() % period_ms;
        self.leadership.campaign_at_ms = Some(self.now_ms + wait_ms);
    }

    pub(super) fn send_raft_messages(&mut self) {
        let Some(saved) = &self.saved.raft else { return };
        let Some(consensus) = self.consensus.as_mut().filter(|it| it.may_send(saved)) else { return };
        let messages = consensus.take_messages();
        let record = &consensus.known().record;
        for (to, message) in messages {
            // An address may by now belong to a node with another ID, which must not answer in the old one's place.
            let has_id = |address: &str| self.peers.get(address)?.beacon.as_ref().map(|beacon| beacon.id == to);
            if let Some(member) = record.member(to).filter(|member| has_id(&member.address) == Some(true)) {
                let message = Message::Raft { generation: record.generation, from: self.id, message };
                self.outbox.push((member.address.clone(), message));
            }
        }
    }
}
