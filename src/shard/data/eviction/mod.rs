//! Eviction: enforces `maxmemory` as one budget for the whole node, replies OOM when there is no room, and applies
//! `replica-ignore-maxmemory`. `keyspace/eviction/` picks the keys by `maxmemory-policy`.
//!
//! Before a write, a shard compares the node's data with the limit. Above it, the shard frees its flushed keys, or evicts
//! a bounded number of its live keys if they are among the node's coldest. Reads neither evict nor wait.
//!
//! | file | job |
//! |---|---|
//! | `bookkeeping.rs` | the room of the tracking tables |
//! | `budget.rs` | the size of the data, and when a write has room |
//! | `coldness.rs` | which shards evict |
//! | `steps.rs` | eviction between commands |
//! | `tiered.rs` | the two budgets of a node with an SSD tier |
//! | `waiting.rs` | writes that have no room yet |
//!
//! Invariants
//! - One limit decides both eviction and OOM: `effective_maxmemory` of `base/margin.rs`.
//! - No shard that knows of flushed keys, on any shard, evicts a live key or refuses a write.
//! - Writes take the data beyond the overshoot only by the work that is in flight, and add nothing to a larger excess.
//! - An excess that lasts is found by the next housekeeping, even if no command arrives.

mod bookkeeping;
mod budget;
mod coldness;
mod steps;
mod tiered;
mod waiting;

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

pub(crate) use bookkeeping::{TrackingRoom, surplus_bytes};
use budget::{Budget, Forecast};
pub(crate) use budget::{Demand, Level};
pub(crate) use coldness::Report;
use coldness::{Coldness, Reports, Turn};
pub(in crate::shard) use waiting::wait_within_block;

use super::Data;
use super::importing::Importing;
use crate::base::memory;
use crate::base::swarm::{rare_path, threshold};
use crate::base::transit::{self, Work, logged_bytes};
use crate::commands::lookup::CommandId;
use crate::commands::{Error, Flags, Growth, room};
use crate::config::{Config, MaxmemoryPolicy};
use crate::keyspace::{KeyHash, MAX_SAMPLING_ROUNDS, Policy, PolicyKind};
use crate::observe::stats::Counters;
use crate::resp::Args;
use crate::session::batch::Batch;
use crate::shard::limits::{EVICTIONS_PER_COMMAND, RECOUNT_BYTES};
use crate::shard::pipeline::admission::Gates;
use crate::shard::role::Role;
use crate::shard::transactions::Transactions;
use crate::shard::{Env, Shard};
use crate::transaction::checkout::lock_key;

/// Returns the eviction policy of a configuration.
pub(crate) fn policy(config: &Config) -> Policy {
    let kind = match config.maxmemory_policy {
        MaxmemoryPolicy::Noeviction => PolicyKind::NoEviction,
        MaxmemoryPolicy::AllkeysLru => PolicyKind::AllKeysLru,
        MaxmemoryPolicy::AllkeysLfu => PolicyKind::AllKeysLfu,
        MaxmemoryPolicy::AllkeysRandom => PolicyKind::AllKeysRandom,
        MaxmemoryPolicy::VolatileLru => PolicyKind::VolatileLru,
        MaxmemoryPolicy::VolatileLfu => PolicyKind::VolatileLfu,
        MaxmemoryPolicy::VolatileRandom => PolicyKind::VolatileRandom,
        MaxmemoryPolicy::VolatileTtl => PolicyKind::VolatileTtl,
        MaxmemoryPolicy::AllkeysLrm => PolicyKind::AllKeysLrm,
        MaxmemoryPolicy::VolatileLrm => PolicyKind::VolatileLrm,
        MaxmemoryPolicy::AllkeysAdaptive => PolicyKind::AllKeysAdaptive,
        MaxmemoryPolicy::VolatileAdaptive => PolicyKind::VolatileAdaptive,
    };
    Policy {
        kind,
        samples: config.maxmemory_samples as usize,
        lfu_log_factor: config.lfu_log_factor,
        lfu_decay_time: config.lfu_decay_time,
        ..Policy::default()
    }
}

/// The flushed keys that are freed between two looks at the size of the data.
const GARBAGE_KEYS_PER_LOOK: usize = 32;
/// Units by which a shard may advance the adaptive policy's time within a tick before it reports that to the node.
const MAX_UNREPORTED_TIME: usize = 4;

/// A smaller request is admitted while the data is within the limit, whatever it adds.
const LARGE_REQUEST_BYTES: usize = 64 << 10;

/// What eviction frees.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Resource {
    Memory,
    /// The SSD tier's file.
    File,
}

impl Resource {
    #[inline]
    fn report(self, env: &Env, shard: usize) -> &Report {
        match self {
            Resource::Memory => &env.shared.of(shard).eviction,
            Resource::File => &env.shared.of(shard).file_eviction,
        }
    }
}

/// Why a shard stopped evicting.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stop {
    WithinLimit,
    /// It has evicted as many keys as one step may.
    StepDone,
    /// Other shards have colder keys, it is their turn, or the tier makes room.
    OthersFirst,
    /// It has no key that it can evict now.
    NoVictim,
}

#[derive(Default)]
pub(crate) struct Eviction {
    budget: Budget,
    forecast: Forecast,
    /// What the other shards' reports allowed at a time, and this thread's data then.
    turn: Option<(Turn, u64, i64)>,
    /// When the next step is due.
    step_at_ms: Option<u64>,
    /// The earliest time of the next step for the file.
    file_due_ms: u64,
    /// When a step last found the whole shard locked.
    locked_ms: u64,
    waiting: waiting::Waiting,
    /// The time of the steps that have reduced a large excess while no write waited.
    background_time: Duration,
    /// When this shard last published its count of evictable keys. 0 while the published count is only a guess.
    published_ms: u64,
    /// Times of the first and the latest consecutive samples that found memory above the limit.
    above_limit: Option<(Instant, Instant)>,

    // What has happened in this tick
    has_written: bool,
    has_sampled: bool,
    has_evicted_while_full: bool,
    is_asked: bool,
}

impl Data {
    /// Applies the eviction settings of a new configuration.
    pub(super) fn configure_eviction(&mut self, config: &Config) {
        self.policy = Policy { time: self.policy.time, ..policy(config) };
        (self.eviction.budget, self.eviction.turn) = Default::default();
    }

    /// Sets `Gates::memory_limit`, and the `maxmemory` that commands see. That is 0 on a node that does not enforce the
    /// directive, such as a replica.
    pub(in crate::shard) fn set_memory_gate(&mut self, env: &Env, gates: &mut Gates) {
        gates.memory_limit = enforces_maxmemory(env);
        self.encodings.memory.maxmemory = if gates.memory_limit { env.config.maxmemory as usize } else { 0 };
    }

    #[inline]
    pub(in crate::shard) fn begin_eviction_tick(&mut self, env: &Env, gates: &mut Gates) {
        self.encodings.memory.base_bytes = if gates.memory_limit { level(env).bytes() } else { 0 };
        gates.full = self.encodings.memory.base_bytes > 0;
        if self.policy.kind.is_adaptive() {
            self.keyspace.sync_adaptive(&mut self.policy, &env.shared.memory.adaptive);
        }
    }

    #[inline]
    pub(in crate::shard) fn has_writes_without_room(&self) -> bool {
        self.eviction.waiting.any()
    }

    /// Returns the growth that one client may order without a chance to wait for eviction.
    pub(in crate::shard) fn growth_allowance(&mut self, env: &Env) -> usize {
        self.eviction.budget.allowance_bytes(env)
    }

    /// Returns what a write is expected to store beyond its request.
    pub(in crate::shard) fn expected_growth(&mut self, env: &Env, growth: Growth, args: &Args<'_>) -> usize {
        let most = match growth {
            Growth::Carried | Growth::Appended | Growth::Unknown => return 0,
            Growth::Padded(length) => length(args),
            Growth::NewValue => usize::MAX,
        };
        most.min(self.eviction.forecast.expected_bytes(env.config.maxmemory as usize, env.now.steady_ms))
    }

    pub(in crate::shard) fn take_background_eviction_time(&mut self) -> Duration {
        std::mem::take(&mut self.eviction.background_time)
    }

    /// Returns the size of the node's data when this shard last admitted a write.
    pub(in crate::shard) fn base_bytes(&self) -> usize {
        self.encodings.memory.base_bytes
    }

    pub(in crate::shard) fn bytes_of_node(&mut self, env: &Env) -> usize {
        self.eviction.budget.data_bytes(env)
    }

    /// Returns the size of the node's data, and the size that `maxmemory` allows.
    pub(super) fn bytes_and_limit(&mut self, env: &Env) -> (usize, usize) {
        (self.bytes_of_node(env), if env.config.maxmemory == 0 { usize::MAX } else { self.eviction.budget.target })
    }

    #[inline]
    fn has_garbage(&self) -> bool {
        self.upkeep.has_flushed_keys() || self.keyspace.snapshot_holds_flushed_keys()
    }

    /// Lets the adaptive policy's bookkeeping follow the number of keys, or frees it under another policy.
    pub(in crate::shard) fn maintain_eviction_policy(&mut self, env: &Env) {
        self.keyspace.report_adaptive(&mut self.policy, &env.shared.memory.adaptive);
    }
}

#[cfg(test)]
impl Data {
    pub(crate) fn is_evicting(&self) -> bool {
        self.eviction.step_at_ms.is_some()
    }

    pub(crate) fn allow_any_growth(&mut self) {
        self.encodings.memory = Default::default();
    }
}

/// Borrows a shard's data together with the state that decides whether keys may be evicted, and which ones.
pub(crate) struct Evictor<'a> {
    env: &'a Env,
    data: &'a mut Data,
    gates: &'a mut Gates,
    transactions: &'a Transactions,
    counters: &'a mut Counters,
}

impl<'a> Evictor<'a> {
    #[inline]
    pub(in crate::shard) fn new(
        env: &'a Env,
        data: &'a mut Data,
        gates: &'a mut Gates,
        transactions: &'a Transactions,
        counters: &'a mut Counters,
    ) -> Evictor<'a> {
        Evictor { env, data, gates, transactions, counters }
    }

    /// Evicts to make room for a command, or refuses it. Only called while `maxmemory` is set.
    ///
    /// The command is refused only if memory is still above the limit and no shard has anything to evict.
    #[inline]
    pub(crate) fn make_room(&mut self, id: CommandId) -> Result<(), Error> {
        self.make_room_for(self.env.commands.get(id).flags)
    }

    /// Evicts to make room for an operation with these command flags, or refuses it.
    #[inline]
    pub(crate) fn make_room_for(&mut self, flags: Flags) -> Result<(), Error> {
        self.admit(flags, Demand::default())
    }

    /// Evicts for a request, or refuses it. The request is in transit, so nothing is evicted for it in advance, but a
    /// large write is refused if the node could not keep it.
    #[inline]
    pub(crate) fn admit(&mut self, flags: Flags, demand: Demand) -> Result<(), Error> {
        if self.data.policy.kind.is_adaptive() && self.data.keyspace.is_adaptive_report_due(MAX_UNREPORTED_TIME) {
            self.data.maintain_eviction_policy(self.env);
        }
        if flags.has(Flags::DENYOOM) && self.gates.memory_limit { self.admit_write(demand) } else { Ok(()) }
    }

    fn admit_write(&mut self, demand: Demand) -> Result<(), Error> {
        if demand.bytes > LARGE_REQUEST_BYTES && !self.could_store(demand.bytes) {
            return Err(Error::OutOfMemory);
        }
        let data = self.data.eviction.budget.data_bytes(self.env);
        let granted = room::take_granted_bytes();
        // As in Redis, nothing is evicted while clients are paused.
        let has_room = data <= self.data.eviction.budget.target
            || self.gates.paused
            || self.evict_for_write(data, demand, granted);
        if !has_room && self.is_above_limit() {
            return Err(Error::OutOfMemory);
        }
        self.data.eviction.has_written = true;
        self.data.encodings.memory.base_bytes = data + self.data.eviction.budget.provisional_bytes();
        self.expect_evictable();
        Ok(())
    }

    /// Returns whether the node has the memory to run a write of `bytes`, of which the keys copy `copied_bytes`. The log
    /// and the stream each copy all of it, and nothing is evicted meanwhile.
    #[inline]
    pub(crate) fn can_copy(&self, flags: Flags, bytes: usize, copied_bytes: usize) -> bool {
        !flags.has(Flags::DENYOOM) || transit::may_allocate(copied_bytes + logged_bytes(self.data.log().is_on(), bytes))
    }

    /// Returns the same for a MULTI block.
    #[inline]
    pub(crate) fn can_copy_block(&self, flags: Flags, block: &Batch) -> bool {
        // What a short write takes beside its copies, as measured with blocks of INCR: its reply and key, its entry in
        // the log, and its lock and check-out.
        const REPLY_BYTES: usize = 64;
        const LOG_BYTES: usize = 104;
        const CHECK_OUT_BYTES: usize = 232;
        let command_bytes = REPLY_BYTES
            + if self.data.log().is_on() { LOG_BYTES } else { 0 }
            + if self.env.is_alone() { 0 } else { CHECK_OUT_BYTES };
        let stored_bytes = block.bytes();
        let logged_bytes = logged_bytes(self.data.log().is_on(), block.held_bytes());
        let work = Work {
            bytes: stored_bytes + logged_bytes,
            // Without a log, the stored copy counts: it is in transit until the block ends.
            transit_bytes: logged_bytes.max(stored_bytes),
            overhead_bytes: block.requests.len() * command_bytes,
        };
        !flags.has(Flags::DENYOOM) || transit::may_allocate_for(work)
    }

    #[cold]
    fn could_store(&mut self, bytes: usize) -> bool {
        let (data, limit) = self.data.bytes_and_limit(self.env);
        data + bytes <= limit
            || bytes < limit && self.can_shrink()
            || self.data.eviction.budget.exact_data_bytes(self.env) + bytes <= limit
    }

    /// A refusal never rests on an estimate, so this counts anew.
    fn is_above_limit(&mut self) -> bool {
        self.gates.memory_limit
            && self.data.eviction.budget.exact_data_bytes(self.env) > self.data.eviction.budget.target
    }

    /// Returns whether any shard has flushed or evictable keys.
    fn can_shrink(&mut self) -> bool {
        self.publish_evictable();
        self.data.encodings.memory.can_shrink
    }

    /// Finds out whether the node is full, and returns the size of its data. It is not full during a client pause: nothing
    /// is evicted then, writers already wait, and readers should not queue up after them.
    #[inline]
    fn update_fullness(&mut self) -> usize {
        let data = self.data.eviction.budget.data_bytes(self.env);
        let is_above = self.gates.memory_limit && data > self.data.eviction.budget.full_bytes();
        self.gates.full = is_above && !self.gates.paused && any_shard_can_shrink(self.env);
        level(self.env).update(self.gates.full, data);
        data
    }

    /// Returns whether the policy and `import-mode` allow eviction.
    pub(super) fn may_evict(&self) -> bool {
        self.data.policy.kind != PolicyKind::NoEviction && !self.env.is_in_import_mode()
    }

    /// Evicts before a write. Returns whether the data is, or soon will be, within the limit. `granted` is what the
    /// shard's previous write has stored beyond its request.
    #[inline]
    fn evict_for_write(&mut self, data: usize, demand: Demand, granted: usize) -> bool {
        let mut goal = self.data.eviction.budget.target;
        if data > self.data.eviction.budget.full_bytes() {
            self.update_fullness();
            self.data.eviction.has_evicted_while_full = true;
            let budget = &self.data.eviction.budget;
            let level = level(self.env);
            let emergency = budget.emergency_bytes(level).max(data.saturating_sub(granted));
            goal = budget.goal_bytes(level, demand);
            if demand.is_open_ended && data > emergency {
                // The write is in a bundle or has borrowed keys, or it would have waited.
                self.evict(emergency, usize::MAX, true);
            }
        }
        let has_victims = self.evict(goal, threshold!(EVICTIONS_PER_COMMAND), false) != Stop::NoVictim;
        if !(has_victims && self.data.encodings.memory.can_shrink) {
            self.publish_evictable();
        }
        has_victims || self.data.encodings.memory.can_shrink
    }

    /// If this shard has no evictable keys, publishes a count of 1 just before a command that may create a key. The
    /// guess lasts until the end of the tick. Without it, another shard could find memory filled by the new key, see
    /// nothing to evict, and refuse a write.
    fn expect_evictable(&mut self) {
        let evictable = &own_report(self.env).evictable;
        if evictable.load(Ordering::Relaxed) > 0 {
            return;
        }
        let kind = self.data.policy.kind;
        // Above the limit, a volatile policy must not publish a guessed count. Each shard would admit writes of keys
        // without a TTL because of the other shards' guesses, although nothing can be evicted.
        if self.may_evict()
            && !(kind.is_volatile()
                && self.data.eviction.budget.data_bytes(self.env) > self.data.eviction.budget.target)
        {
            evictable.store(1, Ordering::Relaxed);
            self.data.eviction.published_ms = 0;
            self.data.encodings.memory.can_shrink |= !kind.is_volatile();
        }
    }

    /// Accumulates the sampled time above `maxmemory`, and returns the length of the current period above it. The limit
    /// is node-wide, so only the first shard counts.
    pub(crate) fn sample_time_above_limit(&mut self) -> Duration {
        let earlier = self.data.eviction.above_limit.take();
        if self.env.id != 0 || !self.is_above_limit() {
            return Duration::ZERO;
        }
        let now = Instant::now();
        let (first, latest) = earlier.unwrap_or((now, now));
        self.counters.eviction_exceeded_nanos += (now - latest).as_nanos() as u64;
        self.data.eviction.above_limit = Some((first, now));
        now - first
    }

    /// Frees up to `max_keys` keys while the data exceeds `goal`. In an emergency, other shards' reports do not count.
    fn evict(&mut self, goal: usize, max_keys: usize, is_emergency: bool) -> Stop {
        let mut keys = 0;
        let mut freed = 0;
        let stop = loop {
            if self.data.eviction.budget.data_bytes(self.env) <= goal {
                break Stop::WithinLimit;
            } else if keys >= max_keys {
                break Stop::StepDone;
            }
            let has_garbage = self.data.has_garbage();
            match if has_garbage { self.free_garbage() } else { self.evict_one(is_emergency) } {
                Ok(bytes) => freed += bytes,
                Err(stop) => break stop,
            }
            keys += if has_garbage { GARBAGE_KEYS_PER_LOOK } else { 1 };
            // Other shards must not evict for the same excess.
            memory::settle();
        };
        level(self.env).note_freed(freed);
        stop
    }

    /// Frees some flushed keys, and returns their bytes. Those that a snapshot still needs move into its queue.
    #[cold]
    fn free_garbage(&mut self) -> Result<usize, Stop> {
        rare_path!("flushed keys make room");
        let before = memory::thread_data_bytes();
        if self.data.upkeep.has_flushed_keys() {
            self.data.upkeep.free_some(GARBAGE_KEYS_PER_LOOK, self.counters);
        } else if self.data.snapshot_holds_writers() || self.data.keyspace.snapshot_awaits_tier() {
            return Err(self.stop_without_victim());
        } else {
            self.data.keyspace.snapshot_some(1);
        }
        Ok(usize::try_from(before - memory::thread_data_bytes()).unwrap_or(0))
    }

    /// Evicts a key, and returns its bytes.
    #[inline]
    fn evict_one(&mut self, is_emergency: bool) -> Result<usize, Stop> {
        if let Some(tier) = crate::tier::get() {
            if self.data.tier_makes_room(self.env) {
                return Err(Stop::OthersFirst);
            }
            self.aim_at_memory(tier);
        }
        if !self.can_evict_now() {
            return Err(self.stop_without_victim());
        }
        let turn = if is_emergency { Turn::default() } else { self.turn() };
        if turn.awaits_garbage {
            return Err(Stop::OthersFirst);
        }
        match self.evict_in_turn(Resource::Memory, &turn) {
            Err(Stop::NoVictim) => Err(self.stop_without_victim()),
            outcome => outcome,
        }
    }

    #[inline]
    fn can_evict_now(&self) -> bool {
        // Each victim may add to the snapshot's queue.
        self.may_evict() && !self.gates.is_data_frozen(self.transactions) && !self.data.snapshot_holds_writers()
    }

    /// Evicts a key if the other shards have none that should go first, and returns its bytes.
    #[inline(always)]
    fn evict_in_turn(&mut self, resource: Resource, turn: &Turn) -> Result<usize, Stop> {
        let env = self.env;
        for samples in 0..=MAX_SAMPLING_ROUNDS {
            let Data { keyspace, policy, importing, .. } = &mut *self.data;
            let is_evictable = |hash| is_evictable(self.transactions, importing, hash);
            if let Some(victim) =
                keyspace.evict_sampled(policy, policy.scoring_ms(env.now), turn.min_score, &is_evictable)
            {
                return Ok(victim.bytes);
            }
            let report = resource.report(env, env.id);
            if samples > 0 && matches!(report.coldness(), Coldness::Cutoff(cutoff) if cutoff < turn.min_score) {
                report.sit_out(turn);
                return Err(Stop::OthersFirst);
            }
            if !turn.may_sample(report, env.now.steady_ms) {
                return Err(Stop::OthersFirst);
            }
            if samples == MAX_SAMPLING_ROUNDS || self.sample(resource, turn).is_none() {
                break;
            }
        }
        Err(Stop::NoVictim)
    }

    /// Samples this shard's keys, and publishes and returns the cutoff.
    fn sample(&mut self, resource: Resource, turn: &Turn) -> Option<u64> {
        let Data { keyspace, policy, importing, .. } = &mut *self.data;
        let is_evictable = |hash| is_evictable(self.transactions, importing, hash);
        let sample = keyspace.sample_victims(policy, policy.scoring_ms(self.env.now), &is_evictable)?;
        resource.report(self.env, self.env.id).note_sample(sample, turn, self.env.now.steady_ms);
        self.data.eviction.has_sampled |= resource == Resource::Memory;
        Some(sample.cutoff)
    }

    /// Lets the other shards evict without regard to this one, for as long as its steps find no victim. A lock on
    /// the whole shard does not count.
    #[cold]
    fn stop_without_victim(&mut self) -> Stop {
        self.publish_evictable();
        let is_blocked = own_report(self.env).can_shrink();
        if !self.transactions.lock_table().is_shard_held() {
            own_report(self.env).set_coldness(if is_blocked { Coldness::Blocked } else { Coldness::Unknown });
        }
        if is_blocked {
            self.start_evicting();
        }
        Stop::NoVictim
    }

    /// Reading the other shards' reports costs a cache miss each, so a turn lasts for a millisecond unless the shard grows.
    #[inline]
    fn turn(&mut self) -> Turn {
        let now_ms = self.env.now.steady_ms;
        let own = memory::thread_data_bytes();
        match self.data.eviction.turn {
            Some((turn, then_ms, own_then)) if then_ms == now_ms && own - own_then < RECOUNT_BYTES as i64 => turn,
            Some(_) | None => {
                let turn = reports(self.env, self.data, Resource::Memory).turn();
                self.data.eviction.turn.insert((turn, now_ms, own)).0
            }
        }
    }

    /// Adapts to a new configuration. Scores of different policies cannot be compared.
    pub(crate) fn on_reconfigured(&mut self, previous: &Config) {
        let previous = policy(previous);
        if previous.kind != self.data.policy.kind {
            if self.data.policy.kind.is_adaptive() && !previous.kind.is_adaptive() {
                self.env.shared.memory.adaptive.take_over_from(&previous, self.env.now.steady_ms);
            }
            for resource in [Resource::Memory, Resource::File] {
                resource.report(self.env, self.env.id).set_coldness(Coldness::Unknown);
            }
            self.data.maintain_eviction_policy(self.env);
        }
        if self.gates.memory_limit {
            self.publish_evictable();
        }
        self.enforce_maxmemory();
    }

    /// Publishes the keys that a slot move has brought. Otherwise their former owner could find no evictable key on any
    /// shard, and refuse a write.
    pub(in crate::shard) fn on_keys_moved_in(&mut self) {
        if self.gates.memory_limit {
            self.publish_evictable();
        }
    }

    fn publish_key_count(&self) {
        let keys = if self.may_evict() { self.data.keyspace.evictable(self.data.policy.kind.is_volatile()) } else { 0 };
        own_report(self.env).evictable.store(keys, Ordering::Relaxed);
    }

    /// Publishes what this shard can free.
    fn publish_evictable(&mut self) {
        self.data.eviction.published_ms = self.env.now.steady_ms;
        self.publish_key_count();
        own_report(self.env).set_garbage(self.data.has_garbage());
        self.data.encodings.memory.can_shrink = any_shard_can_shrink(self.env);
    }
}

/// Returns whether a key may be evicted. A locked key may not, because a MULTI block that wrote it is not logged yet.
/// A request that waits for the whole shard does not count, for it may wait for a block that waits for eviction.
#[inline]
pub(super) fn is_evictable(transactions: &Transactions, importing: &Importing, hash: KeyHash) -> bool {
    transactions.lock_table().is_unclaimed(lock_key(hash)) && !importing.contains(hash.slot)
}

#[inline]
fn own_report(env: &Env) -> &Report {
    &env.shared.of(env.id).eviction
}

fn reports<'a>(env: &'a Env, data: &'a Data, resource: Resource) -> Reports<'a, impl Fn(usize) -> &'a Report> {
    let of = move |shard: usize| resource.report(env, shard);
    Reports {
        of,
        shards: env.shards(),
        own: env.id,
        policy: &data.policy,
        now: env.now,
        locked_ms: data.eviction.locked_ms,
    }
}

#[inline]
fn level(env: &Env) -> &Level {
    &env.shared.memory.level
}

/// Returns whether this shard enforces `maxmemory`. A replica normally leaves that to its primary, and the node's
/// own files are loaded in full.
pub(crate) fn enforces_maxmemory(env: &Env) -> bool {
    env.config.maxmemory > 0
        && match env.role {
            Role::Primary => true,
            Role::Replica { .. } => !env.config.ignores_maxmemory_as_replica(),
            Role::Restoring => false,
        }
}

fn has_spillers() -> bool {
    crate::tier::get().is_some_and(|tier| tier.has_spillers())
}

fn any_shard_can_shrink(env: &Env) -> bool {
    own_report(env).can_shrink()
        || has_spillers()
        || (0..env.shards()).any(|shard| env.shared.of(shard).eviction.can_shrink())
}

impl Shard {
    /// Returns an [`Evictor`] that borrows the parts of the shard needed for eviction.
    #[inline]
    pub(in crate::shard) fn evictor(&mut self) -> Evictor<'_> {
        let Shard { env, data, gates, transactions, metrics, .. } = self;
        Evictor::new(env, data, gates, transactions, &mut metrics.stats.counters)
    }
}
