//! Tests that other mounts see complete, current content after a replacing rename or an overwrite.

use dfs_tests::{
    cluster::Cluster,
    long, pattern,
    wait::{self, Stopwatch},
};
use std::{
    fs::{self, File},
    io::{self, Write},
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    sync::{
        Barrier,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread,
    time::Duration,
};

/// Returns a version's size: below the inline limit, above it, or larger than one piece.
fn len(version: u64) -> usize {
    [100, 5000, 70_000][usize::try_from(version % 3).expect("small")]
}

fn content(version: u64) -> Vec<u8> {
    let mut content = vec![0; len(version)];
    pattern::fill(version, 0, &mut content);
    content[..8].copy_from_slice(&version.to_le_bytes());
    content
}

/// Returns the version of an intact file, or a description of the mismatch.
fn version(found: &[u8]) -> Result<u64, String> {
    let head = found.first_chunk::<8>();
    let head = head.ok_or_else(|| format!("{} bytes", found.len()))?;
    let version = u64::from_le_bytes(*head);
    let wanted = content(version);
    if found == wanted {
        return Ok(version);
    }
    let differs = found.iter().zip(&wanted).position(|(a, b)| a != b);
    Err(format!(
        "begins as version {version}, which has {} bytes; has {} bytes, and differs from byte {:?} on",
        wanted.len(),
        found.len(),
        differs
    ))
}

/// Writes a version and renames it into place without a sync, as most programs do.
fn save(at: &Path, number: u64) -> io::Result<()> {
    let new = at.join("new");
    let mut file = File::create(&new)?;
    // Two writes expose a rename that overtakes the second one.
    let content = content(number);
    let (first, second) = content.split_at(content.len() / 2);
    file.write_all(first)?;
    file.write_all(second)?;
    drop(file);
    fs::rename(&new, at.join("file"))
}

fn two_mounts() -> (Cluster, [PathBuf; 2]) {
    let cluster = Cluster::with_mounts(2);
    let paths = cluster.paths::<2>();
    (cluster, paths)
}

fn times(short: u64) -> u64 {
    if long() { 10_000 } else { short }
}

#[test]
fn a_file_renamed_right_after_its_write_is_new_and_whole_elsewhere() {
    let (cluster, paths) = two_mounts();
    for number in 1..=times(50) {
        // The mounts alternate as writer, and the other one reads immediately.
        let turn = usize::from(number % 2 == 0);
        save(&paths[turn], number).expect("is saved");
        let seen = &paths[1 - turn].join("file");
        let found = fs::read(seen).expect("is there");
        assert_eq!(version(&found), Ok(number), "round {number}");
        let size = fs::metadata(seen).expect("is there").len();
        assert_eq!(size, found.len() as u64, "round {number}");
    }
    cluster.end();
}

#[test]
fn a_reader_never_finds_a_version_older_than_the_last_rename() {
    let (cluster, paths) = two_mounts();
    save(&paths[0], 1).expect("is saved");
    let saved = AtomicU64::new(1);
    let (begun, mut reads) = (AtomicU64::new(1), 0);
    thread::scope(|scope| {
        let saver = scope.spawn(|| {
            for number in 2..=times(80) {
                begun.store(number, Ordering::SeqCst);
                save(&paths[0], number).expect("is saved");
                saved.store(number, Ordering::SeqCst);
                // Leaves the reader a moment in which nothing changes.
                wait::last(Duration::from_micros(number % 4 * 300));
            }
        });
        while !saver.is_finished() {
            let before = saved.load(Ordering::SeqCst);
            let found = match fs::read(paths[1].join("file")) {
                Ok(found) => found,
                Err(error) => panic!("after version {before}: {error}"),
            };
            let after = begun.load(Ordering::SeqCst);
            let number = version(&found).unwrap_or_else(|why| panic!("after {before}: {why}"));
            assert!(
                (before..=after).contains(&number),
                "version {number} was read while versions from {before} to {after} were the newest"
            );
            reads += 1;
        }
    });
    assert!(reads > 50, "{reads} reads");
    cluster.end();
}

/// A same-size overwrite leaves stale pages in the other mount's kernel. The first open there
/// invalidates them, and further opens arrive during that invalidation.
#[test]
fn concurrent_opens_all_see_an_overwrite_by_another_mount() {
    let (cluster, [here, there]) = two_mounts();
    let path = there.join("file");
    let bytes = |round: u64| vec![round.to_le_bytes()[0]; 20_000];
    fs::write(&path, bytes(0)).expect("is written");
    let (readers, rounds) = (4, times(60));
    let (barrier, old) = (Barrier::new(readers + 1), AtomicU64::new(0));
    thread::scope(|scope| {
        for _ in 0..readers {
            scope.spawn(|| {
                for round in 1..=rounds {
                    barrier.wait();
                    let found = fs::read(here.join("file")).expect("is read");
                    // Counts instead of panicking: the other threads wait at the barrier.
                    old.fetch_add(u64::from(found != bytes(round)), Ordering::Relaxed);
                    barrier.wait();
                }
            });
        }
        for round in 1..=rounds {
            let file = File::options().write(true).open(&path).expect("opens");
            file.write_all_at(&bytes(round), 0).expect("is written");
            drop(file);
            barrier.wait();
            barrier.wait();
        }
    });
    assert_eq!(old.into_inner(), 0, "stale reads");
    cluster.end();
}

/// Two mounts write one file continuously and recall each other's leases, while a third only reads.
/// Its open, read and stat must queue behind earlier requests. Waiting for the writers to pause
/// would starve it.
#[test]
fn two_writing_mounts_do_not_starve_a_reader() {
    let cluster = Cluster::with_mounts(3);
    let paths = [0, 1, 2].map(|n: usize| cluster.mounts[n].path().join("file"));
    fs::write(&paths[0], vec![0; 8192]).expect("is written");
    let over = AtomicBool::new(false);
    let longest = thread::scope(|scope| {
        let _ends = wait::Ends(&over);
        for path in &paths[..2] {
            let over = &over;
            scope.spawn(move || {
                let file = File::options().write(true).open(path).expect("opens");
                for round in 0u64.. {
                    if over.load(Ordering::Relaxed) {
                        break;
                    }
                    let bytes = round.to_le_bytes();
                    file.write_all_at(&bytes, round % 1000 * 8)
                        .expect("is written");
                }
            });
        }
        let answered = (0..if long() { 2000 } else { 30 }).map(|_| {
            let watch = Stopwatch::start();
            let found = fs::read(&paths[2]).expect("is read");
            assert_eq!(found.len(), 8192);
            watch.elapsed()
        });
        answered.max().expect("some")
    });
    println!("the longest answer took {longest:?}");
    assert!(
        longest < Duration::from_secs(5) + wait::stood_still(),
        "{longest:?}"
    );
    cluster.end();
}
