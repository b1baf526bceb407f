# The settings are stored in a Secret, because a webhook URL may contain a password.
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "trilith.name" . }}-settings
  labels: {{- include "trilith.labels" . | nindent 4 }}
data:
  settings.toml: {{ .Values.settings | b64enc | quote }}
  {{- with .Values.apply }}
  apply.toml: {{ b64enc . | quote }}
  {{- end }}
