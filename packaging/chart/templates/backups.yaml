{{- if .Values.backups.files }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ .Release.Name }}-backups
  labels: {{- include "retcd.labels" . | nindent 4 }}
  annotations:
    # Keep the backups after `helm uninstall`, and when `backups.files` becomes empty. Argo CD's pruning ignores Helm's annotation.
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
spec:
  accessModes: [ReadWriteOnce]
  {{- with .Values.backups.class }}
  storageClassName: {{ include "retcd.name" . }}
  {{- end }}
  resources:
    requests:
      storage: {{ .Values.backups.size }}
{{- end }}
{{- range $file, $schedule := .Values.backups.files }}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $.Release.Name }}-backup-{{ $file }}
  labels: {{- include "retcd.labels" $ | nindent 4 }}
spec:
  schedule: {{ $schedule | quote }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3
      template:
        metadata:
          labels:
            {{- include "retcd.labels" $ | nindent 12 }}
            app.kubernetes.io/component: backup
        spec:
          restartPolicy: Never
          enableServiceLinks: false
          # The members' account may be what admits their UID, or what has the pull secret.
          {{- with $.Values.serviceAccountName }}
          serviceAccountName: {{ quote . }}
          {{- end }}
          automountServiceAccountToken: false
          securityContext: {{- include "retcd.pod-security" (dict "root" $ "mountsClaim" true) | nindent 12 }}
          imagePullSecrets: {{- toYaml $.Values.pullSecrets | nindent 12 }}
          nodeSelector: {{- toYaml $.Values.nodeSelector | nindent 12 }}
          tolerations: {{- toYaml $.Values.tolerations | nindent 12 }}
          containers:
            - name: etcdctl
              image: {{ include "retcd.image" $ }}
              imagePullPolicy: {{ $.Values.image.pullPolicy }}
              securityContext: {{- include "retcd.security" $ | nindent 16 }}
              # The old snapshot is replaced only when the new one is complete.
              args: [etcdctl, snapshot, save, /backups/{{ $file }}.db]
              env:
                # The entrypoint keeps a snapshot of another state under another name.
                - name: RETCD_CHART_REPLACES
                  value: /backups/{{ $file }}.db
                - name: ETCDCTL_ENDPOINTS
                  value: {{ include "retcd.scheme" $ }}://{{ $.Release.Name }}.{{ $.Release.Namespace }}.svc:2379
                {{- include "retcd.etcdctl-credentials" $ | nindent 16 }}
              volumeMounts:
                - { name: backups, mountPath: /backups }
                {{- include "retcd.credential-mounts" $ | nindent 16 }}
          volumes:
            - { name: backups, persistentVolumeClaim: { claimName: {{ $.Release.Name }}-backups } }
            {{- include "retcd.credential-volumes" (dict "root" $ "optional" false) | nindent 12 }}
{{- end }}
