//! Drives a conversion: one minion encodes, the holders fetch, another minion verifies, and one command switches.
//!
//! Any failure abandons the stripe. It stays spare, and `upkeep` drops it.

use super::{
    choice::{FILLS, Wish},
    placement_inputs::PlacementInputs,
    shape::{Claim, Relief},
    state::{Conversion, Reason, Stage},
};
use crate::repair::state::Repair;
use dfs_meta::{
    cold::{self, ColdChange, Form},
    command::ReplicaNews,
    tables::{
        rows::{DeclinedRow, StripeRow},
        txn::Rows,
    },
};
use dfs_proto::{
    cold::{Outline, StripeId, StripeNews, StripeShape},
    error::FsError,
    id::{BlockId, MinionId},
    minion::{Coding, Task},
    timing::BLOCK_COPY_AWAITED,
};

/// The most queued blocks that one tick examines.
const EXAMINED_MAX: usize = 64;

/// Advances each conversion, and starts new ones on idle minions.
pub(crate) async fn advance_conversions(repair: &Repair) -> Result<(), FsError> {
    let (running, queued) = {
        let cold = repair.cold.lock();
        (
            cold.conversions.clone(),
            Vec::from_iter(cold.queue.iter().take(EXAMINED_MAX).copied()),
        )
    };
    if running.is_empty() && queued.is_empty() {
        return Ok(());
    }
    let inputs = PlacementInputs::of(repair)?;
    for (stripe, conversion) in running {
        if !advance(&inputs, stripe, &conversion).await? {
            end(repair, stripe, true);
        }
    }
    for entry in queued {
        if start(&inputs, entry.1).await? {
            repair.cold.lock().queue.remove(&entry);
        }
    }
    Ok(())
}

impl PlacementInputs<'_> {
    /// The reason why no block gets a stripe for this reason now, as a clause.
    pub(super) fn obstacle(&self, reason: Reason) -> Option<String> {
        let is_optional = reason != Reason::Needed;
        if self.repair.host.has_unequal_settings() {
            Some("waits for equal settings on all masters".to_owned())
        } else if let Some(host) = self.awaited().filter(|_| is_optional) {
            Some(format!("waits for the minion on {host}"))
        } else {
            (is_optional && self.repair.jobs.lock().has_hopeful_repairs())
                .then(|| "waits for repairs".to_owned())
        }
    }

    /// The holders of a stripe, beside the shards that other conversions are about to place.
    fn holders(
        &self,
        form: &Form,
        shape: StripeShape,
        mut claim: Claim,
        counts: impl Fn(&Stage) -> bool,
    ) -> Option<Vec<MinionId>> {
        claim.coming = {
            let cold = self.repair.cold.lock();
            let others = cold.conversions.values().filter(|one| counts(&one.stage));
            others.map(|one| one.room).sum()
        };
        let holders = self
            .tolerance(&form.row)
            .place(shape, &claim.takers(shape, &self.minions))?;
        // The first data shards get more reads, because many files are read only at their start.
        let mut holders = Vec::from_iter(holders.iter().map(|one| one.minion));
        holders.rotate_left(usize::try_from(form.block.0 % u64::from(shape.shards())).unwrap_or(0));
        Some(holders)
    }

    /// The minions that can read the whole block and take orders about stripes.
    fn readers(&self, form: &Form) -> Vec<MinionId> {
        let mut readers = if form.stripe.is_some() {
            form.holders()
        } else {
            self.good_copies(form)
        };
        readers.retain(|minion| self.serves(*minion));
        readers
    }
}

/// The source of a stripe. `None` if the block's holes contradict its extents.
fn coding(repair: &Repair, form: &Form) -> Result<Option<Coding>, FsError> {
    let holes = repair.reader.holes(form.block)?;
    let is_known = holes.is_some() || form.row.punched == 0;
    let (block, holes) = (
        form.block,
        holes.map(|holes| holes.ranges).unwrap_or_default(),
    );
    Ok(form.row.sealed().filter(|_| is_known).map(|length| Coding {
        block,
        length,
        holes,
    }))
}

/// Returns whether the block leaves the queue. The scan brings it back if it is still due.
async fn start(inputs: &PlacementInputs<'_>, block: BlockId) -> Result<bool, FsError> {
    let (repair, now) = (inputs.repair, inputs.repair.now());
    let form = cold::form(&repair.reader.view_tables(), block)?;
    let attempts = repair.cold.lock().attempts(block, now);
    let Some((form, attempts)) = form.zip(attempts) else {
        return Ok(true);
    };
    let (Wish::Code(reason, shape), Some(coding)) = (inputs.wish(&form)?, coding(repair, &form)?)
    else {
        return Ok(true);
    };
    let is_changing =
        repair.reader.has_pending_punch(block)? || repair.jobs.lock().is_compaction_source(block);
    let mut readers = inputs.readers(&form);
    if is_changing
        || readers.is_empty()
        || inputs.obstacle(reason).is_some()
        || reason == Reason::Cold && !inputs.is_complete(&form)
    {
        return Ok(true);
    }
    let can_wait = reason != Reason::Needed && !inputs.is_short && inputs.fill < FILLS[1];
    if can_wait && repair.cold.lock().pace.waits(now) {
        return Ok(false);
    }
    // After a failure another minion encodes, in case the fault is the encoder's.
    let turn = attempts as usize % readers.len();
    readers.rotate_left(turn);
    let is_idle = |minion: &MinionId| !repair.cold.lock().encodes(*minion);
    let claim = inputs.claim(&form)?;
    let (room, relief) = (
        claim.shard_bytes(shape),
        claim.relief(shape, &inputs.minions),
    );
    let (Some(encoder), Some(_)) = (
        readers.into_iter().find(is_idle),
        inputs.holders(&form, shape, claim, |_| true),
    ) else {
        return Ok(repair.cold.lock().conversions.is_empty());
    };
    // Orders may depend only on synced log entries.
    repair.settled().await?;
    let (stripe, wants) = (repair.ids.stripe(), form.row.wants);
    tracing::debug!(%block, %stripe, %shape, %encoder, ?reason, "conversion started");
    let conversion = Conversion {
        block,
        wants,
        shape,
        encoder,
        ordered: Vec::new(),
        room,
        relief,
        is_urgent: reason == Reason::Needed || inputs.is_short,
        stage: Stage::Encoding,
        since: now,
    };
    let minions = inputs.minions.len();
    (repair.cold.lock().pace).note_start(coding.length, minions, now);
    repair.cold.lock().conversions.insert(stripe, conversion);
    let orders = vec![(encoder, stripe.whole(), Task::Encode(coding, shape))];
    order(repair, stripe, Stage::Encoding, orders);
    Ok(true)
}

/// Enters a stage with its orders.
fn order(repair: &Repair, stripe: StripeId, stage: Stage, orders: Vec<(MinionId, BlockId, Task)>) {
    tracing::debug!(%stripe, ?stage, "a conversion enters a stage");
    if let Some(conversion) = repair.cold.lock().conversions.get_mut(&stripe) {
        (conversion.stage, conversion.since) = (stage, repair.now());
        conversion.ordered = orders
            .iter()
            .map(|(minion, id, _)| (*minion, *id))
            .collect();
    }
    for (minion, id, task) in orders {
        repair.jobs.lock().orders.issue(minion, id, task);
    }
}

fn end(repair: &Repair, stripe: StripeId, has_failed: bool) {
    let Some(conversion) = repair.cold.lock().conversions.remove(&stripe) else {
        return;
    };
    let block = conversion.block;
    tracing::debug!(%block, %stripe, has_failed, stage = ?conversion.stage, "conversion ended");
    repair.cold.lock().note_end(block, has_failed, repair.now());
    for (minion, id) in conversion.ordered {
        repair.jobs.lock().orders.withdraw(minion, id);
    }
}

/// Returns whether the conversion has not failed.
async fn advance(
    inputs: &PlacementInputs<'_>,
    id: StripeId,
    conversion: &Conversion,
) -> Result<bool, FsError> {
    let repair = inputs.repair;
    let form = cold::form(&repair.reader.view_tables(), conversion.block)?;
    let is_stuck = repair.now() > conversion.since + BLOCK_COPY_AWAITED
        || conversion
            .ordered
            .iter()
            .any(|(minion, _)| !repair.minions.roster.lock().is_alive(*minion));
    let is_same = |form: &Form| form.row.sealed().is_some() && form.row.wants == conversion.wants;
    let Some(form) = form.filter(|form| !is_stuck && is_same(form)) else {
        return Ok(false);
    };
    let is_ordered = || {
        conversion
            .ordered
            .iter()
            .any(|(minion, id)| repair.jobs.lock().orders.waits(*minion, *id))
    };
    let stripe = || repair.reader.view_tables().row::<StripeRow>(id);
    let is_complete = |stripe: Option<StripeRow>| {
        stripe.is_some_and(|row| inputs.health(&row).is_complete(inputs.tolerance(&form.row)))
    };
    match conversion.stage {
        Stage::Encoding | Stage::Verifying(_) => Ok(true),
        Stage::Encoded(outline) => place(inputs, &form, conversion, outline).await,
        Stage::Placing if is_complete(stripe()?) => {
            // Another minion's form of the block exposes the faults of the encoder and of its copy.
            let readers = inputs.readers(&form);
            let load = |minion: &MinionId| {
                repair
                    .cold
                    .lock()
                    .conversions
                    .values()
                    .filter(|one| one.stage == Stage::Verifying(*minion))
                    .count()
            };
            let verifier = readers
                .into_iter()
                .min_by_key(|minion| (*minion == conversion.encoder, load(minion)));
            let Some((verifier, coding)) = verifier.zip(coding(repair, &form)?) else {
                return Ok(false);
            };
            order(
                repair,
                id,
                Stage::Verifying(verifier),
                vec![(verifier, id.whole(), Task::Verify(coding))],
            );
            Ok(true)
        }
        Stage::Placing if is_ordered() => Ok(true),
        // The last result may still be on its way into the log.
        Stage::Placing => Ok(repair.now() < conversion.since + repair.host.settings.dead_after),
        Stage::Verified if is_complete(stripe()?) => {
            inputs.log(ColdChange::Switch(id, conversion.wants)).await?;
            let is_switched = repair
                .reader
                .block(form.block)?
                .is_some_and(|row| row.stripe() == Some(id));
            repair
                .cold
                .lock()
                .note_relief(conversion.relief, is_switched, repair.now());
            end(repair, id, !is_switched);
            Ok(true)
        }
        Stage::Verified | Stage::Failed => Ok(false),
    }
}

/// Logs the stripe and orders its shards, unless it saves less than an eighth.
async fn place(
    inputs: &PlacementInputs<'_>,
    form: &Form,
    conversion: &Conversion,
    outline: Outline,
) -> Result<bool, FsError> {
    let (repair, id, shape) = (inputs.repair, outline.stripe, conversion.shape);
    let copies = u32::try_from(inputs.copies(&form.row)).unwrap_or(u32::MAX);
    if (outline.block, Some(outline.length), outline.shape)
        != (form.block, form.row.sealed(), shape)
    {
        return Ok(false);
    }
    if outline.stored_bytes() * 8 > outline.kept_bytes() * u64::from(copies) * 7 {
        inputs
            .log(ColdChange::Decline(
                form.block,
                DeclinedRow { shape, copies },
            ))
            .await?;
        repair
            .cold
            .lock()
            .note_relief(conversion.relief, false, repair.now());
        end(repair, id, false);
        return Ok(true);
    }
    let room = u64::from(outline.shard_bytes);
    let (bytes, claim) = (room * u64::from(shape.data), inputs.claim(form)?);
    let claim = Claim {
        bytes: (bytes, bytes),
        ..claim
    };
    let narrower = inputs.fitting(inputs.copies(&form.row), &claim);
    let relief = narrower.map(|shape| claim.relief(shape, &inputs.minions));
    let holders = inputs.holders(form, shape, claim, |stage| *stage == Stage::Placing);
    let Some(holders) = holders.filter(|_| outline.is_valid()) else {
        // The next choice of a shape uses the true size, so no block is encoded in vain twice.
        let is_news = repair.cold.lock().note_size(form.block, bytes);
        // If that shape relieves the minions, it starts without a delay, and writes go on waiting.
        let goes_on = is_news && narrower != Some(shape) && relief == Some(Relief::Certain);
        (repair.cold.lock()).note_relief(conversion.relief, goes_on, repair.now());
        end(repair, id, !goes_on);
        return Ok(true);
    };
    repair.cold.lock().sizes.remove(&form.block);
    inputs.log(ColdChange::Begin(outline)).await?;
    if let Some(conversion) = repair.cold.lock().conversions.get_mut(&id) {
        conversion.room = room;
    }
    let task = Task::Rebuild {
        length: outline.shard_bytes,
        urgent: conversion.is_urgent || inputs.is_short,
    };
    let orders = (0..)
        .zip(holders)
        .map(|(index, minion)| (minion, id.shard(index), task.clone()));
    order(repair, id, Stage::Placing, orders.collect());
    Ok(true)
}

/// Takes the result of an order. News that no order has asked for change nothing (T11).
pub(crate) async fn note_news(
    repair: &Repair,
    minion: MinionId,
    news: StripeNews,
) -> Result<(), FsError> {
    let (id, before, after) = match news {
        StripeNews::Encoded(outline) => (outline.stripe, Stage::Encoding, Stage::Encoded(outline)),
        StripeNews::Verified(id, true) => (id, Stage::Verifying(minion), Stage::Verified),
        StripeNews::Verified(id, false) => (id, Stage::Verifying(minion), Stage::Failed),
        StripeNews::Described(shard, outline) => {
            return adopt(repair, minion, shard, outline).await;
        }
    };
    let mut cold = repair.cold.lock();
    let is_asked =
        |one: &&mut Conversion| one.stage == before && one.ordered.contains(&(minion, id.whole()));
    let Some(conversion) = cold.conversions.get_mut(&id).filter(is_asked) else {
        return Ok(());
    };
    conversion.stage = after;
    if conversion.stage == Stage::Failed {
        let (block, encoder) = (conversion.block, conversion.encoder);
        tracing::error!(%block, %encoder, verifier = %minion, "a stripe differs from its block, and is discarded");
        cold.mismatches = (cold.mismatches.0 + 1, Some((encoder, minion, repair.now())));
    }
    Ok(())
}

/// Records an unknown shard as a part of a spare stripe, whose fate `upkeep` decides (C6).
async fn adopt(
    repair: &Repair,
    minion: MinionId,
    shard: BlockId,
    outline: Option<Outline>,
) -> Result<(), FsError> {
    let is_asked = repair.jobs.lock().orders.waits(minion, shard);
    let Some((id, index)) = shard.as_shard().filter(|_| is_asked) else {
        return Ok(());
    };
    let is_known = repair.reader.view_tables().has::<StripeRow>(id)?;
    match outline.filter(|outline| {
        outline.is_valid() && outline.stripe == id && index < outline.shape.shards()
    }) {
        Some(outline) => {
            PlacementInputs::of(repair)?
                .log(ColdChange::Adopt(outline, index, minion))
                .await
        }
        None if is_known => {
            repair
                .log_news(vec![(shard, minion, ReplicaNews::Worthless)])
                .await
        }
        None if repair.may_be_lost(shard) => {
            repair.replicas.spare(shard, minion);
            Ok(())
        }
        None => {
            repair.jobs.lock().orders.issue(
                minion,
                shard,
                Task::Drop {
                    placement: u32::MAX,
                },
            );
            Ok(())
        }
    }
}
