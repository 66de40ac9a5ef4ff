//! Schedules background work (`hz`): active expiry (`active-expire-effort`, `keyspace/expiry.rs`), lazy freeing,
//! statistics, the checks for compaction and eviction, and the sweep for idle and dead clients
//! (`shard/clients/closing.rs`).
//!
//! Each job runs as a task in the background queue and yields after a bounded amount of work.

use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::key_changes::ObservedKeys;
use crate::base::margin::{self, Margin};
use crate::base::swarm::threshold;
use crate::base::{clock, memory};
use crate::commands::room;
use crate::keyspace::Garbage;
use crate::observe::stats::Counters;
use crate::runtime::Core;
use crate::shard::limits::FREE_PER_TURN;
use crate::shard::server::reconfigure;
use crate::shard::{Env, Shard, ShardIo};
use crate::transaction::checkout::lock_key;
use crate::transaction::locks::Mode;
use crate::types::lazy_free;
use crate::types::retired;

/// Interval for sampling per-second rates and checking soft output limits.
const HOUSEKEEPING_INTERVAL: Duration = Duration::from_millis(100);

/// Entries examined per step of active expiry. It is multiplied by `active-expire-effort`.
const EXPIRE_PER_TURN: usize = 256;
/// Percentage of an executor's time that active expiry may use. As in Redis: 25, plus 2 for each level of
/// `active-expire-effort` above 1.
const EXPIRE_PERCENT: u32 = 25;

/// State of the background work.
#[derive(Default)]
pub(crate) struct Upkeep {
    /// Dropped hash tables, such as those of a flushed database, that are being freed incrementally.
    garbage: VecDeque<Garbage>,
    /// The number of keys in `garbage`, which can hold a table for each database and flush.
    garbage_keys: usize,
    /// Whether the lazy-free task is running.
    is_freeing: bool,
    /// Whether DEBUG SET-ACTIVE-EXPIRE 0 has disabled active expiry.
    pub(super) active_expiry_disabled: bool,
}

impl Upkeep {
    /// Whether flushed tables still wait to be freed.
    pub(crate) fn has_garbage(&self) -> bool {
        !self.garbage.is_empty()
    }

    #[inline]
    pub(super) fn has_flushed_keys(&self) -> bool {
        self.garbage_keys > 0
    }

    /// Queues a dropped table for incremental freeing.
    pub(crate) fn discard(&mut self, env: &Env, garbage: Garbage) {
        self.garbage_keys += garbage.entries();
        self.garbage.push_back(garbage);
        if self.has_flushed_keys() {
            env.shared.of(env.id).eviction.set_garbage(true);
        }
        self.free_in_background(env);
    }

    /// Starts the lazy-free task unless it is running.
    #[cold]
    pub(crate) fn free_in_background(&mut self, env: &Env) {
        if self.is_freeing {
            return;
        }
        if let Some((core, tasks)) = env.executor() {
            self.is_freeing = true;
            tasks.spawn(free(core));
        }
    }

    /// Frees about `budget` keys and elements. Returns whether more is left.
    pub(super) fn free_some(&mut self, budget: usize, counters: &mut Counters) -> bool {
        // Large objects in a dropped table move to the lazy-free queue and still count as pending. The difference in
        // the pending count is therefore what was really freed.
        let before = self.pending_frees();
        if let Some(mut garbage) = self.garbage.pop_front() {
            self.garbage_keys -= garbage.entries();
            if garbage.drop_some(budget) {
                self.garbage_keys += garbage.entries();
                self.garbage.push_front(garbage);
            }
        }
        let has_more = lazy_free::free_some(budget) || !self.garbage.is_empty();
        counters.lazyfreed_objects += (before - self.pending_frees()) as u64;
        has_more
    }

    /// Returns the number of keys and objects waiting to be freed.
    pub(crate) fn pending_frees(&self) -> usize {
        self.garbage_keys + lazy_free::len()
    }

    /// Turns active expiry on or off, for DEBUG SET-ACTIVE-EXPIRE.
    pub(crate) fn set_active_expiry(&mut self, on: bool) {
        self.active_expiry_disabled = !on;
    }
}

/// Starts the background tasks of a shard.
pub(crate) fn start(core: &Rc<Core<Shard>>) {
    lazy_free::enable();
    core.with(|shard, _| {
        if shard.env.id == 0 {
            shard.env.shared.memory.gauge.start();
        }
    });
    core.tasks.spawn(run_periodic_work(core.clone()));
}

/// Runs active expiry `hz` times per second within a bounded time share, and housekeeping when due. One task does both,
/// so that an idle executor wakes only once.
async fn run_periodic_work(core: Rc<Core<Shard>>) {
    let mut last_housekeeping = Instant::now();
    loop {
        // Run housekeeping up to 10% early, so that at the default `hz` it shares every wake-up with active expiry.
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
            let more = core.with(|shard, io| {
                shard.observed_keys().expire_some(io, clock::unix_ms(), EXPIRE_PER_TURN * effort as usize)
            });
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

/// Frees flushed data until none is left, yielding after every few entries.
async fn free(core: Rc<Core<Shard>>) {
    let step = |Shard { data, metrics, .. }: &mut Shard| {
        data.upkeep.is_freeing = data.upkeep.free_some(threshold!(FREE_PER_TURN), &mut metrics.stats.counters);
        data.upkeep.is_freeing
    };
    while core.with(|shard, _| step(shard)) {
        core.tasks.turn().await;
    }
}

impl ObservedKeys<'_> {
    /// Runs one bounded step of active expiry. Returns whether there is more to do now.
    pub(in crate::shard) fn expire_some(&mut self, io: &mut ShardIo, now_ms: u64, entries: usize) -> bool {
        if self.gates.is_data_frozen(self.transactions) || self.data.upkeep.active_expiry_disabled {
            return false;
        }
        let locks = self.transactions.lock_table();
        let is_unlocked = |hash| locks.is_free(lock_key(hash), Mode::Exclusive);
        let has_more_producers = self.data.keyspace.expire_producers(now_ms, entries, is_unlocked);
        if self.env.role.is_replica() {
            return self.expire_locally_written_keys(io, now_ms, entries) || has_more_producers;
        }
        // Follow the locking rules of a read: expire a key that is unlocked or share-locked, but not one whose lock
        // holder may have written it.
        let progress = self.data.keyspace.expire_some(now_ms, entries, |hash| {
            locks.is_free(lock_key(hash), Mode::Shared) && !self.data.importing.contains(hash.slot)
        });
        if !self.data.keyspace.changes.is_empty() {
            // Process the changes now, so that they are not attributed to the next command.
            self.process_key_changes(io, None);
        }
        has_more_producers || (!progress.complete && progress.expired + progress.fields > 0)
    }
}

impl Shard {
    /// Frees half of the buffers that are left over from a burst. Steady traffic replaces them at little cost.
    pub(in crate::shard) fn trim_spare_buffers(&mut self) {
        self.clients.trim_spare_buffers();
        self.batches.trim_spare_batches();
        self.sequenced.trim(self.client_memory.is_tight());
    }

    /// Frees the room that a burst has left in the lists that are reused in every tick.
    fn shrink_lists(&mut self, io: &mut ShardIo) {
        io.shrink();
        self.clients.shrink();
        self.data.keyspace.shrink_loans();
        if let Some(borrowed) = &mut self.data.borrowed {
            borrowed.shrink_loans();
        }
        self.transactions.shrink();
        self.questions.shrink();
        if let Some((_, tasks)) = self.env.executor() {
            tasks.shrink();
        }
    }

    fn housekeep(&mut self, io: &mut ShardIo) {
        self.env.now = self.env.shared.clock.read();
        self.metrics.stats.sample_rates(clock::steady_us());
        self.metrics.stop_overdue_hot_keys(self.env.now.steady_ms);
        self.env.shared.of(self.env.id).changes.store(self.data.changes, Ordering::Relaxed);
        self.env.shared.pulse(self.env.id);
        memory::peak_bytes();
        self.trim_spare_buffers();
        if !self.data.snapshots.is_running() {
            crate::rdb::string::free_compressor();
        }
        self.pubsub.maintain(&self.env);
        io.free_idle_mailboxes();
        self.shrink_lists(io);
        self.data.maintain_eviction_policy(&self.env);
        self.data.update_miss_ratio(&self.env);
        self.data.keyspace.maintain_usage(self.env.now.steady_ms);
        self.data.maintain_memory(&self.env);
        if self.env.id == 0 {
            retired::sweep();
            room::forget_growth();
            crate::tier::get().inspect(|tier| tier.queue.maintain(self.env.now.steady_ms));
        }
        margin::set_connections(self.env.shared.client_count());
        io.limit_receive_buffers(Margin::now().receive_bytes_per_shard(self.env.shared.active_shards()));
        self.client_memory.maintain(&self.env, self.data.log().is_on());
        self.sweep_clients(io);
        self.evictor().maintain();
        self.end_disconnected_blocked_clients(io);
        self.maintain_tracking_table();
        reconfigure::check_tls_files(&self.env, &mut self.coordinator);
        reconfigure::follow_memory_limit(&self.env);
        reconfigure::follow_cpu_quota(&self.env, &mut self.coordinator);
        self.data.log_importing_slots_if_due(&self.env, &self.pauses);
        self.scripts.maintain();
        self.data.maintain_compression(&self.env);
        self.failover.maintain(&self.env, &mut self.clients, io);
        self.migrate_pool.close_timed_out_links(io);
        self.observed_keys().wake_claiming_readers();
        self.transactions.blocked.set_timer(&self.env, &self.pauses);
        // Request another tick, which flushes the clients that `sweep_clients` has marked.
        io.tick_again();
    }
}
