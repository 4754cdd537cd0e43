//! Decides whether a limited client may use an inode, and translates its root. With root squash, it may act
//! as any user except root.
//!
//! A request does not prove its user, so the master protects only root's inodes. Clients check the others.

use crate::leader::Leader;
use dfs_meta::{
    namespace::directory,
    quota::{account, query},
    tables::rows::InodeRow,
};
use dfs_proto::{
    attr::{AclKind, Attr, FileKind, SET_GROUP, SET_USER},
    error::FsError,
    id::{BlockId, InodeId},
    service::{Rights, User},
    view::Space,
};

/// Files of one block that are searched for one inside the subtree. The search blocks the applier.
const USERS_MAX: usize = 4096;

/// The rights of a client during one request.
#[derive(Clone, Copy)]
pub(super) struct Bounds<'a> {
    pub(super) leader: &'a Leader,
    pub(super) rights: Rights,
}

impl Bounds<'_> {
    /// The directory that the client knows as its root.
    pub(super) fn root(self) -> InodeId {
        self.rights.below.unwrap_or(InodeId::ROOT)
    }

    /// Translates an id of the client into that of the tables.
    pub(super) fn inward(self, inode: &mut InodeId) {
        if *inode == InodeId::ROOT {
            *inode = self.root();
        }
    }

    /// Translates an id of the tables into that of the client.
    pub(super) fn outward(self, inode: &mut InodeId) {
        if *inode == self.root() {
            *inode = InodeId::ROOT;
        }
    }

    /// Translates a quota's directory for the client. A quota above the subtree appears on its root.
    pub(super) fn outward_quota(self, directory: &mut InodeId) {
        match self.rights.below.is_none() || self.contains(*directory) {
            true => self.outward(directory),
            false => *directory = InodeId::ROOT,
        }
    }

    /// Loads an inode of the subtree. A foreign inode and a missing one are both `Stale`.
    pub(crate) fn row(self, inode: InodeId) -> Result<InodeRow, FsError> {
        let tables = self.leader.reader.view_tables();
        let row = directory::inode(&tables, inode)?;
        match self.rights.below {
            Some(mark) if !account::is_within(&tables, row.quota, mark)? => {
                Err(FsError::Stale(inode))
            }
            _ => Ok(row),
        }
    }

    /// Whether an inode exists inside the subtree.
    pub(crate) fn contains(self, inode: InodeId) -> bool {
        self.row(inode).is_ok()
    }

    /// Whether a file of the subtree references a block.
    pub(super) fn uses(self, block: BlockId) -> bool {
        let users = self.leader.reader.users(block, USERS_MAX);
        users.is_ok_and(|users| users.into_iter().any(|inode| self.contains(inode)))
    }

    /// Translates an inode of a request, and checks all rights for the intended use.
    pub(crate) fn admit(self, inode: &mut InodeId, need: Need) -> Result<(), FsError> {
        self.inward(inode);
        if need.modifies() {
            self.check_writable()?;
        }
        let row = self.row(*inode)?;
        match self.rights.squash {
            true => check(&row.attr(*inode), need),
            false => Ok(()),
        }
    }

    /// Rejects a read-only client.
    pub(super) fn check_writable(self) -> Result<(), FsError> {
        match self.rights.read_only {
            true => Err(FsError::ReadOnly("this identity may only read".to_owned())),
            false => Ok(()),
        }
    }

    /// Replaces the usage in `space` with that of the subtree, as seen from `inode`. Only the free
    /// space still depends on the rest of the file system.
    pub(super) fn own_space(self, inode: InodeId, space: &mut Space) {
        let Some(mark) = self.rights.below else {
            return;
        };
        let mut quotas = self.leader.reader.quotas_of(inode).unwrap_or_default();
        let own = quotas.iter().position(|(directory, _)| *directory == mark);
        quotas.truncate(own.map_or(0, |at| at + 1));
        let used = quotas.last().map(|(_, row)| row.counted);
        let used = used.unwrap_or_default();
        space.bytes_total = used.bytes.saturating_add(space.bytes_free);
        space.bytes_spare = space.bytes_free;
        space.inodes_used = used.inodes;
        *space = query::within(*space, &quotas);
        if let Some((directory, _)) = &mut space.quota {
            self.outward_quota(directory);
        }
    }

    /// Like [`Bounds::outward_error`], by value.
    pub(super) fn translated(self, mut error: FsError) -> FsError {
        self.outward_error(&mut error);
        error
    }

    /// Translates the directories that an error names.
    pub(super) fn outward_error(self, error: &mut FsError) {
        match error {
            FsError::Stale(inode) => self.outward(inode),
            FsError::QuotaOfBytes { directory, .. } | FsError::QuotaOfInodes { directory, .. } => {
                self.outward_quota(directory);
            }
            _ => {}
        }
    }
}

const READ: u16 = 0o4;
const WRITE: u16 = 0o2;
const EXECUTE: u16 = 0o1;
const STICKY: u16 = 0o1000;

/// The intended use of an inode.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Need {
    /// Read its attributes.
    Stat,
    /// Look up a name in it.
    Search,
    /// Read its data or entries.
    Read,
    /// Change its data, entries or user attributes.
    Write,
    /// Make a change that only its owner may make.
    Own,
}

impl Need {
    /// Whether the use changes the inode.
    pub(super) fn modifies(self) -> bool {
        matches!(self, Need::Write | Need::Own)
    }

    /// The need of a change to an extended attribute.
    pub(super) fn to_set(name: &[u8]) -> Need {
        match name.starts_with(b"user.") {
            true => Need::Write,
            false => Need::Own,
        }
    }

    /// The need of a read of an extended attribute.
    pub(super) fn to_get(name: &[u8]) -> Need {
        match AclKind::of(name).is_some() || name.starts_with(b"security.") {
            true => Need::Stat,
            false => Need::Read,
        }
    }
}

/// Checks that some user other than root may use an inode in this way.
pub(super) fn check(attr: &Attr, need: Need) -> Result<(), FsError> {
    let has = |bits| attr.rights_without_root() & bits == bits;
    let allowed = match (need, attr.kind == FileKind::Directory) {
        _ if attr.uid != 0 => true,
        (Need::Own, _) => return Err(FsError::NotPermitted),
        (Need::Stat, _) | (Need::Search, false) => true,
        (Need::Search, true) => has(EXECUTE),
        (Need::Read, true) => has(READ),
        // A mount must read a program to execute it.
        (Need::Read, false) => has(READ) || has(EXECUTE),
        (Need::Write, true) => has(WRITE | EXECUTE),
        // A writer receives the file's layout, and chooses whether the set-id bits survive.
        (Need::Write, false) => has(READ | WRITE) && attr.mode & (SET_USER | SET_GROUP) == 0,
    };
    let denied = || FsError::Denied("root owns it, and this identity squashes root".to_owned());
    allowed.then_some(()).ok_or_else(denied)
}

/// Checks the sticky bit for the removal of `entry` from `directory`.
pub(super) fn check_removal(directory: &Attr, entry: &Attr) -> Result<(), FsError> {
    match directory.mode & STICKY != 0 && directory.uid == 0 && entry.uid == 0 {
        true => Err(FsError::NotPermitted),
        false => Ok(()),
    }
}

/// Whether only root may set this extended attribute, on any file.
pub(super) fn is_privileged(name: &[u8]) -> bool {
    name.starts_with(b"trusted.") || name == b"security.capability"
}

/// Replaces root's user or group id.
pub(super) fn id(id: &mut u32) {
    if *id == 0 {
        *id = User::NOBODY;
    }
}

/// Clears set-group-id in the mode of a file that belongs to root's group.
pub(super) fn file_mode(mode: &mut u16, gid: u32) {
    if gid == 0 {
        *mode &= !SET_GROUP;
    }
}
