//! Tests that snapshots return their space on request.

use super::{PATIENCE, run};
use dfs_tests::{cluster::Cluster, wait};

#[test]
fn forget_frees_removed_and_overwritten_bytes_and_spares_the_rest() {
    let mut cluster = Cluster::without_snapshots();
    run(
        &cluster,
        "mkdir -p data/old; head -c 20M /dev/urandom | tee data/old/big data/log > data/live
        seq 90000 | tee data/moved > other; exec 3< data/log; dfs snapshot create
        mv data/moved .; rm -r data/old data/log other; echo new > data/live
        says 'the past of 4 files' dfs forget data; exec 3<&-
        fails 'no snapshot has a removed' dfs undo data",
    );
    // An open block returns its space once its mount has closed it.
    cluster.mounts[0].leave();
    cluster.mounts[0].start();
    wait::until(PATIENCE, "the space is back", || cluster.taken() < 12 << 20);
    run(
        &cluster,
        "dfs undo other; seq 90000 | cmp - other; cmp other moved; says new cat data/live; dfs check",
    );
    cluster.end();
}

#[test]
fn a_fragmented_file_that_shrinks_in_steps_and_grows_again_has_zeros_and_its_past() {
    let cluster = Cluster::without_snapshots();
    run(
        &cluster,
        r#"scatter() { perl -e 'open F, ">", shift; sysseek F, $_ * 8192, 0 and syswrite F, $_ for 1..4000' $1; }
        scatter image; scatter $top/whole; cp $top/whole $top/cut; sync image; dfs snapshot create before
        for size in 10000000 40000000; do truncate -s $size image $top/cut; done
        cmp image $top/cut; cmp .snapshot/before/image $top/whole; dfs check"#,
    );
    cluster.end();
}

mod as_root {
    use super::{super::holds, *};
    use dfs_host::report::kind;
    use dfs_tests::{cluster::Shape, logs};

    #[test]
    fn a_master_that_files_have_filled_warns_and_is_writable_after_rm_and_forget() {
        let mut cluster = Cluster::of(Shape {
            master: vec!["--reserve=64MiB".into(), "--log-segment=2MiB".into()],
            master_disk: Some(160),
            ..Shape::default()
        });
        cluster.announce(logs::DISK_FULL);
        run(
            &cluster,
            "mkdir -p tree/0; head -c 1M /dev/urandom | split -b 4096 - tree/0/",
        );
        let has_alarm = |kind: &str| holds(&cluster, &format!("says {kind} dfs status --json"));
        let (mut copies, mut has_warned) = (0, false);
        while !has_alarm(kind::READ_ONLY) {
            copies += 1;
            assert!(copies <= 160, "the copies of 1 MiB exceed the whole disk");
            has_warned |= has_alarm(kind::MASTER_FILLING);
            // The check writes a checkpoint, so the tables' file follows each clone.
            // A clone is refused shortly before the master is full.
            let copy = format!("dfs clone tree/0 tree/{copies} || cp -r tree/0 tree/{copies}");
            holds(&cluster, &format!("{copy}; dfs check --quick"));
        }
        assert!(has_warned);
        run(&cluster, "rm -r tree; dfs forget tree");
        wait::until(PATIENCE, "no alarm remains", || {
            cluster.status().alarms.is_empty()
        });
        run(
            &cluster,
            "echo new > new; sync new; [ $(stat -f -c %d .) -gt 1000 ]",
        );
        cluster.end();
    }
}
