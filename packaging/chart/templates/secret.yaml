{{- include "etcd.addMissingValues" . -}}
{{- $name := include "common.names.fullname" . }}
{{- if and (include "etcd.hasUsers" .) (not .Values.auth.rbac.existingSecret) }}
{{- $known := include "etcd.knownPassword" . }}
{{- $password := include "etcd.givenPassword" . }}
{{- /* The volumes outlive the release, and their data only accepts this password. */}}
apiVersion: v1
kind: Secret
metadata:
  {{- include "etcd.metadata" (list . $name (dict "helm.sh/resource-policy" "keep")) | nindent 2 }}
type: Opaque
data:
  {{- if $password }}
  etcd-root-password: {{ $password | quote }}
  {{- else if $known }}
  etcd-root-password: {{ $known | quote }}
  {{- else }}
  etcd-root-password: {{ randAlphaNum 20 | b64enc | quote }}
  {{- end }}
{{- end }}
