//! Lets a create without O_EXCL open the file that another mount has created first.
//!
//! ESTALE makes the kernel do that, but only once in a call. After a reply to a create, the kernel checks
//! no permission and truncates nothing.

use super::requester::{Need, Requester, Squash};
use dfs_client::{Dfs, Error, OpenHow, Opened};
use dfs_proto::{
    attr::{AclKind, Attr, FileKind},
    error::FsError,
    id::InodeId,
    name::Name,
    service::User,
};

/// Makes the kernel repeat the lookup. It names no inode.
pub(super) const LOOK_AGAIN: FsError = FsError::Stale(InodeId(0));

/// Opens the file under a name for the user `uid`. Returns `None` if the name is free again.
pub(super) async fn open(
    dfs: &Dfs,
    (parent, name): (InodeId, &Name),
    (requester, uid, squash): (Requester, u32, &Squash),
    flags: i32,
) -> Result<Option<Opened>, Error> {
    let (attr, _pin) = match dfs.lookup_pinned(parent, name).await {
        Err(Error::Refused(FsError::NotFound)) => return Ok(None),
        found => found?,
    };
    match attr.kind {
        FileKind::File => {}
        FileKind::Directory => return Err(FsError::IsDirectory.into()),
        _ => return Err(LOOK_AGAIN.into()),
    }
    squash.check(attr.inode, Need::Open(flags)).await?;
    let truncate = flags & libc::O_TRUNC != 0;
    let wanted = match flags & libc::O_ACCMODE {
        libc::O_RDONLY if !truncate => User::READ,
        libc::O_WRONLY => User::WRITE,
        _ => User::READ | User::WRITE,
    };
    let acl = match attr.acls.has(AclKind::Access) {
        true => dfs.acl(attr.inode, AclKind::Access).await?,
        false => None,
    };
    let acl = acl.map(|acl| acl.bytes).unwrap_or_default();
    if !requester.may(wanted, &attr, &acl)
        || attr.uid != uid && is_protected(&dfs.getattr(parent).await?, &attr)
    {
        return Err(FsError::Denied("another mount has created the file".to_owned()).into());
    }
    if wanted != User::READ {
        dfs.check_writable(attr.inode).await?;
    }
    let kill_privileges = truncate && !requester.is_root();
    dfs.open(
        attr.inode,
        OpenHow {
            truncate,
            kill_privileges,
        },
    )
    .await
    .map(Some)
}

/// Whether the kernel would refuse O_CREAT on another user's file in this directory.
fn is_protected(directory: &Attr, file: &Attr) -> bool {
    let writers = match dfs_host::procfs::read("sys/fs", "protected_regular")
        .as_deref()
        .map(str::trim)
    {
        Some("0") => 0,
        Some("1") => 0o002,
        _ => 0o022,
    };
    directory.mode & 0o1000 != 0 && directory.mode & writers != 0 && directory.uid != file.uid
}
