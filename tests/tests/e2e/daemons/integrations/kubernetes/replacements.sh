# Replaces and kills each part of the driver and a master, beside SQLite and a held lock.
# shellcheck shell=bash
start_all
example 2
bound shared
python_pod first a shared '{name: data, mountPath: /part, subPath: part}'
python_pod second b shared
claim viewed dfs | sed s/ReadWriteMany/ReadOnlyMany/ | apply
bound viewed
pod viewer a viewed
ready first second viewer
kubectl exec first -- python3 -c "$(< "${here:?}/load.py")" >> load 2>&1 &
load=$!
await inside second 'test -s /data/db'
survives() { # WHAT
    await has_settled
    inside first 'date > /part/alive'
    says Read-only inside viewer 'touch /data/new'
    inside second '/usr/bin/flock -n -E 7 /data/lock true || test $? = 7; ! /usr/bin/flock -n /data/lock true'
    echo "after $1" >> load
}
kill_on_a() { on a pkill -KILL -f "^($1)"; }

image 2
IMAGE=localhost/dfs:2 example 1
survives 'the upgrade'
driver delete pod -l app=dfs-fdstore
survives 'the store'
driver delete pod -l app=dfs-node
survives 'the deletion'
driver set env daemonset/dfs-node DFS_FUSE_CACHE_BYTES=1GiBB
await says 1GiBB driver get events
driver rollout undo daemonset/dfs-node
survives 'a wrong setting'
# This mount passes the check, and fails only when it starts.
mkdir fake
cp cluster/image/root/bin/busybox fake
printf '#!/fake/busybox sh\ncase "$*" in *--check-config) exit 0 ;; *) exit 1 ;; esac\n' > fake/dfs-fuse
chmod +x fake/dfs-fuse
driver patch daemonset/dfs-node -p "
spec: {template: {spec: {
  volumes: [{name: fake, hostPath: {path: $PWD/fake}}],
  containers: [{name: node, volumeMounts: [{name: fake, mountPath: /fake}], env: [{name: PATH, value: '/fake:/usr/bin'}]}]}}}"
await says 'the mount has ended' driver logs -l app=dfs-node
await says BackOff driver get events
inside first 'date > /part/alive'
inside second 'date > /data/alive'
driver rollout undo daemonset/dfs-node
survives 'a failing successor'
dfs authority renew
IMAGE=localhost/dfs:2 example 1
survives 'the renewal'
signal STOP 1
survives 'the leader'
signal CONT 1
cat load
[[ $(< load) != *error* ]]
: > load
kill_on_a 'dfs-kubernetes node|dfs-fuse'
survives 'the kill'
inside second 'touch /data/stop'
wait $load || { cat load; false; }
cat load

# The first attempt at a handover gives up after 60 s.
on control kill -STOP "$(< 1/run/dfs/minion.pid)"
inside first 'seq 100000 > /data/stalled' &
await inside first 'test -s /data/stalled'
driver delete pod -l app=dfs-node --wait=false
sleep 65
on control kill -CONT "$(< 1/run/dfs/minion.pid)"
wait $!
await has_settled
inside first 'seq 100000 | cmp - /data/stalled'

kill_on_a kubelet
pod third a shared
ready third
kill_on_a 'dfs-kubernetes (node|fdstore)|dfs-fuse'
await says 'restart the containers' driver logs -l app=dfs-node
says 'not connected' inside first 'touch /data/dead'
on a pkill -KILL -u 1000 sleep
await inside first 'test -s /data/db; test -s /part/alive'

for n in 1 2 3; do signal STOP $n; done
pod late b shared
event 'dfs does not answer on this node'
kubectl delete pod late second --timeout 70s
for n in 1 2 3; do signal CONT $n; done
kubectl delete events --all > /dev/null
await dfs revoke dfs-node
pod refused a shared
event 'dfs does not answer on this node'
kubectl delete pod refused third --timeout 70s
