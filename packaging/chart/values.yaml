# Names and defaults are those of Bitnami's chart `etcd`, as far as Quorate has a use for them. What is new has a comment
# that says so. Strings may hold templates.

global:
  # Win over the chart's own.
  imageRegistry: ""
  imagePullSecrets: []
  defaultStorageClass: ""
  compatibility:
    openshift:
      # Leaves users and groups to OpenShift: auto, force or disabled.
      adaptSecurityContext: auto

nameOverride: ""
fullnameOverride: ""
commonLabels: {}
commonAnnotations: {}
# More objects, as they are.
extraDeploy: []
# Read by parent charts, too.
clusterDomain: cluster.local

# Must be Quorate's image, or a mirror of it.
image:
  registry: ""
  repository: <images>/etcd
  # Empty: the release that the chart came with.
  tag: ""
  digest: ""
  pullPolicy: IfNotPresent
  pullSecrets: []
  debug: false

# Members: 1, 3 or 5. Change it whenever you like: the cluster follows, without a restart.
replicaCount: 1

auth:
  rbac:
    # Whoever calls must be a user. The first one is root.
    create: true
    # Made up at the first installation if empty. `helm template` and Argo CD cannot see what was made up: give them one.
    rootPassword: ""
    existingSecret: ""
    existingSecretPasswordKey: etcd-root-password
    # With `create: false`: let everybody in.
    allowNoneAuthentication: true
  token:
    # Members share their tokens by themselves. `jwt` counts only with a key.
    type: simple
    signMethod: RS256
    ttl: 10m
    privateKey:
      filename: jwt-token.pem
      existingSecret: ""
  client:
    secureTransport: false
    # Members make their certificates. Nobody can verify them.
    useAutoTLS: false
    # Demand certificates.
    enableAuthentication: false
    existingSecret: ""
    certFilename: cert.pem
    certKeyFilename: key.pem
    # Empty: ca.crt where certificates are demanded.
    caFilename: ""
  peer:
    secureTransport: false
    useAutoTLS: false
    enableAuthentication: false
    existingSecret: ""
    certFilename: cert.pem
    certKeyFilename: key.pem
    caFilename: ""

autoCompactionMode: ""
autoCompactionRetention: ""
initialClusterToken: etcd-cluster-k8s
logLevel: info
# New: who did what, as a line of JSON for each call, among the pod's log.
auditLog: false
# New: takes over the etcd data on the volumes. Scale the etcd pods to 0 first: see docs/installing.md.
takeOverEtcd: false

# The configuration file, in etcd's format. It speaks for all of etcd's settings.
configuration: ""
existingConfigmap: ""
extraEnvVars: []
extraEnvVarsCM: ""
extraEnvVarsSecret: ""
command: []
args: []
lifecycleHooks: {}

containerPorts:
  client: 2379
  peer: 2380
  # Metrics, and the probes: without TLS and users.
  metrics: 9090

service:
  enabled: true
  type: ClusterIP
  ports:
    client: 2379
    peer: 2380
  nodePorts:
    client: ""
    peer: ""
  clusterIP: ""
  loadBalancerIP: ""
  loadBalancerSourceRanges: []
  externalTrafficPolicy: Cluster
  annotations: {}
  headless:
    annotations: {}

persistence:
  enabled: true
  # "-" for none.
  storageClass: ""
  size: 8Gi
  accessModes: [ReadWriteOnce]
  annotations: {}
  labels: {}
  selector: {}
persistentVolumeClaimRetentionPolicy:
  enabled: false
  whenScaled: Retain
  whenDeleted: Retain

resources:
  requests:
    cpu: 250m
    memory: 512Mi
podSecurityContext:
  enabled: true
  fsGroup: 1001
  fsGroupChangePolicy: OnRootMismatch
containerSecurityContext:
  enabled: true
  runAsUser: 1001
  runAsGroup: 1001
  runAsNonRoot: true
  privileged: false
  readOnlyRootFilesystem: true
  allowPrivilegeEscalation: false
  capabilities:
    drop: [ALL]
  seccompProfile:
    type: RuntimeDefault

livenessProbe:
  enabled: true
  initialDelaySeconds: 0
  periodSeconds: 10
  timeoutSeconds: 5
  successThreshold: 1
  failureThreshold: 6
readinessProbe:
  enabled: true
  initialDelaySeconds: 0
  periodSeconds: 5
  timeoutSeconds: 5
  successThreshold: 1
  failureThreshold: 3
startupProbe:
  enabled: true
  initialDelaySeconds: 0
  periodSeconds: 2
  timeoutSeconds: 5
  successThreshold: 1
  failureThreshold: 90
customLivenessProbe: {}
customReadinessProbe: {}
customStartupProbe: {}

podLabels: {}
podAnnotations: {}
podAffinityPreset: ""
# soft: other nodes if there are any. hard: or not at all.
podAntiAffinityPreset: soft
nodeAffinityPreset:
  type: ""
  key: ""
  values: []
affinity: {}
nodeSelector: {}
tolerations: []
topologySpreadConstraints: []
hostAliases: []
priorityClassName: ""
schedulerName: ""
runtimeClassName: ""
# A member finishes what is under way and hands over leadership, in 25 s at most.
terminationGracePeriodSeconds: 30
podManagementPolicy: Parallel
updateStrategy:
  type: RollingUpdate
initContainers: []
sidecars: []
extraVolumes: []
extraVolumeMounts: []
extraVolumeClaimTemplates: []
# Pods that follow replicaCount have their token in any case.
automountServiceAccountToken: false
serviceAccount:
  create: true
  name: ""
  annotations: {}
  automountServiceAccountToken: false

# New: lets the pods read their StatefulSet, and nothing else, to know how many of them are wanted. Without it, and while
# startFromSnapshot is on, the cluster does not follow replicaCount.
rbac:
  create: true

pdb:
  # With one member there is none: its node could never be drained.
  create: true
  minAvailable: 51%
  maxUnavailable: ""

networkPolicy:
  enabled: true
  # false: only pods labelled `<full name>-client: "true"` reach the client port. The peer port is for members either way.
  allowExternal: true
  allowExternalEgress: true
  extraIngress: []
  extraEgress: []
  ingressNSMatchLabels: {}
  ingressNSPodMatchLabels: {}

metrics:
  enabled: false
  podAnnotations:
    prometheus.io/scrape: "true"
    prometheus.io/port: "{{ .Values.containerPorts.metrics }}"
  podMonitor:
    enabled: false
    namespace: ""
    interval: 30s
    scrapeTimeout: ""
    additionalLabels: {}
    relabelings: []
  prometheusRule:
    enabled: false
    namespace: ""
    additionalLabels: {}
    # More groups of rules, beside the chart's own.
    rules: []

# Restores a snapshot where a member has no data yet. Turn it off once the cluster runs.
startFromSnapshot:
  enabled: false
  existingClaim: ""
  snapshotFilename: ""

# Snapshots on a schedule, each read again once it is there. Nothing restores them by itself.
disasterRecovery:
  enabled: false
  cronjob:
    schedule: "*/30 * * * *"
    historyLimit: 1
    snapshotHistoryLimit: 1
    snapshotsDir: /snapshots
    podAnnotations: {}
    podLabels: {}
    resources: {}
    nodeSelector: {}
    tolerations: []
    serviceAccountName: ""
  pvc:
    existingClaim: ""
    size: 2Gi
    storageClassName: nfs
    subPath: ""
