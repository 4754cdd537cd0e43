//! One tick's view of the minions and the settings, and the judgements about forms that follow from it.

use super::{
    plan::Health,
    shape::{Claim, MARGIN_BYTES, Tolerance},
};
use crate::{
    folder,
    repair::{
        replica_plan::{RepairMinion, Wanted},
        state::Repair,
    },
};
use dfs_meta::{
    cold::{ColdChange, Form},
    command::Act,
    reader::{BlockRow, ReplicaHealth},
    tables::{
        rows::{ColdRow, StripeRow},
        txn::Rows,
    },
};
use dfs_proto::{cold::StripeShape, error::FsError, id::MinionId, minion::Liveness};
use parking_lot::Mutex;
use std::{collections::BTreeMap, time::Duration};

/// The minions, free space and settings from which one tick plans stripes and copies.
pub(crate) struct PlacementInputs<'a> {
    pub(super) repair: &'a Repair,
    pub(crate) minions: Vec<RepairMinion>,
    pub(crate) wanted: Wanted,
    pub(super) settings: ColdRow,
    /// The use of the staying minions' disks, in thousandths.
    pub(super) fill: u64,
    /// Whether writes wait for space.
    pub(super) is_short: bool,
    /// The time since a minion has last joined, left, died or returned.
    pub(super) calm: Duration,
    /// The tolerance and the widest shape for each number of copies.
    shapes: Mutex<BTreeMap<usize, (Tolerance, Option<StripeShape>)>>,
}

impl<'a> PlacementInputs<'a> {
    pub(crate) fn of(repair: &'a Repair) -> Result<PlacementInputs<'a>, FsError> {
        let ((minions, wanted), now) = (repair.planning_inputs(), repair.now());
        let (mut used, mut room) = (0, 0);
        for one in minions
            .iter()
            .filter(|one| !one.leaves && one.liveness != Liveness::Dead)
        {
            let roster = repair.minions.roster.lock();
            let Some(member) = roster.get(one.minion) else {
                continue;
            };
            (used, room) = (
                used + u128::from(member.room() - member.free()),
                room + u128::from(member.room()),
            );
        }
        let members = minions
            .iter()
            .filter(|one| !one.leaves && one.has_disk && one.liveness != Liveness::Dead);
        let members = Vec::from_iter(members.map(|one| one.minion));
        let calm = {
            let known = &mut repair.cold.lock().members;
            if known.0 != members {
                *known = (members, now);
            }
            now.saturating_sub(known.1)
        };
        let settings = repair.reader.view_tables().row(())?.unwrap_or_default();
        let fill = u64::try_from(used * 1000 / room.max(1)).unwrap_or(0);
        let is_short = repair.space.grants.lock().is_short(now);
        Ok(PlacementInputs {
            repair,
            wanted,
            minions,
            settings,
            fill,
            is_short,
            calm,
            shapes: Mutex::default(),
        })
    }

    /// Logs a change. The first one makes earlier builds refuse the folder.
    pub(super) async fn log(&self, change: ColdChange) -> Result<(), FsError> {
        let repair = self.repair;
        if !repair.cold.lock().has_raised_format {
            folder::raise_format(&*repair.host.disk)
                .map_err(|error| FsError::Unavailable(error.to_string()))?;
            repair.cold.lock().has_raised_format = true;
        }
        let touched = match change {
            ColdChange::Switch(id, _) | ColdChange::FallBack(id) => Some(id.shard(0)),
            ColdChange::Release(block, ..)
            | ColdChange::Restore(block)
            | ColdChange::Decline(block, _) => Some(block),
            ColdChange::Set(_)
            | ColdChange::Announce(_)
            | ColdChange::Begin(_)
            | ColdChange::Adopt(..)
            | ColdChange::Drop(_) => None,
        };
        repair.act(Act::Cold(change)).await?;
        repair.replicas.survey.lock().touch(touched);
        Ok(())
    }

    pub(super) fn minion(&self, minion: MinionId) -> Option<&RepairMinion> {
        self.minions.iter().find(|one| one.minion == minion)
    }

    /// Whether the minion is alive, and has reported to this leader.
    pub(super) fn serves(&self, minion: MinionId) -> bool {
        self.minion(minion)
            .is_some_and(|one| one.liveness == Liveness::Alive)
    }

    /// The widest shape of so many copies that has room for this claim.
    pub(super) fn fitting(&self, copies: usize, claim: &Claim) -> Option<StripeShape> {
        let takers = |shape| claim.takers(shape, &self.minions);
        self.shape(copies).0.widest(self.minions.len(), takers)
    }

    /// The copies that the block's files want.
    pub(super) fn copies(&self, row: &BlockRow) -> usize {
        let staying = self.minions.iter().filter(|one| !one.leaves).count();
        row.wants.copies(self.wanted.copies, staying)
    }

    /// The tolerance of so many copies, and the widest shape that the live minions allow.
    pub(super) fn shape(&self, copies: usize) -> (Tolerance, Option<StripeShape>) {
        *self.shapes.lock().entry(copies).or_insert_with(|| {
            let tolerance = Tolerance::of(copies, &self.minions, self.settings.rack_losses);
            let takers =
                Vec::from_iter(self.minions.iter().filter(|one| one.may_take(MARGIN_BYTES)));
            (
                tolerance,
                tolerance.widest(takers.len(), |_| takers.clone()),
            )
        })
    }

    pub(super) fn tolerance(&self, row: &BlockRow) -> Tolerance {
        self.shape(self.copies(row)).0
    }

    pub(super) fn health<'s>(&'s self, stripe: &'s StripeRow) -> Health<'s> {
        let is_damaged = |shard, minion| self.repair.replicas.is_damaged(shard, minion);
        Health::of(stripe, &self.minions, self.wanted.patience, is_damaged)
    }

    /// The minions that serve an intact copy.
    pub(super) fn good_copies(&self, form: &Form) -> Vec<MinionId> {
        let whole = form
            .row
            .replicas
            .iter()
            .filter(|(_, health)| *health == ReplicaHealth::Whole);
        let is_good = |minion: &MinionId| {
            self.serves(*minion) && !self.repair.replicas.is_damaged(form.block, *minion)
        };
        whole.map(|(minion, _)| *minion).filter(is_good).collect()
    }

    /// Whether the block's present form lacks nothing (C3).
    pub(super) fn is_complete(&self, form: &Form) -> bool {
        match &form.stripe {
            Some(stripe) => self.health(stripe).is_complete(self.tolerance(&form.row)),
            None => form.row.is_settled() && self.good_copies(form).len() >= self.copies(&form.row),
        }
    }

    /// Whether the block's stripe or any of its copies may answer.
    pub(super) fn may_be_readable(&self, form: &Form) -> bool {
        let lengths = self.repair.jobs.lock().lengths(form.block);
        let may_answer = |(minion, _): &(MinionId, ReplicaHealth)| {
            lengths.get(minion) != Some(&None)
                && self
                    .minion(*minion)
                    .is_some_and(|one| one.liveness != Liveness::Dead)
        };
        form.row.counting().any(may_answer)
            || form
                .stripe
                .as_ref()
                .is_some_and(|stripe| self.health(stripe).may_be_readable())
    }
}
