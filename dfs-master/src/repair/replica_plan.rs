//! Plans the next replication step for a sealed block: add a replica, drop one, or do nothing.
//!
//! No step leaves fewer good copies than were wanted or present, or any byte in fewer places. A new
//! replica is created before an old one is dropped. Without a spare minion, it is written beside a
//! damaged or short replica and then replaces it. This module is pure.

use dfs_meta::reader::{BlockRow, ReplicaHealth};
use dfs_proto::{id::MinionId, minion::Liveness};
use std::{
    cmp::{Ordering, Reverse},
    time::Duration,
};

/// Tolerated difference in usage between minions, in thousandths of their capacity.
pub(super) const UNEVEN: u32 = 50;

/// Allowance for blocks that are in transit to a minion and not yet in its reported usage.
pub(super) const COMING: u32 = 5;

/// The value of `left` for a fully replicated block that is only being rebalanced.
pub(super) const MOVED: usize = usize::MAX;

/// The planner's view of a minion.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct RepairMinion {
    /// The minion.
    pub minion: MinionId,
    /// The minion's host.
    pub host: String,
    /// The minion's rack, or empty if it has none.
    pub rack: String,
    /// The minion's liveness.
    pub liveness: Liveness,
    /// The time since its last heartbeat.
    pub silence: Duration,
    /// Its machine has announced an absence, so its whole replicas still count.
    pub is_away: bool,
    /// Whether it has a working disk.
    pub has_disk: bool,
    /// The largest free space on any one of its disks, in bytes.
    pub free: u64,
    /// Its usage, in thousandths of its capacity.
    pub fill: u32,
    /// The bytes of its block files.
    pub used: u64,
    /// The bytes that those may reach before writes fail.
    pub usable: u64,
    /// The size of one block, in thousandths of its capacity.
    pub share: u32,
    /// The minion is draining: it gets no replicas, and its own must move away.
    pub leaves: bool,
}

impl RepairMinion {
    fn is_alive(&self) -> bool {
        self.liveness == Liveness::Alive
    }

    pub(super) fn may_take(&self, room: u64) -> bool {
        self.is_alive() && !self.leaves && self.has_disk && self.free >= room
    }
}

/// The next step for a block.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum ReplicaPlan {
    /// No step is needed, or none is possible now.
    Nothing,
    /// Create a replica. Blocks with fewer good copies `left` have priority.
    Copy {
        /// Intact replicas on minions that are not dead, including draining ones.
        left: usize,
        /// Targets, best first; a busy one is skipped. The finished copy replaces any replica
        /// already on the target.
        to: Vec<MinionId>,
        /// Sources: intact replicas first, and among them those on responsive minions.
        from: Vec<MinionId>,
    },
    /// Stop counting this replica, because it is damaged, draining or surplus.
    GiveUp(MinionId),
    /// Delete the remains of replicas that no longer count.
    Remove(Vec<MinionId>),
}

/// The replication targets of a block.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Wanted {
    /// Wanted copies for data without a directory policy.
    pub copies: usize,
    /// Copies that an fsync of such data requires.
    pub least: usize,
    /// How long to wait for a dead minion's replicas, unless only one copy is left.
    pub patience: Duration,
    /// Bytes that a minion must have free for a copy.
    pub room: u64,
}

impl Wanted {
    /// Adjusts the targets to the policies of the files that have bytes in this block.
    fn of(self, row: &BlockRow, minions: &[RepairMinion]) -> Wanted {
        let stay = minions.iter().filter(|one| !one.leaves).count();
        let copies = row.wants.copies(self.copies, stay);
        // The row does not record the policies' minimum, so assume all copies but one.
        let of_policies = if row.wants.most == 0 { 0 } else { copies - 1 };
        let least = self.least.max(of_policies).min(copies);
        Wanted {
            copies,
            least,
            ..self
        }
    }
}

/// Returns the next step for a block. `damaged` identifies the minions with a damaged replica.
pub(super) fn replica_plan(
    row: &BlockRow,
    wanted: Wanted,
    minions: &[RepairMinion],
    damaged: impl Fn(MinionId) -> bool,
) -> ReplicaPlan {
    if row.sealed().is_none() {
        return ReplicaPlan::Nothing;
    }
    let wanted = wanted.of(row, minions);
    let of = |minion: MinionId| minions.iter().find(|one| one.minion == minion);
    let [mut good, mut late, mut bad, mut gone, mut leaving]: [Vec<&RepairMinion>; 5] =
        Default::default();
    let [mut remains, mut surplus]: [Vec<MinionId>; 2] = Default::default();
    for (minion, health) in &row.replicas {
        let Some(one) = of(*minion) else {
            // Its minion was removed.
            match health {
                ReplicaHealth::Lost => remains.push(*minion),
                ReplicaHealth::Writing | ReplicaHealth::Whole => surplus.push(*minion),
            }
            continue;
        };
        match (health, one.liveness) {
            (ReplicaHealth::Lost, Liveness::Alive) => remains.push(*minion),
            (ReplicaHealth::Lost, _) => {}
            // The block was sealed without this replica.
            (ReplicaHealth::Writing, Liveness::Dead) => {
                surplus.push(*minion);
                gone.push(one);
            }
            // The replica is being sealed.
            (ReplicaHealth::Writing, Liveness::Alive) => return ReplicaPlan::Nothing,
            (_, Liveness::Dead) if one.is_away && !one.leaves && !damaged(*minion) => {
                late.push(one)
            }
            // A suspect minion may never seal its replica, and an fsync may be waiting for copies.
            (_, Liveness::Dead) | (ReplicaHealth::Writing, Liveness::Suspect) => gone.push(one),
            _ if damaged(*minion) => bad.push(one),
            _ if one.leaves => leaving.push(one),
            (_, Liveness::Suspect) => late.push(one),
            (_, Liveness::Alive) => good.push(one),
        }
    }
    let copies = wanted.copies;
    let left = good.len() + late.len();
    // Replicas on suspect minions still count, because the minions may return.
    if left < copies {
        return plan_repair(
            row,
            wanted,
            minions,
            &Replicas {
                good,
                late,
                leaving,
                bad,
                gone,
                remains,
            },
        );
    }
    if good.len() < copies {
        return ReplicaPlan::Nothing;
    }
    let bad = bad.iter().filter(|one| one.is_alive());
    let bad = bad.map(|one| one.minion);
    let leaving = leaving.iter().map(|one| one.minion);
    if let Some(one) = bad.chain(surplus).chain(leaving).next() {
        return ReplicaPlan::GiveUp(one);
    }
    if good.len() > copies
        && let Some(one) = least_useful(&good)
    {
        return ReplicaPlan::GiveUp(one.minion);
    }
    match remains.is_empty() {
        true => plan_rebalance(row, wanted, minions, &good),
        false => ReplicaPlan::Remove(remains),
    }
}

struct Replicas<'a> {
    good: Vec<&'a RepairMinion>,
    late: Vec<&'a RepairMinion>,
    leaving: Vec<&'a RepairMinion>,
    bad: Vec<&'a RepairMinion>,
    gone: Vec<&'a RepairMinion>,
    remains: Vec<MinionId>,
}

/// Plans the next step for an under-replicated block.
fn plan_repair(
    row: &BlockRow,
    wanted: Wanted,
    minions: &[RepairMinion],
    found: &Replicas<'_>,
) -> ReplicaPlan {
    let stay = found.good.len() + found.late.len();
    let left = stay + found.leaving.len();
    // Damaged and short replicas may combine into an intact one, so they count as sources.
    let is_nothing =
        left == 0 && found.bad.is_empty() && found.remains.is_empty() && row.stripe().is_none();
    // An empty block has no data to lose, and is collected soon.
    if is_nothing || row.sealed() == Some(0) {
        return ReplicaPlan::Nothing;
    }
    let unsealed = row.replicas.iter().find(|(of, health)| {
        let is_dead = |one: &&RepairMinion| one.minion == *of && one.liveness == Liveness::Dead;
        *health == ReplicaHealth::Writing && found.gone.iter().any(is_dead)
    });
    // A rename over a file waits until all counted replicas are sealed. Such operations must not
    // wait for a dead minion.
    if let Some((minion, _)) = unsealed.filter(|_| left >= wanted.least.max(1)) {
        return ReplicaPlan::GiveUp(*minion);
    }
    let waits = found
        .gone
        .iter()
        .filter(|one| one.silence < wanted.patience);
    let waits = waits.count();
    // A returning minion has an intact replica, whereas the remains might not yield one.
    if (left > 1 && stay + waits >= wanted.copies) || (left == 0 && waits > 0) {
        return ReplicaPlan::Nothing;
    }
    let holds = |minion: MinionId| row.replicas.iter().any(|(of, _)| *of == minion);
    let mut to: Vec<&RepairMinion> = minions
        .iter()
        .filter(|one| one.may_take(wanted.room) && !holds(one.minion))
        .collect();
    let stay = || found.good.iter().chain(&found.late);
    to.sort_by_key(|one| {
        let host = stay().any(|other| other.host == one.host);
        let rack = stay().any(|other| other.rack == one.rack);
        (host, rack, Reverse(one.free), one.minion)
    });
    if to.is_empty() {
        // Replace short and damaged replicas in place. This needs extra space only during the copy.
        let is_poor = |one: &&RepairMinion| {
            let is_bad = found.bad.iter().any(|bad| bad.minion == one.minion);
            is_bad || found.remains.contains(&one.minion)
        };
        to = minions.iter().filter(|one| one.may_take(0)).collect();
        to.retain(is_poor);
        if to.is_empty() {
            return ReplicaPlan::Nothing;
        }
    }
    let from = found.good.iter().chain(&found.leaving).chain(&found.late);
    let from = from.chain(&found.bad).map(|one| one.minion);
    ReplicaPlan::Copy {
        left,
        to: to.into_iter().map(|one| one.minion).collect(),
        from: from.chain(found.remains.iter().copied()).collect(),
    }
}

/// Plans the rebalancing of a fully replicated block.
///
/// A replica moves away from a shared host or rack, or to an emptier minion. The copy comes first;
/// a later step drops the surplus. Each move adds a failure domain or evens out usage, so
/// rebalancing terminates.
fn plan_rebalance(
    row: &BlockRow,
    wanted: Wanted,
    minions: &[RepairMinion],
    good: &[&RepairMinion],
) -> ReplicaPlan {
    if good.len() != wanted.copies || row.replicas.len() != wanted.copies {
        return ReplicaPlan::Nothing;
    }
    let Some(from) = least_useful(good) else {
        return ReplicaPlan::Nothing;
    };
    let stay = || good.iter().filter(|one| one.minion != from.minion);
    let shared = |one: &RepairMinion| {
        let host = stay().any(|other| other.host == one.host);
        let rack = stay().any(|other| other.rack == one.rack);
        (host, rack)
    };
    let holds = |one: &RepairMinion| good.iter().any(|other| other.minion == one.minion);
    let others = minions
        .iter()
        .filter(|one| one.may_take(wanted.room) && !holds(one));
    let best = others.min_by_key(|one| (shared(one), one.fill, one.minion));
    let is_better = |one: &&RepairMinion| match shared(one).cmp(&shared(from)) {
        Ordering::Less => true,
        Ordering::Equal => one.fill + COMING * one.share + UNEVEN < from.fill,
        Ordering::Greater => false,
    };
    match best.filter(is_better) {
        Some(to) => ReplicaPlan::Copy {
            left: MOVED,
            to: vec![to.minion],
            from: good.iter().map(|one| one.minion).collect(),
        },
        None => ReplicaPlan::Nothing,
    }
}

/// Returns the replica to drop first: one that shares a host, then a rack, then the one on the
/// fullest minion.
fn least_useful<'a>(good: &[&'a RepairMinion]) -> Option<&'a RepairMinion> {
    let shares = |one: &RepairMinion, what: fn(&RepairMinion) -> &String| {
        let same = good.iter().filter(|other| what(other) == what(one));
        same.count() > 1
    };
    good.iter().copied().max_by_key(|one| {
        let host = shares(one, |of| &of.host);
        let rack = shares(one, |of| &of.rack);
        (host, rack, one.fill, one.minion)
    })
}

#[cfg(test)]
#[path = "replica_plan_tests.rs"]
mod tests;
