//! Compares the walk with sums that are taken while a tree is built.

use super::Walk;
use crate::{
    bench::{Bench, name},
    tables::{
        damage::Damage,
        rows::{InodeRow, ListingRow},
    },
};
use dfs_proto::{
    attr::FileKind,
    checksum::mix,
    error::FsError,
    id::InodeId,
    service::{Asker, Usage, UsageRequest},
    time::Timestamp,
};
use std::collections::BTreeMap;

/// Adds the rows that a walk reads, for an inode with a scattered id.
fn add(bench: &Bench, parent: InodeId, number: u64, kind: FileKind) -> (InodeId, Usage) {
    let (inode, name) = (
        InodeId(2 + mix(number) % 40 * 30_000 + number),
        name(&number.to_string()),
    );
    let mut row = InodeRow::new(kind, 0o755, (0, 0), Timestamp::EPOCH);
    (row.links, row.parent, row.stored, row.size) = (1, parent, number, 2 * number);
    let added = bench.machine.tables().transact(|txn| {
        txn.put(inode, &row);
        txn.put((parent, number), &ListingRow { name, inode, kind });
        Ok::<_, Damage>(())
    });
    added.unwrap();
    (inode, Usage::of(kind, row.stored, row.size))
}

fn request(directory: InodeId) -> UsageRequest {
    UsageRequest {
        token: 0,
        directory,
        by_owner: false,
    }
}

#[test]
fn batches_of_any_size_give_the_same_sums_and_bound_the_memory() {
    let (bench, root) = (Bench::new(), InodeId::ROOT);
    let mut expected = BTreeMap::from([(root.0, Usage::of(FileKind::Directory, 0, 0))]);
    let mut directories = vec![(root, root)];
    for number in 1..30_000 {
        let among = if number % 5 == 0 {
            1
        } else {
            directories.len() as u64
        };
        let (parent, mut branch) = directories[usize::try_from(mix(!number) % among).unwrap()];
        let kind = if number % 9 == 0 {
            FileKind::Directory
        } else {
            FileKind::File
        };
        let (inode, usage) = add(&bench, parent, number, kind);
        if kind == FileKind::Directory {
            branch = if parent == root { inode } else { branch };
            directories.push((inode, branch));
        }
        *expected.entry(branch.0).or_default() += usage;
    }
    let reader = bench.reader();
    for batch in [0, 1000, 1 << 20] {
        let mut walk = Walk::begin(&reader, Asker::privileged(), request(root)).unwrap();
        let (mut found, mut names) = (BTreeMap::<u64, Usage>::new(), 0);
        loop {
            let part = walk.step(&reader, batch).unwrap();
            assert!(walk.held() < batch + 10_000);
            names += part.names.len();
            for (group, usage) in part.sums {
                *found.entry(group).or_default() += usage;
            }
            if part.is_last {
                break;
            }
        }
        assert_eq!((&found, names + 1), (&expected, expected.len()));
    }
}

#[test]
fn a_walk_begins_only_below_the_root_of_its_caller() {
    let bench = Bench::new();
    let (root, _) = add(&bench, InodeId::ROOT, 1, FileKind::Directory);
    let (inside, _) = add(&bench, root, 2, FileKind::Directory);
    let (outside, _) = add(&bench, InodeId::ROOT, 3, FileKind::Directory);
    let asker = Asker {
        root,
        ..Asker::privileged()
    };
    let refusal = |top| Walk::begin(&bench.reader(), asker.clone(), request(top)).err();
    assert_eq!(refusal(inside), None);
    assert_eq!(refusal(outside), Some(FsError::Stale(outside)));
}
