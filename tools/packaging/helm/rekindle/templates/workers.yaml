{{- /* With `--reuse-values`, Helm takes the defaults from the installed chart, which may lack any of the workers' keys. */}}
{{- $essentials := dict "image" (dict "pullPolicy" "IfNotPresent") "command" (list "python" "-m" "rekindle" "worker") "graceSeconds" 30 "minReadySeconds" 10 }}
{{- range $name, $given := .Values.workers }}
{{- $worker := mergeOverwrite (deepCopy $essentials) (deepCopy (pick $.Values "securityContext" "podSecurityContext")) (deepCopy ($.Values.workerDefaults | default dict)) $given }}
{{- $tag := required (printf "set workers.%s.image.tag" $name) $worker.image.tag }}
{{- $scaling := $worker.autoscaling | default dict }}
{{- if $scaling.prometheus }}
{{- $app := $scaling.app | required (printf "autoscaling needs workers.%s.autoscaling.app, the name that the code passes to `App`" $name) }}
{{- $labels := printf "namespace=%q,pod=~%q,app=%q,roles=%q" $.Release.Namespace (printf "%s-agent-.*" (include "rekindle.name" $)) $app ($worker.roles | default list | sortAlpha | join ",") }}
---
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: {{ include "rekindle.name" $ }}-worker-{{ $name }}
  labels:
    {{- include "rekindle.labels" $ | nindent 4 }}
spec:
  scaleTargetRef: {name: {{ include "rekindle.name" $ }}-worker-{{ $name }}}
  # An app without workers reports no demand, so one must remain.
  minReplicaCount: {{ $scaling.minReplicas | default 1 }}
  maxReplicaCount: {{ $scaling.maxReplicas | default 10 }}
  triggers:
    - type: prometheus
      metadata:
        serverAddress: {{ $scaling.prometheus | quote }}
        query: {{ printf "sum(rekindle_agent_step_demand{%s})" $labels | quote }}
        # An empty result shows as an error of the ScaledObject. By default, KEDA would take it for no demand.
        ignoreNullValues: "false"
        threshold: {{ int64 $worker.maxSteps | default nil | required (printf "autoscaling needs workers.%s.maxSteps" $name) | quote }}
{{- end }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "rekindle.name" $ }}-worker-{{ $name }}
  labels:
    {{- include "rekindle.labels" $ | nindent 4 }}
spec:
  {{- if not (or $scaling.prometheus (kindIs "invalid" $worker.replicas)) }}
  replicas: {{ $worker.replicas }}
  {{- end }}
  minReadySeconds: {{ $worker.minReadySeconds }}
  strategy:
    rollingUpdate: {maxUnavailable: 0}
  selector:
    matchLabels:
      {{- include "rekindle.selector" $ | nindent 6 }}
      app.kubernetes.io/component: worker-{{ $name }}
  template:
    metadata:
      annotations: {{ toJson $worker.podAnnotations }}
      labels:
        {{- include "rekindle.labels" $ | nindent 8 }}
        app.kubernetes.io/component: worker-{{ $name }}
    spec:
      {{- include "rekindle.pod" (list $ $worker) | nindent 6 }}
      affinity: {{ toJson $worker.affinity }}
      {{- with $worker.serviceAccountName }}
      serviceAccountName: {{ . }}
      {{- end }}
      terminationGracePeriodSeconds: {{ add $worker.graceSeconds 10 }}
      containers:
        - name: worker
          image: "{{ required (printf "set workers.%s.image.repository" $name) $worker.image.repository }}:{{ $tag }}"
          imagePullPolicy: {{ $worker.image.pullPolicy }}
          securityContext: {{ toJson $worker.securityContext }}
          resources: {{ toJson $worker.resources }}
          command: {{ toJson $worker.command }}
          args:
            - {{ required (printf "set workers.%s.app, such as shop.flows:app" $name) $worker.app | quote }}
            - {{ printf "--version=%s" (include "rekindle.text" ($worker.version | default $tag)) | quote }}
            - --grace={{ $worker.graceSeconds }}s
            {{- range $worker.roles }}
            - {{ printf "--role=%s" . | quote }}
            {{- end }}
          {{- with $worker.healthPort }}
          ports:
            - {name: health, containerPort: {{ . }}}
          # There is no liveness probe, because a step that blocks the interpreter delays the reply.
          readinessProbe:
            httpGet: {path: /readyz, port: health}
            periodSeconds: 3
            timeoutSeconds: 3
          {{- end }}
          env:
            {{- with $worker.healthPort }}
            - {name: REKINDLE_HEALTH, value: "0.0.0.0:{{ . }}"}
            {{- end }}
            {{- with int64 $worker.maxSteps }}
            - {name: REKINDLE_MAX_STEPS, value: "{{ . }}"}
            {{- end }}
            - {name: REKINDLE_ENDPOINTS, value: {{ include "rekindle.endpoints" $ | quote }}}
            - {name: REKINDLE_TLS_CA, value: /etc/rekindle/ca.crt}
            - {name: REKINDLE_TOKEN_FILE, value: /etc/rekindle/token}
            - {name: PYTHONHASHSEED, value: "0"}
            {{- range $worker.env }}
            - {{ toJson . }}
            {{- end }}
          envFrom: {{ toJson $worker.envFrom }}
          volumeMounts:
            - {name: trust, mountPath: /etc/rekindle, readOnly: true}
            - {name: tmp, mountPath: /tmp}
            {{- range $worker.volumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        - name: trust
          projected:
            defaultMode: 0440
            sources:
              # Neither the cluster secret nor a private key.
              - secret:
                  name: {{ $.Values.existingSecret | default (include "rekindle.name" $) }}
                  items: [{key: ca.crt, path: ca.crt}]
              - secret:
                  name: {{ required (printf "set workers.%s.tokenSecret" $name) $worker.tokenSecret }}
                  items: [{key: token, path: token}]
        - {name: tmp, emptyDir: {}}
        {{- range $worker.volumes }}
        - {{ toJson . }}
        {{- end }}
{{- end }}
