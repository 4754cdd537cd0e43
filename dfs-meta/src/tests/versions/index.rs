//! Tests that the readers of the index are right, and that their work follows the change.

use super::{
    random,
    script::{Script, names},
};
use crate::{
    command::{Act, SnapshotChange},
    fsck::{Fix, audit},
    snapshots::{
        diff::{Comparison, PRESENT, Side},
        expiry::Sweep,
        index, query,
        space::{Basis, Outline, Survey, path_of},
    },
    tables::{
        damage::Damage,
        key::{KeyRange, all},
        txn::{Direction, Read, Rows},
    },
    tests::differences,
};
use dfs_proto::service::{Asker, Retention};
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use std::{cell::Cell, ops::ControlFlow};

type Each<'a> = dyn FnMut(&[u8], &[u8]) -> Result<ControlFlow<()>, Damage> + 'a;

/// Counts the rows that are read, and hides one.
struct Watched<R> {
    read: R,
    rows: Cell<usize>,
    hidden: Vec<u8>,
}

fn watched<R>(read: R) -> Watched<R> {
    Watched {
        read,
        rows: Cell::new(0),
        hidden: Vec::new(),
    }
}

impl<R: Read> Read for Watched<R> {
    fn value(&self, key: &[u8]) -> Result<Option<&[u8]>, Damage> {
        self.rows.update(|rows| rows + 1);
        Ok(self.read.value(key)?.filter(|_| key != self.hidden))
    }

    fn visit(
        &self,
        range: &KeyRange,
        direction: Direction,
        each: &mut Each<'_>,
    ) -> Result<(), Damage> {
        self.read.visit(range, direction, &mut |key, value| {
            self.rows.update(|rows| rows + 1);
            match key == self.hidden {
                true => Ok(ControlFlow::Continue(())),
                false => each(key, value),
            }
        })
    }
}

fn fill(bench: &mut Script) {
    while !index::is_complete(&bench.reader().view_tables()).unwrap() {
        bench.act(Act::Snapshots(SnapshotChange::Index));
    }
}

const FILES: usize = 2000;

fn rewrite_all(bench: &mut Script) {
    (0..FILES).for_each(|file| bench.run(&format!("put /large/{file}")));
}

fn large() -> Script {
    let mut bench = Script::after("mkdir /large; mkdir /small; put /small/a");
    rewrite_all(&mut bench);
    fill(&mut bench);
    bench
}

/// The differences since the newest snapshot, which must cost few rows.
fn quick_diff(bench: &Script, path: &str) -> String {
    let (reader, from) = (
        bench.reader(),
        bench.history().snapshots.pop().unwrap().number,
    );
    let asker = Asker {
        path: names(path),
        ..Asker::privileged()
    };
    let sides = [from, PRESENT].map(|snapshot| Side {
        snapshot,
        past_names: 0,
    });
    let read = &watched(reader.view_tables());
    let mut comparison = Comparison::new(read, asker, sides, None, 1 << 20).unwrap();
    while !comparison.is_done() {
        comparison.step(read, 4).unwrap();
    }
    assert!(read.rows.get() < FILES / 4, "{:?}", read.rows);
    let lines = comparison.found.iter().map(|one| {
        let path = Vec::from_iter(one.path.iter().map(|name| name.as_bytes())).join(&b'/');
        format!("{:?} {}", one.kind, path.escape_ascii())
    });
    Vec::from_iter(lines).join(", ")
}

#[test]
fn a_diff_reads_the_change_or_the_tree_whichever_is_smaller() {
    let mut bench = large();
    for (change, expected) in [
        ("put /large/900 2", "Changed large/900"),
        ("tag /large/901 x", "Changed large/901"),
        ("chmod /small 700", "Changed small"),
        ("put /large/new", "Added large/new"),
        ("rm /large/902", "Removed large/902"),
        ("mv /large/903 /small/b", "Removed large/903, Added small/b"),
        ("ln /large/904 /small/c", "Changed large/904, Added small/c"),
        ("put /small/c 2", "Changed large/904, Changed small/c"),
        ("put /saved; mv /saved /large/905", "Changed large/905"),
    ] {
        bench.run(&format!("snap; {change}"));
        assert_eq!(quick_diff(&bench, "/"), expected);
    }
    bench.forget("/large/905", None);
    assert_eq!(quick_diff(&bench, "/large"), "Added 905");
    bench.run("snap; put /small/a 2");
    rewrite_all(&mut bench);
    assert_eq!(quick_diff(&bench, "/small"), "Changed a, Changed c");
}

/// Collects the expired versions, and returns the rows read in their search.
fn collect(bench: &mut Script, sweep: &mut Sweep) -> usize {
    let (reader, mut rows) = (bench.reader(), 0);
    while sweep.is_due(&reader.view_tables()).unwrap() {
        let read = watched(reader.view_tables());
        let keys = sweep.step(&read, 16).unwrap();
        rows += read.rows.get();
        drop(read);
        bench.act(Act::Snapshots(SnapshotChange::Collect(keys)));
    }
    let left = query::expired(&reader.view_tables(), None, usize::MAX);
    assert!(left.unwrap().0.is_empty());
    rows
}

#[test]
fn an_expiry_and_a_path_read_no_unrelated_version() {
    let mut bench = large();
    let file = bench.inode("/small/a").unwrap();
    bench.run("snap; put /small/a; snap; rm /small/a");
    rewrite_all(&mut bench);
    bench.act(Act::Snapshots(SnapshotChange::Expire(Retention::of(
        1, 0, 0,
    ))));
    let before = bench.count(all::inodes());
    assert!(collect(&mut bench, &mut Sweep::default()) < 20);
    assert_eq!(bench.count(all::inodes()), before - 1);

    let reader = bench.reader();
    let read = &watched(reader.view_tables());
    assert_eq!(path_of(read, file, 0), Ok(Some("/small/a".into())));
    assert!(read.rows.get() < 20);
}

#[test]
fn a_partial_survey_has_the_largest_and_the_changed_files() {
    let mut bench = large();
    bench.run("put /old 400; put /new 50; put /later 200; snap; put /old 400");
    rewrite_all(&mut bench);
    bench.run("snap");
    let reader = bench.reader();
    let basis = || Basis::of(&reader.view_tables()).unwrap().unwrap();
    let finished = |mut survey: Survey| {
        while !survey.step(&reader.view_tables(), 7).unwrap() {}
        survey
    };
    let mut outline = Outline::of(&finished(Survey::new(100, None)), basis(), 0);
    bench.run("put /new 50");
    assert!(!outline.is_outdated(&basis()));

    let partial = finished(outline.narrow(Survey::new(100, None)));
    assert_eq!(
        partial.all.largest(),
        finished(Survey::new(2, None)).all.largest()
    );
    assert_eq!((partial.all.bytes, outline.update(&partial, 0)), (450, 1));
    bench.run("put /later 200");
    assert!(outline.is_outdated(&basis()));
}

#[test]
fn the_check_misses_no_lost_row_of_the_index() {
    let mut bench = Script::after("mkdir /a; put /a/b; put /c; snap; rm /a/b");
    fill(&mut bench);
    let reader = bench.reader();
    for table in [all::every_link(), all::endings()] {
        let (mut read, mut range) = (watched(reader.view_tables()), table.prefix());
        while let Some((key, _)) = read.read.take_first(&mut range).unwrap() {
            read.hidden = key.to_vec();
            let faults = format!("{:?}", audit(&read, &mut |_| true));
            assert!(faults.contains("Reindex"), "{key:?}: {faults}");
        }
        assert!(!read.hidden.is_empty());
    }
}

#[test]
fn diff_and_expiry_are_right_beside_forgets_and_while_the_index_is_built() {
    for seed in (0..100).step_by(3) {
        let (mut bench, rng) = (Script::after(""), &mut SmallRng::seed_from_u64(seed));
        let mut sweep = Sweep::default();
        for step in 0..400 {
            random::change(&mut bench, rng);
            match rng.random_range(0..300) {
                0..8 => drop(bench.forget(&random::path(rng), None)),
                8..12 => {
                    bench.act(Act::Snapshots(SnapshotChange::Expire(Retention::of(
                        3, 1, 1,
                    ))));
                    collect(&mut bench, &mut sweep);
                }
                12 => drop(bench.act(Act::Fix(vec![Fix::Reindex]))),
                13..120 if step > seed => drop(bench.act(Act::Snapshots(SnapshotChange::Index))),
                120..180 => {
                    let path = names(["/", "/", "/a"][rng.random_range(0..3)]);
                    let asker = Asker {
                        path,
                        ..Asker::privileged()
                    };
                    differences::check(&bench.reader(), &asker, |end| rng.random_range(0..end));
                }
                _ => {}
            }
        }
        fill(&mut bench);
        bench.bench.assert_consistent();
    }
}
