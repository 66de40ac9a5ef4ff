//! The mapping from INFO fields to Prometheus metrics. The `redis_*` names, labels and units match redis_exporter, even
//! where they break Prometheus conventions.

use super::text::Kind;

pub(super) struct Metric {
    pub field: &'static str,
    pub name: &'static str,
    pub kind: Kind,
    /// The divisor that converts the field's unit to the metric's unit.
    pub divisor: f64,
}

const fn gauge(field: &'static str, name: &'static str) -> Metric {
    Metric { field, name, kind: Kind::Gauge, divisor: 1.0 }
}

const fn counter(field: &'static str, name: &'static str) -> Metric {
    Metric { kind: Kind::Counter, ..gauge(field, name) }
}

impl Metric {
    const fn in_millis(self) -> Metric {
        Metric { divisor: 1e3, ..self }
    }

    const fn in_micros(self) -> Metric {
        Metric { divisor: 1e6, ..self }
    }
}

/// Pairs of a label name and the field that supplies its value.
pub(super) type LabelFields = &'static [(&'static str, &'static str)];

/// Lines of INFO of the form `<prefix><key>:field=value,...`.
pub(super) struct InfoLineMetrics {
    pub prefix: &'static str,
    pub key: Key,
    pub labels: LabelFields,
    pub metrics: &'static [Metric],
}

/// Whether the name of an INFO line, such as `cmdstat_get`, becomes a Prometheus label, and whether the label's value
/// keeps the line's prefix. The variants hold the label's name.
pub(super) enum Key {
    None,
    WithoutPrefix(&'static str),
    WithPrefix(&'static str),
}

/// Plain fields of INFO.
pub(super) const INFO: &[Metric] = &[
    // Server
    gauge("uptime_in_seconds", "redis_uptime_in_seconds"),
    gauge("process_id", "redis_process_id"),
    gauge("hz", "redis_hz"),
    gauge("configured_hz", "redis_configured_hz"),
    gauge("io_threads_active", "redis_io_threads_active"),
    gauge("tls_server_cert_expires_in_seconds", "basalt_tls_server_cert_expires_in_seconds"),
    // Read from INFO, not CONFIG GET, because permission for CONFIG GET would expose the node's passwords.
    gauge("maxclients", "redis_config_maxclients"),
    gauge("maxmemory", "redis_config_maxmemory"),
    gauge("repl_backlog_size", "redis_config_repl_backlog_size"),
    // Clients
    gauge("connected_clients", "redis_connected_clients"),
    gauge("blocked_clients", "redis_blocked_clients"),
    gauge("maxclients", "redis_max_clients"),
    gauge("tracking_clients", "redis_tracking_clients"),
    gauge("clients_in_timeout_table", "redis_clients_in_timeout_table"),
    gauge("pubsub_clients", "redis_pubsub_clients"),
    gauge("watching_clients", "redis_watching_clients"),
    gauge("total_watched_keys", "redis_total_watched_keys"),
    gauge("total_blocking_keys", "redis_total_blocking_keys"),
    gauge("total_blocking_keys_on_nokey", "redis_total_blocking_keys_on_nokey"),
    gauge("client_recent_max_input_buffer", "redis_client_recent_max_input_buffer_bytes"),
    gauge("client_recent_max_output_buffer", "redis_client_recent_max_output_buffer_bytes"),
    // Memory
    gauge("used_memory", "redis_memory_used_bytes"),
    gauge("used_memory_rss", "redis_memory_used_rss_bytes"),
    gauge("used_memory_peak", "redis_memory_used_peak_bytes"),
    gauge("used_memory_overhead", "redis_memory_used_overhead_bytes"),
    gauge("used_memory_startup", "redis_memory_used_startup_bytes"),
    gauge("used_memory_dataset", "redis_memory_used_dataset_bytes"),
    gauge("used_memory_lua", "redis_memory_used_lua_bytes"),
    gauge("used_memory_vm_eval", "redis_memory_used_vm_eval_bytes"),
    gauge("used_memory_vm_functions", "redis_memory_used_vm_functions_bytes"),
    gauge("used_memory_scripts", "redis_memory_used_scripts_bytes"),
    gauge("used_memory_scripts_eval", "redis_memory_used_scripts_eval_bytes"),
    gauge("used_memory_functions", "redis_memory_used_functions_bytes"),
    gauge("used_memory_vm_total", "redis_memory_used_vm_total"),
    gauge("maxmemory", "redis_memory_max_bytes"),
    gauge("total_system_memory", "redis_total_system_memory_bytes"),
    gauge("allocator_allocated", "redis_allocator_allocated_bytes"),
    gauge("allocator_active", "redis_allocator_active_bytes"),
    gauge("allocator_resident", "redis_allocator_resident_bytes"),
    gauge("allocator_frag_ratio", "redis_allocator_frag_ratio"),
    gauge("allocator_frag_bytes", "redis_allocator_frag_bytes"),
    gauge("allocator_rss_ratio", "redis_allocator_rss_ratio"),
    gauge("allocator_rss_bytes", "redis_allocator_rss_bytes"),
    gauge("mem_fragmentation_ratio", "redis_mem_fragmentation_ratio"),
    gauge("mem_fragmentation_bytes", "redis_mem_fragmentation_bytes"),
    gauge("mem_clients_normal", "redis_mem_clients_normal"),
    gauge("mem_clients_slaves", "redis_mem_clients_slaves"),
    gauge("mem_cluster_links", "redis_mem_cluster_links_bytes"),
    gauge("mem_aof_buffer", "redis_mem_aof_buffer_bytes"),
    gauge("mem_replication_backlog", "redis_mem_replication_backlog_bytes"),
    gauge("mem_total_replication_buffers", "redis_mem_total_replication_buffers_bytes"),
    gauge("mem_not_counted_for_evict", "redis_mem_not_counted_for_eviction_bytes"),
    gauge("number_of_cached_scripts", "redis_number_of_cached_scripts"),
    gauge("number_of_functions", "redis_number_of_functions"),
    gauge("number_of_libraries", "redis_number_of_libraries"),
    gauge("active_defrag_running", "redis_active_defrag_running"),
    gauge("lazyfree_pending_objects", "redis_lazyfree_pending_objects"),
    gauge("lazyfreed_objects", "redis_lazyfreed_objects"),
    gauge("compressed_values", "basalt_compressed_values"),
    gauge("compressed_values_bytes", "basalt_compressed_values_bytes"),
    gauge("effective_maxmemory", "basalt_effective_maxmemory_bytes"),
    gauge("compression_saved_bytes", "basalt_compression_saved_bytes"),
    // Persistence
    gauge("loading", "redis_loading_dump_file"),
    gauge("loading_eta_seconds", "basalt_loading_eta_seconds"),
    gauge("async_loading", "redis_async_loading"),
    gauge("rdb_changes_since_last_save", "redis_rdb_changes_since_last_save"),
    gauge("rdb_bgsave_in_progress", "redis_rdb_bgsave_in_progress"),
    gauge("rdb_last_save_time", "redis_rdb_last_save_timestamp_seconds"),
    gauge("rdb_last_bgsave_status", "redis_rdb_last_bgsave_status"),
    gauge("rdb_last_bgsave_time_sec", "redis_rdb_last_bgsave_duration_sec"),
    gauge("rdb_current_bgsave_time_sec", "redis_rdb_current_bgsave_duration_sec"),
    counter("rdb_saves", "redis_rdb_saves_total"),
    gauge("rdb_last_cow_size", "redis_rdb_last_cow_size_bytes"),
    gauge("rdb_last_load_keys_expired", "redis_rdb_last_load_expired_keys"),
    gauge("rdb_last_load_keys_loaded", "redis_rdb_last_load_loaded_keys"),
    gauge("aof_enabled", "redis_aof_enabled"),
    gauge("aof_rewrite_in_progress", "redis_aof_rewrite_in_progress"),
    gauge("aof_rewrite_scheduled", "redis_aof_rewrite_scheduled"),
    gauge("aof_last_rewrite_time_sec", "redis_aof_last_rewrite_duration_sec"),
    gauge("aof_current_rewrite_time_sec", "redis_aof_current_rewrite_duration_sec"),
    gauge("aof_last_bgrewrite_status", "redis_aof_last_bgrewrite_status"),
    gauge("aof_last_write_status", "redis_aof_last_write_status"),
    gauge("aof_last_cow_size", "redis_aof_last_cow_size_bytes"),
    gauge("aof_current_size", "redis_aof_current_size_bytes"),
    gauge("aof_base_size", "redis_aof_base_size_bytes"),
    gauge("aof_pending_rewrite", "redis_aof_pending_rewrite"),
    gauge("aof_buffer_length", "redis_aof_buffer_length"),
    gauge("aof_pending_bio_fsync", "redis_aof_pending_bio_fsync"),
    gauge("aof_delayed_fsync", "redis_aof_delayed_fsync"),
    // Stats
    counter("total_connections_received", "redis_connections_received_total"),
    counter("total_commands_processed", "redis_commands_processed_total"),
    counter("total_net_input_bytes", "redis_net_input_bytes_total"),
    counter("total_net_output_bytes", "redis_net_output_bytes_total"),
    counter("total_net_repl_input_bytes", "redis_net_repl_input_bytes_total"),
    counter("total_net_repl_output_bytes", "redis_net_repl_output_bytes_total"),
    counter("rejected_connections", "redis_rejected_connections_total"),
    counter("expired_keys", "redis_expired_keys_total"),
    counter("expired_subkeys", "redis_expired_subkeys_total"),
    counter("evicted_keys", "redis_evicted_keys_total"),
    counter("evicted_clients", "redis_evicted_clients_total"),
    counter("evicted_scripts", "redis_evicted_scripts_total"),
    counter("keyspace_hits", "redis_keyspace_hits_total"),
    counter("keyspace_misses", "redis_keyspace_misses_total"),
    counter("eventloop_cycles", "redis_eventloop_cycles_total"),
    counter("client_query_buffer_limit_disconnections", "redis_client_query_buffer_limit_disconnections_total"),
    counter("client_output_buffer_limit_disconnections", "redis_client_output_buffer_limit_disconnections_total"),
    counter("acl_access_denied_auth", "redis_acl_access_denied_auth_total"),
    counter("acl_access_denied_cmd", "redis_acl_access_denied_cmd_total"),
    counter("acl_access_denied_key", "redis_acl_access_denied_key_total"),
    counter("acl_access_denied_channel", "redis_acl_access_denied_channel_total"),
    counter("eventloop_duration_sum", "redis_eventloop_duration_sum_usec_total"),
    counter("eventloop_duration_cmd_sum", "redis_eventloop_duration_cmd_sum_usec_total"),
    counter("expired_time_cap_reached_count", "redis_expired_time_cap_reached_total"),
    counter("expire_cycle_cpu_milliseconds", "redis_expire_cycle_cpu_time_ms_total"),
    counter("active_defrag_hits", "redis_defrag_hits"),
    counter("active_defrag_misses", "redis_defrag_misses"),
    counter("total_active_defrag_time", "redis_active_defrag_time_ms_total"),
    counter("total_eviction_exceeded_time", "redis_eviction_exceeded_time_ms_total"),
    counter("total_error_replies", "redis_total_error_replies"),
    counter("unexpected_error_replies", "redis_unexpected_error_replies"),
    gauge("current_eviction_exceeded_time", "redis_current_eviction_exceeded_time_ms"),
    gauge("expired_stale_perc", "redis_expired_stale_percentage"),
    gauge("pubsub_channels", "redis_pubsub_channels"),
    gauge("pubsub_patterns", "redis_pubsub_patterns"),
    gauge("active_shards", "basalt_active_cores"),
    gauge("poll_interval_usec", "basalt_poll_interval_seconds").in_micros(),
    counter("repl_frames_input_plain_bytes", "basalt_repl_frames_input_plain_bytes_total"),
    counter("repl_frames_input_wire_bytes", "basalt_repl_frames_input_wire_bytes_total"),
    counter("repl_frames_input_offloaded_bytes", "basalt_repl_frames_input_offloaded_bytes_total"),
    counter("repl_frames_output_plain_bytes", "basalt_repl_frames_output_plain_bytes_total"),
    counter("repl_frames_output_wire_bytes", "basalt_repl_frames_output_wire_bytes_total"),
    counter("repl_frames_output_offloaded_bytes", "basalt_repl_frames_output_offloaded_bytes_total"),
    counter("repl_frames_damaged", "basalt_repl_frames_damaged_total"),
    gauge("replica_full_sync_buffer_size", "basalt_replica_full_sync_buffer_bytes"),
    gauge("replica_full_sync_buffer_peak", "basalt_replica_full_sync_buffer_peak_bytes"),
    counter("rebalances", "basalt_rebalances_total"),
    counter("rebalances_put_off", "basalt_rebalances_put_off_total"),
    gauge("pubsubshard_channels", "redis_pubsubshard_channels"),
    gauge("latest_fork_usec", "redis_latest_fork_seconds").in_micros(),
    gauge("migrate_cached_sockets", "redis_migrate_cached_sockets_total"),
    gauge("tracking_total_keys", "redis_tracking_total_keys"),
    gauge("tracking_total_items", "redis_tracking_total_items"),
    gauge("tracking_total_prefixes", "redis_tracking_total_prefixes"),
    gauge("recent_miss_ratio", "basalt_recent_miss_ratio"),
    gauge("estimated_miss_ratio_half_maxmemory", "basalt_estimated_miss_ratio_half_maxmemory"),
    gauge("estimated_miss_ratio_double_maxmemory", "basalt_estimated_miss_ratio_double_maxmemory"),
    counter("script_fetches", "basalt_script_fetches_total"),
    counter("scripts_restarted", "basalt_scripts_restarted_total"),
    // Replication
    gauge("connected_slaves", "redis_connected_slaves"),
    gauge("master_repl_offset", "redis_master_repl_offset"),
    gauge("second_repl_offset", "redis_second_repl_offset"),
    gauge("repl_backlog_size", "redis_replication_backlog_bytes"),
    gauge("repl_backlog_active", "redis_repl_backlog_is_active"),
    gauge("repl_backlog_first_byte_offset", "redis_repl_backlog_first_byte_offset"),
    gauge("repl_backlog_histlen", "redis_repl_backlog_history_bytes"),
    gauge("slave_priority", "redis_slave_priority"),
    gauge("slave_expires_tracked_keys", "redis_slave_expires_tracked_keys"),
    gauge("sync_full", "redis_replica_resyncs_full"),
    gauge("sync_partial_ok", "redis_replica_partial_resync_accepted"),
    gauge("sync_partial_err", "redis_replica_partial_resync_denied"),
    counter("sync_repair", "basalt_replica_repairs_total"),
    counter("sync_repair_err", "basalt_replica_repairs_denied_total"),
    counter("sync_repair_keys", "basalt_replica_repaired_keys_total"),
    counter("replica_disconnections", "basalt_replica_disconnections_total"),
    gauge("journal_pending_bytes", "basalt_journal_pending_bytes"),
    // SSD tier
    gauge("tier_size_bytes", "basalt_tier_size_bytes"),
    gauge("tier_used_bytes", "basalt_tier_used_bytes"),
    gauge("tier_full", "basalt_tier_full"),
    gauge("tier_failing", "basalt_tier_failing"),
    gauge("tier_pending_writes", "basalt_tier_pending_writes"),
    gauge("tier_values", "basalt_tier_values"),
    gauge("tier_values_bytes", "basalt_tier_values_bytes"),
    counter("tier_hits", "basalt_tier_hits_total"),
    counter("tier_reads", "basalt_tier_reads_total"),
    counter("tier_read_bytes", "basalt_tier_read_bytes_total"),
    counter("tier_blocking_reads", "basalt_tier_blocking_reads_total"),
    counter("tier_read_errors", "basalt_tier_read_errors_total"),
    counter("tier_unreadable", "basalt_tier_unreadable_total"),
    counter("tier_spilled_bytes", "basalt_tier_spilled_bytes_total"),
    counter("tier_written_bytes", "basalt_tier_written_bytes_total"),
    counter("tier_write_errors", "basalt_tier_write_errors_total"),
    counter("tier_read_usec", "basalt_tier_read_seconds_total").in_micros(),
    // CPU
    counter("used_cpu_sys", "redis_cpu_sys_seconds_total"),
    counter("used_cpu_user", "redis_cpu_user_seconds_total"),
    counter("used_cpu_sys_children", "redis_cpu_sys_children_seconds_total"),
    counter("used_cpu_user_children", "redis_cpu_user_children_seconds_total"),
    counter("used_cpu_sys_main_thread", "redis_cpu_sys_main_thread_seconds_total"),
    counter("used_cpu_user_main_thread", "redis_cpu_user_main_thread_seconds_total"),
    // Cluster and Sentinel
    gauge("cluster_enabled", "redis_cluster_enabled"),
    gauge("cluster_connections", "redis_cluster_connections"),
    gauge("sentinel_masters", "redis_sentinel_masters"),
    gauge("sentinel_tilt", "redis_sentinel_tilt"),
    gauge("sentinel_running_scripts", "redis_sentinel_running_scripts"),
    gauge("sentinel_scripts_queue_length", "redis_sentinel_scripts_queue_length"),
    gauge("sentinel_simulate_failure_flags", "redis_sentinel_simulate_failure_flags"),
];

/// The metrics about a replica's link to its primary. Each metric is labelled with the primary's host and port.
pub(super) const PRIMARY_LINK_METRICS: &[Metric] = &[
    gauge("master_link_status", "redis_master_link_up"),
    gauge("master_last_io_seconds_ago", "redis_master_last_io_seconds_ago"),
    gauge("master_sync_in_progress", "redis_master_sync_in_progress"),
    gauge("master_sync_read_bytes", "basalt_master_sync_read_bytes"),
    gauge("master_sync_total_bytes", "basalt_master_sync_size_bytes"),
    gauge("master_sync_eta_seconds", "basalt_master_sync_eta_seconds"),
    gauge("slave_repl_offset", "redis_slave_repl_offset"),
];
pub(super) const PRIMARY_ADDRESS_LABELS: LabelFields =
    &[("master_host", "master_host"), ("master_port", "master_port")];

/// Metrics with the constant value 1 that carry INFO fields as labels. Each is emitted if its first field is present.
pub(super) const LABEL_ONLY_METRICS: &[(&str, LabelFields)] = &[
    (
        "redis_instance_info",
        &[
            ("redis_version", "redis_version"),
            ("redis_build_id", "redis_build_id"),
            ("redis_mode", "redis_mode"),
            ("role", "role"),
            ("os", "os"),
            ("maxmemory_policy", "maxmemory_policy"),
            ("tcp_port", "tcp_port"),
            ("run_id", "run_id"),
            ("process_id", "process_id"),
            ("master_replid", "master_replid"),
        ],
    ),
    (
        "redis_slave_info",
        &[("master_host", "master_host"), ("master_port", "master_port"), ("read_only", "slave_read_only")],
    ),
    ("basalt_build_info", &[("version", "basalt_version"), ("io_driver", "io_driver")]),
];

pub(super) const INFO_LINE_METRICS: &[InfoLineMetrics] = &[
    InfoLineMetrics {
        prefix: "db",
        key: Key::WithPrefix("db"),
        labels: &[],
        metrics: &[
            gauge("keys", "redis_db_keys"),
            gauge("expires", "redis_db_keys_expiring"),
            gauge("avg_ttl", "redis_db_avg_ttl_seconds").in_millis(),
            gauge("subexpiry", "basalt_db_keys_with_expiring_fields"),
        ],
    },
    InfoLineMetrics {
        prefix: "cmdstat_",
        key: Key::WithoutPrefix("cmd"),
        labels: &[],
        metrics: &[
            counter("calls", "redis_commands_total"),
            counter("usec", "redis_commands_duration_seconds_total").in_micros(),
            counter("rejected_calls", "redis_commands_rejected_calls_total"),
            counter("failed_calls", "redis_commands_failed_calls_total"),
        ],
    },
    InfoLineMetrics {
        prefix: "write_wait_",
        key: Key::WithoutPrefix("reason"),
        labels: &[],
        metrics: &[counter("usec", "basalt_write_wait_seconds_total").in_micros()],
    },
    InfoLineMetrics {
        prefix: "errorstat_",
        key: Key::WithoutPrefix("err"),
        labels: &[],
        metrics: &[counter("count", "redis_errors_total")],
    },
    InfoLineMetrics {
        prefix: "slave",
        key: Key::None,
        labels: &[("slave_ip", "ip"), ("slave_port", "port"), ("slave_state", "state")],
        metrics: &[
            gauge("offset", "redis_connected_slave_offset_bytes"),
            gauge("lag", "redis_connected_slave_lag_seconds"),
        ],
    },
    InfoLineMetrics {
        prefix: "full_sync",
        key: Key::None,
        labels: &[("slave_ip", "ip"), ("slave_port", "port")],
        metrics: &[
            gauge("sent_bytes", "basalt_full_sync_sent_bytes"),
            gauge("total_bytes", "basalt_full_sync_size_bytes"),
            gauge("eta_seconds", "basalt_full_sync_eta_seconds"),
        ],
    },
    InfoLineMetrics {
        prefix: "master",
        key: Key::None,
        labels: &[("master_name", "name"), ("master_address", "address")],
        metrics: &[
            gauge("slaves", "redis_sentinel_master_slaves"),
            gauge("sentinels", "redis_sentinel_master_sentinels"),
        ],
    },
    InfoLineMetrics {
        prefix: "master",
        key: Key::None,
        labels: &[("master_name", "name"), ("master_address", "address"), ("master_status", "status")],
        metrics: &[gauge("status", "redis_sentinel_master_status")],
    },
    InfoLineMetrics {
        prefix: "shard",
        key: Key::WithoutPrefix("core"),
        labels: &[],
        metrics: &[
            counter("cpu_usec", "basalt_core_cpu_seconds_total").in_micros(),
            gauge("slots", "basalt_core_slots"),
            gauge("keys", "basalt_core_keys"),
            gauge("expires", "basalt_core_keys_expiring"),
            gauge("connections", "basalt_core_connections"),
            gauge("used_memory", "basalt_core_memory_used_bytes"),
            gauge("locks", "basalt_core_locks"),
            counter("remote_commands_sent", "basalt_core_hops_sent_total"),
            counter("remote_commands_executed", "basalt_core_hops_received_total"),
            counter("connections_moved_in", "basalt_core_connections_moved_in_total"),
            counter("connection_moves_cancelled", "basalt_core_connection_moves_cancelled_total"),
            counter("heavy_slices", "basalt_core_heavy_slices_total"),
            counter("commands", "basalt_core_commands_total"),
            counter("messages_sent", "basalt_core_messages_sent_total"),
            counter("batches_sent", "basalt_core_batches_sent_total"),
            counter("ticks", "basalt_core_ticks_total"),
            counter("ring_enters", "basalt_core_ring_enters_total"),
            counter("parks", "basalt_core_parks_total"),
            counter("wakeups_sent", "basalt_core_wakeups_sent_total"),
            counter("sequenced_commands", "basalt_core_sequenced_commands_total"),
            counter("sequenced_keys", "basalt_core_sequenced_keys_total"),
            counter("bundles", "basalt_core_bundles_total"),
            counter("bundles_diverted", "basalt_core_bundles_diverted_total"),
            counter("deferred_reads", "basalt_core_deferred_reads_total"),
            counter("transactions", "basalt_core_transactions_total"),
            counter("transactions_refused", "basalt_core_transactions_refused_total"),
            counter("transactions_waited", "basalt_core_transactions_waited_total"),
            counter("lock_waits", "basalt_core_lock_waits_total"),
            counter("net_input_bytes", "basalt_core_net_input_bytes_total"),
            counter("net_output_bytes", "basalt_core_net_output_bytes_total"),
            counter("snapshot_bytes", "basalt_core_snapshot_bytes_total"),
            counter("slot_moves", "basalt_core_slot_moves_total"),
            counter("keys_moved_in", "basalt_core_keys_moved_in_total"),
            counter("journal_batches", "basalt_core_journal_batches_total"),
            counter("journal_bytes", "basalt_core_journal_bytes_total"),
        ],
    },
];

/// Numeric fields of INFO group.
pub(super) const GROUP_METRICS: &[Metric] = &[
    gauge("group_has_quorum", "basalt_group_has_quorum"),
    gauge("group_caught_up", "basalt_group_caught_up"),
    gauge("group_redundant", "basalt_group_redundant"),
    gauge("group_epoch", "basalt_group_epoch"),
    gauge("group_members", "basalt_group_members"),
    gauge("group_voters", "basalt_group_voters"),
    gauge("group_voters_up", "basalt_group_voters_up"),
    gauge("group_commit_offset", "basalt_group_commit_offset_bytes"),
    gauge("group_commit_lag_bytes", "basalt_group_commit_lag_bytes"),
    gauge("group_commit_lag_ms", "basalt_group_commit_lag_seconds").in_millis(),
];
pub(super) const GROUP_LABELS: LabelFields = &[
    ("group_name", "group_name"),
    ("address", "group_address"),
    ("primary", "group_primary"),
    ("durability", "group_durability"),
];

/// Fields of the `group_member*` lines of INFO.
pub(super) const GROUP_MEMBER_METRICS: &[Metric] = &[
    gauge("link", "basalt_group_member_up"),
    gauge("caught_up", "basalt_group_member_caught_up"),
    gauge("epoch", "basalt_group_member_epoch"),
    gauge("offset", "basalt_group_member_offset_bytes"),
    gauge("priority", "basalt_group_member_priority"),
];

/// Plain fields of `INFO cluster` in a cluster of groups.
pub(super) const GROUP_CLUSTER_METRICS: &[Metric] = &[
    gauge("cluster_groups", "basalt_cluster_groups"),
    gauge("cluster_groups_down", "basalt_cluster_groups_down"),
    gauge("cluster_unowned_slots", "basalt_cluster_unowned_slots"),
    counter("cluster_transfers_completed", "basalt_cluster_transfers_completed_total"),
    counter("cluster_transfers_failed", "basalt_cluster_transfers_failed_total"),
    gauge("cluster_transfer_copied_slots", "basalt_cluster_transfer_copied_slots"),
    gauge("cluster_transfer_last_pause_ms", "basalt_cluster_transfer_last_pause_seconds").in_millis(),
];

/// Fields of the `cluster_group*` lines of INFO. They are few, because every node reports every group.
pub(super) const CLUSTER_GROUP_LINE_METRICS: &[Metric] =
    &[gauge("slots", "basalt_cluster_group_slots"), gauge("serial", "basalt_cluster_group_serial")];

/// CLUSTER INFO fields with special metric names. Any other `cluster_*` field becomes the gauge `redis_cluster_*`.
pub(super) const CLUSTER_METRICS: &[Metric] = &[
    counter("cluster_stats_messages_sent", "redis_cluster_messages_sent_total"),
    counter("cluster_stats_messages_received", "redis_cluster_messages_received_total"),
];

/// Fields of SENTINEL MASTERS.
pub(super) const SENTINEL_METRICS: &[Metric] = &[
    gauge("quorum", "redis_sentinel_master_setting_ckquorum"),
    gauge("failover-timeout", "redis_sentinel_master_setting_failover_timeout"),
    gauge("parallel-syncs", "redis_sentinel_master_setting_parallel_syncs"),
    gauge("down-after-milliseconds", "redis_sentinel_master_setting_down_after_milliseconds"),
    gauge("config-epoch", "redis_sentinel_master_config_epoch"),
    gauge("last-ok-ping-reply", "redis_sentinel_master_last_ok_ping_reply_seconds").in_millis(),
];
