# Tests for `promtool test rules`. Each fault begins after 30 minutes, and raises only its own alert.
rule_files:
  - ../../../../../../packaging/monitoring/alerts.yml

tests:
  - interval: 1m
    input_series:
      - { series: 'up{job="dfs"}', values: 1+0x29 0+0x90 }
      - { series: 'dfs_master_maintenance{job="dfs-other"}', values: 0+0x49 1+0x70 }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 29m, exp_samples: [] }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 70m
        exp_samples: [{ labels: '{alertname="DfsDaemonDown"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'dfs_master_under_replicated_blocks{copies_left="0"}', values: 0+0x29 1+0x90 }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 29m, exp_samples: [] }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 70m
        exp_samples: [{ labels: '{alertname="DfsBlocksUnavailable"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'dfs_master_under_replicated_blocks{copies_left="1"}', values: 0+0x29 1+0x90 }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 29m, exp_samples: [] }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 70m
        exp_samples: [{ labels: '{alertname="DfsBlocksAtLastCopy"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'dfs_master_under_replicated_blocks{copies_left="2+"}', values: 5+0x29 5+0x90 }
      - { series: 'dfs_master_repairs_total', values: 0+1x29 29+0x90 }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 29m, exp_samples: [] }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 70m
        exp_samples: [{ labels: '{alertname="DfsRepairStalled"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'dfs_master_minion_up', values: 1+0x29 0+0x90 }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 29m, exp_samples: [] }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 70m
        exp_samples: [{ labels: '{alertname="DfsMinionDown"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'dfs_master_minion_failed_disks', values: 0+0x29 1+0x90 }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 29m, exp_samples: [] }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 70m
        exp_samples: [{ labels: '{alertname="DfsDiskFailed"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'dfs_minion_damaged_replicas_total', values: 2+0x29 3+0x90 }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 29m, exp_samples: [] }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 70m
        exp_samples: [{ labels: '{alertname="DfsReplicasDamaged"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'dfs_master_free_bytes', values: 11+0x29 9+0x90 }
      - { series: 'dfs_master_size_bytes', values: 100+0x29 100+0x90 }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 29m, exp_samples: [] }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 70m
        exp_samples: [{ labels: '{alertname="DfsSpaceLow"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'dfs_master_read_only', values: 0+0x29 1+0x90 }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 29m, exp_samples: [] }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 70m
        exp_samples: [{ labels: '{alertname="DfsMasterReadOnly"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'dfs_master_log_sync_duration_seconds_sum', values: 0+1x29 49+20x90 }
      - { series: 'dfs_master_log_sync_duration_seconds_count', values: 0+100x120 }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 29m, exp_samples: [] }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 70m
        exp_samples: [{ labels: '{alertname="DfsLogSyncSlow"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'dfs_master_standby_lag_seconds', values: 1+0x29 90+0x90 }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 29m, exp_samples: [] }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 70m
        exp_samples: [{ labels: '{alertname="DfsStandbyBehind"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'dfs_mount_longest_wait_seconds', values: 1+0x29 40+0x90 }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 29m, exp_samples: [] }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 70m
        exp_samples: [{ labels: '{alertname="DfsMountStalled"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'dfs_mount_io_errors_total{operation="read"}', values: 4+0x29 5+1x90 }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 29m, exp_samples: [] }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 70m
        exp_samples: [{ labels: '{alertname="DfsMountErrors"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'dfs_mount_crashes_total', values: 0+0x29 1+0x90 }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 29m, exp_samples: [] }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 70m
        exp_samples: [{ labels: '{alertname="DfsMountCrashed"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'dfs_mount_lost_files_total', values: 0+0x29 1+0x90 }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 29m, exp_samples: [] }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 70m
        exp_samples: [{ labels: '{alertname="DfsMountLostWrites"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'dfs_master_alarms', values: 0+0x29 1+0x90 }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 29m, exp_samples: [] }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 70m
        exp_samples: [{ labels: '{alertname="DfsAlarm"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'dfs_master_has_leader{instance="a"}', values: 1+0x29 0+0x90 }
      - { series: 'dfs_master_has_leader{instance="b"}', values: 0+0x120 }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 29m, exp_samples: [] }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 70m
        exp_samples: [{ labels: '{alertname="DfsNoLeader"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'dfs_master_leader{instance="a"}', values: 1+0x120 }
      - { series: 'dfs_master_leader{instance="b"}', values: 0+0x120 }
      - { series: 'dfs_master_member_up{instance="a", master="c", role="follower"}', values: 1+0x29 0+0x90 }
      - { series: 'dfs_master_member_up{instance="b", master="c", role="follower"}', values: 1+0x29 0+0x90 }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 29m, exp_samples: [] }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 70m
        exp_samples: [{ labels: '{alertname="DfsMasterDown"}', value: 1 }]

  # Two voters are left after a removal.
  - interval: 1m
    input_series:
      - { series: 'dfs_master_leader{instance="a"}', values: 1+0x120 }
      - { series: 'dfs_master_leader{instance="b"}', values: 0+0x120 }
      - { series: 'dfs_master_tolerated_losses{instance="a"}', values: 1+0x29 0+0x90 }
      - { series: 'dfs_master_tolerated_losses{instance="b"}', values: 1+0x29 0+0x90 }
      - { series: 'dfs_master_member_up{instance="a", master="c", role="follower"}', values: 1+0x120 }
      - { series: 'dfs_master_member_up{instance="b", master="c", role="follower"}', values: 1+0x120 }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 29m, exp_samples: [] }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 70m
        exp_samples: [{ labels: '{alertname="DfsMastersAtBareMajority"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'dfs_master_leaderships_total{instance="a"}', values: 1+0x29 2+1x90 }
      - { series: 'dfs_master_leaderships_total{instance="b"}', values: 0+0x29 1+1x90 }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 29m, exp_samples: [] }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 70m
        exp_samples: [{ labels: '{alertname="DfsElectionsFrequent"}', value: 1 }]

  # A lone master and a follower raise nothing.
  - interval: 1m
    input_series:
      - { series: 'dfs_master_leader{instance="lone"}', values: 1+0x120 }
      - { series: 'dfs_master_has_leader{instance="lone"}', values: 1+0x120 }
      - { series: 'dfs_master_leaderships_total{instance="lone"}', values: 1+0x120 }
      - { series: 'dfs_master_tolerated_losses{instance="lone"}', values: 0+0x120 }
      - { series: 'dfs_master_member_up{instance="lone", master="lone", role="leader"}', values: 1+0x120 }
      - { series: 'dfs_master_leader{instance="c"}', values: 0+0x120 }
      - { series: 'dfs_master_has_leader{instance="c"}', values: 1+0x120 }
      - { series: 'dfs_master_tolerated_losses{instance="c"}', values: 1+0x120 }
      - { series: 'dfs_master_member_up{instance="c", master="c", role="follower"}', values: 1+0x120 }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 70m, exp_samples: [] }
