# shellcheck shell=bash
# The cluster of the rehearsal. Each machine has its own programs, and each server one slow disk for both daemons.
# shellcheck source=../../bench/network/machines.sh
. "${BASH_SOURCE[0]%/*}/../../bench/network/machines.sh"
servers=(a b c)
# The limit of a wait for a state that the cluster must reach by itself.
patience=900

# Runs a command with a machine's programs, under the limits of the disks.
run_on() (
    [ -z "${CGROUP:-}" ] || echo 0 > "$CGROUP/cgroup.procs"
    DFS_BIN=$root/$1/bin DFS_TIMEOUT=60s PATH=$root/$1/bin:$PATH on "$@"
)
dfs_on() { run_on "$1" dfs "${@:2}"; }
pid_of() { on "$1" cat "/run/dfs/$2.pid"; } # SERVER DAEMON
has_ended() { ! grep -qs '^State:.[^ZX]' "/proc/$1"/task/*/status; }

install_build() { # MACHINE FOLDER
    mkdir -p "$root/$1/bin"
    cp -d --remove-destination "$2"/dfs{,-master,-minion,-fuse} "$root/$1/bin/"
}

usual_link() { # MACHINE
    if [ "$1" = far ]; then link far 20,20,20; else link "$1" 0.1,1000,1000,10; fi
}

add_disk() { # SERVER: 150 requests and 20 MiB a second, for reads and for writes
    local device way
    truncate -s 3G "$root/$1/disk.img"
    mkfs.ext4 -q -m 0 "$root/$1/disk.img"
    on "$1" mount -o loop,noinit_itable,X-mount.mkdir "$root/$1/disk.img" /var/lib/dfs
    device=$(on "$1" mountpoint -d /var/lib/dfs)
    for way in read write; do
        if [[ $CGROUP = */blkio/* ]]; then
            echo "$device 150" > "$CGROUP/blkio.throttle.${way}_iops_device"
            echo "$device $((20 << 20))" > "$CGROUP/blkio.throttle.${way}_bps_device"
        else
            echo "$device ${way:0:1}iops=150 ${way:0:1}bps=$((20 << 20))" > "$CGROUP/io.max"
        fi
    done
}

thaw_disks() {
    local name
    for name in "${servers[@]}"; do on "$name" fsfreeze --unfreeze /var/lib/dfs 2> /dev/null || :; done
}

start_daemon() { # SERVER DAEMON: as its unit would
    local owner
    owner=$(on "$1" stat -c '--reuid %u --regid %g' "/var/lib/dfs/$2")
    run_on "$1" sh -c "setsid setpriv $owner --clear-groups dfs-$2 --config /etc/dfs/$2.toml \
        < /dev/null >> /var/log/dfs/$2.log 2>&1 & echo \$! > /run/dfs/$2.pid"
}

stop_daemon() { # SERVER DAEMON SIGNAL
    local pid
    pid=$(pid_of "$1" "$2")
    kill "-$3" "$pid"
    within "$patience" has_ended "$pid"
}

stop_server() { stop_daemon "$1" minion "$2"; stop_daemon "$1" master "$2"; } # SERVER SIGNAL
start_server() { start_daemon "$1" master; start_daemon "$1" minion; }

is_healthy() { sleep 2; dfs_on a status --check > "$root/status" 2>&1; }
until_healthy() { within "$patience" is_healthy || { cat "$root/status"; false; }; }

join_cluster() { # MACHINE ROLE [OPTION of the invitation]
    local command
    read -ra command < <(dfs_on a invite "${@:2}" --advertise "$net.1" | grep -o 'dfs join .*')
    [ "$2" = client ] || command+=(--advertise "$net.${numbers[$1]}")
    run_on "$1" "${command[@]}" --no-mount
}

start_mount() { # MACHINE
    run_on "$1" setsid -f "$root/$1/bin/dfs-fuse" --master "$(seq -s , -f "$net.%g:7400" 3)" "${mounts[$1]}" \
        < /dev/null >> "$root/$1/mount.log" 2>&1
    within "$patience" mountpoint -q "${mounts[$1]}"
}

start_cluster() { # FOLDER of the programs
    local name
    boot_machines
    for name in "${!numbers[@]}"; do install_build "$name" "$1"; usual_link "$name"; done
    for name in "${servers[@]}"; do add_disk "$name"; done
    dfs_on a init --no-mount --advertise "$net.1"
    for name in b c; do join_cluster "$name" all; done
    until_healthy
    for name in "${!mounts[@]}"; do
        join_cluster "$name" client --squash-root=no
        start_mount "$name"
    done
}

upgrade() { # FOLDER of the programs
    local name
    for name in "${servers[@]}"; do
        install_build "$name" "$1"
        stop_server "$name" TERM
        start_server "$name"
        until_healthy
    done
    # Mounts of both builds work together meanwhile.
    for name in "${!mounts[@]}"; do
        until_working
        install_build "$name" "$1"
        dfs_on "$name" reload "${mounts[$name]}"
    done
}

back_up() { dfs_on a offsite run; }
