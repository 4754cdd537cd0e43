//! Forgets random paths in random histories, with interruptions, and compares the snapshots by path.

use crate::{
    command::{Act, SnapshotChange},
    tables::{key::all, rows::InodeRow},
    tests::versions::script::{Script, Snapshots},
};
use dfs_proto::{id::InodeId, service::Retention};
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use std::collections::BTreeSet;

pub(super) fn path(rng: &mut SmallRng) -> String {
    let depth = rng.random_range(1..=3);
    (0..depth)
        .map(|_| ["/a", "/b", "/c"][rng.random_range(0..3)])
        .collect()
}

pub(super) fn change(bench: &mut Script, rng: &mut SmallRng) {
    let (one, other) = (path(rng), path(rng));
    bench.attempt(&match rng.random_range(0..30) {
        0 => "snap".to_owned(),
        1..6 => format!("mkdir {one}"),
        6..12 => format!("put {one} {}", rng.random_range(1..4)),
        12..16 => format!("rm {one}"),
        16..19 => format!("rmdir {one}"),
        19..26 => format!("mv {one} {other}"),
        26..28 => format!("swap {one} {other}"),
        _ => format!("ln {one} {other}"),
    });
}

fn is_below(path: &str, top: &str) -> bool {
    path.strip_prefix(top)
        .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// The inodes that were ever below `top`, or ever below such a directory.
fn related(trees: &Snapshots, top: &str) -> BTreeSet<InodeId> {
    let mut related = BTreeSet::new();
    loop {
        let before = related.len();
        for ((number, path), (inode, ..)) in trees {
            let above = path
                .rsplit_once('/')
                .map(|(above, _)| &trees[&(*number, above.to_owned())]);
            if is_below(path, top) || above.is_some_and(|above| related.contains(&above.0)) {
                related.insert(*inode);
            }
        }
        if related.len() == before {
            return related;
        }
    }
}

/// Returns the number of files that the forget has taken from snapshots, and of those it has spared.
fn round(seed: u64) -> (usize, usize) {
    let (mut bench, rng) = (Script::after(""), &mut SmallRng::seed_from_u64(seed));
    (0..300).for_each(|_| change(&mut bench, rng));
    let (top, present) = (
        ["/a", "/b"][rng.random_range(0..2)],
        bench.trees([u32::MAX]),
    );
    let mut trees = bench.snapshots();
    trees.extend(present.clone());
    let related = related(&trees, top);
    bench.act(Act::Snapshots(SnapshotChange::Expire(Retention::of(
        rng.random_range(3..12),
        0,
        0,
    ))));
    let before = bench.snapshots();

    let mut search = bench.search(top, None);
    for _ in 0..rng.random_range(0..4) {
        bench.step(&mut search, |_| {});
        bench.files();
    }
    bench.forget(top, None);
    assert_eq!(bench.forget(top, None), (0, 0, 0), "seed {seed}");
    assert!(bench.trees([u32::MAX]) == present, "seed {seed}");

    let (after, mut counts) = (bench.snapshots(), (0, 0));
    for (place, seen) in &before {
        let found = after.get(place);
        assert!(
            found.is_none_or(|found| found == seen),
            "seed {seed}: {place:?} has changed"
        );
        let mut above = before
            .iter()
            .filter(|(at, _)| at.0 == place.0 && is_below(&place.1, &at.1));
        if above.all(|(_, seen)| !related.contains(&seen.0)) {
            assert!(found.is_some(), "seed {seed}: {place:?} is lost");
            counts.1 += 1;
        } else if is_below(&place.1, top) && !seen.1.is_directory() {
            let is_elsewhere = |(at, one): (&(u32, String), &(InodeId, _, _))| {
                one.0 == seen.0 && !is_below(&at.1, top)
            };
            // A state with further links may stay if the present has all else of it.
            let is_present = |one: &(InodeId, InodeRow, _)| {
                let (links, ctime) = (seen.1.links, seen.1.ctime);
                let linked = InodeRow {
                    links,
                    ctime,
                    ..one.1.clone()
                };
                one == seen || links > 1 && (one.0, &linked, &one.2) == (seen.0, &seen.1, &seen.2)
            };
            let may_stay = present.values().any(is_present) || trees.iter().any(is_elsewhere);
            assert!(
                found.is_none() || may_stay,
                "seed {seed}: {place:?} is left"
            );
            counts.0 += usize::from(found.is_none());
        }
    }
    bench.forget("/", None);
    let left = [all::every_extent(), all::dirents()].map(|prefix| bench.count(prefix));
    assert_eq!(left, [0, 0], "seed {seed}: no path reaches these versions");
    counts
}

#[test]
fn a_forget_takes_all_below_its_path_and_nothing_unrelated() {
    let (taken, spared): (Vec<_>, Vec<_>) = (0..300).map(round).unzip();
    assert!(taken.iter().sum::<usize>() > 300 && spared.iter().sum::<usize>() > 3000);
}
