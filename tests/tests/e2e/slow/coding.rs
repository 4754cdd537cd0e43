//! Tests writes that wait for the space of slow conversions.

mod waiting_as_root {
    use super::super::disk::SlowDisk;
    use dfs_tests::{
        cluster::{Cluster, Shape},
        kernel, logs, pattern, shell,
        wait::{self, Stopwatch},
    };
    use std::time::Duration;

    /// Twice the wait after which old contents give way.
    const LONG: Duration = Duration::from_secs(40);
    /// The delay of each read. It stretches a conversion beyond a minute, but fails no disk.
    const READ: Duration = Duration::from_secs(2);
    /// The free space of the minions' disks.
    const FREE_KIB: [u64; 6] = [7_700, 7_700, 50_000, 50_000, 50_000, 50_000];

    #[test]
    fn a_write_outwaits_a_slow_conversion_and_then_reports_full_disks() {
        let mut cluster = Cluster::of(Shape {
            minions: 6,
            minion_disk: Some(140),
            minion: vec!["--reserve=1MiB".into()],
            snapshots: false,
            ..Shape::default()
        });
        cluster.announce(&[logs::DISK_FULL, logs::CALLS_FAIL].concat());
        pattern::write(&cluster.path().join("cold"), 1, 16 << 20).expect("is written");
        cluster.mounts[0].remount();
        // Two disks take a shard only if the data compresses. It does not, so a narrower stripe must follow.
        for (disk, kibibytes) in cluster.disks().iter().zip(FREE_KIB) {
            disk.fill(kibibytes << 10);
        }
        let is_full = || kernel::statfs(cluster.path()).expect("answers").0 == 0;
        wait::until(LONG, "the minions report full disks", is_full);
        let stall = |minion| SlowDisk::of(&cluster, minion, "pread64", READ);
        let _stalled = Vec::from_iter((0..6).map(stall));
        shell::ok(&cluster.dfs("cold after auto"));

        let watch = Stopwatch::start();
        let error =
            pattern::write(&cluster.path().join("hot"), 1, 1 << 30).expect_err("gets no space");
        assert_eq!(error.raw_os_error(), Some(libc::ENOSPC));
        assert!(watch.elapsed() > LONG, "{:?}", watch.elapsed());
    }
}
