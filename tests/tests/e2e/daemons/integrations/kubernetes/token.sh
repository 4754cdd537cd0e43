# The chart connects to an existing cluster, follows a renewal of its authority, and turns the disk cache on.
# shellcheck shell=bash disable=SC2016 # another shell expands the quoted script
start_kubernetes a b
start_dfs
invite() { dfs invite "$@" --advertise 127.0.0.1; }
upgrade() { helm upgrade dfs "$CHART" -n dfs-system --set image="$IMAGE" "$@" > /dev/null; }
helm install dfs "$CHART" -n dfs-system --create-namespace --set image="$IMAGE" --set-literal token="$(invite client)"
await says 'dfs invite admin' driver logs -l app=dfs-enrol
helm uninstall dfs -n dfs-system --wait
sudo() { "$@" --advertise 127.0.0.1; }
example 3 helm
example 2
bound shared
pod first a shared
ready first
inside first 'echo kept > /data/file'
await has_settled
[ "$(dfs identity list --json | jq '[.[] | select(.role == "admin" and .state != "revoked")] | length')" = 3 ]

# Without its token, the release still starts no servers.
image 2
IMAGE=localhost/dfs:2 upgrade --wait --timeout 90s
says 'not found' driver get deployment dfs-server
dfs authority renew
IMAGE=localhost/dfs:2 upgrade --set-literal token="$(invite admin)"
await eval '! says dfs- dfs authority status'
says kept inside first 'cat /data/file; echo more >> /data/file; sync /data/file'

# The disk cache outlasts the node's pod: the next one reads a file while no minion answers.
IMAGE=localhost/dfs:2 upgrade --set node.mount.cache-size=1GiB --wait --timeout 180s
await has_settled
pod writer b shared
ready writer
inside writer 'seq 1000000 > /data/numbers; sync /data/numbers'
inside first 'seq 1000000 | cmp - /data/numbers'
is_cached() { [ "$(on a du -sb /var/lib/kubelet/plugins/dfs/cache | cut -f 1)" -ge "$(seq 1000000 | wc -c)" ]; }
await is_cached
kubectl delete pod first
driver delete pod -l app=dfs-node
await has_settled
pod first a shared
ready first
on a sh -c 'dd if="$(echo /var/lib/kubelet/pods/*/volumes/*csi/*/mount/numbers)" iflag=nocache count=0'
on control kill -STOP "$(< 1/run/dfs/minion.pid)"
inside first 'seq 1000000 | cmp - /data/numbers'
