{{/*
Finds the values that the chart does not read. The schema could refuse them too, but cannot suggest the right key.
*/}}

{{/*
The keys of each section. An empty list stands for a plain value, or for a map with any keys.
A template can read neither values.yaml nor the schema, so tests/chart checks that the defaults are known.
*/}}
{{- define "retcd.known-values" -}}
members: []
image: [repository, tag, pullPolicy]
pullSecrets: []
storage: [size, class]
settings: []
autoDefrag: []
tls: [secret]
authentication: [secret]
backups: [url, claim, interval, retention, keepDaily, keepWeekly, compress, recipients, log, logInterval, files, size, class]
restore: [enabled, url, claim, path, toTime, toRevision, chain, identitySecret]
s3: [secret, instanceCredentials, endpoint, region, caSecret]
serviceMonitor: [enabled, labels, interval]
prometheusRule: [enabled, labels]
grafanaDashboard: [enabled, labels]
scaleDown: [enabled, timeoutSeconds]
shutdownDelaySeconds: []
quorumWaitSeconds: []
minReadySeconds: []
resources: [requests, limits, claims]
serviceAccountName: []
nodeSelector: []
tolerations: []
{{- end }}

{{/* A line for each unknown key. It never shows the value, which may be a password. */}}
{{- define "retcd.unknown-values" -}}
{{- $known := include "retcd.known-values" . | fromYaml }}
{{- $otherCharts := dict "auth" "authentication" "persistence" "storage" "replicaCount" "members" "replicas" "members" }}
{{- /* A parent chart passes `global`, usually has `enabled` or `tags` as its condition, and imports from `exports`. */}}
{{- range $name, $value := omit .Values.AsMap "global" "enabled" "tags" "exports" }}
  {{- $isKnown := hasKey $known $name }}
  {{- $section := $name }}
  {{- if not $isKnown }}
    {{- $section = get $otherCharts $name | default (include "retcd.nearest" (dict "word" $name "among" (keys $known))) }}
  {{- end }}
  {{- $keys := get $known $section | default list }}
  {{- if and $keys $value (kindIs "map" $value) }}
    {{- range $key, $entry := $value }}
      {{- if not (or (and $isKnown (has $key $keys)) (kindIs "invalid" $entry)) }}
        {{- $nearest := include "retcd.nearest" (dict "word" $key "among" $keys) }}
        {{- $meant := and $nearest (print $section "." $nearest) }}
        {{- include "retcd.unknown-value" (dict "key" (print $name "." $key) "meant" $meant) }}
      {{- end }}
    {{- end }}
  {{- /* `--set a.b=null` leaves an empty map. */}}
  {{- else if not (or $isKnown (kindIs "invalid" $value) (and (kindIs "map" $value) (not $value))) }}
    {{- $meant := ternary "nested keys instead of the dot" $section (contains "." $name) }}
    {{- include "retcd.unknown-value" (dict "key" $name "meant" $meant) }}
  {{- end }}
{{- end }}
{{- /* A flag's own name in `settings` becomes a variable that etcd neither reads nor reports. */}}
{{- range $name, $value := .Values.settings }}
  {{- if and (regexMatch "^-*[a-z0-9]+(-[a-z0-9]+)+$" $name) (not (kindIs "invalid" $value)) }}
    {{- $variable := trimAll "-" $name | replace "-" "_" | upper }}
    {{- include "retcd.unknown-value" (dict "key" (print "settings." $name) "meant" (print "settings.ETCD_" $variable)) }}
  {{- end }}
{{- end }}
{{- end }}

{{- define "retcd.unknown-value" }}
the chart value {{ quote .key }} is unknown.
{{- if .meant }} Did you mean {{ .meant }}?
{{- else }} `helm show values` lists all values.
{{- end }}
{{- if or (hasPrefix "tls" (lower .key)) (hasPrefix "tls" (toString .meant)) }} Turning on TLS in an existing release STOPS the cluster: install a new one, and restore a backup into it.
{{- end }}
{{- end }}

{{/*
The word of `.among` that is nearest to `.word`: the only one, or one with the same letters, or else the one with the largest share of
common letter pairs (the Dice coefficient), if that is over half. `^` and `$` count as letters, so "backup" and "backups" have 80%.
*/}}
{{- define "retcd.nearest" -}}
{{- $word := printf "^%s$" (lower .word) }}
{{- $best := ternary (first .among) "" (eq (len .among) 1) }}
{{- $bestPercent := 50 }}
{{- range $candidate := sortAlpha .among }}
  {{- $text := printf "^%s$" (lower $candidate) }}
  {{- $common := 0 }}
  {{- range $start := until (int (sub (len $text) 1)) }}
    {{- if contains (substr $start (int (add $start 2)) $text) $word }}{{ $common = add1 $common }}{{ end }}
  {{- end }}
  {{- $percent := div (mul 200 $common) (add (len $text) (len $word) -2) }}
  {{- if deepEqual (splitList "" $text | sortAlpha) (splitList "" $word | sortAlpha) }}{{ $percent = 100 }}{{ end }}
  {{- if gt $percent $bestPercent }}
    {{- $best = $candidate }}
    {{- $bestPercent = $percent }}
  {{- end }}
{{- end }}
{{- $best }}
{{- end }}
