//! Re-replicates under-replicated blocks and drops surplus replicas.

use super::{
    cold::{PlacementInputs, upkeep::Upkeep},
    replica_plan::{MOVED, ReplicaPlan, replica_plan},
    state::{PAGE, Repair, STEPS_MAX},
    survey::Use,
};
use crate::paged;
use dfs_host::paging;
use dfs_meta::{
    cold::{Form, form, forms},
    command::{Act, ReplicaNews},
    reader::{BlockRow, Reader},
};
use dfs_proto::{
    error::FsError,
    id::{BlockId, MinionId},
    minion::{Liveness, Task},
};
use std::collections::BTreeMap;

/// Maximum queued blocks examined per tick.
const EXAMINED_MAX: usize = 256;
/// Maximum replicas dropped per tick.
const DROPPED_MAX: usize = 256;

/// The replicas that a survey step has selected for removal.
#[derive(Default)]
pub(super) struct Found {
    /// The steps of coded blocks.
    upkeep: Upkeep,
    /// Replicas to mark as surplus.
    give_up: Vec<(BlockId, MinionId, u32)>,
    /// Leftover replicas to delete from their minions.
    remove: Vec<(BlockId, Vec<MinionId>, u32)>,
}

impl Found {
    /// Plans the repair of a page of blocks.
    fn look(
        &mut self,
        repair: &Repair,
        page: &[Form],
        inputs: &PlacementInputs<'_>,
    ) -> Result<(), FsError> {
        for form @ Form { block, row, stripe } in page {
            let wants_copies = match stripe {
                Some(stripe) => self.upkeep.look(inputs, form, stripe)?,
                None => true,
            };
            let replica_plan = if wants_copies {
                plan(repair, form, inputs)
            } else {
                ReplicaPlan::Nothing
            };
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
        Ok(())
    }

    /// Logs the surplus replicas and orders the deletions.
    async fn act(self, repair: &Repair, inputs: &PlacementInputs<'_>) -> Result<(), FsError> {
        let Found {
            upkeep,
            give_up,
            remove,
        } = self;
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
        upkeep.act(inputs).await
    }
}

/// The next step for a block's copies. Beside a stripe, they only grow, and only into spare room.
fn plan(repair: &Repair, form: &Form, inputs: &PlacementInputs<'_>) -> ReplicaPlan {
    let (minions, wanted) = &inputs.for_copies;
    let damaged = |minion| repair.replicas.is_damaged(form.block, minion);
    match replica_plan(&form.row, *wanted, minions, damaged) {
        plan if form.stripe.is_none() => plan,
        ReplicaPlan::Copy { mut to, .. } => {
            // A minion's figures lack its running copies.
            to.retain(|minion| {
                inputs.spares_room(*minion, form) && !repair.jobs.lock().is_copying(*minion)
            });
            match to.is_empty() {
                true => ReplicaPlan::Nothing,
                false => ReplicaPlan::Copy {
                    left: MOVED,
                    to,
                    from: form.holders(),
                },
            }
        }
        _ => ReplicaPlan::Nothing,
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
    repair.preload(next.clone()).await;
    let inputs = PlacementInputs::of(repair)?;
    let mut settled = false;
    for block in next {
        if block.is_shard() {
            inputs.rebuild(block).await?;
            continue;
        }
        let form = form(&repair.reader.view_tables(), block)?;
        let found = match &form {
            Some(form) if form.stripe.is_none() || inputs.wants_copies(form)? => {
                plan(repair, form, &inputs)
            }
            _ => ReplicaPlan::Nothing,
        };
        let (Some(Form { row, .. }), ReplicaPlan::Copy { left, to, from }) = (&form, found) else {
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

/// Preloads the survey's next pages, and returns their number. A block that lacks copies needs a
/// read of its own, so a leader that is paging takes fewer of those.
async fn preload_survey(repair: &Repair) -> Result<usize, FsError> {
    let from = repair.replicas.survey.lock().after.unwrap_or(BlockId(0));
    let usual = repair.minions.copies(None).wanted as usize;
    let (alive, stay) = {
        let roster = repair.minions.roster.lock();
        let alive = roster
            .iter()
            .map(|(minion, _)| minion)
            .filter(|one| roster.is_alive(*one));
        (Vec::from_iter(alive), roster.staying())
    };
    let lacking_max = if paging::is_active() {
        EXAMINED_MAX
    } else {
        usize::MAX
    };
    let read = move |reader: &Reader| {
        let (mut after, mut lacking) = (from, 0);
        for pages in 1..=STEPS_MAX {
            let page = forms(&reader.view_tables(), after, PAGE)?;
            let Some(last) = page.last() else { break };
            after = last.block;
            for form in &page {
                if form.copies(|_, minion| alive.contains(&minion))
                    < form.row.wants.copies(usual, stay)
                {
                    reader.is_used(form.block)?;
                    lacking += 1;
                }
            }
            if lacking > lacking_max {
                return Ok(pages);
            }
        }
        Ok(STEPS_MAX)
    };
    paged::query(&repair.reader, read).await
}

/// Counts the replicas of the next blocks, and plans the steps that they need.
pub(crate) async fn survey(repair: &Repair) -> Result<(), FsError> {
    let pages = preload_survey(repair).await?;
    let inputs = PlacementInputs::of(repair)?;
    let stay = repair.minions.roster.lock().staying();
    let copies = (inputs.for_copies.1.copies, stay);
    let mut found = Found::default();
    for _ in 0..pages {
        let after = repair.replicas.survey.lock().after.unwrap_or(BlockId(0));
        let page = forms(&repair.reader.view_tables(), after, PAGE)?;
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
        found.look(repair, &page, &inputs)?;
        if page.is_empty() {
            break;
        }
    }
    let mut after = repair.replicas.survey.lock().after_spare;
    found.upkeep.look_at_spares(&inputs, &mut after)?;
    repair.replicas.survey.lock().after_spare = after;
    found.act(repair, &inputs).await
}
