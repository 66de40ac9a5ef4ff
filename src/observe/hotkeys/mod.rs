//! HOTKEYS: finds the keys that use the most CPU time and network traffic.
//!
//! Each shard counts the commands of its own clients, whichever shard owns their keys, and the report sums over all
//! shards. As in Redis, a command's cost is split evenly among its keys, equal names in different databases count as
//! one key, and commands without keys are ignored.

mod options;
mod summary;

use std::hash::{BuildHasher, RandomState};

pub use options::Options;
use summary::Summary;
pub use summary::{MAX_KEY_BYTES, MAX_KEYS};

use crate::base::sys::CpuTime;
use crate::commands::{Command, Flags, keys};
use crate::resp::{Args, Writer};
use crate::slots::{self, SLOTS};
use crate::types::rng::Rng;

/// A reading of the clocks and of the process's CPU time.
#[derive(Clone, Copy)]
pub struct Times {
    pub unix_ms: u64,
    pub steady_ms: u64,
    pub cpu: CpuTime,
}

#[derive(Clone, Copy, Default)]
pub struct Cost {
    pub nanoseconds: u64,
    /// The size of the request plus the reply.
    pub bytes: u64,
}

impl Cost {
    fn plus(self, other: Cost) -> Cost {
        Cost { nanoseconds: self.nanoseconds + other.nanoseconds, bytes: self.bytes + other.bytes }
    }
}

/// One shard's measurements since HOTKEYS START.
#[derive(Clone)]
pub struct HotKeys {
    options: Options,
    started: Times,
    stopped: Option<Times>,
    /// The key hasher. It is the same on all shards, because their results are merged by hash.
    hasher: RandomState,
    rng: Rng,
    /// The total cost of all commands. `selected` is the cost of the commands on the hash slots chosen with the SLOTS
    /// option. `sampled` is the part of `selected` from the commands that the SAMPLE option picked.
    all: Cost,
    selected: Cost,
    sampled: Cost,
    by_cpu: Summary,
    by_net: Summary,
}

impl HotKeys {
    pub fn new(options: Options, started: Times, hasher: RandomState, seed: u64) -> HotKeys {
        HotKeys {
            options,
            started,
            stopped: None,
            hasher,
            rng: Rng::new(seed),
            all: Cost::default(),
            selected: Cost::default(),
            sampled: Cost::default(),
            by_cpu: Summary::default(),
            by_net: Summary::default(),
        }
    }

    /// Creates empty measurements for another shard, with the same options, start time and key hasher.
    pub fn for_another_shard(&self, seed: u64) -> HotKeys {
        HotKeys { stopped: self.stopped, ..HotKeys::new(self.options.clone(), self.started, self.hasher.clone(), seed) }
    }

    pub fn is_active(&self) -> bool {
        self.stopped.is_none()
    }

    pub fn is_background(&self) -> bool {
        self.options.is_background
    }

    /// Returns whether key tracking is still active although the DURATION of HOTKEYS START has passed.
    pub fn is_overdue(&self, now_ms: u64) -> bool {
        self.is_active() && self.options.duration_ms.is_some_and(|duration| now_ms >= self.started.steady_ms + duration)
    }

    pub fn stop(&mut self, now: Times) {
        self.stopped.get_or_insert(now);
    }

    /// Records an executed command.
    pub fn record(&mut self, command: &Command, args: &Args<'_>, cost: Cost) {
        // Skip commands with invalid arguments, and sharded pub/sub commands, whose channels are not keys.
        let Ok(keys) = keys::keys(command, args) else { return };
        let count = keys.clone().count() as u64;
        if count == 0 || command.flags.has(Flags::PUBSUB) {
            return;
        }
        self.all = self.all.plus(cost);
        let is_sampled = self.rng.below(self.options.sample_ratio) == 0;
        let mut selected = 0;
        for key in keys.map(|(index, _)| args.get(index)) {
            if self.options.slots.as_ref().is_none_or(|slots| slots.binary_search(&slots::slot_of(key)).is_ok()) {
                selected += 1;
                if is_sampled {
                    self.add(key, Cost { nanoseconds: cost.nanoseconds / count, bytes: cost.bytes / count });
                }
            }
        }
        let share = |whole: u64| whole.saturating_mul(selected) / count;
        let cost = Cost { nanoseconds: share(cost.nanoseconds), bytes: share(cost.bytes) };
        self.selected = self.selected.plus(cost);
        if is_sampled {
            self.sampled = self.sampled.plus(cost);
        }
    }

    fn add(&mut self, key: &[u8], cost: Cost) {
        let hash = self.hasher.hash_one(key);
        if self.options.cpu {
            self.by_cpu.add(hash, key, cost.nanoseconds);
        }
        if self.options.net {
            self.by_net.add(hash, key, cost.bytes);
        }
    }
}

/// Writes the reply to HOTKEYS GET. `shards` is empty if tracking was never started or has been reset.
pub fn write_report(out: &mut Writer<'_>, shards: &[HotKeys], now: Times) {
    let Some(first) = shards.first() else { return out.null() };
    let options = &first.options;
    let totals = totals(first, shards, now);
    out.array(1);
    out.map(3 + totals.len() + usize::from(options.cpu) + usize::from(options.net));
    out.bulk_str("tracking-active");
    out.int(first.is_active().into());
    out.bulk_str("sample-ratio");
    out.int(options.sample_ratio as i64);
    out.bulk_str("selected-slots");
    write_slots(out, options.slots.as_deref());
    for (name, value) in totals {
        out.bulk_str(name);
        out.int(value as i64);
    }
    if options.cpu {
        out.bulk_str("by-cpu-time-us");
        write_keys(out, &summary::top_keys_by_weight(shards.iter().map(|shard| &shard.by_cpu), options.count), 1000);
    }
    if options.net {
        out.bulk_str("by-net-bytes");
        write_keys(out, &summary::top_keys_by_weight(shards.iter().map(|shard| &shard.by_net), options.count), 1);
    }
}

/// Returns the numeric fields of the HOTKEYS GET reply that apply to the options of HOTKEYS START.
fn totals(first: &HotKeys, shards: &[HotKeys], now: Times) -> Vec<(&'static str, u64)> {
    let sum = |of: fn(&HotKeys) -> Cost| shards.iter().map(of).fold(Cost::default(), Cost::plus);
    let (all, selected, sampled) = (sum(|shard| shard.all), sum(|shard| shard.selected), sum(|shard| shard.sampled));
    let (options, start, end) = (&first.options, first.started, first.stopped.unwrap_or(now));
    let selects = options.slots.is_some();
    let samples = selects && options.sample_ratio > 1;
    let fields = [
        (samples, "sampled-commands-selected-slots-us", sampled.nanoseconds / 1000),
        (selects, "all-commands-selected-slots-us", selected.nanoseconds / 1000),
        (true, "all-commands-all-slots-us", all.nanoseconds / 1000),
        (samples, "net-bytes-sampled-commands-selected-slots", sampled.bytes),
        (selects, "net-bytes-all-commands-selected-slots", selected.bytes),
        (true, "net-bytes-all-commands-all-slots", all.bytes),
        (true, "collection-start-time-unix-ms", start.unix_ms),
        (true, "collection-duration-ms", end.steady_ms.saturating_sub(start.steady_ms)),
        (options.cpu, "total-cpu-time-user-ms", end.cpu.user_us.saturating_sub(start.cpu.user_us) / 1000),
        (options.cpu, "total-cpu-time-sys-ms", end.cpu.sys_us.saturating_sub(start.cpu.sys_us) / 1000),
        (options.net, "total-net-bytes", sampled.bytes),
        (options.is_background, "background", 1),
    ];
    fields.into_iter().filter(|(is_shown, ..)| *is_shown).map(|(_, name, value)| (name, value)).collect()
}

/// Writes ranges as `[first, last]` and single slots as `[slot]`.
fn write_slots(out: &mut Writer<'_>, slots: Option<&[u16]>) {
    let ranges: Vec<(u16, u16)> = match slots {
        None => vec![(0, SLOTS - 1)],
        Some(slots) => slots.chunk_by(|a, b| a + 1 == *b).map(|run| (run[0], run[run.len() - 1])).collect(),
    };
    out.array(ranges.len());
    for (first, last) in ranges {
        out.array(if first == last { 1 } else { 2 });
        out.int(first.into());
        if first != last {
            out.int(last.into());
        }
    }
}

fn write_keys(out: &mut Writer<'_>, keys: &[(&[u8], u64)], unit: u64) {
    out.array(2 * keys.len());
    for (name, weight) in keys {
        out.bulk(name);
        out.int((weight / unit) as i64);
    }
}
