# shellcheck shell=bash
# The file systems of bench/distant. `up_SYSTEM` starts one on the servers, and mounts it on the machine near.
# shellcheck source=machines.sh
. "${BASH_SOURCE[0]%/*}/machines.sh"

has_no_client() { # DIRECTORY
    ! pgrep -f "^[^ ]*(dfs-fuse|mfsmount|glusterfs) .*$1( |\)|\$)" > /dev/null
}

fresh() { # MACHINE [OPTION...]
    local directory=${mounts[$1]-$root/mount-$1}
    grep -q " $directory " /proc/mounts || mkdir -p "$directory"
    if grep -q " $directory " /proc/mounts; then
        within 30 umount "$directory"
        within 90 has_no_client "$directory"
    fi
    case $DISTANT_SYSTEM in
        dfs*) on "$1" setsid -f dfs-fuse --master "$(< "$root/masters")" "${@:2}" "$directory" ;;
        moosefs) on "$1" mfsmount -H "$net.1" -o "mfsnice=$(nice)" "${@:2}" "$directory" ;;
        gluster) on "$1" mount -t glusterfs "${@:2}" "$net.1:/bench" "$directory" ;;
    esac >> "$root/$1/mount.log" 2>&1 < /dev/null
    within 60 mountpoint -q "$directory"
}

calls() {
    local name request='GET /metrics HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: close\r\n\r\n'
    [[ $DISTANT_SYSTEM = dfs* ]] || return 0
    for name in a b c; do
        on "$name" bash -c "exec <> /dev/tcp/127.0.0.1/7480 && printf '$request' >&0 && cat" 2> /dev/null || :
    done | awk -F '[" ]' '/operation_duration_seconds_count/ { sum[$2] += $NF } END { for (call in sum) print call, sum[call] }'
}

join_dfs() { # MACHINE ROLE [OPTION of the invitation]
    local command
    read -ra command < <(on a dfs invite "${@:2}" --timeout 20s --advertise "$net.1" | grep -o 'dfs join .*')
    [ "$2" = client ] || command+=(--advertise "$net.${numbers[$1]}")
    on "$1" "${command[@]}" --no-mount
}

a_leads_three() {
    on a dfs master list | grep '^3 of 3' && on a dfs master lead a
}

start_dfs() { # MASTERS ROLE_OF_SERVERS
    local name
    on a dfs init --no-mount --timeout 20s --advertise "$net.1" --masters "$1"
    for name in b c; do join_dfs "$name" "$2"; done
    [ "$1" = 1 ] || within 90 a_leads_three
    for name in "${!mounts[@]}"; do join_dfs "$name" client --squash-root=no; done
    seq -s , -f "$net.%g:7400" "$1" > "$root/masters"
    fresh near
}

up_dfs() { start_dfs 1 machine; }
up_dfs3() { start_dfs 3 all; }

stores_three_chunks() {
    local probe=${mounts[near]}/probe
    rm -f "$probe"
    echo > "$probe" && [ "$(on near mfsfileinfo "$probe" | grep -c 'copy ')" = 3 ] && rm "$probe"
}

up_moosefs() {
    local name
    for name in a b c; do
        on "$name" sh -ec "
            mkdir -p /etc/mfs /var/lib/mfs/disk
            printf 'MFSM NEW' > /var/lib/mfs/metadata.mfs
            chown -R mfs:mfs /var/lib/mfs
            cd /etc/mfs
            echo '$net.0/24 / rw,alldirs,admin,maproot=0:0' > mfsexports.cfg
            echo /var/lib/mfs/disk > mfshdd.cfg
            echo 'NICE_LEVEL = $(nice)' | tee mfsmaster.cfg > mfschunkserver.cfg
            echo 'MASTER_HOST = $net.1' >> mfschunkserver.cfg
            [ $name != a ] || mfsmaster start
            mfschunkserver start"
    done
    fresh near
    on near mfssetgoal 3 "${mounts[near]}"
    within 90 stores_three_chunks
}

up_gluster() {
    local name
    for name in a b c; do on "$name" glusterd; done
    for name in b c; do within 60 on a gluster peer probe "$net.${numbers[$name]}"; done
    within 60 on a gluster --mode=script volume create bench replica 3 "$net".{1,2,3}:/var/lib/brick force
    on a gluster --mode=script volume start bench
    within 60 fresh near
}
