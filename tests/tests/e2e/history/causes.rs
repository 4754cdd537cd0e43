//! Tests that a quota or a file pays for its own old rows on the masters.

use super::{PATIENCE, holds, run};
use dfs_tests::{cluster::Cluster, wait};

#[test]
fn a_quota_loses_its_oldest_churn_and_no_other_history() {
    let mut cluster = Cluster::without_snapshots();
    cluster.announce(&["not in the snapshot"]);
    // Each round leaves 430 KiB, of which the bound holds two. Each removal has a snapshot before it.
    run(
        &cluster,
        "mkdir -p ann/docs bob; dfs quota set ann --bytes 10MiB; head -c 400K /dev/urandom > $top/round
        for f in ann/{early,fresh,docs/kept} bob/thesis; do seq 900 > $f; done
        dfs snapshot create; rm ann/early bob/thesis
        for n in 0 1 2 3 4; do
            split -b 4096 $top/round ann/$n.
            if [ $n = 0 ]; then dfs snapshot create named; else dfs snapshot create; fi
            if [ $n = 1 ]; then sleep 1; date '+%F %T' > $top/then; sleep 1; fi
            writer \"import glob; [os.remove(f) for f in glob.glob('ann/$n.*')]\"
        done
        rm ann/fresh; dfs snapshot space | grep -E '1\\... MiB +20.0 MiB +/ann'
        dfs quota set ann --bytes 600KiB",
    );
    let bounded = "dfs snapshot space | grep -E '8.. KiB +1.17 MiB +/ann'";
    wait::until(PATIENCE, "the eviction", || holds(&cluster, bounded));
    run(
        &cluster,
        "says 'of old metadata below /ann' dfs status
        for f in ann/{early,fresh} bob/thesis; do dfs undo $f; seq 900 | cmp - $f; done
        for n in 1 2; do fails '' dfs undo ann/$n.aa; done; [[ $(dfs history ann) != *1.aa* ]]
        for n in 3 4; do dfs undo ann/$n.aa; cmp -n 4096 ann/$n.aa $top/round; done
        cat .snapshot/named/ann/0.* | cmp - $top/round
        for past in .snapshot/*/ann; do seq 900 | cmp - \"$past/docs/kept\"; done
        fails 'Input/output' bash -c 'for past in .snapshot/*/ann; do cat \"$past/1.aa\"; done; false'
        fails 'Input/output' bash -c 'for past in .snapshot/*/ann; do ls \"$past\" > /dev/null; done; false'
        fails 'leaves out' dfs undo ann --since 1h --dry-run
        fails copy/ dfs undo ann --at \"$(< $top/then)\" --as copy; cmp {ann,copy}/docs/kept; dfs check",
    );
    cluster.end();
}

#[test]
fn a_quota_spares_the_snapshot_of_a_running_reader() {
    let mut cluster = Cluster::without_snapshots();
    let round = "split -b 4096 $top/round ann/f.; dfs snapshot create
        [ $n = 0 ] || writer \"import glob; [os.remove(f) for f in glob.glob('ann/f.*')]\"";
    let first =
        "mkdir ann; dfs quota set ann --bytes 500KiB; head -c 400K /dev/urandom > $top/round";
    run(
        &cluster,
        &format!("{first}; n=0; {round}; dfs snapshot create first"),
    );
    cluster.add_mount_with(&["--at=first"]);
    let churn = format!("dfs snapshot remove first; for n in 1 2 3 4 5; do {round}; done");
    run(&cluster, &churn);
    let evicted = "says 'of old metadata below /ann' dfs status";
    wait::until(PATIENCE, "the eviction", || holds(&cluster, evicted));
    let past = cluster.mounts.last().expect("it was added").path();
    run(
        &cluster,
        &format!("cat {past:?}/ann/f.* | cmp - $top/round"),
    );
    cluster.end();
}

#[test]
fn a_fresh_removal_outlasts_the_smaller_old_contents_of_its_quota() {
    let cluster = Cluster::without_snapshots();
    run(
        &cluster,
        "mkdir ann; dfs quota set ann --bytes 100MiB; seq 99999 > ann/thesis
        for n in 1 2 3 4 5 6; do head -c 400K /dev/zero > ann/$n; dfs snapshot create; rm ann/$n; done
        dfs snapshot create; rm ann/thesis; dfs quota set ann --bytes 1MiB",
    );
    let bounded = "says 'hold 1.' dfs snapshot space";
    wait::until(PATIENCE, "the eviction", || holds(&cluster, bounded));
    run(
        &cluster,
        "dfs undo ann/thesis; seq 99999 | cmp - ann/thesis",
    );
    cluster.end();
}

mod as_root {
    use super::*;
    use dfs_tests::{cluster::Shape, logs};
    use std::fs;

    /// The image's old rows lie on all pages of the tables, and the disk has no room for copies of those.
    #[test]
    fn an_image_pays_for_a_crowded_master_which_stays_writable_and_expires_no_snapshot() {
        let cluster = Cluster::of(Shape {
            master: vec!["--reserve=1MiB".into(), "--log-segment=1MiB".into()],
            master_disk: Some(96),
            snapshots: false,
            ..Shape::default()
        });
        run(
            &cluster,
            "seq 9999 > thesis; truncate -s 4M image; sync thesis; dfs snapshot create
            writer 'os.remove(\"thesis\")'
            for n in $(seq 12); do
                writer \"import random; f = os.open('image', os.O_WRONLY); [os.pwrite(f, b'$n' * 16, at << 10) for at in random.sample(range(4096), 2000)]; os.fsync(f)\"
                dfs snapshot create; dfs snapshot space
            done",
        );
        let log = || fs::read_to_string(cluster.master.log()).expect("reads");
        let has_shrunk = || log().contains("rewrote the tables");
        wait::until(PATIENCE, "the return of the free pages", has_shrunk);
        let snapshots = run(&cluster, "set +x; dfs snapshot list | wc -l");
        cluster.disks()[0].fill(700 << 10);
        let evicted = "says 'of /image, for space' dfs status";
        wait::until(PATIENCE, "the eviction", || holds(&cluster, evicted));
        let has_paid = "dfs snapshot space | grep -E '^ *([0-9.]+ KiB|1\\... MiB) +- +/image'";
        wait::until(PATIENCE, "its end", || holds(&cluster, has_paid));
        assert_eq!(
            run(&cluster, "set +x; dfs snapshot list | wc -l"),
            snapshots
        );
        run(
            &cluster,
            "dfs undo thesis; seq 9999 | cmp - thesis; dfs check",
        );
        assert!(!log().contains("expiring snapshots early"));
        cluster.end();
    }

    #[test]
    fn the_file_with_most_old_rows_pays_for_a_full_master() {
        let mut cluster = Cluster::of(Shape {
            master: vec!["--reserve=1MiB".into(), "--log-segment=1MiB".into()],
            master_disk: Some(64),
            snapshots: false,
            ..Shape::default()
        });
        cluster.announce(logs::DISK_FULL);
        run(
            &cluster,
            "seq 900 > thesis; touch image; dfs snapshot create; writer 'os.remove(\"thesis\")'
            for n in $(seq 8); do
                writer \"[os.setxattr('image', f'user.{i}', b'$n' * 60000) for i in range(16)]\"
                dfs snapshot create
            done; says /image dfs snapshot space",
        );
        // Another program takes all but 4 MiB. The job goes on, because free pages of the tables are room too.
        let disk = cluster.disks()[0].path().to_owned();
        let mut round = 0;
        while !holds(&cluster, "says 'of /image, for space' dfs snapshot space") {
            round += 1;
            assert!(round <= 140, "the job has written more than the whole disk");
            let job = format!(
                "dfs check --quick || true
                fallocate -l $(( $(stat -fc '%a * %S' {disk:?}) - (4 << 20) )) {disk:?}/other.{round} || true
                writer \"[os.setxattr('image', f'user.{{i}}', b'%3d' % {round} * 20000) for i in range(8)]\"
                dfs snapshot create"
            );
            holds(&cluster, &job);
        }
        run(&cluster, &format!("rm {disk:?}/other.*"));
        let has_room = || cluster.status().alarms.is_empty();
        wait::until(PATIENCE, "no alarm remains", has_room);
        run(
            &cluster,
            "dfs undo thesis; seq 900 | cmp - thesis; dfs check",
        );
        cluster.end();
    }
}
