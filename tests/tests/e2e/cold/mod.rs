//! Tests cold data: its space, its reads through losses, its repair, and programs that change it.

mod changes;
mod losses;
mod mishaps;

use dfs_tests::{
    cluster::{Cluster, Shape},
    logs, long, pattern, shell, wait,
};
use std::{fs, path::PathBuf, time::Duration};

/// Timeout for all conversions and repairs.
const SETTLED: Duration = Duration::from_secs(180);

fn file_bytes() -> u64 {
    if long() { 150 << 20 } else { 6 << 20 }
}

/// Starts a cluster that repairs after 4 s.
fn cluster_of(shape: Shape) -> Cluster {
    let mut master =
        Vec::from(["--suspect-after=2", "--dead-after=4", "--repair-after=4"].map(String::from));
    master.extend(shape.master.clone());
    let mut cluster = Cluster::of(Shape { master, ..shape });
    cluster.announce(&[logs::MINION_DOWN, logs::MASTER_DOWN].concat());
    cluster
}

fn cluster(minions: usize) -> Cluster {
    cluster_of(Shape {
        minions,
        snapshots: false,
        ..Shape::default()
    })
}

fn file(cluster: &Cluster) -> PathBuf {
    cluster.path().join("file")
}

/// Writes random bytes, and remounts to seal their block.
fn write(cluster: &mut Cluster) {
    pattern::write(&file(cluster), 1, file_bytes()).expect("is written");
    cluster.mounts[0].remount();
}

/// Reads through a new mount, which has nothing in its caches.
fn verify(cluster: &mut Cluster) {
    cluster.mounts[0].remount();
    pattern::verify(&file(cluster), 1, file_bytes()).expect("every byte is right");
}

fn dfs(cluster: &Cluster, arguments: &str) -> String {
    shell::ok(&cluster.dfs(arguments))
}

/// The files of copies or of shards on a minion.
fn files(cluster: &Cluster, minion: usize, are_shards: bool) -> Vec<PathBuf> {
    let all = fs::read_dir(cluster.minion_data(minion).join("blocks"))
        .expect("a folder")
        .flatten();
    all.filter(|one| one.file_name().as_encoded_bytes().starts_with(b"8") == are_shards)
        .map(|one| one.path())
        .collect()
}

/// Waits until the minions `on` hold these numbers of copies and shards for each block of the cluster.
fn until_files(cluster: &Cluster, on: std::ops::Range<usize>, each: (u64, u64)) {
    let count = |are_shards| {
        on.clone()
            .map(|minion| files(cluster, minion, are_shards).len() as u64)
            .sum()
    };
    let mut last = Default::default();
    let is_done = wait::poll(SETTLED, || {
        let blocks = cluster.status().blocks;
        last = (blocks, count(false), count(true));
        (last == (blocks, blocks * each.0, blocks * each.1)).then_some(())
    });
    assert!(
        is_done.is_some(),
        "blocks, copies, shards: {last:?}\n{}",
        dfs(cluster, "status")
    );
}

/// A cluster with one coded file, and nothing else on its disks.
fn coded(minions: usize, shards: u64) -> Cluster {
    let mut cluster = cluster(minions);
    write(&mut cluster);
    dfs(&cluster, "cold after 0s");
    until_files(&cluster, 0..minions, (0, shards));
    cluster
}

fn until_healthy(cluster: &Cluster) {
    wait::until(SETTLED, "a clean check", || {
        shell::run(&cluster.dfs("status --check")).status.success()
    });
    dfs(cluster, "check");
}
