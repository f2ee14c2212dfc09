{{/* Leaves room for the suffixes of pods and of their revision labels. */}}
{{- define "rekindle.name" -}}
{{ ternary .Release.Name (printf "%s-rekindle" .Release.Name) (contains "rekindle" .Release.Name) | trunc 45 | trimSuffix "-" }}
{{- end }}

{{- define "rekindle.selector" -}}
app.kubernetes.io/name: rekindle
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "rekindle.labels" -}}
{{ include "rekindle.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{/* The DNS domain of a component's pods. Takes the root and the component. */}}
{{- define "rekindle.domain" -}}
{{ include "rekindle.name" (first .) }}-{{ last . }}.{{ (first .).Release.Namespace }}.svc
{{- end }}

{{/* ID=HOST:PORT of each node. */}}
{{- define "rekindle.peers" -}}
{{- range until (int .Values.nodes.replicas) -}}
{{ if . }},{{ end }}{{ add1 . }}={{ include "rekindle.name" $ }}-node-{{ . }}.{{ include "rekindle.domain" (list $ "node") }}:7101
{{- end -}}
{{- end }}

{{- define "rekindle.endpoints" -}}
{{ regexReplaceAll "[0-9]+=" (include "rekindle.peers" .) "" }}
{{- end }}

{{/* A string or a whole number. Helm reads numbers as floats, and would print a large one with an exponent. */}}
{{- define "rekindle.text" -}}
{{ if kindIs "string" . }}{{ . }}{{ else }}{{ int64 . }}{{ end }}
{{- end }}

{{/* What pods of all components share. Takes the root and the component's values. */}}
{{- define "rekindle.pod" -}}
{{- $root := first . -}}
automountServiceAccountToken: false
# A service named `rekindle` would otherwise set REKINDLE_* variables.
enableServiceLinks: false
securityContext: {{ toJson ((last .).podSecurityContext | default $root.Values.podSecurityContext) }}
imagePullSecrets: {{ toJson $root.Values.imagePullSecrets }}
nodeSelector: {{ toJson (last .).nodeSelector }}
tolerations: {{ toJson (last .).tolerations }}
{{- end }}

{{/* The same for their containers. It ends inside `env`. */}}
{{- define "rekindle.container" -}}
{{- $root := first . -}}
{{- $image := merge (dict) ((last .).image | default dict) $root.Values.image -}}
image: "{{ required "set image.repository to where you pushed the image of `make dist`" $image.repository }}:{{ include "rekindle.text" ($image.tag | default $root.Chart.AppVersion) }}"
imagePullPolicy: {{ $image.pullPolicy }}
securityContext: {{ toJson $root.Values.securityContext }}
resources: {{ toJson (last .).resources }}
startupProbe:
  httpGet: {path: /livez, port: metrics}
  periodSeconds: 2
  failureThreshold: 300
livenessProbe:
  httpGet: {path: /livez, port: metrics}
  timeoutSeconds: 5
  failureThreshold: 6
readinessProbe:
  httpGet: {path: /readyz, port: metrics}
  periodSeconds: 3
  timeoutSeconds: 3
env:
  - name: POD_NAME
    valueFrom: {fieldRef: {fieldPath: metadata.name}}
  - {name: REKINDLE_ENDPOINTS, value: {{ include "rekindle.endpoints" $root | quote }}}
  - {name: REKINDLE_SECRET_FILE, value: /etc/rekindle/secret}
  - {name: REKINDLE_TLS_CA, value: /etc/rekindle/ca.crt}
  - {name: REKINDLE_TLS_CERT, value: /etc/rekindle/tls.crt}
  - {name: REKINDLE_TLS_KEY, value: /etc/rekindle/tls.key}
  {{- if $root.Values.encryptionKeySecret }}
  - {name: REKINDLE_KEY_FILE, value: /etc/rekindle-key/key}
  {{- end }}
{{- end }}

{{- define "rekindle.volumes" -}}
- name: trust
  secret:
    secretName: {{ .Values.existingSecret | default (include "rekindle.name" .) }}
    defaultMode: 0440
- {name: tmp, emptyDir: {}}
{{- with .Values.encryptionKeySecret }}
- {name: encryption-key, secret: {secretName: {{ quote . }}, defaultMode: 0440}}
{{- end }}
{{- end }}

{{- define "rekindle.mounts" -}}
- {name: data, mountPath: /data}
- {name: trust, mountPath: /etc/rekindle, readOnly: true}
- {name: tmp, mountPath: /tmp}
{{- if .Values.encryptionKeySecret }}
- {name: encryption-key, mountPath: /etc/rekindle-key, readOnly: true}
{{- end }}
{{- end }}

{{/* Takes a component's `storage`. */}}
{{- define "rekindle.claim" -}}
volumeClaimTemplates:
  - metadata: {name: data}
    spec:
      accessModes: [ReadWriteOnce]
      resources: {requests: {storage: {{ .size }}}}
      {{- with .storageClassName }}
      storageClassName: {{ . }}
      {{- end }}
{{- end }}
