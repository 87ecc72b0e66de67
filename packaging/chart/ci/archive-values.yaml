replicaCount: 3
auth:
  rbac: {existingSecret: root, existingSecretPasswordKey: password}
  client: {secureTransport: true, enableAuthentication: true, existingSecret: client}
archive:
  url: "s3://backups/{{ .Release.Name }}"
  interval: 5s
  keep: 168h
  existingSecret: "{{ .Release.Name }}-bucket"
  machineRole: true
  autoRestore: true
  encryption: {existingSecret: "{{ .Release.Name }}-key"}
  extraEnvVars: [{name: AWS_REGION, value: eu-west-1}]
  extraVolumes: [{name: bucket-ca, configMap: {name: bucket-ca}}]
  extraVolumeMounts: [{name: bucket-ca, mountPath: /bucket-ca}]
  proof: {schedule: "0 4 * * *", size: 20Gi, resources: {limits: {memory: 2Gi}}, podLabels: {a: b}, podAnnotations: {c: d}}
serviceAccount: {annotations: {eks.amazonaws.com/role-arn: "arn:aws:iam::111122223333:role/quorate"}}
networkPolicy: {allowExternal: false, allowExternalEgress: false}
metrics: {enabled: true, prometheusRule: {enabled: true}}
