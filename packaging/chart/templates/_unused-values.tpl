{{/* All warnings about values, one on each line. They never show a value, which may be a password. */}}
{{- define "retcd.value-warnings" -}}
{{- print (include "retcd.unknown-values" .) (include "retcd.unused-values" .) | trim }}
{{- end }}

{{/* A line for each known value that differs from its default, but needs another that is not set. */}}
{{- define "retcd.unused-values" -}}
{{- $backups := .Values.backups | default dict }}
{{- $restore := .Values.restore | default dict }}
{{- $settings := .Values.settings | default dict }}
{{- if not (or $backups.url $backups.claim) }}
  {{- $defaults := dict "interval" "" "retention" "" "keepDaily" "" "keepWeekly" "" "compress" "" "recipients" "" "logInterval" "10s" }}
  {{- include "retcd.unused-section" (list . "backups" $defaults "backups.url or backups.claim") }}
{{- else if not (dig "log" true $backups) }}
  {{- include "retcd.unused-section" (list . "backups" (dict "logInterval" "10s") "backups.log=true") }}
{{- end }}
{{- if not $backups.files }}
  {{- include "retcd.unused-section" (list . "backups" (dict "size" "8Gi" "class" "") "backups.files") }}
{{- end }}
{{- if not (or $restore.url $restore.claim) }}
  {{- include "retcd.unused-section" (list . "restore" (dict "identitySecret" "") "restore.url or restore.claim") }}
{{- end }}
{{- if not (or $backups.url $restore.url) }}
  {{- $defaults := dict "instanceCredentials" "" "endpoint" "" "region" "" }}
  {{- /* The members get these two in any case, and `settings` can name a store for them. */}}
  {{- if not (or $settings.ETCD_BACKUP_URL $settings.ETCD_RESTORE_URL) }}
    {{- $defaults = merge $defaults (dict "secret" "" "caSecret" "") }}
  {{- end }}
  {{- include "retcd.unused-section" (list . "s3" $defaults "backups.url or restore.url") }}
{{- end }}
{{- range $section := list "serviceMonitor" "prometheusRule" "grafanaDashboard" }}
  {{- if not (get $.Values.AsMap $section | default dict).enabled }}
    {{- include "retcd.unused-section" (list $ $section (dict "labels" "" "interval" "") (print $section ".enabled=true")) }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Takes the root, the name of a section, the defaults of its keys, and the value that they need. */}}
{{- define "retcd.unused-section" -}}
{{- $section := index . 1 }}
{{- $needed := index . 3 }}
{{- $values := get (first .).Values.AsMap $section | default dict }}
{{- range $key, $default := index . 2 }}
  {{- $value := get $values $key }}
  {{- if and $value (ne (toString $value) $default) }}
WARNING: the chart value "{{ $section }}.{{ $key }}" has no effect without {{ $needed }}.
  {{- end }}
{{- end }}
{{- end }}
