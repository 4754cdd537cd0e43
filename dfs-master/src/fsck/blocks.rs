//! Serves `dfs check`: lists block records, and repairs bad replicas.

use crate::repair::{Repair, missing};
use dfs_meta::{
    cold::{form, stripes},
    command::ReplicaNews,
    reader::{BlockRow, BlockState, ReplicaHealth},
    tables::{rows::StripeRow, txn::Rows},
};
use dfs_proto::{
    block::ReplicaState,
    cold::StripeId,
    error::FsError,
    id::{BlockId, MinionId},
    service::{
        BLOCKS_PER_ANSWER_MAX, BlockRecord, HELD_PER_ANSWER_MAX, ReplicaRecord, Standing,
        USERS_SAMPLE,
    },
    session::BadReplica,
};
use std::sync::Arc;

fn many(what: &str, most: u32) -> FsError {
    FsError::Invalid(format!("too many {what} at once: the limit is {most}"))
}

/// A page of all blocks, and then of all shards.
pub(crate) async fn blocks(
    repair: &Arc<Repair>,
    after: BlockId,
    limit: u32,
) -> Result<Vec<BlockRecord>, FsError> {
    let shared = Arc::clone(repair);
    repair.scan(move |_| page(&shared, after, limit)).await
}

fn page(repair: &Repair, after: BlockId, limit: u32) -> Result<Vec<BlockRecord>, FsError> {
    let limit = usize::try_from(limit.min(BLOCKS_PER_ANSWER_MAX)).expect("few");
    let page = repair.reader.blocks(after, limit)?;
    let mut records = Vec::with_capacity(page.len());
    for (block, row) in page {
        records.push(record(repair, block, &row)?);
    }
    if records.len() < limit {
        let from = StripeId::around(if after.is_shard() { after } else { BlockId(0) });
        // The first stripe may be done.
        let page = stripes(&repair.reader.view_tables(), from, limit + 1)?;
        let shards = page.iter().flat_map(|stripe| {
            (0..stripe.outline.shape.shards()).map(move |index| (stripe, index))
        });
        let later = shards.filter(|(stripe, index)| stripe.outline.stripe.shard(*index) > after);
        for (stripe, index) in later.take(limit - records.len()) {
            records.push(shard_record(repair, stripe, index)?);
        }
    }
    Ok(records)
}

/// A shard as a block with one copy. That of a spare stripe is about to be dropped.
fn shard_record(repair: &Repair, stripe: &StripeRow, index: u8) -> Result<BlockRecord, FsError> {
    let (id, block) = (stripe.outline.stripe, stripe.outline.block);
    let own = stripe.shards.iter().filter(|one| one.index == index);
    let ordered = repair.jobs.lock().orders.minions_of(id.shard(index));
    Ok(BlockRecord {
        block: id.shard(index),
        sealed: Some(stripe.outline.shard_bytes),
        goes: repair
            .reader
            .block(block)?
            .is_none_or(|row| row.stripe() != Some(id)),
        named_end: 0,
        punched: 0,
        placement: stripe.placement,
        copies: 1,
        replicas: replica_records(repair, own.map(|one| (one.minion, one.health))),
        ordered,
        inodes: repair.reader.users(block, USERS_SAMPLE)?,
    })
}

/// Omits the replicas on removed minions.
fn replica_records(
    repair: &Repair,
    replicas: impl Iterator<Item = (MinionId, ReplicaHealth)>,
) -> Vec<ReplicaRecord> {
    let known = replicas.filter(|(minion, _)| repair.minions.roster.lock().get(*minion).is_some());
    let standing = |health| match health {
        ReplicaHealth::Writing => Standing::Writing,
        ReplicaHealth::Whole => Standing::Whole,
        ReplicaHealth::Lost => Standing::Lost,
    };
    known
        .map(|(minion, health)| ReplicaRecord {
            minion,
            standing: standing(health),
        })
        .collect()
}

/// The records of these blocks, omitting missing ones.
pub(crate) async fn blocks_of(
    repair: &Arc<Repair>,
    blocks: Vec<BlockId>,
) -> Result<Vec<BlockRecord>, FsError> {
    if blocks.len() > BLOCKS_PER_ANSWER_MAX as usize {
        return Err(many("blocks", BLOCKS_PER_ANSWER_MAX));
    }
    let shared = Arc::clone(repair);
    repair.scan(move |_| records(&shared, blocks)).await
}

fn records(repair: &Repair, blocks: Vec<BlockId>) -> Result<Vec<BlockRecord>, FsError> {
    let mut records = Vec::with_capacity(blocks.len());
    for block in blocks {
        if let Some((id, index)) = block.as_shard() {
            let stripe = repair.reader.view_tables().row::<StripeRow>(id)?;
            records.extend(
                stripe
                    .map(|stripe| shard_record(repair, &stripe, index))
                    .transpose()?,
            );
        } else if let Some(row) = repair.reader.block(block)? {
            records.push(record(repair, block, &row)?);
        }
    }
    Ok(records)
}

fn record(repair: &Repair, block: BlockId, row: &BlockRow) -> Result<BlockRecord, FsError> {
    let named_end = match row.state {
        BlockState::Open => repair.reader.named_end(block)?,
        BlockState::Sealed(_) | BlockState::Coded(..) | BlockState::Collecting => 0,
    };
    let replicas = replica_records(repair, row.replicas.iter().copied());
    let is_good = |file, minion| {
        repair.minions.roster.lock().is_alive(minion) && !repair.replicas.is_damaged(file, minion)
    };
    // The records of its shards stand for a coded block, unless they cannot restore it.
    let coded = row
        .stripe()
        .map(|_| form(&repair.reader.view_tables(), block))
        .transpose()?
        .flatten();
    let is_in_shards = coded.is_some_and(|form| form.copies(is_good) > 0);
    let stay = repair.minions.roster.lock().staying();
    let usual = usize::try_from(repair.minions.copies(None).wanted).unwrap_or(usize::MAX);
    let copies = row.wants.copies(usual, stay);
    let ordered = repair.jobs.lock().orders.minions_of(block);
    Ok(BlockRecord {
        block,
        sealed: row.sealed(),
        goes: row.state == BlockState::Collecting || is_in_shards,
        named_end,
        punched: row.punched,
        placement: row.placement,
        copies: u32::try_from(copies).unwrap_or(u32::MAX),
        replicas,
        ordered,
        inodes: repair.reader.users(block, USERS_SAMPLE)?,
    })
}

/// Brings the rows of blocks into memory, for a decision that must not interleave with other tasks.
async fn load(repair: &Arc<Repair>, blocks: Vec<BlockId>) -> Result<(), FsError> {
    let shared = Arc::clone(repair);
    repair
        .scan(move |_| records(&shared, blocks).map(drop))
        .await
}

/// Schedules the repair of bad replicas, as if their minions had reported them.
pub(crate) async fn heal(repair: &Arc<Repair>, bad: Vec<BadReplica>) -> Result<(), FsError> {
    if bad.len() > BLOCKS_PER_ANSWER_MAX as usize {
        return Err(many("replicas", BLOCKS_PER_ANSWER_MAX));
    }
    let mut news = Vec::new();
    load(repair, bad.iter().map(|one| one.block).collect()).await?;
    repair.settled().await?;
    for one in bad {
        let BadReplica {
            block,
            minion,
            why,
            damaged,
        } = one;
        if block.is_shard() {
            tracing::warn!(%block, %minion, "a check found a bad shard: {why}");
            match damaged {
                true => repair.replicas.note_damaged(block, minion),
                false => news.push((block, minion, ReplicaNews::Lost)),
            }
        }
        let Some(row) = repair.reader.block(block)? else {
            continue;
        };
        if damaged {
            tracing::warn!(%block, %minion, "a check found a damaged replica: {why}");
            repair.replicas.note_damaged(block, minion);
        } else if row.state == BlockState::Open {
            repair.ending.lock().insert(block);
        } else if !repair.jobs.lock().orders.waits(minion, block) {
            tracing::warn!(%block, %minion, "a check found a replica missing: {why}");
            repair.act_on(minion, block, missing(minion, &row), &mut news)?;
        }
        let left = row.counting().count().saturating_sub(1);
        repair.jobs.lock().want_copy(block, left);
    }
    repair.log_news(news).await
}

/// Compares a minion's replicas with the tables, except those with pending orders.
pub(crate) async fn compare(
    repair: &Arc<Repair>,
    minion: MinionId,
    mut held: Vec<ReplicaState>,
) -> Result<(), FsError> {
    if held.len() > HELD_PER_ANSWER_MAX as usize {
        return Err(many("replicas", HELD_PER_ANSWER_MAX));
    }
    if repair.minions.roster.lock().get(minion).is_none() {
        return Err(FsError::UnknownMinion(minion));
    }
    load(repair, held.iter().map(|one| one.block).collect()).await?;
    repair.settled().await?;
    held.retain(|replica| !repair.jobs.lock().orders.waits(minion, replica.block));
    let mut news = Vec::new();
    repair.compare(minion, &held, &mut news)?;
    repair.log_news(news).await
}
