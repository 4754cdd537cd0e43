//! The permission table (T2): the callers that may make each call of the master's services.
//!
//! The macro expands to exhaustive matches, so a new call does not compile without a line here.
//! The admin service has its rows in dfs-host, because mounts relay it. A caller on the master's own socket may make every call.

use dfs_host::admin_calls;
use dfs_proto::{
    error::FsError,
    service::{
        AdminRequest, AdminResponse, ControlRequest, ControlResponse, JoinRequest, JoinResponse,
        MasterRequest, MasterResponse, TrustRequest, TrustResponse,
    },
    wire::Caller,
};
use dfs_trust::Role;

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
