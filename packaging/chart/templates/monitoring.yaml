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
        - alert: QuorateMembersDown
          expr: count(up{namespace="{{ $.Release.Namespace }}",pod=~"{{ $name }}-[0-9]+"} == 0) > 0
          for: 5m
          labels: {severity: warning}
          annotations: {summary: "A member of {{ $name }} is not responding."}
        - alert: QuorateNoLeader
          expr: etcd_server_has_leader{namespace="{{ $.Release.Namespace }}",pod=~"{{ $name }}-[0-9]+"} == 0
          for: 1m
          labels: {severity: critical}
          annotations: {summary: "A member of {{ $name }} has no leader and cannot accept writes. Check that a majority of members is up and reachable."}
        - alert: QuorateQuotaNearlyFull
          expr: >-
            etcd_mvcc_db_total_size_in_bytes{namespace="{{ $.Release.Namespace }}",pod=~"{{ $name }}-[0-9]+"}
            / etcd_server_quota_backend_bytes > 0.9
          for: 10m
          labels: {severity: warning}
          annotations: {summary: "{{ $name }} has used 90% of its storage quota. At 100% it rejects writes."}
        {{- /* The archive has its own alerts. */}}
        {{- $findings := printf `max by (namespace, kind) (quorate_finding{namespace="%s",pod=~"%s-[0-9]+",kind!~"archive-.*"})` $.Release.Namespace $name }}
        {{- $advice := "{{ $labels.kind }}. Run quorate doctor in one of its pods." }}
        - alert: QuorateUnavailable
          expr: {{ $findings }} == 3
          for: 1m
          labels: {severity: critical}
          annotations: {summary: "A member of {{ $name }} reports that writes fail: {{ $advice }}"}
        - alert: QuorateDegraded
          expr: {{ $findings }} == 2
          for: 5m
          labels: {severity: warning}
          annotations: {summary: "{{ $name }} has lost redundancy: {{ $advice }}"}
        - alert: QuorateNeedsAttention
          expr: {{ $findings }} == 1
          for: 15m
          labels: {severity: warning}
          annotations: {summary: "{{ $name }} needs attention: {{ $advice }}"}
    {{- if include "etcd.hasArchive" $ }}
    - name: {{ $name }}-archive
      rules:
        {{- include "etcd.archiveRules" $ | nindent 8 }}
    {{- end }}
    {{- with .prometheusRule.rules }}
    - name: {{ $name }}-more
      rules:
        {{- include "etcd.render" (list . $) | nindent 8 }}
    {{- end }}
{{- end }}
{{- end }}
