# The machine of a Swarm service loses its power.
# shellcheck shell=bash disable=SC2016,SC2154
pair alpha beta gamma
engines alpha beta gamma
follow guides/containers.md 1 2
on alpha 'docker swarm init --advertise-addr 10.9.0.1' > /dev/null
token=$(on alpha 'docker swarm join-token -q manager')
on beta "docker swarm join --token $token alpha:2377"
on gamma "docker swarm join --availability drain --token $token alpha:2377"
# A stack names the machine's network in another way. The service writes without a pause.
on alpha 'sed -i "s/network_mode: host/networks: [own]/; s/sleep 1/:/" compose.yaml; echo "networks: {own: {external: true, name: host}}" >> compose.yaml'
follow guides/containers.md 6
host() { on gamma 'docker service ps -f desired-state=running --format "{{.Node}} {{.CurrentState}}" shop_app | grep Running | cut -d " " -f 1'; }
await host
for name in alpha beta; do await on gamma "docker node inspect $name | grep '\"dfs\"'"; done
from=$(host) to=alpha
[ "$from" != alpha ] || to=beta
on "$from" 'docker logs -f $(docker ps -q)' > acknowledged 2> /dev/null &
await exceeds 100 grep -c . acknowledged
began=$SECONDS
unplug "$from"
await on $to 'docker ps -aq | grep -q .'
echo "Swarm created the container after $((SECONDS - began)) s"
await on $to 'docker logs $(docker ps -q) | grep -q "^[0-9]"'
echo "the service wrote again after $((SECONDS - began)) s"
next=$(on $to 'docker logs $(docker ps -q) | sed -n 1p')
((next > $(tail -n 1 acknowledged)))
on gamma 'docker service rm shop_app'
await silent on $to 'docker ps -q'
[ "$(on $to 'sqlite3 /mnt/dfs/volumes/shop_data/app.db "pragma integrity_check; select count(*) = max(rowid) from visits" | xargs')" = 'ok 1' ]
await says "a container on $from uses this volume" on $to 'docker volume rm shop_data'
boot "$from"
healthy
await on $to 'docker volume rm shop_data'
