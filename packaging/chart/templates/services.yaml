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
    # Not the peer port, which gives full control. Members reach each other through the headless Service.
    - name: client
      port: {{ include "etcd.clientPort" . }}
      targetPort: client
      {{- if and (ne .Values.service.type "ClusterIP") .Values.service.nodePorts.client }}
      nodePort: {{ .Values.service.nodePorts.client }}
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
