{{- if .Values.ingress.enabled }}
{{- $name := include "trilith.name" . }}
{{- $annotations := deepCopy (.Values.ingress.annotations | default dict) }}
{{- if .Values.ingress.tlsSecret }}
{{- /* Without this annotation, Traefik also serves the host over plain HTTP. */}}
{{- $annotations = merge $annotations (dict "traefik.ingress.kubernetes.io/router.tls" "true") }}
{{- end }}
{{- if and (.Capabilities.APIVersions.Has "traefik.io/v1alpha1/Middleware") (contains "traefik" (.Values.ingress.className | default "traefik")) }}
{{- $key := "traefik.ingress.kubernetes.io/router.middlewares" }}
{{- $_ := set $annotations $key (list (get $annotations $key) (printf "%s-%s@kubernetescrd" .Release.Namespace $name) | compact | join ",") }}
# If a request has no Accept-Encoding, Traefik decompresses an object that is stored with Content-Encoding: gzip.
apiVersion: traefik.io/v1alpha1
kind: Middleware
metadata:
  name: {{ $name }}
  labels: {{- include "trilith.labels" . | nindent 4 }}
spec:
  headers:
    customRequestHeaders: {Accept-Encoding: identity}
{{- end }}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: {{ $name }}
  labels: {{- include "trilith.labels" . | nindent 4 }}
  {{- with $annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- with .Values.ingress.className }}
  ingressClassName: {{ . }}
  {{- end }}
  {{- with .Values.ingress.tlsSecret }}
  tls:
    - hosts: [{{ $.Values.ingress.host | quote }}]
      secretName: {{ . }}
  {{- end }}
  rules:
    - host: {{ .Values.ingress.host | quote }}
      http:
        paths:
          - path: /
            pathType: Prefix
            backend:
              service:
                name: {{ $name }}
                port: {name: objects}
{{- end }}
