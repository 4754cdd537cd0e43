//! Tests sequences of commands in which undo or forget could lose, hide or expose files.

use super::{PATIENCE, holds, run};
use dfs_tests::{cluster::Cluster, wait};

#[test]
fn many_undos_expire_no_snapshot_and_each_gets_its_own_result() {
    let cluster = Cluster::without_snapshots();
    run(
        &cluster,
        "fails 60m,24h,14d dfs snapshot keep 30d; dfs snapshot keep 2m,0h,0d
        mkdir l; touch l/{1..40}; dfs snapshot create; rm l/*
        for first in 1 2 3 4; do (for n in $(seq $first 4 40); do dfs undo l/$n; done) & all+=($!); done
        for one in ${all[@]}; do wait $one; done
        [ $(ls l | wc -l) = 40 ]; says '1 snapshot,' dfs snapshot list; dfs check",
    );
    cluster.end();
}

#[test]
fn a_file_replaced_before_the_removal_of_its_directory_returns() {
    let cluster = Cluster::without_snapshots();
    run(
        &cluster,
        "mkdir thesis; echo old > thesis/main; dfs snapshot create; sed -i s/old/new/ thesis/main
        sync thesis; date +%s > $top/replaced",
    );
    wait::until(PATIENCE, "a later second", || {
        holds(&cluster, "[ $(date +%s) -gt $(< $top/replaced) ]")
    });
    run(
        &cluster,
        "since=$(date '+%F %T'); rm -r thesis; dfs undo thesis --since \"$since\"; says old cat thesis/main",
    );
    cluster.end();
}

#[test]
fn a_directory_that_took_the_name_for_a_while_hides_nothing() {
    let cluster = Cluster::without_snapshots();
    for leave in ["rmdir thesis", "touch thesis/new; mv thesis aside"] {
        run(
            &cluster,
            &format!(
                "mkdir -p thesis; echo text > thesis/main; dfs snapshot create; rm -r thesis; mkdir thesis
                dfs snapshot create; fails 'move it away' dfs undo thesis; {leave}
                says thesis/ dfs history; dfs undo thesis; says text cat thesis/main"
            ),
        );
    }
    cluster.end();
}

#[test]
fn an_emptied_directory_in_a_removed_tree_returns_empty() {
    let cluster = Cluster::without_snapshots();
    run(
        &cluster,
        "mkdir -p tree/build; touch tree/build/old; dfs snapshot create; rm -r tree/build; mkdir tree/build
        dfs snapshot create; rm -r tree; dfs undo tree; rmdir tree/build",
    );
    cluster.end();
}

#[test]
fn the_history_of_a_moved_directory_splits_at_the_move() {
    let cluster = Cluster::without_snapshots();
    run(
        &cluster,
        "mkdir -p home/d private; echo open > home/d/file; dfs snapshot create
        mv home/d private; echo secret | tee private/d/file > private/d/more; dfs snapshot create
        rm -r private/d; dfs undo home; [ $(ls home/d) = file ]; says open cat home/d/file
        dfs forget home; dfs undo private/d; says secret cat private/d/file; says secret cat private/d/more
        fails 'dfs history' dfs forget typo; dfs check",
    );
    cluster.end();
}

#[test]
fn copies_stop_at_a_quota() {
    let mut cluster = Cluster::without_snapshots();
    cluster.announce(&["a step of an undo failed"]);
    run(
        &cluster,
        "mkdir q; dfs quota set q --inodes 10; mkdir q/a; touch q/a/{1..6}; dfs snapshot create
        fails quota dfs undo q/a --at 0s --as copy; [ ! -e q/copy ]
        fails future dfs undo q/a --at 2099-01-01; dfs check",
    );
    cluster.end();
}
