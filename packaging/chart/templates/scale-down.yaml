{{- /*
Scaling down. Hooks run in this order, before Helm changes the member list and the StatefulSet:

1. The ConfigMap RELEASE-next-members names the members that may join. A removed member restarts until its pod is deleted, and must
   not join again. The member list itself stays: with a list of one, a first member without data would bootstrap a second cluster.
2. The Job removes the other members. If it fails, Helm stops, and all pods stay.

Helm renders a rollback's hooks with the revision that they restore, and Argo CD runs pre-upgrade hooks at every sync. So the Job
compares the two lists when it runs, and needs the cluster only if the list shrinks. At Argo CD's first sync, no other object of the
application exists yet, so the Job's pod must start without the Secrets and without the members' ServiceAccount.
*/}}
{{- if not (include "retcd.manual-membership" .) }}
{{- $members := int .Values.members }}
{{- $running := int (include "retcd.running-members" .) }}
{{- $values := .Values.scaleDown | default dict }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-next-members
  labels: {{- include "retcd.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade,pre-rollback
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation
data:
  ETCD_AUTO_JOIN_ONLY: {{ include "retcd.names" . | quote }}
  # For the Job, while the ConfigMap of the member list does not exist.
  PREVIOUS_MEMBERS: {{ include "retcd.running-cluster" . | default (include "retcd.cluster" .) | quote }}
{{- if dig "enabled" true $values }}
{{- $isNeeded := or (not .Release.IsUpgrade) (gt $running $members) }}
{{- $events := ternary "pre-upgrade,pre-rollback" "pre-rollback" $isNeeded }}
{{- $name := print .Release.Name "-scale-down" }}
{{- if not .Release.IsUpgrade }}
{{- /* `helm template | kubectl apply` cannot change an existing Job. */}}
{{- $name = print (trunc 46 .Release.Name) "-scale-down-" (list .Values .Chart.Version .Chart.AppVersion | toJson | sha256sum | trunc 5) }}
{{- end }}
---
{{ include "retcd.scale-down" (dict "root" . "name" $name "events" $events "compare" true) }}
{{- if (include "retcd.old-claims" . | fromJson).surplus }}
---
# The volumes of an uninstalled release may have more members than this one.
{{ include "retcd.scale-down" (dict "root" . "name" (print .Release.Name "-scale-down") "events" "post-install" "compare" false) }}
{{- end }}
{{- else if gt $running $members }}
{{- fail (printf "going from %d members to %d needs scaleDown.enabled=true" $running $members) }}
{{- end }}
{{- end }}

{{- define "retcd.scale-down" -}}
{{- $root := .root }}
{{- $timeout := int (dig "timeoutSeconds" 240 ($root.Values.scaleDown | default dict)) }}
{{- $endpoints := list }}
{{- range include "retcd.names" $root | splitList "," }}
{{- $host := include "retcd.host" (dict "name" . "root" $root) }}
{{- $endpoints = append $endpoints (printf "%s://%s:2379" (include "retcd.scheme" $root) $host) }}
{{- end -}}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ trunc 63 .name }}
  labels:
    {{- include "retcd.labels" $root | nindent 4 }}
    app.kubernetes.io/component: scale-down
  annotations:
    helm.sh/hook: {{ .events }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  # A killed pod is replaced, and continues the work. The Job must not outlast Helm, or it could remove members during a rollback.
  backoffLimit: 3
  activeDeadlineSeconds: {{ add $timeout 20 }}
  ttlSecondsAfterFinished: 3600
  template:
    metadata:
      labels:
        {{- include "retcd.labels" $root | nindent 8 }}
        app.kubernetes.io/component: scale-down
    spec:
      restartPolicy: Never
      enableServiceLinks: false
      automountServiceAccountToken: false
      securityContext: {{- include "retcd.pod-security" (dict "root" $root "mountsClaim" false) | nindent 8 }}
      imagePullSecrets: {{- toYaml $root.Values.pullSecrets | nindent 8 }}
      nodeSelector: {{- toYaml $root.Values.nodeSelector | nindent 8 }}
      tolerations: {{- toYaml $root.Values.tolerations | nindent 8 }}
      containers:
        - name: etcdctl
          image: {{ include "retcd.image" $root }}
          imagePullPolicy: {{ $root.Values.image.pullPolicy }}
          securityContext: {{- include "retcd.security" $root | nindent 12 }}
          # A ResourceQuota refuses pods without these.
          resources:
            requests: { cpu: 10m, memory: 32Mi }
            limits: { cpu: 500m, memory: 128Mi }
          args:
            - etcdctl
            - member
            - shrink
            - --keep={{ include "retcd.cluster" $root }}
            {{- if .compare }}
            - --previous=$(PREVIOUS_MEMBERS)
            {{- end }}
            - --timeout={{ $timeout }}s
          envFrom:
            - configMapRef: { name: {{ $root.Release.Name }}-next-members }
            - configMapRef: { name: {{ $root.Release.Name }}-members, optional: true }
          env:
            - { name: ETCDCTL_ENDPOINTS, value: {{ join "," $endpoints | quote }} }
            {{- include "retcd.etcdctl-credentials" $root | nindent 12 }}
          volumeMounts: {{- include "retcd.credential-mounts" $root | default "[]" | nindent 12 }}
      volumes: {{- include "retcd.credential-volumes" (dict "root" $root "optional" true) | default "[]" | nindent 8 }}
{{- end }}
