{{- $name := printf "%s-agent" (include "rekindle.name" .) }}
{{- $agents := .Values.agents }}
# A StatefulSet, because agents reach each other by the DNS names in their certificate.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels:
    {{- include "rekindle.labels" . | nindent 4 }}
spec:
  serviceName: {{ $name }}
  {{- if not (kindIs "invalid" $agents.replicas) }}
  replicas: {{ $agents.replicas }}
  {{- end }}
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "rekindle.selector" . | nindent 6 }}
      app.kubernetes.io/component: agent
  template:
    metadata:
      annotations: {{ toJson $agents.podAnnotations }}
      labels:
        {{- include "rekindle.labels" . | nindent 8 }}
        app.kubernetes.io/component: agent
    spec:
      {{- include "rekindle.pod" (list . $agents) | nindent 6 }}
      affinity: {{ toJson $agents.affinity }}
      {{- with $agents.serviceAccountName }}
      serviceAccountName: {{ . }}
      {{- end }}
      terminationGracePeriodSeconds: {{ add $agents.drainSeconds 15 }}
      containers:
        - name: agent
          {{- include "rekindle.container" (list . $agents) | nindent 10 }}
            - {name: HOME, value: /tmp}
            {{- range $agents.env }}
            - {{ toJson . }}
            {{- end }}
          envFrom: {{ toJson $agents.envFrom }}
          command: [rekindle, agent, start]
          args:
            - --name=$(POD_NAME)
            - --listen=0.0.0.0:7201
            - --advertise=$(POD_NAME).{{ include "rekindle.domain" (list . "agent") }}:7201
            - --metrics=0.0.0.0:9101
            - --data-dir=/data/agent
            - --drain={{ $agents.drainSeconds }}s
            - --log={{ .Values.log }}
            {{- if $agents.blobs.url }}
            - {{ printf "--blobs=%s" $agents.blobs.url | quote }}
            {{- else if $agents.blobs.existingClaim }}
            - --blobs=file:///blobs/rekindle
            {{- end }}
            {{- range $agents.extraArgs }}
            - {{ quote . }}
            {{- end }}
          ports:
            - {name: tls, containerPort: 7201}
            - {name: metrics, containerPort: 9101}
          volumeMounts:
            {{- include "rekindle.mounts" . | nindent 12 }}
            {{- if $agents.blobs.existingClaim }}
            - {name: blobs, mountPath: /blobs}
            {{- end }}
            {{- range $agents.volumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        {{- include "rekindle.volumes" . | nindent 8 }}
        {{- if not $agents.storage.persistent }}
        - {name: data, emptyDir: {sizeLimit: {{ $agents.storage.size }}}}
        {{- end }}
        {{- with $agents.blobs.existingClaim }}
        - {name: blobs, persistentVolumeClaim: {claimName: {{ . }}}}
        {{- end }}
        {{- range $agents.volumes }}
        - {{ toJson . }}
        {{- end }}
  {{- if $agents.storage.persistent }}
  {{- include "rekindle.claim" $agents.storage | nindent 2 }}
  {{- end }}
