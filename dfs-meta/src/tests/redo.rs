//! Tests the rules of redo blocks that the applier enforces.

use crate::{
    bench::{Bench, SESSION, allocate, placement},
    command::{Act, Grant, LateChange, Outcome},
    reader::BlockState,
};
use dfs_proto::{
    change::{Change, Make},
    extent::Extent,
    id::{BlockId, InodeId},
    session::{
        OutboxChange,
        redo::{Record, Redo},
    },
    time::Timestamp,
};

const BLOCK: BlockId = BlockId(9);
const FILE: InodeId = InodeId(2);
/// A file that is open, and not in the span.
const OTHER: InodeId = InodeId(3);

/// A session whose span has begun at offset 1.
fn begun() -> Bench {
    let mut bench = Bench::new();
    bench.make(InodeId::ROOT, "file", Make::File { open: true }, FILE);
    bench.make(InodeId::ROOT, "other", Make::File { open: true }, OTHER);
    bench.change(Change::Outbox(OutboxChange::OpenWithLocks), Grant::Nothing);
    bench.change(allocate(FILE), placement(BLOCK, 3));
    let begin = Redo::Begin {
        block: BLOCK,
        length: 1,
        files: vec![FILE],
    };
    bench.change(Change::Redo(begin), Grant::Nothing);
    bench
}

/// The commit with this number, from 0 on. Each appends 10 bytes.
fn record(number: u32) -> Record {
    let extent = Extent {
        file_offset: u64::from(10 * number),
        len: 10,
        block: BLOCK,
        block_offset: 1 + 10 * number,
    };
    Record {
        inode: FILE,
        mtime: Timestamp::EPOCH,
        extents: vec![extent],
    }
}

fn accepts(bench: &mut Bench, change: Change) -> bool {
    bench.try_change(change, Grant::Nothing).is_ok()
}

fn replay(bench: &mut Bench, records: Vec<Record>) {
    let replay = Act::Late(SESSION, LateChange::Replay(BLOCK, records));
    assert_eq!(bench.act(replay), Outcome::Done);
    bench.assert_consistent();
}

/// The file's size and data version, and the block's state.
fn state(bench: &Bench) -> (u64, u64, BlockState) {
    let attr = bench.reader().getattr(FILE).unwrap().answer;
    let block = bench.reader().block(BLOCK).unwrap().unwrap();
    (attr.size, attr.data_version, block.state)
}

#[test]
fn each_commit_applies_once_and_in_order() {
    let mut bench = begun();
    let log = |number| Change::Redo(Redo::Log(record(number)));
    assert_eq!(
        [1, 0, 0, 1].map(|number| accepts(&mut bench, log(number))),
        [false, true, true, true]
    );
    replay(&mut bench, (0..4).map(record).collect());
    // The session has missed the replay.
    assert!(accepts(
        &mut bench,
        Change::Redo(Redo::End((1..4).map(record).collect()))
    ));
    assert!(!accepts(&mut bench, log(4)));
    assert_eq!(state(&bench), (40, 4, BlockState::Sealed(41)));
}

#[test]
fn a_replay_stops_at_a_file_that_the_span_lacks() {
    let mut bench = begun();
    let foreign = Record {
        inode: OTHER,
        ..record(1)
    };
    replay(&mut bench, vec![record(0), foreign, record(2)]);
    assert_eq!(state(&bench), (10, 1, BlockState::Sealed(11)));
    assert_eq!(bench.reader().getattr(OTHER).unwrap().answer.size, 0);
}

#[test]
fn nothing_passes_a_session_or_seals_its_block_during_a_span() {
    let acts = [
        Act::Late(SESSION, LateChange::Lapse),
        Act::Late(SESSION, LateChange::TakeLocks(FILE)),
        Act::EndSession { session: SESSION },
        Act::SealMeasured {
            block: BLOCK,
            measured: Vec::new(),
            waited: true,
        },
    ];
    let changes = [
        Change::EndSession,
        Change::Reset { locks: Vec::new() },
        Change::Outbox(OutboxChange::Resume),
        Change::Seal {
            block: BLOCK,
            length: 1,
        },
    ];
    let end = || Change::Redo(Redo::End(Vec::new()));
    for (act, change) in acts.into_iter().zip(changes) {
        let mut bench = begun();
        assert!(
            matches!(bench.act(act.clone()), Outcome::Refused(_)),
            "{act:?}"
        );
        assert!(accepts(&mut bench, end()));
        assert!(
            !matches!(bench.act(act.clone()), Outcome::Refused(_)),
            "{act:?}"
        );
        let mut bench = begun();
        let answers = [change.clone(), end(), change.clone()].map(|one| accepts(&mut bench, one));
        assert_eq!(answers, [false, true, true], "{change:?}");
    }
}

#[test]
fn a_replay_after_a_recovery_leaves_the_block_to_its_measure() {
    let mut bench = begun();
    let log_end = bench.index;
    bench.act(Act::Recover {
        log_end,
        epochs: 5,
        minions: 0,
    });
    assert!(accepts(&mut bench, Change::Redo(Redo::Log(record(0)))));
    replay(&mut bench, vec![record(1)]);
    assert_eq!(state(&bench), (20, 2, BlockState::Open));
    assert!(accepts(&mut bench, Change::EndSession));
}
