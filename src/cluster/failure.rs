//! Failure detection (`cluster-node-timeout`, `cluster-refused-after`), and the resulting `cluster_state`
//! (`cluster-require-full-coverage`). `shard/cluster/route.rs` replies CLUSTERDOWN.
//!
//! A node is suspected (PFAIL) when it has been silent for the node timeout, and has failed (FAIL) when a majority of
//! the voters suspect it. Silence counts from the last message received. A node always gets half the timeout to answer
//! a PING, so that a local stall is not mistaken for its silence.
//!
//! A node in a minority may itself be the one that is cut off. It does not report its suspicions until shortly after it
//! has rejoined: links recover one by one after a partition, and stale suspicions could add up to fail healthy
//! primaries.

use tracing::{debug, info, warn};

use super::Cluster;
use super::node::{Health, Node, NodeId};
use super::table::{Key, MYSELF};
use super::wire::{Body, Gossip};
use crate::slots::SLOTS;

/// How long a failure report counts, in node timeouts. `FAIL_DURATION` is how long a primary with slots stays failed,
/// so that a replica can take over.
const REPORT_VALIDITY: u64 = 2;
const FAIL_DURATION: u64 = 2;
/// Bounds on how long a primary waits before it serves again after it was in a minority partition. The wait is normally
/// one node timeout, and lets the primary learn whether it has been replaced.
const MIN_REJOIN_MS: u64 = 500;
const MAX_REJOIN_MS: u64 = 5000;
/// After this node rejoins the majority, the nodes that it suspects get this long to answer on a new link.
const GRACE_MS: u64 = 1500;

/// `cluster_state` and its inputs.
#[derive(Default)]
pub(super) struct State {
    pub is_ok: bool,
    pub serves_from_ms: u64,
    /// Whether the fields below reflect the table.
    pub is_current: bool,
    is_covered: bool,
    is_in_minority: bool,
    grace_until_ms: Option<u64>,
}

impl State {
    pub(super) fn trusts_suspicions(&self) -> bool {
        !self.is_in_minority && self.grace_until_ms.is_none()
    }
}

impl Cluster {
    pub(super) fn suspicion_deadline_ms(&self, node: &Node) -> Option<u64> {
        let ping_sent_ms = node.ping_sent_ms.filter(|_| node.is_healthy())?;
        let silent_ms = (node.last_seen_ms + self.node_timeout()).max(ping_sent_ms + self.node_timeout() / 2);
        Some(match (node.refused_since_ms, self.config.cluster_refused_after) {
            (None, _) | (_, 0) => silent_ms,
            (Some(since_ms), after_ms) => silent_ms.min(since_ms + after_ms),
        })
    }

    pub(super) fn suspect(&mut self, key: Key) {
        debug!("*** NODE {} possibly failing", self.table[key]);
        self.table.set_health(key, Health::Suspected);
        self.state.is_current = false;
        self.pending_pushes.health.insert(key);
        self.fail_on_quorum(key);
    }

    /// Handles a PONG on the node's outgoing link.
    pub(super) fn on_pong(&mut self, key: Key) {
        let (now_ms, fail_duration) = (self.now(), FAIL_DURATION * self.node_timeout());
        let node = &mut self.table[key];
        (node.ping_sent_ms, node.pong_received_ms, node.dials) = (None, now_ms, 0);
        match node.health {
            Health::Ok => return,
            Health::Suspected => self.state.is_current = false,
            Health::Failed { since_ms } if node.is_voter() && now_ms < since_ms + fail_duration => return,
            Health::Failed { .. } => {
                info!("Clear FAIL state for node {node}: it is reachable again.");
                node.reports.clear();
                self.record_persistent_change();
            }
        }
        self.table.set_health(key, Health::Ok);
        self.pending_pushes.health.insert(key);
    }

    pub(super) fn on_report(&mut self, voter: Key, key: Key, entry: &Gossip) {
        if !entry.is_unreachable() {
            if self.table[key].reports.remove(&voter).is_some() {
                info!("Node {} reported node {} is back online.", self.table[voter], self.table[key]);
            }
            return;
        }
        if self.table[key].reports.insert(voter, self.clock.now_ms).is_none() {
            info!("Node {} reported node {} as not reachable.", self.table[voter], self.table[key]);
        }
        self.fail_on_quorum(key);
    }

    /// Drops expired failure reports about the node and returns the number that remain.
    pub(super) fn count_reports(&mut self, key: Key) -> usize {
        let oldest_ms = self.now().saturating_sub(REPORT_VALIDITY * self.node_timeout());
        let mut reports = std::mem::take(&mut self.table[key].reports);
        reports.retain(|voter, at_ms| *at_ms >= oldest_ms && self.table[*voter].is_voter());
        self.table[key].reports = reports;
        self.table[key].reports.len()
    }

    fn fail_on_quorum(&mut self, key: Key) {
        let needed = self.table.quorum() - usize::from(self.myself().is_voter());
        let node = &self.table[key];
        let is_suspected = node.health == Health::Suspected && self.state.trusts_suspicions();
        if is_suspected && node.reports.len() >= needed && self.count_reports(key) >= needed {
            info!("Marking node {} as failing (quorum reached).", self.table[key]);
            self.mark_failed(key);
            self.send(&self.table.peers(), &Body::Fail(self.table[key].id));
        }
    }

    pub(super) fn on_fail(&mut self, sender: Key, id: &NodeId) {
        if let Some(key) = self.table.find(id).filter(|key| *key != MYSELF && !self.table[*key].has_failed()) {
            info!("FAIL message received from {} about {}", self.table[sender], self.table[key]);
            self.mark_failed(key);
        }
    }

    fn mark_failed(&mut self, key: Key) {
        self.table.set_health(key, Health::Failed { since_ms: self.now() });
        self.record_persistent_change();
    }

    /// Stops serving for `delay_ms`, so that a primary can learn whether it has been replaced.
    pub(super) fn stop_serving_for(&mut self, delay_ms: u64) {
        self.state.serves_from_ms = self.state.serves_from_ms.max(self.now() + delay_ms);
        self.has_topology_changed |= std::mem::take(&mut self.state.is_ok);
        self.clock.is_due(self.state.serves_from_ms);
    }

    pub(super) fn update_state(&mut self) {
        if !self.state.is_current {
            self.recompute_coverage_and_majority();
        }
        if self.state.grace_until_ms.is_some_and(|until_ms| self.clock.is_due(until_ms)) {
            self.end_rejoin_grace_period();
        }
        let State { is_covered, is_in_minority, serves_from_ms, .. } = self.state;
        let is_ok = is_covered
            && !is_in_minority
            && (self.state.is_ok
                || !self.myself().is_voter()
                || (self.clock.is_due(serves_from_ms) && (serves_from_ms == 0 || !self.may_have_outstanding_grant())));
        if is_ok == self.state.is_ok {
            return;
        }
        self.state.is_ok = is_ok;
        self.has_topology_changed = true;
        if is_ok {
            info!("Cluster state changed: ok");
        } else if is_in_minority {
            warn!("Cluster state changed: fail (this node cannot reach a majority of the primaries)");
        } else {
            warn!("Cluster state changed: fail (at least one slot has no working primary)");
        }
    }

    fn recompute_coverage_and_majority(&mut self) {
        let table = &self.table;
        let [failed, suspected] =
            [table.failed(), table.suspected()].map(|nodes| nodes.iter().filter(|key| table[**key].is_voter()).count());
        let voters = table.voters().len();
        let is_in_minority = voters > 0 && voters - failed - suspected < table.quorum();

        let is_complete = table.assigned_slots() == usize::from(SLOTS) && failed == 0;
        let has_rejoined = self.state.is_in_minority && !is_in_minority;
        self.state.is_covered = is_complete || (voters > 0 && !self.config.cluster_require_full_coverage);
        self.state.is_in_minority = is_in_minority;
        self.state.is_current = true;
        if has_rejoined {
            self.rejoin();
        }
    }

    fn rejoin(&mut self) {
        self.state.serves_from_ms = self.now() + self.node_timeout().clamp(MIN_REJOIN_MS, MAX_REJOIN_MS);
        self.state.grace_until_ms = Some(self.now() + GRACE_MS);
        for key in self.table.suspected().clone() {
            self.table[key].reports.clear();
            self.redial(key);
        }
    }

    fn end_rejoin_grace_period(&mut self) {
        self.state.grace_until_ms = None;
        self.table.suspected().clone().into_iter().for_each(|key| self.suspect(key));
        // Wake up at once, because a new FAIL state may start an election.
        self.clock.wake_ms = self.now();
    }
}
