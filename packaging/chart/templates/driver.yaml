{{- /* The pods read the masters' addresses from their Secrets, and reread renewed certificates. */}}
{{- $text := .Files.Get "driver.yaml" | replace "$NAMESPACE" .Release.Namespace | replace "$NAME" .Values.name }}
{{- $text = $text | replace "$KUBELET" (clean .Values.kubeletDir) | replace "$MASTERS" `""` | replace "$CERTIFICATES" "" }}
{{- range splitList "\n---\n" $text }}
{{- $object := fromYaml . }}
{{- if eq $object.metadata.name "dfs-fdstore" }}{{ $_ := set $object.spec "updateStrategy" (dict "type" "RollingUpdate") }}{{ end }}
---
{{ if has $object.kind (list "Deployment" "DaemonSet") }}
{{- include "dfs.workload" (list $ $object (get $.Values (trimPrefix "dfs-" $object.metadata.name))) }}
{{- else }}
{{- toYaml $object }}
{{- end }}
{{- end }}
{{- if .Capabilities.APIVersions.Has "snapshot.storage.k8s.io/v1" }}
---
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotClass
metadata: {name: {{ quote .Values.name }}}
driver: {{ quote .Values.name }}
deletionPolicy: Delete
{{- end }}
