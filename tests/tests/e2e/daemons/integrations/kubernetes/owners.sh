# A Deployment with a ReadWriteOnce claim moves between two nodes, and never has writers on both.
# shellcheck shell=bash disable=SC2016,SC2154
start_all
claim single dfs | sed s/ReadWriteMany/ReadWriteOnce/ | apply
# Each pod appends its name through one descriptor, and ignores errors.
apply << 'END'
apiVersion: apps/v1
kind: Deployment
metadata: {name: db}
spec:
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      nodeName: a
      hostNetwork: true
      terminationGracePeriodSeconds: 1
      containers:
      - name: db
        image: localhost/busybox
        imagePullPolicy: Never
        env: [{name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}]
        command: [sh, -c, 'exec 3>> /data/log; while sleep 0.1; do echo $POD >&3 && sync /data/log || echo failed; done']
        volumeMounts: [{name: data, mountPath: /data}]
      volumes: [{name: data, persistentVolumeClaim: {claimName: single}}]
END
bound single
writers() { dfs cat "/kubernetes/$(directory single)/log" | uniq; }
has_had() { [ "$(writers | wc -l)" = "$1" ]; }
move() { kubectl patch deployment db -p "{\"spec\": {\"template\": {\"spec\": {\"nodeName\": \"$1\"}}}}"; }
await has_had 1

# A rolling update starts the new pod beside the old one.
move b
event 'the volume belongs to a'
has_had 1
kubectl patch deployment db -p '{"spec": {"strategy": {"type": "Recreate", "rollingUpdate": null}}}'
await has_had 2

# The mount of b is silent. Its pod has a write in flight, and ends only after the mount's return.
kubectl patch deployment db -p '{"spec": {"strategy": {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 1}}}}'
mapfile -t mount < <(on b pgrep -f 'dfs-fuse.* --host b')
on b kill -STOP "${mount[@]}"
move a
await has_had 3
says 'b has lost' dfs volumes list
on b kill -CONT "${mount[@]}"
is_unfenced() { local listed; listed=$(dfs volumes list) && [[ $listed != *fenced* ]]; }
await is_unfenced
kubectl patch deployment db -p '{"spec": {"strategy": {"type": "Recreate", "rollingUpdate": null}}}'
move b
await has_had 4
[ "$(writers | sort -u | wc -l)" = 4 ]
