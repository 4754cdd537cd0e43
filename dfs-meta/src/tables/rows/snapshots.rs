//! The singleton rows of snapshots.
//!
//! - `C e`: the era.
//! - `C h`: the retained snapshots.
//! - `C q`: the snapshots that names, readers, a clone and a backup retain.
//! - `C T`: the snapshots that removals have claimed.
//! - `C u` and `C j`: the latest undo, its aim, and the undos that may be continued.
//! - `C o`: the settings and records about the space of old contents.

use crate::tables::{
    key::{Counter, Key},
    row::Row,
};
use dfs_proto::{
    change::Remover,
    id::{InodeId, SessionId},
    name::Name,
    service::{
        Asker, Eviction, Offsite, OffsiteDetails, Retention, UndoNotes, UndoReport, UndoRequest,
    },
    time::Timestamp,
};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, ops::Range};

/// The time since the last snapshot. Every change reads this row, so it is small.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct EraRow {
    /// The number of the next snapshot, which stamps the rows that change.
    pub next: u32,
    /// The newest retained snapshot.
    pub newest: Option<u32>,
    /// Whether no file has changed since that snapshot.
    pub is_unchanged: bool,
}

/// A retained snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Snapshot {
    /// The number.
    pub number: u32,
    /// The time, which never precedes that of an earlier snapshot.
    pub time: Timestamp,
    /// Whether only a pin or the trash retains it. It is not listed, and displaces no other snapshot.
    pub is_base: bool,
}

/// The retained snapshots.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct SnapshotsRow {
    /// The retention.
    pub retention: Retention,
    /// The snapshots, oldest first.
    pub snapshots: Vec<Snapshot>,
}

impl SnapshotsRow {
    /// The newest retained snapshot among these numbers.
    pub fn newest_in(&self, numbers: Range<u32>) -> Option<Snapshot> {
        let below = self
            .snapshots
            .partition_point(|one| one.number < numbers.end);
        let newest = self.snapshots[..below].last();
        newest.copied().filter(|one| one.number >= numbers.start)
    }
}

/// The progress of an undo. As a row, the last one that has ended, or one that runs alone.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UndoRow {
    /// The request.
    pub request: UndoRequest,
    /// Unused fields, which rows and log entries of commit 4455e92 have.
    pub unused: (u32, Vec<Range<u64>>),
    /// The offset of the last extent examined, while a large file is half restored.
    pub resume: Option<u64>,
    /// The progress.
    pub report: UndoReport,
}

impl UndoRow {
    /// Whether names remain to be restored.
    pub fn is_running(&self) -> bool {
        self.report.done < self.report.names && self.report.failure.is_none()
    }
}

super::counter::counter!(EraRow, Era, "era");
super::counter::counter!(SnapshotsRow, Snapshots, "history");
super::counter::counter!(UndoRow, Undo, "undo");

/// An undo or clone in progress.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Running {
    /// Its progress.
    pub undo: UndoRow,
    /// Its aim, unless commit 4455e92 has begun it.
    pub job: Option<Job>,
    /// The directory and inode of a large file that is half restored.
    pub partial: Option<(InodeId, InodeId)>,
}

/// The jobs that take turns, by their tokens. The row needs format level 8.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct RunningRow(pub BTreeMap<u64, Running>);

super::counter::counter!(RunningRow, Running, "running jobs");

/// The undos before the latest, for callers that repeat their request to another leader.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct UndoneRow {
    /// The token and report of each, newest first.
    pub reports: Vec<(u64, UndoReport)>,
}

super::counter::counter!(UndoneRow, Undone, "earlier undos");

/// The options and the upkeep of off-site backups. The row needs format level 9.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct OffsiteRow(pub OffsiteDetails);

super::counter::counter!(OffsiteRow, Offsite, "off-site backups");
super::counter::counter!(TrashRow, Trash, "trash");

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
    const EARLIER: &'static [&'static [u8]] = crate::tables::earlier::PINS;
    const WHAT: &'static str = "pins";

    fn key<'a>((): Self::Id<'a>) -> Key<'a> {
        Key::Counter(Counter::Pins)
    }

    fn version(&self) -> u8 {
        1 + u8::from(!self.jobs.is_empty())
    }
}

/// The removals that count as one command.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Cause {
    /// Those that name this command.
    Command(u64),
    /// Those that name none, from the first to the last of these seconds.
    During(i64, i64),
}

/// The names that an undo restores.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Aim {
    /// The subject's name, with everything below it.
    Name {
        /// The subject's directory, or an earlier one of its path.
        directory: InodeId,
        /// The snapshot from which it returns.
        snapshot: u32,
        /// The time of the removal; `None` for a copy.
        removed: Option<Timestamp>,
    },
    /// The names below the subject that one command has removed.
    Removals {
        /// The command.
        cause: Cause,
        /// The last snapshot before it began.
        snapshot: u32,
    },
    /// The names below the subject that were removed from the request's time on.
    Since,
    /// No names. The plan only lists the removals.
    Nothing,
}

/// A resolved request.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Job {
    /// The caller.
    pub asker: Asker,
    /// The request.
    pub request: UndoRequest,
    /// The names to restore.
    pub aim: Aim,
    /// The program that has removed them.
    pub program: Option<String>,
    /// Its user, for display. The tables omit it.
    #[serde(skip)]
    pub remover: Option<u32>,
}

impl Job {
    /// Joins a request with its aim, and with the command that it takes back.
    pub fn new(asker: Asker, request: UndoRequest, (aim, by): (Aim, Option<Remover>)) -> Job {
        Job {
            asker,
            request,
            aim,
            remover: by.as_ref().map(|by| by.uid),
            program: by.map(|by| by.program),
        }
    }
}

/// The companion of the undo row.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct JobsRow {
    /// The latest undo, unless a build without this row has begun it.
    pub latest: Option<Job>,
    /// Its notes, once it has ended.
    pub notes: UndoNotes,
    /// The directory and inode of a large file that is half restored.
    pub partial: Option<(InodeId, InodeId)>,
    /// The undos that an error has ended, newest first.
    pub unfinished: Vec<Job>,
}

super::counter::counter!(JobsRow, Jobs, "undo jobs");

/// The settings and records about the space of old contents.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct SnapshotSpaceRow {
    /// An eviction for space leaves at least this many bytes of old contents.
    pub floor: u64,
    /// The files that were ever evicted.
    pub evicted_files: u64,
    /// The size of their old contents.
    pub evicted_bytes: u64,
    /// The latest evictions, oldest first.
    pub evictions: Vec<Eviction>,
    /// The directories that were given `--snapshots none`, for display. Some may be removed.
    pub excluded: Vec<InodeId>,
}

super::counter::counter!(SnapshotSpaceRow, SnapshotSpace, "snapshot space");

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
    use super::*;
    use crate::tables::rows::golden;
    use dfs_proto::{service::EvictionCause, time::Timestamp};

    #[test]
    fn golden() {
        let era = EraRow {
            next: 5,
            newest: Some(4),
            is_unchanged: true,
        };
        golden::check((), &era, "4365", "0105010401");
        let time = Timestamp {
            seconds: 3,
            nanos: 0,
        };
        let history = SnapshotsRow {
            retention: Retention::default(),
            snapshots: vec![Snapshot {
                number: 4,
                time,
                is_base: false,
            }],
        };
        golden::check((), &history, "4368", "013c180e0104060000");
    }

    #[test]
    fn pins_golden() {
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

    #[test]
    fn space_golden() {
        let eviction = Eviction {
            at: Timestamp::EPOCH,
            cause: EvictionCause::Quota(InodeId(4)),
            files: 5,
            bytes: 6,
            largest: InodeId(7),
            path: "/a".into(),
        };
        let row = SnapshotSpaceRow {
            floor: 1,
            evicted_files: 2,
            evicted_bytes: 3,
            evictions: vec![eviction],
            excluded: vec![InodeId(8)],
        };
        golden::check((), &row, "436f", "010102030100000104050607022f610108");
    }

    #[test]
    fn trash_golden() {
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
