# The dfs driver, for `dfs kubernetes` and the Helm chart.
# GKE admits the critical priority classes only in a namespace with such a quota.
apiVersion: v1
kind: ResourceQuota
metadata: {name: dfs-critical, namespace: "$NAMESPACE"}
spec:
  hard: {pods: "10k"}
  scopeSelector:
    matchExpressions: [{scopeName: PriorityClass, operator: In, values: [system-node-critical, system-cluster-critical]}]
---
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata: {name: "$NAME"}
# An fsGroup would walk the whole volume at each start of a pod.
spec: {attachRequired: false, fsGroupPolicy: None}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: "$NAME"}
provisioner: "$NAME"
allowVolumeExpansion: true
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: dfs-provisioner, namespace: "$NAMESPACE"}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: "$NAME-provisioner"}
rules:
  - {apiGroups: [""], resources: [persistentvolumes], verbs: [get, list, watch, create, patch, delete]}
  - {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [get, list, watch, patch]}
  - {apiGroups: [""], resources: [persistentvolumeclaims/status], verbs: [patch]}
  - {apiGroups: [storage.k8s.io], resources: [storageclasses], verbs: [get]}
  - {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshots], verbs: [get]}
  - {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshotcontents], verbs: [get, list, watch, patch]}
  - {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshotcontents/status], verbs: [patch]}
  - {apiGroups: [events.k8s.io], resources: [events], verbs: [create, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: "$NAME-provisioner"}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: "$NAME-provisioner"}
subjects: [{kind: ServiceAccount, name: dfs-provisioner, namespace: "$NAMESPACE"}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: dfs-provisioner, namespace: "$NAMESPACE"}
spec:
  selector: {matchLabels: {app: dfs-provisioner}}
  template:
    metadata:
      labels: {app: dfs-provisioner}
      annotations: {dfs/certificates: "$CERTIFICATES"}
    spec:
      serviceAccountName: dfs-provisioner
      hostNetwork: true
      enableServiceLinks: false
      nodeSelector: {kubernetes.io/os: linux}
      priorityClassName: system-cluster-critical
      containers:
        - name: provisioner
          image: "$IMAGE"
          imagePullPolicy: IfNotPresent
          args: [provisioner]
          env:
            - {name: DFS_DRIVER, value: "$NAME"}
            - {name: DFS_MASTER, value: $MASTERS}
            - {name: DFS_POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: DFS_POD_UID, valueFrom: {fieldRef: {fieldPath: metadata.uid}}}
            - {name: DFS_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts: [{name: identity, mountPath: /identity}]
      volumes: [{name: identity, secret: {secretName: dfs-provisioner, defaultMode: 256}}]
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: dfs-fdstore, namespace: "$NAMESPACE"}
spec:
  selector: {matchLabels: {app: dfs-fdstore}}
  # This pod holds the mount while dfs-node is replaced. So the two are never replaced together.
  updateStrategy: {type: OnDelete}
  template:
    metadata:
      labels: {app: dfs-fdstore}
    spec:
      automountServiceAccountToken: false
      hostNetwork: true
      enableServiceLinks: false
      nodeSelector: {kubernetes.io/os: linux}
      priorityClassName: system-node-critical
      tolerations: [{operator: Exists}]
      terminationGracePeriodSeconds: 330
      containers:
        - name: fdstore
          image: "$IMAGE"
          imagePullPolicy: IfNotPresent
          args: [fdstore, /store/socket]
          # This reserves the room of dfs-node. Requests of a pod that surges would evict other pods.
          resources: {requests: {cpu: 100m, memory: 256Mi}}
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts: [{name: store, mountPath: /store}]
      volumes: [{name: store, hostPath: {path: "$KUBELET/plugins/$NAME/store", type: DirectoryOrCreate}}]
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: dfs-node, namespace: "$NAMESPACE"}
spec:
  selector: {matchLabels: {app: dfs-node}}
  updateStrategy: {rollingUpdate: {maxSurge: 1, maxUnavailable: 0}}
  template:
    metadata:
      labels: {app: dfs-node}
      annotations: {dfs/certificates: "$CERTIFICATES"}
    spec:
      automountServiceAccountToken: false
      hostNetwork: true
      # The mount reads the groups and pending signals of its callers.
      hostPID: true
      enableServiceLinks: false
      nodeSelector: {kubernetes.io/os: linux}
      priorityClassName: system-node-critical
      tolerations: [{operator: Exists}]
      # Time for a handover that fails, and for saving the unsent changes afterwards.
      terminationGracePeriodSeconds: 330
      containers:
        - name: node
          image: "$IMAGE"
          imagePullPolicy: IfNotPresent
          args: [node]
          env:
            - {name: DFS_DRIVER, value: "$NAME"}
            - {name: DFS_MASTER, value: $MASTERS}
            - {name: DFS_KUBELET, value: "$KUBELET"}
            - {name: DFS_NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
          # A memory limit or a liveness probe would interrupt all volumes of the node.
          startupProbe: {exec: {command: [dfs-kubernetes, check]}, periodSeconds: 1, timeoutSeconds: 10, failureThreshold: 100000000}
          securityContext: {privileged: true}
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - {name: identity, mountPath: /identity}
            - {name: own, mountPath: "$KUBELET/plugins/$NAME", mountPropagation: Bidirectional}
            - {name: pods, mountPath: "$KUBELET/pods", mountPropagation: Bidirectional}
            - {name: registry, mountPath: "$KUBELET/plugins_registry"}
      volumes:
        - {name: identity, secret: {secretName: dfs-node, defaultMode: 256}}
        - {name: own, hostPath: {path: "$KUBELET/plugins/$NAME", type: DirectoryOrCreate}}
        - {name: pods, hostPath: {path: "$KUBELET/pods", type: Directory}}
        - {name: registry, hostPath: {path: "$KUBELET/plugins_registry", type: Directory}}
