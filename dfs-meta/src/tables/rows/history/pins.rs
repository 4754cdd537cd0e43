//! The singleton row `C q`: the snapshots that names, readers, a clone and a backup retain.

use crate::tables::key::{Counter, Key};
use dfs_proto::{
    id::{InodeId, SessionId},
    name::Name,
    service::Offsite,
    time::Timestamp,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The name of a snapshot.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Named {
    /// The name.
    pub name: Name,
    /// The snapshot.
    pub snapshot: u32,
    /// The time of the naming.
    pub at: Timestamp,
}

/// The facts by which an undo is a clone. Its job names the destination directory and a hidden name.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Cloning {
    /// The token of the undo.
    pub token: u64,
    /// The present directory of the source.
    pub from: InodeId,
    /// The name that the tree gets once it is whole.
    pub name: Name,
    /// The snapshot of the present that was taken for it, if any.
    pub snapshot: Option<u32>,
}

/// The pins. The row needs format level 6.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct PinsRow {
    /// The names, oldest first.
    pub named: Vec<Named>,
    /// The snapshots that each session reads.
    pub readers: BTreeMap<SessionId, Vec<u32>>,
    /// The clone in progress.
    pub cloning: Option<Cloning>,
    /// The off-site backups.
    pub offsite: Option<Offsite>,
}

impl PinsRow {
    /// The named snapshots, in ascending order.
    pub fn of_names(&self) -> impl Iterator<Item = u32> {
        self.named.iter().map(|one| one.snapshot)
    }

    /// The snapshots of a running clone and a running backup.
    pub fn of_copies(&self) -> impl Iterator<Item = u32> {
        let run = self.offsite.iter().flat_map(|offsite| &offsite.run);
        let clone = self.cloning.iter().flat_map(|clone| clone.snapshot);
        run.map(|run| run.snapshot).chain(clone)
    }

    /// The snapshots that are being read or copied.
    pub fn in_use(&self) -> impl Iterator<Item = u32> {
        let read = self.readers.values().flatten().copied();
        read.chain(self.of_copies())
    }

    /// The newest snapshot that includes the files under `--snapshots none`.
    pub fn newest_whole(&self) -> Option<u32> {
        self.of_names().chain(self.of_copies()).max()
    }
}

super::super::counter::counter!(PinsRow, Pins, "pins");

#[cfg(test)]
mod tests {
    use super::{super::super::golden, *};

    #[test]
    fn golden() {
        let (name, at) = (Name::new(b"a").unwrap(), Timestamp::EPOCH);
        let row = PinsRow {
            named: vec![Named {
                name,
                snapshot: 4,
                at,
            }],
            readers: [(SessionId(7), vec![5])].into(),
            ..PinsRow::default()
        };
        golden::check((), &row, "4371", "01010161040000010701050000");
    }
}
