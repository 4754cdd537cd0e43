# boot.sh NAME SYSTEM: becomes systemd, on an overlay of SYSTEM and ./layer that writes to ./NAME.disk.
# shellcheck shell=bash
set -euo pipefail
mkdir -p "$1"/{disk,root}
mount -o loop "$1.disk" "$1/disk"
mkdir -p "$1"/disk/{upper,work}
mount -t overlay -o "lowerdir=layer:$2,upperdir=$1/disk/upper,workdir=$1/disk/work" overlay "$1/root"
cd "$1/root"
mount --bind ../disk disk
hostname "$1"; echo "$1" > etc/hostname
if [ ! -e etc/booted ]; then
    # The units of a normal boot would configure the host's kernel.
    rm -rf {etc,lib}/systemd/system/{sysinit,multi-user,timers,getty}.target.wants etc/systemd/system/default.target.wants
    mkdir -p etc/systemd/system/multi-user.target.wants
    ln -s /lib/systemd/system/remote-fs.target etc/systemd/system/multi-user.target.wants/
    touch etc/booted
fi
mount -t proc proc proc; mount --bind proc/sys/net proc/sys/net; mount --rbind -o ro proc/sys proc/sys
mount -t sysfs -o ro sysfs sys; mount -t cgroup2 cgroup2 sys/fs/cgroup
mount -t tmpfs -o mode=755 tmpfs run; mount -t tmpfs -o mode=755 tmpfs dev
for device in null zero full random urandom tty fuse; do cp -a "/dev/$device" dev/; done
mkdir dev/pts dev/shm; touch dev/console
mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts; ln -s pts/ptmx dev/ptmx
pivot_root . media; umount -l /media
mount --make-rshared /
exec env -i container=test /lib/systemd/systemd
