//! Creates inodes: create, mkdir, mknod, symlink and O_TMPFILE.

use crate::{
    blocks::{inline, space},
    namespace::{acl, directory, open, xattr},
    quota::{self, account::Growth},
    tables::{
        rows::{InodeRow, OpenRow},
        txn::{Rows, Txn},
    },
};
use dfs_proto::{
    attr::{Attr, FileKind, inherited},
    change::{Caller, Changed, Make},
    error::FsError,
    id::{InodeId, SessionId},
    name::{Name, TARGET_BYTES_MAX},
    time::Timestamp,
};

/// A request to create an inode.
#[derive(Clone, Copy, Debug)]
pub struct Request<'a> {
    /// The requesting session.
    pub session: SessionId,
    /// The id for the new inode.
    pub inode: InodeId,
    /// The parent directory.
    pub parent: InodeId,
    /// The kind of inode.
    pub what: &'a Make,
    /// The permission bits before the umask or default ACL applies.
    pub mode: u16,
    /// The calling user.
    pub caller: Caller,
    /// Whether the session holds the inode open in order to defer changes of it.
    pub deferring: bool,
}

/// Creates an inode under `name`.
pub fn make(
    txn: &mut Txn<'_>,
    now: Timestamp,
    request: Request<'_>,
    name: &Name,
) -> Result<Changed, FsError> {
    let Request { parent, inode, .. } = request;
    let mut above = directory::growing(txn, parent)?;
    if directory::entry(txn, parent, name)?.is_some() {
        return Err(FsError::Exists);
    }
    let is_directory = *request.what == Make::Directory;
    if is_directory {
        directory::link_one(&mut above)?;
    }
    let attr = insert(txn, now, request, &above, 1 + u32::from(is_directory))?;
    directory::add(txn, parent, &mut above, name, inode, attr.kind)?;
    above.modify(txn.moment(now));
    txn.put(parent, &above);
    Ok(Changed::Made {
        attr,
        parent: above.attr(parent),
    })
}

/// Creates an open file without a name. The directory `parent` does not change.
pub fn unnamed(
    txn: &mut Txn<'_>,
    now: Timestamp,
    (session, inode, parent): (SessionId, InodeId, InodeId),
    mode: u16,
    caller: Caller,
) -> Result<Attr, FsError> {
    let above = directory::growing(txn, parent)?;
    let request = Request {
        session,
        inode,
        parent,
        what: &Make::File { open: true },
        mode,
        caller,
        deferring: false,
    };
    insert(txn, now, request, &above, 0)
}

/// Stores and counts a new inode that inherits from the directory `above`.
fn insert(
    txn: &mut Txn<'_>,
    now: Timestamp,
    request: Request<'_>,
    above: &InodeRow,
    links: u32,
) -> Result<Attr, FsError> {
    let Request { parent, inode, .. } = request;
    if txn.has::<InodeRow>(inode)? {
        return Err(FsError::Invalid(format!(
            "inode {inode} is already allocated"
        )));
    }
    let (kind, rdev) = kind_of(request.what);
    let Caller { uid, gid, .. } = request.caller;
    let (mode, gid) = inherited(kind, (request.mode, gid), (above.mode, above.gid));
    let mut row = InodeRow::new(kind, mode, (uid, gid), now);
    acl::inherit(txn, (parent, above), inode, &mut row, request.caller)?;
    row.rdev = rdev;
    row.quota = above.quota;
    row.policy = above.policy;
    row.exclusion = above.exclusion.passed_on();
    row.links = links;
    if kind == FileKind::Directory {
        row.parent = parent;
    }
    if let Make::Symlink(target) = request.what {
        let len = target.len();
        if len == 0 || target.contains(&0) {
            return Err(FsError::Invalid(
                "the link target is empty or contains NUL".to_owned(),
            ));
        }
        if len > TARGET_BYTES_MAX {
            let most = u32::try_from(TARGET_BYTES_MAX).expect("4095");
            return Err(FsError::TooLong(most));
        }
        inline::set(txn, inode, &mut row, target.clone());
        row.size = row.stored;
    }
    if request.deferring {
        let open = OpenRow {
            deferring: true,
            ..OpenRow::default()
        };
        txn.put((request.session, inode), &open);
        row.opens = 1;
    } else if let Make::File { open: true } = request.what {
        open::hold(txn, request.session, inode, &mut row)?;
    }
    // A deferred change was acknowledged before the quota was set.
    let growth = if request.deferring {
        Growth::Counted
    } else {
        Growth::Limited
    };
    quota::made(txn, row.quota, row.stored, growth)?;
    xattr::charge_new(txn, inode, &row, growth)?;
    quota::defaults::follow_now(txn, inode, &mut row)?;
    txn.insert(inode, &row);
    space::count(txn, |totals| {
        totals.inodes += 1;
        totals.stored += row.stored;
    })?;
    Ok(row.attr(inode))
}

fn kind_of(what: &Make) -> (FileKind, u32) {
    match what {
        Make::File { .. } => (FileKind::File, 0),
        Make::Directory => (FileKind::Directory, 0),
        Make::Symlink(_) => (FileKind::Symlink, 0),
        Make::Fifo => (FileKind::Fifo, 0),
        Make::Socket => (FileKind::Socket, 0),
        Make::CharDevice(rdev) => (FileKind::CharDevice, *rdev),
        Make::BlockDevice(rdev) => (FileKind::BlockDevice, *rdev),
    }
}
