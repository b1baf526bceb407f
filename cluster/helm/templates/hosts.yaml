{{- $name := include "trilith.name" . }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels: {{- include "trilith.labels" . | nindent 4 }}
data:
  hosts: |
    {{- range $number := until (int .Values.replicas) }}
    {{ $name }}-{{ $number }}.{{ $name }}-hosts
    {{- end }}
---
# This headless service gives the pods DNS names, so that they can reach each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-hosts
  labels: {{- include "trilith.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "trilith.selector" . | nindent 4 }}
  ports:
    - name: objects
      port: 9000
    - name: operator
      port: 9001
