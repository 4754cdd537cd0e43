//! Retains the source blocks of compactions and gathers for the newest backup of the masters (D8).
//!
//! A backup refers to bytes by block and offset, so it loses an unchanged file whose old place is freed.
//! A retained block loses its marks for garbage collection, and gets them back at its release.
//!
//! The release follows when `dfs backup` confirms that a later backup's file is synced. An unconfirmed backup
//! releases nothing, and retains blocks like a complete one.

use super::{collect_garbage, fragmentation::policy, space};
use crate::tables::{
    damage::Damage,
    key::{Key, KeyRange, all},
    rows::{BackupRow, BlockRow, HolesRow, RetainedRow},
    txn::{Rows, Txn},
};
use dfs_proto::{id::BlockId, service::BackupSpace, time::Timestamp};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The most blocks of one review, and about the most references that it reads.
const BLOCKS_MAX: usize = 512;
const USES_MAX: usize = 32_768;

/// A change of the retained blocks. Add new variants at the end: the log stores the index.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum BackupChange {
    /// The backup with this number refers only to blocks before this one. Its first entry precedes its image.
    Begin(u64, BlockId),
    /// The backup with this number is complete, so the earlier ones need no blocks.
    Stored(u64),
    /// No backup that has begun retains blocks any more.
    GiveUp,
    /// Returns these blocks to garbage collection, unless a backup needs them.
    Release(Vec<BlockId>),
}

/// Whether a backup that `began` then may retain blocks. A small step back of the clock does not end that.
fn is_recent(began: Timestamp, now: Timestamp) -> bool {
    const TERM: Duration = BackupSpace::TERM;
    now < began.after(TERM) && began < now.after(TERM)
}

impl BackupRow {
    fn needs(&self, row: RetainedRow, now: Timestamp) -> bool {
        row.backup >= self.floor && is_recent(row.began, now)
    }

    /// The newest recent backup with its retained `bytes`, for display. A complete one takes precedence.
    pub fn space(&self, bytes: u64, now: Timestamp) -> Option<BackupSpace> {
        let stored = self.stored.filter(|at| is_recent(*at, now));
        is_recent(self.began, now).then(|| BackupSpace {
            at: stored.unwrap_or(self.began),
            is_complete: stored.is_some(),
            bytes,
            given_up: self.given_up,
        })
    }
}

/// Applies a change.
pub fn apply(txn: &mut Txn<'_>, now: Timestamp, change: &BackupChange) -> Result<(), Damage> {
    let mut row = txn.row::<BackupRow>(())?.unwrap_or(BackupRow {
        number: 0,
        began: now,
        before: BlockId(0),
        floor: 0,
        stored: None,
        given_up: None,
    });
    match *change {
        BackupChange::Begin(number, before) if number > row.number => {
            (row.number, row.began, row.before) = (number, now, before);
        }
        BackupChange::Begin(number, before) if number == row.number => row.before = before,
        BackupChange::Stored(number) if number <= row.number => {
            if number == row.number {
                row.stored = Some(row.began);
            }
            if number >= row.floor {
                (row.floor, row.given_up) = (number, None);
            }
        }
        BackupChange::Begin(..) | BackupChange::Stored(_) => return Ok(()),
        BackupChange::GiveUp => (row.floor, row.given_up) = (row.number + 1, Some(now)),
        BackupChange::Release(ref blocks) => {
            for &block in blocks {
                if txn.row(block)?.is_some_and(|one| !row.needs(one, now)) {
                    txn.delete::<RetainedRow>(block);
                    collect_garbage::note_unused(txn, now, vec![block])?;
                }
            }
            return Ok(());
        }
    }
    txn.put((), &row);
    Ok(())
}

/// Retains those `sources` of a move to which a backup may refer.
pub(super) fn note_moved(
    txn: &mut Txn<'_>,
    now: Timestamp,
    sources: impl Iterator<Item = BlockId>,
) -> Result<(), Damage> {
    let Some(backups) = txn.row::<BackupRow>(())? else {
        return Ok(());
    };
    let row = RetainedRow {
        backup: backups.number,
        began: backups.began,
    };
    for block in sources.filter(|block| *block < backups.before && backups.needs(row, now)) {
        // A source that has lost its last reference during the copy may be collected already.
        if txn
            .row::<BlockRow>(block)?
            .is_some_and(|one| one.sealed().is_some())
        {
            txn.put(block, &row);
        }
    }
    Ok(())
}

/// A page of the retained blocks.
pub fn page(
    read: &impl Rows,
    after: BlockId,
    limit: usize,
) -> Result<Vec<(BlockId, RetainedRow)>, Damage> {
    let range = KeyRange::after(all::retained(), Key::Retained(after));
    read.page(range, limit, |key, row| match key {
        Key::Retained(block) => (block, row),
        _ => unreachable!("the range is of retained blocks"),
    })
}

/// The findings about some retained blocks.
#[derive(Debug, Default)]
pub struct Review {
    /// The blocks that no backup needs.
    pub outdated: Vec<BlockId>,
    /// The bytes of the others that no file or snapshot has.
    pub bytes: u64,
    /// The last block that was examined, if more may follow.
    pub last: Option<BlockId>,
}

/// Examines a bounded number of retained blocks.
pub fn review(
    read: &impl Rows,
    backups: &BackupRow,
    now: Timestamp,
    after: BlockId,
) -> Result<Review, Damage> {
    let (mut found, mut scanned) = (Review::default(), 0);
    for (count, (block, row)) in (1..).zip(page(read, after, BLOCKS_MAX)?) {
        if backups.needs(row, now) {
            let length = read.row::<BlockRow>(block)?.and_then(|row| row.sealed());
            let mut others = read.row::<HolesRow>(block)?.unwrap_or_default().ranges;
            others.extend(space::live_ranges(read, block, &mut scanned)?);
            found.bytes += u64::from(length.unwrap_or(0).saturating_sub(policy::bytes(&others)));
        } else {
            found.outdated.push(block);
        }
        if count == BLOCKS_MAX || scanned > USES_MAX {
            found.last = Some(block);
            break;
        }
    }
    Ok(found)
}
