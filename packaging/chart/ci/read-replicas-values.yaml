replicaCount: 3
readReplicaCount: 2
auth: {rbac: {rootPassword: "12345"}}
