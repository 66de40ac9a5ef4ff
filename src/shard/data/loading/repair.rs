//! Installs a repair: removes the keys that it names, and moves the loaded keys into the live data set. For an append-only
//! file, it also writes these changes as commands.
//!
//! Invariants
//! - All steps run under the locks of one barrier, and clients get `LOADING` meanwhile, so none sees a mixture.
//! - Once it has begun, the installation cannot fail.

use std::rc::Rc;

use super::install_libraries;
use crate::base::swarm::{rare_path, threshold};
use crate::base::transit::{self, Transit};
use crate::cluster::migration::write_restore;
use crate::journal::log::LogBatch;
use crate::keyspace::MergedKey;
use crate::runtime::Core;
use crate::shard::control::ControlRequest;
use crate::shard::limits::MAX_LOGGED_BYTES_PER_STEP;
use crate::shard::mesh::tasks::{ask_control, on_all};
use crate::shard::role::Loading;
use crate::shard::{Shard, ShardIo};

/// The keys of one step: about a millisecond of work, after which the shard shows that it is alive.
const KEYS_PER_STEP: usize = 2048;

/// The commands of one step.
#[derive(Default)]
struct StepLog {
    commands: LogBatch,
    /// Whether a command is missing for lack of time or memory.
    is_incomplete: bool,
}

impl StepLog {
    fn add(&mut self, change: MergedKey<'_>) {
        match change {
            _ if self.is_incomplete => {}
            MergedKey::Removed { db, key } => self.commands.words(db, &[b"DEL", key]),
            MergedKey::Stored(stored) => {
                // The snapshot that replaces an incomplete log fetches its values in the background.
                let Ok(warm) = stored.warm() else {
                    self.is_incomplete = true;
                    return;
                };
                let bytes = self.commands.bytes.len() + stored.approximate_bytes();
                // The payload is copied, and the buffer may double.
                self.is_incomplete = bytes > threshold!(MAX_LOGGED_BYTES_PER_STEP) || !transit::may_allocate(3 * bytes);
                if !self.is_incomplete {
                    write_restore(&mut self.commands, warm);
                }
            }
        }
    }
}

/// Runs the steps of repair `id` on all shards. Their commands pass through this shard, so they reach the control
/// executor before the end of the barrier.
pub(crate) async fn install_repair(core: &Rc<Core<Shard>>, id: u64, mut logs: bool) {
    loop {
        let steps = on_all(core, move |shard, _| shard.install_some_of_repair(id, logs)).await;
        let has_more = steps.iter().any(|(has_more, _)| *has_more);
        if logs {
            let commands = steps.into_iter().map(|(_, commands)| commands).collect();
            logs = ask_control(core, |answer| ControlRequest::LogRepair { id, commands, answer }).await == Some(true);
        }
        if !has_more {
            return;
        }
        core.tasks.turn().await;
    }
}

impl Shard {
    /// Installs a part of repair `id`. Returns whether more is left, and the commands if it `logs` and has room for them.
    fn install_some_of_repair(&mut self, id: u64, logs: bool) -> (bool, Option<LogBatch>) {
        let Some(load) = self.data.load.as_mut().filter(|load| load.id == id) else { return (false, None) };
        let mut log = StepLog { is_incomplete: !logs, ..StepLog::default() };
        let names = &mut load.stale_names;
        let budget = threshold!(KEYS_PER_STEP);
        let has_more = self.data.keyspace.merge_some(names, &mut load.incoming, budget, |change| log.add(change));
        log.commands.transit = Transit::of(log.commands.bytes.capacity());
        if self.env.loading != Loading::Blocking {
            self.set_loading(Loading::Blocking);
        }
        (has_more, (!log.is_incomplete).then_some(log.commands))
    }

    /// Ends repair `id` after its last step on all shards.
    pub(in crate::shard) fn finish_repair(&mut self, io: &mut ShardIo, id: u64) {
        rare_path!("a replica is repaired");
        if let Some(load) = self.data.load.take_if(|load| load.id == id) {
            install_libraries(&self.env, load.libraries);
            self.serve_loaded_data(io, id);
        }
    }
}
