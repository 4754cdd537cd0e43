//! The master's only RPC service for callers without a certificate: joining with a token.

use crate::{
    error::FsError,
    id::{DiskId, FilesystemId, MinionId},
    service::identity::Rights,
};
use dfs_trust::IdentityId;
use dfs_trust::{Certificates, JoinSecret, KeyRequest, Principal, Role};
use serde::{Deserialize, Serialize};

/// The links that a member needs. Each daemon comes with its machine's name and all its addresses.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Links {
    /// The voters that answer, the leader first.
    pub masters: Vec<(String, Vec<String>)>,
    /// The minions that the leader has just reached.
    pub minions: Vec<(MinionId, String, Vec<String>)>,
    /// The machines that have just failed to reach the caller's minion, each with the cause.
    pub inbound: Vec<(String, String)>,
}

/// A machine's request for identities.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Application {
    /// The token's secret.
    pub secret: JoinSecret,
    /// The machine's name.
    pub machine: String,
    /// A key for each role that the machine can use. The token decides which are certified.
    pub keys: Vec<(Role, KeyRequest)>,
    /// The machine's disks that already belong to a minion.
    pub disks: Vec<DiskId>,
}

/// The identities of a machine that has joined.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Admitted {
    /// The file system.
    pub filesystem: FilesystemId,
    /// The certificates of each identity.
    pub certificates: Vec<(Principal, Certificates)>,
    /// The limits of the client identity.
    pub rights: Rights,
    /// The minion number that the machine took over with its disks.
    pub minion: Option<MinionId>,
}

/// The call of a machine that has a token.
#[tarpc::service(derive = [Serialize, Deserialize])]
pub trait Join {
    /// Uses up a token. The same keys may ask again, also of a later leader.
    async fn join(application: Application) -> Result<Admitted, FsError>;

    /// The token's roles that a machine with these identities lacks.
    async fn missing_roles(
        secret: JoinSecret,
        machine: String,
        held: Vec<IdentityId>,
    ) -> Result<Vec<Role>, FsError>;
}
