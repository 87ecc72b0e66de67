replicaCount: 3
auth: {rbac: {existingSecret: root}, client: {secureTransport: true, existingSecret: client, serverCaFilename: ca.crt}}
disasterRecovery: {enabled: true, cronjob: {snapshotHistoryLimit: 3}, pvc: {size: 4Gi, storageClassName: "-"}}
startFromSnapshot: {enabled: true, snapshotFilename: db}
