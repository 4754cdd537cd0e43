{{- /* The pods read the masters' addresses from their Secrets, and reread renewed certificates. */}}
{{- $text := .Files.Get "driver.yaml" | replace "$NAMESPACE" .Release.Namespace | replace "$NAME" .Values.name }}
{{- $text = $text | replace "$MASTERS" `""` | replace "$CERTIFICATES" "" }}
{{- $driver := lookup "storage.k8s.io/v1" "CSIDriver" "" .Values.name }}
{{- $earlier := dig "metadata" "annotations" "dfs/below" "" $driver }}
{{- $kubelet := dig "metadata" "annotations" "dfs/kubelet" "" $driver }}
{{- $kubelet = .Values.kubeletDir | default $kubelet | default "/var/lib/kubelet" | clean }}
{{- $text = replace "$KUBELET" $kubelet $text }}
{{- $name := dig "metadata" "annotations" "dfs/name" .Values.name (lookup "apps/v1" "Deployment" .Release.Namespace "dfs-provisioner") }}
{{- if ne $name .Values.name }}{{ fail (printf "name cannot change: set it to %s" $name) }}{{ end }}
{{- $below := .Values.below | default $earlier | default "/kubernetes" | clean }}
{{- if ne $below ($earlier | default $below) }}{{ fail (printf "below cannot change: the volumes are in %s" $earlier) }}{{ end }}
{{- range splitList "\n---\n" $text }}
{{- $object := fromYaml . }}
{{- if eq $object.kind "CSIDriver" }}{{ $_ := set $object.metadata "annotations" (dict "dfs/below" $below "dfs/kubelet" $kubelet) }}{{ end }}
{{- if and (eq $object.kind "Deployment") (eq $object.metadata.name "dfs-provisioner") }}
  {{- $_ := set $object.metadata "annotations" (dict "dfs/name" $name) }}
{{- end }}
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
