//! Gives a finished draft its name. The file that had the name passes on all that an overwrite would retain.

use super::{
    cluster::{Remote, again_if_stale},
    rights::{Rights, acl_of, give, is_refusal, set_rights},
    session::Session,
    tree::{Directory, Inode, Update, check_regular, unless},
};
use crate::{
    error::Error,
    fs::{handle::OpenFile, open::OpenHow},
};
use dfs_proto::{
    attr::{AclKind, Attr, SetAttr},
    change::XattrMode,
    error::FsError,
    name::Name,
    service::User,
};
use std::{
    io::{ErrorKind, Result},
    sync::Arc,
};

/// The privileges of a program, which any write removes.
const CAPABILITIES: &[u8] = b"security.capability";

/// Names an unnamed file whose content is durable. Unless it `is_exclusive`, it takes the place of any other file.
pub(super) fn publish(
    file: &Arc<OpenFile>,
    (parent, name): (&Remote, &Name),
    is_exclusive: bool,
) -> Result<()> {
    let draft = parent.other(file.inode(), Some(file));
    if is_exclusive {
        return parent.link(&draft, name);
    }
    let succeed = || {
        let old = parent.lookup(name)?;
        check_regular(old.kind)?;
        parent.require(User::WRITE, &old)?;
        let takes_owner = || {
            give(&draft, draft.stat_of(&old)).map(|new| (new.uid, new.gid) == (old.uid, old.gid))
        };
        match old.links <= 1 && parent.may_change(name)? && takes_owner()? {
            true => inherit(&draft, &old).map(|()| false),
            false => overwrite(&parent.session, file, &old).map(|()| true),
        }
    };
    match unless(ErrorKind::NotFound, again_if_stale(succeed))? {
        Some(true) => Ok(()),
        _ => parent.link_over(&draft, name),
    }
}

/// Gives a file the content of a draft, where the draft could not take its names or its owner.
fn overwrite(at: &Session, draft: &OpenFile, old: &Attr) -> Result<()> {
    let kill_privileges = at.user.uid != 0;
    let how = OpenHow {
        truncate: false,
        kill_privileges,
    };
    let file = at.wait(at.dfs.open(old.inode, how))?.file;
    let size = copy_content(at, draft, &file, || Ok(()))?;
    let set = SetAttr {
        size: Some(size),
        kill_privileges,
        ..SetAttr::default()
    };
    at.wait(file.setattr(set))?;
    at.wait(file.fsync())
}

/// Copies all bytes to the same offsets, by cloning where possible, while `check` passes. Returns their number.
pub(super) fn copy_content(
    at: &Session,
    from: &OpenFile,
    to: &OpenFile,
    check: impl Fn() -> Result<()>,
) -> Result<u64> {
    let (size, mut done) = (at.wait(at.dfs.getattr(from.inode()))?.size, 0);
    while done < size {
        check()?;
        match at.wait(to.copy_from(from, (done, done, size - done), at.user.uid != 0))? {
            0 => break,
            bytes => done += bytes,
        }
    }
    Ok(done)
}

/// Gives a new inode the owner, the permissions and the extended attributes of `old`, as far as the caller may.
pub(super) fn inherit(new: &Remote, old: &Attr) -> Result<()> {
    let rights = Rights {
        mode: old.mode & 0o777,
        acl: acl_of(&new.other(old.inode, None))?,
    };
    copy_xattrs(new, old)?;
    let mode = match give(new, new.stat_of(old))?.gid == old.gid {
        true => set_rights(new, &rights)?,
        false => set_rights(new, &rights.regrouped())?,
    };
    let mode = (new.stat()?.mode != mode).then_some(mode);
    new.update(&Update {
        mode,
        ..Update::default()
    })
    .map(drop)
}

/// An overwrite retains even the attributes that the writer may not read or set, so only the master checks.
fn copy_xattrs(new: &Remote, old: &Attr) -> Result<()> {
    let at = &new.session;
    let names = match old.xattrs {
        0 => Vec::new(),
        _ => at.wait(at.dfs.listxattr(old.inode))?,
    };
    for name in names {
        if name == CAPABILITIES || AclKind::of(&name).is_some() {
            continue;
        }
        let copied = at.wait(async {
            match at.dfs.getxattr(old.inode, name.clone()).await {
                Err(Error::Refused(FsError::NoAttribute)) => Ok(()),
                value => {
                    at.dfs
                        .setxattr(new.inode, name, value?, XattrMode::Any, false)
                        .await
                }
            }
        });
        copied.or_else(|error| is_refusal(&error).then_some(()).ok_or(error))?;
    }
    Ok(())
}
