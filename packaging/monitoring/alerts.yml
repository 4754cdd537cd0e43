# Prometheus alert rules for dfs. The name of the scrape job must begin with "dfs".
# Scrape all masters of a file system in one job. Only the leader exports the cluster's gauges.
groups:
  - name: dfs
    rules:
      - alert: DfsDaemonDown
        expr: up{job=~"dfs.*"} == 0 unless on (job) dfs_master_maintenance == 1
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "The dfs daemon at {{ $labels.instance }} does not answer."
          description: "Start the daemon, or check its `metrics` setting."

      - alert: DfsNoLeader
        expr: max by (job) (dfs_master_has_leader) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "No master leads, and the file system stands still."
          description: "Start a majority of the masters, and check their network. `dfs status` lists those that answer."

      - alert: DfsMasterDown
        expr: dfs_master_member_up == 0 and on (job, instance) dfs_master_leader == 1 unless on (job) dfs_master_maintenance == 1
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Master {{ $labels.master }} does not answer the leader."
          description: "Start it again, or replace it with `dfs invite all` and `dfs machine retire`."

      # A lone master tolerates no loss either, but has no follower.
      - alert: DfsMastersAtBareMajority
        expr: >-
          dfs_master_tolerated_losses == 0
          and on (job, instance) dfs_master_leader == 1
          and on (job, instance) dfs_master_member_up{role="follower"}
          unless on (job) dfs_master_maintenance == 1
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: "The loss of one more master stops the file system."
          description: "Start the missing master, or add one with `dfs invite master`. Stop no other master."

      - alert: DfsElectionsFrequent
        expr: sum by (job) (increase(dfs_master_leaderships_total[15m])) > 5
        labels: { severity: warning }
        annotations:
          summary: "The leader has changed more than five times in 15 minutes, and each change pauses the mounts."
          description: "Check the masters' logs, their network, and the sync times in `dfs master list`."

      - alert: DfsBlocksUnavailable
        expr: dfs_master_under_replicated_blocks{copies_left="0"} > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} blocks have no copy on a live minion."
          description: "Start the missing minions. `dfs check` names the affected files."

      - alert: DfsBlocksAtLastCopy
        expr: dfs_master_under_replicated_blocks{copies_left="1"} > 0 unless on (job) dfs_master_maintenance == 1
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} blocks have one copy left."
          description: "Start the missing minions or add one. Stop no other minion."

      - alert: DfsRepairStalled
        expr: sum without (copies_left) (dfs_master_under_replicated_blocks) > 0 and increase(dfs_master_repairs_total[15m]) == 0 unless on (job) dfs_master_maintenance == 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} blocks lack copies, and none is being repaired."
          description: "Start the missing minions, or add minions or disks."

      - alert: DfsMinionDown
        expr: dfs_master_minion_up == 0 unless on (job) dfs_master_maintenance == 1
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Minion {{ $labels.minion }} on {{ $labels.host }} sends no heartbeats."
          description: "Start it again, or retire its machine with `dfs machine retire`."

      - alert: DfsDiskFailed
        expr: dfs_master_minion_failed_disks > 0
        labels: { severity: warning }
        annotations:
          summary: "Minion {{ $labels.minion }} on {{ $labels.host }} has a disk out of service."
          description: "Replace the disk that `dfs status` names, and run `dfs disk add DIR` there."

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
          summary: "A log sync of the master at {{ $labels.instance }} takes {{ $value | humanizeDuration }}, which can delay changes."
          description: "Move the master's data to a faster disk, or move other load off that disk."

      - alert: DfsStandbyBehind
        expr: dfs_master_standby_lag_seconds > 60 unless on (job) dfs_master_maintenance == 1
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

      - alert: DfsMountCrashed
        expr: increase(dfs_mount_crashes_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "The mount at {{ $labels.instance }} has crashed."
          description: "Read the mount's log, and check its machine's memory."

      - alert: DfsMountLostWrites
        expr: increase(dfs_mount_lost_files_total[1h]) > 0
        labels: { severity: critical }
        annotations:
          summary: "Files on the mount at {{ $labels.instance }} have lost writes in a crash."
          description: "Copy the files again that `dfs status` names."

      - alert: DfsAlarm
        expr: max by (job) (dfs_master_alarms) > 0
        for: 15m
        labels: { severity: info }
        annotations:
          summary: "The master reports {{ $value }} alarms."
          description: "Run `dfs status` for each alarm and its remedy."
