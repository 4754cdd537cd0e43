//! Keeps current stripes whole by the minions' reports, and drops or revives the forms that a block has
//! beside its own.

use super::{choice::Wish, placement_inputs::PlacementInputs, plan::Step};
use crate::{
    paged,
    repair::{
        garbage::grace_ago,
        replica_plan::MOVED,
        state::{PAGE, Repair},
    },
};
use dfs_meta::{
    cold::{self, ColdChange, Form},
    command::ReplicaNews,
    reader::{BlockState, Reader, ReplicaHealth, is_due},
    tables::{
        rows::{DeclinedRow, StripeRow},
        txn::Rows,
    },
};
use dfs_proto::{
    block::ReplicaState,
    cold::{STRIPE_IDS, StripeId},
    error::FsError,
    id::{BlockId, MinionId},
    minion::{Liveness, Task},
    service::ColdRule,
};

/// The most changes of form in one tick. Each is a synced log entry.
const CHANGES_MAX: usize = 64;
/// The most files that one tick gives up or drops.
const DROPPED_MAX: usize = 1024;

/// The steps that one tick has found.
#[derive(Default)]
pub(crate) struct Upkeep {
    changes: Vec<ColdChange>,
    news: Vec<(BlockId, MinionId, ReplicaNews)>,
    /// Files to delete, each with its placement, and the block whose form must still be complete then.
    drops: Vec<(BlockId, MinionId, u32, Option<BlockId>)>,
}

impl PlacementInputs<'_> {
    /// Whether readers have had time to learn of the stripe's last change of role.
    fn is_past_grace(&self, stripe: &StripeRow) -> bool {
        grace_ago(self.repair).is_some_and(|moments| is_due(stripe.since, moments))
    }

    /// Whether a coded block should get copies.
    pub(crate) fn wants_copies(&self, form: &Form) -> Result<bool, FsError> {
        // These tests spare most blocks of each survey the whole judgement.
        let is_declined = self
            .repair
            .reader
            .view_tables()
            .has::<DeclinedRow>(form.block)?;
        let is_never = self.repair.cold.lock().rule(form.block) == ColdRule::Never;
        Ok((is_declined || is_never) && self.wish(form)? == Wish::Copies)
    }

    /// Orders the rebuild of a queued shard, or takes the shard out of the queue.
    pub(crate) async fn rebuild(&self, shard: BlockId) -> Result<(), FsError> {
        let (repair, id) = (self.repair, StripeId::around(shard));
        let stripe = repair.reader.view_tables().row::<StripeRow>(id)?;
        let row = stripe
            .as_ref()
            .map(|stripe| repair.reader.block(stripe.outline.block))
            .transpose()?
            .flatten();
        let current = stripe.zip(row).filter(|(_, row)| row.stripe() == Some(id));
        let step = current.map(|(stripe, row)| {
            (
                self.health(&stripe).step(self.tolerance(&row)),
                stripe.outline.shard_bytes,
            )
        });
        match step {
            Some((Step::Rebuild { index, to, left }, length)) if id.shard(index) == shard => {
                let Some(to) = repair.jobs.lock().copy_target(shard, &to) else {
                    return Ok(());
                };
                // Orders may depend only on synced log entries.
                repair.settled().await?;
                tracing::debug!(%shard, %to, "ordering a rebuild");
                repair.jobs.lock().order_copy(
                    shard,
                    to,
                    Task::Rebuild {
                        length,
                        urgent: left != MOVED,
                    },
                    repair.now(),
                );
            }
            _ => repair.jobs.lock().dequeue_copy(shard),
        }
        Ok(())
    }
}

impl Upkeep {
    /// Whether no step was found.
    pub(crate) fn is_empty(&self) -> bool {
        self.changes.is_empty() && self.news.is_empty() && self.drops.is_empty()
    }

    /// Plans the steps of a coded block. Returns whether it should get copies.
    pub(crate) fn look(
        &mut self,
        inputs: &PlacementInputs<'_>,
        form: &Form,
        stripe: &StripeRow,
    ) -> Result<bool, FsError> {
        let (id, placement, health) = (
            stripe.outline.stripe,
            stripe.placement,
            inputs.health(stripe),
        );
        match health.step(inputs.tolerance(&form.row)) {
            Step::Rebuild { index, left, .. } => {
                inputs.repair.jobs.lock().want_copy(id.shard(index), left)
            }
            Step::GiveUp(index, minion) => {
                self.news
                    .push((id.shard(index), minion, ReplicaNews::Surplus { placement }))
            }
            Step::Remove(shards) => {
                self.drops.extend(
                    shards
                        .into_iter()
                        .map(|(index, minion)| (id.shard(index), minion, placement, None)),
                );
            }
            // The scan of cold data would take too long to reach the block.
            Step::Narrow | Step::Recode if !health.has_parity() => inputs
                .repair
                .cold
                .lock()
                .enqueue(super::state::Reason::Needed, form.block),
            Step::Nothing | Step::Narrow | Step::Recode => {}
        }
        let (wants_copies, good) = (inputs.wants_copies(form)?, inputs.good_copies(form));
        if form.row.replicas.is_empty() {
            return Ok(wants_copies);
        }
        let is_unfit = !stripe.is_verified || !health.may_be_readable();
        if is_unfit && !good.is_empty() || wants_copies && good.len() >= inputs.copies(&form.row) {
            self.changes.push(ColdChange::Restore(form.block));
        } else if !wants_copies && inputs.is_complete(form) {
            match inputs.is_past_grace(stripe) {
                true => self.release(inputs, form, stripe.is_verified),
                false => inputs.repair.replicas.survey.lock().touch([form.block]),
            }
        }
        Ok(wants_copies)
    }

    /// Gives up a coded block's copies, and then drops them. Those of a dead minion wait for its return.
    fn release(&mut self, inputs: &PlacementInputs<'_>, form: &Form, is_verified: bool) {
        let (block, placement) = (form.block, form.row.placement);
        let reachable = form
            .row
            .replicas
            .iter()
            .filter(|(minion, _)| inputs.serves(*minion) || inputs.minion(*minion).is_none());
        let (lost, whole): (Vec<_>, Vec<_>) =
            reachable.partition(|(_, health)| *health == ReplicaHealth::Lost);
        if is_verified && !whole.is_empty() {
            self.changes.push(ColdChange::Release(
                block,
                placement,
                whole.iter().map(|(minion, _)| *minion).collect(),
            ));
        }
        self.drops.extend(
            lost.iter()
                .map(|(minion, _)| (block, *minion, placement, Some(block))),
        );
    }

    /// Plans the steps of the next spare stripes.
    pub(crate) fn look_at_spares(
        &mut self,
        inputs: &PlacementInputs<'_>,
        after: &mut Option<StripeId>,
    ) -> Result<(), FsError> {
        let repair = inputs.repair;
        let page = cold::spares(
            &repair.reader.view_tables(),
            after.unwrap_or(StripeId(0)),
            PAGE,
        )?;
        *after = page.get(PAGE - 1).map(|stripe| stripe.outline.stripe);
        for stripe in page {
            let id = stripe.outline.stripe;
            if stripe.is_dropped {
                self.drops.extend(
                    stripe
                        .shards
                        .iter()
                        .map(|one| (id.shard(one.index), one.minion, stripe.placement, None)),
                );
            } else if !repair.cold.lock().conversions.contains_key(&id) {
                let form = cold::form(&repair.reader.view_tables(), stripe.outline.block)?;
                self.changes.extend(fate(inputs, &stripe, form));
            }
        }
        Ok(())
    }

    /// Logs the changes, and orders the deletions (N10).
    pub(crate) async fn act(mut self, inputs: &PlacementInputs<'_>) -> Result<(), FsError> {
        let repair = inputs.repair;
        // Masters with unequal settings disagree about completeness.
        if repair.host.has_unequal_settings() {
            self.changes
                .retain(|change| matches!(change, ColdChange::FallBack(_)));
            (self.news, self.drops) = Default::default();
        }
        self.drops.truncate(DROPPED_MAX);
        self.news.truncate(DROPPED_MAX);
        for change in self.changes.into_iter().take(CHANGES_MAX) {
            tracing::debug!(?change, "changing the form of a block");
            inputs.log(change).await?;
        }
        if !self.drops.is_empty() {
            repair.settled().await?;
            if repair.standby.wait_for_standby().await {
                order_drops(&PlacementInputs::of(repair)?, &self.drops, &mut self.news)?;
            }
        }
        repair.log_news(self.news).await
    }
}

/// Decides about a spare stripe that no conversion is building.
fn fate(
    inputs: &PlacementInputs<'_>,
    stripe: &StripeRow,
    form: Option<Form>,
) -> Option<ColdChange> {
    let (repair, id, health) = (inputs.repair, stripe.outline.stripe, inputs.health(stripe));
    let Some(form) = form.filter(|form| form.row.state != BlockState::Collecting) else {
        let is_spared = repair.may_be_lost(stripe.outline.block) || repair.may_be_lost(id.whole());
        return (!is_spared).then_some(ColdChange::Drop(id));
    };
    let is_on_trust = form
        .stripe
        .as_ref()
        .is_some_and(|current| !current.is_verified);
    let is_readable = inputs.may_be_readable(&form);
    if health.may_be_readable() && (!is_readable || is_on_trust && stripe.is_verified) {
        return Some(ColdChange::FallBack(id));
    }
    // No reader has used a stripe that this leader has abandoned. An unfinished one would pile up beside a weak form.
    let is_abandoned = !stripe.is_verified && id.whole().epoch() == repair.ids.epoch();
    let may_go = match is_abandoned {
        true => inputs.is_complete(&form) || is_readable && !health.may_be_readable(),
        false => {
            inputs.is_complete(&form)
                && inputs.is_past_grace(stripe)
                && !(is_on_trust && health.has_silent_holder())
                && (stripe.is_verified || !repair.may_be_lost(id.whole()))
        }
    };
    may_go.then_some(ColdChange::Drop(id))
}

fn order_drops(
    inputs: &PlacementInputs<'_>,
    drops: &[(BlockId, MinionId, u32, Option<BlockId>)],
    news: &mut Vec<(BlockId, MinionId, ReplicaNews)>,
) -> Result<(), FsError> {
    let repair = inputs.repair;
    for &(file, minion, placement, beside) in drops {
        let is_current = match beside {
            Some(block) => {
                let form = cold::form(&repair.reader.view_tables(), block)?;
                form.is_some_and(|form| {
                    form.row.placement == placement && inputs.is_complete(&form)
                })
            }
            None => repair
                .reader
                .view_tables()
                .row::<StripeRow>(StripeId::around(file))?
                .is_some_and(|row| row.placement == placement),
        };
        match inputs.minion(minion).map(|one| one.liveness) {
            _ if !is_current => {}
            // A minion that returns reports the file, and it is then described and dropped.
            None | Some(Liveness::Dead) => news.extend([
                (file, minion, ReplicaNews::Lost),
                (file, minion, ReplicaNews::Dropped { placement }),
            ]),
            Some(_) => {
                let orders = &mut repair.jobs.lock().orders;
                if !orders.copies(minion, file) {
                    orders.issue(minion, file, Task::Drop { placement });
                }
            }
        }
    }
    Ok(())
}

type News = Vec<(BlockId, MinionId, ReplicaNews)>;

/// Acts on one reported shard. No shard is dropped here: only `upkeep` sees the other forms.
pub(crate) fn compare(
    repair: &Repair,
    minion: MinionId,
    held: &ReplicaState,
    news: &mut News,
) -> Result<(), FsError> {
    let Some((id, index)) = held.block.as_shard() else {
        return Ok(());
    };
    let order = |task| {
        let orders = &mut repair.jobs.lock().orders;
        // A running rebuild is compared on completion.
        if !orders.copies(minion, held.block) {
            orders.issue_or_have_reported(minion, held.block, task);
        }
    };
    let Some(stripe) = repair.reader.view_tables().row::<StripeRow>(id)? else {
        order(Task::Describe);
        return Ok(());
    };
    let listed = stripe
        .shards
        .iter()
        .find(|one| (one.index, one.minion) == (index, minion));
    let length = stripe.outline.shard_bytes;
    let is_intact = held.sealed && held.length == length && !held.damaged;
    match listed.map(|one| one.health) {
        Some(ReplicaHealth::Whole) if held.damaged => {
            repair.replicas.note_damaged(held.block, minion)
        }
        Some(ReplicaHealth::Whole) if is_intact => {}
        // The other shards of a stripe that is being adopted.
        _ if is_intact && !stripe.is_dropped && !stripe.is_verified && listed.is_none() => {
            order(Task::Describe)
        }
        _ if is_intact && !stripe.is_dropped => order(Task::Rebuild {
            length,
            urgent: false,
        }),
        Some(ReplicaHealth::Lost) => {}
        _ => news.push((held.block, minion, ReplicaNews::Worthless)),
    }
    Ok(())
}

/// Finds the shards in `(from, to]` that the minion should hold but did not report.
pub(crate) async fn find_missing(
    repair: &Repair,
    minion: MinionId,
    (from, to): (BlockId, BlockId),
    named: &[ReplicaState],
    news: &mut News,
) -> Result<(), FsError> {
    let mut next = StripeId::around(if from.is_shard() { from } else { BlockId(0) });
    while next.shard(0) <= to {
        let read = move |reader: &Reader| Ok(cold::stripes(&reader.view_tables(), next, PAGE)?);
        paged::preload(&repair.reader, read).await;
        let page = read(&repair.reader)?;
        for stripe in &page {
            let shards = stripe
                .whole()
                .filter(|one| one.minion == minion)
                .map(|one| stripe.outline.stripe.shard(one.index));
            let is_missing = |shard: &BlockId| {
                from < *shard
                    && *shard <= to
                    && named
                        .binary_search_by_key(shard, |held| held.block)
                        .is_err()
            };
            news.extend(
                shards
                    .filter(is_missing)
                    .map(|shard| (shard, minion, ReplicaNews::Lost)),
            );
        }
        if news.len() >= PAGE {
            repair.log_news(std::mem::take(news)).await?;
        }
        let Some(after) = page
            .get(PAGE - 1)
            .and_then(|last| last.outline.stripe.0.checked_add(STRIPE_IDS))
        else {
            break;
        };
        next = StripeId(after);
        tokio::task::yield_now().await;
    }
    Ok(())
}
