# Replaces and kills each part of the driver and a master, beside SQLite and a held lock.
# shellcheck shell=bash
example 2
# The pods borrow this machine's Python.
mounts="" volumes=""
for folder in usr lib lib64; do
    [ -e /$folder ] || continue
    mounts+="{name: $folder, mountPath: /$folder, readOnly: true}," volumes+="{name: $folder, hostPath: {path: /$folder}},"
done
bound shared
pod first a shared "$mounts {name: data, mountPath: /part, subPath: part}" "$volumes"
pod second b shared "$mounts" "$volumes"
ready first second
kubectl exec first -- python3 -c "$(< "${here:?}/load.py")" >> load 2>&1 &
load=$!
await inside second 'test -s /data/db'
has_settled() { [ "$(driver get pods --no-headers | awk '{ print $2, $3 }' | uniq -c | xargs)" = '5 1/1 Running' ]; }
survives() { # WHAT
    await has_settled
    inside first 'date > /part/alive'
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
