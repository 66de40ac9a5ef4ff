//! Background work: active expiry, lazy freeing, memory compaction, statistics, and closing idle and dead clients.
//!
//! Each job runs as a task in the background queue and yields after a bounded amount of work.

use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crate::base::{clock, memory};
use crate::keyspace::{Compaction, Garbage};
use crate::runtime::Core;
use crate::shard::limits::{COMPACT_PER_TURN, FREE_PER_TURN};
use crate::shard::{Notice, Shard, ShardIo};
use crate::transaction::checkout::lock_key;
use crate::transaction::locks::Mode;
use crate::types::lazy_free;

/// Interval for sampling per-second rates and checking soft output limits.
const HOUSEKEEPING_INTERVAL: Duration = Duration::from_millis(100);

/// Freed bytes, summed over all shards, at which memory is returned to the operating system.
const GIVE_BACK_BYTES: i64 = 16 * 1024 * 1024;

/// Entries examined per expiry turn, for each step of `active-expire-effort`.
const EXPIRE_PER_TURN: usize = 256;
/// Percentage of an executor's time that active expiry may use. As in Redis: 25, plus 2 for each further step of
/// effort.
const EXPIRE_PERCENT: u32 = 25;

/// State of the background work.
#[derive(Default)]
pub struct Upkeep {
    /// Dropped tables that are being freed incrementally.
    garbage: VecDeque<Garbage>,
    /// Whether the lazy-free task is running.
    is_freeing: bool,
    /// Whether the compaction task is running.
    pub is_compacting: bool,
    /// This thread's peak memory use since free pages were last released.
    pub highest_bytes: i64,
    /// Whether DEBUG SET-ACTIVE-EXPIRE 0 has disabled active expiry.
    pub active_expiry_disabled: bool,
}

impl Upkeep {
    /// Whether flushed tables still wait to be freed.
    pub fn has_garbage(&self) -> bool {
        !self.garbage.is_empty()
    }
}

/// Starts the background tasks of a shard.
pub fn start(core: &Rc<Core<Shard>>) {
    lazy_free::enable();
    core.tasks.spawn(run_periodic_work(core.clone()));
}

/// Runs active expiry `hz` times per second within a bounded time share, and housekeeping when due. One task does both,
/// so that an idle executor wakes only once.
async fn run_periodic_work(core: Rc<Core<Shard>>) {
    let mut last_housekeeping = Instant::now();
    loop {
        // Allowing 10% early avoids every second wake-up at the default `hz`.
        if last_housekeeping.elapsed() >= HOUSEKEEPING_INTERVAL * 9 / 10 {
            last_housekeeping = Instant::now();
            core.with(|shard, io| shard.housekeep(io));
        }
        let (interval, effort) = core.with(|shard, _| {
            let hz = shard.env.config.hz.clamp(1, 500);
            // With `hz` below 10, the housekeeping interval sets the pace.
            ((Duration::from_secs(1) / hz).min(HOUSEKEEPING_INTERVAL), shard.env.config.active_expire_effort)
        });
        core.tasks.sleep(interval).await;
        let share = interval * (EXPIRE_PERCENT + 2 * (effort - 1)) / 100;
        let started = Instant::now();
        loop {
            let more =
                core.with(|shard, io| shard.expire_some(io, clock::unix_ms(), EXPIRE_PER_TURN * effort as usize));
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

/// Frees flushed data, a few entries per turn, until none is left.
async fn free(core: Rc<Core<Shard>>) {
    while core.with(|shard, _| shard.free_some()) {
        core.tasks.turn().await;
    }
}

/// Moves entries out of mostly empty pages, a few per turn.
async fn compact(core: Rc<Core<Shard>>) {
    let mut walk = Compaction::default();
    while core.with(|shard, _| shard.data.keyspace.compact_some(&mut walk, COMPACT_PER_TURN)) {
        core.tasks.turn().await;
    }
    core.with(|shard, io| shard.end_compaction(io, &walk));
}

impl Shard {
    fn housekeep(&mut self, io: &mut ShardIo) {
        self.env.now_ms = clock::unix_ms();
        self.metrics.stats.sample_rates(clock::unix_us());
        self.metrics.stop_overdue_hot_keys(self.env.now_ms);
        self.env.shared.of(self.env.id).changes.store(self.data.changes, Ordering::Relaxed);
        memory::peak_bytes();
        // Gradually release the buffers left over from a burst. Steady traffic replaces them at little cost.
        self.clients.trim_spare_buffers();
        self.batches.shed();
        io.free_idle_mailboxes();
        self.give_back_memory();
        self.sweep_clients(io);
        self.find_hung_up(io);
        self.maintain_tracking_table();
        self.check_tls_files();
        self.note_importing();
        self.scripts.tend();
        self.migrate_pool.close_timed_out_links(io);
        self.transactions.blocked.set_timer(&self.env, &self.pauses);
        // The clients that the sweep flagged are handled in the next tick.
        io.tick_again();
    }

    /// Compacts the data and makes the allocator release its free pages once enough has been freed. The allocator would
    /// otherwise delay that.
    pub(in crate::shard) fn give_back_memory(&mut self) {
        let used = self.update_peak_memory();
        let enough = (GIVE_BACK_BYTES / self.env.shards() as i64).max(used / 4);
        let is_quiet = self.data.upkeep.garbage.is_empty() && lazy_free::is_empty();
        // Memory freed after a running compaction has passed it is left for the next one.
        if self.data.upkeep.highest_bytes - used >= enough && is_quiet && !self.data.upkeep.is_compacting {
            self.data.upkeep.highest_bytes = used;
            self.compact_memory();
        }
    }

    /// Releases free pages at once, and starts compacting pages that only a few entries keep alive.
    pub(in crate::shard) fn compact_memory(&mut self) {
        memory::release();
        if self.data.upkeep.is_compacting {
            return;
        }
        if let Some((core, tasks)) = self.env.executor() {
            self.data.upkeep.is_compacting = true;
            tasks.spawn(compact(core));
        }
    }

    /// Finishes a compaction, and asks all shards to release memory: a moved value may have been allocated by its
    /// client's shard.
    fn end_compaction(&mut self, io: &mut ShardIo, walk: &Compaction) {
        self.data.upkeep.is_compacting = false;
        if walk.moved_bytes() == 0 {
            return;
        }
        self.notify_all(io, || Notice::ReleaseMemory);
    }

    /// Updates the peak memory use and returns the current use.
    fn update_peak_memory(&mut self) -> i64 {
        let used = memory::thread_bytes();
        self.data.upkeep.highest_bytes = self.data.upkeep.highest_bytes.max(used);
        used
    }

    /// Runs one bounded step of active expiry. Returns whether there is more to do now.
    pub(in crate::shard) fn expire_some(&mut self, io: &mut ShardIo, now_ms: u64, entries: usize) -> bool {
        if self.is_data_frozen() || self.data.upkeep.active_expiry_disabled {
            return false;
        }
        if self.env.role.is_replica() {
            return self.expire_own(io, now_ms, entries);
        }
        // Expire keys as a reader would: under shared locks, but not where the lock holder may have written.
        let locks = self.transactions.locks();
        let progress = self.data.keyspace.expire_some(now_ms, entries, |hash| {
            locks.is_free(lock_key(hash), Mode::Shared) && !self.data.importing.contains(hash.slot)
        });
        if !self.data.keyspace.changes.is_empty() {
            // Process the changes now, so that the next command is not taken for their author.
            self.process_key_changes(io, None);
        }
        !progress.complete && progress.expired + progress.fields > 0
    }

    /// Queues a dropped table for incremental freeing.
    pub(in crate::shard) fn discard(&mut self, garbage: Garbage) {
        // Memory use may have grown since the last housekeeping round.
        self.update_peak_memory();
        self.data.upkeep.garbage.push_back(garbage);
        self.free_in_background();
    }

    /// Starts the lazy-free task unless it is running.
    #[cold]
    pub(in crate::shard) fn free_in_background(&mut self) {
        if self.data.upkeep.is_freeing {
            return;
        }
        if let Some((core, tasks)) = self.env.executor() {
            self.data.upkeep.is_freeing = true;
            tasks.spawn(free(core));
        }
    }

    fn free_some(&mut self) -> bool {
        // Large objects in the garbage move to the lazy-free queue, and still count as pending.
        let before = self.pending_frees();
        if let Some(garbage) = self.data.upkeep.garbage.front_mut()
            && !garbage.drop_some(FREE_PER_TURN)
        {
            self.data.upkeep.garbage.pop_front();
        }
        self.data.upkeep.is_freeing = lazy_free::free_some(FREE_PER_TURN) || !self.data.upkeep.garbage.is_empty();
        self.metrics.stats.counters.lazyfreed_objects += (before - self.pending_frees()) as u64;
        self.data.upkeep.is_freeing
    }

    /// Returns the number of keys and objects waiting to be freed.
    pub(in crate::shard) fn pending_frees(&self) -> usize {
        self.data.upkeep.garbage.iter().map(Garbage::entries).sum::<usize>() + lazy_free::len()
    }
}
