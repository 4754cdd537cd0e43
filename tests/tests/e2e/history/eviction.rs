//! Tests that present files win over old contents: eviction, its bounds, and its reports.

use super::{PATIENCE, holds, run};
use dfs_tests::{
    cluster::{Cluster, Shape},
    kernel, logs, long, pattern,
    wait::{self, Stopwatch},
};
use std::{fs, os::unix::fs::FileExt, process::Command, time::Duration};

const MIB: u64 = 1 << 20;

#[test]
fn status_and_the_listing_show_the_bytes_that_only_snapshots_hold() {
    let cluster = Cluster::without_snapshots();
    run(
        &cluster,
        "mkdir -p a/b/c live back; head -c 6M /dev/urandom > a/b/c/big
        head -c 8M /dev/urandom > live/image; head -c 5M /dev/urandom > back/file; dfs snapshot create
        rm -r a/b back/file; dfs undo back/file
        for n in 0 1; do dd if=/dev/zero of=live/image bs=1M count=1 seek=$n conv=notrunc,fsync
            dfs snapshot create; done",
    );
    let shown = "says 'snapshots 8.00 MiB of old' dfs status
        says '\"bytes_held\": 8388608' dfs status --json";
    wait::until(PATIENCE, "a survey", || holds(&cluster, shown));
    run(
        &cluster,
        "diff <(dfs snapshot space | grep ' /' | xargs -L1) <(echo 6.00 MiB /a/b; echo 2.00 MiB /live)",
    );
    cluster.end();
}

#[test]
fn the_past_of_a_quota_is_bounded_and_loses_its_largest_files() {
    let cluster = Cluster::without_snapshots();
    run(
        &cluster,
        "mkdir job; dfs quota set job --bytes 10MiB; seq 9000 > job/note; head -c 30M /dev/zero > free
        dfs snapshot create; rm job/note free
        for n in 7 8 6; do head -c ${n}M /dev/zero > job/$n; dfs snapshot create; rm job/$n; done",
    );
    let evicted = "says '8.00 MiB of /job/8, for a quota' dfs status";
    wait::until(PATIENCE, "the eviction", || holds(&cluster, evicted));
    wait::until(PATIENCE, "its end", || {
        holds(&cluster, "says 'hold 43' dfs snapshot space")
    });
    run(
        &cluster,
        "dfs undo job/note; seq 9000 | cmp - job/note; dfs undo free; dfs undo job/7
        says 'of 1 file so far' dfs status; dfs check",
    );
    cluster.end();
}

#[test]
fn files_without_snapshots_hold_no_space_until_they_leave_the_policy() {
    let cluster = Cluster::without_snapshots();
    run(
        &cluster,
        "mkdir -p scratch/old; seq 9000 > linked; head -c 1M /dev/zero > scratch/old/before
        dfs policy set scratch --snapshots none; says '/scratch: no snapshots' dfs policy list
        says 'by the policy of /scratch' dfs policy show scratch/old
        fails 'a directory above' dfs policy set scratch/old --snapshots keep
        mkdir scratch/new; for f in new/image moved later; do seq 9000 > scratch/$f; done
        ln linked scratch/; mv scratch/moved .; dfs snapshot create
        echo new > scratch/new/image; rm scratch/old/before
        says 'hold 0 B' dfs snapshot space; fails '' dfs undo scratch/old/before
        rm moved linked scratch/linked
        for f in moved linked; do dfs undo $f; seq 9000 | cmp - $f; done
        dfs policy set scratch --snapshots keep; dfs snapshot create; rm scratch/later
        dfs undo scratch/later; seq 9000 | cmp - scratch/later
        dfs policy set scratch --snapshots none; dfs policy remove scratch
        [[ $(dfs policy list) != *scratch* ]]; dfs check",
    );
    cluster.end();
}

mod as_root {
    use super::*;

    fn on_a_disk(mebibytes: u64, every: &str) -> Cluster {
        let mut cluster = Cluster::of(Shape {
            minions: 1,
            copies: 1,
            minion_disk: Some(mebibytes),
            master: vec![format!("--snapshot-every={every}")],
            ..Shape::default()
        });
        cluster.announce(logs::DISK_FULL);
        cluster
    }

    /// Runs a program that must succeed, and returns its longest pause between two writes.
    fn longest_wait(command: &mut Command) -> Duration {
        let mut child = command.spawn().expect("starts");
        let (mut seen, mut since, mut longest) = (None, Stopwatch::start(), Duration::ZERO);
        let ended = wait::poll(10 * PATIENCE, || {
            longest = longest.max(since.elapsed());
            let counters = fs::read(format!("/proc/{}/io", child.id())).ok();
            if counters != seen {
                (seen, since) = (counters, Stopwatch::start());
            }
            child.try_wait().expect("is a child")
        });
        assert!(ended.is_some_and(|ended| ended.success()), "{command:?}");
        longest
    }

    #[test]
    fn a_gather_yields_its_space_to_a_write_that_needs_it() {
        let mut cluster = Cluster::of(Shape {
            minions: 1,
            copies: 1,
            minion_disk: Some(400),
            minion: vec!["--background-rate=8MiB".to_owned()],
            snapshots: false,
            ..Shape::default()
        });
        cluster.announce(logs::DISK_FULL);
        let (image, mut bytes) = (cluster.path().join("image"), vec![1; 62 << 20]);
        fs::write(&image, &bytes).expect("fits");
        let file = fs::File::options().write(true).open(&image).expect("opens");
        // The overwritten bytes are too few for a write to wait for them.
        for at in (0..2100).map(|n| n * 30_720) {
            bytes[at..at + 512].fill(2);
            file.write_all_at(&bytes[at..at + 512], at as u64)
                .expect("fits");
        }
        file.sync_all().expect("is synced");
        let (before, space) = (cluster.taken(), || {
            kernel::statfs(cluster.path()).expect("answers")
        });
        wait::until(PATIENCE, "a part of the gather", || {
            cluster.taken() > before + 4 * MIB
        });
        // Another program leaves 24 MiB, of which the gather soon takes more than half.
        let taken = space().1 - before - 24 * MIB;
        run(
            &cluster,
            &format!("fallocate -l {taken} $top/minion-1/filler"),
        );
        wait::until(PATIENCE, "the shortage", || space().0 < 10 * MIB);
        run(
            &cluster,
            "dd if=/dev/zero of=rest bs=1M count=16 conv=fsync",
        );
        assert!(fs::read(&image).expect("reads") == bytes);
        cluster.end();
    }

    #[test]
    fn a_file_of_most_of_the_cluster_is_rewritten_and_spares_other_history() {
        let cluster = on_a_disk(if long() { 1024 } else { 512 }, "1m");
        let size = kernel::statfs(cluster.path()).expect("answers").0 / MIB * 6 / 10 * MIB;
        let (source, image) = (
            cluster.folder().join("source"),
            cluster.path().join("image"),
        );
        pattern::write(&image, 0, size).expect("fits");
        run(&cluster, "seq 50000 > note; dfs snapshot create; rm note");
        for round in 1..=if long() { 10 } else { 2 } {
            pattern::write(&source, round, size).expect("fits");
            if long() {
                // The master's own snapshots set the pace.
                let is_taken = || holds(&cluster, "says 'present state' dfs snapshot list");
                wait::until(PATIENCE, "the snapshot of this minute", is_taken);
            } else {
                run(&cluster, "dfs snapshot create");
            }
            let mut command = Command::new(if round % 2 == 0 { "cp" } else { "dd" });
            match round % 2 {
                0 => command.args([&source, &image]),
                _ => command
                    .args(["bs=1M", "conv=notrunc", "status=none"])
                    .arg(format!("if={}", source.display()))
                    .arg(format!("of={}", image.display())),
            };
            let waited = longest_wait(&mut command);
            println!("round {round}: the longest wait was {waited:?}");
            assert!(waited < Duration::from_secs(10), "{command:?}: {waited:?}");
            pattern::verify_uncached(&image, round, size).expect("reads back");
        }
        run(
            &cluster,
            "dfs undo note; seq 50000 | cmp - note; says 'of /image, for space' dfs status; dfs check",
        );
        cluster.end();
    }

    #[test]
    fn the_largest_file_gives_way_beside_many_old_extents() {
        use std::os::unix::fs::FileExt;
        let cluster = on_a_disk(512, "1h");
        let size = kernel::statfs(cluster.path()).expect("answers").0 / MIB * 6 / 10 * MIB;
        let spread = fs::File::create(cluster.path().join("spread")).expect("is made");
        for extent in 1..=40_960 {
            spread.write_all_at(&[1; 128], extent << 16).expect("fits");
        }
        drop(spread);
        let image = cluster.path().join("image");
        pattern::write(&image, 0, size).expect("fits");
        run(&cluster, "dfs snapshot create; rm spread");
        let shown = "dfs status | grep 'snapshots [45].* MiB of old'";
        wait::until(PATIENCE, "a survey", || holds(&cluster, shown));
        pattern::write(&image, 1, size).expect("the old image gives way");
        run(
            &cluster,
            "says 'of /image, for space' dfs status; dfs undo spread; dfs check",
        );
        cluster.end();
    }

    #[test]
    fn old_contents_below_the_floor_stay_and_others_give_way() {
        // The disk has room for 206 MiB.
        let cluster = on_a_disk(320, "1m");
        run(
            &cluster,
            "seq 50000 > note; head -c 130M /dev/zero > old; dfs snapshot create; rm old note
            dfs snapshot floor 140MiB; fails 'No space' dd if=/dev/zero of=new bs=1M count=150
            says 'hold 130' dfs snapshot space; rm new; dfs snapshot floor 200KiB",
        );
        wait::until(PATIENCE, "df to count the old contents as free", || {
            kernel::statfs(cluster.path()).expect("answers").0 > 160 * MIB
        });
        run(
            &cluster,
            "fallocate -l 150M new; dd if=/dev/zero of=new bs=1M count=150 conv=notrunc,fsync
            says '130 MiB of /old, for space' dfs snapshot space; fails '' dfs undo old; [ ! -e old ]
            fails 'No space' dd if=/dev/zero of=fill bs=1M
            dfs undo note; seq 50000 | cmp - note; dfs check",
        );
        cluster.end();
    }

    #[test]
    fn a_runaway_write_spares_a_recent_removal() {
        let cluster = on_a_disk(320, "1m");
        run(
            &cluster,
            "head -c 8M /dev/urandom | tee $top/thesis > thesis; dfs snapshot create; rm thesis
            fails 'No space' dd if=/dev/zero of=runaway bs=1M; [ $(stat -fc %a .) = 0 ]
            dfs undo thesis; cmp thesis $top/thesis",
        );
        cluster.end();
    }

    #[test]
    fn a_wait_for_space_ends_on_sigterm_and_outlasts_a_timer() {
        let cluster = on_a_disk(200, "1m");
        // The floor prevents the eviction that this overwrite waits for.
        run(
            &cluster,
            "head -c 70M /dev/zero > image; dfs snapshot floor 1GiB; dfs snapshot create
            SECONDS=0; code=0; timeout 6 perl -e '$SIG{ALRM} = sub {}; alarm 4; open F, q(+<image);
                syswrite F, q(x) x 2**20 or die $! for 1..70' || code=$?
            [ $code = 124 ]; [ $SECONDS -lt 20 ]",
        );
        cluster.end();
    }

    #[test]
    fn a_large_disk_with_little_free_space_takes_and_retains_snapshots() {
        let cluster = Cluster::of(Shape {
            shared_disk: Some(16_000),
            master: vec!["--reserve=16MiB".into()],
            minion: vec!["--reserve=16MiB".into()],
            ..Shape::default()
        });
        cluster.disks()[0].fill(600 * MIB);
        for round in 0..8 {
            // Without the sync, the last snapshot still has the masters' present state.
            run(&cluster, &format!("seq 9000 > {round}; sync {round}"));
            let is_taken = || holds(&cluster, "says 'present state' dfs snapshot list");
            wait::until(PATIENCE, "an automatic snapshot", is_taken);
        }
        run(
            &cluster,
            "[ $(dfs snapshot list | grep -c '^[0-9]*-') -ge 8 ]; rm 0; dfs undo 0",
        );
        cluster.end();
    }
}
