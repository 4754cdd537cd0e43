# The steps of start.md that need systemd, and the end of an installation.
# shellcheck shell=bash disable=SC2016,SC2154
machines alpha beta gamma
install_dfs alpha beta gamma
block() { awk -v heading="### $1" '$0 == heading { found = 1 } found && /^```/ { if (inside++) exit; next } inside' "$top/docs/start.md"; }
cluster() {
    on alpha "dfs init $*" | grep -o 'dfs join .*' > joins
    on beta "$(sed -n 1p joins) $*"; on gamma "$(sed -n 2p joins) $*"
    healthy
}
cluster --data /srv/disk1/dfs
on alpha 'mkdir /mnt/dfs/shared; dfs master lead beta'
unplug beta
await says 'weakened' on alpha "$(block 'Switch a machine off')"
boot beta
healthy

# The last machine cannot report its clean end.
for name in alpha beta gamma; do on $name 'systemctl poweroff' || true; gone $name; done
boot alpha beta gamma
healthy
await on alpha 'test "$(dfs mounts --all | grep -c serv)" = 3'
fails says 'a crash' on alpha 'dfs status --details'

for name in alpha beta gamma; do on $name "$(block 'Start over'); rm -r /srv/disk1/dfs"; done
cluster
silent on beta 'ls /mnt/dfs'
says 'chattr -i /mnt/dfs' on gamma 'dpkg --purge dfs'
