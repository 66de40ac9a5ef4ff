//! What the whole node knows about long scripts, and how it behaves while one runs.
//!
//! - While a long script holds locks, requests to lock all keys wait outside the lock queues, so other clients do not
//!   queue after them (`transactions/whole_node.rs`).
//! - While a script is past `busy-reply-threshold`, PING is refused on every shard, so Sentinels treat the node as a
//!   busy Redis.
//! - Sentinels then replace a primary, and cannot demote it before the script ends. Such a primary refuses writes,
//!   which would all be lost.
//!
//! Invariant: the counters change before the shards are notified, and before the script's reply leaves.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use crate::commands::Outcome;
use crate::pubsub::{Kind, SENTINEL_CHANNEL};
use crate::shard::role::Role;
use crate::shard::transactions::busy::ScriptKind;
use crate::shard::{Env, Notice, Shard, ShardIo};

/// How a running script affects the rest of the node, depending on how long it has run.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    Unnoticed,
    /// The script has held locks for [`SCRIPT_LONG_AFTER`](crate::shard::limits::SCRIPT_LONG_AFTER).
    Blocking,
    /// The script is still unfinished after `busy-reply-threshold`, while another script makes the node busy. It can
    /// be killed, and commands that wait for its locks are refused, but it does not keep the node busy.
    Delayed,
    /// The script has run longer than `busy-reply-threshold`.
    Busy,
}

/// The number of scripts in each [`Stage`], over all shards.
#[derive(Default)]
pub(crate) struct LongScripts {
    blocking: AtomicUsize,
    busy_evals: AtomicUsize,
    busy_functions: AtomicUsize,
    /// The longest running time of a busy script. It is reset when one ends, and the others raise it after each slice.
    longest_busy_ms: AtomicU64,
    /// Whether a Sentinel has been subscribed to its hello channel at any time since a script made the node busy. A
    /// Sentinel reconnects after a failover, so checking only the current subscriptions could miss it.
    is_watched: AtomicBool,
}

impl LongScripts {
    pub(crate) fn is_any_blocking(&self) -> bool {
        self.blocking.load(Ordering::Relaxed) > 0
    }

    /// The kind of a script that has passed `busy-reply-threshold`, if there is one.
    pub(crate) fn busy_kind(&self) -> Option<ScriptKind> {
        [ScriptKind::Eval, ScriptKind::Function].into_iter().find(|kind| self.busy(*kind).load(Ordering::Relaxed) > 0)
    }

    /// Returns the longest running time of a script that has passed `busy-reply-threshold`, if there is one.
    pub(crate) fn longest_busy_ms(&self) -> Option<u64> {
        self.busy_kind().map(|_| self.longest_busy_ms.load(Ordering::Relaxed))
    }

    /// Fails with BUSY while any script of the node is past `busy-reply-threshold`.
    pub(crate) fn check_not_busy(&self) -> Outcome {
        self.busy_kind().map_or(Ok(()), |kind| Err(kind.busy()))
    }

    /// Fails with BUSY on a primary that its Sentinels may have replaced because of a busy script.
    pub(crate) fn check_writes(&self, role: Role) -> Outcome {
        if self.is_watched.load(Ordering::Relaxed) && role == Role::Primary { self.check_not_busy() } else { Ok(()) }
    }

    /// Moves a script from the counter for stage `before` to the counter for `after`. Returns whether the shards must
    /// be notified.
    fn change_stage(&self, kind: ScriptKind, before: Stage, after: Stage) -> bool {
        if before == after {
            return false;
        }
        if let Some(counter) = self.counter(after, kind) {
            counter.fetch_add(1, Ordering::Relaxed);
        }
        if let Some(counter) = self.counter(before, kind) {
            counter.fetch_sub(1, Ordering::Relaxed);
        }
        if before == Stage::Busy {
            self.longest_busy_ms.store(0, Ordering::Relaxed);
        }
        if before == Stage::Busy && self.busy_kind().is_none() {
            self.is_watched.store(false, Ordering::Relaxed);
        }
        after != Stage::Blocking
    }

    fn busy(&self, kind: ScriptKind) -> &AtomicUsize {
        match kind {
            ScriptKind::Eval => &self.busy_evals,
            ScriptKind::Function => &self.busy_functions,
        }
    }

    fn counter(&self, stage: Stage, kind: ScriptKind) -> Option<&AtomicUsize> {
        match stage {
            Stage::Unnoticed | Stage::Delayed => None,
            Stage::Blocking => Some(&self.blocking),
            Stage::Busy => Some(self.busy(kind)),
        }
    }
}

/// Fails with BUSY if a busy script holds locks. For commands such as SAVE, which need the whole node and cannot be
/// refused later.
pub(crate) fn check_no_busy_locks(env: &Env) -> Outcome {
    if env.shared.scripting.busy.load(Ordering::Relaxed) > 0 { Err(ScriptKind::Eval.busy()) } else { Ok(()) }
}

impl Shard {
    /// Moves the script at `index` of `Scripts::pending` to `stage`. Called after each time slice of a busy script.
    pub(super) fn set_script_stage(&mut self, io: &mut ShardIo, index: usize, stage: Stage) {
        let long_scripts = &self.env.shared.scripting.long;
        if stage == Stage::Busy && self.pubsub.registry().subscribers(Kind::Channel, SENTINEL_CHANNEL.as_bytes()) > 0 {
            long_scripts.is_watched.store(true, Ordering::Relaxed);
        }
        let status = &mut self.scripts.pending[index];
        if stage == Stage::Busy {
            long_scripts.longest_busy_ms.fetch_max(status.running_time.as_millis() as u64, Ordering::Relaxed);
        }
        if long_scripts.change_stage(status.kind, std::mem::replace(&mut status.stage, stage), stage) {
            self.notify_all(io, || Notice::LongScriptsChanged);
        }
    }

    /// Updates this shard's admission flags and retries deferred work, after a long script has ended or passed
    /// `busy-reply-threshold`.
    pub(in crate::shard) fn on_long_scripts_changed(&mut self, io: &mut ShardIo) {
        self.update_guard();
        self.transactions.queue_deferred(&mut self.gates, &mut self.metrics.stats.counters);
        io.tick_again();
        self.queue_removal_step();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_watched_primary_refuses_writes_until_the_last_busy_script_ends() {
        let all = LongScripts::default();
        assert!(!all.change_stage(ScriptKind::Eval, Stage::Unnoticed, Stage::Blocking));
        assert!(all.is_any_blocking() && all.check_not_busy().is_ok());
        assert!(all.change_stage(ScriptKind::Eval, Stage::Blocking, Stage::Busy));
        assert!(!all.is_any_blocking() && all.check_not_busy().is_err());
        assert!(all.check_writes(Role::Primary).is_ok(), "no Sentinel watches the node");

        all.is_watched.store(true, Ordering::Relaxed);
        all.change_stage(ScriptKind::Function, Stage::Unnoticed, Stage::Busy);
        all.change_stage(ScriptKind::Eval, Stage::Busy, Stage::Unnoticed);
        assert!(all.check_writes(Role::Primary).is_err());
        all.change_stage(ScriptKind::Function, Stage::Busy, Stage::Unnoticed);
        assert!(all.check_writes(Role::Primary).is_ok() && !all.is_watched.load(Ordering::Relaxed));
    }
}
