//! Eviction between commands: at most one bounded step per tick, and the requests that shards send each other.

use std::time::{Duration, Instant};

use super::coldness::{Coldness, Turn};
use super::{Evictor, Resource, Stop, own_report, reports};
use crate::base::swarm::{rare_path, threshold};
use crate::shard::data::Data;
use crate::shard::limits::{EVICTABLE_PUBLISH_MS, EVICTIONS_PER_TURN};
use crate::shard::{Env, Message, Notice, Shard, ShardIo};

/// The time after which a shard tries again while its keys are locked.
const BLOCKED_RETRY_MS: u64 = 1;
/// The time after which a shard with waiting writes looks again. No message reports room that deletions have made.
const WAITING_RETRY_MS: u64 = 10;

impl Evictor<'_> {
    /// Schedules a step for the end of the tick.
    pub(super) fn start_evicting(&mut self) {
        self.data.eviction.step_at_ms = Some(0);
    }

    /// Starts eviction for an excess that no write has ended, such as that from a lower limit or a pause.
    pub(crate) fn enforce_maxmemory(&mut self) {
        self.data.eviction.budget.recount(self.env);
        self.sample_time_above_limit();
        let data = self.update_fullness();
        if self.gates.memory_limit && !self.gates.paused && data > self.data.eviction.budget.target {
            self.start_evicting();
        }
    }

    /// The periodic work. Without a limit, the first shard to get one must know that the others have keys too.
    pub(in crate::shard) fn maintain(&mut self) {
        if self.gates.memory_limit { self.enforce_maxmemory() } else { self.publish_key_count() }
    }

    /// Acts on another shard's request: evicts if there is an excess, and otherwise renews this shard's report.
    pub(in crate::shard) fn on_request(&mut self) {
        rare_path!("a shard evicts for another");
        self.data.eviction.is_asked = true;
        self.start_evicting();
    }

    fn step(&mut self, io: &mut ShardIo) {
        let is_locked = self.transactions.lock_table().is_shard_held() && !self.data.has_garbage();
        let env = self.env;
        let eviction = &mut self.data.eviction;
        if is_locked && !self.gates.paused {
            // The report stays, and a request goes unanswered. So the others wait for a short lock, but not a long one.
            eviction.locked_ms = env.now.steady_ms;
            eviction.step_at_ms = Some(env.now.steady_ms + BLOCKED_RETRY_MS);
            return;
        }
        let is_asked = std::mem::take(&mut eviction.is_asked);
        eviction.turn = None;
        eviction.step_at_ms = None;
        if is_asked {
            own_report(env).note_request_received();
        }
        // A paused shard keeps its report. Otherwise the first shard to leave the pause would evict for all.
        if !self.gates.memory_limit || self.gates.paused {
            if own_report(env).coldness() == Coldness::Blocked {
                own_report(env).set_coldness(Coldness::Unknown);
            }
            return;
        }
        self.publish_evictable();
        let data = self.update_fullness();
        let target = self.data.eviction.budget.target;
        let began = (self.gates.full && !self.data.eviction.waiting.any()).then(Instant::now);
        let stop = self.evict(target, threshold!(EVICTIONS_PER_TURN), false);
        self.data.eviction.background_time += began.map_or(Duration::ZERO, |began| began.elapsed());
        if data > target {
            self.publish_evictable();
            let excess = self.update_fullness().saturating_sub(target);
            self.ask_other_shards(io, excess);
            self.wake_other_shards(io);
        } else if is_asked {
            self.renew_memory_report();
        }
        let is_blocked = own_report(env).coldness() == Coldness::Blocked;
        if is_blocked && stop != Stop::NoVictim {
            own_report(env).set_coldness(Coldness::Unknown);
        }
        self.data.eviction.step_at_ms = match stop {
            Stop::StepDone => Some(0),
            Stop::NoVictim if is_blocked => Some(env.now.steady_ms + BLOCKED_RETRY_MS),
            Stop::NoVictim | Stop::OthersFirst | Stop::WithinLimit => None,
        };
    }

    fn renew_memory_report(&mut self) {
        if let Some(tier) = crate::tier::get() {
            self.aim_at_memory(tier);
        }
        let turn = self.turn();
        if !self.renew_report(Resource::Memory, &turn) {
            self.stop_without_victim();
        }
        self.data.eviction.has_sampled = false;
    }

    /// Samples keys without evicting any, so that the other shards learn how cold this one is by now. Returns whether it
    /// found a victim.
    pub(super) fn renew_report(&mut self, resource: Resource, turn: &Turn) -> bool {
        let Some(cutoff) = self.sample(resource, turn) else { return false };
        if cutoff < turn.min_score {
            resource.report(self.env, self.env.id).sit_out(turn);
        }
        true
    }

    /// Asks as many other shards as it takes to free `excess` bytes, and those whose reports are outdated.
    fn ask_other_shards(&mut self, io: &mut ShardIo, excess: usize) {
        let env = self.env;
        let eviction = &mut self.data.eviction;
        eviction.has_sampled = false;
        if env.shards() == 1 || super::has_spillers() {
            return;
        }
        let share = excess as f64 / (eviction.budget.target + excess).max(1) as f64;
        reports(env, self.data, Resource::Memory).for_each_to_ask(share, |shard| {
            if env.shared.of(shard).eviction.ask(env.now.steady_ms) {
                io.post(shard, Message::Notice(Box::new(Notice::Evict)));
            }
        });
    }

    fn end_tick(&mut self, io: &mut ShardIo) {
        let env = self.env;
        let eviction = &mut self.data.eviction;
        let has_excess = std::mem::take(&mut eviction.has_written)
            && eviction.budget.data_bytes(env) > eviction.budget.tolerated_bytes();
        if has_excess || eviction.step_at_ms.is_some_and(|due_ms| due_ms <= env.now.steady_ms) {
            self.step(io);
        } else if eviction.has_sampled {
            self.ask_other_shards(io, 0);
        }
        if std::mem::take(&mut self.data.eviction.has_evicted_while_full) {
            self.wake_other_shards(io);
        }
        let is_stale = env.now.steady_ms.abs_diff(self.data.eviction.published_ms) >= EVICTABLE_PUBLISH_MS;
        if is_stale || own_report(env).has_garbage() != self.data.has_garbage() {
            self.publish_evictable();
            self.sample_time_above_limit();
        }
    }
}

impl Shard {
    /// Runs a step if one is due, and resumes the writes that have room.
    #[inline]
    pub(in crate::shard) fn end_eviction_tick(&mut self, io: &mut ShardIo) {
        if !self.gates.memory_limit && self.data.eviction.step_at_ms.is_none() {
            return;
        }
        self.evictor().end_tick(io);
        if self.data.eviction.waiting.any() {
            let Shard { env, data, gates, transactions, metrics, clients, .. } = self;
            let mut evictor = Evictor::new(env, data, gates, transactions, &mut metrics.stats.counters);
            evictor.resume_writes_with_room(clients, io);
        }
        if self.data.eviction.waiting.any() {
            self.data.eviction.step_at_ms.get_or_insert(self.env.now.steady_ms + WAITING_RETRY_MS);
        }
    }
}

impl Data {
    /// Requests the tick for the next step.
    #[inline]
    pub(in crate::shard) fn schedule_eviction(&self, env: &Env, io: &mut ShardIo) {
        match self.eviction.step_at_ms.map(|due_ms| due_ms.saturating_sub(env.now.steady_ms)) {
            None => {}
            Some(0) => io.tick_again(),
            Some(ms) => io.wake_within(Duration::from_millis(ms)),
        }
    }
}
