//! Tests the replacement of the tables' file by images and rewrites.

use super::{Rows, Settings, Storage, Tables};
use crate::tables::{
    damage::Damage,
    rows::{InlineRow, PositionRow},
};
use dfs_proto::id::InodeId;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use std::{fs, path::Path};

fn open(folder: &Path) -> Tables {
    Tables::open(&Storage::Folder(folder.to_owned()), Settings::default()).unwrap()
}

fn in_memory() -> Tables {
    Tables::open(&Storage::Memory(Default::default()), Settings::default()).unwrap()
}

/// Gives rows these lengths, or deletes them for 0, and writes a checkpoint.
fn change(tables: &Tables, rows: impl IntoIterator<Item = (u64, usize)>) {
    for (id, len) in rows {
        let changed = tables.transact(|txn| {
            match len {
                0 => txn.delete::<InlineRow>(InodeId(id)),
                _ => txn.put(InodeId(id), &InlineRow(vec![7; len].into())),
            }
            Ok::<_, Damage>(())
        });
        changed.unwrap();
    }
    tables.advance(PositionRow {
        index: tables.index() + 1,
        ..PositionRow::default()
    });
    tables.checkpoint_now().unwrap();
}

fn image(tables: &Tables) -> Vec<u8> {
    let mut stream = Vec::new();
    tables.image().unwrap().write_to(&mut stream).unwrap();
    stream
}

fn lengths(folder: &Path) -> Vec<u64> {
    let entries = fs::read_dir(folder).unwrap();
    entries
        .map(|entry| entry.unwrap().metadata().unwrap().len())
        .collect()
}

/// The image of the tables that a start after a crash would find.
fn after_crash(folder: &Path) -> Vec<u8> {
    let copy = tempfile::tempdir().unwrap();
    for entry in fs::read_dir(folder).unwrap().map(Result::unwrap) {
        fs::copy(entry.path(), copy.path().join(entry.file_name())).unwrap();
    }
    let tables = open(copy.path());
    assert_eq!(lengths(copy.path()).len(), 1, "no leftover");
    image(&tables)
}

#[test]
fn an_image_reaches_the_disk_as_it_arrives_and_counts_only_when_whole() {
    let (source, folder) = (in_memory(), tempfile::tempdir().unwrap());
    change(&source, (1..3500).map(|id| (id, 4000)));
    let (stream, tables) = (image(&source), open(folder.path()));
    change(&tables, [(9000, 1)]);
    let (before, view) = (image(&tables), tables.view());
    assert!(tables.install(&mut &stream[..stream.len() - 1]).is_err());
    assert_eq!(lengths(folder.path()).len(), 1);
    let (mut incoming, mut sent) = (tables.rewriter().receive().unwrap(), 0);
    for part in stream.chunks(99_991) {
        incoming.extend(part).unwrap();
        sent += part.len() as u64;
        assert!(lengths(folder.path()).iter().sum::<u64>() + (5 << 20) > sent);
    }
    assert!(after_crash(folder.path()) == before);
    tables.adopt(incoming).unwrap();
    assert!(image(&tables) == stream && after_crash(folder.path()) == stream);
    assert_eq!(view.has::<InlineRow>(InodeId(9000)), Ok(true));
    assert!(lengths(folder.path()).iter().sum::<u64>() < sent * 11 / 10);
}

#[test]
fn a_rewrite_shrinks_the_file_and_loses_no_concurrent_change() {
    let (model, folder) = (in_memory(), tempfile::tempdir().unwrap());
    let (tables, mut random) = (open(folder.path()), StdRng::seed_from_u64(1));
    for one in [&model, &tables] {
        change(one, (1..6000).map(|id| (id, 4000)));
        change(one, (1200..6000).map(|id| (id, 0)));
    }
    let (swollen, rewriter) = (lengths(folder.path())[0], tables.rewriter());
    let mut churn = || {
        let row = |_| {
            (
                random.random_range(1..1300),
                random.random_range(0..5) * 1000,
            )
        };
        let rows = Vec::from_iter((0..150).map(row));
        change(&model, rows.clone());
        change(&tables, rows);
        assert!(after_crash(folder.path()) == image(&model));
    };
    rewriter.begin().unwrap();
    churn();
    let mut steps = 0;
    while !rewriter.step().unwrap() {
        steps += 1;
        churn();
    }
    churn();
    assert!(steps >= 3 && image(&tables) == image(&model));
    assert!(lengths(folder.path()).iter().sum::<u64>() < swollen / 3);
}

#[test]
fn an_image_ends_a_rewrite_of_the_former_rows() {
    let (source, folder) = (in_memory(), tempfile::tempdir().unwrap());
    let tables = open(folder.path());
    change(&source, [(5000, 1)]);
    change(&tables, (1..400).map(|id| (id, 4000)));
    let rewriter = tables.rewriter();
    let mut incoming = rewriter.receive().unwrap();
    incoming.extend(&image(&source)).unwrap();
    rewriter.begin().unwrap();
    assert_eq!(rewriter.step(), Ok(false));
    tables.adopt(incoming).unwrap();
    assert!(rewriter.step().is_err());
    assert!(after_crash(folder.path()) == image(&source));
}
