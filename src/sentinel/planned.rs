//! Planned failover, requested by the operator. The primary stops accepting writes before the replica is promoted.
//!
//! Normally the primary hands over by itself, with its FAILOVER command. If it lacks or refuses that command, the
//! leader performs the same steps remotely: it pauses writes until the replica has caught up, fences the primary,
//! compares the final offsets, and promotes the replica. Fencing makes the primary a replica of itself, so it refuses
//! writes indefinitely and cannot copy a node that has less data.
//!
//! A leader that finds an abandoned hand-over announces the node that has taken over. If none has, and no replica has
//! more data, it gives the primary its role back. A node with `replica-priority 0` gets it back only if it was handing
//! over.
//!
//! Invariants
//! - Unless the failover is forced, a replica replaces a healthy primary only if it has all of that primary's writes.
//! - This guarantee depends on no timeout. The pause only makes it likely that the offsets match.
//! - A coordinated failover has a majority of votes and goes through the primary, or does not happen.
//! - Every step ends on a node's report or at a deadline, even if a reply is lost.
//! - If the leader dies, the pause and a pending FAILOVER expire. A primary left as a replica is marked down after
//!   [`ABANDONED_MS`], and the next leader completes or reverts the hand-over.

use tracing::{info, warn};

use super::failover::Stage;
use super::group::Group;
use super::history::History;
use super::info::Role;
use super::instance::Instance;
use super::link::Pending;
use super::vote::Tally;
use super::{Level, Sentinel};
use crate::resp::reply::Reply;

/// How long a manual failover waits for votes before it proceeds without them.
const VOTES_WAIT_MS: u64 = 500;
/// A failover without votes picks its epoch from a range that is reserved for its Sentinel. This is the size of each
/// range.
const EPOCH_RANGE: u64 = 1000;
/// How long the leader waits for fresh INFO replies from all replicas. The wait is short, because choosing a replica
/// from an old reply can only slow the hand-over down.
const REPORT_WAIT_MS: u64 = 500;
/// Maximum time that writes are paused for a lagging replica.
pub(super) const MAX_HAND_OVER_MS: u64 = 10_000;
/// How long the old primary may stay read-only in a planned failover while the chosen replica has not yet become the
/// primary.
const TAKEOVER_TIMEOUT_MS: u64 = 3000;
/// If a primary has been replicating itself or one of its own replicas for this long, the Sentinel that led its planned
/// failover is assumed to have died.
pub(super) const ABANDONED_MS: u64 = TAKEOVER_TIMEOUT_MS + 2000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Request {
    /// `SENTINEL FAILOVER name`: proceeds even without votes, or if the primary is down.
    Planned,
    /// `SENTINEL FAILOVER name COORDINATED`.
    Coordinated,
    /// `SENTINEL FAILOVER name FORCE`: promotes a replica immediately, even if it lacks some writes.
    Forced,
}

/// The last step that the leading Sentinel has taken in a hand-over: a planned failover from a healthy primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HandOver {
    /// FAILOVER TO was sent.
    Delegated,
    /// FAILOVER ABORT was sent.
    Aborting,
    /// CLIENT PAUSE was sent.
    Paused,
    /// CLIENT KILL was sent, because the primary does not pause writes.
    ClientsKilled,
    /// The primary was made a replica of itself, so that it refuses writes.
    Fenced,
    /// The replica has every write, and was sent REPLICAOF NO ONE.
    Promoting,
}

fn hand_over_timeout_ms(group: &Group) -> u64 {
    group.settings.failover_timeout_ms.div_ceil(2).min(MAX_HAND_OVER_MS)
}

impl Sentinel {
    /// Returns whether a manual failover should proceed without a majority of votes. Such a failover does not need
    /// votes, but first tries to collect them, because a majority makes its epoch unique.
    pub(super) fn proceeds_without_votes(&mut self, group: &mut Group, count: &Tally) -> bool {
        // A peer that abstains may know a newer primary, so its hello gets time to arrive.
        let is_over =
            count.outstanding + count.abstained == 0 || self.clock.is_due(group.failover.stage_since + VOTES_WAIT_MS);
        if !is_over {
            return false;
        }
        if count.given >= count.needed {
            if count.best_other < count.needed {
                self.start_failover(group);
            }
            return false;
        }
        // Pick an epoch far above those that elections use. Each Sentinel has its own range of such epochs, determined
        // by its position in ID order.
        let rank = group.sentinels.keys().filter(|id| **id < self.identity.id).count() as u64;
        let voters = group.sentinels.len() as u64 + 1;
        let range = (self.epoch / EPOCH_RANGE + 2).next_multiple_of(voters) + rank;
        // The random part avoids collisions if Sentinels have different lists of peers.
        self.epoch = range * EPOCH_RANGE + self.rng.below(EPOCH_RANGE as usize / 2) as u64;
        self.unsaved = true;
        group.failover.epoch = self.epoch;
        group.failover.timeline.epoch = self.epoch;
        self.event(Level::Warning, "+new-epoch", Some(&group.settings), self.epoch.to_string());
        true
    }

    /// Returns whether the primary is lost. That is the case if it refuses connections, if a quorum agrees that it is
    /// down, or if this Sentinel sees it down and no reachable Sentinel disagrees.
    pub(super) fn is_primary_lost(&self, group: &Group) -> bool {
        let link = |instance: &Instance| self.links.get(&instance.link);
        let is_gone = link(&group.primary).is_some_and(|link| link.refused_since.is_some());
        let disagrees = |sentinel: &Instance| {
            let is_reachable = sentinel.down_since.is_none() && link(sentinel).is_some_and(|link| link.is_up());
            is_reachable && !sentinel.opinion.is_down
        };
        let is_down = group.primary.down_since.is_some() && !group.sentinels.values().any(disagrees);
        is_gone || is_down || group.agreed_down_since.is_some()
    }

    pub(super) fn is_fenced(&self, node: &Instance) -> bool {
        node.report.primary.as_ref().is_some_and(|of| self.names.same_address(of, &node.address))
    }

    /// Chooses the replica for a planned failover and begins the hand-over. Waits until the primary can hand over and a
    /// replica is connected to it.
    pub(super) fn select_for_hand_over(&mut self, group: &mut Group) {
        let since = group.failover.stage_since;
        if self.is_primary_lost(group) {
            return self.cancel_hand_over(group, "the primary is down");
        }
        if !self.has_reported(group, &group.primary) {
            if self.clock.is_due(since + group.settings.failover_timeout_ms) {
                self.cancel_hand_over(group, "the primary does not answer");
            }
            return;
        }
        if let Some(obstacle) = hand_over_obstacle(&group.primary) {
            return self.cancel_hand_over(group, obstacle);
        }
        let is_awaited = group.replicas.values().any(|node| self.is_report_awaited(group, node));
        if is_awaited && !self.clock.is_due(since + REPORT_WAIT_MS) {
            return;
        }
        if let Some(name) = self.best_connected_replica(group) {
            self.choose(group, name);
            self.begin_hand_over(group);
        } else if self.clock.is_due(since + hand_over_timeout_ms(group)) {
            self.abort_without_replica(group);
        }
    }

    fn begin_hand_over(&mut self, group: &mut Group) {
        let Some(replica) = group.promoted() else { return };
        // FAILOVER TO compares hosts as strings, so use the form (name or IP address) in which the primary lists the
        // replica.
        let listed =
            group.primary.report.replicas.iter().find(|listed| self.names.same_address(listed, &replica.address));
        let host = listed.map_or_else(|| self.names.announced_host(&replica.address), |listed| listed.host.clone());
        // Pass a TIMEOUT, so that the primary aborts the FAILOVER by itself if this Sentinel dies.
        let (port, timeout) = (replica.address.port.to_string(), (2 * hand_over_timeout_ms(group)).to_string());
        self.instance_event(Level::Notice, "+failover-state-wait-promotion", group, replica, "");
        self.enter(group, Stage::WaitPromotion);
        self.take_step(group, HandOver::Delegated, "FAILOVER", &["TO", &host, &port, "TIMEOUT", &timeout]);
    }

    /// Sends a hand-over command to the primary. Then requests INFO from the primary and the chosen replica, to see the
    /// command's effect.
    fn take_step(&mut self, group: &mut Group, step: HandOver, command: &str, arguments: &[&str]) {
        let words = [&[group.settings.command_name(command)], arguments].concat();
        let asked = Pending::HandOver { group: group.name.clone(), epoch: group.failover.epoch, step };
        self.request(group.primary.link, &words, asked);
        group.failover.hand_over = Some(step);
        group.failover.infos_before = self.infos_requested;
        self.request_info(&group.settings, &mut group.primary);
        self.request_promoted_info(group);
    }

    /// Handles the primary's reply to the command that was sent for `step` of a planned failover.
    pub(super) fn on_hand_over(&mut self, group: &mut Group, step: HandOver, reply: &Reply) {
        if !group.failover.is_handing_over() || group.failover.hand_over != Some(step) {
            return;
        }
        match (step, reply) {
            (HandOver::Delegated, Reply::Error(error)) if error.contains("already in progress") => {
                self.cancel_hand_over(group, error);
            }
            (HandOver::Delegated, Reply::Error(error)) => {
                info!("The primary of {} does not hand over by itself ({error}): pausing its writes", group.name);
                let pause_ms = (hand_over_timeout_ms(group) + TAKEOVER_TIMEOUT_MS).to_string();
                group.failover.is_paused = true;
                self.take_step(group, HandOver::Paused, "CLIENT", &["PAUSE", &pause_ms, "WRITE"]);
            }
            (HandOver::Paused, Reply::Error(error)) => {
                info!("The primary of {} does not pause writes ({error}): making it read-only", group.name);
                group.failover.is_paused = false;
                // Disconnect the clients before fencing, so that the replication stream drains while they reconnect.
                // Redis before 6.2 disconnects its replicas when it becomes a replica, and discards any unsent writes.
                // Its CLIENT PAUSE is no alternative, because it would also block the fencing command.
                self.take_step(group, HandOver::ClientsKilled, "CLIENT", &["KILL", "TYPE", "normal"]);
            }
            (HandOver::ClientsKilled, _) => self.fence(group),
            (HandOver::Fenced, Reply::Error(error)) => {
                group.failover.hand_over = None;
                self.cancel_hand_over(group, error);
            }
            (HandOver::Fenced, Reply::Simple(text)) if text.contains("Already connected") => {
                // Another Sentinel has already paused the primary and made it a replica of itself, so do not undo
                // either step.
                (group.failover.hand_over, group.failover.is_paused) = (None, false);
                self.cancel_hand_over(group, "another Sentinel is handing over");
            }
            (HandOver::Aborting, Reply::Simple(_)) => self.give_up_promotion(group),
            // Later INFO replies will show the outcome.
            _ => {}
        }
    }

    /// Takes the next step of a planned failover if the nodes' INFO replies allow it, or ends a failover that cannot
    /// succeed.
    pub(super) fn advance_hand_over(&mut self, group: &mut Group, step: HandOver) {
        let (Some(replica), primary) = (group.promoted(), &group.primary) else { return self.abort(group) };
        if self.is_primary_lost(group) {
            // The primary is lost, so choose the replica again: another one may have more data by now.
            group.forget_promotion();
            return self.begin_selection(group);
        }
        let is_read_only = primary.role == Role::Replica;
        let limit_ms = hand_over_timeout_ms(group) + if is_read_only { TAKEOVER_TIMEOUT_MS } else { 0 };
        let is_hopeless = replica.down_since.is_some()
            || self.clock.is_due(group.failover.stage_since + limit_ms)
            || is_read_only && self.clock.is_due(primary.role_since + TAKEOVER_TIMEOUT_MS);
        let has_reported = self.has_reported(group, primary);
        let are_current = has_reported && self.has_reported(group, replica);
        let final_history = History { offset: primary.report.stream_offset, ..primary.report.history.clone() };
        let has_all = are_current && replica.report.history.contains(&final_history) && !replica.report.is_loading;
        let has_taken_over = are_current && replica.role == Role::Primary;
        match step {
            HandOver::Delegated | HandOver::Aborting => {
                let report = &primary.report;
                let is_over = has_reported && !report.is_failing_over;
                let follows = is_over && is_read_only && (report.link_up || report.is_syncing);
                if has_taken_over && (follows || primary.has_restarted_empty()) {
                    self.promoted(group);
                } else if is_over && (!is_read_only || is_hopeless && step == HandOver::Aborting) {
                    self.give_up_promotion(group);
                } else if is_hopeless && (step == HandOver::Delegated || has_reported) {
                    self.take_step(group, HandOver::Aborting, "FAILOVER", &["ABORT"]);
                }
            }
            HandOver::Paused => match hand_over_obstacle(primary).filter(|_| has_reported) {
                Some(obstacle) => self.cancel_hand_over(group, obstacle),
                None if has_all => self.fence(group),
                None if is_hopeless => self.give_up_promotion(group),
                None => {}
            },
            HandOver::Fenced | HandOver::Promoting if has_reported && !self.is_fenced(primary) => {
                group.failover.hand_over = None;
                self.cancel_hand_over(group, "the primary was reconfigured meanwhile");
            }
            HandOver::Fenced if has_reported && primary.report.is_writable && !group.failover.is_paused => {
                self.cancel_hand_over(group, "the primary does not pause writes, and has replica-read-only no");
            }
            HandOver::Fenced if has_all && !is_hopeless => {
                self.send_replica_of(group, replica, None);
                group.failover.hand_over = Some(HandOver::Promoting);
                self.request_promoted_info(group);
            }
            HandOver::Promoting if has_all && has_taken_over => self.promoted(group),
            // Give up: a replica cannot reconnect to a primary that has been made a replica of itself, so it cannot
            // catch up.
            HandOver::Fenced if are_current && !replica.report.link_up => self.give_up_promotion(group),
            HandOver::ClientsKilled | HandOver::Fenced | HandOver::Promoting if is_hopeless => {
                self.give_up_promotion(group)
            }
            HandOver::ClientsKilled | HandOver::Fenced | HandOver::Promoting => {}
        }
    }

    /// Advances a hand-over even in tilt mode, because the hand-over blocks writes and its safety does not depend on
    /// the clock. Waits one hello period first, to receive any messages that were missed.
    pub(super) fn advance_hand_over_in_tilt(&mut self, group: &mut Group, tilt_since: u64) {
        if let Some(step) = group.failover.hand_over.filter(|_| group.failover.is_handing_over())
            && self.clock.is_due(tilt_since + self.periods.publish_ms)
        {
            self.advance_hand_over(group, step);
        }
    }

    /// Fences the primary: makes it a replica of itself, so that it refuses writes. There is no CONFIG REWRITE, so that
    /// a restart undoes this.
    fn fence(&mut self, group: &mut Group) {
        let address = &group.primary.address;
        let (host, port) = (self.names.announced_host(address), address.port.to_string());
        self.take_step(group, HandOver::Fenced, "SLAVEOF", &[&host, &port]);
    }

    fn cancel_hand_over(&mut self, group: &mut Group, reason: &str) {
        warn!(
            "The failover of {0} is called off: {reason}. SENTINEL FAILOVER {0} FORCE promotes a replica even if \
             writes are lost.",
            group.name
        );
        self.instance_event(Level::Warning, "-failover-abort-no-hand-over", group, &group.primary, "");
        self.abort(group);
    }

    /// Lets the primary accept writes again after a planned failover has failed.
    pub(super) fn revert_hand_over(&mut self, group: &mut Group) {
        if matches!(group.failover.hand_over, Some(HandOver::Fenced | HandOver::Promoting)) {
            self.request(group.primary.link, &[group.settings.command_name("SLAVEOF"), "NO", "ONE"], Pending::Ignored);
        }
        self.end_pause(group);
        if group.failover.hand_over.is_some() {
            self.request_info(&group.settings, &mut group.primary);
        }
    }

    pub(super) fn end_pause(&mut self, group: &mut Group) {
        if std::mem::take(&mut group.failover.is_paused) {
            self.request(group.primary.link, &[group.settings.command_name("CLIENT"), "UNPAUSE"], Pending::Ignored);
        }
    }
}

/// Returns the reason why a primary cannot begin a planned failover, if any.
fn hand_over_obstacle(primary: &Instance) -> Option<&'static str> {
    if primary.report.is_failing_over {
        Some("the primary is in another hand-over")
    } else if primary.role == Role::Replica {
        Some("the primary has become a replica")
    } else {
        primary.report.is_loading.then_some("the primary is loading its data")
    }
}
