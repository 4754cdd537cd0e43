//! Re-replicates under-replicated blocks and drops surplus replicas.

use super::{
    replica_plan::{RepairMinion, ReplicaPlan, Wanted, replica_plan},
    state::{PAGE, Repair, STEPS_MAX},
    survey::Use,
};
use dfs_meta::{
    command::{Act, ReplicaNews},
    reader::BlockRow,
};
use dfs_proto::{
    error::FsError,
    extent::BLOCK_BYTES_MAX,
    id::{BlockId, MinionId},
    minion::{Liveness, Task},
};
use std::collections::BTreeMap;

/// Maximum queued blocks examined per tick.
const EXAMINED_MAX: usize = 256;
/// Maximum replicas dropped per tick.
const DROPPED_MAX: usize = 256;

/// The replicas that a survey step has selected for removal.
#[derive(Debug, Default)]
pub(super) struct Found {
    /// Replicas to mark as surplus.
    give_up: Vec<(BlockId, MinionId, u32)>,
    /// Leftover replicas to delete from their minions.
    remove: Vec<(BlockId, Vec<MinionId>, u32)>,
}

/// Returns the inputs of repair planning: the minions' state and the replication targets.
pub(super) fn repair_minions(repair: &Repair) -> (Vec<RepairMinion>, Wanted) {
    let copies = repair.minions.copies(None);
    let count = |copies: u32| usize::try_from(copies).unwrap_or(usize::MAX);
    let (now, away) = (repair.now(), repair.away());
    let roster = repair.minions.roster.lock();
    let repair_minion = |(minion, member): (MinionId, &crate::minions::Member)| RepairMinion {
        minion,
        host: member.registration.host.clone(),
        rack: member.registration.rack.clone(),
        liveness: match member.liveness {
            // The minion has not reported since this master started or since it was dead. Drop no
            // other replica on the strength of its unconfirmed ones.
            Liveness::Alive if member.report_wanted => Liveness::Suspect,
            liveness => liveness,
        },
        silence: now.saturating_sub(member.heard),
        has_disk: member.disks.iter().any(|disk| disk.failed.is_none()),
        free: member.largest_free(),
        fill: member.thousandths(member.room() - member.free()),
        share: member.thousandths(u64::from(BLOCK_BYTES_MAX)),
        leaves: member.drains,
        is_away: away.contains(&member.registration.host),
    };
    let wanted = Wanted {
        copies: count(copies.wanted),
        least: count(copies.least),
        patience: repair.host.settings.repair_after,
        room: u64::from(BLOCK_BYTES_MAX),
    };
    (roster.iter().map(repair_minion).collect(), wanted)
}

impl Found {
    /// Plans the repair of a page of blocks.
    pub(super) fn look(
        &mut self,
        repair: &Repair,
        page: &[(BlockId, BlockRow)],
        (repair_minions, wanted): &(Vec<RepairMinion>, Wanted),
    ) {
        for (block, row) in page {
            let damaged = |minion| repair.replicas.is_damaged(*block, minion);
            let replica_plan = replica_plan(row, *wanted, repair_minions, damaged);
            let mut jobs = repair.jobs.lock();
            match replica_plan {
                ReplicaPlan::Copy { left, .. } => jobs.want_copy(*block, left),
                ReplicaPlan::Nothing => jobs.dequeue_copy(*block),
                ReplicaPlan::GiveUp(minion) => {
                    jobs.dequeue_copy(*block);
                    if self.give_up.len() < DROPPED_MAX {
                        self.give_up.push((*block, minion, row.placement));
                    }
                }
                ReplicaPlan::Remove(minions) => {
                    jobs.dequeue_copy(*block);
                    if self.remove.len() < DROPPED_MAX {
                        self.remove.push((*block, minions, row.placement));
                    }
                }
            }
        }
    }

    /// Logs the surplus replicas and orders the deletions.
    pub(crate) async fn act(self, repair: &Repair) -> Result<(), FsError> {
        let Found { give_up, remove } = self;
        // Masters with unequal settings would drop and copy the same replicas in turns.
        if !give_up.is_empty() && !repair.host.has_unequal_settings() {
            let news = give_up.into_iter().map(|(block, minion, placement)| {
                tracing::debug!(%block, %minion, "dropping a surplus replica");
                (block, minion, ReplicaNews::Surplus { placement })
            });
            repair.act(Act::Replicas(news.collect())).await?;
        }
        if !remove.is_empty() {
            repair.settled().await?;
            let gone = order_removal(repair, remove)?;
            if !gone.is_empty() {
                repair.act(Act::Replicas(gone)).await?;
            }
        }
        Ok(())
    }
}

/// Orders leftover replicas deleted, and returns those on removed minions as dropped. Skips
/// replicas whose placement has changed or that have a copy order pending.
fn order_removal(
    repair: &Repair,
    remove: Vec<(BlockId, Vec<MinionId>, u32)>,
) -> Result<Vec<(BlockId, MinionId, ReplicaNews)>, FsError> {
    let mut gone = Vec::new();
    for (block, minions, placement) in remove {
        let row = repair.reader.block(block)?;
        if row.is_none_or(|row| row.placement != placement) {
            continue;
        }
        let roster = repair.minions.roster.lock();
        let mut jobs = repair.jobs.lock();
        for minion in minions {
            match roster.get(minion) {
                Some(_) if jobs.orders.copies(minion, block) => {}
                Some(_) => drop(jobs.orders.issue(minion, block, Task::Drop { placement })),
                None => gone.push((block, minion, ReplicaNews::Dropped { placement })),
            }
        }
    }
    Ok(gone)
}

/// Orders idle minions to copy the blocks with the fewest replicas.
pub(crate) async fn advance_copies(repair: &Repair) -> Result<(), FsError> {
    let now = repair.now();
    let timed_out = {
        let roster = repair.minions.roster.lock();
        let mut jobs = repair.jobs.lock();
        jobs.expire_copies(now, |minion| !roster.is_alive(minion))
    };
    for (block, minion) in timed_out {
        tracing::info!(%block, %minion, "re-replication timed out and will be retried");
    }
    let next: Vec<BlockId> = repair
        .jobs
        .lock()
        .due_copies(now)
        .take(EXAMINED_MAX)
        .collect();
    if next.is_empty() {
        return Ok(());
    }
    let (repair_minions, wanted) = repair_minions(repair);
    let mut settled = false;
    for block in next {
        let row = repair.reader.block(block)?;
        let damaged = |minion| repair.replicas.is_damaged(block, minion);
        let found = row
            .as_ref()
            .map(|row| replica_plan(row, wanted, &repair_minions, damaged));
        let (Some(row), Some(ReplicaPlan::Copy { left, to, from })) = (&row, found) else {
            repair.jobs.lock().dequeue_copy(block);
            continue;
        };
        let Some(to) = repair.jobs.lock().copy_target(block, &to) else {
            continue;
        };
        if !settled {
            // Orders may depend only on synced log entries.
            repair.settled().await?;
            settled = true;
        }
        order(repair, (block, row), left, to, &from);
    }
    Ok(())
}

fn order(
    repair: &Repair,
    (block, row): (BlockId, &BlockRow),
    left: usize,
    to: MinionId,
    from: &[MinionId],
) {
    let Some(length) = row.sealed() else { return };
    let sources = {
        let roster = repair.minions.roster.lock();
        let addresses = |minion: &MinionId| {
            let member = roster.get(*minion);
            member.map_or_else(Vec::new, |m| m.registration.addresses.clone())
        };
        from.iter()
            .map(|minion| (*minion, addresses(minion)))
            .collect()
    };
    tracing::debug!(%block, %to, ?from, "ordering re-replication");
    let task = Task::Copy {
        session: row.session,
        length,
        urgent: left <= 1,
        sources,
    };
    repair.jobs.lock().order_copy(block, to, task, repair.now());
}

/// Counts the replicas of the next blocks, and plans the steps that they need.
pub(crate) async fn survey(repair: &Repair) -> Result<(), FsError> {
    let repair_minions = repair_minions(repair);
    let stay = repair.minions.roster.lock().staying();
    let copies = (repair_minions.1.copies, stay);
    let mut found = Found::default();
    for _ in 0..STEPS_MAX {
        let after = repair.replicas.survey.lock().after.unwrap_or(BlockId(0));
        let page = repair.reader.blocks(after, PAGE)?;
        let liveness: BTreeMap<_, _> = {
            let roster = repair.minions.roster.lock();
            roster
                .iter()
                .map(|(minion, member)| (minion, member.liveness))
                .collect()
        };
        let there = |block, minion| {
            let alive = liveness.get(&minion) == Some(&Liveness::Alive);
            alive && !repair.replicas.is_damaged(block, minion)
        };
        let use_of = |block, good| match repair.reader.is_used(block) {
            Ok(false) => Use::Nothing,
            _ if good == 0 && repair.reader.is_present(block) == Ok(false) => Use::Past,
            _ => Use::Present,
        };
        repair
            .replicas
            .survey
            .lock()
            .page(&page, copies, there, use_of);
        found.look(repair, &page, &repair_minions);
        if page.is_empty() {
            break;
        }
    }
    found.act(repair).await
}
