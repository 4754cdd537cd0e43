//! The master's folder is an older copy of itself: a snapshot of its machine, or a backup of files.

use super::{KEPT, fill, recover, verify, wait_kept};
use dfs_tests::{cluster::Cluster, shell};
use std::fs;

/// The keepers know more than it does: it stops, stays so, and what they keep is enough to go on.
#[test]
fn a_master_that_was_set_back_stops_and_is_recovered() {
    let mut cluster = Cluster::start();
    cluster.announce(&[""]);
    let before = fill(cluster.path(), "before");
    wait_kept(&cluster);
    cluster.master.kill();
    let (data, copy) = (cluster.master_data(), cluster.folder().join("copy"));
    shell::ok(&format!("cp -a {} {}", data.display(), copy.display()));
    cluster.start_master();
    let after = fill(cluster.path(), "after");
    let standbys = wait_kept(&cluster);

    cluster.master.kill();
    fs::remove_dir_all(&data).expect("is removed");
    fs::rename(&copy, &data).expect("renames");
    for _ in 0..2 {
        cluster.master.start();
        assert_eq!(cluster.master.wait_end(KEPT), Some(1), "it stops");
    }
    let said = fs::read_to_string(cluster.master.log()).expect("reads");
    assert!(said.contains("set back"), "{said}");

    fs::rename(&data, &copy).expect("renames");
    let recovered = recover(&cluster, &standbys, "", &data);
    assert!(recovered.status.success(), "{}", recovered.output);
    cluster.start_master();
    cluster.wait_alive();
    verify(&before);
    verify(&after);
    cluster.end();
}
