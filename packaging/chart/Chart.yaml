apiVersion: v2
name: dfs
description: A distributed file system with ReadWriteMany volumes, snapshots and clones
# packaging/kubernetes-chart sets both versions.
version: 0.0.0
appVersion: "0.0.0"
kubeVersion: ">=1.26.0-0"
