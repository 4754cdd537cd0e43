//! Tracks which minions have completed a block's latest hole punch, so that the rest are retried.
//!
//! This is soft state. A new leader rebuilds it by repeating the orders.

use dfs_proto::id::{BlockId, MinionId};
use std::collections::{BTreeMap, BTreeSet};

/// The punches in progress.
#[derive(Debug, Default)]
pub struct Punches {
    done: BTreeMap<BlockId, (u32, BTreeSet<MinionId>)>,
}

impl Punches {
    /// Returns those of `minions` that have not completed the block's `count`-th punch.
    pub fn missing(&mut self, block: BlockId, count: u32, minions: &[MinionId]) -> Vec<MinionId> {
        let (last, done) = self.done.entry(block).or_default();
        if count != *last {
            *last = count;
            done.clear();
        }
        let missing = minions.iter().filter(|minion| !done.contains(minion));
        missing.copied().collect()
    }

    /// Records that a minion has completed the block's `count`-th punch, or has nothing to punch.
    pub fn carried_out(&mut self, block: BlockId, minion: MinionId, count: u32) {
        let expected = self.done.get_mut(&block);
        if let Some((_, done)) = expected.filter(|(last, _)| *last == count) {
            done.insert(minion);
        }
    }

    /// Stops tracking a block, once all minions are done or the block is collected.
    pub fn forget(&mut self, block: BlockId) {
        self.done.remove(&block);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_punch_is_pending_until_each_minion_completes_it() {
        let (block, us, them) = (BlockId(9), MinionId(1), MinionId(2));
        let mut punches = Punches::default();
        assert_eq!(punches.missing(block, 1, &[us, them]), [us, them]);
        punches.carried_out(block, us, 1);
        assert_eq!(punches.missing(block, 1, &[us, them]), [them]);
        assert_eq!(punches.missing(block, 2, &[us, them]), [us, them]);
        punches.carried_out(block, them, 2);
        punches.carried_out(block, us, 1);
        assert_eq!(punches.missing(block, 2, &[us, them]), [us]);
        punches.forget(block);
        punches.carried_out(block, them, 2);
        assert_eq!(punches.missing(block, 2, &[them]), [them]);
    }
}
