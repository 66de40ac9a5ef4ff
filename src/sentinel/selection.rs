//! Selects the replica to promote, by the state of its data, `replica-priority` and its offset.
//!
//! Invariants
//! - An unplanned failover ranks by reports requested after the election, provided that any arrives.
//! - Offsets are compared only within the primary's history.
//! - A loading node is never chosen. A node in a full sync or with an unrelated history is chosen only as a last
//!   resort.

use std::cmp::Reverse;

use super::failover::Stage;
use super::group::Group;
use super::history::History;
use super::info::Role;
use super::instance::{Instance, Kind};
use super::planned::Request;
use super::{Level, Sentinel};

/// The priority of a replica that reports none.
pub(super) const DEFAULT_PRIORITY: u64 = 100;

/// How long the failover leader waits for the INFO reply of a replica that is not known to be down.
const REPORT_WAIT_MS: u64 = 5000;

/// The quality of a node's data, best first. It takes precedence over `replica-priority`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum DataQuality {
    /// The node is already a primary, and has at least as much data as any replica. Clients may have written to it
    /// since its promotion.
    TookOver,
    Follows,
    /// The node's data is about to be replaced by a full sync. The sync is either in progress, or expected because the
    /// primary has restarted empty.
    Syncing,
    Unrelated,
    Empty,
}

struct Candidate<'a> {
    node: &'a Instance,
    standing: DataQuality,
    /// The offset up to which the node shares the primary's replication history.
    shared: u64,
}

impl Sentinel {
    pub(super) fn select(&mut self, group: &mut Group) {
        let request = group.failover.request;
        let is_needed = match request {
            None => group.primary.down_since.is_some(),
            Some(Request::Forced) => true,
            Some(Request::Planned) => self.is_primary_lost(group),
            Some(Request::Coordinated) => false,
        };
        if is_needed {
            self.select_replacement(group);
        } else if request.is_some() {
            self.select_for_hand_over(group);
        } else {
            self.instance_event(Level::Warning, "-failover-abort-master-is-back", group, &group.primary, "");
            self.abort(group);
            group.failover.attempted_ms = None;
        }
    }

    /// Chooses the best node to promote when the primary cannot help with a hand-over, or the failover is forced.
    fn select_replacement(&mut self, group: &mut Group) {
        let since = group.failover.stage_since;
        let is_primary_awaited = group.primary.role == Role::Replica && self.is_report_awaited(group, &group.primary);
        let is_awaited = is_primary_awaited || group.replicas.values().any(|node| self.is_report_awaited(group, node));
        if is_awaited && !self.clock.is_due(since + REPORT_WAIT_MS) {
            return;
        }
        let best = self.best_candidate(group, |_| true);
        if self.should_restore_primary(group, best.as_ref()) {
            return self.restore_primary(group);
        }
        let is_sound = best.as_ref().is_some_and(|best| best.standing <= DataQuality::Follows);
        let name = best.map(|best| best.node.name.clone());
        let is_loading =
            |node: &Instance| node.report.is_loading && node.down_since.is_none() && node.priority != Some(0);
        let waits = !is_sound
            && (name.is_none() || group.failover.request != Some(Request::Forced))
            && group.replicas.values().any(is_loading);
        if waits && !self.clock.is_due(since + group.settings.failover_timeout_ms) {
            return;
        }
        match name {
            Some(name) => self.choose(group, name),
            None => self.abort_without_replica(group),
        }
    }

    pub(super) fn choose(&mut self, group: &mut Group, name: String) {
        if let Some(replica) = group.replicas.get_mut(&name) {
            replica.is_promoted = true;
            replica.accept_history();
        }
        group.failover.promoted = Some(name.clone());
        group.failover.timeline.selected_ms = self.clock.now_ms;
        self.instance_event(Level::Warning, "+selected-slave", group, &group.replicas[&name], "");
        self.enter(group, Stage::SendReplicaOfNoOne);
        self.instance_event(Level::Notice, "+failover-state-send-slaveof-noone", group, &group.replicas[&name], "");
    }

    pub(super) fn abort_without_replica(&mut self, group: &mut Group) {
        self.instance_event(Level::Warning, "-failover-abort-no-good-slave", group, &group.primary, "");
        self.abort(group);
    }

    /// Returns whether the node's reply to the INFO of the current failover step is outstanding and can still be
    /// expected.
    pub(super) fn is_report_awaited(&self, group: &Group, node: &Instance) -> bool {
        let may_answer = self.links.get(&node.link).is_some_and(|link| link.refused_since.is_none() && !link.is_busy);
        // A primary may be marked down only because it reports the wrong role. In that case it still answers INFO,
        // also if it has just closed the link: another Sentinel that restores it disconnects its clients.
        let is_there = node.down_since.is_none() || node.kind == Kind::Primary && self.has_answered_recently(node);
        may_answer && is_there && !self.has_reported(group, node)
    }

    /// Returns whether the node has answered an INFO that was sent in the current failover step, and has stayed
    /// connected since.
    pub(super) fn has_reported(&self, group: &Group, node: &Instance) -> bool {
        let up_since = self.links.get(&node.link).and_then(|link| link.up_since());
        node.report_number > group.failover.infos_before && up_since.is_some_and(|since| node.info_ms >= Some(since))
    }

    fn has_answered_recently(&self, node: &Instance) -> bool {
        self.links.get(&node.link).is_some_and(|link| self.clock.now_ms - link.good_ms <= 5 * self.periods.ping_ms)
    }

    fn is_responsive(&self, node: &Instance) -> bool {
        self.links.get(&node.link).is_some_and(|link| link.is_up() && !link.is_busy) && self.has_answered_recently(node)
    }

    /// Whether a replica may be promoted, now or when it has finished loading.
    pub(super) fn has_candidate(&self, group: &Group) -> bool {
        group.replicas.values().any(|node| self.is_eligible(group, node))
    }

    /// Returns the name of the best replica whose replication link to the primary is up.
    pub(super) fn best_connected_replica(&self, group: &Group) -> Option<String> {
        let best = self.best_candidate(group, |node| node.role == Role::Replica && node.report.link_up)?;
        (best.standing == DataQuality::Follows).then(|| best.node.name.clone())
    }

    fn is_eligible(&self, group: &Group, node: &Instance) -> bool {
        let (now_ms, primary) = (self.clock.now_ms, &group.primary);
        let has_data = if group.has_primary_lost_data() {
            node.has_data_lost_by(primary)
        } else {
            let primary_down_ms = primary.down_since.map_or(0, |since| now_ms - since);
            node.report.link_down_ms <= primary_down_ms + 10 * group.settings.down_after_ms
        };
        let info_ms = if primary.down_since.is_some() { 5 * self.periods.ping_ms } else { 3 * self.periods.info_ms };
        has_data
            && self.is_responsive(node)
            && node.down_since.is_none()
            && node.priority != Some(0)
            && node.info_ms.is_some_and(|at_ms| now_ms - at_ms <= info_ms)
    }

    /// Returns the best replica to promote. Candidates are ranked by the quality of their data, then by priority, then
    /// by offset, then by run ID.
    fn best_candidate<'a>(&self, group: &'a Group, is_wanted: impl Fn(&Instance) -> bool) -> Option<Candidate<'a>> {
        let is_good = |node: &&Instance| self.is_eligible(group, node) && !node.report.is_loading && is_wanted(node);
        let nodes: Vec<&Instance> = group.replicas.values().filter(is_good).collect();
        let reference = self.reference_history(group, &nodes)?;
        let shared = |node: &Instance| node.report.history.shared_offset(reference);
        let max_shared = nodes.iter().filter_map(|node| shared(node)).max();
        let is_primary_empty = group.has_primary_lost_data();
        let may_copy = |node: &Instance| is_primary_empty && node.role == Role::Replica && !node.report.refuses_sync;
        let candidates = nodes.iter().map(|&node| {
            let standing = match shared(node) {
                None if node.report.has_keys == Some(false) => DataQuality::Empty,
                None => DataQuality::Unrelated,
                Some(_) if node.report.is_syncing || may_copy(node) => DataQuality::Syncing,
                shared if node.role == Role::Primary && shared == max_shared => DataQuality::TookOver,
                Some(_) => DataQuality::Follows,
            };
            Candidate { node, standing, shared: shared(node).unwrap_or(0) }
        });
        candidates.min_by_key(|&Candidate { node, standing, shared }| {
            let is_stale = !self.has_reported(group, node);
            let priority = node.priority.unwrap_or(DEFAULT_PRIORITY);
            let offsets = Reverse((shared, node.report.history.offset));
            (
                standing.max(DataQuality::Follows),
                is_stale,
                standing,
                priority,
                offsets,
                node.run_id.is_none(),
                &node.run_id,
            )
        })
    }

    /// Returns the primary's replication history. If that is unknown, or none of `nodes` shares it, returns the history
    /// of the most advanced replica.
    fn reference_history<'a>(&self, group: &'a Group, nodes: &[&'a Instance]) -> Option<&'a History> {
        let is_shared = |known: &&History| nodes.iter().any(|node| node.report.history.shared_offset(known).is_some());
        let furthest = || {
            let progress = |node: &&&Instance| {
                let report = &node.report;
                let follows =
                    report.primary.as_ref().is_some_and(|of| self.names.same_address(of, &group.primary.address));
                (report.has_keys != Some(false), follows, report.history.offset)
            };
            nodes.iter().max_by_key(progress).map(|node| &node.report.history)
        };
        group.primary.history.as_ref().filter(is_shared).or_else(furthest)
    }

    /// Returns whether the old primary should be made a primary again. That is the case if it has become a replica
    /// without a successor, as in an interrupted hand-over, and no replica has more data.
    fn should_restore_primary(&self, group: &Group, best: Option<&Candidate<'_>>) -> bool {
        let Group { primary, replicas, failover, .. } = group;
        let report = &primary.report;
        let was_handing_over = self.is_fenced(primary) || report.is_failing_over;
        // Check the state of the node that the old primary replicates. The link status alone is not enough, because the
        // link is also down during a full sync from a healthy primary.
        let follows_no_primary = replicas.values().any(|node| {
            let is_followed = report.primary.as_ref().is_some_and(|of| self.names.same_address(&node.address, of));
            is_followed && (node.down_since.is_some() || node.role == Role::Replica)
        });
        let is_better = |best: &Candidate<'_>| {
            let has_more = best.node.role == Role::Primary || best.node.report.history.offset > report.history.offset;
            best.standing <= DataQuality::Syncing && best.shared >= report.history.offset && has_more
        };
        let is_empty = report.has_keys == Some(false) && best.is_some_and(|best| best.standing > DataQuality::Syncing);
        failover.request != Some(Request::Forced)
            && failover.epoch > group.config_epoch
            && primary.role == Role::Replica
            && self.has_reported(group, primary)
            && (was_handing_over || follows_no_primary && !report.link_up && primary.priority != Some(0))
            && !report.is_loading
            && !is_empty
            && !best.is_some_and(is_better)
    }

    /// Makes the old primary, which has become a replica, a primary again.
    fn restore_primary(&mut self, group: &mut Group) {
        if self.send_replica_of(group, &group.primary, None) {
            // Raise the configuration epoch. An unreachable Sentinel may know of a failover to another node, and the
            // newer epoch stops it from demoting this primary again.
            group.config_epoch = group.failover.epoch;
            self.unsaved = true;
            self.instance_event(Level::Warning, "+convert-to-master", group, &group.primary, "");
            self.announce(group);
            self.request_info(&group.settings, &mut group.primary);
            // Do not count the primary as down while the reply is in flight, and do not delay the next failover.
            group.primary.role_since = self.clock.now_ms;
            group.failover.attempted_ms = None;
        }
        self.abort(group);
    }
}
