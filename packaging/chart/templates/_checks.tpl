{{/* Rejects the values that a member would refuse, or that would leave out a protection that they ask for. It prints nothing. */}}
{{- define "etcd.checkValues" -}}
{{- include "etcd.checkNames" . -}}
{{- include "etcd.checkTls" (list "client" .Values.auth.client) -}}
{{- include "etcd.checkTls" (list "peer" .Values.auth.peer) -}}
{{- include "etcd.checkArchive" . -}}
{{- range $name, $value := dict "initialClusterToken" .Values.initialClusterToken "image.tag" .Values.image.tag -}}
{{- if or (kindIs "bool" $value) (and (kindIs "float64" $value) (contains "." (toString $value))) -}}
{{- fail (print $name " needs quotes, because YAML doesn't keep its spelling otherwise") -}}
{{- end -}}
{{- end -}}
{{- $ports := .Values.containerPorts -}}
{{- if ne 3 (list (int $ports.client) (int $ports.peer) (int $ports.metrics) | uniq | len) -}}
{{- fail "containerPorts.client, peer and metrics must all differ" -}}
{{- end -}}
{{- if and (int .Values.readReplicaCount) (not (include "etcd.followsSize" .)) -}}
{{- fail "readReplicaCount needs rbac.create on and startFromSnapshot off, because the pods ask Kubernetes how many of them vote" -}}
{{- end -}}
{{- if and .Values.startFromSnapshot.enabled (not .Values.startFromSnapshot.snapshotFilename) -}}
{{- fail "startFromSnapshot.enabled needs startFromSnapshot.snapshotFilename" -}}
{{- end -}}
{{- end -}}

{{/* Parent charts pass values of their own, so an unknown name is an error only if it is almost that of an unset security setting. */}}
{{- define "etcd.checkNames" -}}
{{- $tls := list "secureTransport" "useAutoTLS" "enableAuthentication" "existingSecret" "caFilename" "serverCaFilename" -}}
{{- $auth := .Values.auth -}}
{{- range list (list "" .Values (list "auditLog")) (list "auth.client." $auth.client $tls) (list "auth.peer." $auth.peer $tls)
  (list "auth.rbac." $auth.rbac (list "rootPassword" "existingSecret")) -}}
{{- $section := index . 0 -}}
{{- $values := index . 1 -}}
{{- range $name := index . 2 -}}
{{- range $key := keys $values | sortAlpha -}}
{{- if and (ne $key $name) (eq (regexReplaceAll "[-_]" (lower $key) "") (lower $name)) (not (index $values $name)) -}}
{{- fail (print $section $key " is not a value, but looks like " $section $name ", which is not set: rename it, or remove it") -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* (list SIDE VALUES) */}}
{{- define "etcd.checkTls" -}}
{{- $section := print "auth." (index . 0) -}}
{{- $tls := index . 1 -}}
{{- range $name := list "enableAuthentication" "caFilename" -}}
{{- if and (index $tls $name) (not (include "etcd.hasCertificates" $tls)) -}}
{{- fail (print $section "." $name " needs " $section ".secureTransport=true, useAutoTLS=false and certificates in existingSecret. "
  "Otherwise the members would require no certificate. Set those, or unset " $name) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{- define "etcd.checkArchive" -}}
{{- $archive := .Values.archive -}}
{{- range $name, $value := dict "autoRestore" $archive.autoRestore "encryption.existingSecret" $archive.encryption.existingSecret -}}
{{- if and $value (not $archive.url) -}}
{{- fail (print "archive." $name " needs archive.url") -}}
{{- end -}}
{{- end -}}
{{- if include "etcd.hasArchive" . -}}
{{- if and $archive.autoRestore (ne .Values.podManagementPolicy "Parallel") (gt (int (include "etcd.pods" .)) 1) -}}
{{- fail "archive.autoRestore needs podManagementPolicy=Parallel, because no pod is ready until all have restored" -}}
{{- end -}}
{{- $interval := include "etcd.milliseconds" $archive.interval | int64 -}}
{{- $keep := include "etcd.milliseconds" $archive.keep | int64 -}}
{{- if or (lt $interval 10) (gt $interval 3600000) -}}
{{- fail "archive.interval must be between 10ms and 1h" -}}
{{- end -}}
{{- if and $keep (lt $keep (mul 10 $interval)) -}}
{{- fail "archive.keep must be 0, or at least ten times archive.interval" -}}
{{- end -}}
{{- $sendsPassword := and $archive.proof.enabled $archive.proof.compare (include "etcd.hasUsers" .) -}}
{{- if and $sendsPassword .Values.auth.client.secureTransport (not (include "etcd.serverCa" .)) -}}
{{- fail (print "the archive's proof would send root's password to members that it cannot verify. Put their CA into "
  "auth.client.existingSecret and name it in auth.client.serverCaFilename, or set archive.proof.compare=false") -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/*
YAML reads 0123, 1e3 and yes as other values, so a password needs quotes. An integer from --set is exact. `--reuse-values` turns
that into a float, so a value that matches the existing Secret is accepted too. Prints the password in base64, if one is set.
*/}}
{{- define "etcd.givenPassword" -}}
{{- $password := .Values.auth.rbac.rootPassword -}}
{{- if or (kindIs "string" $password) (kindIs "int64" $password) -}}
{{- $password | toString | b64enc -}}
{{- else if not (kindIs "invalid" $password) -}}
{{- $known := include "etcd.knownPassword" . -}}
{{- if not (has (b64dec $known) (list (toString $password) (toJson $password))) -}}
{{- fail "auth.rbac.rootPassword needs quotes, because YAML doesn't keep its spelling otherwise" -}}
{{- end -}}
{{- $known -}}
{{- end -}}
{{- end -}}
