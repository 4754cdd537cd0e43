//! Tests writes that wait for the space of slow conversions.

mod waiting_as_root {
    use super::super::disk::SlowDisk;
    use dfs_tests::{
        cluster::{Cluster, Shape},
        logs, pattern, shell,
        wait::Stopwatch,
    };
    use std::{fs, time::Duration};

    /// Twice the wait after which old contents give way.
    const LONG: Duration = Duration::from_secs(40);
    /// The delay of each read. It stretches a conversion beyond a minute, but fails no disk.
    const READ: Duration = Duration::from_secs(2);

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
        pattern::write(&cluster.path().join("cold"), 1, 32 << 20).expect("is written");
        cluster.mounts[0].remount();
        // The last block may be short, and its conversion quick.
        fs::create_dir(cluster.path().join("hot")).expect("is made");
        shell::ok(&cluster.dfs("policy set /hot --cold never"));
        let write = |name: &str| pattern::write(&cluster.path().join(name), 1, 1 << 30);
        write("hot/first").expect_err("fills the disks");
        let stall = |minion| SlowDisk::of(&cluster, minion, "pread64", READ);
        let _stalled = Vec::from_iter((0..6).map(stall));
        shell::ok(&cluster.dfs("cold after auto"));

        let watch = Stopwatch::start();
        let error = write("hot/second").expect_err("gets no space");
        assert_eq!(error.raw_os_error(), Some(libc::ENOSPC));
        assert!(watch.elapsed() > LONG, "{:?}", watch.elapsed());
    }
}
