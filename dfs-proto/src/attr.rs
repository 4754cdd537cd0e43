//! Inode attributes as stat(2) reports them, and the request that changes them.

use crate::{block::Copies, id::InodeId, time::Timestamp};
use serde::{Deserialize, Serialize};

/// The maximum file size in bytes: the largest signed 64-bit offset.
pub const FILE_BYTES_MAX: u64 = i64::MAX as u64;

/// The maximum link count of an inode.
pub const LINKS_MAX: u32 = 1_000_000;

/// Set-user-id, set-group-id and sticky bits and the nine permission bits of a mode.
pub const MODE_MASK: u16 = 0o7777;

/// The set-user-id bit of a mode.
pub const SET_USER: u16 = 0o4000;
/// The set-group-id bit of a mode.
pub const SET_GROUP: u16 = 0o2000;
/// The bit of a mode that lets the group execute.
pub const GROUP_EXECUTES: u16 = 0o0010;

/// The mode after a change of data or owner: without set-user-id, and without set-group-id if the
/// group may execute.
pub fn without_privileges(mode: u16) -> u16 {
    match mode & GROUP_EXECUTES {
        0 => mode & !SET_USER,
        _ => mode & !(SET_USER | SET_GROUP),
    }
}

/// The type of an inode.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub enum FileKind {
    /// A regular file.
    File,
    /// A directory.
    Directory,
    /// A symbolic link.
    Symlink,
    /// A named pipe.
    Fifo,
    /// A Unix-domain socket.
    Socket,
    /// A character device, identified by `rdev`.
    CharDevice,
    /// A block device, identified by `rdev`.
    BlockDevice,
}

/// The attributes of an inode.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Attr {
    /// The inode.
    pub inode: InodeId,
    /// The file type.
    pub kind: FileKind,
    /// Permission bits, within [`MODE_MASK`].
    pub mode: u16,
    /// Owner.
    pub uid: u32,
    /// Group.
    pub gid: u32,
    /// The link count; a directory also counts itself and its subdirectories.
    pub links: u32,
    /// The length in bytes of a file or symlink target, or the number of entries of a directory.
    pub size: u64,
    /// Bytes stored per copy, excluding holes.
    pub stored: u64,
    /// Device number of a device node, else 0.
    pub rdev: u32,
    /// Last access, with relatime semantics: see [`crate::change::Access`].
    pub atime: Timestamp,
    /// Last change of the content.
    pub mtime: Timestamp,
    /// Last change of content or attributes.
    pub ctime: Timestamp,
    /// Creation time.
    pub btime: Timestamp,
    /// The number of extended attributes. The kernel requests some before a file's first write and
    /// for each line of `ls -l`. A count of zero saves those calls to the master.
    pub xattrs: u32,
    /// The access-control lists among the extended attributes.
    pub acls: Acls,
    /// Counts every change of content, size included: equal versions mean equal bytes.
    pub data_version: u64,
    /// The number of truncations. A commit based on an older count is clipped to the current size
    /// (D7).
    pub truncations: u32,
    /// The replication policy; `None` is the cluster's default. A change does not invalidate cached
    /// attributes: bytes written under the old policy are brought to the new copy count later.
    pub policy: Option<Copies>,
}

impl Attr {
    /// The permissions (`rwx`, three bits) that some user outside root and its group can have.
    pub fn rights_without_root(&self) -> u16 {
        match (self.uid, self.gid != 0 || self.acls.access) {
            (0, false) => self.mode & 0o7,
            (0, true) => (self.mode >> 3 | self.mode) & 0o7,
            // The owner can change the mode.
            _ => 0o7,
        }
    }
}

/// The longest access-control list, in bytes: the kernel reads one into a page. 511 entries fit.
pub const ACL_BYTES_MAX: u32 = 4096;

/// The type of a POSIX access-control list. A list is sent as the extended attribute that the
/// kernel uses for it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum AclKind {
    /// The inode's permissions beyond its mode bits.
    Access,
    /// The list that new entries of a directory inherit.
    Default,
}

impl AclKind {
    /// Returns the list type that an extended attribute name denotes, if any.
    pub fn of(name: &[u8]) -> Option<AclKind> {
        let kinds = [AclKind::Access, AclKind::Default];
        kinds.into_iter().find(|kind| kind.name() == name)
    }

    /// The name of the extended attribute.
    pub fn name(self) -> &'static [u8] {
        match self {
            AclKind::Access => b"system.posix_acl_access",
            AclKind::Default => b"system.posix_acl_default",
        }
    }
}

/// The access-control lists that an inode has.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Acls {
    /// The inode has an access list. A list equivalent to the mode is never stored.
    pub access: bool,
    /// The inode has a default list; directories only.
    pub default: bool,
}

impl Acls {
    /// Whether the list of this kind exists.
    pub fn has(self, kind: AclKind) -> bool {
        match kind {
            AclKind::Access => self.access,
            AclKind::Default => self.default,
        }
    }

    /// Marks the list of this kind as present or absent.
    pub fn set(&mut self, kind: AclKind, there: bool) {
        match kind {
            AclKind::Access => self.access = there,
            AclKind::Default => self.default = there,
        }
    }

    /// Returns the number of lists.
    pub fn count(self) -> u32 {
        u32::from(self.access) + u32::from(self.default)
    }
}

/// A time to be set.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum SetTime {
    /// The master's clock when the change is accepted.
    Now,
    /// An explicit time.
    At(Timestamp),
}

/// The attributes to set; `None` leaves one unchanged.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct SetAttr {
    /// Permission bits.
    pub mode: Option<u16>,
    /// Owner.
    pub uid: Option<u32>,
    /// Group.
    pub gid: Option<u32>,
    /// Truncate or extend with zeros to this many bytes.
    pub size: Option<u64>,
    /// Access time.
    pub atime: Option<SetTime>,
    /// Modification time.
    pub mtime: Option<SetTime>,
    /// Clear set-user-id, clear set-group-id if the group may execute, and drop
    /// `security.capability`. Under HANDLE_KILLPRIV_V2 the kernel leaves these bits to the file
    /// system.
    pub kill_privileges: bool,
}

impl SetAttr {
    /// Whether the request clears the set-id bits. chown(2) does that for every caller. On a directory
    /// they mean something else.
    pub fn kills_privileges(&self, kind: FileKind) -> bool {
        kind != FileKind::Directory && (self.kill_privileges || self.uid.or(self.gid).is_some())
    }

    /// Sets the owner, the mode and the times. The caller has advanced the change time, and applies the size.
    pub fn apply(&self, attr: &mut Attr) {
        if self.kills_privileges(attr.kind) {
            attr.mode = without_privileges(attr.mode);
        }
        attr.uid = self.uid.unwrap_or(attr.uid);
        attr.gid = self.gid.unwrap_or(attr.gid);
        attr.mode = self.mode.map_or(attr.mode, |mode| mode & MODE_MASK);
        let moment = |time: SetTime| match time {
            SetTime::Now => attr.ctime,
            SetTime::At(moment) => moment,
        };
        attr.atime = self.atime.map_or(attr.atime, moment);
        attr.mtime = self.mtime.map_or(attr.mtime, moment);
    }
}

/// The mode and the group of a new inode, given the wanted ones and its directory's.
///
/// A set-group-id directory passes on its group, and that bit to subdirectories. A symbolic link gets all
/// permissions, which are never checked.
pub fn inherited(
    kind: FileKind,
    (mode, gid): (u16, u32),
    (above, above_gid): (u16, u32),
) -> (u16, u32) {
    let mode = match kind {
        FileKind::Symlink => 0o777,
        FileKind::Directory => (mode & MODE_MASK) | (above & SET_GROUP),
        _ => mode & MODE_MASK,
    };
    (
        mode,
        if above & SET_GROUP == 0 {
            gid
        } else {
            above_gid
        },
    )
}

/// The namespaces of extended attributes whose permissions the kernel checks, apart from the two ACLs.
const XATTR_NAMESPACES: [&[u8]; 3] = [b"user.", b"trusted.", b"security."];

/// The class of an extended attribute's name. Mounts up to 0.5.0 stored names of every class.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum XattrClass {
    /// An ACL, or a name in a namespace whose permissions the kernel checks.
    Valid,
    /// Only the prefix of such a namespace, like `user.`.
    Empty,
    /// Any other name. The kernel leaves its permissions to the file system.
    Unchecked,
}

impl XattrClass {
    /// Classifies a name.
    pub fn of(name: &[u8]) -> XattrClass {
        match XATTR_NAMESPACES
            .iter()
            .find_map(|prefix| name.strip_prefix(*prefix))
        {
            Some([]) => XattrClass::Empty,
            None if AclKind::of(name).is_none() => XattrClass::Unchecked,
            _ => XattrClass::Valid,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn acl_kinds_map_to_extended_attribute_names() {
        for kind in [AclKind::Access, AclKind::Default] {
            assert_eq!(AclKind::of(kind.name()), Some(kind));
            let mut acls = Acls::default();
            acls.set(kind, true);
            assert!(acls.has(kind) && acls.count() == 1);
        }
        assert_eq!(AclKind::of(b"system.posix_acl_accessible"), None);
        assert_eq!(AclKind::of(b"user.a"), None);
    }
}
