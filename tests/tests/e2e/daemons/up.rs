//! `dfs up` and `dfs down`, with `dfs` alone in a folder.
//!
//! Each test has its own mount, network and process namespaces, so it sees no other cluster.
//! They stand for a machine, so its mounts use write-behind.

use dfs_tests::{process::binary, shell};
use std::path::Path;

/// Prepares a machine with `$DFS` as its only dfs program, and the usual mode of /dev/fuse.
const MACHINE: &str = r#"
ip link set lo up
{ findmnt -rno TARGET -t fuse,fuse.dfs || true; } | while read -r other; do
    umount -icl "$(printf %b "$other")" || true
done
for own in /run /var/lib /var/log; do mount -t tmpfs tmpfs $own; done
mknod -m 666 /run/fuse c 10 229; mount --bind /run/fuse /dev/fuse
install -D "$DFS" /run/bin/dfs; install -d -o $OWNER /run/home; cd /run/home
exec setpriv --reuid=$OWNER --regid=$OWNER --clear-groups \
    env -i $(env | grep '^DFS_[A-Z_]*\(THREADS\|TRANSACTIONS\)=') DFS_FUSE_SUPERVISED=true HOME=$PWD PATH=/run/bin:/usr/bin:/bin:/usr/sbin bash -euo pipefail -c "$SCRIPT"
"#;

const FUNCTIONS: &str = r#"
DATA=$HOME/.local/state/dfs/-run-home-dfs; export DFS_TIMEOUT=20s
refuses() { if dfs "${@:2}" 2> said; then false; else cat said; grep -qF -- "$1" said; fi; }
crash() { for pid in $(cat "$@"); do
    kill -STOP $pid
    for one in $(pgrep -P $pid) $pid; do kill -9 $one; while [ -e /proc/$one/fd/1 ]; do sleep 0.01; done; done
    # The last thread releases the folder's lock.
    while grep -qs '^State:.[^ZX]' /proc/$pid/task/*/status; do sleep 0.01; done
done; }
all_stopped() { ! pgrep -r R,S,D,T 'dfs-(m|fuse$)' && ! grep "$HOME.* fuse.dfs" /proc/mounts; }
set -x
"#;

pub(crate) const ROOT: u32 = 0;
pub(crate) const NOBODY: u32 = 65534;

/// Runs a script as `user`, in an empty home directory.
pub(crate) fn on_a_machine(dfs: &Path, user: u32, script: &str) {
    let quoted = |text: &str| format!("'{}'", text.replace('\'', r"'\''"));
    shell::ok(&format!(
        "ulimit -S -v unlimited; export DFS={dfs:?} OWNER={user} SCRIPT={}
         exec unshare --mount-proc --net --pid --kill-child setsid bash -euo pipefail -c {}",
        quoted(&format!("{FUNCTIONS}{script}\nexit")),
        quoted(MACHINE)
    ));
}

mod as_root {
    use super::*;

    #[test]
    fn an_ordinary_user_runs_a_cluster_with_one_program() {
        let script = r#"dfs up | grep '^healthy: all 3 minions'; seq 100000 > dfs/numbers
            test "$(pgrep -cx dfs-master) $(pgrep -cx dfs-minion) $(pgrep -cx dfs-fuse)" = '1 3 1'
            test -z "$(ss -Htan)"; grep ^dfs-master "$DATA/master/lock"
            dfs ls / | grep numbers; dfs locate /numbers; refuses 'not in a dfs mount' ls /usr
            mkdir second; dfs mount second; cmp {dfs,second}/numbers
            dfs mounts | grep second; dfs umount second
            dfs backup saved; dfs restore saved --data restored
            crash "$DATA"/run/*.pid; dfs up; seq 100000 | cmp - dfs/numbers
            dfs umount dfs; dfs up; test -s dfs/numbers
            crash "$DATA"/run/*.pid; dfs down; all_stopped; dfs down | grep 'no running cluster'
            refuses 'name the cluster' down --wipe
            touch "$DATA/minion-notes"; dfs down dfs --wipe; test "$(ls "$DATA")" = minion-notes"#;
        on_a_machine(&binary("dfs"), NOBODY, script);
    }

    #[test]
    fn a_system_user_writes_to_its_cluster_and_mounts_it_later() {
        let script = r#"dfs up --no-mount; test ! -e dfs; echo text | dfs put - /file
            dfs up; grep text dfs/file; dfs up --no-mount | grep '^mounted at'; dfs down; all_stopped"#;
        on_a_machine(&binary("dfs"), 1, script);
    }

    #[test]
    fn the_bare_mount_point_takes_no_writes_until_a_wipe() {
        let script = r#"dfs up --minions 1; touch dfs/file; dfs umount dfs; test ! -w dfs
            dfs mount dfs; rm dfs/file; dfs down; test ! -w dfs
            dfs up; touch dfs/file; dfs down dfs --wipe; touch dfs/local"#;
        on_a_machine(&binary("dfs"), NOBODY, script);
    }

    #[test]
    fn messages_name_the_remedies_of_a_private_cluster() {
        let script = r#"dfs up --minions 2; seq 100000 > dfs/numbers; sync dfs/numbers
            dfs up --minions 3
            dfs up --minions 2 2>&1 | grep 'dfs minion drain'
            crash "$DATA/run/minion-1.pid"; dfs status | grep 'repeat `dfs up` with its earlier arguments'
            dfs up; cd dfs; dfs init --advertise 127.0.0.1 | grep 'open on other addresses too'"#;
        on_a_machine(&binary("dfs"), ROOT, script);
    }

    #[test]
    fn each_mount_point_has_its_own_cluster_whatever_its_name() {
        let script = r#"long=$(printf %0200d 0); odd=$long/$long/$'it\'s, $(a) \\ \e\n\xff '
            dfs up "$odd" --minions 1 > hints; seq 10000 > "$odd/file"
            dfs up a-b --minions 1; touch a-b/file
            refuses 'name the cluster' down; test $(grep -c 'dfs down' said) = 2
            eval "$(sed -n 's/^  stop\(.*\)(--wipe.*/\1/p' hints)"; test ! -e "$odd/file"
            refuses 'name the cluster' down --wipe
            dfs umount a-b; crash .local/state/dfs/*a-b/run/{master,minion-1}.pid
            dfs up a/b --minions 1; test ! -e a/b/file; dfs status; dfs down; all_stopped
            dfs up a/b --data trial --minions 1 | grep 'down .* --data'
            refuses 'name the cluster' down a/b --wipe
            dfs mount a-b; rm -r trial/log; dfs down a/b; all_stopped
            refuses 'has a comma' up new --data a,b; refuses 'hide its own data' up new --data new/data
            refuses 'holds no cluster' up new --data a; test ! -e new"#;
        on_a_machine(&binary("dfs"), ROOT, script);
    }

    #[test]
    fn an_unreadable_folder_does_not_count_as_empty() {
        let script = r#"mkdir closed; touch closed/file; chmod 300 closed
            refuses 'cannot list' up closed; refuses 'cannot list' up --data closed; all_stopped"#;
        on_a_machine(&binary("dfs"), NOBODY, script);
    }

    #[test]
    fn commands_end_in_an_outage() {
        let script = r#"DFS_FUSE_STOP_TIMEOUT=100ms dfs up --data data --minions 1; mkdir dfs/sub; cd dfs/sub
            ends() { code=0; timeout -s KILL 30 dfs "${@:2}" 2> ~/said || code=$?; cat ~/said; test $code = $1; }
            mount=$(pgrep -P $(< ~/data/run/mount.pid)); kill -STOP $mount
            ends 3 quota set --timeout 2s ~/dfs/sub --bytes 1GiB; grep 'its root is unknown' ~/said
            kill -CONT $mount; crash ~/data/run/{master,minion-1}.pid
            ends 3 status; ends 3 ls .; ends 0 candidates bash 'dfs ls '
            ends 3 sync --timeout 1s ~/dfs/unknown; grep 'has not answered' ~/said
            cd; timeout -s KILL 30 dfs down --data dfs/unknown/../../data || test $? = 1; all_stopped"#;
        on_a_machine(&binary("dfs"), ROOT, script);
    }

    #[test]
    fn a_failed_flush_is_reported() {
        // The writer keeps its file open, because a close would wait for the flush.
        let script = r#"DFS_FUSE_STOP_TIMEOUT=100ms dfs up --data data --minions 1
            refuses 'mounted elsewhere' up other --data data
            mkfifo input; dd if=input of=dfs/file bs=64k & exec 3> input
            append() { head -c 8192 /dev/urandom >&3; until [ "$(stat -c %s dfs/file)" = $1 ]; do sleep 0.01; done; }
            append 8192; kill -STOP $(< data/run/minion-1.pid); append 16384
            refuses 'writes may be lost' down; all_stopped"#;
        on_a_machine(&binary("dfs"), ROOT, script);
    }

    #[test]
    fn a_running_cluster_gets_a_page_on_request() {
        let script = r#"dfs up --minions 1; echo text > dfs/file
            page=$(dfs up --metrics | awk '$1 == "page" { print $2 }')
            at=${page#http://}; at=${at%/}; exec 3<> /dev/tcp/${at/:/\/}
            printf 'GET /metrics HTTP/1.0\r\nHost: %s\r\n\r\n' $at >&3; grep -c ^dfs_ <&3; exec 3<&-
            master=$(pgrep -x dfs-master); dfs up --metrics | grep -F "$page"
            refuses denied up --metrics 127.0.0.1:80; test $(pgrep -x dfs-master) = $master
            dfs down; dfs up --metrics 127.0.0.1:8000 > hints; grep -F http://127.0.0.1:8000/ hints
            test $(grep -c '/metrics (' hints) = 3
            test $(ss -Htln | wc -l) = 3; grep text dfs/file
            crash "$DATA"/run/master.pid
            chmod 0 "$DATA"/run/metrics; refuses run/metrics up; chmod 600 "$DATA"/run/metrics
            dfs up | grep -F http://127.0.0.1:8000/; test $(ss -Htln | wc -l) = 3
            dfs down; test -z "$(dfs up | grep http)"; test -z "$(ss -Htln)"
            dfs down --wipe; test ! -e "$DATA""#;
        on_a_machine(&binary("dfs"), NOBODY, script);
    }

    #[test]
    fn init_and_links_need_no_other_program() {
        let script = r#"mountpoint /sys/fs/fuse/connections || mount -t fusectl none /sys/fs/fuse/connections
            for name in dfs-{master,minion,fuse}; do ln -s /run/bin/dfs $name; ./$name --version | grep ^$name; done
            ip address add 10.0.0.1/32 dev lo
            DFS_ROOT=$PWD dfs init --advertise 10.0.0.1; seq 10000 > mnt/dfs/file
            timeout 30 sh -c 'until pgrep -x dfs-fuse-serve; do sleep 0.01; done'
            dfs down | grep 'no running cluster'; dfs umount mnt/dfs"#;
        on_a_machine(&binary("dfs"), ROOT, script);
    }
}
