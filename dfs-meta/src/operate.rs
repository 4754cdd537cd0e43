//! Dispatches each client change to the function that applies it.

pub mod batch;
pub mod lapse;
pub mod redo;

use crate::{
    blocks::{commit, range, seal, truncate},
    command::Grant,
    locks,
    namespace::{acl, link, lookup, make, open, outbox, rename, session, setattr, xattr},
    policy::blocks::want,
    quota::account::Growth,
    snapshots::trash,
    tables::{
        rows::InodeRow,
        txn::{Rows, Txn},
    },
    volumes::fence,
};
use dfs_proto::{
    attr::{AclKind, FileKind},
    change::{Change, Changed, RenameMode},
    error::FsError,
    id::{InodeId, SessionId},
    session::{LockOwner, acquire::Intent},
    time::Timestamp,
};

/// Applies a session's change. On an error the caller must discard the transaction.
pub fn operate(
    txn: &mut Txn<'_>,
    now: Timestamp,
    session: SessionId,
    change: &Change,
    grant: &Grant,
) -> Result<Changed, FsError> {
    fence::admit(txn, session, change)?;
    match change {
        Change::Make { .. }
        | Change::MakeUnnamed { .. }
        | Change::Link { .. }
        | Change::LinkUnnamed { .. }
        | Change::Unlink { .. }
        | Change::Rmdir { .. }
        | Change::Remove { .. } => names(txn, now, session, change, grant),
        Change::Rename { .. } => rename(txn, now, session, change, grant),
        Change::OpenNamed { .. } => Err(no_grant("inode")),
        Change::SetAttr { inode, set } => {
            setattr::setattr(txn, now, *inode, set).map(Changed::Attr)
        }
        Change::SetXattr {
            inode,
            name,
            value,
            mode,
            kill_set_group,
        } => xattr::charged(txn, *inode, |txn| match AclKind::of(name) {
            Some(kind) => acl::set(txn, now, *inode, kind, value, *kill_set_group),
            None => xattr::set(txn, now, *inode, name, value, *mode),
        })
        .map(Changed::Attr),
        Change::RemoveXattr { inode, name } => remove_xattr(txn, now, *inode, name),
        Change::Open {
            inode,
            truncate,
            kill_privileges,
        } => {
            open::open(txn, now, session, *inode, *truncate, *kill_privileges).map(Changed::Opened)
        }
        Change::Close { inodes } => open::close(txn, now, session, inodes).map(|()| Changed::Done),
        Change::Allocate { inode, .. } => place(txn, session, *inode, grant),
        Change::Commit { files, synced, .. } => {
            commit::commit(txn, now, session, files, synced, growth(grant)).map(Changed::Committed)
        }
        Change::Seal { block, length } => {
            seal::by_writer(txn, now, session, *block, *length).map(|()| Changed::Done)
        }
        Change::LeaseIds => lease_ids(txn, session, grant),
        Change::Sync | Change::ResetPart { until: Some(_), .. } => Ok(Changed::Done),
        Change::Outbox(change) => lapse::report(txn, now, session, *change),
        Change::Redo(step) => redo::apply(txn, now, session, step),
        Change::Reset { .. } | Change::ResetPart { until: None, .. } => {
            session::reset(txn, now, session).map(|()| Changed::Done)
        }
        Change::EndSession => session::end(txn, now, session).map(|()| Changed::Done),
        Change::Fallocate { .. } | Change::CloneRange { .. } => ranges(txn, now, session, change),
        Change::Lock { .. } | Change::Unlock { .. } | Change::Locks { .. } => {
            locks(txn, session, change)
        }
        Change::Access { accesses } => setattr::access(txn, now, accesses).map(|()| Changed::Done),
    }
}

/// Applies one step of a change that is too large for a command (N14). Returns `false` once
/// [`operate`] can apply the rest.
pub fn operate_in_part(
    txn: &mut Txn<'_>,
    now: Timestamp,
    session: SessionId,
    change: &Change,
    grant: &Grant,
) -> Result<bool, FsError> {
    match change {
        Change::SetAttr { inode, set } => set.size.map_or(Ok(false), |size| {
            fence::admit(txn, session, change)?;
            truncate::approach(txn, now, *inode, size, set.kill_privileges)
        }),
        Change::Commit { files, synced, .. } => {
            fence::admit(txn, session, change)?;
            commit::approach(txn, now, session, files, synced, growth(grant))
        }
        Change::Close { inodes } => locks::release_step(txn, session, inodes),
        Change::Reset { locks } => session::restore_locks(txn, session, (InodeId(0), None), locks),
        Change::ResetPart { from, until, locks } => {
            session::restore_locks(txn, session, (*from, *until), locks)
        }
        _ => Ok(false),
    }
}

/// Applies namespace changes.
fn names(
    txn: &mut Txn<'_>,
    now: Timestamp,
    session: SessionId,
    change: &Change,
    grant: &Grant,
) -> Result<Changed, FsError> {
    match change {
        Change::Make {
            parent,
            name,
            what,
            mode,
            caller,
        } => {
            if let Grant::Following { after, .. } = grant
                && outbox::delivered(txn, session)? < *after
            {
                let why = "the deferred changes before this one are missing";
                return Err(FsError::Invalid(why.to_owned()));
            }
            let request = make::Request {
                session,
                inode: granted_inode(grant)?,
                parent: *parent,
                what,
                mode: *mode,
                caller: *caller,
                deferring: matches!(
                    grant,
                    Grant::Deferring(_)
                        | Grant::Following {
                            deferring: true,
                            ..
                        }
                ),
            };
            make::make(txn, now, request, name)
        }
        Change::MakeUnnamed {
            parent,
            mode,
            caller,
        } => {
            let ids = (session, granted_inode(grant)?, *parent);
            make::unnamed(txn, now, ids, *mode, *caller).map(Changed::Attr)
        }
        Change::LinkUnnamed {
            inode,
            parent,
            name,
        } => link::link(txn, now, *inode, (*parent, name), true),
        Change::Link {
            inode,
            parent,
            name,
        } => link::link(txn, now, *inode, (*parent, name), false),
        Change::Unlink { parent, name } => link::unlink(txn, now, *parent, name),
        Change::Rmdir { parent, name } => link::rmdir(txn, now, *parent, name, None),
        Change::Remove {
            parent,
            name,
            is_directory,
            remover,
        } => {
            trash::before_removal(txn, now, (*parent, name), remover)?;
            match is_directory {
                true => link::rmdir(txn, now, *parent, name, Some(remover)),
                false => link::unlink_by(txn, now, *parent, name, Some(remover)),
            }
        }
        _ => unreachable!("the caller sends only changes of names"),
    }
}

fn rename(
    txn: &mut Txn<'_>,
    now: Timestamp,
    session: SessionId,
    change: &Change,
    grant: &Grant,
) -> Result<Changed, FsError> {
    let Change::Rename {
        parent,
        name,
        new_parent,
        new_name,
        mode,
    } = change
    else {
        unreachable!("the caller sends only renames");
    };
    let from = rename::Place {
        parent: *parent,
        name,
    };
    let to = rename::Place {
        parent: *new_parent,
        name: new_name,
    };
    if let Some(inode) = change.renames_unnamed() {
        link::link(txn, now, inode, (*parent, name), true)?;
    }
    trash::before_rename(txn, now, session, (*parent, name), (*new_parent, new_name))?;
    let mut renamed = rename::rename(txn, now, from, to, *mode)?;
    if let RenameMode::Whiteout { caller, .. } = *mode {
        let whiteout = (session, granted_inode(grant)?, caller);
        rename::white_out(txn, now, whiteout, from, &mut renamed)?;
    }
    if let (Grant::Open(file), Changed::Renamed { attr, .. }) = (grant, &renamed)
        && (attr.inode, attr.kind) == (*file, FileKind::File)
    {
        open::hold_all(txn, session, Intent::Read, &[*file])?;
    }
    Ok(renamed)
}

/// Applies range changes that move no data.
fn ranges(
    txn: &mut Txn<'_>,
    now: Timestamp,
    session: SessionId,
    change: &Change,
) -> Result<Changed, FsError> {
    match change {
        Change::Fallocate {
            inode,
            range,
            mode,
            kill_privileges,
        } => range::fallocate(txn, now, *inode, *range, *mode, *kill_privileges)
            .map(|(attr, until)| Changed::Ranged { attr, until }),
        Change::CloneRange {
            source,
            from,
            inode,
            at,
            len,
            kill_privileges,
        } => {
            let request = range::CloneRequest {
                source: *source,
                from: *from,
                inode: *inode,
                at: *at,
                len: *len,
                kill_privileges: *kill_privileges,
            };
            range::clone(txn, now, session, request)
        }
        _ => unreachable!("the caller sends only changes of ranges"),
    }
}

/// Applies lock changes.
fn locks(txn: &mut Txn<'_>, session: SessionId, change: &Change) -> Result<Changed, FsError> {
    match change {
        Change::Lock { inode, wish, known } => {
            locks::lock(txn, session, *inode, wish)?;
            let attr = lookup::getattr(txn, *inode)?;
            match *known == Some(attr.data_version) {
                true => Ok(Changed::Attr(attr)),
                false => lookup::view(txn, *inode).map(Changed::Opened),
            }
        }
        Change::Unlock {
            inode,
            owner,
            range,
        } => {
            let owner = LockOwner {
                session,
                number: *owner,
            };
            locks::unlock(txn, *inode, owner, *range).map(|()| Changed::Done)
        }
        // The client sent these before it learned of their loss.
        Change::Locks { inode, .. } if outbox::has_lost_locks(txn, session, *inode)? => {
            Ok(Changed::Done)
        }
        Change::Locks { inode, held } => {
            locks::replace(txn, session, *inode, held).map(|()| Changed::Done)
        }
        _ => unreachable!("the caller sends only changes of locks"),
    }
}

fn lease_ids(txn: &mut Txn<'_>, session: SessionId, grant: &Grant) -> Result<Changed, FsError> {
    let Grant::Ids(ids) = grant else {
        return Err(no_grant("ids"));
    };
    session::replace_ids(txn, session, Some(ids.clone()))?;
    outbox::edit(txn, session, |row| outbox::lease_ids(row, ids.clone()))?;
    Ok(Changed::Ids(ids.clone()))
}

fn granted_inode(grant: &Grant) -> Result<InodeId, FsError> {
    match grant {
        Grant::Inode(inode) | Grant::Deferring(inode) | Grant::Following { inode, .. } => {
            Ok(*inode)
        }
        _ => Err(no_grant("inode")),
    }
}

fn no_grant(what: &str) -> FsError {
    FsError::Invalid(format!("the leader granted no {what}"))
}

fn remove_xattr(
    txn: &mut Txn<'_>,
    now: Timestamp,
    inode: InodeId,
    name: &[u8],
) -> Result<Changed, FsError> {
    xattr::charged(txn, inode, |txn| match AclKind::of(name) {
        Some(kind) => acl::remove(txn, now, inode, kind),
        None => xattr::remove(txn, now, inode, name),
    })
    .map(Changed::Attr)
}

/// Whether quota limits apply to a commit.
fn growth(grant: &Grant) -> Growth {
    match grant {
        Grant::Refill => Growth::Counted,
        _ => Growth::Limited,
    }
}

fn place(
    txn: &mut Txn<'_>,
    session: SessionId,
    inode: InodeId,
    grant: &Grant,
) -> Result<Changed, FsError> {
    let Grant::Block {
        block,
        replicas,
        copies,
        wants,
    } = grant
    else {
        return Err(no_grant("block"));
    };
    let place = seal::allocate(txn, session, *block, replicas, *wants)?;
    // The file's policy may have changed since the grant. A deleted file gets no more bytes.
    if let Some(row) = txn.row::<InodeRow>(inode)? {
        want(txn, *block, row.policy)?;
    }
    let copies = *copies;
    Ok(Changed::Placed { place, copies })
}
