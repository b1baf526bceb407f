# The number of pods, each of which is one host of the cluster. If you raise it, the new pods join automatically.
# Before you lower the number, remove the hosts of the last pods with `trilith host remove`.
replicas: 3

image:
  repository: trilith
  tag: ""  # default: the chart's appVersion
  pullPolicy: IfNotPresent

# Secrets for a private registry: [{name: registry}]
imagePullSecrets: []

# The name of a Secret with which the pods authenticate each other. Its key `secret` must have at least 32 characters.
# If this is empty, a job creates the Secret.
existingSecret: ""

# Settings for all pods, in the format of cluster.toml: `copies`, `coded`, [s3], [[oidc]], [ldap], [audit], [metrics],
# [limits] and [timings]. For example:
# settings: |
#   [s3]
#   trusted_proxies = ["10.0.0.0/8"]
settings: ""

# Buckets, users, keys and targets to create, in the format of `trilith apply`. Provide any secrets that it references
# through `env` or `volumes`. For example:
# apply: |
#   [bucket.photos]
#   versioning = true
apply: ""

storage:
  size: 100Gi  # a larger size also expands the existing volumes, if their storage class allows expansion
  className: ""  # empty: the default storage class of the Kubernetes cluster

service:
  type: ClusterIP
  port: 9000

# The ingress terminates TLS. Clients inside the Kubernetes cluster use plain HTTP.
# Traefik also needs the arguments in docs/examples/traefik-k3s.yaml, which an ingress cannot set.
ingress:
  enabled: false
  className: ""
  host: s3.example.com
  tlsSecret: ""
  # The chart adds the annotations for Traefik. These are for the retired ingress-nginx, which by default refuses bodies
  # over 1 MB, and buffers each body before forwarding it.
  annotations:
    nginx.ingress.kubernetes.io/proxy-body-size: "0"
    nginx.ingress.kubernetes.io/proxy-request-buffering: "off"
    nginx.ingress.kubernetes.io/proxy-buffering: "off"
    nginx.ingress.kubernetes.io/proxy-read-timeout: "300"
    nginx.ingress.kubernetes.io/proxy-send-timeout: "300"

# Without `limits.memory`, the limit is 2Gi, or the request if that is higher. Buffers and caches scale with it.
resources:
  requests: {cpu: 500m, memory: 1Gi}

# Fields of the pods' security context, such as {runAsUser: 2000, fsGroup: 2000}. Set the user before installing.
podSecurityContext: {}

# Additional environment variables, for example for tracing: [{name: OTEL_EXPORTER_OTLP_ENDPOINT, value: http://...}]
env: []

# Additional volumes for the pods, for example with a private CA certificate that `settings` references.
volumes: []
volumeMounts: []

nodeSelector: {}
tolerations: []

# Whether each pod must run on a different node, so that losing a node leaves a majority. Set `false` only for trials.
spread: true

# With `spread`, pods also prefer different zones. `true` requires an even spread, and nodes that have a zone label.
requireZones: false
