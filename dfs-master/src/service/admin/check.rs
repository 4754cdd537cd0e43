//! Serves `dfs check`: lists block records, repairs bad replicas and audits the tables.

use crate::{
    engine::{
        audit::{Fix, Run, with_place},
        command::Act,
        leader::Leader,
        reader::{BlockRow, BlockState, ReplicaHealth},
    },
    repair::missing,
    service::control::ControlService,
};
use dfs_host::threads;
use dfs_proto::{
    block::ReplicaState,
    error::FsError,
    id::{BlockId, MinionId},
    service::{
        BLOCKS_PER_ANSWER_MAX, BlockRecord, HELD_PER_ANSWER_MAX, ReplicaRecord, Standing,
        TablesCheck, TablesCheckRequest,
    },
    session::BadReplica,
};
use std::{sync::Arc, time::Duration};

/// Maximum files listed per block.
const INODES: usize = 4;
/// Blocks between two yields to other tasks.
const AT_ONCE: usize = 16;
/// Maximum fixes in one command.
const FIXES: usize = 256;
/// Maximum duration of a progress poll.
const HANG: Duration = Duration::from_secs(1);

fn many(what: &str, most: u32) -> FsError {
    FsError::Invalid(format!("too many {what} at once: the limit is {most}"))
}

/// A page of all blocks.
pub(super) async fn blocks(
    leader: &Leader,
    after: BlockId,
    limit: u32,
) -> Result<Vec<BlockRecord>, FsError> {
    let limit = usize::try_from(limit.min(BLOCKS_PER_ANSWER_MAX)).expect("few");
    let page = leader.reader.blocks(after, limit)?;
    let mut records = Vec::with_capacity(page.len());
    for (n, (block, row)) in page.into_iter().enumerate() {
        records.push(record(leader, block, &row)?);
        if n % AT_ONCE == 0 {
            tokio::task::yield_now().await;
        }
    }
    Ok(records)
}

/// The records of these blocks, omitting missing ones.
pub(super) async fn blocks_of(
    leader: &Leader,
    blocks: Vec<BlockId>,
) -> Result<Vec<BlockRecord>, FsError> {
    if blocks.len() > BLOCKS_PER_ANSWER_MAX as usize {
        return Err(many("blocks", BLOCKS_PER_ANSWER_MAX));
    }
    let mut records = Vec::with_capacity(blocks.len());
    for (n, block) in blocks.into_iter().enumerate() {
        if let Some(row) = leader.reader.block(block)? {
            records.push(record(leader, block, &row)?);
        }
        if n % AT_ONCE == 0 {
            tokio::task::yield_now().await;
        }
    }
    Ok(records)
}

fn record(leader: &Leader, block: BlockId, row: &BlockRow) -> Result<BlockRecord, FsError> {
    let named_end = match row.state {
        BlockState::Open => leader.reader.named_end(block)?,
        BlockState::Sealed(_) | BlockState::Collecting => 0,
    };
    // Omit replicas on removed minions.
    let replicas = row.replicas.iter();
    let replicas = replicas.filter(|(minion, _)| leader.roster.lock().get(*minion).is_some());
    let replicas: Vec<ReplicaRecord> = replicas
        .map(|(minion, health)| ReplicaRecord {
            minion: *minion,
            standing: match health {
                ReplicaHealth::Writing => Standing::Writing,
                ReplicaHealth::Whole => Standing::Whole,
                ReplicaHealth::Lost => Standing::Lost,
            },
        })
        .collect();
    let stay = leader.roster.lock().staying();
    let usual = usize::try_from(leader.copies(None).wanted).unwrap_or(usize::MAX);
    let copies = row.wants.copies(usual, stay);
    let ordered = leader.jobs.lock().orders.minions_of(block);
    Ok(BlockRecord {
        block,
        sealed: row.sealed(),
        goes: row.state == BlockState::Collecting,
        named_end,
        punched: row.punched,
        placement: row.placement,
        copies: u32::try_from(copies).unwrap_or(u32::MAX),
        replicas,
        ordered,
        inodes: leader.reader.users(block, INODES)?,
    })
}

/// Schedules the repair of bad replicas, as if their minions had reported them.
pub(super) async fn heal(leader: &Arc<Leader>, bad: Vec<BadReplica>) -> Result<(), FsError> {
    if bad.len() > BLOCKS_PER_ANSWER_MAX as usize {
        return Err(many("replicas", BLOCKS_PER_ANSWER_MAX));
    }
    let control = ControlService::of(Arc::clone(leader));
    let mut news = Vec::new();
    leader.settled().await?;
    for one in bad {
        let BadReplica {
            block,
            minion,
            why,
            damaged,
        } = one;
        let Some(row) = leader.reader.block(block)? else {
            continue;
        };
        if damaged {
            tracing::warn!(%block, %minion, "a check found a damaged replica: {why}");
            leader.replicas.note_damaged(block, minion);
        } else if row.state == BlockState::Open {
            leader.ending.lock().insert(block);
        } else if !leader.jobs.lock().orders.waits(minion, block) {
            tracing::warn!(%block, %minion, "a check found a replica missing: {why}");
            control.act_on(minion, block, missing(minion, &row), &mut news)?;
        }
        let left = row.counting().count().saturating_sub(1);
        leader.jobs.lock().want_copy(block, left);
    }
    control.log_news(news).await
}

/// Compares a minion's replicas with the tables, except those with pending orders.
pub(super) async fn compare(
    leader: &Arc<Leader>,
    minion: MinionId,
    mut held: Vec<ReplicaState>,
) -> Result<(), FsError> {
    if held.len() > HELD_PER_ANSWER_MAX as usize {
        return Err(many("replicas", HELD_PER_ANSWER_MAX));
    }
    if leader.roster.lock().get(minion).is_none() {
        return Err(FsError::UnknownMinion(minion));
    }
    leader.settled().await?;
    held.retain(|replica| !leader.jobs.lock().orders.waits(minion, replica.block));
    let control = ControlService::of(Arc::clone(leader));
    let mut news = Vec::new();
    control.compare(minion, &held, &mut news)?;
    control.log_news(news).await
}

/// Starts an audit or joins the running one, and returns its progress.
pub(super) async fn tables(
    leader: &Arc<Leader>,
    wish: TablesCheckRequest,
) -> Result<TablesCheck, FsError> {
    let run = match wish.run {
        Some(number) => leader.checks.get(number).ok_or_else(|| {
            FsError::Invalid(format!("check {number} is over: another one began since"))
        })?,
        None => {
            let totals = leader.reader.totals()?;
            let of = totals.inodes + totals.blocks;
            let (run, fresh) = leader.checks.begin(of, &leader.host.clock, wish.repair);
            if fresh {
                tokio::spawn(carry_out(Arc::clone(leader), Arc::clone(&run), wish));
            }
            run
        }
    };
    let asked = threads::blocking(move || run.ask(HANG)).await;
    asked.map_err(|error| FsError::Unavailable(error.to_string()))
}

async fn carry_out(leader: Arc<Leader>, run: Arc<Run>, wish: TablesCheckRequest) {
    let fixed = check_and_fix(&leader, &run, wish).await;
    run.end(fixed.map_err(|error| error.to_string()));
}

/// Waits until a checkpoint has all applied changes.
pub(super) async fn checkpoint(leader: &Leader) -> Result<(), FsError> {
    // Checkpoint twice: the first one may have started before this request.
    for _ in 0..2 {
        let begun = leader.host.group.checkpoint().await;
        begun.map_err(|error| FsError::Unavailable(error.to_string()))?;
        let reader = leader.reader.clone();
        let written = threads::blocking(move || reader.await_checkpoint()).await;
        written.map_err(|error| FsError::Unavailable(error.to_string()))?;
    }
    Ok(())
}

async fn check_and_fix(
    leader: &Arc<Leader>,
    run: &Arc<Run>,
    wish: TablesCheckRequest,
) -> Result<u64, FsError> {
    checkpoint(leader).await?;
    let (reader, carried) = (leader.reader.clone(), Arc::clone(run));
    let looking = threads::blocking(move || carried.carry_out(&reader, wish.hurry));
    let fixes: Vec<Fix> = looking
        .await
        .map_err(|error| FsError::Unavailable(error.to_string()))?;
    if !run.decide_repair() {
        return Ok(0);
    }
    let fixes = with_place(fixes, || leader.ids.inode());
    let mut fixed = 0;
    for part in fixes.chunks(FIXES) {
        fix(leader, part).await?;
        fixed += part.len() as u64;
    }
    Ok(fixed)
}

/// Recalls the affected leases, then applies the fixes that are still valid.
async fn fix(leader: &Leader, part: &[Fix]) -> Result<(), FsError> {
    let touched = || {
        let (view, mut touched) = (leader.reader.view_tables(), Vec::new());
        for fix in part {
            touched.extend(fix.touches(&view)?);
        }
        Ok(touched)
    };
    leader
        .act_under_recall(Act::Fix(part.to_vec()), touched)
        .await
}
