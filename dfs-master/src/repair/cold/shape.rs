//! Chooses the shape and the holders of a stripe, so that it survives the losses that copies would (C1). Pure.

use crate::repair::replica_plan::RepairMinion;
use dfs_proto::cold::{DATA_SHARDS_MAX, StripeShape};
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
