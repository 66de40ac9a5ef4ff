//! The replication status for INFO, ROLE, CLIENT LIST and WAIT.
//!
//! `PrimarySide::describe` and `ReplicaSide::describe` fill in the fields. This module
//! makes the counters relative to CONFIG RESETSTAT and derives rates.

use crate::control::ControlExecutor;
use crate::observe::replication::{Counters, Failover, Status};
use crate::observe::stats::Rate;

/// The baseline and the rate samples of the replication counters.
#[derive(Default)]
pub(crate) struct Stats {
    /// The counters at the last reset.
    baseline: Counters,
    input: Rate,
    output: Rate,
}

impl Stats {
    /// Samples the rates. Called ten times per second.
    pub(crate) fn sample(&mut self, now_us: u64, counters: &Counters) {
        self.input.sample(now_us, counters.input_bytes);
        self.output.sample(now_us, counters.output_bytes);
    }

    pub(crate) fn reset(&mut self, counters: &Counters) {
        self.baseline = *counters;
    }

    /// Converts lifetime counters into values since the last reset, and fills in the rates.
    pub(crate) fn adjust_counters_for_info(&self, counters: &mut Counters) {
        let zero = &self.baseline;
        for (counter, zero) in [
            (&mut counters.sync_full, zero.sync_full),
            (&mut counters.sync_partial_ok, zero.sync_partial_ok),
            (&mut counters.sync_partial_err, zero.sync_partial_err),
            (&mut counters.sync_repair, zero.sync_repair),
            (&mut counters.sync_repair_err, zero.sync_repair_err),
            (&mut counters.sync_repair_keys, zero.sync_repair_keys),
            (&mut counters.replica_disconnections, zero.replica_disconnections),
            (&mut counters.input_bytes, zero.input_bytes),
            (&mut counters.output_bytes, zero.output_bytes),
            (&mut counters.output_limit_disconnections, zero.output_limit_disconnections),
            (&mut counters.framed_input.plain, zero.framed_input.plain),
            (&mut counters.framed_input.wire, zero.framed_input.wire),
            (&mut counters.framed_input.by_shards, zero.framed_input.by_shards),
            (&mut counters.framed_output.plain, zero.framed_output.plain),
            (&mut counters.framed_output.wire, zero.framed_output.wire),
            (&mut counters.framed_output.by_shards, zero.framed_output.by_shards),
            (&mut counters.damaged_frames, zero.damaged_frames),
            (&mut counters.unexpected_errors, zero.unexpected_errors),
        ] {
            *counter = counter.saturating_sub(zero);
        }
        counters.input_rate = self.input.per_second();
        counters.output_rate = self.output.per_second();
    }
}

impl ControlExecutor {
    /// Returns the replication status for INFO and other commands.
    pub(crate) fn status(&self) -> Status {
        let mut status = self.raw_status();
        if let Some(cluster) = &self.cluster {
            cluster.describe(&mut status);
        } else if let Some(cluster) = &self.group_cluster {
            cluster.describe(&mut status, self.migrations.copied_slots());
        }
        status.slot_import_bytes = self.migrations.received_bytes();
        status.slot_export_bytes = self.migrations.buffered_bytes();
        status.group = self.group.as_ref().map(|group| group.status());
        if let Some(group) = status.group.as_mut().filter(|group| group.is_primary) {
            // A member's last beacon outlasts its crash, but its replication link does not.
            let voters = || group.members.iter().filter(|member| member.votes);
            let is_linked = |id| self.primary.machine.member_acknowledgements().any(|(linked, _)| linked == id);
            group.is_redundant &= voters().filter(|member| is_linked(member.id)).count() > voters().count() / 2;
        }
        if let Some((group, obstacle)) = status.group.as_mut().zip(self.replica.obstacle.as_ref())
            && !group.is_caught_up
        {
            group.problem = format!("{obstacle} {}", group.problem).trim_end().to_owned();
        }
        if status.group.as_ref().is_some_and(|group| group.is_handing_over) {
            status.failover = Failover::WaitingForSync;
        }
        self.stats.adjust_counters_for_info(&mut status.counters);
        status
    }

    /// Returns the status with lifetime counters and without the cluster's fields.
    pub(in crate::control) fn raw_status(&self) -> Status {
        let mut status = Status::default();
        self.primary.describe(&mut status);
        self.replica.describe(&mut status);
        self.migrations.count_frames(&mut status.counters);
        status.files = self.files.stats(self.primary.machine.stream());
        status.loading = self.files.loading().or(status.loading).or(self.barriers.ending_load());
        status.shutdown_in = self.shutdown.time_left();
        status
    }

    /// Resets the replication, persistence and cluster counters, for CONFIG RESETSTAT.
    pub(crate) fn reset_stats(&mut self) {
        let counters = self.raw_status().counters;
        self.stats.reset(&counters);
        self.files.reset_stats();
        if let Some(cluster) = &mut self.cluster {
            cluster.machine.reset_stats();
        }
        self.group_cluster.iter_mut().for_each(|cluster| cluster.reset_stats());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_are_relative_to_the_last_reset() {
        let mut stats = Stats::default();
        let mut counters = Counters { sync_full: 3, input_bytes: 1000, ..Counters::default() };
        stats.sample(0, &counters);
        stats.reset(&counters);
        counters.sync_full += 1;
        counters.input_bytes += 500;
        for second in 1..=16 {
            stats.sample(second * 1_000_000, &counters);
            counters.input_bytes += 500;
        }
        let mut shown = counters;
        stats.adjust_counters_for_info(&mut shown);
        assert_eq!((shown.sync_full, shown.input_bytes, shown.input_rate), (1, 17 * 500, 500));
    }
}
