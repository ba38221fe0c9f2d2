{{/*
The variables that the chart sets for a member, as a map. Empty ones are left out.
`helm upgrade --reuse-values` from an earlier chart does not read values.yaml, so every newer value may be missing.
*/}}
{{- define "retcd.variables" -}}
{{- $scheme := include "retcd.scheme" . }}
{{- $own := include "retcd.host" (dict "name" "$(RETCD_POD)" "root" .) }}
{{- $backups := .Values.backups | default dict }}
{{- $restore := include "retcd.restore" . | fromJson }}
{{- $s3 := .Values.s3 | default dict }}
# For etcdutl in `kubectl exec`: the root file system is read-only.
TMPDIR: /var/lib/etcd
# For the preStop hook: this name has the addresses of all members' pods.
RETCD_SERVICE: {{ .Release.Name }}-members.{{ .Release.Namespace }}.svc
# The entrypoint logs these lines. They are part of the pod, so that an update with only an unused value logs them too.
RETCD_CHART_WARNINGS: {{ include "retcd.value-warnings" . | toJson }}
ETCD_NAME: $(RETCD_POD)
ETCD_DATA_DIR: /var/lib/etcd/data
ETCD_LISTEN_CLIENT_URLS: {{ $scheme }}://0.0.0.0:2379
ETCD_ADVERTISE_CLIENT_URLS: {{ $scheme }}://{{ $own }}:2379
ETCD_LISTEN_PEER_URLS: {{ $scheme }}://0.0.0.0:2380
ETCD_INITIAL_ADVERTISE_PEER_URLS: {{ $scheme }}://{{ $own }}:2380
ETCD_LISTEN_METRICS_URLS: http://0.0.0.0:2381
ETCD_INITIAL_CLUSTER_TOKEN: "{{ .Release.Namespace }}-{{ .Release.Name }}"
{{- $v2 := pick (.Values.settings | default dict) "ETCD_ENABLE_V2" "ETCD_CFG_ENABLE_V2" | values | toStrings | join " " | lower }}
{{- if not (regexMatch "\\b(1|t|true|yes)\\b" $v2) }}
# Only a new cluster reads this, so existing volumes and restored backups keep their version.
ETCD_INITIAL_CLUSTER_VERSION: "3.7"
{{- end }}
{{- if not (include "retcd.manual-membership" .) }}
ETCD_AUTO_JOIN: true
# The volume of a removed member comes back at the next scale-up.
ETCD_AUTO_JOIN_AFTER_REMOVAL: true
{{- end }}
ETCD_AUTO_DEFRAG: {{ dig "autoDefrag" true .Values.AsMap }}
{{- if include "retcd.maintenance-defaults" . }}
ETCD_AUTO_DISALARM: true
ETCD_SCRUB_INTERVAL: 24h
{{- end }}
{{- if .Values.tls.secret }}
ETCD_CERT_FILE: /certificates/tls.crt
ETCD_KEY_FILE: /certificates/tls.key
ETCD_TRUSTED_CA_FILE: /certificates/ca.crt
ETCD_CLIENT_CERT_AUTH: true
ETCD_PEER_CERT_FILE: /certificates/tls.crt
ETCD_PEER_KEY_FILE: /certificates/tls.key
ETCD_PEER_TRUSTED_CA_FILE: /certificates/ca.crt
ETCD_PEER_CLIENT_CERT_AUTH: true
{{- if not (include "retcd.has-own-peer-names" .) }}
# The CA signs the applications' certificates too. All members share one certificate, and it has this name, or none could dial the first.
ETCD_PEER_CERT_ALLOWED_HOSTNAME: {{ include "retcd.host" (dict "name" (print .Release.Name "-0") "root" .) }}
{{- end }}
{{- end }}
{{- if .Values.authentication.secret }}
ETCD_ROOT_PASSWORD_FILE: /authentication/password
{{- end }}
{{- if or $backups.url $backups.claim }}
ETCD_BACKUP_URL: {{ $backups.url | default "file:///backups" | toJson }}
ETCD_BACKUP_INTERVAL: {{ toJson $backups.interval }}
ETCD_BACKUP_RETENTION: {{ toJson $backups.retention }}
ETCD_BACKUP_KEEP_DAILY: {{ toJson $backups.keepDaily }}
ETCD_BACKUP_KEEP_WEEKLY: {{ toJson $backups.keepWeekly }}
ETCD_BACKUP_RECIPIENT: {{ join "," ($backups.recipients | default list) | toJson }}
{{- if $backups.compress }}
ETCD_BACKUP_COMPRESS: true
{{- end }}
ETCD_BACKUP_LOG: {{ dig "log" true $backups }}
{{- if dig "log" true $backups }}
ETCD_BACKUP_LOG_INTERVAL: {{ toJson $backups.logInterval }}
{{- end }}
{{- end }}
{{- if or $restore.url $restore.claim }}
{{- $mount := ternary "/backups" "/restore" (eq ($restore.claim | default "") ($backups.claim | default "")) }}
ETCD_RESTORE_URL: {{ $restore.url | default (clean (print $mount "/" ($restore.path | default ""))) | toJson }}
ETCD_RESTORE_TO_TIME: {{ toJson $restore.toTime }}
ETCD_RESTORE_TO_REVISION: {{ toJson $restore.toRevision }}
ETCD_RESTORE_CHAIN: {{ toJson $restore.chain }}
{{- if $restore.identitySecret }}
ETCD_RESTORE_IDENTITY: /restore-identity/identity
{{- end }}
{{- end }}
{{- range $prefix, $url := dict "ETCD_BACKUP" $backups.url "ETCD_RESTORE" $restore.url }}
{{- if $url }}
{{ $prefix }}_S3_ENDPOINT: {{ toJson $s3.endpoint }}
{{ $prefix }}_S3_REGION: {{ toJson $s3.region }}
{{- if $s3.caSecret }}
{{ $prefix }}_S3_ENDPOINT_CA: /s3-ca/ca.crt
{{- end }}
{{- if $s3.instanceCredentials }}
{{ $prefix }}_S3_INSTANCE_CREDENTIALS: true
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{/* Not empty if `settings` chooses the names that the peer port allows. etcd refuses common names beside host names. */}}
{{- define "retcd.has-own-peer-names" -}}
{{- range $name, $value := .Values.settings }}
{{- if and $value (regexMatch "^ETCD_(PEER_CERT|CFG_PEER|CFG_PEER_CERT)_ALLOWED_(CN|HOSTNAME)$" $name) }}true{{ end }}
{{- end }}
{{- end }}

{{/* Not empty unless this upgrades a release that was installed before the chart turned scrubbing and disarming on. */}}
{{- define "retcd.maintenance-defaults" -}}
{{- if .Release.IsUpgrade }}
{{- dig "metadata" "annotations" "retcd/maintenance-defaults" "" (lookup "v1" "ConfigMap" .Release.Namespace (print .Release.Name "-members")) }}
{{- else }}true{{ end }}
{{- end }}

{{/* The `env` of a member. `settings` come last, so that they can refer to the chart's variables as $(NAME). */}}
{{- define "retcd.environment" -}}
{{- $settings := .Values.settings | default dict }}
{{- $variables := include "retcd.variables" . | fromYaml }}
{{- with $variables.Error }}{{ fail . }}{{ end }}
- { name: RETCD_POD, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
{{- if and ((.Values.resources).limits).memory (not (hasKey $settings "ETCD_MEMORY_LIMIT")) }}
- { name: ETCD_MEMORY_LIMIT, valueFrom: { resourceFieldRef: { resource: limits.memory, divisor: "1" } } }
{{- end }}
{{- with $secret := (.Values.s3).secret }}
{{- range list "AWS_ACCESS_KEY_ID" "AWS_SECRET_ACCESS_KEY" "AWS_SESSION_TOKEN" }}
{{- if not (hasKey $settings .) }}
- { name: {{ . }}, valueFrom: { secretKeyRef: { name: {{ quote $secret }}, key: {{ . }}, optional: {{ eq . "AWS_SESSION_TOKEN" }} } } }
{{- end }}
{{- end }}
{{- end }}
{{- range $name, $value := $variables }}
{{- if and (not (hasKey $settings $name)) (not (kindIs "invalid" $value)) (ne (toString $value) "") }}
- { name: {{ $name }}, value: {{ include "retcd.text" $value | quote }} }
{{- end }}
{{- end }}
{{- range $name, $value := $settings }}
{{- if not (kindIs "invalid" $value) }}
{{- $text := include "retcd.text" $value }}
{{- /* Kubernetes resolves references to earlier entries only, and an overridden variable has none. */}}
{{- range $builtIn, $default := $variables }}
{{- if and (hasKey $settings $builtIn) (ge $builtIn $name) }}
{{- $text = replace (printf "$(%s)" $builtIn) (toString $default) $text }}
{{- end }}
{{- end }}
- { name: {{ quote $name }}, value: {{ quote $text }} }
{{- end }}
{{- end }}
{{- end }}
