# Alert rules for a Trilith cluster. Each runbook_url points to the page of the manual that explains what to do.
groups:
  - name: trilith
    rules:
      - alert: TrilithUnavailable
        expr: max without (instance) (trilith_cluster_state{state="unavailable"}) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The cluster does not accept writes. Start the members or chunk daemons that `trilith status` lists as down.
          runbook_url: docs/run/troubleshooting.md#the-quorum-is-lost
      - alert: TrilithDegraded
        expr: >-
          max without (instance, severity) (trilith_findings{severity="degraded"}) > 0
          unless on (job, subject) trilith_failed{subject=~"folders|hosts"}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The cluster has a problem with {{ $labels.subject }}. `trilith status` shows the details and the command that fixes it."
          runbook_url: docs/reference/metrics.md#findings
      - alert: TrilithDriveOrHostFailed
        expr: max without (instance) (trilith_failed{subject=~"folders|hosts"}) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The drive or the host of {{ $labels.cause }} has failed. `trilith status` shows whether clients are still served, and what to do."
          runbook_url: docs/reference/metrics.md#one-cause-one-finding
      - alert: TrilithStatusUnknown
        expr: min without (subject) (max without (instance) (trilith_subject_known)) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Parts of the cluster status cannot be read, so their alerts cannot fire. `trilith status` lists those parts and the cause.
          runbook_url: docs/reference/metrics.md#unknown
      - alert: TrilithApiDown
        expr: (up{job=~"trilith.*"} == 0 or trilith_api_up == 0) unless on (job) trilith_failed{subject="hosts"}
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: An API process ({{ $labels.instance }} {{ $labels.process }}) does not respond. Run `trilith status` on its host to see the cause and how to start the process.
          runbook_url: docs/run/troubleshooting.md#requests-fail
      - alert: TrilithServiceDown
        expr: >-
          max without (instance) (trilith_service_up) == 0
          unless on (job) trilith_failed{subject=~"folders|hosts"}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.service }} is not running. Check its log on its host, and start it with `trilith process start`."
          runbook_url: docs/run/troubleshooting.md#an-api-process-or-a-steward-is-down
      - alert: TrilithChunksLost
        expr: max without (instance) (trilith_lost_chunks) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} chunks have no replica. Mount the disks that stored them, or list the affected objects with `trilith check`."
          runbook_url: docs/run/troubleshooting.md#chunks-are-lost
      - alert: TrilithMemberDown
        expr: >-
          max without (instance) (trilith_member_up) == 0
          unless on (job) trilith_failed{subject=~"folders|hosts"}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The metadata member {{ $labels.member }} is down. Start it, or replace it with `trilith member replace`.
          runbook_url: docs/run/troubleshooting.md#a-member-is-corrupt-or-its-disk-is-lost
      - alert: TrilithMemberUnhealthy
        expr: >-
          min without (instance) (trilith_member_healthy) == 0 and max without (instance) (trilith_member_up) == 1
          unless on (job) trilith_failed{subject=~"folders|hosts"}
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: The member {{ $labels.member }} refuses commands or is corrupt. `trilith status` shows why. Free up space on its drive, or replace the member.
          runbook_url: docs/run/drives.md#full-disks
      - alert: TrilithMirrorNotCurrent
        expr: >-
          max without (instance, state) (trilith_mirror_state{state="failed"}) == 1
          or max without (instance) (trilith_mirror_lag_seconds) > 10
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The member {{ $labels.member }} has no up-to-date mirror of the metadata. Free up space on the disk that `trilith status` shows, or replace that disk.
          runbook_url: docs/run/hosts.md#mirrors
      - alert: TrilithLeaderChanges
        expr: max without (instance) (changes(trilith_leader_term[1h])) > 5
        labels: {severity: warning}
        annotations:
          summary: The members elected {{ $value }} leaders within an hour. Look for slow disks, an unstable network or overloaded hosts.
          runbook_url: docs/run/troubleshooting.md#a-node-is-slow
      - alert: TrilithClocksDiffer
        expr: max without (instance, member) (abs(trilith_member_clock_skew_seconds)) > 2
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The clocks of the members differ by {{ $value }} seconds. Synchronise them, for example with chrony.
          runbook_url: docs/run/troubleshooting.md#log-events
      - alert: TrilithLifecycleBacklog
        expr: >-
          (max without (instance) (trilith_lifecycle_stalled_seconds) > 900
          or max without (instance) (trilith_lifecycle_backlog_seconds) > 86400)
          unless ignoring (instance) trilith_paused == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Lifecycle scans are stalled or take more than a day, so objects expire late. Check that a steward is running, and read its log.
          runbook_url: docs/use/lifecycle.md#monitor-lifecycle-scans
      - alert: TrilithGarbageBehind
        expr: max without (instance) (trilith_garbage_oldest_due_seconds) > 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Garbage collection is more than a day behind, so the space of deleted objects is not freed. `trilith status` lists the disks that it is waiting for.
          runbook_url: docs/run/capacity.md#when-space-is-freed
      - alert: TrilithScrubBehind
        expr: max without (instance) (trilith_disk_scrub_late_seconds) > 172800
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The scrub of a disk is more than two days behind, so corrupt replicas are found late. Add disks, or raise timings.chunk_scrub_s.
          runbook_url: docs/run/drives.md#bit-rot-and-self-healing
      - alert: TrilithSnapshotsLate
        expr: >-
          max without (instance) (trilith_snapshots_late_seconds) > 300
          unless ignoring (instance) trilith_paused == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A scheduled snapshot is {{ $value | humanizeDuration }} late. `trilith status` shows the bucket. Check that a steward is running, and read its log."
          runbook_url: docs/use/snapshots.md#keep-a-history-and-scheduled-snapshots
      - alert: TrilithNotificationsLate
        expr: >-
          max without (instance) (trilith_notification_lag_seconds) > 300
          unless ignoring (instance, target) trilith_paused == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "An event has waited {{ $value | humanizeDuration }} for the target {{ $labels.target }}. `trilith target list` shows the target's last error."
          runbook_url: docs/use/events.md#a-target-is-down
      - alert: TrilithRewriteStuck
        expr: >-
          (max without (instance) (trilith_rewrite_failed_versions) > 0
          or max without (instance) (trilith_rewrite_waiting_buckets) > 0)
          unless ignoring (instance) trilith_paused == 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: Existing objects cannot be rewritten with their bucket's new encryption or redundancy. `trilith status` shows the bucket and the reason.
          runbook_url: docs/run/operate.md#rewrites
      - alert: TrilithFeedBacklog
        expr: max without (instance) (trilith_feed_backlog_bytes / trilith_feed_cap_bytes) >= 0.5
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: Undelivered changes use at least half of the size limit of the change feeds. At the limit, a target misses changes or its bucket refuses writes. Fix or remove the lagging target.
          runbook_url: docs/use/events.md#retention-and-size-limit
      - alert: TrilithReplicationBehind
        expr: >-
          (max without (instance) (trilith_replication_lag_seconds) > 3600
          or max without (instance) (trilith_replication_failed_versions) > 0
          or max without (instance) (trilith_replication_differences) > 0)
          unless ignoring (instance, bucket, target) trilith_paused == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The target {{ $labels.target }} is missing object versions of the bucket {{ $labels.bucket }}. `trilith replication list {{ $labels.bucket }}` shows why.
          runbook_url: docs/protect/second-site.md#bucket-replication
      - alert: TrilithNoBackup
        expr: max without (instance) (trilith_backup_exists) == 0 and max without (instance) (trilith_objects) > 0
        for: 2h
        labels: {severity: warning}
        annotations:
          summary: The cluster has objects and no full backup. Schedule one with `trilith backup add FOLDER --every 1d`.
          runbook_url: docs/protect/backup.md#monitor-backups
      - alert: TrilithBackupOld
        expr: >-
          (max without (instance) (trilith_backup_age_seconds > 2 * trilith_backup_interval_seconds)
          or min without (instance, destination) (trilith_backup_age_seconds and trilith_backup_full == 1) > 8 * 86400
          unless count without (instance, destination) (trilith_backup_interval_seconds))
          unless ignoring (instance, destination) trilith_paused == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The last good backup is {{ $value | humanizeDuration }} old. `trilith status` shows its destination and the last error."
          runbook_url: docs/protect/backup.md#monitor-backups
      - alert: TrilithPaused
        expr: max without (instance) (trilith_paused) == 1
        for: 2h
        labels: {severity: warning}
        annotations:
          summary: Replication, backups and garbage collection are paused in this restored or copied cluster. Run `trilith resume`, unless this is a test.
          runbook_url: docs/protect/backup.md#resume
      - alert: TrilithClockUnconfirmed
        expr: max without (instance) (abs(trilith_clock_unconfirmed_seconds)) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Object retention and expiry are {{ $value }} seconds behind the clock. Check the date with `trilith clock`, and confirm it with --confirm.
          runbook_url: docs/run/operate.md#the-clock
      - alert: TrilithQuotaNearlyFull
        expr: >-
          max without (instance) (trilith_quota_used_bytes / trilith_quota_bytes) >= 0.9
          or max without (instance) (trilith_quota_used_objects / trilith_quota_objects) >= 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The quota of {{ $labels.kind }} {{ $labels.name }} is nearly full. Raise it, or delete objects.
          runbook_url: docs/run/capacity.md#quotas
      - alert: TrilithDiskDown
        expr: >-
          max without (instance) (trilith_disk_state{state=~"down|failed|read_only|new_disk"}) == 1
          unless on (job) trilith_failed{subject=~"folders|hosts"}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.disk }} cannot be used ({{ $labels.state }}). Start its chunk daemon, or replace the disk."
          runbook_url: docs/run/troubleshooting.md#a-disk-is-lost
      - alert: TrilithDiskFull
        expr: min without (instance) (trilith_disk_free_bytes / trilith_disk_size_bytes) < 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.disk }} has {{ $value | humanizePercentage }} free. Delete objects, or add a disk with `trilith disk add`."
          runbook_url: docs/run/troubleshooting.md#a-disk-is-full
      - alert: TrilithSpaceRunsOut
        # A forecast needs hours of samples, so the series must have existed five hours ago.
        expr: >-
          min without (instance) (predict_linear(trilith_disk_free_bytes[6h], 4 * 86400)
          and trilith_disk_free_bytes offset 5h) < 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.disk }} will be full within four days. Add a disk with `trilith disk add`."
          runbook_url: docs/run/drives.md#add-a-drive
      - alert: TrilithDatabaseNearlyFull
        expr: max without (instance) (trilith_member_database_bytes / trilith_member_map_bytes) > 0.75
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The database of member {{ $labels.member }} is close to its size limit, at which writes are refused. Raise `limits.map_bytes`.
          runbook_url: docs/run/capacity.md#a-full-database
      - alert: TrilithMemberSpaceRunsOut
        expr: >-
          min without (instance) (predict_linear(trilith_member_free_bytes[6h], 4 * 86400)
          and trilith_member_free_bytes offset 5h) < 2147483648
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: The drive of member {{ $labels.member }} will be full within four days, and writes will then be refused. Free up space on the drive, or move the member.
          runbook_url: docs/run/drives.md#full-disks
      - alert: TrilithRepairStalls
        expr: >-
          max without (instance) (trilith_under_replicated_chunks) > 0
          and min without (instance) (delta(trilith_under_replicated_chunks[30m])) >= 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} chunks are under-replicated, and repair is making no progress. Start the disks and the steward that `trilith status` lists as down, or add a disk."
          runbook_url: docs/run/drives.md#bit-rot-and-self-healing
      - alert: TrilithReplicasCrowded
        expr: max without (instance) (trilith_crowded_chunks + trilith_wrong_zone_disks) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: Several replicas of a chunk are, or may be, stored on the same host or drive. `trilith status` lists the disks whose zones are wrong.
          runbook_url: docs/run/troubleshooting.md#replicas-share-a-host-or-a-drive
      - alert: TrilithCorruptReplicas
        expr: max without (instance) (trilith_disk_corrupt_replicas) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.disk }} has {{ $value }} corrupt replicas that have not been repaired. Check the disk, and replace it if it has errors."
          runbook_url: docs/run/drives.md#bit-rot-and-self-healing
      - alert: TrilithErrors
        expr: >-
          sum without (instance, process, operation, status, error) (rate(trilith_http_requests_total{status=~"5.."}[5m]))
          / sum without (instance, process, operation, status, error) (rate(trilith_http_requests_total[5m])) > 0.05
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests fail. The dashboard shows their error codes, and the runbook explains what to do for each."
          runbook_url: docs/run/troubleshooting.md#requests-fail
      - alert: TrilithSlow
        expr: >-
          histogram_quantile(0.99, sum without (instance, process, operation) (
          rate(trilith_http_first_byte_seconds_bucket{operation=~"(Get|Head)Object|rest:(GET|HEAD) object"}[10m]))) > 2
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The 99th percentile of the time to first byte of reads is {{ $value | humanizeDuration }}. Look for a slow disk on the dashboard, and drain it."
          runbook_url: docs/run/troubleshooting.md#a-node-is-slow
      - alert: TrilithOverloaded
        expr: >-
          sum without (instance, process, operation, status, error) (rate(trilith_http_requests_total{error="SlowDown"}[5m])) > 0
          or sum without (instance, process, port, error) (rate(trilith_http_refused_total{error="SlowDown"}[5m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Requests are refused because the cluster is overloaded. Add API processes, or raise the limit that the error responses mention.
          runbook_url: docs/run/troubleshooting.md#requests-fail
      - alert: TrilithOpenFiles
        expr: max without (instance) (trilith_process_open_fds / trilith_process_max_fds) > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.process }} uses {{ $value | humanizePercentage }} of its file descriptors. Raise the open files limit (LimitNOFILE in a systemd unit), and restart the process."
          runbook_url: docs/run/troubleshooting.md#requests-fail
      - alert: TrilithCertificateExpires
        expr: min without (instance) (trilith_certificate_expiry_timestamp_seconds) - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The certificate {{ $labels.certificate }} expires in {{ $value | humanizeDuration }}. Renew it; the processes load the new certificate automatically."
          runbook_url: docs/run/tls.md#give-trilith-a-certificate
