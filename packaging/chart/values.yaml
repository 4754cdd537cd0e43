# The image, as the kubelets pull it. A released chart names its own.
image: ""
# Names of Secrets for its registry.
imagePullSecrets: []

# The name of the driver and of its StorageClass.
name: dfs
# The directory of all volumes in dfs. It cannot change later. Default: /kubernetes.
below: ""
# The kubelets' real folder, without symbolic links. Default: as before, or /var/lib/kubelet.
kubeletDir: ""
# Labels of the nodes that may run any pod of dfs.
nodeSelector: {}

# The output of `dfs invite admin`, to use an existing cluster. Without a token, the chart runs its own.
token: ""
# Or the name of a Secret with that output under the key `token`.
tokenSecret: ""

# The chart's own cluster.
servers:
  # The nodes that store data. The first three also run masters; with fewer nodes, the first one.
  # Default: as before, or at first all Linux nodes without a taint.
  nodes: []
  # Accepts nodes of a provider's managed pool. Set it only if nothing replaces them, not even an upgrade.
  nodesAreKept: false
  # The folder on each node for keys, metadata and blocks. Default: as before, or /var/lib/NAME-server.
  folder: ""
  # Folders on each node for the blocks, one on each disk. They must exist. A folder that has blocks stays in use.
  disks: []
  # Disks and keys that an upgrade may remove, such as [/mnt/old, copies].
  drop: []
  # The master of the first node has this port, and its minion 100 more. Each further node adds 1. It cannot change.
  port: 7400
  # Keys of master.toml and minion.toml, such as `copies: 2`. An upgrade must repeat those that place data.
  master: {}
  # Without `disks`, the default `reserve` is 20%, because a kubelet evicts pods below 15 % of free space.
  minion: {}
  # Each part also takes resources, tolerations and priorityClassName.

node:
  # Keys of mount.toml, such as `cache-bytes: 1GiB`.
  mount: {}
provisioner: {}
fdstore: {}
