//! Work beside commands: active expiry, lazy freeing, statistics, and clients that nobody hears of.
//!
//! Each runs as a task in the background queue and gives way after a bounded piece of work.

use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crate::base::{clock, memory};
use crate::keyspace::{Compaction, Garbage};
use crate::runtime::Core;
use crate::shard::limits::{COMPACT_A_TURN, FREE_A_TURN};
use crate::shard::{Notice, Shard, ShardIo};
use crate::transaction::checkout::lock_key;
use crate::transaction::locks::Mode;
use crate::types::lazy_free;

/// Sampling of per-second figures, and the soft output limits.
const HOUSEKEEPING_INTERVAL: Duration = Duration::from_millis(100);

/// Freed memory, all cores' together, from which on it is given back to the system.
const GIVE_BACK_BYTES: i64 = 16 * 1024 * 1024;

/// Entries that an expiry turn looks at before others get one, for each step of `active-expire-effort`.
const EXPIRE_A_TURN: usize = 256;
/// Share of a core that searching for expired keys may take, in percent: as Redis, 25 and 2 more for each step of effort.
const EXPIRE_PERCENT: u32 = 25;

/// Where the work beside commands stands.
#[derive(Default)]
pub struct Upkeep {
    /// Dropped tables that are freed bit by bit.
    garbage: VecDeque<Garbage>,
    /// A task frees what waits for that.
    is_freeing: bool,
    /// A task moves entries together.
    pub is_compacting: bool,
    /// This thread's memory in use at its highest since free pages were last given back.
    pub highest_bytes: i64,
    /// DEBUG SET-ACTIVE-EXPIRE 0 is in force: expired keys are not searched for.
    pub leaves_expired: bool,
}

impl Upkeep {
    /// Whether flushed tables still wait to be freed.
    pub fn has_garbage(&self) -> bool {
        !self.garbage.is_empty()
    }
}

/// Starts the background tasks of a shard.
pub fn start(core: &Rc<Core<Shard>>) {
    lazy_free::open();
    core.tasks.spawn(tend(core.clone()));
}

/// Searches for expired keys `hz` times a second, with a bounded share of the core, and keeps house as often as that is due. One task,
/// so that an idle core wakes up for both at once.
async fn tend(core: Rc<Core<Shard>>) {
    let mut kept_house = Instant::now();
    loop {
        // A tenth early is as good, and at the default `hz` saves every second wake-up.
        if kept_house.elapsed() >= HOUSEKEEPING_INTERVAL * 9 / 10 {
            kept_house = Instant::now();
            core.with(|shard, io| shard.housekeep(io));
        }
        let (interval, effort) = core.with(|shard, _| {
            let hz = shard.config.hz.clamp(1, 500);
            // Keeping house sets the pace of an `hz` below ten.
            ((Duration::from_secs(1) / hz).min(HOUSEKEEPING_INTERVAL), shard.config.active_expire_effort)
        });
        core.tasks.sleep(interval).await;
        let share = interval * (EXPIRE_PERCENT + 2 * (effort - 1)) / 100;
        let started = Instant::now();
        loop {
            let more = core.with(|shard, io| shard.expire_some(io, clock::unix_ms(), EXPIRE_A_TURN * effort as usize));
            if !more {
                break;
            }
            if started.elapsed() >= share {
                core.with(|shard, _| shard.metrics.stats.counters.expired_time_cap_reached += 1);
                break;
            }
            core.tasks.turn().await;
        }
        let spent = started.elapsed();
        core.with(|shard, _| shard.metrics.stats.counters.expire_cycle_nanos += spent.as_nanos() as u64);
    }
}

/// Frees what was flushed, some entries a turn, until nothing is left.
async fn free(core: Rc<Core<Shard>>) {
    while core.with(|shard, _| shard.free_some()) {
        core.tasks.turn().await;
    }
}

/// Moves entries out of memory that is mostly free, some a turn.
async fn compact(core: Rc<Core<Shard>>) {
    let mut walk = Compaction::default();
    while core.with(|shard, _| shard.data.keyspace.compact_some(&mut walk, COMPACT_A_TURN)) {
        core.tasks.turn().await;
    }
    core.with(|shard, io| shard.end_compaction(io, &walk));
}

impl Shard {
    fn housekeep(&mut self, io: &mut ShardIo) {
        self.now_ms = clock::unix_ms();
        self.metrics.stats.sample_rates(clock::unix_us());
        self.metrics.stop_overdue_hot_keys(self.now_ms);
        self.shared.of(self.id).changes.store(self.data.changes, Ordering::Relaxed);
        memory::peak_bytes();
        // What a burst has left for reuse goes by and by; a steady flow makes up for it at next to no cost.
        self.clients.shed();
        self.batches.shed();
        io.shed_mailboxes();
        self.give_back_memory();
        self.sweep_clients(io);
        self.find_hung_up(io);
        self.tend_tracking();
        self.check_tls_files();
        self.note_importing();
        self.scripts.tend();
        self.migrate_pool.tend(io);
        self.set_timer();
        // What the sweep found leaves in the next tick.
        io.tick_again();
    }

    /// After much was freed, what is left is moved together, and the allocator is told to give its pages back to the system, which it puts off otherwise.
    pub(in crate::shard) fn give_back_memory(&mut self) {
        let used = self.mark_memory();
        let enough = (GIVE_BACK_BYTES / self.shards() as i64).max(used / 4);
        let is_quiet = self.data.upkeep.garbage.is_empty() && lazy_free::is_empty();
        // What is freed behind a walk that is under way is left for the next one.
        if self.data.upkeep.highest_bytes - used >= enough && is_quiet && !self.data.upkeep.is_compacting {
            self.data.upkeep.highest_bytes = used;
            self.compact_memory();
        }
    }

    /// Gives free memory back to the system: at once what is free by itself, and by and by what only single entries hold on to.
    pub(in crate::shard) fn compact_memory(&mut self) {
        memory::release();
        if self.data.upkeep.is_compacting {
            return;
        }
        if let Some((core, tasks)) = self.executor() {
            self.data.upkeep.is_compacting = true;
            tasks.spawn(compact(core));
        }
    }

    /// Entries have moved. What a value's bytes have left may be another core's, which had its client.
    fn end_compaction(&mut self, io: &mut ShardIo, walk: &Compaction) {
        self.data.upkeep.is_compacting = false;
        if walk.moved_bytes() == 0 {
            return;
        }
        self.notify_all(io, || Notice::ReleaseMemory);
    }

    /// Notes the present use if it is the highest yet, and returns it.
    fn mark_memory(&mut self) -> i64 {
        let used = memory::thread_bytes();
        self.data.upkeep.highest_bytes = self.data.upkeep.highest_bytes.max(used);
        used
    }

    /// One bounded step of active expiry; whether there is more to be done now.
    pub(in crate::shard) fn expire_some(&mut self, io: &mut ShardIo, now_ms: u64, entries: usize) -> bool {
        if self.stands_still() || self.data.upkeep.leaves_expired {
            return false;
        }
        if self.role().is_replica() {
            return self.expire_own(io, now_ms, entries);
        }
        // As any reader that meets them: beside others that read, but not where somebody may have written.
        let locks = self.transactions.locks();
        let progress = self.data.keyspace.expire_some(now_ms, entries, |hash| {
            locks.is_free(lock_key(hash), Mode::Shared) && !self.data.importing.contains(hash.slot)
        });
        if !self.data.keyspace.changes.is_empty() {
            // Not left to the next command, which is not the author of this.
            self.process_key_changes(io, None);
        }
        !progress.complete && progress.expired + progress.fields > 0
    }

    /// Leaves a dropped table to be freed bit by bit.
    pub(in crate::shard) fn discard(&mut self, garbage: Garbage) {
        // Much may have come since the housekeeping last looked.
        self.mark_memory();
        self.data.upkeep.garbage.push_back(garbage);
        self.free_in_background();
    }

    /// Has a task free what waits for that, unless one does already.
    #[cold]
    pub(in crate::shard) fn free_in_background(&mut self) {
        if self.data.upkeep.is_freeing {
            return;
        }
        if let Some((core, tasks)) = self.executor() {
            self.data.upkeep.is_freeing = true;
            tasks.spawn(free(core));
        }
    }

    fn free_some(&mut self) -> bool {
        // What is large in the garbage is freed later, and still waits.
        let before = self.waiting_to_be_freed();
        if let Some(garbage) = self.data.upkeep.garbage.front_mut()
            && !garbage.drop_some(FREE_A_TURN)
        {
            self.data.upkeep.garbage.pop_front();
        }
        self.data.upkeep.is_freeing = lazy_free::free_some(FREE_A_TURN) || !self.data.upkeep.garbage.is_empty();
        self.metrics.stats.counters.lazyfreed_objects += (before - self.waiting_to_be_freed()) as u64;
        self.data.upkeep.is_freeing
    }

    /// Keys and objects that wait to be freed.
    pub(in crate::shard) fn waiting_to_be_freed(&self) -> usize {
        self.data.upkeep.garbage.iter().map(Garbage::entries).sum::<usize>() + lazy_free::len()
    }
}
