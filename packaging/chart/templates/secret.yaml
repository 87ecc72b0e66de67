{{- include "etcd.addMissingValues" . -}}
{{- $name := include "common.names.fullname" . }}
{{- if and (include "etcd.hasUsers" .) (not .Values.auth.rbac.existingSecret) }}
{{- $known := lookup "v1" "Secret" .Release.Namespace $name }}
{{- $password := .Values.auth.rbac.rootPassword }}
apiVersion: v1
kind: Secret
metadata:
  {{- include "etcd.metadata" (list . $name) | nindent 2 }}
type: Opaque
data:
  {{- if $password }}
  etcd-root-password: {{ $password | toString | b64enc | quote }}
  {{- else if $known }}
  etcd-root-password: {{ index $known.data "etcd-root-password" | quote }}
  {{- else }}
  etcd-root-password: {{ randAlphaNum 20 | b64enc | quote }}
  {{- end }}
{{- end }}
