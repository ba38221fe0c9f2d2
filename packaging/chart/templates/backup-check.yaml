{{- /*
Checks that the members can write to backups.claim, before they first mount it. Most ReadWriteMany drivers ignore fsGroup, and a
member stays ready without its backups. If the Job fails, Helm prints the fix and changes nothing.

Later upgrades skip the Job, so that a broken volume never blocks one. It also needs an existing claim, which `helm template` cannot
see. In those cases the members log the fix.
*/}}
{{- $claim := (.Values.backups | default dict).claim }}
{{- if and $claim (not (hasKey (.Values.settings | default dict) "ETCD_BACKUP_URL")) }}
{{- $mounted := "" }}
{{- range dig "spec" "template" "spec" "volumes" list (lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name) }}
{{- if eq .name "backups" }}{{ $mounted = dig "persistentVolumeClaim" "claimName" "" . }}{{ end }}
{{- end }}
{{- if and (ne $claim $mounted) (lookup "v1" "PersistentVolumeClaim" .Release.Namespace $claim) }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ trunc 50 .Release.Name }}-backup-check
  labels:
    {{- include "retcd.labels" . | nindent 4 }}
    app.kubernetes.io/component: backup-check
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    # Before the hooks that change the cluster.
    helm.sh/hook-weight: "-10"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  # A killed pod is replaced. Each attempt delays the message.
  backoffLimit: 2
  activeDeadlineSeconds: 3600
  ttlSecondsAfterFinished: 3600
  template:
    metadata:
      labels:
        {{- include "retcd.labels" . | nindent 8 }}
        app.kubernetes.io/component: backup-check
      # The sidecar of a service mesh would keep the Job running.
      annotations: { sidecar.istio.io/inject: "false", linkerd.io/inject: disabled }
    spec:
      restartPolicy: Never
      enableServiceLinks: false
      # The members' account may be what admits their UID, or what has the pull secret.
      {{- with .Values.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      automountServiceAccountToken: false
      securityContext: {{- include "retcd.pod-security" (dict "root" . "mountsClaim" true) | nindent 8 }}
      imagePullSecrets: {{- toYaml .Values.pullSecrets | nindent 8 }}
      nodeSelector: {{- toYaml .Values.nodeSelector | nindent 8 }}
      tolerations: {{- toYaml .Values.tolerations | nindent 8 }}
      containers:
        - name: etcdutl
          image: {{ include "retcd.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          securityContext: {{- include "retcd.security" . | nindent 12 }}
          # A ResourceQuota refuses pods without these.
          resources:
            requests: { cpu: 10m, memory: 32Mi }
            limits: { cpu: 500m, memory: 128Mi }
          args: [etcdutl, check, store, /backups]
          volumeMounts:
            - { name: backups, mountPath: /backups }
      volumes:
        - { name: backups, persistentVolumeClaim: { claimName: {{ quote $claim }} } }
{{- end }}
{{- end }}
