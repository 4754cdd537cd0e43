//! The status of the cluster, with its minions, sessions, alarms and notes.

use super::Security;
use crate::{
    block::Copies,
    id::{DiskId, FilesystemId, MinionId, SessionId},
    log::StandbyStatus,
    minion::{DiskState, Liveness},
    view::Space,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A minion's status, for display.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MinionStatus {
    /// The minion's id.
    pub minion: MinionId,
    /// The host name.
    pub host: String,
    /// The rack; empty if not configured.
    pub rack: String,
    /// The listen addresses.
    pub addresses: Vec<String>,
    /// The minion's liveness.
    pub liveness: Liveness,
    /// Whether a heartbeat has arrived. A restarted master presumes its minions alive before that.
    pub confirmed: bool,
    /// Milliseconds since the last heartbeat.
    pub heartbeat_age_ms: u64,
    /// Milliseconds since registration.
    pub up_ms: u64,
    /// The minion's disks.
    pub disks: Vec<DiskState>,
    /// Milliseconds by which scrubbing is behind schedule.
    pub scrub_late_ms: u64,
    /// The number of replicas assigned to the minion.
    pub replicas: u64,
    /// Whether the minion is draining: it gets no new blocks, and its replicas are copied
    /// elsewhere.
    pub drains: bool,
    /// The build version.
    pub build: String,
}

/// A session's status, for display.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SessionStatus {
    /// The session's id.
    pub session: SessionId,
    /// The client's host name.
    pub host: String,
    /// The client's description of itself.
    pub purpose: String,
    /// Milliseconds since the last renewal.
    pub renewed_age_ms: u64,
    /// The number of inodes held open.
    pub open_inodes: u64,
    /// Call counts since the master started, by method name; changes are counted by variant name.
    pub calls: BTreeMap<String, u64>,
}

/// Re-replication progress since the master started.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct RepairProgress {
    /// Under-replicated blocks for which a copy is possible.
    pub wanting: u64,
    /// Fully replicated blocks that are due to move to a better placement.
    pub moving: u64,
    /// Copies in progress, of both kinds.
    pub under_way: u64,
    /// Completed copies.
    pub copies: u64,
    /// Bytes in the completed copies.
    pub bytes: u64,
    /// Failed attempts; each is retried.
    pub failures: u64,
    /// Bytes copied per second over the last minute.
    pub bytes_per_s: u64,
    /// Estimated time at this rate for the missing copies, or for the moves if none is missing; `None`
    /// while nothing is being copied.
    pub left_ms: Option<u64>,
}

/// The state of the cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Status {
    /// The file system.
    pub filesystem: FilesystemId,
    /// The master's build.
    pub build: String,
    /// Milliseconds since the master began to serve.
    pub up_ms: u64,
    /// Space and inodes.
    pub space: Space,
    /// Copies that a new block gets now.
    pub copies: u32,
    /// The minimum number of copies for a write.
    pub copies_min: u32,
    /// The minions, ordered by id.
    pub minions: Vec<MinionStatus>,
    /// The sessions, ordered by id.
    pub sessions: Vec<SessionStatus>,
    /// The total number of blocks.
    pub blocks: u64,
    /// Under-replicated blocks by number of good copies: `[0]` counts those with none, `[1]` those
    /// with one, and so on.
    pub under_replicated: Vec<u64>,
    /// The progress of re-replication.
    pub repairs: RepairProgress,
    /// Replicas known to be damaged.
    pub damaged_replicas: u64,
    /// Whether the survey behind `under_replicated` has covered all blocks since the master
    /// started.
    pub surveyed: bool,
    /// Last log index, applied index, synced index.
    pub log: (u64, u64, u64),
    /// Problems that need an operator's attention.
    pub alarms: Vec<Alarm>,
    /// The standby copies of the log, ordered by minion.
    pub standby_copies: Vec<StandbyStatus>,
    /// The protection from the network.
    pub security: Security,
    /// The URL of the master's page, unless HTTP is off.
    pub page: Option<String>,
}

impl Status {
    /// The policy with `wanted` copies. A write needs two, unless the cluster has chosen one so
    /// that the last of two minions can continue.
    pub fn policy_for(&self, wanted: u32) -> Copies {
        let is_pair = self.minions.len().min(wanted as usize) == 2;
        let least = match is_pair && (self.copies, self.copies_min) == (2, 1) {
            true => 1,
            false => wanted.min(2),
        };
        Copies { wanted, least }
    }

    /// Prepares the status for a client: removes the other clients, and the disk ids, which prove a
    /// minion number.
    pub fn reduce_to_health(&mut self) {
        self.sessions.clear();
        self.alarms.iter_mut().for_each(Alarm::conceal);
        self.security.awaited.clear();
        for disk in self.minions.iter_mut().flat_map(|one| &mut one.disks) {
            disk.disk = DiskId(0);
        }
    }
}

/// A problem that needs an operator's attention.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Alarm {
    /// The problem, in one sentence.
    pub what: String,
    /// The remedy, in one sentence.
    pub remedy: String,
    /// Only a [`Condition`](super::Condition) carries it over the wire.
    #[serde(skip)]
    pub label: AlarmLabel,
}

/// The facts by which programs distinguish alarms.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct AlarmLabel {
    /// A name from docs/reference/alarms.md. It is a text, so that a peer can read later kinds.
    pub kind: String,
    /// The minion, disk, master or mount. It stays the same while the alarm lasts.
    pub subject: String,
    /// Whether a present file cannot be read or written.
    pub is_failure: bool,
    /// Whether clients get a general text. The page hides only the remedy, so file names belong there.
    pub is_private: bool,
    /// Words that the verdict always includes.
    pub clause: Option<String>,
}

impl Alarm {
    /// The kind and the subject.
    pub fn key(&self) -> (String, String) {
        (self.label.kind.clone(), self.label.subject.clone())
    }

    /// The remedy for readers of the page.
    pub fn public_remedy(&self) -> &str {
        match self.label.is_private {
            true => "`sudo dfs status` has the remedy.",
            false => &self.remedy,
        }
    }

    /// Replaces a private text. The alarm stays, so that all callers get the same verdict.
    fn conceal(&mut self) {
        if self.label.is_private {
            self.what = "An alarm concerns a mount or a volume.".to_owned();
            self.remedy = "Run `sudo dfs status` on a master's machine.".to_owned();
            self.label.subject.clear();
        }
    }
}
