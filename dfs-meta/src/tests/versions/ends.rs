//! Tests the causes in the versions of entries, and the earlier directories of a path.

use crate::{
    snapshots::{query::earlier_directories, space::Survey},
    tables::{
        key::{Key, all},
        snapshot::versions,
        version::End,
    },
    tests::versions::script::{Script, names},
};
use dfs_proto::{
    change::{Remover, RemoverKind},
    id::InodeId,
    time::Timestamp,
};
use std::ops::ControlFlow;

fn remover() -> Option<Remover> {
    Some(Remover {
        command: u64::MAX,
        began: Timestamp::EPOCH,
        uid: 0,
        kind: RemoverKind::Tool,
        program: "rm".to_owned(),
    })
}

/// The cause and time of each version of a name in the root, oldest first.
fn ends(bench: &Script, name: &str) -> Vec<(End, i64)> {
    let (parent, name, mut found) = (InodeId::ROOT, name.as_bytes(), Vec::new());
    let range = Key::Dirent { parent, name }.bytes().own_versions().prefix();
    versions(&bench.reader().view_tables(), &range, |_, _, version| {
        found.push((version.end()?, version.ended.seconds));
        Ok(ControlFlow::Continue(()))
    })
    .unwrap();
    found
}

#[test]
fn an_entry_records_why_it_ended() {
    let mut bench = Script::after("put a; put b; put c; put d; put e; put f; mkdir g; snap");
    bench.run("mv a b; swap c d; rm e");
    bench.remover = remover();
    bench.run("rm f; rmdir g");
    let (renamed, removed) = (End::Renamed, End::Removed(remover()));
    let found = ["a", "b", "c", "d", "e", "f", "g"].map(|name| ends(&bench, name).remove(0).0);
    let expected = [
        &renamed,
        &End::Replaced,
        &renamed,
        &renamed,
        &End::Removed(None),
        &removed,
        &removed,
    ];
    assert_eq!(found.each_ref(), expected);
}

#[test]
fn the_removal_of_a_replacement_counts_for_the_file_in_the_newest_snapshot() {
    let mut bench = Script::after("put old; put note; snap; put new; mv new note; rm old; snap");
    bench.run("put new; mv new note");
    let (old, first) = (ends(&bench, "old"), ends(&bench, "note").remove(0));
    bench.remover = remover();
    bench.run("put old; rm old; rm note");
    assert_eq!(
        ends(&bench, "note"),
        [first, (End::Removed(remover()), bench.index().into())]
    );
    assert_eq!(ends(&bench, "old"), old);
    assert_eq!(bench.count(all::dirents()), 3);
    assert_eq!(bench.files(), "0/note 0/old 1/note");
}

#[test]
fn a_path_has_each_directory_only_while_all_its_names_held() {
    let mut bench =
        Script::after("mkdir x; mkdir x/b; snap; mv x a; snap; mv a/b c; mv c a/b; snap");
    let first = bench.inode("a/b").unwrap();
    bench.run("mv a x; mkdir a; put a/b; snap; rm a/b; mkdir a/b");
    let found = earlier_directories(&bench.reader().view_tables(), InodeId::ROOT, &names("a/b"));
    assert_eq!(
        found.unwrap(),
        [(bench.inode("a/b").unwrap(), 4..u32::MAX), (first, 1..3)]
    );
}

#[test]
fn a_removal_is_recent_for_a_day_and_a_truncation_never() {
    let bench = Script::after("put a; put c; snap; rm a; empty c");
    for (seconds, evictable) in [(86_000, 1), (87_000, 2)] {
        let mut survey = Survey::new(10, None).at(Timestamp { seconds, nanos: 0 });
        while !survey.step(&bench.reader().view_tables(), 100).unwrap() {}
        assert_eq!(survey.all.beyond(u64::MAX).1.len(), evictable);
    }
}
