//! Eviction: enforces `maxmemory` as one budget for the whole node, replies OOM when there is no room, and applies
//! `replica-ignore-maxmemory`. `keyspace/eviction/mod.rs` picks the keys by `maxmemory-policy`.
//!
//! Before each command, a shard compares the process's exact memory use with the limit. Above it, the shard evicts a
//! bounded number of its own keys, and asks fuller shards to do their share so that a skewed keyspace is not evicted
//! too early. Any remaining excess is evicted in the background on every shard.
//!
//! Invariants
//! - Memory exceeds the limit by at most [`OVERSHOOT_BYTES`] plus the work in flight when that was detected: received
//!   input and, per shard, one command and remote commands worth another `OVERSHOOT_BYTES`.
//! - Beyond that, commands that may allocate wait until memory drops, or are refused if nothing is evictable.

use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::Data;
use crate::base::memory;
use crate::commands::lookup::CommandId;
use crate::commands::{Error, Flags};
use crate::config::{Config, MaxmemoryPolicy};
use crate::keyspace::{Policy, PolicyKind};
use crate::observe::stats::Counters;
use crate::runtime::{Core, SocketId};
use crate::session::client::{Client, PauseReason};
use crate::shard::clients::pauses::Pauses;
use crate::shard::limits::{EVICTABLE_PUBLISH_MS, EVICTIONS_PER_COMMAND, EVICTIONS_PER_TURN, OVERSHOOT_BYTES};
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
    };
    Policy {
        kind,
        samples: config.maxmemory_samples as usize,
        lfu_log_factor: config.lfu_log_factor,
        lfu_decay_time: config.lfu_decay_time,
        touches: true,
    }
}

/// How long a shard with nothing to evict waits for other shards before it checks again.
const OTHER_SHARDS_POLL: Duration = Duration::from_millis(1);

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
    /// When this shard last published its count of evictable keys (`PerShard::evictable`). 0 while the published count
    /// is only a guess.
    published_ms: u64,
    /// This thread's memory use when it found the node's memory full.
    bytes_when_full: i64,
    /// Clients waiting for eviction. The task runs while there are any.
    waiting: Vec<SocketId>,
    /// Times of the first and the latest consecutive samples that found memory above the limit.
    above_limit: Option<(Instant, Instant)>,
}

#[cfg(test)]
impl Data {
    pub(crate) fn is_evicting(&self) -> bool {
        self.eviction.is_on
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
    /// The shard evicts its own keys, and asks fuller shards to do the same in their next tick. The command is refused
    /// only if memory is still above the limit and no shard has anything to evict.
    #[inline]
    pub(crate) fn make_room(&mut self, id: CommandId) -> Result<(), Error> {
        self.make_room_for(self.env.commands.get(id).flags)
    }

    /// Evicts to make room for an operation with these command flags, or refuses it.
    pub(crate) fn make_room_for(&mut self, flags: Flags) -> Result<(), Error> {
        // As in Redis, nothing is evicted while clients are paused.
        let has_room = !is_above_limit(self.env, *self.gates) || self.gates.paused || self.evict_for_command();
        match flags.has(Flags::DENYOOM) {
            true if !has_room => return Err(Error::OutOfMemory),
            true => self.expect_evictable(),
            false => {}
        }
        Ok(())
    }

    /// Evicts before a command. Returns whether memory is, or soon will be, within the limit.
    fn evict_for_command(&mut self) -> bool {
        if self.data.policy.kind == PolicyKind::NoEviction {
            return false;
        }
        self.data.eviction.is_wanted = true;
        self.evict(EVICTIONS_PER_COMMAND);
        if !is_above_limit(self.env, *self.gates) {
            return true;
        }
        self.publish_evictable();
        if !can_shrink(self.env) {
            return false;
        }
        // The rest is evicted in the background, and later commands may have to wait for that.
        if !std::mem::replace(&mut self.gates.full, true) {
            self.data.eviction.bytes_when_full = memory::thread_bytes();
        }
        self.start_evicting();
        true
    }

    /// If this shard has no evictable keys, publishes a count of 1 just before a command that may create a key. The
    /// guess lasts until the end of the tick. Without it, another shard could find memory filled by the new key, see
    /// nothing to evict, and refuse a write.
    fn expect_evictable(&mut self) {
        let evictable = &self.env.shared.of(self.env.id).evictable;
        if evictable.load(Ordering::Relaxed) > 0 {
            return;
        }
        let kind = self.data.policy.kind;
        // Above the limit, a volatile policy must not publish a guessed count. Each shard would admit writes of keys
        // without a TTL because of the other shards' guesses, although nothing can be evicted.
        if kind != PolicyKind::NoEviction && !(kind.is_volatile() && is_above_limit(self.env, *self.gates)) {
            evictable.store(1, Ordering::Relaxed);
            self.data.eviction.published_ms = 0;
        }
    }

    /// Parks the client and returns true if its command must wait for eviction. The command is then retried later. Only
    /// called while `Gates::full` is set, that is, after memory was found above the limit.
    #[cold]
    pub(crate) fn waits_for_memory(&mut self, client: &mut Client) -> bool {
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
    /// too much since this shard found memory full.
    #[cold]
    pub(crate) fn must_delay_remote_command(&mut self, next: CommandId) -> bool {
        let grown = memory::thread_bytes() - self.data.eviction.bytes_when_full;
        let waits = grown > OVERSHOOT_BYTES as i64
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

    /// Evicts until memory is within the limit or this shard's share of `entries` is gone, and returns the number
    /// evicted. Locked keys are skipped, because a MULTI block that wrote them is not logged yet.
    fn evict(&mut self, entries: usize) -> usize {
        if self.pauses.is_data_frozen(self.transactions) {
            return 0;
        }
        let enough = eviction_share(self.env, entries);
        let (locks, mut evicted) = (self.transactions.lock_table(), 0);
        while evicted < enough && is_above_limit(self.env, *self.gates) {
            let is_evictable =
                |hash| locks.is_free(lock_key(hash), Mode::Exclusive) && !self.data.importing.contains(hash.slot);
            if self.data.keyspace.evict_one(&self.data.policy, self.env.now_ms, is_evictable).is_none() {
                break;
            }
            evicted += 1;
        }
        evicted
    }

    /// Starts background eviction if memory is above the limit, even if no client sends a command.
    pub(crate) fn enforce_maxmemory(&mut self) {
        self.sample_time_above_limit();
        if self.data.policy.kind != PolicyKind::NoEviction && is_above_limit(self.env, *self.gates) {
            self.start_evicting();
        }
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
        self.data.eviction.published_ms = self.env.now_ms;
        let keys = match self.data.policy.kind {
            PolicyKind::NoEviction => 0,
            kind => self.data.keyspace.evictable(kind.is_volatile()),
        };
        self.env.shared.of(self.env.id).evictable.store(keys + self.data.upkeep.pending_frees(), Ordering::Relaxed);
    }

    /// Publishes this shard's evictable count and, if memory was above the limit, asks fuller shards to evict. Runs at
    /// the end of each tick while `maxmemory` is set.
    pub(crate) fn share_eviction(&mut self, io: &mut ShardIo) {
        let wanted = std::mem::take(&mut self.data.eviction.is_wanted);
        if wanted || self.env.now_ms.abs_diff(self.data.eviction.published_ms) >= EVICTABLE_PUBLISH_MS {
            self.publish_evictable();
            self.sample_time_above_limit();
        }
        if !wanted {
            return;
        }
        let count = |shard: usize| self.env.shared.of(shard).evictable.load(Ordering::Relaxed);
        let own = count(self.env.id);
        for shard in (0..self.env.shards()).filter(|shard| *shard != self.env.id && count(*shard) > own) {
            io.post(shard, Message::Notice(Box::new(Notice::Evict)));
        }
    }

    /// Decides whether background eviction continues after a turn that evicted `evicted` keys.
    fn end_turn(&mut self, evicted: usize) -> RemainingEviction {
        let wanted = self.data.policy.kind != PolicyKind::NoEviction && is_above_limit(self.env, *self.gates);
        // The remaining evictable keys may be on other shards.
        self.data.eviction.is_wanted |= wanted;
        self.data.eviction.is_on = self.gates.full
            || (wanted && (evicted > 0 || self.gates.locks || self.pauses.is_data_frozen(self.transactions)));
        match self.data.eviction.is_on {
            false => RemainingEviction::Nothing,
            true if evicted > 0 => RemainingEviction::More,
            true => RemainingEviction::Others,
        }
    }
}

/// Returns whether memory is so far above the limit that allocating commands must wait for eviction. False during a
/// client pause: nothing is evicted then, writers already wait, and readers should not queue up after them.
pub(crate) fn is_memory_full(env: &Env, gates: &mut Gates) -> bool {
    if gates.full {
        let limit = env.config.maxmemory as usize;
        let is_above = gates.memory_limit && counted_bytes(env) > limit.saturating_add(OVERSHOOT_BYTES);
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
            Role::Replica { .. } => !env.config.replica_ignore_maxmemory,
            Role::Restoring => false,
        }
}

/// Returns the bytes in use, excluding replica buffers and invalidations for evicted keys, which eviction would
/// only increase.
fn counted_bytes(env: &Env) -> usize {
    let uncounted = env.shared.uncounted_bytes.load(Ordering::Relaxed) + memory::uncounted_bytes();
    memory::used_bytes().saturating_sub(uncounted)
}

/// Returns whether eviction is needed. Memory awaiting lazy freeing counts as free.
fn is_above_limit(env: &Env, gates: Gates) -> bool {
    gates.memory_limit && counted_bytes(env).saturating_sub(lazy_free::all_bytes()) > env.config.maxmemory as usize
}

/// Scales `entries` by this shard's share of all evictable keys, so that a skewed keyspace shrinks where it is
/// largest. Returns at least 1, so that no shard grows while memory is above the limit.
fn eviction_share(env: &Env, entries: usize) -> usize {
    let count = |shard: usize| env.shared.of(shard).evictable.load(Ordering::Relaxed);
    let all: usize = (0..env.shards()).map(count).sum();
    if all == 0 {
        return entries;
    }
    let even = (all / env.shared.active_shards()).max(1);
    (entries * count(env.id) / even).max(1)
}

/// Returns whether any shard has an evictable key or pending lazy frees.
fn can_shrink(env: &Env) -> bool {
    (0..env.shards()).any(|shard| env.shared.of(shard).evictable.load(Ordering::Relaxed) > 0)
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

    /// Runs one bounded step of background eviction.
    fn evict_turn(&mut self, io: &mut ShardIo) -> RemainingEviction {
        let mut evicted = 0;
        if self.data.policy.kind != PolicyKind::NoEviction {
            evicted = self.evictor().evict(EVICTIONS_PER_TURN);
            if !self.data.keyspace.changes.is_empty() {
                // No command is running, so the changes are attributed to no client.
                self.process_key_changes(io, None);
            }
        }
        self.evictor().publish_evictable();
        if !is_memory_full(&self.env, &mut self.gates) {
            for socket in std::mem::take(&mut self.data.eviction.waiting) {
                self.clients.resume_socket(&self.env.commands, socket, PauseReason::MEMORY);
            }
            io.tick_again();
        }
        self.evictor().end_turn(evicted)
    }
}
