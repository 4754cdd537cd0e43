# The chart connects to an existing cluster, and follows a renewal of its authority.
# shellcheck shell=bash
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
