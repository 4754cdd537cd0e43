# The chart's cluster gets a fourth node, which is retired, emptied, retired again and removed.
# shellcheck shell=bash
start_kubernetes a b c d
server() { driver get pods -l app=dfs-server --field-selector "spec.nodeName=$1" -o name; }
dfs() { driver exec "$(server a)" -- dfs "$@"; }
deploy() { helm upgrade --install dfs "$CHART" -n dfs-system --create-namespace --set "image=$IMAGE,servers.nodes={$1}" --wait; }
has_ready() { [ "$(driver get deployment dfs-server -o 'jsonpath={.status.readyReplicas}')" = "$1" ]; }
retire() {
    dfs machine retire d
    await says 'is retired' driver logs "$(server d)" --tail 3
    await has_ready 3
}
deploy a,b,c
deploy a,b,c,d
await says 4 eval 'dfs minion list | grep -c alive'
retire
on d sh -c 'rm -r /var/lib/dfs-server/*'
await has_ready 4
retire
await eval "! says d driver get configmap dfs-filesystem -o 'jsonpath={.data.members}'"
deploy a,b,c
await has_settled
[ -z "$(server d)" ]
says '3 of 3 answer' dfs master list
