//! Frees dead bytes after a grace period: drops unreferenced blocks (D5, N10), and punches or compacts partly
//! dead ones.
//!
//! One grace period for readers precedes the decision to punch, and another precedes the order.

use super::{
    compaction,
    state::{PAGE, Repair, STEPS_MAX},
};
use crate::paged;
use dfs_meta::{
    command::{Act, Outcome, ReplicaNews},
    reader::{
        BlockRow, BlockState, Reader, ReplicaHealth, is_due,
        marks::{DAY, has_passed},
    },
    tables::{rows::RetainedRow, txn::Rows},
};
use dfs_proto::{
    error::FsError,
    id::{BlockId, MinionId},
    minion::{Liveness, Task},
    time::Timestamp,
    timing::GARBAGE_GRACE_SHORT,
};

const GARBAGE_BLOCKS_MAX: u32 = 512;
const GARBAGE_ROWS_MAX: u32 = 4096;

/// Returns the grace period's cutoff and the current time. Readers have had time to learn of
/// changes before the cutoff.
///
/// Returns `None` until this leader has run for a full grace period. If the clock was set back, an
/// earlier leader's timestamps lie in the future.
pub(super) fn grace_ago(repair: &Repair) -> Option<(Timestamp, Timestamp)> {
    let grace = match repair.space.grants.lock().is_short(repair.now()) {
        true => GARBAGE_GRACE_SHORT,
        false => repair.timing().garbage_grace(),
    };
    if repair.now() < repair.since + grace {
        return None;
    }
    let now = repair.proposer.now();
    let grace = i128::try_from(grace.as_nanos()).unwrap_or(0);
    Some((Timestamp::from_nanos(now.as_nanos() - grace), now))
}

/// Runs one tick's share of the collection.
pub(crate) async fn collect_garbage(repair: &Repair) -> Result<(), FsError> {
    let Some((mut before, now)) = grace_ago(repair) else {
        return drop_decided(repair).await;
    };
    // A compaction's block is unused until its swap, however long its disks take for the seal.
    if let Some(since) = repair.jobs.lock().sealing_since() {
        let age = repair.now().saturating_sub(since) + GARBAGE_GRACE_SHORT;
        before = before.min(Timestamp::from_nanos(
            now.as_nanos() - age.as_nanos().cast_signed(),
        ));
    }
    let has_work =
        move |reader: &Reader| Ok(has_due(reader, (before, now))? || reader.has_garbage_rows()?);
    for _ in 0..STEPS_MAX {
        if !paged::query(&repair.reader, has_work).await? {
            break;
        }
        let blocks_max = GARBAGE_BLOCKS_MAX;
        let act = Act::CollectGarbage {
            before,
            blocks_max,
            rows_max: GARBAGE_ROWS_MAX,
        };
        match repair.act(act).await? {
            Outcome::Collected { more: true, .. } => {}
            _ => break,
        }
    }
    drop_decided(repair).await
}

/// Whether an undecided block has been unused for long enough. Decided blocks stay in the same list
/// until their minions drop them.
fn has_due(reader: &Reader, moments: (Timestamp, Timestamp)) -> Result<bool, FsError> {
    let mut after = BlockId(0);
    for _ in 0..STEPS_MAX {
        let page = reader.unused(after, PAGE)?;
        let Some((last, _, _)) = page.last() else {
            break;
        };
        after = *last;
        let mut waiting = page.iter().filter(|(_, _, decided)| !decided);
        if waiting.any(|(_, since, _)| is_due(*since, moments)) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Orders minions to drop the replicas of collected blocks. Does not wait for dead minions, or for
/// lost replicas on absent ones: a returning minion gets its drop orders then.
async fn drop_decided(repair: &Repair) -> Result<(), FsError> {
    let mut after = BlockId(0);
    let mut dropped = Vec::new();
    for _ in 0..STEPS_MAX {
        let page = paged::query(&repair.reader, move |reader| reader.unused(after, PAGE)).await?;
        let Some((last, _, _)) = page.last() else {
            break;
        };
        after = *last;
        let decided = page.iter().filter(|(_, _, decided)| *decided);
        let decided = Vec::from_iter(decided.map(|(block, ..)| *block));
        repair.preload(decided.clone()).await;
        // A later page may hold decisions that were applied during these waits.
        let mut settled = false;
        for block in &decided {
            if !settled {
                repair.settled().await?;
                if !repair.standby.wait_for_standby().await {
                    return Ok(());
                }
                settled = true;
            }
            // Do not trust the marker alone: the block must be `Collecting` and unreferenced.
            let row = repair.reader.block(*block)?;
            let Some(row) = row.filter(|row| row.state == BlockState::Collecting) else {
                continue;
            };
            if repair.reader.is_used(*block)? || repair.jobs.lock().is_compaction_source(*block) {
                continue;
            }
            let roster = repair.minions.roster.lock();
            let mut jobs = repair.jobs.lock();
            let placement = row.placement;
            for (minion, health) in &row.replicas {
                // Retain the row while unknown blocks are spared, or a reported replica would be
                // spared too.
                let is_gone = roster.get(*minion).is_none()
                    || roster.liveness(*minion) == Liveness::Dead && !repair.may_be_lost(*block);
                if is_gone || *health == ReplicaHealth::Lost && !roster.is_alive(*minion) {
                    dropped.push((*block, *minion, ReplicaNews::Dropped { placement }));
                } else {
                    jobs.orders.issue(*minion, *block, Task::Drop { placement });
                }
            }
        }
    }
    repair.log_news(dropped).await
}

/// Maximum blocks in one `Punch` command.
const JUDGED_MAX: usize = 16;
/// Maximum fragmented blocks examined per tick; each may have thousands of extents.
const EXAMINED_MAX: usize = 16;
/// Maximum punches ordered at once; each order may take tens of kilobytes.
const ORDERED_MAX: usize = 64;

/// The cursor of a cyclic scan over fragmented blocks.
#[derive(Debug, Default)]
pub(crate) struct Fragmentation {
    after: Option<BlockId>,
}

impl Fragmentation {
    /// Processes one page of fragmented blocks. A compaction changes rows on many pages of the tables, so it
    /// waits while the master `is_low` on space, unless writers need the minions' space.
    pub(crate) async fn step(&mut self, repair: &Repair, is_low: bool) -> Result<(), FsError> {
        let Some(moments) = grace_ago(repair) else {
            return Ok(());
        };
        let after = self.after.take().unwrap_or(BlockId(0));
        let page =
            paged::query(&repair.reader, move |reader| reader.fragmented(after, PAGE)).await?;
        let is_short = repair.space.grants.lock().is_short(repair.now());
        let may_compact = !is_low || is_short && !repair.space.reserve.lock().read_only();
        let due = page.iter().filter(|(block, mark)| {
            let is_worthwhile =
                mark.lost.is_none() || is_short || has_passed(mark.since, DAY, moments.1);
            // A punch could take bytes that have died since a compaction began.
            let is_read = || !mark.decided && repair.jobs.lock().is_compaction_source(*block);
            is_due(mark.since, moments) && is_worthwhile && !is_read()
        });
        let due: Vec<_> = due.take(EXAMINED_MAX).collect();
        // The next tick resumes after the last block examined.
        self.after = match due.len() == EXAMINED_MAX {
            true => due.last().map(|(block, ..)| *block),
            false => (page.last().filter(|_| page.len() == PAGE)).map(|(block, ..)| *block),
        };
        repair
            .preload(due.iter().map(|(block, ..)| *block).collect())
            .await;
        let (mut judged, mut decided) = (Vec::new(), Vec::new());
        for (block, mark) in due {
            let is_decided = mark.decided;
            let row = repair.reader.block(*block)?;
            let Some(row) = row.filter(BlockRow::is_settled) else {
                continue;
            };
            if !is_decided && is_in_doubt(repair, *block, &row) {
                continue;
            }
            if !is_decided && may_compact && is_compacted(repair, *block, &row).await? {
                continue;
            }
            let (list, max) = match is_decided {
                true => (&mut decided, ORDERED_MAX),
                false => (&mut judged, JUDGED_MAX),
            };
            list.push(*block);
            if list.len() == max {
                self.after = Some(*block);
                break;
            }
        }
        if !judged.is_empty() {
            repair.act(Act::Punch { blocks: judged }).await?;
        }
        order(repair, decided).await
    }
}

/// Whether a replica may have holes that the tables lack. A punch would hide the evidence, which is its
/// higher count of punches.
fn is_in_doubt(repair: &Repair, block: BlockId, row: &BlockRow) -> bool {
    let unreported = repair.unreported(block);
    row.counting()
        .any(|(minion, _)| unreported.contains(minion))
        || repair.replicas.findings.lock().concern(block)
}

/// Tries to compact the block. Returns whether that is running or pending.
async fn is_compacted(repair: &Repair, block: BlockId, row: &BlockRow) -> Result<bool, FsError> {
    let own = row.clone();
    let is_wasteful = paged::query(&repair.reader, move |reader| {
        // A copy of a retained block would free nothing.
        Ok(!reader.view_tables().has::<RetainedRow>(block)? && reader.is_wasteful(block, &own)?)
    });
    Ok(is_wasteful.await?
        && compaction::begin(repair, block, row).await? == compaction::Begun::Soon)
}

/// Orders the decided punches, and logs those that all minions have completed.
async fn order(repair: &Repair, decided: Vec<BlockId>) -> Result<(), FsError> {
    if decided.is_empty() {
        return Ok(());
    }
    for &block in &decided {
        paged::preload(&repair.reader, move |reader| reader.holes(block)).await;
    }
    // Orders may depend only on log entries that are synced and in a standby copy.
    repair.settled().await?;
    if !repair.standby.wait_for_standby().await {
        return Ok(());
    }
    let mut done = Vec::new();
    for block in decided {
        let (row, holes) = (repair.reader.block(block)?, repair.reader.holes(block)?);
        let (Some(row), Some(holes)) = (row, holes) else {
            continue;
        };
        let minions = expected(repair, &row);
        if repair.jobs.lock().advance_punch(block, &holes, &minions) {
            done.push((block, holes.count));
        }
    }
    if !done.is_empty() {
        repair.act(Act::Punched(done.clone())).await?;
        let mut jobs = repair.jobs.lock();
        done.iter().for_each(|(block, _)| jobs.end_punch(*block));
    }
    Ok(())
}

/// Returns the minions that must punch: those with a valid replica. A dead minion gets the order
/// after its next report.
fn expected(repair: &Repair, row: &BlockRow) -> Vec<MinionId> {
    let roster = repair.minions.roster.lock();
    let there = |minion: &MinionId| roster.liveness(*minion) != Liveness::Dead;
    row.counting()
        .map(|(minion, _)| *minion)
        .filter(there)
        .collect()
}
