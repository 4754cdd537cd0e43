# The vocabulary of the scenarios.

# The shared directory on a mount that the gateway does not use.
other=/mnt/other/shared

# block HEADING N: prints the N-th code block below a heading of the page.
block() {
    awk -v heading="## $1" -v wanted="$2" '
        /^## / { below = $0 == heading }
        below && /^```/ { fences++; next }
        below && fences == 2 * wanted - 1 { print; found = 1 }
        END { exit !found }' /run/test/sharing.md
}

# recipe HEADING N: executes that block.
recipe() {
    local code
    code=$(block "$@") || return
    eval "$code"
}

# The scenarios run as root and without systemd.
sudo() { "$@"; }
systemctl() {
    case $* in
        reenable*) [ -f "/etc/systemd/system/$2.service.d/dfs.conf" ] ;;
        'restart smbd') mkdir -p /run/samba; smbd ;;
        'restart nfs-ganesha') mkdir -p /run/ganesha; ganesha.nfsd -F -L STDERR & ;;
        *) return 1 ;;
    esac
}

# serve HEADING NAME: saves the heading's first block as NAME.sh, and runs the command of dfs-gateway@NAME.
serve() {
    local command
    block "$1" 1 > "$2.sh"
    command=$(sed -n '/^ExecStart=!/,/[^\]$/ { s/^ExecStart=!//; s/\$\$/$/g; s/%i/'"$2"'/; p }' \
        /etc/systemd/system/dfs-gateway@.service)
    env -i USER=team HOME=~team PATH=/run/test/bin:/usr/bin unshare --mount sh -c "$command" &
}

# team SCRIPT: runs a script as the user of the share.
team() {
    setpriv --reuid team --regid team --init-groups --reset-env \
        env LC_ALL=C.UTF-8 PATH=/run/test/bin:/usr/bin bash -ec "source /run/test/checks.sh; $1"
}

# prints PATTERN COMMAND...: fails the scenario at its end unless the output matches.
prints() {
    local output
    output=$("${@:2}" 2>&1) || true
    [[ $output == $1 ]] || echo "FAILED ${*:2}: expected '$1', got '$output'" | tee -a /run/test/failed
}

# within SECONDS COMMAND...: waits until the command succeeds.
within() {
    local deadline=$((SECONDS + $1))
    until "${@:2}" &> /dev/null; do
        ((SECONDS < deadline)) || { echo "timed out: ${*:2}"; return 1; }
        sleep 0.1
    done
}

# soon PATTERN COMMAND...: like `prints`, but allows for a cache of one second on a busy machine.
soon() { within 5 matches "$@" || prints "$@"; }
matches() { [[ $("${@:2}" 2>&1) == $1 ]]; }

listens() { [ "$(ss -Hltn "sport = $1")" ]; }

# lock lockf|flock FILE [SECONDS]: tries to lock a file, prints the result and holds the lock.
lock() {
    /usr/bin/python3 -uSc '
import fcntl, sys, time
file = open(sys.argv[2], "r+")
try:
    getattr(fcntl, sys.argv[1])(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
except (BlockingIOError, PermissionError):
    sys.exit("busy")
print("granted")
time.sleep(int(sys.argv[3]))' "$1" "$2" "${3-0}"
}

# hold COMMAND...: leaves a command like `lock` running, with its lock, until the scenario ends.
hold() { grep -q granted < <("$@" 600); }

# check_locks COMMAND...: takes a client's command that locks a file of the share like `lock`.
check_locks() {
    team "touch $other/{by-client,by-lockf,by-flock}"
    hold "$@" by-client
    hold lock lockf $other/by-lockf
    hold lock flock $other/by-flock
    prints busy "$@" by-client 0
    prints busy lock lockf $other/by-client
    prints busy "$@" by-lockf 0
    prints granted lock flock $other/by-client
    prints granted "$@" by-flock 0
}

# check_changes prints|soon FOLDER: changes files on the other mount, and reads them with the
# scenario's `get NAME` and `list`.
check_changes() {
    echo old > "$2/changed"
    $1 old get changed
    $1 '*changed*' list
    $1 '!(longer)' get added
    echo longer | tee "$2/changed" > "$2/added"
    $1 longer get changed
    $1 '*added*' list
    echo replaced > "$2/added"
    mv "$2/added" "$2/changed"
    $1 replaced get changed
    $1 '!(*added*)' list
}
