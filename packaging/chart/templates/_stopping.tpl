{{/*
How long a deleted pod may wait until the quorum no longer needs its member. With an image that lacks the hook, a pod would stop without
the shutdown delay, and a hung one would use all of this time.

By default the pod's grace period is an hour. Karpenter deletes a pod without asking its PodDisruptionBudget as soon as the node has
less time left than that period, so a long one takes all members down together.
*/}}
{{- define "retcd.quorum-wait" -}}
{{- if not (kindIs "invalid" .Values.quorumWaitSeconds) }}{{ int .Values.quorumWaitSeconds }}
{{- else }}{{ sub 3570 (dig "shutdownDelaySeconds" 5 .Values.AsMap) | max 0 }}{{ end }}
{{- end }}

{{/*
Refuses an upgrade that would take the quorum from pods without the preStop hook: a pod keeps the spec that it was created with.
The update begins with the last pod, so it is harmless if that one is down.
*/}}
{{- define "retcd.validate-update" -}}
{{- if and .Release.IsUpgrade (int (include "retcd.quorum-wait" .)) (gt (int .Values.members) 1) }}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name }}
{{- $replicas := int (dig "spec" "replicas" 0 $live) }}
{{- $ready := int (dig "status" "readyReplicas" 0 $live) }}
{{- $isRolling := eq (dig "spec" "updateStrategy" "type" "" $live) "RollingUpdate" }}
{{- if and $isRolling (lt $ready $replicas) (eq $ready (int (add (div $replicas 2) 1))) }}
{{- $down := list }}
{{- $canWait := true }}
{{- range $number := until $replicas }}
{{- $name := printf "%s-%d" $.Release.Name $number }}
{{- $pod := lookup "v1" "Pod" $.Release.Namespace $name }}
{{- $isReady := false }}
{{- range dig "status" "conditions" list $pod }}
{{- if and (eq .type "Ready") (eq .status "True") }}{{ $isReady = true }}{{ end }}
{{- end }}
{{- if not $isReady }}{{ $down = append $down $name }}{{ end }}
{{- range dig "spec" "containers" list $pod }}
{{- if and $isReady (eq .name "etcd") (not (dig "lifecycle" "preStop" "exec" "" .)) }}{{ $canWait = false }}{{ end }}
{{- end }}
{{- end }}
{{- if and $down (not $canWait) (not (has (printf "%s-%d" .Release.Name (sub $replicas 1)) $down)) }}
{{- $patch := printf "kubectl patch --namespace %s statefulset/%s --type merge --patch" .Release.Namespace .Release.Name }}
{{- fail (join "\n" (list
  (printf "this upgrade would stop the quorum: %s is not ready, and the running pods have no hook that waits for it." (join ", " $down))
  "Repair it first. If this upgrade is the repair, pause the rolling update, repeat the upgrade, and replace that pod first:"
  (printf "  %s '{\"spec\":{\"updateStrategy\":{\"type\":\"OnDelete\",\"rollingUpdate\":null}}}'" $patch)
  "  helm upgrade ... (without --wait)"
  (printf "  kubectl delete --namespace %s pod %s" .Release.Namespace (join " " $down))
  "When all pods are ready, continue the rolling update:"
  (printf "  %s '{\"spec\":{\"updateStrategy\":null}}'" $patch))) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
