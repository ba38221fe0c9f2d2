{{- if (.Values.serviceMonitor).enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ quote .Release.Name }}
  labels: {{- merge (include "retcd.labels" . | fromYaml) (.Values.serviceMonitor.labels | default dict) | toYaml | nindent 4 }}
spec:
  # Only the headless Service has this port. It also lists the members that are not ready.
  selector:
    matchLabels: {{- include "retcd.labels" . | nindent 6 }}
  endpoints:
    - port: metrics
      {{- with .Values.serviceMonitor.interval }}
      interval: {{ . }}
      {{- end }}
      # etcd's dashboards and alerts select jobs that have "etcd" in their name.
      relabelings:
        - { action: replace, targetLabel: job, replacement: {{ .Release.Name }}-etcd }
{{- end }}
