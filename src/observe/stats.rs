//! Per-shard statistics counters, and how they are merged for the whole node.
//!
//! Invariants
//! - Only the owning shard writes to its [`ShardStats`]. Other shards see clones.
//! - `merge` is associative and commutative, except for the order of error codes, so shards may be merged in any order.
//! - Counting allocates only the first time that a command, an error code or a latency range is seen.
//!
//! This module identifies commands only by index. Their names are supplied when INFO is rendered.

use super::histogram::Histogram;
use crate::base::write_waits::WaitReason;

/// The maximum number of distinct error codes. Scripts can invent codes, so without a limit a client could exhaust
/// memory.
pub(crate) const MAX_ERROR_CODES: usize = 128;
/// The entry that replaces all error codes in INFO once there are more than [`MAX_ERROR_CODES`], until CONFIG
/// RESETSTAT. Redis 7.4 does the same.
pub(crate) const ERRORSTATS_DISABLED: &str = "ERRORSTATS_DISABLED";
/// The number of bytes of a reply that are searched for an error code. A longer first word counts as `ERR`.
const MAX_ERROR_CODE_BYTES: usize = 31;
/// The number of samples over which rates are averaged. At 10 samples per second, this is 1.6 s.
pub(crate) const RATE_SAMPLES: usize = 16;

macro_rules! counters {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// Counters since start-up or the last CONFIG RESETSTAT.
        #[derive(Clone, Debug, Default, PartialEq, Eq)]
        pub(crate) struct Counters {
            $($(#[$doc])* pub $name: u64,)*
            /// The time for which writers have waited, by reason.
            pub write_wait_micros: [u64; WaitReason::ALL.len()],
        }

        impl Counters {
            /// Adds the counters of another shard.
            pub(crate) fn merge(&mut self, other: &Counters) {
                $(self.$name += other.$name;)*
                self.write_wait_micros.iter_mut().zip(other.write_wait_micros).for_each(|(sum, part)| *sum += part);
            }
        }
    };
}

counters! {
    connections_received,
    /// Connections rejected by `maxclients` or protected mode.
    connections_rejected,
    commands_processed,
    net_input_bytes,
    net_output_bytes,
    reads_processed,
    writes_processed,
    keyspace_hits,
    keyspace_misses,
    expired_keys,
    /// Hash fields deleted by their own expiry.
    expired_fields,
    /// Expiry cycles that stopped at their time limit.
    expired_time_cap_reached,
    expire_cycle_nanos,
    evicted_keys,
    /// Keys and large objects freed in the background.
    lazyfreed_objects,
    /// Keys that compaction moved, wholly or in part, and keys that it visited and left.
    defrag_key_hits,
    defrag_key_misses,
    defrag_nanos,
    /// Time spent above `maxmemory`.
    eviction_exceeded_nanos,
    /// Clients closed to keep within `maxmemory-clients`.
    evicted_clients,
    /// Clients closed for `client-query-buffer-limit`.
    query_buffer_limit_disconnections,
    /// Clients closed for `client-output-buffer-limit`.
    output_buffer_limit_disconnections,
    error_replies,
    dump_payload_sanitizations,
    auth_denied,
    command_denied,
    key_denied,
    channel_denied,
    certificate_denied,
    database_denied,
    /// Iterations of the event loop. `tick_nanos` is their total duration.
    ticks,
    tick_nanos,
    /// The part of `tick_nanos` spent in commands.
    command_nanos,
    /// Commands called by scripts, also included in `commands_processed`. `nested_nanos` is their part of
    /// `command_nanos`.
    nested_commands,
    nested_nanos,
    /// The number of multi-slot commands, MULTI blocks and scripts. On a node with several shards, the client's later
    /// pipelined commands must wait for such a command.
    coordinated_commands,
    /// For the balancer, and counted even if one shard has all keys: the check-outs and fetches that several shards
    /// would need, the scripts and watched blocks that travel to their one slot instead, and the keys after the first
    /// of multi-slot commands that can be split. The first two are partly estimated from samples.
    check_out_commands,
    single_key_scripts,
    extra_split_keys,
    /// Commands forwarded to the shard that owns their keys. `remote_commands_executed` counts those run for another
    /// shard.
    remote_commands_sent,
    remote_commands_executed,
    /// Connections moved to this shard from another shard. `connection_moves_cancelled` counts cancelled moves away
    /// from this shard.
    connections_moved_in,
    connection_moves_cancelled,
    /// Time slices given to heavy clients (those with long pipelines or slow commands), which run after the other
    /// clients.
    heavy_slices,
    /// Segments of the key hash table that snapshot scans have written. `snapshot_forced_keys` counts the keys written
    /// before the scan reached them, because they were about to change. `snapshot_bytes` is the total size of the
    /// written records.
    snapshot_walked_segments,
    snapshot_forced_keys,
    snapshot_bytes,
    /// Cross-shard messages of any kind. `batches_sent` counts the batches that carried them.
    messages_sent,
    batches_sent,
    /// Commands of this shard's clients that were sequenced, their keys, and the bundles that carried them.
    sequenced_commands,
    sequenced_keys,
    bundles,
    /// The number of other shards that took part, summed over the bundles.
    bundle_parts_sent,
    /// The number of times that a client's sequenced commands had to wait for locks or a pause after all.
    bundles_diverted,
    /// The number of sequenced reads that ran later, on a copy of their key.
    deferred_reads,
    /// Transactions started by this shard's clients: multi-shard commands, MULTI blocks, and other commands that took
    /// key locks.
    transactions,
    /// Attempts to lock keys that the owning shard refused because the keys were already locked.
    transactions_refused,
    /// The number of times that a script fetched keys not declared in KEYS, or whole tables, from other shards.
    script_fetches,
    /// Scripts that were rolled back and rerun while holding a lock on all shards.
    scripts_restarted,
    /// Lock requests that were sent to a shard with the instruction to wait until the keys are free.
    transactions_waited,
    /// Requests of any kind that waited for a lock on this shard.
    lock_waits,
    /// The number of times that this shard's set of slots changed. `keys_moved_in` counts the keys that the shard
    /// received in those changes.
    slot_moves,
    keys_moved_in,
    /// Batches of writes that this shard sent to the journal, the ordered log behind replication and the append-only
    /// file. `journal_bytes` is their total size.
    journal_batches,
    journal_bytes,
    /// Calls of `io_uring_enter` or `epoll_wait`.
    ring_enters,
    /// The number of times that this shard's executor slept waiting for I/O. `wakeups_sent` counts how often this
    /// executor woke another executor.
    parks,
    wakeups_sent,
}

/// The outcome of a command call.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum CallResult {
    #[default]
    Ok,
    /// The command replied with an error.
    Failed,
    /// The command was not executed. See [`CommandStats::rejected_calls`].
    Rejected,
}

/// The statistics of one command.
#[derive(Clone, Debug, Default)]
pub(crate) struct CommandStats {
    /// Executed calls, including failed ones.
    pub calls: u64,
    /// The total execution time, in nanoseconds because many calls take less than a microsecond.
    pub nanos: u64,
    /// Calls rejected before execution: wrong arity, no permission, or out of memory.
    pub rejected_calls: u64,
    pub failed_calls: u64,
    /// The latency histogram. Empty while `latency-tracking` is off.
    pub latency: Histogram,
}

impl CommandStats {
    pub(crate) fn is_used(&self) -> bool {
        self.calls + self.rejected_calls + self.failed_calls > 0
    }

    pub(crate) fn micros(&self) -> u64 {
        self.nanos / 1000
    }

    fn merge(&mut self, other: &CommandStats) {
        self.calls += other.calls;
        self.nanos += other.nanos;
        self.rejected_calls += other.rejected_calls;
        self.failed_calls += other.failed_calls;
        self.latency.merge(&other.latency);
    }

    fn reset(&mut self) {
        let mut latency = std::mem::take(&mut self.latency);
        latency.reset();
        *self = CommandStats { latency, ..CommandStats::default() };
    }
}

/// The config directive `latency-tracking`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum LatencyTracking {
    Off,
    #[default]
    On,
}

/// Error replies by their code.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ErrorCounts {
    codes: Vec<(Box<[u8]>, u64)>,
    stopped: bool,
}

impl ErrorCounts {
    /// Counts an error reply. `message` excludes the leading `-`.
    pub(crate) fn record(&mut self, message: &[u8]) {
        self.add(error_code(message), 1);
    }

    fn add(&mut self, code: &[u8], count: u64) {
        if self.stopped {
            return;
        }
        if let Some((_, known)) = self.codes.iter_mut().find(|(known, _)| **known == *code) {
            *known += count;
        } else if self.codes.len() < MAX_ERROR_CODES {
            self.codes.push((code.into(), count));
        } else {
            self.stop();
        }
    }

    fn stop(&mut self) {
        self.codes = vec![(ERRORSTATS_DISABLED.as_bytes().into(), 1)];
        self.stopped = true;
    }

    pub(crate) fn merge(&mut self, other: &ErrorCounts) {
        if other.stopped && !self.stopped {
            self.stop();
        }
        for (code, count) in &other.codes {
            self.add(code, *count);
        }
    }

    /// Returns the codes and their counts, sorted by code.
    pub(crate) fn sorted(&self) -> Vec<(&[u8], u64)> {
        let mut codes: Vec<(&[u8], u64)> = self.codes.iter().map(|(code, count)| (&**code, *count)).collect();
        codes.sort_unstable();
        codes
    }
}

/// Returns the first word of an error reply, or `ERR` if it is missing or too long to be a code.
fn error_code(message: &[u8]) -> &[u8] {
    match message.iter().take(MAX_ERROR_CODE_BYTES).position(|byte| *byte == b' ') {
        Some(end) => &message[..end],
        None => b"ERR",
    }
}

/// A counter's increase per second, averaged over the last [`RATE_SAMPLES`] samples.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Rate {
    last: Option<(u64, u64)>,
    samples: [u64; RATE_SAMPLES],
    next: usize,
}

impl Rate {
    /// Samples the counter. `now_us` may come from any monotonic clock.
    pub(crate) fn sample(&mut self, now_us: u64, value: u64) {
        if let Some((then_us, before)) = self.last {
            let elapsed_us = now_us.saturating_sub(then_us);
            let increase = u128::from(value.saturating_sub(before));
            let per_second = (increase * 1_000_000).checked_div(u128::from(elapsed_us)).unwrap_or(0);
            self.samples[self.next] = u64::try_from(per_second).unwrap_or(u64::MAX);
            self.next = (self.next + 1) % RATE_SAMPLES;
        }
        self.last = Some((now_us, value));
    }

    pub(crate) fn per_second(&self) -> u64 {
        self.samples.iter().sum::<u64>() / RATE_SAMPLES as u64
    }

    fn merge(&mut self, other: &Rate) {
        // Add the samples by index. The two ring buffers may be at different positions, but that does not affect the
        // mean.
        self.samples.iter_mut().zip(&other.samples).for_each(|(mine, theirs)| *mine += theirs);
    }
}

/// The per-second rates reported by INFO.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Rates {
    pub commands: Rate,
    pub input_bytes: Rate,
    pub output_bytes: Rate,
    pub ticks: Rate,
    /// Nanoseconds spent in event loop iterations per second.
    pub tick_nanos: Rate,
}

impl Rates {
    fn each_mut(&mut self) -> [&mut Rate; 5] {
        [&mut self.commands, &mut self.input_bytes, &mut self.output_bytes, &mut self.ticks, &mut self.tick_nanos]
    }
}

/// All statistics of one shard.
#[derive(Clone, Debug, Default)]
pub(crate) struct ShardStats {
    pub counters: Counters,
    pub errors: ErrorCounts,
    pub rates: Rates,
    pub latency_tracking: LatencyTracking,
    /// The statistics per command. To save memory, the vector ends with the last command that has been counted.
    commands: Vec<CommandStats>,
    command_count: usize,
}

impl ShardStats {
    /// Creates statistics for `commands` commands and subcommands, numbered densely from 0.
    pub(crate) fn new(commands: usize) -> ShardStats {
        ShardStats { command_count: commands, ..ShardStats::default() }
    }

    #[inline]
    fn command(commands: &mut Vec<CommandStats>, index: usize) -> &mut CommandStats {
        #[cold]
        fn allocate(commands: &mut Vec<CommandStats>, count: usize) {
            commands.reserve_exact(count - commands.len());
            commands.resize_with(count, CommandStats::default);
        }
        if index >= commands.len() {
            allocate(commands, index + 1);
        }
        &mut commands[index]
    }

    /// Counts a command.
    #[inline(always)]
    pub(crate) fn record_call(&mut self, command: usize, nanos: u64, result: CallResult) {
        if result == CallResult::Rejected {
            return self.record_rejected(command);
        }
        let stats = Self::command(&mut self.commands, command);
        stats.calls += 1;
        stats.nanos += nanos;
        if result == CallResult::Failed {
            stats.failed_calls += 1;
        }
        if self.latency_tracking == LatencyTracking::On {
            stats.latency.record(nanos);
        }
        self.counters.commands_processed += 1;
        self.counters.command_nanos += nanos;
    }

    /// Counts calls that take no time of their own.
    pub(crate) fn record_untimed_calls(&mut self, command: usize, calls: u64) {
        Self::command(&mut self.commands, command).calls += calls;
        self.counters.commands_processed += calls;
    }

    /// Adds the time for a part of a command whose call is counted elsewhere.
    #[inline]
    pub(crate) fn record_time(&mut self, command: usize, nanos: u64) {
        Self::command(&mut self.commands, command).nanos += nanos;
        self.counters.command_nanos += nanos;
    }

    /// Counts a command that was refused before it was executed.
    pub(crate) fn record_rejected(&mut self, command: usize) {
        Self::command(&mut self.commands, command).rejected_calls += 1;
    }

    /// Counts an error reply. `message` excludes the leading `-`.
    pub(crate) fn record_error(&mut self, message: &[u8]) {
        self.counters.error_replies += 1;
        self.errors.record(message);
    }

    /// Samples the per-second rates. Call this about ten times per second.
    pub(crate) fn sample_rates(&mut self, now_us: u64) {
        let (counters, rates) = (&self.counters, &mut self.rates);
        rates.commands.sample(now_us, counters.commands_processed);
        rates.input_bytes.sample(now_us, counters.net_input_bytes);
        rates.output_bytes.sample(now_us, counters.net_output_bytes);
        rates.ticks.sample(now_us, counters.ticks);
        rates.tick_nanos.sample(now_us, counters.tick_nanos);
    }

    /// Returns the statistics indexed by command ID. The slice may end before the commands that were never counted.
    pub(crate) fn commands(&self) -> &[CommandStats] {
        &self.commands
    }

    /// Returns a copy without the per-command statistics, whose histograms can take most of a megabyte.
    pub(crate) fn without_commands(&self) -> ShardStats {
        ShardStats {
            counters: self.counters.clone(),
            errors: self.errors.clone(),
            rates: self.rates.clone(),
            latency_tracking: self.latency_tracking,
            ..ShardStats::default()
        }
    }

    /// Adds the statistics of another shard.
    pub(crate) fn merge(&mut self, other: &ShardStats) {
        self.counters.merge(&other.counters);
        self.errors.merge(&other.errors);
        let mut theirs = other.rates.clone();
        for (mine, theirs) in self.rates.each_mut().into_iter().zip(theirs.each_mut()) {
            mine.merge(theirs);
        }
        self.command_count = self.command_count.max(other.command_count);
        self.commands.resize_with(self.command_count, CommandStats::default);
        self.commands.iter_mut().zip(&other.commands).for_each(|(mine, theirs)| mine.merge(theirs));
    }

    /// Adds the statistics of another shard, and may take its histograms instead of copying them.
    pub(crate) fn absorb(&mut self, other: &mut ShardStats) {
        if self.commands.is_empty() {
            self.commands = std::mem::take(&mut other.commands);
        }
        self.merge(other);
    }

    /// Clears all statistics, for CONFIG RESETSTAT.
    pub(crate) fn reset(&mut self) {
        self.counters = Counters::default();
        self.errors = ErrorCounts::default();
        self.rates = Rates::default();
        self.commands.iter_mut().for_each(CommandStats::reset);
    }

    /// Applies `latency-tracking`. As in Redis, turning it off discards the histograms.
    pub(crate) fn set_latency_tracking(&mut self, tracking: LatencyTracking) {
        self.latency_tracking = tracking;
        if tracking == LatencyTracking::Off {
            self.commands.iter_mut().for_each(|stats| stats.latency = Histogram::default());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_errors_and_rejections_add_up_across_shards() {
        let (mut a, mut b) = (ShardStats::new(3), ShardStats::new(3));
        a.record_call(1, 400, CallResult::Ok);
        a.record_call(1, 700, CallResult::Failed);
        a.record_error(b"WRONGTYPE Operation against a key");
        b.record_call(1, 1_900, CallResult::Ok);
        b.record_rejected(2);
        b.record_error(b"ERR syntax error");
        b.record_error(b"ERR no");
        b.counters.keyspace_hits = 4;
        a.merge(&b);
        let get = &a.commands()[1];
        assert_eq!((get.calls, get.micros(), get.failed_calls, get.latency.total()), (3, 3, 1, 3));
        assert_eq!(a.commands()[2].rejected_calls, 1);
        assert_eq!((a.counters.commands_processed, a.counters.error_replies, a.counters.keyspace_hits), (3, 3, 4));
        assert_eq!(a.errors.sorted(), [(&b"ERR"[..], 2), (&b"WRONGTYPE"[..], 1)]);

        a.reset();
        assert_eq!(a.counters, Counters::default());
        assert_eq!((a.commands()[1].calls, a.commands()[1].latency.total(), a.errors.sorted().len()), (0, 0, 0));
    }

    #[test]
    fn an_error_without_a_valid_code_counts_as_err() {
        assert_eq!(error_code(b"MOVED 1 127.0.0.1:1"), b"MOVED");
        assert_eq!(error_code(b"loneword"), b"ERR");
        assert_eq!(error_code(b""), b"ERR");
        assert_eq!(error_code(&[&[b'A'; 30][..], b" x"].concat()), [b'A'; 30]);
        assert_eq!(error_code(&[&[b'A'; 31][..], b" x"].concat()), b"ERR");
    }

    #[test]
    fn error_codes_are_bounded() {
        let mut errors = ErrorCounts::default();
        for i in 0..MAX_ERROR_CODES {
            errors.record(format!("CODE{i} text").as_bytes());
        }
        errors.record(b"CODE0 again");
        assert_eq!(errors.sorted().len(), MAX_ERROR_CODES);
        errors.record(b"ONEMORE text");
        errors.record(b"CODE0 again");
        assert_eq!(errors.sorted(), [(ERRORSTATS_DISABLED.as_bytes(), 1)]);

        let mut other = ErrorCounts::default();
        other.record(b"ERR x");
        other.merge(&errors);
        assert_eq!(other.sorted(), [(ERRORSTATS_DISABLED.as_bytes(), 1)]);
    }

    #[test]
    fn rates_are_means_of_sixteen_samples() {
        let mut stats = ShardStats::new(0);
        let mut now_us = 5_000_000;
        stats.sample_rates(now_us);
        for _ in 0..RATE_SAMPLES + 5 {
            now_us += 100_000;
            stats.counters.commands_processed += 50;
            stats.counters.net_input_bytes += 1024;
            stats.sample_rates(now_us);
        }
        assert_eq!((stats.rates.commands.per_second(), stats.rates.input_bytes.per_second()), (500, 10_240));
        stats.sample_rates(now_us);
        assert_eq!(stats.rates.commands.per_second(), 500 * 15 / 16);
        let other = stats.clone();
        stats.merge(&other);
        assert_eq!(stats.rates.commands.per_second(), 2 * 500 * 15 / 16);
    }

    #[test]
    fn histograms_follow_latency_tracking() {
        let mut stats = ShardStats::new(1);
        stats.record_call(0, 10, CallResult::Ok);
        stats.set_latency_tracking(LatencyTracking::Off);
        stats.record_call(0, 10, CallResult::Ok);
        assert_eq!((stats.commands()[0].calls, stats.commands()[0].latency.total()), (2, 0));
    }
}
