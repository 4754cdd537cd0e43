//! Reads random histories by path: named snapshots stay whole (H7), and show no more than an undo (H6).

use super::{
    random::{change, path},
    script::{Script, names},
};
use crate::{
    command::{Act, Outcome, SnapshotChange},
    snapshots::{
        audit,
        forget::Step,
        pins::{self, PinChange},
        plan::{Plan, aim},
        query, read,
        space::{SpaceChange, Survey},
    },
    tables::rows::Job,
};
use dfs_proto::{
    attr::FileKind,
    error::FsError,
    id::InodeId,
    name::Name,
    service::{
        Asker, OffsiteChange, OffsitePlan, Retention, SnapshotAnswer, SnapshotQuery,
        SnapshotRequest, Subject, UndoRequest, UndoScope, User,
    },
    time::Timestamp,
    view::Content,
};
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use std::collections::{BTreeMap, BTreeSet};

pub(super) fn history(bench: &mut Script, change: SnapshotChange) {
    assert_eq!(bench.act(Act::Snapshots(change)), Outcome::Done);
}

fn name(bench: &mut Script) -> u32 {
    let name = Name::new(bench.index().to_string().as_bytes()).unwrap();
    history(bench, SnapshotChange::Pin(PinChange::Name(name)));
    pins::row(&bench.reader().view_tables())
        .unwrap()
        .newest_whole()
        .unwrap()
}

fn ask(
    bench: &Script,
    (asker, snapshot): (&Asker, u32),
    path: &str,
    query: SnapshotQuery,
) -> Result<SnapshotAnswer, FsError> {
    let asker = Asker {
        path: names(path),
        ..asker.clone()
    };
    let request = SnapshotRequest {
        asker,
        knows_groups: true,
        base: InodeId::ROOT,
        snapshot,
        query,
    };
    read::answer(&bench.reader().view_tables(), &request).map(|(answer, _)| answer)
}

/// The block offsets of each file that the reader's walk opens.
fn walk(bench: &Script, reader: (&Asker, u32)) -> BTreeMap<String, Vec<u32>> {
    let (mut found, mut pending) = (BTreeMap::new(), vec![String::new()]);
    while let Some(path) = pending.pop() {
        if let Ok(SnapshotAnswer::Page(entries, _)) =
            ask(bench, reader, &path, SnapshotQuery::List(None))
        {
            pending.extend(entries.iter().map(|one| format!("{path}/{}", one.name)));
        } else if let Ok(SnapshotAnswer::View(view)) =
            ask(bench, reader, &path, SnapshotQuery::Open)
        {
            let offsets = match view.content {
                Content::Extents(layout) => {
                    layout.extents.iter().map(|one| one.block_offset).collect()
                }
                Content::Inline(_) => Vec::new(),
            };
            found.insert(path, offsets);
        }
    }
    found
}

fn present(bench: &Script) -> BTreeMap<String, Vec<u32>> {
    let files = bench
        .trees([u32::MAX])
        .into_iter()
        .filter(|(_, seen)| seen.1.kind == FileKind::File);
    files
        .map(|((_, path), seen)| (path, seen.2.iter().map(|one| one.block_offset).collect()))
        .collect()
}

/// Does all that takes contents out of unnamed snapshots.
fn erode(bench: &mut Script, rng: &mut SmallRng) {
    match rng.random_range(0..3) {
        0 => history(
            bench,
            SnapshotChange::Expire(Retention::of(rng.random_range(0..3), 0, 0)),
        ),
        1 => {
            let files = (0..bench.index())
                .map(|inode| InodeId(inode.into()))
                .collect();
            history(bench, SnapshotChange::Space(SpaceChange::Evict(files)));
        }
        _ => {
            let named = pins::row(&bench.reader().view_tables())
                .unwrap()
                .spared(true);
            let mut search = bench.search("/", Some(0)).sparing(named);
            while bench
                .step(&mut search, |bench| change(bench, rng))
                .is_none()
            {}
            assert!(matches!(
                search.step(&bench.reader().view_tables()),
                Ok(Step::Done(_))
            ));
        }
    }
    let keys = query::expired(&bench.reader().view_tables(), None, usize::MAX)
        .unwrap()
        .0;
    history(bench, SnapshotChange::Collect(keys));
}

#[test]
fn a_named_snapshot_stays_a_plain_copy_through_exclusion_expiry_eviction_and_a_users_forget() {
    let mut files = 0;
    for seed in 0..150 {
        let (mut bench, rng) = (
            Script::after("mkdir /a; mkdir /b"),
            &mut SmallRng::seed_from_u64(seed),
        );
        let excluded = bench.inode("/a").unwrap();
        history(
            &mut bench,
            SnapshotChange::Space(SpaceChange::Exclude(excluded, true)),
        );
        let mut copies = Vec::new();
        for _ in 0..250 {
            match rng.random_range(0..60) {
                0 => copies.push((name(&mut bench), present(&bench))),
                1..3 => erode(&mut bench, rng),
                3..5 => bench.trim(),
                5..9 => drop(bench.attempt(&format!("empty {}", path(rng)))),
                _ => change(&mut bench, rng),
            }
        }
        bench.trim();
        bench.files();
        for (snapshot, copy) in &copies {
            assert_eq!(
                &walk(&bench, (&Asker::privileged(), *snapshot)),
                copy,
                "seed {seed}"
            );
            files += copy.len();
        }
        let all = (0..bench.index())
            .map(|inode| InodeId(inode.into()))
            .collect();
        history(&mut bench, SnapshotChange::Space(SpaceChange::Evict(all)));
        let reader = bench.reader();
        let view = reader.view_tables();
        assert_eq!(
            audit(&view, |_| true, &mut || true).unwrap(),
            Some(Vec::new()),
            "seed {seed}"
        );
        // Bytes that look evictable but are not would keep a full cluster's writes waiting.
        let mut survey = Survey::new(10, None).beside(&pins::row(&view).unwrap());
        survey.step(&view, usize::MAX).unwrap();
        assert_eq!(survey.all.bytes, 0, "seed {seed}");
    }
    assert!(files > 1000, "{files}");
}

#[test]
fn no_forget_or_eviction_changes_the_snapshot_of_a_running_backup() {
    let mut files = 0;
    for seed in 0..60 {
        let (bench, rng) = (&mut Script::after(""), &mut SmallRng::seed_from_u64(seed));
        history(bench, SnapshotChange::Trash(true));
        (0..200).for_each(|_| change(bench, rng));
        let plan = OffsitePlan {
            repository: String::new(),
            every: Default::default(),
            keep: [1; 5],
        };
        for step in [
            OffsiteChange::Plan(Some(plan)),
            OffsiteChange::Begin(1, String::new()),
        ] {
            history(bench, SnapshotChange::Pin(PinChange::Offsite(step)));
        }
        let (snapshot, copy) = (
            bench.history().snapshots.last().unwrap().number,
            present(bench),
        );
        for _ in 0..8 {
            erode(bench, rng);
            (0..10).for_each(|_| change(bench, rng));
        }
        assert_eq!(
            walk(bench, (&Asker::privileged(), snapshot)),
            copy,
            "seed {seed}"
        );
        files += copy.len();
    }
    assert!(files > 100, "{files}");
}

#[test]
fn a_rename_within_its_directory_hides_no_file_from_a_colleague() {
    let user = User {
        uid: 7,
        gid: 9,
        groups: Vec::new(),
    };
    let asker = Asker {
        user,
        is_privileged: false,
        ..Asker::privileged()
    };
    for (to, is_shown) in [("/team/old", true), ("/private/old", false)] {
        for end in [
            "",
            "rm X",
            "snap; rm X",
            "mv /team/f X",
            "snap; mv /team/f X",
        ] {
            let bench = &mut Script::after(
                "mkdir /team; chmod /team 777; mkdir /private; chmod /private 700; put /team/f",
            );
            for step in [
                SnapshotChange::Index,
                SnapshotChange::Index,
                SnapshotChange::Trash(true),
            ] {
                history(bench, step);
            }
            let snapshot = name(bench);
            bench.run(
                &format!("mv /team/f /team/g; mv /team/g X; put /team/f; {end}").replace('X', to),
            );
            let opened = ask(bench, (&asker, snapshot), "/team/f", SnapshotQuery::Open);
            assert_eq!(opened.is_ok(), is_shown, "{to}: {end}");
        }
    }
}

/// The files that a user's `undo --at` of a top name would copy.
fn undone(bench: &Script, asker: &Asker, top: &str, time: Timestamp) -> Vec<String> {
    let request = UndoRequest {
        token: 1,
        subject: Subject {
            directory: InodeId::ROOT,
            name: names(top).pop(),
        },
        new_name: names("new").pop(),
        scope: UndoScope::At(time),
        user: None,
    };
    let reader = bench.reader();
    let view = || reader.view_tables();
    let Ok(aimed) = aim(&view, asker, &request).unwrap() else {
        return Vec::new();
    };
    let job = Job::new(asker.clone(), request, aimed);
    let mut plan = Plan::new(&view(), &job, false).unwrap();
    plan.list_paths();
    while !plan.is_done() {
        plan.step(&view()).unwrap();
    }
    let paths = plan.notes().returning.paths;
    let files = paths
        .iter()
        .map(|path| String::from_utf8_lossy(path))
        .filter(|path| !path.ends_with('/'));
    files.map(|path| path.replacen("new", top, 1)).collect()
}

#[test]
fn a_user_reads_exactly_the_files_that_its_undo_would_copy() {
    let (mut shown, mut withheld) = (0, 0);
    for seed in 0..150 {
        let (mut bench, rng) = (
            Script::after("chmod / 777"),
            &mut SmallRng::seed_from_u64(seed),
        );
        let mut named = Vec::new();
        for _ in 0..250 {
            bench.uid = rng.random_range(1..4);
            match rng.random_range(0..40) {
                0 => named.push(name(&mut bench)),
                1..6 => drop(bench.attempt(&format!(
                    "chmod {} {}",
                    path(rng),
                    [700, 755][rng.random_range(0..2)]
                ))),
                _ => change(&mut bench, rng),
            }
        }
        let times = bench.history().snapshots;
        for (one, uid) in times
            .iter()
            .filter(|one| named.contains(&one.number))
            .zip((1..4).cycle())
        {
            let user = User {
                uid,
                gid: 9,
                groups: Vec::new(),
            };
            let asker = Asker {
                user,
                is_privileged: false,
                ..Asker::privileged()
            };
            let read = BTreeSet::from_iter(walk(&bench, (&asker, one.number)).into_keys());
            let copied = ["/a", "/b", "/c"]
                .into_iter()
                .flat_map(|top| undone(&bench, &asker, top, one.time));
            assert_eq!(read, copied.collect(), "seed {seed}");
            for path in walk(&bench, (&Asker::privileged(), one.number))
                .keys()
                .filter(|path| !read.contains(*path))
            {
                let opened = ask(&bench, (&asker, one.number), path, SnapshotQuery::Open);
                assert!(
                    matches!(opened, Err(FsError::Denied(_))),
                    "seed {seed}: {path}: {opened:?}"
                );
                withheld += 1;
            }
            shown += read.len();
        }
    }
    assert!(shown > 500 && withheld > 500, "{shown} {withheld}");
}

#[test]
fn each_offset_of_a_fragmented_file_is_found_among_present_and_old_extents() {
    let mut bench = Script::after("put /f 3000");
    let snapshot = name(&mut bench);
    bench.run("put /f 1500; snap; put /f 700");
    for from in [0, 1, 10, 6990, 7000, 14_995, 15_000, 29_990, 29_991] {
        let asked = ask(
            &bench,
            (&Asker::privileged(), snapshot),
            "/f",
            SnapshotQuery::View(from),
        );
        let Ok(SnapshotAnswer::View(dfs_proto::view::View {
            content: Content::Extents(layout),
            ..
        })) = asked
        else {
            panic!("{asked:?}");
        };
        let found = layout
            .extents
            .iter()
            .map(|one| (one.file_offset, u64::from(one.block_offset)));
        let expected = (0..3000)
            .map(|n| (n * 10, n))
            .filter(|(at, _)| (from..layout.until).contains(at));
        assert!(layout.until > from && found.eq(expected), "{from}");
    }
}
