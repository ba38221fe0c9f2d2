# For `promtool test rules`. The job `good` is healthy, apart from old failures and one burst of requests. The job `bad` has every problem.
rule_files: [../../packaging/chart/alerts.yaml]
tests:
  - interval: 1m
    input_series:
      - { series: 'up{job="etcd", instance="restarted"}', values: 1+0x177 0+0x3 }
      - { series: 'up{job="kv-etcd", instance="m1"}', values: 0+0x180 }
      - { series: 'up{job="node", instance="m1"}', values: 0+0x180 }
      - { series: 'etcd_server_has_leader{job="good", instance="m1"}', values: 1+0x179 0 }
      - { series: 'etcd_server_has_leader{job="bad", instance="m1"}', values: 0+0x180 }
      - { series: 'etcd_mvcc_db_total_size_in_bytes{job="good", instance="m1"}', values: 700+0x180 }
      - { series: 'etcd_server_quota_backend_bytes{job="good", instance="m1"}', values: 1000+0x180 }
      - { series: 'etcd_mvcc_db_total_size_in_bytes{job="good", instance="unlimited"}', values: 700+0x180 }
      - { series: 'etcd_server_quota_backend_bytes{job="good", instance="unlimited"}', values: 0+0x180 }
      - { series: 'etcd_mvcc_db_total_size_in_bytes{job="bad", instance="m1"}', values: 850+0x180 }
      - { series: 'etcd_server_quota_backend_bytes{job="bad", instance="m1"}', values: 1000+0x180 }
      - { series: 'retcd_member_stuck{job="good", instance="m1", cause="cut-off"}', values: 0+0x180 }
      - { series: 'retcd_member_stuck{job="good", instance="m1", cause="stalled-disk"}', values: 1+0x180 }
      - { series: 'retcd_member_stuck{job="bad", instance="m1", cause="cut-off"}', values: 1+0x180 }
      - { series: 'retcd_member_stuck_link{job="bad", instance="m1", peer="m2"}', values: 1+0x180 }
      - { series: 'retcd_disk_stalled{job="good", instance="m1"}', values: 0+0x180 }
      - { series: 'retcd_disk_stalled{job="bad", instance="m1"}', values: 1+0x180 }
      - { series: 'retcd_disk_space_short{job="good", instance="m1"}', values: 0+0x180 }
      - { series: 'retcd_disk_space_short{job="bad", instance="m1"}', values: 1+0x180 }
      - { series: 'retcd_scrub_damage_found{job="good", instance="m1", check="wal"}', values: 0+0x180 }
      - { series: 'retcd_scrub_damage_found{job="bad", instance="m1", check="wal"}', values: 1+0x180 }
      - { series: 'retcd_scrub_quarantined{job="good", instance="m1"}', values: 0+0x180 }
      - { series: 'retcd_scrub_repairs_total{job="good", instance="m1"}', values: 0+0x180 }
      - { series: 'retcd_scrub_quarantined{job="bad", instance="m1"}', values: 1+0x180 }
      - { series: 'retcd_scrub_repairs_total{job="bad", instance="m1"}', values: 1+0x180 }
      - { series: 'retcd_defrag_failures_total{job="good", instance="m1"}', values: 3+0x180 }
      - { series: 'retcd_defrag_failures_total{job="bad", instance="m1"}', values: 0+1x180 }
      - { series: 'retcd_backup_last_success_timestamp_seconds{job="good", instance="m1"}', values: 0+60x180 }
      - { series: 'retcd_backup_last_success_timestamp_seconds{job="bad", instance="m1"}', values: 0+0x180 }
      - { series: 'retcd_backup_interval_seconds{job="good", instance="m1"}', values: 3600+0x180 }
      - { series: 'retcd_backup_interval_seconds{job="bad", instance="m1"}', values: 3600+0x180 }
      - { series: 'retcd_backup_failures_total{job="good", instance="m1", operation="prune"}', values: 3+0x180 }
      - { series: 'retcd_backup_failures_total{job="bad", instance="m1", operation="prune"}', values: 0+1x180 }
      - { series: 'retcd_backup_problem{job="good", instance="m1", kind="log"}', values: 0+0x170 1+0x10 }
      - { series: 'retcd_backup_problem{job="bad", instance="m1", kind="store_missing"}', values: 1+0x180 }
      - { series: 'retcd_backup_last_success_timestamp_seconds{job="ahead", instance="m1"}', values: 31536000+0x180 }
      - { series: 'retcd_backup_damaged_chains{job="good", instance="m1"}', values: 0+0x180 }
      - { series: 'retcd_backup_damaged_chains{job="bad", instance="m1"}', values: 1+0x180 }
      - { series: 'retcd_backup_log_lag_seconds{job="good", instance="m1"}', values: 10+0x180 }
      - { series: 'retcd_backup_log_lag_seconds{job="bad", instance="m1"}', values: 0+60x180 }
      - { series: 'retcd_audit_dropped_total{job="good", instance="m1"}', values: 3+0x180 }
      - { series: 'retcd_audit_dropped_total{job="bad", instance="m1"}', values: 0+1x180 }
      - { series: 'retcd_rate_limited_total{job="good", instance="m1", limit="user:a"}', values: 0+0x170 9+0x10 }
      - { series: 'retcd_rate_limited_total{job="bad", instance="m1", limit="user:a"}', values: 0+1x180 }
      - { series: 'retcd_config_last_reload_successful{job="good", instance="m1"}', values: 1+0x180 }
      - { series: 'retcd_config_last_reload_successful{job="bad", instance="m1"}', values: 0+0x180 }
      - { series: 'retcd_tls_start_timestamp_seconds{job="good", instance="m1", flag="cert-file"}', values: 0+0x180 }
      - { series: 'retcd_tls_expiry_timestamp_seconds{job="good", instance="m1", flag="cert-file"}', values: 86400+0x180 }
      - { series: 'retcd_tls_start_timestamp_seconds{job="good", instance="m1", flag="auto-tls"}', values: 0+0x180 }
      - { series: 'retcd_tls_expiry_timestamp_seconds{job="good", instance="m1", flag="auto-tls"}', values: 12000+0x180 }
      - { series: 'retcd_tls_start_timestamp_seconds{job="good", instance="m1", flag="trusted-ca-file"}', values: -900000+0x180 }
      - { series: 'retcd_tls_expiry_timestamp_seconds{job="good", instance="m1", flag="trusted-ca-file"}', values: -100000+0x180 }
      - { series: 'retcd_tls_start_timestamp_seconds{job="good", instance="m1", flag="peer-cert-file"}', values: -90000000+0x180 }
      - { series: 'retcd_tls_expiry_timestamp_seconds{job="good", instance="m1", flag="peer-cert-file"}', values: 3000000+0x180 }
      - { series: 'retcd_tls_start_timestamp_seconds{job="bad", instance="m1", flag="cert-file"}', values: 0+0x180 }
      - { series: 'retcd_tls_expiry_timestamp_seconds{job="bad", instance="m1", flag="cert-file"}', values: 12000+0x180 }
      - { series: 'retcd_tls_file_unusable{job="good", instance="m1", flag="cert-file"}', values: 0+0x180 }
      - { series: 'retcd_tls_file_unusable{job="bad", instance="m1", flag="cert-file"}', values: 1+0x180 }
      - { series: 'retcd_alarm{job="good", instance="m1", alarm_type="NOSPACE"}', values: 0+0x180 }
      - { series: 'retcd_alarm{job="bad", instance="m1", alarm_type="NOSPACE"}', values: 1+0x180 }
      - { series: 'retcd_alarm{job="bad", instance="m2", alarm_type="NOSPACE"}', values: 1+0x180 }
      - { series: 'etcd_mvcc_db_total_size_in_bytes{job="full", instance="m1"}', values: 960+0x180 }
      - { series: 'etcd_server_quota_backend_bytes{job="full", instance="m1"}', values: 1000+0x180 }
      - { series: 'grpc_server_handled_total{job="good", instance="m1", grpc_type="unary", grpc_service="etcdserverpb.KV", grpc_method="Put", grpc_code="PermissionDenied"}', values: 0+9x180 }
      - { series: 'grpc_server_handled_total{job="good", instance="m1", grpc_type="unary", grpc_service="etcdserverpb.KV", grpc_method="Txn", grpc_code="Unavailable"}', values: 0+0x175 1+0x4 }
      - { series: 'grpc_server_handled_total{job="good", instance="learner", grpc_type="unary", grpc_service="etcdserverpb.KV", grpc_method="Put", grpc_code="Unavailable"}', values: 0+9x180 }
      - { series: 'etcd_server_is_learner{job="good", instance="learner"}', values: 1+0x180 }
      - { series: 'grpc_server_handled_total{job="bad", instance="m1", grpc_type="unary", grpc_service="etcdserverpb.KV", grpc_method="Range", grpc_code="OK"}', values: 0+9000x180 }
      - { series: 'grpc_server_handled_total{job="bad", instance="m1", grpc_type="unary", grpc_service="etcdserverpb.KV", grpc_method="Put", grpc_code="Canceled"}', values: 0+9x180 }
      - { series: 'retcd_connections_refused_total{job="good", instance="m1"}', values: 3+0x180 }
      - { series: 'retcd_connections_refused_total{job="bad", instance="m1"}', values: 0+1x180 }
      - { series: 'etcd_server_proposals_committed_total{job="good", instance="m1"}', values: 500+60000x180 }
      - { series: 'etcd_server_proposals_applied_total{job="good", instance="m1"}', values: 0+60000x180 }
      - { series: 'etcd_server_proposals_committed_total{job="bad", instance="applies-late"}', values: 3000+60000x180 }
      - { series: 'etcd_server_proposals_applied_total{job="bad", instance="applies-late"}', values: 0+60000x180 }
      - { series: 'etcd_server_proposals_committed_total{job="bad", instance="receives-late"}', values: 0+50000x180 }
      - { series: 'etcd_server_proposals_applied_total{job="bad", instance="receives-late"}', values: 0+50000x180 }
      - { series: 'retcd_tls_expiry_timestamp_seconds{job="expired", instance="m1", flag="peer-cert-file"}', values: 10000+0x180 }
      - { series: 'retcd_tls_expiry_timestamp_seconds{job="good", instance="m1", flag="trusted-ca-file", serial="2"}', values: 9000000+0x180 }
      - { series: 'retcd_tls_expiry_timestamp_seconds{job="expired", instance="m1", flag="trusted-ca-file"}', values: -100000+0x180 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 3h
        exp_samples:
          - { labels: '{alertname="RetcdMemberDown", job="kv-etcd"}', value: 1 }
          - { labels: '{alertname="RetcdNoLeader", job="bad"}', value: 1 }
          - { labels: '{alertname="RetcdMemberStuck", job="bad"}', value: 1 }
          - { labels: '{alertname="RetcdQuotaNearlyFull", job="bad"}', value: 1 }
          - { labels: '{alertname="RetcdAlarm", job="bad"}', value: 1 }
          - { labels: '{alertname="RetcdRequestsFailing", job="bad"}', value: 1 }
          - { labels: '{alertname="RetcdConnectionsRefused", job="bad"}', value: 1 }
          - { labels: '{alertname="RetcdMemberLagging", job="bad"}', value: 2 }
          - { labels: '{alertname="RetcdQuotaFull", job="full"}', value: 1 }
          - { labels: '{alertname="RetcdQuotaNearlyFull", job="full"}', value: 1 }
          - { labels: '{alertname="RetcdCertificateExpired", job="expired"}', value: 2 }
          - { labels: '{alertname="RetcdDiskStalled", job="bad"}', value: 1 }
          - { labels: '{alertname="RetcdDiskSpaceShort", job="bad"}', value: 1 }
          - { labels: '{alertname="RetcdDamageFound", job="bad"}', value: 1 }
          - { labels: '{alertname="RetcdMemberQuarantined", job="bad"}', value: 1 }
          - { labels: '{alertname="RetcdMemberRepaired", job="bad"}', value: 1 }
          - { labels: '{alertname="RetcdDefragmentationFailing", job="bad"}', value: 1 }
          - { labels: '{alertname="RetcdBackupStale", job="bad"}', value: 1 }
          - { labels: '{alertname="RetcdBackupFailing", job="bad"}', value: 1 }
          - { labels: '{alertname="RetcdBackupProblem", job="bad"}', value: 1 }
          - { labels: '{alertname="RetcdBackupInFuture", job="ahead"}', value: 1 }
          - { labels: '{alertname="RetcdBackupDamaged", job="bad"}', value: 1 }
          - { labels: '{alertname="RetcdBackupLogLagging", job="bad"}', value: 1 }
          - { labels: '{alertname="RetcdAuditRecordsDropped", job="bad"}', value: 1 }
          - { labels: '{alertname="RetcdRateLimitExceeded", job="bad"}', value: 1 }
          - { labels: '{alertname="RetcdReloadFailed", job="bad"}', value: 1 }
          - { labels: '{alertname="RetcdCertificateExpiring", job="bad"}', value: 1 }
          - { labels: '{alertname="RetcdTLSFileUnusable", job="bad"}', value: 1 }
      # A member that has just started has not seen a backup yet.
      - expr: ALERTS{alertname="RetcdBackupStale", alertstate="firing"}
        eval_time: 20m
        exp_samples: []
    alert_rule_test:
      - alertname: RetcdMemberStuck
        eval_time: 3h
        exp_alerts:
          - exp_labels: { job: bad, instance: m1, severity: critical }
            exp_annotations:
              summary: m1 is stuck, and sends its clients to other members. Check its link to m2. Run etcdctl doctor.
              runbook: /usr/share/retcd/docs/reference/stuck-members.md
      - alertname: RetcdRateLimitExceeded
        eval_time: 3h
        exp_alerts:
          - exp_labels: { job: bad, instance: m1, limit: "user:a", severity: info }
            exp_annotations:
              summary: "The limit user:a keeps refusing requests on m1. Run etcdctl top."
              runbook: /usr/share/retcd/docs/reference/rate-limits.md
