//! Tests listing a large directory while other mounts change it.

use dfs_tests::{cluster::Cluster, long, wait::Stopwatch};
use nix::{dir::Dir, fcntl::OFlag, sys::stat::Mode};
use std::{
    collections::{BTreeSet, HashSet},
    fs::{self, File},
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    thread,
};

/// Threads that fill the directory.
const FILLERS: usize = 8;

fn stays(number: usize) -> String {
    format!("stays-{number:07}")
}

/// Creates the permanent entries through the given mounts.
fn fill(folders: &[&Path], names: usize) {
    thread::scope(|scope| {
        for filler in 0..FILLERS {
            let folder = folders[filler % folders.len()];
            scope.spawn(move || {
                for number in (filler..names).step_by(FILLERS) {
                    File::create(folder.join(stays(number))).expect("is made");
                }
            });
        }
    });
}

/// Creates, renames and removes temporary entries throughout the directory until `over` is set.
fn change(folder: &Path, writer: usize, over: &AtomicBool, changes: &AtomicU64) {
    for round in 0_u64.. {
        if over.load(Ordering::SeqCst) {
            return;
        }
        // These names fall before, between and after the permanent ones, in any listing order.
        let name = |kind: &str| folder.join(format!("{kind}{writer}-{}", round % 50));
        File::create(name("a")).expect("is made");
        fs::rename(name("a"), name("z")).expect("is moved");
        fs::remove_file(name("z")).expect("is removed");
        changes.fetch_add(3, Ordering::Relaxed);
    }
}

/// Lists the directory once, asserting no duplicates and no missing permanent entries.
fn list(folder: &Path, names: usize) {
    let mut found = HashSet::new();
    for entry in fs::read_dir(folder).expect("opens") {
        let name = entry
            .expect("is listed")
            .file_name()
            .into_string()
            .expect("ours");
        assert!(!found.contains(&name), "{name} is listed twice");
        found.insert(name);
    }
    let missing: Vec<String> = (0..names)
        .map(stays)
        .filter(|name| !found.contains(name))
        .collect();
    let some = &missing[..missing.len().min(5)];
    assert!(
        missing.is_empty(),
        "{} are not listed: {some:?}",
        missing.len()
    );
}

#[test]
fn a_large_listing_is_complete_during_remote_changes() {
    let cluster = Cluster::with_mounts(3);
    let (names, listings) = if long() { (1_000_000, 3) } else { (2_500, 12) };
    let folders: Vec<_> = cluster
        .mounts
        .iter()
        .map(|m| m.path().join("many"))
        .collect();
    fs::create_dir(&folders[0]).expect("made");
    let watch = Stopwatch::start();
    // The long form creates its million files on one mount, which avoids a recall per file.
    let from = if long() { 1 } else { folders.len() };
    let from: Vec<&Path> = folders[..from].iter().map(PathBuf::as_path).collect();
    fill(&from, names);
    println!("{names} names made in {:?}", watch.elapsed());
    let (over, changes) = (AtomicBool::new(false), AtomicU64::new(0));
    thread::scope(|scope| {
        for writer in [1, 2, 1, 2].into_iter().enumerate() {
            let (folder, over, changes) = (&folders[writer.1], &over, &changes);
            scope.spawn(move || change(folder, writer.0, over, changes));
        }
        // Catches a failed listing so that the threads above are always stopped.
        let listed = std::panic::catch_unwind(|| {
            let few_changes = || changes.load(Ordering::Relaxed) <= 100;
            for listing in (0..100 * listings).take_while(|n| *n < listings || few_changes()) {
                let (watch, from) = (Stopwatch::start(), changes.load(Ordering::Relaxed));
                list(&folders[if listing % 3 == 2 { 1 } else { 0 }], names);
                let meanwhile = changes.load(Ordering::Relaxed) - from;
                println!(
                    "listed in {:?}, {meanwhile} changes meanwhile",
                    watch.elapsed()
                );
            }
        });
        over.store(true, Ordering::SeqCst);
        if let Err(why) = listed {
            std::panic::resume_unwind(why);
        }
    });
    assert!(changes.load(Ordering::Relaxed) > 100, "changes were made");
    folders.iter().for_each(|folder| list(folder, names));
    cluster.end();
}

/// Lists an open directory from the start, then rewinds it.
fn names_in(directory: &mut Dir) -> BTreeSet<String> {
    let entries = directory.iter().map(|entry| {
        let entry = entry.expect("is listed");
        entry.file_name().to_str().expect("ours").to_owned()
    });
    entries.filter(|name| !name.starts_with('.')).collect()
}

/// The kernel caches listings. A change on any mount must invalidate them, also for open handles.
#[test]
fn a_listing_is_new_at_every_open_and_every_rewind() {
    let cluster = Cluster::with_mounts(2);
    let [here, there] = [0, 1].map(|at| cluster.mounts[at].path().join("folder"));
    fs::create_dir(&here).expect("is made");
    let mut names: BTreeSet<String> = (0..300).map(stays).collect();
    for name in &names {
        File::create(here.join(name)).expect("is made");
    }
    let open = || Dir::open(&here, OFlag::O_RDONLY, Mode::empty()).expect("opens");
    let mut held = open();
    for round in 0..200 {
        let by = if round % 5 == 0 { &here } else { &there };
        let (new, old) = (format!("new-{round}"), format!("new-{}", round - 1));
        // In a third of the rounds nothing changes.
        match round % 3 {
            0 => {
                File::create(by.join(&new)).expect("is made");
                names.insert(new);
            }
            1 => {
                fs::rename(by.join(&old), by.join(&new)).expect("is moved");
                names.remove(&old);
                names.insert(new);
            }
            _ => {}
        }
        assert_eq!(names_in(&mut open()), names, "opened anew, round {round}");
        assert_eq!(names_in(&mut held), names, "rewound, round {round}");
    }
    drop(held);
    cluster.end();
}
