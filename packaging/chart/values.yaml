# Names and defaults match Bitnami's `etcd` chart wherever they apply to Quorate. Values that Bitnami's chart lacks are
# marked "New". Strings can contain templates.

global:
  # These override the chart's own values.
  imageRegistry: ""
  imagePullSecrets: []
  defaultStorageClass: ""
  compatibility:
    openshift:
      # Lets OpenShift assign user and group IDs: auto, force or disabled.
      adaptSecurityContext: auto

nameOverride: ""
fullnameOverride: ""
commonLabels: {}
commonAnnotations: {}
# Extra objects to deploy with the release.
extraDeploy: []
# Parent charts also read this.
clusterDomain: cluster.local

# Must be Quorate's image, or a mirror of it.
image:
  registry: ""
  repository: <images>/etcd
  # Defaults to the chart's appVersion.
  tag: ""
  digest: ""
  pullPolicy: IfNotPresent
  pullSecrets: []
  debug: false

# Number of voters: 1, 3 or 5. You can change it at any time, and the cluster resizes without a restart.
replicaCount: 1
# Number of further pods, up to 16. They serve all calls, but vote only in place of a failed voter. You can change it at any time too.
readReplicaCount: 0

auth:
  rbac:
    # Requires clients to authenticate, and creates the root user.
    create: true
    # Put it in quotes. If empty, generated on first install. Set it if you use `helm template` or Argo CD, which cannot
    # read the generated one.
    # Existing data keeps its own password. To change that, see "The root password" in docs/helm-chart.md.
    rootPassword: ""
    existingSecret: ""
    existingSecretPasswordKey: etcd-root-password
    # With `create: false`: allow access without authentication.
    allowNoneAuthentication: true
  token:
    # Members share tokens automatically. `jwt` only takes effect if a key is set.
    type: simple
    signMethod: RS256
    ttl: 10m
    privateKey:
      filename: jwt-token.pem
      existingSecret: ""
  client:
    secureTransport: false
    # Members generate self-signed certificates, which cannot be verified.
    useAutoTLS: false
    # Require client certificates.
    enableAuthentication: false
    existingSecret: ""
    certFilename: cert.pem
    certKeyFilename: key.pem
    # Defaults to ca.crt if client certificates are required. Setting it makes the members require them.
    caFilename: ""
    # New: the CA in existingSecret with which the chart's jobs verify the members. Defaults to caFilename.
    serverCaFilename: ""
  # Choose these at the first install. To change them later, see "Turn on peer TLS" in docs/helm-chart.md.
  peer:
    secureTransport: false
    useAutoTLS: false
    enableAuthentication: false
    existingSecret: ""
    certFilename: cert.pem
    certKeyFilename: key.pem
    caFilename: ""

autoCompactionMode: ""
# Defaults to 1h, unless the mode is `revision` or other values may set compaction. 0 turns compaction off.
autoCompactionRetention: ""
initialClusterToken: etcd-cluster-k8s
logLevel: info
# New: writes an audit log to the pod's log, with one JSON line per request.
auditLog: false
# New: takes over the etcd data on the volumes. Scale the etcd pods to 0 first: see docs/helm-chart.md.
takeOverEtcd: false

# A configuration file in etcd's format. If set, all etcd settings come from it.
configuration: ""
existingConfigmap: ""
extraEnvVars: []
extraEnvVarsCM: ""
extraEnvVarsSecret: ""
command: []
args: []
# Unless you set preStop, a stopping pod keeps serving for 3 s while the Service drops it (Kubernetes 1.30 or newer).
lifecycleHooks: {}

containerPorts:
  client: 2379
  peer: 2380
  # Serves metrics and probes, without TLS or authentication.
  metrics: 9090

service:
  enabled: true
  type: ClusterIP
  ports:
    client: 2379
  nodePorts:
    client: ""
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
# soft: prefer a separate node for each member. hard: require one.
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
# A member takes at most 25 s to finish its requests and hand over leadership. Below 28 s, the pause before that is left out.
terminationGracePeriodSeconds: 30
podManagementPolicy: Parallel
updateStrategy:
  type: RollingUpdate
initContainers: []
sidecars: []
extraVolumes: []
extraVolumeMounts: []
extraVolumeClaimTemplates: []
# The token is always mounted while the cluster follows replicaCount (see rbac.create below).
automountServiceAccountToken: false
serviceAccount:
  create: true
  name: ""
  # For example, a cloud role for the archive's bucket. The archive's proof uses this account too.
  annotations: {}
  automountServiceAccountToken: false

# New: lets the pods read their StatefulSet, and nothing else, to learn its replica count. Without it, or while
# startFromSnapshot is on, the cluster does not follow replicaCount.
rbac:
  create: true

pdb:
  # Not created for a single member, because its node could never be drained.
  create: true
  # With readReplicaCount, 51% means a majority of the voters, whichever pods they are.
  minAvailable: 51%
  maxUnavailable: ""

networkPolicy:
  enabled: true
  # false: only pods labelled `<full name>-client: "true"` can reach the client port. The peer port is always members-only.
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
    # Extra rules, in addition to the chart's own.
    rules: []

# New: copies every write to a bucket, so that you can restore any moment. See docs/backup.md.
archive:
  # s3://BUCKET/PREFIX, gs://, az:// or file:///. To turn the archive off again, set "none".
  url: ""
  interval: 1s
  # How far back you can restore, in hours. 0 never deletes anything.
  keep: 720h
  # A Secret whose keys become environment variables, such as AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
  existingSecret: ""
  # Gets credentials from the cloud's instance metadata service.
  machineRole: false
  # If all members start without data, they restore the archive and serve.
  autoRestore: false
  # Founds an empty cluster although the archive has data or can't be written to. Turn it off once the cluster is running.
  startEmpty: false
  encryption:
    # A Secret with an age key file, for both the members and the proof. Keep a copy outside this Kubernetes cluster.
    existingSecret: ""
    keyFilename: key.txt
  # For both the members and the proof: AWS_REGION, say, or the shared volume of a file:/// URL.
  extraEnvVars: []
  extraVolumes: []
  extraVolumeMounts: []
  # A CronJob that restores the archive into a temporary volume and checks the result.
  proof:
    enabled: true
    schedule: "17 3 * * *"
    # Also compares the result with the running cluster, as root.
    compare: true
    # Defaults to the members' resources.
    resources: {}
    # The temporary volume. It needs room for the data twice.
    size: 16Gi
    podLabels: {}
    podAnnotations: {}

# Restores a snapshot on members that have no data yet. Turn it off once the cluster is running. After a Quorate backup, it
# continues at a much higher revision, unless extraEnvVars has QUORATE_KEEP_REVISIONS=true.
startFromSnapshot:
  enabled: false
  existingClaim: ""
  snapshotFilename: ""

# Saves snapshots on a schedule and verifies each one. They are never restored automatically.
disasterRecovery:
  enabled: false
  # New: with client TLS but no CA, lets the job send root's password to members that it cannot verify.
  allowUnverified: false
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
