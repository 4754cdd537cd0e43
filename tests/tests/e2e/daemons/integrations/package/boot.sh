#!/usr/bin/env bash
# Boots the system in ./root with systemd as its first process, and runs /srv/script there.
# The caller provides new mount, network and process namespaces.
set -euo pipefail

group=$(findmnt -rnfo TARGET -t cgroup2)$(sed -n 's/^0:://p' /proc/self/cgroup)/dfs-test${PWD##*/}
mkdir "$group"
# The units of a normal boot would configure the host's kernel. The console is the host's too.
rm -rf root/{etc,lib}/systemd/system/*.target.wants root/dev/console
touch root/dev/console
(
    echo "$BASHPID" > "$group/cgroup.procs"
    exec unshare --mount --uts --ipc --cgroup --pid --kill-child bash -ec '
        mount --bind root root; cd root
        mount --bind dev dev; mount -t proc proc proc; mount -t tmpfs -o mode=755 tmpfs run
        mount --bind -o ro proc/sys proc/sys
        mount -t sysfs -o ro sysfs sys; mount -t cgroup2 cgroup2 sys/fs/cgroup
        pivot_root . mnt; umount -l /mnt
        exec env -i container=test /lib/systemd/systemd --unit=systemd-journald.service'
) > root/srv/boot.log 2>&1 &
holder=$!

within() {
    nsenter --target "$(pgrep -P $holder)" --all --root --wd env -i HOME=/root DFS_TIMEOUT=20s \
        DEBIAN_FRONTEND=noninteractive PATH=/usr/local/bin:/usr/sbin:/usr/bin "$@"
}
finish() {
    [ $? = 0 ] || { cat root/srv/boot.log; within journalctl --no-pager -n 60; } || true
    # The first process exits after all others, so its parent's exit leaves the group empty.
    pkill -KILL -P $holder || true
    wait $holder || true
    find "$group" -depth -type d -delete
    # The unit of the mount makes its directory immutable, which would block the removal of the system.
    [ ! -d root/mnt/dfs ] || chattr -i root/mnt/dfs
}
trap finish EXIT

deadline=$((SECONDS + 90))
until [ -S "/proc/$(pgrep -P $holder)/root/run/systemd/private" ] && within systemctl -q is-active systemd-journald; do
    [ $SECONDS -lt $deadline ]
    sleep 0.1
done
within bash -euo pipefail /srv/script
