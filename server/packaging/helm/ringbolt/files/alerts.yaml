# Prometheus alert rules for Ringbolt. Use one scrape job for each cluster and keyspace, with "etcd"
# or "ringbolt" in its name.
#
# Some summaries look up a member's name. They do that in the template and not in the expression, so
# that an alert fires with the same labels whether or not the name is known.
groups:
  - name: ringbolt-availability
    rules:
      - alert: RingboltMemberDown
        expr: up{job=~".*(etcd|ringbolt).*"} == 0
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ $labels.instance }}{{ with printf "ringbolt_member_info{job=%q, name!=''} and on (id)
            label_replace(last_over_time(etcd_server_id{instance=%q}[1h]), 'id', '$1', 'server_id', '(.*)')"
            $labels.job $labels.instance | query }} (member {{ . | first | label "name" }}){{ end }}
            does not answer scrapes.
          description: Read its log, and start it again or replace it.

      - alert: RingboltQuorumDown
        expr: avg by (job) (up{job=~".*(etcd|ringbolt).*"}) <= 0.5
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "At least half of the members of {{ $labels.job }} do not answer scrapes."
          description: "Writes and linearizable reads need more than half of the voters. Run: ringbolt-admin status"

      - alert: RingboltNoLeader
        expr: etcd_server_has_leader{job=~".*(etcd|ringbolt).*"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} knows no leader."
          description: "It reaches no quorum. See which members are missing with: ringbolt-admin status"

      - alert: RingboltPeerUnreachable
        expr: etcd_network_active_peers{job=~".*(etcd|ringbolt).*"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ $labels.instance }} has no connection to member
            {{ with printf "ringbolt_member_info{job=%q, id=%q, name!=''}" $labels.job $labels.Remote | query
            }}{{ . | first | label "name" }}{{ else }}{{ $labels.Remote }}{{ end }}.
          description: If that member runs, check its peer URL, the firewall and both certificates.

      - alert: RingboltFrequentLeaderChanges
        expr: increase(etcd_server_leader_changes_seen_total{job=~".*(etcd|ringbolt).*"}[15m]) > 4
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} saw more than four new leaders in 15 minutes."
          description: Look for restarts, a lack of CPU time, or packet loss between the members.

      - alert: RingboltMemberRecovering
        expr: ringbolt_member_recovering{job=~".*(etcd|ringbolt).*"} == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} may have lost data and does not vote."
          description: The cluster tolerates one failure fewer. Start all other voters.

      - alert: RingboltMembersDiffer
        expr: ringbolt_mixed_differing_members{job=~".*(etcd|ringbolt).*"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has a peer with other keys, during a move from etcd."
          description: >-
            Move no further member. Its log names the peer. Find the odd one with etcdctl endpoint
            hashkv --cluster, and replace it.

      - alert: RingboltMoveUnfinished
        expr: max by (job) (ringbolt_mixed{job=~".*(etcd|ringbolt).*"}) == 1
        for: 1d
        labels: {severity: warning}
        annotations:
          summary: "The move of {{ $labels.job }} from etcd has been unfinished for a day."
          description: >-
            Until it is finished, no member can repair itself. Move the members for which
            ringbolt-admin status shows etcd, and then run: ringbolt-admin finish

      - alert: RingboltHistoryConflict
        expr: ringbolt_history_conflicts{job=~".*(etcd|ringbolt).*"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has a peer with another history of the store."
          description: >-
            Mount a missing volume. Otherwise stop the members of the history to give up, and replace
            them with etcdctl member remove and member add. If the history to keep has no quorum,
            first start one of its members once with --force-new-cluster.

      - alert: RingboltFilesSetAside
        expr: ringbolt_set_aside_bytes{job=~".*(etcd|ringbolt).*"} > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps files that may hold writes which no peer has."
          description: Save what you need of its folders set-aside-N, and delete them.

      - alert: RingboltCallsFailing
        expr: |
          sum by (job, instance) (rate(grpc_server_handled_total{job=~".*(etcd|ringbolt).*",
            grpc_type="unary", grpc_code=~"Unknown|Internal|Unavailable|DataLoss|DeadlineExceeded"}[5m]))
          / sum by (job, instance) (rate(grpc_server_handled_total{job=~".*(etcd|ringbolt).*",
            grpc_type="unary"}[5m]))
          > 0.02
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the calls to {{ $labels.instance }} fail."
          description: The dashboard shows the failed calls by method and status code.

  - name: ringbolt-resources
    rules:
      - alert: RingboltAlarm
        expr: max by (job, alarm_type) (etcd_debugging_server_alarms{job=~".*(etcd|ringbolt).*"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} refuses writes because of a {{ $labels.alarm_type }} alarm."
          description: "Remove the cause, then run: etcdctl alarm disarm"

      # The quota has the next rule, which covers etcd's members too. The peak counts, because
      # the figure falls at each of kube-apiserver's compactions.
      - alert: RingboltNearlyFull
        expr: max_over_time(ringbolt_fullness_ratio{job=~".*(etcd|ringbolt).*", resource!="quota"}[6m]) > 0.8
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has reached {{ $value | humanizePercentage }} of the {{ $labels.resource }} at which it refuses writes."
          description: "Give it more {{ $labels.resource }}, or delete keys and compact. See the largest prefixes with: ringbolt-tuning check"

      # A store without a quota reports -1.
      - alert: RingboltQuotaNearlyFull
        expr: |
          etcd_mvcc_db_total_size_in_bytes{job=~".*(etcd|ringbolt).*"}
          / etcd_server_quota_backend_bytes{job=~".*(etcd|ringbolt).*"}
          > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its quota."
          description: Compact the history, delete keys, or raise --quota-backend-bytes.

      - alert: RingboltLimitNearlyReached
        expr: |
          ringbolt_limit_used{job=~".*(etcd|ringbolt).*"}
          / (ringbolt_limit{job=~".*(etcd|ringbolt).*"} > 0)
          > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.prefix }} has {{ $value | humanizePercentage }} of the {{ $labels.resource }} that its limit allows."
          description: "Delete keys there (for history-bytes, compact), or raise --limit. See who writes with: ringbolt-admin top"

      - alert: RingboltLimitRefusesWrites
        expr: rate(ringbolt_limit_refused_total{job=~".*(etcd|ringbolt).*"}[2m]) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses writes below {{ $labels.prefix }} for its limit of {{ $labels.resource }}."
          description: "See who writes with: ringbolt-admin top"

      - alert: RingboltCallsRejected
        expr: |
          sum by (job, instance) (rate(grpc_server_handled_total{job=~".*(etcd|ringbolt).*",
            grpc_code="ResourceExhausted"}[2m]))
          > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} rejects calls for lack of resources."
          description: The disk or the quota is full, a limit is reached, or requests or results are too large.

      - alert: RingboltMemoryBudgetFilling
        expr: ringbolt_memory_fullest_ratio{job=~".*(etcd|ringbolt).*"} > 0.5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its memory budget."
          description: Large calls wait from 50 %. ringbolt_memory_held_bytes shows what holds it.

      - alert: RingboltFileDescriptorsLow
        expr: os_fd_used{job=~".*(etcd|ringbolt).*"} / os_fd_limit{job=~".*(etcd|ringbolt).*"} > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its file descriptors."
          description: New connections wait at the limit. Raise it, or find the client that leaks them.

      - alert: RingboltDiskFull
        expr: ringbolt_disk_full{job=~".*(etcd|ringbolt).*"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} is full."
          description: Free space on it, or delete keys and compact. Writes need a quorum with room.

      - alert: RingboltDirectoryGone
        expr: ringbolt_directory_gone{job=~".*(etcd|ringbolt).*"} == 1
        labels: {severity: critical}
        annotations:
          summary: "The data directory of {{ $labels.instance }} was deleted or moved."
          description: Save a snapshot from it before you stop it. Its memory may be the only copy.

      - alert: RingboltDiskHangs
        expr: ringbolt_disk_stall_seconds{job=~".*(etcd|ringbolt).*"} > 10
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} completes no write."
          description: The cluster tolerates one failure fewer. Check the device, or replace the member.

      - alert: RingboltSlowDisk
        expr: |
          histogram_quantile(0.99,
            rate(etcd_disk_wal_fsync_duration_seconds_bucket{job=~".*(etcd|ringbolt).*"}[5m]))
          > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "1 % of the WAL writes of {{ $labels.instance }} take over 100 ms."
          description: Every write waits for the disk. Give the WAL a disk of its own with --wal-dir.

      - alert: RingboltSlowPeer
        expr: |
          histogram_quantile(0.99,
            rate(etcd_network_peer_round_trip_time_seconds_bucket{job=~".*(etcd|ringbolt).*"}[5m]))
          > 0.2
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: >-
            1 % of the round trips from {{ $labels.instance }} to member
            {{ with printf "ringbolt_member_info{job=%q, id=%q, name!=''}" $labels.job $labels.To | query
            }}{{ . | first | label "name" }}{{ else }}{{ $labels.To }}{{ end }} take over 200 ms.
          description: The network is congested, or one of the two members lacks CPU time.

  # For `ringbolt-admin backup run --listen-metrics`. Give its scrape job a name with "backup", and
  # without "etcd" or "ringbolt", or it counts as a member above.
  - name: ringbolt-backup
    rules:
      - alert: RingboltBackupDown
        expr: |
          up == 0 and on (job, instance) last_over_time(ringbolt_backup_full_revision[1d])
          or up{job=~"backup(-[0-9a-f]{8})?"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The backup runner {{ $labels.instance }} does not answer scrapes."
          description: No write is backed up while it is down. Read its log, and start it again.

      - alert: RingboltBackupBehind
        expr: |
          ringbolt_backup_healthy == 0
          or time() - ringbolt_backup_log_timestamp_seconds > 120 + 3 * ringbolt_backup_max_lag_seconds
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The backup of {{ $labels.instance }} lacks the latest writes, or keeps failing."
          description: Its log says whether the store or the cluster fails, or a first full backup runs.

      - alert: RingboltFullBackupOverdue
        expr: time() - ringbolt_backup_full_due_timestamp_seconds > 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A full backup of {{ $labels.instance }} is over an hour late."
          description: Restores take longer, and in memory mode they lose more. Read the runner's log.

      - alert: RingboltBackupGap
        expr: increase(ringbolt_backup_log_breaks_total[1h]) > 0
        labels: {severity: info}
        annotations:
          summary: "The log of {{ $labels.instance }} had a {{ $labels.reason }}, so a full backup was needed."
          description: "Some revisions may not be restorable. See them with: ringbolt-admin backup list"

      - alert: RingboltBackupNotPruned
        expr: increase(ringbolt_backup_errors_total{operation="prune"}[3h]) > 0
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.instance }} cannot delete old backups."
          description: The store keeps growing. Check the runner's permission to list and to delete.

  - name: ringbolt-configuration
    rules:
      # Lower both limits if certificates are issued for less than two months.
      - alert: RingboltCertificateExpiring
        expr: ringbolt_certificate_expiry_timestamp_seconds{job=~".*(etcd|ringbolt).*"} - time() < 14 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.subject }} in --{{ $labels.flag }} of {{ $labels.instance }} has under 14 days left."
          description: "Renew it in {{ $labels.file }}. The server reads the file again without a restart."

      - alert: RingboltCertificateExpiring
        expr: ringbolt_certificate_expiry_timestamp_seconds{job=~".*(etcd|ringbolt).*"} - time() < 2 * 86400
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.subject }} in --{{ $labels.flag }} of {{ $labels.instance }} has under 2 days left."
          description: "Renew it in {{ $labels.file }}. The server reads the file again without a restart."

      - alert: RingboltWritesNotDurable
        expr: ringbolt_writes_are_durable{job=~".*(etcd|ringbolt).*"} == 0
        for: 5m
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.instance }} acknowledges writes that a power failure can lose."
          description: Its fsync mode is not safe. Silence this alert where that is intended.
