//! The calls about cold data: a minion's request for a plan, and the administrator's settings, status and
//! alarms.

use super::{
    choice::FILLS,
    placement_inputs::PlacementInputs,
    shape::{Claim, GROWTH_FILL_MAX, racks},
    state::{Reason, Stage},
};
use crate::{
    leader_base::paths,
    repair::state::{PAGE, Repair},
};
use bytes::Bytes;
use dfs_host::report::{Problem, span};
use dfs_meta::{
    cold::{self, ColdChange},
    reader::ReplicaHealth,
    tables::{rows::StripeRow, txn::Rows},
};
use dfs_proto::{
    block::Capability,
    cold::{ShardSource, StripeId, StripePlan},
    error::FsError,
    id::{BlockId, MinionId},
    service::{Alarm, ColdAfter, ColdRule, ColdSetting, ColdStatus},
};
use std::time::Duration;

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

/// The alarm about a failed verification lasts this long.
const MISMATCH_TERM: Duration = Duration::from_secs(24 * 3600);

/// The size of the block whose shape the status gives.
const TYPICAL_BYTES: u64 = 16 << 20;

/// The form of the data, as of the last scan.
pub(crate) fn status(repair: &Repair) -> Result<ColdStatus, FsError> {
    let inputs = PlacementInputs::of(repair)?;
    let copies = inputs.wanted.copies;
    let typical = Claim {
        bytes: (TYPICAL_BYTES, TYPICAL_BYTES),
        ..Claim::default()
    };
    let shape = inputs.fitting(copies, &typical).or(inputs.shape(copies).1);
    let shape = shape.filter(|_| inputs.awaited().is_none());
    let census = repair.cold.lock().census.clone();
    let is_cramped = (census.lacks_room_to_leave || census.cramped > 0).then(|| {
        format!(
            "narrower stripes would fill disks above {} %: add a machine or disks, or delete files",
            GROWTH_FILL_MAX / 10
        )
    });
    let lacks_room = census.lacks_room.then(|| {
        format!(
            "stripes become copies only below {} % full: add disks, or remove a `--cold never` or a high `--copies` of `dfs policy list`",
            GROWTH_FILL_MAX / 10
        )
    });
    let no_shape = shape
        .is_none()
        .then(|| "too few minions have space for a stripe".to_owned());
    let obstacle = lacks_room
        .or(is_cramped)
        .or(idleness(&inputs)?)
        .or_else(|| inputs.obstacle(Reason::Cold))
        .or(no_shape);
    let spares = cold::spares(&repair.reader.view_tables(), StripeId(0), PAGE)?;
    let cold = repair.cold.lock();
    let spares = spares
        .iter()
        .filter(|one| !cold.conversions.contains_key(&one.outline.stripe))
        .count();
    Ok(ColdStatus {
        after: inputs.settings.after,
        rack_losses: inputs.settings.rack_losses,
        shapes: cold.census.shapes.values().copied().collect(),
        due_bytes: cold.census.due_bytes,
        under_way: (cold.conversions.len() + spares) as u64 + cold.census.doubled,
        is_counted: cold.is_counted,
        shape,
        obstacle,
        failed_verifications: cold.mismatches.0,
    })
}

/// The reason why the settings make no block cold.
fn idleness(inputs: &PlacementInputs<'_>) -> Result<Option<String>, FsError> {
    if inputs.age_min().is_some()
        || inputs
            .settings
            .rules
            .values()
            .any(|rule| *rule == ColdRule::Now)
    {
        return Ok(None);
    }
    let (now, fill) = (inputs.repair.proposer.now(), inputs.fill / 10);
    Ok(match (inputs.settings.after, inputs.beginning()?) {
        (ColdAfter::Never, _) => Some("`dfs cold after never` is set".to_owned()),
        _ if inputs.fill <= FILLS[0] => Some(format!(
            "erasure coding starts at {} % full (now {fill} %)",
            FILLS[0] / 10
        )),
        (_, from) => from.filter(|from| now < *from).map(|from| {
            format!(
                "coding begins in {}, or with `dfs cold after auto`",
                span(from.millis_since(now))
            )
        }),
    })
}

/// Whether stripes cannot leave a draining minion for lack of space.
pub(crate) fn lacks_room_to_leave(repair: &Repair) -> bool {
    repair.cold.lock().census.lacks_room_to_leave
}

pub(crate) fn alarms(repair: &Repair) -> Vec<Alarm> {
    let cold = repair.cold.lock();
    let recent = cold
        .mismatches
        .1
        .filter(|(.., at)| repair.now() < *at + MISMATCH_TERM);
    let mismatch =
        recent.map(|(encoder, verifier, _)| Problem::StripeDiffers { encoder, verifier });
    let cramped = (cold.census.cramped > 0).then_some(Problem::StripesCramped {
        number: cold.census.cramped,
    });
    mismatch
        .into_iter()
        .chain(cramped)
        .map(Problem::alarm)
        .collect()
}
