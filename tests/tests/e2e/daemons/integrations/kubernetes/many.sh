# Makes and deletes volumes while two provisioners are killed, and mounts 100 on one node.
# shellcheck shell=bash disable=SC2016 # other shells expand the quoted scripts
start_all
driver scale deployment/dfs-provisioner --replicas 2
directories() { dfs ls /kubernetes | grep -o 'default[.].*' | sort || true; }
agrees() { # COUNT: each directory has a volume, and each volume a directory
    [ "$(directories)" = "$(kubectl get pv -o 'jsonpath={range .items[*]}{.spec.csi.volumeHandle}{"\n"}{end}' | sort)" ] \
        && [ "$(directories | wc -l)" = "$1" ]
}
has_between() { local count; count=$(directories | wc -l); (($1 <= count && count <= $2)); }
kill_provisioners() { on control pkill -KILL -f '^dfs-kubernetes provisioner'; }

# Concurrent claims are at different steps at each kill.
for n in {1..120}; do claim "v$n" dfs; done | apply &
await has_between 10 120
kill_provisioners
wait $!
kubectl delete pvc v{1..20} --wait=false > /dev/null
await agrees 100
bound v{21..120}
mounts="" volumes=""
for n in {22..120}; do
    mounts+="{name: v$n, mountPath: /v$n}," volumes+="{name: v$n, persistentVolumeClaim: {claimName: v$n}},"
done
pod all a v21 "$mounts" "$volumes"
ready all
inside all 'for volume in /v[0-9]*; do seq 9999 > $volume/file; done'
[ "$(dfs status --details | grep -c ' a  *mount of')" = 1 ]
kib=$(on a sh -c 'for pid in $(pgrep -f "^(dfs-kubernetes (node|fdstore)|dfs-fuse)"); do cat /proc/$pid/smaps_rollup; done' \
    | awk '/^Pss:/ { sum += $2 } END { print sum }')
echo "the node's processes use $((kib / 1024)) MiB"
((0 < kib && kib < 100 * 1024))

await says 'its own --name and --below' driver get events

kubectl delete pod all
kubectl delete pvc v{21..119} --wait=false > /dev/null &
await has_between 0 98
kill_provisioners
wait $!
await agrees 1
dfs stat "/kubernetes/$(directory v120)/file"
