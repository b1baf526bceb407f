{{- if not .Values.existingSecret }}
{{- $name := include "trilith.name" . }}
{{- $found := lookup "v1" "Secret" .Release.Namespace $name }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {{- include "trilith.labels" . | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
data:
  secret: {{ if $found }}{{ index $found.data "secret" }}{{ else }}{{ randAlphaNum 64 | b64enc }}{{ end }}
{{- end }}
