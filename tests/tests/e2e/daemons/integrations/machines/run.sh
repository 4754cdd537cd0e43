# run.sh SCENARIO BIN CACHE SUITE: runs SCENARIO.sh beside machines with that Debian and the package of BIN.
# shellcheck shell=bash
set -Eeuo pipefail
here=$(dirname "$(realpath "$0")") bin=$(realpath "$2")
top=$here/../../../../../..
names=(alpha beta gamma delta)
export IMAGE=localhost/sqlite
packages=systemd,dbus,fuse3,e2fsprogs,procps,docker.io,docker-compose,podman,sqlite3,socat,qemu-system-x86,qemu-utils
packages+=,ansible-core,python3-apt,openssh-server,openssh-client,sudo,iproute2,xz-utils,postgresql,redis-server
[ "$4" = bookworm ] || packages+=,docker-cli
system=$3/machines-$4-$(cksum <<< "$packages" | cut -d ' ' -f 1)

if [ $$ != 1 ]; then
    mkdir -p "$3"
    (flock 9; [ -d "$system" ] || { rm -rf "$system.new"; mmdebstrap --quiet --aptopt="$(apt-config dump Acquire::Check-Valid-Until) // as on this machine" --variant=minbase --include=$packages "$4" "$system.new"; mv "$system.new" "$system"; }) 9> "$system.lock"
    work=$(mktemp -d "$3/run.XXXXXX")
    group=$(findmnt -rnfo TARGET -t cgroup2)$(sed -n 's/^0:://p' /proc/self/cgroup)/dfs-${work##*/}
    export work group
    mkdir "$group"
    trap 'find "$group" -depth -type d -delete; rm -rf --one-file-system "$work"' EXIT
    unshare --mount-proc --net --pid --kill-child bash "$0" "$@"
    exit
fi
cd "$work"
trap '[ $BASH_SUBSHELL != 0 ] || explain "${BASH_LINENO[*]} $LINENO: $BASH_COMMAND"' ERR

explain() {
    echo "failed in lines $1"
    for name in "${names[@]}"; do
        [ ! -e "$name.pid" ] || on "$name" 'journalctl --no-pager -n 15 -u "dfs-*" -u docker -u podman-restart' || true
    done
}
first() { pgrep -P "$(< "$1.pid")"; }
on() { nsenter -t "$(first "$1")" --all --root --wd env -i HOME=/root IMAGE=$IMAGE PATH=/usr/sbin:/usr/bin bash -eo pipefail -c "cd; $2"; }
says() { local said; said=$("${@:2}" 2>&1 || true); [[ $said == *"$1"* ]] || { tail -n 8 <<< "$said"; false; }; }
fails() { ! "$@"; }
silent() { local said; said=$("$@") && [ -z "$said" ]; }
await() {
    local end=$((SECONDS + 120))
    until "$@" > /dev/null 2>&1; do ((SECONDS < end)) || { "$@"; return; }; sleep 0.3; done
}
healthy() { await on alpha 'dfs status --check && dfs master list | grep "3 of 3"'; }

boot() { # NAME...
    local name
    for name; do
        mkdir -p "$group/$name"
        (
            echo "$BASHPID" > "$group/$name/cgroup.procs"
            exec nsenter --net="/run/netns/$name" unshare --mount --uts --ipc --cgroup --pid --kill-child bash "$here/boot.sh" "$name" "$system"
        ) > "$name.log" 2>&1 &
        echo $! > "$name.pid"
    done
    for name; do await on "$name" 'test -S /run/systemd/private && systemctl is-active basic.target'; done
}
# The disk loses all that was not synced.
unplug() { # NAME...
    local name
    for name; do link "$name" down; on "$name" 'python3 -c "import fcntl, os; fcntl.ioctl(os.open(\"/disk\", 0), 0x8004587d, b\"\2\0\0\0\")"'; done
    for name; do kill -KILL "$(first "$name")"; done
    for name; do gone "$name"; link "$name" up; done
}
gone() {
    wait "$(< "$1.pid")" || true
    rm "$1.pid"
    find "$group/$1" -depth -type d -delete
    await unused "$1"
}
unused() { silent losetup -j "$1.disk"; }
link() { ip link set "to-$1" "$2"; }
freeze() { echo "$2" > "$group/$1/cgroup.freeze"; }

machines() { # NAME...
    local name number=0
    mount -t tmpfs tmpfs /run
    mkdir -p layer/etc/{docker,containers} layer/{disk,root}
    ip link add switch up type bridge
    echo 127.0.0.1 localhost > layer/etc/hosts
    for name in "${names[@]}"; do
        ip netns add "$name"
        ip link add "to-$name" up master switch type veth peer name eth0 netns "$name"
        ip -n "$name" address add "10.9.0.$((++number))/24" dev eth0
        ip -n "$name" link set eth0 up; ip -n "$name" link set lo up
        echo "10.9.0.$number $name" >> layer/etc/hosts
    done
    # These engines change no setting of the host's kernel, and need no overlay on an overlay.
    echo '{"iptables": false, "ip-forward": false, "bridge": "none", "storage-driver": "vfs", "shutdown-timeout": 1}' > layer/etc/docker/daemon.json
    printf '[storage]\ndriver = "vfs"\nrunroot = "/run/containers/storage"\ngraphroot = "/var/lib/containers/storage"\n' > layer/etc/containers/storage.conf
    printf '[containers]\nnetns = "host"\npids_limit = 0\ndefault_sysctls = []\ndefault_ulimits = []\n' > layer/etc/containers/containers.conf
    dfs=$(mktemp -d "$work/bin.XXXXXX"); cp "$bin/dfs" "$dfs"
    DFS_BIN=$dfs "$top/scripts/package" --fast --out package > /dev/null 2>&1
    cp package/dfs_*.deb layer/root/dfs.deb
    for name; do truncate -s 4G "$name.disk"; mkfs.ext4 -q "$name.disk"; done
    boot "$@"
}
install_dfs() { local name; for name; do on "$name" 'dpkg -i dfs.deb; sync' > /dev/null; done; }

# Runs the numbered commands among a guide's prompts. `...` stands for the next line that dfs has printed.
follow() { # GUIDE FIRST [LAST]
    local line command
    while IFS= read -r -u 3 line; do
        command=${line#*\$ }
        [ "$command" != 'sudo dfs join ...' ] || { command=$(head -n 1 joins); sed -i 1d joins; }
        # Debian 12 has only this spelling.
        on "${line%%\$*}" "${command/docker compose/docker-compose}" | tee output
        grep -o 'sudo dfs join .*' output >> joins || true
    done 3< <(grep -E '^[a-z]+\$ ' "$top/docs/$1" | sed -n "$2,${3:-$2}p")
}
pair() { machines "$@"; install_dfs "$@"; follow guides/two-servers.md 1 3; healthy; }

# Starts Docker with the image and the guide's compose.yaml. Its containers use the machine's network.
engines() { # NAME...
    local name
    for name; do
        awk '/^```/ { inside = $0 == "```yaml"; next } inside' "$top/docs/guides/containers.md" \
            | sed 's/^    restart: always/&\n    stop_grace_period: 1s\n    network_mode: host/' | on "$name" 'cat > compose.yaml'
        # shellcheck disable=SC2016 # The machine expands it.
        on "$name" 'programs=$(which sh sleep sqlite3 cat touch); systemctl enable -q --now docker
            tar -chf image.tar $programs /bin/sh $(ldd $programs | grep -o "/lib[^ :]*" | sort -u) 2> /dev/null
            docker import image.tar $IMAGE; podman import -q -c ENV=PATH=/usr/bin image.tar $IMAGE; sync' > /dev/null
    done
}
# Gives Docker the image postgres:17 with Debian's PostgreSQL and Redis. Like the usual one, it creates a missing database.
database_image() { # NAME...
    local name
    # shellcheck disable=SC2016 # The machine expands it.
    for name; do on "$name" 'systemctl enable -q --now docker; bin=$(echo /usr/lib/postgresql/*/bin); mkdir -p image/{tmp,data,var/run/postgresql,var/lib/postgresql/data}
        programs="$(which sh redis-server) $bin/postgres $bin/initdb"
        tar -ch --exclude="llvmjit*" --exclude=bitcode --exclude=man $programs /bin/sh ${bin%/bin}/lib /usr/share/{postgresql,zoneinfo/UTC} /etc/{passwd,group} \
            $(ldd $programs | grep -o "\s/[^ :]*" | sort -u) 2> /dev/null | tar -C image -x
        echo "[ -s \$PGDATA/PG_VERSION ] || { $bin/initdb -kA trust --no-locale --wal-segsize 1; echo host all all all trust >> \$PGDATA/pg_hba.conf; }
              exec $bin/postgres -c listen_addresses=* -c jit=off -c shared_buffers=16MB" > image/database
        chown postgres: image/{tmp,data,var/run/postgresql,var/lib/postgresql/data}; chmod 700 image/var/lib/postgresql/data
        tar -C image -c . | docker import -c "USER postgres" -c "ENV PGDATA=/var/lib/postgresql/data" -c "CMD [\"/bin/sh\", \"/database\"]" - postgres:17
        sync' > /dev/null; done
}
sql() { on gamma "PGCONNECT_TIMEOUT=5 timeout 60 psql -XAtq -U postgres -h $1 -c \"$2\""; }
sound() { on gamma "/usr/lib/postgresql/*/bin/pg_amcheck -U postgres -h $1 --install-missing --heapallindexed postgres"; }
rows() { on "$1" "sqlite3 -cmd '.timeout 60000' /mnt/dfs/volumes/${2:-shop_data}/app.db 'select count(*) from visits'"; }
exceeds() { (($("${@:2}") > $1)); }
grows() { local before; await rows "$@"; before=$(rows "$@"); await exceeds "$before" rows "$@"; }

# shellcheck disable=SC1090
. "$here/$1.sh"
