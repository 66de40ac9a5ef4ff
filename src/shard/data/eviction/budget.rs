//! One shard's reading of the node's data, and the sizes at which it evicts and lets writes wait.
//!
//! The node is *full* while its data exceeds the target by more than the overshoot, as after a huge write or a lower
//! `maxmemory`. It then has a [`Level`], which starts at the size of the data and falls by half of all that is freed. A
//! write may run if it fits below the level. So it waits only for its own room, and the excess still shrinks.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use crate::base::margin::Margin;
use crate::base::swarm::threshold;
use crate::base::{memory, provisional};
use crate::commands::{Command, Group, room};
use crate::shard::Env;
use crate::shard::limits::{OVERSHOOT_BYTES, OVERSHOOT_BYTES_PER_SHARD};
use crate::types::lazy_free;

/// The room below the level with which it starts, and which writes try to leave, so that small ones need not wait.
const LEVEL_SLACK_BYTES: usize = 64 << 10;
/// The age at which a shard looks at every thread's counter again. That costs a cache miss per busy thread.
const RECOUNT_MS: u64 = 2;
/// Until then, the other shards together hide about this fraction of `maxmemory` at most.
const ERROR_DIVISOR: usize = 256;
/// An excess below this fraction of the target, and below a quarter of the overshoot, is worth no message.
const TOLERANCE_DIVISOR: usize = 64;
/// One client may order growth of this fraction of the target, beyond the free room, before it has to wait.
const ALLOWANCE_DIVISOR: usize = 16;
/// After this time without open-ended writes, a shard again expects the most of them.
const FORECAST_MS: u64 = 1000;

/// The room that a write needs.
#[derive(Clone, Copy, Default)]
pub(crate) struct Demand {
    pub bytes: usize,
    /// Whether it may store much more than that.
    pub is_open_ended: bool,
}

impl Demand {
    pub(crate) const OPEN_ENDED: Demand = Demand { bytes: 0, is_open_ended: true };

    #[inline]
    pub(crate) fn of(command: &Command, bytes: usize) -> Demand {
        Demand { bytes, is_open_ended: command.growth.is_open_ended() || command.group == Group::Scripting }
    }

    #[inline]
    pub(crate) fn carried(bytes: usize) -> Demand {
        Demand { bytes, is_open_ended: false }
    }
}

/// The size up to which writes may take the data of a full node, or 0 if the node is not full.
#[derive(Default)]
#[repr(align(128))]
pub(crate) struct Level(AtomicUsize);

impl Level {
    #[inline]
    pub(super) fn bytes(&self) -> usize {
        self.0.load(Relaxed)
    }

    pub(super) fn update(&self, is_full: bool, data_bytes: usize) {
        match (is_full, self.bytes()) {
            (true, 0) => _ = self.0.compare_exchange(0, data_bytes + LEVEL_SLACK_BYTES, Relaxed, Relaxed),
            (false, 1..) => self.0.store(0, Relaxed),
            (true, 1..) | (false, 0) => {}
        }
    }

    #[inline]
    pub(in crate::shard::data) fn note_freed(&self, bytes: usize) {
        let lower = |level: usize| (level > 1 && bytes > 0).then(|| level.saturating_sub(bytes / 2).max(1));
        _ = self.0.try_update(Relaxed, Relaxed, lower);
    }
}

#[derive(Default)]
pub(super) struct Budget {
    /// The size above which the node evicts, or else refuses writes.
    pub target: usize,
    overshoot: usize,
    /// The provisional data that has room above the target.
    max_provisional: usize,
    /// What the node's total lacked at the last recount.
    unpublished: i64,
    recount_at_ms: u64,
}

impl Budget {
    /// Returns the bytes that count towards `maxmemory`. They exclude provisional data, and values that await lazy
    /// freeing.
    #[inline]
    pub(super) fn data_bytes(&mut self, env: &Env) -> usize {
        if env.now.steady_ms >= self.recount_at_ms {
            self.recount(env);
        }
        let bytes = usize::try_from(memory::published_data_bytes() + self.unpublished).unwrap_or(0);
        bytes.saturating_sub(lazy_free::all_bytes() + super::surplus_bytes(env) + self.provisional_bytes())
    }

    #[inline]
    pub(super) fn provisional_bytes(&self) -> usize {
        provisional::all_bytes().min(self.max_provisional)
    }

    pub(super) fn exact_data_bytes(&mut self, env: &Env) -> usize {
        self.recount(env);
        self.data_bytes(env)
    }

    #[cold]
    pub(super) fn recount(&mut self, env: &Env) {
        let (maxmemory, shards) = (env.config.maxmemory.min(1 << 62) as usize, env.shared.active_shards().max(1));
        memory::set_publishing_step(if maxmemory == 0 { usize::MAX } else { maxmemory / ERROR_DIVISOR / shards });
        let margin = Margin::now();
        let target = margin.effective_maxmemory(maxmemory);
        *self = Budget {
            target,
            max_provisional: margin.headroom_bytes(target),
            overshoot: threshold!(OVERSHOOT_BYTES).max(shards * OVERSHOOT_BYTES_PER_SHARD),
            unpublished: memory::unpublished_data_bytes(),
            recount_at_ms: env.now.steady_ms + RECOUNT_MS,
        };
    }

    /// Returns the size above which the node is full.
    #[inline]
    pub(super) fn full_bytes(&self) -> usize {
        self.target + self.overshoot
    }

    /// Returns the size up to which an excess is left to later writes and to housekeeping.
    #[inline]
    pub(super) fn tolerated_bytes(&self) -> usize {
        self.target + (self.overshoot / 4).min(self.target / TOLERANCE_DIVISOR)
    }

    /// Returns the most data at which a write may run.
    pub(super) fn admitting_bytes(&self, level: &Level, demand: Demand) -> usize {
        let safe = if demand.is_open_ended { Margin::now().safe_data_bytes() } else { usize::MAX };
        level.bytes().saturating_sub(demand.bytes).min(safe).max(self.full_bytes())
    }

    /// Returns the size to which a write evicts before it runs on a full node.
    pub(super) fn goal_bytes(&self, level: &Level, demand: Demand) -> usize {
        level.bytes().saturating_sub(demand.bytes + LEVEL_SLACK_BYTES).max(self.target)
    }

    /// Returns the size above which a write that cannot wait evicts keys of its own shard, however warm they are.
    pub(super) fn emergency_bytes(&self, level: &Level) -> usize {
        let admitting = self.admitting_bytes(level, Demand::OPEN_ENDED);
        admitting + Margin::now().max_data_bytes().saturating_sub(admitting) / 2
    }

    /// Returns the growth that one client may order without a chance to wait.
    pub(super) fn allowance_bytes(&mut self, env: &Env) -> usize {
        let data = self.data_bytes(env);
        (self.target.saturating_sub(data) + self.target / ALLOWANCE_DIVISOR).max(self.overshoot)
    }
}

/// What a shard expects an open-ended write to store. Most of them edit existing strings or store small results, so the
/// expectation halves with each millisecond in which they arrive, down to what they have recently stored.
#[derive(Default)]
pub(super) struct Forecast {
    /// The expected bytes, and when they were last asked for.
    latest: Option<(usize, u64)>,
}

impl Forecast {
    pub(super) fn expected_bytes(&mut self, maxmemory: usize, now_ms: u64) -> usize {
        let bytes = match self.latest {
            Some((bytes, then_ms)) if now_ms.abs_diff(then_ms) < FORECAST_MS => bytes >> u32::from(now_ms != then_ms),
            Some(_) | None => maxmemory,
        };
        self.latest.insert((bytes.max(room::recent_growth_bytes()), now_ms)).0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_gets_half_of_what_is_freed() {
        const MIB: usize = 1 << 20;
        let (budget, level) = (Budget { target: 100 * MIB, overshoot: MIB, ..Budget::default() }, Level::default());
        let admits = |data: usize, bytes| data * MIB <= budget.admitting_bytes(&level, Demand::carried(bytes));
        level.update(true, 200 * MIB);
        assert!(admits(200, 1000) && !admits(200, MIB));
        level.note_freed(10 * MIB);
        level.update(true, 300 * MIB);
        assert!(admits(190, 5 * MIB) && !admits(190, 6 * MIB) && !admits(196, 1));
        level.note_freed(1000 * MIB);
        assert!(admits(101, 50 * MIB) && !admits(102, 1));
    }
}
