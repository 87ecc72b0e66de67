{{- include "etcd.addMissingValues" . -}}
{{- range .Values.extraDeploy }}
---
{{ include "etcd.render" (list . $) }}
{{- end }}
