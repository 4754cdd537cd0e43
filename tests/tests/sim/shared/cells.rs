//! The oracle for names and modes in the shared tree (rule A).
//!
//! Any change may be set aside, so only a *confirmed* one binds: it was synced, or another client
//! has seen it. From then on, no change that was acknowledged before its start may be visible.

use dfs_proto::id::InodeId;
use std::{cell, collections::BTreeMap, fmt, time::Duration};

/// The mode of every new inode.
pub(super) const MODE: u16 = 0o755;

/// A point in the total order of all clients' events, with its simulated time for messages.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(super) struct Moment(u64, pub(super) Duration);

impl Moment {
    pub(super) fn now() -> Moment {
        thread_local!(static LAST: cell::Cell<u64> = const { cell::Cell::new(0) });
        LAST.set(LAST.get() + 1);
        Moment(LAST.get(), turmoil::sim_elapsed().unwrap_or_default())
    }
}

/// The author and the duration of a change.
#[derive(Clone, Copy, Default)]
pub(super) struct Call {
    pub(super) client: usize,
    pub(super) begun: Moment,
    /// A call without an acknowledgement may take effect at any time, or never.
    pub(super) acknowledged: Option<Moment>,
    /// Whether a lone master has lost power since the start.
    pub(super) is_doubtful: bool,
}

impl Call {
    pub(super) fn begin(client: usize) -> Call {
        Call {
            client,
            begun: Moment::now(),
            ..Call::default()
        }
    }

    pub(super) fn precedes(&self, other: &Call) -> bool {
        self.acknowledged.is_some_and(|at| at < other.begun)
    }
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.client, self.acknowledged) {
            (0, _) => write!(f, "the initial state"),
            (client, Some(at)) => write!(f, "client-{client}, acknowledged at {:?}", at.1),
            (client, None) => write!(f, "client-{client}, begun at {:?}", self.begun.1),
        }
    }
}

/// A name in a directory, or the mode of an inode.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Cell {
    Name(InodeId, String),
    Mode(InodeId),
}

/// The content of a cell.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Value {
    Absent,
    Inode(InodeId),
    /// The inode of a create that has not returned.
    AnyInode,
    Mode(u16),
}

struct Change {
    call: Call,
    value: Value,
    confirmed: Option<Moment>,
}

/// The changes of each cell.
#[derive(Default)]
pub(super) struct Cells(BTreeMap<Cell, Vec<Change>>);

impl Cells {
    fn of(&mut self, cell: &Cell) -> &mut Vec<Change> {
        self.0.entry(cell.clone()).or_insert_with(|| {
            let value = match cell {
                Cell::Name(..) => Value::Absent,
                Cell::Mode(_) => Value::Mode(MODE),
            };
            let call = Call {
                acknowledged: Some(Moment::default()),
                ..Call::default()
            };
            vec![Change {
                call,
                value,
                confirmed: None,
            }]
        })
    }

    fn find(&mut self, cell: &Cell, call: Call) -> &mut Change {
        let mut changes = self.of(cell).iter_mut();
        changes
            .find(|change| change.call.begun == call.begun)
            .expect("has begun")
    }

    pub(super) fn all(&self) -> Vec<Cell> {
        self.0.keys().cloned().collect()
    }

    pub(super) fn begin(&mut self, cell: &Cell, call: Call, value: Value) {
        self.of(cell).push(Change {
            call,
            value,
            confirmed: None,
        });
    }

    /// Records the success of a change that concerns `inode`.
    pub(super) fn acknowledge(&mut self, cell: &Cell, call: Call, inode: InodeId) {
        let change = self.find(cell, call);
        change.call.acknowledged = Some(Moment::now());
        if change.value == Value::AnyInode {
            change.value = Value::Inode(inode);
        }
    }

    pub(super) fn refuse(&mut self, cell: &Cell, call: Call) {
        self.of(cell)
            .retain(|change| change.call.begun != call.begun);
    }

    pub(super) fn confirm(&mut self, cell: &Cell, call: Call) {
        self.find(cell, call).confirmed.get_or_insert(Moment::now());
    }

    /// Records the power loss of a lone master.
    pub(super) fn doubt(&mut self) {
        for change in self.0.values_mut().flatten() {
            change.call.is_doubtful = true;
        }
    }

    /// Whether a change may have taken the name `text` from `inode`.
    pub(super) fn may_have_displaced(&self, text: &str, inode: InodeId) -> bool {
        let mut named = self
            .0
            .iter()
            .filter(|(cell, _)| matches!(cell, Cell::Name(_, name) if name == text));
        named.any(|(_, all)| {
            let own = all.iter().find(|one| one.value == Value::Inode(inode));
            own.is_some_and(|own| {
                all.iter()
                    .any(|one| one.value != own.value && !one.call.precedes(&own.call))
            })
        })
    }

    /// The clients that have given an inode the name `text` by a link or rename.
    pub(super) fn renamers(&self, text: &str, inode: InodeId) -> Vec<usize> {
        let all = self
            .0
            .iter()
            .flat_map(|(cell, all)| all.iter().map(move |one| (cell, one)));
        let mut names = Vec::from_iter(all.filter(|(_, one)| one.value == Value::Inode(inode)));
        names.sort_by_key(|(_, one)| one.call.begun);
        let later = names
            .into_iter()
            .skip(1)
            .filter(|(cell, _)| matches!(cell, Cell::Name(_, name) if name == text));
        later.map(|(_, one)| one.call.client).collect()
    }

    /// Checks the value that `read` has returned. A client may always see its own changes.
    pub(super) fn observe(&mut self, cell: &Cell, read: Call, seen: Value) -> Result<(), String> {
        let all = &*self.of(cell);
        let newer = |old: &Change| {
            all.iter().rfind(|new| {
                let binds = new.confirmed.is_some_and(|at| at < read.begun);
                binds && !new.call.is_doubtful && old.call.precedes(&new.call)
            })
        };
        let mut sources = all.iter().filter(|one| {
            one.value == seen || matches!((one.value, seen), (Value::AnyInode, Value::Inode(_)))
        });
        let valid = sources
            .clone()
            .filter(|one| one.call.client == read.client || newer(one).is_none());
        match valid.map(|one| one.call).collect::<Vec<_>>()[..] {
            [] => {
                let why = match sources.next_back().and_then(|old| Some((old, newer(old)?))) {
                    Some((old, new)) => format!(
                        "({}) in place of the newer {:?} ({})",
                        old.call, new.value, new.call
                    ),
                    None => "which no call has put there; a late create must retain its inode id"
                        .to_owned(),
                };
                return Err(format!(
                    "rule A: client-{} sees in {cell:?} the value {seen:?} {why}",
                    read.client
                ));
            }
            [only] if only.client != read.client => self.confirm(cell, only),
            _ => {}
        }
        Ok(())
    }
}
