//! Copies beside killed commands and daemons. A pipe holds each copy in its middle.

use super::unmounted;

#[test]
fn a_killed_put_leaves_the_old_content() {
    let script = r#"echo old | dfs put - /file; mkfifo input; set -m
        for signal in HUP INT TERM KILL; do
            dfs put input /file & exec 3> input; seq 900000 >&3
            kill -$signal $!; exec 3>&-; if wait $!; then false; fi
            test "$(names /) $(dfs get /file)" = 'file old'
        done
        nohup dfs put input /file & exec 3> input; kill -HUP $!; echo new >&3; exec 3>&-
        wait $!; test $(dfs get /file) = new"#;
    unmounted("", script);
}

#[test]
fn a_killed_get_leaves_the_old_content() {
    // The kernel kills the command at the limit.
    let script = r#"seq 900000 | dfs put - /file; mkdir here; echo old > here/file
        if (ulimit -f 2000; exec dfs get /file here); then false; fi
        test "$(ls -A here) $(< here/file)" = 'file old'"#;
    unmounted("", script);
}

#[test]
fn copies_of_one_tree_remove_old_drafts_and_all_succeed() {
    let script = r#"mkdir tree; dfs put -r tree /; echo half | dfs put - /tree/.dfs-draft-0123456789abcdef
        for n in $(seq 100); do seq $((n * 30)) > tree/$n; done
        copy() { for _ in 1 2 3; do dfs put -r tree /; done; }
        copy & copy; wait $!
        test $(names /tree | wc -w) = 100; dfs get -r /tree back; diff -r tree back"#;
    unmounted("", script);
}

#[test]
fn copies_complete_while_a_minion_or_the_leader_is_killed() {
    let script = r#"head -c 60M /dev/urandom > file
        minion() { echo minion-1; }
        leader() { dfs master list | grep -w leader | grep -oP 'master(-.)?(?=/socket)'; }
        halfway() { dd bs=1M count=10 iflag=fullblock; kill -9 $(< ../data/run/$($victim).pid); cat; }
        for victim in minion leader; do
            halfway < file | dfs put - /$victim; up
            dfs get /$victim | halfway | cmp - file; up
        done"#;
    unmounted("--masters 3", script);
}

mod waiting {
    use super::*;

    #[test]
    fn missing_minions_end_a_tree_with_one_line_but_frozen_time_does_not_count() {
        let script = r#"mkdir tree; for n in $(seq 40); do seq 9000 > tree/$n; done; dfs put -r tree /
            kill -9 $(cat ../data/run/minion-*.pid)
            dfs get -r /tree frozen & until test -d frozen; do sleep 0.01; done; kill -STOP $!
            refuses 'nothing has moved' dfs get -r /tree back; test -z "$(ls -A back)"
            kill -CONT $!; up; wait $!; same tree frozen"#;
        unmounted("", script);
    }

    #[test]
    fn a_copy_that_does_not_wait_for_the_silent_master_continues() {
        // The second copy ends only after the leases of both are over.
        let script = r#"mkfifo input; master=$(< ../data/run/master.pid)
            dfs put input /patient & exec 3> input
            if { seq 900000; kill -STOP $master; } | dfs put --timeout 15s - /other; then false; fi
            kill -CONT $master; echo late >&3; exec 3>&-; wait $!; test $(dfs get /patient) = late"#;
        unmounted("", script);
    }

    #[test]
    fn a_silent_cluster_ends_a_copy_with_one_line() {
        let script = r#"echo old | dfs put - /file; master=$(< ../data/run/master.pid); code=0
            { seq 900000; kill -STOP $master; } | dfs put - /file 2> said || code=$?
            kill -CONT $master; grep 'no master answers' said; test "$code $(wc -l < said)" = '3 1'
            test "$(names /) $(dfs get /file)" = 'file old'"#;
        unmounted("", script);
    }
}
