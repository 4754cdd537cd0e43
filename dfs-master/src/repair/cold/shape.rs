//! Chooses the shape and the holders of a stripe, so that it has room and survives the losses that copies
//! would (C1). Pure.
//!
//! No conversion leaves a minion both fuller than before and above 85 % of its space for files. Only one
//! that relieves a minion above that limit may load minions that are about as full.

use crate::repair::replica_plan::{RepairMinion, UNEVEN};
use dfs_proto::{
    cold::{DATA_SHARDS_MAX, StripeShape},
    id::MinionId,
};
use std::collections::BTreeSet;

/// The minions, hosts and racks whose loss a block must survive.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Tolerance {
    minions: usize,
    hosts: usize,
    racks: usize,
}

type Domain = fn(&RepairMinion) -> &str;
const HOST: Domain = |one| &one.host;
const RACK: Domain = |one| &one.rack;

fn sharing(holders: &[&RepairMinion], one: &RepairMinion, domain: Domain) -> usize {
    holders
        .iter()
        .filter(|other| domain(other) == domain(one))
        .count()
}

/// The shards that share a host with `one`, and those that share its rack.
pub(super) fn crowding(holders: &[&RepairMinion], one: &RepairMinion) -> (usize, usize) {
    (sharing(holders, one, HOST), sharing(holders, one, RACK))
}

/// The number of racks of the minions that stay.
pub(super) fn racks(minions: &[RepairMinion]) -> usize {
    domains(minions, RACK)
}

fn domains(minions: &[RepairMinion], domain: Domain) -> usize {
    BTreeSet::from_iter(minions.iter().filter(|one| !one.leaves).map(domain)).len()
}

impl Tolerance {
    /// That of so many copies. Dead and full minions count, so that neither lowers it.
    pub(super) fn of(
        copies: usize,
        minions: &[RepairMinion],
        rack_losses: Option<u32>,
    ) -> Tolerance {
        let losses = |domains: usize| copies.min(domains).saturating_sub(1);
        Tolerance {
            minions: copies.saturating_sub(1),
            hosts: losses(domains(minions, HOST)),
            racks: losses(racks(minions)).min(rack_losses.map_or(usize::MAX, |most| most as usize)),
        }
    }

    /// The same, but for at most one loss of each kind.
    pub(super) fn of_one_loss(self) -> Tolerance {
        Tolerance {
            minions: self.minions.min(1),
            hosts: self.hosts.min(1),
            racks: self.racks.min(1),
        }
    }

    /// Whether a stripe with `data` data shards has it, if each of these minions has another shard.
    pub(super) fn is_met(self, data: u8, holders: &[&RepairMinion]) -> bool {
        let Some(spare) = holders.len().checked_sub(data.into()) else {
            return false;
        };
        let worst = |domain: Domain, losses: usize| {
            let mut names = Vec::from_iter(holders.iter().map(|one| domain(one)));
            names.sort_unstable();
            let mut sizes = Vec::from_iter(names.chunk_by(|a, b| a == b).map(<[_]>::len));
            sizes.sort_unstable();
            sizes.iter().rev().take(losses).sum::<usize>()
        };
        self.minions <= spare
            && worst(HOST, self.hosts) <= spare
            && worst(RACK, self.racks) <= spare
    }

    /// The holders of a stripe among `takers`: spread as widely as possible, then the emptiest.
    pub(super) fn place<'a>(
        self,
        shape: StripeShape,
        takers: &[&'a RepairMinion],
    ) -> Option<Vec<&'a RepairMinion>> {
        [false, true].into_iter().find_map(|racks_first| {
            let (mut left, mut holders) = (takers.to_vec(), Vec::new());
            for _ in 0..shape.shards() {
                let rank = |at: &usize| {
                    let (hosts, racks) = crowding(&holders, left[*at]);
                    (
                        if racks_first {
                            (racks, hosts)
                        } else {
                            (hosts, racks)
                        },
                        left[*at].fill,
                        left[*at].minion,
                    )
                };
                let best = (0..left.len()).min_by_key(rank)?;
                holders.push(left.swap_remove(best));
            }
            self.is_met(shape.data, &holders).then_some(holders)
        })
    }

    /// The widest shape for up to so many minions that its own `takers` can hold.
    pub(super) fn widest<'a>(
        self,
        minions: usize,
        takers: impl Fn(StripeShape) -> Vec<&'a RepairMinion>,
    ) -> Option<StripeShape> {
        let copies = self.minions + 1;
        // Wider clusters have the same shape, and need only one spare minion.
        let minions = minions.min((usize::from(DATA_SHARDS_MAX) + copies).max(3 * copies) + 1);
        (copies..=minions).rev().find_map(|minions| {
            let shape = shape(copies, minions)?;
            let takers = takers(shape);
            (takers.len() >= minions && self.place(shape, &takers).is_some()).then_some(shape)
        })
    }
}

/// The shape on so many minions. A large cluster gets one more parity shard, and keeps a minion spare.
fn shape(copies: usize, minions: usize) -> Option<StripeShape> {
    let (data, parity) = match copies {
        1 => (1, 0),
        _ if minions > 3 * copies => (minions - 1 - copies, copies),
        _ => ((2 * (copies - 1)).min(minions - (copies - 1)), copies - 1),
    };
    let data = data.min(DATA_SHARDS_MAX.into());
    // More parity than this would exceed the encoder's memory.
    let data = if parity > data + 1 { 1 } else { data };
    let shape = StripeShape {
        data: data.try_into().ok()?,
        parity: parity.try_into().ok()?,
    };
    shape.is_valid().then_some(shape)
}

/// The limit, in thousandths.
pub(super) const GROWTH_FILL_MAX: u64 = 850;
/// The bytes that a new form leaves free on a disk, for the refills of truncated files.
pub(super) const MARGIN_BYTES: u64 = 4 << 20;

fn fill(one: &RepairMinion, more: u64) -> u64 {
    let part = u128::from(one.used + more) * 1000 / u128::from(one.usable.max(1));
    u64::try_from(part).unwrap_or(u64::MAX)
}

/// The effect of a conversion on the minions that limit writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Relief {
    None,
    /// It frees their space if the data compresses.
    Possible,
    Certain,
}

/// The space that a conversion needs and frees.
#[derive(Clone, Debug, Default)]
pub(super) struct Claim {
    /// The least and the most bytes of data in the new form. They differ until it is compressed.
    pub(super) bytes: (u64, u64),
    /// The holders of the present form, and the bytes of each.
    pub(super) present: (Vec<MinionId>, u64),
    /// The bytes that other conversions are about to place on any minion.
    pub(super) coming: u64,
}

impl Claim {
    /// The most bytes of one shard.
    pub(super) fn shard_bytes(&self, shape: StripeShape) -> u64 {
        self.bytes.1 / u64::from(shape.data)
    }

    /// Whether the new form is surely smaller than the present one.
    pub(super) fn saves(&self, shape: StripeShape) -> bool {
        self.shard_bytes(shape) * u64::from(shape.shards())
            < self.present.1 * self.present.0.len() as u64
    }

    /// The fill of the fullest present holder, if that is above the limit.
    fn pressure(&self, minions: &[RepairMinion]) -> Option<u64> {
        let holders = minions
            .iter()
            .filter(|one| self.present.0.contains(&one.minion));
        holders
            .map(|one| fill(one, 0))
            .max()
            .filter(|fill| *fill > GROWTH_FILL_MAX)
    }

    pub(super) fn relief(&self, shape: StripeShape, minions: &[RepairMinion]) -> Relief {
        match self.pressure(minions) {
            Some(_) if self.saves(shape) => Relief::Certain,
            Some(_) if self.bytes.0 < self.bytes.1 => Relief::Possible,
            _ => Relief::None,
        }
    }

    /// The minions that may take a shard of this shape.
    pub(super) fn takers<'a>(
        &self,
        shape: StripeShape,
        minions: &'a [RepairMinion],
    ) -> Vec<&'a RepairMinion> {
        let (least, most) = (
            self.bytes.0 / u64::from(shape.data),
            self.shard_bytes(shape),
        );
        let pressure = self.pressure(minions).filter(|_| self.saves(shape));
        let admits = |one: &&RepairMinion| {
            let is_relieved = self.present.0.contains(&one.minion) && most <= self.present.1;
            let is_as_full =
                |pressure: u64| fill(one, self.coming) <= pressure.saturating_add(UNEVEN.into());
            one.may_take(least + self.coming + MARGIN_BYTES)
                && (is_relieved
                    || fill(one, self.coming + most) <= GROWTH_FILL_MAX
                    || pressure.is_some_and(is_as_full))
        };
        minions.iter().filter(admits).collect()
    }
}

/// Whether a minion has space to spare for one more copy of so many bytes.
pub(super) fn spares(one: &RepairMinion, bytes: u64) -> bool {
    one.may_take(bytes + MARGIN_BYTES) && fill(one, bytes) <= GROWTH_FILL_MAX
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::repair::cold::plan_tests::machines;
    use proptest::prelude::*;

    const MIB: u64 = 1 << 20;

    /// Minions with these MiB in use, and of space for files.
    fn filled(figures: &[(u64, u64)]) -> Vec<RepairMinion> {
        let mut all = machines(u32::try_from(figures.len()).unwrap());
        for (one, (used, usable)) in all.iter_mut().zip(figures) {
            (one.used, one.usable) = (used * MIB, usable * MIB);
            one.free = (usable + 64).saturating_sub(*used) * MIB;
        }
        all
    }

    fn claim(mib: u64, holders: u32, each: u64) -> Claim {
        Claim {
            bytes: (mib * MIB, mib * MIB),
            present: ((0..holders).map(MinionId).collect(), each * MIB),
            coming: 0,
        }
    }

    fn takers(claim: &Claim, (data, parity): (u8, u8), figures: &[(u64, u64)]) -> usize {
        claim
            .takers(StripeShape { data, parity }, &filled(figures))
            .len()
    }

    #[test]
    fn a_drain_or_a_small_disk_is_not_filled_but_full_disks_get_relief() {
        let (stripe, copies) = (claim(16, 4, 8), claim(64, 3, 64));
        assert_eq!(takers(&stripe, (1, 2), &[(30, 50); 3]), 0);
        assert_eq!(takers(&stripe, (1, 2), &[(30, 60); 3]), 3);
        assert_eq!(
            takers(
                &copies,
                (2, 2),
                &[(128, 320), (128, 320), (128, 320), (0, 30)]
            ),
            3
        );
        assert_eq!(takers(&copies, (4, 2), &[(1000, 1000); 6]), 6);
        let (full, wide) = (
            filled(&[(1000, 1000); 4]),
            StripeShape { data: 2, parity: 2 },
        );
        assert_eq!(copies.relief(wide, &full), Relief::Certain);
        assert_eq!(
            stripe.relief(StripeShape { data: 1, parity: 2 }, &full),
            Relief::None
        );
        assert_eq!(
            copies.relief(wide, &filled(&[(500, 1000); 4])),
            Relief::None
        );
    }

    proptest! {
        #[test]
        fn no_conversion_pushes_a_minion_over_the_limit_unless_it_relieves_one(
            figures in prop::collection::vec((0_u64..300, 1_u64..300), 3..8),
            (mib, each, data) in (1_u64..64, 1_u64..64, 1_u8..5),
        ) {
            let (all, claim, shape) = (filled(&figures), claim(mib, 3, each), StripeShape { data, parity: 2 });
            let relieves = claim.saves(shape) && figures[..3].iter().any(|(used, usable)| used * 100 > usable * 85);
            for one in claim.takers(shape, &all) {
                let freed = each * MIB * u64::from(one.minion.0 < 3);
                let after = (one.used + mib * MIB / u64::from(data)).saturating_sub(freed);
                prop_assert!(relieves || after <= one.used || after * 1000 < one.usable * 851);
            }
        }
    }
}
