{{/* The members in the syntax of --initial-cluster. */}}
{{- define "retcd.cluster" -}}
{{- range $number := until (int .Values.members) }}
{{- $name := printf "%s-%d" $.Release.Name $number }}
{{- if $number }},{{ end }}{{ $name }}={{ include "retcd.scheme" $ }}://{{ include "retcd.host" (dict "name" $name "root" $) }}:2380
{{- end }}
{{- end }}

{{- define "retcd.names" -}}
{{- range $number := until (int .Values.members) }}
{{- if $number }},{{ end }}{{ $.Release.Name }}-{{ $number }}
{{- end }}
{{- end }}

{{/* Not empty if `settings` has its own member list. The chart then leaves the membership to the operator. */}}
{{- define "retcd.manual-membership" -}}
{{- if hasKey (.Values.settings | default dict) "ETCD_INITIAL_CLUSTER" }}true{{ end }}
{{- end }}

{{/*
The member list of the running release. It is empty in an installation, and without access to the cluster (`helm template`).
The replicas do not tell: `kubectl scale` changes them.
*/}}
{{- define "retcd.running-cluster" -}}
{{- if .Release.IsUpgrade }}
{{- /* Only the pods of the first chart lack RETCD_POD. A direct upgrade could drop their ETCD_DATA_DIR. */}}
{{- $pod := dig "spec" "template" dict (lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name) | toJson }}
{{- if and (contains "ETCD_INITIAL_CLUSTER" $pod) (not (contains "RETCD_POD" $pod)) }}
{{- fail "the chart of this release is too old for a direct upgrade. Upgrade it with chart 0.5.0 first" }}
{{- end }}
{{- dig "data" "ETCD_INITIAL_CLUSTER" "" (lookup "v1" "ConfigMap" .Release.Namespace (print .Release.Name "-members")) }}
{{- end }}
{{- end }}

{{/* The number of members in retcd.running-cluster, or 0. */}}
{{- define "retcd.running-members" -}}
{{ include "retcd.running-cluster" . | splitList "," | compact | len }}
{{- end }}

{{/*
Refuses to turn TLS on or off in a healthy cluster, because the stored peer URLs keep their scheme. It allows the way back for a release
that is not ready, and a migration by an operator who sets the peer URLs or restarts the pods.
*/}}
{{- define "retcd.validate-scheme" -}}
{{- $running := include "retcd.running-cluster" . }}
{{- $isChanged := and (contains "," $running) (not (contains (printf "=%s://" (include "retcd.scheme" .)) $running)) }}
{{- $hasOwnUrls := pick (.Values.settings | default dict) "ETCD_INITIAL_CLUSTER" "ETCD_LISTEN_PEER_URLS" }}
{{- if and $isChanged (not $hasOwnUrls) }}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name }}
{{- $ready := int (dig "status" "readyReplicas" 0 $live) }}
{{- $isHealthy := and $ready (eq $ready (int (dig "spec" "replicas" 0 $live))) }}
{{- $isUpdated := eq $ready (int (dig "status" "updatedReplicas" 0 $live)) }}
{{- if and $isHealthy $isUpdated (eq (dig "spec" "updateStrategy" "type" "" $live) "RollingUpdate") }}
{{- fail (join "\n" (list
  (printf "this upgrade would turn TLS %s, and the members would no longer reach each other." (ternary "off" "on" (empty .Values.tls.secret)))
  "Keep tls.secret as it is in `helm get values`. To change it, install a new release, and restore a backup into it.")) }}
{{- end }}
{{- end }}
{{- end }}

{{/* The claims that an uninstalled release has left, as JSON: `used` by the new members, and `surplus`. */}}
{{- define "retcd.old-claims" -}}
{{- $claims := dict "used" list "surplus" list }}
{{- range $number := until (ternary 5 0 .Release.IsInstall) }}
{{- $name := printf "data-%s-%d" $.Release.Name $number }}
{{- if lookup "v1" "PersistentVolumeClaim" $.Release.Namespace $name }}
{{- $kind := ternary "used" "surplus" (lt $number (int $.Values.members)) }}
{{- $_ := set $claims $kind (append (get $claims $kind) $name) }}
{{- end }}
{{- end }}
{{- toJson $claims }}
{{- end }}
