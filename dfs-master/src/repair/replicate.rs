//! Re-replicates under-replicated blocks and drops surplus replicas.

use super::{
    cold::{PlacementInputs, upkeep::Upkeep},
    replica_plan::{MOVED, ReplicaPlan, replica_plan},
    state::Repair,
};
use dfs_meta::{
    cold::{Form, form},
    command::ReplicaNews,
    reader::{BlockRow, ReplicaHealth},
};
use dfs_proto::{
    checksum::mix,
    error::FsError,
    id::{BlockId, MinionId},
    minion::Task,
};

/// Maximum queued blocks examined per tick.
const EXAMINED_MAX: usize = 256;
/// The most sets of replicas without a plan that one page remembers.
const QUIET_MAX: usize = 8;

/// The steps that a page of blocks needs.
#[derive(Default)]
pub(super) struct Found {
    /// The steps of coded blocks.
    pub(super) upkeep: Upkeep,
    /// Replicas to mark as surplus.
    give_up: Vec<(BlockId, MinionId, u32)>,
    /// Leftover replicas to delete from their minions.
    remove: Vec<(BlockId, Vec<MinionId>, u32)>,
    /// Whether a block was queued for a copy.
    pub(super) has_queued: bool,
}

impl Found {
    /// Plans the repair of a page of blocks.
    pub(super) fn look(
        &mut self,
        repair: &Repair,
        page: &[Form],
        inputs: &PlacementInputs<'_>,
    ) -> Result<(), FsError> {
        let (is_intact, mut quiet) = (
            repair.replicas.damaged.lock().is_empty(),
            Vec::<&BlockRow>::new(),
        );
        for form @ Form { block, row, stripe } in page {
            // Without damage, blocks with the same replicas have the same plan.
            let is_plain = is_intact && stripe.is_none() && row.sealed() > Some(0);
            if is_plain
                && quiet
                    .iter()
                    .any(|one| one.wants == row.wants && one.replicas == row.replicas)
            {
                continue;
            }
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
                ReplicaPlan::Copy { left, .. } => {
                    jobs.want_copy(*block, left);
                    self.has_queued = true;
                    continue;
                }
                ReplicaPlan::Nothing
                    if is_plain && quiet.len() < QUIET_MAX && !jobs.has_backlog() =>
                {
                    quiet.push(row)
                }
                ReplicaPlan::Nothing => {}
                ReplicaPlan::GiveUp(minion) => self.give_up.push((*block, minion, row.placement)),
                ReplicaPlan::Remove(minions) => self.remove.push((*block, minions, row.placement)),
            }
            jobs.dequeue_copy(*block);
        }
        Ok(())
    }

    /// Logs the surplus replicas and orders the deletions. Another round follows, for any that did not fit.
    pub(super) async fn act(
        self,
        repair: &Repair,
        inputs: &PlacementInputs<'_>,
    ) -> Result<(), FsError> {
        let Found {
            upkeep,
            give_up,
            remove,
            ..
        } = self;
        if !give_up.is_empty() || !remove.is_empty() || !upkeep.is_empty() {
            repair.replicas.survey.lock().stir();
        }
        // Masters with unequal settings would drop and copy the same replicas in turns.
        if !repair.host.has_unequal_settings() {
            let news = give_up.into_iter().map(|(block, minion, placement)| {
                tracing::debug!(%block, %minion, "dropping a surplus replica");
                (block, minion, ReplicaNews::Surplus { placement })
            });
            repair.log_news(news.collect()).await?;
        }
        if !remove.is_empty() {
            repair.settled().await?;
            repair.log_news(order_removal(repair, remove)?).await?;
        }
        upkeep.act(inputs).await
    }
}

/// The next step for a block's copies. Beside a stripe, they only grow, and only into spare room.
fn plan(repair: &Repair, form: &Form, inputs: &PlacementInputs<'_>) -> ReplicaPlan {
    if repair.replicas.findings.lock().has_lost(form.block) {
        return ReplicaPlan::Nothing;
    }
    let (minions, wanted) = (&inputs.minions, &inputs.wanted);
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
    let (_alone, now) = (repair.ordering.lock().await, repair.now());
    let timed_out = {
        let roster = repair.minions.roster.lock();
        let mut jobs = repair.jobs.lock();
        let described = roster
            .iter()
            .filter(|(_, member)| !member.disk_notes.is_empty());
        jobs.disks = described
            .map(|(minion, member)| (minion, member.working_disks()))
            .collect();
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
        let (roster, mut from) = (repair.minions.roster.lock(), from.to_vec());
        // The intact replicas take turns as the first source.
        let is_good = |minion: &&MinionId| {
            roster.get(**minion).is_some_and(|member| member.serves())
                && row.replicas.contains(&(**minion, ReplicaHealth::Whole))
                && !repair.replicas.is_damaged(block, **minion)
        };
        let good = from.iter().take_while(is_good).count();
        let turn = mix(block.0).checked_rem(good as u64).unwrap_or(0);
        from[..good].rotate_left(usize::try_from(turn).unwrap_or(0));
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
        urgent: left != MOVED,
        sources,
    };
    repair.jobs.lock().order_copy(block, to, task, repair.now());
}
