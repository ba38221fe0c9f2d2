# Number of members: 1, 3 or 5. Change it with `helm upgrade`, not with `kubectl scale`.
members: 3

image:
  repository: retcd
  # Empty: the version that this chart was released with.
  tag: ""
  pullPolicy: IfNotPresent
pullSecrets: []

storage:
  size: 8Gi
  # Empty: the cluster's default StorageClass.
  class: ""

# etcd flags as environment variables: ETCD_AUTO_COMPACTION_RETENTION is --auto-compaction-retention.
# They override the variables that the chart sets, such as ETCD_SCRUB_INTERVAL=24h and ETCD_AUTO_DISALARM=true in a new release.
# A new cluster has the version ETCD_INITIAL_CLUSTER_VERSION=3.7; ETCD_EMULATED_VERSION upgrades an existing one.
settings:
  ETCD_AUTO_COMPACTION_MODE: periodic
  ETCD_AUTO_COMPACTION_RETENTION: 1h

# Defragment the database in the background when half of it stays free.
autoDefrag: true

tls:
  # Name of a Secret with ca.crt, tls.crt and tls.key, as cert-manager creates it, for client and peer TLS. The certificate must
  # allow server and client authentication. Its SANs must include RELEASE.NAMESPACE.svc, *.RELEASE-members.NAMESPACE.svc, and
  # the latter with .cluster.local, because a member verifies a connecting peer by reverse DNS. The peer port admits only certificates
  # with the members' name, so give applications their own certificates, without it.
  # Empty: no TLS.
  secret: ""

authentication:
  # Name of a Secret with root's password in the key `password`. Empty: no authentication.
  secret: ""

backups:
  # The members write backups to one of these two. Both empty: they write none.
  # s3://BUCKET/PREFIX; see `s3`.
  url: ""
  # Name of an existing PersistentVolumeClaim. All members mount it, so it must be ReadWriteMany if they run on several nodes.
  claim: ""
  # Time between two full backups, and how many to keep. Empty: 12h and 5. An empty value never shortens the retention of a store.
  interval: ""
  retention: ""
  # Also keep the last full backup of this many days and weeks.
  keepDaily: ""
  keepWeekly: ""
  # Compress with zstd. Public keys of age (age1...) also encrypt; [none] turns that off again.
  compress: false
  recipients: []
  # Also archive every write, for point-in-time restore.
  log: true
  logInterval: 10s

  # Independent of the above: CronJobs that save snapshot files to the claim RELEASE-backups, which has this size and class.
  # File names and their cron schedules. Each CronJob overwrites its file, so one snapshot per entry is kept.
  files: {}
  #  hourly: "7 * * * *"
  #  daily: "17 1 * * *"
  #  weekly: "27 2 * * 0"
  size: 8Gi
  class: ""

# The backup that a new cluster starts from. A cluster that has data ignores it.
restore:
  # Set this to false when the cluster runs: the members then no longer mount the backup, and never return to it.
  enabled: true
  # s3://BUCKET/PREFIX, as in backups.url; see `s3`.
  url: ""
  # Or the name of a PersistentVolumeClaim, and a snapshot file or backup directory in it. Empty path: the directory of backups.claim.
  # After a lost quorum: the claim of a remaining member, such as data-kv-0, and the path "data".
  claim: ""
  path: ""
  # At most one of these, such as "2026-01-31T14:05:00Z" or 1234. Both empty: the latest state.
  # toTime takes the times of `etcdutl snapshot restore --to-time`.
  toTime: ""
  toRevision: ""
  # A chain from `etcdutl snapshot list`, if several hold that point, or if the store has a cluster that was restored before.
  chain: ""
  # Name of a Secret whose entry `identity` has the private key for encrypted backups. Delete it after the restore.
  identitySecret: ""

# For backups.url and restore.url.
s3:
  # Name of a Secret with AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and, optionally, AWS_SESSION_TOKEN.
  secret: ""
  # Instead of a Secret, use the credentials of the node or of serviceAccountName.
  instanceCredentials: false
  # URL of an S3-compatible server. Empty: AWS.
  endpoint: ""
  region: ""
  # Name of a Secret with the endpoint's CA in the key `ca.crt`.
  caSecret: ""

# Needs the Prometheus Operator.
serviceMonitor:
  enabled: false
  # Labels by which your Prometheus selects ServiceMonitors.
  labels: {}
  # Empty: Prometheus's default.
  interval: ""

# Alert rules for the metrics that retcd adds. They select the job of the ServiceMonitor.
prometheusRule:
  enabled: false
  # Labels by which your Prometheus selects PrometheusRules.
  labels: {}

# A ConfigMap with retcd's dashboard, for Grafana's sidecar. It shows the job of the ServiceMonitor.
grafanaDashboard:
  enabled: false
  # Labels by which your sidecar selects ConfigMaps. They add to grafana_dashboard: "1", or replace its value.
  labels: {}

# The hook Job that removes members before `helm upgrade` or `helm rollback` deletes their pods.
scaleDown:
  # false: no Job, and `helm upgrade` refuses to lower `members`.
  enabled: true
  # Keep it a minute below Helm's --timeout, which is 5m by default.
  timeoutSeconds: 240

# A terminating member keeps serving this long, until all nodes have removed it from the Service.
shutdownDelaySeconds: 5
# Then it keeps running for at most this long while the quorum needs it, because another member is down.
# The pod's grace period is both times and 30 s. Keep it within an hour, or Karpenter may ignore the PodDisruptionBudget.
# null: the rest of that hour.
# 0: it does not wait, and the delay above needs Kubernetes 1.30.
quorumWaitSeconds: null
# Extra pause after each member in a rolling update.
minReadySeconds: 0

# With limits.memory (at least 128Mi), a member sizes its buffers to stay below that limit.
resources:
  requests:
    cpu: 100m
    memory: 256Mi

# An existing ServiceAccount for the members and their backup Jobs. Empty: the namespace's default.
serviceAccountName: ""
nodeSelector: {}
tolerations: []
