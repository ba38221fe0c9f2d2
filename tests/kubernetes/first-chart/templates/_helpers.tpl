{{- define "retcd.labels" -}}
app.kubernetes.io/name: {{ .Chart.Name }}
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "retcd.image" -}}
{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end }}

{{- define "retcd.scheme" -}}
{{ if .Values.tls.secret }}https{{ else }}http{{ end }}
{{- end }}

{{/* The DNS name of a member. `.name` may be a reference to an environment variable. */}}
{{- define "retcd.host" -}}
{{ .name }}.{{ .root.Release.Name }}-members.{{ .root.Release.Namespace }}.svc
{{- end }}

{{/* Runs as the image's unprivileged user. */}}
{{- define "retcd.pod-security" -}}
runAsNonRoot: true
runAsUser: 1001
runAsGroup: 1001
fsGroup: 1001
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
