{{- if not (has (int .Values.members) (list 1 3 5)) }}
{{- fail "members must be 1, 3 or 5: an even number tolerates no more failures than one member less" }}
{{- end }}
{{- $scheme := include "retcd.scheme" . }}
{{- $own := include "retcd.host" (dict "name" "$(ETCD_NAME)" "root" .) }}
{{- $cluster := list }}
{{- range $number := until (int .Values.members) }}
{{- $name := printf "%s-%d" $.Release.Name $number }}
{{- $host := include "retcd.host" (dict "name" $name "root" $) }}
{{- $cluster = append $cluster (printf "%s=%s://%s:2380" $name $scheme $host) }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "retcd.labels" . | nindent 4 }}
spec:
  serviceName: {{ .Release.Name }}-members
  replicas: {{ .Values.members }}
  # A member is ready when it has a quorum, so the pods must start in parallel.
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
      securityContext: {{- include "retcd.pod-security" . | nindent 8 }}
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
          env:
            - { name: ETCD_NAME, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            - { name: ETCD_DATA_DIR, value: /var/lib/etcd/data }
            - { name: ETCD_LISTEN_CLIENT_URLS, value: "{{ $scheme }}://0.0.0.0:2379" }
            - { name: ETCD_ADVERTISE_CLIENT_URLS, value: "{{ $scheme }}://{{ $own }}:2379" }
            - { name: ETCD_LISTEN_PEER_URLS, value: "{{ $scheme }}://0.0.0.0:2380" }
            - { name: ETCD_INITIAL_ADVERTISE_PEER_URLS, value: "{{ $scheme }}://{{ $own }}:2380" }
            - { name: ETCD_LISTEN_METRICS_URLS, value: "http://0.0.0.0:2381" }
            - { name: ETCD_INITIAL_CLUSTER_TOKEN, value: "{{ .Release.Namespace }}-{{ .Release.Name }}" }
            - { name: ETCD_INITIAL_CLUSTER, value: "{{ join "," $cluster }}" }
            {{- if .Values.tls.secret }}
            - { name: ETCD_CERT_FILE, value: /certificates/tls.crt }
            - { name: ETCD_KEY_FILE, value: /certificates/tls.key }
            - { name: ETCD_TRUSTED_CA_FILE, value: /certificates/ca.crt }
            - { name: ETCD_CLIENT_CERT_AUTH, value: "true" }
            - { name: ETCD_PEER_CERT_FILE, value: /certificates/tls.crt }
            - { name: ETCD_PEER_KEY_FILE, value: /certificates/tls.key }
            - { name: ETCD_PEER_TRUSTED_CA_FILE, value: /certificates/ca.crt }
            - { name: ETCD_PEER_CLIENT_CERT_AUTH, value: "true" }
            {{- end }}
            {{- if .Values.authentication.secret }}
            - { name: ETCD_ROOT_PASSWORD_FILE, value: /authentication/password }
            {{- end }}
            {{- range $name, $value := .Values.settings }}
            - { name: {{ $name }}, value: {{ $value | quote }} }
            {{- end }}
          # At startup a member may wait a long time for a quorum or a snapshot.
          startupProbe:
            httpGet: { path: /livez, port: metrics }
            periodSeconds: 5
            failureThreshold: 720
          livenessProbe:
            httpGet: { path: /livez, port: metrics }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /readyz, port: metrics }
            periodSeconds: 5
            timeoutSeconds: 5
          volumeMounts:
            - { name: data, mountPath: /var/lib/etcd }
            {{- if .Values.tls.secret }}
            - { name: certificates, mountPath: /certificates, readOnly: true }
            {{- end }}
            {{- if .Values.authentication.secret }}
            - { name: authentication, mountPath: /authentication, readOnly: true }
            {{- end }}
      volumes:
        {{- if .Values.tls.secret }}
        - { name: certificates, secret: { secretName: {{ .Values.tls.secret }} } }
        {{- end }}
        {{- if .Values.authentication.secret }}
        - { name: authentication, secret: { secretName: {{ .Values.authentication.secret }} } }
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.class }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size }}
{{- if gt (int .Values.members) 1 }}
---
# Evict one member at a time, to keep the quorum.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "retcd.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "retcd.labels" . | nindent 6 }}
      app.kubernetes.io/component: member
{{- end }}
