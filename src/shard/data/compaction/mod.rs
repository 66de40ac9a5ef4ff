//! Keeps resident memory close to used memory (`activedefrag`): returns free pages to the operating system, and runs
//! the passes of `keyspace/compaction.rs`, which empty sparse pages.
//!
//! The trigger is the measured gap between the node's resident and used memory, so it does not matter which thread
//! allocated or freed a value. A pass runs in the background, within the `active-defrag-cycle-*` share of the shard's
//! time. Under `maxmemory`, writes can open the gap faster than that. A tick with writes then also advances the pass,
//! in proportion to the growth of resident memory, so that the pass is complete before the bound is reached.
//!
//! Invariants
//! - A shard has at most one pass, and exactly one task while it has one.
//! - Without writes, compaction stays within its share of the time, and ends.

mod gauge;
mod policy;

use std::rc::Rc;
use std::time::{Duration, Instant};

pub(in crate::shard) use gauge::Gauge;
use policy::{Backoff, Outcome, Reading, Settings};

use super::Data;
use crate::base::relocation::Scope;
use crate::base::{huge_pages, memory, resident, slab, sys};
use crate::config::Config;
use crate::keyspace;
use crate::observe::stats::Counters;
use crate::runtime::Core;
use crate::shard::{Env, Shard};
use crate::types::lazy_free;

/// The age at which a reading is replaced while `maxmemory` is set and keys are written, and otherwise.
const BUSY_READING_MS: u64 = 2;
const CALM_READING_MS: u64 = 50;
/// The CPU time of one step of a pass, for which clients wait.
const STEP: Duration = Duration::from_micros(250);
/// The longest step after a tick with writes. It applies when the whole pass is overdue, and slows the writers down.
const MAX_CATCH_UP_STEP: Duration = Duration::from_millis(20);
/// The longest step when resident memory is just below its bound. A tick with large writes can evict thousands of small
/// keys, which fragments memory faster than a shorter step compacts it.
const MAX_EMERGENCY_STEP: Duration = Duration::from_millis(100);
/// The time that each change or eviction owes near the bound. A pass visits about 25 small collections in it, so
/// writers replace only a few percent of the keys per pass.
const OWED_PER_CHANGE: Duration = Duration::from_micros(40);
/// Entries, or elements of large collections, that a step examines between two looks at the clock.
const ITEMS_PER_SLICE: usize = 256;
/// The share of the time for a pass that MEMORY PURGE asked for: it pauses only for the ticks between its steps.
const PURGE_CPU_PERCENT: u32 = 100;
/// Under pressure, large blocks are released as they are freed. Only one pass in this many then moves the largest
/// blocks, which fills the blocks that were freed before the pressure began.
const FULL_PASS_ONE_IN: u32 = 16;
/// The interval at which a shard under pressure takes back the blocks that other shards have freed. After a slot move,
/// the keys are in their old shard's pages, and a pass on the new shard needs those pages for the keys that it moves.
const COLLECT_INTERVAL: Duration = Duration::from_millis(5);
/// The shard stops looking after this many intervals in a row without such a block.
const MAX_EMPTY_COLLECTS: u32 = 40;

#[derive(Default)]
pub(crate) struct Compaction {
    settings: Settings,
    pass: Option<Pass>,
    backoff: Backoff,
    /// The number of passes so far.
    passes: u32,
    /// The shard's counts of changes and evictions at the end of the last tick with writes.
    seen_changes: u64,
    seen_evictions: u64,
    /// The node's count of releases when this thread last gave up its empty pages.
    seen_releases: u64,
    /// Whether the task [`collect_under_pressure`] runs.
    is_collecting: bool,
}

struct Pass {
    walk: keyspace::Compaction,
    is_complete: bool,
    /// Whether MEMORY PURGE asked for the pass, which then runs whatever the directives say.
    is_purge: bool,
    cpu_percent: u32,
    started: Instant,
    keys_at_start: usize,
    resident_at_start: usize,
}

impl Pass {
    /// Records the outcome of a complete pass, and releases the pages that it has emptied.
    fn finish(&self, env: &Env, backoff: &mut Backoff, changes: u64) {
        let reading = env.shared.memory.gauge.reading();
        let moved_bytes = self.walk.moved_bytes() * env.shared.active_shards();
        let (visited_keys, moved_keys) = (self.walk.visited_keys(), self.walk.moved_keys());
        backoff.after_pass(reading, changes, Outcome { visited_keys, moved_keys, moved_bytes });
        if moved_bytes > reading.used / 32 {
            huge_pages::suspend_until_used(reading.resident);
        }
        // `maintain_memory` repeats this release, but writes can raise resident memory before its next run.
        memory::collect();
        resident::release_in_background();
        // The pass may have emptied pages of other threads, which only they can give up.
        env.shared.memory.gauge.note_release();
    }
}

impl Compaction {
    pub(super) fn new(config: &Config) -> Compaction {
        Compaction { settings: Settings::of(config), ..Compaction::default() }
    }

    pub(super) fn configure(&mut self, config: &Config) {
        self.settings = Settings::of(config);
        if let Some(pass) = self.pass.as_mut().filter(|pass| !pass.is_purge) {
            pass.cpu_percent = 0;
        }
    }

    /// Takes the shard's counts, and returns the time that the changes and evictions since the last call owe.
    fn charge_writes(&mut self, changes: u64, evictions: u64) -> Duration {
        let count = changes.saturating_sub(self.seen_changes) + evictions.saturating_sub(self.seen_evictions);
        (self.seen_changes, self.seen_evictions) = (changes, evictions);
        (OWED_PER_CHANGE * u32::try_from(count).unwrap_or(u32::MAX)).min(MAX_CATCH_UP_STEP)
    }

    fn running(&self) -> Option<(u32, Duration)> {
        let pass = self.pass.as_ref().filter(|pass| !pass.is_complete)?;
        Some((pass.cpu_percent.max(1), pass.started.elapsed()))
    }
}

impl Data {
    /// Returns the running pass's share of the time in percent, and its age.
    pub(crate) fn running_compaction(&self) -> Option<(u32, Duration)> {
        self.compaction.running()
    }

    /// Returns whether [`Data::compact_after_writes`] is due at the end of this tick.
    #[inline]
    pub(crate) fn has_written_under_maxmemory(&self) -> bool {
        self.compaction.settings.bounds.is_some() && self.changes != self.compaction.seen_changes
    }

    /// Keeps lazy freeing and the pass ahead of the growth of resident memory. A long tick passes a later time than
    /// its own, so that it gets new readings.
    pub(crate) fn compact_after_writes(&mut self, env: &Env, counters: &mut Counters, now_ms: u64) {
        let owed = self.compaction.charge_writes(self.changes, self.keyspace.stats().evicted);
        let reading = self.start_pass_if_due(env, now_ms, BUSY_READING_MS);
        let Some(bounds) = self.compaction.settings.bounds else { return };
        if !lazy_free::is_empty() && bounds.is_near(reading.resident) {
            free_for(owed, counters);
        }
        let Some(pass) = &self.compaction.pass else { return };
        // Keys that were added meanwhile make the pass longer, so it is not done until it says so.
        let done = (pass.walk.visited_keys() as f64 / pass.keys_at_start.max(1) as f64).min(0.9);
        let lag = bounds.due_share(pass.resident_at_start, reading.resident) - done;
        let catch_up = MAX_CATCH_UP_STEP.mul_f64(lag.clamp(0.0, 10.0).powi(2));
        if self.compaction.settings.is_emergency(reading) {
            // A pass that started this late has no lag, so resident memory would rise from pass to pass.
            self.compact_for(env, counters, catch_up.clamp(owed, MAX_EMERGENCY_STEP));
        } else if lag > 0.0 {
            self.compact_for(env, counters, catch_up.clamp(STEP, MAX_CATCH_UP_STEP));
        }
    }

    /// The periodic work: gives up this thread's empty pages, and starts a pass if one is due.
    pub(super) fn maintain_memory(&mut self, env: &Env) {
        let has_remote_frees = slab::has_remote_frees();
        slab::collect();
        let reading = self.start_pass_if_due(env, env.now.steady_ms, CALM_READING_MS);
        if has_remote_frees
            && self.compaction.settings.is_under_pressure(reading)
            && let Some((core, tasks)) = env.executor()
            && !std::mem::replace(&mut self.compaction.is_collecting, true)
        {
            tasks.spawn(collect_under_pressure(core));
        }
        let releases = env.shared.memory.gauge.releases();
        if self.compaction.seen_releases != releases {
            memory::collect();
            resident::release_in_background();
            if !slab::has_remote_frees() {
                self.compaction.seen_releases = releases;
            }
        }
    }

    /// Runs MEMORY PURGE: releases free pages at once, and starts a pass.
    pub(crate) fn purge_memory(&mut self, env: &Env) {
        memory::release();
        self.start_pass(env, true);
    }

    fn start_pass_if_due(&mut self, env: &Env, now_ms: u64, max_reading_age_ms: u64) -> Reading {
        let (gauge, compaction) = (&env.shared.memory.gauge, &mut self.compaction);
        gauge.refresh(&compaction.settings, now_ms, max_reading_age_ms);
        let reading = gauge.reading();
        compaction.backoff.note_gap(reading);
        if compaction.settings.is_fragmented(reading) && compaction.running().is_none() {
            let keys = self.keyspace.evictable(false);
            let is_urgent = compaction.settings.is_under_pressure(reading);
            // While flushed data is being freed, its pages are about to empty by themselves.
            let has_work = keys > 0 && !self.upkeep.has_garbage();
            if has_work && compaction.backoff.is_over(reading, is_urgent, self.changes, keys) {
                self.start_pass(env, false);
            }
        }
        reading
    }

    fn start_pass(&mut self, env: &Env, is_purge: bool) {
        let Some((core, tasks)) = env.executor() else { return };
        let (reading, number) = (env.shared.memory.gauge.reading(), self.compaction.passes);
        self.compaction.passes = number.wrapping_add(1);
        let skips_largest = !is_purge
            && self.compaction.settings.is_under_pressure(reading)
            && !number.is_multiple_of(FULL_PASS_ONE_IN);
        let is_thorough = self.compaction.backoff.begin_pass(reading) || is_purge;
        let pass = Pass {
            walk: keyspace::Compaction::new(Scope { is_thorough, skips_largest }),
            is_complete: false,
            is_purge,
            cpu_percent: if is_purge { PURGE_CPU_PERCENT } else { 0 },
            started: Instant::now(),
            keys_at_start: self.keyspace.evictable(false),
            resident_at_start: reading.resident,
        };
        if self.compaction.pass.replace(pass).is_none() {
            tasks.spawn(run_in_background(core));
        }
    }

    /// Runs one step in the background. Returns the pause that keeps the pass within its share of the time, or `None`
    /// if the pass is over.
    fn compact_in_background(&mut self, env: &Env, counters: &mut Counters) -> Option<Duration> {
        let spent = self.compact_for(env, counters, STEP);
        let Compaction { pass, settings, .. } = &mut self.compaction;
        pass.take_if(|pass| pass.is_complete);
        let pass = pass.as_mut()?;
        // As in Redis, the effort does not drop while the pass closes the gap.
        pass.cpu_percent = pass.cpu_percent.max(settings.cpu_percent(env.shared.memory.gauge.reading())).max(1);
        Some(spent * (100 - pass.cpu_percent) / pass.cpu_percent)
    }

    /// Advances the pass for about `duration` of CPU time, and returns the CPU time that it took.
    fn compact_for(&mut self, env: &Env, counters: &mut Counters, duration: Duration) -> Duration {
        let Compaction { pass, settings, backoff, .. } = &mut self.compaction;
        let Some(pass) = pass.as_mut().filter(|pass| !pass.is_complete) else { return Duration::ZERO };
        if !settings.is_enabled() && !pass.is_purge {
            pass.is_complete = true;
            return Duration::ZERO;
        }
        let started = sys::thread_cpu_time().unwrap_or_default();
        let (visited_before, moved_before) = (pass.walk.visited_keys(), pass.walk.moved_keys());
        let spent = || sys::thread_cpu_time().map_or(duration, |now| now.saturating_sub(started));
        loop {
            // Otherwise a page that other threads have emptied looks nearly full, and no shard can reuse it.
            if slab::has_remote_frees() {
                slab::collect();
            }
            pass.is_complete = !self.keyspace.compact_some(&mut pass.walk, ITEMS_PER_SLICE);
            if pass.is_complete || spent() >= duration {
                break;
            }
        }
        if pass.is_complete {
            pass.finish(env, backoff, self.changes);
        }
        let spent = spent();
        count_step(counters, pass.walk.visited_keys() - visited_before, pass.walk.moved_keys() - moved_before, spent);
        spent
    }
}

/// Frees discarded values for about `duration`. They make room under `maxmemory` at once, and a tick can discard many,
/// but the background task frees at most one per turn.
fn free_for(duration: Duration, counters: &mut Counters) {
    let (started, before) = (Instant::now(), lazy_free::len());
    while lazy_free::free_some(ITEMS_PER_SLICE) && started.elapsed() < duration {}
    counters.lazyfreed_objects += before.saturating_sub(lazy_free::len()) as u64;
}

fn count_step(counters: &mut Counters, visited: usize, moved: usize, spent: Duration) {
    counters.defrag_key_hits += moved as u64;
    counters.defrag_key_misses += (visited - moved) as u64;
    counters.defrag_nanos += spent.as_nanos() as u64;
}

async fn collect_under_pressure(core: Rc<Core<Shard>>) {
    let mut empty_collects = 0;
    let mut step = |shard: &mut Shard| {
        empty_collects = if slab::has_remote_frees() { 0 } else { empty_collects + 1 };
        slab::collect();
        let compaction = &mut shard.data.compaction;
        compaction.is_collecting = empty_collects < MAX_EMPTY_COLLECTS
            && compaction.settings.is_under_pressure(shard.env.shared.memory.gauge.reading());
        compaction.is_collecting
    };
    while core.with(|shard, _| step(shard)) {
        core.tasks.sleep(COLLECT_INTERVAL).await;
    }
}

async fn run_in_background(core: Rc<Core<Shard>>) {
    let step = |shard: &mut Shard| shard.data.compact_in_background(&shard.env, &mut shard.metrics.stats.counters);
    while let Some(pause) = core.with(|shard, _| step(shard)) {
        if pause.is_zero() { core.tasks.turn().await } else { core.tasks.sleep(pause).await }
    }
}
