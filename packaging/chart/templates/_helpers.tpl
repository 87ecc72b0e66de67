{{/* Every template starts with this: see files/added-values.yaml. It prints nothing. */}}
{{- define "etcd.addMissingValues" -}}
{{- include "etcd.addMissing" (list .Values (.Files.Get "files/added-values.yaml" | fromYaml)) -}}
{{- include "etcd.restoreIntegers" .Values -}}
{{- end -}}

{{/* Helm reads every number in a values file as a float, and would print 1000000 as 1e+06. The password has its own rule. */}}
{{- define "etcd.restoreIntegers" -}}
{{- $values := . -}}
{{- range $key, $value := omit $values "rootPassword" -}}
{{- if kindIs "map" $value -}}
{{- include "etcd.restoreIntegers" $value -}}
{{- else if and (kindIs "float64" $value) (contains "e+" (toString $value)) (regexMatch "^-?[0-9]{1,15}$" (toJson $value)) -}}
{{- $_ := set $values $key (int64 $value) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* (list VALUES DEFAULTS). Unlike `merge`, it keeps values that are false, 0 or empty. */}}
{{- define "etcd.addMissing" -}}
{{- $values := index . 0 -}}
{{- range $key, $default := index . 1 -}}
{{- $value := index $values $key -}}
{{- if kindIs "invalid" $value -}}
{{- $_ := set $values $key $default -}}
{{- else if and (kindIs "map" $value) (kindIs "map" $default) -}}
{{- include "etcd.addMissing" (list $value $default) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* Parent charts of Bitnami's etcd find its secret by this very name. */}}
{{- define "common.names.fullname" -}}
{{- if .Values.fullnameOverride -}}
{{- .Values.fullnameOverride | trunc 63 | trimSuffix "-" -}}
{{- else -}}
{{- $name := default .Chart.Name .Values.nameOverride -}}
{{- if contains $name .Release.Name -}}
{{- .Release.Name | trunc 63 | trimSuffix "-" -}}
{{- else -}}
{{- printf "%s-%s" .Release.Name $name | trunc 63 | trimSuffix "-" -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{- define "etcd.headless" -}}
{{- printf "%s-headless" (include "common.names.fullname" .) | trunc 63 | trimSuffix "-" -}}
{{- end -}}

{{/* A value that may hold templates: (list VALUE CONTEXT). */}}
{{- define "etcd.render" -}}
{{- $value := index . 0 -}}
{{- tpl (kindIs "string" $value | ternary $value (toYaml $value)) (index . 1) -}}
{{- end -}}

{{/* What a StatefulSet can never change, so it is what Bitnami's chart has. */}}
{{- define "etcd.selector" -}}
app.kubernetes.io/instance: {{ .Release.Name }}
app.kubernetes.io/name: {{ default .Chart.Name .Values.nameOverride | trunc 63 | trimSuffix "-" }}
{{- end -}}

{{- define "etcd.labels" -}}
{{ include "etcd.selector" . }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- with .Values.commonLabels }}
{{ include "etcd.render" (list . $) }}
{{- end }}
{{- end -}}

{{/* The metadata of an object: (list CONTEXT NAME), or (list CONTEXT NAME ANNOTATIONS). */}}
{{- define "etcd.metadata" -}}
{{- $context := index . 0 -}}
{{- $annotations := dict -}}
{{- range list (index (append . dict) 2) $context.Values.commonAnnotations -}}
{{- $annotations = merge $annotations (include "etcd.render" (list (default dict .) $context) | fromYaml) -}}
{{- end -}}
name: {{ index . 1 }}
namespace: {{ $context.Release.Namespace | quote }}
labels:
  {{- include "etcd.labels" $context | nindent 2 }}
  app.kubernetes.io/component: etcd
{{- with $annotations }}
annotations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}

{{- define "etcd.image" -}}
{{- $image := .Values.image -}}
{{- $registry := default $image.registry (.Values.global).imageRegistry -}}
{{- $name := empty $registry | ternary $image.repository (printf "%s/%s" $registry $image.repository) -}}
{{- include "etcd.refuseEtcdImage" $name -}}
{{- if $image.digest -}}
{{- printf "%s@%s" $name $image.digest -}}
{{- else -}}
{{- printf "%s:%s" $name (default (printf "v%s" .Chart.AppVersion) $image.tag | toString) -}}
{{- end -}}
{{- end -}}

{{/*
Parent charts often set an etcd image. Only public addresses are refused here, because a private registry can hold Quorate
under any name. Other etcd images fail when the pod starts.
*/}}
{{- define "etcd.refuseEtcdImage" -}}
{{- $known := list "bitnami/etcd" "bitnamilegacy/etcd" "milvusdb/etcd" "openebs/etcd" "public.ecr.aws/bitnami/etcd"
  "quay.io/coreos/etcd" "gcr.io/etcd-development/etcd" "registry.k8s.io/etcd" "k8s.gcr.io/etcd" -}}
{{- if has (regexReplaceAll "^([^/]+[.])?docker[.]io/" . "") $known -}}
{{- fail (print . " is an etcd image, but this chart needs Quorate's. Remove image.registry, image.repository and image.tag "
  "from your values. If a parent chart sets them, override them: "
  "--set etcd.image.registry=,etcd.image.repository=<images>/etcd,etcd.image.tag=") -}}
{{- end -}}
{{- end -}}

{{/* What the containers that run Quorate's image in a member's pod have in common. */}}
{{- define "etcd.container" -}}
image: {{ include "etcd.image" . }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
{{- if .Values.containerSecurityContext.enabled }}
securityContext:
  {{- include "etcd.security" (list .Values.containerSecurityContext .) | nindent 2 }}
{{- end }}
{{- with .Values.resources }}
resources:
  {{- include "etcd.render" (list . $) | nindent 2 }}
{{- end }}
{{- end -}}

{{- define "etcd.pullSecrets" -}}
{{- $all := concat (default list (.Values.global).imagePullSecrets) .Values.image.pullSecrets -}}
{{- with $all }}
imagePullSecrets:
  {{- range . }}
  - name: {{ if kindIs "map" . }}{{ .name }}{{ else }}{{ . }}{{ end }}
  {{- end }}
{{- end }}
{{- end -}}

{{/* Parents of older charts say auth.rbac.enabled, and their clients have no password where it is false. */}}
{{- define "etcd.hasUsers" -}}
{{- if dig "enabled" .Values.auth.rbac.create .Values.auth.rbac -}}yes{{- end -}}
{{- end -}}

{{- define "etcd.passwordSecret" -}}
{{- include "etcd.render" (list (default (include "common.names.fullname" .) .Values.auth.rbac.existingSecret) .) -}}
{{- end -}}

{{- define "etcd.passwordKey" -}}
{{- .Values.auth.rbac.existingSecret | empty | ternary "etcd-root-password" (default "etcd-root-password" .Values.auth.rbac.existingSecretPasswordKey) -}}
{{- end -}}

{{/* The password in the chart's own Secret, in base64, if that Secret exists already. */}}
{{- define "etcd.knownPassword" -}}
{{- lookup "v1" "Secret" .Release.Namespace (include "common.names.fullname" .) | dig "data" "etcd-root-password" "" -}}
{{- end -}}

{{- define "etcd.password" -}}
- name: ETCD_ROOT_PASSWORD
  valueFrom:
    secretKeyRef:
      name: {{ include "etcd.passwordSecret" . }}
      key: {{ include "etcd.passwordKey" . }}
{{- end -}}

{{- define "etcd.serviceAccount" -}}
{{- .Values.serviceAccount.create | ternary (default (include "common.names.fullname" .) .Values.serviceAccount.name) (default "default" .Values.serviceAccount.name) -}}
{{- end -}}

{{/* Whether pods ask Kubernetes how many they are to be. Whoever restores a snapshot must know who the founders are. */}}
{{- define "etcd.followsSize" -}}
{{- if and .Values.rbac.create (not .Values.startFromSnapshot.enabled) -}}yes{{- end -}}
{{- end -}}

{{- define "etcd.pods" -}}
{{- add .Values.replicaCount .Values.readReplicaCount -}}
{{- end -}}

{{/* A security context without its switch, and on OpenShift without users: (list SECURITY CONTEXT). */}}
{{- define "etcd.security" -}}
{{- $context := index . 1 -}}
{{- $security := omit (index . 0) "enabled" -}}
{{- $adapt := dig "compatibility" "openshift" "adaptSecurityContext" "auto" ($context.Values.global | default dict) -}}
{{- $isOpenshift := $context.Capabilities.APIVersions.Has "security.openshift.io/v1" -}}
{{- if or (eq $adapt "force") (and (eq $adapt "auto") $isOpenshift) -}}
{{- $security = omit $security "runAsUser" "runAsGroup" "fsGroup" "seLinuxOptions" -}}
{{- end -}}
{{- toYaml $security -}}
{{- end -}}

{{/* storageClassName, or nothing: (list CLASS CONTEXT). */}}
{{- define "etcd.storageClass" -}}
{{- with default (index . 0) ((index . 1).Values.global).defaultStorageClass }}
storageClassName: {{ eq . "-" | ternary "" . | quote }}
{{- end }}
{{- end -}}

{{/* Variables for the certificates of a port: (list SIDE VALUES), where SIDE is "client" or "peer". */}}
{{- define "etcd.tls" -}}
{{- $side := index . 0 -}}
{{- $tls := index . 1 -}}
{{- $prefix := eq $side "peer" | ternary "ETCD_PEER_" "ETCD_" -}}
{{- $folder := printf "/opt/bitnami/etcd/certs/%s" $side -}}
{{- if and $tls.secureTransport $tls.useAutoTLS }}
- name: {{ $prefix }}AUTO_TLS
  value: "true"
{{- else if $tls.secureTransport }}
- name: {{ $prefix }}CERT_FILE
  value: {{ printf "%s/%s" $folder $tls.certFilename | quote }}
- name: {{ $prefix }}KEY_FILE
  value: {{ printf "%s/%s" $folder $tls.certKeyFilename | quote }}
{{- if or $tls.enableAuthentication $tls.caFilename }}
- name: {{ $prefix }}TRUSTED_CA_FILE
  value: {{ printf "%s/%s" $folder (default "ca.crt" $tls.caFilename) | quote }}
{{- end }}
{{- if $tls.enableAuthentication }}
- name: {{ eq $side "peer" | ternary "ETCD_PEER_CLIENT_CERT_AUTH" "ETCD_CLIENT_CERT_AUTH" }}
  value: "true"
{{- end }}
{{- end }}
{{- end -}}

{{/* Whether a port has certificates from a secret. */}}
{{- define "etcd.hasCertificates" -}}
{{- if and .secureTransport (not .useAutoTLS) -}}yes{{- end -}}
{{- end -}}

{{/* The CA file with which the chart's jobs verify the members, if there is one. */}}
{{- define "etcd.serverCa" -}}
{{- $tls := .Values.auth.client -}}
{{- if and (include "etcd.hasCertificates" $tls) (or $tls.serverCaFilename $tls.caFilename $tls.enableAuthentication) -}}
/opt/bitnami/etcd/certs/client/{{ coalesce $tls.serverCaFilename $tls.caFilename "ca.crt" }}
{{- end -}}
{{- end -}}

{{- define "etcd.hasConfiguration" -}}
{{- if or .Values.configuration .Values.existingConfigmap -}}yes{{- end -}}
{{- end -}}

{{- define "etcd.snapshotClaim" -}}
{{- default (printf "%s-snapshotter" (include "common.names.fullname" .) | trunc 63 | trimSuffix "-") .Values.disasterRecovery.pvc.existingClaim -}}
{{- end -}}

{{- define "etcd.affinity" -}}
{{- if .Values.affinity -}}
{{- include "etcd.render" (list .Values.affinity .) -}}
{{- else -}}
{{- range $kind, $preset := dict "podAffinity" .Values.podAffinityPreset "podAntiAffinity" .Values.podAntiAffinityPreset }}
{{- if $preset }}
{{ $kind }}:
  {{- if eq $preset "hard" }}
  requiredDuringSchedulingIgnoredDuringExecution:
    - {{ include "etcd.beside" $ | nindent 6 | trim }}
  {{- else }}
  preferredDuringSchedulingIgnoredDuringExecution:
    - weight: 1
      podAffinityTerm:
        {{- include "etcd.beside" $ | nindent 8 }}
  {{- end }}
{{- end }}
{{- end }}
{{- with .Values.nodeAffinityPreset }}
{{- if and .type .key }}
nodeAffinity:
  {{- $expression := dict "key" .key "operator" "In" "values" .values }}
  {{- if eq .type "hard" }}
  requiredDuringSchedulingIgnoredDuringExecution:
    nodeSelectorTerms:
      - matchExpressions: {{ list $expression | toJson }}
  {{- else }}
  preferredDuringSchedulingIgnoredDuringExecution:
    - weight: 1
      preference:
        matchExpressions: {{ list $expression | toJson }}
  {{- end }}
{{- end }}
{{- end }}
{{- end -}}
{{- end -}}

{{/* On a node that has another member. */}}
{{- define "etcd.beside" -}}
labelSelector:
  matchLabels:
    {{- include "etcd.selector" . | nindent 4 }}
    app.kubernetes.io/component: etcd
topologyKey: kubernetes.io/hostname
{{- end -}}

{{/* Parents of older charts still say service.port. */}}
{{- define "etcd.clientPort" -}}
{{- default .Values.service.ports.client .Values.service.port -}}
{{- end -}}

{{/* "none" is passed on to the members, which then end the archive. */}}
{{- define "etcd.hasArchive" -}}
{{- if and .Values.archive.url (ne .Values.archive.url "none") -}}yes{{- end -}}
{{- end -}}

{{/* The variables that members and the proof need to reach the bucket. */}}
{{- define "etcd.archiveAccess" -}}
- name: QUORATE_ARCHIVE
  value: {{ include "etcd.render" (list .Values.archive.url .) | quote }}
{{- if .Values.archive.machineRole }}
- name: QUORATE_ARCHIVE_MACHINE_ROLE
  value: "true"
{{- end }}
{{- if include "etcd.hasArchiveKey" . }}
- name: QUORATE_ARCHIVE_KEY_FILE
  value: /opt/bitnami/etcd/certs/archive/{{ .Values.archive.encryption.keyFilename }}
{{- end }}
{{- with .Values.archive.extraEnvVars }}
{{ include "etcd.render" (list . $) }}
{{- end }}
{{- end -}}

{{- define "etcd.hasArchiveKey" -}}
{{- if and (include "etcd.hasArchive" .) .Values.archive.encryption.existingSecret -}}yes{{- end -}}
{{- end -}}

{{- define "etcd.archiveKeyMount" -}}
- name: archive-key
  mountPath: /opt/bitnami/etcd/certs/archive
  readOnly: true
{{- end -}}

{{- define "etcd.archiveKeyVolume" -}}
- name: archive-key
  secret:
    secretName: {{ include "etcd.render" (list .Values.archive.encryption.existingSecret .) }}
    defaultMode: 0440
{{- end -}}

{{/*
The history that members retain, if the chart sets it. The default is an hour, because without compaction every cluster reaches
its quota. It doesn't apply if the release may set compaction in another way, which the chart would override or conflict with.
*/}}
{{- define "etcd.compactionRetention" -}}
{{- $values := .Values -}}
{{- $others := list $values.extraEnvVars $values.configuration $values.command $values.args | toYaml | lower -}}
{{- $hasHidden := or $values.extraEnvVarsCM $values.extraEnvVarsSecret $values.existingConfigmap -}}
{{- if $values.autoCompactionRetention -}}
{{- $values.autoCompactionRetention -}}
{{- else if not (or (eq (toString $values.autoCompactionRetention) "0") (eq (toString $values.autoCompactionMode) "revision") $hasHidden (regexMatch "auto.compaction" $others)) -}}
1h
{{- end -}}
{{- end -}}

{{/*
The member's lifecycle hooks. A Service still sends new connections to a pod for a moment after its deletion, so the pod keeps
serving for 3 s. The image has no `sleep`, and the kubelet's own needs Kubernetes 1.30. The pause counts toward the grace period,
of which a member needs up to 25 s.
*/}}
{{- define "etcd.lifecycle" -}}
{{- $hooks := include "etcd.render" (list (default dict .Values.lifecycleHooks) .) | fromYaml -}}
{{- with $hooks.Error -}}
{{- fail (print "lifecycleHooks is not valid: " .) -}}
{{- end -}}
{{- $hasTime := ge (int (default 30 .Values.terminationGracePeriodSeconds)) 28 -}}
{{- $canSleep := semverCompare ">=1.30.0-0" .Capabilities.KubeVersion.Version -}}
{{- if and .Values.service.enabled $hasTime $canSleep (not $hooks.preStop) -}}
{{- $_ := set $hooks "preStop" (dict "sleep" (dict "seconds" 3)) -}}
{{- end -}}
{{- with $hooks -}}
{{- toYaml . -}}
{{- end -}}
{{- end -}}

{{/* A duration such as 1h30m, as a number. */}}
{{- define "etcd.milliseconds" -}}
{{- (toDate "2006-01-02T15Z07" "1970-01-01T00Z" | mustDateModify (toString .)).UnixMilli -}}
{{- end -}}

{{- define "etcd.seconds" -}}
{{- div (include "etcd.milliseconds" .) 1000 -}}
{{- end -}}

{{/* The rules of one group in files/alerts.yaml, for this release's pods and settings. Takes (list GROUP $). */}}
{{- define "etcd.alerts" -}}
{{- $group := first . -}}
{{- $root := last . -}}
{{- $name := include "common.names.fullname" $root -}}
{{- $pods := printf `namespace="%s",pod=~"%s-[0-9]+"` $root.Release.Namespace $name -}}
{{- range ($root.Files.Get "files/alerts.yaml" | fromYaml).groups -}}
{{- if eq .name $group -}}
{{- range .rules -}}
{{- $expr := .expr | replace `job=~"quorate(:.+)?"` $pods | replace "quorate_finding{" (printf "quorate_finding{%s," $pods) -}}
{{- if eq $group "quorate-archive" -}}
{{- $expr = $expr | replace "2592000" (include "etcd.seconds" $root.Values.archive.keep) -}}
{{- $expr = regexReplaceAll "quorate_archive_[a-z_]+" $expr (printf "${0}{%s}" $pods) -}}
{{- end -}}
{{- $_ := set . "expr" $expr -}}
{{- $_ = set .annotations "summary" (replace "{{ $labels.job }}" $name .annotations.summary) -}}
{{- end -}}
{{- toYaml .rules -}}
{{- end -}}
{{- end -}}
{{- end -}}
