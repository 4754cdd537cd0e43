# The life of a volume, and each kind of wrong request.
# shellcheck shell=bash disable=SC2016 # other shells expand the quoted scripts
start_all
time { example 2; bound shared; }
pod first a shared '{name: data, mountPath: /part, subPath: part}'
pod second b shared '{name: data, mountPath: /view, readOnly: true}'
ready first second
inside first 'seq 100000 > /part/numbers'
inside second 'seq 100000 | cmp - /view/part/numbers; test $(stat -c %u /data/part/numbers) = 1000'
says 'Read-only' inside second 'touch /view/new'
fill='dd if=/dev/zero of=/data/large bs=1M count=120 conv=fsync; rm /data/large'
says 'quota exceeded' inside first "$fill"
example 3
await says 1Gi kubectl get pvc shared
inside first "$fill"
await says '"shared"} 1.073741824e+09' on a curl -sk https://127.0.0.1:10250/metrics

example 4
pod clone b copy
ready clone
inside clone 'seq 100000 | cmp - /data/part/numbers; echo last > /data/last'
inside first 'test ! -e /data/last'
DIRECTORY=$(directory copy)
kubectl delete pod/clone pvc/copy
await says 'not found' kubectl get pv "pvc-${DIRECTORY##*.}"
says 'no such' dfs stat "/kubernetes/$DIRECTORY"
example 6
pod back a restored
ready back
says last inside back 'cat /data/last; ln -s /etc /data/link'

# The provisioner learns of a clone only after the deletion of its source.
from() { echo "dataSource: {kind: PersistentVolumeClaim, name: $1}"; }
claim source dfs "$(from shared)" | apply
bound source
driver scale deployment/dfs-provisioner --replicas 0
await says 'No resources' driver get pods -l app=dfs-provisioner
claim heir dfs "$(from source)" | apply
gone=$(directory source)
kubectl delete pvc source
driver scale deployment/dfs-provisioner --replicas 1
bound heir
await says 'no such' dfs stat "/kubernetes/$gone"
dfs stat "/kubernetes/$(directory heir)/part/numbers"

before=$(dfs ls /kubernetes)
class() { # NAME FIELD
    printf -- '---\napiVersion: storage.k8s.io/v1\nkind: StorageClass\nmetadata: {name: %s}\nprovisioner: dfs\n%s\n' "$@"
    claim "$1" "$1"
}
static() { # NAME HANDLE [FIELDS]
    apply << END
apiVersion: v1
kind: PersistentVolume
metadata: {name: $1, annotations: {pv.kubernetes.io/provisioned-by: dfs}}
spec: {accessModes: [ReadWriteMany], capacity: {storage: 1Gi}, csi: {driver: dfs, volumeHandle: "$2"}, ${3:-}}
$(claim "$1" "" "volumeName: $1")
END
    bound "$1"
    pod "$1" a "$1"
}
class noexec 'mountOptions: [noexec]' | apply
{ class typo 'parameters: {replicas: "2"}'; class option 'mountOptions: [hard]'; claim block dfs 'volumeMode: Block'; } | apply
static above restored/../..
static link restored/link
static missing missing
static foreign restored/part 'persistentVolumeReclaimPolicy: Delete, mountOptions: [ro]'
for remedy in 'only copies, inodes, mode' 'protects nothing' 'remove the mount option' 'without volumeMode' 'contains `..`' 'symbolic link' 'does not exist; name'; do
    event "$remedy"
done
ready foreign
says 'Read-only' inside foreign 'touch /data/new'
kubectl delete pod/{above,link,missing,foreign} pvc/{noexec,typo,option,block,foreign}
event 'the directory stays'
[ "$before" = "$(dfs ls /kubernetes)" ]
inside back 'test -s /data/part/numbers'

class small 'parameters: {copies: "1", inodes: "5", mode: "0750", uid: "1000", gid: "50"}' | sed s/ReadWriteMany/ReadOnlyMany/ | apply
bound small
# This runc clears the flags of a bind.
on a sh -ec 'printf "#!/bin/sh\nexec %s \"\$@\"\n" "$(dirname "$(command -v kubelet)")/../runc/bin/runc" > /var/lib/runc
    chmod +x /var/lib/runc; mount --bind /var/lib/runc "$(command -v runc)"'
pod small a small
ready small
says Read-only inside small 'touch /data/new'
says '750 1000 50' inside small 'stat -c "%a %u %g" /data'
says default.small dfs policy list

# A retained volume grows with its next claim, and needs no driver for its deletion.
class keep $'reclaimPolicy: Retain\nallowVolumeExpansion: true' | sed 's/ReadWriteMany/ReadOnlyMany, &/' | apply
bound keep
kept=$(kubectl get pvc keep -o 'jsonpath={.spec.volumeName}')
kubectl delete pvc keep
await says Released kubectl get pv "$kept"
kubectl patch pv "$kept" -p '{"spec": {"claimRef": null}}'
claim again keep "volumeName: $kept" | apply
bound again
kubectl patch pvc again -p '{"spec": {"resources": {"requests": {"storage": "2Gi"}}}}'
await says 2Gi kubectl get pvc again

# Another node replaces a file and a directory that are bound with subPath.
pod editor a again
ready editor
inside editor 'echo old > /data/file; mkdir /data/site'
pod user b again '{name: data, mountPath: /file, subPath: file}, {name: data, mountPath: /site, subPath: site}'
ready user
inside editor 'rmdir /data/site; mkdir /data/site'
is_pinned() { dfs status --json | jq -e 'any(.sessions[]; .host == "b" and .open_inodes > 0)'; }
await is_pinned
inside editor 'echo new > /data/next; mv /data/next /data/file'
says old inside user 'cat /file'
on b pkill -KILL -u 1000 sleep
await says new inside user 'cat /file; touch /site/new'

kubectl delete pods --all
kubectl delete pvc again
example 7
for node in a b; do [[ $(on $node cat /proc/mounts) != *fuse.dfs* ]]; done
dfs stat /kubernetes/restored/last
kubectl delete pv "$kept" --timeout 30s
