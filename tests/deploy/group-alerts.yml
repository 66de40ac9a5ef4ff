# When the alerts fire on the members of a group: promtool test rules tests/deploy/group-alerts.yml
rule_files:
  - ../../deploy/monitoring/alerts.yml
  - ../../deploy/monitoring/alerts-group.yml

tests:
  - name: only ordinary replicas and importing members report a lost link
    interval: 1m
    input_series:
      - {series: 'redis_master_link_up{instance="plain", master_host="a"}', values: 0x9}
      - {series: 'redis_master_link_up{instance="importing", master_host="a"}', values: 0x9}
      - {series: 'basalt_group_state{instance="importing", state="forming"}', values: 1x9}
      - {series: 'redis_master_link_up{instance="forming", master_host="?"}', values: 0x9}
      - {series: 'basalt_group_state{instance="forming", state="forming"}', values: 1x9}
      - {series: 'redis_master_link_up{instance="member", master_host="a"}', values: 0x9}
      - {series: 'basalt_group_state{instance="member", state="forming"}', values: 0x9}
    promql_expr_test:
      - expr: &firing count by (alertname, instance, member) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples:
          - {labels: '{alertname="BasaltReplicaDisconnected", instance="plain"}', value: 1}
          - {labels: '{alertname="BasaltReplicaDisconnected", instance="importing"}', value: 1}

  - name: a lasting state fires, and a short election does not
    interval: 1m
    input_series:
      - {series: 'basalt_group_state{instance="stuck", state="electing"}', values: 0x38 1 0}
      - {series: 'basalt_group_state{instance="stuck", state="no-quorum"}', values: 0x38 0 1}
      - {series: 'basalt_group_state{instance="short", state="electing"}', values: 0x38 0 1}
      - {series: 'basalt_group_state{instance="new", state="forming"}', values: 1x40}
      - {series: 'basalt_group_state{instance="old", state="removed"}', values: 1x40}
      - {series: 'basalt_group_epoch{instance="rolling"}', values: 1+1x5 6x34}
      - {series: 'basalt_group_epoch{instance="rolling-without-files"}', values: 1 2 0 2+1x4 6x32}
      - {series: 'basalt_group_epoch{instance="flapping"}', values: 1+1x6 7x33}
    promql_expr_test:
      - expr: *firing
        eval_time: 40m
        exp_samples:
          - {labels: '{alertname="BasaltGroupNoQuorum", instance="stuck"}', value: 1}
          - {labels: '{alertname="BasaltGroupForming", instance="new"}', value: 1}
          - {labels: '{alertname="BasaltGroupMemberRemoved", instance="old"}', value: 1}
          - {labels: '{alertname="BasaltGroupFailsOverOften", instance="flapping"}', value: 1}

  - name: only the primary reports other members, each once
    interval: 1m
    input_series:
      - {series: 'basalt_group_is_primary{instance="a"}', values: 1x15}
      - {series: 'basalt_group_member_up{instance="a", member="c"}', values: 0x15}
      - {series: 'basalt_group_member_caught_up{instance="a", member="c"}', values: 0x15}
      - {series: 'basalt_group_member_up{instance="a", member="d"}', values: 1x15}
      - {series: 'basalt_group_member_caught_up{instance="a", member="d"}', values: 0x15}
      - {series: 'basalt_group_has_problem{instance="a"}', values: 1x15}
      - {series: 'basalt_group_members{instance="a"}', values: 5x15}
      - {series: 'basalt_group_voters_up{instance="a"}', values: 3x15}
      - {series: 'basalt_group_is_primary{instance="b"}', values: 0x15}
      - {series: 'basalt_group_member_up{instance="b", member="c"}', values: 0x15}
    promql_expr_test:
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="BasaltGroupMemberDown", instance="a", member="c"}', value: 1}
          - {labels: '{alertname="BasaltGroupMemberNotCaughtUp", instance="a", member="d"}', value: 1}

  - name: lag and problems fire in a group that otherwise works
    interval: 1m
    input_series:
      - {series: 'basalt_group_commit_lag_seconds{instance="slow"}', values: 0.2x9}
      - {series: 'basalt_group_has_quorum{instance="slow"}', values: 1x9}
      - {series: 'basalt_group_commit_lag_seconds{instance="cut-off"}', values: 60x9}
      - {series: 'basalt_group_has_quorum{instance="cut-off"}', values: 0x9}
      - {series: 'basalt_group_commit_lag_bytes{instance="behind"}', values: 9000000x9}
      - {series: 'basalt_group_is_primary{instance="behind"}', values: 0x9}
      - {series: 'basalt_group_caught_up{instance="behind"}', values: 1x9}
      - {series: 'basalt_group_has_problem{instance="full-disk"}', values: 1x9}
      - {series: 'basalt_group_members{instance="full-disk"}', values: 3x9}
      - {series: 'basalt_group_voters_up{instance="full-disk"}', values: 3x9}
    promql_expr_test:
      - expr: *firing
        eval_time: 9m
        exp_samples:
          - {labels: '{alertname="BasaltGroupCommitsSlowly", instance="slow"}', value: 1}
          - {labels: '{alertname="BasaltGroupReplicaLags", instance="behind"}', value: 1}
          - {labels: '{alertname="BasaltGroupProblem", instance="full-disk"}', value: 1}

  - name: a primary that cannot serve, and a group that could not lose a member
    interval: 1m
    input_series:
      - {series: 'basalt_group_state{instance="a", state="impaired"}', values: 1x20}
      - {series: 'basalt_group_redundant{instance="b"}', values: 0x20}
      - {series: 'basalt_group_is_primary{instance="b"}', values: 1x20}
      - {series: 'basalt_group_redundant{instance="c"}', values: 0x20}
      - {series: 'basalt_group_is_primary{instance="c"}', values: 0x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="BasaltGroupImpaired", instance="a"}', value: 1}
          - {labels: '{alertname="BasaltGroupNotRedundant", instance="b"}', value: 1}

  - name: a lost group raises one alert, and a node that is cut off raises none for the cluster
    interval: 1m
    input_series:
      - {series: 'basalt_cluster_group_down{instance="a", cluster_id="x", group_name="lost"}', values: 1x9}
      - {series: 'basalt_cluster_group_down{instance="a", cluster_id="x", group_name="fine"}', values: 0x9}
      - {series: 'basalt_cluster_has_problem{instance="a", cluster_id="x"}', values: 1x9}
      - {series: 'basalt_group_has_quorum{instance="a"}', values: 1x9}
      - {series: 'basalt_cluster_group_down{instance="cut-off", cluster_id="x", group_name="lost"}', values: 1x9}
      - {series: 'basalt_cluster_group_down{instance="cut-off", cluster_id="x", group_name="fine"}', values: 1x9}
      - {series: 'basalt_cluster_unowned_slots{instance="cut-off", cluster_id="x"}', values: 100x9}
      - {series: 'basalt_group_has_quorum{instance="cut-off"}', values: 0x9}
    promql_expr_test:
      - expr: &cluster count by (alertname, cluster_id, group_name, instance) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples:
          - {labels: '{alertname="BasaltClusterGroupDown", cluster_id="x", group_name="lost"}', value: 1}

  - name: a recovering group, slots without an owner, and other problems
    interval: 1m
    input_series:
      - {series: 'basalt_cluster_group_recovering{instance="a", cluster_id="x", group_name="g"}', values: 1x9}
      - {series: 'basalt_cluster_unowned_slots{instance="b", cluster_id="y"}', values: 100x9}
      - {series: 'basalt_cluster_has_problem{instance="b", cluster_id="y"}', values: 1x9}
      - {series: 'basalt_group_has_quorum{instance="b"}', values: 1x9}
      - {series: 'basalt_cluster_has_problem{instance="c", cluster_id="z"}', values: 1x9}
      - {series: 'basalt_group_has_quorum{instance="c"}', values: 1x9}
    promql_expr_test:
      - expr: *cluster
        eval_time: 9m
        exp_samples:
          - {labels: '{alertname="BasaltClusterGroupRecovering", cluster_id="x", group_name="g"}', value: 1}
          - {labels: '{alertname="BasaltClusterSlotsUnowned", cluster_id="y"}', value: 1}
          - {labels: '{alertname="BasaltClusterProblem", cluster_id="z"}', value: 1}

  - name: a group that waits to be added is not a cluster that is down
    interval: 1m
    input_series:
      - {series: 'redis_cluster_state{instance="ordinary"}', values: 0x40}
      - {series: 'redis_cluster_state{instance="a"}', values: 0x40}
      - {series: 'basalt_cluster_info{instance="a", group_name="spare", state="new"}', values: 1x40}
      - {series: 'basalt_cluster_info{instance="b", group_name="first", state="alone"}', values: 1x40}
    promql_expr_test:
      - expr: *cluster
        eval_time: 40m
        exp_samples:
          - {labels: '{alertname="BasaltClusterDown", instance="ordinary"}', value: 1}
          - {labels: '{alertname="BasaltClusterGroupOutside", group_name="spare"}', value: 1}

  - name: transfers fire only without progress, or after three failures
    interval: 1m
    input_series:
      - {series: 'basalt_cluster_group_transfer_slots{instance="stuck", group_name="g", stage="exporting"}', values: 100x9}
      - {series: 'basalt_cluster_group_serial{instance="stuck", group_name="g"}', values: 4x9}
      - {series: 'basalt_cluster_transfer_copied_slots{instance="stuck", group_name="g"}', values: 7x9}
      - {series: 'basalt_group_is_primary{instance="stuck", group_name="g"}', values: 1x9}
      - {series: 'basalt_cluster_group_transfer_slots{instance="copying", group_name="g", stage="exporting"}', values: 100x9}
      - {series: 'basalt_cluster_group_serial{instance="copying", group_name="g"}', values: 4x9}
      - {series: 'basalt_cluster_transfer_copied_slots{instance="copying", group_name="g"}', values: 0+1x9}
      - {series: 'basalt_group_is_primary{instance="copying", group_name="g"}', values: 1x9}
      - {series: 'basalt_cluster_group_transfer_slots{instance="many-short", group_name="g", stage="exporting"}', values: 100x9}
      - {series: 'basalt_cluster_group_serial{instance="many-short", group_name="g"}', values: 4+4x9}
      - {series: 'basalt_cluster_transfer_copied_slots{instance="many-short", group_name="g"}', values: 0x9}
      - {series: 'basalt_group_is_primary{instance="many-short", group_name="g"}', values: 1x9}
      - {series: 'basalt_cluster_group_transfer_slots{instance="target", group_name="g", stage="importing"}', values: 100x9}
      - {series: 'basalt_cluster_group_serial{instance="target", group_name="g"}', values: 4x9}
      - {series: 'basalt_cluster_transfer_copied_slots{instance="target", group_name="g"}', values: 0x9}
      - {series: 'basalt_group_is_primary{instance="target", group_name="g"}', values: 1x9}
      - {series: 'basalt_cluster_group_transfer_slots{instance="target", group_name="source", stage="exporting"}', values: 100x9}
      - {series: 'basalt_cluster_group_serial{instance="target", group_name="source"}', values: 4x9}
      - {series: 'basalt_cluster_transfers_failed_total{instance="a", group_name="twice"}', values: 0+1x2 2x6}
      - {series: 'basalt_cluster_transfers_failed_total{instance="b", group_name="thrice"}', values: 0+1x3 3x5}
    promql_expr_test:
      - expr: *cluster
        eval_time: 9m
        exp_samples:
          - {labels: '{alertname="BasaltClusterTransferStuck", instance="stuck", group_name="g"}', value: 1}
          - {labels: '{alertname="BasaltClusterTransfersFail", group_name="thrice"}', value: 1}
