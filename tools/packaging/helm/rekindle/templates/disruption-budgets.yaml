{{- range list "node" "agent" }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "rekindle.name" $ }}-{{ . }}
  labels:
    {{- include "rekindle.labels" $ | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "rekindle.selector" $ | nindent 6 }}
      app.kubernetes.io/component: {{ . }}
{{- end }}
