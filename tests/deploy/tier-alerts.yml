# When the alerts fire on a node with an SSD tier: promtool test rules tests/deploy/tier-alerts.yml
rule_files:
  - ../../deploy/monitoring/alerts.yml

tests:
  - name: memory is nearly full only if the tier does not keep it down
    interval: 1m
    input_series:
      - {series: 'redis_memory_used_bytes{instance="plain"}', values: 92x9}
      - {series: 'redis_mem_not_counted_for_eviction_bytes{instance="plain"}', values: 0x9}
      - {series: 'redis_memory_max_bytes{instance="plain"}', values: 100x9}
      - {series: 'redis_instance_info{instance="plain", maxmemory_policy="noeviction"}', values: 1x9}
      - {series: 'redis_memory_used_bytes{instance="healthy"}', values: 103x9}
      - {series: 'redis_mem_not_counted_for_eviction_bytes{instance="healthy"}', values: 12x9}
      - {series: 'redis_memory_max_bytes{instance="healthy"}', values: 100x9}
      - {series: 'redis_instance_info{instance="healthy", maxmemory_policy="noeviction"}', values: 1x9}
      - {series: 'basalt_tier_size_bytes{instance="healthy"}', values: 2000x9}
      - {series: 'redis_memory_used_bytes{instance="crowded"}', values: 97x9}
      - {series: 'redis_mem_not_counted_for_eviction_bytes{instance="crowded"}', values: 0x9}
      - {series: 'redis_memory_max_bytes{instance="crowded"}', values: 100x9}
      - {series: 'redis_instance_info{instance="crowded", maxmemory_policy="noeviction"}', values: 1x9}
      - {series: 'basalt_tier_size_bytes{instance="crowded"}', values: 2000x9}
    promql_expr_test:
      - expr: &firing count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples:
          - {labels: '{alertname="BasaltMemoryNearlyFull", instance="plain"}', value: 1}
          - {labels: '{alertname="BasaltMemoryNearlyFull", instance="crowded"}', value: 1}

  - name: lasting and recent faults fire, and short or old ones do not
    interval: 1m
    input_series:
      - {series: 'basalt_tier_full{instance="reclaiming"}', values: 1x17 0 1 0}
      - {series: 'basalt_tier_full{instance="short"}', values: 0x16 1 0x2}
      - {series: 'basalt_tier_full{instance="cache"}', values: 1x20}
      - {series: 'redis_instance_info{instance="cache", role="master", maxmemory_policy="allkeys-lru"}', values: 1x20}
      - {series: 'basalt_tier_failing{instance="broken"}', values: 0x17 1x2}
      - {series: 'basalt_tier_failing{instance="short"}', values: 0x19 1}
      - {series: 'basalt_tier_unreadable_total{instance="recent"}', values: 0x15 1x4}
      - {series: 'basalt_tier_unreadable_total{instance="old"}', values: 0 1x19}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="BasaltTierFull", instance="reclaiming"}', value: 1}
          - {labels: '{alertname="BasaltTierFailing", instance="broken"}', value: 1}
          - {labels: '{alertname="BasaltTierUnreadable", instance="recent"}', value: 1}
