# Volumes as in containers.md, with their options, refusals and undo.
# shellcheck shell=bash disable=SC2016,SC2154
pair alpha beta gamma
engines alpha beta
follow guides/containers.md 1 2
on alpha 'sed -i "s/driver: dfs/&\n    driver_opts: {size: 10GiB}/" compose.yaml'
follow guides/containers.md 3
grows alpha
says '10.0 GiB' on beta 'dfs quota show /mnt/dfs/volumes/shop_data'
says 'a container on alpha uses this volume' on beta 'docker volume rm shop_data'
# A copy ends the use with the container's own id.
on alpha 'docker cp $(docker ps -q):/data/app.db copy.db; systemctl restart dfs-volumes'
says 'a container on alpha uses this volume' on beta 'docker volume rm shop_data'
follow guides/containers.md 4 5
grows beta
on beta 'docker-compose -p shop stop'
says 'a container on beta uses this volume' on alpha 'docker volume rm shop_data'
on beta 'docker-compose -p shop down'
count=$(rows alpha)
follow guides/containers.md 7 8
[ "$(< output)" = "$count" ]
follow guides/containers.md 9
fails on beta 'docker volume inspect shop_data'
follow guides/containers.md 10
[ "$(on beta 'docker run --rm -v shop_data:/data $IMAGE sqlite3 /data/app.db "select count(*) from visits"')" = "$count" ]
says '10.0 GiB' on beta 'dfs quota show /mnt/dfs/volumes/shop_data'

create='for n in $(seq 8); do docker volume create -d dfs -o size=1G -o copies=2 -o uid=7 -o gid=8 -o mode=2770 both$n; done'
on alpha "$create" & other=$!
on beta "$create"; wait $other
[ "$(on beta 'stat -c "%u %g %a" /mnt/dfs/volumes/both* | uniq -c | xargs')" = '8 7 8 2770' ]
says '"copies_min": 1' on beta 'dfs policy show --json /mnt/dfs/volumes/both8'
says 'no option "type"' on alpha 'docker volume create -d dfs -o type=nfs wrong'
says 'such as 10GiB' on alpha 'docker volume create -d dfs -o size=big wrong'
says 'cannot name a volume' on alpha 'docker volume create -d dfs ../wrong'
silent on alpha 'find /mnt/dfs -name "*wrong*"'
# Docker sends no options for a directory that exists.
on alpha 'mkdir /mnt/dfs/volumes/copied; docker volume create -d dfs -o size=60MiB copied'
await says '60.0 MiB' on alpha 'dfs volumes list'
says 'not below a dfs mount' on gamma 'dfs volumes enable'

# A record of an engine that has crashed expires.
printf 'POST /VolumeDriver.Mount HTTP/1.0\r\nContent-Length: 16\r\n\r\n{"Name":"both1"}' \
    | on beta 'socat -t 60 - unix-connect:/run/docker/plugins/dfs.sock,shut-none' | grep Mountpoint
says 'a container on beta' on alpha 'docker volume rm both1'
on beta 'touch -d "3 minutes ago" /run/dfs/volumes/both1/*'
await on alpha 'docker volume rm both1'

on beta 'dfs volumes disable; docker volume create -d local late; mkdir /mnt/dfs/volumes/late'
says 'local volume late hides' on beta 'dfs volumes enable'
unplug beta
boot beta
on beta 'podman volume inspect shop_data'
