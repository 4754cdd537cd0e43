{{- /* Each listed node has one pod, whose whole state is in the node's folders. So the pods are interchangeable. */}}
{{- define "dfs.deployment" -}}
{{- $servers := include "dfs.servers" . | fromYaml -}}
apiVersion: apps/v1
kind: Deployment
metadata: {name: dfs-server, namespace: {{ quote .Release.Namespace }}}
spec:
  replicas: {{ len $servers.nodes }}
  selector: {matchLabels: {app: dfs-server}}
  strategy: {rollingUpdate: {maxSurge: 0, maxUnavailable: 1}}
  # A pod is ready only after the repair.
  progressDeadlineSeconds: 86400
  template:
    metadata:
      labels: {app: dfs-server}
    spec:
      serviceAccountName: dfs-setup
      hostNetwork: true
      enableServiceLinks: false
      nodeSelector: {kubernetes.io/os: linux}
      priorityClassName: system-cluster-critical
      terminationGracePeriodSeconds: 120
      # The data cannot follow a pod, so an eviction from a silent node would help nothing.
      tolerations:
        - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute}
        - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute}
        - {key: node.kubernetes.io/disk-pressure, operator: Exists}
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
              {{- range $servers.nodes }}
              - matchFields: [{key: metadata.name, operator: In, values: [{{ quote . }}]}]
              {{- end }}
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - {labelSelector: {matchLabels: {app: dfs-server}}, topologyKey: kubernetes.io/hostname}
      containers:
        - name: server
          imagePullPolicy: IfNotPresent
          args:
            - machine
            - --nodes={{ join "," $servers.nodes }}
            - --masters={{ ternary 3 1 (ge (len $servers.nodes) 3) }}
            - --port={{ .Values.servers.port }}
            {{- range .Values.servers.disks }}
            - --disks={{ clean . }}
            {{- end }}
          env:
            - {name: DFS_NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            - {name: DFS_ADDRESS, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}
          resources: {requests: {cpu: 200m, memory: 512Mi}}
          readinessProbe: {exec: {command: [dfs-kubernetes, check]}, periodSeconds: 2, timeoutSeconds: 10, failureThreshold: 1}
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - {name: state, mountPath: /var/lib/dfs}
            - {name: state, mountPath: /etc/dfs, subPath: settings}
            {{- range $number, $disk := .Values.servers.disks }}
            - {name: disk-{{ $number }}, mountPath: {{ clean $disk | quote }}}
            {{- end }}
      volumes:
        - {name: state, hostPath: {path: {{ quote $servers.folder }}, type: DirectoryOrCreate}}
        {{- range $number, $disk := .Values.servers.disks }}
        - {name: disk-{{ $number }}, hostPath: {path: {{ clean $disk | quote }}, type: Directory}}
        {{- end }}
{{- end }}
{{- with include "dfs.servers" . | fromYaml }}
{{- $part := deepCopy $.Values.servers }}
{{- if not (or $part.disks (hasKey $part.minion "reserve")) }}{{ $_ := set $part.minion "reserve" "20%" }}{{ end }}
{{ include "dfs.workload" (list $ (include "dfs.deployment" $ | fromYaml) $part) }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: dfs-server, namespace: {{ quote $.Release.Namespace }}}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {app: dfs-server}}
---
# A later installation finds the data through this.
apiVersion: v1
kind: ConfigMap
metadata:
  name: dfs-servers
  namespace: {{ quote $.Release.Namespace }}
  annotations: {helm.sh/resource-policy: keep}
data:
  nodes: {{ join "," .nodes | quote }}
  folder: {{ quote .folder }}
  port: {{ quote $.Values.servers.port }}
  placing: {{ quote .placing }}
{{- end }}
