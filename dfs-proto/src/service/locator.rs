//! The RPC service with which mounts, minions and `dfs` find the leading master. Every master
//! offers it.

use super::status::Alarm;
use crate::{error::FsError, id::FilesystemId, log::SignedMark, payload::Payload};
use dfs_trust::IdentityId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// One master's knowledge of its group.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Located {
    /// The file system.
    pub filesystem: FilesystemId,
    /// The epoch of the last recovery, or 0.
    pub lineage: u64,
    /// The log index of the committed membership.
    pub index: u64,
    /// The addresses of its members, then their further ones; none for a master that was always alone.
    pub addresses: Vec<String>,
    /// This master's epoch, while it serves as the leader.
    pub epoch: Option<u64>,
}

/// The poll of a mount or minion.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Question {
    /// The previous answer on this link.
    pub known: Option<Located>,
    /// The caller's latest mark. A master whose log lacks it announces no epoch (M16).
    pub seen: Option<(FilesystemId, SignedMark)>,
    /// Whether the link leads through another master.
    pub is_relayed: bool,
    /// Bytes that the answer repeats, to test whether large packets arrive.
    pub padding: Payload,
}

/// The answer to a [`Question`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Outlook {
    /// The master's knowledge of its group.
    pub located: Located,
    /// Its latest mark, if its log has the caller's.
    pub mark: Option<SignedMark>,
    /// The question's padding.
    pub padding: Payload,
}

/// The faults that a master sees without a leader.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Findings {
    /// Whether a rollback has stopped the group, or this master has neither a log nor a leader.
    pub is_set_back: bool,
    /// The machine whose state should be kept then, unless it is this master's.
    pub newer: Option<String>,
    /// The highest lineage that a witness has shown, if this master predates it.
    pub lineage: Option<u64>,
    /// The alarms, worst first.
    pub alarms: Vec<Alarm>,
}

/// The part that a master plays.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum MasterRole {
    /// Serves all requests.
    Leader,
    /// Votes, and counts for commits.
    Follower,
    /// Only receives the log.
    Learner,
    /// Waits outside the group for a third master.
    Spare,
}

impl MasterRole {
    /// The role's name in text and JSON output.
    pub fn word(self) -> &'static str {
        match self {
            MasterRole::Leader => "leader",
            MasterRole::Follower => "follower",
            MasterRole::Learner => "learner",
            MasterRole::Spare => "spare",
        }
    }

    /// Whether the master votes.
    pub fn votes(self) -> bool {
        self <= MasterRole::Follower
    }
}

/// One master, as another master or itself sees it. Figures are those of its last answer.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MasterStatus {
    /// Its member id.
    pub member: u32,
    /// The name of its machine.
    pub machine: String,
    /// Its address.
    pub address: String,
    /// Its identity, in a secured file system.
    pub identity: Option<IdentityId>,
    /// Its role.
    pub role: MasterRole,
    /// The time since its last answer, if it does not answer.
    pub silent_ms: Option<u64>,
    /// Its process id, if it has ever answered.
    pub pid: Option<u32>,
    /// Its build.
    pub build: String,
    /// The committed entries that its log lacked.
    pub lag: u64,
    /// The recent duration of a sync of its log.
    pub sync_us: u64,
    /// The URL of its page.
    pub page: Option<String>,
    /// Why it does not keep up although it answers, as the predicate of a sentence. The call
    /// `masters_behind` carries this, because the released reply has no place for it.
    #[serde(skip)]
    pub behind: Option<String>,
}

impl MasterStatus {
    /// Whether the group could write with it: it answers, has the recent entries, and its disk takes more (M19).
    pub fn keeps_up(&self) -> bool {
        self.silent_ms.is_none() && self.behind.is_none()
    }
}

/// The masters of a file system.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct GroupStatus {
    /// Members and spares, ordered by machine and address.
    pub masters: Vec<MasterStatus>,
    /// Those settings of the answering master that all must share, unless they have their default.
    pub settings: BTreeMap<String, String>,
}

impl GroupStatus {
    /// The master that leads.
    pub fn leader(&self) -> Option<&MasterStatus> {
        let mut all = self.masters.iter();
        all.find(|one| one.role == MasterRole::Leader)
    }

    /// A master's machine, or else, if that has several masters, its data folder's name or its address.
    pub fn name(&self, master: &MasterStatus) -> String {
        let namesakes = self
            .masters
            .iter()
            .filter(|one| one.machine == master.machine);
        match (namesakes.count(), master.address.strip_suffix("/socket")) {
            (1, _) => master.machine.clone(),
            (_, Some(folder)) => folder.rsplit('/').next().unwrap_or(folder).to_owned(),
            (_, None) => master.address.clone(),
        }
    }

    /// The number of voters that answer, and of all voters.
    pub fn voters(&self) -> (usize, usize) {
        let voters = || self.masters.iter().filter(|one| one.role.votes());
        let answering = voters().filter(|one| one.silent_ms.is_none());
        (answering.count(), voters().count())
    }

    /// The number of voters that keep up.
    pub fn keeping_up(&self) -> usize {
        self.masters
            .iter()
            .filter(|one| one.role.votes() && one.keeps_up())
            .count()
    }

    /// Says what further losses would mean, as a clause.
    pub fn margin(&self) -> String {
        let (answering, all) = self.voters();
        match self.keeping_up().checked_sub(all / 2 + 1) {
            None if answering > all / 2 => {
                format!("changes wait or fail until {} keep up", all / 2 + 1)
            }
            None => format!("the file system stands still until {} answer", all / 2 + 1),
            Some(0) => "one more loss stops the file system".to_owned(),
            Some(1) => "the file system survives the loss of any one master".to_owned(),
            Some(more) => format!("the file system survives the loss of any {more} masters"),
        }
    }
}

/// The calls that need no leader.
#[tarpc::service(derive = [Serialize, Deserialize])]
pub trait Locator {
    /// Retired. It holds the position of a call.
    async fn retired_leader();

    /// Describes all masters.
    async fn masters() -> Result<GroupStatus, FsError>;

    /// Returns this master's knowledge once it differs from the known one, or a second before the deadline.
    /// The leader also answers soon after a change.
    async fn watch(question: Question) -> Outlook;

    /// Names rollbacks, clones and broken links.
    async fn findings() -> Findings;
}
