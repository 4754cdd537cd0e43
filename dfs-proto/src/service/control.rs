//! The master's RPC service for minions: registration, heartbeats, block reports and log shipping.

use crate::{
    cold::{StripeNews, StripePlan},
    error::FsError,
    id::{BlockId, DiskId, MinionId},
    log::{StandbyReply, StandbyRequest},
    minion::{
        BlockSources, Description, Heartbeat, HeartbeatAnswer, Observation, Registered,
        Registration, Report,
    },
    time::Timestamp,
};
use serde::{Deserialize, Serialize};

/// The calls that a minion makes to the master. Orders come back in heartbeat replies.
#[tarpc::service(derive = [Serialize, Deserialize])]
pub trait Control {
    /// Registers a minion and returns its id and file system. A minion of another file system gets
    /// `WrongFilesystem`.
    ///
    /// `Invalid` rejects a clone of a running minion. It also rejects an empty directory in the
    /// place of a known disk, unless `accept_new_disks` is set. `Unavailable` asks for a retry on
    /// this link.
    async fn register(
        registration: Registration,
        accept_new_disks: bool,
    ) -> Result<Registered, FsError>;

    /// Reports liveness. Fails with `UnknownMinion` if the registration is not current; the minion
    /// must then register again.
    async fn heartbeat(heartbeat: Heartbeat) -> Result<HeartbeatAnswer, FsError>;

    /// Sends one page of a block report.
    async fn report(report: Report) -> Result<(), FsError>;

    /// Returns the log or snapshot bytes that follow the minion's position. Long-polls for at most
    /// 2.5 s.
    async fn keep(keep: StandbyRequest) -> Result<StandbyReply, FsError>;

    /// Follows each registration, and each change of a drain.
    async fn describe(description: Description) -> Result<(), FsError>;

    /// The stripe of a coded block or of a shard, if the minion has a part in it.
    async fn stripe(minion: MinionId, subject: BlockId) -> Result<Option<StripePlan>, FsError>;

    /// Precedes the end of an order about a stripe.
    async fn stripe_news(minion: MinionId, news: StripeNews) -> Result<(), FsError>;

    /// Follows each registration, each change of a disk's note, and reads.
    async fn observe(observation: Observation) -> Result<(), FsError>;

    /// The other minions that serve a block, if the minion's compaction reads it.
    async fn block_sources(
        minion: MinionId,
        block: BlockId,
    ) -> Result<Option<BlockSources>, FsError>;

    /// The start of each disk's last complete scrub. Follows each registration and each scrub.
    async fn scrubbed(minion: MinionId, disks: Vec<(DiskId, Timestamp)>) -> Result<(), FsError>;
}
