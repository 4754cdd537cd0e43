//! Minions that are new and empty take their part of what others have, while files are used.

use super::{HEALED, cluster, load, verify};
use dfs_proto::service::MinionStatus;
use dfs_tests::{
    cluster::{Cluster, Shape},
    long, pattern, shell, wait,
};
use std::{collections::BTreeMap, fs, sync::atomic::AtomicBool};

/// Bytes of one file: a block, nearly.
const FILE: u64 = 60 << 20;
/// Bytes of a block.
const BLOCK: u64 = 64 << 20;
/// Blocks that may be on their way to a minion at once; as many are left out of account.
const COMING: u64 = 5;

/// Mebibytes of the disk of a minion, and how many files are a third of that.
fn sizes() -> (u64, u64) {
    let disk = if long() { 8192 } else { 2048 };
    (disk, (disk << 20) / 3 / FILE)
}

/// Thousandths of its disk that a minion has used.
fn fill(minion: &MinionStatus) -> u64 {
    let used: u64 = minion.disks.iter().map(|disk| disk.bytes_used).sum();
    used * 1000 / (sizes().0 << 20)
}

#[test]
fn two_empty_minions_are_given_blocks_of_full_ones_under_load() {
    let (disk, files) = sizes();
    let mut cluster = Cluster::of(Shape {
        minions: 2,
        copies: 2,
        minion_disk: Some(disk),
        minion: vec!["--background-rate=256MiB".into()],
        ..Shape::default()
    });
    cluster.announce(&[""]);
    let paths: Vec<_> = (0..files)
        .map(|n| cluster.path().join(format!("file-{n}")))
        .collect();
    for (seed, path) in (0..).zip(&paths) {
        pattern::write(path, seed, FILE).expect("is written");
    }
    // What a mount may still write to stays where it is.
    assert_eq!(cluster.mounts[0].leave(), Some(0));
    cluster.mounts[0].start();
    let (over, folder) = (AtomicBool::new(false), cluster.path().join("load"));
    fs::create_dir(&folder).expect("made");
    let longest = std::thread::scope(|scope| {
        let load = scope.spawn(|| load(&folder, &over));
        let ends = wait::Ends(&over);
        cluster.add_minion();
        cluster.add_minion();
        wait::until(HEALED, "blocks on both", || {
            let status = cluster.status();
            let new = status.minions.iter().filter(|one| one.minion.0 > 2);
            new.filter(|one| one.replicas > files / 4).count() == 2
        });
        drop(ends);
        load.join().expect("does not panic")
    });
    println!("the longest pause of a program: {longest:?}");
    fs::remove_dir_all(&folder).expect("removed");
    // 5 % of a disk are not worth a move.
    let most = 50 + COMING * 1000 * BLOCK / (disk << 20) + 1;
    let mut last = None;
    let even = wait::poll(HEALED * 4, || {
        let status = cluster.status();
        let replicas: u64 = status.minions.iter().map(|one| one.replicas).sum();
        let at_rest = status.repairs.moving == 0 && status.repairs.under_way == 0;
        let fills = status.minions.iter().map(fill);
        let is_even = fills.clone().max()? <= fills.min()? + most;
        let done = at_rest && is_even && replicas == 2 * status.blocks;
        last = Some(status);
        done.then_some(())
    });
    even.unwrap_or_else(|| panic!("uneven by more than {most} of 1000: {last:#?}"));
    let fills: Vec<u64> = cluster.status().minions.iter().map(fill).collect();
    println!("{files} files: disks are full by {fills:?} of 1000");
    shell::drop_caches();
    for (seed, path) in (0..).zip(&paths) {
        pattern::verify(path, seed, FILE).expect("every byte is right");
    }
    cluster.end();
}

/// The minions that have each block, from 0.
fn places(cluster: &Cluster) -> BTreeMap<String, Vec<usize>> {
    let mut places: BTreeMap<String, Vec<usize>> = BTreeMap::new();
    for minion in 0..cluster.minions.len() {
        let files = fs::read_dir(cluster.minion_data(minion).join("blocks"));
        for file in files.expect("a folder").flatten() {
            let name = file.file_name().into_string().expect("text");
            places.entry(name).or_default().push(minion);
        }
    }
    places
}

#[test]
fn copies_are_parted_when_two_minions_turn_out_to_be_on_one_machine() {
    let mut cluster = cluster(4, 2);
    let paths = super::fill(cluster.path());
    assert_eq!(cluster.mounts[0].leave(), Some(0));
    cluster.mounts[0].start();
    let all = places(&cluster);
    let both = all.values().find(|minions| minions.len() == 2);
    let [one, other] = both.expect("a block with two copies")[..] else {
        unreachable!("two");
    };
    let (mine, theirs) = (format!("host-{}", other + 1), format!("host-{}", one + 1));
    let arguments = cluster.minions[other].arguments();
    let label = arguments.iter_mut().find(|word| **word == *mine);
    *label.expect("its host is said") = theirs.into();
    cluster.minions[other].kill();
    cluster.start_minion(other);
    wait::until(HEALED, "two copies of each block on two machines", || {
        let mut all = places(&cluster).into_values();
        all.all(|minions| minions.len() == 2 && minions != [one.min(other), one.max(other)])
    });
    verify(&paths);
    cluster.end();
}
