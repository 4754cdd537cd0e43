# PostgreSQL moves in, fails over, and is rolled back and restored, as in databases.md.
# shellcheck shell=bash disable=SC2016,SC2154
pair alpha beta gamma
database_image alpha beta
follow guides/containers.md 1 2
for name in alpha beta; do
    awk '/^```/ { inside = $0 == "```yaml"; next } inside' "$top/docs/guides/databases.md" \
        | sed 's/^    restart: .*/&\n    network_mode: host/' | on $name 'cat > compose.yaml'
done
add() { await sql "$1" 'select 1'; sql "$1" "insert into orders values ('$2')"; }
has() { await sql "$1" 'select 1'; [ "$(sql "$1" "select string_agg(note, ' ') from orders")" = "$2" ]; }
stopped() { silent on "$1" 'docker ps -q'; }
# Starts a second database on a copy, checks it, and removes it.
copy_has() {
    on alpha "docker run -d --name copy --network host -v $1:/var/lib/postgresql/data postgres:17" > /dev/null
    has alpha "$2"
    sound alpha
    on alpha 'docker rm -f copy'
}

on alpha 'mv compose.yaml new.yaml; grep -v "name:\|driver:" new.yaml > compose.yaml; docker-compose -p shop up -d'
await sql alpha 'create table orders(note text primary key)'
add alpha local
on alpha 'grep -v name: new.yaml > compose.yaml'
says 'dfs volumes import shop_data' on alpha 'dfs volumes list'
for source in shop_data /var/lib/docker/volumes/shop_data/_data; do
    says 'a container uses these files' on alpha "dfs volumes import $source --as orders"
done
follow guides/databases.md 1 2
on alpha 'mv new.yaml compose.yaml'
follow guides/databases.md 3 4
grep -E '^orders +alpha .* 20.0 GiB' output
add alpha dfs
on alpha 'systemctl disable -q docker docker.socket; sync'
policy() { on "$1" 'docker inspect -f {{.HostConfig.RestartPolicy.Name}} $(docker ps -aq)'; }
says 'belongs to alpha' on beta 'docker run --rm -v orders:/data postgres:17'

unplug alpha
follow guides/databases.md 5
add beta failover
# Docker starts late, when the volume is free again.
boot alpha
await on alpha 'journalctl -u dfs-volumes | grep "stays fenced while docker"'
on beta 'docker-compose -p shop stop'
on alpha 'systemctl start docker'
await says no policy alpha
await on alpha 'journalctl -u dfs-volumes | grep "no longer uses"'
on alpha 'systemctl restart docker'
stopped alpha
on beta 'docker-compose -p shop start'
healthy
follow guides/databases.md 6 8
add alpha back
follow guides/databases.md 9 10
await stopped alpha
has beta 'local dfs failover back'
await says no policy alpha
on beta 'docker-compose -p shop stop'
on alpha 'docker-compose -p shop start'
await says unless-stopped policy alpha
on alpha 'docker-compose -p shop down'
on beta 'docker-compose -p shop start'

follow guides/databases.md 11
add beta mistake
follow guides/databases.md 12
copy_has orders-check 'local dfs failover back'
follow guides/databases.md 13 14
undo=$(grep -o 'sudo dfs volumes restore.*' output)
follow guides/databases.md 15
has beta 'local dfs failover back'
on beta "docker-compose -p shop down; $undo; docker-compose -p shop up -d"
has beta 'local dfs failover back mistake'
sound beta

on beta 'mkdir -p /media/{backup,usb}; cat > /usr/bin/restic; chmod +x /usr/bin/restic' < "$(command -v restic)"
follow guides/databases.md 16 19
copy_has orders-fetched 'local dfs failover back mistake'
