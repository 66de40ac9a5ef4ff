//! A background save or rewrite gives way to a full sync: it is cancelled, and starts again by itself afterwards.
//!
//! Invariants
//! - A postponed save is no failure, and counts as running: INFO and BGSAVE report it, and whatever cancels a running
//!   save cancels it too.
//! - After [`MAX_SYNCS_BEFORE_SAVE`] full syncs, it gives way only to a member without which a group takes no writes. So
//!   does a BGSAVE that has replied "started".
//! - A snapshot never gives way if a client or a shutdown waits for it, or if the node needs it to accept or keep writes.

use std::time::Instant;

use super::{Files, Purpose};
use crate::base::swarm::rare_path;
use crate::control::ControlExecutor;
use crate::shard::ShardIo;

/// The number of snapshots for replicas that may overtake a save, so that a failing replica cannot prevent saves.
pub const MAX_SYNCS_BEFORE_SAVE: u32 = 3;

/// A save that has given way, and is scheduled or runs again.
pub(super) struct Postponed {
    purpose: Purpose,
    began: Instant,
    syncs: u32,
    is_preemptible: bool,
}

impl Files {
    /// Returns when the running or postponed save for `purpose` first began.
    pub(super) fn save_began(&self, purpose: Purpose) -> Option<Instant> {
        let running = self.saving.as_ref().filter(|saving| saving.purpose == purpose).map(|saving| saving.began);
        let is_scheduled = if purpose == Purpose::Base { self.is_rewrite_scheduled } else { self.is_save_scheduled };
        let postponed = self.postponed.iter().find(|save| save.purpose == purpose);
        postponed.filter(|_| is_scheduled || running.is_some()).map(|save| save.began).or(running)
    }

    /// Whether the node had started the postponed save on its own, so that a client's save replaces it.
    pub(super) fn is_postponed_save_preemptible(&self) -> bool {
        self.postponed.iter().any(|save| save.is_preemptible)
    }

    /// Keeps the postponed saves for `purposes` from starting again.
    pub(in crate::control) fn cancel_postponed(&mut self, purposes: &[Purpose]) {
        while let Some(index) = self.postponed.iter().position(|save| purposes.contains(&save.purpose)) {
            let save = self.postponed.remove(index);
            self.set_scheduled(save.purpose, false);
        }
    }

    pub(super) fn forget_postponed(&mut self, purpose: Purpose) {
        self.postponed.retain(|save| save.purpose != purpose);
    }

    fn set_scheduled(&mut self, purpose: Purpose, is_scheduled: bool) {
        match purpose {
            Purpose::Rdb | Purpose::Reload => self.is_save_scheduled = is_scheduled,
            Purpose::Base => self.is_rewrite_scheduled = is_scheduled,
        }
    }

    fn save_goes_first(&self) -> bool {
        self.saving.as_ref().is_some_and(|saving| saving.is_cut_promised && saving.is_being_produced())
            || self.postponed.iter().any(|save| save.syncs >= MAX_SYNCS_BEFORE_SAVE)
    }

    /// Schedules the running save again if it may give way. Returns whether the caller must cancel it.
    fn postpone_save(&mut self) -> bool {
        rare_path!("a save gives way to a sync");
        let Some(saving) = self.saving.as_ref().filter(|saving| saving.is_being_produced()) else { return false };
        let (purpose, began, is_preemptible) = (saving.purpose, saving.began, saving.is_preemptible);
        let syncs = if saving.is_cut_promised { MAX_SYNCS_BEFORE_SAVE } else { 0 };
        let may_wait = match purpose {
            Purpose::Rdb => saving.is_background_save() && self.stats.last_save.is_none_or(|(is_well, _)| is_well),
            Purpose::Base => self.rewrites_only || self.has_complete_aof(),
            Purpose::Reload => false,
        };
        if may_wait {
            self.set_scheduled(purpose, true);
            if self.postponed.iter().all(|save| save.purpose != purpose) {
                self.postponed.push(Postponed { purpose, began, syncs, is_preemptible });
            }
        }
        may_wait
    }
}

impl ControlExecutor {
    /// Postpones the running save if replicas wait for it. Runs with the timer.
    pub(super) fn give_way_to_sync(&mut self, io: &mut ShardIo) {
        for purpose in [Purpose::Rdb, Purpose::Base] {
            if self.files.save_began(purpose).is_none() {
                self.files.forget_postponed(purpose);
            }
        }
        self.primary.machine.save_goes_first = self.files.save_goes_first();
        let is_due = self.primary.machine.is_sync_due(self.primary.now_ms());
        if is_due && !self.shutdown.is_pending() && self.files.postpone_save() {
            self.cancel_save(io, "a replica needs a full sync. It starts again after that");
        }
    }

    /// Records that a snapshot for replicas starts.
    pub(in crate::control) fn count_sync_before_save(&mut self) {
        self.files.postponed.iter_mut().for_each(|save| save.syncs += 1);
        self.primary.machine.save_goes_first = self.files.save_goes_first();
    }
}
