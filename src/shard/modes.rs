//! The modes of a shard: its role (`replication/role.rs`), whether it loads data (`data/loading/`), and whether its
//! clients are paused (`clients/pauses.rs`).
//!
//! The modes decide whether keys are expired, evicted or removed with their slots, and which commands are admitted.
//! [`ModeSwitch`] updates those parts when a mode changes. It runs no commands and closes no clients.

use super::clients::pauses::Pauses;
use super::cluster::{ClusterPart, SlotRemover};
use super::data::Data;
use super::data::eviction::Evictor;
use super::failover::Failover;
use super::pipeline::admission::{Gates, gate_keeper};
use super::pipeline::metrics::Metrics;
use super::push::monitor::Monitors;
use super::push::tracking::{Invalidator, Tracking};
use super::rebalance::slot_moves::SlotMoves;
use super::transactions::{Rounds, Transactions};
use super::{Env, Shard};
use crate::session::table::ClientTable;

/// Changes the shard's role, loading state or pauses, and updates the parts that depend on them.
pub(super) struct ModeSwitch<'a> {
    pub env: &'a mut Env,
    pub gates: &'a mut Gates,
    pub data: &'a mut Data,
    pub transactions: &'a mut Transactions,
    pub clients: &'a mut ClientTable,
    pub pauses: &'a mut Pauses,
    pub tracking: &'a mut Tracking,
    pub monitors: &'a Monitors,
    pub failover: &'a mut Failover,
    pub cluster: &'a mut ClusterPart,
    pub metrics: &'a mut Metrics,
    pub slot_moves: &'a SlotMoves,
}

impl ModeSwitch<'_> {
    #[inline]
    pub(super) fn evictor(&mut self) -> Evictor<'_> {
        Evictor::new(self.env, self.data, self.gates, self.transactions, self.pauses, &mut self.metrics.stats.counters)
    }

    #[inline]
    pub(super) fn invalidator(&mut self) -> Invalidator<'_> {
        Invalidator { tracking: self.tracking, env: self.env, clients: self.clients }
    }

    #[inline]
    pub(super) fn rounds(&mut self) -> Rounds<'_> {
        let counters = &mut self.metrics.stats.counters;
        Rounds::new(self.transactions, self.env, self.data.keyspace(), self.pauses, self.gates, counters)
    }

    #[inline]
    pub(super) fn set_gates(&mut self) {
        gate_keeper!(self).recompute();
    }

    #[inline]
    pub(super) fn slot_remover(&mut self) -> SlotRemover<'_> {
        let Self { env, gates, data, transactions, pauses, cluster, metrics, .. } = self;
        SlotRemover { env, gates, data, transactions, pauses, cluster, metrics }
    }
}

impl Shard {
    #[inline]
    pub(super) fn mode_switch(&mut self) -> ModeSwitch<'_> {
        ModeSwitch {
            env: &mut self.env,
            gates: &mut self.gates,
            data: &mut self.data,
            transactions: &mut self.transactions,
            clients: &mut self.clients,
            pauses: &mut self.pauses,
            tracking: &mut self.tracking,
            monitors: &self.monitors,
            failover: &mut self.failover,
            cluster: &mut self.cluster,
            metrics: &mut self.metrics,
            slot_moves: &self.slot_moves,
        }
    }
}
