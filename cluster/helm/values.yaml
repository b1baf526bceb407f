# Hosts of the cluster, one for each pod. It can grow: each new pod joins.
# Before you lower the number, remove the hosts of the last pods with `trilith host remove`.
replicas: 3

image:
  repository: trilith
  tag: ""  # default: the chart's appVersion
  pullPolicy: IfNotPresent

# Secrets for a private registry: [{name: registry}]
imagePullSecrets: []

# A secret with the key `secret`, of 32 characters or more, by which the pods know each other; empty: a job makes one.
existingSecret: ""

# Sections of cluster.toml as text, for all pods: copies, coded, [s3], [[oidc]], [ldap], [audit], [metrics], [limits] and [timings].
# settings: |
#   [s3]
#   trusted_proxies = ["10.0.0.0/8"]
settings: ""

# The file of `trilith apply` as text: buckets, users, keys and targets. Its secrets come from `env` or `volumes`.
# apply: |
#   [bucket.photos]
#   versioning = true
apply: ""

storage:
  size: 100Gi  # a larger size also expands the existing volumes, if their class allows that
  className: ""  # default: that of Kubernetes

service:
  type: ClusterIP
  port: 9000

# TLS ends at the ingress; inside of the cluster clients use plain HTTP.
ingress:
  enabled: false
  className: ""
  host: s3.example.com
  tlsSecret: ""
  # By default ingress-nginx refuses bodies over 1 MB, and stores each body before it passes it on.
  annotations:
    nginx.ingress.kubernetes.io/proxy-body-size: "0"
    nginx.ingress.kubernetes.io/proxy-request-buffering: "off"
    nginx.ingress.kubernetes.io/proxy-buffering: "off"
    nginx.ingress.kubernetes.io/proxy-read-timeout: "300"
    nginx.ingress.kubernetes.io/proxy-send-timeout: "300"

# Without `limits.memory`, the limit is 2Gi, or the request if that is higher. Buffers and caches follow the limit.
resources:
  requests: {cpu: 500m, memory: 1Gi}

# Fields of the pods' security context, such as {runAsUser: 2000, fsGroup: 2000}. Choose the user before the installation.
podSecurityContext: {}

# More environment variables, such as those of OpenTelemetry: [{name: OTEL_EXPORTER_OTLP_ENDPOINT, value: http://...}]
env: []

# More volumes of the pods, such as one with the certificate of a private authority that `settings` names.
volumes: []
volumeMounts: []

nodeSelector: {}
tolerations: []

# Pods run on different nodes, so that the loss of one leaves a majority. `false` allows several on one, to try it out.
spread: true

# With `spread`, pods also prefer different zones. `true` requires an even spread, and nodes that have a zone label.
requireZones: false
