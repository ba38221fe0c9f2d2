{{- $running := int (include "retcd.running-members" .) }}
{{- $hasScaled := and $running (ne $running (int .Values.members)) }}
{{- if .Release.IsUpgrade }}
{{- $live := lookup "v1" "ConfigMap" .Release.Namespace (print .Release.Name "-members") }}
{{- $hasScaled = or $hasScaled (dig "data" "ETCD_INITIAL_CLUSTER_STATE" "" $live) }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-members
  labels: {{- include "retcd.labels" . | nindent 4 }}
  {{- if include "retcd.maintenance-defaults" . }}
  annotations: { retcd/maintenance-defaults: "true" }
  {{- end }}
data:
  ETCD_INITIAL_CLUSTER: {{ include "retcd.cluster" . | quote }}
  {{- if $hasScaled }}
  # --auto-join ignores this. An older image without that flag would bootstrap a second cluster from the new pods.
  ETCD_INITIAL_CLUSTER_STATE: existing
  {{- end }}
  # For the Job in scale-down.yaml.
  PREVIOUS_MEMBERS: {{ include "retcd.cluster" . | quote }}
