//! Root squash: the permissions of a client that may act as any user except root. Pure.
//!
//! A request does not prove its user, so the master protects only root's inodes. Clients check the others.

use dfs_proto::{
    attr::{AclKind, Attr, FileKind, SET_GROUP, SET_USER},
    error::FsError,
    service::User,
};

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
