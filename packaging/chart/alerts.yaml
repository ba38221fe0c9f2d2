# Prometheus alert rules for retcd. etcd's own rules work unchanged beside them, and have equivalents of some.
# The chart replaces `job!=""` with the labels of its release.
# `runbook` is the page of the manual that says what to do, at the path where the deb and the rpm install it.
groups:
  - name: retcd
    rules:
      # A member that is down has no metrics of its own, so only the name of the job identifies it.
      - alert: RetcdMemberDown
        expr: up{job!="", job=~".*etcd.*"} == 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} is down, or Prometheus cannot reach it. Run etcdctl doctor."
          runbook: /usr/share/retcd/docs/tasks/member-down.md
      - alert: RetcdNoLeader
        expr: etcd_server_has_leader{job!=""} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has no leader, and accepts no writes. Run etcdctl doctor."
          runbook: /usr/share/retcd/docs/outage.md
      # A share of the time, because a link that loses large packets makes the state come and go.
      - alert: RetcdMemberStuck
        expr: sum without (cause) (avg_over_time(retcd_member_stuck{job!="", cause!="stalled-disk"}[2m])) > 0.25
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: >-
            {{ $labels.instance }} is stuck, and sends its clients to other members.
            {{ range query (printf "retcd_member_stuck_link{job=%q, instance=%q}" $labels.job $labels.instance) }}Check its link to
            {{ .Labels.peer }}. {{ end }}Run etcdctl doctor.
          runbook: /usr/share/retcd/docs/reference/stuck-members.md
      # An alarm concerns the whole cluster, and all members report it.
      - alert: RetcdAlarm
        expr: max by (job, namespace, alarm_type) (retcd_alarm{job!=""}) == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }} refuses requests because of a {{ $labels.alarm_type }} alarm. Run etcdctl doctor."
          runbook: /usr/share/retcd/docs/outage.md
      # Each method counts on its own, so that many reads do not hide failing writes. A client that gives up has the code Canceled.
      # The range is shorter than `for`, so one failure on an idle member is not enough. A learner refuses requests on purpose.
      - alert: RetcdRequestsFailing
        expr: |
          sum by (job, namespace, instance, grpc_method) (rate(grpc_server_handled_total{job!="", grpc_type="unary",
            grpc_service=~"etcdserverpb.(KV|Lease|Auth)", grpc_code=~"Unavailable|DeadlineExceeded|Canceled|Internal|DataLoss"}[3m]))
          / sum by (job, namespace, instance, grpc_method) (rate(grpc_server_handled_total{job!="", grpc_type="unary"}[3m])) > 0.1
          unless on (job, namespace, instance) etcd_server_is_learner{job!=""} == 1
        for: 4m
        labels: { severity: critical }
        annotations:
          summary: "Over 10% of the {{ $labels.grpc_method }} requests to {{ $labels.instance }} fail or time out. Run etcdctl doctor."
          runbook: /usr/share/retcd/docs/outage.md
      - alert: RetcdConnectionsRefused
        expr: rate(retcd_connections_refused_total{job!=""}[3m]) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} refuses connections, because it has too few file descriptors. Run etcdctl doctor."
          runbook: /usr/share/retcd/docs/explanations/tuning.md
      # Either it needs over a second for the entries that it knows to be committed, or it lacks entries from a minute ago.
      - alert: RetcdMemberLagging
        expr: |
          etcd_server_proposals_committed_total{job!=""} - etcd_server_proposals_applied_total{job!=""}
            > clamp_min(deriv(etcd_server_proposals_committed_total{job!=""}[5m]), 100)
          or etcd_server_proposals_applied_total{job!=""}
            < on (job, namespace) group_left max by (job, namespace) (etcd_server_proposals_committed_total{job!=""} offset 1m)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} lags behind its cluster, so its reads and watches are late. Run etcdctl doctor."
          runbook: /usr/share/retcd/docs/tasks/slow-cluster.md
      # Without a quota, its metric is not positive.
      - alert: RetcdQuotaFull
        expr: etcd_mvcc_db_total_size_in_bytes{job!=""} / (etcd_server_quota_backend_bytes{job!=""} > 0) > 0.95
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The database of {{ $labels.instance }} has over 95% of its quota. At 100%, the cluster refuses writes. Run etcdctl doctor."
          runbook: /usr/share/retcd/docs/tasks/full-quota.md
      - alert: RetcdQuotaNearlyFull
        expr: etcd_mvcc_db_total_size_in_bytes{job!=""} / (etcd_server_quota_backend_bytes{job!=""} > 0) > 0.8
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The database of {{ $labels.instance }} has over 80% of its quota. Run etcdctl doctor."
          runbook: /usr/share/retcd/docs/tasks/full-quota.md
      - alert: RetcdDiskStalled
        expr: retcd_disk_stalled{job!=""} == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The disk of {{ $labels.instance }} is stalled. Run etcdctl doctor."
          runbook: /usr/share/retcd/docs/tasks/slow-cluster.md
      - alert: RetcdDiskSpaceShort
        expr: retcd_disk_space_short{job!=""} == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The volume of {{ $labels.instance }} is nearly full. Run etcdctl doctor."
          runbook: /usr/share/retcd/docs/tasks/full-disk.md
      - alert: RetcdDamageFound
        expr: retcd_scrub_damage_found{job!=""} == 1
        labels: { severity: critical }
        annotations:
          summary: "The {{ $labels.check }} check of {{ $labels.instance }} has found damage. Read the member's log."
          runbook: /usr/share/retcd/docs/tasks/damaged-member.md
      - alert: RetcdMemberQuarantined
        expr: retcd_scrub_quarantined{job!=""} == 1
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has stopped serving, because its database is damaged. Run etcdctl doctor."
          runbook: /usr/share/retcd/docs/tasks/damaged-member.md
      - alert: RetcdMemberRepaired
        expr: retcd_scrub_repairs_total{job!=""} > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has replaced its damaged database. Check its disk, and restart it."
          runbook: /usr/share/retcd/docs/tasks/damaged-member.md
      - alert: RetcdDefragmentationFailing
        expr: increase(retcd_defrag_failures_total{job!=""}[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "A defragmentation of {{ $labels.instance }} has failed. Check its free disk space."
          runbook: /usr/share/retcd/docs/reference/maintenance.md
      - alert: RetcdBackupStale
        expr: >-
          time() - max by (job, namespace) (retcd_backup_last_success_timestamp_seconds{job!=""})
          > 2 * min by (job, namespace) (retcd_backup_interval_seconds{job!=""})
        for: 30m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }} has no backup from the last two intervals."
          runbook: /usr/share/retcd/docs/tasks/check-backups.md
      - alert: RetcdBackupFailing
        expr: increase(retcd_backup_failures_total{job!=""}[1h]) > 2
        labels: { severity: warning }
        annotations:
          summary: "The backup operation {{ $labels.operation }} keeps failing on {{ $labels.instance }}."
          runbook: /usr/share/retcd/docs/tasks/check-backups.md
      - alert: RetcdBackupProblem
        expr: retcd_backup_problem{job!="", kind!~"damage|gap"} == 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The backups of {{ $labels.instance }} have the problem {{ $labels.kind }}. Run etcdctl doctor."
          runbook: /usr/share/retcd/docs/tasks/check-backups.md
      - alert: RetcdBackupInFuture
        expr: retcd_backup_last_success_timestamp_seconds{job!=""} - time() > 300
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "The clock of {{ $labels.instance }} is ahead, so the age of its backups is unknown."
          runbook: /usr/share/retcd/docs/tasks/check-backups.md
      - alert: RetcdBackupDamaged
        expr: max by (job, namespace) (retcd_backup_damaged_chains{job!=""}) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "A backup of {{ $labels.job }} is damaged or unreadable. Run etcdutl snapshot list."
          runbook: /usr/share/retcd/docs/tasks/check-backups.md
      - alert: RetcdBackupLogLagging
        expr: max by (job, namespace) (retcd_backup_log_lag_seconds{job!=""}) > 600
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The archived log of {{ $labels.job }} is more than ten minutes behind."
          runbook: /usr/share/retcd/docs/tasks/check-backups.md
      - alert: RetcdAuditRecordsDropped
        expr: increase(retcd_audit_dropped_total{job!=""}[15m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} drops audit records, because an output is slow or fails."
          runbook: /usr/share/retcd/docs/reference/audit.md
      - alert: RetcdRateLimitExceeded
        expr: rate(retcd_rate_limited_total{job!=""}[5m]) > 0
        for: 15m
        labels: { severity: info }
        annotations:
          summary: "The limit {{ $labels.limit }} keeps refusing requests on {{ $labels.instance }}. Run etcdctl top."
          runbook: /usr/share/retcd/docs/reference/rate-limits.md
      - alert: RetcdReloadFailed
        expr: retcd_config_last_reload_successful{job!=""} == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has refused its runtime configuration, and may not start with it. Run etcdctl config show."
          runbook: /usr/share/retcd/docs/reference/reloading.md
      # Generated certificates renew themselves. A bundle often keeps a CA that expired long ago.
      - alert: RetcdCertificateExpiring
        expr: |
          (retcd_tls_expiry_timestamp_seconds{job!="", flag!~".*auto-tls"} - time()
            < clamp_max((retcd_tls_expiry_timestamp_seconds{job!=""} - retcd_tls_start_timestamp_seconds{job!=""}) / 4, 30 * 86400))
          unless retcd_tls_expiry_timestamp_seconds{job!="", flag=~".*trusted-ca-file"} < time() - 86400
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.subject }} in --{{ $labels.flag }} of {{ $labels.instance }} expires soon, or has expired. Renew it."
          runbook: /usr/share/retcd/docs/tasks/renew-certificates.md
      # A chain needs all its certificates, and a CA file at least one.
      - alert: RetcdCertificateExpired
        expr: |
          min without (serial, subject) (retcd_tls_expiry_timestamp_seconds{job!="", flag=~".*cert-file"}) < time()
          or max without (serial, subject) (retcd_tls_expiry_timestamp_seconds{job!="", flag=~".*trusted-ca-file"}) < time()
        labels: { severity: critical }
        annotations:
          summary: "The --{{ $labels.flag }} of {{ $labels.instance }} has expired, so new connections fail. Renew it."
          runbook: /usr/share/retcd/docs/tasks/renew-certificates.md
      - alert: RetcdTLSFileUnusable
        expr: retcd_tls_file_unusable{job!=""} == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot load its --{{ $labels.flag }}, and may not start with it. Run etcdctl doctor."
          runbook: /usr/share/retcd/docs/reference/certificates.md
