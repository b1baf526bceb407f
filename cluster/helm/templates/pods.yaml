{{- $name := include "trilith.name" . }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "trilith.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ $name }}-hosts
  podManagementPolicy: Parallel  # all pods must be running to form the cluster
  minReadySeconds: 10
  selector:
    matchLabels: {{- include "trilith.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "trilith.labels" . | nindent 8 }}
      annotations:
        checksum/settings: {{ print .Values.settings (.Values.apply | default "") | sha256sum }}  # changed settings trigger a rolling restart
    spec:
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 390  # includes up to 300 s for the preStop hook
      {{- include "trilith.pod" . | nindent 6 }}
      {{- if .Values.spread }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "trilith.selector" . | nindent 18 }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: {{ if .Values.requireZones }}DoNotSchedule{{ else }}ScheduleAnyway{{ end }}
          labelSelector:
            matchLabels: {{- include "trilith.selector" . | nindent 14 }}
      {{- end }}
      containers:
        - name: trilith
          {{- include "trilith.container" . | nindent 10 }}
          args: [autojoin, /data/store, --s3-listen, "::", --admin-listen, "::", --insecure-listen]
          env:
            - {name: TRILITH_DIR, value: /data/store}
            - {name: TRILITH_HOSTS, value: /etc/trilith/hosts/hosts}
            - {name: TRILITH_SECRET_FILE, value: /etc/trilith/secret/secret}
            - {name: TRILITH_SETTINGS, value: /etc/trilith/settings/settings.toml}
            {{- if .Values.apply }}
            - {name: TRILITH_APPLY, value: /etc/trilith/settings/apply.toml}
            {{- end }}
            {{- with .Values.env }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - {name: objects, containerPort: 9000}
            - {name: operator, containerPort: 9001}
          startupProbe:
            httpGet: {path: /minio/health/live, port: objects}
            periodSeconds: 5
            failureThreshold: 120
          livenessProbe:
            httpGet: {path: /minio/health/live, port: objects}
            timeoutSeconds: 10
            failureThreshold: 30  # a pod passes startupProbe while it waits for the others, then does not respond while it joins
          readinessProbe:
            httpGet: {path: "/minio/health/cluster/read?caught-up=true", port: objects}
            periodSeconds: 5
            timeoutSeconds: 10
          {{- if ge (int .Values.replicas) 3 }}
          # The disruption budget prevents an eviction while another pod is not ready.
          # A rolling update ignores the disruption budget, so a pod delays its stop while the cluster needs it for writes.
          lifecycle:
            preStop:
              exec:
                command:
                  - timeout
                  - "300"
                  - sh
                  - -c
                  - |
                    ask() { curl -fs -m 20 --noproxy "*" "http://127.0.0.1:9000/minio/health/cluster$1"; }
                    while ask && ! ask "?maintenance=true"; do sleep 2; done
          {{- end }}
          resources: {{- include "trilith.resources" . | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: tmp, mountPath: /tmp}
            - {name: hosts, mountPath: /etc/trilith/hosts, readOnly: true}
            - {name: secret, mountPath: /etc/trilith/secret, readOnly: true}
            - {name: settings, mountPath: /etc/trilith/settings, readOnly: true}
            {{- with .Values.volumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: tmp
          emptyDir: {}
        - name: hosts
          configMap: {name: {{ $name }}}
        - name: secret
          secret: {secretName: {{ include "trilith.secret" . }}}
        - name: settings
          secret: {secretName: {{ $name }}-settings}
        {{- with .Values.volumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels: {{- include "trilith.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "trilith.selector" . | nindent 6 }}
