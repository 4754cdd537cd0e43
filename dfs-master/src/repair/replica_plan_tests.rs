//! Tests the replica planner on a model cluster that executes each step immediately.

use super::*;
use dfs_meta::reader::{BlockState, Wants};
use dfs_proto::id::SessionId;
use proptest::prelude::*;
use std::collections::BTreeSet;

const ROOM: u64 = 100;
const PATIENCE: Duration = Duration::from_secs(60);

fn wanted(copies: usize) -> Wanted {
    Wanted {
        copies,
        least: copies.min(2),
        patience: PATIENCE,
        room: ROOM,
    }
}

fn minion(number: u32) -> RepairMinion {
    RepairMinion {
        minion: MinionId(number),
        host: format!("h{number}"),
        rack: String::new(),
        liveness: Liveness::Alive,
        silence: Duration::ZERO,
        has_disk: true,
        free: 1000 - u64::from(number),
        fill: number,
        used: 0,
        usable: 0,
        share: 0,
        leaves: false,
        is_away: false,
    }
}

fn dead(number: u32, seconds: u64) -> RepairMinion {
    RepairMinion {
        liveness: Liveness::Dead,
        silence: Duration::from_secs(seconds),
        ..minion(number)
    }
}

fn block(on: &[u32]) -> BlockRow {
    let replicas = on.iter().map(|n| (MinionId(*n), ReplicaHealth::Whole));
    BlockRow {
        session: SessionId(1),
        replicas: replicas.collect(),
        placement: 1,
        state: BlockState::Sealed(10),
        synced: 10,
        punched: 0,
        wants: Wants::of(None),
        outgrown: false,
    }
}

fn numbers(of: &[u32]) -> Vec<MinionId> {
    of.iter().copied().map(MinionId).collect()
}

const SOUND: fn(MinionId) -> bool = |_| false;

#[test]
fn a_dead_minion_is_waited_for_unless_one_copy_is_left() {
    let row = block(&[1, 2, 3]);
    let all = |third: RepairMinion| vec![minion(1), minion(2), third, minion(4)];
    assert_eq!(
        replica_plan(&row, wanted(3), &all(minion(3)), SOUND),
        ReplicaPlan::Nothing
    );
    assert_eq!(
        replica_plan(&row, wanted(3), &all(dead(3, 40)), SOUND),
        ReplicaPlan::Nothing
    );
    let copy = ReplicaPlan::Copy {
        left: 2,
        to: numbers(&[4]),
        from: numbers(&[1, 2]),
    };
    assert_eq!(
        replica_plan(&row, wanted(3), &all(dead(3, 60)), SOUND),
        copy
    );
    let two_dead = [minion(1), dead(2, 31), dead(3, 31), minion(4)];
    let copy = ReplicaPlan::Copy {
        left: 1,
        to: numbers(&[4]),
        from: numbers(&[1]),
    };
    assert_eq!(replica_plan(&row, wanted(3), &two_dead, SOUND), copy);
    // Without an intact replica, the planner waits for the minion that may bring one back.
    let copy = ReplicaPlan::Copy {
        left: 0,
        to: numbers(&[4]),
        from: numbers(&[1, 2]),
    };
    for (seconds, step) in [(40, ReplicaPlan::Nothing), (60, copy)] {
        let all = [minion(1), minion(2), dead(3, seconds), minion(4)];
        let bad = |of: MinionId| of != MinionId(3);
        assert_eq!(replica_plan(&row, wanted(3), &all, bad), step);
    }
    let none = [dead(1, 90), dead(2, 90), dead(3, 90), minion(4)];
    assert_eq!(
        replica_plan(&row, wanted(3), &none, SOUND),
        ReplicaPlan::Nothing
    );
}

#[test]
fn a_damaged_replica_is_replaced() {
    let row = block(&[1, 2]);
    let bad = |of: MinionId| of == MinionId(2);
    let elsewhere = ReplicaPlan::Copy {
        left: 1,
        to: numbers(&[3]),
        from: numbers(&[1, 2]),
    };
    let three = [minion(1), minion(2), minion(3)];
    assert_eq!(replica_plan(&row, wanted(2), &three, bad), elsewhere);
    // Without a spare minion, repair is in place. Two damaged replicas may yield an intact one.
    let in_place = |left, to| ReplicaPlan::Copy {
        left,
        to,
        from: numbers(&[1, 2]),
    };
    assert_eq!(
        replica_plan(&row, wanted(2), &three[..2], bad),
        in_place(1, numbers(&[2]))
    );
    assert_eq!(
        replica_plan(&row, wanted(2), &three[..2], |_| true),
        in_place(0, numbers(&[1, 2]))
    );
    let replicated = block(&[1, 2, 3]);
    assert_eq!(
        replica_plan(&replicated, wanted(2), &three, bad),
        ReplicaPlan::GiveUp(MinionId(2))
    );
}

#[test]
fn a_surplus_replica_on_a_shared_host_is_dropped_first() {
    let row = block(&[1, 2, 3]);
    let mut all = [minion(1), minion(2), minion(3)];
    all[1].host = "h1".to_owned();
    assert_eq!(
        replica_plan(&row, wanted(2), &all, SOUND),
        ReplicaPlan::GiveUp(MinionId(2))
    );
    all[1].host = "h2".to_owned();
    all[0].fill = 500;
    assert_eq!(
        replica_plan(&row, wanted(2), &all, SOUND),
        ReplicaPlan::GiveUp(MinionId(1))
    );
}

#[test]
fn a_block_sealed_without_a_dead_minion_gets_another_copy() {
    let mut row = block(&[1, 2, 3]);
    row.replicas[2].1 = ReplicaHealth::Writing;
    let all = [minion(1), minion(2), dead(3, 60), minion(4)];
    let copy = ReplicaPlan::Copy {
        left: 2,
        to: numbers(&[4]),
        from: numbers(&[1, 2]),
    };
    let given_up = ReplicaPlan::GiveUp(MinionId(3));
    assert_eq!(replica_plan(&row, wanted(3), &all, SOUND), given_up);
    assert_eq!(
        replica_plan(&row, wanted(3), &all[..3], SOUND),
        given_up,
        "at once"
    );
    row.replicas[2].1 = ReplicaHealth::Lost;
    assert_eq!(replica_plan(&row, wanted(3), &all, SOUND), copy);
    row.replicas[2].1 = ReplicaHealth::Writing;
    row.replicas.push((MinionId(4), ReplicaHealth::Whole));
    assert_eq!(replica_plan(&row, wanted(3), &all, SOUND), given_up);
    let back = [minion(1), minion(2), minion(3), minion(4)];
    assert_eq!(
        replica_plan(&row, wanted(3), &back, SOUND),
        ReplicaPlan::Nothing,
        "the replica is being sealed"
    );
    // The planner waits for a suspect minion, unless only one copy is left.
    let silent = RepairMinion {
        liveness: Liveness::Suspect,
        silence: Duration::from_secs(3),
        ..minion(2)
    };
    let all = [minion(1), silent, minion(3), minion(4)];
    let mut row = block(&[1, 2, 3]);
    row.replicas[1].1 = ReplicaHealth::Writing;
    assert_eq!(
        replica_plan(&row, wanted(3), &all, SOUND),
        ReplicaPlan::Nothing
    );
    row.replicas.pop();
    let copy = ReplicaPlan::Copy {
        left: 1,
        to: numbers(&[3, 4]),
        from: numbers(&[1]),
    };
    assert_eq!(replica_plan(&row, wanted(3), &all, SOUND), copy);
}

#[test]
fn a_draining_minion_retains_its_replica_until_it_is_copied() {
    let mut all = [minion(1), minion(2), minion(3)];
    all[1].leaves = true;
    let copy = ReplicaPlan::Copy {
        left: 2,
        to: numbers(&[3]),
        from: numbers(&[1, 2]),
    };
    assert_eq!(replica_plan(&block(&[1, 2]), wanted(2), &all, SOUND), copy);
    let copied = block(&[1, 2, 3]);
    let given_up = ReplicaPlan::GiveUp(MinionId(2));
    assert_eq!(replica_plan(&copied, wanted(2), &all, SOUND), given_up);
    // Without a spare minion, the replica stays.
    assert_eq!(
        replica_plan(&block(&[1, 2]), wanted(2), &all[..2], SOUND),
        ReplicaPlan::Nothing
    );
}

#[test]
fn a_block_moves_to_an_emptier_minion() {
    let mut all = [minion(1), minion(2), minion(3)];
    all[0].fill = 60;
    all[2].fill = 10;
    assert_eq!(
        replica_plan(&block(&[1, 2]), wanted(2), &all, SOUND),
        ReplicaPlan::Nothing
    );
    all[2].fill = 9;
    let moved = ReplicaPlan::Copy {
        left: MOVED,
        to: numbers(&[3]),
        from: numbers(&[1, 2]),
    };
    assert_eq!(replica_plan(&block(&[1, 2]), wanted(2), &all, SOUND), moved);
    assert_eq!(
        replica_plan(&block(&[1, 2, 3]), wanted(2), &all, SOUND),
        ReplicaPlan::GiveUp(MinionId(1))
    );
    // The block does not move to a minion that a few blocks would overfill.
    all[2].share = 1;
    assert_eq!(
        replica_plan(&block(&[1, 2]), wanted(2), &all, SOUND),
        ReplicaPlan::Nothing
    );
    // The block does not move to the host of another replica.
    all[2].share = 0;
    all[2].host = "h2".to_owned();
    assert_eq!(
        replica_plan(&block(&[1, 2]), wanted(2), &all, SOUND),
        ReplicaPlan::Nothing
    );
}

#[test]
fn replicas_that_share_a_host_or_rack_are_separated() {
    let mut all = [minion(1), minion(2), minion(3)];
    all[1].host = "h1".to_owned();
    let moved = ReplicaPlan::Copy {
        left: MOVED,
        to: numbers(&[3]),
        from: numbers(&[1, 2]),
    };
    assert_eq!(replica_plan(&block(&[1, 2]), wanted(2), &all, SOUND), moved);
    all[1].host = "h2".to_owned();
    all[0].rack = "r".to_owned();
    all[1].rack = "r".to_owned();
    assert_eq!(replica_plan(&block(&[1, 2]), wanted(2), &all, SOUND), moved);
    all[2].rack = "r".to_owned();
    assert_eq!(
        replica_plan(&block(&[1, 2]), wanted(2), &all, SOUND),
        ReplicaPlan::Nothing
    );
}

#[test]
fn a_replica_of_a_removed_minion_is_dropped_once_enough_copies_exist() {
    let all = [minion(1), minion(2), minion(3)];
    let mut row = block(&[1, 2, 9]);
    let copy = ReplicaPlan::Copy {
        left: 2,
        to: numbers(&[3]),
        from: numbers(&[1, 2]),
    };
    assert_eq!(replica_plan(&row, wanted(3), &all, SOUND), copy);
    assert_eq!(
        replica_plan(&row, wanted(2), &all, SOUND),
        ReplicaPlan::GiveUp(MinionId(9))
    );
    row.replicas[2].1 = ReplicaHealth::Lost;
    assert_eq!(
        replica_plan(&row, wanted(2), &all, SOUND),
        ReplicaPlan::Remove(numbers(&[9]))
    );
}

#[test]
fn open_blocks_are_skipped_and_lost_replicas_removed() {
    let all = [minion(1), minion(2)];
    let mut row = block(&[1, 2]);
    row.replicas[1].1 = ReplicaHealth::Lost;
    assert_eq!(
        replica_plan(&row, wanted(1), &all, SOUND),
        ReplicaPlan::Remove(numbers(&[2]))
    );
    // There is no spare minion for the second copy.
    let in_place = ReplicaPlan::Copy {
        left: 1,
        to: numbers(&[2]),
        from: numbers(&[1, 2]),
    };
    assert_eq!(replica_plan(&row, wanted(2), &all, SOUND), in_place);
    row.state = BlockState::Open;
    assert_eq!(
        replica_plan(&row, wanted(1), &all, SOUND),
        ReplicaPlan::Nothing
    );
}

#[test]
fn a_lost_replica_is_a_source_until_enough_copies_exist() {
    let mut row = block(&[1, 2, 3]);
    row.replicas[1].1 = ReplicaHealth::Lost;
    row.replicas[2].1 = ReplicaHealth::Lost;
    let all = [minion(1), minion(2), minion(3), minion(4)];
    let bad = |of: MinionId| of == MinionId(1);
    for (left, damaged) in [(1, SOUND), (0, bad as fn(MinionId) -> bool)] {
        let copy = ReplicaPlan::Copy {
            left,
            to: numbers(&[4]),
            from: numbers(&[1, 2, 3]),
        };
        assert_eq!(replica_plan(&row, wanted(3), &all, damaged), copy);
    }
    // Lost replicas may be the only sources.
    row.replicas[0].1 = ReplicaHealth::Lost;
    let copy = ReplicaPlan::Copy {
        left: 0,
        to: numbers(&[4]),
        from: numbers(&[1, 2, 3]),
    };
    assert_eq!(replica_plan(&row, wanted(3), &all, SOUND), copy);
    row.replicas[0].1 = ReplicaHealth::Whole;
    row.state = BlockState::Sealed(0);
    let step = replica_plan(&row, wanted(3), &all, SOUND);
    assert_eq!(step, ReplicaPlan::Nothing, "it was never written to");
    row.state = BlockState::Sealed(10);
    // Without a spare minion, repair is in place: even on a full disk, but not on a draining
    // minion.
    let mut three = all[..3].to_vec();
    three[1].free = 0;
    let in_place = |left, to| ReplicaPlan::Copy {
        left,
        to,
        from: numbers(&[1, 2, 3]),
    };
    let step = replica_plan(&row, wanted(3), &three, SOUND);
    assert_eq!(step, in_place(1, numbers(&[2, 3])));
    let step = replica_plan(&row, wanted(3), &three, bad);
    assert_eq!(step, in_place(0, numbers(&[1, 2, 3])));
    three[1].has_disk = false;
    let step = replica_plan(&row, wanted(3), &three, SOUND);
    assert_eq!(step, in_place(1, numbers(&[3])));
    three[1].has_disk = true;
    three[2].leaves = true;
    let step = replica_plan(&row, wanted(2), &three, SOUND);
    assert_eq!(step, in_place(1, numbers(&[2])));
}

/// Executes a step, as the minions and the log would.
fn carry_out(row: &mut BlockRow, bad: &mut BTreeSet<MinionId>, step: &ReplicaPlan) {
    match step {
        ReplicaPlan::Nothing => {}
        ReplicaPlan::Copy { to, .. } => {
            bad.remove(&to[0]);
            row.replicas.retain(|(of, _)| *of != to[0]);
            row.replicas.push((to[0], ReplicaHealth::Whole));
        }
        ReplicaPlan::GiveUp(minion) => {
            let at = row.replicas.iter_mut().find(|(of, _)| of == minion);
            at.expect("it has one").1 = ReplicaHealth::Lost;
        }
        ReplicaPlan::Remove(minions) => {
            row.replicas.retain(|(of, _)| !minions.contains(of));
            bad.retain(|of| !minions.contains(of));
        }
    }
}

proptest! {
    /// From any state, repair converges in a few steps to as many good copies as possible. No step
    /// leaves fewer than were wanted or present.
    #[test]
    fn repair_converges_and_never_reduces_redundancy(
        copies in 1usize..4,
        minions in prop::collection::vec((0u32..4, 0u8..6, 0u64..300, 0u64..90), 1..8),
        replicas in prop::collection::vec((0usize..8, 0u8..4), 1..6),
    ) {
        let all: Vec<RepairMinion> = (1..).zip(&minions).map(|(number, (host, life, free, silence))| RepairMinion {
            host: format!("h{host}"),
            liveness: match life { 0 => Liveness::Dead, 1 => Liveness::Suspect, _ => Liveness::Alive },
            silence: Duration::from_secs(*silence),
            free: *free,
            leaves: *life == 5,
            fill: u32::try_from(*free).expect("small"),
            ..minion(number)
        }).collect();
        let mut row = block(&[]);
        let mut bad = BTreeSet::new();
        for (at, kind) in replicas {
            let of = all[at % all.len()].minion;
            if row.replicas.iter().any(|(one, _)| *one == of) {
                continue;
            }
            let is_silent = all[at % all.len()].liveness != Liveness::Alive;
            let health = match kind {
                0 => ReplicaHealth::Lost,
                2 if is_silent => ReplicaHealth::Writing,
                _ => ReplicaHealth::Whole,
            };
            row.replicas.push((of, health));
            if kind == 1 {
                bad.insert(of);
            }
        }
        let liveness = |of: MinionId| all[of.0 as usize - 1].liveness;
        // The contents of an unsealed replica are unknown.
        let is_gone = |(of, health): &(MinionId, ReplicaHealth)|
            liveness(*of) == Liveness::Dead || *health == ReplicaHealth::Writing;
        let good = |row: &BlockRow, bad: &BTreeSet<MinionId>| row.counting()
            .filter(|one| !is_gone(one) && !bad.contains(&one.0)).count();
        let wish = copies;
        let mut steps = 0;
        let mut moves = 0;
        loop {
            let step = replica_plan(&row, wanted(copies), &all, |of| bad.contains(&of));
            let before = good(&row, &bad);
            carry_out(&mut row, &mut bad, &step);
            let after = good(&row, &bad);
            prop_assert!(after >= before.min(wish), "{step:?}: {before} to {after}");
            if step == ReplicaPlan::Nothing {
                break;
            }
            // Once rebalancing has begun, the block stays fully replicated.
            moves += u32::from(matches!(&step, ReplicaPlan::Copy { left: MOVED, .. }));
            prop_assert!(moves == 0 || after >= wish, "{step:?}");
            steps += 1;
            prop_assert!(steps < 80, "does not converge: {row:?}");
        }
        // The final state has enough copies, no target, a minion to wait for, or no source.
        let leaves = |of: MinionId| all[of.0 as usize - 1].leaves;
        let at_rest = row.counting()
            .filter(|one| !is_gone(one) && !bad.contains(&one.0) && !leaves(one.0)).count();
        let place = all.iter().any(|one| one.is_alive() && one.free >= ROOM
            && !one.leaves && !row.replicas.iter().any(|(of, _)| *of == one.minion));
        let waits = row.counting()
            .any(|one| is_gone(one) && all[one.0.0 as usize - 1].silence < PATIENCE);
        let settled = row.sealed().is_some();
        prop_assert!(!settled || at_rest >= wish || !place || (waits && good(&row, &bad) != 1)
            || row.counting().all(is_gone), "{row:?}");
        let alive_good = row.counting()
            .filter(|(of, _)| liveness(*of) == Liveness::Alive && !bad.contains(of) && !leaves(*of)).count();
        let stays = row.counting()
            .any(|(of, _)| liveness(*of) == Liveness::Alive && leaves(*of) && !bad.contains(of));
        prop_assert!(!settled || !stays || alive_good < wish, "{row:?}");
        prop_assert!(!settled || alive_good <= wish, "{row:?}");
    }
}
