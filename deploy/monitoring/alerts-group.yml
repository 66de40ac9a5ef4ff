groups:
  - name: basalt-group
    rules:
      - alert: BasaltGroupNoQuorum
        expr: sum without (state) (basalt_group_state{state=~"electing|no-quorum"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.instance }} has no quorum or no primary in {{ $labels.group_name }}"}
      # Every member reports this, because a primary with a stuck shard cannot be scraped.
      - alert: BasaltGroupImpaired
        expr: basalt_group_state{state="impaired"} > 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.instance }} reports that the primary of {{ $labels.group_name }} cannot serve"}
      - alert: BasaltGroupNotRedundant
        expr: (basalt_group_redundant and basalt_group_is_primary == 1) == 0
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} reports that {{ $labels.group_name }} could not lose a member"}
      # Only the primary reports other members, so that each raises one alert.
      - alert: BasaltGroupMemberDown
        expr: (basalt_group_member_up and on (job, instance) basalt_group_is_primary == 1) == 0
        for: 2m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} cannot reach {{ $labels.member }} of {{ $labels.group_name }}"}
      - alert: BasaltGroupMemberNotCaughtUp
        expr: (basalt_group_member_caught_up and basalt_group_member_up == 1 and on (job, instance) basalt_group_is_primary == 1) == 0
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} reaches {{ $labels.member }} of {{ $labels.group_name }}, which has not caught up"}
      - alert: BasaltGroupCommitsSlowly
        expr: (basalt_group_commit_lag_seconds and basalt_group_has_quorum == 1) > 0.1
        for: 2m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} waits over 100 ms for a majority of {{ $labels.group_name }}"}
      - alert: BasaltGroupReplicaLags
        expr: (basalt_group_commit_lag_bytes and basalt_group_is_primary == 0 and basalt_group_caught_up == 1) > 8e6
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} lacks over 8 MB of the committed writes of {{ $labels.group_name }}"}
      # A rolling restart of five members can take five hand-overs. A member without its files starts at epoch 0.
      - alert: BasaltGroupFailsOverOften
        expr: changes((basalt_group_epoch > 0)[1h:15s]) > 5
        for: 1m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} has seen over 5 failovers of {{ $labels.group_name }} in an hour"}
      - alert: BasaltGroupForming
        expr: basalt_group_state{state="forming"} > 0
        for: 30m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} has not formed or joined {{ $labels.group_name }}"}
      - alert: BasaltGroupMemberRemoved
        expr: basalt_group_state{state="removed"} > 0
        for: 30m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} still runs after its removal from {{ $labels.group_name }}"}
      # Problems that no other rule covers, such as a full disk, or settings or clocks that differ.
      - alert: BasaltGroupProblem
        expr: >-
          basalt_group_has_problem > 0 and basalt_group_voters_up == basalt_group_members
          unless on (job, instance) basalt_group_state{state="removed"} == 1
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} has a problem in {{ $labels.group_name }}; see GROUP STATUS"}

  # Every node reports every group, so these rules combine the nodes of a cluster.
  - name: basalt-group-cluster
    rules:
      # All nodes must agree, because a node that is cut off sees all groups down.
      - alert: BasaltClusterGroupDown
        expr: min by (cluster_id, group_name) (basalt_cluster_group_down) > 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.group_name }} of cluster {{ $labels.cluster_id }} does not serve its slots"}
      - alert: BasaltClusterGroupRecovering
        expr: max by (cluster_id, group_name) (basalt_cluster_group_recovering) > 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.group_name }} of cluster {{ $labels.cluster_id }} waits for the other groups to confirm its slots"}
      - alert: BasaltClusterSlotsUnowned
        expr: max by (cluster_id) (basalt_cluster_unowned_slots and on (job, instance) basalt_group_has_quorum == 1) > 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "A node of cluster {{ $labels.cluster_id }} knows no owner of {{ $value }} slots"}
      # A group's own primary reports this. Only the source sees the progress of the copy.
      - alert: BasaltClusterTransferStuck
        expr: >-
          basalt_cluster_group_transfer_slots{stage!="importing"}
          and on (job, instance, group_name) basalt_group_is_primary == 1
          and on (job, instance, group_name) changes(basalt_cluster_group_serial[2m]) == 0
          and on (job, instance, group_name) changes(basalt_cluster_transfer_copied_slots[2m]) == 0
        for: 3m
        labels: {severity: warning}
        annotations: {summary: "The transfer between {{ $labels.group_name }} and {{ $labels.peer }} stays at the stage {{ $labels.stage }}"}
      # increase() extrapolates, so two failures give slightly more than 2.
      - alert: BasaltClusterTransfersFail
        expr: max by (cluster_id, group_name) (increase(basalt_cluster_transfers_failed_total[30m])) > 2.5
        for: 1m
        labels: {severity: warning}
        annotations: {summary: "Transfers of {{ $labels.group_name }} of cluster {{ $labels.cluster_id }} keep failing; see INFO cluster"}
      - alert: BasaltClusterGroupOutside
        expr: max by (job, cluster_id, group_name, state) (basalt_cluster_info{state=~"new|left|forgotten"}) > 0
        for: 30m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.group_name }} runs outside a cluster, in the state {{ $labels.state }}"}
      # Problems that no other rule covers, such as groups that serve but cannot reach or log in to each other.
      - alert: BasaltClusterProblem
        expr: >-
          count by (cluster_id) (basalt_cluster_has_problem > 0 and on (job, instance) basalt_group_has_quorum == 1)
          unless on (cluster_id) ALERTS{alertname=~"BasaltCluster(GroupDown|GroupRecovering|SlotsUnowned)"}
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "{{ $value }} nodes of cluster {{ $labels.cluster_id }} report a problem; see INFO cluster"}
