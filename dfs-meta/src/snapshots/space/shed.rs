//! Scans and deletes the old rows that may leave the masters before their snapshots expire.
//!
//! A file's states leave oldest first (H6), and with or before their contents (H2). A present directory
//! retains its states, ACLs and former names, because all past below it is reached through them.
//! A state that loses an entry or an attribute is marked as thinned, so that readers report it (H8).

use super::survey::last_row;
use crate::{
    blocks::collect_garbage::note_unused,
    snapshots::pins,
    tables::{
        damage::Damage,
        key::{EndingId, Key, KeyBytes, KeyRange, all},
        row,
        rows::{DirentRow, EndingRow, ExtentRow, InodeRow},
        snapshot::versions,
        txn::{Read, Rows, Txn},
        version::{Version, unstamped},
    },
    volumes,
};
use bytes::Bytes;
use dfs_proto::{attr::AclKind, id::InodeId, time::Timestamp};
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeSet,
    ops::{Bound, ControlFlow, Range},
};

/// The rows of one step. Four states of a row's inode count as one.
const STEP_ROWS: usize = 1024;
/// The approximate bytes of a version's headers, and of those of the two rows that lead to it.
const OVERHEAD_BYTES: usize = 64;

/// The inode of an old row.
pub(super) struct Owner {
    pub(super) inode: InodeId,
    /// Its nearest quota.
    pub(super) quota: Option<InodeId>,
    pub(super) is_directory: bool,
    is_present: bool,
    /// The snapshots and the generation of each state, oldest first. The present one has no end.
    states: Vec<(Range<u32>, u32)>,
}

/// A version that may leave.
pub(super) struct OldRow<'a> {
    pub(super) owner: &'a Owner,
    pub(super) key: Key<'a>,
    pub(super) during: Range<u32>,
    /// The snapshot number that decides its age.
    pub(super) end: u32,
    /// Its approximate size in the tables.
    pub(super) bytes: u64,
}

fn is_pinned(pinned: &[u32], during: &Range<u32>) -> bool {
    !pins::within(pinned, during).is_empty()
}

fn overlaps(one: &Range<u32>, other: &Range<u32>) -> bool {
    one.start < other.end && other.start < one.end
}

fn present(read: &impl Rows, inode: InodeId) -> Result<Option<InodeRow>, Damage> {
    Ok(read.row::<InodeRow>(inode)?.filter(|row| row.links > 0))
}

fn version_key(of: Key<'_>, until: u32) -> Bytes {
    let of = &of.bytes();
    Bytes::copy_from_slice(&Key::Version { of, until }.bytes())
}

/// Deletes a version before its expiry. A snapshot that loses a state of a volume's inode loses the whole
/// volume, and so do all older ones (V8).
pub(super) fn delete(
    txn: &mut Txn<'_>,
    of: Key<'_>,
    until: u32,
) -> Result<Option<ExtentRow>, Damage> {
    let key = version_key(of, until);
    if let (Key::Inode(_), Some(value)) = (of, txn.value(&key)?) {
        let state: InodeRow = row::decode(&key, Version::decode(&key, value)?.row)?;
        volumes::rows::drop_before(txn, state.quota, until)?;
    }
    txn.delete_version(of, until)
}

/// The snapshots of names, a backup, clones and undos, in ascending order (H5, H7, H9). Those of readers
/// count too, unless the master's disk `is_short`.
pub(super) fn untouchable(read: &impl Rows, is_short: bool) -> Result<Vec<u32>, Damage> {
    let mut pins = pins::row(read)?;
    if is_short {
        pins.readers.clear();
    }
    let all = BTreeSet::from_iter(pins.of_names().chain(pins.in_use()));
    Ok(Vec::from_iter(all))
}

impl Owner {
    fn of(read: &impl Rows, inode: InodeId) -> Result<Owner, Damage> {
        let (key, mut states) = (Key::Inode(inode).bytes(), Vec::new());
        versions(read, &key.own_versions().prefix(), |of, until, version| {
            let row: InodeRow = row::decode(of, version.row)?;
            states.push((version.since..until, row.generation));
            Ok(ControlFlow::Continue(()))
        })?;
        let last = last_row(read, inode)?;
        let linked = last.as_ref().filter(|row| row.links > 0);
        let now = linked.zip(read.value(&key)?);
        states.extend(now.map(|(row, value)| (unstamped(value).0..u32::MAX, row.generation)));
        Ok(Owner {
            inode,
            quota: last.as_ref().and_then(|row| row.quota),
            is_directory: last.as_ref().is_some_and(InodeRow::is_directory),
            is_present: now.is_some(),
            states,
        })
    }

    /// Whether the states of the inode stay when this row leaves.
    fn outlives(&self, key: Key<'_>) -> bool {
        match key {
            Key::Xattr { name, .. } => self.is_directory && AclKind::of(name).is_none(),
            key => matches!(key, Key::Dirent { .. }),
        }
    }

    /// The [`OldRow::end`] of a version; `None` if it must stay.
    fn end_of(&self, key: Key<'_>, during: &Range<u32>, pinned: &[u32]) -> Option<u32> {
        let end = match self.states.last() {
            _ if is_pinned(pinned, during) => return None,
            _ if self.outlives(key) => return Some(during.end),
            _ if self.is_directory && self.is_present => return None,
            Some((last, _)) if self.is_directory => last.end,
            _ => during.end,
        };
        let is_shown = self.states.iter().any(|(state, own)| match key {
            Key::Extent { generation, .. } if generation != *own => false,
            _ => overlaps(state, during) && (state.end > end || is_pinned(pinned, state)),
        });
        (!is_shown).then_some(end)
    }
}

/// Visits one step's versions `after` a key, at most `limit`, and calls `each` with those that may leave beside the
/// `pinned` snapshots. Returns the key after which more may follow.
pub(super) fn scan(
    read: &impl Rows,
    (after, limit): (Option<KeyBytes>, usize),
    pinned: &[u32],
    mut each: impl FnMut(OldRow<'_>) -> Result<(), Damage>,
) -> Result<Option<KeyBytes>, Damage> {
    let range = all::versions().prefix();
    let from = after.map_or(range.from, Bound::Excluded);
    let (mut last, mut visited, mut next) = (None::<Owner>, 0, None);
    versions(read, &KeyRange { from, ..range }, |of, until, version| {
        let (key, during) = (Key::parse(of)?, version.since..until);
        let Some(inode) = key.versioned_inode() else {
            return Ok(ControlFlow::Continue(()));
        };
        if last.as_ref().is_none_or(|owner| owner.inode != inode) {
            visited += last.insert(Owner::of(read, inode)?).states.len() / 4;
        }
        let owner = last.as_ref().expect("it was just read");
        let is_path = matches!(key, Key::Dirent { .. })
            && present(read, row::decode::<DirentRow>(of, version.row)?.inode)?
                .is_some_and(|row| row.is_directory());
        if !is_path && let Some(end) = owner.end_of(key, &during, pinned) {
            let bytes = (3 * of.len() + version.row.len() + OVERHEAD_BYTES) as u64;
            each(OldRow {
                owner,
                key,
                during,
                end,
                bytes,
            })?;
        }
        visited += 1;
        if visited < STEP_ROWS.min(limit) {
            return Ok(ControlFlow::Continue(()));
        }
        next = Some(Key::Version { of, until }.bytes());
        Ok(ControlFlow::Break(()))
    })?;
    Ok(next)
}

/// The old rows that leave in one command, by the keys of their versions.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Shed {
    /// The versions to delete.
    pub deleted: BTreeSet<Bytes>,
    /// The states of directories to mark.
    thinned: BTreeSet<Bytes>,
    /// Whether the master's disk is nearly full.
    is_short: bool,
}

impl Shed {
    /// Begins a command without rows.
    pub(super) fn new(is_short: bool) -> Shed {
        Shed {
            is_short,
            ..Shed::default()
        }
    }

    /// Adds a row of a [`scan`], and the states that it affects.
    pub(super) fn add(&mut self, old: &OldRow<'_>, pinned: &[u32]) {
        self.deleted.insert(version_key(old.key, old.during.end));
        for (state, _) in &old.owner.states {
            let key = || version_key(Key::Inode(old.owner.inode), state.end);
            if old.owner.outlives(old.key) {
                self.thinned.extend(overlaps(state, &old.during).then(key));
            } else if state.end <= old.end && !is_pinned(pinned, state) {
                self.deleted.insert(key());
            }
        }
    }

    /// Does nothing if a job has pinned one of the rows since the scan.
    pub(super) fn apply(&self, txn: &mut Txn<'_>, now: Timestamp) -> Result<(), Damage> {
        let (pinned, mut found, mut blocks) =
            (untouchable(txn, self.is_short)?, Vec::new(), Vec::new());
        for key in &self.deleted {
            if let (Key::Version { of, until }, Some(value)) = (Key::parse(key)?, txn.value(key)?) {
                let since = Version::decode(key, value)?.since;
                if is_pinned(&pinned, &(since..until)) {
                    return Ok(());
                }
                found.push(EndingId { of, since, until });
            }
        }
        for key in &self.thinned {
            let value = txn.value(key)?.map(<[u8]>::to_vec);
            if let (Key::Version { of, until }, Some(value)) = (Key::parse(key)?, value) {
                let version = Version::decode(key, &value)?;
                let state: InodeRow = row::decode(of, version.row)?;
                volumes::rows::drop_before(txn, state.quota, until)?;
                let row = &row::encode(
                    &InodeRow {
                        truncations: 1,
                        ..state
                    },
                    Vec::new(),
                );
                txn.put_version(Key::parse(of)?, until, Version { row, ..version })?;
            }
        }
        for id in found {
            let key = Key::parse(id.of)?;
            blocks.extend(delete(txn, key, id.until)?.map(|extent| extent.block));
            // A comparison finds a removal by the ending of its directory.
            if let Key::Inode(inode) = key
                && present(txn, inode)?.is_none()
            {
                txn.delete::<EndingRow>(id);
            }
        }
        note_unused(txn, now, blocks)
    }
}
