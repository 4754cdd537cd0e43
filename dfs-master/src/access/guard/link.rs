//! The guard of one link: checks its caller against the permission table (T2), and records refusals.
//!
//! The table's macro expands to exhaustive matches, so a new call does not compile without a line here. The
//! admin service has its rows in dfs-host, because mounts relay it. A caller on the master's own socket may
//! make every call.

use crate::{leader::Leader, trust::Access};
use dfs_host::admin_calls;
use dfs_proto::{
    error::FsError,
    service::{
        AdminRequest, AdminResponse, ControlRequest, ControlResponse, JoinRequest, JoinResponse,
        MasterRequest, MasterResponse, TrustRequest, TrustResponse,
    },
    wire::Caller,
};
use dfs_trust::{IdentityId, Role};
use std::{collections::BTreeMap, sync::Arc};
use tokio::sync::{Mutex, RwLock, Semaphore};

/// The state that the guards of all links share.
#[derive(Default)]
pub(crate) struct Guards {
    /// Shared while a new session still lacks its owner; exclusive during an adoption.
    pub(super) opening: RwLock<()>,
    /// Held from the count of an identity's sessions until the new one has its owner.
    pub(super) counting: Mutex<()>,
    /// Held from the check of a minion number until its owner is recorded.
    pub(super) registering: Mutex<()>,
    /// The free request slots of each minion identity.
    pub(super) slots: parking_lot::Mutex<BTreeMap<IdentityId, Arc<Semaphore>>>,
}

/// The authorization of one link.
pub(crate) struct Guard {
    /// The leader's state.
    pub leader: Arc<Leader>,
    /// The link's caller.
    pub access: Access,
    /// The state shared with other links.
    pub shared: Arc<Guards>,
}

/// A service behind a guard.
#[derive(Clone)]
pub(crate) struct Guarded<S> {
    pub(super) guard: Arc<Guard>,
    pub(super) service: S,
}

impl Guard {
    /// Puts this guard in front of a service.
    pub(crate) fn around<S>(self, service: S) -> Guarded<S> {
        let guard = Arc::new(self);
        Guarded { guard, service }
    }

    /// Checks that the caller's class may make a call.
    pub(super) fn permit(&self, call: &impl Call) -> Result<(), FsError> {
        let Some(class) = Class::of(self.access.caller()) else {
            return Ok(());
        };
        if call.allowed().any(|one| one == class) {
            return Ok(());
        }
        let caller = match self.access.principal() {
            Some(principal) => principal.to_string(),
            None => "a caller without an identity".to_owned(),
        };
        let role = call.allowed().find_map(|class| match class {
            Class::Certified(role) => Some(role),
            Class::Open | Class::Anonymous => None,
        });
        let local = "run `sudo dfs` on a master's machine";
        let remedy = match role {
            None => local.to_owned(),
            Some(Role::Admin) => format!("{local}, or join with a token of `dfs invite admin`"),
            Some(role) => format!("it needs the identity of a {role}"),
        };
        self.deny(format!("{caller} may not call {}", call.name()));
        Err(FsError::Denied(format!(
            "{caller} may not do this; {remedy}"
        )))
    }

    /// Records a refusal for `dfs status` and the log, and returns its error.
    pub(super) fn deny(&self, why: String) -> FsError {
        let leader = &self.leader;
        leader.trust.refused(self.access.from(), &why, leader.now());
        FsError::Denied(why)
    }

    /// The caller's identity if it has this role, whether certified or named on the socket.
    pub(crate) fn identity(&self, role: Role) -> Option<IdentityId> {
        let principal = self.access.principal()?;
        (principal.role == role).then_some(principal.id)
    }

    /// Whether the caller is confined to the sessions and minion numbers of its identity.
    pub(super) fn is_certified(&self) -> bool {
        matches!(self.access.caller(), Caller::Certified { .. })
    }
}

/// A class of remote callers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Class {
    /// Plain TCP, which exists only until the file system is closed.
    Open,
    /// TLS without a certificate.
    Anonymous,
    /// TLS with a certificate of this role.
    Certified(Role),
}

impl Class {
    /// Classifies a caller; `None` for a local one.
    pub(crate) fn of(caller: &Caller) -> Option<Class> {
        match caller {
            Caller::Local { .. } => None,
            Caller::Open => Some(Class::Open),
            Caller::Anonymous => Some(Class::Anonymous),
            Caller::Certified { principal, .. } => Some(Class::Certified(principal.role)),
        }
    }
}

/// A request of one of the master's services.
pub(super) trait Call: tarpc::RequestName {
    /// The service's response.
    type Reply;

    /// The remote callers that may make this call.
    fn allowed(&self) -> impl Iterator<Item = Class>;

    /// The reply that refuses this call.
    fn refuse(&self, error: FsError) -> Self::Reply;
}

macro_rules! permit {
    ($request:ident, $reply:ident, $($classes:expr => [$($call:ident),+ $(,)?],)+) => {
        impl Call for $request {
            type Reply = $reply;

            fn allowed(&self) -> impl Iterator<Item = Class> {
                let classes: &[Class] = match self {
                    $($($request::$call { .. })|+ => &$classes,)+
                };
                classes.iter().copied()
            }

            fn refuse(&self, error: FsError) -> $reply {
                match self {
                    $($($request::$call { .. } => $reply::$call(Err(error)),)+)+
                }
            }
        }
    };
}

const OPEN: Class = Class::Open;
const ANONYMOUS: Class = Class::Anonymous;
const CLIENT: Class = Class::Certified(Role::Client);
const MINION: Class = Class::Certified(Role::Minion);
const MASTER: Class = Class::Certified(Role::Master);
const ADMIN: Class = Class::Certified(Role::Admin);

permit! { MasterRequest, MasterResponse,
    [OPEN, CLIENT] => [
        OpenSession, Events, Committed, Change, Lookup, Parent, Getattr, View, Claim, GrantSpace,
        Locate, Unsynced, Readdir, Readlink, Getxattr, Listxattr, Statfs, ReportBad, TestLock,
        AwaitLock, Batch, ShortenLeases, Acquire, Holdings, Late, Confirm, DescribeMount, Past, Pin,
        Watch, Survey, Distances, EpochTimes, ReportUsers, SquashesRoot, Permissions, RenameAndOpen,
        Preview, Hold, Revalidate, ShareAhead, Create, BriefEvents, Volume, IsRunning, NoteRunning,
    ],
}

permit! { ControlRequest, ControlResponse,
    [OPEN, MINION] => [Register, Heartbeat, Report, Keep, Describe, Stripe, StripeNews, Observe, BlockSources, Scrubbed],
}

impl Call for AdminRequest {
    type Reply = AdminResponse;

    fn allowed(&self) -> impl Iterator<Item = Class> {
        let roles = admin_calls::callers_of(self).roles.iter();
        roles.map(|role| Class::Certified(*role)).chain([OPEN])
    }

    fn refuse(&self, error: FsError) -> AdminResponse {
        admin_calls::refusal(self)(error)
    }
}

// A plain link never manages trust: a token or key would outlast the closing of the file system.
permit! { TrustRequest, TrustResponse,
    [] => [Init, ExportAuthority, Issuer],
    [ADMIN] => [
        Close, Invite, Identities, SetRights, Revoke, Confirm, Audit, RenewAuthority, AddClient,
        InviteMany, CancelInvites, Retire, LetManage,
    ],
    [CLIENT, MINION, MASTER, ADMIN] => [Renew, Links],
}

// The token authorizes this call.
permit! { JoinRequest, JoinResponse,
    [ANONYMOUS, CLIENT, MINION, MASTER, ADMIN] => [Join, MissingRoles],
}
