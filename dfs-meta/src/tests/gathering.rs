//! Tests the marks of scattered stretches, joins, and the work that small changes cause.

use super::bounds::{
    BLOCK, FILE, NOW, OTHER, add, attr, content, delivery, scattered, with_file, writing,
};
use crate::{
    bench::{Bench, SESSION, name},
    command::{
        Act, BackupChange, CompactionStep, Grant, Level, MarkChange, Move, Outcome, ReplicaNews,
        SnapshotChange, Visit,
    },
    reader::{Runs, Stretch, retained, search, splits_clones},
    tables::{
        damage::Damage,
        rows::{BackupRow, FragmentedRow, SnapshotsRow},
        txn::{Rows, Txn},
    },
};
use dfs_proto::{
    change::Change,
    extent::Extent,
    id::{BlockId, InodeId, MinionId},
    minion::BlockRange,
    service::BackupSpace,
    time::Timestamp,
};
use std::time::Duration;

const PAGE: u32 = 4096;

fn pages(block: BlockId, page: u32, at: u32, count: u32) -> Extent {
    Extent {
        file_offset: u64::from(page * PAGE),
        len: count * PAGE,
        block,
        block_offset: at * PAGE,
    }
}

fn write(bench: &mut Bench, extent: Extent) {
    bench.change(writing(FILE, &[extent], u32::MAX), Grant::Nothing);
}

fn seal(bench: &mut Bench, block: BlockId, length: u32) {
    bench.change(Change::Seal { block, length }, Grant::Nothing);
    let news = (block, MinionId(1), ReplicaNews::Sealed { length });
    bench.act(Act::Replicas(vec![news]));
}

fn tamper(bench: &Bench, change: impl FnOnce(&mut Txn<'_>)) {
    let changed = bench.machine.tables().transact(|txn| {
        change(txn);
        Ok::<_, Damage>(())
    });
    changed.unwrap();
}

/// The offset and the count of each mark.
fn marks(bench: &Bench) -> Vec<(u64, u32)> {
    let all = bench.reader().scattered(Stretch::around(InodeId(0), 0), 99);
    let pick = |(stretch, row): (Stretch, crate::reader::ScatteredRow)| (stretch.offset, row.added);
    all.unwrap().into_iter().map(pick).collect()
}

fn swap(from: BlockRange) -> Act {
    Act::Compaction {
        block: OTHER,
        session: SESSION,
        step: CompactionStep::SwapFrom(vec![Move { from, at: 0 }], None),
    }
}

#[test]
fn a_mark_outlasts_a_visit_that_writes_have_overtaken() {
    let mut bench = with_file(&scattered(BLOCK, 0..16), u32::MAX);
    assert_eq!(marks(&bench), []);
    write(&mut bench, pages(BLOCK, 9, 9, 1));
    write(&mut bench, pages(BLOCK, 10, 10, 1));
    write(&mut bench, pages(BLOCK, 100, 100, 128));
    assert_eq!(marks(&bench), [(0, 1)], "merged and long extents are free");
    write(&mut bench, pages(BLOCK, 500, 500, 32));
    let visit = Act::Marks(MarkChange::Visited(vec![Visit {
        stretch: Stretch::around(FILE, 0),
        seen: 1,
        is_last: true,
    }]));
    bench.act(visit.clone());
    assert_eq!(marks(&bench), [(0, 1)]);
    bench.act(visit);
    assert_eq!(marks(&bench), []);
}

#[test]
fn the_files_of_an_earlier_level_get_their_marks() {
    let mut bench = with_file(&[], 0);
    tamper(&bench, |txn| txn.put((), &Level(11)));
    let mut all = scattered(BLOCK, 0..40_040);
    (all.iter_mut().skip(40_000)).for_each(|one| one.file_offset += 640 << 20);
    add(&mut bench, InodeId(21), &all, u32::MAX);
    add(&mut bench, InodeId(22), &all[..16], u32::MAX);
    assert_eq!(marks(&bench), []);
    bench.act(Act::Level(Level::LATEST));
    while let Some(found) = search(&bench.reader().view_tables()).unwrap() {
        bench.act(Act::Marks(found));
    }
    assert_eq!(marks(&bench), [(0, 0), (640 << 20, 0)]);
}

#[test]
fn extents_join_once_no_snapshot_lies_between_them() {
    // Each page continues the last one in the file, but not in its block.
    let all = Vec::from_iter((0..5000).map(|n| pages(BLOCK, n, 4999 - n, 1)));
    let alternate = |first| Vec::from_iter(all.iter().copied().skip(first).step_by(2));
    let mut bench = with_file(&alternate(0), u32::MAX);
    bench.change(writing(FILE, &alternate(1), u32::MAX), Grant::Nothing);
    seal(&mut bench, OTHER, 5000 * PAGE);
    let runs = |bench: &Bench| Runs::of(&bench.reader().view_tables(), Stretch::around(FILE, 0));
    let sources = runs(&bench).unwrap().sources(true, |_| true).unwrap();
    for moves in crate::reader::moves(&sources).chunks(250) {
        bench.act(Act::Compaction {
            block: OTHER,
            session: SESSION,
            step: CompactionStep::SwapFrom(moves.to_vec(), None),
        });
    }
    let (join, past) = (
        Act::Marks(MarkChange::Join(FILE, 0)),
        content(&bench, FILE, 0),
    );
    bench.act(join.clone());
    assert_eq!((content(&bench, FILE, 0), past.len()), (past, 2500));
    let apart = runs(&bench).unwrap();
    assert_eq!((apart.runs.len(), apart.unjoined), (1, 4999));
    tamper(&bench, |txn| txn.put((), &SnapshotsRow::default()));
    assert!(matches!(bench.step(join.clone()), Outcome::Unfinished(_)));
    bench.act(join);
    assert_eq!(content(&bench, FILE, NOW), [pages(OTHER, 0, 0, 5000)]);
}

#[test]
fn a_block_is_examined_promptly_once_its_losses_could_justify_a_punch() {
    let mut bench = with_file(&[pages(BLOCK, 0, 0, 16_000)], 16_000 * PAGE);
    seal(&mut bench, BLOCK, 16_000 * PAGE);
    let blocks = vec![BLOCK];
    bench.act(Act::Punch { blocks });
    let lost = |bench: &Bench| {
        let mark = bench.reader().view_tables().row::<FragmentedRow>(BLOCK);
        mark.unwrap().unwrap().lost
    };
    for page in 1..=257 {
        write(&mut bench, pages(OTHER, page * 2, page, 1));
        assert_eq!(lost(&bench), (page < 256).then_some(page * PAGE));
    }
}

#[test]
fn a_swap_reads_only_the_references_near_its_bytes_and_finds_long_old_ones() {
    let mut all = scattered(BLOCK, 0..40_000);
    all.push(pages(BLOCK, 1000, 100, 200));
    let mut bench = with_file(&all, u32::MAX);
    for page in 0..50 {
        write(&mut bench, pages(BLOCK, 1001 + page * 2, 400 + page * 2, 1));
    }
    seal(&mut bench, OTHER, PAGE);
    let (start, end) = (198 * PAGE, 199 * PAGE);
    let swapped = bench.act(swap(BlockRange {
        block: BLOCK,
        start,
        end,
    }));
    assert_eq!(swapped, Outcome::Swapped(vec![FILE]), "it takes one step");
    for snapshot in [0, NOW] {
        assert!(content(&bench, FILE, snapshot).contains(&pages(OTHER, 1098, 0, 1)));
    }
    bench.assert_consistent();
}

#[test]
fn a_gather_splits_the_extents_of_few_clones() {
    let whole = [pages(BLOCK, 0, 0, 100)];
    let mut bench = with_file(&whole, u32::MAX);
    for page in 0..20 {
        write(&mut bench, pages(OTHER, page * 4, page, 1));
    }
    for clones in 0..5 {
        let view = bench.reader().view_tables();
        let runs = Runs::of(&view, Stretch::around(FILE, 0)).unwrap();
        let sources = runs.sources(true, |_| true).unwrap();
        assert_eq!(splits_clones(&view, FILE, &sources), Ok(clones > 3));
        add(&mut bench, InodeId(30 + clones), &whole, u32::MAX);
    }
}

#[test]
fn a_conflict_copy_has_all_extents_of_an_old_image() {
    let all = scattered(BLOCK, 0..270_000);
    let mut bench = with_file(&all, u32::MAX);
    bench.act(Act::Snapshots(SnapshotChange::Snapshot));
    assert_eq!(bench.act(delivery(&attr(&bench), 100..104)), Outcome::Done);
    let reader = bench.reader();
    let find = |at, text| reader.lookup(at, &name(text)).unwrap().answer.inode;
    let copy = (["top", "folder", "file"].into_iter()).fold(InodeId::ROOT, find);
    assert!(content(&bench, copy, NOW) == all);
}

/// Moves the first half or all of a block after these changes, and then applies the `later` ones at `age`.
/// Returns whether the old bytes are freed.
fn frees_moved(
    is_whole: bool,
    earlier: &[BackupChange],
    later: &[BackupChange],
    age: Duration,
) -> bool {
    let mut bench = with_file(&[pages(BLOCK, 0, 0, 1000)], 1000 * PAGE);
    seal(&mut bench, BLOCK, 1000 * PAGE);
    seal(&mut bench, OTHER, 1000 * PAGE);
    for change in earlier {
        bench.act(Act::Backup(change.clone()));
    }
    let (block, start, end) = (BLOCK, 0, if is_whole { 1000 } else { 500 } * PAGE);
    bench.act(swap(BlockRange { block, start, end }));
    let collect = |bench: &mut Bench| {
        bench.act(Act::Punch {
            blocks: vec![BLOCK],
        });
        bench.act(Act::CollectGarbage {
            before: Timestamp::EPOCH.after(Duration::from_secs(1 << 40)),
            blocks_max: 9,
            rows_max: 9,
        });
        bench.assert_consistent();
    };
    collect(&mut bench);
    let began = bench.reader().view_tables().row::<BackupRow>(()).unwrap();
    let now = began.map_or(Timestamp::EPOCH, |row| row.began.after(age));
    for change in later.iter().chain([&BackupChange::Release(vec![BLOCK])]) {
        tamper(&bench, |txn| retained::apply(txn, now, change).unwrap());
    }
    collect(&mut bench);
    let row = bench.reader().block(BLOCK).unwrap().unwrap();
    row.punched > 0 || row.sealed().is_none()
}

#[test]
fn moved_bytes_stay_until_a_later_backup_is_stored_or_theirs_is_old_or_space_is_short() {
    use BackupChange::{Begin, GiveUp, Stored};
    let (first, second) = (|| Begin(1, OTHER), || Begin(2, OTHER));
    let (young, old) = (
        BackupSpace::TERM - Duration::from_secs(1),
        BackupSpace::TERM,
    );
    for (earlier, later, age, is_freed) in [
        (vec![], vec![], young, true),
        (vec![first(), Stored(1)], vec![], young, false),
        (vec![first(), Stored(1)], vec![], old, true),
        // The move falls into the transfer, or the block is newer than the image.
        (vec![first()], vec![Stored(1)], young, false),
        (
            vec![first(), second()],
            vec![Stored(1), Stored(2)],
            young,
            false,
        ),
        (vec![first(), Begin(1, BLOCK)], vec![], young, true),
        (vec![first(), Stored(1)], vec![second()], young, false),
        (vec![first(), Stored(1)], vec![Stored(2)], young, false),
        (vec![first()], vec![second(), Stored(2)], young, true),
        (vec![first()], vec![GiveUp, Stored(1)], young, true),
        (vec![first(), GiveUp], vec![], young, true),
        (vec![first(), GiveUp, second()], vec![], young, false),
    ] {
        for is_whole in [false, true] {
            let found = frees_moved(is_whole, &earlier, &later, age);
            assert_eq!(found, is_freed, "{earlier:?} {later:?} {age:?} {is_whole}");
        }
    }
}
