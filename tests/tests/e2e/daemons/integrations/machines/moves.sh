# PostgreSQL and Redis move between two servers, for each cause in turn. MOVES is the number of moves.
# shellcheck shell=bash disable=SC2016,SC2154
pair alpha beta gamma
database_image alpha beta
follow guides/containers.md 1 2
run='docker run -d --restart always --stop-signal INT --network host'
start() {
    on "$1" "$run --name redis --mount src=redis,dst=/data,volume-driver=dfs postgres:17 \
        /usr/bin/redis-server --dir /data --appendonly yes --appendfsync always --protected-mode no
        $run --name db --mount src=db,dst=/var/lib/postgresql/data,volume-driver=dfs postgres:17; sync" > /dev/null
}
redis() { on gamma "timeout 60 redis-cli -h $*"; }
# Both servers always have clients, so that a former owner could acknowledge a write.
client() {
    while [ ! -e over ]; do
        on gamma "PGCONNECT_TIMEOUT=2 timeout 10 psql -XAtq -U postgres -h $1 <<< 'insert into orders default values returning id \\watch 0.1'" &
        on gamma "timeout 10 sh -c 'while id=\$(cat /proc/sys/kernel/random/uuid); [ \"\$(redis-cli -h $1 sadd orders \$id)\" = 1 ]; do echo \$id; sleep 0.1; done'" >> "redis.$1" || true
        wait $! || true
        sleep 1
    done >> "db.$1" 2> /dev/null
}
writes() { local one; for one in db redis; do await exceeds $(($(wc -l < "$one.$1") + ${2:-20})) grep -c . "$one.$1"; done; }
# Prints the acknowledged ids that a command does not print.
missing() { local acknowledged found; acknowledged=$(cat "$1".{alpha,beta} | sort); found=$("${@:2}" | sort); comm -23 <(echo "$acknowledged") <(echo "$found"); }

from=alpha to=beta causes=(power link freeze planned)
touch {db,redis}.{alpha,beta}
start "$from"
await sql "$from" 'create table orders(id uuid primary key default gen_random_uuid())'
client alpha & client beta &
for move in $(seq 0 $((${MOVES:-4} - 1))); do
    # Each cause strikes both servers.
    cause=${causes[(move + move / 4) % 4]}
    writes "$from"
    began=$SECONDS
    case $cause in
        power) unplug "$from" ;;
        link) link "$from" down ;;
        freeze) freeze "$from" 1 ;;
        planned) on "$from" 'docker stop db redis' > /dev/null ;;
    esac
    start "$to"
    writes "$to" 0
    resumed=$((SECONDS - began))
    case $cause in
        power) boot "$from" ;;
        link) link "$from" up ;;
        freeze) freeze "$from" 0 ;;
    esac
    await on "$to" "dfs volumes list > listed; ! grep fenced listed"
    await silent on "$from" 'docker ps -q'
    healthy
    writes "$to"
    on "$from" 'docker rm db redis' > /dev/null
    silent missing db sql "$to" 'select id from orders'
    silent missing redis redis "$to" smembers orders
    sound "$to"
    echo "move $((move + 1)), $cause of $from: writes resumed after $resumed s; $(cat db.* | wc -l) rows and $(cat redis.* | wc -l) members are there"
    read -r from to <<< "$to $from"
done
touch over
on "$from" 'docker stop db redis; redis-check-aof /mnt/dfs/volumes/redis/appendonlydir/*.manifest; test ! -e /mnt/dfs/dfs-conflicts'
