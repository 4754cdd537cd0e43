//! Drives compaction: a minion copies live bytes to a new block, which is sealed and replaces the
//! old one.

use super::{
    jobs::{Compaction, Stage},
    state::Repair,
};
use crate::minions::{Member, Wish, choose};
use crate::paged;
use dfs_meta::{
    cold::{Form, form},
    command::{Act, CompactionStep, MarkChange, Outcome, UseId, Visit},
    reader::{BlockRow, RANGES_MAX, ReplicaHealth, Wants, moves},
};
use dfs_proto::{
    block::{Capability, Copies},
    error::FsError,
    extent::BLOCK_BYTES_MAX,
    id::{BlockId, InodeId, MinionId, SessionId},
    minion::{BlockRange, BlockSources, Liveness, Task},
    session::{Event, Recall},
    timing::BLOCK_COPY_AWAITED,
};

/// Ranges swapped in one command.
const MOVES_AT_ONCE: usize = 512;

/// The result of trying to start a compaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Begun {
    /// The compaction is running, or waits for an idle minion.
    Soon,
    /// The compaction is impossible now, for example for lack of minions or space.
    NotNow,
}

/// The content and the needs of a new block.
#[derive(Debug, Default)]
pub(super) struct Plan {
    pub(super) sources: Vec<BlockRange>,
    /// The fewest replicas.
    pub(super) copies: usize,
    pub(super) wants: Wants,
    /// The minions that must get no replica.
    pub(super) avoid: Vec<MinionId>,
    /// See [`Compaction::visits`].
    pub(super) visits: Vec<(Visit, bool)>,
}

/// Starts compacting a fragmented block if one of its minions is idle.
pub(super) async fn begin(
    repair: &Repair,
    source: BlockId,
    row: &BlockRow,
) -> Result<Begun, FsError> {
    let now = repair.now();
    if !repair.jobs.lock().may_compact(source, now) {
        return Ok(Begun::NotNow);
    }
    let by = match free(repair, source, row) {
        Ok(by) => by,
        Err(begun) => return Ok(begun),
    };
    let sources = paged::query(&repair.reader, move |reader| reader.alive(source)).await?;
    let form = form(&repair.reader.view_tables(), source)?;
    let plan = Plan {
        copies: form.map_or(0, |form| copies(repair, &form)),
        wants: row.wants,
        sources,
        ..Plan::default()
    };
    copy(repair, by, plan).await
}

/// The copies that the bytes of a block must keep.
pub(super) fn copies(repair: &Repair, form: &Form) -> usize {
    let has = form.copies(|_, _| true);
    let usual = repair.minions.copies(None).wanted as usize;
    match form.stripe {
        // A wide stripe survives one loss more than the copies that its files want.
        Some(_) => has.min(form.row.wants.copies(usual, usize::MAX)),
        None => has,
    }
}

/// The other minions that serve a block, if the compaction of `minion` reads it (T4).
pub(crate) fn block_sources(
    repair: &Repair,
    minion: MinionId,
    block: BlockId,
) -> Result<Option<BlockSources>, FsError> {
    let is_ordered = repair.jobs.lock().reads(minion, block);
    let Some(form) = form(&repair.reader.view_tables(), block)?.filter(|_| is_ordered) else {
        return Ok(None);
    };
    let mut holders = form.holders();
    holders.retain(|holder| *holder != minion);
    let first = usize::try_from(block.0 % holders.len().max(1) as u64).unwrap_or(0);
    holders.rotate_left(first);
    holders.sort_by_cached_key(|holder| !repair.can_read(block, *holder));
    Ok((!holders.is_empty()).then(|| BlockSources {
        block,
        minions: with_addresses(repair, holders),
        // Like all capabilities, this one is signed as the reply leaves.
        capability: Capability::default(),
    }))
}

fn with_addresses(repair: &Repair, minions: Vec<MinionId>) -> Vec<(MinionId, Vec<String>)> {
    let roster = repair.minions.roster.lock();
    let addresses = |minion| {
        roster
            .get(minion)
            .map(|one| one.registration.addresses.clone())
    };
    let pair = |minion| (minion, addresses(minion).unwrap_or_default());
    minions.into_iter().map(pair).collect()
}

/// Chooses a minion that holds the block and is not already compacting.
fn free(repair: &Repair, source: BlockId, row: &BlockRow) -> Result<MinionId, Begun> {
    let fit = |minion: &MinionId| {
        // This minion heads the new block's chain.
        let takes = {
            let roster = repair.minions.roster.lock();
            let room = roster.get(*minion).map_or(0, Member::largest_free);
            let stays = roster.is_alive(*minion) && !roster.drains(*minion);
            stays && room >= u64::from(BLOCK_BYTES_MAX)
        };
        takes && !repair.replicas.is_damaged(source, *minion)
    };
    let stripe = form(&repair.reader.view_tables(), source)
        .ok()
        .flatten()
        .and_then(|form| form.stripe);
    let fit: Vec<MinionId> = row
        .holders(stripe.as_ref())
        .into_iter()
        .filter(fit)
        .collect();
    let free = |minion: &&MinionId| !repair.jobs.lock().is_compacting(**minion);
    match fit.iter().find(free) {
        Some(by) => Ok(*by),
        None if fit.is_empty() => Err(Begun::NotNow),
        None => Err(Begun::Soon),
    }
}

/// Allocates the new block and orders a minion to copy.
pub(super) async fn copy(repair: &Repair, by: MinionId, mut plan: Plan) -> Result<Begun, FsError> {
    let now = repair.now();
    // An order must fit in a heartbeat reply. A later compaction moves the rest.
    plan.sources.truncate(RANGES_MAX);
    let block = repair.ids.block();
    let (Some(replicas), Some(first)) = (place(repair, block, by, &plan), plan.sources.first())
    else {
        return Ok(Begun::NotNow);
    };
    let (session, source, stretches) = (repair.ids.session(), first.block, plan.visits.len());
    let compaction = Compaction {
        session,
        by,
        source,
        visits: plan.visits,
        sources: plan.sources.iter().map(|range| range.block).collect(),
        moves: moves(&plan.sources),
        stage: Stage::Copying,
        since: now,
    };
    // Register before allocating, so that the block never appears to have lost its writer.
    repair.jobs.lock().begin_compaction(block, compaction);
    let begin = CompactionStep::Begin(replicas.clone(), plan.wants);
    if let Err(error) = step(repair, block, session, begin).await {
        repair.jobs.lock().abandon_compaction(block, now);
        return Err(error);
    }
    tracing::debug!(%source, %block, %by, stretches, "compaction started");
    repair.settled().await?;
    let task = Task::Compaction {
        session,
        sources: plan.sources,
        chain: with_addresses(repair, replicas[1..].to_vec()),
    };
    repair.jobs.lock().orders.issue(by, block, task);
    Ok(Begun::Soon)
}

/// Chooses the new block's chain, headed by the copying minion. It aims for the wanted copies, and
/// never has fewer than the old block.
fn place(repair: &Repair, block: BlockId, by: MinionId, plan: &Plan) -> Option<Vec<MinionId>> {
    let Plan { copies, wants, .. } = *plan;
    let usual = repair.minions.copies(None);
    let stay = repair.minions.roster.lock().staying();
    let wanted = wants.copies(usize::try_from(usual.wanted).unwrap_or(usize::MAX), stay);
    let wanted = u32::try_from(wanted.max(copies)).unwrap_or(u32::MAX);
    let wish = Wish {
        copies: Copies {
            wanted,
            least: usual.least.min(wanted),
        },
        avoid: &[],
        near: Some(by),
        room: u64::from(BLOCK_BYTES_MAX),
        turn: block.0,
    };
    let mut candidates = repair.minions.roster.lock().candidates();
    candidates.retain(|one| !plan.avoid.contains(&one.minion));
    let chosen = choose(&candidates, &wish).ok()?;
    (chosen.first() == Some(&by) && chosen.len() >= copies).then_some(chosen)
}

/// Advances each running compaction by one step.
pub(crate) async fn advance_compactions(repair: &Repair) -> Result<(), FsError> {
    let now = repair.now();
    // The writers need the space more.
    if repair.space.grants.lock().shortage.since(now).is_some() {
        repair.jobs.lock().abandon_gathers(now);
    }
    let candidates = repair.planning_inputs().0.into_iter();
    let live = candidates.filter(|one| one.liveness == Liveness::Alive);
    let live = Vec::from_iter(live.map(|one| one.minion));
    repair.jobs.lock().review_returning(&live, now);
    let stages = repair.jobs.lock().compaction_stages();
    for (block, by, stage, since) in stages {
        let now = repair.now();
        let late = now.saturating_sub(since) > BLOCK_COPY_AWAITED;
        let is_alive = |minion| repair.minions.roster.lock().is_alive(minion);
        match stage {
            // The minion ends its order when a disk or a peer falls silent.
            Stage::Copying if is_alive(by) && repair.jobs.lock().is_ordered(block) => {}
            Stage::Copied(length) => {
                let right = repair.jobs.lock().compaction(block).map(|one| {
                    let right = one.length() == length;
                    right.then_some(one.session)
                });
                let Some(Some(session)) = right else {
                    repair.jobs.lock().abandon_compaction(block, now);
                    continue;
                };
                step(repair, block, session, CompactionStep::End(length)).await?;
                repair.jobs.lock().seal_compaction(block, now);
            }
            Stage::Sealing if !late => {
                let row = repair.reader.block(block)?;
                let is_whole = |row: &BlockRow| row.whole() == row.replicas.len();
                match row.filter(|row| row.sealed().is_some()) {
                    Some(row) if row.is_settled() && is_whole(&row) => {
                        swap_in(repair, block).await?;
                    }
                    Some(row) if row.whole() + waiting(&row, is_alive) == row.replicas.len() => {}
                    Some(_) | None => repair.jobs.lock().abandon_compaction(block, now),
                }
            }
            Stage::Copying | Stage::Sealing | Stage::Failed => {
                repair.jobs.lock().abandon_compaction(block, now);
            }
        }
    }
    Ok(())
}

/// The replicas that may yet be sealed.
fn waiting(row: &BlockRow, is_alive: impl Fn(MinionId) -> bool) -> usize {
    let all = row.replicas.iter();
    all.filter(|(minion, health)| *health == ReplicaHealth::Writing && is_alive(*minion))
        .count()
}

/// Points files at the new block and notifies their lease holders. Does not wait: the old block
/// outlives every cached layout.
async fn swap_in(repair: &Repair, block: BlockId) -> Result<(), FsError> {
    let Some(mut compaction) = repair.jobs.lock().end_compaction(block, repair.now()) else {
        return Ok(());
    };
    // Each command then reads the references of few blocks.
    compaction.moves.sort_unstable_by_key(|moved| moved.from);
    let mut files = 0;
    for moves in compaction.moves.chunks(MOVES_AT_ONCE) {
        let mut swap = Some(CompactionStep::SwapFrom(moves.to_vec(), None));
        while let Some(part) = swap {
            let (changed, next) = step(repair, block, compaction.session, part).await?;
            files += changed.len();
            recall(repair, changed);
            swap = next.map(|from| CompactionStep::SwapFrom(moves.to_vec(), Some(from)));
        }
    }
    let ended = compaction.visits.iter().filter(|(_, is_whole)| *is_whole);
    let visits = Vec::from_iter(ended.map(|(visit, _)| *visit));
    if !visits.is_empty() {
        repair.act(Act::Marks(MarkChange::Visited(visits))).await?;
    }
    let source = compaction.source;
    tracing::debug!(%source, %block, files, "compaction finished");
    Ok(())
}

/// Makes lease holders refetch the layouts. File contents are unchanged, so leases stay and no
/// acknowledgement is awaited.
fn recall(repair: &Repair, files: Vec<InodeId>) {
    for inode in files {
        let holders = repair.sessions.leases.lock().holders(inode);
        for session in holders {
            let recall = Recall {
                inode,
                names: Vec::new(),
                whole: false,
                content: false,
                writes: None,
            };
            repair
                .sessions
                .table
                .lock()
                .send_event(session, Event::Recall(recall));
        }
    }
}

async fn step(
    repair: &Repair,
    block: BlockId,
    session: SessionId,
    step: CompactionStep,
) -> Result<(Vec<InodeId>, Option<UseId>), FsError> {
    let act = Act::Compaction {
        block,
        session,
        step,
    };
    match repair.act(act).await? {
        Outcome::Swapped(files) => Ok((files, None)),
        Outcome::SwappedUntil(files, next) => Ok((files, Some(next))),
        other => Err(crate::leader_base::unexpected(&other)),
    }
}
