//! Runs each test as a script in its own mount, network and process namespaces.

use dfs_tests::shell;

/// Starts a cluster at `m`, whose master is `$M`. `as UID` runs a command as a member of group 5000.
const MACHINE: &str = r#"
mount -t tmpfs tmpfs /run; mount --make-shared /run
mkdir -p /run/test/{bin,n}; cd /run/test
mkdir /run/built; mount --bind "$DFS_BIN" /run/built
export HOME=$PWD XDG_STATE_HOME=$PWD/state PATH=$PWD/bin:/run/built:$PATH LC_ALL=C
unset DFS_MASTER XDG_RUNTIME_DIR
as() { setpriv --reuid "$1" --regid "$1" --groups 5000 env HOME=/nonexistent "${@:2}"; }
contained() { unshare --pid --fork --mount --propagation unchanged sh -c \
    'mount --make-rprivate /proc; mount -t proc proc /proc; exec "$@"' - "$@"; }
dfs up m --data data --minions 1; M=$(head -n 1 data/master/address)
set -x
"#;

fn on_a_machine(script: &str) {
    shell::ok_in_namespaces(&format!("{MACHINE}{script}\n! grep -r panicked data/log"));
}

#[test]
fn setup_refuses_a_data_folder_that_its_unit_would_lose() {
    on_a_machine(
        r#"mkdir -p /run/systemd/system /run/etc/{upper,work}; mkdir -m 700 closed
        mount -t overlay -o lowerdir=/etc,upperdir=/run/etc/upper,workdir=/run/etc/work etc /etc
        for own in /var/lib /var/tmp; do mount -t tmpfs tmpfs $own; done
        rm -rf /etc/dfs; ln -s /var/tmp link
        id dfs || { echo dfs:x:4999:4999::/:/bin/false >> /etc/passwd; echo dfs:x:4999: >> /etc/group; }
        printf '#!/bin/sh\necho "$1" >> %s/verbs; [ "$1" = cat ]\n' "$PWD" > bin/systemctl
        chmod +x bin/systemctl
        refused() { fails dfs init --data "$1" 2> out; grep "$2" out; test ! -e "$1"; }
        refused /var/tmp/blocks 'deletes temporary files'
        refused link/new/blocks 'deletes temporary files'
        refused closed/new/blocks 'cannot reach'
        test "$(sort -u verbs)" = cat
        fails dfs init --data new/blocks; fails test "$(sort -u verbs)" = cat"#,
    );
}

#[test]
fn mount_dfs_obeys_a_namespace_and_tolerates_options_if_sloppy() {
    on_a_machine(
        r#"unshare --mount sh -c 'touch unshared; exec tail -f /dev/null' & other=$!
        eventually test -e unshared
        for namespace in /proc/$other/ns/mnt $other; do
            "$TOP/packaging/mount.dfs" "$M" "$PWD/n" -N $namespace
            fails mountpoint n; nsenter --mount -t $other umount -i "$PWD/n"
        done
        fails "$TOP/packaging/mount.dfs" "$M" "$PWD/n" -o unknown
        "$TOP/packaging/mount.dfs" "$M" "$PWD/n" -s -o unknown,ro; mountpoint n; fails touch n/file"#,
    );
}

#[test]
fn a_mount_point_cannot_add_a_line_to_the_log() {
    on_a_machine(
        r#"point=$'n\nforged'; mkdir "$point"; dfs-fuse "$point" --master "$M" 2> log & mount=$!
        eventually grep serving log; umount -i "$point"; wait $mount; fails grep ^forged log"#,
    );
}

#[test]
fn an_interrupted_dfs_mount_leaves_no_daemon() {
    on_a_machine(
        r#"for signal in INT TERM; do
            dfs mount n --master "unix:$PWD/none" --timeout 100s -- --wait 100s 2> out & command=$!
            eventually grep -q . /proc/$command/task/$command/children
            daemon=$(cut -d ' ' -f 1 /proc/$command/task/$command/children)
            kill -$signal $command; fails wait $command
            test ! -e /proc/$daemon; grep interrupted out
        done"#,
    );
}

#[test]
fn a_minion_reads_more_blocks_than_it_may_open_files() {
    on_a_machine(
        r#"python3 -c 'if True:
            import os
            files = [os.open(f"m/{n}", os.O_CREAT | os.O_WRONLY) for n in range(100)]
            for file in files: os.ftruncate(file, 1); os.write(file, bytes(1_100_000))
            for file in files: os.close(file)'
        test "$(ls data/minion-1/blocks | wc -l)" -ge 90
        dfs umount m
        for file in data/minion-1/blocks/*; do eventually grep -qaF dfsfoot. $file; done
        dfs down m --data data
        (ulimit -n 90; DFS_FUSE_OP_TIMEOUT=12s dfs up m --data data)
        for n in $(seq 0 99); do head -c 1 m/$n > /dev/null; done
        fails grep -r 'Too many open' data/log"#,
    );
}

#[test]
fn a_later_change_has_a_later_mtime_behind_a_slow_link() {
    on_a_machine(
        r#"python3 "$TOP/tests/tests/e2e/surroundings/slow_link.py" slow data/master/socket &
        eventually test -S slow; dfs mount n --master "unix:$PWD/slow"
        echo > n/source; mkdir n/new
        for round in $(seq 10); do for mount in m n; do
            touch $mount/stamp; stat n/stamp > /dev/null
            echo >> n/source; test n/source -nt n/stamp
            echo > n/new/$mount$round; test n/new/$mount$round -nt n/source
        done; done"#,
    );
}

#[test]
fn the_text_of_a_session_is_bounded_and_printable() {
    on_a_machine(
        r#"point=$'a\e[31m'; mkdir "$point"
        dfs mount "$point" --master "$M" -- --host "$(printf %0100000d 0)"
        dfs status --master "$M" --json > out
        grep -F 'a?[31m' out; test "$(wc -c < out)" -lt 50000"#,
    );
}

#[test]
fn a_user_outside_the_group_clears_set_group_id_with_any_change_of_data() {
    on_a_machine(
        r#"for change in 'echo 1<> m/f' 'echo >> m/f' ': > m/f' 'truncate -s 5 m/f' \
            'fallocate -l 99999 m/f' 'fallocate -p -l 4096 m/f' 'fallocate -z -l 4096 m/f'; do
            for expected in 5000:2666 5001:666; do
                head -c 9999 /dev/zero > m/f; chgrp ${expected%:*} m/f; chmod 2666 m/f
                as 6000 sh -c "$change"; test "$(stat -c %g:%a m/f)" = $expected
            done
        done"#,
    );
}

#[test]
fn an_acl_keeps_set_group_id_for_a_caller_that_the_mount_cannot_see() {
    on_a_machine(
        r#"contained dfs-fuse "$PWD/n" --master "$M" & eventually mountpoint -q n
        install -d -o 6000 -g 5000 -m 2775 n/directory
        for file in root same; do install -o 6000 -g 5000 -m 2755 /dev/null n/$file; done
        install -o 6000 -g 5001 -m 2644 /dev/null n/gains
        setfacl -m u:7:rwx n/root; as 6000 setfacl -m u:7:rx n/{directory,same,gains}
        test "$(stat -c %a n/{root,directory,same,gains} | xargs)" = '2775 2775 2755 654'"#,
    );
}

#[test]
fn the_relay_serves_a_caller_that_the_mount_cannot_see() {
    on_a_machine(
        r#"(cd m; dfs init --advertise 127.0.0.1 --json) > out
        master=$(sed -n 's/.*"master": *"\([^"]*\)".*/\1/p' out)
        contained dfs-fuse "$PWD/n" --master "$master" --identity "$PWD/data/identity/client" &
        eventually mountpoint -q n
        eventually grep -q "relay/.*/$(mountpoint -d n)/" /proc/net/unix
        install -d -g 5000 -m 750 n/ours; install -d -g 5001 -m 750 n/theirs; touch n/{ours,theirs}/file
        as 6000 dfs ls n/ours | grep file; fails as 6000 dfs ls n/theirs"#,
    );
}

#[test]
fn a_descriptor_finds_its_own_lock() {
    on_a_machine(
        r#"python3 -c 'if True:
            from fcntl import *
            import struct
            def call(file, command, kind, start, length):
                lock = struct.pack("hhqqi4x", kind, 0, start, length, 0)
                kind, _, start, length, _ = struct.unpack("hhqqi4x", fcntl(file, command, lock))
                return kind, start, length
            own, other = open("m/f", "w+"), open("m/f", "r+")
            call(own, F_OFD_SETLK, F_RDLCK, 5, 3)
            assert call(own, F_OFD_GETLK, F_UNLCK, 0, 0) == (F_RDLCK, 5, 3)
            assert call(own, F_OFD_GETLK, F_UNLCK, 8, 0)[0] == F_UNLCK
            assert call(other, F_OFD_GETLK, F_UNLCK, 0, 0)[0] == F_UNLCK'"#,
    );
}
