//! The master's RPC services for identities. One administers them, and the other lets a caller without a
//! certificate join with a token.

use crate::{
    error::FsError,
    id::{DiskId, FilesystemId, MinionId},
    service::identity::{AuditEntry, IdentityStatus, Rights, Security},
};
use dfs_trust::{
    Certificates, Generation, Holding, IdentityId, Issuer, JoinSecret, KeyRequest, Principal, Role,
    Secret,
};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The maximum number of audit entries in one reply.
pub const AUDIT_ENTRIES_PER_ANSWER_MAX: u32 = 1000;
/// The longest time for which the master holds a `renew` call.
pub const RENEWAL_POLL: Duration = Duration::from_secs(20);

/// The terms on which a token admits one machine.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Invite {
    /// The machine may obtain one identity of each of these roles.
    pub roles: Vec<Role>,
    /// The limits of its client identity.
    pub rights: Rights,
    /// The master's addresses for the token; the bound ones if empty.
    pub addresses: Vec<String>,
    /// The awaited machine that the token is for.
    pub machine: Option<String>,
}

/// The result of a revocation.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Revocation {
    /// The number of sessions that were ended.
    pub sessions: u32,
    /// The minions that refuse the identities now.
    pub confirmed: Vec<MinionId>,
    /// The minions that have not confirmed, with their hosts.
    pub unconfirmed: Vec<(MinionId, String)>,
    /// Milliseconds until the last confirmation, or until the wait ended.
    pub took_ms: u64,
    /// The renewal of the authority, if a master was revoked.
    pub renewal: Option<Renewal>,
}

/// An administrator's step in the renewal of the authority.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum RenewalStep {
    /// Reports the progress, and completes a renewal that awaits no identity.
    Query,
    /// Makes a new authority, unless a renewal is waiting.
    Begin,
    /// Ends the previous CA without waiting for absent identities.
    Finish,
    /// Makes a new authority and a new key for the master, and ends all earlier ones.
    Force,
}

/// The state of the authority after a step.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Renewal {
    /// The present authority.
    pub authority: Generation,
    /// Whether this step has made it.
    pub begun: bool,
    /// Whether the previous CA still counts.
    pub previous_counts: bool,
    /// The identities that the renewal awaits, or that this step has locked out.
    pub unrenewed: Vec<Unrenewed>,
}

/// An identity that has not reported a certificate of the present CA.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Unrenewed {
    /// The identity.
    pub principal: Principal,
    /// Its machine.
    pub machine: String,
    /// Whether its certificates come from an external issuer.
    pub external: bool,
}

/// The calls that decide which machines a master trusts.
#[tarpc::service(derive = [Serialize, Deserialize])]
pub trait Trust {
    /// Secures the file system: the master creates the authority and its own identity. A master
    /// without a TCP port binds `listen`, also at later starts. Idempotent, except that a lost
    /// authority is replaced and all machines must then join again (T10).
    async fn init(machine: String, listen: Vec<String>) -> Result<Security, FsError>;

    /// Ends plain TCP without waiting for the known machines.
    async fn close() -> Result<Security, FsError>;

    /// Returns the text of a token that admits one machine within an hour.
    async fn invite(invite: Invite) -> Result<Secret<String>, FsError>;

    /// All identities, ordered by number.
    async fn identities() -> Result<Vec<IdentityStatus>, FsError>;

    /// Replaces a client's rights, also on its open links.
    async fn set_rights(identity: IdentityId, rights: Rights) -> Result<(), FsError>;

    /// Revokes identities, and waits at most 8 s for the minions to confirm. Fails if that would
    /// lose a block's last copy, unless `lose_blocks` accepts the loss.
    async fn revoke(identities: Vec<IdentityId>, lose_blocks: bool) -> Result<Revocation, FsError>;

    /// Accepts identities again that were restored from a backup.
    async fn confirm(identities: Vec<IdentityId>) -> Result<(), FsError>;

    /// At most `limit` entries of the audit log after number `after`, oldest first.
    async fn audit(after: u64, limit: u32) -> Result<Vec<AuditEntry>, FsError>;

    /// Reports the caller's saved credentials, and returns new certificates if they are outdated.
    /// With `wait`, the master holds the call until a renewal, for at most [`RENEWAL_POLL`].
    async fn renew(holding: Holding, wait: bool) -> Result<Option<Certificates>, FsError>;

    /// Performs a step of a renewal. Waits at most 5 s for linked identities to change over.
    async fn renew_authority(step: RenewalStep) -> Result<Renewal, FsError>;

    /// The authority as PEM text.
    async fn export_authority() -> Result<Secret<String>, FsError>;

    /// Makes an intermediate CA that can certify only clients.
    async fn issuer() -> Result<Issuer, FsError>;

    /// Admits a client whose certificates come from an external issuer. Idempotent.
    async fn add_client(name: String, rights: Rights) -> Result<Principal, FsError>;

    /// Issues a token for several machines, which later leaders accept too.
    async fn invite_many(
        invite: Invite,
        machines: u32,
        lifetime: Duration,
    ) -> Result<Secret<String>, FsError>;

    /// Voids all tokens.
    async fn cancel_invites() -> Result<(), FsError>;

    /// Like `revoke`, for a machine that is not suspected: the authority stays.
    async fn retire(identities: Vec<IdentityId>, lose_blocks: bool) -> Result<Revocation, FsError>;

    /// Lets a client set quotas and policies strictly below its subtree, and take snapshots.
    async fn let_manage(client: IdentityId) -> Result<(), FsError>;

    /// Names the daemons that the caller must reach, and dials the caller's minion.
    async fn links() -> Result<Links, FsError>;
}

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
