//! Allocates a block for a session, and seals it at the length that the writer gives or the replicas have.

use super::truncate;
use crate::{
    blocks::{collect_garbage, space, uses},
    namespace::outbox,
    tables::{
        key::{Key, all},
        rows::{BlockRow, BlockState, ReplicaHealth, UseId, Wants, WritingRow},
        txn::{Rows, Txn},
    },
};
use dfs_proto::{
    block::BlockPlace,
    error::FsError,
    extent::BLOCK_BYTES_MAX,
    id::{BlockId, MinionId, SessionId},
    time::Timestamp,
};
use serde::{Deserialize, Serialize};
use std::ops::ControlFlow::{self, Break, Continue};

/// Creates `block` on the minions that the leader chose. `wants` is the replica count that its
/// files require.
pub fn allocate(
    txn: &mut Txn<'_>,
    session: SessionId,
    block: BlockId,
    replicas: &[MinionId],
    wants: Wants,
) -> Result<BlockPlace, FsError> {
    if replicas.is_empty() {
        return Err(FsError::TooFewMinions { have: 0, need: 1 });
    }
    if txn.has::<BlockRow>(block)? {
        return Err(FsError::Invalid(format!(
            "block {block} is already allocated"
        )));
    }
    let row = BlockRow {
        session,
        replicas: replicas
            .iter()
            .map(|minion| (*minion, ReplicaHealth::Writing))
            .collect(),
        placement: 1,
        state: BlockState::Open,
        synced: 0,
        punched: 0,
        wants,
        outgrown: false,
    };
    txn.insert(block, &row);
    txn.insert((session, block), &WritingRow);
    space::count(txn, |totals| totals.blocks += 1)?;
    Ok(row.place(block))
}

/// The blocks that the end of a session examines.
const BLOCKS_AT_ONCE_MAX: usize = 1024;

/// The length of one replica, as measured by its minion.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Measured {
    /// The minion that holds the replica.
    pub minion: MinionId,
    /// Undamaged payload bytes.
    pub length: u32,
}

/// Seals a block of `session` at `length`, the last length that every replica acknowledged (D2).
/// Does not wait for minions: they are ordered to persist the seal and report back later.
pub fn by_writer(
    txn: &mut Txn<'_>,
    now: Timestamp,
    session: SessionId,
    block: BlockId,
    length: u32,
) -> Result<(), FsError> {
    let row = txn.row::<BlockRow>(block)?;
    let Some(row) = row.filter(|row| row.session == session) else {
        return Err(FsError::NotYourBlock(block));
    };
    match row.state {
        BlockState::Collecting => return Err(FsError::NotYourBlock(block)),
        BlockState::Sealed(at) | BlockState::Coded(at, _) if at == length => return Ok(()),
        BlockState::Sealed(length) | BlockState::Coded(length, _) => {
            return Err(FsError::BlockSealed { block, length });
        }
        BlockState::Open => {}
    }
    let (named, _) = uses::end(txn, block)?;
    if length > BLOCK_BYTES_MAX || length < named.max(row.synced) {
        return Err(FsError::Invalid(format!(
            "block {block} cannot be sealed at {length}: {named} bytes of it were committed and {} \
             synced, and a block has at most {BLOCK_BYTES_MAX}",
            row.synced
        )));
    }
    seal_at(txn, now, block, row, length)
}

/// Seals a block from measured replica lengths, when its writer is gone or no replica can satisfy
/// its seal. With `waited`, minions that did not reply count as lost. Returns the length, or `None`
/// if no decision is possible yet.
///
/// - A replica shorter than the known synced length is unusable.
/// - Among replicas that hold all committed bytes, the shortest sets the length.
/// - If there is none, the longest sets it, and committed but unsynced bytes are lost (D3).
/// - If no replica holds even the synced bytes, the block waits for its minions to return.
/// - An unreferenced open block is sealed at length zero.
/// - If the block has too many references to read at once, the longest replica sets the length.
///
/// Lost bytes leave their files first. If that takes several steps, returns the next value of `from`.
pub fn by_measure(
    txn: &mut Txn<'_>,
    now: Timestamp,
    (block, from): (BlockId, Option<UseId>),
    measured: &[Measured],
    waited: bool,
) -> Result<ControlFlow<Option<u32>, UseId>, FsError> {
    let Some(mut row) = txn.row::<BlockRow>(block)? else {
        return Ok(Break(None));
    };
    match row.state {
        BlockState::Collecting => return Ok(Break(None)),
        BlockState::Coded(length, _) => return Ok(Break(Some(length))),
        BlockState::Sealed(length) if row.is_kept() => return Ok(Break(Some(length))),
        BlockState::Open if !space::is_used(txn, block)? => {
            seal_at(txn, now, block, row, 0)?;
            return Ok(Break(Some(0)));
        }
        BlockState::Sealed(_) | BlockState::Open => {}
    }
    let length_at = |minion: MinionId| {
        let measure = measured.iter().find(|measure| measure.minion == minion);
        measure.map(|measure| measure.length)
    };
    let all_measured = row
        .replicas
        .iter()
        .all(|(minion, _)| length_at(*minion).is_some());
    if !all_measured && !waited {
        return Ok(Break(None));
    }
    let (named, is_exact) = uses::end(txn, block)?;
    let lengths = row
        .replicas
        .iter()
        .filter_map(|(minion, _)| length_at(*minion));
    let valid: Vec<u32> = lengths.filter(|length| *length >= row.synced).collect();
    // Each step must choose the same length.
    let is_known = is_exact && from.is_none();
    let whole = valid
        .iter()
        .filter(|length| is_known && **length >= named)
        .min();
    let Some(length) = whole.or(valid.iter().max()).copied() else {
        return Ok(Break(None));
    };
    // A seal that no replica satisfies may be shortened, but never lengthened.
    let length = length.min(row.sealed().unwrap_or(BLOCK_BYTES_MAX));
    let is_bounded = txn.is_bounded()?;
    if is_bounded
        && (length < named || !is_exact)
        && let Some(next) = truncate::step(txn, now, (block, from.filter(|_| !is_exact)), length)?
    {
        return Ok(Continue(next));
    }
    for (minion, health) in &mut row.replicas {
        *health = match length_at(*minion) {
            Some(has) if has < length => ReplicaHealth::Lost,
            Some(_) => ReplicaHealth::Writing,
            None => *health,
        };
    }
    row.placement += 1;
    seal_at(txn, now, block, row, length)?;
    if length < named && !is_bounded {
        truncate::above(txn, now, block, length)?;
        collect_garbage::note_unused(txn, now, vec![block])?;
    }
    Ok(Break(Some(length)))
}

fn seal_at(
    txn: &mut Txn<'_>,
    now: Timestamp,
    block: BlockId,
    row: BlockRow,
    length: u32,
) -> Result<(), FsError> {
    outbox::require_replayed(txn, row.session, Some(block))?;
    let row = BlockRow {
        state: BlockState::Sealed(length),
        synced: row.synced.min(length),
        ..row
    };
    txn.put(block, &row);
    collect_garbage::note_unused(txn, now, vec![block])?;
    Ok(())
}

/// Seals the unreferenced blocks of an ended session at length zero. Its other blocks stay open
/// until they are measured.
pub fn by_end_of_session(
    txn: &mut Txn<'_>,
    now: Timestamp,
    session: SessionId,
) -> Result<(), FsError> {
    let range = all::written_by(session).prefix();
    // The leader seals any further ones by measure.
    let limit = if txn.is_bounded()? {
        BLOCKS_AT_ONCE_MAX
    } else {
        usize::MAX
    };
    let blocks = txn.page(range, limit, |key, _: WritingRow| match key {
        Key::Writing { block, .. } => block,
        _ => unreachable!("the range is of unsettled blocks"),
    })?;
    for block in blocks {
        let row = txn.row::<BlockRow>(block)?;
        let its = |row: &BlockRow| row.session == session && row.state == BlockState::Open;
        let Some(row) = row.filter(its) else {
            continue;
        };
        if !space::is_used(txn, block)? {
            seal_at(txn, now, block, row, 0)?;
        }
    }
    Ok(())
}
