//! The state machine for one side of an atomic slot migration.
//!
//! Invariants
//! - An export that has granted the hand-over ends only when the slots have another owner or it has reclaimed them.
//! - An import claims the slots only on a recent grant. A failed import removes its keys before it ends.
//! - An import requests the slots only when its append-only file has all their keys on disk.

use std::collections::VecDeque;

use tracing::{info, warn};

use super::status::ranges_text;
use crate::cluster::{Drain, Interruption, node_timeout_ms};
use crate::config::Config;
use crate::resp::write_command;
use crate::slots::{SlotSet, Topology};

pub(crate) const FLUSHED: &str = "Data was flushed";
pub(crate) const OUT_OF_MEMORY: &str = "Ran out of memory (OOM) during slot import";

const ACK_INTERVAL_MS: u64 = 1000;
/// How long the target waits for its replicas to receive the last writes, while the source is paused.
const FINAL_REPLICATION_MS: u64 = 200;
/// The maximum time that one tick deducts from the source's wait for the target to claim the slots. A longer gap
/// between ticks means that the process was suspended, so the claim may have arrived without being read yet.
const MAX_TICK_MS: u64 = 200;
/// After the cluster has been down, the source waits at least this much longer for the target to claim the slots.
const REJOIN_MS: u64 = 1000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Direction {
    Export,
    Import,
}

/// The node-to-node protocol of a job. Basalt nodes use Valkey's with each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    Valkey,
    Redis,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    Success,
    Cancelled,
    Failed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    // Export phases
    Establishing,
    Snapshotting,
    Streaming,
    WaitingToPause,
    /// Writes are being paused, and the last ones sent.
    Pausing,
    Paused,
    /// The source has allowed the target to claim the slots. `patience_ms` is the remaining time to wait for that
    /// claim.
    Granted {
        patience_ms: u64,
    },
    /// The source has reclaimed the slots and waits until the claim is saved.
    Reclaiming,

    // Import phases
    /// The source has been asked to begin.
    Inviting,
    /// The target is removing leftover keys of the slots that it will import.
    Preparing,
    AwaitingAck,
    Receiving,
    /// The target runs the writes that a Redis source has sent beside its snapshot.
    CatchingUp,
    ReplicatingSnapshot,
    AwaitingPause,
    ReplicatingRest,
    AwaitingGrant,
    Claiming,
    CleaningUp(End),

    Ended(End),
}

/// The SYNCSLOTS subcommands sent on an established link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Subcommand {
    Ack,
    Capa,
    SnapshotEof,
    RequestPause,
    Paused,
    RequestFailover,
    FailoverGranted,
}

impl Subcommand {
    pub(crate) fn parse(text: &[u8]) -> Option<Subcommand> {
        use Subcommand::*;
        let all = [Ack, Capa, SnapshotEof, RequestPause, Paused, RequestFailover, FailoverGranted];
        all.into_iter().find(|word| text.eq_ignore_ascii_case(word.name().as_bytes()))
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Subcommand::Ack => "ACK",
            Subcommand::Capa => "CAPA",
            Subcommand::SnapshotEof => "SNAPSHOT-EOF",
            Subcommand::RequestPause => "REQUEST-PAUSE",
            Subcommand::Paused => "PAUSED",
            Subcommand::RequestFailover => "REQUEST-FAILOVER",
            Subcommand::FailoverGranted => "FAILOVER-GRANTED",
        }
    }

    pub(crate) fn write(self, out: &mut Vec<u8>) {
        write_command(out, 3, ["CLUSTER", "SYNCSLOTS", self.name()].into_iter().map(str::as_bytes));
    }
}

pub(crate) enum Input<'a> {
    /// ESTABLISH was accepted, by the peer or by this node.
    Established,
    /// A subcommand from the peer, or `None` if it is unknown. All commands before it have run.
    Received(Option<Subcommand>),
    LinkLost,
    /// The work that the job's current phase waits for is done.
    Done,
    Topology(&'a Topology),
    /// Sent ten times per second.
    Tick {
        cluster_is_down: bool,
    },
    /// A planned failover or the shutdown of this node has begun.
    SteppingDown,
    Interrupted(&'a Interruption),
    Fail(String),
    Cancel,
    /// Between groups: their records have decided the transfer.
    Decided(Result<(), String>),
}

/// A one-time action for the driver. Lasting state, such as the write pause, follows from the phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Send(Subcommand),
    /// Tell the source to send the snapshot.
    Accept,
    /// Remove the keys of the job's slots that this node does not own, then report [`Input::Done`].
    Purge,
    /// Wait until the append-only file and the online replicas have all writes, then report [`Input::Done`].
    Replicate {
        /// The time limit for the replicas. It does not apply to the disk.
        timeout_ms: Option<u64>,
    },
    /// Take the slots under a new epoch.
    Claim,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Timeouts {
    silence_ms: u64,
    pub pause_ms: u64,
    node_ms: u64,
    grant_ms: u64,
    /// The minimum time that a target gets to catch up with the writes after the snapshot.
    drain_ms: u64,
}

impl Timeouts {
    pub(crate) fn of(config: &Config) -> Timeouts {
        Timeouts::with(Protocol::Valkey, config)
    }

    pub(crate) fn with(protocol: Protocol, config: &Config) -> Timeouts {
        let (silence_ms, node_ms) = (u64::from(config.repl_timeout) * 1000, node_timeout_ms(config));
        let (pause_ms, grant_ms, drain_ms) = match protocol {
            Protocol::Valkey => {
                let pause_ms = config.cluster_manual_failover_timeout;
                (pause_ms, pause_ms.min(node_ms), u64::MAX)
            }
            // The other half of the source's pause is left for saving the claim and announcing it.
            Protocol::Redis => {
                let pause_ms = config.cluster_slot_migration_write_pause_timeout;
                (pause_ms, pause_ms / 2, config.cluster_slot_migration_sync_buffer_drain_timeout)
            }
        };
        Timeouts { silence_ms, pause_ms, node_ms, grant_ms, drain_ms }
    }

    /// Returns how long after its request the target still acts on FAILOVER-GRANTED.
    pub(in crate::cluster) fn grant_ms(self) -> u64 {
        self.grant_ms
    }
}

pub(crate) struct Job {
    /// The job's name on both nodes.
    pub name: String,
    /// The ID shown by CLUSTER MIGRATION. It equals `name`, except after CLUSTER MIGRATION IMPORT from Valkey or
    /// an earlier release, which choose the name themselves.
    pub id: String,
    pub direction: Direction,
    pub protocol: Protocol,
    /// Whether a Basalt source sends its function libraries, as it does for a target that has named the job.
    pub has_functions: bool,
    /// The number of earlier attempts.
    pub retries: u32,
    pub slots: SlotSet,
    pub source: String,
    pub target: String,
    pub timeouts: Timeouts,
    pub steps: VecDeque<Step>,
    /// When data last arrived from the peer.
    pub last_received_ms: u64,
    pub(super) message: String,
    pub(super) created_ms: u64,
    /// When the phase began.
    pub(super) updated_ms: u64,
    pub(super) paused_ms: Option<u64>,
    phase: Phase,
    /// When the target sent the request from which the source's grant may count.
    requested_ms: u64,
    acknowledged_ms: u64,
    ticked_ms: u64,
}

impl Job {
    /// Creates a job. `nodes` holds the IDs of the source and the target.
    pub(crate) fn new(
        direction: Direction,
        name: String,
        slots: SlotSet,
        nodes: [&str; 2],
        timeouts: Timeouts,
        now_ms: u64,
    ) -> Job {
        let [source, target] = nodes.map(str::to_owned);
        info!("Slot migration {name} begins: slots {} from node {source} to node {target}", ranges_text(&slots));
        Job {
            id: name.clone(),
            name,
            direction,
            protocol: Protocol::Valkey,
            has_functions: false,
            retries: 0,
            slots,
            source,
            target,
            timeouts,
            steps: VecDeque::new(),
            last_received_ms: now_ms,
            message: String::new(),
            created_ms: now_ms,
            updated_ms: now_ms,
            paused_ms: None,
            phase: match direction {
                Direction::Export => Phase::Establishing,
                Direction::Import => Phase::Inviting,
            },
            requested_ms: now_ms,
            acknowledged_ms: now_ms,
            ticked_ms: now_ms,
        }
    }

    /// Sets the protocol of a new job.
    pub(crate) fn speaking(self, protocol: Protocol, config: &Config) -> Job {
        Job { protocol, timeouts: Timeouts::with(protocol, config), ..self }
    }

    /// Records that the source has refused the import. Returns whether to ask again, which lasts for `repl-timeout`.
    /// Redis refuses while it runs another migration, removes keys, or has not learned of a change to the cluster.
    pub(crate) fn retry_after(&mut self, refusal: &str, now_ms: u64) -> bool {
        let is_unsupported = refusal.contains("unknown subcommand") || refusal.contains("unknown command");
        let retries = !is_unsupported && now_ms.saturating_sub(self.created_ms) < self.timeouts.silence_ms;
        if retries {
            (self.retries, self.message) = (self.retries + 1, refusal.to_owned());
        }
        retries
    }

    pub(crate) fn phase(&self) -> Phase {
        self.phase
    }

    /// Returns why the job has failed.
    pub(crate) fn message(&self) -> &str {
        &self.message
    }

    pub(crate) fn peer_role(&self) -> &'static str {
        if self.direction == Direction::Export { "target" } else { "source" }
    }

    pub(crate) fn has_ended(&self) -> bool {
        matches!(self.phase, Phase::Ended(_))
    }

    pub(crate) fn needs_link(&self) -> bool {
        !matches!(self.phase, Phase::Reclaiming | Phase::CleaningUp(_) | Phase::Ended(_))
    }

    pub(crate) fn pauses_writes(&self) -> bool {
        self.paused_ms.is_some() && !self.has_ended()
    }

    /// Whether this node may hold keys of the job's slots without owning the slots yet.
    pub(crate) fn hides_keys(&self) -> bool {
        self.direction == Direction::Import && self.phase != Phase::Inviting && !self.has_ended()
    }

    /// Whether the job can be cancelled. It cannot while FAILOVER-GRANTED may be in flight, because the source would
    /// stay paused, waiting for a claim.
    pub(crate) fn can_be_cancelled(&self) -> bool {
        self.can_fail() && self.phase != Phase::AwaitingGrant
    }

    /// Whether a planned failover of this node has to wait for the job.
    pub(crate) fn delays_failover(&self, drain: Drain) -> bool {
        match drain {
            Drain::HandOvers => {
                matches!(self.phase, Phase::Granted { .. } | Phase::Reclaiming | Phase::AwaitingGrant | Phase::Claiming)
            }
            Drain::Removals => !self.has_ended(),
        }
    }

    fn can_fail(&self) -> bool {
        self.needs_link() && !matches!(self.phase, Phase::Granted { .. } | Phase::Claiming)
    }

    pub(crate) fn handle(&mut self, input: Input<'_>, now_ms: u64) {
        let before = std::mem::discriminant(&self.phase);
        match input {
            Input::Established => self.establish(),
            Input::Received(Some(word)) => self.on_subcommand(word, now_ms),
            Input::Received(None) => self.fail("Unknown SYNCSLOTS subcommand used"),
            Input::LinkLost => {
                let other = self.peer_role();
                let status = if self.protocol == Protocol::Redis { "MIGRATION STATUS" } else { "GETSLOTMIGRATIONS" };
                self.fail(&format!(
                    "Connection lost to {other}. Check CLUSTER {status} on the {other} node for more information."
                ));
            }
            Input::Done => self.advance(now_ms),
            Input::Topology(topology) => self.check_owners(topology),
            Input::Tick { cluster_is_down } => self.tick(cluster_is_down, now_ms),
            Input::SteppingDown if self.can_be_cancelled() => {
                self.fail("A failover or a shutdown of this node has begun")
            }
            Input::SteppingDown => {}
            Input::Interrupted(interruption) => self.interrupt(interruption),
            Input::Fail(message) | Input::Decided(Err(message)) => self.fail(&message),
            Input::Cancel if self.can_be_cancelled() => self.end(End::Cancelled, ""),
            Input::Cancel => {}
            Input::Decided(Ok(())) if self.can_fail() => self.end(End::Success, ""),
            Input::Decided(Ok(())) => {}
        }
        if before != std::mem::discriminant(&self.phase) {
            self.updated_ms = now_ms;
            self.log_end();
        }
    }

    /// Restarts the timeout of the current phase. A save may take longer than that.
    pub(crate) fn extend_wait(&mut self, now_ms: u64) {
        self.updated_ms = now_ms;
    }

    fn enter(&mut self, phase: Phase, step: Step) {
        self.phase = phase;
        self.steps.push_back(step);
    }

    fn establish(&mut self) {
        match self.phase {
            Phase::Establishing => self.enter(Phase::Snapshotting, Step::Send(Subcommand::Ack)),
            Phase::Inviting => self.enter(Phase::Preparing, Step::Purge),
            _ => {}
        }
    }

    fn interrupt(&mut self, interruption: &Interruption) {
        match interruption {
            Interruption::Election(node) if *node == self.source || *node == self.target => {
                self.fail(&format!("A failover of node {node} has begun"));
            }
            Interruption::Restart(node) if *node == self.source && self.phase == Phase::AwaitingGrant => {
                self.fail("The source has restarted");
            }
            Interruption::Election(_) | Interruption::Restart(_) => {}
        }
    }

    fn on_subcommand(&mut self, word: Subcommand, now_ms: u64) {
        match (self.phase, word) {
            (Phase::AwaitingAck, Subcommand::Ack) => self.phase = Phase::Receiving,
            (_, Subcommand::Ack | Subcommand::Capa) => {}
            (Phase::Receiving, Subcommand::SnapshotEof) if self.protocol == Protocol::Redis => {
                self.phase = Phase::CatchingUp;
            }
            (Phase::Receiving, Subcommand::SnapshotEof) => {
                self.enter(Phase::ReplicatingSnapshot, Step::Replicate { timeout_ms: None });
            }
            (Phase::Streaming, Subcommand::RequestPause) => self.phase = Phase::WaitingToPause,
            (Phase::AwaitingPause, Subcommand::Paused) => {
                self.enter(Phase::ReplicatingRest, Step::Replicate { timeout_ms: Some(FINAL_REPLICATION_MS) });
            }
            (Phase::Paused, Subcommand::RequestFailover) => {
                let patience_ms = self.timeouts.grant_ms().saturating_add(self.timeouts.node_ms.saturating_mul(3) / 2);
                self.enter(Phase::Granted { patience_ms }, Step::Send(Subcommand::FailoverGranted));
            }
            (Phase::AwaitingGrant, Subcommand::FailoverGranted) => {
                if now_ms.saturating_sub(self.requested_ms) > self.timeouts.grant_ms() {
                    return self.fail("The failover was granted too late");
                }
                self.enter(Phase::Claiming, Step::Claim);
            }
            _ => self.fail("Unexpected state machine transition"),
        }
    }

    fn advance(&mut self, now_ms: u64) {
        match self.phase {
            Phase::Snapshotting => self.enter(Phase::Streaming, Step::Send(Subcommand::SnapshotEof)),
            Phase::WaitingToPause => (self.phase, self.paused_ms) = (Phase::Pausing, Some(now_ms)),
            Phase::Pausing => self.enter(Phase::Paused, Step::Send(Subcommand::Paused)),
            Phase::Reclaiming => {
                self.end(End::Failed, "Unpaused before migration completed: the target did not claim the slots")
            }
            Phase::Preparing => self.enter(Phase::AwaitingAck, Step::Accept),
            Phase::CatchingUp => self.enter(Phase::ReplicatingSnapshot, Step::Replicate { timeout_ms: None }),
            Phase::ReplicatingSnapshot => {
                self.requested_ms = now_ms;
                self.enter(Phase::AwaitingPause, Step::Send(Subcommand::RequestPause));
            }
            Phase::ReplicatingRest => {
                // A Redis source does not learn of this request. Its timeout has been running since its pause.
                if self.protocol == Protocol::Valkey {
                    self.requested_ms = now_ms;
                }
                self.enter(Phase::AwaitingGrant, Step::Send(Subcommand::RequestFailover));
            }
            // The claim has failed: a successful one would already have ended the job through a topology change.
            Phase::Claiming => self.end(End::Failed, "The slots could not be claimed"),
            Phase::CleaningUp(end) => self.phase = Phase::Ended(end),
            _ => {}
        }
    }

    fn check_owners(&mut self, topology: &Topology) {
        let owns_all = |id: &str| {
            let node = topology.nodes.iter().position(|node| node.id == id);
            node.is_some() && self.slots.iter().all(|slot| topology.owner(slot).map(usize::from) == node)
        };
        let (at_source, at_target) = (owns_all(&self.source), owns_all(&self.target));
        let is_manual =
            topology.migrating.keys().chain(topology.importing.keys()).any(|slot| self.slots.contains(*slot));
        match (self.direction, self.phase) {
            (_, Phase::Granted { .. } | Phase::Claiming) if at_target => self.end(End::Success, ""),
            (_, Phase::Claiming | Phase::CleaningUp(_) | Phase::Ended(_)) => {}
            (Direction::Export, _) if !at_source => self.end(End::Failed, "Slots are no longer owned by myself"),
            _ if is_manual => self.fail("Slots are being manually migrated"),
            _ if topology.primary.is_some() => self.fail("A failover occurred during slot import"),
            _ if at_target => self.fail("Slots were unexpectedly assigned to myself during import"),
            _ if !at_source => self.fail("Slots are no longer owned by source node"),
            _ => {}
        }
    }

    fn tick(&mut self, cluster_is_down: bool, now_ms: u64) {
        let since = |then_ms: u64| now_ms.saturating_sub(then_ms);
        let passed_ms = since(std::mem::replace(&mut self.ticked_ms, now_ms)).min(MAX_TICK_MS);
        match &mut self.phase {
            Phase::Granted { patience_ms } if cluster_is_down => {
                *patience_ms = patience_ms.saturating_sub(passed_ms).max(REJOIN_MS)
            }
            Phase::Granted { patience_ms: 0 } => {
                // Claim twice to raise the epoch by two, because the target may have used the next epoch for its own
                // claim.
                self.steps.push_back(Step::Claim);
                self.enter(Phase::Reclaiming, Step::Claim);
            }
            Phase::Granted { patience_ms } => *patience_ms = patience_ms.saturating_sub(passed_ms),
            _ if since(self.last_received_ms) > self.timeouts.silence_ms => {
                self.fail("Timed out after too long with no interaction")
            }
            Phase::ReplicatingSnapshot | Phase::ReplicatingRest
                if since(self.updated_ms) > self.timeouts.silence_ms =>
            {
                self.fail("Timed out before the append-only file and the replicas had the keys");
            }
            // As in Redis, catching up may always take twice as long as the snapshot did.
            Phase::Streaming | Phase::CatchingUp
                if since(self.updated_ms)
                    > self.timeouts.drain_ms.max(2 * self.updated_ms.saturating_sub(self.created_ms)) =>
            {
                self.fail("Sync buffer drain timeout");
            }
            Phase::AwaitingPause | Phase::ReplicatingRest | Phase::AwaitingGrant
                if self.protocol == Protocol::Redis && since(self.requested_ms) > self.timeouts.grant_ms =>
            {
                self.fail("Timed out before streaming completed");
            }
            _ if self.paused_ms.is_some_and(|at_ms| since(at_ms) > self.timeouts.pause_ms) => {
                self.fail("Timed out before streaming completed");
            }
            // Send no ACK yet, because the source expects nothing but the reply to ESTABLISH.
            Phase::Establishing | Phase::Inviting | Phase::Preparing | Phase::AwaitingAck => {}
            _ => {
                if self.needs_link() && since(self.acknowledged_ms) >= ACK_INTERVAL_MS.min(self.timeouts.silence_ms / 3)
                {
                    self.acknowledged_ms = now_ms;
                    self.steps.push_back(Step::Send(Subcommand::Ack));
                }
            }
        }
    }

    fn fail(&mut self, message: &str) {
        if self.can_fail() {
            self.end(End::Failed, message);
        }
    }

    fn end(&mut self, end: End, message: &str) {
        self.message = message.to_owned();
        self.steps.clear();
        if self.hides_keys() && end != End::Success {
            self.enter(Phase::CleaningUp(end), Step::Purge);
        } else {
            self.phase = Phase::Ended(end);
        }
    }

    fn log_end(&self) {
        let Phase::Ended(end) = self.phase else { return };
        let (name, took_ms) = (&self.name, self.updated_ms.saturating_sub(self.created_ms));
        match end {
            End::Success => info!("Slot migration {name} completed in {took_ms} ms"),
            End::Cancelled => info!("Slot migration {name} was cancelled"),
            End::Failed => warn!("Slot migration {name} failed: {}", self.message),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_grant_is_honoured_with_the_minimum_node_timeout() {
        let mut config = Config::default();
        config.cluster_node_timeout = 0;
        assert_eq!(Timeouts::of(&config).grant_ms(), crate::cluster::MIN_NODE_TIMEOUT_MS);
    }
}
