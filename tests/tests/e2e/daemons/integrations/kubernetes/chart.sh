# The chart's own cluster on three nodes: a snapshot, upgrades, a reinstallation and a lost node, beside SQLite.
# shellcheck shell=bash disable=SC2016 # other shells expand the quoted scripts
start_kubernetes a b c
# shellcheck source=/dev/null
. "${here:?}/snapshots.sh"
dfs() { driver exec "$(driver get pods -l app=dfs-server --field-selector spec.nodeName=b -o name)" -- dfs "$@"; }
upgrade() { helm upgrade dfs "$CHART" -n dfs-system --reset-then-reuse-values "$@" > /dev/null; }
# `dfs status` rightly warns that these masters share one address.
is_whole() { has_settled && dfs machine list --check && says '3 of 3 answer' dfs master list; }
start_load() {
    inside first 'rm -f /data/stop'
    loads=()
    for name in first second; do
        kubectl exec $name -- python3 -c "$(< "$here/load.py")" $name > load.$name 2>&1 &
        loads+=($!)
        await inside second "test -s /data/$name.began"
    done
    # SQLite's own pauses include its waits for the other writer.
    inside first 'until test -e /data/stop; do echo >> /data/ticks; sync /data/ticks; cat /proc/uptime; sleep 0.1; done' > ticks &
    loads+=($!)
}
end_load() {
    inside first 'touch /data/stop; rm /data/*.began'
    for load in "${loads[@]}"; do wait "$load" || { cat load.*; false; }; done
    awk 'last && $1 - last > most { most = $1 - last } { last = $1 } END { print "longest pause: " most " s" }' ticks
    [[ $(cat load.*) != *error* ]]
}
start_pods() { python_pod first a shared && python_pod second b shared && ready first second; }

for wrong in nodes=a servers.port=80 servers.master.copy=2 kubeletDir=relative node.resources.requests.cpu=much; do
    says "schema" helm install dfs "$CHART" -n dfs-system --set image="$IMAGE,$wrong"
done
kubectl label node b cloud.google.com/gke-nodepool=default
says 'managed pool' helm install dfs "$CHART" -n dfs-system --set image="$IMAGE"
helm install dfs "$CHART" -n dfs-system --set image="$IMAGE,servers.nodesAreKept=true" --dry-run=server > /dev/null
kubectl label node b cloud.google.com/gke-nodepool-
time example 1 helm
await is_whole
filesystem=$(driver get configmap dfs-filesystem -o 'jsonpath={.data.id}')
example 2
bound shared
example 3
start_pods
start_load

example 5
bind_snapshot monday shared
bound monday
python_pod restored b monday
ready restored
says "ok True" kubectl exec restored -- python3 -c 'import sqlite3; ask = sqlite3.connect("/data/db").execute
print(ask("pragma integrity_check").fetchone()[0], ask("select count(*) from t").fetchone()[0] > 0)'
says .snapshot.default.monday dfs ls /kubernetes
delete_snapshot monday
await eval '! says .snapshot dfs ls /kubernetes'
kubectl delete pod restored

image 2
IMAGE=localhost/dfs:2 example 2 helm
await is_whole
says 'retire c' upgrade --set 'servers.nodes={a,b}'
says 'no node' upgrade --set 'servers.nodes={a,b,c,typo}'
says 'cannot change' upgrade --set servers.port=7600
says 'cannot change' upgrade --set below=/other
says 'cannot change' upgrade --set servers.folder=/other
says 'has its own servers' upgrade --set token=some
says 20% driver get deployment dfs-server -o yaml
upgrade --set servers.minion.flight=much,servers.minion.rack=one
says 'would lose rack' upgrade --reset-values --set image="$IMAGE"
upgrade --reset-values --set image="$IMAGE,servers.drop={rack}" --dry-run=server
await says 'the minion has ended' driver get events
[ "$(driver get deployment dfs-server -o 'jsonpath={.status.readyReplicas}')" = 2 ]
helm rollback dfs -n dfs-system
await is_whole
end_load

# The first node, which has founded the file system, returns empty to a namespace without any record.
kubectl delete pod first second
helm uninstall dfs -n dfs-system --wait
await says 'No resources' driver get pods
driver delete secrets,configmaps --all
on a rm -r /var/lib/dfs-server
example 1 helm
await is_whole
[ "$(driver get configmap dfs-filesystem -o 'jsonpath={.data.id}')" = "$filesystem" ]
start_pods
inside first 'test -s /data/db'

start_load
dfs master lead c
on control pkill -KILL -P "$(on control pgrep -f '^unshare .* node c [0-9]+$')"
await says '2 of 3 answer' dfs master list
inside first 'seq 1000000 > /data/late; sync /data/late'
inside second 'seq 1000000 | cmp - /data/late'
await says 'dead' dfs minion list
end_load
