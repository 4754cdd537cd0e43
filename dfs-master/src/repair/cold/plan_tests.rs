//! Tests shapes and plans against the losses that they promise to survive.

use super::{
    plan::{Health, Step},
    shape::Tolerance,
};
use crate::repair::replica_plan::RepairMinion;
use dfs_meta::tables::rows::{ReplicaHealth, Shard, StripeRow};
use dfs_proto::{
    checksum::Crc32c,
    cold::{Outline, StripeId, StripeShape},
    id::{BlockId, MinionId},
    minion::Liveness,
    time::Timestamp,
};
use proptest::prelude::*;
use std::{collections::BTreeSet, time::Duration};

const PATIENCE: Duration = Duration::from_secs(60);

pub(super) fn minions(places: impl IntoIterator<Item = (u32, u32)>) -> Vec<RepairMinion> {
    let minion = |(number, (host, rack)): (u32, (u32, u32))| RepairMinion {
        minion: MinionId(number),
        host: host.to_string(),
        rack: rack.to_string(),
        liveness: Liveness::Alive,
        silence: Duration::ZERO,
        is_away: false,
        has_disk: true,
        free: 1 << 30,
        fill: 100,
        used: 100 << 20,
        usable: 1000 << 20,
        share: 1,
        leaves: false,
    };
    (0..).zip(places).map(minion).collect()
}

pub(super) fn machines(count: u32) -> Vec<RepairMinion> {
    minions((0..count).map(|host| (host, 0)))
}

fn widest(copies: usize, all: &[RepairMinion], rack_losses: Option<u32>) -> String {
    let takers = Vec::from_iter(all.iter().filter(|one| one.may_take(0)));
    Tolerance::of(copies, all, rack_losses)
        .widest(takers.len(), |_| takers.clone())
        .map_or("none".to_owned(), |shape| shape.to_string())
}

fn stripe(shape: StripeShape, holders: impl IntoIterator<Item = MinionId>) -> StripeRow {
    let outline = Outline {
        stripe: StripeId::around(BlockId(0)),
        block: BlockId(1),
        length: 9,
        hole_bytes: 0,
        shape,
        body_bytes: 64,
        shard_bytes: 99,
        checksum: Crc32c(0),
    };
    let shards = (0..)
        .zip(holders)
        .map(|(index, minion)| Shard {
            index,
            minion,
            health: ReplicaHealth::Whole,
        })
        .collect();
    StripeRow {
        outline,
        shards,
        placement: 1,
        since: Timestamp::EPOCH,
        is_verified: true,
        is_dropped: false,
    }
}

#[test]
fn shapes_grow_with_the_machines() {
    let shapes = [3, 4, 5, 6, 9, 10, 12, 50].map(|count| widest(3, &machines(count), None));
    assert_eq!(
        shapes,
        ["1+2", "2+2", "3+2", "4+2", "4+2", "6+3", "8+3", "8+3"]
    );
    assert_eq!(
        [1, 2, 4].map(|copies| widest(copies, &machines(6), None)),
        ["1+0", "2+1", "3+3"]
    );
    assert_eq!(
        widest(3, &minions([(0, 0); 6]), None),
        "4+2",
        "one machine cannot survive its loss"
    );
    assert_eq!(
        widest(3, &minions((0..6).map(|at| (at / 2, 0))), None),
        "1+2"
    );
    let racks = minions((0..12).map(|host| (host, host / 4)));
    assert_eq!(
        [None, Some(1)].map(|losses| widest(3, &racks, losses)),
        ["1+2", "6+3"]
    );
}

#[test]
fn a_dead_or_full_machine_costs_data_shards_and_never_parity() {
    let (mut six, mut three) = (machines(6), machines(3));
    (six[0].liveness, six[1].has_disk, three[0].liveness) = (Liveness::Dead, false, Liveness::Dead);
    assert_eq!(
        [widest(3, &six, None), widest(3, &three, None)],
        ["2+2", "none"]
    );
}

#[test]
fn a_missing_shard_waits_then_moves_to_a_spare_or_narrows_the_stripe() {
    let row = stripe(StripeShape { data: 4, parity: 2 }, (0..6).map(MinionId));
    let step = |count, change: fn(&mut RepairMinion)| {
        let mut all = machines(count);
        change(&mut all[2]);
        let (health, tolerance) = (
            Health::of(&row, &all, PATIENCE, |_, _| false),
            Tolerance::of(3, &all, None),
        );
        assert!(!health.is_complete(tolerance));
        health.step(tolerance)
    };
    let dead = |one: &mut RepairMinion| (one.liveness, one.silence) = (Liveness::Dead, PATIENCE);
    assert_eq!(
        step(7, |one| one.liveness = Liveness::Suspect),
        Step::Nothing
    );
    assert_eq!(step(7, |one| one.liveness = Liveness::Dead), Step::Nothing);
    assert_eq!(
        step(7, dead),
        Step::Rebuild {
            index: 2,
            to: vec![MinionId(6)],
            left: 2
        }
    );
    assert_eq!(step(6, dead), Step::Narrow);
    assert_eq!(step(6, |one| one.leaves = true), Step::Recode);
}

#[test]
fn a_shard_beside_another_awaits_its_machine_if_the_stripe_survives_a_further_loss() {
    // Each machine has two minions. The first machine's shard was rebuilt on the second.
    let step = |data: u8, parity: u8, change: fn(&mut RepairMinion)| {
        let hosts = u32::from(data + parity);
        let mut all = minions((0..2 * hosts).map(|at| (at / 2, 0)));
        all[..2].iter_mut().for_each(change);
        let mut row = stripe(
            StripeShape { data, parity },
            (0..hosts).map(|at| MinionId(2 * at)),
        );
        row.shards.push(Shard {
            index: 0,
            minion: MinionId(3),
            health: ReplicaHealth::Whole,
        });
        let tolerance = Tolerance::of(usize::from(parity) + 1, &all, None);
        Health::of(&row, &all, PATIENCE, |_, _| false).step(tolerance)
    };
    let dead = |one: &mut RepairMinion| (one.liveness, one.silence) = (Liveness::Dead, PATIENCE);
    let retired = |one: &mut RepairMinion| (one.liveness, one.leaves) = (Liveness::Dead, true);
    assert_eq!(step(4, 2, dead), Step::Narrow);
    assert_eq!(
        step(4, 2, |one| one.liveness = Liveness::Suspect),
        Step::Narrow
    );
    assert_eq!(step(4, 2, |_| ()), Step::GiveUp(0, MinionId(3)));
    assert_eq!(step(4, 2, retired), Step::Recode);
    assert_eq!(step(2, 1, dead), Step::Recode);
}

proptest! {
    #[test]
    fn a_placed_stripe_survives_each_promised_loss(places in prop::collection::vec(0_u32..8, 1..14), rack_size in 1_u32..5, copies in 1_usize..5) {
        let all = minions(places.iter().map(|host| (*host, host / rack_size)));
        let (tolerance, takers) = (Tolerance::of(copies, &all, None), Vec::from_iter(&all));
        let Some(shape) = tolerance.widest(takers.len(), |_| takers.clone()) else {
            prop_assert!(all.len() < copies);
            return Ok(());
        };
        let holders = tolerance.place(shape, &takers).unwrap();
        let domains: [fn(&RepairMinion) -> u32; 3] = [|one| one.minion.0, |one| one.host.parse().unwrap(), |one| one.rack.parse().unwrap()];
        for domain in domains {
            let losses = copies.min(BTreeSet::from_iter(all.iter().map(domain)).len()) - 1;
            for lost in (0_u32..1 << 14).filter(|lost| lost.count_ones() as usize == losses) {
                let left = holders.iter().filter(|one| lost & 1 << domain(one) == 0).count();
                prop_assert!(left >= shape.data.into());
            }
        }
    }

    /// Follows the plan to its end, with the shards of some minions damaged, dead or leaving.
    #[test]
    fn the_steps_end_and_never_lower_the_copies(troubles in prop::collection::vec((0_u8..12, 0_u32..900), 6..10)) {
        let mut all = machines(troubles.len().try_into().unwrap());
        let mut row = stripe(StripeShape { data: 4, parity: 2 }, (0..6).map(MinionId));
        let mut damaged = BTreeSet::new();
        for (one, (trouble, fill)) in all.iter_mut().zip(troubles) {
            (one.fill, one.leaves, one.silence) = (fill, trouble == 0, PATIENCE);
            one.liveness = if trouble == 1 { Liveness::Dead } else { Liveness::Alive };
            damaged.extend((trouble == 2).then_some(one.minion));
        }
        let (tolerance, mut least) = (Tolerance::of(3, &all, None), 0);
        for _ in 0..100 {
            let is_good = |_, minion: MinionId| all[minion.0 as usize].liveness == Liveness::Alive && !damaged.contains(&minion);
            prop_assert!(row.copies(is_good) >= least);
            least = row.copies(is_good);
            match Health::of(&row, &all, PATIENCE, |_, minion| damaged.contains(&minion)).step(tolerance) {
                Step::Rebuild { index, to, .. } => {
                    row.shards.retain(|one| one.minion != to[0] || one.index != index && !damaged.contains(&to[0]));
                    damaged.remove(&to[0]);
                    row.shards.push(Shard { index, minion: to[0], health: ReplicaHealth::Whole });
                }
                Step::GiveUp(index, minion) => row.shards.retain(|one| (one.index, one.minion) != (index, minion)),
                _ => return Ok(()),
            }
        }
        prop_assert!(false, "the steps do not end");
    }
}
