//! Predicts the master's reply to a change from the current attributes. Pure.
//!
//! Each function mirrors one in the master's `namespace` or `blocks`. It returns `None` if the master
//! would refuse the change, or would need more than these attributes.

use dfs_proto::{
    attr::{Acls, Attr, FileKind, LINKS_MAX, SetAttr, inherited, without_privileges},
    change::{Caller, Changed, Make},
    id::InodeId,
    name::TARGET_BYTES_MAX,
    time::Timestamp,
};

const PERMISSIONS: u16 = 0o0777;

fn touch(attr: &mut Attr, time: Timestamp) {
    attr.ctime = attr.ctime.changed(time, time);
}

fn modify(attr: &mut Attr, time: Timestamp) {
    touch(attr, time);
    attr.mtime = attr.ctime;
    attr.data_version += 1;
}

fn add_link(attr: &mut Attr) -> Option<()> {
    (1..LINKS_MAX)
        .contains(&attr.links)
        .then(|| attr.links += 1)
}

fn add_entry(directory: &mut Attr) -> Option<()> {
    (directory.kind == FileKind::Directory && directory.links > 0).then(|| directory.size += 1)
}

/// Creates an open file, a directory or a symbolic link under a free name.
pub(crate) fn make(
    mut parent: Attr,
    inode: InodeId,
    (what, mode, caller): (&Make, u16, Caller),
    time: Timestamp,
) -> Option<Changed> {
    let (kind, size) = match what {
        _ if parent.acls.default => return None,
        Make::File { open: true } => (FileKind::File, 0),
        Make::Directory => {
            add_link(&mut parent)?;
            (FileKind::Directory, 0)
        }
        Make::Symlink(target)
            if (1..=TARGET_BYTES_MAX).contains(&target.len()) && !target.contains(&0) =>
        {
            (FileKind::Symlink, target.len() as u64)
        }
        _ => return None,
    };
    let wanted = (mode & !(caller.umask & PERMISSIONS), caller.gid);
    let (mode, gid) = inherited(kind, wanted, (parent.mode, parent.gid));
    add_entry(&mut parent)?;
    modify(&mut parent, time);
    let attr = Attr {
        inode,
        kind,
        mode,
        uid: caller.uid,
        gid,
        links: 1 + u32::from(kind == FileKind::Directory),
        size,
        stored: size,
        rdev: 0,
        atime: time,
        mtime: time,
        ctime: time,
        btime: time,
        xattrs: 0,
        acls: Acls::default(),
        data_version: 0,
        truncations: 0,
        policy: parent.policy,
    };
    Some(Changed::Made { attr, parent })
}

/// Links an inode under a free name.
pub(super) fn link(mut attr: Attr, mut parent: Attr, time: Timestamp) -> Option<Changed> {
    if attr.kind == FileKind::Directory || attr.policy != parent.policy {
        return None;
    }
    add_link(&mut attr)?;
    add_entry(&mut parent)?;
    touch(&mut attr, time);
    modify(&mut parent, time);
    Some(Changed::Made { attr, parent })
}

/// Removes the name of `attr` by rmdir, or else by unlink.
pub(super) fn remove(
    mut attr: Attr,
    mut parent: Attr,
    is_rmdir: bool,
    time: Timestamp,
) -> Option<Changed> {
    match (attr.kind == FileKind::Directory, is_rmdir) {
        (false, false) => attr.links = attr.links.checked_sub(1)?,
        (true, true) if attr.size == 0 => {
            attr.links = 0;
            parent.links = parent.links.checked_sub(1)?;
        }
        _ => return None,
    }
    parent.size = parent.size.checked_sub(1)?;
    touch(&mut attr, time);
    modify(&mut parent, time);
    Some(Changed::Removed { attr, parent })
}

/// Moves `attr` from `parent` to `new_parent`, where it replaces `other`. A directory must stay in
/// its parent, because only the master can rule out a cycle.
pub(super) fn rename(
    (mut attr, mut parent): (Attr, Attr),
    (mut other, mut new_parent): (Option<Attr>, Attr),
    time: Timestamp,
) -> Option<Changed> {
    let (stays, is_directory) = (
        parent.inode == new_parent.inode,
        attr.kind == FileKind::Directory,
    );
    if attr.policy != new_parent.policy || is_directory && !stays {
        return None;
    }
    match &mut other {
        None => add_entry(&mut new_parent)?,
        Some(other)
            if is_directory || other.kind == FileKind::Directory || other.inode == attr.inode =>
        {
            return None;
        }
        Some(other) => {
            other.links = other.links.checked_sub(1)?;
            touch(other, time);
        }
    }
    touch(&mut attr, time);
    modify(&mut new_parent, time);
    if stays {
        new_parent.size = new_parent.size.checked_sub(1)?;
        parent.clone_from(&new_parent);
    } else {
        parent.size = parent.size.checked_sub(1)?;
        modify(&mut parent, time);
    }
    Some(Changed::Renamed {
        attr,
        parent,
        new_parent,
        other,
    })
}

/// Sets attributes other than the size. Extended attributes could change along with them.
pub(super) fn setattr(mut attr: Attr, set: &SetAttr, time: Timestamp) -> Option<Changed> {
    if set.size.is_some() || attr.xattrs > 0 {
        return None;
    }
    touch(&mut attr, time);
    set.apply(&mut attr);
    Some(Changed::Attr(attr))
}

/// Commits bytes that end at offset `end` to a file that is inline or empty.
pub(super) fn commit(mut attr: Attr, end: u64, kill_privileges: bool, mtime: Timestamp) -> Attr {
    if kill_privileges {
        attr.mode = without_privileges(attr.mode);
    }
    attr.size = attr.size.max(end);
    attr.stored = attr.stored.max(end);
    modify(&mut attr, mtime);
    attr
}
