//! Work that one shard does for the whole node: load balancing, driving slot moves, admitting new shards, and ordering
//! configuration changes.

pub(crate) mod balancing;
mod config_lock;
pub(crate) mod cpu_gauge;
mod polling;
pub(crate) mod slot_moves;

pub(in crate::shard) use config_lock::with_config_lock;
use tracing::info;

use super::add_shards::PendingShards;
use crate::observe::info::BalanceInfo;

/// The state that only the first shard uses. On the others it keeps its default value.
#[derive(Default)]
pub(in crate::shard) struct Coordinator {
    /// Whether the balancing task has started.
    is_balancing: bool,
    balance_info: BalanceInfo,
    /// Shards waiting to join the node.
    pending_shards: Option<PendingShards>,
    cpu_quota: Option<usize>,
    config_lock: config_lock::ConfigLock,
    /// When the TLS files were last checked for changes; `u64::MAX` during a check.
    tls_checked_ms: u64,
}

impl Coordinator {
    pub(crate) fn balance_info(&self) -> &BalanceInfo {
        &self.balance_info
    }

    /// Records a rebalancing or its postponement for INFO and the log. A repeated postponement is logged only once.
    fn record_outcome(&mut self, text: String, is_done: bool) {
        let info = &mut self.balance_info;
        *if is_done { &mut info.changes } else { &mut info.postponed } += 1;
        if is_done || text != info.last {
            info!("Rebalancing from {text}");
        }
        info.last = text;
    }

    /// Sets the new shards that join the node in the next balancing round. Shards that were still waiting to join exit.
    pub(crate) fn set_pending_shards(&mut self, pending: Option<PendingShards>) {
        self.pending_shards = pending;
    }

    pub(super) fn take_pending_shards(&mut self) -> Option<PendingShards> {
        self.pending_shards.take()
    }

    /// Returns the node's shard count once the pending shards have joined, if there are any.
    pub(crate) fn planned_shards(&self) -> Option<usize> {
        self.pending_shards.as_ref().map(PendingShards::shards)
    }

    /// Records the CPU quota, and returns whether it has risen since the last call.
    pub(crate) fn has_quota_risen(&mut self, quota: usize) -> bool {
        self.cpu_quota.replace(quota).is_some_and(|before| quota > before)
    }

    /// Returns whether a check of the TLS files is due, and if so records that it has begun. An interval of 0 turns
    /// the checks off.
    pub(crate) fn begin_tls_check(&mut self, now_ms: u64, interval_ms: u64) -> bool {
        let is_due = interval_ms > 0 && now_ms.saturating_sub(self.tls_checked_ms) >= interval_ms;
        if is_due {
            self.tls_checked_ms = u64::MAX;
        }
        is_due
    }

    pub(crate) fn end_tls_check(&mut self, now_ms: u64) {
        self.tls_checked_ms = now_ms;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tls_checks_never_overlap_and_keep_their_interval() {
        let mut coordinator = Coordinator::default();
        assert!(!coordinator.begin_tls_check(5_000, 0));
        assert!(coordinator.begin_tls_check(5_000, 1_000));
        assert!(!coordinator.begin_tls_check(9_000, 1_000), "the first check is still running");
        coordinator.end_tls_check(9_000);
        assert!(!coordinator.begin_tls_check(9_999, 1_000));
        assert!(coordinator.begin_tls_check(10_000, 1_000));
    }
}
