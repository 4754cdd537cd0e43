{{- define "dfs.enrolment" -}}
{{- $secret := .Values.tokenSecret | default (and .Values.token "dfs-token") -}}
apiVersion: batch/v1
kind: Job
{{- /* A Job's pod cannot change, and `helm template` always has revision 1. */}}
metadata:
  name: dfs-enrol-{{ .Release.Revision }}-{{ list (omit .Values "token") $secret .Chart.Version | toJson | sha256sum | trunc 8 }}
  namespace: {{ quote .Release.Namespace }}
spec:
  backoffLimit: 3
  # Helm leaves the Job of a failed revision behind.
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      labels: {app: dfs-enrol}
    spec:
      serviceAccountName: dfs-setup
      restartPolicy: Never
      hostNetwork: true
      enableServiceLinks: false
      nodeSelector: {kubernetes.io/os: linux}
      securityContext: {runAsUser: 65534, runAsGroup: 65534}
      containers:
        - name: enrol
          imagePullPolicy: IfNotPresent
          args:
            - enrol
            - --name={{ .Values.name }}
            {{- with .Values.below }}
            - --below={{ . }}
            {{- end }}
            {{- if $secret }}
            - --token=/token/token
            {{- end }}
          env: [{name: DFS_ROOT, value: /work}, {name: HOME, value: /}]
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - {name: work, mountPath: /work}
            {{- if $secret }}
            - {name: token, mountPath: /token}
            {{- end }}
      volumes:
        - {name: work, emptyDir: {medium: Memory}}
        {{- with $secret }}
        - {name: token, secret: {secretName: {{ quote . }}}}
        {{- end }}
{{- end }}
{{- if or .Values.token .Values.tokenSecret (include "dfs.servers" .) }}
{{ include "dfs.workload" (list . (include "dfs.enrolment" . | fromYaml) (pick .Values.provisioner "tolerations")) }}
{{- with .Values.token }}
---
apiVersion: v1
kind: Secret
metadata: {name: dfs-token, namespace: {{ quote $.Release.Namespace }}}
data: {token: {{ b64enc . | quote }}}
{{- end }}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: dfs-setup, namespace: {{ quote .Release.Namespace }}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: dfs-setup, namespace: {{ quote .Release.Namespace }}}
rules:
  - {apiGroups: [""], resources: [secrets], verbs: [get, list, create, update, patch, delete]}
  - {apiGroups: [""], resources: [configmaps], verbs: [get, create, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: dfs-setup, namespace: {{ quote .Release.Namespace }}}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: dfs-setup}
subjects: [{kind: ServiceAccount, name: dfs-setup, namespace: {{ quote .Release.Namespace }}}]
{{- end }}
