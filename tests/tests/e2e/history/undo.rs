//! Tests that `dfs undo` restores what was removed or overwritten, and explains its refusals.

use super::{PATIENCE, holds, run, script};
use dfs_tests::{
    cluster::{Cluster, Shape},
    kernel, logs, shell, tree, wait,
};
use std::{fs, os::unix::fs::FileExt};

/// Makes `$top/source` with every kind of inode, and copies it to `tree` in the mount.
fn plant(cluster: &Cluster) {
    run(
        cluster,
        "mkdir -p $top/source/{a/deep,b,c,empty}; cd $top/source
        for n in $(seq 40); do seq $((n * n * 9)) > a/$n; echo $n > b/$n; seq 2000 > c/$n; done
        ln a/40 c/twin; ln a/40 a/deep/third; ln -s ../a/1 b/link; mkfifo b/pipe
        truncate -s 9M a/deep/sparse; seq 3000 >> a/deep/sparse; truncate -s 11M a/deep/sparse
        touch $'b/line\\nbreak' b/$(printf 'n%.0s' {1..255}); chmod 4750 a/2; chmod 2771 a/deep
        [ $UID != 0 ] || chown -h 7:8 a/3 b b/link
        find . -exec touch -h -d '2020-02-02 02:02:02.123456789' {} +",
    );
    for name in ["a", "a/4", "b/4"] {
        let path = cluster.folder().join("source").join(name);
        kernel::set_xattr(&path, "user.note", name.as_bytes()).expect("it is set");
    }
    run(cluster, "cp -a $top/source tree");
}

fn assert_restored(cluster: &Cluster) {
    for mount in &cluster.mounts {
        let found = tree::differences(&cluster.folder().join("source"), &mount.path().join("tree"));
        assert_eq!(found, [""; 0]);
    }
    run(cluster, "dfs check");
}

fn two_mounts_without_snapshots() -> Cluster {
    Cluster::of(Shape {
        mounts: 2,
        snapshots: false,
        ..Shape::default()
    })
}

#[test]
fn a_removed_tree_returns_from_automatic_snapshots() {
    let cluster = Cluster::with_mounts(2);
    plant(&cluster);
    run(&cluster, "sync tree");
    wait::until(PATIENCE, "a snapshot", || {
        holds(&cluster, "says 'present state' dfs snapshot list")
    });
    run(
        &cluster,
        "rm -rf tree; sync .; says ' (rm)  tree/' dfs history",
    );
    assert!(!cluster.mounts[1].path().join("tree").exists());
    run(
        &cluster,
        "dfs check --repair; says 'restored 127 files and 6 directories' dfs undo tree",
    );
    assert_restored(&cluster);
    // The restored files outlive every snapshot.
    run(&cluster, "dfs snapshot keep none");
    assert_restored(&cluster);
    cluster.end();
}

#[test]
fn a_long_or_interrupted_removal_returns_from_the_snapshot_before_it() {
    let cluster = two_mounts_without_snapshots();
    plant(&cluster);
    // One rm takes each step when it has read an answer, and ends early without answers.
    let slowly = r#"dfs snapshot create; coproc rm -ri tree 2> /dev/null; rm=$COPROC_PID; exec 3>&${COPROC[1]}
        left() { [ $(find tree 2> /dev/null | wc -l) -le $1 ]; }
        for most in 110 80 50; do printf 'y\n%.0s' {1..30} >&3; until left $most; do :; done; dfs snapshot create; done"#;
    for rest in [
        "kill $rm; wait $rm || true",
        "printf 'y\\n%.0s' {1..99} >&3; wait $rm; [ ! -e tree ]",
    ] {
        run(&cluster, &format!("{slowly}; {rest}"));
        shell::run(&format!("ls -lR {}", cluster.mounts[1].path().display()));
        run(&cluster, "says ' (rm) ' dfs undo tree");
        assert_restored(&cluster);
    }
    cluster.end();
}

#[test]
fn an_undo_survives_the_death_of_the_master() {
    let mut cluster = two_mounts_without_snapshots();
    cluster.announce(&[logs::MASTER_DOWN, logs::SESSION_LOST].concat());
    run(
        &cluster,
        "mkdir -p $top/source/{first,last}; cd $top/source; seq 9000 > first/linked; ln first/linked last
        touch first/{1..600} last/{1..9}; cd -; mkdir tree tree/first tree/last; cp -a $top/source/. tree
        dfs snapshot create; rm tree/*/*; sync tree",
    );
    // The last step must recall this listing from a frozen mount, which takes seconds.
    assert_eq!(
        fs::read_dir(cluster.mounts[1].path().join("tree/last"))
            .unwrap()
            .count(),
        0
    );
    cluster.mounts[1].daemon().freeze();
    let mut undo = shell::start(&script(&cluster, "says 'restored 611 files' dfs undo tree"));
    let first = cluster.path().join("tree/first");
    wait::until(PATIENCE, "the first step", || {
        fs::read_dir(&first).unwrap().count() > 0
    });
    cluster.master.kill();
    assert!(undo.runs());
    cluster.mounts[1].daemon().thaw();
    cluster.start_master();
    let ended = undo.end(PATIENCE);
    ended.assert_success();
    assert_restored(&cluster);
    cluster.end();
}

#[test]
fn moved_files_stay_and_names_in_use_are_reported() {
    let cluster = Cluster::without_snapshots();
    run(
        &cluster,
        "mkdir -p d/sub out; for f in gone moved renamed linked reused; do echo $f > d/$f; done
        ln d/linked out/other; dfs snapshot create
        mv d/moved d/sub out; mv d/renamed d/last; dfs snapshot create
        rm d/*; echo new > d/reused
        fails d/reused dfs undo d
        [ \"$(echo d/*)\" = 'd/gone d/last d/linked d/reused' ]; [ d/linked -ef out/other ]
        says new cat d/reused; fails '--as NAME' dfs undo d/reused
        dfs undo d/reused --as old; says reused cat d/old; dfs check",
    );
    cluster.end();
}

#[test]
fn an_overwritten_file_returns_as_it_was_at_a_time() {
    let cluster = Cluster::without_snapshots();
    // Alternate ranges make more extents than one step restores.
    let file = fs::File::create(cluster.path().join("report.odt")).unwrap();
    for n in 0..2500_u64 {
        file.write_all_at(&n.to_le_bytes(), n * 5000).unwrap();
    }
    drop(file);
    let said = run(&cluster, "cp report.odt $top/first; dfs snapshot create");
    let time = said
        .lines()
        .find_map(|line| line.strip_prefix("the snapshot of "))
        .unwrap();
    let time = &time[..19];
    wait::until(PATIENCE, "a later second", || {
        holds(&cluster, &format!("[[ $(date '+%F %T') > '{time}' ]]"))
    });
    run(
        &cluster,
        &format!(
            "seq 5000 | dd of=report.odt conv=notrunc; dfs snapshot create; echo third > report.odt
            [ $(dfs history report.odt | wc -l) = 3 ]; fails '--at TIME' dfs undo report.odt
            dfs undo report.odt --at '{time}'; cmp $top/first report.at-*.odt; says third cat report.odt
            fails 'in use again' dfs undo report.odt --at '{time}'; dfs check"
        ),
    );
    cluster.end();
}

mod as_root {
    use super::*;

    #[test]
    fn every_refusal_of_an_undo_names_its_remedy() {
        let mut cluster = Cluster::of(Shape {
            master_disk: Some(80),
            snapshots: false,
            ..Shape::default()
        });
        cluster.announce(logs::DISK_FULL);
        run(
            &cluster,
            "mkdir -p a/b; touch a/b/c kept; dfs snapshot create; touch brief; writer 'os.remove(\"brief\")'; rm -r a
            fails 'between two snapshots' dfs undo brief
            fails 'dfs undo a`' dfs undo a/b
            fails 'no snapshot is that old; the oldest is from 2' dfs undo kept --at 3d
            fails 'dfs history brief' dfs undo brief --at 0s
            fails 'write 13:20' dfs undo kept --at noon
            fails 'name a directory below' dfs undo . --at 0s
            fails 'cannot name a file' dfs undo a --as x/y",
        );
        let ballast = cluster.disks()[0].fill(1 << 20);
        wait::until(PATIENCE, "a read-only master", || {
            holds(&cluster, "says read-only dfs status")
        });
        run(
            &cluster,
            "fails 'no room for 3 names; make space' dfs undo a",
        );
        fs::remove_file(ballast).unwrap();
        wait::until(PATIENCE, "space", || holds(&cluster, "dfs undo a"));
        run(
            &cluster,
            "rm -r a; dfs snapshot keep none; fails 'dfs snapshot keep 60m' dfs undo a",
        );
        cluster.end();
    }
}
