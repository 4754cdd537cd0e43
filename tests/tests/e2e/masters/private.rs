//! `dfs up --masters 3`, with lost, emptied and set-back folders.

use crate::daemons::up::{ROOT, on_a_machine};
use dfs_tests::process::binary;

const FUNCTIONS: &str = r#"
soon() { timeout 60 bash -c "until $1; do sleep 0.05; done"; }
whole() { soon "dfs master list > listed && grep '3 of 3 answer' listed && test \$(wc -l < listed) = 5"; }
leader() { dfs master list | awk '$2 == "leader" { print $1 }'; }
id_of() { dfs master list --json | python3 -c "import json, sys; print(*[m['member'] for m in json.load(sys.stdin) if m['name'] == '$1'])"; }
dfs up --masters 3 | grep ^healthy; whole; seq 100000 > dfs/numbers; sync dfs/numbers
"#;

/// Forwards the socket `argv[1]` to `argv[2]`, and closes the first `argv[4]` links at request `argv[3]`.
const CLOSING_PROXY: &str = r#"
import itertools, os, select, socket, sys, threading
def forward(near, requests):
    with near, socket.socket(socket.AF_UNIX) as far:
        far.connect(sys.argv[2])
        last = None
        while True:
            source = select.select([near, far], [], [])[0][0]
            requests -= source is near and last is far
            if requests == 0:
                return os.makedirs(sys.argv[1] + ".closed", exist_ok=True)
            if not (data := source.recv(65536)):
                return
            (far if source is near else near).sendall(data)
            last = source
listener = socket.socket(socket.AF_UNIX)
listener.bind(sys.argv[1] + ".new"); listener.listen(); os.rename(sys.argv[1] + ".new", sys.argv[1])
for link in itertools.count():
    requests = int(sys.argv[3]) if link < int(sys.argv[4]) else -1
    threading.Thread(target=forward, args=(listener.accept()[0], requests)).start()
"#;

fn in_a_group(script: &str) {
    on_a_machine(&binary("dfs"), ROOT, &format!("{FUNCTIONS}{script}"));
}

mod as_root {
    use super::*;

    #[test]
    fn tar_survives_two_failovers_and_the_group_a_crash_of_everything() {
        in_a_group(
            r#"mkdir tree; for i in $(seq 150); do seq $i 1100 > tree/$i; done; tar cf tree.tar tree
            mkfifo slow; tar xBf slow -C dfs & exec 3> slow; split -n 3 tree.tar part-
            for part in part-a{a,b}; do cat $part >&3; crash "$DATA/run/$(leader).pid"
                soon "dfs status | grep '^weakened.*one more loss'"; dfs up 3>&-; whole
            done
            cat part-ac >&3; exec 3>&-; wait $!; diff -r tree dfs/tree; sync -f dfs; sync dfs/tree
            crash "$DATA"/run/*.pid; dfs up; diff -r tree dfs/tree; dfs check
            (cd dfs; DFS_ROOT=$HOME refuses 'several masters' init --advertise 127.0.0.1); refuses '1, 3 or 5' up --masters 2
            dfs down dfs --wipe; all_stopped; test ! -e "$DATA""#,
        );
    }

    #[test]
    fn an_emptied_set_back_or_damaged_folder_returns_as_a_new_member() {
        in_a_group(
            r#"old=$(id_of master); crash "$DATA/run/master.pid"; rm -r "$DATA/master"
            dfs up; whole; test $(id_of master) != $old
            dfs master lead master; crash "$DATA/run/master-2.pid"; cp -a "$DATA/master-2" earlier
            dfs up; whole; old=$(id_of master-2); echo later > dfs/later; sync dfs/later
            soon "test \$(dfs master list --json | grep -c 'lag.: 0') = 3"
            crash "$DATA/run/master-2.pid"; rm -r "$DATA/master-2"; mv earlier "$DATA/master-2"
            dfs up; soon "! dfs master list | grep -w $old"; whole
            crash "$DATA/run/master-3.pid"; echo > "$DATA/master-3/dfs-master"; dfs up; whole
            dfs master lead master-2; dfs umount dfs; dfs up; grep later dfs/later; dfs check"#,
        );
    }

    #[test]
    fn commands_repeat_a_request_whose_link_closes() {
        in_a_group(&format!(
            r#"closing() {{
                dfs master lead master; python3 -c '{CLOSING_PROXY}' $1 "$DATA/master/socket" $2 1 & proxy=$!
                soon "test -S $1"; dfs "${{@:3}}" --master unix:$PWD/$1 > said; kill $proxy; test -d $1.closed
            }}
            closing list 1 master list; grep '3 of 3 answer' said
            closing choice 1 master lead master-2; grep 'master-2 leads' said
            closing handover 2 master lead master-3; grep 'master-3 leads' said
            closing status 2 status --details; grep master-3 said"#
        ));
    }

    #[test]
    fn up_waits_through_a_series_of_closed_links() {
        in_a_group(&format!(
            r#"dfs master lead master; cd "$DATA/master"; mv socket behind
            python3 -c '{CLOSING_PROXY}' socket behind 1 20 & proxy=$!
            soon 'test -S socket'; cd -; dfs up | grep '^mounted'; test -d "$DATA/master/socket.closed"; kill $proxy"#
        ));
    }

    #[test]
    fn check_waits_through_a_series_of_closed_links() {
        in_a_group(&format!(
            r#"dfs master lead master; python3 -c '{CLOSING_PROXY}' link "$DATA/master/socket" 1 45 & proxy=$!
            soon 'test -S link'; dfs check --quick --master unix:$PWD/link; test -d link.closed; kill $proxy"#
        ));
    }

    #[test]
    fn down_detaches_a_mount_that_names_all_masters() {
        in_a_group(
            r#"mkdir second; dfs mount second --master "$(head -qn 1 "$DATA"/master*/address | paste -sd,)"
            dfs down dfs; if grep "$PWD/second" /proc/mounts; then false; fi"#,
        );
    }

    #[test]
    fn a_clone_is_refused_while_the_original_runs() {
        in_a_group(
            r#"dfs master lead master; crash "$DATA/run/master-2.pid"; cp -a "$DATA/master-2" clone; dfs up; whole
            rm clone/socket; ln -s /run/bin/dfs dfs-master; ./dfs-master --data $PWD/clone 2> clone.log & clone=$!
            soon "grep 'copy of a running master' clone.log"
            whole; if dfs master list | grep /clone/; then false; fi
            dfs master lead master-2; echo later > dfs/later; sync dfs/later; kill $clone; dfs check"#,
        );
    }

    #[test]
    fn an_undo_runs_once_across_a_failover() {
        in_a_group(
            r#"mkdir tree; for i in $(seq 400); do echo $i > tree/$i; done 2> /dev/null
            cp -r tree dfs; sync -f dfs; dfs snapshot create; rm -r dfs/tree; sync dfs
            leader=$(leader); dfs undo dfs/tree & soon 'test -e dfs/tree'; crash "$DATA/run/$leader.pid"
            wait $!; diff -r tree dfs/tree; test "$(ls dfs | xargs)" = 'numbers tree'; dfs up; whole; dfs check"#,
        );
    }

    #[test]
    fn five_masters_survive_two_losses_and_stop_at_the_third() {
        let script = r#"soon() { timeout 60 bash -c "until $1; do sleep 0.05; done"; }
            dfs up --masters 5; soon "dfs master list | grep '5 of 5 answer'"; dfs master lead master
            seq 100000 > dfs/numbers; sync dfs/numbers; crash "$DATA"/run/master{,-2}.pid
            echo later > dfs/later; sync dfs/later; soon "dfs status | grep 'one more loss'"
            crash "$DATA/run/master-3.pid"; echo waits > dfs/waits && sync dfs/waits &
            soon "! DFS_TIMEOUT=1s dfs status"; kill -0 $!
            dfs up; wait $!; seq 100000 | cmp - dfs/numbers; grep later dfs/later; grep waits dfs/waits; dfs check"#;
        on_a_machine(&binary("dfs"), ROOT, script);
    }

    #[test]
    #[ignore = "takes minutes"]
    fn an_idle_mount_keeps_its_lock_through_300_elections() {
        in_a_group(
            r#"exec 3< dfs/numbers; flock 3; mkdir second; dfs mount second --master "unix:$DATA/master/socket"
            set +x; for round in $(seq 100); do for one in master{-2,-3,}; do dfs master lead $one; done; done; set -x
            cmp <(seq 100000) - <&3; if flock -n second/numbers true; then false; fi"#,
        );
    }

    #[test]
    fn minions_follow_a_backup_that_predates_two_recoveries() {
        in_a_group(
            r#"dfs backup saved; ln -s /run/bin/dfs dfs-master
            for round in 1 2; do
                for file in "$DATA"/run/master*.pid; do crash $file || true; done
                ./dfs-master recover --alone --data "$DATA/master"; rm -rf "$DATA"/master-?; dfs up
                echo $round > dfs/later; sync dfs/later; dfs up --masters 3; whole
            done
            crash "$DATA"/run/master*.pid; rm -r "$DATA"/master{,-?}; dfs restore saved --data "$DATA/master"
            dfs up; soon "test \$(dfs status --details | grep -c '[0-9]  alive ') = 3"
            dfs umount dfs; dfs up; seq 100000 | cmp - dfs/numbers; test ! -e dfs/later"#,
        );
    }

    #[test]
    fn a_group_shrinks_to_one_master_and_its_backup_starts_alone() {
        in_a_group(
            r#"for file in first second saved; do dfs backup $file; done; dfs restore saved --data restored
            ln -s /run/bin/dfs dfs-master
            ./dfs-master --data restored --listen unix:$PWD/restored.socket --socket none & restored=$!
            soon "dfs ls --master unix:$PWD/restored.socket / | grep numbers"; kill $restored; wait $restored
            refuses 'exactly one' master remove master-7
            dfs master lead master-3; dfs master remove master-3; dfs master remove master-2
            soon 'test $(pgrep -r R,S,D -cx dfs-master) = 1'; echo later > dfs/later; sync dfs/later
            crash "$DATA/run/master.pid"; dfs up; test $(pgrep -r R,S,D -cx dfs-master) = 1
            grep later dfs/later; soon "dfs status --details | grep 'up to date'"; dfs check"#,
        );
    }
}
