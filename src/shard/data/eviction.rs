//! `maxmemory`: one budget for the node, kept by all cores.
//!
//! Before each command a core compares the process's exact memory use with the limit. Above it, the core evicts from its own part, as much as one
//! command may wait for; fuller cores are asked to do their share too, so a skewed key space is not evicted early. What is still above the limit then
//! goes beside the commands, on every core in turns.
//!
//! Guarantee: memory is at most [`OVERSHOOT_BYTES`] above the limit, and what was under way when that was noticed: what clients have sent, and for each
//! core one command, and as many of other cores' as use that much again. Commands that may need more memory wait until it is below that again, or are
//! refused when there is nothing left that could go.

use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crate::base::memory;
use crate::commands::lookup::CommandId;
use crate::commands::{Error, Flags};
use crate::config::{Config, MaxmemoryPolicy};
use crate::keyspace::{Policy, PolicyKind};
use crate::runtime::{Core, SocketId};
use crate::session::client::{Client, PauseReason};
use crate::shard::limits::{EVICTABLE_TOLD_MS, EVICTIONS_A_COMMAND, EVICTIONS_A_TURN, OVERSHOOT_BYTES};
use crate::shard::role::Role;
use crate::shard::{Message, Notice, Shard, ShardIo};
use crate::transaction::checkout::lock_key;
use crate::transaction::locks::Mode;
use crate::types::lazy_free;

/// The eviction policy of a configuration.
pub fn policy(config: &Config) -> Policy {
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

/// How long a core that can evict nothing itself leaves others to it before it looks again.
const OTHERS_EVICT: Duration = Duration::from_millis(1);

/// What is left to do after a turn of eviction.
enum Left {
    Nothing,
    /// More to evict here.
    More,
    /// Others have to, or the data is locked or may not change now.
    Others,
}

/// Evicts until memory is within the limit, some entries a turn, and nobody waits for memory any more.
async fn evict_in_turns(core: Rc<Core<Shard>>) {
    loop {
        match core.with(|shard, io| shard.evict_turn(io)) {
            Left::Nothing => return,
            Left::More => core.tasks.turn().await,
            Left::Others => core.tasks.sleep(OTHERS_EVICT).await,
        }
    }
}

/// Eviction beside the commands.
#[derive(Default)]
pub struct Eviction {
    /// A task evicts down to the limit.
    pub is_on: bool,
    /// A command of this tick found memory above the limit.
    is_wanted: bool,
    /// When `PerShard::evictable` was last told of this core; 0 while it holds a guess.
    told_ms: u64,
    /// This thread's memory in use when it found the node's full.
    bytes_when_full: i64,
    /// Those that wait for it. While there are any, it is on.
    waiting: Vec<SocketId>,
    /// The first and the latest of the samples in a row that found memory above the limit.
    above_limit: Option<(Instant, Instant)>,
}

impl Shard {
    /// Makes room for a command, or says why it must not run. Only called while `maxmemory` is set.
    ///
    /// The core evicts from its own keys, and asks fuller cores to do so too, whose share shrinks with their next tick. The command is
    /// refused only when no core has anything that could go and memory is still above the limit.
    pub(in crate::shard) fn make_room(&mut self, id: CommandId) -> Result<(), Error> {
        self.make_room_for(self.commands.get(id).flags)
    }

    /// The same for anything with these flags.
    pub(in crate::shard) fn make_room_for(&mut self, flags: Flags) -> Result<(), Error> {
        // While clients are paused the data stands still, as in Redis.
        let has_room = !self.above_limit() || self.gates.paused || self.evict_for_command();
        match flags.has(Flags::DENYOOM) {
            true if !has_room => return Err(Error::OutOfMemory),
            true => self.expect_evictable(),
            false => {}
        }
        Ok(())
    }

    /// Whether memory is within the limit afterwards, or will be.
    fn evict_for_command(&mut self) -> bool {
        if self.data.policy.kind == PolicyKind::NoEviction {
            return false;
        }
        self.data.eviction.is_wanted = true;
        self.evict(EVICTIONS_A_COMMAND);
        if !self.above_limit() {
            return true;
        }
        self.tell_evictable();
        if !self.can_shrink() {
            return false;
        }
        // The rest goes beside the commands, of which the next ones may have to wait for that.
        if !std::mem::replace(&mut self.gates.full, true) {
            self.data.eviction.bytes_when_full = memory::thread_bytes();
        }
        self.start_evicting();
        true
    }

    /// A core without evictable keys counts as having one from before the command that may create it until the end of the tick. Otherwise another core
    /// could find the memory filled by that key, and refuse a write as nothing can go.
    fn expect_evictable(&mut self) {
        let evictable = &self.shared.of(self.id).evictable;
        if evictable.load(Ordering::Relaxed) > 0 {
            return;
        }
        let kind = self.data.policy.kind;
        // Keys without a time to live must not let each other in.
        if kind != PolicyKind::NoEviction && !(kind.is_volatile() && self.above_limit()) {
            evictable.store(1, Ordering::Relaxed);
            self.data.eviction.told_ms = 0;
        }
    }

    /// Whether a client's command has to wait until there is memory for it: then it is to be executed again later. Only called while memory was
    /// found full.
    #[cold]
    pub(in crate::shard) fn waits_for_memory(&mut self, client: &mut Client) -> bool {
        if !self.is_full() {
            return false;
        }
        self.start_evicting();
        if self.data.eviction.is_on {
            client.paused_by.add(PauseReason::MEMORY);
            self.data.eviction.waiting.push(client.socket);
        }
        self.data.eviction.is_on
    }

    /// Whether commands of other cores have used so much memory, since this one found it full, that the next one has to wait.
    #[cold]
    pub(in crate::shard) fn has_filled_memory(&mut self, next: CommandId) -> bool {
        let grown = memory::thread_bytes() - self.data.eviction.bytes_when_full;
        let waits =
            grown > OVERSHOOT_BYTES as i64 && self.commands.get(next).flags.has(Flags::DENYOOM) && self.is_full();
        if waits {
            self.start_evicting();
        }
        waits && self.data.eviction.is_on
    }

    /// Whether memory is so far above the limit that whoever may need more waits, as less will be used soon. Not while clients are paused, when nothing
    /// goes: who writes waits for the end of that, and nobody who reads has to wait behind them.
    pub(in crate::shard) fn is_full(&mut self) -> bool {
        if self.gates.full {
            let limit = self.config.maxmemory as usize;
            let is_above = self.gates.memory_limit && self.counted_bytes() > limit.saturating_add(OVERSHOOT_BYTES);
            self.gates.full = is_above && !self.gates.paused && self.can_shrink();
        }
        self.gates.full
    }

    /// Whether this core keeps `maxmemory`: a replica leaves that to its primary, and the node's own files load whole.
    pub(in crate::shard) fn has_limit(&self) -> bool {
        self.config.maxmemory > 0
            && match self.role() {
                Role::Primary => true,
                Role::Replica { .. } => !self.config.replica_ignore_maxmemory,
                Role::Restoring => false,
            }
    }

    /// Bytes in use but for what waits for replicas, and what clients are being told of evicted keys: evicting would add to that.
    fn counted_bytes(&self) -> usize {
        let uncounted = self.shared.uncounted_bytes.load(Ordering::Relaxed) + memory::uncounted_bytes();
        memory::used_bytes().saturating_sub(uncounted)
    }

    /// Whether something has to be evicted. What is about to be freed needs no further eviction.
    fn above_limit(&self) -> bool {
        self.gates.memory_limit
            && self.counted_bytes().saturating_sub(lazy_free::all_bytes()) > self.config.maxmemory as usize
    }

    /// Counts the time above `maxmemory`, by samples, and returns how long memory has been above it now. The limit is the
    /// node's, so only the first shard counts.
    pub(in crate::shard) fn sample_time_above_limit(&mut self) -> Duration {
        let earlier = self.data.eviction.above_limit.take();
        if self.id != 0 || !self.above_limit() {
            return Duration::ZERO;
        }
        let now = Instant::now();
        let (first, latest) = earlier.unwrap_or((now, now));
        self.metrics.stats.counters.eviction_exceeded_nanos += (now - latest).as_nanos() as u64;
        self.data.eviction.above_limit = Some((first, now));
        now - first
    }

    /// Evicts from this core until memory is within the limit, or its share of so many entries is gone; how many went. Keys that somebody has locked
    /// stay: a block that has written them is not in the log yet.
    fn evict(&mut self, entries: usize) -> usize {
        if self.stands_still() {
            return 0;
        }
        let enough = self.eviction_share(entries);
        let mut evicted = 0;
        while evicted < enough && self.above_limit() {
            let locks = self.transactions.locks();
            let may_go =
                |hash| locks.is_free(lock_key(hash), Mode::Exclusive) && !self.data.importing.contains(hash.slot);
            if self.data.keyspace.evict_one(&self.data.policy, self.now_ms, may_go).is_none() {
                break;
            }
            evicted += 1;
        }
        evicted
    }

    /// How many entries this core evicts in one go: more, the more of all keys are its own, so that a skewed key space shrinks where it is
    /// large. One at least, so that no core grows while memory is above the limit.
    fn eviction_share(&self, entries: usize) -> usize {
        let count = |shard: usize| self.shared.of(shard).evictable.load(Ordering::Relaxed);
        let all: usize = (0..self.shards()).map(count).sum();
        if all == 0 {
            return entries;
        }
        let even = (all / self.shared.active_shards()).max(1);
        (entries * count(self.id) / even).max(1)
    }

    /// Whether some core has a key that may go, or is about to free something.
    fn can_shrink(&self) -> bool {
        (0..self.shards()).any(|shard| self.shared.of(shard).evictable.load(Ordering::Relaxed) > 0)
    }

    /// Starts to evict down to the limit, if memory is above it, also if no client sends a command.
    pub(in crate::shard) fn meet_limit(&mut self) {
        self.sample_time_above_limit();
        if self.data.policy.kind != PolicyKind::NoEviction && self.above_limit() {
            self.start_evicting();
        }
    }

    fn start_evicting(&mut self) {
        if self.data.eviction.is_on {
            return;
        }
        if let Some((core, tasks)) = self.executor() {
            self.data.eviction.is_on = true;
            tasks.spawn(evict_in_turns(core));
        }
    }

    /// One bounded step towards the limit.
    fn evict_turn(&mut self, io: &mut ShardIo) -> Left {
        let evicted = self.evict_aside(io);
        self.tell_evictable();
        if !self.is_full() {
            for socket in std::mem::take(&mut self.data.eviction.waiting) {
                self.with_connection(socket, |shard, connection| {
                    shard.release(&mut connection.client, PauseReason::MEMORY)
                });
            }
            io.tick_again();
        }
        let wanted = self.data.policy.kind != PolicyKind::NoEviction && self.above_limit();
        // Others may be the ones that have what is left.
        self.data.eviction.is_wanted |= wanted;
        self.data.eviction.is_on =
            self.gates.full || (wanted && (evicted > 0 || self.gates.locks || self.stands_still()));
        match self.data.eviction.is_on {
            false => Left::Nothing,
            true if evicted > 0 => Left::More,
            true => Left::Others,
        }
    }

    /// Evicts beside all commands, none of which is then the author of it.
    fn evict_aside(&mut self, io: &mut ShardIo) -> usize {
        if self.data.policy.kind == PolicyKind::NoEviction {
            return 0;
        }
        let evicted = self.evict(EVICTIONS_A_TURN);
        if !self.data.keyspace.changes.is_empty() {
            self.process_key_changes(io, None);
        }
        evicted
    }

    /// Publishes how many keys and objects could go from this core, or are about to.
    fn tell_evictable(&mut self) {
        self.data.eviction.told_ms = self.now_ms;
        let keys = match self.data.policy.kind {
            PolicyKind::NoEviction => 0,
            kind => self.data.keyspace.evictable(kind.is_volatile()),
        };
        self.shared.of(self.id).evictable.store(keys + self.waiting_to_be_freed(), Ordering::Relaxed);
    }

    /// Ends a tick while `maxmemory` is set: tells the others what could go here, and, if memory was above the limit, asks fuller cores
    /// to do their share.
    pub(in crate::shard) fn share_eviction(&mut self, io: &mut ShardIo) {
        let wanted = std::mem::take(&mut self.data.eviction.is_wanted);
        if wanted || self.now_ms.abs_diff(self.data.eviction.told_ms) >= EVICTABLE_TOLD_MS {
            self.tell_evictable();
            self.sample_time_above_limit();
        }
        if !wanted {
            return;
        }
        let count = |shard: usize| self.shared.of(shard).evictable.load(Ordering::Relaxed);
        let own = count(self.id);
        for shard in (0..self.shards()).filter(|shard| *shard != self.id && count(*shard) > own) {
            io.post(shard, Message::Notice(Box::new(Notice::Evict)));
        }
    }
}
