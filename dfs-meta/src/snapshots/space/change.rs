//! Applies the logged changes about the space of old contents.

use super::{
    shed::{Shed, delete},
    survey::last_row,
};
use crate::{
    blocks::collect_garbage::note_unused,
    policy::exclude,
    snapshots::pins,
    tables::{
        damage::Damage,
        key::{Key, KeyBytes, all},
        row,
        rows::{Exclusion, InodeRow, SnapshotSpaceRow, TrashRow},
        snapshot::versions,
        txn::{Rows, Txn},
        version::unstamped,
    },
    volumes,
};
use dfs_proto::{error::FsError, id::InodeId, service::Eviction, time::Timestamp};
use serde::{Deserialize, Serialize};
use std::ops::ControlFlow;

/// One command deletes about this many versions.
const VERSIONS_MAX: usize = 2048;
/// The evictions that the tables list.
const EVICTIONS_MAX: usize = 16;
/// The most directories with `--snapshots none`. One reply lists them all.
const EXCLUDED_MAX: usize = 256;

/// A change about the space of old contents. Add new variants at the end: the log stores the index.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum SpaceChange {
    /// Sets the floor, in bytes.
    Floor(u64),
    /// Records an eviction that is about to begin.
    Record(Eviction),
    /// Deletes a bounded number of these files' versions. Repeat it while they [have some](has_versions).
    Evict(Vec<InodeId>),
    /// Sets or removes a directory's `--snapshots none`.
    Exclude(InodeId, bool),
    /// Deletes old rows that a census has chosen. Needs format level 11.
    Shed(Shed),
}

impl SpaceChange {
    /// Whether an administrator asked for the change, and must be able to rely on it.
    pub fn is_setting(&self) -> bool {
        matches!(self, SpaceChange::Floor(_) | SpaceChange::Exclude(..))
    }
}

/// Applies a change.
pub fn apply(txn: &mut Txn<'_>, now: Timestamp, change: &SpaceChange) -> Result<(), FsError> {
    let mut row = txn.row::<SnapshotSpaceRow>(())?.unwrap_or_default();
    match change {
        SpaceChange::Evict(files) => return Ok(evict(txn, now, files)?),
        SpaceChange::Shed(shed) => return Ok(shed.apply(txn, now)?),
        SpaceChange::Floor(bytes) => row.floor = *bytes,
        SpaceChange::Record(eviction) => {
            row.evicted_files = row.evicted_files.saturating_add(eviction.files);
            row.evicted_bytes = row.evicted_bytes.saturating_add(eviction.bytes);
            row.evictions.push(eviction.clone());
            let surplus = row.evictions.len().saturating_sub(EVICTIONS_MAX);
            row.evictions.drain(..surplus);
        }
        SpaceChange::Exclude(directory, is_excluded) => {
            exclude::set(txn, *directory, *is_excluded)?;
            let mut listed = std::mem::take(&mut row.excluded);
            listed.retain(|other| other != directory);
            for one in listed.into_iter().chain([*directory]) {
                let inode = txn.row::<InodeRow>(one)?;
                let is_own = inode.is_some_and(|inode| inode.exclusion == Exclusion::Own);
                row.excluded.extend(is_own.then_some(one));
            }
            if row.excluded.len() > EXCLUDED_MAX {
                return Err(FsError::Invalid(format!(
                    "at most {EXCLUDED_MAX} directories can have `--snapshots none`; set it on a \
                     common parent"
                )));
            }
        }
    }
    txn.put((), &row);
    Ok(())
}

/// Whether an eviction of a file has versions left to delete.
pub fn has_versions(read: &impl Rows, file: InodeId) -> Result<bool, Damage> {
    Ok(!evictable(read, file, 1)?.is_empty())
}

fn evict(txn: &mut Txn<'_>, now: Timestamp, files: &[InodeId]) -> Result<(), Damage> {
    let (mut left, mut blocks) = (VERSIONS_MAX, Vec::new());
    for file in files {
        let found = evictable(txn, *file, left)?;
        left = left.saturating_sub(found.len());
        for (of, until) in found {
            let extent = delete(txn, Key::parse(&of)?, until)?;
            blocks.extend(extent.map(|extent| extent.block));
        }
        if left == 0 {
            break;
        }
    }
    note_unused(txn, now, blocks)
}

/// All versions of a file's inode, and of its other rows up to `limit`. The inode thus leaves each
/// snapshot with or before its content (H2). The states of named snapshots and of a backup stay (H7),
/// as do those of the instants that the file's volume retains (V8).
fn evictable(
    read: &impl Rows,
    file: InodeId,
    limit: usize,
) -> Result<Vec<(KeyBytes, u32)>, Damage> {
    let inode = Key::Inode(file).bytes();
    let stamp = read.value(&inode)?.map_or(0, |value| unstamped(value).0);
    let present = read.row::<InodeRow>(file)?.filter(|row| row.links > 0);
    // Snapshots from the stamp on have the present inode, so they need all its rows.
    let is_needed = |key: Key<'_>, until| match (key, &present) {
        (_, None) | (Key::Inode(_), _) => false,
        (Key::Extent { generation, .. }, Some(row)) if generation != row.generation => false,
        _ => until > stamp,
    };
    let named = match read.has::<TrashRow>(())? {
        true => pins::row(read)?.spared(true),
        false => pins::row(read)?.of_names().collect(),
    };
    let (mut found, mut spared) = (Vec::new(), Vec::new());
    let volumes = volumes::rows::above(read, last_row(read, file)?.and_then(|row| row.quota))?;
    let retained_from = volumes.first().map(|(_, row)| row.dropped_before);
    for (prefix, limit) in [
        (inode, usize::MAX),
        (all::generations(file), limit),
        (all::inline(file), limit),
        (all::xattrs(file), limit),
    ] {
        versions(read, &prefix.versions().prefix(), |of, until, version| {
            if found.len() >= limit {
                return Ok(ControlFlow::Break(()));
            }
            let key = Key::parse(of)?;
            let during = version.since..until;
            let is_retained = retained_from.is_some_and(|first| until > first);
            if matches!(key, Key::Inode(_))
                && (is_retained || !pins::within(&named, &during).is_empty())
            {
                spared.push((
                    during.clone(),
                    row::decode::<InodeRow>(of, version.row)?.generation,
                ));
            }
            let is_spared = spared.iter().any(|(state, own)| match key {
                Key::Extent { generation, .. } if generation != *own => false,
                _ => state.start < until && during.start < state.end,
            });
            found.extend((!is_spared && !is_needed(key, until)).then(|| (key.bytes(), until)));
            Ok(ControlFlow::Continue(()))
        })?;
    }
    Ok(found)
}
