//! Tests sequences of commands in which undo or forget could lose, hide or expose files.

use super::{PATIENCE, holds, run};
use dfs_tests::{cluster::Cluster, wait};
use std::{fs, os::unix::fs::FileExt};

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
        "since=$(date '+%F %T'); writer 'shutil.rmtree(\"thesis\")'; dfs undo thesis --since \"$since\"; says old cat thesis/main",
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
        "mkdir -p tree/build; touch tree/build/old; dfs snapshot create; apart rm -r tree/build; mkdir tree/build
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
        exec 3< private/d; rm -r private/d; dfs undo home/d; exec 3<&-; [ $(ls home/d) = file ]; says open cat home/d/file
        dfs forget home; dfs undo private/d; says secret cat private/d/file; says secret cat private/d/more
        fails 'dfs history' dfs forget typo; dfs check",
    );
    cluster.end();
}

#[test]
fn an_undo_that_meets_a_quota_leaves_no_short_file_and_continues() {
    let mut cluster = Cluster::without_snapshots();
    cluster.announce(&["a step of an undo failed"]);
    run(
        &cluster,
        "mkdir -p q/a/early; dfs quota set q --bytes 20MiB; touch q/a/early/{1..300}; ln q/a/early/1 q/a/twin",
    );
    // Alternate ranges make more extents than one step restores.
    let file = fs::File::create(cluster.path().join("q/a/large")).unwrap();
    for n in 0..2000 {
        file.write_all_at(&[7; 4096], n * 8192).unwrap();
    }
    drop(file);
    run(
        &cluster,
        r#"cp q/a/large $top; dfs snapshot create; head -c 6M /dev/zero > q/other; sync q/other
        fails '`dfs undo q/copy` continues it' dfs undo q/a --at 0s --as copy
        fails 'in use again' dfs undo q/a --at $(date +%F) --as copy
        [ "$(ls -A q/copy | xargs)" = 'early twin' ]; fails 'continues it' dfs undo q/copy; [ "$(ls -A q/copy | xargs)" = 'early twin' ]
        rm -r q/other q/a q/copy/early/7; dfs undo q/copy
        cmp $top/large q/copy/large; [ q/copy/twin -ef q/copy/early/1 ]; [ $(find q/copy | wc -l) = 304 ]
        fails future dfs undo q/copy --at 2099-01-01; dfs check"#,
    );
    cluster.end();
}

#[test]
fn a_restored_directory_leads_to_the_past_of_its_path() {
    let cluster = Cluster::without_snapshots();
    run(
        &cluster,
        "mkdir -p tree/sub; echo old | tee tree/sub/{early,secret} > tree/late; dfs snapshot create
        apart rm tree/sub/early; dfs snapshot create; rm -r tree; says tree/sub/early dfs undo tree
        [ ! -e tree/sub/early ]; says '4 B' dfs history tree/sub/early; dfs undo tree/sub/early; says old cat tree/sub/early
        dfs snapshot create; rm -r tree; says 'the past of 2 files' dfs forget tree/sub/secret
        dfs undo tree; [ ! -e tree/sub/secret ]; fails 'no snapshot has' dfs undo tree/sub/secret; dfs check",
    );
    cluster.end();
}

#[test]
fn a_time_in_the_repeated_hour_has_its_offset() {
    let cluster = Cluster::without_snapshots();
    // Summer time in this zone has ended half an hour ago.
    run(
        &cluster,
        r#"end=$(($(date +%s) - 1800 + 3600)); day=$((10#$(date -ud @$end +%j) - 1))
        export TZ="STD0DST,$(((day + 180) % 365))/0,$day/$(date -ud @$end +%T)"
        echo first > file; dfs snapshot create; at=$(dfs history file | sed -n '2s/  .*//p'); [[ $at == *+00:00 ]]
        fails "+01:00\" or \"$at" dfs undo file --at "${at%+*}"
        dfs undo file --at "$at" --as copy; says first cat copy"#,
    );
    cluster.end();
}

#[test]
fn an_unfinished_undo_does_not_take_over_the_undo_of_a_later_tree() {
    let mut cluster = Cluster::without_snapshots();
    cluster.announce(&["a step of an undo failed"]);
    run(
        &cluster,
        "mkdir -p q/a; dfs quota set q --inodes 10; touch q/a/{1..6}; dfs snapshot create
        fails 'quota of 10 inodes' dfs undo q/a --at 0s --as b; [ ! -e q/b ]; rm -r q/a
        mkdir q/b; touch q/b/new; dfs snapshot create; rm -r q/b; dfs undo q/b; [ $(ls q/b) = new ]",
    );
    cluster.end();
}
