//! The calls that save round trips in a hot directory, which has no lease.

use super::{caller::MasterService, change::Extra};
use dfs_meta::{
    namespace::{lookup, xattr},
    tables::{
        rows::OpenRow,
        txn::{Rows, View},
    },
};
use dfs_proto::{
    attr::{AclKind, FileKind},
    change::{Change, Changed, Logged, Ticket},
    error::FsError,
    id::{InodeId, SessionId},
    service::Taken,
    view::Permissions,
};
use tokio_util::sync::CancellationToken;

/// Reads the permissions of a directory.
pub(super) fn permissions(view: &View, inode: InodeId) -> Result<Permissions, FsError> {
    let attr = lookup::getattr(view, inode)?;
    if attr.kind != FileKind::Directory {
        return Err(FsError::NotPermitted);
    }
    let acl = || xattr::get(view, inode, AclKind::Access.name());
    Ok(Permissions {
        ownership: (attr.uid, attr.gid, attr.mode),
        acl: attr.acls.has(AclKind::Access).then(acl).transpose()?,
    })
}

impl MasterService {
    pub(super) async fn lease_permissions(
        &self,
        session: SessionId,
        inode: InodeId,
    ) -> Result<Logged<Permissions>, FsError> {
        // This waits for deferred changes, also for those under an earlier leader.
        self.read(session, |_| Ok(()), |()| [inode]).await?;
        let (leader, sessions) = (&self.leader, &self.leader.sessions);
        let may_lease = sessions.has_confirmed(session);
        let lease = |_: &Permissions| {
            may_lease && (sessions.leases.lock()).grant_permissions(session, inode, leader.now())
        };
        let read = leader.reader.lent(|view| permissions(view, inode), lease);
        self.reveal(session, read)
    }

    /// Applies a rename that may open `file`. Not cancellation-safe.
    pub(super) async fn take(
        &self,
        ticket: Ticket,
        change: Change,
        file: InodeId,
        gone: CancellationToken,
    ) -> Result<(Logged<Changed>, Taken), FsError> {
        let (leader, session) = (&self.leader, ticket.session);
        let Change::Rename {
            new_parent,
            new_name,
            ..
        } = change.clone()
        else {
            return Ok((leader.change(ticket, change, gone).await?, None));
        };
        let _pinned = leader.sessions.pin([file]);
        let renamed = leader
            .apply_change(ticket, (change, Extra::Open(file)), gone)
            .await?;
        let is_moved =
            matches!(&renamed.answer, Changed::Renamed { attr, .. } if attr.inode == file);
        if !is_moved
            || !leader
                .reader
                .view_tables()
                .has::<OpenRow>((session, file))?
        {
            return Ok((renamed, None));
        }
        let mut viewed = self
            .read(session, |view| lookup::view(view, file), |_| [file])
            .await;
        if let Ok(viewed) = &mut viewed {
            // From the lease on, each change of the name recalls the file.
            let named = leader.reader.lookup(new_parent, &new_name);
            viewed.leased &= named.is_ok_and(|named| named.answer.inode == file);
        }
        Ok((renamed, Some(viewed)))
    }
}
