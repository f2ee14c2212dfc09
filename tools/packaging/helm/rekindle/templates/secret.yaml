{{- if not .Values.existingSecret }}
{{- $name := include "rekindle.name" . }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels:
    {{- include "rekindle.labels" . | nindent 4 }}
  annotations:
    # The nodes' volumes outlive the release too.
    helm.sh/resource-policy: keep
{{- with lookup "v1" "Secret" .Release.Namespace $name }}
data: {{ toJson .data }}
{{- else }}
{{- $pods := list (printf "*.%s" (include "rekindle.domain" (list . "node"))) (printf "*.%s" (include "rekindle.domain" (list . "agent"))) }}
{{- $service := list $name (printf "%s.%s" $name .Release.Namespace) (printf "%s.%s.svc" $name .Release.Namespace) "localhost" }}
{{- $ca := genCA (printf "%s CA" $name) 3650 }}
{{- $certificate := genSignedCert $name (list "127.0.0.1") (concat $pods $service .Values.extraHosts) 3650 $ca }}
data:
  secret: {{ randBytes 32 | sha256sum | b64enc }}
  ca.crt: {{ b64enc $ca.Cert }}
  tls.crt: {{ b64enc $certificate.Cert }}
  tls.key: {{ b64enc $certificate.Key }}
{{- end }}
{{- end }}
