{{/* A line for each value that asks for backups, or for a restore, although there is no store. These fail the rendering. */}}
{{- define "retcd.values-without-a-store" -}}
{{- $backups := .Values.backups | default dict }}
{{- $restore := include "retcd.restore" . | fromJson }}
{{- if not (or $backups.url $backups.claim) }}
  {{- $defaults := dict "interval" "" "retention" "" "keepDaily" "" "keepWeekly" "" "compress" "" "recipients" "" "logInterval" "10s" }}
  {{- include "retcd.unused-section" (list . "backups" $defaults "backups.url or backups.claim") }}
{{- end }}
{{- if and $restore (not (or $restore.url $restore.claim)) }}
  {{- include "retcd.unused-section" (list . "restore" (dict "identitySecret" "") "restore.url or restore.claim") }}
{{- end }}
{{- end }}

{{/* All warnings about values, one on each line. They never show a value, which may be a password. */}}
{{- define "retcd.value-warnings" -}}
{{- include "retcd.unused-values" . | replace "\n" "\nWARNING: " | trim }}
{{- end }}

{{/* A line for each other value that differs from its default, but belongs to a feature that is off. */}}
{{- define "retcd.unused-values" -}}
{{- $backups := .Values.backups | default dict }}
{{- $restore := .Values.restore | default dict }}
{{- $settings := .Values.settings | default dict }}
{{- if not (dig "log" true $backups) }}
  {{- include "retcd.unused-section" (list . "backups" (dict "logInterval" "10s") "backups.log=true") }}
{{- end }}
{{- if not $backups.files }}
  {{- include "retcd.unused-section" (list . "backups" (dict "size" "8Gi" "class" "") "backups.files") }}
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
the chart value "{{ $section }}.{{ $key }}" has no effect without {{ $needed }}.
  {{- end }}
{{- end }}
{{- end }}
