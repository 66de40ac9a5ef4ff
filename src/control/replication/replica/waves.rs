//! The control executor's view of the waves: the node's conditions that shape them, and their completion.
//!
//! A wake-up costs as much as cutting a hundred commands. So the executor looks for applied waves whenever it runs, and
//! is woken for them only while something waits.

use std::sync::atomic::Ordering::Relaxed;

use super::apply::Conditions;
use crate::control::{ControlExecutor, Env};
use crate::shard::{FailedCommand, ShardIo};

pub(super) fn conditions(Env { config, shared, .. }: &Env) -> Conditions {
    Conditions {
        limits_memory: config.maxmemory > 0 && !config.ignores_maxmemory_as_replica(),
        writes_snapshot: shared.counters.snapshot_parts.load(Relaxed) > 0,
        reports_changes: config.notify_keyspace_events.any() || shared.has_tracking_clients(),
    }
}

impl ControlExecutor {
    /// Brings the applied offset up to date, and resumes everything that has waited for it.
    #[inline]
    pub(in crate::control) fn collect_waves(&mut self, io: &mut ShardIo) {
        if !self.replica.dispatcher.has_applied_wave() {
            return;
        }
        for FailedCommand { command, beginning, error } in self.replica.dispatcher.collect(&mut self.replica.applier) {
            self.files.on_replay_error(&self.env.config, &format!("the command '{beginning} ...'"), &error);
            self.replica.applier.failures.record(&error, self.env.commands.full_name(command));
        }
        self.dispatch_stream(io);
        self.on_applied(io);
    }

    /// Asks to be woken for applied waves, unless the stream simply flows. Call it at the end of each tick.
    #[inline]
    pub(in crate::control) fn watch_waves(&self, io: &mut ShardIo) {
        let replica = &self.replica;
        replica.dispatcher.watch_oldest_wave(io, || {
            let is_flowing = replica.is_link_up() && !replica.has_pending_units && !replica.is_stream_paused();
            // CLUSTER FAILOVER waits for an applied offset without a GETACK.
            !is_flowing || replica.applier.awaits_progress() || self.cluster.is_some()
        });
    }
}
