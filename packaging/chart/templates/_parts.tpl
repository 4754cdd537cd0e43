{{/* The chart's own cluster as YAML: its nodes and folder. Empty for an existing cluster. */}}
{{- define "dfs.servers" -}}
{{- $earlier := (lookup "v1" "ConfigMap" .Release.Namespace "dfs-servers").data | default dict }}
{{- if or .Values.token .Values.tokenSecret }}
  {{- if and .Values.token .Values.tokenSecret }}{{ fail "set only one of token and tokenSecret" }}{{ end }}
  {{- if or $earlier .Values.servers.nodes }}
    {{- fail "a token is for an existing cluster, but this release has its own servers: remove the token, or use another namespace" }}
  {{- end }}
{{- /* An upgrade that omits the spent token must not start a new file system. */}}
{{- else if or $earlier .Values.servers.nodes (not (lookup "v1" "Secret" .Release.Namespace "dfs-node")) }}
  {{- $before := splitList "," ($earlier.nodes | default "") | compact }}
  {{- $nodes := .Values.servers.nodes | default $before }}
  {{- if not $nodes }}
    {{- range (lookup "v1" "Node" "" "").items }}
      {{- $labels := .metadata.labels }}
      {{- $fits := and (eq (get $labels "kubernetes.io/os") "linux") (not .spec.taints) }}
      {{- range $key, $value := $.Values.nodeSelector }}{{ $fits = and $fits (eq (get $labels $key) $value) }}{{ end }}
      {{- if $fits }}{{ $nodes = append $nodes .metadata.name }}{{ end }}
    {{- end }}
  {{- end }}
  {{- if or (not $nodes) (gt (len $nodes) 50) }}{{ fail "set servers.nodes to the 1 to 50 nodes that store data" }}{{ end }}
  {{- $record := (lookup "v1" "ConfigMap" .Release.Namespace "dfs-filesystem").data | default dict }}
  {{- $members := splitList "," ($record.members | default "") }}
  {{- range $before }}
    {{- if and (has . $members) (not (has . $nodes)) }}
      {{- fail (printf "servers.nodes lacks %s, which has data: list it, or run `dfs machine retire %s` and wait 10 s" . .) }}
    {{- end }}
  {{- end }}
  {{- /* `helm template` finds nothing at all. */}}
  {{- if lookup "v1" "Namespace" "" "kube-system" }}
    {{- range $nodes }}
      {{- if not (has . $before) }}
        {{- $node := lookup "v1" "Node" "" . }}
        {{- if not $node }}{{ fail (printf "servers.nodes has %s, which is no node" .) }}{{ end }}
        {{- /* These labels mark the managed pools of GKE, EKS, Karpenter, AKS, DigitalOcean, Linode and Scaleway. */}}
        {{- range list "cloud.google.com/gke-nodepool" "eks.amazonaws.com/nodegroup" "karpenter.sh/nodepool" "kubernetes.azure.com/agentpool" "doks.digitalocean.com/node-pool" "lke.linode.com/pool-id" "k8s.scaleway.com/pool" }}
          {{- if and (hasKey ($node.metadata.labels | default dict) .) (not $.Values.servers.nodesAreKept) }}
            {{- fail (printf "node %s is in a managed pool (%s), whose upgrade would delete the data: choose other servers.nodes, or turn off the pool's automatic upgrades and repairs and set servers.nodesAreKept=true" $node.metadata.name .) }}
          {{- end }}
        {{- end }}
      {{- end }}
    {{- end }}
  {{- end }}
  {{- if and $earlier (ne (toString .Values.servers.port) $earlier.port) }}
    {{- fail (printf "servers.port cannot change: set it to %s" $earlier.port) }}
  {{- end }}
  {{- $folder := .Values.servers.folder | default $earlier.folder | default (printf "/var/lib/%s-server" .Values.name) | clean }}
  {{- if ne $folder ($earlier.folder | default $folder) }}
    {{- fail (printf "servers.folder cannot change: the data is in %s" $earlier.folder) }}
  {{- end }}
  {{- /* `helm upgrade --set` resets all other values. */}}
  {{- $placing := merge (pick .Values.servers.master "copies" "copies-min") (pick .Values.servers.minion "reserve" "rack") }}
  {{- range .Values.servers.disks }}{{ $_ := set $placing (clean .) "disk" }}{{ end }}
  {{- $had := splitList "," ($earlier.placing | default "") | compact }}
  {{- range (lookup "apps/v1" "Deployment" .Release.Namespace "dfs-server" | dig "spec" "template" "spec" "volumes" list) }}
    {{- if hasPrefix "disk-" .name }}{{ $had = append $had .hostPath.path }}{{ end }}
  {{- end }}
  {{- range $had }}
    {{- if not (or (hasKey $placing .) (has . $.Values.servers.drop)) }}
      {{- fail (printf "the servers would lose %s, which places data: repeat your values, as with --reset-then-reuse-values, or list it in servers.drop" .) }}
    {{- end }}
  {{- end }}
  {{- dict "nodes" $nodes "folder" $folder "placing" (keys $placing | sortAlpha | join ",") | toYaml }}
{{- end }}
{{- end }}

{{/* Prints a workload with the values of its part. The argument is a list: the root, the workload and the part. */}}
{{- define "dfs.workload" -}}
{{- $values := (index . 0).Values }}{{ $object := index . 1 }}{{ $part := index . 2 }}
{{- $pod := $object.spec.template.spec }}{{ $container := first $pod.containers }}
{{- $_ := set $container "image" (required "set image to the image of dfs in your registry" $values.image) }}
{{- $_ := merge $pod.nodeSelector $values.nodeSelector }}
{{- range $values.imagePullSecrets }}
  {{- $_ := set $pod "imagePullSecrets" (append ($pod.imagePullSecrets | default list) (dict "name" .)) }}
{{- end }}
{{- $_ := mergeOverwrite $pod (pick $part "tolerations" "priorityClassName") }}
{{- with $part.resources }}{{ $_ := set $container "resources" . }}{{ end }}
{{- range $key, $program := dict "mount" "FUSE" "master" "MASTER" "minion" "MINION" }}
  {{- range $name, $value := get $part $key | default dict }}
    {{- $variable := printf "DFS_%s_%s" $program (replace "-" "_" $name | upper) }}
    {{- $text := ternary $value (toJson $value) (kindIs "string" $value) }}
    {{- $_ := set $container "env" (append $container.env (dict "name" $variable "value" $text)) }}
  {{- end }}
{{- end }}
{{- toYaml $object }}
{{- end }}
