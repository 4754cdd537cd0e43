//! Leases a session's open files again after a failover, so that its kernel can retain their pages.
//!
//! Other calls grant an inherited session nothing before it has invalidated its caches. A change could
//! then pass between its acknowledgement and its next lease.

use crate::leader::Leader;
use dfs_meta::{
    namespace::lookup,
    tables::txn::View,
    volumes::fence::{self, Need},
};
use dfs_proto::{
    attr::Attr,
    change::Logged,
    error::FsError,
    id::{InodeId, SessionId},
    session::acquire::REVALIDATED_MAX,
};

impl Leader {
    pub(crate) fn revalidate(
        &self,
        session: SessionId,
        inodes: &[InodeId],
    ) -> Result<Logged<Vec<Attr>>, FsError> {
        let lease = |view: &View| {
            let (mut files, now) = (existing(view, inodes)?, self.now());
            files.retain(|attr| fence::check(view, session, attr.inode, Need::Read).is_ok());
            files.retain(|attr| (self.sessions.leases.lock()).try_grant(session, attr.inode, now));
            Ok(files)
        };
        // An inherited writer may have yet to commit, so the client must not cache these attributes.
        self.reader.lent(lease, |_| false)
    }
}

/// Returns the attributes of those `inodes` that exist.
pub(in crate::service) fn existing(view: &View, inodes: &[InodeId]) -> Result<Vec<Attr>, FsError> {
    let all = inodes
        .iter()
        .take(REVALIDATED_MAX)
        .map(|inode| lookup::getattr(view, *inode));
    all.filter(|attr| !matches!(attr, Err(FsError::Stale(_))))
        .collect()
}
