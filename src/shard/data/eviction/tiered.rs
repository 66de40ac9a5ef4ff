//! Eviction on a node with an SSD tier, which has two budgets: memory, and the live bytes of the file.
//!
//! A cold key frees almost no memory, so a shortage of memory spares cold keys unless they fill most of it or are far
//! older than the others. A full file is relieved in the background, and no write waits for that. The shards take turns
//! by a second set of reports.

use std::sync::atomic::Ordering::Relaxed;

use super::coldness::Coldness;
use super::{Evictor, Resource, Stop, reports};
use crate::base::memory;
use crate::base::swarm::{rare_path, threshold};
use crate::keyspace::Victims;
use crate::shard::data::tier::max_warm_bytes;
use crate::shard::limits::EVICTIONS_PER_TURN;
use crate::shard::orders::Order;
use crate::shard::{Message, ShardIo};
use crate::tier::Tier;

/// The pause after a search that found no victim for the file.
const REST_MS: u64 = 10;

impl Evictor<'_> {
    /// Makes the next samples look for keys that free memory.
    #[inline(never)]
    pub(super) fn aim_at_memory(&mut self, tier: &Tier) {
        let are_stubs_the_cause =
            tier.stub_bytes() > self.data.eviction.budget.target / 2 && tier.can_spill(self.env.now.steady_ms);
        self.data.keyspace.aim_eviction(if are_stubs_the_cause { Victims::Any } else { Victims::Warm });
    }

    /// Returns the bytes by which the file is too full. Free memory makes up for them, as that much less will be spilled.
    fn file_excess(&mut self, tier: &Tier) -> usize {
        let (data_bytes, limit_bytes) = self.data.bytes_and_limit(self.env);
        let free_bytes = max_warm_bytes(limit_bytes).saturating_sub(data_bytes);
        tier.value_bytes().saturating_sub(tier.extents.capacity_bytes() + free_bytes)
    }

    /// Runs one step of eviction for the file, if one is due.
    pub(in crate::shard) fn relieve_file(&mut self, tier: &Tier, io: &mut ShardIo) {
        let (env, now_ms) = (self.env, self.env.now.steady_ms);
        let report = Resource::File.report(env, env.id);
        let is_volatile = self.data.policy.kind.is_volatile();
        let evicts = self.gates.memory_limit && self.may_evict();
        let keys = if evicts { self.data.keyspace.evictable(is_volatile) } else { 0 };
        report.evictable.store(keys, Relaxed);
        if self.transactions.lock_table().is_shard_held()
            || self.gates.paused
            || now_ms < self.data.eviction.file_due_ms
        {
            return;
        }
        if report.coldness() == Coldness::Blocked {
            report.set_coldness(Coldness::Unknown);
        }
        let is_asked = report.take_request();
        // The values of flushed keys count until they are freed.
        let has_garbage = || (0..env.shards()).any(|shard| Resource::Memory.report(env, shard).has_garbage());
        if !evicts || !is_asked && self.file_excess(tier) == 0 || self.data.has_garbage() || has_garbage() {
            return;
        }
        // Old values that cannot be spilled must leave too, or they would fill the memory. Under a volatile policy they
        // expire, and permanent values could keep the file full however many were evicted.
        self.data.keyspace.aim_eviction(if is_volatile { Victims::Cold } else { Victims::Any });
        match self.evict_for_file(tier) {
            Stop::StepDone => io.tick_again(),
            Stop::NoVictim => {
                report.set_coldness(Coldness::Blocked);
                self.data.eviction.file_due_ms = now_ms + REST_MS;
            }
            Stop::WithinLimit | Stop::OthersFirst => {}
        }
        memory::settle();
        let share = self.file_excess(tier) as f64 / tier.value_bytes().max(1) as f64;
        reports(env, self.data, Resource::File).for_each_to_ask(share, |shard| {
            if env.live.contains(&shard) && Resource::File.report(env, shard).ask(now_ms) {
                io.post(shard, Message::order(Order::Wake));
            }
        });
    }

    fn evict_for_file(&mut self, tier: &Tier) -> Stop {
        let turn = reports(self.env, self.data, Resource::File).turn();
        if self.file_excess(tier) == 0 {
            return if self.renew_report(Resource::File, &turn) { Stop::WithinLimit } else { Stop::NoVictim };
        }
        for _ in 0..threshold!(EVICTIONS_PER_TURN) {
            if !self.can_evict_now() {
                return Stop::NoVictim;
            } else if let Err(stop) = self.evict_in_turn(Resource::File, &turn) {
                return stop;
            }
            rare_path!("a key is evicted for the tier's file");
            if self.file_excess(tier) == 0 {
                return Stop::WithinLimit;
            }
        }
        Stop::StepDone
    }
}
