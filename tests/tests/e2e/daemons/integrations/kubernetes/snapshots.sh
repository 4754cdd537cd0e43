# Stands in for the snapshot controller of Kubernetes, with the least that the driver needs of it.
# With SNAPSHOT_CONTROLLER and SNAPSHOT_DEFINITIONS, the tests use the real program and its resource definitions.
# shellcheck shell=bash
group=snapshot.storage.k8s.io
definition() { # KIND PLURAL SCOPE
    cat << END
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: $2.$group, annotations: {api-approved.kubernetes.io: unapproved}}
spec:
  group: $group
  names: {kind: $1, plural: $2}
  scope: $3
  versions:
    - {name: v1, served: true, storage: true, subresources: {status: {}},
       schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}
END
}
if [ -n "${SNAPSHOT_CONTROLLER:-}" ]; then
    kubectl apply -k "${SNAPSHOT_DEFINITIONS:?}"
    on control "$SNAPSHOT_CONTROLLER" --kubeconfig "$KUBERNETES/kubeconfig" > snapshot-controller.log 2>&1 &
else
    {
        definition VolumeSnapshotClass volumesnapshotclasses Cluster
        definition VolumeSnapshotContent volumesnapshotcontents Cluster
        definition VolumeSnapshot volumesnapshots Namespaced
    } | apply
fi
kubectl wait --for condition=Established crd --all

bind_snapshot() { # NAME CLAIM
    [ -z "${SNAPSHOT_CONTROLLER:-}" ] || return 0
    apply << END
apiVersion: $group/v1
kind: VolumeSnapshotContent
metadata: {name: $1}
spec:
  driver: dfs
  deletionPolicy: Delete
  source: {volumeHandle: $(directory "$2")}
  volumeSnapshotRef: {namespace: default, name: $1, uid: $(kubectl get volumesnapshot "$1" -o 'jsonpath={.metadata.uid}')}
END
    kubectl patch volumesnapshot "$1" --subresource status --type merge -p "{\"status\": {\"boundVolumeSnapshotContentName\": \"$1\"}}"
}
delete_snapshot() { # NAME
    if [ -z "${SNAPSHOT_CONTROLLER:-}" ]; then
        kubectl annotate volumesnapshotcontent "$1" snapshot.storage.kubernetes.io/volumesnapshot-being-deleted=yes
        kubectl delete volumesnapshotcontent "$1" --timeout 60s
    fi
    kubectl delete volumesnapshot "$1" --timeout 60s
}
