{{- include "etcd.addMissingValues" . -}}
{{- $name := include "common.names.fullname" . }}
{{- $headless := include "etcd.headless" . }}
{{- $domain := printf "%s.%s.svc.%s" $headless .Release.Namespace .Values.clusterDomain }}
{{- $client := .Values.auth.client.secureTransport | ternary "https" "http" }}
{{- $peer := .Values.auth.peer.secureTransport | ternary "https" "http" }}
{{- $ports := .Values.containerPorts }}
{{- $hasKey := and (eq .Values.auth.token.type "jwt") .Values.auth.token.privateKey.existingSecret }}
{{- $archive := include "etcd.hasArchive" . | empty | ternary dict .Values.archive }}
{{- $hasOwnCommand := or .Values.command .Values.args }}
{{- include "etcd.checkValues" . }}
{{- include "etcd.checkPeerChange" . }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- $votes := empty (int .Values.readReplicaCount) | ternary dict (dict "quorate/voters" (int .Values.replicaCount | toString)) }}
  {{- include "etcd.metadata" (list . $name $votes) | nindent 2 }}
spec:
  replicas: {{ include "etcd.pods" . }}
  selector:
    matchLabels:
      {{- include "etcd.selector" . | nindent 6 }}
      app.kubernetes.io/component: etcd
  serviceName: {{ $headless }}
  podManagementPolicy: {{ .Values.podManagementPolicy }}
  updateStrategy:
    {{- include "etcd.render" (list .Values.updateStrategy .) | nindent 4 }}
  template:
    metadata:
      labels:
        {{- include "etcd.labels" . | nindent 8 }}
        app.kubernetes.io/component: etcd
        {{- with .Values.podLabels }}
        {{- include "etcd.render" (list . $) | nindent 8 }}
        {{- end }}
      {{- $annotations := dict }}
      {{- with .Values.podAnnotations }}
      {{- $annotations = merge $annotations (include "etcd.render" (list . $) | fromYaml) }}
      {{- end }}
      {{- if .Values.metrics.enabled }}
      {{- $annotations = merge $annotations (include "etcd.render" (list .Values.metrics.podAnnotations .) | fromYaml) }}
      {{- end }}
      {{- if .Values.configuration }}
      {{- $annotations = merge $annotations (dict "checksum/configuration" (toString .Values.configuration | sha256sum)) }}
      {{- end }}
      {{- with $annotations }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      {{- include "etcd.pullSecrets" . | nindent 6 }}
      serviceAccountName: {{ include "etcd.serviceAccount" . }}
      automountServiceAccountToken: {{ or .Values.automountServiceAccountToken (include "etcd.followsSize" . | empty | not) }}
      # A Service named etcd would inject ETCD_* variables, which would be read as settings.
      enableServiceLinks: false
      {{- with include "etcd.affinity" . | trim }}
      affinity:
        {{- . | nindent 8 }}
      {{- end }}
      {{- range $field := list "hostAliases" "nodeSelector" "tolerations" "topologySpreadConstraints" }}
      {{- with index $.Values $field }}
      {{ $field }}:
        {{- include "etcd.render" (list . $) | nindent 8 }}
      {{- end }}
      {{- end }}
      {{- range $field := list "priorityClassName" "schedulerName" "runtimeClassName" "terminationGracePeriodSeconds" }}
      {{- with index $.Values $field }}
      {{ $field }}: {{ . }}
      {{- end }}
      {{- end }}
      {{- if .Values.podSecurityContext.enabled }}
      securityContext:
        {{- include "etcd.security" (list .Values.podSecurityContext .) | nindent 8 }}
      {{- end }}
      {{- if or $hasOwnCommand .Values.initContainers }}
      initContainers:
        {{- if $hasOwnCommand }}
        # A custom command might also run in an etcd image. This one can't.
        - name: require-quorate-image
          {{- include "etcd.container" . | nindent 10 }}
          command: [/usr/local/bin/quorate, version]
        {{- end }}
        {{- with .Values.initContainers }}
        {{- include "etcd.render" (list . $) | nindent 8 }}
        {{- end }}
      {{- end }}
      containers:
        - name: etcd
          {{- include "etcd.container" . | nindent 10 }}
          {{- if not $hasOwnCommand }}
          # Only Quorate's image has this path. With these settings, etcd would start a separate cluster in each pod.
          command: [/usr/local/bin/quorate, serve]
          {{- end }}
          {{- range $field := list "command" "args" }}
          {{- with index $.Values $field }}
          {{ $field }}:
            {{- include "etcd.render" (list . $) | nindent 12 }}
          {{- end }}
          {{- end }}
          {{- with include "etcd.lifecycle" . }}
          lifecycle:
            {{- . | nindent 12 }}
          {{- end }}
          # The variables of Bitnami's image: src/commands/bitnami/ in the source reads them.
          env:
            - name: MY_POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: MY_STS_NAME
              value: {{ $name | quote }}
            - name: ETCD_CLUSTER_DOMAIN
              value: {{ $domain | quote }}
            - name: ETCD_NAME
              value: "$(MY_POD_NAME)"
            - name: ETCD_LOG_LEVEL
              value: {{ .Values.image.debug | ternary "debug" .Values.logLevel | quote }}
            - name: ETCD_LISTEN_CLIENT_URLS
              value: "{{ $client }}://0.0.0.0:{{ $ports.client }}"
            - name: ETCD_ADVERTISE_CLIENT_URLS
              value: "{{ $client }}://$(MY_POD_NAME).{{ $domain }}:{{ $ports.client }}
                {{- if .Values.service.enabled }},{{ $client }}://{{ $name }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}:
                {{- include "etcd.clientPort" . }}{{ end }}"
            - name: ETCD_LISTEN_PEER_URLS
              value: "{{ $peer }}://0.0.0.0:{{ $ports.peer }}"
            - name: ETCD_INITIAL_ADVERTISE_PEER_URLS
              value: "{{ $peer }}://$(MY_POD_NAME).{{ $domain }}:{{ $ports.peer }}"
            - name: ETCD_LISTEN_METRICS_URLS
              value: "http://0.0.0.0:{{ $ports.metrics }}"
            - name: ETCD_INITIAL_CLUSTER_TOKEN
              value: {{ .Values.initialClusterToken | quote }}
            {{- if include "etcd.followsSize" . }}
            # Nothing here may depend on replicaCount: all pods would restart when it changes.
            - name: QUORATE_STATEFULSET
              value: {{ $name | quote }}
            - name: QUORATE_ALLOW_JOIN
              value: "true"
            {{- else }}
            {{- $members := list }}
            {{- range $number := until (int .Values.replicaCount) }}
            {{- $member := printf "%s-%d" $name $number }}
            {{- $members = append $members (printf "%s=%s://%s.%s:%v" $member $peer $member $domain $ports.peer) }}
            {{- end }}
            - name: ETCD_INITIAL_CLUSTER
              value: {{ join "," $members | quote }}
            {{- end }}
            {{- if include "etcd.hasUsers" . }}
            {{- include "etcd.password" . | nindent 12 }}
            {{- else }}
            - name: ALLOW_NONE_AUTHENTICATION
              value: {{ .Values.auth.rbac.allowNoneAuthentication | ternary "yes" "no" | quote }}
            {{- end }}
            {{- if $hasKey }}
            {{- $token := .Values.auth.token }}
            - name: ETCD_AUTH_TOKEN
              value: {{ printf "jwt,priv-key=/opt/bitnami/etcd/certs/token/%v,sign-method=%v,ttl=%v" $token.privateKey.filename $token.signMethod $token.ttl | quote }}
            {{- end }}
            {{- include "etcd.tls" (list "client" .Values.auth.client) | nindent 12 }}
            {{- include "etcd.tls" (list "peer" .Values.auth.peer) | nindent 12 }}
            {{- with .Values.autoCompactionMode }}
            - name: ETCD_AUTO_COMPACTION_MODE
              value: {{ . | quote }}
            {{- end }}
            {{- with include "etcd.compactionRetention" . }}
            - name: ETCD_AUTO_COMPACTION_RETENTION
              value: {{ . | quote }}
            {{- end }}
            {{- if .Values.auditLog }}
            - name: QUORATE_AUDIT_LOG
              value: stderr
            {{- end }}
            {{- if .Values.archive.url }}
            {{- include "etcd.archiveAccess" . | nindent 12 }}
            - name: QUORATE_ARCHIVE_INTERVAL
              value: {{ .Values.archive.interval | quote }}
            - name: QUORATE_ARCHIVE_KEEP
              value: {{ .Values.archive.keep | quote }}
            {{- end }}
            {{- if $archive.autoRestore }}
            - name: QUORATE_ARCHIVE_AUTO_RESTORE
              value: "true"
            {{- end }}
            {{- if $archive.startEmpty }}
            - name: QUORATE_ARCHIVE_START_EMPTY
              value: "true"
            {{- end }}
            {{- if .Values.takeOverEtcd }}
            - name: QUORATE_TAKE_OVER_ETCD
              value: "true"
            {{- end }}
            {{- if .Values.startFromSnapshot.enabled }}
            - name: ETCD_START_FROM_SNAPSHOT
              value: "yes"
            - name: ETCD_INIT_SNAPSHOT_FILENAME
              value: {{ .Values.startFromSnapshot.snapshotFilename | quote }}
            {{- end }}
            {{- with .Values.extraEnvVars }}
            {{- include "etcd.render" (list . $) | nindent 12 }}
            {{- end }}
          {{- if or .Values.extraEnvVarsCM .Values.extraEnvVarsSecret $archive.existingSecret }}
          envFrom:
            {{- with .Values.extraEnvVarsCM }}
            - configMapRef:
                name: {{ include "etcd.render" (list . $) }}
            {{- end }}
            {{- range list .Values.extraEnvVarsSecret $archive.existingSecret | compact }}
            - secretRef:
                name: {{ include "etcd.render" (list . $) }}
            {{- end }}
          {{- end }}
          ports:
            - name: client
              containerPort: {{ $ports.client }}
            - name: peer
              containerPort: {{ $ports.peer }}
            - name: metrics
              containerPort: {{ $ports.metrics }}
          {{- range $field, $path := dict "livenessProbe" "/livez" "readinessProbe" "/readyz" "startupProbe" "/livez" }}
          {{- $custom := index $.Values (printf "custom%s" (title $field)) }}
          {{- $probe := index $.Values $field }}
          {{- if $custom }}
          {{ $field }}:
            {{- include "etcd.render" (list $custom $) | nindent 12 }}
          {{- else if $probe.enabled }}
          {{ $field }}:
            httpGet:
              path: {{ $path }}
              port: metrics
            {{- omit $probe "enabled" | toYaml | nindent 12 }}
          {{- end }}
          {{- end }}
          volumeMounts:
            - name: data
              mountPath: /bitnami/etcd
            - name: scratch
              mountPath: /tmp
            {{- if include "etcd.hasConfiguration" . }}
            - name: configuration
              mountPath: /opt/bitnami/etcd/conf
              readOnly: true
            {{- end }}
            {{- if $hasKey }}
            - name: token
              mountPath: /opt/bitnami/etcd/certs/token
              readOnly: true
            {{- end }}
            {{- range $side := list "client" "peer" }}
            {{- if include "etcd.hasCertificates" (index $.Values.auth $side) }}
            - name: {{ $side }}-certificates
              mountPath: /opt/bitnami/etcd/certs/{{ $side }}
              readOnly: true
            {{- end }}
            {{- end }}
            {{- if .Values.startFromSnapshot.enabled }}
            - name: init-snapshot
              mountPath: /init-snapshot
              readOnly: true
            {{- end }}
            {{- if include "etcd.hasArchiveKey" . }}
            {{- include "etcd.archiveKeyMount" . | nindent 12 }}
            {{- end }}
            {{- range list .Values.extraVolumeMounts $archive.extraVolumeMounts | compact }}
            {{- include "etcd.render" (list . $) | nindent 12 }}
            {{- end }}
        {{- with .Values.sidecars }}
        {{- include "etcd.render" (list . $) | nindent 8 }}
        {{- end }}
      volumes:
        - name: scratch
          emptyDir: {}
        {{- if not .Values.persistence.enabled }}
        - name: data
          emptyDir: {}
        {{- end }}
        {{- if include "etcd.hasConfiguration" . }}
        - name: configuration
          configMap:
            name: {{ include "etcd.render" (list (default (printf "%s-configuration" $name) .Values.existingConfigmap) .) }}
        {{- end }}
        {{- if $hasKey }}
        - name: token
          secret:
            secretName: {{ include "etcd.render" (list .Values.auth.token.privateKey.existingSecret .) }}
            defaultMode: 0440
        {{- end }}
        {{- range $side := list "client" "peer" }}
        {{- $tls := index $.Values.auth $side }}
        {{- if include "etcd.hasCertificates" $tls }}
        - name: {{ $side }}-certificates
          secret:
            secretName: {{ include "etcd.render" (list (required (printf "auth.%s.existingSecret is required: set it to the secret that holds the certificates" $side) $tls.existingSecret) $) }}
            defaultMode: 0440
        {{- end }}
        {{- end }}
        {{- if .Values.startFromSnapshot.enabled }}
        - name: init-snapshot
          persistentVolumeClaim:
            claimName: {{ default (include "etcd.snapshotClaim" .) .Values.startFromSnapshot.existingClaim }}
        {{- end }}
        {{- if include "etcd.hasArchiveKey" . }}
        {{- include "etcd.archiveKeyVolume" . | nindent 8 }}
        {{- end }}
        {{- range list .Values.extraVolumes $archive.extraVolumes | compact }}
        {{- include "etcd.render" (list . $) | nindent 8 }}
        {{- end }}
  {{- if .Values.persistence.enabled }}
  {{- if .Values.persistentVolumeClaimRetentionPolicy.enabled }}
  persistentVolumeClaimRetentionPolicy:
    {{- omit .Values.persistentVolumeClaimRetentionPolicy "enabled" | toYaml | nindent 4 }}
  {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
        {{- range $field := list "annotations" "labels" }}
        {{- with index $.Values.persistence $field }}
        {{ $field }}:
          {{- include "etcd.render" (list . $) | nindent 10 }}
        {{- end }}
        {{- end }}
      spec:
        accessModes:
          {{- default .Values.persistence.accessModes (empty .Values.persistence.accessMode | ternary list (list .Values.persistence.accessMode)) | toYaml | nindent 10 }}
        resources:
          requests:
            storage: {{ .Values.persistence.size | quote }}
        {{- with .Values.persistence.selector }}
        selector:
          {{- include "etcd.render" (list . $) | nindent 10 }}
        {{- end }}
        {{- include "etcd.storageClass" (list .Values.persistence.storageClass .) | nindent 8 }}
    {{- with .Values.extraVolumeClaimTemplates }}
    {{- include "etcd.render" (list . $) | nindent 4 }}
    {{- end }}
  {{- end }}
