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
{{ .Values.existingSecret | default (printf "%s-join" (include "trilith.name" .)) }}
{{- end }}

{{- define "trilith.hook" -}}
name: {{ include "trilith.secret" . }}
labels: {{- include "trilith.labels" . | nindent 2 }}
annotations:
  helm.sh/hook: pre-install,pre-upgrade
  helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
{{- end }}

{{- define "trilith.pod" -}}
securityContext:
  runAsNonRoot: true
  runAsUser: 1000
  runAsGroup: 1000
  fsGroup: 1000
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- with .Values.imagePullSecrets }}
imagePullSecrets: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{- define "trilith.container" -}}
image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}
