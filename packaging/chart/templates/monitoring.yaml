{{- include "etcd.addMissingValues" . -}}
{{- $name := include "common.names.fullname" . }}
{{- with .Values.metrics }}
{{- if and .enabled .podMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name }}
  namespace: {{ default $.Release.Namespace .podMonitor.namespace | quote }}
  labels:
    {{- include "etcd.labels" $ | nindent 4 }}
    {{- with .podMonitor.additionalLabels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  podMetricsEndpoints:
    - port: metrics
      path: /metrics
      interval: {{ .podMonitor.interval }}
      {{- with .podMonitor.scrapeTimeout }}
      scrapeTimeout: {{ . }}
      {{- end }}
      {{- with .podMonitor.relabelings }}
      relabelings:
        {{- toYaml . | nindent 8 }}
      {{- end }}
  namespaceSelector:
    matchNames: [{{ $.Release.Namespace | quote }}]
  selector:
    matchLabels:
      {{- include "etcd.selector" $ | nindent 6 }}
      app.kubernetes.io/component: etcd
---
{{- end }}
{{- if and .enabled .prometheusRule.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  namespace: {{ default $.Release.Namespace .prometheusRule.namespace | quote }}
  labels:
    {{- include "etcd.labels" $ | nindent 4 }}
    {{- with .prometheusRule.additionalLabels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  groups:
    - name: {{ $name }}
      rules:
        {{- include "etcd.alerts" (list "quorate" $) | nindent 8 }}
    {{- if include "etcd.hasArchive" $ }}
    - name: {{ $name }}-archive
      rules:
        {{- include "etcd.alerts" (list "quorate-archive" $) | nindent 8 }}
    {{- end }}
    {{- with .prometheusRule.rules }}
    - name: {{ $name }}-more
      rules:
        {{- include "etcd.render" (list . $) | nindent 8 }}
    {{- end }}
{{- end }}
{{- end }}
