# The chart's default values at the released commit 7f174d5, without comments. Never change this file.
global:
  imageRegistry: ""
  imagePullSecrets: []
  defaultStorageClass: ""
  compatibility:
    openshift:
      adaptSecurityContext: auto
nameOverride: ""
fullnameOverride: ""
commonLabels: {}
commonAnnotations: {}
extraDeploy: []
clusterDomain: cluster.local
image:
  registry: ""
  repository: <images>/etcd
  tag: ""
  digest: ""
  pullPolicy: IfNotPresent
  pullSecrets: []
  debug: false
replicaCount: 1
auth:
  rbac:
    create: true
    rootPassword: ""
    existingSecret: ""
    existingSecretPasswordKey: etcd-root-password
    allowNoneAuthentication: true
  token:
    type: simple
    signMethod: RS256
    ttl: 10m
    privateKey:
      filename: jwt-token.pem
      existingSecret: ""
  client:
    secureTransport: false
    useAutoTLS: false
    enableAuthentication: false
    existingSecret: ""
    certFilename: cert.pem
    certKeyFilename: key.pem
    caFilename: ""
    serverCaFilename: ""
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
auditLog: false
takeOverEtcd: false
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
terminationGracePeriodSeconds: 30
podManagementPolicy: Parallel
updateStrategy:
  type: RollingUpdate
initContainers: []
sidecars: []
extraVolumes: []
extraVolumeMounts: []
extraVolumeClaimTemplates: []
automountServiceAccountToken: false
serviceAccount:
  create: true
  name: ""
  annotations: {}
  automountServiceAccountToken: false
rbac:
  create: true
pdb:
  create: true
  minAvailable: 51%
  maxUnavailable: ""
networkPolicy:
  enabled: true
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
    rules: []
archive:
  url: ""
  interval: 1s
  keep: 720h
  existingSecret: ""
  machineRole: false
  autoRestore: false
  startEmpty: false
  encryption:
    existingSecret: ""
    keyFilename: key.txt
  extraEnvVars: []
  extraVolumes: []
  extraVolumeMounts: []
  proof:
    enabled: true
    schedule: "17 3 * * *"
    compare: true
    resources: {}
    size: 16Gi
    podLabels: {}
    podAnnotations: {}
startFromSnapshot:
  enabled: false
  existingClaim: ""
  snapshotFilename: ""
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
