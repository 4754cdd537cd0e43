//! Tests coherence between shared memory mappings and writes on different mounts.

use dfs_tests::{cluster::Cluster, kernel::Mapping, long, pattern, process, shell};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use std::{
    fs::{self, File, OpenOptions},
    os::{fd::AsRawFd, unix::fs::FileExt},
    path::Path,
};

/// The file size: several pages, the last one partial.
const BYTES: usize = 5 * 4096 + 100;

fn open(path: &Path) -> File {
    let opened = OpenOptions::new().read(true).write(true).open(path);
    opened.expect("opens")
}

/// A mount's view of the file: a mapping, and an open file.
struct Side {
    name: &'static str,
    file: File,
    map: Mapping,
}

impl Side {
    fn new(name: &'static str, path: &Path) -> Side {
        let file = open(path);
        let map = Mapping::new(&file, BYTES).expect("maps");
        Side { name, file, map }
    }

    /// Asserts the content through the mapping, the open file and a fresh open.
    fn verify(&self, path: &Path, wanted: &[u8], after: &str) {
        let mapped = self.map.read(0, BYTES);
        let mut read = vec![0; BYTES];
        let len = self.file.read_at(&mut read, 0).expect("reads");
        let opened = fs::read(path).expect("reads");
        for (how, found) in [
            ("the mapping", &mapped[..]),
            ("a read of the open file", &read[..len]),
            ("a new open and read", &opened[..]),
        ] {
            let name = self.name;
            assert_eq!(found.len(), wanted.len(), "{how} on the {name} {after}");
            let differs = (0..BYTES).filter(|at| found[*at] != wanted[*at]);
            let differs: Vec<usize> = differs.collect();
            assert!(
                differs.is_empty(),
                "{how} on the {name} {after}: {} bytes from {} on are wrong",
                differs.len(),
                differs[0]
            );
        }
    }
}

/// The write methods that a round can use.
const WAYS: [&str; 3] = ["a mapping and msync", "write", "write and fsync"];

/// Changes random ranges on either mount using `ways`, and verifies both mounts after each change.
fn change_and_verify(ways: &[&str]) {
    let cluster = Cluster::with_mounts(2);
    let paths = [0, 1].map(|n: usize| cluster.mounts[n].path().join("mapped"));
    let mut wanted = vec![7; BYTES];
    fs::write(&paths[0], &wanted).expect("is written");
    let mut sides = [
        Side::new("first", &paths[0]),
        Side::new("second", &paths[1]),
    ];
    let mut random = StdRng::seed_from_u64(4);
    for round in 0..if long() { 3000 } else { 75 } {
        let (here, way) = (
            random.random_range(0..2),
            ways[random.random_range(0..ways.len())],
        );
        let at = random.random_range(0..BYTES - 1);
        let len = random.random_range(1..=(BYTES - at).min(6000));
        let mut bytes = vec![0; len];
        pattern::fill(round + 1, 0, &mut bytes);
        wanted[at..at + len].copy_from_slice(&bytes);
        let side = &mut sides[here];
        match way {
            "a mapping and msync" => {
                side.map.write(at, &bytes);
                side.map.sync().expect("is synced");
            }
            _ => side.file.write_all_at(&bytes, at as u64).expect("writes"),
        }
        if way == "write and fsync" {
            side.file.sync_all().expect("is synced");
        }
        let from = side.name;
        let after = format!("after round {round}, {way} of {len} bytes at {at} on the {from}");
        for at in [1 - here, here] {
            sides[at].verify(&paths[at], &wanted, &after);
        }
    }
    drop(sides);
    cluster.end();
}

#[test]
fn a_mapping_shows_synced_writes_of_another_mount() {
    change_and_verify(&[WAYS[0], WAYS[2]]);
}

#[test]
fn a_mapping_shows_unsynced_writes_of_another_mount() {
    change_and_verify(&WAYS);
}

#[test]
fn mounts_that_store_to_one_page_lose_no_byte() {
    let cluster = Cluster::with_mounts(3);
    let folders: [_; 3] = cluster.paths();
    for (name, len, old) in [
        ("inline", 3000, 7),
        ("hole", BYTES, 0),
        ("blocks", BYTES, 7),
    ] {
        let mut wanted = vec![old; len];
        fs::write(folders[0].join(name), &wanted[..len * usize::from(old > 0)])
            .expect("is written");
        let files = folders.each_ref().map(|folder| open(&folder.join(name)));
        files[0].set_len(len as u64).expect("is resized");
        let mut maps = files.each_ref().map(|file| {
            assert_eq!(file.metadata().expect("has attributes").len(), len as u64);
            Mapping::new(file, len).expect("maps")
        });
        for round in 0..6_u8 {
            let turn = usize::from(round % 3);
            // The write comes first, because its claim would recall the pages of the other mounts.
            wanted[50 + turn] = 100 + round;
            files[turn]
                .write_all_at(&[100 + round], 50 + turn as u64)
                .expect("writes");
            for (rank, map) in maps.iter_mut().enumerate() {
                for at in [rank, len - 1 - rank] {
                    wanted[at] = 10 + round;
                    map.write(at, &[10 + round]);
                }
            }
            if round == 4 {
                wanted[60] = 1;
                files[0].write_all_at(&[1], 60).expect("writes");
            } else if round == 5 {
                let dfs = process::binary("dfs");
                shell::ok(&format!("{dfs:?} reload {:?}", folders[1]));
            }
            (0..3).for_each(|rank| maps[(turn + rank) % 3].sync().expect("is synced"));
            for folder in &folders {
                assert!(
                    fs::read(folder.join(name)).expect("reads") == wanted,
                    "{name}, round {round}"
                );
            }
        }
    }
    cluster.end();
}

/// A short reply alone implies only its own offset, which would spoil the reply to another reader.
#[test]
fn a_read_beyond_a_truncation_gives_the_kernel_the_true_size() {
    let cluster = Cluster::with_mounts(2);
    let paths = [0, 1].map(|n: usize| cluster.mounts[n].path().join("cut"));
    fs::write(&paths[0], vec![7; 300_000]).expect("is written");
    let reader = open(&paths[1]);
    open(&paths[0]).set_len(100).expect("is truncated");
    assert_eq!(reader.read_at(&mut [0; 10], 200_000).expect("reads"), 0);
    let link = format!("/proc/{}/fd/{}", std::process::id(), reader.as_raw_fd());
    let size = shell::ok(&format!("stat --cached=always -L -c %s {link}"));
    assert_eq!(size.trim(), "100");
    drop(reader);
    cluster.end();
}

/// A running program still has unsynced dirty pages in a mapping when the mount stops.
#[test]
fn a_stopping_mount_flushes_dirty_mapped_pages() {
    let mut cluster = Cluster::start();
    let path = cluster.path().join("mapped");
    fs::write(&path, vec![7; BYTES]).expect("is written");
    let mut side = Side::new("only", &path);
    side.map.write(5000, b"new");
    assert_eq!(cluster.mounts[0].leave(), Some(0));
    drop(side);
    cluster.mounts[0].start();
    let found = fs::read(&path).expect("is read");
    assert_eq!(&found[4999..5004], b"\x07new\x07");
    cluster.end();
}
