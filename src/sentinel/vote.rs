//! Leader election: asks other Sentinels whether the primary is down, and casts and counts votes.
//!
//! Invariants
//! - This Sentinel votes once per group and epoch, and never in an epoch before that of its last vote or of the group's
//!   configuration.
//! - Votes count for the epoch in which they were cast, and only until this Sentinel votes in a later epoch.
//! - All groups share one epoch counter, but one group's election does not affect another's.
//! - A vote is saved before it is revealed. Until [`Sentinel::saved`] confirms the save, no reply includes the vote and
//!   this Sentinel's own election waits. A vote that cannot be saved is void.

use tracing::info;

use super::failover::Stage;
use super::group::Group;
use super::hello::is_id;
use super::link::Pending;
use super::{Level, Sentinel};
use crate::resp::reply::Reply;

/// The short interval at which Sentinels are asked again while they do not yet agree that the primary is down. They
/// usually detect the same failure slightly later.
const FAST_ASK_INTERVAL_MS: u64 = 50;
/// How long after the primary was marked down the other Sentinels are asked at the short interval.
const FAST_ASK_DURATION_MS: u64 = 1000;
/// The number of `ask-period` intervals for which another Sentinel's reply to IS-MASTER-DOWN-BY-ADDR stays valid.
const OPINION_VALIDITY_PERIODS: u64 = 5;

/// The largest jump in the epoch that is accepted in one step.
const MAX_EPOCH_JUMP: u64 = 1 << 32;

/// Delay before a failed save is retried.
const SAVE_RETRY_MS: u64 = 5000;

impl Sentinel {
    /// Asks the other Sentinels for their opinion while the primary is down, and for their votes during an election.
    pub(super) fn ask_opinions(&mut self, group: &mut Group) {
        let is_election = group.failover.stage == Some(Stage::WaitStart);
        if is_election && !group.has_saved_vote() {
            return;
        }
        let Some(down_since) = group.primary.down_since.or(is_election.then_some(0)) else {
            group.sentinels.values_mut().for_each(|sentinel| {
                sentinel.opinion.is_down = false;
                sentinel.opinion.leader = None;
            });
            return;
        };
        let now_ms = self.clock.now_ms;
        // The current epoch may belong to another group's election by now.
        let (candidate, epoch) = match group.failover.stage {
            Some(_) => (self.identity.id.clone(), group.failover.epoch),
            None => ("*".to_owned(), self.epoch),
        };
        let election = group.failover.stage.map(|_| epoch);
        let host = self.names.announced_host(&group.primary.address);
        let (port, epoch) = (group.primary.address.port.to_string(), epoch.to_string());
        let waits = group.agreed_down_since.is_none() && now_ms < down_since + FAST_ASK_DURATION_MS;
        let period_ms = if waits { FAST_ASK_INTERVAL_MS.min(self.periods.ask_ms) } else { self.periods.ask_ms };
        for sentinel in group.sentinels.values_mut() {
            let opinion = &mut sentinel.opinion;
            if now_ms > opinion.replied_ms + OPINION_VALIDITY_PERIODS * self.periods.ask_ms {
                opinion.is_down = false;
                opinion.leader = None;
            }
            if !opinion.asked_ms.is_none_or(|asked_ms| self.clock.is_due(asked_ms + period_ms)) {
                continue;
            }
            let asked = Pending::Opinion { group: group.name.clone(), sentinel: sentinel.name.clone(), election };
            let words = ["SENTINEL", "is-master-down-by-addr", &host, &port, &epoch, &candidate];
            if self.request(sentinel.link, &words, asked) {
                opinion.asked_ms = Some(now_ms);
            }
        }
    }

    /// Records another Sentinel's reply: whether the primary is down, and its vote with the epoch.
    pub(super) fn on_opinion(&mut self, group: &mut Group, name: &str, election: Option<u64>, reply: &Reply) {
        let Reply::Array(parts) = reply else { return };
        let [Reply::Int(is_down), leader, Reply::Int(epoch)] = &parts[..] else { return };
        let (Some(leader), Some(sentinel)) = (leader.text(), group.sentinels.get_mut(name)) else { return };
        let opinion = &mut sentinel.opinion;
        opinion.is_down = *is_down == 1;
        opinion.election = election;
        opinion.replied_ms = self.clock.now_ms;
        let epoch = u64::try_from(*epoch).unwrap_or(0);
        if is_id(leader) {
            if opinion.leader_epoch != epoch {
                info!("{name} voted for {leader} {epoch}");
            }
            opinion.leader = Some(leader.to_owned());
            opinion.leader_epoch = epoch;
        } else if self.is_plausible_epoch(epoch) {
            // The peer has voted in a past election. A Sentinel that gets no direct hellos learns of it only here.
            self.learn_epoch(group, epoch);
        }
    }

    /// Returns whether `epoch` is at most [`MAX_EPOCH_JUMP`] above the current epoch. Without this limit, one message
    /// could raise the epoch to a value that other Sentinels reject.
    pub(super) fn is_plausible_epoch(&self, epoch: u64) -> bool {
        epoch <= self.epoch + MAX_EPOCH_JUMP
    }

    /// Advances the epoch by the largest allowed step, towards a Sentinel that is too far ahead. Otherwise the two
    /// could never cooperate.
    pub(super) fn advance_epoch_by_max_jump(&mut self, group: &Group) {
        self.learn_epoch(group, self.epoch + MAX_EPOCH_JUMP);
    }

    /// Adopts an epoch reported by another Sentinel, if it is newer.
    pub(super) fn learn_epoch(&mut self, group: &Group, epoch: u64) {
        if epoch > self.epoch {
            self.epoch = epoch;
            self.unsaved = true;
            self.event(Level::Warning, "+new-epoch", Some(&group.settings), epoch.to_string());
        }
    }

    /// Votes for `candidate` in `epoch`, unless this Sentinel has already voted in it.
    pub(super) fn vote(&mut self, group: &mut Group, epoch: u64, candidate: &str) {
        self.learn_epoch(group, epoch);
        if epoch > group.vote_epoch.max(group.config_epoch) {
            group.vote = Some(candidate.to_owned());
            group.vote_epoch = epoch;
            self.unsaved = true;
            self.event(Level::Warning, "+vote-for-leader", Some(&group.settings), format!("{candidate} {epoch}"));
            if candidate != self.identity.id {
                // Give the candidate time before starting a failover here.
                group.failover.attempted_ms = Some(self.clock.now_ms);
                group.failover.start_ms = None;
            }
        }
    }

    /// Handles the outcome of a save: pending votes become valid on success, and are withdrawn on failure.
    pub(crate) fn saved(&mut self, is_saved: bool) {
        self.save_again_ms = (!is_saved).then_some(self.clock.now_ms + SAVE_RETRY_MS);
        let voted = self.groups.values().filter(|group| !group.has_saved_vote()).map(|group| group.name.clone());
        for name in voted.collect::<Vec<_>>() {
            self.with_group(&name, |sentinel, group| {
                if is_saved {
                    group.saved_vote_epoch = group.vote_epoch;
                } else {
                    group.vote = None;
                    group.vote_epoch = group.saved_vote_epoch;
                    sentinel.leave_election(group);
                }
                sentinel.monitor_group(group);
            });
        }
    }

    /// Tallies the votes in this Sentinel's current election.
    pub(super) fn count_votes(&self, group: &Group) -> Tally {
        let epoch = group.failover.epoch;
        let own = &self.identity.id;
        let mut count = Tally { needed: group.votes_needed(), ..Tally::default() };
        let mut votes: Vec<(&str, u64)> = Vec::new();
        if group.vote_epoch >= epoch {
            votes.extend(group.vote.as_deref().map(|leader| (leader, group.vote_epoch)));
        }
        for sentinel in group.sentinels.values() {
            let opinion = &sentinel.opinion;
            match &opinion.leader {
                Some(leader) if opinion.leader_epoch >= epoch => votes.push((leader, opinion.leader_epoch)),
                _ if opinion.election == Some(epoch) => count.abstained += 1,
                _ => count.outstanding += usize::from(self.links.get(&sentinel.link).is_some_and(|link| link.is_up())),
            }
        }
        let of = |leader: &str| votes.iter().filter(|(vote, in_epoch)| *vote == leader && *in_epoch == epoch).count();
        count.given = votes.len();
        count.own = of(own);
        let others = votes.iter().filter(|(vote, _)| *vote != own.as_str());
        count.best_other = others.map(|(vote, _)| of(vote)).max().unwrap_or(0);
        count
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Tally {
    pub needed: usize,
    /// Votes cast in this epoch or a later one.
    pub given: usize,
    pub own: usize,
    /// Votes for the strongest other candidate.
    pub best_other: usize,
    /// Sentinels that have answered without a vote, for example because they name another primary. No vote is on its
    /// way then, because a Sentinel answers only after its save.
    pub abstained: usize,
    /// Connected Sentinels that have not answered yet.
    pub outstanding: usize,
}
