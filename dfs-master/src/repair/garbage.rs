//! Collects unreferenced blocks after a grace period, and orders their replicas dropped (D5, N10).

use super::state::{PAGE, Repair, STEPS_MAX};
use crate::paged;
use dfs_meta::{
    command::{Act, Outcome, ReplicaNews},
    reader::{BlockState, Reader, ReplicaHealth, is_due},
};
use dfs_proto::{
    error::FsError,
    id::BlockId,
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
