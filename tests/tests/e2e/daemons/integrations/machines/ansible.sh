# The example playbook sets up two servers and a witness.
# shellcheck shell=bash disable=SC2016,SC2154
machines alpha beta gamma delta
on delta 'dpkg -x dfs.deb files; mkdir -p .ssh; ssh-keygen -q -N "" -t ed25519 -f .ssh/id_ed25519'
for name in alpha beta gamma; do
    on delta 'cat .ssh/*.pub' | on $name 'mkdir -p .ssh; cat > .ssh/authorized_keys; systemctl start ssh'
done
play='cd files/usr/share/dfs/ansible
    LC_ALL=C.UTF-8 ANSIBLE_HOST_KEY_CHECKING=false ansible-playbook -i inventory dfs.yml -e dfs_package=/root/dfs.deb'
on delta "$play" < /dev/null | cat
healthy
on beta 'systemctl is-active dfs-volumes'
on delta "$play" < /dev/null | tee output
[ "$(grep -c 'changed=0 *unreachable=0 *failed=0' output)" = 3 ]
