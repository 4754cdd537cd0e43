//! Rows that describe blocks and mark them for background work.
//!
//! - `B block`: the block itself.
//! - `W session block`: it is unsettled.
//! - `G block`: it is unreferenced.
//! - `Y block`: it may be partly dead.
//! - `H block`: its punched ranges.
//! - `J block`: it may have more replicas than required.
//! - `r block`: bytes have moved out of it since one of the backups in `C K` began. Both need format level
//! 14.

use crate::tables::{
    key::{Counter, Key},
    row::{Row, row},
};
use dfs_proto::{
    block::{BlockPlace, Capability, Copies},
    cold::StripeId,
    id::{BlockId, MinionId, SessionId},
    time::Timestamp,
};
use serde::{Deserialize, Serialize};

/// A block's life cycle.
///
/// ```text
/// Open --(its writer seals | measured)--> Sealed --(unused, and so decided)--> Collecting --> gone
/// ```
///
/// If no replica can satisfy a seal, the block may be measured again and sealed shorter, down to
/// its synced length.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum BlockState {
    /// The block's session may append. If that has ended, the replicas await measurement.
    Open,
    /// Sealed at this length.
    Sealed(u32),
    /// Under garbage collection: minions drop the replicas, then the row is deleted.
    Collecting,
    /// Sealed at this length, with this stripe as its form. Any replicas are coming or going.
    Coded(u32, StripeId),
}

/// The known state of one replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ReplicaHealth {
    /// Being written, or not yet confirmed as sealed.
    Writing,
    /// Sealed at the block's length, whole and synced.
    Whole,
    /// Unusable or missing. The minion may be ordered to drop any remains.
    Lost,
}

/// The replica requirement of a set of files: the maximum over their policies.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Wants {
    /// Whether any file uses the cluster's default policy.
    pub usual: bool,
    /// The highest replica count of any directory policy; 0 if there is none.
    pub most: u32,
}

impl Wants {
    /// The requirement of a file with this policy.
    pub fn of(policy: Option<Copies>) -> Wants {
        Wants {
            usual: policy.is_none(),
            most: policy.map_or(0, |policy| policy.wanted),
        }
    }

    /// Combines two requirements.
    pub fn and(self, other: Wants) -> Wants {
        Wants {
            usual: self.usual || other.usual,
            most: self.most.max(other.most),
        }
    }

    /// Returns the replica count, given the cluster default `usual` and the number of remaining
    /// minions.
    pub fn copies(self, usual: usize, minions: usize) -> usize {
        let most = usize::try_from(self.most).unwrap_or(usize::MAX);
        let by_policy = most.min(minions.max(1));
        // An unreferenced block uses the default.
        match self.usual || self.most == 0 {
            true => usual.max(by_policy),
            false => by_policy,
        }
    }
}

/// A block.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BlockRow {
    /// The session that may append to the block and commit its bytes.
    pub session: SessionId,
    /// Its replicas, in write order.
    pub replicas: Vec<(MinionId, ReplicaHealth)>,
    /// The placement version, incremented when the replica set changes.
    pub placement: u32,
    /// The life cycle state.
    pub state: BlockState,
    /// Bytes known to be synced on every replica that is not lost. An extent that ends above this is unsynced (D3).
    /// One sync thus covers all files in the block, but a slow replica holds them all back until the seal.
    pub synced: u32,
    /// The number of punch decisions. After the first, the writer cannot commit more of the block.
    pub punched: u32,
    /// The replica requirement of the files that reference the block.
    pub wants: Wants,
    /// Whether the requirement rose after placement, while the block was open.
    pub outgrown: bool,
}

impl BlockRow {
    /// Whether the block is coded or any replica is whole, which makes the length final.
    pub fn is_kept(&self) -> bool {
        self.stripe().is_some() || self.whole() > 0
    }

    /// The stripe, if the block is coded.
    pub fn stripe(&self) -> Option<StripeId> {
        match self.state {
            BlockState::Coded(_, stripe) => Some(stripe),
            BlockState::Open | BlockState::Sealed(_) | BlockState::Collecting => None,
        }
    }

    /// How many replicas are whole.
    pub fn whole(&self) -> usize {
        let healths = self.replicas.iter().map(|(_, health)| *health);
        healths
            .filter(|health| *health == ReplicaHealth::Whole)
            .count()
    }

    /// Whether the block is coded, or another minion has a whole replica.
    pub fn is_kept_beside(&self, minion: MinionId) -> bool {
        let mut others = self.replicas.iter().filter(|(of, _)| *of != minion);
        self.stripe().is_some() || others.any(|(_, health)| *health == ReplicaHealth::Whole)
    }

    /// The sealed length, if the block is sealed.
    pub fn sealed(&self) -> Option<u32> {
        match self.state {
            BlockState::Sealed(length) | BlockState::Coded(length, _) => Some(length),
            BlockState::Open | BlockState::Collecting => None,
        }
    }

    /// Whether bytes up to `end` are as durable as they will ever be: synced, or cut off by a seal
    /// below them.
    pub fn has_synced(&self, end: u32) -> bool {
        self.synced >= end.min(self.sealed().unwrap_or(u32::MAX))
    }

    /// Raises the requirement to include `wants`. Returns whether it changed.
    pub fn want(&mut self, wants: Wants) -> bool {
        let wants = self.wants.and(wants);
        let more = wants != self.wants;
        self.wants = wants;
        self.outgrown |= more && self.state == BlockState::Open;
        more
    }

    /// The replicas that are not lost.
    pub fn counting(&self) -> impl Iterator<Item = &(MinionId, ReplicaHealth)> {
        self.replicas
            .iter()
            .filter(|(_, health)| *health != ReplicaHealth::Lost)
    }

    /// Whether the block is sealed, has a stripe or a whole replica, and all replicas are whole or
    /// lost.
    pub fn is_settled(&self) -> bool {
        let mut counting = self.counting().peekable();
        self.sealed().is_some()
            && (counting.peek().is_some() || self.stripe().is_some())
            && counting.all(|(_, health)| *health == ReplicaHealth::Whole)
    }

    /// The block's location for clients. Lost replicas are listed only if no others exist.
    pub fn place(&self, block: BlockId) -> BlockPlace {
        let mut replicas: Vec<MinionId> = self.counting().map(|(minion, _)| *minion).collect();
        if replicas.is_empty() {
            replicas = self.replicas.iter().map(|(minion, _)| *minion).collect();
        }
        BlockPlace {
            block,
            replicas,
            sealed: self.sealed(),
            placement: self.placement,
            capability: Capability::default(),
        }
    }
}

impl Row for BlockRow {
    type Id<'a> = BlockId;
    const VERSION: u8 = 2;
    const EARLIER: &'static [&'static [u8]] = crate::tables::earlier::BLOCK;
    const WHAT: &'static str = "block";

    fn key<'a>(id: Self::Id<'a>) -> Key<'a> {
        Key::Block(id)
    }
}

/// Marks a block that may have more replicas than required.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AmpleRow;

row!(AmpleRow, "ample block", id: BlockId => Key::Ample(id));

/// Marks an unsettled block.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct WritingRow;

row!(WritingRow, "unsettled block", (session, block): (SessionId, BlockId) => Key::Writing {
    session, block
});

/// Marks a sealed block that no extent references.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UnusedRow {
    /// When the block became unreferenced.
    pub since: Timestamp,
    /// Whether the decision to collect it is logged.
    pub collecting: bool,
}

row!(UnusedRow, "unused block", id: BlockId => Key::Unused(id));

/// Marks a sealed, referenced block that may contain dead bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FragmentedRow {
    /// When the block was marked, or the punch was decided.
    pub since: Timestamp,
    /// Whether a punch is decided and awaits execution by the minions.
    pub decided: bool,
    /// The bytes that the block has lost since then, while they are too few for a prompt examination.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lost: Option<u32>,
}

impl FragmentedRow {
    /// The mark of a block that needs a prompt examination.
    pub fn prompt(since: Timestamp) -> FragmentedRow {
        FragmentedRow {
            since,
            decided: false,
            lost: None,
        }
    }
}

impl Row for FragmentedRow {
    type Id<'a> = BlockId;
    const VERSION: u8 = 2;
    const EARLIER: &'static [&'static [u8]] = crate::tables::earlier::FRAGMENTED;
    const WHAT: &'static str = "fragmented block";

    fn key<'a>(id: Self::Id<'a>) -> Key<'a> {
        Key::Fragmented(id)
    }

    fn version(&self) -> u8 {
        1 + u8::from(self.lost.is_some())
    }
}

/// The punched ranges of a block. No extent references them or ever can again.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct HolesRow {
    /// Sorted, disjoint payload ranges `[start, end)`.
    pub ranges: Vec<(u32, u32)>,
}

row!(HolesRow, "holes of a block", id: BlockId => Key::Holes(id));

/// The latest backups. Their numbers rise, also across leaders.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BackupRow {
    /// The newest backup that has begun.
    pub number: u64,
    /// Its start.
    pub began: Timestamp,
    /// It refers only to blocks before this one.
    pub before: BlockId,
    /// Nothing is retained for backups with a lower number.
    pub floor: u64,
    /// The start of the newest backup that is known to be complete.
    pub stored: Option<Timestamp>,
    /// The time at which its blocks gave way for lack of space.
    pub given_up: Option<Timestamp>,
}

row!(BackupRow, "backups", (): () => Key::Counter(Counter::Backup));

/// Exempts a block from collection, punches and compaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RetainedRow {
    /// The newest backup that had begun at the last move.
    pub backup: u64,
    /// The start of that backup.
    pub began: Timestamp,
}

row!(RetainedRow, "retained block", id: BlockId => Key::Retained(id));

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::{row, rows::golden};

    fn row() -> BlockRow {
        let replica = |minion, health| (MinionId(minion), health);
        BlockRow {
            session: SessionId(5),
            replicas: vec![
                replica(1, ReplicaHealth::Whole),
                replica(2, ReplicaHealth::Lost),
                replica(3, ReplicaHealth::Writing),
            ],
            placement: 2,
            state: BlockState::Sealed(1000),
            synced: 500,
            punched: 0,
            wants: Wants {
                usual: true,
                most: 2,
            },
            outgrown: true,
        }
    }

    #[test]
    fn golden_bytes() {
        golden::check(
            BlockId(9),
            &row(),
            "420000000000000009",
            "0205030101020203000201e807f40300010201",
        );
        // A version 1 row.
        let mut old = row::encode(&row(), Vec::new());
        old.truncate(old.len() - 3);
        old[0] = 1;
        let upgraded: BlockRow = row::decode(b"B", &old).expect("is read");
        let older = BlockRow {
            wants: Wants::of(None),
            outgrown: false,
            ..row()
        };
        assert_eq!(upgraded, older);
        golden::check(BlockId(9), &AmpleRow, "4a0000000000000009", "01");
        let id = (SessionId(5), BlockId(9));
        golden::check(id, &WritingRow, "5700000000000000050000000000000009", "01");
        let row = UnusedRow {
            since: Timestamp::EPOCH,
            collecting: true,
        };
        golden::check(BlockId(9), &row, "470000000000000009", "01000001");
        let mut row = FragmentedRow::prompt(Timestamp::EPOCH);
        row.decided = true;
        golden::check(BlockId(9), &row, "590000000000000009", "01000001");
        (row.decided, row.lost) = (false, Some(5));
        golden::check(BlockId(9), &row, "590000000000000009", "020000000105");
        let row = HolesRow {
            ranges: vec![(0, 4096), (8192, 65536)],
        };
        golden::check(
            BlockId(9),
            &row,
            "480000000000000009",
            "01020080208040808004",
        );
    }

    #[test]
    fn lost_replicas_are_named_only_when_there_are_no_others() {
        let mut row = row();
        assert_eq!(row.place(BlockId(9)).replicas, [MinionId(1), MinionId(3)]);
        for (_, health) in &mut row.replicas {
            *health = ReplicaHealth::Lost;
        }
        assert_eq!(row.place(BlockId(9)).replicas.len(), 3);
    }

    #[test]
    fn a_block_has_the_copies_of_the_file_that_wants_the_most() {
        let policy = |wanted| Wants::of(Some(Copies { wanted, least: 1 }));
        let usual = Wants::of(None);
        let copies = |wants: Wants| wants.copies(3, 4);
        assert_eq!(
            (copies(usual), copies(policy(1)), copies(policy(9))),
            (3, 1, 4)
        );
        assert_eq!(copies(policy(1).and(policy(2))), 2);
        assert_eq!(copies(policy(1).and(usual)), 3);
        assert_eq!(copies(policy(4).and(usual)), 4);
        assert_eq!(copies(Wants::default()), 3);
    }

    #[test]
    fn an_open_block_is_outgrown_when_its_requirement_rises() {
        let more = Wants::of(Some(Copies {
            wanted: 4,
            least: 1,
        }));
        for (state, outgrown) in [(BlockState::Open, true), (BlockState::Sealed(5), false)] {
            let mut row = BlockRow {
                state,
                outgrown: false,
                ..row()
            };
            assert!(!row.want(Wants::of(None)) && !row.outgrown);
            assert!(row.want(more) && row.outgrown == outgrown);
            assert!(!row.want(more));
        }
    }

    #[test]
    fn bytes_beyond_the_seal_need_no_sync() {
        let row = row();
        assert!(row.has_synced(500) && !row.has_synced(501));
        let row = BlockRow {
            state: BlockState::Sealed(500),
            ..row
        };
        assert!(row.has_synced(501));
    }

    #[test]
    fn backup_golden_bytes() {
        let began = Timestamp::EPOCH;
        let row = BackupRow {
            number: 3,
            began,
            before: BlockId(9),
            floor: 2,
            stored: Some(began),
            given_up: None,
        };
        golden::check((), &row, "434b", "01030000090201000000");
        let row = RetainedRow { backup: 3, began };
        golden::check(BlockId(9), &row, "720000000000000009", "01030000");
    }
}
