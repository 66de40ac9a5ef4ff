//! What a repair adds to a sync on the replica. `primary/repair.rs` describes the exchange.
//!
//! Invariants
//! - The keys load beside the old data. That data, its position and the files are untouched until the installation.
//! - A node whose data may have changed outside its stream takes part in no repair. That mark follows the data into
//!   files, and from a replica to the nodes that copy it.
//! - As a last check, the replica must end up with as many keys as the primary had at the cut.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tracing::warn;

use super::io::ReplicaSide;
use super::link::Event;
use super::sync::SyncStep;
use crate::base::memory;
use crate::base::swarm::threshold;
use crate::base::transit::Headroom;
use crate::config::Config;
use crate::control::{ControlExecutor, Env};
use crate::journal::log::LogBatch;
use crate::persistence::patch::Patch;
use crate::shard::ShardIo;
use crate::shard::barrier::BarrierWork;

/// The most bytes of commands that a repair adds to the append-only file. They are written and synced in one step.
pub const MAX_PATCH_BYTES: usize = 256 << 20;

/// A repair whose snapshot is arriving.
pub(crate) struct RepairLoad {
    pub primary_keys: u64,
    installed_keys: Arc<AtomicU64>,
    /// The most memory that the old data and the loaded keys may take together.
    max_data_bytes: usize,
    /// The changes so far, while the append-only file can be continued with them.
    patch: Option<Patch>,
}

impl RepairLoad {
    pub(super) fn new(primary_keys: u64, config: &Config) -> RepairLoad {
        let max_data_bytes = memory::data_bytes() + Headroom::now().half();
        RepairLoad {
            primary_keys,
            installed_keys: Arc::default(),
            max_data_bytes,
            patch: config.appendonly.then(Patch::default),
        }
    }

    pub(super) fn check_memory(&self) -> SyncStep {
        if memory::data_bytes() > self.max_data_bytes {
            warn!("The keys of the repair take more than half of the headroom. A full synchronization follows.");
            return Err(Event::Failed);
        }
        Ok(())
    }

    pub(super) fn installation(&self, id: u64) -> BarrierWork {
        BarrierWork::FinishRepair { id, keys: self.installed_keys.clone(), logs: self.patch.is_some() }
    }

    /// Adds the commands of one step of the installation. Returns whether the patch is still complete.
    pub(crate) fn log(&mut self, commands: Option<&[LogBatch]>) -> bool {
        self.patch = self.patch.take().zip(commands).and_then(|(mut patch, commands)| {
            commands.iter().for_each(|batch| patch.add(batch));
            (patch.bytes() <= threshold!(MAX_PATCH_BYTES).min(Headroom::now().half())).then_some(patch)
        });
        self.patch.is_some()
    }

    /// Returns the commands of the installed repair, if they are complete and this node could load them.
    pub(super) fn take_patch(&mut self, env: &Env) -> Option<Patch> {
        let can_load = ["del", "restore", "function"].iter().all(|name| env.commands.find(name.as_bytes()).is_some());
        let (mut patch, mut libraries) = (self.patch.take().filter(|_| can_load)?, LogBatch::default());
        libraries.words(0, &[b"FUNCTION", b"FLUSH"]);
        env.shared.library_codes().iter().for_each(|code| libraries.words(0, &[b"FUNCTION", b"LOAD", code]));
        patch.add(&libraries);
        Some(patch)
    }

    pub(super) fn check_installed(&self) -> SyncStep {
        let (own, expected) = (self.installed_keys.load(Ordering::Relaxed), self.primary_keys);
        if own != expected {
            warn!(
                "After its repair this node has {own} keys and the master {expected}, so one of them has made writes \
                 that were not replicated. A full synchronization follows."
            );
            return Err(Event::Failed);
        }
        Ok(())
    }
}

impl ReplicaSide {
    /// Records whether the settings let the replica change its data, which rules out a repair until the next full sync.
    pub(super) fn note_local_writes(&mut self, config: &Config) {
        let Some(link) = &mut self.link else { return };
        let evicts = config.maxmemory > 0 && !config.ignores_maxmemory_as_replica();
        self.may_have_local_writes |= evicts || !config.is_read_only_as_replica();
        if self.may_have_local_writes {
            link.repair.set_history(None);
        }
    }
}

impl ControlExecutor {
    /// Does one tick's share of finding the keys that differ, as a primary and as a replica.
    pub(in crate::control) fn advance_repairs(&mut self, io: &mut ShardIo) {
        if self.primary.machine.has_repairs() {
            let now_ms = self.primary.now_ms();
            if self.primary.machine.advance_repairs(&self.env.commands, now_ms) {
                io.tick_again();
            }
        }
        if self.replica.link.as_ref().is_some_and(|link| link.is_listing()) && !self.replica.is_sending() {
            let (now_ms, stream) = (self.replica.now_ms(), self.primary.machine.stream());
            let bytes =
                self.replica.link.as_mut().map(|link| link.list_written_keys(stream, &self.env.commands, now_ms));
            self.replica.send(io, &bytes.unwrap_or_default());
            io.tick_again();
        }
    }
}
