//! Coordinates snapshots that are saved to files with snapshots for replicas. Both kinds use the same replication
//! stream, and the shards run only one snapshot at a time. A small repair needs none: its keys are copied beside the save.

use std::ops::Range;

use super::link::{Link, Phase};
use super::turns::Plan;
use super::{Action, Primary, Role};
use crate::journal::stream::CutAt;

/// The state of the snapshot that is being saved to `dump.rdb` or an AOF base file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Saving {
    #[default]
    No,
    /// The snapshot needs a replication offset, which is not known yet.
    AwaitsCut,
    Runs,
    /// The shards are done, and only the disk still works.
    Flushes,
}

impl Saving {
    pub(super) fn is_on(self) -> bool {
        self != Saving::No
    }

    pub(super) fn uses_shards(self) -> bool {
        matches!(self, Saving::AwaitsCut | Saving::Runs)
    }

    pub(super) fn awaits_cut(self) -> bool {
        self == Saving::AwaitsCut
    }
}

/// The repairs during the current or last save.
#[derive(Default)]
pub(super) struct BesideSave {
    /// The IDs of their snapshots.
    ids: Range<u64>,
    /// Whether one has had too much data, so that further ones take their turn like a full sync.
    has_failed: bool,
}

impl Primary {
    /// Returns the repair that starts now, although a save uses the shards.
    pub(super) fn plan_beside_save(&mut self) -> Option<Plan> {
        let is_due = |link: &&Link| {
            matches!(link.phase, Phase::Waiting { .. })
                && link.repair.as_ref().is_some_and(|repair| repair.is_ready_and_small(&self.stream))
        };
        let may_copy = self.saving == Saving::Runs && self.is_primary() && !self.beside_save.has_failed;
        let plan = self.links.values().find(is_due).filter(|_| may_copy).map(Plan::of_repair)?;
        self.beside_save.ids.end = self.next_snapshot + 1;
        Some(plan)
    }

    pub(super) fn is_beside_save(&self, id: u64) -> bool {
        self.beside_save.ids.contains(&id)
    }

    /// Notes that snapshot `id` ends early. Returns whether it is a repair beside a save.
    pub(super) fn on_abort_beside_save(&mut self, id: u64, has_failed: bool) -> bool {
        self.beside_save.has_failed |= has_failed && self.is_beside_save(id);
        self.is_beside_save(id)
    }

    /// Whether a snapshot for a file can start. If not, [`Action::MaySave`] reports when it can.
    pub(crate) fn may_save(&self) -> bool {
        let is_leaving = matches!(self.role, Role::Leaving { .. });
        self.snapshot.is_none() && !self.saving.is_on() && !self.is_log_turning_off && !is_leaving
    }

    /// Registers a snapshot that will be saved to a file, and returns its ID. If `in_stream` is true, the snapshot's
    /// replication offset will also be determined.
    pub(crate) fn begin_saving(&mut self, in_stream: bool) -> u64 {
        debug_assert!(self.may_save());
        self.saving = if in_stream { Saving::AwaitsCut } else { Saving::Runs };
        if in_stream {
            self.stream.await_cut();
        }
        self.next_snapshot += 1;
        self.beside_save = BesideSave { ids: self.next_snapshot..self.next_snapshot, has_failed: false };
        self.next_snapshot - 1
    }

    /// Whether a snapshot for a file is waiting for its stream offset.
    pub(crate) fn awaits_cut(&self) -> bool {
        self.saving.awaits_cut()
    }

    /// Records the point at which the shards started the snapshot for a file. Returns its stream offset if that is
    /// already known. Otherwise [`Action::SavedAt`] reports the offset later.
    pub(crate) fn record_save_cut(&mut self, at: CutAt) -> Option<u64> {
        let offset = self.stream.cut(at);
        if offset.is_some() {
            self.saving = Saving::Runs;
        }
        offset
    }

    /// Records that the shards have sent all of the snapshot for a file, so that a full sync may start.
    pub(crate) fn release_shards_from_save(&mut self) {
        self.saving = Saving::Flushes;
    }

    /// Whether a full sync would start now if no snapshot were being saved.
    pub(crate) fn is_sync_due(&self, now_ms: u64) -> bool {
        self.plan_snapshot(now_ms).is_some()
    }

    /// Ends the snapshot for a file, successful or not.
    pub(crate) fn end_saving(&mut self, now_ms: u64) {
        if std::mem::take(&mut self.saving).awaits_cut() {
            self.stream.cancel_cut();
        }
        self.start_snapshot(now_ms);
    }

    /// Called after a snapshot for replicas has ended. Starts the next snapshot if replicas are waiting. Otherwise
    /// reports that a save may start.
    pub(super) fn start_next_snapshot(&mut self, now_ms: u64) {
        self.start_snapshot(now_ms);
        if self.may_save() {
            self.actions.push(Action::MaySave);
        }
    }

    /// Stops adding PING and GETACK to the replication stream because the node is shutting down, and closes the links
    /// that are not online yet.
    pub(crate) fn begin_shutdown(&mut self, now_ms: u64) {
        self.is_shutting_down = true;
        self.close_syncing_links(now_ms);
    }

    /// Reverts [`Primary::begin_shutdown`].
    pub(crate) fn cancel_shutdown(&mut self) {
        self.is_shutting_down = false;
    }

    /// Records that the append-only file is synced up to `position`. `None` means that there is no file.
    /// `is_recoverable` is whether a restart would load the file.
    pub(crate) fn set_aof_synced_offset(&mut self, position: Option<u64>, is_recoverable: bool) {
        self.stream.update_follower(&mut self.file_follower, position);
        self.is_file_recoverable = is_recoverable;
        self.answer_waits();
    }

    /// Returns the offset up to which the data would survive a restart.
    pub(crate) fn durable_offset(&self) -> Option<u64> {
        self.file_follower.as_ref().filter(|_| self.is_file_recoverable).map(|follower| self.stream.position(follower))
    }

    /// Sends the replication stream to replicas only up to offset `position`. Replicas that received more would be
    /// ahead of this node after a crash, and could not resync partially.
    pub(crate) fn send_up_to(&mut self, position: u64) {
        self.sendable = position;
    }

    pub(crate) fn has_replicas(&self) -> bool {
        !self.links.is_empty()
    }
}
