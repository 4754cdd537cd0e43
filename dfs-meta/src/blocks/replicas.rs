//! Applies replica reports from minions to block rows.

use super::shards::ReplicaNews;
use crate::{
    blocks::{collect_garbage, shards},
    tables::{
        level::{self, Level},
        rows::{BlockRow, BlockState, ReplicaHealth, WritingRow},
        txn::{Rows, Txn},
    },
};
use dfs_proto::{
    error::FsError,
    id::{BlockId, MinionId},
};

/// Applies a report on one replica. Ignores stale reports and unknown blocks or replicas.
pub fn note(
    txn: &mut Txn<'_>,
    block: BlockId,
    minion: MinionId,
    news: ReplicaNews,
) -> Result<(), FsError> {
    if let Some(shard) = block.as_shard() {
        return Ok(shards::note(txn, shard, minion, news)?);
    }
    let Some(mut row) = txn.row::<BlockRow>(block)? else {
        return Ok(());
    };
    let before = row.clone();
    let at = row.replicas.iter().position(|(of, _)| *of == minion);
    if let ReplicaNews::Copied { length } = news {
        return add(txn, block, row, minion, length);
    }
    let Some(at) = at else {
        if news == ReplicaNews::Worthless && row.stripe().is_some() {
            row.replicas.push((minion, ReplicaHealth::Lost));
            txn.put(block, &row);
        }
        return Ok(());
    };
    match news {
        ReplicaNews::Sealed { length } => match row.sealed() {
            Some(sealed) if sealed == length => row.replicas[at].1 = ReplicaHealth::Whole,
            Some(sealed) if sealed > length => row.replicas[at].1 = ReplicaHealth::Lost,
            Some(_) | None => return Ok(()),
        },
        ReplicaNews::Worthless | ReplicaNews::Lost => {
            row.replicas[at].1 = ReplicaHealth::Lost;
        }
        ReplicaNews::Surplus { placement } => {
            let whole = |(of, health): &(MinionId, ReplicaHealth)| {
                *of != minion && *health == ReplicaHealth::Whole
            };
            if placement != row.placement || !row.replicas.iter().any(whole) {
                return Ok(());
            }
            row.replicas[at].1 = ReplicaHealth::Lost;
        }
        ReplicaNews::Copied { .. } => unreachable!("it was added above"),
        ReplicaNews::Dropped { placement } => {
            if !may_remove(&row, at, placement) {
                return Ok(());
            }
            row.replicas.remove(at);
        }
    }
    if row.state == BlockState::Collecting && row.replicas.is_empty() {
        collect_garbage::forget(txn, block)?;
        return Ok(());
    }
    if row == before {
        return Ok(());
    }
    let lost = |row: &BlockRow| row.replicas.len() - row.counting().count();
    if lost(&row) != lost(&before) || row.replicas.len() != before.replicas.len() {
        row.placement += 1;
    }
    if row.is_settled() {
        row.synced = row.sealed().unwrap_or(row.synced);
        txn.delete::<WritingRow>((row.session, block));
    } else if row.state != BlockState::Collecting {
        txn.put((row.session, block), &WritingRow);
    }
    txn.put(block, &row);
    Ok(())
}

/// Adds a replica to a sealed block. An open one was sealed and moved in a lost part of the log, so its
/// new replica awaits the measurement.
fn add(
    txn: &mut Txn<'_>,
    block: BlockId,
    mut row: BlockRow,
    minion: MinionId,
    length: u32,
) -> Result<(), FsError> {
    let is_listed = row.replicas.iter().any(|(of, _)| *of == minion);
    if row.state == BlockState::Open && !is_listed && level::has(txn, Level::BACKUPS)? {
        row.replicas.push((minion, ReplicaHealth::Writing));
        row.placement += 1;
        txn.put(block, &row);
    }
    if row.sealed() != Some(length) {
        return Ok(());
    }
    match row.replicas.iter_mut().find(|(of, _)| *of == minion) {
        Some((_, ReplicaHealth::Whole)) => return Ok(()),
        Some((_, health)) => *health = ReplicaHealth::Whole,
        None => row.replicas.push((minion, ReplicaHealth::Whole)),
    }
    row.placement += 1;
    if row.is_settled() {
        row.synced = length;
        txn.delete::<WritingRow>((row.session, block));
    }
    txn.put(block, &row);
    Ok(())
}

/// Whether a dropped replica may be removed from the row. The block must be under collection, or
/// the replica lost and not the last one. The order's placement version must not exceed the row's.
fn may_remove(row: &BlockRow, at: usize, placement: u32) -> bool {
    let goes = row.state == BlockState::Collecting;
    let has_more = row.replicas.len() > 1 || row.stripe().is_some();
    let surplus = row.replicas[at].1 == ReplicaHealth::Lost && has_more;
    placement <= row.placement && (goes || surplus)
}
