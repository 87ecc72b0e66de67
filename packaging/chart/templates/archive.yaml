{{- include "etcd.addMissingValues" . -}}
{{- $proof := .Values.archive.proof }}
{{- if and (include "etcd.hasArchive" .) $proof.enabled }}
{{- $name := include "common.names.fullname" . }}
{{- $tls := .Values.auth.client }}
{{- $hasCertificates := and $proof.compare (include "etcd.hasCertificates" $tls) }}
{{- $folder := "/opt/bitnami/etcd/certs/client" }}
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- include "etcd.metadata" (list . (printf "%s-archive-proof" ($name | trunc 38 | trimSuffix "-"))) | nindent 2 }}
spec:
  schedule: {{ $proof.schedule | quote }}
  concurrencyPolicy: Forbid
  successfulJobsHistoryLimit: 1
  failedJobsHistoryLimit: 1
  jobTemplate:
    spec:
      backoffLimit: 1
      # A pod that never starts must not block the next night's proof.
      activeDeadlineSeconds: 43200
      # Long enough to read the log. A finished pod keeps its volume, and the outcome is in the bucket too.
      ttlSecondsAfterFinished: 43200
      template:
        metadata:
          labels:
            {{- include "etcd.labels" . | nindent 12 }}
            app.kubernetes.io/component: archive-proof
            # The NetworkPolicy can require this label.
            {{ $name }}-client: "true"
            {{- with $proof.podLabels }}
            {{- include "etcd.render" (list . $) | nindent 12 }}
            {{- end }}
          {{- with $proof.podAnnotations }}
          annotations:
            {{- include "etcd.render" (list . $) | nindent 12 }}
          {{- end }}
        spec:
          {{- include "etcd.pullSecrets" . | nindent 10 }}
          restartPolicy: Never
          enableServiceLinks: false
          # The members' account, because it has their cloud role. Clouds mount a token of their own for that.
          serviceAccountName: {{ include "etcd.serviceAccount" . }}
          automountServiceAccountToken: false
          {{- range $field := list "hostAliases" "nodeSelector" "tolerations" }}
          {{- with index $.Values $field }}
          {{ $field }}:
            {{- include "etcd.render" (list . $) | nindent 12 }}
          {{- end }}
          {{- end }}
          {{- if .Values.podSecurityContext.enabled }}
          securityContext:
            {{- include "etcd.security" (list .Values.podSecurityContext .) | nindent 12 }}
          {{- end }}
          containers:
            - name: archive-proof
              image: {{ include "etcd.image" . }}
              imagePullPolicy: {{ .Values.image.pullPolicy }}
              command: [/usr/local/bin/quorate, archive, verify]
              {{- if $proof.compare }}
              {{- $domain := printf "%s.%s.svc.%s" (include "etcd.headless" .) .Release.Namespace .Values.clusterDomain }}
              {{- $endpoints := list }}
              {{- range until (int (include "etcd.pods" .)) }}
              {{- $endpoints = append $endpoints (printf "%s://%s-%d.%s:%v" ($tls.secureTransport | ternary "https" "http") $name . $domain $.Values.containerPorts.client) }}
              {{- end }}
              args:
                # Not the Service, because all answers must come from one member.
                - --endpoints={{ join "," $endpoints }}
                {{- if include "etcd.hasUsers" . }}
                - --user=root
                {{- end }}
                {{- if $hasCertificates }}
                - --cert={{ $folder }}/{{ $tls.certFilename }}
                - --key={{ $folder }}/{{ $tls.certKeyFilename }}
                {{- end }}
                {{- if include "etcd.serverCa" . }}
                - --cacert={{ include "etcd.serverCa" . }}
                {{- else if $tls.secureTransport }}
                # There is no CA for the members, and no password to send them. The bucket's certificate is still verified.
                - --insecure-skip-tls-verify
                {{- end }}
              {{- end }}
              {{- if .Values.containerSecurityContext.enabled }}
              securityContext:
                {{- include "etcd.security" (list .Values.containerSecurityContext .) | nindent 16 }}
              {{- end }}
              env:
                - name: TMPDIR
                  value: /scratch
                {{- if and $proof.compare (include "etcd.hasUsers" .) }}
                - name: ETCDCTL_PASSWORD
                  valueFrom:
                    secretKeyRef:
                      name: {{ include "etcd.passwordSecret" . }}
                      key: {{ include "etcd.passwordKey" . }}
                {{- end }}
                {{- include "etcd.archiveAccess" . | nindent 16 }}
              {{- with .Values.archive.existingSecret }}
              envFrom:
                - secretRef:
                    name: {{ include "etcd.render" (list . $) }}
              {{- end }}
              {{- with default .Values.resources $proof.resources }}
              resources:
                {{- include "etcd.render" (list . $) | nindent 16 }}
              {{- end }}
              volumeMounts:
                - name: scratch
                  mountPath: /scratch
                {{- if $hasCertificates }}
                - name: client-certificates
                  mountPath: {{ $folder }}
                  readOnly: true
                {{- end }}
                {{- if include "etcd.hasArchiveKey" . }}
                {{- include "etcd.archiveKeyMount" . | nindent 16 }}
                {{- end }}
                {{- with .Values.archive.extraVolumeMounts }}
                {{- include "etcd.render" (list . $) | nindent 16 }}
                {{- end }}
          volumes:
            - name: scratch
              {{- if .Values.persistence.enabled }}
              ephemeral:
                volumeClaimTemplate:
                  spec:
                    accessModes: [ReadWriteOnce]
                    resources:
                      requests:
                        storage: {{ $proof.size | quote }}
                    {{- include "etcd.storageClass" (list .Values.persistence.storageClass .) | nindent 20 }}
              {{- else }}
              emptyDir:
                sizeLimit: {{ $proof.size | quote }}
              {{- end }}
            {{- if $hasCertificates }}
            - name: client-certificates
              secret:
                secretName: {{ include "etcd.render" (list $tls.existingSecret .) }}
                defaultMode: 0440
            {{- end }}
            {{- if include "etcd.hasArchiveKey" . }}
            {{- include "etcd.archiveKeyVolume" . | nindent 12 }}
            {{- end }}
            {{- with .Values.archive.extraVolumes }}
            {{- include "etcd.render" (list . $) | nindent 12 }}
            {{- end }}
{{- end }}
