# Settings for the Traefik of k3s in front of Trilith's chart. Install them with `kubectl apply -f`, which restarts
# Traefik. If you already have a HelmChartConfig for Traefik, add the arguments to that one.
apiVersion: helm.cattle.io/v1
kind: HelmChartConfig
metadata:
  name: traefik
  namespace: kube-system
spec:
  valuesContent: |
    additionalArguments:
      # By default, a request must arrive within 60 seconds, including its body. Trilith itself ends a stalled upload.
      - --entryPoints.web.transport.respondingTimeouts.readTimeout=24h
      - --entryPoints.websecure.transport.respondingTimeouts.readTimeout=24h
      # By default, Traefik normalizes the path, which changes keys such as a//b and breaks their signature.
      - --entryPoints.web.http.sanitizePath=false
      - --entryPoints.websecure.http.sanitizePath=false
      # Less than keep_alive_s, so that Traefik closes an idle connection before Trilith does.
      - --serversTransport.forwardingTimeouts.idleConnTimeout=60s
