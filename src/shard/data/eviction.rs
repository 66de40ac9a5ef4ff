//! Eviction: enforces `maxmemory` as one budget for the whole node, replies OOM when there is no room, and applies
//! `replica-ignore-maxmemory`. `keyspace/eviction/` picks the keys by `maxmemory-policy`.
//!
//! Before each command, a shard compares the node's data with the limit. Above it, the shard evicts a bounded
//! number of its own keys if they are among the node's coldest (see [`coldness`](super::coldness)). If memory is still
//! above the limit at the end of the tick, it asks the shards that have colder keys.
//!
//! Invariants
//! - Memory exceeds the limit by at most [`OVERSHOOT_BYTES`] plus the work in flight when that was detected: large
//!   arguments, remote commands worth another `OVERSHOOT_BYTES` and, per shard, [`RECOUNT_BYTES`] and two commands.
//!   Sequenced writes that have been gathered run too, each with its own evictions.
//! - Beyond that, commands that may allocate wait until memory drops, or are refused if nothing is evictable.
//! - An excess that lasts is found by the next housekeeping, even if no command arrives.

use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::Data;
use super::coldness::{Coldness, Need, Report, Reports, Turn};
use super::importing::Importing;
use crate::base::swarm::{rare_path, threshold};
use crate::base::{memory, transit};
use crate::commands::lookup::CommandId;
use crate::commands::{Error, Flags};
use crate::config::{Config, MaxmemoryPolicy};
use crate::keyspace::{KeyHash, MAX_SAMPLING_ROUNDS, Policy, PolicyKind};
use crate::observe::stats::Counters;
use crate::runtime::{Core, SocketId};
use crate::session::client::{Client, PauseReason};
use crate::shard::clients::pauses::Pauses;
use crate::shard::limits::{
    EVICTABLE_PUBLISH_MS, EVICTIONS_PER_COMMAND, EVICTIONS_PER_TURN, OVERSHOOT_BYTES, RECOUNT_BYTES,
};
use crate::shard::pipeline::admission::Gates;
use crate::shard::role::Role;
use crate::shard::transactions::Transactions;
use crate::shard::{Env, Message, Notice, Shard, ShardIo};
use crate::transaction::checkout::lock_key;
use crate::transaction::locks::Mode;
use crate::types::lazy_free;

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

/// How long a shard with nothing to evict waits for other shards before it checks again.
const OTHER_SHARDS_POLL: Duration = Duration::from_millis(1);

/// Memory above the limit at which all cold shards are asked to evict, and not only the one whose turn it is.
const ALL_SHARDS_EXCESS_BYTES: i64 = OVERSHOOT_BYTES as i64 / 4;
/// Units by which a shard may advance the adaptive policy's time within a tick before it reports that to the node.
const MAX_UNREPORTED_TIME: usize = 4;

/// A smaller request is admitted while the data is within the limit, whatever it adds.
const LARGE_REQUEST_BYTES: usize = 64 << 10;

/// Why a shard stopped evicting.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stop {
    WithinLimit,
    /// It has evicted as many keys as one step may.
    StepDone,
    /// Other shards have colder keys, or it is their turn.
    OthersFirst,
    /// It has no key that it can evict now.
    NoVictim,
}

/// The work that remains after one bounded step of background eviction.
enum RemainingEviction {
    Nothing,
    /// This shard has more to evict.
    More,
    /// Other shards must evict, or the data is locked or frozen.
    Others,
}

/// Evicts in small steps, yielding between them, until memory is within the limit and no client waits for memory.
async fn evict_in_turns(core: Rc<Core<Shard>>) {
    loop {
        match core.with(|shard, io| shard.evict_turn(io)) {
            RemainingEviction::Nothing => return,
            RemainingEviction::More => core.tasks.turn().await,
            RemainingEviction::Others => core.tasks.sleep(OTHER_SHARDS_POLL).await,
        }
    }
}

/// State of background eviction.
#[derive(Default)]
pub(crate) struct Eviction {
    /// Whether the background eviction task is running.
    is_on: bool,
    /// Whether a command in this tick found memory above the limit.
    is_wanted: bool,
    /// Whether this shard's last attempt to evict left memory above the limit.
    has_stopped_short: bool,
    /// When this shard last published its count of evictable keys (`Report::evictable`). 0 while the published count
    /// is only a guess.
    published_ms: u64,
    /// This thread's lowest memory use since it found the node's memory full.
    lowest_bytes_while_full: i64,
    /// Clients waiting for eviction. The task runs while there are any.
    waiting: Vec<SocketId>,
    /// Times of the first and the latest consecutive samples that found memory above the limit.
    above_limit: Option<(Instant, Instant)>,
    estimate: Estimate,
}

/// What a shard knows about the node between two looks at the other shards' counters. A look costs a cache miss per
/// busy shard, so it happens once per tick, and again whenever this thread's memory use changes by [`RECOUNT_BYTES`].
#[derive(Default)]
struct Estimate {
    /// The bytes above the limit at the last look, and this thread's memory use then.
    counted: Option<(i64, i64)>,
    turn: Option<Turn>,
}

impl Estimate {
    #[inline]
    fn is_above_limit(&mut self, env: &Env) -> bool {
        let own = memory::thread_data_bytes();
        match self.counted {
            // An object that awaits lazy freeing counts as free, which this thread's counter does not show.
            Some((excess, own_then)) if own.abs_diff(own_then) < RECOUNT_BYTES && lazy_free::is_empty() => {
                excess + (own - own_then) > 0
            }
            Some(_) | None => self.recount(env) > 0,
        }
    }

    /// Returns the exact bytes above the limit.
    fn recount(&mut self, env: &Env) -> i64 {
        let excess = excess_bytes(env);
        *self = Self { counted: Some((excess, memory::thread_data_bytes())), turn: None };
        excess
    }
}

impl Data {
    /// Applies the eviction settings of a new configuration.
    pub(super) fn configure_eviction(&mut self, config: &Config) {
        self.policy = Policy { time: self.policy.time, ..policy(config) };
        self.eviction.estimate = Estimate::default();
    }

    /// Drops what the previous tick knew about the other shards.
    #[inline]
    pub(in crate::shard) fn begin_eviction_tick(&mut self, env: &Env) {
        self.eviction.estimate = Estimate::default();
        if self.policy.kind.is_adaptive() {
            self.keyspace.sync_adaptive(&mut self.policy, &env.shared.memory.adaptive);
        }
    }

    /// Lets the adaptive policy's bookkeeping follow the number of keys, or frees it under another policy.
    pub(in crate::shard) fn maintain_eviction_policy(&mut self, env: &Env) {
        self.keyspace.report_adaptive(&mut self.policy, &env.shared.memory.adaptive);
    }
}

#[cfg(test)]
impl Data {
    pub(crate) fn is_evicting(&self) -> bool {
        self.eviction.is_on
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
    pauses: &'a Pauses,
    counters: &'a mut Counters,
}

impl Evictor<'_> {
    /// Evicts to make room for a command, or refuses it. Only called while `maxmemory` is set.
    ///
    /// The command is refused only if memory is still above the limit and no shard has anything to evict.
    #[inline]
    pub(crate) fn make_room(&mut self, id: CommandId) -> Result<(), Error> {
        self.make_room_for(self.env.commands.get(id).flags)
    }

    /// Evicts to make room for an operation with these command flags, or refuses it.
    pub(crate) fn make_room_for(&mut self, flags: Flags) -> Result<(), Error> {
        if self.data.policy.kind.is_adaptive() && self.data.keyspace.is_adaptive_report_due(MAX_UNREPORTED_TIME) {
            self.data.maintain_eviction_policy(self.env);
        }
        // As in Redis, nothing is evicted while clients are paused.
        let has_room = !self.gates.memory_limit
            || !self.data.eviction.estimate.is_above_limit(self.env)
            || self.gates.paused
            || self.evict_for_command();
        match flags.has(Flags::DENYOOM) {
            // A refusal never rests on an estimate.
            true if !has_room && self.data.eviction.estimate.recount(self.env) > 0 => return Err(Error::OutOfMemory),
            true => self.expect_evictable(),
            false => {}
        }
        Ok(())
    }

    /// Evicts for a request of `bytes`, or refuses it. The request is in transit, so nothing is evicted for it in advance,
    /// but a large write is refused if the node could not keep it.
    #[inline]
    pub(crate) fn admit(&mut self, flags: Flags, bytes: usize) -> Result<(), Error> {
        if bytes > LARGE_REQUEST_BYTES && flags.has(Flags::DENYOOM) && !self.could_store(bytes) {
            return Err(Error::OutOfMemory);
        }
        self.make_room_for(flags)
    }

    /// Returns whether the node has the memory to run a write of `bytes`, of which the keys copy `copied_bytes`. The log
    /// and the stream each copy all of it, and nothing is evicted meanwhile.
    #[inline]
    pub(crate) fn can_copy(&self, flags: Flags, bytes: usize, copied_bytes: usize) -> bool {
        let logged_bytes = if self.data.log().is_on() { 2 * bytes } else { 0 };
        !flags.has(Flags::DENYOOM) || transit::may_allocate(copied_bytes + logged_bytes)
    }

    #[cold]
    fn could_store(&mut self, bytes: usize) -> bool {
        if excess_bytes(self.env) + bytes as i64 <= 0 {
            return true;
        }
        self.publish_evictable();
        (bytes as u64) < self.env.config.maxmemory && self.may_evict() && can_shrink(self.env)
    }

    /// Returns whether the policy and `import-mode` allow eviction.
    fn may_evict(&self) -> bool {
        self.data.policy.kind != PolicyKind::NoEviction && !self.env.is_in_import_mode()
    }

    /// Evicts before a command. Returns whether memory is, or soon will be, within the limit.
    fn evict_for_command(&mut self) -> bool {
        if !self.may_evict() {
            return false;
        }
        self.data.eviction.is_wanted = true;
        let stop = self.evict(threshold!(EVICTIONS_PER_COMMAND));
        self.data.eviction.has_stopped_short = stop != Stop::WithinLimit;
        match stop {
            Stop::WithinLimit => return true,
            Stop::OthersFirst => {
                let is_full = |(excess, _)| excess > OVERSHOOT_BYTES as i64;
                if !self.data.eviction.estimate.counted.is_none_or(is_full) {
                    return true;
                }
            }
            Stop::StepDone | Stop::NoVictim => {}
        }
        self.publish_evictable();
        if !can_shrink(self.env) {
            return false;
        }
        // The rest is evicted in the background, and later commands may have to wait for that.
        if !std::mem::replace(&mut self.gates.full, true) {
            self.data.eviction.lowest_bytes_while_full = memory::thread_data_bytes();
        }
        self.start_evicting();
        true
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
        if self.may_evict() && !(kind.is_volatile() && is_above_limit(self.env, *self.gates)) {
            evictable.store(1, Ordering::Relaxed);
            self.data.eviction.published_ms = 0;
        }
    }

    /// Parks the client and returns true if its command must wait for eviction. The command is then retried later. Only
    /// called while `Gates::full` is set, that is, after memory was found above the limit.
    #[cold]
    pub(crate) fn waits_for_memory(&mut self, client: &mut Client) -> bool {
        rare_path!("a client meets full memory");
        if !is_memory_full(self.env, self.gates) {
            return false;
        }
        self.start_evicting();
        if self.data.eviction.is_on {
            client.paused_by.add(PauseReason::MEMORY);
            self.data.eviction.waiting.push(client.socket);
        }
        self.data.eviction.is_on
    }

    /// Returns whether the next command from another shard must wait for eviction, because such commands have allocated
    /// this shard's share of [`OVERSHOOT_BYTES`] since it found memory full.
    #[cold]
    pub(crate) fn must_delay_remote_command(&mut self, next: CommandId) -> bool {
        rare_path!("a batch meets full memory");
        let (own, lowest) = (memory::thread_data_bytes(), &mut self.data.eviction.lowest_bytes_while_full);
        // Evictions earn this shard no allowance, because other shards may have used that room already.
        *lowest = own.min(*lowest);
        let waits = own - *lowest > (OVERSHOOT_BYTES / self.env.shards()) as i64
            && self.env.commands.get(next).flags.has(Flags::DENYOOM)
            && is_memory_full(self.env, self.gates);
        if waits {
            self.start_evicting();
        }
        waits && self.data.eviction.is_on
    }

    /// Accumulates the sampled time above `maxmemory`, and returns the length of the current period above it. The limit
    /// is node-wide, so only the first shard counts.
    pub(crate) fn sample_time_above_limit(&mut self) -> Duration {
        let earlier = self.data.eviction.above_limit.take();
        if self.env.id != 0 || !is_above_limit(self.env, *self.gates) {
            return Duration::ZERO;
        }
        let now = Instant::now();
        let (first, latest) = earlier.unwrap_or((now, now));
        self.counters.eviction_exceeded_nanos += (now - latest).as_nanos() as u64;
        self.data.eviction.above_limit = Some((first, now));
        now - first
    }

    /// Evicts up to `max_keys` keys while memory is above the limit.
    fn evict(&mut self, max_keys: usize) -> Stop {
        let (env, mut evicted, mut samples) = (self.env, 0, 0);
        if self.pauses.is_data_frozen(self.transactions) || env.is_in_import_mode() {
            return self.stop_without_victim();
        }
        while self.data.eviction.estimate.is_above_limit(env) {
            if evicted == max_keys {
                return Stop::StepDone;
            }
            // Each victim may add to the snapshot's queue.
            if self.data.snapshot_holds_writers() {
                return self.stop_without_victim();
            }
            let turn = self.turn();
            let Data { keyspace, policy, importing, .. } = &mut *self.data;
            let is_evictable = |hash| is_evictable(self.transactions, importing, hash);
            if keyspace.evict_sampled(policy, policy.scoring_ms(env.now), turn.min_score, &is_evictable).is_some() {
                (evicted, samples) = (evicted + 1, 0);
                continue;
            }
            let report = own_report(env);
            if samples > 0 && matches!(report.coldness(), Coldness::Cutoff(cutoff) if cutoff < turn.min_score) {
                report.sit_out(&turn);
                return Stop::OthersFirst;
            }
            if !turn.may_sample(report, env.now.steady_ms) {
                return Stop::OthersFirst;
            }
            if samples == MAX_SAMPLING_ROUNDS || self.sample(&turn).is_none() {
                return self.stop_without_victim();
            }
            samples += 1;
        }
        Stop::WithinLimit
    }

    /// Samples this shard's keys, and publishes and returns the cutoff.
    fn sample(&mut self, turn: &Turn) -> Option<u64> {
        let Data { keyspace, policy, importing, .. } = &mut *self.data;
        let is_evictable = |hash| is_evictable(self.transactions, importing, hash);
        let sample = keyspace.sample_victims(policy, policy.scoring_ms(self.env.now), &is_evictable)?;
        own_report(self.env).note_sample(sample, turn, self.env.now.steady_ms);
        Some(sample.cutoff)
    }

    /// Lets the other shards evict without regard to this one, for as long as its background task finds no victim.
    #[cold]
    fn stop_without_victim(&mut self) -> Stop {
        self.publish_evictable();
        let is_blocked = own_report(self.env).evictable.load(Ordering::Relaxed) > 0;
        own_report(self.env).set_coldness(if is_blocked { Coldness::Blocked } else { Coldness::Unknown });
        if is_blocked {
            self.start_evicting();
        }
        Stop::NoVictim
    }

    #[inline]
    fn turn(&mut self) -> Turn {
        *self.data.eviction.estimate.turn.get_or_insert_with(|| reports(self.env, &self.data.policy).turn())
    }

    /// Samples keys without evicting any, so that the other shards learn how cold this one is by now.
    fn renew_report(&mut self) {
        let turn = self.turn();
        match self.sample(&turn) {
            Some(cutoff) if cutoff < turn.min_score => own_report(self.env).sit_out(&turn),
            Some(_) => {}
            None => _ = self.stop_without_victim(),
        }
    }

    /// Adapts to a new configuration. Scores of different policies cannot be compared.
    pub(crate) fn on_reconfigured(&mut self, previous: &Config) {
        let previous = policy(previous);
        if previous.kind != self.data.policy.kind {
            if self.data.policy.kind.is_adaptive() && !previous.kind.is_adaptive() {
                self.env.shared.memory.adaptive.take_over_from(&previous, self.env.now.steady_ms);
            }
            own_report(self.env).set_coldness(Coldness::Unknown);
            self.data.maintain_eviction_policy(self.env);
        }
        if self.gates.memory_limit {
            self.publish_evictable();
        }
        self.enforce_maxmemory();
    }

    /// Starts background eviction if memory is above the limit, even if no client sends a command.
    pub(crate) fn enforce_maxmemory(&mut self) {
        self.sample_time_above_limit();
        if self.must_evict() {
            self.start_evicting();
        }
    }

    /// Starts background eviction from housekeeping, for an excess that no command has noticed.
    ///
    /// Eviction ends as soon as a shard finds memory within the limit, and that finding may not last: a value that was
    /// just stored counts as in transit until its request is freed. Memory also grows without commands on keys.
    pub(crate) fn recheck_maxmemory(&mut self) {
        // During a pause the task could only poll. The end of the pause starts it.
        if !self.gates.paused && self.must_evict() {
            self.start_evicting();
        }
    }

    fn must_evict(&self) -> bool {
        self.may_evict() && is_above_limit(self.env, *self.gates)
    }

    fn start_evicting(&mut self) {
        if self.data.eviction.is_on {
            return;
        }
        if let Some((core, tasks)) = self.env.executor() {
            self.data.eviction.is_on = true;
            tasks.spawn(evict_in_turns(core));
        }
    }

    /// Publishes this shard's number of evictable keys plus objects awaiting lazy freeing.
    fn publish_evictable(&mut self) {
        self.data.eviction.published_ms = self.env.now.steady_ms;
        let keys = if self.may_evict() { self.data.keyspace.evictable(self.data.policy.kind.is_volatile()) } else { 0 };
        own_report(self.env).evictable.store(keys + self.data.upkeep.pending_frees(), Ordering::Relaxed);
    }

    /// Publishes this shard's evictable count and, if memory was above the limit, asks other shards to evict. Runs at
    /// the end of each tick while `maxmemory` is set.
    pub(crate) fn share_eviction(&mut self, io: &mut ShardIo) {
        let wanted = std::mem::take(&mut self.data.eviction.is_wanted);
        if wanted || self.env.now.steady_ms.abs_diff(self.data.eviction.published_ms) >= EVICTABLE_PUBLISH_MS {
            self.publish_evictable();
            self.sample_time_above_limit();
        }
        if wanted {
            self.ask_other_shards(io);
        }
        self.data.eviction.estimate = Estimate::default();
    }

    /// Asks other shards to evict if this one has left that to them, and to renew outdated reports.
    fn ask_other_shards(&mut self, io: &mut ShardIo) {
        let env = self.env;
        let owes = std::mem::take(&mut self.data.eviction.has_stopped_short);
        if env.shards() == 1 {
            return;
        }
        let need = match if owes { excess_bytes(env) } else { 0 } {
            ..=0 => Need::Reports,
            1..ALL_SHARDS_EXCESS_BYTES => Need::OneShard,
            ALL_SHARDS_EXCESS_BYTES.. => Need::AllShards,
        };
        reports(env, &self.data.policy).for_each_to_ask(need, |shard| {
            if env.shared.of(shard).eviction.ask(env.now.steady_ms) {
                io.post(shard, Message::Notice(Box::new(Notice::Evict)));
            }
        });
    }

    /// Decides whether background eviction continues after a step that ended with `stop`.
    fn end_turn(&mut self, stop: Stop) -> RemainingEviction {
        let report = own_report(self.env);
        let is_blocked = stop == Stop::NoVictim
            && (report.coldness() == Coldness::Blocked
                || self.gates.locks
                || self.pauses.is_data_frozen(self.transactions));
        self.data.eviction.is_on = self.gates.full || stop == Stop::StepDone || is_blocked;
        if !is_blocked && report.coldness() == Coldness::Blocked {
            report.set_coldness(Coldness::Unknown);
        }
        match self.data.eviction.is_on {
            false => RemainingEviction::Nothing,
            true if stop == Stop::StepDone => RemainingEviction::More,
            true => RemainingEviction::Others,
        }
    }
}

/// Returns whether a key may be evicted. A locked key may not, because a MULTI block that wrote it is not logged yet.
#[inline]
fn is_evictable(transactions: &Transactions, importing: &Importing, hash: KeyHash) -> bool {
    transactions.lock_table().is_free(lock_key(hash), Mode::Exclusive) && !importing.contains(hash.slot)
}

#[inline]
fn own_report(env: &Env) -> &Report {
    &env.shared.of(env.id).eviction
}

fn reports<'a>(env: &'a Env, policy: &'a Policy) -> Reports<'a, impl Fn(usize) -> &'a Report> {
    let of = |shard: usize| &env.shared.of(shard).eviction;
    Reports { of, shards: env.shards(), own: env.id, policy, now: env.now }
}

/// Returns whether memory is so far above the limit that allocating commands must wait for eviction. False during a
/// client pause: nothing is evicted then, writers already wait, and readers should not queue up after them.
pub(crate) fn is_memory_full(env: &Env, gates: &mut Gates) -> bool {
    if gates.full {
        let limit = env.config.maxmemory as usize;
        let is_above = gates.memory_limit && memory::data_bytes() > limit.saturating_add(OVERSHOOT_BYTES);
        gates.full = is_above && !gates.paused && can_shrink(env);
    }
    gates.full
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

/// Returns the bytes above the limit, which are negative below it. Memory awaiting lazy freeing counts as free.
fn excess_bytes(env: &Env) -> i64 {
    let limit = env.config.maxmemory.min(1 << 62) as i64;
    memory::data_bytes().saturating_sub(lazy_free::all_bytes()) as i64 - limit
}

/// Returns whether eviction is needed.
fn is_above_limit(env: &Env, gates: Gates) -> bool {
    gates.memory_limit && excess_bytes(env) > 0
}

/// Returns whether any shard has an evictable key or pending lazy frees.
fn can_shrink(env: &Env) -> bool {
    (0..env.shards()).any(|shard| env.shared.of(shard).eviction.evictable.load(Ordering::Relaxed) > 0)
}

impl Shard {
    /// Returns an [`Evictor`] that borrows the parts of the shard needed for eviction.
    #[inline]
    pub(in crate::shard) fn evictor(&mut self) -> Evictor<'_> {
        Evictor {
            env: &self.env,
            data: &mut self.data,
            gates: &mut self.gates,
            transactions: &self.transactions,
            pauses: &self.pauses,
            counters: &mut self.metrics.stats.counters,
        }
    }

    /// Acts on another shard's request: evicts if memory is above the limit, and otherwise renews this shard's report.
    pub(in crate::shard) fn on_eviction_request(&mut self, io: &mut ShardIo) {
        rare_path!("a shard evicts for another");
        own_report(&self.env).note_request_received();
        if !self.gates.memory_limit {
            return;
        }
        match self.evict_step(io) {
            None => self.evictor().renew_report(),
            Some(Stop::StepDone) => self.evictor().start_evicting(),
            Some(Stop::WithinLimit | Stop::OthersFirst | Stop::NoVictim) => {}
        }
    }

    /// Evicts a bounded number of keys outside a command. Returns `None` if there was no need.
    fn evict_step(&mut self, io: &mut ShardIo) -> Option<Stop> {
        self.data.eviction.estimate = Estimate::default();
        let stop = self.evictor().must_evict().then(|| self.evictor().evict(EVICTIONS_PER_TURN));
        self.evictor().publish_evictable();
        if stop.is_some() {
            if !self.data.keyspace.changes.is_empty() {
                // No command is running, so the changes are attributed to no client.
                self.process_key_changes(io, None);
            }
            self.data.eviction.has_stopped_short = stop != Some(Stop::WithinLimit);
            self.evictor().ask_other_shards(io);
        }
        stop
    }

    /// Runs one bounded step of background eviction.
    fn evict_turn(&mut self, io: &mut ShardIo) -> RemainingEviction {
        let stop = self.evict_step(io).unwrap_or(Stop::WithinLimit);
        if !is_memory_full(&self.env, &mut self.gates) {
            for socket in std::mem::take(&mut self.data.eviction.waiting) {
                self.clients.resume_socket(&self.env.commands, socket, PauseReason::MEMORY);
            }
            io.tick_again();
        }
        self.evictor().end_turn(stop)
    }
}
