{{- /*
A release that has had a ready member has a cluster, and never creates another. A member cannot record that outside its volume, so
each upgrade does. An installation that has not started yet can still be corrected with an upgrade.
*/}}
{{- $hasRun := false }}
{{- if .Release.IsUpgrade }}
{{- $recorded := dig "data" "ETCD_INITIAL_CLUSTER_STATE" "" (lookup "v1" "ConfigMap" .Release.Namespace (print .Release.Name "-members")) }}
{{- $ready := dig "status" "readyReplicas" 0 (lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name) }}
{{- $hasRun = or $recorded $ready }}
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
  {{- if $hasRun }}
  ETCD_INITIAL_CLUSTER_STATE: existing
  {{- end }}
  # For the Job in scale-down.yaml.
  PREVIOUS_MEMBERS: {{ include "retcd.cluster" . | quote }}
