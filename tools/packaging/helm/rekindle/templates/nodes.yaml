{{- $name := printf "%s-node" (include "rekindle.name" .) }}
{{- $nodes := .Values.nodes }}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- if and $running (not $nodes.join) (ne (int $running.spec.replicas) (int $nodes.replicas)) }}
{{- fail "the founding nodes cannot change: also set nodes.join=true, and run `rekindle cluster remove` before you remove a node" }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels:
    {{- include "rekindle.labels" . | nindent 4 }}
spec:
  serviceName: {{ $name }}
  replicas: {{ $nodes.replicas }}
  # No node is ready before all initial nodes run. An update still replaces one pod at a time, and waits
  # for /readyz, which passes once the node has caught up.
  podManagementPolicy: Parallel
  # A margin for images before 0.5.0, whose /readyz ignores lag.
  minReadySeconds: 10
  selector:
    matchLabels:
      {{- include "rekindle.selector" . | nindent 6 }}
      app.kubernetes.io/component: node
  template:
    metadata:
      annotations: {{ toJson $nodes.podAnnotations }}
      labels:
        {{- include "rekindle.labels" . | nindent 8 }}
        app.kubernetes.io/component: node
    spec:
      {{- include "rekindle.pod" (list . $nodes) | nindent 6 }}
      {{- if $nodes.affinity }}
      affinity: {{ toJson $nodes.affinity }}
      {{- else }}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    {{- include "rekindle.selector" . | nindent 20 }}
                    app.kubernetes.io/component: node
      {{- end }}
      containers:
        - name: node
          {{- include "rekindle.container" (list . $nodes) | nindent 10 }}
          {{- if $nodes.join }}
          command: [rekindle, node, start]
          args:
            - --join={{ include "rekindle.endpoints" . }}
            - --advertise=$(POD_NAME).{{ include "rekindle.domain" (list . "node") }}:7101
          {{- else }}
          # Node ids count from 1, and pods from 0.
          command: [sh, -c, 'exec rekindle node start --id `expr ${POD_NAME##*-} + 1` "$@"', sh]
          args:
            - --peers={{ include "rekindle.peers" . }}
          {{- end }}
            - --listen=0.0.0.0:7101
            - --web=0.0.0.0:7180
            {{- if not (contains "--public-url" (join " " $nodes.extraArgs)) }}
            - --public-url={{ .Values.publicUrl | default (printf "http://%s.%s.svc:7180" (include "rekindle.name" .) .Release.Namespace) }}
            {{- end }}
            - --metrics=0.0.0.0:9101
            - --data-dir=/data/node
            - --history-budget={{ $nodes.historyBudget }}
            - --heartbeat={{ $nodes.heartbeat }}
            - --election-timeout={{ $nodes.electionTimeout }}
            - --lease-ttl={{ $nodes.leaseTtl }}
            - --log={{ .Values.log }}
            {{- range $nodes.extraArgs }}
            - {{ quote . }}
            {{- end }}
          ports:
            - {name: tls, containerPort: 7101}
            - {name: web, containerPort: 7180}
            - {name: metrics, containerPort: 9101}
          volumeMounts:
            {{- include "rekindle.mounts" . | nindent 12 }}
      volumes:
        {{- include "rekindle.volumes" . | nindent 8 }}
  {{- include "rekindle.claim" $nodes.storage | nindent 2 }}
