# When the alerts fire on any node: promtool test rules tests/deploy/node-alerts.yml
rule_files:
  - ../../deploy/monitoring/alerts.yml

tests:
  - name: failed states
    interval: 1m
    input_series:
      - {series: 'up{instance="a", job="basalt"}', values: 0x60}
      - {series: 'basalt_scrape_command_success{instance="a"}', values: 0x60}
      - {series: 'redis_aof_last_bgrewrite_status{instance="a"}', values: 0x60}
      - {series: 'redis_rdb_last_bgsave_status{instance="a"}', values: 0x60}
      - {series: 'redis_aof_last_write_status{instance="a"}', values: 0x60}
      - {series: 'redis_connected_slave_lag_seconds{instance="a", slave_state="online"}', values: 11x60}
      - {series: 'redis_sentinel_master_status{instance="a"}', values: 0x60}
      - {series: 'redis_sentinel_master_ckquorum_status{instance="a"}', values: 0x60}
      - {series: 'basalt_tls_server_cert_expires_in_seconds{instance="a"}', values: 86400x60}
    promql_expr_test:
      - expr: &firing count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 60m
        exp_samples:
          - {labels: '{alertname="BasaltDown", instance="a"}', value: 1}
          - {labels: '{alertname="BasaltScrapeIncomplete", instance="a"}', value: 1}
          - {labels: '{alertname="BasaltRewriteFailed", instance="a"}', value: 1}
          - {labels: '{alertname="BasaltSnapshotFailed", instance="a"}', value: 1}
          - {labels: '{alertname="BasaltAppendOnlyFileFailed", instance="a"}', value: 1}
          - {labels: '{alertname="BasaltReplicaLags", instance="a"}', value: 1}
          - {labels: '{alertname="BasaltSentinelPrimaryDown", instance="a"}', value: 1}
          - {labels: '{alertname="BasaltSentinelNoQuorum", instance="a"}', value: 1}
          - {labels: '{alertname="BasaltCertificateExpires", instance="a"}', value: 1}

  - name: overload
    interval: 1m
    input_series:
      - {series: 'basalt_core_cpu_seconds_total{instance="a"}', values: 0+59x25}
      - {series: 'basalt_command_duration_seconds_bucket{instance="a", cmd="get", le="0.016"}', values: 0x25}
      - {series: 'basalt_command_duration_seconds_bucket{instance="a", cmd="get", le="+Inf"}', values: 0+9x25}
      - {series: 'basalt_command_duration_seconds_bucket{instance="console", cmd="client|list", le="0.016"}', values: 0x25}
      - {series: 'basalt_command_duration_seconds_bucket{instance="console", cmd="client|list", le="+Inf"}', values: 0+9x25}
      - {series: 'redis_connected_clients{instance="a"}', values: 95x25}
      - {series: 'redis_max_clients{instance="a"}', values: 100x25}
      - {series: 'redis_rejected_connections_total{instance="a"}', values: 0+1x25}
      - {series: 'redis_evicted_clients_total{instance="a"}', values: 0+1x25}
      - {series: 'redis_client_output_buffer_limit_disconnections_total{instance="a"}', values: 0x25}
      - {series: 'redis_client_query_buffer_limit_disconnections_total{instance="a"}', values: 0x25}
      - {series: 'basalt_write_wait_seconds_total{instance="a"}', values: 0+9x25}
      - {series: 'basalt_journal_pending_bytes{instance="a"}', values: 9000000x25}
    promql_expr_test:
      - expr: *firing
        eval_time: 25m
        exp_samples:
          - {labels: '{alertname="BasaltCoreSaturated", instance="a"}', value: 1}
          - {labels: '{alertname="BasaltSlowCommands", instance="a"}', value: 1}
          - {labels: '{alertname="BasaltTooManyClients", instance="a"}', value: 1}
          - {labels: '{alertname="BasaltRejectsConnections", instance="a"}', value: 1}
          - {labels: '{alertname="BasaltClosesClients", instance="a"}', value: 1}
          - {labels: '{alertname="BasaltWritersWait", instance="a"}', value: 1}
          - {labels: '{alertname="BasaltJournalBehind", instance="a"}', value: 1}

  - name: refused applications fire, and refused probes do not
    interval: 30s
    input_series:
      - {series: 'redis_errors_total{instance="full", err="OOM"}', values: 0+1x9}
      - {series: 'redis_loading_dump_file{instance="used"}', values: 1x9}
      - {series: 'redis_commands_rejected_calls_total{instance="used", cmd="get"}', values: 0+1x9}
      - {series: 'redis_loading_dump_file{instance="probed"}', values: 1x9}
      - {series: 'redis_errors_total{instance="probed", err="LOADING"}', values: 0+1x9}
      - {series: 'redis_commands_rejected_calls_total{instance="probed", cmd="ping"}', values: 0+1x9}
    promql_expr_test:
      - expr: *firing
        eval_time: 4m
        exp_samples:
          - {labels: '{alertname="BasaltRefusesCommands", instance="full"}', value: 1}
          - {labels: '{alertname="BasaltRefusesWhileLoading", instance="used"}', value: 1}

  - name: a load or copy fires only if it does not end
    interval: 1m
    input_series:
      - {series: 'redis_loading_dump_file{instance="stuck"}', values: 1x16}
      - {series: 'redis_loading_dump_file{instance="done"}', values: 1x13 0x2}
      - {series: 'redis_master_link_up{instance="copying", master_host="a"}', values: 1x4 0x11}
      - {series: 'redis_master_sync_in_progress{instance="copying", master_host="a"}', values: 0x4 1x11}
      - {series: 'redis_master_link_up{instance="looping", master_host="a"}', values: 0x16}
      - {series: 'redis_master_sync_in_progress{instance="looping", master_host="a"}', values: 1x4 0 1x4 0 1x4}
    promql_expr_test:
      - expr: *firing
        eval_time: 16m
        exp_samples:
          - {labels: '{alertname="BasaltLoadsTooLong", instance="stuck"}', value: 1}
          - {labels: '{alertname="BasaltLoadsTooLong", instance="looping"}', value: 1}

  - name: a replica is lost unless it was a backup, or the operator has reset the counter
    interval: 1m
    input_series:
      - {series: 'redis_instance_info{instance="lost", role="master"}', values: 1x25}
      - {series: 'redis_connected_slaves{instance="lost"}', values: 1x4 0x20}
      - {series: 'redis_connected_slave_lag_seconds{instance="lost", slave_port="1"}', values: 0x4 stale}
      - {series: 'basalt_replica_disconnections_total{instance="lost"}', values: 0x4 1x20}
      - {series: 'redis_instance_info{instance="backup", role="master"}', values: 1x25}
      - {series: 'redis_connected_slaves{instance="backup"}', values: 1x4 0x20}
      - {series: 'redis_connected_slave_lag_seconds{instance="backup", slave_port="0"}', values: 0x4 stale}
      - {series: 'basalt_replica_disconnections_total{instance="backup"}', values: 0 1x24}
      - {series: 'redis_instance_info{instance="removed", role="master"}', values: 1x25}
      - {series: 'redis_connected_slaves{instance="removed"}', values: 1x4 0x20}
      - {series: 'redis_connected_slave_lag_seconds{instance="removed", slave_port="1"}', values: 0x4 stale}
      - {series: 'basalt_replica_disconnections_total{instance="removed"}', values: 0x4 1 0x3 1x15}
    promql_expr_test:
      - expr: *firing
        eval_time: 25m
        exp_samples:
          - {labels: '{alertname="BasaltReplicaLost", instance="lost"}', value: 1}
