//! The singleton row `C T`: the snapshots that removals have claimed.

use dfs_proto::{change::Remover, id::InodeId, time::Timestamp};
use serde::{Deserialize, Serialize};

/// A removing process's claim on a snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Claim {
    /// The snapshot.
    pub snapshot: u32,
    /// The user, and the [`Remover::origin`].
    pub origin: (u32, Option<u16>),
    /// The [`Remover::command`].
    pub command: u64,
    /// The [`Remover::began`], which identifies the process within its command.
    pub began: Timestamp,
    /// The directory of the removal that has made the claim, and a digest of its name.
    pub entry: (InodeId, u16),
    /// The second from which it counts against the rate. An undo ends that.
    pub charged: Option<i64>,
    /// Whether the snapshot has a removed file that no earlier one has.
    pub is_needed: bool,
}

impl Claim {
    /// Whether this process has made it.
    pub fn is_of(&self, remover: &Remover) -> bool {
        (self.command, self.began) == (remover.command, remover.began)
    }
}

/// The trash. The row exists once all masters have format level 9, and so enables that level's rules.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct TrashRow {
    /// Whether removals make claims. A master's full disk stops that.
    pub is_open: bool,
    /// The claims, oldest first.
    pub claims: Vec<Claim>,
    /// The last needed claim that each of some processes was refused, so that an undo can report it.
    pub refused: Vec<Claim>,
}

#[cfg(test)]
mod tests {
    use super::{super::super::golden, *};

    #[test]
    fn golden() {
        let claim = Claim {
            snapshot: 4,
            origin: (5, Some(6)),
            command: 7,
            began: Timestamp::EPOCH,
            entry: (InodeId(8), 9),
            charged: Some(1),
            is_needed: true,
        };
        let row = TrashRow {
            is_open: true,
            claims: vec![claim],
            refused: Vec::new(),
        };
        golden::check((), &row, "4354", "01010104050106070000080901020100");
    }
}
