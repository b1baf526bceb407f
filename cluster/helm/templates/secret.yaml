{{- if not .Values.existingSecret }}
{{- $name := include "trilith.secret" . }}
# A job creates the secret once, so that each rendering of the chart is the same.
apiVersion: v1
kind: ServiceAccount
metadata: {{- include "trilith.hook" . | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- include "trilith.hook" . | nindent 2 }}
rules:
  - {apiGroups: [""], resources: [secrets], verbs: [create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- include "trilith.hook" . | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}, namespace: {{ .Release.Namespace }}}
---
apiVersion: batch/v1
kind: Job
metadata: {{- include "trilith.hook" . | nindent 2 }}
    helm.sh/hook-weight: "1"
spec:
  ttlSecondsAfterFinished: 600
  template:
    spec:
      serviceAccountName: {{ $name }}
      restartPolicy: OnFailure
      {{- include "trilith.pod" . | nindent 6 }}
      containers:
        - name: secret
          {{- include "trilith.container" . | nindent 10 }}
          command: [python3, -P, -m, api.cli.hosts.kubernetes_secret, {{ $name }}]
          resources:
            requests: {cpu: 100m, memory: 64Mi}
{{- end }}
