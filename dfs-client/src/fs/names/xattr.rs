//! Extended attributes. `sed -i`, `cp -p` and `mv` set a mode through an ACL, which can be deferred.

use crate::{
    error::Error,
    file::draft,
    fs::{Dfs, stalled::Origin},
    link::{Reply, ask},
};
use bytes::Bytes;
use dfs_proto::{
    attr::{AclKind, FileKind, SetAttr},
    change::{Change, Changed, XattrMode},
    error::FsError,
    id::InodeId,
};

/// Returns the permission bits of an ACL that has only the entries of owner, group and others.
fn plain_permissions(acl: &[u8]) -> Option<u16> {
    match acl.strip_prefix(&[2, 0, 0, 0])?.as_chunks::<8>() {
        (
            [
                [0x01, 0, owner @ ..8, 0, ..],
                [0x04, 0, group @ ..8, 0, ..],
                [0x20, 0, others @ ..8, 0, ..],
            ],
            [],
        ) => Some(u16::from(*owner) << 6 | u16::from(*group) << 3 | u16::from(*others)),
        _ => None,
    }
}

impl Dfs {
    /// The value of an extended attribute.
    pub async fn getxattr(&self, inode: InodeId, name: Bytes) -> Result<Bytes, Error> {
        let master = &self.core.master;
        let value = ask!(master, "an extended attribute", getxattr(inode, name));
        match self.ask_unless_unsent(inode, value).await? {
            Origin::Master(reply) => Ok(reply.answer),
            Origin::Backlog(_) => Err(FsError::NoAttribute.into()),
        }
    }

    /// The names of all extended attributes.
    pub async fn listxattr(&self, inode: InodeId) -> Result<Vec<Bytes>, Error> {
        let names = ask!(self.core.master, "extended attributes", listxattr(inode));
        match self.ask_unless_unsent(inode, names).await? {
            Origin::Master(reply) => Ok(reply.answer),
            Origin::Backlog(_) => Ok(Vec::new()),
        }
    }

    /// Sets an extended attribute. For an access-control list, `kill_set_group` means that the
    /// caller is not in the inode's group.
    pub async fn setxattr(
        &self,
        inode: InodeId,
        name: Bytes,
        value: Bytes,
        mode: XattrMode,
        kill_set_group: bool,
    ) -> Result<(), Error> {
        let _altering = self.core.attrs.altering(inode);
        if AclKind::of(&name) == Some(AclKind::Access)
            && let Some(permissions) = plain_permissions(&value)
            && self
                .defer_permissions(inode, permissions, kill_set_group)
                .await?
        {
            return Ok(());
        }
        let change = Change::SetXattr {
            inode,
            name,
            value,
            mode,
            kill_set_group,
        };
        self.changed_attr(change).await
    }

    /// Defers a change of the permission bits, if possible.
    async fn defer_permissions(
        &self,
        inode: InodeId,
        permissions: u16,
        kill_set_group: bool,
    ) -> Result<bool, Error> {
        if !self.defer_flush(inode).await? {
            return Ok(false);
        }
        draft::make_room(&self.core, inode).await?;
        let retained = if kill_set_group { 0o5000 } else { 0o7000 };
        let deferred = draft::attempt(&self.core, |draft| {
            let attr = draft
                .leased(inode)
                .filter(|attr| attr.kind != FileKind::Symlink)?;
            let set = SetAttr {
                mode: Some(attr.mode & retained | permissions),
                ..SetAttr::default()
            };
            let Reply { source, answer, .. } = draft.defer(&Change::SetAttr { inode, set })?;
            Some(self.learn(answer.attrs().pop()?.clone(), source))
        });
        Ok(deferred.is_some())
    }

    /// Removes an extended attribute.
    pub async fn removexattr(&self, inode: InodeId, name: Bytes) -> Result<(), Error> {
        let _altering = self.core.attrs.altering(inode);
        let is_absent = |kind| {
            draft::attempt(&self.core, |draft| draft.leased(inode))
                .is_some_and(|attr| !attr.acls.has(kind))
        };
        if AclKind::of(&name).is_some_and(is_absent) {
            return Ok(());
        }
        self.changed_attr(Change::RemoveXattr { inode, name }).await
    }

    async fn changed_attr(&self, change: Change) -> Result<(), Error> {
        let Reply { source, answer, .. } = self.change(change).await?;
        let Changed::Attr(attr) = answer else {
            return Err(Error::Unfitting("to a change of attributes".to_owned()));
        };
        self.learn(attr, source);
        Ok(())
    }
}
