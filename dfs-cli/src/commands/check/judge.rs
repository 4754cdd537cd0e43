//! Classifies a block's faults by comparing the master's record with the inspected replicas. Pure.

use dfs_proto::{
    block::ReplicaState,
    checksum::Crc32c,
    id::{BlockId, InodeId, MinionId},
    service::{BlockRecord, Looked, Standing, USERS_SAMPLE},
};
use std::collections::{BTreeMap, BTreeSet};

/// Printable paths by inode.
pub(super) type Paths = BTreeMap<InodeId, String>;

/// The result of inspecting a replica.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Seen {
    /// The replica exists.
    There(Looked),
    /// The minion does not have the replica.
    NotHere,
    /// The replica's disk is out of service.
    DiskFailed,
    /// The replica could not be inspected.
    Unseen,
}

/// Kinds of fault. The lowercased variant names appear in `--json` output.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum FaultKind {
    /// The replica's data is corrupt.
    Damaged,
    /// The replica is missing.
    Missing,
    /// The replica is too short or not sealed.
    Short,
    /// The replica's data differs from that of the other replicas.
    Differs,
    /// The replica's disk is out of service.
    OutOfService,
    /// The block is under-replicated.
    Thin,
    /// The block has no good replica.
    Gone,
    /// A minion holds a replica of a block that the master does not know.
    Unknown,
    /// A minion holds a replica that the master does not count.
    Unwanted,
}

/// A fault of a block or replica.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Fault {
    /// The block.
    pub(super) block: BlockId,
    /// The minion, if the fault concerns one replica.
    pub(super) minion: Option<MinionId>,
    /// The kind of fault.
    pub(super) wrong: FaultKind,
    /// Good copies left of an under-replicated block.
    pub(super) left: usize,
    /// Some of the affected files.
    pub(super) inodes: Vec<InodeId>,
}

impl Fault {
    /// Identifies the fault across rechecks.
    pub(super) fn key(&self) -> (BlockId, Option<MinionId>, FaultKind) {
        (self.block, self.minion, self.wrong)
    }

    /// Whether the fault needs no recheck. Concurrent activity can mimic every fault except damage.
    pub(super) fn is_certain(&self) -> bool {
        self.wrong == FaultKind::Damaged
    }

    /// Describes the fault without its files.
    pub(super) fn what(&self) -> String {
        let file = match self.block.as_shard() {
            Some((stripe, index)) => format!("shard {index} of stripe {stripe}"),
            None => format!("block {}", self.block),
        };
        let on = match self.minion {
            Some(minion) => format!("{file} on minion {minion}"),
            None => file,
        };
        let what = match self.wrong {
            FaultKind::Damaged => "is damaged".to_owned(),
            FaultKind::Missing => "is missing".to_owned(),
            FaultKind::Short => "is too short or not sealed".to_owned(),
            FaultKind::Differs => "differs from the other copies".to_owned(),
            FaultKind::OutOfService => "is on a disk that is out of service".to_owned(),
            FaultKind::Thin if self.block.is_shard() => {
                "has no minion, and waits to be rebuilt".to_owned()
            }
            FaultKind::Thin => format!("is under-replicated: {} left", copies(self.left)),
            FaultKind::Gone => "has no good copy on any minion that answers".to_owned(),
            FaultKind::Unknown => "is unknown to the master".to_owned(),
            FaultKind::Unwanted => "is a stray replica".to_owned(),
        };
        format!("{on} {what}")
    }

    /// Describes the fault with some of its files, by path where possible.
    pub(super) fn says(&self, paths: &Paths) -> String {
        let file = |inode: &InodeId| match paths.get(inode) {
            Some(path) => path.clone(),
            None => format!("inode {inode}"),
        };
        let files: Vec<String> = self.inodes.iter().map(file).collect();
        match files.len() {
            0 => self.what(),
            1..USERS_SAMPLE => format!("{} ({})", self.what(), files.join(", ")),
            _ => format!("{} (among its files: {})", self.what(), files.join(", ")),
        }
    }
}

fn copies(left: usize) -> String {
    match left {
        1 => "1 good copy".to_owned(),
        many => format!("{many} good copies"),
    }
}

/// Returns all faults of a block.
pub(super) fn judge(record: &BlockRecord, seen: &BTreeMap<MinionId, Seen>) -> Vec<Fault> {
    // Garbage collection removes unreferenced blocks.
    if record.goes || (record.inodes.is_empty() && record.sealed.is_some()) {
        return Vec::new();
    }
    let mut faults = Vec::new();
    let (mut good, mut unseen) = (0, 0);
    let odd = outliers(record, seen);
    for replica in record
        .replicas
        .iter()
        .filter(|of| of.standing != Standing::Lost)
    {
        let minion = replica.minion;
        // A replica that is being sealed or copied has not reached its final state.
        let changes = record.ordered.contains(&minion) || replica.standing == Standing::Writing;
        let wrong = match seen.get(&minion) {
            None | Some(Seen::Unseen) => {
                unseen += 1;
                continue;
            }
            Some(Seen::DiskFailed) => Some(FaultKind::OutOfService),
            Some(Seen::NotHere) => missing(record, changes),
            Some(Seen::There(looked)) => match looked.replica {
                there if there.damaged => Some(FaultKind::Damaged),
                there => short(record, &there, changes)
                    .or(odd.contains(&minion).then_some(FaultKind::Differs)),
            },
        };
        match wrong {
            None => good += 1,
            Some(wrong) => faults.push(fault(record, Some(minion), wrong, 0)),
        }
    }
    let is_gone = good + unseen == 0;
    // A replica fault already implies a missing copy, so do not report that copy twice.
    let wanted = usize::try_from(record.copies).unwrap_or(usize::MAX);
    let is_under_replicated = good + unseen + faults.len() < wanted;
    if (is_gone && !record.block.is_shard() || is_under_replicated) && !record.inodes.is_empty() {
        // The record of its block shows whether too many shards are gone.
        let wrong = if is_gone && !record.block.is_shard() {
            FaultKind::Gone
        } else {
            FaultKind::Thin
        };
        faults.push(fault(record, None, wrong, good));
    }
    faults
}

/// Whether a replica may lack bytes that the master's record counts on. A replica with more punches
/// than the record shows that the master was rolled back.
pub(super) fn is_doubtful(record: &BlockRecord, seen: &BTreeMap<MinionId, Seen>) -> bool {
    let is_ahead = |seen: &Seen| matches!(seen, Seen::There(looked) if looked.replica.punched > record.punched);
    seen.values().any(is_ahead)
        || judge(record, seen)
            .iter()
            .any(|fault| fault.minion.is_some())
}

fn fault(record: &BlockRecord, minion: Option<MinionId>, wrong: FaultKind, left: usize) -> Fault {
    Fault {
        block: record.block,
        minion,
        wrong,
        left,
        inodes: record.inodes.clone(),
    }
}

/// Decides whether an absent replica is a fault. An empty block has no replica files.
fn missing(record: &BlockRecord, changes: bool) -> Option<FaultKind> {
    let due = match record.sealed {
        Some(length) => length > 0 && !changes,
        None => record.named_end > 0,
    };
    due.then_some(FaultKind::Missing)
}

fn short(record: &BlockRecord, there: &ReplicaState, changes: bool) -> Option<FaultKind> {
    let is_short = match record.sealed {
        Some(length) => !changes && (!there.sealed || there.length != length),
        None => there.length < record.named_end,
    };
    is_short.then_some(FaultKind::Short)
}

/// Returns the replicas whose checksum differs from the majority's.
fn outliers(record: &BlockRecord, seen: &BTreeMap<MinionId, Seen>) -> BTreeSet<MinionId> {
    let mut by_payload: BTreeMap<(u32, u32, u32), Vec<MinionId>> = BTreeMap::new();
    for (minion, seen) in seen {
        if let Seen::There(Looked {
            replica,
            payload: Some(Crc32c(payload)),
        }) = seen
            && record.sealed == Some(replica.length)
            && replica.sealed
        {
            let alike = by_payload.entry((replica.length, replica.punched, *payload));
            alike.or_default().push(*minion);
        }
    }
    // Replicas with different punched ranges cannot be compared.
    let mut sums: BTreeMap<(u32, u32), Vec<Vec<MinionId>>> = BTreeMap::new();
    for ((length, punched, _), minions) in by_payload {
        sums.entry((length, punched)).or_default().push(minions);
    }
    let mut odd = BTreeSet::new();
    for mut groups in sums.into_values().filter(|groups| groups.len() > 1) {
        groups.sort_by_key(Vec::len);
        let most = groups.last().map_or(0, Vec::len);
        // Without a majority, every replica is suspect.
        let clear = groups.iter().filter(|group| group.len() == most).count() == 1;
        let keep = groups.len() - usize::from(clear);
        odd.extend(groups.into_iter().take(keep).flatten());
    }
    odd
}

/// Returns a fault if the master's record does not account for a replica that a minion holds.
pub(super) fn held(
    minion: MinionId,
    replica: &ReplicaState,
    record: Option<&BlockRecord>,
) -> Option<Fault> {
    let fault = |wrong, inodes| Fault {
        block: replica.block,
        minion: Some(minion),
        wrong,
        left: 0,
        inodes,
    };
    let Some(record) = record else {
        return Some(fault(FaultKind::Unknown, Vec::new()));
    };
    let mut replicas = record.replicas.iter();
    let counts = replicas.any(|of| of.minion == minion && of.standing != Standing::Lost);
    let busy = record.ordered.contains(&minion) || record.goes;
    (!counts && !busy).then(|| fault(FaultKind::Unwanted, Vec::new()))
}

#[cfg(test)]
#[path = "judge_tests.rs"]
mod tests;
