//! Refuses the calls inside a volume that the applier never sees, and the undos of other machines.

use crate::{leader::Leader, trust::Access};
use dfs_meta::{
    tables::{
        rows::{InodeRow, VolumeRow},
        txn::Rows,
    },
    volumes::{
        fence::{self, Need},
        rows,
    },
};
use dfs_proto::{
    error::FsError,
    id::SessionId,
    service::{AdminRequest, MasterRequest},
    wire::Caller,
};

/// Refuses the queries of a former owner, and the write leases of all but the owner.
///
/// A takeover may follow this check. Its lapse then withholds the reply, or voids its lease (W8).
/// The calls about many inodes omit those of a lost volume themselves.
pub(crate) fn admit(
    leader: &Leader,
    session: SessionId,
    request: &MasterRequest,
) -> Result<(), FsError> {
    use MasterRequest as Call;
    let view = || leader.reader.view_tables();
    let (inode, need) = match request {
        Call::Claim { inode, .. } => (inode, Need::Write),
        // A former owner still lists its volumes, and compares them with its binds.
        Call::Getattr { inode, .. }
        | Call::Permissions { inode, .. }
        | Call::Getxattr { inode, .. }
            if view().has::<VolumeRow>(*inode)? =>
        {
            return Ok(());
        }
        Call::Lookup { parent: inode, .. }
        | Call::Getattr { inode, .. }
        | Call::Permissions { inode, .. }
        | Call::Getxattr { inode, .. }
        | Call::Listxattr { inode, .. }
        | Call::View { inode, .. }
        | Call::Locate { inode, .. }
        | Call::Unsynced { inode, .. }
        | Call::Readdir { inode, .. }
        | Call::Readlink { inode, .. }
        | Call::TestLock { inode, .. }
        | Call::AwaitLock { inode, .. } => (inode, Need::Read),
        _ => return Ok(()),
    };
    fence::check(&view(), session, *inode, need)
}

/// Refuses an undo or a clone into a volume that another machine owns.
pub(crate) fn admit_undo(
    leader: &Leader,
    access: &Access,
    request: &AdminRequest,
) -> Result<(), FsError> {
    let directory = match request {
        AdminRequest::UndoAs {
            request,
            is_dry: false,
            ..
        } => request.subject.directory,
        AdminRequest::CloneTree { to, .. } => *to,
        _ => return Ok(()),
    };
    let machine_of = |identity| Some(leader.trust.identity(identity)?.machine);
    let machine = match *access.caller() {
        Caller::Certified { principal, .. } => machine_of(principal.id),
        Caller::Local { .. } => Some(leader.host.name.clone()),
        Caller::Open | Caller::Anonymous => None,
    };
    let view = leader.reader.view_tables();
    let quota = view.row::<InodeRow>(directory)?.and_then(|row| row.quota);
    for (_, row) in rows::above(&view, quota)? {
        if let Some(owner) = row.owner()
            && machine.as_ref() != Some(&owner.host)
            && (machine.is_none() || machine != owner.identity.and_then(machine_of))
        {
            return Err(fence::owned(&row.name, owner));
        }
    }
    Ok(())
}
