# shellcheck shell=bash
# Shared by the script of each system. Such a script defines these functions, and then calls `main`:
#   version, options   print one line each, for the table
#   up                 starts the system, with its first mount
#   attach DIR         mounts it at DIR, with a client of its own
# No system has a `down`: its processes, mounts and addresses end with the namespaces of `isolated`.

# `isolated` binds the data folder here. The path is short enough for sockets, and open to every user.
root=/run/bench
mount=$root/mount
# MooseFS and GlusterFS refuse 127.0.0.1. `isolated` puts this address on its private loopback device.
export address=10.77.77.1

wait_until() { # COMMAND...
    local deadline=$((SECONDS + 180))
    until "$@"; do
        [ "$SECONDS" -lt "$deadline" ] || { echo "timed out waiting for: $*" >&2; exit 1; }
        sleep 0.2
    done
}

write_probe() {
    dd if=/dev/urandom of="$mount/probe" bs=1M count=1 conv=fsync status=none
}

main() {
    case ${1:-} in
        version | options) "$1" ;;
        up)
            [ "$PWD" = "$root" ] || { echo "$0: start it with bench/peers/isolated" >&2; exit 2; }
            up
            for ((number = 2; number <= ${2:-1}; number++)); do
                mkdir "$mount$number"
                attach "$mount$number"
                wait_until test -s "$mount$number/probe"
            done
            rm -f "$mount/probe" ;;
        *) echo "usage: $0 version | options | up [MOUNTS]" >&2; exit 2 ;;
    esac
}
