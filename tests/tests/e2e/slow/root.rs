//! Tests that a listing of a mount's root waits for a distant master.

use super::distance::distant_mount;
use dfs_tests::{cluster::Cluster, logs};
use std::{
    fs::{self, File},
    io::{self, Write},
    time::Duration,
};

const LATENCY: Duration = Duration::from_millis(120);

mod alone {
    use super::*;

    #[test]
    fn a_listing_of_the_root_waits_for_a_frozen_writer_under_a_distant_master() {
        let mut cluster = Cluster::start();
        cluster.announce(&[logs::MOUNT_DOWN, logs::SESSION_LOST].concat());
        let (_proxy, mut distant) = distant_mount(&cluster, LATENCY);

        let mut file = File::create(cluster.path().join("dirty")).expect("is made");
        file.write_all(b"unsent").expect("is written");
        cluster.mounts[0].daemon().freeze();
        let entries = fs::read_dir(distant.path()).expect("opens");
        let names: io::Result<Vec<_>> = entries.map(|entry| Ok(entry?.file_name())).collect();
        cluster.mounts[0].daemon().thaw();
        assert_eq!(names.expect("no error"), ["dirty"]);
        drop(file);
        assert_eq!(distant.leave(), Some(0));
        cluster.end();
    }
}
