//! The blocks that await an examination, and the results of earlier ones. See `losses`.

use super::survey::Use;
use dfs_meta::{
    blocks::uses,
    reader::{BlockState, ReplicaHealth},
    tables::{damage::Damage, rows::InodeRow, txn::Rows},
};
use dfs_proto::id::{BlockId, InodeId, MinionId};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

/// The most blocks that wait for an examination, and likewise the most results.
const BLOCKS_MAX: usize = 100_000;
/// The references that usually suffice to find a present file.
const FIRST_USES: usize = 16;

/// Payload bytes `[start, end)` of a block.
pub(super) type Range = (u32, u32);

/// One replica or shard at the start of an examination.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Holder {
    pub(super) file: BlockId,
    pub(super) minion: MinionId,
    pub(super) health: ReplicaHealth,
    /// The incarnation of its minion, if that is alive.
    pub(super) incarnation: Option<u64>,
    pub(super) is_damaged: bool,
    /// Whether its minion has a failed disk, which may return with the file.
    pub(super) lacks_disk: bool,
}

/// The facts whose change outdates an examination.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct Basis {
    pub(super) state: BlockState,
    /// The replicas and shards on the minions of the cluster.
    pub(super) holders: Vec<Holder>,
    /// Whether a minion may have a copy that a recovered master does not know yet.
    pub(super) lacks_reports: bool,
}

/// The result of an examination.
#[derive(Debug)]
pub(super) struct Finding {
    pub(super) basis: Basis,
    /// The replicas and shards that are no good copies, whatever the tables say.
    pub(super) flawed: Vec<(BlockId, MinionId)>,
    /// The referenced ranges that no minion delivers, sorted and disjoint.
    pub(super) lost: Vec<Range>,
    /// Whether a minion that did not answer may have them.
    pub(super) is_awaited: bool,
    /// Whether the block needs a salvage, because no copy of it would be whole.
    pub(super) is_spoiled: bool,
    /// The time of the next attempt, if a live minion did not answer.
    pub(super) retry_at: Option<Duration>,
    /// The bytes that the last salvage was to move, and its time.
    pub(super) salvaged: Mutex<Option<(u32, Duration)>>,
}

impl Finding {
    /// Whether a salvage has left nothing that a file could read.
    pub(super) fn is_spent(&self) -> bool {
        self.salvaged.lock().is_some_and(|(bytes, _)| bytes == 0)
    }
}

/// The leader's doubts and findings. A new leader gets the evidence again from the block reports.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    pub(super) doubts: BTreeSet<BlockId>,
    /// The blocks with evidence that their copies are miscounted, until an examination decides.
    pub(super) unproven: BTreeSet<BlockId>,
    pub(super) results: BTreeMap<BlockId, Arc<Finding>>,
}

impl Findings {
    /// Queues a block for an examination.
    pub(crate) fn doubt(&mut self, block: BlockId) {
        if self.doubts.len() < BLOCKS_MAX && !block.is_shard() {
            self.doubts.insert(block);
        }
    }

    /// Like [`Findings::doubt`]. The cluster is not healthy until the examination has decided.
    pub(super) fn distrust(&mut self, block: BlockId) {
        self.doubt(block);
        if self.doubts.contains(&block) {
            self.unproven.insert(block);
        }
    }

    /// Whether the counts of copies may be too high.
    pub(crate) fn are_pending(&self) -> bool {
        !self.unproven.is_empty()
    }

    /// Whether a block awaits an examination, or has failed one.
    pub(super) fn concern(&self, block: BlockId) -> bool {
        let has_failed = |found: &Arc<Finding>| !found.flawed.is_empty();
        self.doubts.contains(&block)
            || self.unproven.contains(&block)
            || self.results.get(&block).is_some_and(has_failed)
    }

    /// Whether some bytes of a block are lost on all its minions, so that no copy can succeed.
    pub(super) fn has_lost(&self, block: BlockId) -> bool {
        let found = self.results.get(&block);
        found.is_some_and(|found| found.is_spoiled && !found.lost.is_empty())
    }

    /// Replaces or removes the result of a block, and returns the earlier one.
    pub(super) fn record(
        &mut self,
        block: BlockId,
        found: Option<Arc<Finding>>,
    ) -> Option<Arc<Finding>> {
        let earlier = self.results.remove(&block);
        let has_room = self.results.len() < BLOCKS_MAX;
        self.results
            .extend(found.filter(|_| has_room).map(|found| (block, found)));
        earlier
    }
}

/// Whether a range overlaps one of the `sorted`, disjoint ones.
pub(super) fn overlaps(sorted: &[Range], (start, end): Range) -> bool {
    let next = sorted.get(sorted.partition_point(|(_, until)| *until <= start));
    next.is_some_and(|(from, _)| *from < end)
}

/// The files with `lost` bytes among the first `limit` references to a block, each with whether its present
/// content has some. A removed file that is merely open does not count, because nothing can bring it back.
pub(super) fn victims(
    read: &impl Rows,
    block: BlockId,
    lost: &[Range],
    limit: usize,
) -> Result<BTreeMap<InodeId, bool>, Damage> {
    let mut victims = BTreeMap::new();
    for one in uses::page(read, uses::whole(block), None, limit)? {
        let (inode, range) = (
            one.map.inode,
            (one.extent.block_offset, one.extent.block_end()),
        );
        if !overlaps(lost, range) || victims.get(&inode) == Some(&true) {
            continue;
        }
        let is_named = |row: InodeRow| row.links > 0 && row.generation == one.map.generation;
        if one.until.is_some() || read.row(inode)?.is_some_and(is_named) {
            victims.insert(inode, one.until.is_none());
        }
    }
    Ok(victims)
}

/// The users that a referenced block without a good copy fails. Before an examination, all bytes count as lost.
pub(super) fn use_of(
    read: &impl Rows,
    block: BlockId,
    found: Option<&Finding>,
) -> Result<Use, Damage> {
    let lost = found.map_or(&[(0, u32::MAX)][..], |found| &found.lost);
    let has_present = |victims: &BTreeMap<InodeId, bool>| victims.values().any(|is| *is);
    if has_present(&victims(read, block, lost, FIRST_USES)?) {
        return Ok(Use::Present);
    }
    let all = victims(read, block, lost, usize::MAX)?;
    Ok(if has_present(&all) {
        Use::Present
    } else if found.is_some() && !readable(read, block, lost)?.is_empty() {
        Use::Readable
    } else if all.is_empty() {
        Use::Nothing
    } else {
        Use::Past
    })
}

/// The referenced ranges of a block, without the `lost` ones.
pub(super) fn readable(
    read: &impl Rows,
    block: BlockId,
    lost: &[Range],
) -> Result<Vec<Range>, Damage> {
    let mut rest = Vec::new();
    for (mut start, end) in dfs_meta::blocks::space::live_ranges(read, block, &mut 0)? {
        let later = &lost[lost.partition_point(|(_, until)| *until <= start)..];
        for &(from, until) in later.iter().take_while(|(from, _)| *from < end) {
            rest.extend((start < from).then_some((start, from)));
            start = until;
        }
        rest.extend((start < end).then_some((start, end)));
    }
    Ok(rest)
}
