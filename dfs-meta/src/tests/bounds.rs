//! Tests that work on very many rows proceeds in steps, and that the tables are whole between them (N14).

use crate::{
    bench::{Bench, SESSION, allocate, commit, name, placement},
    blocks::uses::USES_MAX,
    command::{
        Act, CompactionStep, Delivery, Folder, Grant, Item, LateChange, Measured, Move, Outcome,
        ReplicaNews, SnapshotChange,
    },
    tables::{
        damage::Damage,
        key::{Key, all},
        rows::{BoundedRow, ExtentRow, InodeRow, TrimRow},
        snapshot::SnapshotView,
        txn::Rows,
    },
};
use dfs_proto::{
    attr::{Attr, SetAttr},
    change::{Change, CommitBytes, Make, Ticket, XattrMode},
    extent::{Extent, FileRange},
    id::{BlockId, InodeId, MinionId, SessionId},
    minion::BlockRange,
    session::{
        LockKind, LockWish,
        late::{Late, Stamp},
    },
    time::Timestamp,
};
use std::ops::Range;

pub(super) const FILE: InodeId = InodeId(20);
pub(super) const BLOCK: BlockId = BlockId(5);
pub(super) const OTHER: BlockId = BlockId(6);
pub(super) const NOW: u32 = u32::MAX;

/// Extents of one byte that cannot merge.
pub(super) fn scattered(block: BlockId, numbers: Range<u32>) -> Vec<Extent> {
    let extent = |n| Extent {
        file_offset: u64::from(n) * 10,
        len: 1,
        block,
        block_offset: n,
    };
    numbers.map(extent).collect()
}

pub(super) fn writing(file: InodeId, extents: &[Extent], synced: u32) -> Change {
    let bytes = CommitBytes::Extents {
        extents: extents.to_vec(),
        from_inline: None,
    };
    commit((file, 0), bytes, vec![(extents[0].block, synced)])
}

fn resizing(size: u64) -> Change {
    let set = SetAttr {
        size: Some(size),
        ..SetAttr::default()
    };
    Change::SetAttr { inode: FILE, set }
}

pub(super) fn add(bench: &mut Bench, file: InodeId, extents: &[Extent], synced: u32) {
    bench.make(
        InodeId::ROOT,
        &file.to_string(),
        Make::File { open: true },
        file,
    );
    for some in extents.chunks(4096) {
        bench.change(writing(file, some, synced), Grant::Nothing);
    }
}

/// A file in snapshot 0, whose blocks are `synced` up to a length.
pub(super) fn with_file(extents: &[Extent], synced: u32) -> Bench {
    let mut bench = Bench::new();
    for block in [BLOCK, OTHER] {
        bench.change(allocate(FILE), placement(block, 1));
    }
    add(&mut bench, FILE, extents, synced);
    bench.act(Act::Snapshots(SnapshotChange::Snapshot));
    bench
}

pub(super) fn attr(bench: &Bench) -> Attr {
    bench.reader().getattr(FILE).unwrap().answer
}

pub(super) fn content(bench: &Bench, file: InodeId, snapshot: u32) -> Vec<Extent> {
    let reader = bench.reader();
    let past = SnapshotView {
        read: &reader.view_tables(),
        snapshot,
    };
    let row = past.row::<InodeRow>(file).unwrap().unwrap();
    let rows = past.all::<ExtentRow>(all::extents(file, row.generation));
    rows.unwrap()
        .iter()
        .map(|one| match one.key() {
            Key::Extent { offset, .. } => one.row.at(offset),
            _ => unreachable!(),
        })
        .collect()
}

fn request(bench: &mut Bench, change: Change) -> Act {
    Act::Change {
        ticket: bench.next(),
        change,
        grant: Grant::Nothing,
    }
}

/// Applies an act that needs several steps, and calls `between` after each but the last.
fn in_steps(bench: &mut Bench, act: Act, mut between: impl FnMut(&mut Bench)) -> Outcome {
    let mut outcome = bench.step(act);
    assert!(matches!(outcome, Outcome::Unfinished(_)), "{outcome:?}");
    while let Outcome::Unfinished(next) = outcome {
        between(bench);
        outcome = bench.step(*next);
    }
    bench.assert_consistent();
    outcome
}

fn collect(bench: &mut Bench) {
    while bench.reader().has_garbage_rows().unwrap() {
        bench.act(Act::CollectGarbage {
            before: Timestamp::EPOCH,
            blocks_max: 0,
            rows_max: 1000,
        });
        bench.assert_consistent();
    }
}

#[test]
#[should_panic(expected = "divide it into steps")]
fn a_command_with_too_many_rows_fails_every_test() {
    let _ = Bench::new().machine.tables().transact(|txn| {
        (0..70_000).for_each(|inode| txn.put(InodeId(inode), &TrimRow));
        Ok::<_, Damage>(())
    });
}

#[test]
fn a_truncation_leaves_a_prefix_after_each_step_and_takes_effect_once() {
    let all = scattered(BLOCK, 0..5000);
    let mut bench = with_file(&all, 5000);
    let (act, mut left) = (request(&mut bench, resizing(15_000)), all.len());
    in_steps(&mut bench, act.clone(), |bench| {
        let now = content(bench, FILE, NOW);
        assert!(all.starts_with(&now) && (1..=1024).contains(&(left - now.len())));
        left = now.len();
        assert_eq!(attr(bench).size, all[left].file_offset);
        bench.act(Act::Snapshots(SnapshotChange::Snapshot));
        bench.assert_consistent();
    });
    bench.change(resizing(50_000), Grant::Nothing);
    bench.act(act);
    assert_eq!(attr(&bench).size, 50_000);
    assert_eq!(content(&bench, FILE, NOW), all[..1500]);
    assert_eq!(content(&bench, FILE, 0), all);
}

#[test]
fn an_entry_of_an_earlier_release_replays_undivided() {
    let mut bench = with_file(&scattered(BLOCK, 0..20_000), 20_000);
    let unbound = bench.machine.tables().transact(|txn| {
        txn.delete::<BoundedRow>(());
        Ok::<_, Damage>(())
    });
    unbound.unwrap();
    let act = request(&mut bench, resizing(15_000));
    bench.step(act);
    assert_eq!((attr(&bench).size, attr(&bench).truncations), (15_000, 1));
}

#[test]
fn an_overwrite_of_many_extents_shows_no_hole_and_no_new_time_before_its_end() {
    let all = scattered(BLOCK, 0..7000);
    let mut bench = with_file(&all, 7000);
    let new = |file_offset, len, block_offset| Extent {
        file_offset,
        len,
        block: OTHER,
        block_offset,
    };
    let extents = [new(0, 70_000, 0), new(0, 5, 70_000)];
    let mut change = writing(FILE, &extents, 70_005);
    if let Change::Commit { files, .. } = &mut change {
        files[0].mtime.seconds = 1000;
    }
    let (act, before) = (request(&mut bench, change), attr(&bench));
    in_steps(&mut bench, act, |bench| {
        let now = content(bench, FILE, NOW);
        assert!(all.ends_with(&now[1..]) && now[0].range().end + 9 == now[1].file_offset);
        assert_eq!(attr(bench).mtime, before.mtime);
    });
    assert_eq!(content(&bench, FILE, NOW), [extents[1], new(5, 69_995, 5)]);
    assert_eq!(content(&bench, FILE, 0), all);
}

fn sealing(length: u32) -> Act {
    let measured = vec![Measured {
        minion: MinionId(1),
        length,
    }];
    Act::SealMeasured {
        block: BLOCK,
        measured,
        waited: true,
    }
}

#[test]
fn lost_bytes_cut_a_large_file_unless_synced_ones_follow() {
    let all = [scattered(BLOCK, 0..4096), scattered(OTHER, 4096..7000)].concat();
    for synced in [0, 4200] {
        let mut bench = with_file(&all, 0);
        let sync = Change::Commit {
            files: Vec::new(),
            synced: vec![(OTHER, synced)],
            durable: true,
        };
        bench.change(sync, Grant::Nothing);
        assert_eq!(
            in_steps(&mut bench, sealing(500), |_| {}),
            Outcome::Sealed(Some(500))
        );
        let kept = [&all[..500], &scattered(OTHER, 4096..synced)].concat();
        assert_eq!(content(&bench, FILE, NOW), kept);
        assert_eq!(attr(&bench).size, if synced == 0 { 5000 } else { 41_991 });
    }
}

#[test]
fn a_block_with_very_many_references_is_cut_in_steps() {
    let length = u32::try_from(USES_MAX).unwrap() + 10;
    let mut bench = with_file(&scattered(BLOCK, 0..length + 10), 0);
    assert_eq!(
        in_steps(&mut bench, sealing(length), |_| {}),
        Outcome::Sealed(Some(length))
    );
    assert_eq!(attr(&bench).stored, u64::from(length));
}

#[test]
fn one_moved_range_with_many_references_is_swapped_in_steps() {
    let (mut bench, length) = (with_file(&scattered(BLOCK, 0..5000), 5000), 5000);
    bench.change(
        Change::Seal {
            block: OTHER,
            length,
        },
        Grant::Nothing,
    );
    bench.act(Act::Replicas(vec![(
        OTHER,
        MinionId(1),
        ReplicaNews::Sealed { length },
    )]));
    let moved = Move {
        from: BlockRange {
            block: BLOCK,
            start: 0,
            end: length,
        },
        at: 0,
    };
    let swap = |from| Act::Compaction {
        block: OTHER,
        session: SESSION,
        step: CompactionStep::SwapFrom(vec![moved], from),
    };
    let mut from = None;
    while let Outcome::SwappedUntil(_, next) = bench.act(swap(from)) {
        from = Some(next);
    }
    assert!(from.is_some());
    assert_eq!(content(&bench, FILE, 0), scattered(OTHER, 0..5000));
    bench.assert_consistent();
}

#[test]
fn the_end_of_a_session_leaves_the_rows_of_its_removed_files_to_later_steps() {
    let (all, files) = (scattered(BLOCK, 0..600), (21..26).map(InodeId));
    let mut bench = with_file(&all, 600);
    for inode in files.clone() {
        add(&mut bench, inode, &all, 600);
        let tag = Change::SetXattr {
            inode,
            name: "user.tag".into(),
            value: "x".into(),
            mode: XattrMode::Any,
            kill_set_group: false,
        };
        bench.change(tag, Grant::Nothing);
    }
    bench.act(Act::Snapshots(SnapshotChange::Snapshot));
    for file in files {
        bench.change(
            Change::removal(InodeId::ROOT, name(&file.to_string()), false, None),
            Grant::Nothing,
        );
    }
    bench.act(Act::EndSession { session: SESSION });
    let has_tags = |bench: &Bench| {
        bench
            .reader()
            .view_tables()
            .any(all::every_xattr().prefix())
    };
    assert_eq!(has_tags(&bench), Ok(true));
    collect(&mut bench);
    assert_eq!(has_tags(&bench), Ok(false));
    assert_eq!(content(&bench, InodeId(25), 1), all);
}

pub(super) fn delivery(base: &Attr, ids: Range<u64>) -> Act {
    let item = Item {
        path: vec![name("file")],
        what: Make::File { open: false },
        mode: 0o600,
        owner: (0, 0),
        mtime: base.mtime,
        base: Some((Stamp::of(base), true)),
        commits: Vec::new(),
    };
    let folder = Folder {
        name: name("folder"),
        owner: (0, 0),
        summary: String::new(),
        items: vec![item],
    };
    let (steps, places, synced, open) = Default::default();
    let late = Late {
        origin: SESSION,
        steps,
        places,
        synced,
        open,
        home: InodeId::ROOT,
        below: None,
        squash: false,
    };
    let delivery = Delivery {
        late,
        numbers: (1, 1),
        top: name("top"),
        folders: vec![folder],
        ids: vec![ids],
    };
    Act::Late(SESSION, LateChange::SetAside(Box::new(delivery)))
}

#[test]
fn a_large_file_that_is_set_aside_appears_whole_and_once() {
    let all = scattered(BLOCK, 0..3000);
    let mut bench = with_file(&all, 3000);
    let (base, reader) = (attr(&bench), bench.reader());
    bench.step(delivery(&base, 200..204));
    let outcome = in_steps(&mut bench, delivery(&base, 100..104), |bench| {
        assert!(reader.lookup(InodeId::ROOT, &name("top")).is_err());
        bench.change(resizing(0), Grant::Nothing);
        bench.assert_consistent();
    });
    assert_eq!(outcome, Outcome::Done);
    assert_eq!(bench.step(delivery(&base, 200..204)), Outcome::Done);
    let find = |at, text| reader.lookup(at, &name(text)).unwrap().answer.inode;
    let copy = ["top", "folder", "file"]
        .into_iter()
        .fold(InodeId::ROOT, find);
    collect(&mut bench);
    assert_eq!(content(&bench, copy, NOW), all);
    assert_eq!(reader.totals().unwrap().inodes, 5);
}

#[test]
fn a_handover_of_many_locks_stays_within_the_limit() {
    let wish = |owner| LockWish {
        owner,
        range: FileRange::of(owner, 1),
        kind: LockKind::Exclusive,
        pid: 1,
    };
    let (mut bench, locks) = (
        with_file(&[], 0),
        (0..1000).map(|owner| (FILE, wish(owner))).collect(),
    );
    bench.change(Change::Reset { locks }, Grant::Nothing);
    bench.assert_consistent();
}

const LOCKED: Range<u64> = 100..1200;

/// Sixteen locks of different owners on each file.
fn locks_on(files: Range<u64>) -> Vec<(InodeId, LockWish)> {
    let wish = |owner| LockWish {
        owner,
        range: FileRange::of(owner, 1),
        kind: LockKind::Exclusive,
        pid: 1,
    };
    files
        .flat_map(|file| (0..16).map(move |owner| (InodeId(file), wish(owner))))
        .collect()
}

fn with_locks() -> Bench {
    let (mut bench, locks) = (Bench::new(), locks_on(LOCKED));
    LOCKED.for_each(|file| add(&mut bench, InodeId(file), &[], 0));
    let act = request(&mut bench, Change::Reset { locks });
    in_steps(&mut bench, act, |_| {});
    assert_eq!(locked(&bench), Vec::from_iter(LOCKED));
    bench
}

fn locked(bench: &Bench) -> Vec<u64> {
    let reader = bench.reader();
    LOCKED
        .filter(|file| !reader.locks(InodeId(*file)).unwrap().is_empty())
        .collect()
}

#[test]
fn the_locks_of_an_ended_session_are_free_at_once_and_removed_in_steps() {
    let (mut bench, session) = (with_locks(), SessionId(99));
    bench.step(Act::EndSession { session: SESSION });
    assert!(locked(&bench).is_empty());
    let (inode, wish) = locks_on(1199..1200)[0];
    let has_rows = |bench: &Bench| {
        bench
            .reader()
            .view_tables()
            .any(all::locks_of(inode, SESSION).prefix())
    };
    assert_eq!(has_rows(&bench), Ok(true));
    let (host, purpose) = Default::default();
    bench.act(Act::OpenSession {
        session,
        host,
        purpose,
    });
    let open = Change::Open {
        inode,
        truncate: false,
        kill_privileges: false,
    };
    for change in [
        open,
        Change::Locks {
            inode,
            held: vec![wish],
        },
    ] {
        let ticket = Ticket {
            session,
            ..bench.next()
        };
        bench.ask(ticket, change, Grant::Nothing).1.unwrap();
    }
    collect(&mut bench);
    assert_eq!((has_rows(&bench), locked(&bench)), (Ok(false), vec![1199]));
}

#[test]
fn a_reset_and_a_close_release_locks_in_steps_and_spare_the_others() {
    let mut bench = with_locks();
    let part = Change::ResetPart {
        from: InodeId(200),
        until: Some(InodeId(900)),
        locks: locks_on(200..300),
    };
    let (act, spared) = (
        request(&mut bench, part),
        Vec::from_iter((100..300).chain(900..1200)),
    );
    in_steps(&mut bench, act, |bench| {
        let now = locked(bench);
        assert!(spared.iter().all(|file| now.contains(file)));
    });
    assert_eq!(locked(&bench), spared);
    let inodes = (101..1200).map(InodeId).collect();
    let act = request(&mut bench, Change::Close { inodes });
    in_steps(&mut bench, act, |_| {});
    assert_eq!(locked(&bench), [100]);
}

#[test]
fn only_the_last_part_of_a_reset_ends_the_leased_ids() {
    let mut bench = Bench::new();
    bench.change(Change::LeaseIds, Grant::Ids(50..60));
    for (until, ids) in [(Some(FILE), Some(50..60)), (None, None)] {
        let (from, locks) = (InodeId(0), Vec::new());
        bench.change(Change::ResetPart { from, until, locks }, Grant::Nothing);
        assert_eq!(bench.reader().session(SESSION).unwrap().unwrap().ids, ids);
    }
}
