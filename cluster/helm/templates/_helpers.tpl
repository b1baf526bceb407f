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

{{/* The volume size of the installed StatefulSet. Empty if it is not installed, or if Helm cannot query Kubernetes. */}}
{{- define "trilith.installedSize" -}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace (include "trilith.name" .) }}
{{- (first .spec.volumeClaimTemplates).spec.resources.requests.storage }}
{{- end }}
{{- end }}

{{- define "trilith.hook" -}}
name: {{ include "trilith.name" . }}-prepare
labels: {{- include "trilith.labels" . | nindent 2 }}
annotations:
  helm.sh/hook: {{ if not .Values.existingSecret }}pre-install,{{ end }}pre-upgrade,pre-rollback
{{- end }}

{{/* The default memory limit is set here, because in values.yaml it would conflict with a higher memory request. */}}
{{- define "trilith.resources" -}}
{{- $resources := .Values.resources | default dict | deepCopy }}
{{- $request := ($resources.requests).memory | default 0 | toString }}
{{- $unit := regexFind "[A-Za-z]*$" $request }}
{{- $units := dict "" 1 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "Ki" 0x1p10 "Mi" 0x1p20 "Gi" 0x1p30 "Ti" 0x1p40 }}
{{- $limit := gt (mulf (trimSuffix $unit $request) (get $units $unit)) 0x1p31 | ternary $request "2Gi" }}
{{- merge $resources (dict "limits" (dict "memory" $limit)) | toYaml }}
{{- end }}

{{/*
The image or the platform sets the user id. A new volume needs an fsGroup, which OpenShift assigns automatically.
An existing installation keeps its user and group ids, because they own the files in its volumes.
*/}}
{{- define "trilith.securityContext" -}}
{{- $context := dict "runAsNonRoot" true "fsGroupChangePolicy" "OnRootMismatch" "seccompProfile" (dict "type" "RuntimeDefault") }}
{{- if not (.Capabilities.APIVersions.Has "security.openshift.io/v1") }}
{{- $context = set $context "fsGroup" 1000 }}
{{- end }}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace (include "trilith.name" .) }}
{{- $context = mergeOverwrite $context (pick .spec.template.spec.securityContext "runAsUser" "runAsGroup" "fsGroup") }}
{{- end }}
{{- mergeOverwrite $context (.Values.podSecurityContext | default dict) | toYaml }}
{{- end }}

{{- define "trilith.pod" -}}
securityContext: {{- include "trilith.securityContext" . | nindent 2 }}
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
