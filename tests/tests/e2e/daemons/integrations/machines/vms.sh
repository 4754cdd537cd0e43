# The live migration of vms.md.
# shellcheck shell=bash disable=SC2016,SC2154
pair alpha beta gamma
follow guides/vms.md 1 3
# The boot sector counts in a register and in the second sector. It stops if a read finds them different.
code='\x31\xc0\x8e\xd8\x8e\xc0\x66\x31\xf6\xbb\x00\x80\xb9\x02\x00\xba\x80\x00'
code+='\xb8\x01\x02\xcd\x13\x66\x3b\x37\x75\x0c\x66\x46\x66\x89\x37\xb8\x01\x03\xcd\x13\xeb\xea\xeb\xfe'
image=/mnt/dfs/vms/guest.qcow2
on alpha "printf '$code' > sector; truncate -s 510 sector; printf '\x55\xaa' >> sector; qemu-io -c 'write -q -s sector 0 512' $image"
count() { on alpha "qemu-img dd -U if=$image of=copy bs=512 count=2; od -An -tu4 -j 512 -N 4 copy"; }
counts() { await exceeds $(($(count) + 100)) count; }
follow guides/vms.md 4
counts
says 'lock' on beta "qemu-system-x86_64 -display none -daemonize -drive file=$image,cache=none"
follow guides/vms.md 5 6
await says 'status: running' on beta 'echo info status | socat - unix-connect:/run/guest'
on alpha 'pkill qemu-system'
counts
unplug beta
await on alpha "qemu-img check $image"
