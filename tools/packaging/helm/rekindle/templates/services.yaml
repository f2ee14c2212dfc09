# For clients.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "rekindle.name" . }}
  labels:
    {{- include "rekindle.labels" . | nindent 4 }}
spec:
  selector:
    {{- include "rekindle.selector" . | nindent 4 }}
    app.kubernetes.io/component: node
  ports:
    # A service mesh would take a port named `grpc` for clear text. The number also reaches pods of earlier charts.
    - {name: tls, appProtocol: tls, port: 7101, targetPort: 7101}
    - {name: web, port: 7180, targetPort: web}
{{- range list "node" "agent" }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "rekindle.name" $ }}-{{ . }}
  labels:
    {{- include "rekindle.labels" $ | nindent 4 }}
    app.kubernetes.io/component: {{ . }}
spec:
  clusterIP: None
  # Pods become ready by reaching each other.
  publishNotReadyAddresses: true
  selector:
    {{- include "rekindle.selector" $ | nindent 4 }}
    app.kubernetes.io/component: {{ . }}
  ports:
    - {name: metrics, port: 9101, targetPort: metrics}
{{- end }}
