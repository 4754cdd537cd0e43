{{- /* The pods read the masters' addresses from their Secrets, and reread renewed certificates. */}}
{{- $text := .Files.Get "driver.yaml" | replace "$NAMESPACE" .Release.Namespace | replace "$NAME" .Values.name }}
{{- $text = $text | replace "$KUBELET" (clean .Values.kubeletDir) | replace "$MASTERS" `""` | replace "$CERTIFICATES" "" }}
{{- $earlier := dig "metadata" "annotations" "dfs/below" "" (lookup "storage.k8s.io/v1" "CSIDriver" "" .Values.name) }}
{{- $below := .Values.below | default $earlier | default "/kubernetes" | clean }}
{{- if ne $below ($earlier | default $below) }}{{ fail (printf "below cannot change: the volumes are in %s" $earlier) }}{{ end }}
{{- range splitList "\n---\n" $text }}
{{- $object := fromYaml . }}
{{- if eq $object.kind "CSIDriver" }}{{ $_ := set $object.metadata "annotations" (dict "dfs/below" $below) }}{{ end }}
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
