//! The failover state machine, from agreement that the primary is down to the switch to a new primary
//! (`+switch-master`). Applies `failover-timeout` and `parallel-syncs`.
//!
//! The leader of an epoch asks all replicas for their offsets, promotes the best one, points the other replicas and the
//! old primary at it, and announces the result. [`super::selection`] chooses the replica. [`super::planned`] describes
//! how a failover requested by the operator differs.
//!
//! A Redis Sentinel dials a lost primary once per second, and keeps that rhythm when it learns of a new one. With a
//! short `down-after-milliseconds` it can find the new primary down before it has connected. The leader therefore times
//! the promotion to fall shortly before the next attempt ([`REDIS_PROMOTION_WINDOW_MS`]).

use tracing::{info, warn};

use super::address::Address;
use super::group::{Group, Settings};
use super::info::Role;
use super::instance::{Instance, Kind, Reconf};
use super::link::{LinkId, Owner, Pending};
use super::planned::{ABANDONED_MS, HandOver, Request};
use super::restart::Restart;
use super::{Action, Level, Sentinel};

/// The stages of a failover, named as in Redis Sentinel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    /// Collecting votes.
    WaitStart,
    SelectReplica,
    SendReplicaOfNoOne,
    WaitPromotion,
    ReconfigureReplicas,
}

impl Stage {
    pub(super) fn name(self) -> &'static str {
        match self {
            Stage::WaitStart => "wait_start",
            Stage::SelectReplica => "select_slave",
            Stage::SendReplicaOfNoOne => "send_slaveof_noone",
            Stage::WaitPromotion => "wait_promotion",
            Stage::ReconfigureReplicas => "reconf_slaves",
        }
    }
}

/// Timestamps and vote counts of a failover, for the log and INFO.
#[derive(Clone, Debug, Default)]
pub(super) struct Timeline {
    pub epoch: u64,
    pub silent_ms: u64,
    pub votes: usize,
    pub voters: usize,
    pub started_ms: u64,
    pub elected_ms: u64,
    pub selected_ms: u64,
    pub promoted_ms: u64,
    pub ended_ms: u64,
    pub primary: String,
}

#[derive(Debug, Default)]
pub(super) struct Failover {
    /// `None` if no failover is in progress.
    pub stage: Option<Stage>,
    pub epoch: u64,
    pub stage_since: u64,
    /// Set if an operator requested the failover. The Sentinels then need not agree that the primary is down.
    pub request: Option<Request>,
    /// The progress of a planned failover in which the primary is healthy and hands over its role.
    pub hand_over: Option<HandOver>,
    /// Whether the primary was sent CLIENT PAUSE and has not refused it.
    pub is_paused: bool,
    /// The number of INFO commands sent before the current step of the failover. The replies to these commands are too
    /// old to show the effect of the step.
    pub infos_before: u64,
    /// The name of the replica chosen for promotion.
    pub promoted: Option<String>,
    /// When this Sentinel last started a failover or voted for another Sentinel. The next attempt starts no earlier
    /// than twice the failover timeout after this time.
    pub attempted_ms: Option<u64>,
    /// Scheduled start of the next failover, while the primary is down.
    pub start_ms: Option<u64>,
    /// Consecutive elections without a winner.
    split_votes: u32,
    logged_ms: Option<u64>,
    pub timeline: Timeline,
}

impl Failover {
    /// Returns whether the primary may be pausing writes in order to hand its role to a replica (a planned failover).
    pub(super) fn is_handing_over(&self) -> bool {
        self.stage == Some(Stage::WaitPromotion) && self.hand_over.is_some()
    }

    pub(super) fn needs_no_votes(&self) -> bool {
        matches!(self.request, Some(Request::Planned | Request::Forced))
    }

    /// Returns whether the chosen replica has become the primary.
    pub(super) fn has_promoted(&self) -> bool {
        self.stage >= Some(Stage::ReconfigureReplicas)
    }
}

/// Minimum duration of a vote, including the disk write and a local round trip. It scales the random start delay that
/// keeps Sentinels from starting elections at the same time.
const MIN_VOTE_DURATION_MS: u64 = 10;
const MAX_DELAY_MS: u64 = 1000;
/// Delay before a Sentinel that failed to save its vote stands for election again.
const ELECTION_DELAY_AFTER_FAILED_SAVE_MS: u64 = 5000;
/// Interval at which a Redis Sentinel reconnects to an unreachable primary.
const REDIS_RECONNECT_MS: u64 = 1000;
/// The part of a Redis Sentinel's reconnect interval in which a promotion may start. The promotion is then announced
/// well before that Sentinel's next reconnect.
const REDIS_PROMOTION_WINDOW_MS: std::ops::Range<u64> = 600..850;
/// The number of reconnect intervals, after the loss of the primary, during which a Redis Sentinel's reconnect times
/// are predictable. Each reconnect can add up to 100 ms of drift.
const REDIS_PREDICTABLE_RECONNECTS: u64 = 3;
/// With at least this `down-after-milliseconds`, a Redis Sentinel always reaches a new primary in time.
const REDIS_SAFE_DOWN_AFTER_MS: u64 = 1500;

impl Sentinel {
    pub(super) fn advance_failover(&mut self, group: &mut Group) {
        if group.failover.stage.is_none() {
            self.start_when_due(group);
        }
        loop {
            let before = group.failover.stage;
            match before {
                None => return,
                Some(Stage::WaitStart) => self.elect(group),
                Some(Stage::SelectReplica) => self.select(group),
                Some(Stage::SendReplicaOfNoOne) => self.promote(group),
                Some(Stage::WaitPromotion) => self.await_promotion(group),
                Some(Stage::ReconfigureReplicas) => self.reconfigure(group),
            }
            if group.failover.stage == before {
                return;
            }
        }
    }

    pub(super) fn enter(&mut self, group: &mut Group, stage: Stage) {
        group.failover.stage = Some(stage);
        group.failover.stage_since = self.clock.now_ms;
    }

    // Start and election

    fn start_when_due(&mut self, group: &mut Group) {
        if group.agreed_down_since.is_none() {
            group.failover.start_ms = None;
            group.failover.split_votes = 0;
            return;
        }
        if self.has_recent_attempt(group) || self.is_isolated(group) {
            return;
        }
        let start_ms = match group.failover.start_ms {
            Some(start_ms) => start_ms,
            None => {
                let start_ms = self.clock.now_ms + self.start_delay_ms(group);
                group.failover.start_ms = Some(start_ms);
                start_ms
            }
        };
        if self.clock.is_due(start_ms) {
            self.start_failover(group);
        }
    }

    /// Returns whether a recent failover attempt, by any Sentinel, may still be in progress.
    pub(super) fn has_recent_attempt(&mut self, group: &mut Group) -> bool {
        let Some(attempted_ms) = group.failover.attempted_ms else { return false };
        let other = group.vote.as_ref().filter(|vote| **vote != self.identity.id);
        let refuses = |leader: &Instance| self.links.get(&leader.link).is_some_and(|link| link.refused_since.is_some());
        let is_gone = |leader: &String| {
            group.sentinels.get(leader).is_none_or(|leader| leader.down_since.is_some() || refuses(leader))
        };
        if other.is_some_and(is_gone) {
            return false; // That attempt's leader is gone.
        }
        let until_ms = attempted_ms + 2 * group.settings.failover_timeout_ms;
        if self.clock.is_due(until_ms) {
            return false;
        }
        if group.failover.logged_ms != Some(attempted_ms) {
            group.failover.logged_ms = Some(attempted_ms);
            let seconds = (until_ms - self.clock.now_ms) / 1000;
            info!("Next failover delay: I will not start a failover of {} in the next {seconds} s", group.name);
        }
        true
    }

    /// Returns a random delay before the election starts. Its range is wide enough that one Sentinel is likely to
    /// collect its votes before another Sentinel starts.
    pub(super) fn start_delay_ms(&mut self, group: &Group) -> u64 {
        let links = group.sentinels.values().filter_map(|sentinel| self.links.get(&sentinel.link));
        let round_trip_ms = links.map(|link| link.round_trip_ms).max().unwrap_or(0);
        let span_ms = (self.save_ms.max(MIN_VOTE_DURATION_MS) + 2 * round_trip_ms) * group.sentinels.len() as u64;
        let span_ms = (span_ms << group.failover.split_votes.min(5)).min(MAX_DELAY_MS);
        self.rng.below(span_ms as usize + 1) as u64
    }

    pub(super) fn start_failover(&mut self, group: &mut Group) {
        let now_ms = self.clock.now_ms;
        self.epoch += 1;
        self.unsaved = true;
        let silent = self.links.get(&group.primary.link).and_then(|link| link.silent_since);
        let failover = &mut group.failover;
        failover.epoch = self.epoch;
        failover.attempted_ms = Some(now_ms);
        failover.start_ms = None;
        failover.timeline = Timeline {
            epoch: self.epoch,
            silent_ms: silent.map_or(0, |since| now_ms - since),
            started_ms: now_ms,
            ..Timeline::default()
        };
        self.enter(group, Stage::WaitStart);
        self.event(Level::Warning, "+new-epoch", Some(&group.settings), self.epoch.to_string());
        self.instance_event(Level::Warning, "+try-failover", group, &group.primary, "");
        let (epoch, id) = (self.epoch, self.identity.id.clone());
        self.vote(group, epoch, &id);
        for sentinel in group.sentinels.values_mut() {
            sentinel.opinion.asked_ms = None;
        }
        self.ask_opinions(group);
    }

    /// Withdraws from the election, because a Sentinel cannot lead unless its own vote is on disk.
    pub(super) fn leave_election(&mut self, group: &mut Group) {
        if group.failover.stage == Some(Stage::WaitStart) {
            self.instance_event(Level::Warning, "-failover-abort-not-elected", group, &group.primary, "");
            self.abort(group);
            group.failover.attempted_ms = None;
            group.failover.start_ms = Some(self.clock.now_ms + ELECTION_DELAY_AFTER_FAILED_SAVE_MS);
        }
    }

    fn elect(&mut self, group: &mut Group) {
        if !group.has_saved_vote() {
            return;
        }
        let (count, epoch) = (self.count_votes(group), group.failover.epoch);
        group.failover.timeline.votes = count.own;
        group.failover.timeline.voters = group.sentinels.len() + 1;
        let has_own_vote = group.vote_epoch == group.failover.epoch;
        let is_elected = count.own >= count.needed && has_own_vote;
        if is_elected || (group.failover.needs_no_votes() && self.proceeds_without_votes(group, &count)) {
            self.instance_event(Level::Warning, "+elected-leader", group, &group.primary, "");
            if self.crashes.after_election {
                return self.crash();
            }
            group.failover.timeline.elected_ms = self.clock.now_ms;
            group.failover.split_votes = 0;
            return self.begin_selection(group);
        }
        if group.failover.epoch != epoch {
            return; // A new election has begun.
        }
        // Redis Sentinels vote only in the latest epoch, even if another group's election started that epoch.
        let is_overtaken = has_own_vote && self.epoch > group.failover.epoch;
        let timeout_ms = if is_overtaken { MAX_DELAY_MS } else { self.periods.election_timeout_ms };
        let timeout_ms = timeout_ms.min(group.settings.failover_timeout_ms);
        let is_split = count.outstanding == 0 && count.given >= count.needed;
        if is_split || self.clock.is_due(group.failover.stage_since + timeout_ms) {
            self.instance_event(Level::Warning, "-failover-abort-not-elected", group, &group.primary, "");
            self.abort(group);
            if (is_split || is_overtaken) && count.best_other < count.needed {
                // No winner: retry with a longer random delay.
                group.failover.split_votes += 1;
                group.failover.attempted_ms = None;
            }
        }
    }

    pub(super) fn begin_selection(&mut self, group: &mut Group) {
        self.enter(group, Stage::SelectReplica);
        self.instance_event(Level::Warning, "+failover-state-select-slave", group, &group.primary, "");
        group.failover.infos_before = self.infos_requested;
        self.request_all_infos(group);
    }

    // Promotion

    fn promote(&mut self, group: &mut Group) {
        let Some(promoted) = group.promoted() else { return self.abort(group) };
        if self.are_redis_sentinels_ready(group) && self.send_replica_of(group, promoted, None) {
            self.instance_event(Level::Notice, "+failover-state-wait-promotion", group, promoted, "");
            self.enter(group, Stage::WaitPromotion);
            self.request_promoted_info(group);
        } else {
            self.await_promotion(group);
        }
    }

    /// Returns whether a promotion at this moment would let Redis Sentinels connect to the new primary before they mark
    /// it down.
    ///
    /// A Redis Sentinel keeps its reconnect schedule when the primary changes, and counts the wait for its next attempt
    /// as downtime of the new primary. It marks the old primary down just after a reconnect attempt. An immediate
    /// promotion would therefore make it wait for a whole reconnect interval.
    fn are_redis_sentinels_ready(&mut self, group: &Group) -> bool {
        let lost_ms =
            self.links.get(&group.primary.link).filter(|link| !link.is_up()).and_then(|link| link.silent_since);
        let Some(lost_ms) = lost_ms else { return true };
        let passed_ms = self.clock.now_ms - lost_ms;
        let phase_ms = passed_ms % REDIS_RECONNECT_MS;
        let wait_ms = (REDIS_PROMOTION_WINDOW_MS.start + REDIS_RECONNECT_MS - phase_ms) % REDIS_RECONNECT_MS;
        group.settings.down_after_ms >= REDIS_SAFE_DOWN_AFTER_MS
            || !self.has_redis_peer(group)
            || passed_ms >= REDIS_PREDICTABLE_RECONNECTS * REDIS_RECONNECT_MS
            || REDIS_PROMOTION_WINDOW_MS.contains(&phase_ms)
            || self.clock.is_due(self.clock.now_ms + wait_ms)
    }

    pub(super) fn request_promoted_info(&mut self, group: &mut Group) {
        let Group { settings, replicas, failover, .. } = group;
        if let Some(promoted) = failover.promoted.as_ref().and_then(|name| replicas.get_mut(name)) {
            self.request_info(settings, promoted);
        }
    }

    /// Waits until the replica's INFO shows that it is a primary, or gives up.
    fn await_promotion(&mut self, group: &mut Group) {
        let timeout_ms = group.settings.failover_timeout_ms;
        if let Some(step) = group.failover.hand_over {
            if self.clock.is_due(group.failover.stage_since + timeout_ms + ABANDONED_MS) {
                return self.give_up_promotion(group);
            }
            return self.advance_hand_over(group, step);
        }
        let is_lost = |node: &Instance| {
            node.down_since.is_some() || node.restart == Restart::Loading || group.has_chosen_replica_lost_data(node)
        };
        if group.promoted().is_none_or(is_lost) {
            self.give_up_promotion(group);
            // Clear the retry delay, so that another replica can take over at once.
            group.failover.attempted_ms = None;
        } else if self.clock.is_due(group.failover.stage_since + timeout_ms) {
            self.give_up_promotion(group);
        }
    }

    pub(super) fn give_up_promotion(&mut self, group: &mut Group) {
        self.instance_event(Level::Warning, "-failover-abort-slave-timeout", group, &group.primary, "");
        self.abort(group);
    }

    /// Continues the failover once the chosen replica reports that it is a primary.
    pub(super) fn promoted(&mut self, group: &mut Group) {
        let now_ms = self.clock.now_ms;
        group.config_epoch = group.failover.epoch;
        group.failover.timeline.promoted_ms = now_ms;
        self.enter(group, Stage::ReconfigureReplicas);
        self.unsaved = true;
        let Some(promoted) = group.promoted() else { return };
        self.instance_event(Level::Warning, "+promoted-slave", group, promoted, "");
        if self.crashes.after_promotion {
            return self.crash();
        }
        self.instance_event(Level::Warning, "+failover-state-reconf-slaves", group, &group.primary, "");
        let (from, to) = (group.primary.address.clone(), promoted.address.clone());
        self.queue_client_reconfig_script(group, "leader", &from, &to);
        // Announce before any CLIENT KILL. The kill also disconnects other Sentinels, and a Redis Sentinel that has
        // just reconnected waits a second before it connects again.
        let link = promoted.link;
        self.announce(group);
        if matches!(group.failover.hand_over, Some(HandOver::Delegated | HandOver::Aborting)) {
            // The node has taken over by itself. Its clients and its configuration file still take it for a replica.
            self.send_role_change(&group.settings, link, None);
        }
        // Demote the old primary too. If it is stalled, it receives the command when it resumes, before it can accept
        // any write.
        self.send_replica_of(group, &group.primary, Some(&to));
        self.end_pause(group);
    }

    // Reconfiguring the other replicas

    fn reconfigure(&mut self, group: &mut Group) {
        let Some(promoted) = group.promoted() else { return self.abort(group) };
        let (target, is_down) = (promoted.address.clone(), promoted.down_since.is_some());
        let (may_be_copied, is_empty) = (self.is_safe_to_sync_from(promoted), promoted.has_restarted_empty());
        let now_ms = self.clock.now_ms;
        let moves = |replica: &Instance| matches!(replica.reconf, Reconf::Sent { .. } | Reconf::Synchronising);
        let mut moving = group.replicas.values().filter(|replica| moves(replica)).count();
        for name in group.replicas.keys().cloned().collect::<Vec<_>>() {
            let Some(replica) = group.replicas.get_mut(&name).filter(|replica| !replica.is_promoted) else { continue };
            if let Reconf::Sent { at_ms } = replica.reconf
                && self.clock.is_due(at_ms + self.periods.replica_reconf_timeout_ms)
            {
                replica.reconf = Reconf::Done;
                self.instance_event(Level::Notice, "-slave-reconf-sent-timeout", group, &group.replicas[&name], "");
                moving -= 1;
                continue;
            }
            if replica.reconf == Reconf::No
                && may_be_copied
                && moving < group.settings.parallel_syncs as usize
                && self.send_replica_of(group, &group.replicas[&name], Some(&target))
            {
                moving += 1;
                if let Some(replica) = group.replicas.get_mut(&name) {
                    replica.reconf = Reconf::Sent { at_ms: now_ms };
                }
                self.instance_event(Level::Notice, "+slave-reconf-sent", group, &group.replicas[&name], "");
            }
        }
        let is_late = self.clock.is_due(group.failover.stage_since + group.settings.failover_timeout_ms);
        let is_done = |replica: &Instance| {
            // The new primary may also be listed as a replica under a second name. That entry counts as done.
            replica.reconf == Reconf::Done
                || replica.down_since.is_some()
                || self.is_new_primary(group, replica, &target)
        };
        // If the new primary is down, this failover ends only at its timeout. The next failover can start after that.
        if !(is_late || is_empty || !is_down && group.replicas.values().all(is_done)) {
            return;
        }
        if is_late {
            self.instance_event(Level::Warning, "+failover-end-for-timeout", group, &group.primary, "");
            if may_be_copied {
                self.reconfigure_remaining(group, &target);
            }
        }
        self.instance_event(Level::Warning, "+failover-end", group, &group.primary, "");
        self.log_timeline(group);
        self.switch_primary(group, &target);
    }

    /// Sends REPLICAOF, best effort, to all replicas that have not been sent it yet.
    fn reconfigure_remaining(&mut self, group: &mut Group, target: &Address) {
        for name in group.replicas.keys().cloned().collect::<Vec<_>>() {
            let replica = &group.replicas[&name];
            let is_sent = replica.is_promoted || replica.reconf != Reconf::No;
            if !is_sent && self.send_replica_of(group, replica, Some(target)) {
                self.instance_event(Level::Notice, "+slave-reconf-sent-be", group, &group.replicas[&name], "");
            }
        }
    }

    fn log_timeline(&mut self, group: &mut Group) {
        let now_ms = self.clock.now_ms;
        let primary = group.promoted().map(|promoted| self.names.host_port(&promoted.address)).unwrap_or_default();
        let course = &mut group.failover.timeline;
        course.ended_ms = now_ms;
        course.primary = primary;
        let Timeline { epoch, silent_ms, votes, voters, started_ms, elected_ms, selected_ms, promoted_ms, .. } =
            *course;
        info!(
            "Failover of {} to {}: the old primary was silent for {silent_ms} ms; epoch {epoch}, {votes} of {voters} votes after {} ms, \
             a replica chosen after {} ms, promoted after {} ms, the others reconfigured after {} ms",
            group.name,
            course.primary,
            elected_ms - started_ms,
            selected_ms - started_ms,
            promoted_ms - started_ms,
            now_ms - started_ms
        );
    }

    /// Aborts a failover that has not promoted a replica.
    pub(super) fn abort(&mut self, group: &mut Group) {
        self.revert_hand_over(group);
        group.forget_promotion();
        let failover = &mut group.failover;
        failover.stage = None;
        if failover.request.take().is_some() && group.vote.as_ref() == Some(&self.identity.id) {
            // A manual failover that was aborted must not delay an automatic failover if the primary fails later.
            failover.attempted_ms = None;
        }
    }

    fn crash(&mut self) {
        warn!("Sentinel CRASH because of SENTINEL simulate-failure");
        self.actions.push(Action::Crash);
    }

    // Role changes

    /// Makes a node replicate `target`, or become a primary if `target` is `None`. The node also rewrites its
    /// configuration and disconnects its clients, which then look up the primary again. Returns whether the commands
    /// were sent.
    pub(super) fn send_replica_of(&mut self, group: &Group, node: &Instance, target: Option<&Address>) -> bool {
        if target.is_some_and(|target| self.is_new_primary(group, node, target)) {
            return false;
        }
        let settings = &group.settings;
        let link = node.link;
        let (host, port) = match target {
            Some(target) => (self.names.announced_host(target), target.port.to_string()),
            None => ("NO".to_owned(), "ONE".to_owned()),
        };
        if node.report.is_failing_over {
            // The node refuses role changes until its FAILOVER ends. Kill its clients first, so that their paused
            // writes do not run after the abort.
            self.request(link, &[settings.command_name("CLIENT"), "KILL", "TYPE", "normal"], Pending::Ignored);
            self.request(link, &[settings.command_name("FAILOVER"), "ABORT"], Pending::Ignored);
        }
        self.send_role_change(settings, link, Some(&[settings.command_name("SLAVEOF"), &host, &port]))
    }

    /// Whether `node` is the current primary, which is at `target`. A node may be listed under several addresses.
    fn is_new_primary(&self, group: &Group, node: &Instance, target: &Address) -> bool {
        self.names.same_address(&node.address, target)
            || node.run_id.is_some() && node.run_id == group.current_primary().run_id
    }

    /// Sends a block that closes a node's clients and saves its role, after the command that changes it, if any.
    fn send_role_change(&mut self, settings: &Settings, link: LinkId, change: Option<&[&str]>) -> bool {
        let client = settings.command_name("CLIENT");
        let commands: [&[&str]; 6] = [
            &[settings.command_name("MULTI")],
            change.unwrap_or_default(),
            &[client, "KILL", "TYPE", "normal"],
            &[client, "KILL", "TYPE", "pubsub"],
            // CONFIG REWRITE comes after the kills. Basalt keeps serving during its fsync, and clients that connect
            // then already know the new roles, so they need not be disconnected.
            &[settings.command_name("CONFIG"), "REWRITE"],
            &[settings.command_name("EXEC")],
        ];
        commands.iter().filter(|words| !words.is_empty()).all(|words| self.request(link, words, Pending::Ignored))
    }

    /// Records `address` as the group's primary. The old primary becomes a replica, now or when it returns.
    pub(super) fn switch_primary(&mut self, group: &mut Group, address: &Address) {
        let now_ms = self.clock.now_ms;
        // A later configuration may supersede a failover in progress and keep the old primary.
        let stays = self.names.same_address(&group.primary.address, address);
        let old = if stays { &group.current_primary().address } else { &group.primary.address };
        let message = format!(
            "{} {} {} {} {}",
            group.name,
            self.names.announced_host(old),
            old.port,
            self.names.announced_host(address),
            address.port
        );
        self.event(Level::Warning, "+switch-master", Some(&group.settings), message);
        self.replace_primary(group, address);
        group.hints.note_switch(self.infos_requested);
        // Request INFO from the new primary, because its promotion has started a new replication history.
        self.request_info(&group.settings, &mut group.primary);
        group.failover = Failover { timeline: std::mem::take(&mut group.failover.timeline), ..Failover::default() };
        group.agreed_down_since = None;
        group.vote = None;
        group.correction = None;
        for sentinel in group.sentinels.values_mut() {
            sentinel.opinion.is_down = false;
        }
        for replica in group.replicas.values_mut() {
            let name = replica.name.clone();
            replica.reset_as(Kind::Replica, name);
            replica.follows_since = now_ms;
            // Restart the role timer. The next failover may promote the old primary again, and the time that it spent
            // in its earlier role must not count then.
            replica.role_since = now_ms;
            replica.was_replica = false;
        }
        for replica in group.replicas.values() {
            self.instance_event(Level::Notice, "+slave", group, replica, "");
        }
        self.unsaved = true;
    }

    fn replace_primary(&mut self, group: &mut Group, address: &Address) {
        if self.names.same_address(&group.primary.address, address) {
            return;
        }
        let found = group.replicas.values().find(|replica| self.names.same_address(&replica.address, address));
        let found = found.map(|replica| replica.name.clone());
        let mut primary = match found.and_then(|name| group.replicas.remove(&name)) {
            Some(replica) => replica,
            None => {
                let link = self.new_link(Owner::Primary { group: group.name.clone() }, address);
                Instance::new(Kind::Primary, String::new(), address.clone(), link, self.clock.now_ms)
            }
        };
        primary.reset_as(Kind::Primary, group.name.clone());
        primary.role = Role::Primary;
        primary.role_since = self.clock.now_ms;
        let mut old = std::mem::replace(&mut group.primary, primary);
        let name = self.names.host_port(&old.address);
        old.reset_as(Kind::Replica, name.clone());
        if let Some(link) = self.links.get_mut(&group.primary.link) {
            link.owner = Owner::Primary { group: group.name.clone() };
            // Restart the down timer, because the failover leader has just reached this node. An earlier outage must
            // not count, even if this Sentinel has not seen it end.
            link.silent_since = link.silent_since.map(|_| self.clock.now_ms);
            link.refused_since = None;
            link.retry_ms = self.clock.now_ms;
        }
        if let Some(link) = self.links.get_mut(&old.link) {
            link.owner = Owner::Replica { group: group.name.clone(), name: name.clone() };
        }
        // The old primary may also be listed as a replica, under a name that was resolved later.
        if let Some(twin) = group.replicas.insert(name, old) {
            self.release_link(twin.link);
        }
    }

    /// Queues the `client-reconfig-script` for a change of primary.
    pub(super) fn queue_client_reconfig_script(&mut self, group: &Group, role: &str, from: &Address, to: &Address) {
        let Some(script) = &group.settings.client_reconfig_script else { return };
        let words = [&group.name, role, "start", &self.names.announced_host(from), &from.port.to_string()];
        let mut words: Vec<String> = std::iter::once(script.as_str()).chain(words).map(str::to_owned).collect();
        words.extend([self.names.announced_host(to), to.port.to_string()]);
        self.scripts.add(words);
    }
}
