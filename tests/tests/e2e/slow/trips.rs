//! Tests the calls of a distant mount, and that the saved ones hide no change.

use super::distance::distant_mount;
use dfs_tests::{
    cluster::Cluster,
    shell,
    wait::{self, PATIENCE},
};
use std::{path::Path, time::Duration};

const LATENCY: Duration = Duration::from_millis(20);

fn run(dir: &Path, script: &str) -> String {
    shell::ok(&format!("cd {dir:?}; {script}"))
}

/// A cluster with 100 files in ten directories, on which no session has a lease.
fn with_tree() -> Cluster {
    let mut cluster = Cluster::start();
    run(
        cluster.path(),
        "for d in $(seq 0 9); do mkdir -p t/d$d; for f in $(seq 0 9); do echo old > t/d$d/f$f; done; done",
    );
    cluster.mounts[0].remount();
    cluster
}

fn calls(cluster: &Cluster, names: &[&str]) -> u64 {
    let session = cluster
        .status()
        .sessions
        .into_iter()
        .find(|one| one.purpose.ends_with("/distant"))
        .expect("is open");
    names
        .iter()
        .filter_map(|name| session.calls.get(*name))
        .sum()
}

#[test]
fn present_and_absent_names_of_a_tree_cost_few_calls() {
    let cluster = with_tree();
    let (_proxy, mut far) = distant_mount(&cluster, LATENCY);
    let probe = "for d in $(seq 0 9); do for f in $(seq 0 19); do [ ! -e t/d$d/f$f ] || echo; done; done | wc -l";
    assert_eq!(run(far.path(), probe).trim(), "100");
    let count = calls(&cluster, &["survey", "lookup", "readdir"]);
    assert!(count < 20, "{count} calls");
    run(cluster.path(), "touch t/d7/f15 t/d8/f16; rm t/d9/f0");
    assert_eq!(run(far.path(), probe).trim(), "101");
    assert_eq!(far.leave(), Some(0));
    cluster.end();
}

#[test]
fn files_that_are_recalled_together_show_their_later_changes() {
    let cluster = with_tree();
    let (_proxy, mut far) = distant_mount(&cluster, LATENCY);
    let (look, near) = ("ls -l t/*; cat t/*/*", cluster.path());
    for _ in 0..2 {
        run(far.path(), look);
        let script = format!(
            "exec 3< t/d3/f3; cat <&3 > /dev/null; for f in {near:?}/t/*/*; do echo new >> $f; done; cat <&3"
        );
        assert_eq!(run(far.path(), &script).trim(), "new");
        assert_eq!(run(far.path(), look), run(near, look));
    }
    assert_eq!(far.leave(), Some(0));
    cluster.end();
}

#[test]
fn changes_of_a_hundred_cached_files_cost_few_recalls() {
    let cluster = with_tree();
    let (_proxy, mut far) = distant_mount(&cluster, LATENCY);
    run(far.path(), "cat t/*/*");
    // These calls include the report of the distance, or follow it.
    let renewals = calls(&cluster, &["events"]);
    wait::until(PATIENCE, "renewals", || {
        calls(&cluster, &["events"]) >= renewals + 3
    });
    run(cluster.path(), "for f in t/*/*; do echo new >> $f; done");
    let acknowledgements = calls(&cluster, &["events"]) - renewals;
    assert!(acknowledgements < 40, "{acknowledgements} calls");
    assert_eq!(far.leave(), Some(0));
    cluster.end();
}

#[test]
fn an_fsync_of_a_directory_makes_a_call_only_after_a_change() {
    let cluster = with_tree();
    let (_proxy, mut far) = distant_mount(&cluster, LATENCY);
    run(far.path(), "mkdir t/new; sync t");
    let before = calls(&cluster, &["sync"]);
    run(far.path(), "for n in $(seq 20); do sync t; done");
    let idle = calls(&cluster, &["sync"]);
    assert!(idle - before < 5, "{} calls", idle - before);
    // The master also syncs its log by itself, which spares some calls.
    run(
        far.path(),
        &format!(
            "for n in $(seq 20); do mkdir {:?}/t/$n; sync t; done",
            cluster.path()
        ),
    );
    assert!(calls(&cluster, &["sync"]) > idle);
    assert_eq!(far.leave(), Some(0));
    cluster.end();
}

#[test]
fn files_that_are_synced_beside_their_creation_are_complete() {
    let cluster = with_tree();
    let (_proxy, mut far) = distant_mount(&cluster, LATENCY);
    let sizes = "for n in 1 4000 40000 400000";
    run(
        far.path(),
        &format!("mkdir new; {sizes}; do seq $n | dd of=new/$n bs=1M conv=fsync status=none; done"),
    );
    run(
        cluster.path(),
        &format!("{sizes}; do seq $n | cmp - new/$n; done"),
    );
    assert_eq!(far.leave(), Some(0));
    cluster.end();
}
