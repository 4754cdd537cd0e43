//! The calls about cold data: a minion's request for a plan, and the administrator's settings.

use super::{placement_inputs::PlacementInputs, shape::racks, state::Stage};
use crate::{leader_base::paths, repair::state::Repair};
use bytes::Bytes;
use dfs_meta::{
    cold::ColdChange,
    reader::ReplicaHealth,
    tables::{rows::StripeRow, txn::Rows},
};
use dfs_proto::{
    block::Capability,
    cold::{ShardSource, StripeId, StripePlan},
    error::FsError,
    id::{BlockId, MinionId},
    service::{ColdRule, ColdSetting},
};

/// The plan of a stripe, if the minion has a part in it: a shard, a copy of its block, or an order (T4).
pub(crate) fn plan(
    repair: &Repair,
    minion: MinionId,
    subject: BlockId,
) -> Result<Option<StripePlan>, FsError> {
    let (id, has_copy) = match subject.is_shard() {
        true => (Some(StripeId::around(subject)), false),
        false => repair.reader.block(subject)?.map_or((None, false), |row| {
            (
                row.stripe(),
                row.replicas.iter().any(|(of, _)| *of == minion),
            )
        }),
    };
    let stripe = id
        .map(|id| repair.reader.view_tables().row::<StripeRow>(id))
        .transpose()?
        .flatten();
    let is_ordered = subject.is_shard() && repair.jobs.lock().orders.reads_stripe(minion, subject);
    let has_part = |stripe: &StripeRow| {
        has_copy || is_ordered || stripe.shards.iter().any(|one| one.minion == minion)
    };
    let Some(StripeRow {
        outline, shards, ..
    }) = stripe.filter(has_part)
    else {
        return Ok(None);
    };
    let conversion = repair.cold.lock().conversions.get(&outline.stripe).cloned();
    let encoder = conversion
        .filter(|one| one.stage == Stage::Placing)
        .map(|one| one.encoder);
    let offered = encoder
        .into_iter()
        .flat_map(|encoder| (0..outline.shape.shards()).map(move |index| (index, encoder, false)));
    let stored = shards.iter().map(|one| {
        let is_damaged = repair
            .replicas
            .is_damaged(outline.stripe.shard(one.index), one.minion);
        (
            one.index,
            one.minion,
            is_damaged || one.health == ReplicaHealth::Lost,
        )
    });
    let all = Vec::from_iter(offered.chain(stored));
    let roster = repair.minions.roster.lock();
    let source = |(index, minion, is_poor): (u8, MinionId, bool)| {
        let addresses = roster.get(minion)?.registration.addresses.clone();
        let is_doubtful = is_poor || !roster.is_alive(minion);
        // Like all capabilities, this one is signed as the reply leaves.
        Some(ShardSource {
            index,
            minion,
            addresses,
            is_doubtful,
            capability: Capability::default(),
        })
    };
    Ok(Some(StripePlan {
        outline,
        sources: all.into_iter().filter_map(source).collect(),
    }))
}

/// Changes a setting, unless it cannot take effect.
pub(crate) async fn set(repair: &Repair, setting: ColdSetting) -> Result<(), FsError> {
    if let ColdSetting::Rule(..) = setting {
        // The directory may still be a mount's deferred change.
        repair.sessions.drain_all().await?;
    }
    let inputs = PlacementInputs::of(repair)?;
    let (racks, copies) = (racks(&inputs.minions), inputs.wanted.copies);
    let refusal = match setting {
        ColdSetting::RackLosses(Some(losses)) if losses as usize >= racks.max(1) => Some(format!(
            "no data survives the loss of {losses} of {racks} racks; a minion's `rack` names its rack"
        )),
        ColdSetting::RackLosses(Some(losses)) if losses as usize >= copies => Some(format!(
            "{copies} copies survive no {losses} losses of any kind; raise the copies first"
        )),
        _ => None,
    };
    refusal.map_or(Ok(()), |why| Err(FsError::Invalid(why)))?;
    inputs.log(ColdChange::Set(setting)).await?;
    repair.cold.lock().note_setting(repair.now());
    repair.space.grants.lock().shortage.hope();
    tracing::info!(?setting, "a setting of cold data was changed");
    Ok(())
}

/// The directories with a rule.
pub(crate) async fn rules(repair: &Repair) -> Result<Vec<(Bytes, ColdRule)>, FsError> {
    let rules = PlacementInputs::of(repair)?.settings.rules;
    let paths = paths::of_directories(repair, rules.keys().copied().collect()).await?;
    let mut all = Vec::from_iter(
        paths
            .into_iter()
            .filter_map(|(directory, path)| Some((path, *rules.get(&directory)?))),
    );
    all.sort();
    Ok(all)
}
