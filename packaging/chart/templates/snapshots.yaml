{{- include "etcd.addMissingValues" . -}}
{{- $recovery := .Values.disasterRecovery }}
{{- if $recovery.enabled }}
{{- $isUnverified := and .Values.auth.client.secureTransport (not (include "etcd.serverCa" .)) }}
{{- if and $isUnverified (include "etcd.hasUsers" .) (not $recovery.allowUnverified) }}
{{- fail (print "the backup job would send root's password to members that it cannot verify. Put their CA into "
  "auth.client.existingSecret and name it in auth.client.serverCaFilename, or set disasterRecovery.allowUnverified=true") }}
{{- end }}
{{- $name := include "common.names.fullname" . }}
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- include "etcd.metadata" (list . (printf "%s-snapshotter" $name | trunc 52 | trimSuffix "-")) | nindent 2 }}
spec:
  schedule: {{ $recovery.cronjob.schedule | quote }}
  concurrencyPolicy: Forbid
  successfulJobsHistoryLimit: {{ $recovery.cronjob.historyLimit }}
  jobTemplate:
    spec:
      # A pod that never starts must not block all later backups.
      activeDeadlineSeconds: 43200
      template:
        metadata:
          labels:
            {{- include "etcd.labels" . | nindent 12 }}
            app.kubernetes.io/component: snapshotter
            # The NetworkPolicy can require this label.
            {{ $name }}-client: "true"
            {{- with $recovery.cronjob.podLabels }}
            {{- include "etcd.render" (list . $) | nindent 12 }}
            {{- end }}
          {{- with $recovery.cronjob.podAnnotations }}
          annotations:
            {{- include "etcd.render" (list . $) | nindent 12 }}
          {{- end }}
        spec:
          {{- include "etcd.pullSecrets" . | nindent 10 }}
          restartPolicy: OnFailure
          enableServiceLinks: false
          automountServiceAccountToken: false
          {{- with $recovery.cronjob.serviceAccountName }}
          serviceAccountName: {{ . }}
          {{- end }}
          {{- range $field := list "nodeSelector" "tolerations" }}
          {{- with index $recovery.cronjob $field }}
          {{ $field }}:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          {{- end }}
          {{- if .Values.podSecurityContext.enabled }}
          securityContext:
            {{- include "etcd.security" (list .Values.podSecurityContext .) | nindent 12 }}
          {{- end }}
          containers:
            - name: etcd-snapshotter
              image: {{ include "etcd.image" . }}
              imagePullPolicy: {{ .Values.image.pullPolicy }}
              command: [/opt/bitnami/scripts/etcd/snapshot.sh]
              {{- if .Values.containerSecurityContext.enabled }}
              securityContext:
                {{- include "etcd.security" (list .Values.containerSecurityContext .) | nindent 16 }}
              {{- end }}
              env:
                - name: MY_STS_NAME
                  value: {{ $name | quote }}
                - name: ETCD_CLUSTER_DOMAIN
                  value: {{ printf "%s.%s.svc.%s" (include "etcd.headless" .) .Release.Namespace .Values.clusterDomain | quote }}
                # Tells the job which client port the pods use.
                - name: ETCD_ADVERTISE_CLIENT_URLS
                  value: "{{ .Values.auth.client.secureTransport | ternary "https" "http" }}://{{ include "etcd.headless" . }}:{{ .Values.containerPorts.client }}"
                - name: ETCD_SNAPSHOT_HISTORY_LIMIT
                  value: {{ $recovery.cronjob.snapshotHistoryLimit | quote }}
                - name: ETCD_SNAPSHOTS_DIR
                  value: {{ $recovery.cronjob.snapshotsDir | quote }}
                {{- if include "etcd.hasUsers" . }}
                {{- include "etcd.password" . | nindent 16 }}
                {{- end }}
                {{- $tls := .Values.auth.client }}
                {{- /* A client trusts the CA of the members' certificates, not that of other clients. */}}
                {{- $tls = merge (dict "caFilename" $tls.serverCaFilename) $tls }}
                {{- include "etcd.tls" (list "client" $tls) | nindent 16 }}
              {{- with $recovery.cronjob.resources }}
              resources:
                {{- toYaml . | nindent 16 }}
              {{- end }}
              volumeMounts:
                - name: snapshots
                  mountPath: {{ $recovery.cronjob.snapshotsDir }}
                  {{- with $recovery.pvc.subPath }}
                  subPath: {{ . }}
                  {{- end }}
                {{- if include "etcd.hasCertificates" .Values.auth.client }}
                - name: client-certificates
                  mountPath: /opt/bitnami/etcd/certs/client
                  readOnly: true
                {{- end }}
          volumes:
            - name: snapshots
              persistentVolumeClaim:
                claimName: {{ include "etcd.snapshotClaim" . }}
            {{- if include "etcd.hasCertificates" .Values.auth.client }}
            - name: client-certificates
              secret:
                secretName: {{ include "etcd.render" (list .Values.auth.client.existingSecret .) }}
                defaultMode: 0440
            {{- end }}
{{- if not $recovery.pvc.existingClaim }}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ include "etcd.snapshotClaim" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "etcd.labels" . | nindent 4 }}
    app.kubernetes.io/component: snapshotter
  annotations:
    # Snapshots outlive the release.
    helm.sh/resource-policy: keep
spec:
  accessModes: [ReadWriteMany]
  resources:
    requests:
      storage: {{ $recovery.pvc.size | quote }}
  {{- include "etcd.storageClass" (list $recovery.pvc.storageClassName .) | nindent 2 }}
{{- end }}
{{- end }}
