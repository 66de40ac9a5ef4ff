# Routine procedures fire no alert if each load or copy of the data ends within 15 minutes. For longer ones, raise
# every `for: 15m` here and in alerts-group.yml.
groups:
  - name: basalt
    rules:
      - alert: BasaltDown
        expr: up{job="basalt"} == 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.instance }} cannot be scraped"}
      - alert: BasaltScrapeIncomplete
        expr: basalt_scrape_command_success == 0
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} refuses {{ $labels.cmd }} to the scraper"}
      - alert: BasaltCoreSaturated
        expr: rate(basalt_core_cpu_seconds_total[5m]) > 0.9
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} uses over 90 % of a CPU for shard {{ $labels.core }}"}
      # The commands of monitoring and maintenance would dominate a quiet node.
      - alert: BasaltSlowCommands
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(basalt_command_duration_seconds_bucket{cmd!~"info|save|client.list|memory.prefixes|(cluster|config|group|hotkeys|latency|slowlog).*"}[5m]))) > 0.01
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} takes over 10 ms for 1 % of its commands"}
      # A healthy SSD tier keeps the data between 90 and 95 %, and its buffers come on top.
      - alert: BasaltMemoryNearlyFull
        expr: (redis_memory_used_bytes / (redis_memory_max_bytes > 0) and on (job, instance) redis_instance_info{maxmemory_policy="noeviction"} unless ((redis_memory_used_bytes - redis_mem_not_counted_for_eviction_bytes) / redis_memory_max_bytes <= 0.95 and basalt_tier_size_bytes)) > 0.9
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} is above 90 % of maxmemory and does not evict"}
      # Reclaiming makes a full tier look free now and then. A primary that may evict any key makes room by itself.
      - alert: BasaltTierFull
        expr: max_over_time(basalt_tier_full[5m]) == 1 unless on (job, instance) redis_instance_info{role="master", maxmemory_policy=~"allkeys.*"}
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} has a full SSD tier"}
      - alert: BasaltTierFailing
        expr: basalt_tier_failing == 1
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.instance }} has an SSD tier whose disk fails or stalls"}
      - alert: BasaltTierUnreadable
        expr: increase(basalt_tier_unreadable_total[15m]) > 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.instance }} has unreadable values in its SSD tier"}
      - alert: BasaltTooManyClients
        expr: redis_connected_clients / redis_max_clients > 0.9
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} is above 90 % of maxclients"}
      - alert: BasaltRejectsConnections
        expr: increase(redis_rejected_connections_total[5m]) > 0
        for: 1m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} rejects connections"}
      - alert: BasaltRefusesCommands
        expr: rate(redis_errors_total{err=~"OOM|MISCONF|NOREPLICAS|READONLY|NOQUORUM|CLUSTERDOWN|BUSY"}[1m]) > 0
        for: 2m
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.instance }} refuses commands with {{ $labels.err }}"}
      # Probes, Sentinels, replicas and consoles also get LOADING, so only the commands of applications count.
      - alert: BasaltRefusesWhileLoading
        expr: >-
          sum without (cmd) (rate(redis_commands_rejected_calls_total{cmd!~"ping|p?sync|(client|cluster|hotkeys|memory).*"}[1m])) > 0
          and redis_loading_dump_file == 1
        for: 2m
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.instance }} refuses the commands of applications while it loads"}
      - record: basalt:loading_or_copying
        expr: max without (master_host, master_port) (redis_loading_dump_file or redis_master_sync_in_progress)
      # The range bridges the pauses of a copy that keeps failing.
      - alert: BasaltLoadsTooLong
        expr: >-
          max_over_time(basalt:loading_or_copying[5m]) == 1
          and on (job, instance) (redis_loading_dump_file == 1 or redis_master_link_up == 0)
        for: 15m
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.instance }} does not finish loading or copying its data"}
      - alert: BasaltClosesClients
        expr: increase(redis_evicted_clients_total[5m]) + increase(redis_client_output_buffer_limit_disconnections_total[5m]) + increase(redis_client_query_buffer_limit_disconnections_total[5m]) > 0
        for: 1m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} closes clients for the size of their buffers"}
      - alert: BasaltWritersWait
        expr: rate(basalt_write_wait_seconds_total[5m]) > 0.1
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} makes writers wait for the {{ $labels.reason }}"}
      - alert: BasaltRewriteFailed
        expr: redis_aof_last_bgrewrite_status == 0
        for: 1m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} could not rewrite its append-only file"}
      - alert: BasaltSnapshotFailed
        expr: redis_rdb_last_bgsave_status == 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.instance }} could not save its snapshot"}
      - alert: BasaltAppendOnlyFileFailed
        expr: redis_aof_last_write_status == 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.instance }} cannot write its append-only file"}
      - alert: BasaltJournalBehind
        expr: basalt_journal_pending_bytes > 8e6
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} gets writes faster than its replication thread takes them"}
      # alerts-group.yml covers members, except those that still copy a primary outside their group.
      - alert: BasaltReplicaDisconnected
        expr: (redis_master_link_up{master_host!="?"} unless on (job, instance) (basalt_group_state{state="forming"} == 0 or basalt:loading_or_copying == 1)) == 0
        for: 2m
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.instance }} has no link to its primary, or is still catching up"}
      # redis_connected_slaves also counts backups, which announce no port.
      - record: basalt:replicas
        expr: count without (slave_ip, slave_port, slave_state) (redis_connected_slave_lag_seconds{slave_port!="0"}) or 0 * redis_connected_slaves
      # A primary expects its replicas back for an hour after a disconnection, or until CONFIG RESETSTAT. The counter
      # omits the members of a group.
      - record: basalt:replicas_expected
        expr: >-
          last_over_time(basalt:replicas_expected[5m]) > basalt:replicas
          and basalt_replica_disconnections_total > 0
          and changes(basalt_replica_disconnections_total[1h]) > 0
          and on (job, instance) redis_instance_info{role="master"}
          or basalt:replicas
      - alert: BasaltReplicaLost
        expr: basalt:replicas_expected - basalt:replicas > 0
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} has lost a replica; if that was planned, send it CONFIG RESETSTAT"}
      - alert: BasaltReplicaLags
        expr: redis_connected_slave_lag_seconds{slave_state="online"} > 10
        for: 2m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} gets no acknowledgements from {{ $labels.slave_ip }}:{{ $labels.slave_port }}"}
      - alert: BasaltSentinelPrimaryDown
        expr: min without (master_status) (redis_sentinel_master_status) == 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.instance }} sees the primary of {{ $labels.master_name }} down"}
      - alert: BasaltSentinelNoQuorum
        expr: min without (message) (redis_sentinel_master_ckquorum_status) == 0
        for: 2m
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.instance }} could not fail over {{ $labels.master_name }}"}
      # alerts-group.yml covers a cluster of groups.
      - alert: BasaltClusterDown
        expr: (redis_cluster_state unless on (job, instance) basalt_cluster_info) == 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.instance }} sees the cluster down"}
      - alert: BasaltCertificateExpires
        expr: basalt_tls_server_cert_expires_in_seconds / 86400 < 14
        for: 1h
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} has a certificate that expires within 14 days"}
