//! Drives compaction: a minion copies live bytes to a new block, which is sealed and replaces the
//! old one.

use super::{
    jobs::{Compaction, Stage},
    state::Repair,
};
use crate::minions::{Member, Wish, choose};
use crate::paged;
use dfs_meta::{
    cold::form,
    command::{Act, CompactionStep, Outcome, UseId},
    reader::{BlockRow, Wants, moves},
};
use dfs_proto::{
    block::Copies,
    error::FsError,
    extent::BLOCK_BYTES_MAX,
    id::{BlockId, InodeId, MinionId, SessionId},
    minion::{BlockRange, Task},
    session::{Event, Recall},
    timing::BLOCK_COPY_AWAITED,
};
use std::collections::{BTreeMap, btree_map::Entry};

/// Maximum ranges in one compaction; a heartbeat reply holds four times as many.
const RANGES_MAX: usize = 32_768;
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

/// Starts compacting a fragmented block if one of its minions is idle.
pub(super) async fn begin(
    repair: &Repair,
    source: BlockId,
    row: &BlockRow,
) -> Result<Begun, FsError> {
    let now = repair.now();
    if repair.jobs.lock().is_compaction_source(source) {
        return Ok(Begun::Soon);
    }
    if !repair.jobs.lock().may_compact(source, now) {
        return Ok(Begun::NotNow);
    }
    let by = match free(repair, source, row) {
        Ok(by) => by,
        Err(begun) => return Ok(begun),
    };
    let sources = paged::query(&repair.reader, move |reader| reader.alive(source)).await?;
    let has =
        form(&repair.reader.view_tables(), source)?.map_or(0, |form| form.copies(|_, _| true));
    // A wide stripe survives one loss more than the copies that its files want.
    let wanted = row
        .wants
        .copies(repair.minions.copies(None).wanted as usize, usize::MAX);
    let copies = (
        if row.stripe().is_some() {
            has.min(wanted)
        } else {
            has
        },
        row.wants,
    );
    copy(repair, by, copies, (source, None), sources).await
}

/// Starts defragmenting the file range that holds most of a block's extents. The range must be
/// heavily fragmented, and an idle minion must hold most of it.
pub(super) async fn defragment(
    repair: &Repair,
    source: BlockId,
    row: &BlockRow,
) -> Result<Begun, FsError> {
    let now = repair.now();
    if !repair.jobs.lock().may_compact(source, now) {
        return Ok(Begun::NotNow);
    }
    let Some(cut) = paged::query(&repair.reader, move |reader| reader.cut(source)).await? else {
        return Ok(Begun::NotNow);
    };
    if !repair.jobs.lock().may_defragment(cut.inode, now) {
        return Ok(Begun::NotNow);
    }
    let by = match free(repair, source, row) {
        Ok(by) => by,
        Err(begun) => return Ok(begun),
    };
    repair
        .preload(cut.extents.iter().map(|extent| extent.block).collect())
        .await;
    let mut rows = BTreeMap::new();
    for extent in &cut.extents {
        if let Entry::Vacant(entry) = rows.entry(extent.block) {
            entry.insert(repair.reader.block(extent.block)?);
        }
    }
    let may = |block: BlockId| {
        let row = rows.get(&block).and_then(Option::as_ref);
        row.is_some_and(|row| {
            row.is_settled()
                && row.counting().any(|(of, _)| *of == by)
                && !repair.jobs.lock().is_compaction_source(block)
                && !repair.replicas.is_damaged(block, by)
        })
    };
    let Some(sources) = cut.sources(may) else {
        return Ok(Begun::NotNow);
    };
    let copied = |range: &BlockRange| rows.get(&range.block).and_then(Option::as_ref);
    let copied = || sources.iter().filter_map(copied);
    let has = copied().map(|row| row.counting().count()).max();
    let wants = copied().fold(Wants::default(), |wants, row| wants.and(row.wants));
    let copies = (has.unwrap_or(0), wants);
    copy(repair, by, copies, (source, Some(cut.inode)), sources).await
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
async fn copy(
    repair: &Repair,
    by: MinionId,
    copies: (usize, Wants),
    (source, file): (BlockId, Option<InodeId>),
    mut sources: Vec<BlockRange>,
) -> Result<Begun, FsError> {
    let now = repair.now();
    // An order must fit in a heartbeat reply. A later compaction moves the rest.
    sources.truncate(RANGES_MAX);
    let block = repair.ids.block();
    let Some(replicas) = place(repair, block, by, copies) else {
        return Ok(Begun::NotNow);
    };
    if sources.is_empty() {
        return Ok(Begun::NotNow);
    }
    let session = repair.ids.session();
    let compaction = Compaction {
        session,
        by,
        source,
        file,
        sources: sources.iter().map(|range| range.block).collect(),
        moves: moves(&sources),
        stage: Stage::Copying,
        since: now,
    };
    // Register before allocating, so that the block never appears to have lost its writer.
    repair.jobs.lock().begin_compaction(block, compaction);
    let begun = step(
        repair,
        block,
        session,
        CompactionStep::Begin(replicas.clone(), copies.1),
    )
    .await;
    if let Err(error) = begun {
        repair.jobs.lock().abandon_compaction(block, now);
        return Err(error);
    }
    tracing::debug!(%source, %block, %by, ?file, "compaction started");
    let chain = {
        let roster = repair.minions.roster.lock();
        let others = replicas.iter().filter(|minion| **minion != by);
        let addresses = |minion: &MinionId| {
            let member = roster.get(*minion);
            member.map_or_else(Vec::new, |m| m.registration.addresses.clone())
        };
        others.map(|minion| (*minion, addresses(minion))).collect()
    };
    repair.settled().await?;
    let task = Task::Compaction {
        session,
        sources,
        chain,
    };
    repair.jobs.lock().orders.issue(by, block, task);
    Ok(Begun::Soon)
}

/// Chooses the new block's chain, headed by the copying minion. It aims for the wanted copies, and
/// never has fewer than the old block.
fn place(
    repair: &Repair,
    block: BlockId,
    by: MinionId,
    (copies, wants): (usize, Wants),
) -> Option<Vec<MinionId>> {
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
    let candidates = repair.minions.roster.lock().candidates();
    let chosen = choose(&candidates, &wish).ok()?;
    (chosen.first() == Some(&by) && chosen.len() >= copies).then_some(chosen)
}

/// Advances each running compaction by one step.
pub(crate) async fn advance_compactions(repair: &Repair) -> Result<(), FsError> {
    let stages = repair.jobs.lock().compaction_stages();
    for (block, by, stage, since) in stages {
        let now = repair.now();
        let late = now.saturating_sub(since) > BLOCK_COPY_AWAITED;
        match stage {
            Stage::Copying if !late && repair.minions.roster.lock().is_alive(by) => {}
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
                    Some(_) => {}
                    // The new block was unreferenced for too long and has been collected.
                    None => repair.jobs.lock().abandon_compaction(block, now),
                }
            }
            Stage::Copying | Stage::Sealing | Stage::Failed => {
                repair.jobs.lock().abandon_compaction(block, now);
            }
        }
    }
    Ok(())
}

/// Points files at the new block and notifies their lease holders. Does not wait: the old block
/// outlives every cached layout.
async fn swap_in(repair: &Repair, block: BlockId) -> Result<(), FsError> {
    let Some(compaction) = repair.jobs.lock().end_compaction(block, repair.now()) else {
        return Ok(());
    };
    let (mut files, is_bounded) = (0, repair.bound_commands().await?);
    for moves in compaction.moves.chunks(MOVES_AT_ONCE) {
        let mut swap = Some(match is_bounded {
            true => CompactionStep::SwapFrom(moves.to_vec(), None),
            false => CompactionStep::Swap(moves.to_vec()),
        });
        while let Some(part) = swap {
            let (changed, next) = step(repair, block, compaction.session, part).await?;
            files += changed.len();
            recall(repair, changed);
            swap = next.map(|from| CompactionStep::SwapFrom(moves.to_vec(), Some(from)));
        }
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
        other => Err(crate::leadership::unexpected(&other)),
    }
}
