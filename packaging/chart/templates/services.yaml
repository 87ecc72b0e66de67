{{- include "etcd.addMissingValues" . -}}
{{- $name := include "common.names.fullname" . }}
{{- if .Values.service.enabled }}
apiVersion: v1
kind: Service
metadata:
  {{- include "etcd.metadata" (list . $name .Values.service.annotations) | nindent 2 }}
spec:
  type: {{ .Values.service.type }}
  {{- with .Values.service.clusterIP }}
  clusterIP: {{ . }}
  {{- end }}
  {{- if ne .Values.service.type "ClusterIP" }}
  externalTrafficPolicy: {{ .Values.service.externalTrafficPolicy }}
  {{- end }}
  {{- if eq .Values.service.type "LoadBalancer" }}
  {{- with .Values.service.loadBalancerIP }}
  loadBalancerIP: {{ . }}
  {{- end }}
  {{- with .Values.service.loadBalancerSourceRanges }}
  loadBalancerSourceRanges:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- end }}
  ports:
    {{- range $port, $number := dict "client" (include "etcd.clientPort" .) "peer" (include "etcd.peerPort" .) }}
    - name: {{ $port }}
      port: {{ $number }}
      targetPort: {{ $port }}
      {{- if ne $.Values.service.type "ClusterIP" }}
      {{- with index $.Values.service.nodePorts $port }}
      nodePort: {{ . }}
      {{- end }}
      {{- end }}
    {{- end }}
  selector:
    {{- include "etcd.selector" . | nindent 4 }}
    app.kubernetes.io/component: etcd
---
{{- end }}
apiVersion: v1
kind: Service
metadata:
  {{- include "etcd.metadata" (list . (include "etcd.headless" .) .Values.service.headless.annotations) | nindent 2 }}
spec:
  type: ClusterIP
  clusterIP: None
  # Members find each other before they are ready.
  publishNotReadyAddresses: true
  ports:
    - name: client
      port: {{ .Values.containerPorts.client }}
      targetPort: client
    - name: peer
      port: {{ .Values.containerPorts.peer }}
      targetPort: peer
  selector:
    {{- include "etcd.selector" . | nindent 4 }}
    app.kubernetes.io/component: etcd
