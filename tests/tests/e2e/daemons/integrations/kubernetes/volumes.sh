# The life of a volume, and each kind of wrong request.
# shellcheck shell=bash disable=SC2016 # other shells expand the quoted scripts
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
example 5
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
{ class typo 'parameters: {replicas: "2"}'; class option 'mountOptions: [hard]'; claim block dfs 'volumeMode: Block'; } | apply
static above restored/../..
static link restored/link
static missing missing
static foreign restored/part 'persistentVolumeReclaimPolicy: Delete, mountOptions: [ro]'
for remedy in 'only copies, inodes and mode' 'remove the mount option' 'without volumeMode' 'contains `..`' 'symbolic link' 'does not exist; name'; do
    event "$remedy"
done
ready foreign
says 'Read-only' inside foreign 'touch /data/new'
kubectl delete pod/{above,link,missing,foreign} pvc/{typo,option,block,foreign}
event 'the directory stays'
[ "$before" = "$(dfs ls /kubernetes)" ]
inside back 'test -s /data/part/numbers'

class small 'parameters: {copies: "1", inodes: "5", mode: "0750"}' | sed s/ReadWriteMany/ReadOnlyMany/ | apply
bound small
pod small a small
ready small
says '/data fuse.dfs ro,' inside small 'cat /proc/mounts'
says 750 dfs stat "/kubernetes/$(directory small)"
says default.small dfs policy list
kubectl delete pods --all
example 6
for node in a b; do [[ $(on $node cat /proc/mounts) != *fuse.dfs* ]]; done
dfs stat /kubernetes/restored/last
