# Containers beside failures of the mount and the plugin, and a power cut of all machines.
# shellcheck shell=bash disable=SC2016,SC2154
pair alpha beta gamma
engines beta
follow guides/containers.md 2
on beta 'docker volume create -d dfs held; podman volume create --driver dfs pod; mkdir /mnt/dfs/bound
    write="exec 3>> /data/log; while echo line >&3; do sleep 0.2; done; sleep 9999"
    run() { $1 run -d --restart always --stop-timeout 1 --name $2 -v $3:/data $IMAGE sh -c "$write"; }
    run docker held held; run docker bound /mnt/dfs/bound; run docker local local
    run podman pod pod; run podman podlocal podlocal; systemctl enable -q --now podman-restart; sync' > /dev/null
lines() { on "$1" "wc -l < $2/log"; }
writes() { local before; await lines "$@"; before=$(lines "$@"); await exceeds "$before" lines "$@"; }
all_write() { local one; for one in volumes/held volumes/pod bound; do writes alpha /mnt/dfs/$one; done; }
starts() { on beta 'docker inspect -f {{.State.StartedAt}} held bound local; podman container inspect -f {{.State.StartedAt}} pod'; }
all_write
before=$(starts)
for mishap in 'dfs reload' 'dpkg -i dfs.deb' 'pkill -KILL -x dfs-fuse-serve' 'systemctl kill -s KILL dfs-volumes'; do
    on beta "$mishap"
    all_write
done
[ "$(starts)" = "$before" ]
on beta 'systemctl kill -s KILL dfs-mount@mnt-dfs'
all_write
on beta 'systemctl stop dfs-mount@mnt-dfs
    docker run -d --restart always --stop-timeout 1 --name whole -v /mnt/dfs:/data $IMAGE sleep 9999
    systemctl start dfs-mount@mnt-dfs'
await on beta 'docker exec whole cat /data/bound/log'
all_write
on beta 'docker rm -f whole; sync'

unplug alpha beta gamma
boot beta
await on beta 'docker ps'
writes beta /var/lib/docker/volumes/local/_data
writes beta /var/lib/containers/storage/volumes/podlocal/_data
says 'dfs cannot reach its volumes' on beta 'docker run --rm -v held:/data $IMAGE touch /data/astray'
[ "$(on beta 'docker volume ls -qf driver=local')" = local ]
boot gamma alpha
all_write
healthy

# A mount that runs waits for its cluster, and the plugin must not wait with it.
link beta down
says 'dfs cannot reach its volumes' on beta 'docker run --rm -v held:/data $IMAGE touch /data/astray'
on beta 'timeout 10 docker run --rm -v other:/data $IMAGE touch /data/file'
link beta up
all_write
silent on alpha 'find /mnt/dfs -name astray'
