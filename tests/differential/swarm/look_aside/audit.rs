//! The four checks. They know what was written and what is left, and nothing about the work that they judge.
//!
//! A run continues after a complaint, so that one fault does not hide the next.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use super::items::{Class, Item};
use super::{Application, Budget, HOT_KEYS, MIB};
use crate::common::Reply;
use crate::common::node::Info;
use crate::differential::generator::words;
use crate::differential::swarm::checks::eventually;

/// The share of the capacity that may be evicted beyond twice the bytes written. It covers the last victim, which may be
/// the largest item.
const SLACK_PERCENT: i64 = 5;
const MIN_FULL_PERCENT: i64 = 90;
/// Eviction samples keys, so it may meet a few hot ones.
const MAX_LOST_HOT_KEYS: usize = HOT_KEYS / 10;
/// What the kernel charges to a container for an idle connection.
const SOCKET_BYTES: i64 = 4 << 10;
/// What `maxmemory` covers of an idle connection.
const CONNECTION_BYTES: i64 = 1536;
const SAMPLE_PERIOD: Duration = Duration::from_millis(25);
/// A node's periodic work runs once in this time.
const REST: Duration = Duration::from_millis(120);

/// The primary's memory at one moment.
struct Memory {
    data_bytes: i64,
    cold_bytes: i64,
    connections: i64,
    stated_limit: i64,
    /// The stated limit, as far as the container's use demands it. The checks give no credit for a lower one.
    limit: i64,
}

impl Memory {
    fn of(info: &Info, budget: Budget) -> Memory {
        let optional = |field| info.has(field).then(|| info.number(field));
        let data_bytes = info.number("used_memory") - info.number("mem_not_counted_for_evict");
        let connections = info.number("connected_clients");
        let used_bytes = info.number("used_memory_rss") + connections * SOCKET_BYTES;
        let affordable_bytes = data_bytes + budget.container_bytes / 8 * 7 - used_bytes;
        let stated_limit = optional("effective_maxmemory").unwrap_or(budget.maxmemory);
        let limit = stated_limit.max(affordable_bytes).min(budget.maxmemory);
        Memory { data_bytes, cold_bytes: optional("tier_values_bytes").unwrap_or(0), connections, stated_limit, limit }
    }
}

pub(super) struct Audit<'a> {
    app: &'a Application<'a>,
    /// The limit at the last rest.
    limit: i64,
    /// The number of clients at the last rest.
    connections: i64,
    /// The most by which evictions exceed their allowance, over all intervals that end at the last rest.
    excess_bytes: i64,
    /// The highest resident memory of any node so far.
    peak_bytes: i64,
    evicted_bytes: i64,
    activity: String,
    complaints: Vec<String>,
}

/// Returns the live bytes at which a tier is full.
fn tier_capacity_bytes(budget: Budget) -> i64 {
    budget.tier_bytes() / 4 * 3
}

pub(super) fn capacity_bytes(budget: Budget, has_tier: bool) -> i64 {
    budget.maxmemory + if has_tier { tier_capacity_bytes(budget) } else { 0 }
}

impl<'a> Audit<'a> {
    pub(super) fn new(app: &'a Application<'a>) -> Audit<'a> {
        Audit {
            app,
            limit: app.budget.maxmemory,
            connections: 0,
            excess_bytes: 0,
            peak_bytes: 0,
            evicted_bytes: 0,
            activity: String::new(),
            complaints: Vec::new(),
        }
    }

    /// Runs `work`, lets the cache come to rest, and checks it.
    pub(super) fn judge(&mut self, activity: String, work: impl FnOnce() + Send) {
        let nodes = self.app.nodes;
        nodes.note(activity.clone());
        self.activity = activity;
        let earlier_outages = nodes.primary_outages.ended();
        let lowest_limit = self.watch(work);
        let memory = self.rest();
        let lowest_limit = lowest_limit.min(memory.limit);
        let evicted = self.take_evicted();
        let connection_bytes = (memory.connections - self.connections).max(0) * CONNECTION_BYTES;
        self.check_conservation(&evicted, self.limit - lowest_limit + connection_bytes);
        // A new primary has not seen the reads, and may hold the same data in less memory.
        let is_same_primary = !nodes.primary_outages.any_after(earlier_outages);
        if is_same_primary && !evicted.is_empty() {
            self.check_fullness(lowest_limit);
        }
        self.check_victims(&evicted, is_same_primary);
        self.check_bounds();
        self.limit = memory.limit;
        self.connections = memory.connections;
    }

    pub(super) fn finish(mut self) {
        self.check_bounds();
        let seed = self.app.nodes.plan.seed;
        assert!(self.complaints.is_empty(), "seed {seed}:\n{}", self.complaints.join("\n"));
        assert!(self.evicted_bytes >= 2 * self.app.evictable_bytes, "seed {seed}: the cache has not turned over");
        println!("{} evicted, at most {} resident", mib(self.evicted_bytes), mib(self.peak_bytes));
    }

    fn complain(&mut self, complaint: &str) {
        let line = format!("{complaint} (in {})", self.activity);
        println!("{line}");
        self.complaints.push(line);
    }

    /// Runs `work`, whose clients panic if they are refused or closed. Returns the lowest limit meanwhile.
    fn watch(&mut self, work: impl FnOnce() + Send) -> i64 {
        let mut lowest_limit = self.limit;
        std::thread::scope(|scope| {
            let worker = scope.spawn(|| {
                let result = catch_unwind(AssertUnwindSafe(work));
                std::thread::sleep(REST);
                result
            });
            while !worker.is_finished() {
                if let Ok(info) = Info::of(self.app.nodes.primary().port) {
                    lowest_limit = lowest_limit.min(Memory::of(&info, self.app.budget).limit);
                }
                std::thread::sleep(SAMPLE_PERIOD);
            }
            if let Err(panic) = worker.join().expect("its panic is caught") {
                let text = panic.downcast_ref::<String>().and_then(|text| text.split("\nthe client's").next());
                self.complain(&format!("service: {:.300}", text.unwrap_or("a client has failed")));
            }
        });
        lowest_limit
    }

    fn memory(&self) -> Memory {
        Memory::of(&self.app.nodes.primary().info(), self.app.budget)
    }

    fn rest(&self) -> Memory {
        eventually(|| {
            let Memory { data_bytes, stated_limit, limit, .. } = self.memory();
            if stated_limit < limit - limit * SLACK_PERCENT / 100 {
                Err(format!("fullness: the limit stays at {}, although {} fit", mib(stated_limit), mib(limit)))
            } else if data_bytes > stated_limit.min(limit) + MIB {
                Err(format!("bounds: the data stays at {}, above {}", mib(data_bytes), mib(stated_limit)))
            } else {
                Ok(())
            }
        });
        self.memory()
    }

    /// Removes the items that the primary lacks from the stock, and returns them.
    fn take_evicted(&self) -> Vec<Item> {
        let items = std::mem::take(&mut self.app.stock().items);
        let mut evicted = Vec::new();
        for items in Vec::from_iter(items).chunks(5000) {
            let probes = || items.iter().map(|item| words(&format!("EXISTS {}", item.key()))).collect();
            for (item, reply) in items.iter().zip(self.app.retry(0, |client| client.ask_all(probes()))) {
                if reply == Reply::Int(0) {
                    evicted.push(*item);
                } else {
                    self.app.stock().items.insert(*item);
                }
            }
        }
        evicted
    }

    /// `lost_room_bytes` is the room for items that a lower limit and new connections have taken.
    fn check_conservation(&mut self, evicted: &[Item], lost_room_bytes: i64) {
        let written_bytes = std::mem::take(&mut self.app.stock().written_bytes);
        let evicted_bytes: i64 = evicted.iter().map(Item::bytes).sum();
        self.evicted_bytes += evicted_bytes;
        self.excess_bytes = (self.excess_bytes + evicted_bytes - 2 * written_bytes - lost_room_bytes).max(0);
        let capacity_bytes = capacity_bytes(self.app.budget, self.app.nodes.plan.has_tier);
        if self.excess_bytes > capacity_bytes * SLACK_PERCENT / 100 {
            let [evicted, capacity, written, excess] =
                [evicted_bytes, capacity_bytes, written_bytes, self.excess_bytes].map(mib);
            self.complain(&format!(
                "conservation: {evicted} of {capacity} evicted for {written} written, {excess} too much"
            ));
            self.excess_bytes = 0;
        }
    }

    fn check_fullness(&mut self, limit: i64) {
        let Memory { data_bytes, cold_bytes, .. } = self.memory();
        if (100 * data_bytes / limit).max(100 * cold_bytes / tier_capacity_bytes(self.app.budget)) < MIN_FULL_PERCENT {
            self.complain(&format!("fullness: the cache has evicted, and holds {} of {}", mib(data_bytes), mib(limit)));
        }
        // The node's own count would pass a cache that slowly fills with anything but items.
        let item_bytes: i64 = self.app.stock().items.iter().map(Item::bytes).sum();
        if item_bytes < data_bytes / 2 {
            self.complain(&format!("fullness: only {} of {} are items", mib(item_bytes), mib(data_bytes)));
        }
    }

    fn check_victims(&mut self, evicted: &[Item], knows_hot_keys: bool) {
        let count = |class| evicted.iter().filter(|item| item.class == class).count();
        if count(Class::Permanent) > 0 {
            self.complain(&format!("service: {} keys without an expiry are lost", count(Class::Permanent)));
        }
        if count(Class::Hot) > MAX_LOST_HOT_KEYS && knows_hot_keys && !self.app.policy().ends_with("random") {
            let others = count(Class::Ordinary);
            let left = self.app.stock().items.iter().filter(|item| item.class == Class::Ordinary).count();
            self.complain(&format!(
                "service: {} hot keys are evicted with {others} others, and {left} stay",
                count(Class::Hot)
            ));
        }
    }

    fn check_bounds(&mut self) {
        let (nodes, limit) = (self.app.nodes, self.app.budget.container_bytes);
        for (index, node) in nodes.all.iter().enumerate() {
            let peak_bytes = node.peak_bytes() as i64;
            if nodes.container.is_some() && peak_bytes > limit.max(self.peak_bytes) {
                let role = if index == nodes.primary_index() { "primary" } else { "replica" };
                self.complain(&format!("bounds: the {role} has taken {} of {}", mib(peak_bytes), mib(limit)));
            }
            self.peak_bytes = self.peak_bytes.max(peak_bytes);
        }
    }
}

fn mib(bytes: i64) -> String {
    format!("{:.1} MiB", bytes as f64 / MIB as f64)
}
