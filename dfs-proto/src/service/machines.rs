//! The cluster by host names: machines, their maintenance times, and the event log.

use super::{Alarm, MasterRole};
use crate::{id::MinionId, time::Timestamp};
use dfs_trust::{IdentityId, Role};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// The maximum number of events in one reply.
pub const EVENTS_PER_ANSWER_MAX: u32 = 1000;

/// Whether a machine's daemons answer.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Presence {
    /// It has no master, no minion and no live mount.
    #[default]
    Idle,
    /// All of them serve.
    Up,
    /// All answer, but a minion has not reported its blocks yet, or a master lags.
    Starting,
    /// Some are silent.
    Partial,
    /// All are silent.
    Down,
}

/// The daemons and identities with one host name.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct MachineStatus {
    /// The host name.
    pub name: String,
    /// The roles of its daemons and valid identities.
    pub roles: BTreeSet<Role>,
    /// Its valid identities, which may have joined under an earlier name.
    pub identities: Vec<IdentityId>,
    /// Its masters, by member id.
    pub masters: BTreeMap<u32, MasterRole>,
    /// Its minions.
    pub minions: Vec<MinionId>,
    /// The number of its live sessions.
    pub mounts: u32,
    /// The addresses of its masters and minions.
    pub addresses: BTreeSet<String>,
    /// Their builds.
    pub builds: BTreeSet<String>,
    /// Whether they answer.
    pub presence: Presence,
    /// Whether one of its minions drains.
    pub drains: bool,
    /// The rest of its announced absence.
    pub away_ms: Option<u64>,
}

impl MachineStatus {
    /// The state in text and JSON output.
    pub fn state(&self) -> &'static str {
        match self.presence {
            _ if self.away_ms.is_some() => "away",
            Presence::Idle => "idle",
            Presence::Up if self.drains => "draining",
            Presence::Up => "up",
            Presence::Starting => "starting",
            Presence::Partial => "partly down",
            Presence::Down => "down",
        }
    }
}

/// The results of probing the links to minions. The default stands for no probes.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Reach {
    /// Minions that the probing process cannot reach, with the error.
    pub from_here: BTreeMap<MinionId, String>,
    /// Further minions that a peer cannot reach, with one such peer and its error.
    pub from_peer: BTreeMap<MinionId, (MinionId, String)>,
    /// Whether any link between two minions works.
    pub any_chain: bool,
}

/// The leader's findings beside the status.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Fleet {
    /// The machines, ordered by name.
    pub machines: Vec<MachineStatus>,
    /// The leader's last probes.
    pub reach: Reach,
    /// Advice that does not affect the verdict.
    pub notes: Vec<Alarm>,
    /// The time of the last scheduled backup.
    pub backed_up: Option<Timestamp>,
    /// Unknown blocks from epochs before this one are spared since a recovery.
    pub spares_before: u64,
}

impl Fleet {
    /// Prepares the reply for a client: removes the other clients, and private notes.
    pub fn reduce_to_health(&mut self) {
        self.machines
            .retain(|one| one.masters.len() + one.minions.len() > 0);
        self.notes.retain(|note| !note.label.is_private);
    }

    /// Whether a machine has announced its absence.
    pub fn is_away(&self, name: &str) -> bool {
        self.machines
            .iter()
            .any(|one| one.name == name && one.away_ms.is_some())
    }
}

/// An announcement about a machine.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Leave {
    /// It will be stopped, and return within this time.
    Planned(Duration),
    /// The same, but it fails with `Unavailable` while the machine cannot be stopped.
    IfSafe(Duration),
    /// It is about to give up a disk. Fails with `Invalid` while data would have too few copies.
    IfCopied(Duration),
    /// It is shutting down, and may return within this time.
    Now(Duration),
    /// Its absence is over.
    Cancelled,
    /// Like `IfSafe`, but waives the lasting reasons.
    IfSafest(Duration),
    /// Like `Planned`, but a restart of its daemons does not end the absence.
    Held(Duration),
    /// The work under a reservation of this time is over. A longer absence continues.
    Released(Duration),
}

impl Leave {
    /// The longest time of the absence.
    pub fn time(self) -> Duration {
        match self {
            Leave::Planned(time)
            | Leave::IfSafe(time)
            | Leave::IfCopied(time)
            | Leave::Now(time)
            | Leave::IfSafest(time)
            | Leave::Held(time)
            | Leave::Released(time) => time,
            Leave::Cancelled => Duration::ZERO,
        }
    }
}

/// The reasons against stopping a machine now, each as a clause.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Hindrances {
    /// The cluster would stop serving.
    pub service: Vec<String>,
    /// Data would have too few copies.
    pub copies: Option<String>,
    /// Whether a reason stays even with all other machines up and all repairs done.
    pub is_lasting: bool,
}

/// One entry of the event log.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ClusterEvent {
    /// Its position; the numbers have no gaps.
    pub number: u64,
    /// The leader's time.
    pub at: Timestamp,
    /// `machine`, `master`, `minion`, `disk`, `repair`, `alarm` or `note`.
    pub kind: String,
    /// One sentence.
    pub text: String,
}
