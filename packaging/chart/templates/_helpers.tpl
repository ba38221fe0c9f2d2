{{- define "retcd.labels" -}}
app.kubernetes.io/name: {{ quote .Chart.Name }}
app.kubernetes.io/instance: {{ quote .Release.Name }}
{{- end }}

{{- define "retcd.image" -}}
{{ printf "%s:%s" .Values.image.repository (include "retcd.text" (.Values.image.tag | default .Chart.AppVersion)) | quote }}
{{- end }}

{{- define "retcd.scheme" -}}
{{ if .Values.tls.secret }}https{{ else }}http{{ end }}
{{- end }}

{{/* The DNS name of a member. `.name` may be a reference to an environment variable. */}}
{{- define "retcd.host" -}}
{{ .name }}.{{ .root.Release.Name }}-members.{{ .root.Release.Namespace }}.svc
{{- end }}

{{/*
The securityContext of a pod. It runs as the image's unprivileged user, except on OpenShift, which assigns the IDs and refuses others.
If OpenShift has admitted the members with a fixed UID, that UID owns their files, so a pod with `.mountsClaim` keeps it.
*/}}
{{- define "retcd.pod-security" -}}
{{- $isFixed := not (.root.Capabilities.APIVersions.Has "security.openshift.io/v1") }}
{{- if and (not $isFixed) .mountsClaim }}
{{- $live := lookup "apps/v1" "StatefulSet" .root.Release.Namespace .root.Release.Name }}
{{- $wasRefused := and (dig "spec" "replicas" 0 $live) (not (dig "status" "replicas" 0 $live)) }}
{{- $isFixed = and (dig "spec" "template" "spec" "securityContext" "runAsUser" 0 $live) (not $wasRefused) }}
{{- end -}}
runAsNonRoot: true
{{- if $isFixed }}
runAsUser: 1001
runAsGroup: 1001
fsGroup: 1001
{{- end }}
# Otherwise the kubelet adds group permissions to all files at every start.
fsGroupChangePolicy: OnRootMismatch
seccompProfile:
  type: RuntimeDefault
{{- end }}

{{- define "retcd.security" -}}
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
capabilities:
  drop: [ALL]
{{- end }}

{{/* A value as it was written. Helm reads numbers as floats, and would print 8589934592 as 8.589934592e+09. */}}
{{- define "retcd.text" -}}
{{- if not (kindIs "float64" .) }}
{{- . }}
{{- else if or (ge . 9007199254740992.0) (le . -9007199254740992.0) }}
{{- fail (printf "Helm has rounded the number %v: put it in quotes" .) }}
{{- else if eq . (floor .) }}
{{- int64 . }}
{{- else }}
{{- . }}
{{- end }}
{{- end }}

{{/* A name from the values, in quotes: YAML reads n, off or 123 as another type. Earlier charts needed the quotes in the value. */}}
{{- define "retcd.name" -}}
{{ include "retcd.text" . | trimAll "\"'" | quote }}
{{- end }}

{{/* With `.optional`, the pod also starts while the Secrets do not exist. */}}
{{- define "retcd.credential-volumes" -}}
{{- $optional := ternary ", optional: true" "" .optional }}
{{- with .root.Values.tls.secret }}
- { name: certificates, secret: { secretName: {{ include "retcd.name" . }}{{ $optional }} } }
{{- end }}
{{- with .root.Values.authentication.secret }}
- { name: authentication, secret: { secretName: {{ include "retcd.name" . }}{{ $optional }} } }
{{- end }}
{{- end }}

{{- define "retcd.credential-mounts" -}}
{{- if .Values.tls.secret }}
- { name: certificates, mountPath: /certificates, readOnly: true }
{{- end }}
{{- if .Values.authentication.secret }}
- { name: authentication, mountPath: /authentication, readOnly: true }
{{- end }}
{{- end }}

{{/* Variables for etcdctl in a Job. */}}
{{- define "retcd.etcdctl-credentials" -}}
{{- if .Values.tls.secret }}
- { name: ETCDCTL_CACERT, value: /certificates/ca.crt }
- { name: ETCDCTL_CERT, value: /certificates/tls.crt }
- { name: ETCDCTL_KEY, value: /certificates/tls.key }
{{- end }}
{{- if .Values.authentication.secret }}
- { name: ETCDCTL_USER, value: root }
# Read from a file, as the members do, so that a trailing newline is ignored.
- { name: ETCDCTL_PASSWORD_FILE, value: /authentication/password }
{{- end }}
{{- end }}

{{/* The `restore` values as JSON, or none if they are turned off. */}}
{{- define "retcd.restore" -}}
{{- $restore := .Values.restore | default dict }}
{{- ternary $restore dict (dig "enabled" true $restore) | toJson }}
{{- end }}
