# shellcheck shell=bash
# The programs of the rehearsal. Each has a preparation and a round that checks its own result, on another mount if possible.
# shellcheck source=cluster.sh
. "${BASH_SOURCE[0]%/*}/cluster.sh"
near=${mounts[near]} far=${mounts[far]} third=${mounts[third]}
programs=(postgres git rsync cold users)
# Each user works on another mount. All are in one group.
declare -A desks=([2001]=$near [2002]=$far [2003]=$third)
team=2000
# The errors of calls on a killed mount, and those of psql after PostgreSQL has met one.
kill_errors='Input/output error|endpoint is not connected|connection abort|connection to server'
declare -A workers
export LC_ALL=C PGHOST=$root/tmp PGUSER=postgres GIT_CONFIG_GLOBAL=$root/gitconfig

as_postgres() { setpriv --reuid postgres --regid postgres --clear-groups "$@"; }
sql() { psql -qAt -v ON_ERROR_STOP=1 -c "$1"; }

start_postgres() { # FOLDER: few buffers make it read its files, and a crash is final
    as_postgres pg_ctl -sD "$1" -t "$patience" -l "$root/tmp/postgres.log" start \
        -o "-h '' -k $PGHOST -c shared_buffers=1MB -c checkpoint_timeout=60 -c restart_after_crash=off"
    head -n 1 "$1/postmaster.pid" > "$root/postgres.pid"
}

# Ends PostgreSQL without a checkpoint, unless an error already has.
abort_postgres() {
    local pid
    pid=$(< "$root/postgres.pid")
    kill -QUIT "$pid" 2> /dev/null || :
    within "$patience" test ! -e "/proc/$pid"
}

stop_postgres() { as_postgres pg_ctl -sD "$1" -t "$patience" stop; }
has_rows() { [ "$(sql 'select count(*) from t where body = repeat(md5(id::text), 8)')" = $(($1 * 20)) ]; }

prepare_postgres() {
    as_postgres initdb --data-checksums --no-sync --wal-segsize 1 -A trust "$root/tmp/database"
    cp -a "$root/tmp/database" "$near/"
    start_postgres "$near/database"
    sql 'create table t (id integer primary key, body text)'
}

round_postgres() { # NUMBER
    sql "insert into t (id) select generate_series($1 * 20 - 19, $1 * 20) on conflict do nothing"
    sql "update t set body = repeat(md5(id::text), 8) where body is null or id % 997 = $1 % 997"
    has_rows "$1"
}

prepare_git() {
    printf '[user]\nname = rehearsal\nemail = rehearsal@example.invalid\n[gc]\nauto = 0\n' > "$GIT_CONFIG_GLOBAL"
    git init -q --template= -b main "$far/project"
}

round_git() { # NUMBER: two machines take turns in one work tree
    local here=$far/project there=$third/project
    (($1 % 2)) || here=$third/project there=$far/project
    seq "$1" 3000 > "$here/file$(($1 % 20))"
    git -C "$here" add .
    git -C "$here" commit -qm "round $1"
    (($1 % 10)) || git -C "$here" gc -q
    [ "$(git -C "$there" rev-list --count main)" = "$1" ]
    git -C "$there" diff --exit-code HEAD
}

prepare_rsync() { mkdir -p "$root"/source/{0..4}; }

round_rsync() { # NUMBER
    rm -f "$root/source/$(($1 % 5))/$((($1 + 7) % 12))"
    head -c $((RANDOM << $1 % 7)) /dev/urandom > "$root/source/$(($1 % 5))/$(($1 % 12))"
    rsync -a --delete "$root/source/" "$far/mirror/"
    diff -r "$root/source" "$near/mirror"
}

is_coded() { sleep 2; dfs_on a cold show > "$root/cold.txt" && ! grep '^cold  *none' "$root/cold.txt"; }

prepare_cold() {
    seq 9000000 > "$root/archive"
    mkdir "$third/cold"
    dfs_on a policy set /cold --cold now
    cp "$root/archive" "$third/cold/"
    within "$patience" is_coded
}

round_cold() { # NUMBER: each round reads a part that no cache has
    cmp -i $(($1 * 7 % 500 << 17)) -n 4096 "$root/archive" "$far/cold/archive"
}

as_user() { setpriv --reuid "$1" --regid "$1" --groups "$team" "${@:2}"; } # UID COMMAND...

prepare_users() {
    local user
    install -d -m 2770 -g "$team" "$near/team"
    for user in "${!desks[@]}"; do install -d -m 700 -o "$user" "$near/home/$user"; done
}

has_report() { # FOLDER READER WRITER NUMBER
    seq "$4" $(($3 + $4)) | as_user "$2" cmp - "$1/team/$3"
    [ "$(stat -c %u:%g:%a "$1/team/$3")" = "$3:$team:640" ]
}

round_users() { # NUMBER: each user publishes a report, and a colleague can read it but not the user's home
    local user colleague draft refusal
    for user in "${!desks[@]}"; do
        colleague=$((2001 + (user + 1) % 3)) draft=${desks[$user]}/home/$user/draft
        as_user "$user" sh -ec "umask 027; seq $1 $((user + $1)) > $draft; chgrp $team $draft; sync $draft
            mv $draft ${desks[$user]}/team/$user; sync ${desks[$user]}/team"
        has_report "${desks[$colleague]}" "$colleague" "$user" "$1"
        refusal=$(as_user "$colleague" ls "${desks[$colleague]}/home/$user" 2>&1 || :)
        [[ $refusal = *'Permission denied' ]] || { echo "$colleague listed the home of $user: $refusal"; false; }
    done
}

# A round may fail only by the kill of a mount, and is then repeated.
work() { # PROGRAM
    "prepare_$1"
    until [ -e "$root/stop" ]; do
        # A function in a condition would continue after a failed command.
        "round_$1" $(($(rounds_of "$1") + 1)) > "$root/$1.round" 2>&1 &
        if wait $!; then
            echo >> "$root/$1.rounds"
        else
            cat "$root/$1.round"
            [[ $1 != git && -e $root/$1.pause && $(< "$root/$1.round") =~ $kill_errors ]]
        fi
        sleep 2
        while [ -e "$root/$1.pause" ]; do touch "$root/$1.paused"; sleep 0.5; done
        rm -f "$root/$1.paused"
    done
}

start_programs() {
    local name
    for name in "${programs[@]}"; do
        touch "$root/$name.rounds"
        work "$name" > "$root/$name.log" 2>&1 &
        workers[$name]=$!
    done
}

rounds_of() { wc -l < "$root/$1.rounds"; }
rounds() { for name in "${programs[@]}"; do echo "$name $(rounds_of "$name")"; done | xargs; }
give_up() { say "$1 $2:"; tail "$root/$1.log"; exit 1; } # PROGRAM TEXT

has_advanced() { # PROGRAM ROUNDS
    ! has_ended "${workers[$1]}" || give_up "$1" "has failed"
    [ "$(rounds_of "$1")" -ge "$2" ] || ! sleep 1
}

# Waits until each program has begun and completed a round.
until_working() {
    local name
    for name in "${programs[@]}"; do
        within "$patience" has_advanced "$name" $(($(rounds_of "$name") + 2)) || give_up "$name" hangs
    done
    say "rounds: $(rounds)"
}

ask_to_pause() { # PROGRAM...: each first ends its round
    local name
    for name; do : > "$root/$name.pause"; done
}

is_paused() { has_advanced "$1" 0 && [ -e "$root/$1.paused" ]; }

until_paused() { # PROGRAM...
    local name
    for name; do within "$patience" is_paused "$name" || give_up "$name" hangs; done
}

stop_programs() {
    local name
    touch "$root/stop"
    for name in "${programs[@]}"; do wait "${workers[$name]}" || give_up "$name" "has failed"; done
    stop_postgres "$near/database"
}

check_files() { # FOLDER
    local user
    for user in "${!desks[@]}"; do has_report "$1" "$user" "$user" "$(rounds_of users)"; done
    diff -r "$root/source" "$1/mirror"
    cmp "$root/archive" "$1/cold/archive"
    git -C "$1/project" fsck --strict
    [ "$(git -C "$1/project" rev-list --count main)" = "$(rounds_of git)" ]
    as_postgres pg_checksums --check -D "$1/database"
    start_postgres "$1/database"
    has_rows "$(rounds_of postgres)"
    stop_postgres "$1/database"
}
