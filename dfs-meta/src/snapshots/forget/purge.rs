//! Selects the versions of one inode: first its states, then the contents that no state shows.
//!
//! A purge ends only after a scan that finds nothing. It thus also gets the versions that a close or
//! a compaction has saved between a scan and its deletion.

use crate::tables::{
    damage::Damage,
    key::{Key, KeyBytes, all},
    row,
    rows::{ExtentRow, InodeRow, TrimRow},
    snapshot::versions,
    txn::Rows,
    version::unstamped,
};
use bytes::Bytes;
use dfs_proto::{attr::AclKind, id::InodeId};
use std::{
    collections::BTreeSet,
    ops::{Bound, ControlFlow, Range},
};

/// The versions that one step reads, and so about the most that one command deletes.
const VERSIONS_MAX: usize = 1024;

/// The findings of one step. Each key may go without the others.
#[derive(Default)]
pub(super) struct Round {
    pub(super) keys: BTreeSet<Bytes>,
    /// The bytes of the extents among them.
    pub(super) bytes: u64,
    pub(super) awaits_trim: bool,
    visited: usize,
}

impl Round {
    pub(super) fn is_full(&self) -> bool {
        self.visited >= VERSIONS_MAX
    }

    fn add(&mut self, of: &[u8], until: u32, bytes: u32) {
        if self.keys.insert(version_key(of, until)) {
            self.bytes += u64::from(bytes);
        }
    }
}

pub(super) fn version_key(of: &[u8], until: u32) -> Bytes {
    Bytes::copy_from_slice(&Key::Version { of, until }.bytes())
}

/// The versions that go, among those that ended in a purge's window.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Scope {
    /// All states, except those that differ from the present only by further links.
    States,
    /// The states with one link. The others are also the past of another path.
    SingleLink,
    /// Only extended attributes other than ACLs, because permission checks read the states.
    Xattrs,
}

/// The snapshots that have a state, and the generation of its extents.
type State = (Range<u32>, u32);

/// The deletion of one inode's versions.
pub(super) struct Purge {
    pub(super) inode: InodeId,
    /// Whether the inode counts as a file.
    pub(super) is_counted: bool,
    scope: Scope,
    window: Range<u32>,
    /// The position of the scan: the index of a table, and the last key in it.
    cursor: (usize, Option<Box<KeyBytes>>),
    /// Whether this scan has found a version.
    has_found: bool,
}

impl Purge {
    pub(super) fn new(inode: InodeId, scope: Scope, window: Range<u32>, is_counted: bool) -> Purge {
        Purge {
            inode,
            is_counted,
            scope,
            window,
            cursor: (0, None),
            has_found: false,
        }
    }

    fn has_ended_within(&self, until: u32) -> bool {
        self.window.start < until && until <= self.window.end
    }

    /// Adds the next versions to `round`. Returns whether none is left.
    pub(super) fn advance(&mut self, read: &impl Rows, round: &mut Round) -> Result<bool, Damage> {
        if read.has::<TrimRow>(self.inode)? {
            round.awaits_trim = true;
            return Ok(false);
        }
        if let Some(states) = self.lasting_states(read, round)? {
            if !self.scan(read, &states, round)? {
                return Ok(false);
            }
            if !self.has_found {
                return Ok(true);
            }
        }
        (self.cursor, self.has_found) = ((0, None), false);
        Ok(false)
    }

    /// Returns the inode's states, unless some must go first.
    fn lasting_states(
        &self,
        read: &impl Rows,
        round: &mut Round,
    ) -> Result<Option<Vec<State>>, Damage> {
        let (key, mut states, mut are_lasting) = (Key::Inode(self.inode).bytes(), Vec::new(), true);
        let present = read
            .row::<InodeRow>(self.inode)?
            .filter(|row| row.links > 0);
        let has_old_xattrs = read.any(all::xattrs(self.inode).versions().prefix())?;
        // Such a state has nothing that the present lacks, and another path's undo may need it.
        let was_only_linked = |old: &InodeRow| {
            let (links, ctime) = (old.links, old.ctime);
            let is_alike = |now: &InodeRow| {
                old.looks_like(&InodeRow {
                    links,
                    ctime,
                    ..now.clone()
                })
            };
            links > 1 && !has_old_xattrs && present.as_ref().is_some_and(is_alike)
        };
        versions(read, &key.own_versions().prefix(), |of, until, version| {
            let row: InodeRow = row::decode(of, version.row)?;
            let is_in_scope = match self.scope {
                Scope::States => !was_only_linked(&row),
                Scope::SingleLink => row.links == 1,
                Scope::Xattrs => false,
            };
            if is_in_scope && self.has_ended_within(until) {
                round.add(of, until, 0);
                round.visited += 1;
                are_lasting = false;
            }
            states.push((version.since..until, row.generation));
            Ok(ControlFlow::Continue(()))
        })?;
        if let Some(value) = read.value(&key)? {
            let row: InodeRow = row::decode(&key, value)?;
            states
                .extend((row.links > 0).then_some((unstamped(value).0..u32::MAX, row.generation)));
        }
        Ok(are_lasting.then_some(states))
    }

    /// Continues the scan of the contents. Returns whether it has reached their end.
    fn scan(
        &mut self,
        read: &impl Rows,
        states: &[State],
        round: &mut Round,
    ) -> Result<bool, Damage> {
        let tables = [all::inline, all::xattrs, all::generations];
        while let Some(table) = tables.get(self.cursor.0) {
            let mut range = table(self.inode).versions().prefix();
            if let Some(after) = self.cursor.1.take() {
                range.from = Bound::Excluded(*after);
            }
            versions(read, &range, |of, until, version| {
                let key = Key::parse(of)?;
                if !self.is_needed(key, version.since..until, states) {
                    let bytes = match key {
                        Key::Extent { .. } => row::decode::<ExtentRow>(of, version.row)?.len,
                        _ => 0,
                    };
                    round.add(of, until, bytes);
                    self.has_found = true;
                }
                round.visited += 1;
                if !round.is_full() {
                    return Ok(ControlFlow::Continue(()));
                }
                self.cursor.1 = Some(Box::new(Key::Version { of, until }.bytes()));
                Ok(ControlFlow::Break(()))
            })?;
            if self.cursor.1.is_some() {
                return Ok(false);
            }
            self.cursor.0 += 1;
        }
        Ok(true)
    }

    /// Whether a version of the content stays (H2).
    fn is_needed(&self, key: Key<'_>, snapshots: Range<u32>, states: &[State]) -> bool {
        let mut showing = states
            .iter()
            .filter(|(state, _)| state.start < snapshots.end && snapshots.start < state.end);
        match key {
            Key::Xattr { name, .. }
                if self.scope == Scope::Xattrs
                    && AclKind::of(name).is_none()
                    && self.has_ended_within(snapshots.end) =>
            {
                false
            }
            Key::Extent { generation, .. } => showing.any(|state| state.1 == generation),
            _ => showing.next().is_some(),
        }
    }
}
