//! The fixture of tests and fuzz targets: a formatted machine with one session.

use crate::{
    apply::{Machine, Settings, Storage},
    command::{Act, Command, Grant, Level, Outcome, Position},
    fsck::{Faults, audit},
    oracle::check,
    reader::{Reader, Wants},
};
use bytes::Bytes;
use dfs_proto::{
    block::Copies,
    change::{Caller, Change, Changed, CommitBytes, FileCommit, Make, Ticket},
    error::FsError,
    id::{BlockId, FilesystemId, InodeId, MinionId, SessionId},
    name::Name,
    time::Timestamp,
};
use std::sync::Arc;

pub(crate) const SESSION: SessionId = SessionId(7);

/// A machine that numbers its log entries and requests.
pub(crate) struct Bench {
    pub(crate) machine: Machine,
    /// The index of the last entry, which is also its time in seconds.
    pub(crate) index: u64,
    /// The number of the last request.
    pub(crate) sequence: u64,
}

pub(crate) fn name(text: &str) -> Name {
    Name::new(text.as_bytes()).expect("a name")
}

pub(crate) fn at(index: u64) -> Position {
    let mark = Bytes::new();
    Position { index, mark }
}

pub(crate) fn make(parent: InodeId, text: &str, what: Make) -> Change {
    let (uid, gid, umask) = (0, 0, 0);
    Change::Make {
        parent,
        name: name(text),
        what,
        mode: 0o755,
        caller: Caller { uid, gid, umask },
    }
}

pub(crate) fn allocate(inode: InodeId) -> Change {
    Change::Allocate {
        inode,
        policy: None,
        avoid: Vec::new(),
        near: None,
    }
}

/// Places a block on the minions numbered from 1 to `wanted`.
pub(crate) fn placement(block: BlockId, wanted: u32) -> Grant {
    Grant::Block {
        block,
        replicas: (1..=wanted).map(MinionId).collect(),
        copies: Copies { wanted, least: 1 },
        wants: Wants::of(None),
    }
}

/// Commits to a file with this count of truncations, after its blocks were `synced` up to a length.
pub(crate) fn commit(
    (inode, truncations): (InodeId, u32),
    bytes: CommitBytes,
    synced: Vec<(BlockId, u32)>,
) -> Change {
    let file = FileCommit {
        inode,
        truncations,
        mtime: Timestamp::EPOCH,
        kill_privileges: false,
        bytes,
    };
    Change::Commit {
        files: vec![file],
        synced,
        durable: false,
    }
}

impl Bench {
    pub(crate) fn new() -> Bench {
        Bench::on(&Storage::Memory(Arc::default()))
    }

    pub(crate) fn on(storage: &Storage) -> Bench {
        let mut bench = Bench {
            machine: Machine::open(storage, Settings::default()).expect("opens"),
            index: 0,
            sequence: 0,
        };
        let format = Act::Format {
            filesystem: FilesystemId(1),
            uid: 0,
            gid: 0,
            mode: 0o755,
        };
        let open = Act::OpenSession {
            session: SESSION,
            host: "h".to_owned(),
            purpose: "test".to_owned(),
        };
        for act in [format, Act::Level(Level::LATEST), open] {
            assert_eq!(bench.act(act), Outcome::Done);
        }
        bench
    }

    pub(crate) fn reader(&self) -> Reader {
        self.machine.reader()
    }

    /// Applies all steps of an act, as a leader does.
    pub(crate) fn act(&mut self, mut act: Act) -> Outcome {
        loop {
            match self.step(act) {
                Outcome::Unfinished(next) => act = *next,
                outcome => return outcome,
            }
        }
    }

    pub(crate) fn step(&mut self, act: Act) -> Outcome {
        self.index += 1;
        let now = Timestamp::from_nanos(i128::from(self.index) * 1_000_000_000);
        let applied = self.machine.apply(at(self.index), &[Command { now, act }]);
        applied.expect("no damage").remove(0)
    }

    /// The ticket of the next request.
    pub(crate) fn next(&mut self) -> Ticket {
        self.sequence += 1;
        Ticket {
            session: SESSION,
            sequence: self.sequence,
            all_below: self.sequence,
        }
    }

    /// Returns the reply to a request, and the index at which it took effect.
    pub(crate) fn ask(
        &mut self,
        ticket: Ticket,
        change: Change,
        grant: Grant,
    ) -> (u64, Result<Changed, FsError>) {
        match self.act(Act::Change {
            ticket,
            change,
            grant,
        }) {
            Outcome::Changed { index, answer } => (index, answer),
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn try_change(&mut self, change: Change, grant: Grant) -> Result<Changed, FsError> {
        let ticket = self.next();
        self.ask(ticket, change, grant).1
    }

    #[cfg(test)]
    pub(crate) fn change(&mut self, change: Change, grant: Grant) -> Changed {
        self.try_change(change, grant).expect("it is allowed")
    }

    #[cfg(test)]
    pub(crate) fn make(&mut self, parent: InodeId, text: &str, what: Make, inode: InodeId) {
        self.change(make(parent, text, what), Grant::Inode(inode));
    }

    /// Asserts that neither the oracle nor the online check finds a fault.
    pub(crate) fn assert_consistent(&self) {
        let reader = self.reader();
        assert_eq!(check(&reader.view_tables()), Ok(Vec::new()));
        let audited = audit(&reader.view_tables(), &mut |_| true);
        assert_eq!(audited, Ok(Faults::default()));
    }
}
