//! Planned failovers: CLUSTER FAILOVER (`cluster-manual-failover-timeout`), and the hand-over before a shutdown.
//!
//! A manual failover loses no acknowledged write. The primary pauses writes and reports its final offset. The replica
//! requests votes only when it has that offset in memory and in its append-only file. The primary stays paused for
//! longer than the replica keeps trying.
//!
//! The replica takes all slots that its primary owns at the pause. The primary therefore first aborts its slot
//! migrations, and waits for the outcome of any that has reached its hand-over.
//!
//! A Redis or Valkey replica cannot be asked over the bus to take over, but does so when its primary has failed. A
//! primary that shuts down therefore resigns: it pauses writes, waits until that replica has them all, and reports
//! itself failed.

use tracing::{info, warn};

use super::node::NodeId;
use super::table::{Key, MYSELF};
use super::wire::{Body, Dialect, Header, option};
use super::{Action, Cluster, Drain};

/// How much longer the primary stays paused than the replica keeps trying to fail over. The margin ensures that the
/// primary is still paused when it learns of a late promotion.
const PAUSE_MARGIN_MS: u64 = 1000;
/// How often a primary that shuts down asks the Redis or Valkey replica that will take over for its replication offset.
const OFFSET_POLL_MS: u64 = 20;

#[derive(Default)]
pub(super) struct Handover {
    /// The manual failover in progress, and its deadline.
    manual: Option<(ManualStep, u64)>,
    leaving: Option<ShutdownHandover>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ManualStep {
    /// The first step of a manual failover on the primary: wait for slot migrations. `Pausing` and `Paused` follow.
    Draining(Drain),
    Pausing,
    Paused {
        offset: u64,
    },
    /// The first step of a manual failover on the replica: wait for the primary's final offset. `CatchingUp` and
    /// `Ready` follow.
    Requested,
    CatchingUp {
        offset: u64,
    },
    Ready {
        offset: u64,
    },
    /// CLUSTER FAILOVER FORCE.
    Forced,
}

#[derive(Clone, Copy)]
enum ShutdownHandover {
    Waiting { successor: NodeId, until_ms: u64, step: SuccessorStep },
    Done,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum SuccessorStep {
    /// A Basalt replica has been asked for a manual failover.
    Requested,
    /// A Redis or Valkey replica does not have all writes yet.
    CatchingUp {
        poll_ms: u64,
    },
    Resigned,
}

impl Handover {
    pub(super) fn paused_offset(&self) -> Option<u64> {
        if let Some((ManualStep::Paused { offset }, _)) = self.manual { Some(offset) } else { None }
    }

    /// Whether this replica should request votes although its primary has not failed.
    pub(super) fn is_ready(&self) -> bool {
        matches!(self.manual, Some((ManualStep::Ready { .. } | ManualStep::Forced, _)))
    }

    /// Whether this primary has reported itself failed, and waits for a replica to take over.
    pub(super) fn has_resigned(&self) -> bool {
        matches!(self.leaving, Some(ShutdownHandover::Waiting { step: SuccessorStep::Resigned, .. }))
    }
}

impl Cluster {
    /// Returns whether a planned failover of this primary has begun. While it runs, no slot migration may start to
    /// transfer slot ownership.
    pub(crate) fn is_failing_over(&self) -> bool {
        self.myself().is_primary() && self.handover.manual.is_some()
    }

    /// Returns whether this node is a primary with slots, and so has a vote in the cluster.
    pub(crate) fn is_voting_primary(&self) -> bool {
        self.myself().is_voter()
    }

    /// Whether a manual failover waits for this replica's append-only file, which must then be synced immediately.
    pub(crate) fn awaits_disk(&self) -> bool {
        matches!(self.handover.manual, Some((ManualStep::CatchingUp { .. }, _)))
    }

    /// Returns the slot migration work that must finish before a planned failover pauses writes. The driver replies
    /// with [`Event::Drained`](super::Event::Drained).
    pub(crate) fn wanted_drain(&self) -> Option<Drain> {
        let Some((ManualStep::Draining(drain), _)) = self.handover.manual else { return None };
        (!self.has_contestable_import()).then_some(drain)
    }

    /// Returns whether it is safe to fail over to a replica on SIGTERM. It is unsafe if this node persists its data and
    /// the replica does not. This node would then come back as a replica, and after a restart of the whole cluster its
    /// slots would belong to an empty primary.
    pub(crate) fn has_durable_successor(&self) -> bool {
        let Some(key) = self.best_successor().filter(|key| self.is_less_durable(*key)) else { return true };
        warn!(
            "Keeping my slots: replica {} saves no data. Turn on 'appendonly' or 'save' there, or use SHUTDOWN FAILOVER.",
            self.table[key]
        );
        false
    }

    fn is_less_durable(&self, key: Key) -> bool {
        self.table[key].profile().is_volatile && !self.myself().profile().is_volatile
    }

    /// Starts a manual failover on this replica at `step`.
    pub(super) fn begin_manual_failover(&mut self, step: ManualStep) {
        self.election = None;
        self.handover.manual = Some((step, self.now() + self.config.cluster_manual_failover_timeout));
        if step == ManualStep::Requested {
            self.send(&[self.table.primary_or_self(MYSELF)], &Body::ManualFailover);
        }
    }

    pub(super) fn on_manual_failover(&mut self, sender: Key) {
        if self.myself().is_primary() && self.table[sender].primary() == Some(MYSELF) {
            info!("Manual failover requested by replica {}.", self.table[sender]);
            self.pause_for(sender);
        } else if self.myself().primary() == Some(sender)
            && self.handover.manual.is_none()
            && self.handover.leaving.is_none()
        {
            info!("My primary {} is shutting down: starting a manual failover.", self.table[sender]);
            self.begin_manual_failover(ManualStep::Requested);
        }
    }

    /// Starts or extends the write pause during which `replica` takes over.
    fn pause_for(&mut self, replica: Key) {
        let drain = if self.table[replica].dialect == Dialect::Basalt { Drain::HandOvers } else { Drain::Removals };
        let step = match self.handover.manual {
            None => ManualStep::Draining(drain),
            Some((ManualStep::Draining(before), _)) => ManualStep::Draining(drain.max(before)),
            Some((step, _)) => step,
        };
        let until_ms = self.now() + self.config.cluster_manual_failover_timeout + PAUSE_MARGIN_MS;
        self.handover.manual = Some((step, until_ms));
        if let ManualStep::Paused { offset } = step {
            self.on_writes_paused(offset);
        }
    }

    pub(super) fn on_drained(&mut self) {
        if let Some((step @ ManualStep::Draining(_), _)) = &mut self.handover.manual {
            *step = ManualStep::Pausing;
            self.actions.push(Action::PauseWrites);
        }
    }

    pub(super) fn on_writes_paused(&mut self, offset: u64) {
        let Some((step @ (ManualStep::Pausing | ManualStep::Paused { .. }), _)) = &mut self.handover.manual else {
            return;
        };
        *step = ManualStep::Paused { offset };
        self.record_transient_change();
        self.push(self.myself().replicas.clone(), &[]);
    }

    pub(super) fn watch_for_pause(&mut self, sender: Key, header: &Header) {
        if header.options & option::PAUSED != 0
            && self.myself().primary() == Some(sender)
            && let Some((step @ (ManualStep::Requested | ManualStep::CatchingUp { .. }), _)) = &mut self.handover.manual
        {
            if *step == ManualStep::Requested {
                info!("Received replication offset for paused primary manual failover: {}", header.offset);
            }
            *step = ManualStep::CatchingUp { offset: header.offset };
        }
    }

    pub(super) fn advance_handover(&mut self) {
        let Some((step, until_ms)) = self.handover.manual else { return };
        if self.clock.is_due(until_ms) {
            warn!("Manual failover timed out.");
            return self.end_handover();
        }
        let state = self.replication;
        let has_reached = |offset| state.offset >= offset && state.primary_heard_ms.is_some() && !state.is_loading;
        // The offset must be on disk too. If this node crashed after its promotion, the old primary would sync from it
        // and lose every write that is missing on this disk.
        let has_synced = |offset| state.synced_offset.is_none_or(|synced| synced >= offset);
        let next = match step {
            ManualStep::CatchingUp { offset } if has_reached(offset) && has_synced(offset) && !state.is_link_down => {
                info!("All primary replication stream processed, manual failover can start.");
                ManualStep::Ready { offset }
            }
            ManualStep::Ready { offset } if !has_reached(offset) => {
                warn!("A full synchronization has begun: the manual failover waits for its end.");
                ManualStep::CatchingUp { offset }
            }
            _ => return,
        };
        self.handover.manual = Some((next, until_ms));
    }

    /// Aborts a manual failover if the primary has restarted. It is not paused any more, so its reported offset is not
    /// final.
    pub(super) fn on_restart(&mut self, node: Key) {
        if self.myself().primary() == Some(node)
            && matches!(self.handover.manual, Some((ManualStep::CatchingUp { .. } | ManualStep::Ready { .. }, _)))
        {
            warn!("Manual failover aborted: my primary has restarted.");
            self.end_handover();
        }
    }

    pub(super) fn end_handover(&mut self) {
        if let Some((ManualStep::Pausing | ManualStep::Paused { .. }, _)) = self.handover.manual.take() {
            self.actions.push(Action::ResumeWrites);
        }
    }

    pub(super) fn begin_shutdown_handover(&mut self) {
        if matches!(self.handover.leaving, Some(ShutdownHandover::Waiting { .. })) {
            return;
        }
        let Some(key) = self.best_successor() else {
            return self.allow_shutdown();
        };
        info!("Handing my slots over to replica {} before shutting down", self.table[key]);
        let until_ms = self.now() + self.config.cluster_manual_failover_timeout;
        let step = if self.table[key].dialect == Dialect::Basalt {
            self.send(&[key], &Body::ManualFailover);
            SuccessorStep::Requested
        } else {
            self.pause_for(key);
            SuccessorStep::CatchingUp { poll_ms: 0 }
        };
        self.handover.leaving = Some(ShutdownHandover::Waiting { successor: self.table[key].id, until_ms, step });
    }

    fn best_successor(&self) -> Option<Key> {
        let merit = |key: &Key| {
            let node = &self.table[*key];
            (node.offset > 0, !self.is_less_durable(*key), node.dialect == Dialect::Basalt, node.offset)
        };
        self.myself().replicas.iter().copied().filter(|key| self.can_take_over(*key)).max_by_key(merit)
    }

    pub(super) fn cancel_shutdown_handover(&mut self) {
        self.handover.leaving = None;
    }

    fn can_take_over(&self, replica: Key) -> bool {
        let is_up = |key: &Key| *key == MYSELF || (self.table[*key].is_linked() && self.table[*key].is_healthy());
        self.myself().is_voter()
            && is_up(&replica)
            && !self.table[replica].no_failover
            && self.table.voters().filter(is_up).count() >= self.table.quorum()
    }

    pub(super) fn advance_shutdown_handover(&mut self) {
        let Some(ShutdownHandover::Waiting { successor, until_ms, step }) = self.handover.leaving else { return };
        let key = self.table.find(&successor).filter(|key| self.can_take_over(*key));
        let Some(key) = key.filter(|_| !self.clock.is_due(until_ms)) else {
            if self.myself().is_voter() {
                warn!("No replica has taken over my slots: shutting down all the same");
            }
            return self.allow_shutdown();
        };
        let (SuccessorStep::CatchingUp { poll_ms }, Some(offset)) = (step, self.handover.paused_offset()) else {
            return;
        };
        // A replica offset beyond the end of this node's stream comes from a different replication history, so it does
        // not count.
        if (offset..=offset.max(self.myself().offset)).contains(&self.table[key].offset) {
            self.resign(key);
        } else if self.clock.is_due(poll_ms) {
            let poll_ms = self.now() + OFFSET_POLL_MS;
            self.handover.leaving =
                Some(ShutdownHandover::Waiting { successor, until_ms, step: SuccessorStep::CatchingUp { poll_ms } });
            self.clock.is_due(poll_ms);
            self.ping(key, Vec::new());
        }
    }

    /// Reports this node as failed. The election gets the whole timeout, however long the successor took to catch up.
    fn resign(&mut self, key: Key) {
        info!("Replica {} has all my writes: reporting myself as failed so that it takes over", self.table[key]);
        let until_ms = self.now() + self.config.cluster_manual_failover_timeout;
        self.handover.leaving =
            Some(ShutdownHandover::Waiting { successor: self.table[key].id, until_ms, step: SuccessorStep::Resigned });
        self.clock.is_due(until_ms);
        self.pause_for(key);
        self.send(&self.table.peers(), &Body::Fail(self.myself().id));
    }

    fn allow_shutdown(&mut self) {
        self.handover.leaving = Some(ShutdownHandover::Done);
        self.actions.push(Action::MayLeave);
    }
}
