//! Removes random young trees beside a build, and compares the source of their undo with a plain copy (H11).

use super::{
    pins::history,
    random::change,
    script::{Script, names},
};
use crate::{command::SnapshotChange, snapshots::plan::aim, tables::rows::Aim};
use dfs_proto::{
    change::{Remover, RemoverKind},
    id::InodeId,
    service::{Asker, Retention, Subject, UndoRequest, UndoScope},
    time::Timestamp,
};
use rand::{SeedableRng, rngs::SmallRng};

fn rm(bench: &Script, origin: u16) -> Option<Remover> {
    Some(Remover {
        command: Remover::with_origin(0, origin),
        began: Timestamp {
            seconds: bench.index().into(),
            nanos: 1,
        },
        uid: 0,
        kind: RemoverKind::Tool,
        program: "rm".to_owned(),
    })
}

fn build(bench: &mut Script, steps: usize) {
    for _ in 0..steps {
        bench.run("put /object");
        bench.remover = rm(bench, 2);
        bench.run("rm /object");
    }
    bench.remover = None;
    history(bench, SnapshotChange::Expire(Retention::default()));
}

/// The snapshot from which `/a` would return.
fn source(bench: &Script) -> Option<u32> {
    let subject = Subject {
        directory: InodeId::ROOT,
        name: names("a").pop(),
    };
    let request = UndoRequest {
        token: 1,
        subject,
        new_name: None,
        scope: UndoScope::Latest,
        user: None,
    };
    let reader = bench.reader();
    match aim(&|| reader.view_tables(), &Asker::privileged(), &request).unwrap() {
        Ok((Aim::Name { snapshot, .. }, _)) => Some(snapshot),
        _ => None,
    }
}

#[test]
fn a_removed_tree_has_a_snapshot_of_its_last_instant_beside_a_build() {
    for seed in 0..4 {
        let (bench, rng) = (&mut Script::after(""), &mut SmallRng::seed_from_u64(seed));
        history(bench, SnapshotChange::Trash(true));
        let tree = |bench: &Script, snapshot| {
            let all = bench
                .trees([snapshot])
                .into_iter()
                .filter(|((_, path), _)| path.starts_with("/a"));
            Vec::from_iter(all.map(|((_, path), (_, row, extents))| {
                (path, row.is_directory(), row.ctime, extents)
            }))
        };
        let listed = |bench: &Script| {
            bench
                .history()
                .snapshots
                .iter()
                .filter(|one| !one.is_base)
                .count()
        };
        for _ in 0..4 {
            bench.run("mkdir /a");
            (0..120).for_each(|_| change(bench, rng));
            bench.attempt("mkdir /a");
            let (copy, person, before) = (tree(bench, u32::MAX), rm(bench, 1), listed(bench));
            for (path, is_directory, ..) in copy.iter().rev() {
                bench.remover.clone_from(&person);
                bench.run(&format!(
                    "{} {path}",
                    if *is_directory { "rmdir" } else { "rm" }
                ));
                build(bench, 1);
            }
            build(bench, 120);
            // An empty directory gives way to its predecessor.
            assert!(
                copy.len() == 1 || tree(bench, source(bench).unwrap()) == copy,
                "seed {seed}"
            );
            assert_eq!(listed(bench), before);
        }
        bench.files();
    }
}

#[test]
fn a_claim_ends_with_the_minutes_or_with_the_trash() {
    let ends = [
        SnapshotChange::Expire(Retention::of(2, 9, 9)),
        SnapshotChange::Expire(Retention::NONE),
        SnapshotChange::Trash(false),
    ];
    for end in ends {
        let bench = &mut Script::after("put /a");
        history(bench, SnapshotChange::Trash(true));
        bench.remover = rm(bench, 1);
        bench.run("rm /a; snap; put /b; snap; put /c");
        history(bench, SnapshotChange::Base);
        build(bench, 0);
        assert_eq!(source(bench), Some(0));
        history(bench, end);
        build(bench, 0);
        assert_eq!(source(bench), None);
    }
}
