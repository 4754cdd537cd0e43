//! Names the session and operation of each client request, for the guard and the metrics.

use dfs_proto::{change::Change, id::SessionId, service::MasterRequest};

/// Returns a request's session and the name of its call or change.
pub(super) fn call(asked: &MasterRequest) -> Option<(SessionId, &'static str)> {
    use MasterRequest as Asked;
    Some(match asked {
        Asked::OpenSession { .. } | Asked::Statfs { .. } => return None,
        Asked::Change { ticket, change } => (ticket.session, name(change)),
        Asked::Events { session, .. } => (*session, "events"),
        Asked::Committed { session, .. } => (*session, "committed"),
        Asked::Lookup { session, .. } => (*session, "lookup"),
        Asked::Parent { session, .. } => (*session, "parent"),
        Asked::Getattr { session, .. } => (*session, "getattr"),
        Asked::View { session, .. } => (*session, "view"),
        Asked::Claim { session, .. } => (*session, "claim"),
        Asked::GrantSpace { session, .. } => (*session, "grant_space"),
        Asked::Locate { session, .. } => (*session, "locate"),
        Asked::Unsynced { session, .. } => (*session, "unsynced"),
        Asked::Readdir { session, .. } => (*session, "readdir"),
        Asked::Readlink { session, .. } => (*session, "readlink"),
        Asked::Getxattr { session, .. } => (*session, "getxattr"),
        Asked::Listxattr { session, .. } => (*session, "listxattr"),
        Asked::ReportBad { session, .. } => (*session, "report_bad"),
        Asked::TestLock { session, .. } => (*session, "test_lock"),
        Asked::AwaitLock { session, .. } => (*session, "await_lock"),
    })
}

/// Returns a change's name in the metrics.
fn name(change: &Change) -> &'static str {
    match change {
        Change::Make { .. } | Change::MakeUnnamed { .. } => "make",
        Change::Link { .. } | Change::LinkUnnamed { .. } => "link",
        Change::Unlink { .. } => "unlink",
        Change::Rmdir { .. } => "rmdir",
        Change::Rename { .. } => "rename",
        Change::SetAttr { .. } => "setattr",
        Change::SetXattr { .. } => "setxattr",
        Change::RemoveXattr { .. } => "removexattr",
        Change::Open { .. } => "open",
        Change::Close { .. } => "close",
        Change::Allocate { .. } => "allocate",
        Change::Commit { .. } => "commit",
        Change::Seal { .. } => "seal",
        Change::Fallocate { .. } => "fallocate",
        Change::CloneRange { .. } => "clone_range",
        Change::Lock { .. } => "lock",
        Change::Unlock { .. } => "unlock",
        Change::Access { .. } => "access",
        Change::Locks { .. } => "locks",
        Change::Sync => "sync",
        Change::EndSession => "end_session",
    }
}
