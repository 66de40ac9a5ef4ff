//! Planned changes of the primary: CLUSTER FAILOVER, and the hand-over before a shutdown.
//!
//! No acknowledged write is lost in a manual failover: the primary pauses writes and names its final offset, the replica asks for votes only when it has
//! reached that offset, and the primary stays paused for longer than the replica keeps trying.

use tracing::{info, warn};

use super::node::NodeId;
use super::table::{Key, MYSELF};
use super::wire::{Body, Dialect, Header, option};
use super::{Action, Cluster};

/// How much longer than the replica the primary waits, so that the news of a last-moment promotion finds it paused.
const PAUSE_MARGIN_MS: u64 = 1000;

#[derive(Default)]
pub struct Handover {
    /// The manual failover in progress, and when it is given up.
    manual: Option<(Manual, u64)>,
    leaving: Option<Leaving>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Manual {
    /// On the primary.
    Pausing,
    Paused {
        offset: u64,
    },
    /// On the replica.
    Requested,
    CatchingUp {
        offset: u64,
    },
    Ready,
}

#[derive(Clone, Copy)]
enum Leaving {
    Waiting { successor: NodeId, until_ms: u64 },
    Done,
}

impl Handover {
    pub fn paused_offset(&self) -> Option<u64> {
        if let Some((Manual::Paused { offset }, _)) = self.manual { Some(offset) } else { None }
    }

    /// Whether this replica is to ask for votes although its primary has not failed.
    pub fn is_ready(&self) -> bool {
        matches!(self.manual, Some((Manual::Ready, _)))
    }

    /// Whether this primary waits for a replica to take over before the process ends.
    pub fn is_leaving(&self) -> bool {
        matches!(self.leaving, Some(Leaving::Waiting { .. }))
    }
}

impl Cluster {
    /// On a replica: begins a manual failover at that step.
    pub(super) fn begin_manual_failover(&mut self, step: Manual) {
        self.election = None;
        self.handover.manual = Some((step, self.now() + self.config.cluster_manual_failover_timeout));
        if step == Manual::Requested {
            self.send(&[self.table.head(MYSELF)], &Body::ManualFailover);
        }
    }

    pub(super) fn on_manual_failover(&mut self, sender: Key) {
        if self.myself().is_primary() && self.table[sender].primary() == Some(MYSELF) {
            info!("Manual failover requested by replica {}.", self.table[sender]);
            self.pause_writes();
        } else if self.myself().primary() == Some(sender)
            && self.handover.manual.is_none()
            && self.handover.leaving.is_none()
        {
            info!("My primary {} is shutting down: starting a manual failover.", self.table[sender]);
            self.begin_manual_failover(Manual::Requested);
        }
    }

    fn pause_writes(&mut self) {
        let step = self.handover.manual.map(|(step, _)| step);
        let until_ms = self.now() + self.config.cluster_manual_failover_timeout + PAUSE_MARGIN_MS;
        self.handover.manual = Some((step.unwrap_or(Manual::Pausing), until_ms));
        if step.is_none() {
            self.actions.push(Action::PauseWrites);
        } else if let Some(offset) = self.handover.paused_offset() {
            self.writes_paused(offset);
        }
    }

    pub(super) fn writes_paused(&mut self, offset: u64) {
        let Some((step @ (Manual::Pausing | Manual::Paused { .. }), _)) = &mut self.handover.manual else { return };
        *step = Manual::Paused { offset };
        self.changed_in_memory();
        self.push(self.myself().replicas.clone(), &[]);
        // Redis and Valkey cannot be asked over the bus to take over, but they do when they hear that their primary has failed.
        if self.successor().is_some_and(|key| self.table[key].dialect != Dialect::Basalt) {
            self.send(&self.table.peers(), &Body::Fail(self.myself().id));
        }
    }

    pub(super) fn watch_for_pause(&mut self, sender: Key, header: &Header) {
        if header.options & option::PAUSED != 0
            && self.myself().primary() == Some(sender)
            && let Some((step @ (Manual::Requested | Manual::CatchingUp { .. }), _)) = &mut self.handover.manual
        {
            if *step == Manual::Requested {
                info!("Received replication offset for paused primary manual failover: {}", header.offset);
            }
            *step = Manual::CatchingUp { offset: header.offset };
        }
    }

    pub(super) fn advance_handover(&mut self) {
        let Some((step, until_ms)) = self.handover.manual else { return };
        if self.clock.is_due(until_ms) {
            warn!("Manual failover timed out.");
            self.end_handover();
        } else if matches!(step, Manual::CatchingUp { offset } if self.replication.offset >= offset)
            && self.replication.primary_heard_ms.is_some()
            && !self.replication.is_loading
        {
            info!("All primary replication stream processed, manual failover can start.");
            self.handover.manual = Some((Manual::Ready, until_ms));
        }
    }

    pub(super) fn end_handover(&mut self) {
        if let Some((Manual::Pausing | Manual::Paused { .. }, _)) = self.handover.manual.take() {
            self.actions.push(Action::ResumeWrites);
        }
    }

    pub(super) fn leave(&mut self) {
        if self.handover.is_leaving() {
            return;
        }
        let merit = |key: &Key| {
            let node = &self.table[*key];
            (node.offset > 0, node.dialect == Dialect::Basalt, node.offset)
        };
        let candidates = self.myself().replicas.iter().copied().filter(|key| self.can_take_over(*key));
        let Some(key) = candidates.max_by_key(merit) else {
            return self.may_leave();
        };
        info!("Handing my slots over to replica {} before shutting down", self.table[key]);
        let until_ms = self.now() + self.config.cluster_manual_failover_timeout;
        self.handover.leaving = Some(Leaving::Waiting { successor: self.table[key].id, until_ms });
        if self.table[key].dialect == Dialect::Basalt {
            self.send(&[key], &Body::ManualFailover);
        } else {
            self.pause_writes();
        }
    }

    pub(super) fn stay(&mut self) {
        self.handover.leaving = None;
    }

    fn successor(&self) -> Option<Key> {
        let Some(Leaving::Waiting { successor, .. }) = &self.handover.leaving else { return None };
        self.table.find(successor)
    }

    fn can_take_over(&self, replica: Key) -> bool {
        let is_up = |key: &Key| *key == MYSELF || (self.table[*key].is_linked() && self.table[*key].is_healthy());
        self.myself().is_voter()
            && is_up(&replica)
            && !self.table[replica].no_failover
            && self.table.voters().filter(is_up).count() >= self.table.quorum()
    }

    pub(super) fn advance_leaving(&mut self) {
        let Some(Leaving::Waiting { until_ms, .. }) = self.handover.leaving else { return };
        if self.clock.is_due(until_ms) || !self.successor().is_some_and(|key| self.can_take_over(key)) {
            if self.myself().is_voter() {
                warn!("No replica has taken over my slots: shutting down all the same");
            }
            self.may_leave();
        }
    }

    fn may_leave(&mut self) {
        self.handover.leaving = Some(Leaving::Done);
        self.actions.push(Action::MayLeave);
    }
}
