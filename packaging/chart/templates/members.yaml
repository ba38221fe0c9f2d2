{{- include "retcd.validate" . }}
{{- include "retcd.validate-update" . }}
{{- include "retcd.validate-scheme" . }}
{{- $wait := int (include "retcd.quorum-wait" .) }}
{{- $delay := int (dig "shutdownDelaySeconds" 5 .Values.AsMap) }}
{{- $backups := .Values.backups | default dict }}
{{- $restore := include "retcd.restore" . | fromJson }}
{{- $s3 := .Values.s3 | default dict }}
{{- $restoreVolume := and $restore.claim (ne $restore.claim ($backups.claim | default "")) }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ quote .Release.Name }}
  labels: {{- include "retcd.labels" . | nindent 4 }}
spec:
  serviceName: {{ .Release.Name }}-members
  replicas: {{ int .Values.members }}
  {{- with .Values.minReadySeconds }}
  minReadySeconds: {{ int . }}
  {{- end }}
  # A member is ready when it has a quorum, and the first bootstraps when all others have answered, so the pods must start in parallel.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "retcd.labels" . | nindent 6 }}
      app.kubernetes.io/component: member
  template:
    metadata:
      labels:
        {{- include "retcd.labels" . | nindent 8 }}
        app.kubernetes.io/component: member
    spec:
      # Otherwise a Service named etcd injects ETCD_* variables, which look like flags.
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ add $delay $wait 30 }}
      {{- if $wait }}
      # Lets the preStop hook kill a hung member, which would otherwise use the whole grace period.
      shareProcessNamespace: true
      {{- end }}
      {{- with .Values.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      securityContext: {{- include "retcd.pod-security" (dict "root" . "mountsClaim" true) | nindent 8 }}
      imagePullSecrets: {{- toYaml .Values.pullSecrets | nindent 8 }}
      nodeSelector: {{- toYaml .Values.nodeSelector | nindent 8 }}
      tolerations: {{- toYaml .Values.tolerations | nindent 8 }}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    {{- include "retcd.labels" . | nindent 20 }}
                    app.kubernetes.io/component: member
      containers:
        - name: etcd
          image: {{ include "retcd.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          securityContext: {{- include "retcd.security" . | nindent 12 }}
          resources: {{- toYaml .Values.resources | nindent 12 }}
          ports:
            - { name: client, containerPort: 2379 }
            - { name: peer, containerPort: 2380 }
            - { name: metrics, containerPort: 2381 }
          # A container reads these at every start, so scaling restarts no pod.
          envFrom:
            - configMapRef: { name: {{ .Release.Name }}-members }
            - configMapRef: { name: {{ .Release.Name }}-next-members, optional: true }
          env: {{- include "retcd.environment" . | trim | nindent 12 }}
          # The pod leaves the Service first. At SIGTERM the member completes its requests and transfers leadership.
          {{- if $wait }}
          # A rolling update deletes this pod even if another one is down. The hook then keeps the member running for the quorum.
          lifecycle:
            preStop:
              exec: { command: [/usr/local/bin/entrypoint, pre-stop, "{{ $delay }}", "{{ $wait }}"] }
          {{- else if and $delay (semverCompare ">=1.30-0" .Capabilities.KubeVersion.Version) }}
          lifecycle:
            preStop:
              sleep: { seconds: {{ $delay }} }
          {{- end }}
          # At startup a member may wait a long time for a quorum or a snapshot.
          startupProbe:
            httpGet: { path: /livez, port: metrics }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 1800
            {{- if $wait }}
            terminationGracePeriodSeconds: {{ add $delay 30 }}
            {{- end }}
          livenessProbe:
            httpGet: { path: /livez, port: metrics }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
            {{- if $wait }}
            terminationGracePeriodSeconds: {{ add $delay 30 }}
            {{- end }}
          # A learner is not ready, so it gets no requests from the Service, and a rolling update waits until it votes.
          readinessProbe:
            httpGet: { path: /readyz, port: metrics }
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 5
          volumeMounts:
            - { name: data, mountPath: /var/lib/etcd }
            {{- include "retcd.credential-mounts" . | nindent 12 }}
            {{- if $backups.claim }}
            - { name: backups, mountPath: /backups }
            {{- end }}
            {{- if $restoreVolume }}
            - { name: restore, mountPath: /restore, readOnly: true }
            {{- end }}
            {{- if $restore.identitySecret }}
            - { name: restore-identity, mountPath: /restore-identity, readOnly: true }
            {{- end }}
            {{- if $s3.caSecret }}
            - { name: s3-ca, mountPath: /s3-ca, readOnly: true }
            {{- end }}
      volumes:
        {{- include "retcd.credential-volumes" (dict "root" . "optional" false) | nindent 8 }}
        {{- with $backups.claim }}
        - { name: backups, persistentVolumeClaim: { claimName: {{ quote . }} } }
        {{- end }}
        {{- if $restoreVolume }}
        - { name: restore, persistentVolumeClaim: { claimName: {{ quote $restore.claim }}, readOnly: true } }
        {{- end }}
        {{- with $restore.identitySecret }}
        - { name: restore-identity, secret: { secretName: {{ quote . }}, optional: true } }
        {{- end }}
        {{- with $s3.caSecret }}
        - { name: s3-ca, secret: { secretName: {{ quote . }} } }
        {{- end }}
  # Kubernetes refuses any change below this line in an existing release.
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.class }}
        storageClassName: {{ include "retcd.name" . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size }}
{{- /* A single member needs no PodDisruptionBudget, but Helm cannot roll back a failed upgrade whose manifest lacks a live object. */}}
{{- if or (gt (int .Values.members) 1) (semverCompare ">=1.27-0" .Capabilities.KubeVersion.Version) }}
---
# Evict one member at a time, to keep the quorum.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ quote .Release.Name }}
  labels: {{- include "retcd.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  {{- if eq (int .Values.members) 1 }}
  unhealthyPodEvictionPolicy: AlwaysAllow
  {{- end }}
  selector:
    matchLabels:
      {{- include "retcd.labels" . | nindent 6 }}
      app.kubernetes.io/component: member
{{- end }}
