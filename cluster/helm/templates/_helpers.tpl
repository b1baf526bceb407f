{{- define "trilith.name" -}}
{{- $name := contains "trilith" .Release.Name | ternary .Release.Name (printf "%s-trilith" .Release.Name) }}
{{- if gt (len $name) 24 }}{{ printf "%s-%s" ($name | trunc 17 | trimSuffix "-") (sha256sum $name | trunc 6) }}{{ else }}{{ $name }}{{ end }}
{{- end }}

{{- define "trilith.selector" -}}
app.kubernetes.io/name: trilith
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "trilith.labels" -}}
{{ include "trilith.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{- define "trilith.secret" -}}
{{ .Values.existingSecret | default (include "trilith.name" .) }}
{{- end }}
