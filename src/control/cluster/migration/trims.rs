//! Counts the background removals of slots' keys for CLUSTER INFO. Redis calls them active trims.

use std::sync::atomic::Ordering;

use super::{Migrations, TRIM_TASK_ID};
use crate::shard::{ShardIo, Shared};

#[derive(Default)]
pub(super) struct Trims {
    started: u64,
    completed: u64,
    cancelled: u64,
    /// The node's counts of keys found and of keys removed when the running removals began.
    baseline: [u64; 2],
}

impl Trims {
    fn running(&self) -> u64 {
        self.started - self.completed - self.cancelled
    }

    /// Records the end of a removal. A node that has become a replica gives its removals up.
    pub(super) fn finish(&mut self, is_replica: bool) {
        *(if is_replica { &mut self.cancelled } else { &mut self.completed }) += 1;
    }
}

fn key_counts(shared: &Shared) -> [u64; 2] {
    [&shared.counters.slot_keys_found, &shared.counters.slot_keys_removed].map(|count| count.load(Ordering::Relaxed))
}

impl Migrations {
    /// Counts the removal of lost slots that `order` sends to the shards.
    pub(in crate::control::cluster) fn count_trim(
        &mut self,
        io: &mut ShardIo,
        shared: &Shared,
        order: impl FnOnce(&mut ShardIo),
    ) {
        if self.trims.running() == 0 {
            self.trims.baseline = key_counts(shared);
        }
        self.trims.started += 1;
        order(io);
        // A purge of no slots completes after all earlier removals.
        self.purge(io, TRIM_TASK_ID, std::iter::empty());
    }

    /// Returns the fields of CLUSTER INFO that describe slot migrations.
    pub(in crate::control::cluster) fn info_fields(&self, shared: &Shared) -> Vec<(&'static str, u64)> {
        let Trims { started, completed, cancelled, baseline } = self.trims;
        let [found, removed] = key_counts(shared);
        vec![
            ("slot_migration_active_tasks", self.tasks.len() as u64),
            ("slot_migration_active_trim_running", self.trims.running()),
            ("slot_migration_active_trim_current_job_keys", found - baseline[0]),
            ("slot_migration_active_trim_current_job_trimmed", removed - baseline[1]),
            ("slot_migration_stats_active_trim_started", started),
            ("slot_migration_stats_active_trim_completed", completed),
            ("slot_migration_stats_active_trim_cancelled", cancelled),
        ]
    }
}
