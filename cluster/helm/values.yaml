# Hosts of the cluster, one for each pod. It can grow: each new pod joins. To shrink it, drain and remove disks first.
replicas: 3

image:
  repository: trilith
  tag: ""  # default: the chart's appVersion
  pullPolicy: IfNotPresent

# A secret with the key `secret`, of 32 characters or more, by which the pods know each other; empty: one is made.
existingSecret: ""

storage:
  size: 100Gi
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
  annotations: {}

resources:
  requests: {cpu: 500m, memory: 1Gi}

# More environment variables, such as those of OpenTelemetry: [{name: OTEL_EXPORTER_OTLP_ENDPOINT, value: http://...}]
env: []

nodeSelector: {}
tolerations: []

# Pods run on different nodes, so that the loss of one leaves a majority. `false` allows several on one, to try it out.
spread: true
