# The defaults of all values that an earlier release of the chart lacks. `helm upgrade --reuse-values` replaces values.yaml
# with the old release's, so the templates fill in missing keys from here. Keep these the same as in values.yaml.
readReplicaCount: 0
auth:
  client:
    serverCaFilename: ""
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
disasterRecovery:
  allowUnverified: false
