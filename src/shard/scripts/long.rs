//! What the whole node knows about long scripts, and how it behaves while one runs.
//!
//! - While a long script holds locks, requests for all keys wait outside the lock queues, so other clients do not queue
//!   after them (`transactions/whole_node.rs`).
//! - While a script is past `busy-reply-threshold`, PING is refused on every shard, so Sentinels treat the node as a
//!   busy Redis.
//! - Sentinels then replace a primary, and cannot demote it before the script ends. Such a primary refuses writes,
//!   which would all be lost.
//!
//! Invariant: the counters change before the shards are notified, and before the script's reply leaves.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use crate::commands::Outcome;
use crate::pubsub::{Kind, SENTINEL_CHANNEL};
use crate::shard::role::Role;
use crate::shard::transactions::busy::ScriptKind;
use crate::shard::{Env, Notice, Shard, ShardIo};

/// How the current attempt of a script affects the rest of the node.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    Unnoticed,
    /// It holds locks and has run for [`SCRIPT_LONG_AFTER`](crate::shard::limits::SCRIPT_LONG_AFTER).
    Blocking,
    /// It has passed `busy-reply-threshold`.
    Busy,
}

/// The number of scripts in each [`Stage`], over all shards.
#[derive(Default)]
pub struct LongScripts {
    blocking: AtomicUsize,
    busy_evals: AtomicUsize,
    busy_functions: AtomicUsize,
    /// A Sentinel was subscribed at some time since the node became busy. It reconnects after a failover, so the
    /// subscriptions of one moment are not enough.
    is_watched: AtomicBool,
}

impl LongScripts {
    pub fn is_any_blocking(&self) -> bool {
        self.blocking.load(Ordering::Relaxed) > 0
    }

    /// The kind of a script that has passed `busy-reply-threshold`, if there is one.
    pub fn busy_kind(&self) -> Option<ScriptKind> {
        [ScriptKind::Eval, ScriptKind::Function].into_iter().find(|kind| self.busy(*kind).load(Ordering::Relaxed) > 0)
    }

    /// Fails with BUSY while any script of the node is past `busy-reply-threshold`.
    pub fn check_not_busy(&self) -> Outcome {
        self.busy_kind().map_or(Ok(()), |kind| Err(kind.busy()))
    }

    /// Fails with BUSY on a primary that its Sentinels may have replaced because of a busy script.
    pub fn check_writes(&self, role: Role) -> Outcome {
        if self.is_watched.load(Ordering::Relaxed) && role == Role::Primary { self.check_not_busy() } else { Ok(()) }
    }

    fn busy(&self, kind: ScriptKind) -> &AtomicUsize {
        match kind {
            ScriptKind::Eval => &self.busy_evals,
            ScriptKind::Function => &self.busy_functions,
        }
    }

    fn counter(&self, stage: Stage, kind: ScriptKind) -> Option<&AtomicUsize> {
        match stage {
            Stage::Unnoticed => None,
            Stage::Blocking => Some(&self.blocking),
            Stage::Busy => Some(self.busy(kind)),
        }
    }
}

/// Fails with BUSY if a busy script holds locks. For commands such as SAVE, which need the whole node and cannot be
/// refused later.
pub fn check_no_busy_script(env: &Env) -> Outcome {
    if env.shared.busy_scripts.load(Ordering::Relaxed) > 0 { Err(ScriptKind::Eval.busy()) } else { Ok(()) }
}

impl Shard {
    /// Moves the script at `index` of `Scripts::pending` to `stage`. Called after each time slice of a busy script.
    pub(super) fn set_script_stage(&mut self, io: &mut ShardIo, index: usize, stage: Stage) {
        if stage == Stage::Busy && self.pubsub.registry.subscribers(Kind::Channel, SENTINEL_CHANNEL.as_bytes()) > 0 {
            self.env.shared.long_scripts.is_watched.store(true, Ordering::Relaxed);
        }
        let status = &mut self.scripts.pending[index];
        let before = std::mem::replace(&mut status.stage, stage);
        if before == stage {
            return;
        }
        if let Some(counter) = self.env.shared.long_scripts.counter(stage, status.kind) {
            counter.fetch_add(1, Ordering::Relaxed);
        }
        if let Some(counter) = self.env.shared.long_scripts.counter(before, status.kind) {
            counter.fetch_sub(1, Ordering::Relaxed);
        }
        if before == Stage::Busy && self.env.shared.long_scripts.busy_kind().is_none() {
            self.env.shared.long_scripts.is_watched.store(false, Ordering::Relaxed);
        }
        if stage != Stage::Blocking {
            self.notify_all(io, || Notice::LongScriptsChanged);
        }
    }

    /// Updates the gates and deferred work after a long script has ended or become busy.
    pub(in crate::shard) fn on_long_scripts_changed(&mut self, io: &mut ShardIo) {
        self.set_gates();
        self.transactions.queue_deferred(&mut self.gates, &mut self.metrics.stats.counters);
        io.tick_again();
        self.queue_removal_step();
    }

    /// Whether a script of this shard has been running for `duration`.
    pub(in crate::shard) fn has_script_older_than(&self, duration: Duration) -> bool {
        let mut starts = self.scripts.pending.iter().filter_map(|(_, status)| status.running_since);
        starts.any(|start| start.elapsed() >= duration)
    }
}
