//! Tests that commands reach a distant master, and see the deferred changes of a slow mount.

use super::distance::{distant_master, distant_mount};
use dfs_tests::{cluster::Cluster, process::binary, shell};
use std::{fs, os::unix::fs::MetadataExt, time::Duration};

/// Longer than the master's wait for the deferred changes of all sessions.
const LATENCY: Duration = Duration::from_millis(450);

#[test]
fn a_command_resolves_a_path_that_was_just_made_or_replaced() {
    let cluster = Cluster::without_snapshots();
    let (_proxy, mut distant) = distant_mount(&cluster, LATENCY);
    let (new, old) = (
        distant.path().join("top/new"),
        distant.path().join("top/old"),
    );
    let make_and_find = || {
        fs::create_dir_all(&new).expect("is made");
        let said = shell::ok(&cluster.dfs("stat /top/new"));
        let inode = fs::metadata(&new).expect("exists").ino();
        assert!(said.contains(&format!("inode     {inode}\n")), "{said}");
    };
    make_and_find();
    fs::rename(&new, old).expect("is renamed");
    make_and_find();
    assert_eq!(distant.leave(), Some(0));
    cluster.end();
}

#[test]
fn the_default_timeout_reaches_a_distant_master() {
    let cluster = Cluster::with_mounts(0);
    // The proxy cannot delay TCP's handshake, and this cluster has no TLS. One second stands for both.
    let (_proxy, address) = distant_master(&cluster, Duration::from_secs(1));
    shell::ok(&format!(
        "unset DFS_TIMEOUT; {:?} status --master {address}",
        binary("dfs")
    ));
    cluster.end();
}
