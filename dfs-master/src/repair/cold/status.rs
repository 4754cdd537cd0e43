//! The status and the alarms of cold data.

use super::{
    choice::FILLS,
    placement_inputs::PlacementInputs,
    room::{Claim, GROWTH_FILL_MAX},
    state::Reason,
};
use crate::repair::state::{PAGE, Repair};
use dfs_host::report::{Problem, span};
use dfs_meta::cold;
use dfs_proto::{
    cold::StripeId,
    error::FsError,
    service::{Alarm, ColdAfter, ColdRule, ColdStatus},
};
use std::time::Duration;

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
