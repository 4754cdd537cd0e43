//! Names the session and operation of each client request, for the guard and the metrics.

use crate::metrics::Verb;
use dfs_proto::{change::Change, id::SessionId, service::MasterRequest};

/// Returns a request's session and the name of its call or change.
pub(super) fn call(asked: &MasterRequest) -> Option<(SessionId, Verb)> {
    use MasterRequest as Asked;
    Some(match asked {
        Asked::OpenSession { .. } | Asked::Statfs { .. } | Asked::SquashesRoot {} => return None,
        Asked::Change { ticket, change }
        | Asked::Create { ticket, change, .. }
        | Asked::RenameAndOpen { ticket, change, .. } => (ticket.session, verb(change)),
        Asked::Batch { ticket, .. } => (ticket.session, Verb::Batch),
        Asked::Late { session, .. } => (*session, Verb::Batch),
        Asked::Acquire { ticket, .. } | Asked::Hold { ticket, .. } => {
            (ticket.session, Verb::Acquire)
        }
        Asked::Preview { session, .. } => (*session, Verb::Acquire),
        Asked::Survey { session, .. } => (*session, Verb::Survey),
        Asked::Distances { session, .. }
        | Asked::EpochTimes { session }
        | Asked::Events { session, .. }
        | Asked::BriefEvents { session, .. }
        | Asked::ShortenLeases { session }
        | Asked::Watch { session, .. }
        | Asked::DescribeMount { session, .. }
        | Asked::ReportUsers { session, .. }
        | Asked::Volume { session, .. }
        | Asked::Confirm { session } => (*session, Verb::Events),
        Asked::Committed { session, .. } | Asked::ShareAhead { session, .. } => {
            (*session, Verb::Committed)
        }
        Asked::Lookup { session, .. } => (*session, Verb::Lookup),
        Asked::Parent { session, .. } => (*session, Verb::Parent),
        Asked::Getattr { session, .. }
        | Asked::Holdings { session, .. }
        | Asked::Revalidate { session, .. } => (*session, Verb::Getattr),
        Asked::View { session, .. } => (*session, Verb::View),
        Asked::Past { session, .. } | Asked::Pin { session, .. } => (*session, Verb::Past),
        Asked::Claim { session, .. } => (*session, Verb::Claim),
        Asked::GrantSpace { session, .. } => (*session, Verb::GrantSpace),
        Asked::Locate { session, .. } => (*session, Verb::Locate),
        Asked::Unsynced { session, .. } => (*session, Verb::Unsynced),
        Asked::Readdir { session, .. } => (*session, Verb::Readdir),
        Asked::Readlink { session, .. } => (*session, Verb::Readlink),
        Asked::Getxattr { session, .. } | Asked::Permissions { session, .. } => {
            (*session, Verb::Getxattr)
        }
        Asked::Listxattr { session, .. } => (*session, Verb::Listxattr),
        Asked::ReportBad { session, .. } => (*session, Verb::ReportBad),
        Asked::TestLock { session, .. }
        | Asked::IsRunning { session, .. }
        | Asked::NoteRunning { session, .. } => (*session, Verb::TestLock),
        Asked::AwaitLock { session, .. } => (*session, Verb::AwaitLock),
    })
}

/// Returns a change's name in the metrics.
fn verb(change: &Change) -> Verb {
    match change {
        Change::Make { .. } | Change::MakeUnnamed { .. } => Verb::Make,
        Change::Link { .. } | Change::LinkUnnamed { .. } => Verb::Link,
        Change::Rmdir { .. }
        | Change::Remove {
            is_directory: true, ..
        } => Verb::Rmdir,
        Change::Unlink { .. } | Change::Remove { .. } => Verb::Unlink,
        Change::Rename { .. } => Verb::Rename,
        Change::SetAttr { .. } => Verb::Setattr,
        Change::SetXattr { .. } => Verb::Setxattr,
        Change::RemoveXattr { .. } => Verb::Removexattr,
        Change::Open { .. } | Change::OpenNamed { .. } => Verb::Open,
        Change::Close { .. } => Verb::Close,
        Change::Allocate { .. } => Verb::Allocate,
        Change::Commit { .. } | Change::Redo(_) => Verb::Commit,
        Change::Seal { .. } => Verb::Seal,
        Change::Fallocate { .. } => Verb::Fallocate,
        Change::CloneRange { .. } => Verb::CloneRange,
        Change::Lock { .. } => Verb::Lock,
        Change::Unlock { .. } => Verb::Unlock,
        Change::Access { .. } => Verb::Access,
        Change::Locks { .. } => Verb::Locks,
        Change::LeaseIds | Change::Outbox(_) => Verb::LeaseIds,
        Change::Sync => Verb::Sync,
        Change::EndSession | Change::Reset { .. } | Change::ResetPart { .. } => Verb::EndSession,
    }
}
