//! Checks a peer's claim of a newer configuration against the nodes, and corrects peers that name a replica.
//!
//! Redis and Valkey Sentinels believe a false hello and repeat it as their own. Ignoring them is not enough: they would
//! send their clients to the replica until the next failover. Only a higher configuration epoch corrects them, and only
//! an election makes that epoch unique. The same election corrects a leader whose promoted node was demoted again.
//!
//! Invariants
//! - A claim is refuted only by an INFO reply that was requested after the claim arrived. A leader announces a node
//!   after its promotion, so a real failover waits for one round trip to that node at most.
//! - A correction changes no node. It needs a leader's votes, and fresh reports that all nodes follow the primary.
//! - A correction yields to every failover that this Sentinel leads or has voted for, or that a reachable peer leads.

use std::collections::BTreeSet;

use super::address::Address;
use super::group::Group;
use super::hints::shows_failover;
use super::info::Role;
use super::instance::Instance;
use super::link::{Link, Pending};
use super::{Level, Sentinel};
use crate::resp::reply::Reply;

/// The time that a claimed node has to answer INFO. After that it counts as unreachable, and the peer is believed.
const CLAIM_TIMEOUT_MS: u64 = 1000;
/// Once the primary has been down for this long, peers are believed. Sentinels that name different primaries may lack
/// the quorum to replace either.
const MAX_DISPUTED_OUTAGE_MS: u64 = 5000;
/// The time that a correction may take. The next one starts no earlier, which bounds the saves that false hellos cause.
const CORRECTION_MS: u64 = 1000;

/// A peer's configuration that awaits an INFO reply from the node that it names.
pub(super) struct Claim {
    primary: Address,
    epoch: u64,
    since_ms: u64,
    /// The number of INFO commands sent before the claim arrived.
    infos_before: u64,
}

/// An election that gives the current primary a higher configuration epoch than a refuted claim has.
pub(super) struct Correction {
    refuted: Claim,
    start_ms: u64,
    step: Step,
}

enum Step {
    /// Waiting for a random time, because all Sentinels refute a claim at about the same moment.
    Delayed,
    SavingVote {
        epoch: u64,
    },
    Voting {
        epoch: u64,
        infos_before: u64,
        voters: BTreeSet<String>,
        /// The peers that led no failover when they learnt of `epoch`. Their later failovers get a higher epoch.
        idle_peers: BTreeSet<String>,
    },
}

impl Sentinel {
    /// Adopts, holds or ignores the newer configuration of the Sentinel `id`.
    pub(super) fn on_claim(&mut self, group: &mut Group, id: &str, primary: &Address, epoch: u64) {
        self.learn_epoch(group, epoch);
        if self.do_nodes_contradict(group, primary) {
            return;
        }
        // During an outage, the result of the election in which this Sentinel voted for the peer needs no check.
        let is_expected =
            group.primary.down_since.is_some() && epoch == group.vote_epoch && group.vote.as_deref() == Some(id);
        let Some(name) = self.disputed_replica(group, primary).filter(|_| !is_expected).map(|node| node.name.clone())
        else {
            return self.adopt_configuration(group, id, primary, epoch);
        };
        if let (Some(peer), Some(node)) = (group.sentinels.get_mut(id), group.replicas.get_mut(&name))
            && peer.claim.as_ref().is_none_or(|held| held.epoch < epoch)
        {
            let since_ms = self.clock.now_ms;
            peer.claim = Some(Claim { primary: primary.clone(), epoch, since_ms, infos_before: self.infos_requested });
            self.request_info(&group.settings, node);
        }
    }

    /// Adopts or refutes each held claim whose node has answered or has become unreachable.
    pub(super) fn settle_claims(&mut self, group: &mut Group) {
        let take = |peer: &mut Instance| peer.claim.take().map(|claim| (peer.name.clone(), claim));
        let claims: Vec<(String, Claim)> = group.sentinels.values_mut().filter_map(take).collect();
        for (id, claim) in claims {
            if claim.epoch <= group.config_epoch {
                continue;
            }
            let node = self.disputed_replica(group, &claim.primary);
            if node.is_some_and(|node| node.report_number > claim.infos_before) {
                if group.correction.is_none() {
                    let start_ms = self.clock.now_ms + self.start_delay_ms(group);
                    group.correction = Some(Correction { refuted: claim, start_ms, step: Step::Delayed });
                }
            } else if node.is_none() || self.clock.is_due(claim.since_ms + CLAIM_TIMEOUT_MS) {
                self.adopt_configuration(group, &id, &claim.primary, claim.epoch);
            } else if let Some(peer) = group.sentinels.get_mut(&id) {
                peer.claim = Some(claim);
            }
        }
    }

    /// Returns the node at `address` if its last report is a reason to doubt that it has succeeded the primary.
    fn disputed_replica<'a>(&self, group: &'a Group, address: &Address) -> Option<&'a Instance> {
        let node = group.replicas.values().find(|node| self.names.same_address(&node.address, address))?;
        let is_stuck = group.failover.stage.is_none()
            && group.primary.down_since.is_some_and(|since| self.clock.now_ms >= since + MAX_DISPUTED_OUTAGE_MS);
        let follows = [&group.primary, group.current_primary()].iter().any(|of| self.follows(node, &of.address));
        (follows && self.is_reachable(node) && !is_stuck).then_some(node)
    }

    /// Whether no monitored node knows `address`, while a replica still follows the primary. The peer is not corrected
    /// then, because it may have promoted a replica that this Sentinel has not discovered.
    fn do_nodes_contradict(&self, group: &Group, address: &Address) -> bool {
        let knows = |node: &Instance| self.names.same_address(&node.address, address) || self.follows(node, address);
        !std::iter::once(&group.primary).chain(group.replicas.values()).any(knows)
            && (group.failover.promoted.is_some()
                || group.replicas.values().any(|node| self.follows(node, &group.primary.address)))
    }

    fn is_reachable(&self, instance: &Instance) -> bool {
        instance.down_since.is_none() && self.links.get(&instance.link).is_some_and(Link::is_up)
    }

    // Corrections

    /// Takes the next step of a correction. If the correction fails, the peer's next hello starts another.
    pub(super) fn advance_correction(&mut self, group: &mut Group) {
        let Some(mut correction) = group.correction.take() else { return };
        if self.clock.is_due(correction.start_ms + CORRECTION_MS) {
            return;
        }
        let is_needed = correction.refuted.epoch > group.config_epoch;
        if is_needed && self.clock.is_due(correction.start_ms) && self.may_correct(group) {
            self.take_correction_step(group, &mut correction);
        }
        group.correction = Some(correction);
    }

    fn may_correct(&mut self, group: &mut Group) -> bool {
        let voters = 1 + group.sentinels.values().filter(|peer| self.is_reachable(peer)).count();
        voters >= group.votes_needed()
            && group.failover.stage.is_none()
            && self.is_primary_unrivalled(group, 0)
            && !self.has_recent_attempt(group)
    }

    fn take_correction_step(&mut self, group: &mut Group, correction: &mut Correction) {
        let id = self.identity.id.clone();
        let stands_in = |epoch| group.vote_epoch == epoch && group.has_saved_vote() && group.vote.as_ref() == Some(&id);
        match correction.step {
            Step::Delayed => {
                let epoch = self.epoch + 1;
                self.vote(group, epoch, &id);
                // The voters will wait for this Sentinel, so it must be free to lead if the primary fails now.
                group.failover.attempted_ms = None;
                correction.step = Step::SavingVote { epoch };
            }
            Step::SavingVote { epoch } if stands_in(epoch) => {
                let infos_before = self.infos_requested;
                correction.step =
                    Step::Voting { epoch, infos_before, voters: [id].into(), idle_peers: BTreeSet::new() };
                // A Sentinel votes only if the request names the node that it takes for the primary.
                self.request_correction_votes(group, &group.primary.address, epoch);
                self.request_correction_votes(group, &correction.refuted.primary, epoch);
                self.request_peer_states(group, epoch);
                self.request_all_infos(group);
            }
            Step::Voting { epoch, infos_before, ref voters, ref idle_peers } if stands_in(epoch) => {
                let may_lead = |peer: &Instance| self.is_reachable(peer) && !idle_peers.contains(&peer.name);
                if voters.len() >= group.votes_needed()
                    && !group.sentinels.values().any(may_lead)
                    && self.is_primary_unrivalled(group, infos_before)
                {
                    group.config_epoch = epoch;
                    self.unsaved = true;
                    self.instance_event(Level::Warning, "+config-reaffirmed", group, &group.primary, "");
                    self.announce(group);
                }
            }
            Step::SavingVote { .. } | Step::Voting { .. } => {}
        }
    }

    fn request_correction_votes(&mut self, group: &Group, primary: &Address, epoch: u64) {
        let host = self.names.announced_host(primary);
        let id = self.identity.id.clone();
        let words = ["SENTINEL", "is-master-down-by-addr", &host, &primary.port.to_string(), &epoch.to_string(), &id];
        for peer in group.sentinels.values() {
            let asked = Pending::CorrectionVote { group: group.name.clone(), sentinel: peer.name.clone() };
            self.request(peer.link, &words, asked);
        }
    }

    pub(super) fn on_correction_vote(&self, group: &mut Group, voter: String, reply: &Reply) {
        if let Some(Correction { step: Step::Voting { epoch, voters, .. }, .. }) = &mut group.correction
            && let Reply::Array(parts) = reply
            && let [_, leader, Reply::Int(vote_epoch)] = &parts[..]
            && leader.text() == Some(&self.identity.id)
            && u64::try_from(*vote_epoch) == Ok(*epoch)
        {
            voters.insert(voter);
        }
    }

    /// Asks each peer whether it leads a failover. Votes do not show that: a leader still votes in a later epoch, and
    /// SENTINEL FAILOVER on Redis holds no election.
    fn request_peer_states(&mut self, group: &Group, epoch: u64) {
        for peer in group.sentinels.values() {
            let asked = Pending::PeerState { group: group.name.clone(), sentinel: peer.name.clone(), epoch };
            self.request(peer.link, &["SENTINEL", "master", &group.name], asked);
        }
    }

    pub(super) fn on_peer_state(group: &mut Group, peer: String, asked_in: u64, reply: &Reply) {
        if let Some(Correction { step: Step::Voting { epoch, idle_peers, .. }, .. }) = &mut group.correction
            && *epoch == asked_in
            && !shows_failover(reply)
        {
            idle_peers.insert(peer);
        }
    }

    /// Whether the primary is healthy and every other node is down or follows it. The replies to the first
    /// `infos_before` INFO commands do not count.
    fn is_primary_unrivalled(&self, group: &Group, infos_before: u64) -> bool {
        let primary = &group.primary;
        let is_steady = |node: &Instance| node.report_number > infos_before && !node.report.is_failing_over;
        let follows = |node: &Instance| is_steady(node) && self.follows(node, &primary.address);
        primary.role == Role::Primary
            && is_steady(primary)
            && self.is_reachable(primary)
            && group.replicas.values().all(|node| node.down_since.is_some() || follows(node))
    }
}
