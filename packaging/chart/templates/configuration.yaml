{{- include "etcd.addMissingValues" . -}}
{{- if and .Values.configuration (not .Values.existingConfigmap) }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "etcd.metadata" (list . (printf "%s-configuration" (include "common.names.fullname" .))) | nindent 2 }}
data:
  etcd.conf.yml: |-
    {{- include "etcd.render" (list .Values.configuration .) | nindent 4 }}
{{- end }}
