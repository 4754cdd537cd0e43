//! Going over all blocks, page by page, and counting those that have too few good copies.

use crate::engine::reader::{BlockRow, BlockState, ReplicaHealth};
use dfs_proto::id::{BlockId, MinionId};
use std::collections::BTreeMap;

/// What a round over all blocks found.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Tally {
    /// Blocks with fewer good copies than there should be, by how many are left.
    pub under_replicated: Vec<u64>,
    /// Replicas that each minion should have.
    pub replicas: BTreeMap<MinionId, u64>,
    /// Blocks.
    pub blocks: u64,
}

impl Tally {
    /// Counts a block, where it is `usual` to have so many copies on so many minions, and replicas are good
    /// unless they are lost, or not `there`.
    pub fn count(
        &mut self,
        (block, row): &(BlockId, BlockRow),
        (usual, minions): (usize, usize),
        there: impl Fn(BlockId, MinionId) -> bool,
    ) {
        if row.state == BlockState::Collecting {
            return;
        }
        self.blocks += 1;
        let mut good = 0usize;
        for (minion, health) in &row.replicas {
            if *health == ReplicaHealth::Lost {
                continue;
            }
            *self.replicas.entry(*minion).or_default() += 1;
            good += usize::from(there(*block, *minion));
        }
        if good < row.wants.copies(usual, minions) {
            if self.under_replicated.len() <= good {
                self.under_replicated.resize(good + 1, 0);
            }
            self.under_replicated[good] += 1;
        }
    }
}

/// A survey that goes on for ever, round after round. What makes a count void begins a round where the
/// last one has come to, and not at the first block: else nobody would look at the last ones where minions
/// come and go all the time.
#[derive(Debug, Default)]
pub struct Survey {
    /// Where the round is.
    pub after: Option<BlockId>,
    /// Where it has begun.
    from: Option<BlockId>,
    /// It has come to the last block since.
    wrapped: bool,
    tally: Tally,
    last: Option<Tally>,
}

impl Survey {
    /// What was counted so far is not true any more.
    pub fn restart(&mut self) {
        self.from = self.after;
        self.wrapped = false;
        self.tally = Tally::default();
    }

    /// Counts a page of blocks; an empty one is behind the last.
    pub fn page(
        &mut self,
        page: &[(BlockId, BlockRow)],
        copies: (usize, usize),
        there: impl Fn(BlockId, MinionId) -> bool,
    ) {
        for one in page {
            if self.wrapped && self.from.is_none_or(|from| one.0 > from) {
                self.end();
            }
            self.tally.count(one, copies, &there);
        }
        self.after = page.last().map(|(block, _)| *block);
        if page.is_empty() {
            if self.from.is_none() || self.wrapped {
                self.from = None;
                self.end();
            } else {
                self.wrapped = true;
            }
        }
    }

    fn end(&mut self) {
        self.wrapped = false;
        self.last = Some(std::mem::take(&mut self.tally));
    }

    /// What the last whole round found; `None` before the end of the first.
    pub fn last(&self) -> Option<&Tally> {
        self.last.as_ref()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::reader::Wants;
    use dfs_proto::id::SessionId;

    #[test]
    fn blocks_are_counted_by_the_copies_they_have_left() {
        let row = |healths: &[ReplicaHealth]| BlockRow {
            session: SessionId(1),
            replicas: (1..).map(MinionId).zip(healths.iter().copied()).collect(),
            placement: 1,
            state: BlockState::Sealed(1),
            synced: 1,
            punched: 0,
            wants: Wants::of(None),
            outgrown: false,
        };
        use ReplicaHealth::{Lost, Whole};
        let page = [
            (BlockId(1), row(&[Whole, Whole, Whole])),
            (BlockId(2), row(&[Whole, Lost, Whole])),
            (BlockId(3), row(&[Lost, Lost, Whole])),
        ];
        let dead = |_, of| of != MinionId(3);
        let mut survey = Survey::default();
        survey.page(&page, (3, 3), dead);
        assert_eq!((survey.last(), survey.after), (None, Some(BlockId(3))));
        survey.page(&[], (3, 3), dead);
        let tally = survey.last().expect("a round");
        assert_eq!(tally.under_replicated, [1, 1, 1]);
        assert_eq!((tally.blocks, tally.replicas[&MinionId(3)]), (3, 3));
        survey.restart();
        survey.page(&page[..2], (2, 3), |_, _| true);
        survey.page(&[], (2, 3), |_, _| true);
        assert_eq!(survey.last().expect("a round").under_replicated, [0u64; 0]);
        // Begun anew behind the second block, it comes round to there.
        survey.page(&page[..2], (3, 3), dead);
        survey.restart();
        survey.page(&page[2..], (3, 3), dead);
        survey.page(&[], (3, 3), dead);
        assert_eq!(survey.last().expect("a round").blocks, 2, "the one before");
        survey.page(&page[..2], (3, 3), dead);
        survey.page(&page[2..], (3, 3), dead);
        let tally = survey.last().expect("a round");
        assert_eq!((tally.blocks, &tally.under_replicated[..]), (3, &[1, 1, 1][..]));
    }
}
