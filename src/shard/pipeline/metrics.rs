//! Per-shard command metrics: durations, counts, command logs (`slowlog-log-slower-than`, `commandlog-*`), hot keys,
//! slot statistics (`cluster-slot-stats-enabled`), `latency-tracking` and the latency monitor. This file decides what
//! is recorded, and `observe/` stores and formats it.
//!
//! Command logs, hot keys, slot statistics and the latency monitor together cost a command one comparison,
//! [`Metrics::charge_and_should_observe`]. While sizes are logged, or hot keys or slots are tracked, it is true for
//! every command. The same comparison samples commands by time, for the placement of slots and connections.

use std::sync::atomic::Ordering;

use crate::acl::Reason;
use crate::base::clock::{self, TickRate};
use crate::base::sys::CpuTime;
use crate::commands::lookup::CommandId;
use crate::commands::redaction::RedactedArgs;
use crate::commands::{Command, Flags, keys};
use crate::config::Config;
use crate::observe::commandlog::{CommandLog, EntryLimits, Kind, Sender};
use crate::observe::hotkeys::{Cost, HotKeys, Times};
use crate::observe::latency::LatencyMonitor;
use crate::observe::slot_stats::{SlotStats, Usage};
use crate::observe::stats::{LatencyTracking, ShardStats};
use crate::resp::Args;
use crate::session::batch::Response;
use crate::session::client::Client;
use crate::session::table::ClientTable;
use crate::shard::limits::{AFFINITY_VOTES_PER_ROUND, HEAT_SAMPLES, MAX_PERIODS_PER_SAMPLE, SAMPLE_PERIOD_US};
use crate::shard::{Env, Shared};
use crate::slots::slot_of;

const SAMPLE_PERIOD_NANOSECONDS: i64 = SAMPLE_PERIOD_US as i64 * 1000;

pub(crate) struct Metrics {
    pub stats: ShardStats,
    /// Indexed by [`Kind`].
    logs: [CommandLog; Kind::COUNT],
    /// Present from HOTKEYS START until HOTKEYS RESET.
    hot_keys: Option<Box<HotKeys>>,
    pub slots: SlotStats,
    pub latency: LatencyMonitor,
    /// The shortest command duration that a command log or the latency monitor records.
    logged_from_nanoseconds: u64,
    /// The shortest command duration that `observe` records. Equal to `logged_from_nanoseconds`, or 0 while hot keys or
    /// slot statistics are tracked.
    observed_from_nanoseconds: u64,
    /// The command time left until the next command is passed to [`Metrics::observe`]. Never above
    /// `observed_from_nanoseconds`, so a command of at least that duration is always observed.
    budget_nanoseconds: i64,
    /// How much more command time must pass, after `budget_nanoseconds` has run out, until the next load sample is
    /// taken. `None` on a node with one shard, which takes no samples.
    sample_after_nanoseconds: Option<i64>,
    /// Load samples: each is a slot and the microseconds of command time attributed to it.
    heat: Vec<(u16, u32)>,
    /// How many of the next commands count towards client affinity even if they are not load samples.
    affinity_votes: u32,
    rate: TickRate,
    /// When the tick and the running command began, in clock ticks.
    tick_began: u64,
    command_began: u64,
}

impl Metrics {
    pub(crate) fn new(shared: &Shared, config: &Config, commands: usize) -> Metrics {
        let mut metrics = Metrics {
            stats: ShardStats::new(commands),
            logs: shared.counters.next_log_ids.clone().map(|ids| CommandLog::new(ids, -1, 0)),
            hot_keys: None,
            slots: SlotStats::default(),
            latency: LatencyMonitor::new(config.latency_monitor_threshold),
            logged_from_nanoseconds: 0,
            observed_from_nanoseconds: 0,
            budget_nanoseconds: 0,
            sample_after_nanoseconds: None,
            heat: Vec::new(),
            affinity_votes: 0,
            rate: TickRate::measure(),
            tick_began: clock::ticks(),
            command_began: 0,
        };
        metrics.configure(config);
        metrics
    }

    pub(crate) fn set_shards(&mut self, shards: usize) {
        self.sample_after_nanoseconds = (shards > 1).then_some(SAMPLE_PERIOD_NANOSECONDS);
        self.renew_budget();
    }

    pub(crate) fn configure(&mut self, config: &Config) {
        let (args, arg_bytes) = (config.slowlog_entry_max_argc as usize, config.slowlog_entry_max_string_len as usize);
        for (kind, threshold, max_len) in [
            (Kind::Slow, config.slowlog_log_slower_than, config.slowlog_max_len),
            (Kind::LargeRequest, config.commandlog_request_larger_than, config.commandlog_large_request_max_len),
            (Kind::LargeReply, config.commandlog_reply_larger_than, config.commandlog_large_reply_max_len),
        ] {
            self.log(kind).set_threshold(threshold);
            self.log(kind).set_max_len(max_len as usize);
            self.log(kind).set_entry_limits(EntryLimits { args, arg_bytes });
        }
        self.latency.set_threshold_ms(config.latency_monitor_threshold);
        let counts_slots = ["yes", "cpu", "net"].iter().any(|word| config.cluster_slot_stats_enabled.has(word));
        self.slots.set_enabled(counts_slots && (config.cluster_enabled || config.core_endpoints));
        self.logged_from_nanoseconds = logged_from_nanoseconds(config);
        self.update_threshold();
        self.stats.set_latency_tracking(if config.latency_tracking {
            LatencyTracking::On
        } else {
            LatencyTracking::Off
        });
    }

    fn update_threshold(&mut self) {
        let tracks = self.slots.is_enabled() || self.hot_keys().is_some_and(HotKeys::is_active);
        self.observed_from_nanoseconds = if tracks { 0 } else { self.logged_from_nanoseconds };
        self.renew_budget();
    }

    /// Refills `budget_nanoseconds`. If the latest command is taken as a load sample, returns the microseconds of
    /// command time that the sample stands for, and otherwise 0.
    fn renew_budget(&mut self) -> u32 {
        let threshold = i64::try_from(self.observed_from_nanoseconds).unwrap_or(i64::MAX);
        let left = std::mem::replace(&mut self.budget_nanoseconds, threshold);
        let Some(after) = &mut self.sample_after_nanoseconds else { return 0 };
        let overdue = -after.saturating_add(left).max(-i64::MAX);
        let periods = overdue.div_euclid(SAMPLE_PERIOD_NANOSECONDS) + 1;
        let until_next = SAMPLE_PERIOD_NANOSECONDS - overdue.rem_euclid(SAMPLE_PERIOD_NANOSECONDS);
        self.budget_nanoseconds = if self.affinity_votes > 0 { 0 } else { threshold.min(until_next) };
        *after = until_next - self.budget_nanoseconds;
        periods.clamp(0, MAX_PERIODS_PER_SAMPLE.into()) as u32 * SAMPLE_PERIOD_US
    }

    pub(crate) fn log(&mut self, kind: Kind) -> &mut CommandLog {
        &mut self.logs[kind as usize]
    }

    pub(crate) fn hot_keys(&self) -> Option<&HotKeys> {
        self.hot_keys.as_deref()
    }

    pub(crate) fn set_hot_keys(&mut self, hot_keys: Option<HotKeys>) {
        self.hot_keys = hot_keys.map(Box::new);
        self.update_threshold();
    }

    /// Stops tracking hot keys, keeping the results.
    pub(crate) fn stop_hot_keys(&mut self) {
        if let Some(hot_keys) = &mut self.hot_keys {
            hot_keys.stop(read_times());
        }
        self.update_threshold();
    }

    pub(crate) fn stop_overdue_hot_keys(&mut self, now_ms: u64) {
        if self.hot_keys().is_some_and(|hot_keys| hot_keys.is_overdue(now_ms)) {
            self.stop_hot_keys();
        }
    }

    pub(crate) fn begin_tick(&mut self) {
        self.tick_began = clock::ticks();
    }

    #[inline]
    pub(crate) fn end_tick(&mut self) {
        self.stats.counters.ticks += 1;
        self.stats.counters.tick_nanos += self.nanoseconds_since(self.tick_began);
    }

    #[inline]
    pub(crate) fn begin_command(&mut self) {
        self.command_began = clock::ticks();
    }

    /// Returns when the running command began, in clock ticks.
    #[inline]
    pub(crate) fn command_began(&self) -> u64 {
        self.command_began
    }

    /// Returns the time, in clock ticks, that lies `nanoseconds` after the start of the running command.
    pub(crate) fn ticks_from_command(&self, nanoseconds: u64) -> u64 {
        self.command_began.saturating_add(self.rate.ticks(nanoseconds))
    }

    /// Returns the duration of the command that has just run, in nanoseconds. One clock reading ends a command and
    /// begins the next, so the duration includes parsing and routing.
    #[inline]
    pub(crate) fn lap(&mut self) -> u64 {
        self.lap_since(self.command_began)
    }

    /// Returns the nanoseconds since `ticks`, and starts timing the next command.
    #[inline]
    pub(crate) fn lap_since(&mut self, ticks: u64) -> u64 {
        self.command_began = clock::ticks();
        self.rate.nanoseconds(ticks, self.command_began)
    }

    /// Returns the nanoseconds since the last command ended.
    pub(crate) fn idle_nanoseconds(&self) -> u64 {
        self.nanoseconds_since(self.command_began)
    }

    #[inline]
    pub(crate) fn nanoseconds_since(&self, ticks: u64) -> u64 {
        self.rate.nanoseconds(ticks, clock::ticks())
    }

    /// Subtracts a command's duration from the sampling budget. Returns true if the command must be passed to
    /// [`Metrics::observe`].
    #[inline]
    pub(crate) fn charge_and_should_observe(&mut self, nanoseconds: u64) -> bool {
        self.budget_nanoseconds = self.budget_nanoseconds.wrapping_sub_unsigned(nanoseconds);
        self.budget_nanoseconds <= 0
    }

    /// Counts a finished command, on its client's shard.
    #[inline(always)]
    pub(crate) fn record(&mut self, id: CommandId, response: &Response) {
        self.stats.record_call(id.index(), response.nanoseconds, response.result);
    }

    /// Records statistics for a command that ran on the client's shard, and schedules its reply for sending.
    #[inline(always)]
    pub(crate) fn record_run(
        &mut self,
        env: &Env,
        clients: &mut ClientTable,
        client: &mut Client,
        id: CommandId,
        args: &Args<'_>,
        response: &Response,
    ) {
        self.record(id, response);
        if self.charge_and_should_observe(response.nanoseconds) {
            self.observe(env, client, id, args, response.nanoseconds, response.reply_bytes as usize);
        }
        clients.mark_for_flush(client);
    }

    /// Feeds a finished command to the command logs, hot keys, slot statistics and latency monitor.
    #[cold]
    pub(crate) fn observe(
        &mut self,
        env: &Env,
        client: &Client,
        id: CommandId,
        args: &Args<'_>,
        nanoseconds: u64,
        reply_bytes: usize,
    ) {
        let command = env.commands.get(id);
        let sampled_us = self.renew_budget();
        if sampled_us > 0 || self.affinity_votes > 0 {
            self.affinity_votes = self.affinity_votes.saturating_sub(1);
            self.sample(env, client, command, args, sampled_us);
        }
        if nanoseconds < self.observed_from_nanoseconds {
            return;
        }
        let flags = command.flags;
        let now_s = env.now.unix_ms / 1000;
        let (request_bytes, reply_bytes) = (args.request_bytes() as u64, reply_bytes as u64);
        let measured =
            [(Kind::Slow, nanoseconds / 1000), (Kind::LargeRequest, request_bytes), (Kind::LargeReply, reply_bytes)];
        for (kind, value) in measured {
            let log = self.log(kind);
            if log.should_log(value) && !flags.has(Flags::SKIP_SLOWLOG) {
                let sender = Sender { addr: &client.address(), name: client.identity.name.as_bytes() };
                log.push(now_s, value, &RedactedArgs::of(Some(command), args), sender);
            }
        }
        // Hot-key tracking ignores commands from the primary, because only some of them pass through this function.
        if let Some(hot_keys) = &mut self.hot_keys
            && hot_keys.is_active()
            && !client.session.modes.from_primary
        {
            hot_keys.record(command, args, Cost { nanoseconds, bytes: request_bytes + reply_bytes });
        }
        if self.slots.is_enabled() {
            let bytes_out = if client.session.modes.from_primary { 0 } else { reply_bytes };
            self.count_for_slot(env, command, args, Usage { nanoseconds, bytes_in: request_bytes, bytes_out });
        }
        let event = if flags.has(Flags::FAST) { "fast-command" } else { "command" };
        self.latency.observe(event, now_s, nanoseconds / 1_000_000);
    }

    fn sample(&mut self, env: &Env, client: &Client, command: &Command, args: &Args<'_>, sampled_us: u32) {
        let Some(slot) = first_slot(command, args) else { return };
        if sampled_us > 0 && self.heat.len() < HEAT_SAMPLES {
            self.heat.push((slot, sampled_us));
        }
        client.placement.sampled_us.update(|us| us.saturating_add(sampled_us));
        client.placement.affinity.update(|affinity| affinity.with_sample(env.slots.shard_of(slot)));
    }

    /// Lets the next [`AFFINITY_VOTES_PER_ROUND`] commands count towards their clients' affinity.
    pub(crate) fn renew_affinity_votes(&mut self) {
        self.affinity_votes = AFFINITY_VOTES_PER_ROUND;
        self.renew_budget();
    }

    /// Counts a command or login that access control has denied.
    pub(crate) fn count_denial(&mut self, reason: Reason) {
        let counters = &mut self.stats.counters;
        match reason {
            Reason::Database => counters.database_denied += 1,
            Reason::Command => counters.command_denied += 1,
            Reason::Key => counters.key_denied += 1,
            Reason::Channel => counters.channel_denied += 1,
            Reason::Auth => counters.auth_denied += 1,
            Reason::TlsCertificate => counters.certificate_denied += 1,
        }
    }

    /// Takes the load samples collected since the last call. Each is a slot that this shard's clients used, and
    /// microseconds of command time. Slots may repeat.
    pub(crate) fn take_slot_load_samples(&mut self) -> Vec<(u16, u32)> {
        // Keep the buffer, so that sampling does not allocate.
        let heat = self.heat.clone();
        self.heat.clear();
        heat
    }

    /// Counts a command from the primary's stream that was applied without a client.
    #[cold]
    pub(crate) fn count_applied_for_slot(&mut self, env: &Env, id: CommandId, args: &Args<'_>, nanoseconds: u64) {
        let usage = Usage { nanoseconds, bytes_in: args.request_bytes() as u64, bytes_out: 0 };
        self.count_for_slot(env, env.commands.get(id), args, usage);
    }

    /// Adds a command's usage to its slot. Replication traffic is estimated from the request size, because measuring it
    /// would slow every write.
    fn count_for_slot(&mut self, env: &Env, command: &Command, args: &Args<'_>, mut usage: Usage) {
        let Some(slot) = first_slot(command, args) else { return };
        if command.flags.has(Flags::WRITE) {
            usage.bytes_out += usage.bytes_in * env.shared.replication.replicas.load(Ordering::Relaxed) as u64;
        }
        self.slots.add(slot, usage);
    }
}

fn first_slot(command: &Command, args: &Args<'_>) -> Option<u16> {
    let mut first = None;
    keys::for_each_routing_arg(command, args, |index| first = first.or(Some(index)));
    first.and_then(|index| args.opt(index)).map(slot_of)
}

pub(in crate::shard) fn read_times() -> Times {
    Times { unix_ms: clock::unix_ms(), steady_ms: clock::steady_ms(), cpu: CpuTime::of_process() }
}

/// Returns the shortest command duration that a command log or the latency monitor records.
fn logged_from_nanoseconds(config: &Config) -> u64 {
    if config.commandlog_request_larger_than >= 0 || config.commandlog_reply_larger_than >= 0 {
        return 0;
    }
    let log = u64::try_from(config.slowlog_log_slower_than).map_or(u64::MAX, |us| us.saturating_mul(1000));
    let monitor = match config.latency_monitor_threshold {
        0 => u64::MAX,
        ms => ms.saturating_mul(1_000_000),
    };
    log.min(monitor)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn affinity_votes_observe_quick_commands_without_adding_load_samples() {
        let shared = Shared::new(2, String::new(), std::sync::mpsc::channel().0);
        let mut metrics = Metrics::new(&shared, &Config::default(), 1);
        metrics.set_shards(2);
        metrics.renew_affinity_votes();
        let run_for_a_microsecond = |_| {
            assert!(metrics.charge_and_should_observe(1000));
            metrics.renew_budget()
        };
        assert_eq!((0..3 * SAMPLE_PERIOD_US).map(run_for_a_microsecond).sum::<u32>(), 3 * SAMPLE_PERIOD_US);
    }
}
