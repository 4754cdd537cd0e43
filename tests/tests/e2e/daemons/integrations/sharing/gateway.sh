# Turns fresh mount, network and process namespaces into the gateway of docs/guides/sharing.md, and
# runs one scenario there. The host's files stay unchanged.
# Arguments: the scenario, the gateway's mount, and a second mount of the same cluster.
set -euo pipefail
[ $$ = 1 ] || { echo "gateway.sh must run in its own namespaces"; exit 1; }
here=$(dirname "$0")
top=$here/../../../../../..
export LC_ALL=C.UTF-8 no_proxy='*'
umask 022

mount -t tmpfs -o mode=755 none /run
mkdir -p /run/{test,homes}
cp "$here"/*.{sh,py} "$top/docs/guides/sharing.md" /run/test
install -D "$(command -v rclone)" /run/test/bin/rclone
for folder in /etc /var /usr/lib; do
    mkdir -p /run/{upper,work}$folder
    mount -t overlay -o "lowerdir=$folder,upperdir=/run/upper$folder,workdir=/run/work$folder" none $folder
done
install -Dm 644 -t /usr/lib/dfs/gateways "$top"/packaging/examples/gateways/*
mount -t tmpfs -o mode=755 none /mnt
mount --mkdir --move "$2" /mnt/dfs
mount --mkdir --move "$3" /mnt/other
# Copies of other tests' mounts would keep their daemons alive.
findmnt -lno TARGET -t fuse.dfs | sed '\,^/mnt/,d' | xargs -rd '\n' umount -cl || true

ip link set lo up
ip address add 192.0.2.1 dev lo
hostname gateway
printf '127.0.0.1 localhost\n192.0.2.1 gateway\n' > /etc/hosts

source /run/test/checks.sh
useradd --defaults --base-dir /run/homes
# The recipe must preserve an existing directory, such as the tutorial's.
install -d -m 1777 /mnt/dfs/shared
recipe 'The shared directory' 1
prints 'root 1777' stat -c '%U %a' /mnt/dfs/shared
rmdir /mnt/dfs/shared
eval "$(block 'The shared directory' 1 | grep -v useradd)"
cd ~team
echo figures > report.txt
mkdir -p 'tree/a folder/deeper'
touch tree/empty
echo text > 'tree/a folder/Grüße 日本 #1 & 100%+.txt'
for size in 1 4096 4097 1000000 17000000; do
    head -c $size /dev/urandom > "tree/a folder/deeper/$size"
done

source "/run/test/$1.sh"
[ ! -e /run/test/failed ]
