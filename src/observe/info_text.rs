//! Formats the text of each INFO section. `shard/server/info.rs` collects the values.

use std::fmt::Write;

use super::info::{DbInfo, NodeInfo, Section, ServerInfo, bytes_to_human};
use super::replication_text;
use crate::base::write_waits::WaitReason;
use crate::commands::identity::{Mode, reported_version};
use crate::commands::modules;
use crate::keyspace::miss_ratio::Estimate;

/// Appends `name:value` lines. Writing to a `String` cannot fail, so the results are dropped.
macro_rules! lines {
    ($text:expr, $($name:literal: $format:literal $(, $value:expr)*;)*) => {
        $(let _ = write!($text, concat!($name, ":", $format, "\r\n") $(, $value)*);)*
    };
}

/// Appends one section with its header.
pub(super) fn section(text: &mut String, node: &NodeInfo, section: Section) {
    match section {
        Section::Server => server(text, &node.server),
        Section::Tls => tls(text, &node.server),
        Section::Clients => clients(text, node),
        Section::Memory => memory(text, node),
        Section::Persistence => persistence(text, node),
        Section::Stats => stats(text, node),
        Section::Replication => replication_text::section(text, &node.replication),
        Section::Group => node.replication.status.group.iter().for_each(|group| group.write_info(text)),
        Section::Cpu => cpu(text, node),
        Section::Modules => modules::write_info(text),
        Section::Commandstats => commandstats(text, node),
        Section::Errorstats => errorstats(text, node),
        Section::Latencystats => latencystats(text, node),
        Section::Cluster => cluster(text, node),
        Section::Keyspace => keyspace(text, node),
        Section::Keysizes => text.push_str(&node.key_sizes),
        Section::Shards => shards(text, node),
        Section::Sentinel => text.push_str(node.sentinel.as_deref().unwrap_or_default()),
    }
}

fn server(text: &mut String, server: &ServerInfo) {
    text.push_str("# Server\r\n");
    lines!(text,
        "redis_version": "{}", reported_version();
        "basalt_version": "{}", server.basalt_version;
        "redis_git_sha1": "{}", server.git_sha1;
        "redis_git_dirty": "{}", u8::from(server.git_dirty);
        "redis_build_id": "{}", server.build_id;
        "redis_mode": "{}", server.mode.name();
        "os": "{}", server.os;
        "arch_bits": "{}", usize::BITS;
        "monotonic_clock": "{}", server.monotonic_clock;
        "multiplexing_api": "{}", server.io_driver;
        "io_driver": "{}", server.io_driver;
        "atomicvar_api": "rust-core-atomic";
        "process_id": "{}", server.process_id;
        "process_supervised": "{}", server.supervised;
        "run_id": "{}", server.run_id;
        "tcp_port": "{}", server.tcp_port;
        "server_time_usec": "{}", server.time_us;
        "uptime_in_seconds": "{}", server.uptime_seconds;
        "uptime_in_days": "{}", server.uptime_seconds / (24 * 3600);
        "hz": "{}", server.hz;
        "configured_hz": "{}", server.configured_hz;
        "lru_clock": "{}", server.lru_clock;
        "executable": "{}", server.executable;
        "config_file": "{}", server.config_file;
        "io_threads_active": "0";
        "availability_zone": "{}", server.availability_zone;
    );
    if let Some(ms) = server.shutdown_in_milliseconds {
        lines!(text, "shutdown_in_milliseconds": "{}", ms;);
    }
    for (index, listener) in server.listeners.iter().enumerate() {
        let _ = write!(text, "listener{index}:name={}", listener.name);
        for bind in &listener.bind {
            let _ = write!(text, ",bind={bind}");
        }
        if let Some(port) = listener.port {
            let _ = write!(text, ",port={port}");
        }
        text.push_str("\r\n");
    }
}

fn tls(text: &mut String, server: &ServerInfo) {
    let Some(all) = &server.certificates else { return };
    text.push_str("# TLS\r\n");
    for (name, certificate) in
        [("server", Some(&all.server)), ("client", all.client.as_ref()), ("ca", all.authority.as_ref())]
    {
        let (serial, not_after_s) = certificate.map_or(("none", 0), |one| (&one.serial, one.not_after_s));
        lines!(text,
            "tls_{}_cert_serial": "{}", name, serial;
            "tls_{}_cert_expires_in_seconds": "{}", name, not_after_s.saturating_sub(server.time_us / 1_000_000);
        );
    }
}

fn clients(text: &mut String, node: &NodeInfo) {
    let clients = &node.clients;
    text.push_str("# Clients\r\n");
    lines!(text,
        "connected_clients": "{}", clients.connected;
        "cluster_connections": "{}", clients.cluster_connections;
        "maxclients": "{}", clients.maxclients;
        "client_recent_max_input_buffer": "{}", clients.recent_max_input_buffer;
        "client_recent_max_output_buffer": "{}", clients.recent_max_output_buffer;
        "blocked_clients": "{}", clients.blocked;
        "tracking_clients": "{}", clients.tracking;
        "pubsub_clients": "{}", clients.pubsub;
        "watching_clients": "{}", clients.watching;
        "clients_in_timeout_table": "{}", clients.in_timeout_table;
        "total_watched_keys": "{}", clients.watched_keys;
        "total_blocking_keys": "{}", clients.blocking_keys;
        "total_blocking_keys_on_nokey": "{}", clients.blocking_keys_on_nokey;
    );
}

fn memory(text: &mut String, node: &NodeInfo) {
    let memory = &node.memory;
    let human = bytes_to_human;
    text.push_str("# Memory\r\n");
    lines!(text,
        "used_memory": "{}", memory.used;
        "used_memory_human": "{}", human(memory.used);
        "used_memory_rss": "{}", memory.rss;
        "used_memory_rss_human": "{}", human(memory.rss);
        "used_memory_peak": "{}", memory.peak_so_far();
        "used_memory_peak_human": "{}", human(memory.peak_so_far());
        "used_memory_peak_perc": "{:.2}%", memory.peak_percent();
        "used_memory_overhead": "{}", memory.overhead();
        "used_memory_startup": "{}", memory.startup;
        "used_memory_dataset": "{}", memory.dataset();
        "used_memory_dataset_perc": "{:.2}%", memory.dataset_percent();
        "allocator_allocated": "{}", memory.allocator_allocated;
        "allocator_active": "{}", memory.allocator_active;
        "allocator_resident": "{}", memory.allocator_resident;
        "total_system_memory": "{}", memory.total_system;
        "total_system_memory_human": "{}", human(memory.total_system);
        "used_memory_lua": "{}", memory.lua;
        "used_memory_vm_eval": "{}", memory.lua;
        "used_memory_lua_human": "{}", human(memory.lua);
        "used_memory_scripts_eval": "{}", memory.scripts.script_bytes;
        "number_of_cached_scripts": "{}", memory.scripts.scripts;
        "number_of_functions": "{}", memory.scripts.functions;
        "number_of_libraries": "{}", memory.scripts.libraries;
        // Always 0, because functions run in the same Lua interpreter as scripts.
        "used_memory_vm_functions": "0";
        "used_memory_vm_total": "{}", memory.lua;
        "used_memory_vm_total_human": "{}", human(memory.lua);
        "used_memory_functions": "{}", memory.scripts.function_bytes;
        "used_memory_scripts": "{}", memory.scripts.script_bytes + memory.scripts.function_bytes;
        "used_memory_scripts_human": "{}", human((memory.scripts.script_bytes + memory.scripts.function_bytes) as u64);
        "maxmemory": "{}", memory.maxmemory;
        "maxmemory_human": "{}", human(memory.maxmemory);
        "maxmemory_policy": "{}", memory.maxmemory_policy;
        "allocator_frag_ratio": "{:.2}", memory.allocator_frag().0;
        "allocator_frag_bytes": "{}", memory.allocator_frag().1;
        "allocator_rss_ratio": "{:.2}", memory.allocator_rss().0;
        "allocator_rss_bytes": "{}", memory.allocator_rss().1;
        "rss_overhead_ratio": "{:.2}", memory.rss_overhead().0;
        "rss_overhead_bytes": "{}", memory.rss_overhead().1;
        "mem_fragmentation_ratio": "{:.2}", memory.fragmentation().0;
        "mem_fragmentation_bytes": "{}", memory.fragmentation().1;
        "mem_not_counted_for_evict": "{}", memory.not_counted_for_evict;
        "mem_replication_backlog": "{}", memory.replication_backlog;
        "mem_total_replication_buffers": "{}", memory.replication_buffers;
        "mem_clients_slaves": "{}", memory.clients_replicas;
        "mem_clients_normal": "{}", memory.clients_normal;
        "mem_cluster_links": "{}", memory.cluster_links;
        "mem_cluster_slot_import": "{}", memory.cluster_slot_import;
        "mem_cluster_slot_export": "{}", memory.cluster_slot_export;
        "mem_aof_buffer": "{}", memory.aof_buffer;
        "mem_allocator": "{}", memory.allocator;
        "active_defrag_running": "{}", memory.defrag_cpu_percent;
        "lazyfree_pending_objects": "{}", memory.lazyfree_pending_objects;
        "lazyfreed_objects": "{}", memory.lazyfreed_objects;
        "effective_maxmemory": "{}", memory.effective_maxmemory;
        "compressed_values": "{}", memory.compression.values;
        "compressed_values_bytes": "{}", memory.compression.stored_bytes;
        "compression_saved_bytes": "{}", memory.compression.saved_bytes;
    );
    crate::tier::get().inspect(|tier| tier.write_info(text));
}

fn persistence(text: &mut String, node: &NodeInfo) {
    let (persistence, status) = (&node.persistence, &node.replication.status);
    let (load, files) = (&status.loading, &status.files);
    let snapshot = persistence.snapshot.unwrap_or_default();
    let seconds = |seconds: Option<u64>| seconds.map_or(-1, |seconds| seconds as i64);
    let ended = |last: Option<(bool, u64)>| if last.is_none_or(|(succeeded, _)| succeeded) { "ok" } else { "err" };
    // As in Redis, a snapshot for replicas also counts as a background save.
    let running_s = persistence.snapshot.filter(|_| files.rewriting_s.is_none()).map(|snapshot| snapshot.running_s);
    let saving_s = files.saving_s.or(running_s);
    let last_save_s = files.last_save.map(|(_, seconds)| seconds).max(persistence.last_snapshot_s);
    text.push_str("# Persistence\r\n");
    lines!(text,
        "loading": "{}", u8::from(load.as_ref().is_some_and(|load| !load.is_async));
        "async_loading": "{}", u8::from(load.as_ref().is_some_and(|load| load.is_async));
        // Snapshots do not fork, so there is no copy-on-write memory.
        "current_cow_peak": "0";
        "current_cow_size": "0";
        "current_cow_size_age": "0";
        "current_fork_perc": "{:.2}", snapshot.percent_written();
        "current_save_keys_processed": "{}", snapshot.keys_written;
        "current_save_keys_total": "{}", snapshot.keys;
        "rdb_changes_since_last_save": "{}", persistence.changes_since_last_save;
        "rdb_bgsave_in_progress": "{}", u8::from(saving_s.is_some());
        "rdb_last_save_time": "{}", persistence.last_save_time;
        "rdb_last_bgsave_status": "{}", ended(files.last_save);
        "rdb_last_bgsave_time_sec": "{}", seconds(last_save_s);
        "rdb_current_bgsave_time_sec": "{}", seconds(saving_s);
        "rdb_saves": "{}", files.saves;
        "rdb_last_cow_size": "0";
        "rdb_last_load_keys_expired": "{}", files.keys_expired;
        "rdb_last_load_keys_loaded": "{}", files.keys_loaded;
        "aof_enabled": "{}", u8::from(files.log.is_some());
        "aof_rewrite_in_progress": "{}", u8::from(files.rewriting_s.is_some());
        "aof_rewrite_scheduled": "{}", u8::from(files.rewrite_is_scheduled);
        "aof_last_rewrite_time_sec": "{}", seconds(files.last_rewrite.map(|(_, seconds)| seconds));
        "aof_current_rewrite_time_sec": "{}", seconds(files.rewriting_s);
        "aof_last_bgrewrite_status": "{}", ended(files.last_rewrite);
        "aof_rewrites": "{}", files.rewrites;
        "aof_rewrites_consecutive_failures": "{}", files.rewrite_failures;
        "aof_last_write_status": "{}", if files.log.is_none_or(|log| log.last_write_ok) { "ok" } else { "err" };
        "aof_last_cow_size": "0";
        "module_fork_in_progress": "0";
        "module_fork_last_cow_size": "0";
    );
    if let Some(log) = &files.log {
        lines!(text,
            "aof_current_size": "{}", log.bytes;
            "aof_base_size": "{}", log.base_bytes;
            "aof_pending_rewrite": "{}", u8::from(files.rewrite_is_scheduled);
            "aof_buffer_length": "{}", log.waiting_bytes;
            "aof_pending_bio_fsync": "{}", u8::from(log.is_syncing);
            "aof_delayed_fsync": "{}", files.delayed_syncs;
        );
    }
    if let Some(load) = load {
        replication_text::loading(text, load, crate::base::clock::steady_ms());
    }
}

fn stats(text: &mut String, node: &NodeInfo) {
    let (counters, rates, gauges) = (&node.stats.counters, &node.stats.rates, &node.gauges);
    let links = &node.replication.status.counters;
    let kbps = |bytes: u64| bytes as f64 / 1024.0;
    text.push_str("# Stats\r\n");
    lines!(text,
        "total_connections_received": "{}", counters.connections_received;
        "total_commands_processed": "{}", counters.commands_processed;
        "instantaneous_ops_per_sec": "{}", rates.commands.per_second();
        "total_net_input_bytes": "{}", counters.net_input_bytes + links.input_bytes;
        "total_net_output_bytes": "{}", counters.net_output_bytes + links.output_bytes;
        "total_net_repl_input_bytes": "{}", links.input_bytes;
        "total_net_repl_output_bytes": "{}", links.output_bytes;
        "instantaneous_input_kbps": "{:.2}", kbps(rates.input_bytes.per_second() + links.input_rate);
        "instantaneous_output_kbps": "{:.2}", kbps(rates.output_bytes.per_second() + links.output_rate);
        "instantaneous_input_repl_kbps": "{:.2}", kbps(links.input_rate);
        "instantaneous_output_repl_kbps": "{:.2}", kbps(links.output_rate);
        "rejected_connections": "{}", counters.connections_rejected;
        "sync_full": "{}", links.sync_full;
        "sync_partial_ok": "{}", links.sync_partial_ok;
        "sync_partial_err": "{}", links.sync_partial_err;
        "sync_repair": "{}", links.sync_repair;
        "sync_repair_err": "{}", links.sync_repair_err;
        "sync_repair_keys": "{}", links.sync_repair_keys;
        "replica_disconnections": "{}", links.replica_disconnections;
        "expired_keys": "{}", counters.expired_keys;
        "expired_subkeys": "{}", counters.expired_fields;
        "expired_stale_perc": "{:.2}", gauges.expired_stale_percent;
        "expired_time_cap_reached_count": "{}", counters.expired_time_cap_reached;
        "expire_cycle_cpu_milliseconds": "{}", counters.expire_cycle_nanos / 1_000_000;
        "evicted_keys": "{}", counters.evicted_keys;
        "evicted_scripts": "{}", node.memory.scripts.evicted_scripts;
        "script_fetches": "{}", counters.script_fetches;
        "scripts_restarted": "{}", counters.scripts_restarted;
        "journal_pending_bytes": "{}", gauges.journal_pending_bytes;
        "evicted_clients": "{}", counters.evicted_clients;
        "total_eviction_exceeded_time": "{}", counters.eviction_exceeded_nanos / 1_000_000;
        "current_eviction_exceeded_time": "{}", gauges.eviction_exceeded_ms;
        "keyspace_hits": "{}", counters.keyspace_hits;
        "keyspace_misses": "{}", counters.keyspace_misses;
        "pubsub_channels": "{}", gauges.pubsub_channels;
        "pubsub_patterns": "{}", gauges.pubsub_patterns;
        "pubsubshard_channels": "{}", gauges.pubsub_shard_channels;
        "latest_fork_usec": "0";
        "total_forks": "0";
        "migrate_cached_sockets": "{}", gauges.migrate_links;
        "slave_expires_tracked_keys": "{}", gauges.replica_expiring_keys;
        "active_defrag_hits": "{}", counters.defrag_key_hits;
        "active_defrag_misses": "{}", counters.defrag_key_misses;
        "active_defrag_key_hits": "{}", counters.defrag_key_hits;
        "active_defrag_key_misses": "{}", counters.defrag_key_misses;
        "total_active_defrag_time": "{}", counters.defrag_nanos / 1_000_000;
        "current_active_defrag_time": "{}", gauges.defrag_ms;
        "tracking_total_keys": "{}", gauges.tracking_keys;
        "tracking_total_items": "{}", gauges.tracking_items;
        "tracking_total_prefixes": "{}", gauges.tracking_prefixes;
        "unexpected_error_replies": "{}", links.unexpected_errors;
        "total_error_replies": "{}", counters.error_replies;
        "dump_payload_sanitizations": "{}", counters.dump_payload_sanitizations;
        "total_reads_processed": "{}", counters.reads_processed;
        "total_writes_processed": "{}", counters.writes_processed;
        "io_threaded_reads_processed": "0";
        "io_threaded_writes_processed": "0";
        // The next two fields were added in Redis 7.4, and appear at the same position as in Redis.
        "client_query_buffer_limit_disconnections": "{}", counters.query_buffer_limit_disconnections;
        "client_output_buffer_limit_disconnections": "{}", counters.output_buffer_limit_disconnections + links.output_limit_disconnections;
        "reply_buffer_shrinks": "0";
        "reply_buffer_expands": "0";
        "eventloop_cycles": "{}", counters.ticks;
        "eventloop_duration_sum": "{}", counters.tick_nanos / 1000;
        "eventloop_duration_cmd_sum": "{}", counters.command_nanos / 1000;
        "instantaneous_eventloop_cycles_per_sec": "{}", rates.ticks.per_second();
        "instantaneous_eventloop_duration_usec": "{}", mean_tick_us(rates.tick_nanos.per_second(), rates.ticks.per_second());
        "acl_access_denied_auth": "{}", counters.auth_denied;
        "acl_access_denied_cmd": "{}", counters.command_denied;
        "acl_access_denied_key": "{}", counters.key_denied;
        "acl_access_denied_channel": "{}", counters.channel_denied;
        "acl_access_denied_tls_cert": "{}", counters.certificate_denied;
        "acl_access_denied_db": "{}", counters.database_denied;
        "repl_frames_input_plain_bytes": "{}", links.framed_input.plain;
        "repl_frames_input_wire_bytes": "{}", links.framed_input.wire;
        "repl_frames_input_offloaded_bytes": "{}", links.framed_input.by_shards;
        "repl_frames_output_plain_bytes": "{}", links.framed_output.plain;
        "repl_frames_output_wire_bytes": "{}", links.framed_output.wire;
        "repl_frames_output_offloaded_bytes": "{}", links.framed_output.by_shards;
        "repl_frames_damaged": "{}", links.damaged_frames;
    );
    for (reason, name) in WaitReason::ALL {
        let _ = write!(text, "write_wait_{name}:usec={}\r\n", counters.write_wait_micros[reason as usize]);
    }
    miss_ratio(text, gauges.miss_ratio);
}

fn miss_ratio(text: &mut String, estimate: Estimate) {
    match estimate {
        Estimate::Off => text.push_str("miss_ratio_estimate:off\r\n"),
        Estimate::Collecting => text.push_str("miss_ratio_estimate:collecting\r\n"),
        Estimate::Ready(ratios) => {
            lines!(text,
                "miss_ratio_estimate": "ready";
                "recent_miss_ratio": "{:.4}", ratios.current;
                "estimated_miss_ratio_half_maxmemory": "{:.4}", ratios.half;
                "estimated_miss_ratio_double_maxmemory": "{:.4}", ratios.double;
            );
        }
    }
}

fn mean_tick_us(nanos_per_second: u64, ticks_per_second: u64) -> u64 {
    nanos_per_second.checked_div(ticks_per_second).unwrap_or(0) / 1000
}

fn cpu(text: &mut String, node: &NodeInfo) {
    let cpu = &node.cpu;
    let seconds = |us: u64| format!("{}.{:06}", us / 1_000_000, us % 1_000_000);
    text.push_str("# CPU\r\n");
    lines!(text,
        "used_cpu_sys": "{}", seconds(cpu.sys_us);
        "used_cpu_user": "{}", seconds(cpu.user_us);
        "used_cpu_sys_children": "{}", seconds(cpu.children_sys_us);
        "used_cpu_user_children": "{}", seconds(cpu.children_user_us);
        "used_cpu_sys_main_thread": "{}", seconds(cpu.executors_sys_us);
        "used_cpu_user_main_thread": "{}", seconds(cpu.executors_user_us);
    );
}

/// Iterates over the names and statistics of the commands that match `wanted`.
fn commands<'a>(
    node: &'a NodeInfo,
    wanted: impl Fn(&super::stats::CommandStats) -> bool + 'a,
) -> impl Iterator<Item = (&'a str, &'a super::stats::CommandStats)> {
    let all = node.command_names.iter().map(String::as_str).zip(node.stats.commands());
    all.filter(move |(_, stats)| wanted(stats))
}

fn commandstats(text: &mut String, node: &NodeInfo) {
    text.push_str("# Commandstats\r\n");
    for (name, stats) in commands(node, super::stats::CommandStats::is_used) {
        let per_call = if stats.calls == 0 { 0.0 } else { stats.nanos as f64 / 1000.0 / stats.calls as f64 };
        let _ = write!(
            text,
            "cmdstat_{name}:calls={},usec={},usec_per_call={per_call:.2},rejected_calls={},failed_calls={}\r\n",
            stats.calls,
            stats.micros(),
            stats.rejected_calls,
            stats.failed_calls
        );
    }
}

fn errorstats(text: &mut String, node: &NodeInfo) {
    text.push_str("# Errorstats\r\n");
    for (code, count) in node.stats.errors.sorted() {
        let _ = write!(text, "errorstat_{}:count={count}\r\n", sanitize_error_code(code));
    }
}

/// Sanitizes an error code. Clients can influence error codes and must not be able to forge INFO lines.
fn sanitize_error_code(name: &[u8]) -> String {
    let text = String::from_utf8_lossy(name);
    text.chars().map(|c| if matches!(c, '#' | ':' | '\n' | '\r') { '_' } else { c }).collect()
}

fn latencystats(text: &mut String, node: &NodeInfo) {
    text.push_str("# Latencystats\r\n");
    let labels: Vec<String> = node.latency_percentiles.iter().copied().map(format_percentile).collect();
    for (name, stats) in commands(node, |stats| !stats.latency.is_empty()) {
        let _ = write!(text, "latency_percentiles_usec_{name}:");
        for (index, percent) in node.latency_percentiles.iter().enumerate() {
            let nanos = stats.latency.percentile_nanos(*percent);
            let comma = if index == 0 { "" } else { "," };
            let _ = write!(text, "{comma}p{}={}.{:03}", labels[index], nanos / 1000, nanos % 1000);
        }
        text.push_str("\r\n");
    }
}

/// Formats a percentile with at most six decimals and no trailing zeros, for example `99.9`.
fn format_percentile(percent: f64) -> String {
    let digits = format!("{percent:.6}");
    digits.trim_end_matches('0').trim_end_matches('.').to_owned()
}

fn cluster(text: &mut String, node: &NodeInfo) {
    text.push_str("# Cluster\r\n");
    lines!(text, "cluster_enabled": "{}", u8::from(node.server.mode == Mode::Cluster););
    node.replication.status.cluster.iter().for_each(|cluster| cluster.write_info(text));
}

fn keyspace(text: &mut String, node: &NodeInfo) {
    text.push_str("# Keyspace\r\n");
    for db in &node.databases {
        let DbInfo { db, keys, expires, avg_ttl_ms, subexpiry } = db;
        let _ = write!(text, "db{db}:keys={keys},expires={expires},avg_ttl={avg_ttl_ms},subexpiry={subexpiry}\r\n");
    }
}

fn shards(text: &mut String, node: &NodeInfo) {
    text.push_str("# Shards\r\n");
    lines!(text,
        "active_shards": "{}", node.active_shards;
        "poll_interval_usec": "{}", node.poll_interval_us;
        "rebalances": "{}", node.balance.changes;
        "rebalances_put_off": "{}", node.balance.postponed;
        "last_rebalance": "{}", node.balance.last.replace([',', '=', ':'], ";");
        "slot_map": "{}", node.balance.slot_map;
        "implicit_tags": "{}", node.balance.implicit_tags;
        "implicit_tag_hint": "{}", node.balance.implicit_tag_hint;
    );
    for (index, shard) in node.shards.iter().enumerate() {
        let counters = &shard.counters;
        let _ = write!(
            text,
            "shard{index}:slots={},keys={},expires={},connections={},used_memory={},commands={},ops_per_sec={},\
             remote_commands_sent={},remote_commands_executed={},messages_sent={},batches_sent={},\
             connections_moved_in={},connection_moves_cancelled={},heavy_slices={},\
             ticks={},ring_enters={},parks={},wakeups_sent={},transactions={},transactions_refused={},\
             transactions_waited={},lock_waits={},locks={},watched_keys={},net_input_bytes={},net_output_bytes={},\
             snapshot_walked_segments={},snapshot_forced_keys={},snapshot_bytes={},\
             slot_moves={},keys_moved_in={},journal_batches={},journal_bytes={},cpu_usec={},\
             sequenced_commands={},sequenced_keys={},bundles={},bundles_diverted={},deferred_reads={}\r\n",
            shard.slots,
            shard.keys,
            shard.expires,
            shard.connections,
            shard.used_memory,
            counters.commands_processed,
            shard.ops_per_second,
            counters.remote_commands_sent,
            counters.remote_commands_executed,
            counters.messages_sent,
            counters.batches_sent,
            counters.connections_moved_in,
            counters.connection_moves_cancelled,
            counters.heavy_slices,
            counters.ticks,
            counters.ring_enters,
            counters.parks,
            counters.wakeups_sent,
            counters.transactions,
            counters.transactions_refused,
            counters.transactions_waited,
            counters.lock_waits,
            shard.locks,
            shard.watched_keys,
            counters.net_input_bytes,
            counters.net_output_bytes,
            counters.snapshot_walked_segments,
            counters.snapshot_forced_keys,
            counters.snapshot_bytes,
            counters.slot_moves,
            counters.keys_moved_in,
            counters.journal_batches,
            counters.journal_bytes,
            shard.cpu_us,
            counters.sequenced_commands,
            counters.sequenced_keys,
            counters.bundles,
            counters.bundles_diverted,
            counters.deferred_reads,
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_formatted_without_trailing_zeros() {
        for (percent, name) in [(50.0, "50"), (99.9, "99.9"), (100.0, "100"), (0.0, "0"), (99.99999, "99.99999")] {
            assert_eq!(format_percentile(percent), name);
        }
    }

    #[test]
    fn error_codes_cannot_forge_lines() {
        assert_eq!(sanitize_error_code(b"A:b\r\n#c"), "A_b___c");
    }
}
