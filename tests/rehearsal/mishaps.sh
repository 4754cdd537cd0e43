# shellcheck shell=bash
# The mishaps of the rehearsal. Each returns when its cause has ended, and repairs nothing in dfs.
# shellcheck source=programs.sh
. "${BASH_SOURCE[0]%/*}/programs.sh"

draw_victims() {
    local daemons=(master minion) clients=(near far third) times=(5 45 100) at=$((RANDOM % 3))
    server=${servers[at]} other=${servers[(at + 1 + RANDOM % 2) % 3]}
    daemon=${daemons[RANDOM % 2]} client=${clients[RANDOM % 3]} seconds=${times[RANDOM % 3]}
}

lasts() { say "$* for $seconds s"; sleep "$seconds"; }
supervisor() { pgrep -of "^$root/$client/bin/dfs-fuse"; }
serving_process() { pgrep -P "$(supervisor)"; }

freeze() { # PID TEXT
    kill -STOP "$1"
    lasts "$2 is frozen"
    kill -CONT "$1"
}

change_link() { # MACHINE LINK TEXT
    link "$1" "$2"
    lasts "the link of $1 $3"
    usual_link "$1"
}

mishap_frozen_daemon() { freeze "$(pid_of "$server" "$daemon")" "the $daemon of $server"; }
mishap_frozen_mount() { freeze "$(serving_process)" "the mount of $client"; }
mishap_cut_server() { change_link "$server" 0.1,1000,1000,10,100 "is down"; }
mishap_cut_mount() { change_link "$client" 0.1,1000,1000,10,100 "is down"; }
mishap_lossy_link() { change_link "$server" 2,100,100,50,5 "loses 5 % of its packets"; }
mishap_falling_rate() { change_link far 100,1,1,300 "has 1 Mbit/s"; }

mishap_killed_daemon() {
    stop_daemon "$server" "$daemon" KILL
    lasts "the $daemon of $server is dead"
    start_daemon "$server" "$daemon"
}

mishap_killed_server() {
    stop_server "$server" KILL
    lasts "both daemons of $server are dead"
    start_server "$server"
}

mishap_killed_cluster() {
    local name
    for name in "${servers[@]}"; do stop_server "$name" KILL; done
    lasts "all masters and minions are dead"
    for name in "${servers[@]}"; do start_server "$name"; done
}

# Appends numbers until a call fails or the programs pause. The local file `synced` gets the acknowledged ones.
append_synced() { # FILE
    local number=0
    while [ ! -e "$root/users.pause" ] && echo $((++number)) >> "$1" && sync "$1"; do
        echo "$number" >> "$root/synced"
    done
}

kill_mount() { # COMMAND that brings the mount back, PID...
    local file=appended-$SECONDS appender witness=$near
    [ "$client" != near ] || witness=$third
    # git syncs too little to survive a crash on any file system, so it rests.
    ask_to_pause git
    until_paused git
    dfs_on "$client" sync "${mounts[$client]}"
    : > "$root/synced"
    append_synced "${mounts[$client]}/$file" &
    appender=$!
    within "$patience" grep -qx 10 "$root/synced"
    # A stopped supervisor starts no successor.
    kill -STOP "${@:2}"
    ask_to_pause "${programs[@]}"
    kill -KILL "${@:2}"
    until_paused "${programs[@]}"
    within "$patience" has_ended "$appender"
    [ "$client" != near ] || abort_postgres
    "$1"
    [ "$client" != near ] || start_postgres "$near/database"
    cmp -n "$(wc -c < "$root/synced")" "$root/synced" "$witness/$file"
    rm "$root"/*.pause
}

mount_again() {
    on "$client" umount -cl "${mounts[$client]}"
    start_mount "$client"
}

mishap_crashed_mount() {
    say "the serving process of the mount of $client is killed"
    kill_mount true "$(serving_process)"
}

mishap_killed_mount() {
    say "both processes of the mount of $client are killed"
    kill_mount mount_again "$(supervisor)" "$(serving_process)"
}

mishap_reloaded_mount() {
    say "the mount of $client is reloaded"
    dfs_on "$client" reload "${mounts[$client]}"
}

mishap_restart_loop() {
    local name
    say "a loop restarts all servers without a pause"
    for name in "${servers[@]}"; do stop_server "$name" TERM; start_server "$name"; done
}

mishap_one_way() {
    local rule=(from "$net.${numbers[$server]}" to "$net.${numbers[$other]}" blackhole)
    ip rule add "${rule[@]}"
    lasts "packets from $server to $other vanish"
    ip rule del "${rule[@]}"
}

mishap_paused_disk() {
    on "$server" fsfreeze --freeze /var/lib/dfs
    lasts "the disk of $server pauses"
    thaw_disks
}

mishap_full_disk() {
    on "$server" sh -c '! fallocate -l 3G /var/lib/dfs/ballast' 2> /dev/null
    lasts "another program fills the disk of $server"
    on "$server" rm /var/lib/dfs/ballast
}

mishap_old_image() {
    stop_server "$server" TERM
    on "$server" tar -C /var/lib/dfs -Scf "$root/image.tar" master minion
    start_server "$server"
    until_healthy
    lasts "$server will return to an image, after running"
    stop_server "$server" KILL
    on "$server" sh -ec "cd /var/lib/dfs; rm -r master minion; tar -xf $root/image.tar"
    start_server "$server"
}
