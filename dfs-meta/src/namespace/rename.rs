//! rename: atomically moves, replaces or exchanges directory entries (N4).

use super::link;
use crate::{
    blocks::extents,
    namespace::{directory, make},
    policy::inherit::inherit,
    quota::{
        account::{Growth, Shift},
        border, defaults,
    },
    tables::{
        ancestors::ancestors,
        rows::{DirentRow, InodeRow},
        txn::Txn,
        version::End,
    },
};
use dfs_proto::{
    attr::{Attr, FileKind},
    change::{Caller, Changed, Make, RenameMode},
    error::FsError,
    id::{InodeId, SessionId},
    name::Name,
    time::Timestamp,
};
use std::ops::ControlFlow;

/// A name in a directory.
#[derive(Clone, Copy, Debug)]
pub struct Place<'a> {
    /// The directory.
    pub parent: InodeId,
    /// The name.
    pub name: &'a Name,
}

/// A directory entry with its inode.
struct Found {
    dirent: DirentRow,
    row: InodeRow,
}

/// The source and destination directories. `to` is `None` if they are the same.
struct Parents {
    from: InodeRow,
    to: Option<InodeRow>,
}

impl Parents {
    fn to(&mut self) -> &mut InodeRow {
        self.to.as_mut().unwrap_or(&mut self.from)
    }

    /// Whether quota limits apply. A rename within one directory adds no usage, although it may
    /// move an uncounted entry into the counted part.
    fn growth(&self) -> Growth {
        match self.to {
            Some(_) => Growth::Limited,
            None => Growth::Counted,
        }
    }
}

/// Renames `from` to `to`.
pub fn rename(
    txn: &mut Txn<'_>,
    now: Timestamp,
    from: Place<'_>,
    to: Place<'_>,
    mode: RenameMode,
) -> Result<Changed, FsError> {
    let mut parents = Parents {
        from: directory::directory(txn, from.parent)?,
        to: match from.parent == to.parent {
            true => None,
            false => Some(directory::growing(txn, to.parent)?),
        },
    };
    let (dirent, row) = directory::named(txn, from.parent, from.name)?;
    let moved = Found { dirent, row };
    let target = match directory::entry(txn, to.parent, to.name)? {
        Some(_) => {
            let (dirent, row) = directory::named(txn, to.parent, to.name)?;
            Some(Found { dirent, row })
        }
        None => None,
    };
    match (mode, target) {
        (
            RenameMode::NoReplace
            | RenameMode::Whiteout {
                replaces: false, ..
            },
            Some(_),
        ) => Err(FsError::Exists),
        (RenameMode::Exchange, None) => Err(FsError::NotFound),
        // POSIX leaves both names in place if they link to the same inode.
        (_, Some(target)) if target.dirent.inode == moved.dirent.inode => {
            Ok(answer(from, to, &moved, &mut parents, None))
        }
        (RenameMode::Exchange, Some(target)) => {
            exchange(txn, now, from, to, parents, moved, target)
        }
        (
            RenameMode::Replace
            | RenameMode::NoReplace
            | RenameMode::Whiteout { .. }
            | RenameMode::Unnamed(_),
            target,
        ) => replace(txn, now, from, to, parents, moved, target),
    }
}

/// Creates the whiteout `inode` under the name that a rename has freed, and updates its reply.
pub fn white_out(
    txn: &mut Txn<'_>,
    now: Timestamp,
    (session, inode, caller): (SessionId, InodeId, Caller),
    from: Place<'_>,
    renamed: &mut Changed,
) -> Result<(), FsError> {
    // A rename onto another link of the same inode frees no name.
    if directory::entry(txn, from.parent, from.name)?.is_some() {
        return Ok(());
    }
    let request = make::Request {
        session,
        inode,
        parent: from.parent,
        what: &Make::CharDevice(0),
        mode: 0,
        caller,
        deferring: false,
    };
    if let Changed::Made { parent: after, .. } = make::make(txn, now, request, from.name)?
        && let Changed::Renamed {
            parent, new_parent, ..
        } = renamed
    {
        if new_parent.inode == after.inode {
            new_parent.clone_from(&after);
        }
        *parent = after;
    }
    Ok(())
}

fn answer(
    from: Place<'_>,
    to: Place<'_>,
    moved: &Found,
    parents: &mut Parents,
    other: Option<Attr>,
) -> Changed {
    Changed::Renamed {
        attr: moved.row.attr(moved.dirent.inode),
        parent: parents.from.attr(from.parent),
        new_parent: parents.to().attr(to.parent),
        other,
    }
}

fn replace(
    txn: &mut Txn<'_>,
    now: Timestamp,
    from: Place<'_>,
    to: Place<'_>,
    mut parents: Parents,
    mut moved: Found,
    target: Option<Found>,
) -> Result<Changed, FsError> {
    if let Some(target) = &target {
        may_replace(txn, &moved.row, target)?;
    }
    let is_directory = moved.row.is_directory();
    if is_directory && parents.to.is_some() {
        check_no_cycle(txn, moved.dirent.inode, to.parent)?;
        moved.row.parent = to.parent;
        // Replacing a directory leaves the new parent's link count unchanged.
        if target.is_none() {
            directory::link_one(parents.to())?;
        }
        parents.from.links = parents.from.links.saturating_sub(1);
    } else if is_directory && target.is_some() {
        parents.from.links = parents.from.links.saturating_sub(1);
    }
    let mut shift = Shift::default();
    let above = parents.to.as_ref().unwrap_or(&parents.from);
    follow(txn, &mut shift, &mut moved, from.parent, (to.parent, above))?;
    moved.row.touch(txn.moment(now));
    let Found { dirent, .. } = moved;
    directory::remove(
        txn,
        from.parent,
        &mut parents.from,
        from.name,
        dirent.cookie,
        &End::Renamed,
    );
    let mut other = None;
    match target {
        Some(target) => {
            let cookie = target.dirent.cookie;
            let since = txn.since::<DirentRow>((to.parent, to.name))?;
            directory::repoint(
                txn,
                to.parent,
                to.name,
                cookie,
                dirent.inode,
                moved.row.kind,
                &End::Replaced,
            );
            let gone = target.dirent.inode;
            let attr = other.insert(match target.row.is_directory() {
                true => link::drop_directory(txn, now, gone, target.row)?,
                false => link::drop_link(txn, now, gone, target.row)?,
            });
            txn.note_end(attr, (to.parent, since), &End::Renamed)?;
        }
        None => {
            let kind = moved.row.kind;
            directory::add(txn, to.parent, parents.to(), to.name, dirent.inode, kind)?;
        }
    }
    put(txn, now, from, to, &mut parents, &moved);
    // Check the quota last, after the replaced inode's usage is released.
    shift.book(txn, parents.growth())?;
    Ok(answer(from, to, &moved, &mut parents, other))
}

fn exchange(
    txn: &mut Txn<'_>,
    now: Timestamp,
    from: Place<'_>,
    to: Place<'_>,
    mut parents: Parents,
    mut moved: Found,
    mut other: Found,
) -> Result<Changed, FsError> {
    if parents.to.is_some() {
        for (found, place) in [(&mut moved, to.parent), (&mut other, from.parent)] {
            if found.row.is_directory() {
                check_no_cycle(txn, found.dirent.inode, place)?;
                found.row.parent = place;
            }
        }
        match (moved.row.is_directory(), other.row.is_directory()) {
            (true, false) => {
                directory::link_one(parents.to())?;
                parents.from.links = parents.from.links.saturating_sub(1);
            }
            (false, true) => {
                directory::link_one(&mut parents.from)?;
                parents.to().links = parents.to().links.saturating_sub(1);
            }
            (true, true) | (false, false) => {}
        }
    }
    let mut shift = Shift::default();
    let (here, there) = (&parents.from, parents.to.as_ref().unwrap_or(&parents.from));
    follow(txn, &mut shift, &mut moved, from.parent, (to.parent, there))?;
    follow(txn, &mut shift, &mut other, to.parent, (from.parent, here))?;
    shift.book(txn, parents.growth())?;
    moved.row.touch(txn.moment(now));
    other.row.touch(txn.moment(now));
    let (a, b) = (moved.dirent, other.dirent);
    directory::repoint(
        txn,
        to.parent,
        to.name,
        b.cookie,
        a.inode,
        moved.row.kind,
        &End::Renamed,
    );
    directory::repoint(
        txn,
        from.parent,
        from.name,
        a.cookie,
        b.inode,
        other.row.kind,
        &End::Renamed,
    );
    txn.put(b.inode, &other.row);
    put(txn, now, from, to, &mut parents, &moved);
    let attr = other.row.attr(b.inode);
    Ok(answer(from, to, &moved, &mut parents, Some(attr)))
}

/// Gives a moved entry the quota and policy of directory `to`. This also applies within one
/// directory, where the entry may move behind the propagation cursor.
fn follow(
    txn: &mut Txn<'_>,
    shift: &mut Shift,
    moved: &mut Found,
    from: InodeId,
    (to, above): (InodeId, &InodeRow),
) -> Result<(), FsError> {
    let (inode, row) = (moved.dirent.inode, &mut moved.row);
    border::moved(txn, shift, (inode, row), from, (to, above.quota))?;
    defaults::follow(txn, shift, (inode, row))?;
    Ok(inherit(txn, shift, (inode, row), above)?)
}

fn put(
    txn: &mut Txn<'_>,
    now: Timestamp,
    from: Place<'_>,
    to: Place<'_>,
    parents: &mut Parents,
    moved: &Found,
) {
    txn.put(moved.dirent.inode, &moved.row);
    parents.from.modify(txn.moment(now));
    txn.put(from.parent, &parents.from);
    if let Some(row) = &mut parents.to {
        row.modify(txn.moment(now));
        txn.put(to.parent, row);
    }
}

/// Checks that `moved` may replace `target`.
fn may_replace(txn: &Txn<'_>, moved: &InodeRow, target: &Found) -> Result<(), FsError> {
    let Found {
        dirent,
        row: target,
    } = target;
    match (moved.is_directory(), target.is_directory()) {
        (true, false) => return Err(FsError::NotDirectory),
        (false, true) => return Err(FsError::IsDirectory),
        (true, true) => {
            return match directory::has_entries(txn, dirent.inode, target)? {
                true => Err(FsError::NotEmpty),
                false => Ok(()),
            };
        }
        (false, false) => {}
    }
    // The target's bytes may be synced, so their replacement must be synced first (D3).
    let both_files = (moved.kind, target.kind) == (FileKind::File, FileKind::File);
    if both_files && target.stored > 0 {
        let waiting = extents::unsynced(txn, &moved.unsynced)?;
        if !waiting.is_empty() {
            return Err(FsError::SyncFirst(waiting));
        }
    }
    Ok(())
}

/// Rejects moving directory `inode` into itself or one of its descendants.
fn check_no_cycle(txn: &Txn<'_>, inode: InodeId, place: InodeId) -> Result<(), FsError> {
    let met = ancestors(txn, place, |at| match at == inode {
        true => Ok(ControlFlow::Break(())),
        false => Ok(ControlFlow::Continue(())),
    });
    match met? {
        Some(()) => Err(FsError::Invalid(
            "a directory cannot be moved into itself".to_owned(),
        )),
        None => Ok(()),
    }
}
