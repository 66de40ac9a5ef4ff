//! Failover elections: whether a replica may replace its primary (`cluster-replica-validity-factor`,
//! `cluster-replica-no-failover`), how it requests votes, and how primaries vote.
//!
//! Invariants
//! - A voter votes at most once per epoch, and sends the vote only after saving it to disk.
//! - A replica is promoted in an epoch only if a majority of the voters voted for it in that epoch.
//!
//! Redis waits at least half a second before it requests votes, so that FAIL and the replicas' offsets can spread. A
//! Basalt replica instead fetches the offsets, and sends FAIL before its request on the same link.
//!
//! A primary that has restarted without its data still looks healthy. Its replicas rank themselves as after a failure
//! and request votes as in a forced failover, which Redis and Valkey also grant.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use tracing::{info, warn};

use super::node::{Health, Node, NodeId};
use super::table::{Key, MYSELF};
use super::wire::{self, Body, Dialect, Header, option};
use super::{Cluster, LinkId};

/// How often a replica that suspects its primary polls for failure reports. It polls only the voting primaries that do
/// not push such reports.
const POLL_MS: u64 = 100;
/// How long a replica waits for the offsets of the other replicas.
const OFFSET_COLLECTION_TIMEOUT_MS: u64 = 200;
/// The election delay for each replica that ranks higher than this one. `REDIS_DELAY_MS` is added once on top, because
/// Redis replicas start their elections late.
const RANK_MS: u64 = 1000;
const REDIS_DELAY_MS: u64 = 500;
/// The election delay for each other failed primary whose replicas hold their election first. Simultaneous elections in
/// the same epoch would split the votes.
const SHARD_RANK_MS: u64 = 50;
/// The base delay before an election is retried because another node used the same epoch. The delay doubles with each
/// attempt, and jitter adds up to 100%.
const RETRY_MS: u64 = 100;
const MAX_DOUBLINGS: u32 = 6;
const MIN_ATTEMPT_MS: u64 = 2000;

pub(super) enum Election {
    /// The primary is suspected (PFAIL), and this replica polls the voting primaries for failure reports.
    Polling {
        next_ms: u64,
    },
    /// The primary has failed, but this replica is not eligible for automatic failover.
    Ineligible,
    /// Waits for the offsets of the other replicas.
    CollectingOffsets {
        since_ms: u64,
    },
    Waiting {
        since_ms: u64,
    },
    Asking(Attempt),
}

pub(super) struct Attempt {
    epoch: u64,
    votes: BTreeSet<NodeId>,
    number: u32,
    /// Whether another node uses this epoch or a later one, so the votes may have gone to that node. The attempt is
    /// retried at `retry_ms` only in that case, because a Redis voter does not vote twice in a row.
    is_contested: bool,
    retry_ms: u64,
    expires_ms: u64,
}

#[derive(Default)]
pub(super) struct Voter {
    pub last_epoch: u64,
    /// The epoch of each vote that is waiting to be saved, by candidate.
    unsent: BTreeMap<NodeId, u64>,
    /// For each failed primary: the replica that got the vote, and the time until which no other replica gets one.
    commitments: BTreeMap<NodeId, (NodeId, u64)>,
}

impl Cluster {
    pub(super) fn advance_election(&mut self) {
        let election = self.election.take();
        let Some(primary) = self.myself().primary() else { return };
        let node = &self.table[primary];
        let has_slots = node.is_voter() || !self.open_slots.is_empty();
        // If a primary that restarted empty has no slots, there is nothing to take over and this replica's keys are
        // obsolete. The replica then syncs from it anyway.
        self.has_chosen_primary |= self.is_primary_empty() && !has_slots;
        let is_empty = self.is_primary_empty();
        self.election = match election {
            // Abandon the election: a full sync has flushed the data that this replica had when it requested votes.
            Some(Election::Asking(_)) if self.replication.is_loading && !self.handover.is_ready() => None,
            Some(Election::Asking(attempt)) if self.handover.is_ready() || node.has_failed() || is_empty => {
                self.count_votes(attempt)
            }
            _ if self.handover.is_ready() => {
                (self.can_get_votes() && !self.has_busy_script).then(|| self.ask_for_votes(0))
            }
            _ if is_empty => self.can_get_votes().then(|| self.prepare_election(primary, election)),
            _ if node.is_healthy() || !has_slots => None,
            Some(Election::Polling { next_ms }) if !node.has_failed() && !self.clock.is_due(next_ms) => election,
            _ if !node.has_failed() => Some(self.poll_voters(primary)),
            _ => Some(self.prepare_election(primary, election)),
        };
    }

    /// Whether this replica refuses to sync from its current primary, because that primary has restarted without its
    /// data. A refusal that concerns an earlier primary does not count.
    pub(super) fn is_primary_empty(&self) -> bool {
        self.replication.is_primary_empty && !self.has_chosen_primary
    }

    /// Returns whether a quorum of voters is able to send votes to this node. A Redis voter sends its vote on its own
    /// outgoing link, and drops the vote if that link does not exist yet. This happens, for example, just after this
    /// node has started.
    fn can_get_votes(&self) -> bool {
        let can_answer = |key: &Key| self.table[*key].dialect == Dialect::Basalt || self.table[*key].incoming.is_some();
        self.table.voters().filter(can_answer).count() >= self.table.quorum()
    }

    fn poll_voters(&mut self, primary: Key) -> Election {
        let is_awaited =
            |key: &Key| self.table[*key].dialect != Dialect::Basalt && self.table[*key].ping_sent_ms.is_none();
        let voters: Vec<Key> = self.table.voters().filter(is_awaited).collect();
        let next_ms = self.now() + POLL_MS + voters.len() as u64;
        voters.into_iter().for_each(|voter| self.ping(voter, vec![primary]));
        self.clock.is_due(next_ms);
        Election::Polling { next_ms }
    }

    /// Advances the election from the primary's failure up to the vote request.
    fn prepare_election(&mut self, primary: Key, election: Option<Election>) -> Election {
        if let Some(obstacle) = self.ineligibility_reason() {
            if !matches!(election, Some(Election::Ineligible)) {
                warn!("Currently unable to failover: {obstacle}");
            }
            return Election::Ineligible;
        }
        let next = match election {
            Some(Election::Waiting { since_ms }) => {
                let is_due = self.clock.is_due(since_ms + self.delay_ms(primary));
                return if is_due { self.ask_for_votes(0) } else { Election::Waiting { since_ms } };
            }
            Some(Election::CollectingOffsets { since_ms }) => {
                let is_complete =
                    self.other_eligible_replicas(primary).all(|node| node.ping_sent_ms.is_none() || !node.is_linked());
                if !is_complete && !self.clock.is_due(since_ms + OFFSET_COLLECTION_TIMEOUT_MS) {
                    return Election::CollectingOffsets { since_ms };
                }
                let (delay_ms, rank, offset) = (self.delay_ms(primary), self.rank(primary), self.myself().offset);
                info!("Start of election delayed for {delay_ms} milliseconds (rank #{rank}, offset {offset}).");
                Election::Waiting { since_ms: self.now() }
            }
            None | Some(Election::Polling { .. } | Election::Ineligible | Election::Asking(_)) => {
                self.table[primary].replicas.clone().into_iter().for_each(|replica| self.ping(replica, Vec::new()));
                Election::CollectingOffsets { since_ms: self.now() }
            }
        };
        self.prepare_election(primary, Some(next))
    }

    fn ineligibility_reason(&self) -> Option<&'static str> {
        let factor = u64::from(self.config.cluster_replica_validity_factor);
        let max_age_ms = u64::from(self.config.repl_ping_replica_period) * 1000 + self.node_timeout() * (factor + 1);
        let is_recent =
            self.replication.primary_heard_ms.is_some_and(|heard_ms| self.now().saturating_sub(heard_ms) <= max_age_ms);
        if self.config.cluster_replica_no_failover {
            Some("cluster-replica-no-failover is set.")
        } else if self.replication.is_loading {
            Some("The data set is being loaded.")
        } else if self.has_busy_script {
            Some("A script is busy. Use SCRIPT KILL or FUNCTION KILL.")
        } else if factor != 0 && !is_recent && !self.is_primary_empty() {
            Some(
                "Disconnected from primary for longer than allowed. Please check the 'cluster-replica-validity-factor' configuration option.",
            )
        } else {
            None
        }
    }

    /// Returns the other replicas that are eligible for failover.
    fn other_eligible_replicas(&self, primary: Key) -> impl Iterator<Item = &Node> {
        let others = self.table[primary].replicas.iter().filter(|key| **key != MYSELF);
        others.map(|key| &self.table[*key]).filter(|node| !node.no_failover && !node.has_failed())
    }

    /// Returns the number of replicas that rank higher than this one. The higher replication offset wins. On equal
    /// offsets a Basalt replica wins, because it requests votes sooner, and then the smaller node ID.
    fn rank(&self, primary: Key) -> u64 {
        let mine = (self.myself().offset, true, Reverse(self.myself().id));
        self.other_eligible_replicas(primary)
            .filter(|node| (node.offset, node.dialect == Dialect::Basalt, Reverse(node.id)) > mine)
            .count() as u64
    }

    fn delay_ms(&self, primary: Key) -> u64 {
        let failed = self.table.failed().iter().chain(self.table.suspected()).map(|key| &self.table[*key]);
        let ahead =
            failed.filter(|node| node.is_voter() && !node.replicas.is_empty() && node.id < self.table[primary].id);
        let rank = self.rank(primary);
        // A replica without data also waits the extra `REDIS_DELAY_MS`, in case a better replica exists that it does
        // not know of.
        let margin = if rank > 0 || self.myself().offset == 0 { REDIS_DELAY_MS } else { 0 };
        ahead.count() as u64 * SHARD_RANK_MS + rank * RANK_MS + margin
    }

    fn ask_for_votes(&mut self, number: u32) -> Election {
        let epoch = self.next_epoch();
        info!("Starting a failover election for epoch {epoch}.");
        // Replicas also get the request, so that they learn that the epoch is taken.
        self.send_vote_request(&self.table.peers());
        let pause_ms = RETRY_MS << number.min(MAX_DOUBLINGS);
        let jitter_ms = self.rng.below(pause_ms as usize) as u64;
        let retry_ms = self.now() + pause_ms + jitter_ms;
        let expires_ms = retry_ms + (2 * self.node_timeout()).max(MIN_ATTEMPT_MS);
        self.clock.is_due(expires_ms);
        Election::Asking(Attempt { epoch, votes: BTreeSet::new(), number, is_contested: false, retry_ms, expires_ms })
    }

    fn send_vote_request(&mut self, nodes: &[Key]) {
        // Do not forward a FAIL state that is old or was loaded from nodes.conf: other nodes may have seen the primary
        // return.
        let primary = &self.table[self.table.primary_or_self(MYSELF)];
        if let Health::Failed { since_ms } = primary.health
            && since_ms > self.clock.started_ms
            && self.now() <= since_ms + self.node_timeout()
        {
            self.send(nodes, &Body::Fail(primary.id));
        }
        self.send(nodes, &Body::VoteRequest);
    }

    /// Sends the vote request again after a reconnect, because the first one may have been lost.
    pub(super) fn repeat_vote_request(&mut self, key: Key) {
        if let Some(Election::Asking(attempt)) = &self.election
            && attempt.epoch == self.current_epoch
            && !attempt.votes.contains(&self.table[key].id)
        {
            self.send_vote_request(&[key]);
        }
    }

    fn count_votes(&mut self, attempt: Attempt) -> Option<Election> {
        if attempt.votes.len() >= self.table.quorum() {
            info!("Failover election won: I'm the new primary, with configEpoch {}.", attempt.epoch);
            self.promote(attempt.epoch);
            None
        } else if self.clock.is_due(attempt.expires_ms) {
            warn!(
                "Failover attempt expired. Needed quorum: {}. Votes received: {}",
                self.table.quorum(),
                attempt.votes.len()
            );
            self.clock.wake_ms = self.now();
            None
        } else if attempt.is_contested && attempt.number <= MAX_DOUBLINGS && self.clock.is_due(attempt.retry_ms) {
            Some(self.ask_for_votes(attempt.number + 1))
        } else {
            Some(Election::Asking(attempt))
        }
    }

    pub(super) fn detect_contested_election(&mut self, header: &Header, body: &Body<'_>) {
        if let Some(Election::Asking(attempt)) = &mut self.election {
            attempt.is_contested |= header.current_epoch > attempt.epoch
                || header.config_epoch == attempt.epoch
                || (matches!(body, Body::VoteRequest) && header.current_epoch == attempt.epoch)
                // An UPDATE means that this replica's vote request carried an outdated slot claim.
                || matches!(body, Body::Update { .. });
        }
    }

    pub(super) fn on_vote(&mut self, sender: Key, header: &Header) {
        if let Some(Election::Asking(attempt)) = &mut self.election
            && header.current_epoch == attempt.epoch
            && self.table[sender].is_voter()
        {
            attempt.votes.insert(header.sender);
        }
    }

    pub(super) fn on_vote_request(&mut self, link: LinkId, sender: Key, header: &Header) {
        if !self.myself().is_voter() {
            return;
        }
        match self.check_vote_request(link, sender, header) {
            Ok(primary) => {
                info!("Failover auth granted to {} for epoch {}", self.table[sender], self.current_epoch);
                self.voter.last_epoch = self.current_epoch;
                self.voter.commitments.insert(primary, (header.sender, self.now() + 2 * self.node_timeout()));
                self.voter.unsent.retain(|candidate, _| self.table.find(candidate).is_some());
                self.voter.unsent.insert(header.sender, self.current_epoch);
                self.is_unsaved = true;
            }
            Err(reason) => {
                warn!("Failover auth denied to {} for epoch {}: {reason}", self.table[sender], header.current_epoch);
                if header.current_epoch < self.current_epoch {
                    self.push(vec![sender], &[]);
                }
            }
        }
    }

    /// Returns the primary that the candidate may replace, or the reason for denying the vote. Answers an outdated
    /// claim with UPDATE.
    fn check_vote_request(&mut self, link: LinkId, sender: Key, header: &Header) -> Result<NodeId, &'static str> {
        if header.current_epoch < self.current_epoch {
            return Err("its epoch is outdated");
        }
        if self.voter.last_epoch >= self.current_epoch {
            return Err("already voted for this epoch");
        }
        let key = self.table[sender].primary().ok_or("it is not a replica of a known primary")?;
        let primary = &self.table[key];
        let id = primary.id;
        self.voter.commitments.retain(|_, (_, until_ms)| *until_ms > self.clock.now_ms);
        if header.primary != Some(id) {
            return Err("it has changed its primary");
        }
        if header.options & option::FORCE_VOTE == 0 {
            let is_gone = primary.has_failed() || (key == MYSELF && self.handover.has_resigned());
            if !is_gone {
                return Err("its primary is up");
            }
            if self.voter.commitments.get(&id).is_some_and(|(candidate, _)| *candidate != header.sender) {
                return Err("recently voted for another replica of its primary");
            }
        }
        if primary.is_voter() && primary.config_epoch > header.config_epoch {
            self.send_update(link, key);
            return Err("its primary has a greater configEpoch");
        }
        if self.send_update_if_claim_is_stale(link, key, header) {
            Err("one of its slots has a greater configEpoch")
        } else {
            Ok(id)
        }
    }

    pub(super) fn send_saved_vote(&mut self) {
        if self.is_unsaved {
            return;
        }
        for (candidate, epoch) in std::mem::take(&mut self.voter.unsent) {
            let Some(node) = self.table.find(&candidate).map(|key| &self.table[key]) else { continue };
            // Prefer the incoming link: the vote request arrived on it, so it is known to work.
            let Some((id, link)) = self.bus.established_link(node.incoming.or(node.outgoing)) else { continue };
            // The header's epoch identifies the election. The current epoch may have advanced since the vote.
            let header = Header { current_epoch: epoch, ..self.header(&Body::Vote) };
            self.send_frame(id, wire::encode(&header, &Body::Vote, link.dialect));
        }
    }
}
