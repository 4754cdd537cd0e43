//! Scans all blocks page by page, and counts the under-replicated ones.

use dfs_meta::{
    cold::Form,
    reader::{BlockState, ReplicaHealth},
};
use dfs_proto::{
    cold::StripeId,
    id::{BlockId, MinionId},
};
use std::collections::BTreeMap;

/// The result of one round over all blocks.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Tally {
    /// Counts of under-replicated blocks, indexed by their remaining good copies.
    pub under_replicated: Vec<u64>,
    /// Replicas that each minion should have.
    pub replicas: BTreeMap<MinionId, u64>,
    /// The number of blocks.
    pub blocks: u64,
    /// The number of blocks without a good copy that only snapshots use, and the first one.
    pub unreadable_past: Option<(u64, BlockId)>,
}

/// The users of a block.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Use {
    /// No file.
    Nothing,
    /// Only snapshots. This matters only for a block without a good copy.
    Past,
    /// A present file.
    Present,
}

impl Tally {
    /// Counts a block. `usual` is the default number of copies, and `minions` the cluster size. A
    /// replica is good if it is not lost and `there` accepts it. A block that no file uses lacks nothing.
    pub fn count(
        &mut self,
        form @ Form { block, row, .. }: &Form,
        (usual, minions): (usize, usize),
        there: impl Fn(BlockId, MinionId) -> bool,
        use_of: impl Fn(BlockId, usize) -> Use,
    ) {
        if row.state == BlockState::Collecting {
            return;
        }
        self.blocks += 1;
        for (_, minion, _) in form
            .files()
            .filter(|(.., health)| *health != ReplicaHealth::Lost)
        {
            *self.replicas.entry(minion).or_default() += 1;
        }
        let good = form.copies(there);
        if good >= row.wants.copies(usual, minions) {
            return;
        }
        match use_of(*block, good) {
            Use::Nothing => {}
            Use::Past if good == 0 => self.unreadable_past.get_or_insert((0, *block)).0 += 1,
            Use::Past | Use::Present => {
                if self.under_replicated.len() <= good {
                    self.under_replicated.resize(good + 1, 0);
                }
                self.under_replicated[good] += 1;
            }
        }
    }
}

/// A continuous scan of all blocks.
///
/// An invalidated round restarts at the current position and wraps around. Otherwise, flapping
/// minions would prevent the scan from reaching the last blocks.
#[derive(Debug, Default)]
pub struct Survey {
    /// The last block scanned.
    pub after: Option<BlockId>,
    /// The last spare stripe scanned.
    pub after_spare: Option<StripeId>,
    /// The position where this round began.
    from: Option<BlockId>,
    /// This round has passed the last block.
    wrapped: bool,
    tally: Tally,
    last: Option<Tally>,
    /// Blocks may want more copies than in the last complete round.
    is_outdated: bool,
}

impl Survey {
    /// Discards the current counts, and starts a new round at the current position.
    pub fn restart(&mut self) {
        self.from = self.after;
        self.wrapped = false;
        self.tally = Tally::default();
    }

    /// Restarts, and withdraws the last round's verdict, because blocks may now want more copies.
    pub fn outdate(&mut self) {
        self.restart();
        self.is_outdated = true;
    }

    /// Whether a complete round has applied the current numbers of wanted copies.
    pub fn is_current(&self) -> bool {
        self.last.is_some() && !self.is_outdated
    }

    /// Counts a page of blocks. An empty page marks the end of the table.
    pub fn page(
        &mut self,
        page: &[Form],
        copies: (usize, usize),
        there: impl Fn(BlockId, MinionId) -> bool,
        use_of: impl Fn(BlockId, usize) -> Use,
    ) {
        for one in page {
            if self.wrapped && self.from.is_none_or(|from| one.block > from) {
                self.end();
            }
            self.tally.count(one, copies, &there, &use_of);
        }
        self.after = page.last().map(|form| form.block);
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
        (self.wrapped, self.is_outdated) = (false, false);
        self.last = Some(std::mem::take(&mut self.tally));
    }

    /// Returns the result of the last complete round, if any.
    pub fn last(&self) -> Option<&Tally> {
        self.last.as_ref()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_meta::reader::{BlockRow, Wants};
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
        ]
        .map(|(block, row)| Form {
            block,
            row,
            stripe: None,
        });
        let dead = |_, of| of != MinionId(3);
        let mut survey = Survey::default();
        survey.page(&page, (3, 3), dead, |_, _| Use::Present);
        assert_eq!((survey.last(), survey.after), (None, Some(BlockId(3))));
        survey.page(&[], (3, 3), dead, |_, _| Use::Present);
        let tally = survey.last().expect("a round");
        assert_eq!(tally.under_replicated, [1, 1, 1]);
        assert_eq!((tally.blocks, tally.replicas[&MinionId(3)]), (3, 3));
        survey.restart();
        survey.page(&page[..2], (2, 3), |_, _| true, |_, _| Use::Present);
        survey.page(&[], (2, 3), |_, _| true, |_, _| Use::Present);
        assert_eq!(survey.last().expect("a round").under_replicated, [0u64; 0]);
        // A round restarted after the second block wraps around to that block.
        survey.page(&page[..2], (3, 3), dead, |_, _| Use::Present);
        survey.restart();
        survey.page(&page[2..], (3, 3), dead, |_, _| Use::Present);
        survey.page(&[], (3, 3), dead, |_, _| Use::Present);
        assert_eq!(
            survey.last().expect("a round").blocks,
            2,
            "the previous round"
        );
        survey.page(&page[..2], (3, 3), dead, |_, _| Use::Present);
        survey.page(&page[2..], (3, 3), dead, |_, _| Use::Present);
        let tally = survey.last().expect("a round");
        assert_eq!(
            (tally.blocks, &tally.under_replicated[..]),
            (3, &[1, 1, 1][..])
        );
    }
}
