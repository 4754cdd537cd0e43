//! Plans the next step for a block's current stripe: add a shard, give one up, or code the block again. Pure.
//!
//! As with replicas, a new shard exists before an old one is given up.

use super::shape::{Tolerance, crowding};
use crate::repair::replica_plan::{COMING, MOVED, RepairMinion, UNEVEN};
use dfs_meta::tables::rows::{ReplicaHealth, StripeRow};
use dfs_proto::{
    id::{BlockId, MinionId},
    minion::Liveness,
};
use std::{collections::BTreeSet, time::Duration};

/// The state of one whole shard, best first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Standing {
    Good,
    /// Its minion is suspect, has not reported yet, or is away.
    Late,
    Leaving,
    Damaged,
    /// Its minion is dead, but the repair delay has not passed.
    Awaited,
    Gone,
}

/// The next step for a stripe.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Step {
    Nothing,
    /// Create a shard on one of these minions, the best first. The stripe is worth `left` copies.
    Rebuild {
        index: u8,
        to: Vec<MinionId>,
        left: usize,
    },
    /// Stop counting a shard that another minion has too.
    GiveUp(u8, MinionId),
    /// Delete the shards that no longer count.
    Remove(Vec<(u8, MinionId)>),
    /// A shard is missing, or crowds another for lack of a place. A narrower stripe would fit, if this lasts.
    Narrow,
    /// No stripe of this shape meets the tolerance on the minions that stay.
    Recode,
}

type Held<'a> = (u8, &'a RepairMinion);

/// A stripe on the present minions.
pub(super) struct Health<'a> {
    stripe: &'a StripeRow,
    minions: &'a [RepairMinion],
    /// The whole shards, best first.
    shards: Vec<(Standing, Held<'a>)>,
}

fn holders<'a>(shards: &[Held<'a>]) -> Vec<&'a RepairMinion> {
    shards.iter().map(|(_, one)| *one).collect()
}

impl<'a> Health<'a> {
    pub(super) fn of(
        stripe: &'a StripeRow,
        minions: &'a [RepairMinion],
        patience: Duration,
        is_damaged: impl Fn(BlockId, MinionId) -> bool,
    ) -> Health<'a> {
        let mut shards = Vec::new();
        for shard in stripe.whole() {
            let Some(one) = minions.iter().find(|one| one.minion == shard.minion) else {
                continue;
            };
            let is_damaged = is_damaged(stripe.outline.stripe.shard(shard.index), one.minion);
            let standing = match one.liveness {
                Liveness::Dead if one.is_away && !one.leaves && !is_damaged => Standing::Late,
                Liveness::Dead if one.silence < patience => Standing::Awaited,
                Liveness::Dead => Standing::Gone,
                _ if is_damaged => Standing::Damaged,
                _ if one.leaves => Standing::Leaving,
                Liveness::Suspect => Standing::Late,
                Liveness::Alive => Standing::Good,
            };
            shards.push((standing, (shard.index, one)));
        }
        // Of two minions with one index, the one that spreads the stripe more stays, and then the emptier one.
        let all = Vec::from_iter(shards.iter().map(|(_, (_, one))| *one));
        let has_twins = shards.len() > stripe.outline.shape.shards().into();
        let crowd = |one| {
            if has_twins {
                crowding(&all, one)
            } else {
                (0, 0)
            }
        };
        shards.sort_by_cached_key(|(standing, (_, one))| {
            (*standing, crowd(one), one.fill, one.minion)
        });
        Health {
            stripe,
            minions,
            shards,
        }
    }

    /// Shards of this standing or a better one, each with another index and another minion.
    fn counted(&self, worst: Standing) -> Vec<Held<'a>> {
        let mut counted: Vec<Held<'a>> = Vec::new();
        for (_, (index, one)) in self
            .shards
            .iter()
            .filter(|(standing, _)| *standing <= worst)
        {
            if counted
                .iter()
                .all(|(at, other)| at != index && other.minion != one.minion)
            {
                counted.push((*index, one));
            }
        }
        counted
    }

    /// Whether all shards are on live minions that have reported, and meet the tolerance (C3).
    pub(super) fn is_complete(&self, tolerance: Tolerance) -> bool {
        let (good, shape) = (self.counted(Standing::Good), self.stripe.outline.shape);
        good.len() == usize::from(shape.shards()) && tolerance.is_met(shape.data, &holders(&good))
    }

    /// Whether enough different shards may answer. A damaged one still has most of its ranges.
    pub(super) fn may_be_readable(&self) -> bool {
        let living = self
            .shards
            .iter()
            .filter(|(_, (_, one))| one.liveness != Liveness::Dead);
        BTreeSet::from_iter(living.map(|(_, (index, _))| index)).len()
            >= usize::from(self.stripe.outline.shape.data)
    }

    /// Whether the stripe survives one more loss, without the shards of dead minions. Announced ones are dead too.
    pub(super) fn has_parity(&self) -> bool {
        let living = self.shards.iter().filter(|(standing, (_, one))| {
            *standing <= Standing::Leaving && one.liveness != Liveness::Dead
        });
        BTreeSet::from_iter(living.map(|(_, (index, _))| index)).len()
            > self.stripe.outline.shape.data.into()
    }

    /// Whether a shard is missing, as opposed to leaving.
    pub(super) fn lacks_shard(&self) -> bool {
        self.counted(Standing::Leaving).len() < self.stripe.outline.shape.shards().into()
    }

    /// The longest silence of a holder that has announced none.
    pub(super) fn silence(&self) -> Duration {
        let gone = self
            .shards
            .iter()
            .filter(|(standing, _)| *standing == Standing::Gone);
        gone.map(|(_, (_, one))| one.silence)
            .max()
            .unwrap_or_default()
    }

    /// Whether a shard is on a minion that is silent, or has not reported.
    pub(super) fn has_silent_holder(&self) -> bool {
        self.shards
            .iter()
            .any(|(_, (_, one))| one.liveness != Liveness::Alive)
    }

    /// The minions that can take a shard beside `others`, the best first.
    fn targets(&self, others: &[&'a RepairMinion]) -> Vec<&'a RepairMinion> {
        let room = u64::from(self.stripe.outline.shard_bytes);
        let has_other = |one: &RepairMinion| others.iter().any(|other| other.minion == one.minion);
        let mut targets = Vec::from_iter(
            self.minions
                .iter()
                .filter(|one| one.may_take(room) && !has_other(one)),
        );
        targets.sort_by_cached_key(|one| (crowding(others, one), one.fill, one.minion));
        targets
    }

    pub(super) fn step(&self, tolerance: Tolerance) -> Step {
        let (shape, staying) = (self.stripe.outline.shape, self.counted(Standing::Late));
        if !self.may_be_readable() {
            return Step::Nothing;
        }
        if staying.len() < shape.shards().into() {
            return self.repair(tolerance, &staying);
        }
        if self.counted(Standing::Good).len() < staying.len() {
            return Step::Nothing;
        }
        let is_surplus =
            |shard: &&Held<'_>| shard.1.liveness == Liveness::Alive && !staying.contains(shard);
        if let Some((index, one)) = self.shards.iter().map(|(_, shard)| shard).find(is_surplus) {
            return Step::GiveUp(*index, one.minion);
        }
        let remains = self.stripe.shards.iter().filter(|shard| {
            let holder = self.minions.iter().find(|one| one.minion == shard.minion);
            holder.is_none_or(|one| {
                one.liveness == Liveness::Alive && shard.health == ReplicaHealth::Lost
            })
        });
        let remains = Vec::from_iter(remains.map(|shard| (shard.index, shard.minion)));
        match () {
            () if !remains.is_empty() => Step::Remove(remains),
            () if tolerance.is_met(shape.data, &holders(&staying)) => {
                self.rebalance(tolerance, &staying)
            }
            // A rebuilt shard stands in beside another one, and goes when its first holder returns.
            () if self.has_silent_holder()
                && tolerance
                    .of_one_loss()
                    .is_met(shape.data, &holders(&staying)) =>
            {
                self.without_place(tolerance)
            }
            () => Step::Recode,
        }
    }

    /// The step for a shard without a proper place. Waiting helps only if the shape fits the minions that stay.
    fn without_place(&self, tolerance: Tolerance) -> Step {
        let stay = Vec::from_iter(self.minions.iter().filter(|one| !one.leaves));
        match tolerance.place(self.stripe.outline.shape, &stay) {
            Some(_) => Step::Narrow,
            None => Step::Recode,
        }
    }

    fn repair(&self, tolerance: Tolerance, staying: &[Held<'a>]) -> Step {
        let (shape, others) = (self.stripe.outline.shape, holders(staying));
        let left = shape.as_copies(self.counted(Standing::Leaving).len());
        let is_lacking = |index: &u8| staying.iter().all(|(at, _)| at != index);
        let has = |index: u8, standing| {
            self.shards
                .iter()
                .any(|(is, (at, _))| (*is, *at) == (standing, index))
        };
        for index in (0..shape.shards()).filter(is_lacking) {
            if left > 1 && has(index, Standing::Awaited) {
                continue;
            }
            let targets = self.targets(&others);
            // Equally spread targets only, so that a busy minion does not cost a failure domain.
            let spread = targets.first().map(|best| crowding(&others, best));
            let to = Vec::from_iter(
                targets
                    .iter()
                    .filter(|one| Some(crowding(&others, one)) == spread)
                    .map(|one| one.minion),
            );
            if !to.is_empty() {
                return Step::Rebuild { index, to, left };
            }
            return self.without_place(tolerance);
        }
        Step::Nothing
    }

    /// Moves a shard from the fullest holder to a clearly emptier minion, if that keeps the spread.
    fn rebalance(&self, tolerance: Tolerance, good: &[Held<'a>]) -> Step {
        let Some(&(index, from)) = good.iter().max_by_key(|(_, one)| (one.fill, one.minion)) else {
            return Step::Nothing;
        };
        let is_emptier = |one: &RepairMinion| one.fill + COMING * one.share + UNEVEN < from.fill;
        if !self.minions.iter().any(is_emptier) || self.stripe.shards.len() > good.len() {
            return Step::Nothing;
        }
        let others = Vec::from_iter(
            holders(good)
                .into_iter()
                .filter(|one| one.minion != from.minion),
        );
        let fits = |one: &&RepairMinion| {
            is_emptier(one)
                && crowding(&others, one) <= crowding(&others, from)
                && tolerance.is_met(
                    self.stripe.outline.shape.data,
                    &[&others[..], &[one]].concat(),
                )
        };
        match self.targets(&others).into_iter().find(fits) {
            Some(to) => Step::Rebuild {
                index,
                to: vec![to.minion],
                left: MOVED,
            },
            None => Step::Nothing,
        }
    }
}
