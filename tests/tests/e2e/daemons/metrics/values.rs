//! Compares the metrics of a real cluster with the work and the faults that the test causes.

use super::scrape::{self, PATIENCE, Targets, series};
use dfs_tests::{cluster::Cluster, logs, shell, wait};
use std::{fs, path::Path};

/// The size of the test file.
const BYTES: f64 = 1_048_576.0;

/// Waits until `holds` accepts a series whose key begins with `key`.
fn expect(address: &str, key: &str, holds: impl Fn(f64) -> bool) {
    let mut values = Vec::new();
    let found = wait::poll(PATIENCE, || {
        let all = series(address).into_iter();
        values = all.filter(|(name, _)| name.starts_with(key)).collect();
        values.iter().any(|(_, value)| holds(*value)).then_some(())
    });
    assert!(found.is_some(), "{key}: {values:?}");
}

#[test]
fn metrics_follow_work_and_faults_and_are_documented() {
    let (mut cluster, targets) = scrape::cluster();
    let before = series(&targets.mounts[0]);
    work_is_counted(&cluster, &targets);
    assert!(
        before.keys().eq(series(&targets.mounts[0]).keys()),
        "work adds no series"
    );
    for address in targets.all() {
        let text = scrape::text(address);
        assert!(!text.contains("salaries"), "{text}");
        is_documented(&text);
    }
    faults_are_counted(&mut cluster, &targets);
}

fn work_is_counted(cluster: &Cluster, targets: &Targets) {
    let (here, there) = (cluster.path(), cluster.mounts[1].path());
    let dfs = dfs_tests::process::binary("dfs");
    // A deferred create would count as a batch. Below a tight quota, none is deferred.
    shell::ok(&format!(
        "cd {here:?}; mkdir a; {dfs:?} quota set a --inodes 7; mkdir a/b a/c; touch a/d a/e
         dd if=/dev/urandom of=salaries bs=64k count=16 conv=fsync
         cat {there:?}/salaries >/dev/null; chmod 600 salaries"
    ));
    let (master, [writer, reader]) = (&targets.master, &targets.mounts);
    for (address, key, count) in [
        (writer, "mount_operations_total{operation=mkdir}", 3.0),
        (
            writer,
            "mount_operation_duration_seconds_count{operation=fsync}",
            1.0,
        ),
        (writer, "mount_written_bytes_total", BYTES),
        (writer, "mount_dirty_bytes", 0.0),
        (reader, "mount_written_bytes_total", 0.0),
        (master, "master_sessions", 2.0),
        (master, "master_inodes", 7.0),
        (master, "master_quota_used_inodes", 5.0),
        (master, "master_quota_limit_inodes", 7.0),
        (master, "master_operations_in_flight", 0.0),
        (master, "master_under_replicated_blocks{copies_left=1}", 0.0),
    ] {
        expect(address, &format!("dfs_{key}"), |value| value == count);
    }
    // Retries on a busy machine may add to these.
    for (address, key, least) in [
        (writer, "mount_cache_hits_total{operation=write}", 1.0),
        (reader, "mount_read_bytes_total", BYTES),
        (
            master,
            "master_operation_duration_seconds_count{operation=make}",
            4.0,
        ),
        (master, "master_log_sync_duration_seconds_count", 1.0),
        (master, "master_lease_recalls_total", 1.0),
        (&targets.minions[0], "minion_written_bytes_total", BYTES),
        (&targets.minions[1], "minion_disk_used_bytes", BYTES),
    ] {
        expect(address, &format!("dfs_{key}"), |value| value >= least);
    }
}

fn is_documented(text: &str) {
    let manual = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/metrics.md");
    let manual = fs::read_to_string(manual).expect("reads");
    for line in text.lines().filter(|line| line.starts_with("# TYPE")) {
        let name = line.split(' ').nth(2).expect("has a name");
        let prefixes = ["dfs_master_", "dfs_minion_", "dfs_mount_"];
        let short = prefixes.iter().find_map(|prefix| name.strip_prefix(prefix));
        let quoted = format!("`{}`", short.unwrap_or(name));
        assert!(
            manual.contains(&quoted),
            "docs/reference/metrics.md lacks {name}"
        );
    }
}

fn faults_are_counted(cluster: &mut Cluster, targets: &Targets) {
    let (master, [source, broken]) = (&targets.master, &targets.minions);
    let any = |value| value > 0.0;
    cluster.announce(
        &[
            logs::DISK_FAILED,
            logs::DAMAGE,
            logs::MINION_DOWN,
            logs::MASTER_DOWN,
        ]
        .concat(),
    );
    // Only sealed blocks are repaired, and a writer seals its blocks when it leaves.
    cluster.mounts[0].leave();
    fs::remove_file(cluster.minion_data(1).join("marker")).expect("removes");
    expect(broken, "dfs_minion_disk_failed", any);
    expect(master, "dfs_master_minion_failed_disks", any);
    expect(
        master,
        "dfs_master_under_replicated_blocks{copies_left=1}",
        any,
    );
    expect(master, "dfs_master_alarms", any);

    cluster.minions[1].kill();
    cluster.add_minion();
    expect(master, "dfs_master_minion_up", |up| up == 0.0);
    expect(master, "dfs_master_repair_bytes_total", |bytes| {
        bytes >= BYTES
    });
    expect(source, "dfs_minion_read_bytes_total", |bytes| {
        bytes >= BYTES
    });

    cluster.master.freeze();
    let stalled = shell::start(&format!("mkdir {:?}/d", cluster.mounts[1].path()));
    expect(&targets.mounts[1], "dfs_mount_longest_wait_seconds", any);
    cluster.master.thaw();
    assert!(stalled.end(PATIENCE).status.success());
}
