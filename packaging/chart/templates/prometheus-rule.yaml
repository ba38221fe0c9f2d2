{{- if (.Values.prometheusRule).enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ quote .Release.Name }}
  labels: {{- merge (include "retcd.labels" . | fromYaml) (.Values.prometheusRule.labels | default dict) | toYaml | nindent 4 }}
{{- $selector := printf "job=%q, namespace=%q" (printf "%s-etcd" .Release.Name) .Release.Namespace }}
spec: {{- .Files.Get "alerts.yaml" | replace "job!=\"\"" $selector | fromYaml | toYaml | nindent 2 }}
{{- end }}
