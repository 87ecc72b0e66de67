{{/*
Rejects an upgrade after which a restarted pod couldn't talk to the other members. Its rollout would stop at the first pod, and
leave the cluster one failure away from an outage. A cluster without a ready pod has nothing to lose, and might need the change
to start at all. `helm template` can't look anything up, so it never fails here.
*/}}
{{- define "etcd.checkPeerChange" -}}
{{- $name := include "common.names.fullname" . -}}
{{- $set := lookup "apps/v1" "StatefulSet" .Release.Namespace $name -}}
{{- $pods := max (include "etcd.pods" .) (dig "spec" "replicas" 0 $set) (dig "status" "replicas" 0 $set) -}}
{{- if and (dig "status" "readyReplicas" 0 $set) (gt $pods 1) -}}
{{- $tls := .Values.auth.peer -}}
{{- $scheme := $tls.secureTransport | ternary "https" "http" -}}
{{- $wanted := include "etcd.peerTransport" (list $scheme .Values.clusterDomain .Values.containerPorts.peer $tls.useAutoTLS) -}}
{{- $running := include "etcd.peerTransportOfPod" $set.spec.template -}}
{{- if and $running (ne $running $wanted) -}}
{{- /* A rollout reaches the first pod last. If that pod already has the wanted settings, this upgrade undoes a stuck one. */ -}}
{{- $first := lookup "v1" "Pod" .Release.Namespace (printf "%s-0" $name) -}}
{{- if ne (include "etcd.peerTransportOfPod" $first) $wanted -}}
{{- $manual := include "etcd.followsSize" . | empty | ternary " (turn rbac.create on and startFromSnapshot off before that)" "" -}}
{{- $readers := int .Values.readReplicaCount | empty | ternary "" " and readReplicaCount=0" -}}
{{- fail (print "cannot change the peer connections of a running cluster from " $running " to " $wanted ", because a restarted "
  "pod could not reach the other members. First upgrade with only replicaCount=1" $readers $manual ", and wait until the other pods are "
  "gone. Then make this change, still with replicaCount=1. When the pod is ready, raise replicaCount again. "
  "See \"Turn on peer TLS\" in docs/helm-chart.md") -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* The settings that all members must share, in words: (list SCHEME DOMAIN PORT USES_AUTO_TLS). */}}
{{- define "etcd.peerTransport" -}}
{{- index . 0 }}://*.{{ index . 1 }}:{{ index . 2 -}}
{{- if and (eq (index . 0) "https") (index . 3) }} with self-signed certificates{{ end -}}
{{- end -}}

{{/* The same for a pod or a pod template. It prints nothing if the pod doesn't have the chart's variables. */}}
{{- define "etcd.peerTransportOfPod" -}}
{{- $variables := dict -}}
{{- range dig "spec" "containers" list . -}}
{{- if eq .name "etcd" -}}
{{- range .env -}}
{{- $_ := set $variables .name (default "" .value) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- $url := get $variables "ETCD_INITIAL_ADVERTISE_PEER_URLS" -}}
{{- if regexMatch "^https?://[^,:]+[.]svc[.][^,:]+:[0-9]+$" $url -}}
{{- $parts := splitList ":" $url -}}
{{- $domain := index $parts 1 | splitList ".svc." | last -}}
{{- include "etcd.peerTransport" (list (first $parts) $domain (last $parts) (eq (get $variables "ETCD_PEER_AUTO_TLS") "true")) -}}
{{- end -}}
{{- end -}}
