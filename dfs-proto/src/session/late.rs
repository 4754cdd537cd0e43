//! Late changes: acknowledged changes that reach the master without their write leases (W6).
//!
//! A mount also saves these types, so they are a disk format.

pub use super::OutboxChange;
use super::batch::Deferred;
use crate::{
    attr::Attr,
    id::{BlockId, InodeId, SessionId},
    name::Name,
    time::Timestamp,
};
use serde::{Deserialize, Serialize};

/// The file that lists the changes of a folder of conflicts which have no content.
pub const REPORT_NAME: &str = ".dfs-changes";
/// Ends the name of a file that has only the late bytes, because its older content is gone.
pub const PARTIAL_SUFFIX: &str = ".partial";
/// The most steps in one request.
pub const STEPS_MAX: usize = 4096;
/// The most names in a path. Stale places can form a cycle.
pub const DEPTH_MAX: usize = 256;

/// The mode, owner and group of an inode.
pub type Permissions = (u16, u32, u32);

/// An inode as a change found it. A difference is the work of another session.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Stamp {
    /// The inode.
    pub inode: InodeId,
    /// The data version. `None` matches nothing, and builds a copy on the present content.
    pub version: Option<u64>,
    /// The modification time, if the client knows it. Unlike the version, it outlasts a compaction.
    /// A directory's stamp without it tolerates no added name.
    pub mtime: Option<Timestamp>,
    /// The change time, link count and permissions, if the client knows them.
    pub attributes: Option<(Timestamp, u32, Permissions)>,
    /// The time of the client's own next commit, if its outcome is unknown.
    pub committing: Option<Timestamp>,
    /// That commit has all bytes of the change.
    pub commits_all: bool,
}

impl Stamp {
    /// The stamp of current attributes.
    pub fn of(attr: &Attr) -> Stamp {
        let attributes = Some((attr.ctime, attr.links, (attr.mode, attr.uid, attr.gid)));
        Stamp {
            attributes,
            mtime: Some(attr.mtime),
            ..Stamp::of_content(attr.inode, Some(attr.data_version))
        }
    }

    /// A stamp without attributes.
    pub fn of_content(inode: InodeId, version: Option<u64>) -> Stamp {
        Stamp {
            inode,
            version,
            mtime: None,
            attributes: None,
            committing: None,
            commits_all: false,
        }
    }

    /// Whether no other session has changed the inode. A higher version is that of a compaction only if the
    /// file `is_unwritten` by other evidence, because a clock that is set back gives two writes one time.
    pub fn matches(&self, attr: &Attr, is_unwritten: bool) -> bool {
        let is_committed = self.is_committed(attr);
        let expected = self.attributes.map(|(ctime, links, permissions)| {
            (
                self.committing.filter(|_| is_committed).unwrap_or(ctime),
                links,
                permissions,
            )
        });
        self.version.is_some_and(|version| {
            version.wrapping_add(is_committed.into()) == attr.data_version
                || is_unwritten && self.has_content(attr)
        }) && expected.map_or(attr.links > 0, |_| expected == Stamp::of(attr).attributes)
    }

    /// Whether a file has the bytes that the change found. Compaction changes only its version.
    pub fn has_content(&self, attr: &Attr) -> bool {
        self.version
            .is_none_or(|version| version == attr.data_version)
            || self.is_committed(attr)
            || self.mtime == Some(attr.mtime)
                && self
                    .attributes
                    .is_none_or(|(ctime, ..)| ctime == attr.ctime)
    }

    /// Whether the client's own next commit is a file's last change of content.
    pub fn is_committed(&self, attr: &Attr) -> bool {
        self.committing == Some(attr.mtime)
            && self
                .version
                .is_some_and(|version| version < attr.data_version)
    }
}

/// The user that receives a change if it is set aside.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Writer {
    /// User id.
    pub uid: u32,
    /// Group id.
    pub gid: u32,
    /// The user may read the subject's content.
    pub reads: bool,
}

/// One acknowledged change. A commit without bytes reports writes that a crash has lost.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Step {
    /// The position among the changes of its session.
    pub number: u64,
    /// The change, with the time of its last part.
    pub deferred: Deferred,
    /// The time of its first part. A commit joins many writes.
    pub since: Timestamp,
    /// The inode that the change creates, writes, moves, links or removes.
    pub subject: InodeId,
    /// The existing inodes that the change modifies, before it.
    pub found: Vec<Stamp>,
    /// The writer; `None` stands for the subject's owner.
    pub writer: Option<Writer>,
    /// The change must be set aside, whatever the stamps say.
    pub is_void: bool,
}

impl Step {
    /// The inodes that the step modifies or creates.
    pub fn inodes(&self) -> impl Iterator<Item = InodeId> {
        self.found
            .iter()
            .map(|stamp| stamp.inode)
            .chain(self.deferred.inode)
    }
}

/// The name under which the client knew an inode.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Place {
    /// The directory.
    pub parent: InodeId,
    /// The name.
    pub name: Name,
    /// The permissions, if known. The changes then rely on them, and on this name.
    pub permissions: Option<Permissions>,
}

/// The late changes of one session, in order.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Late {
    /// The session that acknowledged the changes. It may have ended.
    pub origin: SessionId,
    /// The changes. Their extents are in synced blocks of the sending session.
    pub steps: Vec<Step>,
    /// The places of their inodes, and of the directories above.
    pub places: Vec<(InodeId, Place)>,
    /// The synced lengths of the blocks.
    pub synced: Vec<(BlockId, u32)>,
    /// The files that the sending session holds open afterwards.
    pub open: Vec<InodeId>,
    /// The directory that receives the conflicts.
    pub home: InodeId,
    /// The subtree of a limited client. The master sets this.
    pub below: Option<InodeId>,
    /// Whether the client squashes root. The master sets this.
    pub squash: bool,
}

/// The late changes that met newer work, or lost their lock.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SetAside {
    /// The number of the first one. All later steps of the request are set aside too.
    pub first: u64,
    /// The number of the last one.
    pub last: u64,
    /// The folders that have them, one for each writer.
    pub folders: Vec<InodeId>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::attr::{Acls, FileKind};

    fn file(data_version: u64, time: i128) -> Attr {
        let time = Timestamp::from_nanos(time);
        Attr {
            inode: InodeId(2),
            kind: FileKind::File,
            mode: 0,
            uid: 0,
            gid: 0,
            links: 1,
            size: 1,
            stored: 1,
            rdev: 0,
            atime: time,
            mtime: time,
            ctime: time,
            btime: time,
            xattrs: 0,
            acls: Acls::default(),
            data_version,
            truncations: 0,
            policy: None,
        }
    }

    #[test]
    fn a_stamp_accepts_its_own_commit_and_a_proven_compaction() {
        let stamp = Stamp {
            committing: Some(Timestamp::from_nanos(20)),
            ..Stamp::of(&file(5, 10))
        };
        let verdicts =
            |attr: Attr| [false, true].map(|is_unwritten| stamp.matches(&attr, is_unwritten));
        assert_eq!([file(5, 10), file(6, 20)].map(verdicts), [[true, true]; 2]);
        assert_eq!([file(6, 10), file(7, 20)].map(verdicts), [[false, true]; 2]);
        assert_eq!(
            [file(5, 30), file(6, 30)].map(verdicts),
            [[false, false]; 2]
        );
    }
}
