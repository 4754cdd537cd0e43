//! Runs the example of dfs-client against real daemons.

#[path = "../../../../dfs-client/examples/round_trip.rs"]
#[expect(dead_code, reason = "the test replaces the example's `main`")]
mod round_trip;

use dfs_tests::cluster::Cluster;
use std::fs;

#[test]
fn the_example_writes_a_file_that_a_mount_reads() {
    let cluster = Cluster::start();
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let (arguments, mut out) = ([cluster.address().into(), "greeting".into()], Vec::new());
    let mut run = || runtime.block_on(round_trip::run(&arguments, &mut out));
    run().expect("the example succeeds");
    let error = run().expect_err("the name is taken").to_string();
    assert!(error.contains("exists"), "{error}");
    assert_eq!(out, b"hello from dfs-client\n");
    let stored = fs::read(cluster.path().join("greeting"));
    assert_eq!(stored.expect("the mount reads it"), out);
    cluster.end();
}
