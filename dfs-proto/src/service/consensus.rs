//! The RPC service between masters: Raft's messages, the exchange of states, and the authority.
//!
//! The messages use no type of the Raft library, so that its upgrade leaves the wire unchanged.

use crate::log::Mark;
use crate::{
    error::FsError,
    id::FilesystemId,
    log::record::{Place, Vote},
    payload::Payload,
    time::Timestamp,
};
use dfs_trust::{Generation, IdentityId, Secret};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The parties of a Raft message, and the sender's vote.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Envelope {
    /// The sender's lineage: the epoch of the last recovery, or 0.
    pub lineage: u64,
    /// The sender's member id.
    pub from: u32,
    /// The sender's process; see [`MemberState::process`].
    pub process: u64,
    /// The recipient's member id.
    pub to: u32,
    /// The sender's vote.
    pub vote: Vote,
    /// The last index that the recipient has acknowledged under this vote (M8).
    pub acknowledged: u64,
}

/// A range of a byte stream. Ranges arrive in order, on one link.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StreamPart {
    /// A number that differs between the streams of one process.
    pub stream: u64,
    /// The position of the first byte.
    pub offset: u64,
    /// The bytes.
    pub bytes: Payload,
    /// Whether the stream ends here.
    pub is_last: bool,
}

/// A follower's reply to entries.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum AppendReply {
    /// The entries are synced.
    Success,
    /// The log lacks the entry before them.
    Conflict,
    /// The follower has this later vote.
    HigherVote(Vote),
}

/// The kind of a request for a vote.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Campaign {
    /// Asks whether a vote would be granted, and changes nothing.
    PreVote,
    /// An election after the leader's silence.
    Election,
    /// An election at the leader's request.
    Handover,
}

/// The reply to a request for a vote.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct VoteReply {
    /// The voter's vote afterwards.
    pub vote: Vote,
    /// Whether the request is granted.
    pub is_granted: bool,
    /// The voter's last entry.
    pub last: Option<Place>,
}

/// The group's record of one member.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct MemberRecord {
    /// The address at which other machines reach the member; empty for a master that was always alone.
    pub address: String,
    /// The name of its machine.
    pub machine: String,
    /// Its identity, in a secured file system.
    pub identity: Option<IdentityId>,
}

/// The members of a group, as of one log entry.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Membership {
    /// The index of that entry; 0 for an empty log.
    pub index: u64,
    /// The voters and learners, by member id.
    pub members: BTreeMap<u32, MemberRecord>,
    /// The voters. During a change, both the old and the new ones.
    pub voters: BTreeSet<u32>,
}

impl Membership {
    /// The recorded addresses.
    pub fn addresses(&self) -> Vec<String> {
        let all = self.members.values().map(|record| record.address.clone());
        all.filter(|address| !address.is_empty()).collect()
    }

    /// The number of voters that a commit needs.
    pub fn majority(&self) -> usize {
        self.voters.len() / 2 + 1
    }
}

/// A master's description of itself.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MemberState {
    /// Its file system.
    pub filesystem: FilesystemId,
    /// The epoch of the last recovery, or 0.
    pub lineage: u64,
    /// Its member id, which names one log for ever (M8).
    pub member: u32,
    /// A random number of this process, which tells a clone from the original.
    pub process: u64,
    /// Its process id, for display.
    pub pid: u32,
    /// Its address, machine and identity. The address may have a wildcard host.
    pub record: MemberRecord,
    /// Its build, for display.
    pub build: String,
    /// The level of log commands that its build can apply (M10).
    pub format_level: u32,
    /// Its wall clock.
    pub now: Timestamp,
    /// The time since its start.
    pub up_ms: u64,
    /// Those settings that must be equal on all masters and differ from their defaults.
    pub settings: BTreeMap<String, String>,
    /// Its epoch, while it serves as the leader.
    pub epoch: Option<u64>,
    /// The last membership that it has applied.
    pub membership: Membership,
    /// Whether a committed membership has ever named it.
    pub was_admitted: bool,
    /// The last entry that it has applied.
    pub applied: u64,
    /// The last entry that it has synced.
    pub synced: u64,
    /// The recent duration of a sync of its log, or the age of a longer sync in progress.
    pub sync_us: u64,
    /// Whether its disk is full.
    pub is_full: bool,
    /// The local file system of its data folder, where known.
    pub volume: Option<u64>,
    /// The CA that it signs with.
    pub authority: Option<Generation>,
    /// The URL of its page.
    pub page: Option<String>,
    /// The identities that ask it for the leader.
    pub watchers: BTreeSet<IdentityId>,
    /// The checksums of the rows that recent runs of entries have changed, by each run's last index.
    pub digests: BTreeMap<u64, u32>,
}

/// The way in which one master's calls to another fail.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum LinkFault {
    /// Nothing arrives.
    Silent,
    /// A handshake succeeds, but a large message does not arrive.
    DropsLarge,
}

/// A process that knows a part of the history.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Holder {
    /// The master on this machine, which has the entries.
    Master(String),
    /// A mount or minion, by its description. It has only a mark.
    Witness(String),
}

/// A master's knowledge of the history and of its links.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct PeerReport {
    /// Its latest mark.
    pub mark: Option<Mark>,
    /// If it knows of two histories: a holder of the one that a rollback has left behind.
    pub fork: Option<Holder>,
    /// The processes whose marks it has compared with its history.
    pub compared: BTreeSet<u64>,
    /// The members that it cannot reach, each with the fault and its age in milliseconds.
    pub broken: BTreeMap<u32, (LinkFault, u64)>,
    /// Whether its original has refused it. A master that has restarted since cannot know that.
    pub is_clone: bool,
    /// Whether it continues after `dfs master keep`, and waits for the masters of its former group.
    pub is_kept: bool,
}

/// The calls that masters make to each other. `Unavailable` asks for a later retry.
#[tarpc::service(derive = [Serialize, Deserialize])]
pub trait Consensus {
    /// Confirms the leader. Does not wait for the follower's disk.
    async fn heartbeat(
        envelope: Envelope,
        previous: Option<Place>,
        commit: Option<Place>,
    ) -> Result<AppendReply, FsError>;

    /// Appends the encoded entries that follow `previous`. Only the last part has a reply.
    async fn append(
        envelope: Envelope,
        previous: Option<Place>,
        commit: Option<Place>,
        entries: StreamPart,
    ) -> Result<Option<AppendReply>, FsError>;

    /// Asks for a vote for a candidate whose log ends at `last`.
    async fn vote(
        envelope: Envelope,
        last: Option<Place>,
        campaign: Campaign,
    ) -> Result<VoteReply, FsError>;

    /// Announces that the leader resigns in favour of `successor`, whose log must reach `last`.
    async fn hand_over(
        envelope: Envelope,
        successor: u32,
        last: Option<Place>,
    ) -> Result<(), FsError>;

    /// Sends an image of the tables as of entry `last`. The last part installs it. Returns the
    /// recipient's vote.
    async fn image(envelope: Envelope, last: Place, part: StreamPart) -> Result<Vote, FsError>;

    /// Returns the state to a master without a log, which sends none of its own.
    async fn exchange(own: Option<MemberState>, dialed: String) -> Result<MemberState, FsError>;

    /// Returns the authority with this CA. A follower gives it only to its leader (M13).
    async fn authority(wanted: Generation) -> Result<Secret<String>, FsError>;

    /// Stores the leader's next authority durably, for use once the tables name it.
    async fn offer_authority(authority: Secret<String>) -> Result<(), FsError>;

    /// Exchanges states and sights. `dialed` is the address that the caller has used. The `padding` tests whether large packets arrive.
    async fn confer(
        own: MemberState,
        peer_report: PeerReport,
        dialed: String,
        padding: Payload,
    ) -> Result<(MemberState, PeerReport), FsError>;

    /// A follower's room in bytes, if that is little enough for an alarm.
    async fn shortage() -> Result<Option<u64>, FsError>;

    /// The bytes of a master's rows, and those by which they can grow.
    async fn room() -> Result<(u64, u64), FsError>;

    /// Writes to the log's disk, and syncs.
    async fn try_write() -> Result<(), FsError>;

    /// The addresses that this master advertises after its first.
    async fn further_addresses() -> Result<Vec<String>, FsError>;

    /// The length of this master's last time without a leader, if that has just ended. It is reported once.
    async fn leaderless() -> Result<Option<std::time::Duration>, FsError>;
}
