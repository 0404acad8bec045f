# For `promtool test rules`: each alert fires when it should, and not on a short or harmless event.
# The series start at the Unix epoch and have one sample a minute.
rule_files: [../../../server/packaging/monitoring/alerts.yaml]
evaluation_interval: 1m
tests:
  - name: one member of three stops, then a second
    interval: 1m
    input_series:
      - {series: 'up{job="etcd", instance="a"}', values: 1x20}
      - {series: 'up{job="etcd", instance="b"}', values: 1x9 0x10}
      - {series: 'up{job="etcd", instance="c"}', values: 0x20}
      - {series: 'up{job="web", instance="d"}', values: 0x20}
    alert_rule_test:
      - {alertname: RingboltMemberDown, eval_time: 2m, exp_alerts: []}
      - alertname: RingboltMemberDown
        eval_time: 4m
        exp_alerts:
          - exp_labels: {job: etcd, instance: c, severity: warning}
            exp_annotations:
              summary: c does not answer scrapes.
              description: Read its log, and start it again or replace it.
      - {alertname: RingboltQuorumDown, eval_time: 9m, exp_alerts: []}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RingboltQuorumDown", alertstate="firing"})
        eval_time: 12m
        exp_samples: [{labels: '{job="etcd"}', value: 1}]

  - name: a member is shown by its name, or else by its id
    interval: 1m
    input_series:
      - {series: 'ringbolt_member_info{job="etcd", instance="a", id="b2", name="m2"}', values: 1x20}
      - {series: 'ringbolt_member_info{job="etcd", instance="a", id="c3"}', values: 1x20}
      - {series: 'etcd_server_id{job="etcd", instance="b", server_id="b2"}', values: 1 stale}
      - {series: 'up{job="etcd", instance="b"}', values: 1 0x19}
      - {series: 'etcd_network_active_peers{job="etcd", instance="a", Remote="b2"}', values: 0x20}
      - {series: 'etcd_network_active_peers{job="etcd", instance="a", Remote="c3"}', values: 0x20}
      - series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="etcd", instance="a", To="b2", le="0.4"}'
        values: 0+60x20
      - series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="etcd", instance="a", To="b2", le="+Inf"}'
        values: 0+60x20
    alert_rule_test:
      - alertname: RingboltMemberDown
        eval_time: 15m
        exp_alerts:
          - exp_labels: {job: etcd, instance: b, severity: warning}
            exp_annotations:
              summary: b (member m2) does not answer scrapes.
              description: Read its log, and start it again or replace it.
      - alertname: RingboltPeerUnreachable
        eval_time: 15m
        exp_alerts:
          - exp_labels: {job: etcd, instance: a, Remote: b2, severity: warning}
            exp_annotations:
              summary: a has no connection to member m2.
              description: If that member runs, check its peer URL, the firewall and both certificates.
          - exp_labels: {job: etcd, instance: a, Remote: c3, severity: warning}
            exp_annotations:
              summary: a has no connection to member c3.
              description: If that member runs, check its peer URL, the firewall and both certificates.
      - alertname: RingboltSlowPeer
        eval_time: 15m
        exp_alerts:
          - exp_labels: {job: etcd, instance: a, To: b2, severity: warning}
            exp_annotations:
              summary: 1 % of the round trips from a to member m2 take over 200 ms.
              description: The network is congested, or one of the two members lacks CPU time.

  - name: a certificate runs out and is renewed
    interval: 1m
    input_series:
      - series: 'ringbolt_certificate_expiry_timestamp_seconds{job="etcd", instance="a"}'
        values: 174000x39 31536000x10 # two days and 20 minutes, then a year
    promql_expr_test:
      - expr: count by (severity) (ALERTS{alertname="RingboltCertificateExpiring", alertstate="firing"})
        eval_time: 10m
        exp_samples: [{labels: '{severity="warning"}', value: 1}]
      - expr: count by (severity) (ALERTS{alertname="RingboltCertificateExpiring", alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{severity="warning"}', value: 1}, {labels: '{severity="critical"}', value: 1}]
      - {expr: ALERTS, eval_time: 45m, exp_samples: []}

  - name: a healthy member without a quota
    interval: 1m
    input_series:
      - {series: 'etcd_server_has_leader{job="etcd"}', values: 1x9 0 1x10}
      - {series: 'etcd_network_active_peers{job="etcd"}', values: 1x7 0x3 1x10}
      - {series: 'etcd_server_leader_changes_seen_total{job="etcd"}', values: 1x5 2 3 4x13}
      - {series: 'ringbolt_member_recovering{job="etcd"}', values: 1x5 0x15}
      - {series: 'grpc_server_handled_total{job="etcd", grpc_type="unary", grpc_code="OK"}', values: 0+100x20}
      - {series: 'grpc_server_handled_total{job="etcd", grpc_type="unary", grpc_code="NotFound"}', values: 0+50x20}
      - {series: 'grpc_server_handled_total{job="etcd", grpc_type="bidi_stream", grpc_code="Unavailable"}', values: 0+50x20}
      - {series: 'grpc_server_handled_total{job="etcd", grpc_type="unary", grpc_code="ResourceExhausted"}', values: 0x5 1x15}
      - {series: 'etcd_mvcc_db_total_size_in_bytes{job="etcd"}', values: 900x20}
      - {series: 'etcd_server_quota_backend_bytes{job="etcd"}', values: -1x20}
      - {series: 'ringbolt_memory_fullest_ratio{job="etcd"}', values: 0.4x20}
      - {series: 'ringbolt_mixed_differing_members{job="etcd"}', values: 0x9 1 0x10}
      - {series: 'ringbolt_directory_gone{job="etcd"}', values: 0x20}
      - {series: 'ringbolt_disk_full{job="etcd"}', values: 0x9 1 0x10}
      - {series: 'ringbolt_disk_stall_seconds{job="etcd"}', values: 0x9 2 0x10}
      - {series: 'os_fd_used{job="etcd"}', values: 700x20}
      - {series: 'os_fd_limit{job="etcd"}', values: 1000x20}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="etcd", le="0.064"}', values: 0+1000x20}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="etcd", le="+Inf"}', values: 0+1001x20}
      - {series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="etcd", le="0.1024"}', values: 0+60x20}
      - {series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="etcd", le="+Inf"}', values: 0+60x20}
      - {series: 'ringbolt_writes_are_durable{job="etcd"}', values: 1x20}
    promql_expr_test:
      - {expr: 'count_over_time(ALERTS{alertstate="firing"}[20m])', eval_time: 20m, exp_samples: []}

  - name: a member with every problem
    interval: 1m
    input_series:
      - {series: 'etcd_server_has_leader{job="ringbolt"}', values: 0x20}
      - {series: 'etcd_network_active_peers{job="ringbolt"}', values: 0x20}
      - {series: 'etcd_server_leader_changes_seen_total{job="ringbolt"}', values: 0+1x20}
      - {series: 'ringbolt_member_recovering{job="ringbolt"}', values: 1x20}
      - {series: 'ringbolt_history_conflicts{job="ringbolt"}', values: 2x20}
      - {series: 'ringbolt_mixed_differing_members{job="ringbolt"}', values: 1x20}
      - {series: 'ringbolt_set_aside_bytes{job="ringbolt"}', values: 4096x20}
      - {series: 'grpc_server_handled_total{job="ringbolt", grpc_type="unary", grpc_code="OK"}', values: 0+100x20}
      - {series: 'grpc_server_handled_total{job="ringbolt", grpc_type="unary", grpc_code="Unavailable"}', values: 0+5x20}
      - {series: 'grpc_server_handled_total{job="ringbolt", grpc_type="unary", grpc_code="ResourceExhausted"}', values: 0+1x20}
      - {series: 'etcd_debugging_server_alarms{job="ringbolt", instance="a", alarm_type="NOSPACE"}', values: 1x20}
      - {series: 'etcd_debugging_server_alarms{job="ringbolt", instance="b", alarm_type="NOSPACE"}', values: 1x20}
      - {series: 'etcd_mvcc_db_total_size_in_bytes{job="ringbolt"}', values: 900x20}
      - {series: 'etcd_server_quota_backend_bytes{job="ringbolt"}', values: 1000x20}
      - {series: 'ringbolt_memory_fullest_ratio{job="ringbolt"}', values: 0.6x20}
      - {series: 'ringbolt_directory_gone{job="ringbolt"}', values: 1x20}
      - {series: 'ringbolt_disk_full{job="ringbolt"}', values: 1x20}
      - {series: 'ringbolt_disk_stall_seconds{job="ringbolt"}', values: 0+60x20}
      - {series: 'os_fd_used{job="ringbolt"}', values: 900x20}
      - {series: 'os_fd_limit{job="ringbolt"}', values: 1000x20}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="ringbolt", le="0.128"}', values: 0+90x20}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="ringbolt", le="+Inf"}', values: 0+100x20}
      - {series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="ringbolt", le="0.2048"}', values: 0+50x20}
      - {series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="ringbolt", le="+Inf"}', values: 0+60x20}
      - {series: 'ringbolt_writes_are_durable{job="ringbolt"}', values: 0x20}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="RingboltNoLeader"}', value: 1}
          - {labels: '{alertname="RingboltPeerUnreachable"}', value: 1}
          - {labels: '{alertname="RingboltFrequentLeaderChanges"}', value: 1}
          - {labels: '{alertname="RingboltMemberRecovering"}', value: 1}
          - {labels: '{alertname="RingboltHistoryConflict"}', value: 1}
          - {labels: '{alertname="RingboltMembersDiffer"}', value: 1}
          - {labels: '{alertname="RingboltFilesSetAside"}', value: 1}
          - {labels: '{alertname="RingboltCallsFailing"}', value: 1}
          - {labels: '{alertname="RingboltAlarm"}', value: 1}
          - {labels: '{alertname="RingboltQuotaNearlyFull"}', value: 1}
          - {labels: '{alertname="RingboltCallsRejected"}', value: 1}
          - {labels: '{alertname="RingboltMemoryBudgetFilling"}', value: 1}
          - {labels: '{alertname="RingboltFileDescriptorsLow"}', value: 1}
          - {labels: '{alertname="RingboltDiskFull"}', value: 1}
          - {labels: '{alertname="RingboltDirectoryGone"}', value: 1}
          - {labels: '{alertname="RingboltDiskHangs"}', value: 1}
          - {labels: '{alertname="RingboltSlowDisk"}', value: 1}
          - {labels: '{alertname="RingboltSlowPeer"}', value: 1}
          - {labels: '{alertname="RingboltWritesNotDurable"}', value: 1}

  - name: one move from etcd is finished within a day, and another one is not
    interval: 4m
    input_series:
      - {series: 'ringbolt_mixed{job="etcd-a", instance="a"}', values: 1x300 0x99}
      - {series: 'ringbolt_mixed{job="etcd-b", instance="a"}', values: 1x400}
      - {series: 'ringbolt_mixed{job="etcd-b", instance="b"}', values: 1x400}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 23h, exp_samples: []}
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 25h
        exp_samples:
          - {labels: '{alertname="RingboltMoveUnfinished", job="etcd-b"}', value: 1}

  - name: memory peaks above 80 % before each compaction, until keys are deleted
    interval: 1m
    input_series:
      - series: 'ringbolt_fullness_ratio{job="etcd", instance="a", resource="memory"}'
        values: 0.65+0.05x2 0.79 0.85 0.65+0.05x2 0.79 0.85 0.3x10
      - {series: 'ringbolt_fullness_ratio{job="etcd", instance="a", resource="disk"}', values: 0.79x20}
    alert_rule_test:
      - {alertname: RingboltNearlyFull, eval_time: 3m, exp_alerts: []}
      - alertname: RingboltNearlyFull
        eval_time: 8m
        exp_alerts:
          - exp_labels: {job: etcd, instance: a, resource: memory, severity: warning}
            exp_annotations:
              summary: a has reached 85% of the memory at which it refuses writes.
              description: "Give it more memory, or delete keys and compact. See the largest prefixes with: ringbolt-tuning check"
      - {alertname: RingboltNearlyFull, eval_time: 17m, exp_alerts: []}

  - name: a prefix grows to its limit, beside one that admits no key
    interval: 1m
    input_series:
      - {series: 'ringbolt_limit{job="etcd", prefix="/a/", resource="keys"}', values: 100x30}
      - {series: 'ringbolt_limit_used{job="etcd", prefix="/a/", resource="keys"}', values: 80x9 81x9 100x10}
      - {series: 'ringbolt_limit_refused_total{job="etcd", prefix="/a/", resource="keys"}', values: 0x20 5+5x10}
      - {series: 'ringbolt_limit{job="etcd", prefix="/b/", resource="keys"}', values: 0x30}
      - {series: 'ringbolt_limit_used{job="etcd", prefix="/b/", resource="keys"}', values: 1x30}
    promql_expr_test:
      - {expr: ALERTS, eval_time: 9m, exp_samples: []}
      - expr: count by (alertname, prefix) (ALERTS{alertstate="firing"})
        eval_time: 19m
        exp_samples: [{labels: '{alertname="RingboltLimitNearlyReached", prefix="/a/"}', value: 1}]
      - expr: count(ALERTS{alertname="RingboltLimitRefusesWrites", alertstate="firing"})
        eval_time: 25m
        exp_samples: [{labels: '{}', value: 1}]

  - name: one backup runner ships no log, and another has never started
    interval: 1m
    input_series:
      - {series: 'ringbolt_backup_healthy{job="backup", instance="r"}', values: 1x10 0x2 1x10 0x10}
      - {series: 'up{job="backup-0123abcd", instance="s"}', values: 0x40}
      - {series: 'up{job="backup-of-another-product", instance="t"}', values: 0x40}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 13m
        exp_samples: [{labels: '{alertname="RingboltBackupDown"}', value: 1}]
      - expr: count(ALERTS{alertname="RingboltBackupBehind", alertstate="firing"})
        eval_time: 32m
        exp_samples: [{labels: '{}', value: 1}]

  - name: a backup falls behind, misses a full backup, and then its runner stops
    interval: 1m
    input_series:
      - {series: 'up{job="backup", instance="r"}', values: 1x90 0x20}
      - {series: 'ringbolt_backup_full_revision{job="backup", instance="r"}', values: 7x90}
      - {series: 'ringbolt_backup_max_lag_seconds{job="backup", instance="r"}', values: 10x90}
      - {series: 'ringbolt_backup_log_timestamp_seconds{job="backup", instance="r"}', values: 0+60x20 1200x69}
      - {series: 'ringbolt_backup_full_due_timestamp_seconds{job="backup", instance="r"}', values: 1200x90}
    promql_expr_test:
      - {expr: ALERTS, eval_time: 21m, exp_samples: []}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="RingboltBackupBehind"}', value: 1}]
      - expr: count(ALERTS{alertname="RingboltFullBackupOverdue", alertstate="firing"})
        eval_time: 88m
        exp_samples: [{labels: '{}', value: 1}]
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 105m
        exp_samples: [{labels: '{alertname="RingboltBackupDown"}', value: 1}]
