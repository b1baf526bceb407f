{{- if or (not .Values.existingSecret) (ne (include "trilith.installedSize" .) (toString .Values.storage.size)) }}
{{- $pods := include "trilith.name" . }}
{{- $name := print $pods "-prepare" }}
# This job creates the join secret once, so that the chart renders no random values.
# It also applies a new `storage.size`, before each installation, upgrade and rollback. For that, its role may create
# secrets, expand the chart's claims and delete its StatefulSet.
apiVersion: v1
kind: ServiceAccount
metadata: {{- include "trilith.hook" . | nindent 2 }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- include "trilith.hook" . | nindent 2 }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
rules:
  {{- if not .Values.existingSecret }}
  - {apiGroups: [""], resources: [secrets], verbs: [create]}
  {{- end }}
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: [{{ $pods }}], verbs: [get, delete]}
  {{- range until (int .Values.replicas) }}
  - {apiGroups: [""], resources: [persistentvolumeclaims], resourceNames: [data-{{ $pods }}-{{ . }}], verbs: [get, patch]}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- include "trilith.hook" . | nindent 2 }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}, namespace: {{ .Release.Namespace }}}
---
apiVersion: batch/v1
kind: Job
metadata: {{- include "trilith.hook" . | nindent 2 }}
    helm.sh/hook-weight: "1"
spec:
  ttlSecondsAfterFinished: 600  # keeps the job's log readable for ten minutes
  template:
    spec:
      serviceAccountName: {{ $name }}
      restartPolicy: OnFailure
      {{- include "trilith.pod" . | nindent 6 }}
      containers:
        - name: prepare
          {{- include "trilith.container" . | nindent 10 }}
          args:
            - chart-job
            - {{ $pods }}
            - --replicas={{ .Values.replicas }}
            - --size={{ .Values.storage.size }}
            {{- if not .Values.existingSecret }}
            - --secret={{ include "trilith.secret" . }}
            {{- end }}
          resources:
            requests: {cpu: 100m, memory: 64Mi}
            limits: {memory: 256Mi}
{{- end }}
