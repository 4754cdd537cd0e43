# Prometheus alert rules for dfs. The name of the scrape job must begin with "dfs".
groups:
  - name: dfs
    rules:
      - alert: DfsDaemonDown
        expr: up{job=~"dfs.*"} == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "The dfs daemon at {{ $labels.instance }} does not answer."
          description: "Start the daemon, or check its `metrics` setting."

      - alert: DfsBlocksUnavailable
        expr: dfs_master_under_replicated_blocks{copies_left="0"} > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} blocks have no copy on a live minion."
          description: "Start the missing minions. `dfs check` names the affected files."

      - alert: DfsBlocksAtLastCopy
        expr: dfs_master_under_replicated_blocks{copies_left="1"} > 0
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} blocks have one copy left."
          description: "Start the missing minions or add one. Stop no other minion."

      - alert: DfsRepairStalled
        expr: sum without (copies_left) (dfs_master_under_replicated_blocks) > 0 and increase(dfs_master_repairs_total[15m]) == 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} blocks lack copies, and none is being repaired."
          description: "Start the missing minions, or add minions or disks."

      - alert: DfsMinionDown
        expr: dfs_master_minion_up == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Minion {{ $labels.minion }} on {{ $labels.host }} sends no heartbeats."
          description: "Start it again, or remove it with `dfs minion remove`."

      - alert: DfsDiskFailed
        expr: dfs_master_minion_failed_disks > 0
        labels: { severity: warning }
        annotations:
          summary: "Minion {{ $labels.minion }} on {{ $labels.host }} has a disk out of service."
          description: "Replace the disk that `dfs status` names, and restart the minion."

      - alert: DfsReplicasDamaged
        expr: increase(dfs_minion_damaged_replicas_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "The minion at {{ $labels.instance }} found damaged replicas."
          description: "Check the minion's log and disks. dfs repairs the replicas from other copies."

      - alert: DfsSpaceLow
        expr: dfs_master_free_bytes / dfs_master_size_bytes < 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Only {{ $value | humanizePercentage }} of the file system is free."
          description: "Delete files, or add disks or minions."

      - alert: DfsMasterReadOnly
        expr: dfs_master_read_only == 1
        labels: { severity: critical }
        annotations:
          summary: "The master's disk is full, and the file system is read-only."
          description: "Make space on the disk with the master's data."

      - alert: DfsLogSyncSlow
        expr: rate(dfs_master_log_sync_duration_seconds_sum[5m]) / rate(dfs_master_log_sync_duration_seconds_count[5m]) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "A sync of the master's log takes {{ $value | humanizeDuration }}, which delays every fsync."
          description: "Move the master's data to a faster disk, or move other load off that disk."

      - alert: DfsStandbyBehind
        expr: dfs_master_standby_lag_seconds > 60
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The standby copy on minion {{ $labels.minion }} is {{ $value | humanizeDuration }} behind."
          description: "Check that minion's log, disks and network."

      - alert: DfsMountStalled
        expr: dfs_mount_longest_wait_seconds > 30
        labels: { severity: warning }
        annotations:
          summary: "A request to the mount at {{ $labels.instance }} has waited for over 30 s."
          description: "Run `dfs mounts` on that machine to see the cause."

      - alert: DfsMountErrors
        expr: sum without (operation) (increase(dfs_mount_io_errors_total[10m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "The mount at {{ $labels.instance }} returns I/O errors to programs."
          description: "Read the mount's log, and run `dfs status`."

      - alert: DfsAlarm
        expr: dfs_master_alarms > 0
        for: 15m
        labels: { severity: info }
        annotations:
          summary: "The master reports {{ $value }} alarms."
          description: "Run `dfs status` for each alarm and its remedy."
