//! The state of the survey: its counts of under-replicated blocks, and the time of its next round.

use super::replica_plan::{RepairMinion, Wanted};
use dfs_meta::{
    cold::Form,
    reader::{BlockState, ReplicaHealth},
};
use dfs_proto::{
    cold::StripeId,
    id::{BlockId, MinionId},
    minion::Liveness,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// A table of so many blocks is scanned in every tick.
const SMALL_BLOCKS: u64 = 1024;
/// The rest after a round, as multiples of its cost: after a change that concerns the counts, and otherwise.
const REST_FACTORS: (u32, u32) = (10, 200);
const REST_MAX: Duration = Duration::from_secs(600);
/// The most changed blocks that wait for their plans. A round finds the others.
const TOUCHED_MAX: usize = 1 << 18;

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
    /// The number of blocks without a good copy that the newest backup of the masters refers to.
    pub lost_for_backup: u64,
}

/// The users of a block.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Use {
    /// No file.
    Nothing,
    /// A backup of the masters, and no present file. This matters only for a block without a good copy.
    Backup,
    /// Only snapshots. This matters only for a block without a good copy.
    Past,
    /// Files whose bytes are all readable, although the block has no good copy.
    Readable,
    /// A present file.
    Present,
}

impl Tally {
    /// Counts the replicas and shards of a block for their minions.
    fn count_files(&mut self, form: &Form) {
        for (_, minion, health) in form.files() {
            if health != ReplicaHealth::Lost && form.row.state != BlockState::Collecting {
                *self.replicas.entry(minion).or_default() += 1;
            }
        }
    }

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
        let good = form.copies(there);
        if good >= row.wants.copies(usual, minions) {
            return;
        }
        match use_of(*block, good) {
            Use::Nothing => {}
            Use::Backup => self.lost_for_backup += 1,
            Use::Past if good == 0 => self.unreadable_past.get_or_insert((0, *block)).0 += 1,
            used @ (Use::Past | Use::Readable | Use::Present) => {
                let good = good.max(usize::from(used == Use::Readable));
                if self.under_replicated.len() <= good {
                    self.under_replicated.resize(good + 1, 0);
                }
                self.under_replicated[good] += 1;
            }
        }
    }
}

/// The rounds over all blocks.
///
/// An invalidated round restarts at the current position and wraps around. Otherwise, flapping
/// minions would prevent the scan from reaching the last blocks.
#[derive(Debug, Default)]
pub struct Survey {
    /// The last block scanned.
    pub after: Option<BlockId>,
    /// The last spare stripe scanned.
    pub after_spare: Option<StripeId>,
    /// The blocks of the next page whose replicas have no readable bytes, so that no drain waits for them.
    pub(super) spent: BTreeSet<BlockId>,
    /// The position where this round began.
    from: Option<BlockId>,
    /// This round has passed the last block.
    wrapped: bool,
    tally: Tally,
    last: Option<Tally>,
    /// Blocks may want more copies than in the last complete round.
    is_outdated: bool,
    /// The running round may have counted copies that are not good.
    is_withdrawn: bool,
    /// The minions whose replicas count in this round.
    alive: Option<BTreeSet<MinionId>>,
    /// The time that this round's pages have taken.
    cost: Duration,
    /// The end and the cost of the last round, until the next one begins.
    resting: Option<(Duration, Duration)>,
    /// Whether the next round may count or plan something new.
    is_stirred: bool,
    /// The blocks and shards whose rows have changed.
    touched: BTreeSet<BlockId>,
    /// The facts about each minion at the last tick whose change needs a round at once.
    grave: Vec<(MinionId, [bool; 5])>,
    /// Those whose change only stirs.
    slight: Vec<[bool; 2]>,
}

impl Survey {
    /// Discards the current counts, and starts a new round at the current position.
    pub fn restart(&mut self) {
        self.from = self.after;
        (self.wrapped, self.is_withdrawn) = (false, false);
        self.tally = Tally::default();
        (self.alive, self.cost, self.resting, self.is_stirred) =
            (None, Duration::ZERO, None, false);
    }

    /// Brings the next round forward.
    pub fn stir(&mut self) {
        self.is_stirred = true;
    }

    /// Queues changed blocks or shards for their plans.
    pub fn touch(&mut self, files: impl IntoIterator<Item = BlockId>) {
        for file in files {
            match self.touched.len() < TOUCHED_MAX {
                true => drop(self.touched.insert(file)),
                false => self.stir(),
            }
        }
    }

    /// Takes the changed blocks and shards.
    pub(super) fn take_touched(&mut self) -> Vec<BlockId> {
        Vec::from_iter(std::mem::take(&mut self.touched))
    }

    /// Starts a round after a loss or a return. A late heartbeat only stirs, or no round might end.
    pub(super) fn note_roster(&mut self, minions: &[RepairMinion], wanted: Wanted) {
        let facts = |one: &RepairMinion| {
            let (is_dead, is_alive) = (
                one.liveness == Liveness::Dead,
                one.liveness == Liveness::Alive,
            );
            let is_given_up = is_dead && one.silence >= wanted.patience;
            let grave = [is_dead, is_given_up, one.is_away, one.leaves, one.has_disk];
            ((one.minion, grave), [is_alive, one.free >= wanted.room])
        };
        let (grave, slight): (Vec<_>, Vec<_>) = minions.iter().map(facts).unzip();
        if grave != self.grave {
            self.restart();
        } else if slight != self.slight {
            self.stir();
        }
        (self.grave, self.slight) = (grave, slight);
    }

    /// Whether a round runs. Begins one if the rest is over.
    pub(super) fn runs(&mut self, now: Duration) -> bool {
        let is_small = self
            .last
            .as_ref()
            .is_none_or(|last| last.blocks <= SMALL_BLOCKS);
        let factor = if self.is_stirred {
            REST_FACTORS.0
        } else {
            REST_FACTORS.1
        };
        if self.resting.is_some_and(|(ended, cost)| {
            is_small || self.is_withdrawn || now >= ended + REST_MAX.min(cost * factor)
        }) {
            self.restart();
        }
        self.resting.is_none()
    }

    /// The minions that were alive when this round began. `now` lists those of the present.
    pub(super) fn alive(&mut self, now: impl FnOnce() -> BTreeSet<MinionId>) -> BTreeSet<MinionId> {
        self.alive.get_or_insert_with(now).clone()
    }

    /// Records the time of a page, and whether it has ended the round.
    pub(super) fn spend(&mut self, (began, now): (Duration, Duration), has_ended: bool) {
        self.cost += now.saturating_sub(began);
        self.resting = has_ended.then_some((now, self.cost));
    }

    /// Restarts, and withdraws the last round's verdict, because blocks may now want more copies.
    pub fn outdate(&mut self) {
        self.restart();
        self.is_outdated = true;
    }

    /// Like [`Survey::outdate`], without a restart: the running round ends first, and the next one counts.
    pub(super) fn withdraw(&mut self) {
        match self.resting {
            Some(_) => self.outdate(),
            None => (self.is_outdated, self.is_withdrawn) = (true, true),
        }
    }

    /// Whether a complete round has applied the current numbers of wanted copies.
    pub fn is_current(&self) -> bool {
        self.last.is_some() && !self.is_outdated
    }

    /// Counts a page of blocks. An empty page marks the end of the table. Returns whether the round has ended.
    pub fn page(
        &mut self,
        page: &[Form],
        copies: (usize, usize),
        there: impl Fn(BlockId, MinionId) -> bool,
        use_of: impl Fn(BlockId, usize) -> Use,
    ) -> bool {
        for one in page {
            if self.wrapped && self.from.is_none_or(|from| one.block > from) {
                self.end();
                return true;
            }
            self.tally.count(one, copies, &there, &use_of);
            if !self.spent.contains(&one.block) {
                self.tally.count_files(one);
            }
        }
        self.after = page.last().map(|form| form.block);
        let has_ended = page.is_empty() && (self.from.is_none() || self.wrapped);
        self.wrapped |= page.is_empty();
        if has_ended {
            self.end();
        }
        has_ended
    }

    fn end(&mut self) {
        (self.from, self.after, self.wrapped, self.is_outdated) =
            (None, None, false, self.is_withdrawn);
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
    fn a_large_table_is_scanned_after_events_and_otherwise_rarely() {
        let (mut survey, at) = (Survey::default(), Duration::from_secs);
        let round = |survey: &mut Survey, began: u64| {
            assert!(survey.runs(at(began)));
            survey.tally.blocks = 5_000_000;
            let has_ended = survey.page(&[], (3, 3), |_, _| true, |_, _| Use::Present);
            survey.spend((at(began), at(began + 5)), has_ended);
        };
        round(&mut survey, 0);
        assert!(!survey.runs(at(604)));
        round(&mut survey, 605);
        survey.stir();
        assert!(!survey.runs(at(659)));
        round(&mut survey, 660);
        assert!(!survey.runs(at(800)), "the stir is spent");
        survey.restart();
        round(&mut survey, 800);
    }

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
