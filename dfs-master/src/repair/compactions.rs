//! Tracks running block compactions: their sources, target, minion and stage.
//!
//! This is soft state of the leader. After a restart, an unfinished target is an unreferenced block
//! without a writer.

use crate::engine::command::Move;
use dfs_proto::id::{BlockId, InodeId, MinionId, SessionId};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// Cooldown for a block whose compaction failed, and for a file that was defragmented.
const COOLDOWN: Duration = Duration::from_secs(300);
/// Maximum cooldown entries of each kind. Beyond that, the oldest entry is evicted.
const COOLDOWNS_MAX: usize = 1024;

/// The stage of a compaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stage {
    /// A minion is copying the live bytes.
    Copying,
    /// The minion has finished, after this many bytes.
    Copied(u32),
    /// The new block is sealed in the tables, and its replicas have yet to be sealed.
    Sealing,
    /// The compaction failed.
    Failed,
}

/// A running compaction.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Compaction {
    /// The session that owns the new block.
    pub session: SessionId,
    /// The minion that copies.
    pub by: MinionId,
    /// The fragmented block that triggered the compaction.
    pub source: BlockId,
    /// The file being defragmented, if any.
    pub file: Option<InodeId>,
    /// All source blocks.
    pub sources: BTreeSet<BlockId>,
    /// The source ranges and their offsets in the new block.
    pub moves: Vec<Move>,
    /// The current stage.
    pub stage: Stage,
    /// The time when copying or sealing began.
    pub since: Duration,
}

impl Compaction {
    /// The expected length of the new block.
    pub fn length(&self) -> u32 {
        self.moves.last().map_or(0, |m| m.at + m.from.bytes())
    }
}

/// The running compactions, keyed by their new block.
#[derive(Debug, Default)]
pub struct Compactions {
    under_way: BTreeMap<BlockId, Compaction>,
    cooldowns: BTreeMap<BlockId, Duration>,
    /// Defragmented files, with the end of their cooldown.
    defragmented: BTreeMap<InodeId, Duration>,
}

impl Compactions {
    /// Whether the block is the target of a compaction.
    pub fn is_written(&self, block: BlockId) -> bool {
        self.under_way.contains_key(&block)
    }

    /// Whether a fragmented block may be compacted now.
    pub fn may_begin(&self, source: BlockId, now: Duration) -> bool {
        let cooling = self
            .cooldowns
            .get(&source)
            .is_some_and(|until| *until > now);
        !cooling && !self.is_source(source)
    }

    /// Whether the block is a source of a compaction.
    pub fn is_source(&self, source: BlockId) -> bool {
        self.under_way
            .values()
            .any(|one| one.sources.contains(&source))
    }

    /// Whether a file may be defragmented now. The cooldown prevents constant defragmentation of a
    /// file that is being written.
    pub fn may_defragment(&self, file: InodeId, now: Duration) -> bool {
        let cooling = self
            .defragmented
            .get(&file)
            .is_some_and(|until| *until > now);
        !cooling && self.under_way.values().all(|one| one.file != Some(file))
    }

    /// Whether a minion is compacting. Each runs one compaction at a time, to limit its disk load.
    pub fn is_busy(&self, minion: MinionId) -> bool {
        self.under_way.values().any(|one| one.by == minion)
    }

    /// Records the start of a compaction into `block`.
    pub fn begin(&mut self, block: BlockId, compaction: Compaction) {
        self.under_way.insert(block, compaction);
    }

    /// Records that the minion has copied `length` bytes into `block`.
    pub fn copied(&mut self, block: BlockId, length: u32) {
        if let Some(one) = self.under_way.get_mut(&block) {
            one.stage = Stage::Copied(length);
        }
    }

    /// Records that the minion failed to copy.
    pub fn fail(&mut self, block: BlockId) {
        if let Some(one) = self.under_way.get_mut(&block) {
            one.stage = Stage::Failed;
        }
    }

    /// Records that the new block is sealed in the tables.
    pub fn seal(&mut self, block: BlockId, now: Duration) {
        if let Some(one) = self.under_way.get_mut(&block) {
            (one.stage, one.since) = (Stage::Sealing, now);
        }
    }

    /// Returns the new block, minion, stage and start time of each compaction.
    pub fn stages(&self) -> Vec<(BlockId, MinionId, Stage, Duration)> {
        let all = self.under_way.iter();
        all.map(|(block, one)| (*block, one.by, one.stage, one.since))
            .collect()
    }

    /// Returns the compaction into `block`.
    pub fn get(&self, block: BlockId) -> Option<&Compaction> {
        self.under_way.get(&block)
    }

    /// Removes and returns a completed compaction.
    pub fn end(&mut self, block: BlockId, now: Duration) -> Option<Compaction> {
        let done = self.under_way.remove(&block)?;
        if let Some(file) = done.file {
            start_cooldown(&mut self.defragmented, file, now);
        }
        Some(done)
    }

    /// Abandons a compaction, and starts the cooldown of its source and file.
    pub fn give_up(&mut self, block: BlockId, now: Duration) {
        let Some(one) = self.under_way.remove(&block) else {
            return;
        };
        start_cooldown(&mut self.cooldowns, one.source, now);
        if let Some(file) = one.file {
            start_cooldown(&mut self.defragmented, file, now);
        }
    }
}

fn start_cooldown<T: Ord + Copy>(cooldowns: &mut BTreeMap<T, Duration>, what: T, now: Duration) {
    cooldowns.retain(|_, until| *until > now);
    if cooldowns.len() >= COOLDOWNS_MAX {
        let soonest = cooldowns.iter().min_by_key(|(_, until)| **until);
        if let Some(one) = soonest.map(|(one, _)| *one) {
            cooldowns.remove(&one);
        }
    }
    cooldowns.insert(what, now + COOLDOWN);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_compaction_passes_its_stages_and_cools_down_after_a_failure() {
        let (old, new, by, file) = (BlockId(1), BlockId(9), MinionId(3), InodeId(4));
        let mut compactions = Compactions::default();
        let compaction = Compaction {
            session: SessionId(5),
            by,
            source: old,
            file: Some(file),
            sources: BTreeSet::from([old, BlockId(2)]),
            moves: Vec::new(),
            stage: Stage::Copying,
            since: Duration::ZERO,
        };
        let now = Duration::from_secs(1);
        assert!(compactions.may_begin(old, now) && !compactions.is_busy(by));
        compactions.begin(new, compaction.clone());
        assert!(!compactions.may_begin(old, now) && compactions.is_busy(by));
        assert!(compactions.is_source(BlockId(2)) && !compactions.may_defragment(file, now));
        assert!(compactions.is_written(new) && !compactions.is_written(old));
        compactions.copied(BlockId(8), 4);
        compactions.copied(new, 4);
        assert_eq!(compactions.stages()[0].2, Stage::Copied(4));
        compactions.seal(new, now);
        assert_eq!(compactions.stages(), [(new, by, Stage::Sealing, now)]);
        assert!(compactions.end(new, now).is_some() && compactions.may_begin(old, now));
        assert!(
            !compactions.may_defragment(file, now)
                && compactions.may_defragment(file, now + COOLDOWN)
        );
        compactions.begin(new, compaction);
        compactions.fail(new);
        assert_eq!(compactions.stages()[0].2, Stage::Failed);
        compactions.give_up(new, now);
        assert!(!compactions.may_begin(old, now) && !compactions.is_busy(by));
        assert!(compactions.may_begin(old, now + COOLDOWN));
    }
}
