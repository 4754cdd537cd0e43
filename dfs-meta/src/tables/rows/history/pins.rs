//! The singleton row `C q`: the snapshots that names, readers, a clone and a backup retain.

use crate::tables::key::{Counter, Key};
use crate::tables::row::Row;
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

/// The pin of an undo or clone.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct JobPin {
    /// The snapshots that it reads, in ascending order.
    pub snapshots: Vec<u32>,
    /// The facts of a clone.
    pub cloning: Option<Cloning>,
}

/// The pins. The row needs format level 6.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct PinsRow {
    /// The names, oldest first.
    pub named: Vec<Named>,
    /// The snapshots that each session reads.
    pub readers: BTreeMap<SessionId, Vec<u32>>,
    /// The clone that runs alone.
    pub cloning: Option<Cloning>,
    /// The off-site backups.
    pub offsite: Option<Offsite>,
    /// The jobs that take turns, by their tokens. Without any, the row has version 1.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub jobs: BTreeMap<u64, JobPin>,
}

impl PinsRow {
    fn clones(&self) -> impl Iterator<Item = &Cloning> {
        self.jobs
            .values()
            .flat_map(|pin| &pin.cloning)
            .chain(&self.cloning)
    }

    /// The facts of the job with this token, if it is a clone.
    pub fn clone_of(&self, token: u64) -> Option<Cloning> {
        self.clones().find(|clone| clone.token == token).cloned()
    }

    /// The named snapshots, in ascending order.
    pub fn of_names(&self) -> impl Iterator<Item = u32> {
        self.named.iter().map(|one| one.snapshot)
    }

    /// The snapshots that lose no file, in ascending order: that of a running backup, and the `named` ones.
    pub fn spared(&self, named: bool) -> Vec<u32> {
        let run = self.offsite.iter().flat_map(|offsite| &offsite.run);
        let mut all = Vec::from_iter(run.map(|run| run.snapshot));
        all.extend(self.of_names().filter(|_| named));
        all.sort_unstable();
        all
    }

    /// The snapshots of a running clone and a running backup.
    pub fn of_copies(&self) -> impl Iterator<Item = u32> {
        let run = self.offsite.iter().flat_map(|offsite| &offsite.run);
        let clone = self.clones().flat_map(|clone| clone.snapshot);
        run.map(|run| run.snapshot).chain(clone)
    }

    /// The snapshots that are being read or copied.
    pub fn in_use(&self) -> impl Iterator<Item = u32> {
        let read = self.readers.values().flatten().copied();
        let restored = self.jobs.values().flat_map(|pin| &pin.snapshots);
        read.chain(self.of_copies()).chain(restored.copied())
    }

    /// The newest snapshot that includes the files under `--snapshots none`.
    pub fn newest_whole(&self) -> Option<u32> {
        self.of_names().chain(self.of_copies()).max()
    }
}

impl Row for PinsRow {
    type Id<'a> = ();
    const VERSION: u8 = 2;
    const EARLIER: &'static [&'static [u8]] = crate::tables::earlier::rows::PINS;
    const WHAT: &'static str = "pins";

    fn key<'a>((): Self::Id<'a>) -> Key<'a> {
        Key::Counter(Counter::Pins)
    }

    fn version(&self) -> u8 {
        1 + u8::from(!self.jobs.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::{super::super::golden, *};

    #[test]
    fn golden() {
        let (name, at) = (Name::new(b"a").unwrap(), Timestamp::EPOCH);
        let row = PinsRow {
            jobs: BTreeMap::new(),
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
