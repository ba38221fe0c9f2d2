# For clients.
apiVersion: v1
kind: Service
metadata:
  name: {{ quote .Release.Name }}
  labels: {{- include "retcd.labels" . | nindent 4 }}
spec:
  selector:
    {{- include "retcd.labels" . | nindent 4 }}
    app.kubernetes.io/component: member
  ports:
    - { name: client, port: 2379, targetPort: client }
---
# Headless Service for the members' DNS names, which must resolve before the pods are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-members
  labels: {{- include "retcd.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "retcd.labels" . | nindent 4 }}
    app.kubernetes.io/component: member
  ports:
    - { name: client, port: 2379, targetPort: client }
    - { name: peer, port: 2380, targetPort: peer }
    - { name: metrics, port: 2381, targetPort: metrics }
