//! The audit's cancellable scan over the rows, one kind at a time, and its bounded list of faults.
//!
//! A second table can follow the scan of all inodes, so that an inode without rows there costs no lookup.
//! Only a range scan reads ahead on the disk, so that one also fetches the pages for the lookups.

use super::{balance::Suspects, fix::Fix};
use crate::tables::{
    damage::Damage,
    key::{Key, KeyBytes, KeyRange},
    row::Row,
    txn::{Direction, Rows},
};
use dfs_proto::id::{BlockId, InodeId};
use std::{
    collections::{BTreeSet, VecDeque},
    ops::{Bound, ControlFlow},
};

/// Rows between two checks for cancellation.
const PULSE: u64 = 1024;

/// The reason that an audit ended early.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Ended {
    /// Rows cannot be read.
    #[error(transparent)]
    Damage(#[from] Damage),
    /// The audit was cancelled.
    #[error("the check ended early: its client stopped polling, or the master is stopping")]
    Stopped,
}

/// The state that all rules share: the rows and the faults found.
pub(super) struct Pass<'a, R> {
    pub(super) read: &'a R,
    pub(super) faults: Faults,
    /// Directories under a wrong quota or policy, each with its fault index.
    pub(super) unruled: Vec<(usize, InodeId)>,
    /// Whether a recount of directories would follow a dangling reference.
    pub(super) dangling: bool,
    /// The files whose extents and reverse rows may differ.
    pub(super) unmatched: Suspects,
    /// Blocks that want fewer copies than one of their files; enough of them to fill the report.
    pub(super) wanting: BTreeSet<BlockId>,
    /// The extents that no inode has accounted for yet.
    pub(super) unclaimed: u64,
    rows: u64,
    proceed: &'a mut dyn FnMut(u64) -> bool,
    stopped: bool,
}

impl<'a, R: Rows> Pass<'a, R> {
    /// Starts a pass.
    pub(super) fn new(read: &'a R, proceed: &'a mut dyn FnMut(u64) -> bool) -> Pass<'a, R> {
        Pass {
            read,
            faults: Faults::default(),
            unruled: Vec::new(),
            dangling: false,
            unmatched: Suspects::default(),
            wanting: BTreeSet::new(),
            unclaimed: 0,
            rows: 0,
            proceed,
            stopped: false,
        }
    }

    /// Calls `with` for each row whose key has the prefix `beginning`.
    pub(super) fn each<W: Row>(
        &mut self,
        beginning: KeyBytes,
        with: impl FnMut(&mut Self, Key<'_>, W) -> Result<(), Damage>,
    ) -> Result<(), Ended> {
        self.within(beginning.prefix(), with)?;
        if self.stopped {
            Err(Ended::Stopped)
        } else {
            Ok(())
        }
    }

    /// Calls `with` for each row of a range. A cancellation ends it early, and the enclosing or next scan reports that.
    pub(super) fn within<W: Row>(
        &mut self,
        range: KeyRange,
        mut with: impl FnMut(&mut Self, Key<'_>, W) -> Result<(), Damage>,
    ) -> Result<(), Damage> {
        let mut failed = None;
        let read = self.read;
        read.each(range, Direction::Up, |key, row: W| {
            if let Err(damage) = with(self, key, row) {
                failed = Some(damage);
            }
            match failed.is_none() && self.pulse() {
                true => ControlFlow::Continue(()),
                false => ControlFlow::Break(()),
            }
        })?;
        failed.map_or(Ok(()), Err)
    }

    /// Calls `with` on the first key of each owner of rows under the prefix `beginning`. `with`
    /// returns the owner's prefix, and the scan skips past it.
    pub(super) fn owners(
        &mut self,
        beginning: KeyBytes,
        mut with: impl FnMut(&mut Self, Key<'_>) -> Result<KeyBytes, Damage>,
    ) -> Result<(), Ended> {
        let mut range = beginning.prefix();
        loop {
            let mut next = None;
            let read = self.read;
            read.visit(&range, Direction::Up, &mut |key, _| {
                next = Some(with(self, Key::parse(key)?)?);
                Ok(ControlFlow::Break(()))
            })?;
            let Some(owner) = next else {
                return Ok(());
            };
            range = KeyRange {
                from: match owner.prefix().to {
                    Bound::Excluded(end) => Bound::Included(end),
                    other => other,
                },
                ..range
            };
            if !self.pulse() {
                return Err(Ended::Stopped);
            }
        }
    }

    /// Records that a directory is under a wrong quota or policy, unless `holds`.
    pub(super) fn ruled(&mut self, holds: bool, directory: InodeId, what: impl FnOnce() -> String) {
        if !holds && let Some(number) = self.faults.add(what(), None) {
            self.unruled.push((number, directory));
        }
    }

    /// Finishes the pass and returns the faults.
    pub(super) fn end(mut self) -> Faults {
        (self.proceed)(self.rows);
        // This fix starts a background recount, which must not meet dangling references.
        for (number, directory) in self.unruled.into_iter().filter(|_| !self.dangling) {
            self.faults.decide(number, Fix::Rules(directory));
        }
        self.faults
    }

    /// Counts a row and returns whether to continue.
    pub(super) fn pulse(&mut self) -> bool {
        self.rows += 1;
        if self.rows.is_multiple_of(PULSE) && !(self.proceed)(self.rows) {
            self.stopped = true;
        }
        !self.stopped
    }
}

/// Maximum faults in one report.
pub(super) const FAULTS_MAX: usize = 1000;

/// One inconsistency in the tables.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Fault {
    /// A one-sentence description.
    pub what: String,
    /// The correction, if one is known.
    pub fix: Option<Fix>,
}

/// The result of an audit.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Faults {
    /// The faults, in order of discovery.
    pub listed: Vec<Fault>,
    /// Whether further faults were omitted.
    pub more: bool,
}

impl Faults {
    /// Records a fault without a fix, unless `holds`.
    pub(super) fn unless(&mut self, holds: bool, what: impl FnOnce() -> String) {
        if !holds {
            self.add(what(), None);
        }
    }

    /// Records a fault and returns its index, or `None` if the list is full.
    pub(super) fn add(&mut self, what: String, fix: Option<Fix>) -> Option<usize> {
        if self.listed.len() == FAULTS_MAX {
            self.more = true;
            return None;
        }
        self.listed.push(Fault { what, fix });
        Some(self.listed.len() - 1)
    }

    /// Attaches a fix to a fault recorded earlier.
    pub(super) fn decide(&mut self, number: usize, fix: Fix) {
        self.listed[number].fix = Some(fix);
    }
}

/// The rows of one scan: at most 32 MiB of inline bytes.
const ROWS_AHEAD: usize = 8192;

/// A position in a table whose keys begin with an inode.
pub(super) struct Owners {
    prefix: fn(InodeId) -> KeyBytes,
    /// The next inodes with rows.
    ahead: VecDeque<InodeId>,
    /// The rows after theirs, if there may be any.
    rest: Option<KeyRange>,
    has_skipped: bool,
}

impl Owners {
    /// Starts at the beginning of `table`, in which `prefix` selects an inode's rows.
    pub(super) fn of(table: KeyBytes, prefix: fn(InodeId) -> KeyBytes) -> Owners {
        Owners {
            prefix,
            ahead: VecDeque::new(),
            rest: Some(table.prefix()),
            has_skipped: false,
        }
    }

    /// Whether the inode has rows. The inodes must ascend from call to call.
    pub(super) fn includes(&mut self, read: &impl Rows, inode: InodeId) -> Result<bool, Damage> {
        while let Some(next) = self.peek(read)?.filter(|next| *next <= inode) {
            self.ahead.pop_front();
            if next == inode {
                return Ok(true);
            }
            self.has_skipped = true;
        }
        Ok(false)
    }

    /// Whether the table has rows of an inode that no call has named.
    pub(super) fn has_strays(mut self, read: &impl Rows) -> Result<bool, Damage> {
        Ok(self.has_skipped || self.peek(read)?.is_some())
    }

    fn peek(&mut self, read: &impl Rows) -> Result<Option<InodeId>, Damage> {
        if self.ahead.is_empty()
            && let Some(rest) = self.rest.take()
        {
            let mut found = Vec::new();
            read.visit(&rest, Direction::Up, &mut |key, _| {
                found.extend(Key::parse(key)?.versioned_inode());
                Ok(match found.len() < ROWS_AHEAD {
                    true => ControlFlow::Continue(()),
                    false => ControlFlow::Break(()),
                })
            })?;
            found.dedup();
            if let Some(Bound::Excluded(end)) =
                found.last().map(|last| (self.prefix)(*last).prefix().to)
            {
                let from = Bound::Included(end);
                self.rest = Some(KeyRange { from, ..rest });
            }
            self.ahead = found.into();
        }
        Ok(self.ahead.front().copied())
    }
}
