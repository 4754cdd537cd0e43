# run.sh SCENARIO BIN: starts Kubernetes, and runs SCENARIO.sh.
# shellcheck shell=bash
set -Eeuo pipefail
here=$(dirname "$(realpath "$0")") bin=$(realpath "$2") work=$(mktemp -d)
top=$here/../../../../../..
export KUBERNETES=$work/cluster IMAGE=localhost/dfs:1 CHART=$work/chart.tgz
cd "$work"
trap '"$here/down"; rm -rf --one-file-system "$work"' EXIT
trap '[ $BASH_SUBSHELL != 0 ] || explain "${BASH_LINENO[*]} $LINENO: $BASH_COMMAND"' ERR

on() { "$here/in" "$@"; }
kubectl() { on control kubectl "$@"; }
helm() { on control helm "$@"; }
driver() { kubectl -n dfs-system "$@"; }
sudo() { "$@"; }
# Three installations share the loopback device. $machine selects one.
installed() { on control env DFS_ROOT="$work/${machine:-1}" DFS_BIN="$bin" DFS_TIMEOUT=20s "$@"; }
dfs() { installed "$bin/dfs" "$@"; }
signal() { on control kill "-$1" "$(< "$2/run/dfs/master.pid")"; }
inside() { kubectl exec "$1" -- sh -ec "$2"; }
says() { local said; said=$("${@:2}" 2>&1 || true); [[ $said == *"$1"* ]] || { tail -n 5 <<< "$said"; false; }; }
await() {
    local end=$((SECONDS + 120))
    until "$@" > /dev/null 2>&1; do ((SECONDS < end)) || { "$@"; return; }; sleep 0.3; done
}
explain() {
    echo "failed in lines $1"
    kubectl get pods,pv,pvc -A | head -n 30 || true
    kubectl get events -A --field-selector type=Warning | tail || true
    driver logs -l app --prefix --tail 12 --max-log-requests 20 || true
}
example() { # NUMBER [GUIDE]
    eval "$(awk -v wanted="$1" '/^```/ { inside = !inside; n += inside; next } inside && n == wanted' "$top/docs/guides/${2:-kubernetes}.md")"
}
image() { # TAG
    "$top/packaging/kubernetes-image" "$bin" "$1" image.tar
    for node in "${nodes[@]}"; do on "$node" ctr -n k8s.io images import image.tar; done
}
apply() { kubectl apply -f - > /dev/null; }
claim() { # NAME CLASS [FIELDS]
    printf -- '---\napiVersion: v1\nkind: PersistentVolumeClaim\nmetadata: {name: %s}\n' "$1"
    echo "spec: {storageClassName: '$2', accessModes: [ReadWriteMany], resources: {requests: {storage: 1Gi}}, ${3:-}}"
}
bound() { kubectl wait --for 'jsonpath={.status.phase}=Bound' --timeout 120s pvc "$@" > /dev/null; }
ready() { kubectl wait --for condition=Ready --timeout 180s pod "$@"; }
event() { await says "$1" kubectl get events; }
directory() { echo "default.$1.$(kubectl get pvc "$1" -o 'jsonpath={.metadata.uid}')"; }
pod() { # NAME NODE CLAIM [MOUNTS] [VOLUMES]
    apply << END
apiVersion: v1
kind: Pod
metadata: {name: $1}
spec:
  nodeName: $2
  hostNetwork: true
  terminationGracePeriodSeconds: 1
  securityContext: {runAsUser: 1000}
  containers: [{name: $1, image: localhost/busybox, imagePullPolicy: Never, volumeMounts: [{name: data, mountPath: /data}, ${4:-}]}]
  volumes: [{name: data, persistentVolumeClaim: {claimName: $3}}, ${5:-}]
END
}

python_pod() { # NAME NODE CLAIM [MOUNTS]: the pod borrows this machine's Python
    local folder mounts="" volumes=""
    for folder in usr lib lib64; do
        [ -e /$folder ] || continue
        mounts+="{name: $folder, mountPath: /$folder, readOnly: true}," volumes+="{name: $folder, hostPath: {path: /$folder}},"
    done
    pod "$1" "$2" "$3" "$mounts ${4:-}" "$volumes"
}
has_settled() { driver get pods --no-headers | awk '$2 $3 != "1/1Running" && $3 != "Completed" { bad = 1 } END { exit bad || !NR }'; }

start_kubernetes() { # NODE...
    nodes=("$@")
    "$here/up" "$@"
    image 1
    "$top/packaging/kubernetes-chart" 1.0.0 "$CHART"
}
start_dfs() {
    dfs init --advertise 127.0.0.1 --no-mount > /dev/null
    for n in 2 3; do dfs invite master --advertise 127.0.0.1 | machine=$n dfs join -; done
    await says '3 of 3 answer' dfs master list
}
start_all() {
    start_kubernetes a b
    start_dfs
    example 1
    await says 'this provisioner acts' driver logs deployment/dfs-provisioner
}

# shellcheck source=/dev/null
. "$here/$1.sh"
echo passed
