# Alert rules for Prometheus. They expect one cluster, scraped by the job `concoord`.
groups:
  - name: concoord
    rules:
      - alert: ConcoordReplicaDown
        expr: up{job="concoord"} == 0 or concoord_ready == 0
        for: 1m
        annotations:
          summary: "{{ $labels.instance }} serves no calls: see its log and /readyz"
      - alert: ConcoordAwaitsUpgrade
        expr: concoord_awaits_upgrade == 1
        for: 30m
        annotations:
          summary: "{{ $labels.instance }} runs no methods, because its Python or packages differ from the cluster's: see `concoord status`"
      - alert: ConcoordNoReplica
        expr: absent(up{job="concoord"})
        for: 1m
        annotations:
          summary: "Prometheus finds no replica at all"
      - alert: ConcoordHostFault
        expr: max_over_time(concoord_host_fault{cause!="failed_worker"}[1m]) == 1
        for: 2m
        annotations:
          summary: "{{ $labels.instance }} has the fault {{ $labels.cause }}: see `concoord status`"
      - alert: ConcoordWorkerFailed
        expr: concoord_host_fault{cause="failed_worker"} > min_over_time(concoord_host_fault[30m])
        annotations:
          summary: "The worker of {{ $labels.instance }} failed where the others did not, and was repaired: see its log"
      - alert: ConcoordReplicaMissing
        expr: min(concoord_voters) < 3
        for: 5m
        annotations:
          summary: "The cluster has fewer than three replicas: repair or replace a host before another one fails"
      - alert: ConcoordDiverged
        expr: max(concoord_differences) > 0 or max(concoord_diverged_removals) > 0
        annotations:
          summary: "The copies of an object have differed: `concoord status` names the object and the method"
      - alert: ConcoordSnapshotFailing
        expr: concoord_snapshot_failing == 1
        for: 5m
        annotations:
          summary: "{{ $labels.instance }} can't save its Python objects, so backups and joins fail: `concoord status` has the reason"
      - alert: ConcoordQuotaNearlyReached
        expr: max by (quota) (concoord_quota_used_bytes / concoord_quota_bytes) > 0.8
        for: 1m
        annotations:
          summary: "The cluster uses {{ $value | humanizePercentage }} of its {{ $labels.quota }} quota: delete data, or raise it with `concoord quota`"
      - alert: ConcoordOverQuota
        expr: max(concoord_quota_refusing) > 0
        annotations:
          summary: "The cluster refuses calls that add data: `concoord status` shows which quota or disk is full"
      - alert: ConcoordDiskNearlyFull
        expr: concoord_disk_room_bytes / concoord_disk_size_bytes < 0.1 or concoord_disk_free_bytes < 80e6
        for: 1m
        annotations:
          summary: "The disk of {{ $labels.instance }} is nearly full: delete data or other files, enlarge it, or remove a value that can't be saved"
      - alert: ConcoordNoRecentBackup
        expr: time() - max(max_over_time(concoord_last_backup_timestamp_seconds[1d])) > 3600 unless count(concoord_archive_interval_seconds)
        for: 26h
        annotations:
          summary: "There is no archive, and no backup for more than a day: start the replicas with --archive"
      - alert: ConcoordArchiveLate
        expr: >-
          count(concoord_archive_interval_seconds)
          unless count(concoord_archive_lag_seconds <= 2 * concoord_archive_interval_seconds)
        for: 3m
        annotations:
          summary: "The archive lacks recent changes, or no leader uploads: `concoord status` shows why"
      - alert: ConcoordArchiveFailing
        expr: concoord_archive_failing == 1
        for: 5m
        annotations:
          summary: "{{ $labels.instance }} can't write or prune the archive: `concoord status` shows why"
      - alert: ConcoordTokenEnds
        expr: max(concoord_ending_tokens) > 0
        annotations:
          summary: "The token of a client ends within two weeks: `concoord status` names the client"
      - alert: ConcoordClientRefused
        expr: max(concoord_refused_clients) > 0
        for: 1m
        annotations:
          summary: "A client is locked out, because its token is not valid: `concoord status` names the client"
      - alert: ConcoordFrequentElections
        expr: max(increase(concoord_leader_changes_total[15m])) > 5
        for: 5m
        annotations:
          summary: "The leader changes often: check the network, the disks and the load of the hosts"
      - alert: ConcoordSlowCalls
        expr: histogram_quantile(0.99, sum by (class, method, le) (rate(concoord_call_duration_seconds_bucket[5m]))) > 1
        for: 10m
        annotations:
          summary: "Calls of {{ $labels.class }}.{{ $labels.method }} take longer than a second"
      - alert: ConcoordSlowDisk
        expr: histogram_quantile(0.99, rate(concoord_disk_write_duration_seconds_bucket[5m])) > 0.25
        for: 10m
        annotations:
          summary: "The disk of {{ $labels.instance }} is slow: give its data folder a faster one"
      - alert: ConcoordWorkerLags
        expr: concoord_queue_length{queue="worker"} > 1000
        for: 5m
        annotations:
          summary: "The Python objects of {{ $labels.instance }} can't keep up with the calls"
      - alert: ConcoordMethodHangs
        expr: max(concoord_running_unit_seconds) > 10 or max(increase(concoord_interrupted_units_total[10m])) > 0
        annotations:
          summary: "A method hangs or crashes the workers: `concoord status` and the log name it"
      - alert: ConcoordMethodBlocked
        expr: max(concoord_blocked_methods) > 0
        for: 1m
        annotations:
          summary: "Calls of a method are refused: see `concoord calls list`"
      - alert: ConcoordFailedTimers
        expr: max(concoord_objects_with_failed_timers) > 0
        annotations:
          summary: "Timers have failed, and wait for a retry: see `concoord timers list`"
      - alert: ConcoordWorkerBusy
        expr: rate(concoord_worker_busy_seconds_total[5m]) > 0.8
        for: 10m
        annotations:
          summary: "The worker of {{ $labels.instance }} is near its capacity: see `concoord top`"
      - alert: ConcoordOverloaded
        expr: sum(increase(concoord_overload_refusals_total[5m])) > 0
        annotations:
          summary: "The cluster refuses calls for overload: see `concoord top`"
