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
says 'a container uses shop_data' on alpha 'dfs volumes import shop_data'
follow guides/databases.md 1 2
on alpha 'mv new.yaml compose.yaml'
follow guides/databases.md 3 4
grep -E '^orders +alpha .* 20.0 GiB' output
add alpha dfs
on alpha sync
says 'belongs to alpha' on beta 'docker run --rm -v orders:/data postgres:17'

unplug alpha
follow guides/databases.md 5
add beta failover
boot alpha
await on alpha 'journalctl -u dfs-volumes -u dfs-containers | grep "has lost its volume"'
stopped alpha
healthy
follow guides/databases.md 6 8
add alpha back
follow guides/databases.md 9 10
await stopped alpha
has beta 'local dfs failover back'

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
