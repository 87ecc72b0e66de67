apiVersion: v2
name: etcd
description: Quorate, a replicated key-value store that speaks the etcd v3 protocol
type: application
# From 12.1.0 on, so that a parent that asks for `etcd 12.x.x` changes only where it looks for it.
version: 12.2.0
# Written by scripts/release.
appVersion: "0.3.0"
kubeVersion: ">=1.23.0-0"
keywords: [etcd, quorate, raft, database, key-value]
maintainers:
  - name: Quorate's maintainers
annotations:
  artifacthub.io/category: database
  artifacthub.io/license: Apache-2.0
