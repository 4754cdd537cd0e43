//! Tests a mount's disk cache.

use dfs_tests::{
    cluster::{Cluster, Shape},
    logs, pattern, shell,
    wait::{self, PATIENCE},
};
use std::{fs, path::PathBuf};

const BYTES: u64 = 16 << 20;

/// The second mount has a disk cache in the returned folder, and memory for a quarter of the file.
fn start() -> (Cluster, PathBuf) {
    let mut cluster = Cluster::of(Shape {
        minions: 1,
        copies: 1,
        ..Shape::default()
    });
    let cache = cluster.folder().join("cache");
    cluster.add_mount_with(&[
        "--cache-bytes=4MiB",
        "--op-timeout=20s",
        &format!("--cache-dir={}", cache.display()),
    ]);
    cluster.announce(logs::MINION_DOWN);
    cluster.announce(logs::MASTER_DOWN);
    (cluster, cache)
}

fn write(cluster: &Cluster, seed: u64) -> Vec<u8> {
    let path = cluster.path().join("file");
    pattern::write(&path, seed, BYTES).expect("is written");
    fs::File::open(&path)
        .and_then(|file| file.sync_all())
        .expect("is synced");
    fs::read(path).expect("is read")
}

fn reads(cluster: &Cluster, expected: &[u8]) {
    assert!(fs::read(cluster.mounts[1].path().join("file")).expect("is read") == expected);
}

/// Reads the file until it is cached.
fn fill((cluster, cache): (&mut Cluster, &PathBuf), content: &[u8]) {
    wait::until(PATIENCE, "a full cache", || {
        reads(cluster, content);
        cluster.mounts[1].remount();
        let bytes = shell::ok(&format!("(cat {cache:?}/*/* 2> /dev/null || :) | wc -c"));
        bytes.trim().parse::<u64>().expect("a number") >= BYTES
    });
}

#[test]
fn the_cache_serves_a_new_mount_alone_and_its_damage_is_harmless() {
    let (mut cluster, cache) = start();
    let first = write(&cluster, 1);
    fill((&mut cluster, &cache), &first);
    cluster.minions[0].kill();
    reads(&cluster, &first);
    cluster.start_minion(0);
    cluster.wait_alive();
    cluster.mounts[1].remount();
    shell::ok(&format!(
        "for f in {cache:?}/*/*; do echo rot | dd of=$f seek=99 conv=notrunc status=none; done"
    ));
    reads(&cluster, &first);
    reads(&cluster, &write(&cluster, 2));
    cluster.end();
}

#[test]
fn a_cluster_from_images_gets_no_bytes_of_its_lost_future() {
    let (mut cluster, cache) = start();
    let folders = format!("{:?} {:?}", cluster.master_data(), cluster.minion_data(0));
    let stopped = |cluster: &mut Cluster, script: &str| {
        cluster
            .mounts
            .iter_mut()
            .for_each(|mount| assert_eq!(mount.leave(), Some(0)));
        cluster.minions[0].terminate(PATIENCE);
        cluster.master.terminate(PATIENCE);
        shell::ok(&format!("for d in {folders}; do {script}; done"));
        cluster.start_master();
        cluster.start_minion(0);
        cluster.wait_alive();
        cluster.mounts.iter_mut().for_each(|mount| mount.start());
    };
    stopped(&mut cluster, "cp -a $d $d.image");
    let lost = write(&cluster, 1);
    fill((&mut cluster, &cache), &lost);
    stopped(&mut cluster, "rm -r $d; mv $d.image $d");
    let new = write(&cluster, 2);
    wait::until(PATIENCE, "one block id with two tags", || {
        cluster.mounts[1].remount();
        reads(&cluster, &new);
        !shell::ok(&format!("ls {cache:?}/* | cut -d- -f1 | uniq -d")).is_empty()
    });
    cluster.end();
}
