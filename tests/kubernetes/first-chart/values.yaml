# Number of members: 1, 3 or 5. It cannot be changed after installation.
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

# etcd flags as environment variables: ETCD_AUTO_COMPACTION_RETENTION is --auto-compaction-retention. Values are strings.
settings:
  ETCD_AUTO_COMPACTION_MODE: periodic
  ETCD_AUTO_COMPACTION_RETENTION: 1h

tls:
  # Name of a Secret with ca.crt, tls.crt and tls.key, as cert-manager creates it, for client and peer TLS. The certificate must
  # allow server and client authentication. Its SANs must include RELEASE.NAMESPACE.svc, *.RELEASE-members.NAMESPACE.svc, and
  # the latter with .cluster.local, because a member verifies a connecting peer by reverse DNS.
  # Empty: no TLS.
  secret: ""

authentication:
  # Name of a Secret with root's password in the key `password`. Empty: no authentication.
  secret: ""

backups:
  # File names and their cron schedules. Each CronJob overwrites its file, so one snapshot per entry is kept. Empty: no backups.
  files: {}
  #  hourly: "7 * * * *"
  #  daily: "17 1 * * *"
  #  weekly: "27 2 * * 0"
  size: 8Gi
  class: ""

resources:
  requests:
    cpu: 100m
    memory: 256Mi

nodeSelector: {}
tolerations: []
