{{/* Rules between values. values.schema.json checks each value by itself. */}}
{{- define "retcd.validate" -}}
{{- $backups := .Values.backups | default dict }}
{{- $restore := include "retcd.restore" . | fromJson }}
{{- $s3 := .Values.s3 | default dict }}
{{- with print (include "retcd.unknown-values" .) (include "retcd.values-without-a-store" .) }}
{{- fail (print . "\nCorrect or remove these values. With --reuse-values, --set KEY=null removes one.") }}
{{- end }}
{{- if not (has (int .Values.members) (list 1 3 5)) }}
{{- fail "members must be 1, 3 or 5: an even number tolerates no more failures than one member less" }}
{{- end }}
{{- $claims := include "retcd.old-claims" . | fromJson }}
{{- if and $claims.surplus (not $claims.used) }}
{{- $left := join ", " $claims.surplus }}
{{- fail (printf "an earlier release has left the claims %s. This one would start empty, and their cluster would come back at the next scale-up. Delete them, or install with the earlier number of members" $left) }}
{{- end }}
{{- if and .Values.tls.secret (not (include "retcd.has-own-peer-names" .)) }}
{{- range $name, $value := .Values.settings }}
{{- if and $value (regexMatch "^ETCD_(CFG_)?(INITIAL_CLUSTER|INITIAL_ADVERTISE_PEER_URLS|PEER_CERT_FILE|PEER_CLIENT_CERT_FILE)$" $name) }}
{{- fail (printf "with settings.%s, the chart cannot know the name in the members' certificates, which the peer port must require. Set settings.ETCD_PEER_CERT_ALLOWED_HOSTNAME or settings.ETCD_PEER_CERT_ALLOWED_CN to a name that all members have, and no application" $name) }}
{{- end }}
{{- end }}
{{- end }}
{{- if and $backups.url $backups.claim }}
{{- fail "set backups.url or backups.claim, not both" }}
{{- end }}
{{- if and $restore.url $restore.claim }}
{{- fail "set restore.url or restore.claim, not both" }}
{{- end }}
{{- if and $restore.toTime $restore.toRevision }}
{{- fail "set restore.toTime or restore.toRevision, not both" }}
{{- end }}
{{- /* Only etcdutl parses a time. This refuses two mistakes early: a text without a time of day, and a time without a zone. */}}
{{- with $restore.toTime }}
{{- $hasTime := regexMatch "[0-9]:[0-9]|[0-9][Tt ][0-9:.]|@[0-9]| ago" . }}
{{- $lacksZone := regexMatch "^[0-9/-]+[Tt ][0-9:.,]+$" . }}
{{- if or $lacksZone (not $hasTime) }}
{{- fail (printf "restore.toTime is %q: use a time with its zone, such as 2026-01-31T14:05:00Z, @SECONDS or '10 minutes ago'" .) }}
{{- end }}
{{- end }}
{{- if and $restore.path (not $restore.claim) }}
{{- fail "restore.path needs restore.claim, the PersistentVolumeClaim that holds it" }}
{{- end }}
{{- if and (or $restore.toTime $restore.toRevision $restore.chain) (not (or $restore.url $restore.claim)) }}
{{- fail "restore.toTime, restore.toRevision and restore.chain need restore.url or restore.claim: without one, the cluster would start empty" }}
{{- end }}
{{- if and (or $restore.url $restore.claim) (include "retcd.manual-membership" .) }}
{{- fail "restore needs the chart's own member list: remove settings.ETCD_INITIAL_CLUSTER" }}
{{- end }}
{{- if and (or $backups.url $restore.url) (not (or $s3.secret $s3.instanceCredentials (.Values.settings).AWS_ACCESS_KEY_ID)) }}
{{- fail "S3 needs credentials: set s3.secret, or s3.instanceCredentials=true" }}
{{- end }}
{{- end }}
