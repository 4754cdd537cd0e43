//! Tests of the state machine through its commands and outcomes.

use crate::{
    apply::{Damage, Machine, Settings, Storage},
    bench::{Bench, SESSION, at},
    command::{Act, Grant, Outcome, TrustChange},
    fsck::audit,
    identity,
    oracle::check,
    tables::{rows::AuditRow, txn::Rows},
};
use dfs_proto::{
    attr::{Attr, SetAttr, SetTime},
    change::{Access, Caller, Change, Changed, Make, Ticket},
    error::FsError,
    extent::FileRange,
    id::{FilesystemId, InodeId, MinionId},
    minion::Registration,
    name::Name,
    service::Actor,
    session::{LockKind, LockOwner, LockWish},
    time::Timestamp,
};
use std::sync::Arc;

fn create(name: &str) -> Change {
    Change::Make {
        parent: InodeId::ROOT,
        name: Name::new(name.as_bytes()).expect("a name"),
        what: Make::File { open: true },
        mode: 0o644,
        caller: Caller {
            uid: 1,
            gid: 2,
            umask: 0,
        },
    }
}

#[test]
fn a_retried_request_gets_the_cached_reply() {
    let mut bench = Bench::new();
    let ticket = bench.next();
    let first = bench.ask(ticket, create("a"), Grant::Inode(InodeId(10)));
    assert!(first.1.is_ok());
    // The retry carries a different inode id, which stays unused.
    assert_eq!(
        bench.ask(ticket, create("a"), Grant::Inode(InodeId(11))),
        first
    );
    let ticket = bench.next();
    let (_, refused) = bench.ask(ticket, create("a"), Grant::Inode(InodeId(12)));
    assert_eq!(refused, Err(FsError::Exists));
    let totals = bench.machine.reader().totals().expect("reads");
    assert_eq!((totals.inodes, totals.sessions), (2, 1));
    assert_eq!(check(&bench.machine.reader().view_tables()), Ok(Vec::new()));
}

#[test]
fn replies_are_cached_until_acknowledged() {
    let mut bench = Bench::new();
    let ticket = |sequence, all_below| Ticket {
        session: SESSION,
        sequence,
        all_below,
    };
    // Out of order, as several threads of a client send them.
    for sequence in [3, 1, 2] {
        let (_, done) = bench.ask(ticket(sequence, 1), Change::Sync, Grant::Nothing);
        assert_eq!(done, Ok(Changed::Done));
    }
    let (index, _) = bench.ask(ticket(1, 1), Change::Sync, Grant::Nothing);
    assert_eq!(index, 5, "the first time it was applied");
    let _ = bench.ask(ticket(4, 3), Change::Sync, Grant::Nothing);
    let (_, dropped) = bench.ask(ticket(2, 1), Change::Sync, Grant::Nothing);
    assert_eq!(dropped, Err(FsError::AnswerDropped(2)));
    let (index, _) = bench.ask(ticket(3, 1), Change::Sync, Grant::Nothing);
    assert_eq!(index, 4);
    let (_, refused) = bench.ask(ticket(3 + 1024, 3), Change::Sync, Grant::Nothing);
    assert_eq!(refused, Err(FsError::TooManyOutstanding));
    let (_, last) = bench.ask(ticket(3 + 1023, 3), Change::Sync, Grant::Nothing);
    assert_eq!(last, Ok(Changed::Done));
}

#[test]
fn requests_of_an_ended_session_are_refused() {
    let mut bench = Bench::new();
    let ticket = bench.next();
    let _ = bench.ask(ticket, create("a"), Grant::Inode(InodeId(10)));
    let ticket = bench.next();
    for _ in 0..2 {
        let (_, done) = bench.ask(ticket, Change::EndSession, Grant::Nothing);
        assert_eq!(done, Ok(Changed::Done));
    }
    let ticket = bench.next();
    let (_, refused) = bench.ask(ticket, create("b"), Grant::Inode(InodeId(11)));
    assert_eq!(refused, Err(FsError::SessionEnded(SESSION)));
    assert_eq!(bench.machine.reader().session(SESSION), Ok(None));
    assert_eq!(check(&bench.machine.reader().view_tables()), Ok(Vec::new()));
}

#[test]
fn epochs_and_minions_are_numbered() {
    let mut bench = Bench::new();
    assert_eq!(
        bench.act(Act::BeginEpoch { log_end: 0 }),
        Outcome::EpochBegun(1)
    );
    assert_eq!(
        bench.act(Act::BeginEpoch { log_end: 0 }),
        Outcome::EpochBegun(2)
    );
    let disk = |disk| dfs_proto::minion::DiskState {
        disk: dfs_proto::id::DiskId(disk),
        path: String::new(),
        bytes_total: 0,
        bytes_free: 0,
        bytes_used: 0,
        blocks: 0,
        failed: None,
    };
    let registration = |minion: Option<u32>, disk_id| Registration {
        filesystem: minion.map(|_| FilesystemId(1)),
        minion: minion.map(MinionId),
        addresses: Vec::new(),
        host: String::new(),
        rack: String::new(),
        build: String::new(),
        disks: vec![disk(disk_id)],
    };
    let registered = |minion, incarnation| Outcome::Registered {
        minion: MinionId(minion),
        incarnation,
    };
    let mut register = |minion, disk| bench.act(Act::RegisterMinion(registration(minion, disk)));
    assert_eq!(register(None, 5), registered(1, 1));
    assert_eq!(register(None, 6), registered(2, 1));
    assert_eq!(register(None, 5), registered(1, 2), "known by its disk");
    assert_eq!(
        register(Some(9), 7),
        registered(9, 1),
        "an id from a lost log tail"
    );
    assert_eq!(register(None, 8), registered(10, 1));
    let foreign = Registration {
        filesystem: Some(FilesystemId(2)),
        ..registration(Some(1), 5)
    };
    let refused = bench.act(Act::RegisterMinion(foreign));
    assert!(matches!(
        refused,
        Outcome::Refused(FsError::WrongFilesystem { .. })
    ));
    assert_eq!(bench.machine.reader().minions().map(|all| all.len()), Ok(4));
}

#[test]
fn an_entry_is_applied_once_and_replayed_after_a_loss() {
    let storage = Storage::Memory(Arc::default());
    let mut bench = Bench::on(&storage);
    bench.machine.checkpoint_now().expect("writes");
    let ticket = bench.next();
    let _ = bench.ask(ticket, create("a"), Grant::Inode(InodeId(10)));
    let index = bench.index;
    let again = bench.machine.apply(at(index), &[]);
    assert!(matches!(again, Err(Damage::Content(_))));
    drop(bench.machine);
    bench.machine = Machine::open(&storage, Settings::default()).expect("opens");
    assert_eq!(bench.machine.applied_index(), index - 1);
    bench.index = index - 1;
    let (_, made) = bench.ask(ticket, create("a"), Grant::Inode(InodeId(10)));
    assert!(made.is_ok());
}

fn lock(inode: u64, owner: u64, start: u64, len: u64) -> Change {
    Change::Lock {
        inode: InodeId(inode),
        wish: LockWish {
            owner,
            range: FileRange::of(start, len),
            kind: LockKind::Exclusive,
            pid: 1,
        },
        known: None,
    }
}

fn unlock(inode: u64, owner: u64, start: u64, len: u64) -> Change {
    Change::Unlock {
        inode: InodeId(inode),
        owner,
        range: FileRange::of(start, len),
    }
}

/// Locks the maximum number of ranges of an inode by writing the rows directly. Locking them one by
/// one would take quadratic time.
fn fill(bench: &Bench, inode: InodeId) {
    use crate::{
        locks::INODE_RANGES_MAX as RANGES,
        tables::rows::{LockRow, LockedRow},
    };
    use dfs_proto::session::locks::Span;
    let span = |n: u32| Span {
        range: FileRange::of(u64::from(n) * 4, 2),
        kind: LockKind::Exclusive,
        pid: 1,
    };
    let owner = LockOwner {
        session: SESSION,
        number: 0,
    };
    let filled = bench.machine.tables.transact(|txn| {
        let row = LockRow {
            spans: (0..RANGES).map(span).collect(),
        };
        txn.insert((inode, owner), &row);
        txn.insert((SESSION, inode), &LockedRow { ranges: RANGES });
        let mut all = txn
            .row::<LockedRow>((SESSION, InodeId(0)))?
            .unwrap_or_default();
        all.ranges += RANGES;
        txn.put((SESSION, InodeId(0)), &all);
        Ok::<(), FsError>(())
    });
    filled.expect("writes");
}

#[test]
fn locks_are_limited_and_unlocking_frees_capacity() {
    use crate::{
        command::Level,
        locks::{INODE_RANGES_MAX, SESSION_RANGES_MAX},
    };
    let mut bench = Bench::new();
    let earlier = bench.machine.tables.transact(|txn| {
        txn.delete::<Level>(());
        Ok::<(), FsError>(())
    });
    earlier.expect("writes");
    let full = u64::from(SESSION_RANGES_MAX / INODE_RANGES_MAX);
    for file in 10..=10 + full {
        let ticket = bench.next();
        let grant = Grant::Inode(InodeId(file));
        let (_, made) = bench.ask(ticket, create(&file.to_string()), grant);
        assert!(made.is_ok());
        if file < 10 + full {
            fill(&bench, InodeId(file));
        }
    }
    let mut ask = |change| {
        let ticket = bench.next();
        bench.ask(ticket, change, Grant::Nothing).1.map(drop)
    };
    let refused = |answer| matches!(answer, Err(FsError::NoLocks(_)));
    let end = u64::from(INODE_RANGES_MAX) * 4;
    // Exceed the inode's limit, then the session's, then the limit by splitting a range.
    assert!(refused(ask(lock(10, 0, end, 1))));
    assert!(refused(ask(lock(10 + full, 0, 0, 1))));
    assert_eq!(ask(lock(10, 0, 0, 3)), Ok(()));
    assert!(refused(ask(unlock(10, 0, 1, 1))));
    assert_eq!(ask(unlock(10, 0, 0, 3)), Ok(()));
    assert_eq!(ask(lock(10 + full, 0, 0, 1)), Ok(()));
    // The session's limit ends with the entry that logs the level.
    assert!(refused(ask(lock(10 + full, 0, 2, 1))));
    bench.act(Act::Level(Level::MANY_LOCKS));
    bench.change(lock(10 + full, 0, 2, 1), Grant::Nothing);
    let found = check(&bench.machine.reader().view_tables());
    assert_eq!(found, Ok(Vec::new()));
    // Ending the session releases all its locks in the same command.
    bench.act(Act::EndSession { session: SESSION });
    let reader = bench.machine.reader();
    for file in 10..=10 + full {
        assert_eq!(reader.locks(InodeId(file)), Ok(Vec::new()));
    }
    assert_eq!(check(&reader.view_tables()), Ok(Vec::new()));
}

#[test]
fn a_retried_lock_is_applied_once() {
    let mut bench = Bench::new();
    let ticket = bench.next();
    let made = bench.ask(ticket, create("a"), Grant::Inode(InodeId(10)));
    assert!(made.1.is_ok());
    let ticket = bench.next();
    let first = bench.ask(ticket, lock(10, 1, 0, 10), Grant::Nothing);
    assert!(matches!(first.1, Ok(Changed::Opened(_))), "{first:?}");
    let next = Ticket {
        all_below: ticket.sequence,
        ..bench.next()
    };
    let (_, done) = bench.ask(next, unlock(10, 1, 0, 5), Grant::Nothing);
    assert_eq!(done, Ok(Changed::Done));
    let again = bench.ask(ticket, lock(10, 1, 0, 10), Grant::Nothing);
    assert_eq!(again, first);
    let held = bench.machine.reader().locks(InodeId(10)).expect("reads");
    assert_eq!(held.len(), 1);
    assert_eq!(held[0].range, FileRange { start: 5, end: 10 });
}

#[test]
fn an_access_advances_only_the_atime() {
    let mut bench = Bench::new();
    let inode = InodeId(10);
    let ticket = bench.next();
    let (_, made) = bench.ask(ticket, create("a"), Grant::Inode(inode));
    assert!(made.is_ok());
    let known = |bench: &Bench| bench.machine.reader().getattr(inode).expect("there").answer;
    let before = known(&bench);
    let later = |nanos| Timestamp::from_nanos(before.ctime.as_nanos() + nanos);
    let access = |bench: &mut Bench, atime, ctime| {
        let of = |inode| Access {
            inode,
            atime,
            ctime,
        };
        // A missing inode does not affect the rest of the batch.
        let accesses = vec![of(InodeId(99)), of(inode)];
        let ticket = bench.next();
        let (_, answer) = bench.ask(ticket, Change::Access { accesses }, Grant::Nothing);
        assert_eq!(answer, Ok(Changed::Done));
        known(bench)
    };
    let read = access(&mut bench, later(500), before.ctime);
    let expected = Attr {
        atime: later(500),
        ..before.clone()
    };
    assert_eq!(read, expected);
    assert_eq!(access(&mut bench, later(300), before.ctime), expected);
    assert_eq!(access(&mut bench, later(900), later(-1)), expected);
    // An atime set explicitly after the read wins, even if it is older.
    let set = SetAttr {
        atime: Some(SetTime::At(later(-700))),
        ..SetAttr::default()
    };
    let ticket = bench.next();
    let (_, answer) = bench.ask(ticket, Change::SetAttr { inode, set }, Grant::Nothing);
    assert!(answer.is_ok());
    let late = access(&mut bench, later(900), before.ctime);
    assert_eq!((late.atime, late.mtime), (later(-700), before.mtime));
    // A fast client clock cannot move the atime into the future.
    let ahead = access(&mut bench, later(1 << 60), late.ctime);
    assert_eq!(
        ahead.atime,
        Timestamp::from_nanos(i128::from(bench.index) * 1_000_000_000)
    );
    assert_eq!(check(&bench.machine.reader().view_tables()), Ok(Vec::new()));
}

#[test]
fn the_audit_log_retains_its_latest_entries_and_both_checks_find_a_gap() {
    let mut bench = Bench::new();
    for _ in 0..identity::ENTRIES_MAX + 2 {
        bench.act(Act::Trust(Actor::Master, TrustChange::Close));
    }
    let reader = bench.machine.reader();
    let log = identity::audit_page(&reader.view_tables(), 0, usize::MAX).unwrap();
    assert_eq!((log.len(), log[0].number), (10_000, 3));
    assert_eq!(check(&reader.view_tables()), Ok(Vec::new()));

    let removed = bench.machine.tables().transact(|txn| {
        txn.delete::<AuditRow>(7);
        Ok::<_, FsError>(())
    });
    removed.unwrap();
    let (view, gap) = (reader.view_tables(), "the audit log lacks entry 7");
    assert_eq!(check(&view).unwrap()[0].0, gap);
    assert_eq!(audit(&view, &mut |_| true).unwrap().listed[0].what, gap);
}

#[test]
fn a_batch_applies_whole_and_only_with_leased_ids_and_inodes() {
    let mut bench = Bench::new();
    let make = |parent, text: &str| Change::Make {
        parent,
        name: Name::new(text.as_bytes()).expect("a name"),
        what: Make::Directory,
        mode: 0o755,
        caller: Caller {
            uid: 0,
            gid: 0,
            umask: 0,
        },
    };
    let top = InodeId(50);
    for (change, grant) in [
        (Change::LeaseIds, Grant::Ids(100..104)),
        (make(InodeId::ROOT, "top"), Grant::Deferring(top)),
    ] {
        let ticket = bench.next();
        bench.ask(ticket, change, grant).1.expect("is applied");
    }
    let deferred = |inode: Option<u64>, change| dfs_proto::session::batch::Deferred {
        time: Timestamp::EPOCH,
        inode: inode.map(InodeId),
        change,
    };
    let mut apply = |second| {
        let ticket = bench.next();
        let act = Act::Batch(ticket, vec![deferred(Some(100), make(top, "a")), second]);
        let outcome = bench.act(act.clone());
        assert_eq!(bench.act(act), outcome, "a retry gets the same reply");
        let entries = bench
            .machine
            .reader()
            .getattr(top)
            .expect("exists")
            .answer
            .size;
        (
            matches!(outcome, Outcome::Changed { answer: Ok(_), .. }),
            entries,
        )
    };
    for refused in [
        deferred(Some(100), make(top, "b")),
        deferred(Some(104), make(top, "b")),
        deferred(Some(101), make(top, "a")),
        deferred(Some(101), make(InodeId::ROOT, "b")),
        deferred(None, Change::EndSession),
    ] {
        assert_eq!(apply(refused.clone()), (false, 0), "{refused:?}");
    }
    assert_eq!(apply(deferred(Some(103), make(top, "b"))), (true, 2));
    assert_eq!(apply(deferred(Some(101), make(top, "c"))), (false, 2));
}
