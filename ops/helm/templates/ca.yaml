{{- if not .Values.existingSecret }}
apiVersion: v1
kind: Secret
metadata: {{- include "smartswitch.metadata" (list . "ca") | nindent 2 }}
type: kubernetes.io/tls
{{- /* An upgrade keeps the CA, so that old and new pods trust each other. */}}
{{- with lookup "v1" "Secret" .Release.Namespace (print (include "smartswitch.name" .) "-ca") }}
data: {{ toJson .data }}
{{- else }}
{{- $ca := genCAWithKey "smartswitch" 3650 (genPrivateKey "ecdsa") }}
data:
  tls.crt: {{ b64enc $ca.Cert }}
  tls.key: {{ b64enc $ca.Key }}
{{- end }}
{{- end }}
