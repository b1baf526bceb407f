{{- $name := include "trilith.name" . }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "trilith.labels" . | nindent 4 }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "trilith.selector" . | nindent 4 }}
  ports:
    - name: objects
      port: {{ .Values.service.port }}
      targetPort: objects
