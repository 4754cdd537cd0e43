# shellcheck shell=bash
# The machines of bench/distant. Each has a cable to a router, which is the namespace of the calling script.

root=/run/bench
net=10.77.77
declare -A numbers=([a]=1 [b]=2 [c]=3 [near]=4 [far]=5 [third]=6)
declare -A mounts=([far]=$root/mount [near]=$root/mount2 [third]=$root/mount3)

within() { # SECONDS COMMAND...: repeats the command until it succeeds
    local end=$((SECONDS + $1))
    until "${@:2}"; do
        [ "$SECONDS" -lt "$end" ] || return 1
        sleep 0.1
    done
}

on() { # MACHINE COMMAND...
    HOME=$root/$1 nsenter --target "$(< "$root/$1/holder")" --net --mount --uts "${@:2}"
}

bytes() { # MACHINE
    awk -v name="to-$1:" '$1 == name { print $10, $2 }' /proc/net/dev
}

link() { # MACHINE MS,DOWN,UP[,QUEUE[,LOSS]]
    local ms down up queue loss
    IFS=, read -r ms down up queue loss <<< "$2"
    echo "$ms $down $up ${queue:-50} ${loss:-0}" > "$root/$1/link"
    # A slow link carries single frames.
    local frames=$((${up%.*} < 200 ? 1 : 44))
    ip link set "to-$1" gso_max_segs "$frames"
    on "$1" ip link set "of-$1" gso_max_segs "$frames"
}

# Runs in a machine's new namespaces, and holds them. The machine gets its own name, /etc, /run, /var/lib and /var/log.
hold() { # MACHINE ROOT
    hostname "$1"
    ip link set lo up
    mount -t tmpfs etc /mnt
    mkdir /mnt/{etc,work}
    mount -t overlay -o lowerdir=/etc,upperdir=/mnt/etc,workdir=/mnt/work etc /etc
    rm -rf /etc/dfs /etc/machine-id /etc/resolv.conf
    tr -d - < /proc/sys/kernel/random/uuid > /etc/machine-id
    echo 'nameserver 127.0.0.1' > /etc/resolv.conf
    mount --bind "$2/$1/lib" /var/lib
    mount --bind "$2/$1/log" /var/log
    mount -t tmpfs -o mode=755 run /mnt
    mkdir /mnt/{bench,gluster}
    mount --rbind "$2" /mnt/bench
    mount -n --move /mnt /run
    echo $$ > "$2/$1/holder"
    exec sleep infinity
}

boot() { # MACHINE
    local home=$root/$1 address=$net.${numbers[$1]}
    mkdir -p "$home"/{lib/glusterd,log/glusterfs/bricks}
    mkfifo "$home/link"
    unshare --net --mount --uts --propagation unchanged bash -ec "$(declare -f hold); hold $1 $root" &
    "$root/cable" "of-$1" "to-$1" "$home/link" &
    within 20 test -s "$home/holder"
    within 20 ip link set "to-$1" up txqueuelen 10000
    ip link set "of-$1" netns "$(< "$home/holder")"
    ip route add "$address" dev "to-$1"
    on "$1" ip address add "$address/32" dev "of-$1"
    on "$1" ip link set "of-$1" up txqueuelen 10000
    # Cubic is the default of most distributions.
    on "$1" ip route add "$net.0/24" dev "of-$1" congctl cubic
}

boot_machines() {
    local name
    ip address del "$net.1/32" dev lo
    echo 1 > /proc/sys/net/ipv4/ip_forward
    # Every machine sees the mounts of the others.
    mount --make-shared "$root"
    mkdir -p "${mounts[@]}"
    for name in "${!numbers[@]}"; do boot "$name"; done
}
