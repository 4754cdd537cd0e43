//! The leader's whole knowledge of the cluster's health, in one reply.

use super::{AlarmLabel, ColdStatus, Fleet, NamedSnapshots, Offsite, Status};
use crate::{id::MinionId, minion::DrainObstacle, mount::MountHealth};
use serde::{Deserialize, Serialize};

/// The source of `dfs status`, of every master's page and metrics, and of notifications.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(from = "Packed", into = "Packed")]
pub struct Condition {
    /// The status, with labelled alarms.
    pub status: Status,
    /// The machines, with labelled notes.
    pub fleet: Fleet,
    /// The mounts, ordered by machine and mount point.
    pub mounts: Vec<MountStatus>,
    /// The disks that are being emptied.
    pub drains: Vec<DrainStatus>,
    /// The named snapshots.
    pub named: NamedSnapshots,
    /// The off-site backups, if they are set up.
    pub offsite: Option<Offsite>,
    /// Cold data. It is always present.
    pub cold: Option<ColdStatus>,
}

/// A condition with the labels of its alarms, and then those of its notes.
#[derive(Serialize, Deserialize)]
struct Packed(
    Status,
    Fleet,
    Vec<MountStatus>,
    Vec<DrainStatus>,
    Vec<AlarmLabel>,
    (NamedSnapshots, Option<Offsite>, Option<ColdStatus>),
);

impl From<Condition> for Packed {
    fn from(all: Condition) -> Packed {
        let alarms = all.status.alarms.iter().chain(&all.fleet.notes);
        let labels = alarms.map(|alarm| alarm.label.clone()).collect();
        Packed(
            all.status,
            all.fleet,
            all.mounts,
            all.drains,
            labels,
            (all.named, all.offsite, all.cold),
        )
    }
}

impl From<Packed> for Condition {
    fn from(
        Packed(mut status, mut fleet, mounts, drains, labels, (named, offsite, cold)): Packed,
    ) -> Condition {
        for (alarm, label) in status.alarms.iter_mut().chain(&mut fleet.notes).zip(labels) {
            alarm.label = label;
        }
        Condition {
            status,
            fleet,
            mounts,
            drains,
            named,
            offsite,
            cold,
        }
    }
}

impl Condition {
    /// Prepares the reply for a caller that is no administrator.
    pub fn reduce_to_health(&mut self) {
        self.status.reduce_to_health();
        self.fleet.reduce_to_health();
        self.mounts.clear();
    }

    /// The drain of a minion's disk, if it has one.
    pub fn drain(&self, minion: MinionId, path: &str) -> Option<&DrainStatus> {
        let mut all = self.drains.iter();
        all.find(|one| one.minion == minion && one.path == path)
    }
}

/// Whether a mount renews its session.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum MountState {
    /// It does.
    Serves,
    /// It has a session, but is frozen, dead or cut off.
    Silent,
    /// Its session has ended.
    Absent,
}

impl MountState {
    /// The state in text and JSON output.
    pub fn word(self) -> &'static str {
        match self {
            MountState::Serves => "serves",
            MountState::Silent => "silent",
            MountState::Absent => "absent",
        }
    }
}

/// One mount of the cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MountStatus {
    /// The host name.
    pub machine: String,
    /// The state of its session.
    pub state: MountState,
    /// Its last report. Until the first one, `build` is empty.
    pub health: MountHealth,
    /// The crashes on this mount point, across restarts.
    pub crashes: u64,
    /// Whether a crash has cut off its programs, and no administrator has cleared that.
    pub has_aborted: bool,
}

/// A disk that is being emptied.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DrainStatus {
    /// Its minion.
    pub minion: MinionId,
    /// Its path.
    pub path: String,
    /// The reason why the drain waits, if it does.
    pub obstacle: Option<DrainObstacle>,
}

/// The data that would leave the cluster with some minions.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct LastCopies {
    /// The number of blocks.
    pub blocks: u64,
    /// Printable paths of the first files. One that only snapshots have is marked.
    pub files: Vec<String>,
    /// Whether there are more files.
    pub has_more: bool,
}
