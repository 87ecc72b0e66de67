{{- include "etcd.addMissingValues" . -}}
{{- $name := include "common.names.fullname" . }}
{{- if and .Values.pdb.create (gt (int .Values.replicaCount) 1) }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "etcd.metadata" (list . $name) | nindent 2 }}
spec:
  {{- if .Values.pdb.maxUnavailable }}
  maxUnavailable: {{ .Values.pdb.maxUnavailable }}
  {{- else if and (int .Values.readReplicaCount) (eq (toString .Values.pdb.minAvailable) "51%") }}
  # Any pod can be a voter.
  maxUnavailable: {{ div (sub .Values.replicaCount 1) 2 }}
  {{- else }}
  minAvailable: {{ .Values.pdb.minAvailable }}
  {{- end }}
  selector:
    matchLabels:
      {{- include "etcd.selector" . | nindent 6 }}
      app.kubernetes.io/component: etcd
---
{{- end }}
{{- if .Values.serviceAccount.create }}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "etcd.metadata" (list . (include "etcd.serviceAccount" .) .Values.serviceAccount.annotations) | nindent 2 }}
automountServiceAccountToken: {{ .Values.serviceAccount.automountServiceAccountToken }}
---
{{- end }}
{{- if include "etcd.followsSize" . }}
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "etcd.metadata" (list . $name) | nindent 2 }}
rules:
  # Only used to read the replica count.
  - apiGroups: [apps]
    resources: [statefulsets]
    resourceNames: [{{ $name }}]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "etcd.metadata" (list . $name) | nindent 2 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ $name }}
subjects:
  - kind: ServiceAccount
    name: {{ include "etcd.serviceAccount" . }}
    namespace: {{ .Release.Namespace | quote }}
---
{{- end }}
{{- with .Values.networkPolicy }}
{{- if .enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "etcd.metadata" (list $ $name) | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "etcd.selector" $ | nindent 6 }}
      app.kubernetes.io/component: etcd
  policyTypes: [Ingress, Egress]
  egress:
    {{- if .allowExternalEgress }}
    - {}
    {{- else }}
    # DNS. A policy sees the port behind a service, which is 5353 on OpenShift.
    - ports:
        {{- range list 53 5353 }}
        - port: {{ . }}
          protocol: UDP
        - port: {{ . }}
          protocol: TCP
        {{- end }}
    - ports:
        - port: {{ $.Values.containerPorts.client }}
        - port: {{ $.Values.containerPorts.peer }}
      to:
        - podSelector:
            matchLabels:
              {{- include "etcd.selector" $ | nindent 14 }}
    {{- if include "etcd.followsSize" $ }}
    # The Kubernetes API. minikube uses 8443 and MicroK8s 16443.
    - ports:
        - port: 443
        - port: 6443
        - port: 8443
        - port: 16443
    {{- end }}
    {{- if and (include "etcd.hasArchive" $) (not (hasPrefix "file:" $.Values.archive.url)) }}
    # The bucket, and the cloud's token service.
    - ports:
        - port: 443
    {{- if $.Values.archive.machineRole }}
    # The instance metadata service.
    - ports:
        - port: 80
      to:
        - ipBlock:
            cidr: 169.254.169.254/32
    {{- end }}
    {{- end }}
    {{- with .extraEgress }}
    {{- include "etcd.render" (list . $) | nindent 4 }}
    {{- end }}
    {{- end }}
  ingress:
    # Members only: without peer certificates, a caller on this port can act as any user.
    - ports:
        - port: {{ $.Values.containerPorts.peer }}
      from:
        - podSelector:
            matchLabels:
              {{- include "etcd.selector" $ | nindent 14 }}
              app.kubernetes.io/component: etcd
    - ports:
        - port: {{ $.Values.containerPorts.client }}
      {{- if not .allowExternal }}
      from:
        - podSelector:
            matchLabels:
              {{ $name }}-client: "true"
        - podSelector:
            matchLabels:
              {{- include "etcd.selector" $ | nindent 14 }}
        {{- if .ingressNSMatchLabels }}
        - namespaceSelector:
            matchLabels:
              {{- toYaml .ingressNSMatchLabels | nindent 14 }}
          {{- with .ingressNSPodMatchLabels }}
          podSelector:
            matchLabels:
              {{- toYaml . | nindent 14 }}
          {{- end }}
        {{- end }}
      {{- end }}
    - ports:
        - port: {{ $.Values.containerPorts.metrics }}
    {{- with .extraIngress }}
    {{- include "etcd.render" (list . $) | nindent 4 }}
    {{- end }}
{{- end }}
{{- end }}
